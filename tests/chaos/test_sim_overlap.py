"""Overlapping faults end independently, and a machine recovers when the last one has ended."""

from __future__ import annotations

from dataclasses import replace

from chaos.sim.batch import quiet
from chaos.sim.plan import KINDS, Fault, draw
from chaos.sim.world import World


def test_power_returns_after_a_power_cut_during_a_restart() -> None:
    quiet_plan = draw(5, voters=3, seconds=8.0, without=frozenset(KINDS))
    restart, cut = Fault("restart", 2.0, 1.2, (0,)), Fault("power_cut_all", 2.9, 0.1, (0, 1, 2))
    with quiet():
        result = World(replace(quiet_plan, faults=(restart, cut))).run()
    assert result.violation is None, str(result.violation)


def test_power_returns_after_a_power_cut_that_follows_a_crash_in_a_disk_write() -> None:
    quiet_plan = draw(5, voters=3, seconds=8.0, without=frozenset(KINDS))
    args = {"step": "", "count": 1, "moment": "torn"}
    crash, cut = Fault("die_in_disk", 2.0, 4.0, (0,), args), Fault("power_cut_all", 4.0, 0.1, (0, 1, 2))
    with quiet():
        result = World(replace(quiet_plan, faults=(crash, cut))).run()
    assert result.counts["died_in_disk"] == 1
    assert result.violation is None, str(result.violation)
