"""Stored data directories either open, or are refused because of their format version and left unchanged.

``tests/golden/disk-v2`` was written in format 2 by these steps: 30 entries of term 1, snapshots at 10 and 20, a
conflict from 26 on, 10 entries of term 3, a snapshot at 28, a vote for n3 in term 4. It is never rewritten; a new
format gets its own directory.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from ringraft.consensus.storage.disk import LOCAL_DISK
from ringraft.consensus.storage.recovery import WalDamaged, oldest_index
from ringraft.consensus.storage.snapshot_store import Base, SnapshotStore
from ringraft.consensus.storage.wal import WriteAheadLog

GOLDEN = Path(__file__).parents[2] / "golden" / "disk-v2"


@pytest.fixture
def data(tmp_path: Path) -> Path:
    shutil.copytree(GOLDEN, tmp_path / "data")
    return tmp_path / "data"


def expected(index: int) -> tuple[bytes, int, int]:
    term = 1 if index <= 25 else 3
    return (b"command %d of term %d" % (index, term), index, term)


def test_format_2_opens(data: Path) -> None:
    snapshot = SnapshotStore(data / "snapshots").latest()
    assert snapshot is not None
    assert snapshot.base == Base(28, 3, 3, b"command 28 of term 3")
    assert snapshot.meta == b"meta 28"
    assert list(snapshot.chunks()) == [b"chunk %d of the state at 28" % number for number in range(3)]

    wal = WriteAheadLog.open(data / "journal", snapshot=snapshot.base)
    assert wal[:] == [expected(index) for index in range(27, 36)]
    assert (wal.getCurrentTerm(), wal.getVotedForNodeId()) == (4, "n3")
    assert wal.getRaftCommitIndex() == 33
    wal.add(b"one more", 36, 4)
    wal.close()
    again = WriteAheadLog.open(data / "journal", snapshot=snapshot.base)
    assert again[-2:] == [expected(35), (b"one more", 36, 4)]
    again.close()


def test_format_2_falls_back_to_the_previous_snapshot(data: Path) -> None:
    newest = max((data / "snapshots").iterdir())
    content = bytearray(newest.read_bytes())
    content[-1] ^= 1
    newest.write_bytes(content)
    reach = oldest_index(data / "journal", disk=LOCAL_DISK)
    snapshot = SnapshotStore(data / "snapshots").latest(reach=reach)
    assert snapshot is not None
    assert snapshot.index == 20
    wal = WriteAheadLog.open(data / "journal", snapshot=snapshot.base)
    assert wal[:] == [expected(index) for index in range(19, 36)]
    wal.close()


def test_format_1_is_refused_by_its_version(tmp_path: Path) -> None:
    """No release wrote format 1. ``tests/golden/disk-v1`` holds the same log in that format."""
    data = tmp_path / "data"
    shutil.copytree(GOLDEN.with_name("disk-v1"), data)
    before = {path: path.read_bytes() for path in data.rglob("*") if path.is_file()}
    snapshot = SnapshotStore(data / "snapshots").latest()
    assert snapshot is not None
    with pytest.raises(WalDamaged, match="the segment has format 1; this version reads 2"):
        WriteAheadLog.open(data / "journal", snapshot=snapshot.base)
    assert {path: path.read_bytes() for path in data.rglob("*") if path.is_file()} == before
