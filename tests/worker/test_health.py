"""A machine that is not well takes no more work, says why, and goes on by itself."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from ringraft.base.clock import ManualClock
from ringraft.worker import health
from ringraft.worker.container import Memory
from ringraft.worker.gpu_detection import Detection
from ringraft.worker.health import HEALTHY_CACHE_S, HYSTERESIS, Health
from ringraft.worker.nvml import Gpu
from ringraft.worker.resources import GIB
from tests.worker.cluster import FakeCluster
from tests.worker.kit import WORKLOADS, Config, Start, until

LIMITS = Config(disk_free_min_gb=10, memory_percent_max=90, gpu_celsius_max=85, gpu_errors_max=0)
GPU = Gpu("A100", "GPU-1", 80, 1, 0, 60, 0)


class Machine:
    """What the sensors say; well unless it is changed."""

    def __init__(self) -> None:
        self.free_gb, self.memory_percent = 50.0, 40.0
        self.gpus: tuple[Gpu, ...] = (GPU, replace(GPU, uuid="GPU-2", celsius=None, errors=None))


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> Machine:
    one = Machine()
    monkeypatch.setattr(health.psutil, "disk_usage", lambda path: SimpleNamespace(free=one.free_gb * GIB))
    monkeypatch.setattr(health.container, "memory", lambda: Memory(100 * GIB, int((100 - one.memory_percent) * GIB)))
    monkeypatch.setattr(health, "detect", lambda *_, **__: Detection({gpu.uuid: gpu for gpu in one.gpus}))
    return one


def _hot(machine: Machine, celsius: float) -> None:
    machine.gpus = (replace(GPU, celsius=int(celsius)), machine.gpus[1])


@pytest.mark.parametrize(
    ("break_it", "nearly", "mend", "told"),
    [
        (lambda m: setattr(m, "free_gb", 9.5), lambda m: setattr(m, "free_gb", 10.5),
         lambda m: setattr(m, "free_gb", 12), "has 9.50 GiB free (worker.disk_free_min_gb is 10)"),
        (lambda m: setattr(m, "memory_percent", 91), lambda m: setattr(m, "memory_percent", 89),
         lambda m: setattr(m, "memory_percent", 90 - HYSTERESIS), "91 % of the memory is used"),
        (lambda m: _hot(m, 86), lambda m: _hot(m, 84), lambda m: _hot(m, 85 - HYSTERESIS), "A100 (GPU-1) is at 86 °C"),
        (lambda m: setattr(m, "gpus", (replace(GPU, errors=2), *m.gpus[1:])), lambda m: None,
         lambda m: setattr(m, "gpus", (GPU, *m.gpus[1:])), "has had 2 uncorrectable memory errors"),
        (lambda m: setattr(m, "gpus", m.gpus[1:]), lambda m: None,
         lambda m: setattr(m, "gpus", (GPU, *m.gpus)), "the GPU A100 (GPU-1) no longer responds"),
    ],
    ids=["disk", "memory", "heat", "errors", "gone"],
)  # fmt: skip
def test_each_fault_is_found_said_once_and_over_only_when_it_is_well_over(
    break_it: Callable[[Machine], None], nearly: Callable[[Machine], None], mend: Callable[[Machine], None], told: str,
    machine: Machine, tmp_path: Path, caplog: pytest.LogCaptureFixture,
) -> None:  # fmt: skip
    caplog.set_level(logging.INFO)
    clock = ManualClock()
    gate = Health(LIMITS, tmp_path, clock)
    assert gate.check() and gate.faults == []
    break_it(machine)
    assert gate.check(), "it was well a moment ago"
    clock.advance_ms(round(1000 * HEALTHY_CACHE_S))
    assert not gate.check()
    [fault] = gate.faults
    assert told in fault
    nearly(machine)
    assert not gate.check()
    assert caplog.text.count("action=unhealthy") == 1
    mend(machine)
    assert gate.check() and gate.faults == []
    assert caplog.text.count("action=healthy") == 1


def test_what_has_no_limit_is_no_fault(machine: Machine, tmp_path: Path) -> None:
    machine.free_gb, machine.memory_percent = 0, 100
    machine.gpus = (replace(GPU, celsius=120, errors=9),)
    assert Health(Config(), tmp_path, ManualClock()).check()


async def test_a_worker_claims_nothing_until_its_machine_is_well_again(
    make: Start, cluster: FakeCluster, machine: Machine
) -> None:
    machine.free_gb = 1
    worker = make(replace(LIMITS, executors=WORKLOADS))
    await worker.start()
    cluster.add("a", "answer", {"n": 1})
    await until(lambda: worker.status()["unhealthy"])
    assert "/work/claim" not in cluster.paths()
    machine.free_gb = 50
    await until(lambda: cluster.state("a") == "COMPLETED")
    assert worker.status()["unhealthy"] == []
