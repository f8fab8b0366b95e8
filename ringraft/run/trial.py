"""The program of the items of ``pool try``, on the rented machine. Each returns ``steps``, like ``game check``."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, replace
from typing import Any, Final

import msgpack

from ringraft.bundles import bundle
from ringraft.games import manifest
from ringraft.machines import pool_trial
from ringraft.payloads.games import TrainingResult
from ringraft.payloads.job import TrialConfig
from ringraft.pools.fit import FIXES, hardware_refusal, shares_of
from ringraft.run.gpu_meter import GpuMeter
from ringraft.state.matching import need_of
from ringraft.worker.games import check
from ringraft.worker.games.check import Step
from ringraft.worker.machine import resources
from ringraft.worker.machine.cuda import Cuda
from ringraft.worker.machine.gpu_detection import detect
from ringraft.worker.task import Task
from ringraft.worker.visibility import given_gpus

STEPS_MAX, WARNINGS_MAX, TEXT_CHARS_MAX = 50, 15, 600
"""They keep a report within the size of an item's result."""
JUDGED_S_MIN: Final = 2.0
"""A shorter stage may have used its GPU between two samples."""


def run(task: Task) -> dict[str, Any]:
    return {pool_trial.CUDA: _cuda, pool_trial.FILE: _file, pool_trial.GAME: _game}[TrialConfig.of(task.config).step](
        task
    )


def _cuda(task: Task) -> dict[str, Any]:
    """Repeat the worker's test with a program's user and environment."""
    detection = detect({})
    faults = detection.failures + [
        f"CUDA fails on {gpu.name}: {fault}"
        for name, gpu in detection.gpus.items()
        if (fault := asyncio.run(Cuda().fault(name, with_memory=True)))
    ]
    if faults:
        step = Step("cuda", "failed", "; ".join(faults))
    elif detection.gpus:
        gpu_names = (
            f"{gpu['name']} ({gpu['vram_gb']:g} GB)" if "vram_gb" in gpu else gpu["name"] for gpu in detection.offered
        )
        step = Step("cuda", "ok", f"works on {', '.join(gpu_names)}")
    else:
        step = Step("cuda", "skipped", "the GPUs are only declared, and NVIDIA's driver lists none")
    return _result([step])


def _file(task: Task) -> dict[str, Any]:
    """The copy is reversed, because the cluster would not store the same file again."""
    (task.output_dir / "reversed").write_bytes(task.file(TrialConfig.of(task.config).file).read_bytes()[::-1])
    return _result([])


def _game(task: Task) -> dict[str, Any]:
    config, gpu_ids = TrialConfig.of(task.config), given_gpus() or ()
    source = (task.run_dir or task.directory) / "game"  # The working directory's files would be uploaded.
    bundle.unpack(task.file(config.file), source)
    game, worker = manifest.load(source), config.worker
    offered = resources.capabilities(worker.get("capabilities") or {}, detect({}))
    offered["gpus"] = offered["gpus"] or [{"name": ""} for _ in gpu_ids]
    game = game.with_optional_gpus(lambda requirements: bool(gpu_ids))
    with GpuMeter() as meter:

        def on_step(name: str) -> None:
            meter.begin(name.split()[0])
            print(f"== {name}", flush=True)

        options = check.Options(
            on_step,
            _show,
            config.games,
            config.params,
            gpus=gpu_ids,
            passed_variables=tuple(worker.get("pass_environment") or ()),
            full_load=_full_load(game, offered, worker.get("slots"), gpu_ids),
            full_load_s=config.play_s,
        )
        report = check.check(source, options)
    steps = [*report.steps, *(_gpu_steps(game, report, meter) if report.ok else ())]
    return _result(steps, [*_misfits(game, offered), *report.warnings])


def _show(output: bytes) -> None:
    sys.stdout.buffer.write(output)
    sys.stdout.buffer.flush()


def _full_load(
    game: manifest.Manifest, offered: Mapping[str, Any], slots: int | None, gpu_ids: Sequence[str]
) -> list[tuple[str, ...]]:
    """The GPUs of each self-play program that the worker would run at once."""
    if "selfplay" not in game.stages:
        return []
    requirements = msgpack.packb(game.stages["selfplay"].requirements or {})
    at_once = round(1 / max(shares_of(requirements, msgpack.packb(offered), slots)))
    each = min(need_of(requirements).gpus, len(gpu_ids))
    return [
        tuple(gpu_ids[(number * each + place) % len(gpu_ids)] for place in range(each)) for number in range(at_once)
    ]


def _misfits(game: manifest.Manifest, offered: Mapping[str, Any]) -> Iterator[str]:
    for name, stage in game.stages.items():
        if lack := hardware_refusal(msgpack.packb(stage.requirements or {}), msgpack.packb(offered)):
            yield f"this machine would get no {name} items ({lack}); if it should, {FIXES[lack]}"
        elif name == "selfplay" and offered["gpus"] and "gpu" not in (stage.requirements or {}):
            yield "selfplay asks for no GPU, so the rented one would be idle; give it requirements: {gpu: {count: 1}}"


def _gpu_steps(game: manifest.Manifest, report: check.Report, meter: GpuMeter) -> Iterator[Step]:
    """Whether each stage that asks for a GPU has used it. Many programs fall back to the CPU without a word."""
    has_model = any(step.name.startswith("train") and TrainingResult.of(step.result).model for step in report.steps)
    for name, stage in game.stages.items():
        if "gpu" not in (stage.requirements or {}) or (use := meter.uses.get(name)) is None:
            continue
        title = f"{name} on the GPU"
        if use.is_seen:
            yield Step(title, "ok", f"up to {use.percent} % load and {use.vram_gb:.1f} GB")
        elif "train" in game.stages and not has_model:
            yield Step(title, "skipped", "no use was seen, but there was no model")
        elif max((step.seconds for step in report.steps if step.name.startswith(name)), default=0) < JUDGED_S_MIN:
            yield Step(title, "skipped", "no use was seen, but its runs were too short to tell")
        else:
            why = "it took no memory and caused no load, so it ran on the CPU; check that the program is built for CUDA"
            yield Step(title, "failed", why)


def _result(steps: Sequence[Step], warnings: Sequence[str] = ()) -> dict[str, Any]:
    loads = (step.result for step in steps if step.name.startswith(check.FULL_LOAD) and step.result)
    load: Mapping[str, Any] = next(loads, {})
    kept = steps if len(steps) <= STEPS_MAX else sorted(steps, key=lambda step: step.state != "failed")[:STEPS_MAX]
    return {
        "steps": [asdict(replace(step, detail=step.detail[:TEXT_CHARS_MAX], result=None)) for step in kept],
        "warnings": [text[:TEXT_CHARS_MAX] for text in warnings[:WARNINGS_MAX]],
        "games_per_hour": load.get("games_per_hour"),
        "games_per_item": load.get("games_per_item"),
    }
