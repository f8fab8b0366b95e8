"""A voter whose log is damaged loses that and nothing else, and does not vote until it is admitted."""

from __future__ import annotations

from pathlib import Path

import pytest

from ringraft.base.datadir import DataDirectory, Identity
from ringraft.consensus.opening import LOG_DIRECTORY
from ringraft.consensus.storage.disk import LOCAL_DISK
from ringraft.consensus.storage.voter_status import PersistedStatus, VoterState, read_voter_status
from ringraft.consensus.storage.wal import WriteAheadLog
from ringraft.rescue.empty_log import empty_log, find_damage
from ringraft.rescue.generation import RescueRefused
from tests.rescue.deaths import dying_after


def damage(data_dir: Path) -> Path:
    """Another first byte in the journal."""
    (path,) = (data_dir / LOG_DIRECTORY).glob("journal-*")
    with path.open("r+b") as file:
        file.write(b"\xff")
    return path


def identity_in(data_dir: Path) -> Identity | None:
    directory = DataDirectory.open(data_dir)
    try:
        return directory.identity()
    finally:
        directory.close()


def test_a_log_that_reads_stays(data_dir: Path) -> None:
    with pytest.raises(RescueRefused, match="nothing in its log and snapshots is damaged"):
        find_damage(data_dir)


def test_the_damaged_log_goes_aside_and_the_rest_stays(data_dir: Path) -> None:
    journal = damage(data_dir)
    before = {path.name: path.read_bytes() for path in (data_dir / LOG_DIRECTORY).iterdir()}
    found = find_damage(data_dir)
    assert (found.node_id, found.cluster_id) == ("n1", "c-1")
    assert str(journal) in found.message
    kept = empty_log(data_dir)
    assert {path.name: path.read_bytes() for path in (kept / LOG_DIRECTORY).iterdir()} | {
        "seat": before["seat"]
    } == before
    assert read_voter_status(LOCAL_DISK, data_dir / LOG_DIRECTORY) == PersistedStatus(VoterState.LEARNER, 0, "f", 5)
    assert (data_dir / "state.db").read_bytes() == b"the archive"
    now = identity_in(data_dir)
    assert now is not None
    assert (now.cluster_id, now.node_id, now.incarnation) == ("c-1", "n1", 4)
    assert now.data_id != "d" * 32
    empty = WriteAheadLog.open(data_dir / LOG_DIRECTORY)
    assert len(empty) == 0
    empty.close()


@pytest.mark.parametrize("deaths_at", range(4))
def test_after_a_death_half_way_it_does_not_vote_and_can_be_ended(data_dir: Path, deaths_at: int) -> None:
    damage(data_dir)
    with dying_after(deaths_at):
        empty_log(data_dir)
    assert find_damage(data_dir).message, "no node starts on it"
    empty_log(data_dir)
    assert [path.name for path in (data_dir / LOG_DIRECTORY).iterdir()] == ["seat"]
    assert read_voter_status(LOCAL_DISK, data_dir / LOG_DIRECTORY).state == VoterState.LEARNER
