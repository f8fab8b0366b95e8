"""A damaged write-ahead log opens with the right entries, loses a torn tail, or is refused.

It never gives wrong data.
"""

from __future__ import annotations

import random
from pathlib import Path
from zlib import crc32

import pytest

from ringraft.consensus.storage.recovery import LogEntry, WalDamaged
from ringraft.consensus.storage.segment import RECORD_MAGIC, SEGMENT_HEADER
from ringraft.consensus.storage.snapshot_store import Base
from ringraft.consensus.storage.wal import WriteAheadLog
from tests.breadth import by_tier
from tests.consensus.memory_disk import MemoryDisk

DIRECTORY = Path("/j")
VOTE = DIRECTORY / "vote"
MARKS = (DIRECTORY / "mark", DIRECTORY / "highwater")
SMALL = 300


def small_wal(*, synced: bool) -> tuple[MemoryDisk, list[list[LogEntry]]]:
    """Write three segments with a truncation. Returns the disk, and the log after each record of the newest segment."""
    disk = MemoryDisk()
    wal = WriteAheadLog.open(DIRECTORY, disk=disk, segment_bytes=SMALL)
    wal.setCurrentTerm(1, None)
    for index in range(1, 9):
        wal.add(b"entry-%d" % index, index, 1)
    wal.setCurrentTerm(2, "n2")
    wal.deleteEntriesFrom(6)
    wal.setRaftCommitIndex(6)
    wal.flush()
    states: list[list[LogEntry]] = [wal[:]]
    for index in range(7, 11):
        count = len(wal._writer._segments)
        wal.add(b"other-%d" % index, index, 2)
        wal.flush()
        if len(wal._writer._segments) != count:
            del states[:-1]
        states.append(wal[:])
    if synced:
        wal.sync()
        wal.onOneSecondTimer()
        wal.sync()
    assert len(newest_first(disk)) == 3
    return disk.after_kill(), states


def newest_first(disk: MemoryDisk) -> list[Path]:
    return sorted((path for path in disk.inodes if path.suffix == ".seg"), reverse=True)


def opened(disk: MemoryDisk) -> list[LogEntry] | None:
    """Open the log and return its entries. Returns None if it is refused, which must leave the disk unchanged."""
    before = disk.contents()
    try:
        wal = WriteAheadLog.open(DIRECTORY, disk=disk, segment_bytes=SMALL)
    except WalDamaged as damage:
        assert "Nothing was changed" in str(damage)
        assert str(damage.path) in str(damage)
        assert disk.contents() == before
        return None
    assert (wal.getCurrentTerm(), wal.getVotedForNodeId()) == (2, "n2")
    return wal[:]


@pytest.mark.parametrize("synced", [False, True])
def test_a_flipped_bit_is_never_taken_for_data(synced: bool) -> None:
    disk, states = small_wal(synced=synced)
    whole = disk.contents()
    for path, content in whole.items():
        for bit in range(len(content) * 8):
            flipped = bytearray(content)
            flipped[bit // 8] ^= 1 << bit % 8
            got = opened(MemoryDisk.holding({**whole, path: bytes(flipped)}))
            if path in MARKS:
                assert got == states[-1], "a mark is only a hint"
            else:
                assert got is None, f"bit {bit} of {path} went unnoticed"


@pytest.mark.parametrize("synced", [False, True])
def test_a_file_cut_anywhere_is_a_torn_tail_or_refused(synced: bool) -> None:
    disk, states = small_wal(synced=synced)
    whole = disk.contents()
    newest = newest_first(disk)[0]
    for path, content in whole.items():
        for size in range(len(content)):
            got = opened(MemoryDisk.holding({**whole, path: content[:size]}))
            if path in MARKS:
                assert got == states[-1]
            elif path == newest and not synced and size >= SEGMENT_HEADER.size:
                assert got in states[:-1]
            else:
                assert got is None, f"{path} cut at {size} went unnoticed"


def test_a_missing_file_is_refused() -> None:
    for synced in (False, True):
        disk, states = small_wal(synced=synced)
        whole = disk.contents()
        for path in whole:
            got = opened(MemoryDisk.holding({other: data for other, data in whole.items() if other != path}))
            if path in MARKS:
                assert got == states[-1]
            elif path == newest_first(disk)[0] and not synced:
                # Only the mark shows that this segment existed, and only after the first sync.
                assert got is None or got == states[0]
            else:
                assert got is None, f"the loss of {path} went unnoticed"


def test_an_older_copy_of_a_file_is_refused() -> None:
    disk = MemoryDisk()
    wal = WriteAheadLog.open(DIRECTORY, disk=disk, segment_bytes=SMALL)
    wal.setCurrentTerm(1, "n1")
    wal.add(b"one", 1, 1)
    wal.sync()
    older = disk.contents()
    wal.setCurrentTerm(2, "n2")
    for index in range(2, 12):
        wal.add(b"entry-%d" % index, index, 2)
    wal.sync()
    whole = disk.contents()
    first = newest_first(disk)[-1]
    for path in (first, VOTE):
        assert opened(MemoryDisk.holding({**whole, path: older[path]})) is None


def test_torn_tail_is_truncated_and_logged(caplog: pytest.LogCaptureFixture) -> None:
    disk, states = small_wal(synced=False)
    newest = newest_first(disk)[0]
    del disk.inodes[newest].data[-3:]
    size = len(disk.inodes[newest].data)
    assert opened(disk) == states[-2]
    cut = len(disk.inodes[newest].data)
    assert cut < size
    assert f"action=journal_cut file={newest} offset={cut} bytes={size - cut}" in caplog.text
    assert opened(disk) == states[-2]


def test_zeros_after_the_end_are_a_torn_tail() -> None:
    disk, states = small_wal(synced=True)
    disk.inodes[newest_first(disk)[0]].data.extend(bytes(4096))
    assert opened(disk) == states[-1]


def test_records_inside_a_payload_are_not_taken_for_records() -> None:
    """A client may send bytes that look like a record; a torn append of them is still a torn append."""
    disk = MemoryDisk()
    wal = WriteAheadLog.open(DIRECTORY, disk=disk)
    wal.setCurrentTerm(2, "n2")
    wal.add(b"first", 1, 2)
    wal.flush()
    record = disk.contents()[newest_first(disk)[0]][SEGMENT_HEADER.size :]
    assert record.startswith(RECORD_MAGIC)
    wal.add(record * 50, 2, 2)
    wal.flush()
    copy = disk.after_kill()
    del copy.inodes[newest_first(copy)[0]].data[-1:]
    assert opened(copy) == [(b"first", 1, 2)]


def test_two_directories_mixed_are_refused() -> None:
    disk, _ = small_wal(synced=True)
    other = MemoryDisk()
    other._random.seed(99)
    wal = WriteAheadLog.open(DIRECTORY, disk=other, segment_bytes=SMALL)
    wal.setCurrentTerm(2, "n2")
    for index in range(1, 12):
        wal.add(b"entry-%d" % index, index, 2)
    wal.flush()
    whole, foreign = disk.contents(), other.contents()
    for path in newest_first(disk):
        assert opened(MemoryDisk.holding({**whole, path: foreign[path]})) is None


def test_snapshot_without_its_wal_is_refused() -> None:
    base = Base(5, 1, 1, b"entry-5")
    with pytest.raises(WalDamaged, match="no log"):
        WriteAheadLog.open(DIRECTORY, snapshot=base, disk=MemoryDisk())
    disk, _ = small_wal(synced=True)
    with pytest.raises(WalDamaged, match="the vote file has term 2, but the snapshot has the later term 3"):
        WriteAheadLog.open(DIRECTORY, snapshot=Base(50, 3, 1, b""), disk=disk)


def test_wal_of_a_newer_format_is_refused() -> None:
    disk, _ = small_wal(synced=True)
    content = disk.inodes[newest_first(disk)[0]].data
    content[8] = 3
    content[SEGMENT_HEADER.size - 4 : SEGMENT_HEADER.size] = crc32(content[: SEGMENT_HEADER.size - 4]).to_bytes(
        4, "little"
    )
    with pytest.raises(WalDamaged, match="format 3; this version reads 2"):
        WriteAheadLog.open(DIRECTORY, disk=disk)


def batches(sizes: list[int], *, payload: int = 40) -> tuple[MemoryDisk, list[int]]:
    """Write batches of ``sizes`` entries, and sync all but the last. Returns the disk and each batch's offset."""
    disk = MemoryDisk()
    wal = WriteAheadLog.open(DIRECTORY, disk=disk)
    wal.setCurrentTerm(2, "n2")
    starts, index = [], 0
    for size in sizes:
        starts.append(len(disk.contents()[newest_first(disk)[0]]))
        for _ in range(size):
            index += 1
            wal.add(b"%d" % index * payload, index, 2)
        if len(starts) < len(sizes):
            wal.sync()
        else:
            wal.flush()
    return disk, starts


def test_later_record_proves_that_a_damaged_one_was_synced() -> None:
    disk, starts = batches([3, 3, 3])
    path = newest_first(disk)[0]
    whole = disk.contents()
    for offset in range(SEGMENT_HEADER.size, len(whole[path])):
        damaged = bytearray(whole[path])
        damaged[offset] ^= 0x11  # Flip two bits, because a single flip is refused anywhere.
        got = opened(MemoryDisk.holding({**whole, path: bytes(damaged)}))
        if offset < starts[2]:
            assert got is None, f"offset {offset} is shown to be synced by a later record"
        else:
            assert got is not None
            assert 6 <= len(got) < 9


@pytest.mark.parametrize("seed", range(by_tier(15, long=60)))
def test_power_cut_may_keep_any_unsynced_sectors(seed: int) -> None:
    rng = random.Random(seed)
    disk, _starts = batches([4, 4, rng.randint(1, 30)], payload=rng.choice([1, 60, 400]))
    before = WriteAheadLog.open(DIRECTORY, disk=disk.after_kill())[:]
    got = opened(disk.after_power_cut(rng))
    assert got is not None
    assert len(got) >= 8
    assert got == before[: len(got)]
