"""Samples of the machine's load."""

import sys
from contextlib import closing
from types import SimpleNamespace

from ringraft.membership.base import Member, MemberState
from ringraft.membership.machines import machines
from ringraft.node import load as load_module
from ringraft.node.load import Load
from ringraft.problems.nodes import idle_gpus, unused_gpus
from tests.worker.fake_nvml import T4, Nvml


async def test_gpus_that_no_driver_lists_are_shown_as_configured(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "pynvml", None)
    load = Load(tmp_path, {"gpus": [{"name": "RTX_5090"}, {"name": "own", "vram_gb": 5}]})
    try:
        for _ in range(2):
            assert [(gpu["name"], gpu["vram_gb"], gpu["percent"]) for gpu in load.resources()["gpus"]] == [
                ("RTX_5090", 32, None),
                ("own", 5, None),
            ]
            await load.sample()
    finally:
        load.close()


async def test_a_gpu_that_programs_hold_and_do_not_use_is_a_problem_that_names_an_item(tmp_path, monkeypatch):
    nvml, clock, held = Nvml(monkeypatch), SimpleNamespace(monotonic=lambda: now_s), {}
    nvml.has(T4)
    monkeypatch.setattr(load_module, "time", clock)
    now_s, settings = 0, SimpleNamespace(idle_s=900)

    async def after(seconds, percent, work_id=None):
        nonlocal now_s, held
        nvml.cards[0].percent, held = percent, {"GPU-a0": [work_id]} if work_id else {}
        for _ in range(seconds // 20):
            now_s += 20
            await load.sample()
        member = Member("w", MemberState.ALIVE, 1, (), ("worker",), 0, {"cost_per_hour": 1}, tuple(load.gpu_use))
        found = machines([member], {})
        return {one.kind: one.fix for one in (*unused_gpus(found, settings), *idle_gpus(found, settings))}

    with closing(Load(tmp_path, {}, holders=lambda: held, with_programs=lambda: held)) as load:
        assert (await after(1000, 0))["idle_gpus"].startswith("add work")
        assert "gpus_unused" not in await after(200, 0, "a")
        await after(20, 0)
        [(kind, fix)] = (await after(200, 0, "b")).items()
        assert kind == "gpus_unused" and fix.endswith("work logs b")
        assert await after(20, 80, "b") == {}


async def test_a_large_cluster_stretches_the_samples_of_all_but_the_gpus(tmp_path, monkeypatch):
    nvml, now_s = Nvml(monkeypatch), 0
    nvml.has(T4)
    monkeypatch.setattr(load_module, "time", SimpleNamespace(monotonic=lambda: now_s))
    monkeypatch.setattr(load_module.container, "memory", lambda: SimpleNamespace(percent=now_s))
    seen = []
    with closing(Load(tmp_path, {}, pace_s=lambda: 5.0)) as load:
        for now_s in (0, 2, 4, 6):
            nvml.cards[0].percent = now_s
            await load.sample()
            seen.append((load.resources()["memory_percent"], load.resources()["gpus"][0]["percent"]))
    assert seen == [(0, 0), (0, 2), (0, 4), (6, 6)]
