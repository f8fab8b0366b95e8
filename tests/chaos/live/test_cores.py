"""Tests that ``LoadAwareTimeout`` excludes CPU starvation, and nothing else."""

from __future__ import annotations

import os
import subprocess
import sys
import time

import pytest

from chaos.live.cores import STRETCH_MAX, LoadAwareTimeout, waited_s


class Machine:
    """A fake clock, and the time that two processes have waited for a CPU."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.waits = {os.getpid(): 0.0, 7: 5.0}

    def patience(self, seconds: float) -> LoadAwareTimeout:
        return LoadAwareTimeout(seconds, lambda: [7], now_s=lambda: self.now_s, waited_s=self.waits.get)

    def passes(self, seconds: float, starved_s: float = 0.0) -> None:
        self.now_s += seconds
        self.waits[7] += starved_s


def test_a_bound_is_a_bound_where_everybody_has_a_core() -> None:
    machine = Machine()
    patience = machine.patience(10.0)
    machine.passes(10.0)
    assert not patience.is_over()
    machine.passes(0.1)
    assert patience.is_over()


def test_what_a_process_waited_for_a_core_does_not_count() -> None:
    machine = Machine()
    patience = machine.patience(10.0)
    for _ in range(10):
        machine.passes(1.5, starved_s=0.6)
        assert not patience.is_over()
    for _ in range(2):
        machine.passes(0.9)
        over = patience.is_over()
    assert over
    assert patience.told() == "10 s (16.8 s elapsed, including 6.0 s of waiting for a CPU)"


def test_a_process_that_came_between_two_questions_is_not_charged_with_its_life() -> None:
    machine = Machine()
    del machine.waits[7]
    patience = machine.patience(1.0)
    machine.waits[7] = 100.0
    machine.passes(1.1)
    assert patience.is_over()


def test_even_a_machine_that_gives_nothing_has_an_end() -> None:
    machine = Machine()
    patience = machine.patience(10.0)
    for _ in range(int(10 * STRETCH_MAX)):
        machine.passes(1.0, starved_s=1.0)
        assert not patience.is_over()
    machine.passes(1.0, starved_s=1.0)
    assert patience.is_over()


@pytest.mark.skipif(waited_s(os.getpid()) is None, reason="this kernel does not count waits for a core")
def test_the_kernel_counts_who_waits_for_a_core() -> None:
    core = min(os.sched_getaffinity(0))
    spin = f"import os\nos.sched_setaffinity(0, [{core}])\nwhile True: pass"
    spinning = [subprocess.Popen([sys.executable, "-c", spin]) for _ in range(2)]
    try:
        before_s = time.monotonic()
        patience = LoadAwareTimeout(60.0, lambda: [one.pid for one in spinning])
        while patience.starved_s < 0.05 and time.monotonic() < before_s + 20:
            assert not patience.is_over()
            time.sleep(0.02)  # The kernel's counter can only be polled.
        assert patience.starved_s >= 0.05
    finally:
        for one in spinning:
            one.kill()
            one.wait()
