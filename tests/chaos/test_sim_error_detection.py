"""The simulator detects every error, and accepts an error only if an injected fault can have caused it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest

from chaos.sim.batch import quiet
from chaos.sim.node import Process
from chaos.sim.plan import Fault, Plan
from chaos.sim.world import Result, World
from ringraft.consensus.core.follower import AppendReceiver
from ringraft.consensus.core.messages import Append
from ringraft.consensus.core.safety import SafetyViolation
from ringraft.consensus.storage.disk import DiskFailed
from ringraft.consensus.voter_changes import CatchUp

FULL_DISK = Fault("full_disk", 2.0, 0.5, nodes=(0,))
LATE_S = 7.1
"""A time by which n1 has recovered from the faults in these tests."""


def simulate(*faults: Fault, then: Callable[[Process], object] = lambda process: None) -> Result:
    """Simulate three voters with ``faults``, and call ``then`` on the process of n1 at ``LATE_S``."""
    world = World(Plan(seed=1, voters=3, fault_s=8.0, faults=faults), keep_notes=True)

    def call_in_process() -> None:
        process = world.machines["n1"].process
        assert process is not None
        process.loop.call_soon(then, process)

    world.after(LATE_S, call_in_process)
    with quiet():
        return world.run()


def rule(result: Result) -> str | None:
    return None if result.violation is None else result.violation.rule


def wipe(at_s: float, node: int) -> Fault:
    return Fault("wipe", at_s, 0.1, nodes=(node,))


def wiped(result: Result) -> list[str]:
    assert result.violation is None, str(result.violation)
    return [note.who for note in result.notes if note.kind == "wipe"]


async def bug() -> None:
    raise KeyError("a bug")


def test_full_disk_explains_the_failure_of_the_affected_process() -> None:
    result = simulate(FULL_DISK)
    assert result.counts["process_failed"] > 0
    assert rule(result) is None


def test_full_disk_does_not_explain_a_failure_after_a_restart() -> None:
    error = DiskFailed(Path("journal"), "sync", "out of the blue")
    assert (
        rule(simulate(FULL_DISK, then=lambda process: process.consensus.node.access.fail(error)))
        == "unexplained_failure"
    )


def test_disk_fault_does_not_explain_a_raft_safety_violation() -> None:
    def fail(process: Process) -> None:
        process.disk.has_failed = True
        process.consensus.node.access.fail(SafetyViolation("a commit is undone"))

    assert rule(simulate(FULL_DISK, then=fail)) == "unexplained_failure"


def test_error_in_an_unawaited_task_is_reported() -> None:
    assert rule(simulate(then=lambda process: process.loop.create_task(bug()))) == "uncaught"


def test_an_error_in_a_task_is_found_though_its_process_is_killed_right_after() -> None:
    kill = Fault("kill", LATE_S + 0.05, 0.1, nodes=(0,))
    assert rule(simulate(kill, then=lambda process: process.loop.create_task(bug()))) == "uncaught"


def test_error_in_an_awaited_task_is_not_reported() -> None:
    assert rule(simulate(then=lambda process: asyncio.gather(bug(), return_exceptions=True))) is None


def test_a_voter_that_is_never_admitted_again_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(CatchUp, "has_caught_up", lambda *_: False)
    assert "not every node is counted as a voter" in str(simulate(wipe(2.0, 0)).violation)


def test_next_disk_may_be_wiped_once_the_previous_voter_has_recovered() -> None:
    assert wiped(simulate(wipe(2.0, 0), wipe(4.0, 1), wipe(6.0, 2))) == ["n1", "n2", "n3"]


def test_majority_is_never_wiped_at_once() -> None:
    assert wiped(simulate(wipe(2.0, 0), wipe(2.05, 1))) == ["n1"]


def test_no_disk_is_wiped_while_a_voter_has_missed_the_bootstrap() -> None:
    assert wiped(simulate(Fault("kill", 0.0, 7.5, nodes=(2,)), wipe(6.0, 1))) == []


def test_a_follower_that_is_stuck_is_found_before_a_restart_frees_it(monkeypatch: pytest.MonkeyPatch) -> None:
    take = AppendReceiver.on_append

    def ignore_appends_in_second_incarnation(self: AppendReceiver, leader_id: str, message: Append) -> None:
        own = self._log._configuration.own
        if (own.node_id, own.incarnation) != ("n3", 2):
            take(self, leader_id, message)

    monkeypatch.setattr(AppendReceiver, "on_append", ignore_appends_in_second_incarnation)
    assert rule(simulate(Fault("kill", 1.0, 0.1, nodes=(2,)), Fault("kill", 7.0, 0.1, nodes=(2,)))) == "stalled"
