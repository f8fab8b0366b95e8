"""Tests file corruption on one voter: the choice of files, the checker, and a short run with real voters."""

from __future__ import annotations

import json
import random
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from chaos.disk.cluster_damage import DAMAGE_KINDS, copies, corrupt_one, targets
from chaos.disk.recovery import RecoveredState, copied, recover_state
from chaos.live.volume import missing
from chaos.nemesis.stale_files import StaleFile, revert_or_delete
from ringraft.consensus.storage.hard_state import Vote
from ringraft.consensus.storage.voter_status import PersistedStatus, VoterState
from ringraft.consensus.storage.wal import WriteAheadLog
from tests.waiting import HANG_S

needs_volumes = pytest.mark.skipif(missing() is not None, reason=f"{missing()}")


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A log of 30 entries, all synced and marked."""
    wal = WriteAheadLog.open(tmp_path / "log", snapshot=None, segment_bytes=1024)
    wal.setCurrentTerm(3, "n2")
    for index in range(1, 31):
        wal.add(b"command %d" % index * 5, index, 3)
        wal.sync()
    wal.close()
    return tmp_path


def test_corruption_of_durable_data_is_detected_or_harmless(directory: Path, tmp_path: Path) -> None:
    rng = random.Random(1)
    intact = recover_state(copied(directory, tmp_path / "tried"))
    assert intact is not None
    assert len(intact.entries) == 30
    refused = 0
    for _ in range(100):
        place = copied(directory, tmp_path / "tried")
        target, done = corrupt_one(directory, place, rng.choice(DAMAGE_KINDS), rng, {})
        found = recover_state(place)
        refused += found is None
        assert found is None or intact.violations(found) == [], (target, done)
    assert refused > 20


def test_checker_detects_lost_or_changed_state() -> None:
    intact = RecoveredState(PersistedStatus(VoterState.MEMBER, 0, "f1"), Vote(3, "n2"), {1: (1, b"a"), 2: (3, b"b")}, 0)
    assert intact.violations(intact) == []
    assert intact.violations(RecoveredState(PersistedStatus(), intact.vote, intact.entries, 0)) == [], (
        "losing the voter status is safe"
    )
    for other in (
        RecoveredState(PersistedStatus(VoterState.MEMBER, 0, "f2"), intact.vote, intact.entries, 0),
        RecoveredState(intact.voter_status, Vote(3, None), intact.entries, 0),
        RecoveredState(intact.voter_status, intact.vote, {1: (1, b"a")}, 0),
        RecoveredState(intact.voter_status, intact.vote, {1: (1, b"a"), 2: (3, b"c")}, 0),
    ):
        assert len(intact.violations(other)) == 1, other
    learner = RecoveredState(PersistedStatus(VoterState.LEARNER), intact.vote, intact.entries, 0)
    assert (
        len(learner.violations(RecoveredState(PersistedStatus(VoterState.MEMBER), intact.vote, intact.entries, 0))) == 1
    )


def test_wal_tail_not_known_to_be_synced_is_not_corrupted(directory: Path) -> None:
    (directory / "log" / "mark").unlink(missing_ok=True)
    newest = [target for target in targets(directory) if target.kind == "newest segment"]
    assert all(target.truncate_limit == 0 and not target.may_delete for target in newest)
    assert all(target.flip_limit < target.path.stat().st_size for target in newest)


def test_segment_is_reverted_only_if_the_mark_file_can_detect_it(tmp_path: Path) -> None:
    wal = WriteAheadLog.open(tmp_path / "log", snapshot=None, segment_bytes=65_536)
    wal.setCurrentTerm(3, "n2")
    wal.add(b"first", 1, 3)
    wal.sync()
    older = copies(tmp_path)
    wal.add(b"second", 2, 3)
    wal.sync()
    rng = random.Random(1)
    assert revert_or_delete(tmp_path, older, "older", rng) != "", "the mark file does not cover entry 2 yet"
    wal.close()
    assert revert_or_delete(tmp_path, copies(tmp_path), "older", rng) != "", "an identical copy is not stale"
    assert revert_or_delete(tmp_path, older, "older", rng) == ""
    assert recover_state(tmp_path) is None, "the mark file proves that more was synced"


async def test_stale_file_fault_skips_an_unreadable_disk(tmp_path: Path) -> None:
    (tmp_path / "log" / "cannot be read").mkdir(parents=True)
    fault = StaleFile(("n1",), "older")
    cluster: Any = SimpleNamespace(nodes={"n1": SimpleNamespace(directory=tmp_path)})
    await fault.start(cluster)
    await fault.heal(cluster)
    assert (fault.effect().count, fault.effect().reason) == (0, "n1: Is a directory")


@pytest.mark.long
@needs_volumes
def test_corrupted_voter_recovers_or_refuses_to_start_and_rejoins(tmp_path: Path) -> None:
    results = tmp_path / "damage.jsonl"
    command = [sys.executable, "-m", "chaos.disk.damage", "--strikes", "2", "--seed", "3", "--record", str(results)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=HANG_S, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    line = json.loads(results.read_text())
    assert (line["strikes"], line["lost"], line["violations"]) == (2, 0, 0)
    assert line["kinds"]["tried: refused"] > 5
