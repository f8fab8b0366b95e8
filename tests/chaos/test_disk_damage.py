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

from chaos.disk.clusterdamage import HOW, copies, strike_one, targets
from chaos.disk.trials import Seen, copied, seen
from chaos.live.volume import missing
from chaos.nemesis.older import OlderFile, replaced
from ringraft.consensus.storage.hard_state import Vote
from ringraft.consensus.storage.voter_status import PersistedStatus, VoterState
from ringraft.consensus.storage.wal import WriteAheadLog

needs_volumes = pytest.mark.skipif(missing() is not None, reason=f"{missing()}")


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A log of 30 entries, all synced and marked."""
    journal = WriteAheadLog.open(tmp_path / "log", snapshot=None, segment_bytes=1024)
    journal.setCurrentTerm(3, "n2")
    for index in range(1, 31):
        journal.add(b"command %d" % index * 5, index, 3)
        journal.sync()
    journal.close()
    return tmp_path


def test_damage_to_what_is_known_to_be_kept_is_refused_or_changes_nothing(directory: Path, tmp_path: Path) -> None:
    rng = random.Random(1)
    whole = seen(copied(directory, tmp_path / "tried"))
    assert whole is not None
    assert len(whole.entries) == 30
    refused = 0
    for _ in range(100):
        place = copied(directory, tmp_path / "tried")
        target, done = strike_one(directory, place, rng.choice(HOW), rng, {})
        found = seen(place)
        refused += found is None
        assert found is None or whole.faults(found) == [], (target, done)
    assert refused > 20


def test_a_log_that_lost_or_made_up_something_is_found() -> None:
    whole = Seen(PersistedStatus(VoterState.MEMBER, 0, "f1"), Vote(3, "n2"), {1: (1, b"a"), 2: (3, b"b")}, 0)
    assert whole.faults(whole) == []
    assert whole.faults(Seen(PersistedStatus(), whole.vote, whole.entries, 0)) == [], "losing the voter status is safe"
    for other in (
        Seen(PersistedStatus(VoterState.MEMBER, 0, "f2"), whole.vote, whole.entries, 0),
        Seen(whole.seat, Vote(3, None), whole.entries, 0),
        Seen(whole.seat, whole.vote, {1: (1, b"a")}, 0),
        Seen(whole.seat, whole.vote, {1: (1, b"a"), 2: (3, b"c")}, 0),
    ):
        assert len(whole.faults(other)) == 1, other
    learner = Seen(PersistedStatus(VoterState.LEARNER), whole.vote, whole.entries, 0)
    assert len(learner.faults(Seen(PersistedStatus(VoterState.MEMBER), whole.vote, whole.entries, 0))) == 1


def test_the_end_that_nothing_states_as_synced_is_left_alone(directory: Path) -> None:
    (directory / "log" / "mark").unlink(missing_ok=True)
    newest = [target for target in targets(directory) if target.kind == "newest segment"]
    assert all(target.cuts_below == 0 and not target.may_go for target in newest)
    assert all(target.flips_below < target.path.stat().st_size for target in newest)


def test_an_older_journal_is_put_back_only_where_the_mark_tells_of_it(tmp_path: Path) -> None:
    journal = WriteAheadLog.open(tmp_path / "log", snapshot=None, segment_bytes=65_536)
    journal.setCurrentTerm(3, "n2")
    journal.add(b"first", 1, 3)
    journal.sync()
    older = copies(tmp_path)
    journal.add(b"second", 2, 3)
    journal.sync()
    rng = random.Random(1)
    assert replaced(tmp_path, older, "older", rng) != "", "the mark file does not cover entry 2 yet"
    journal.close()
    assert replaced(tmp_path, copies(tmp_path), "older", rng) != "", "an identical copy is not stale"
    assert replaced(tmp_path, older, "older", rng) == ""
    assert seen(tmp_path) is None, "the mark file proves that more was synced"


async def test_a_disk_that_another_fault_has_is_left_alone(tmp_path: Path) -> None:
    (tmp_path / "log" / "cannot be read").mkdir(parents=True)
    fault = OlderFile(("n1",), "older")
    arena: Any = SimpleNamespace(nodes={"n1": SimpleNamespace(directory=tmp_path)})
    await fault.start(arena)
    await fault.heal(arena)
    assert (fault.effect().count, fault.effect().excuse) == (0, "n1: Is a directory")


@needs_volumes
def test_a_voter_whose_files_are_damaged_refuses_or_goes_on_and_votes_again(tmp_path: Path) -> None:
    results = tmp_path / "damage.jsonl"
    command = [sys.executable, "-m", "chaos.disk.damage", "--strikes", "2", "--seed", "3", "--record", str(results)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=110, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    line = json.loads(results.read_text())
    assert (line["strikes"], line["lost"], line["violations"]) == (2, 0, 0)
    assert line["kinds"]["tried: refused"] > 5
