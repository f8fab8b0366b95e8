"""The relative speed of workers: estimated from their GPU models, and measured once there is data."""

from __future__ import annotations

from typing import Any

import msgpack
import pytest

from ringraft.duties.gpu_throughput import PROCESSORS_SPEED, speeds, vram_gb
from ringraft.state import commands as ops
from ringraft.state.machine import StateMachine
from ringraft.state.model import Command, Entry, Epoch
from ringraft.state.records import PaceRecord


def workers(**gpus: list[dict[str, Any]]) -> StateMachine:
    machine = StateMachine(strict=True)
    commands = tuple(
        Command(ops.RegisterNode(name, 1, ("worker",), None, msgpack.packb({"gpus": owned}), (), "1"))
        for name, owned in gpus.items()
    )
    machine.apply(1, Entry(0, 0, Epoch(1, 1), commands))
    return machine


def test_registered_gpu_memory_overrides_the_table() -> None:
    nodes = workers(A=[{"name": "A100", "vram_gb": 80}], b=[{"name": "A100"}] * 2, c=[{"name": "odd"}]).tables.nodes
    assert [vram_gb(nodes[name]) for name in "abc"] == [80, 80, 0]


def test_a_measured_speed_overrides_the_table() -> None:
    tables = workers(fast=[{"name": "H100"}], slow=[{"name": "T4"}], cpu=[], other=[{"name": "A100"}]).tables
    estimated = speeds(tables, "training")
    assert sorted(estimated, key=estimated.__getitem__) == ["cpu", "slow", "other", "fast"]
    assert estimated["cpu"] == PROCESSORS_SPEED
    tables.paces["fast"] = PaceRecord("fast", (("training", "hex8_2p", 9_000), ("selfplay", "hex8_2p", 1)))
    assert speeds(tables, "training") == pytest.approx(estimated), "one measurement has nothing to compare with"
    tables.paces["slow"] = PaceRecord("slow", (("training", "hex8_2p", 3_000),))
    found = speeds(tables, "training")
    assert found["slow"] == pytest.approx(3 * found["fast"])
    assert estimated["slow"] < found["fast"] < found["slow"] < estimated["fast"]
    assert found["other"] == estimated["other"]
