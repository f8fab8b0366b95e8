"""The simulator reaches every failpoint, and a process that crashes at one recovers without losing data."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from chaos.sim.batch import quiet
from chaos.sim.plan import Fault, Plan
from chaos.sim.world import World
from ringraft.consensus.storage import failpoints
from ringraft.consensus.storage.disk import LOCAL_DISK
from ringraft.consensus.storage.failpoints import POINTS, STEPS, Failpoint, FailpointDisk
from ringraft.consensus.storage.wal import WriteAheadLog
from tests.breadth import sampled


def _crash(step: str, moment: str, at_s: float) -> Fault:
    return Fault("die_in_disk", at_s, 2.0, (0,), {"step": step, "count": 1, "moment": moment})


# The failpoints tested without --long: just before each rename and the WAL's fsync, when the most data is not yet
# durable.
USUAL = [point for point in POINTS if point.endswith(("rename.before", "segment.sync.before"))]


@pytest.mark.parametrize("point", sampled(POINTS, usual=USUAL))
def test_process_recovers_from_a_crash_at_each_failpoint(point: str) -> None:
    step, _, moment = point.rpartition(".")
    crashes = tuple(_crash(step, moment, at_s) for at_s in (0.0, 4.0))
    is_after_a_torn_write = step == "segment.cut" or step.startswith("floor")
    if is_after_a_torn_write:
        # Recovery truncates a segment and sets a vote floor only after a crash in the middle of an append.
        crashes = (_crash("segment.append", "torn", 3.0), _crash(step, moment, 4.5))
    # Partitions and a kill cause snapshot installs, log repairs and elections.
    other_faults = (
        Fault("isolate", 5.0, 2.0, (1,), {"way": "both"}),
        Fault("kill", 6.0, 4.0, (0,)),
        Fault("isolate", 12.0, 3.0, (0,), {"way": "both"}),
    )
    plan = Plan(
        seed=7, voters=3, fault_s=15.5, snapshot_entries=10, segment_bytes=4096, faults=crashes + other_faults,
        ops_per_s=20, mode="bully" if step.startswith("grant") else "raft",
    )  # fmt: skip
    with quiet():
        result = World(plan).run()
    assert result.violation is None
    assert result.counts["died_in_disk"] >= (2 if is_after_a_torn_write else 1), f"{step} was not reached"


def test_every_step_has_two_failpoints() -> None:
    assert len(POINTS) == 2 * len(STEPS) >= 25


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("vote.sync.before", "name:count:action"),
        ("vote.sing.before:1:kill", "no failpoint"),
        ("vote.sync.before:0:kill", "at least 1"),
        ("vote.sync.before:1:dance", "kill, eio, enospc"),
    ],
)
def test_invalid_failpoint_is_rejected(text: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        Failpoint.parse(text)


class Killed(BaseException):
    """Raised in place of killing the process."""


def test_count_selects_the_occurrence_that_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def kill(_process: int, number: int) -> None:
        assert number == signal.SIGKILL
        raise Killed

    monkeypatch.setattr(failpoints.os, "kill", kill)
    disk = FailpointDisk(LOCAL_DISK, Failpoint.parse("segment.append.after:3:kill"))
    wal = WriteAheadLog.open(tmp_path / "log", disk=disk)
    wal.setCurrentTerm(1, None)
    for index, command in enumerate((b"a", b"b"), 1):
        wal.add(command, index, 1)
        wal.sync()
    wal.add(b"c", 3, 1)
    with pytest.raises(Killed):
        wal.sync()
    assert WriteAheadLog.open(tmp_path / "log").last_index == 3
