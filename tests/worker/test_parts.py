"""Small parts of the worker: item logs, executor declarations, resource overrides, GPU assignment and progress."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from ringraft.training.stages import executors as stage_executors
from ringraft.worker.executors import ExecutorError, Executors, declare
from ringraft.worker.machine import resources
from ringraft.worker.machine.gpu_detection import Detection
from ringraft.worker.machine.gpus import Gpus
from ringraft.worker.reporting import logs
from ringraft.worker.task import Task


def test_the_last_line_of_a_log_has_no_colour_codes(tmp_path: Path) -> None:
    with logs.Logs(tmp_path).open("w", 1) as log:
        log.write(b"1%\r2%\r\x1b[1;31mout of memory\x1b[0m\n\x1b[?25h\n")
        assert log.last_line(100) == "out of memory"


def test_full_log_keeps_its_tail(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logs, "LOG_BYTES_MAX", 1000)
    monkeypatch.setattr(logs, "KEPT_BYTES", 250)
    with logs.Logs(tmp_path).open("w", 1) as log:
        for i in range(500):
            log.write(f"line {i}\n".encode())
            assert log.path.stat().st_size <= 1000
        assert log.last_line(100) == "line 499"
    text = log.path.read_text()
    assert text.startswith("[... earlier output was dropped ...]\n")
    assert text.endswith("line 498\nline 499\n")


def test_only_the_newest_logs_are_kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logs, "LOGS_MAX", 3)
    kept = logs.Logs(tmp_path)
    for i in range(6):
        with kept.open(f"w{i}", i) as log:
            log.write(b"x")
    assert sorted(path.name for path in tmp_path.iterdir()) == ["w3.3.log", "w4.4.log", "w5.5.log"]


def test_the_log_of_the_latest_attempt_is_the_one_shown(tmp_path: Path) -> None:
    kept = logs.Logs(tmp_path)
    for token in (9, 10, 8):
        kept.open("Work.1", token).close()
    assert kept.path("work.1") == tmp_path / "Work.1.10.log"
    assert kept.path("work") is None


def test_control_characters_reach_no_log_line() -> None:
    assert logs.printable("a\r\nb\x1b[31m", 100) == "a  b [31m"
    assert logs.printable("x" * 200, 100) == "x" * 100


@pytest.mark.parametrize(
    ("declaration", "message"),
    [
        ({}, "must have exactly one of command, entry_point"),
        ({"command": ["true"], "entry_point": "a:b"}, "must have exactly one of"),
        ({"command": ["no-such-program-here"]}, "there is no program 'no-such-program-here'"),
        ({"command": ["true"], "environment": {"A=1": ""}}, "'A=1' is empty or has = or NUL in it"),
        ({"entry_point": "os.system"}, "not of the form module:function"),
        ({"command": ["true"], "shell": True}, "'shell' is not a known field"),
        ({"command": ["true"], "arguments": {"n": {"type": "int"}}}, "not one of string, integer"),
    ],
)
def test_a_wrong_declaration_is_refused_by_name(declaration: dict[str, Any], message: str) -> None:
    with pytest.raises(ExecutorError, match=message) as caught:
        declare("training", declaration)
    assert "worker.executors.training" in str(caught.value)


def test_declared_arguments_are_checked() -> None:
    executor = declare(
        "training",
        {
            "command": ["true"],
            "arguments": {
                "epochs": {"type": "integer", "minimum": 1, "maximum": 100, "required": True},
                "rate": {"type": "number", "minimum": 0},
                "optimizer": {"type": "string", "choices": ["adam", "sgd"]},
                "layers": {"type": "array", "max_items": 3},
                "resume": {"type": "boolean"},
                "note": {"type": "any"},
            },
        },
    )
    good = {"epochs": 3, "rate": 0.1, "optimizer": "adam", "layers": [1, 2], "resume": True, "note": {"a": 1}}
    assert executor.fault(good) is None
    bad = executor.fault({"epochs": 0, "optimizer": "adma", "layers": [1] * 4, "resume": 1})
    assert bad is not None
    for part in ("/config/epochs: is 0", "did you mean 'adam'", "/config/layers", "/config/resume"):
        assert part in bad


def test_configured_work_type_without_an_executor_is_reported() -> None:
    executors = Executors.load({"training": {"command": ["true"]}}, ("training", "render"))
    assert list(executors.offered) == ["training"]
    assert "worker.executors has no 'render'" in executors.missing["render"]


@pytest.mark.parametrize(
    ("allow_code", "declared", "level", "start"),
    [
        (True, {}, "INFO", "this worker runs your own games; the built-in games need an extra"),
        (False, {}, "WARNING", "selfplay is not offered: the built-in games need an extra"),
        (True, {"selfplay": {"command": ["no-such-program"]}}, "WARNING", "selfplay runs only uploaded code"),
    ],
)
def test_a_plain_installation_warns_only_of_what_it_cannot_run(monkeypatch, caplog, allow_code, declared, level, start):
    monkeypatch.setattr(stage_executors, "missing_for_built_in_games", lambda: "an extra")
    executors = Executors.load(declared, ("selfplay",), stage_executors.built_in_executors(), allow_code=allow_code)
    with caplog.at_level("INFO", "ringraft.worker.executors"):
        executors.log_missing()
    [record] = caplog.records
    assert record.levelname == level and record.message.startswith(start)
    assert executors.work_types == (["selfplay"] if allow_code else [])


def test_executor_declared_under_an_alias_runs_the_canonical_type() -> None:
    executors = Executors.load({"gauntlet": {"command": ["true"]}}, ("validation",))
    assert list(executors.offered) == ["evaluation"]


def test_detected_resources_can_be_overridden() -> None:
    found = resources.capabilities({}, Detection())
    assert found["cpus"] > 0 and found["memory_gb"] > 0 and found["gpus"] == []
    override = {"cpus": 96, "labels": {"site": "a"}}
    assert resources.capabilities(override, Detection()) == {**found, **override}


async def test_item_gets_exclusive_use_of_the_smallest_gpu_that_fits() -> None:
    sizes = {"a": 80, "b": 24, "c": 80}
    gpus = Gpus([{"name": "A100" if size == 80 else "RTX 4090", "vram_gb": size} for size in sizes.values()], [*sizes])
    assert await gpus.take(1, {"min_vram_gb": 8}) == ("b",)
    assert await gpus.take(2, {"names": ["A100"]}) == ("a",)
    assert await gpus.take(3, None) == ()
    waiting = asyncio.create_task(gpus.take(4, {"names": ["A100"], "count": 2}))
    await asyncio.sleep(0)
    gpus.release(1)
    await asyncio.sleep(0)
    assert not waiting.done()
    gpus.release(2)
    assert await waiting == ("a", "c")


def test_progress_file_has_the_latest_report_without_oversized_fields(tmp_path: Path) -> None:
    task = Task("w", "t", 1, {}, tmp_path, tmp_path)
    task.progress({"games": 1})
    task.progress({"games": 2})
    assert (tmp_path / "progress.json").read_text() == '{"games": 2}'
    task.progress({"games": 3, "x": "y" * 70_000})
    assert (tmp_path / "progress.json").read_text() == '{"games": 3}'
