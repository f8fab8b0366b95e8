"""Flips every bit and truncates at every length of a 4 KiB write-ahead log, its vote file and a snapshot.

Opening them gives what was written, or is refused.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from ringraft.consensus.storage.recovery import LogEntry, WalDamaged
from ringraft.consensus.storage.segment import RECORD_MAGIC, SECTOR_BYTES
from ringraft.consensus.storage.snapshot_store import SnapshotDamaged, SnapshotStore
from ringraft.consensus.storage.wal import WriteAheadLog
from tests.breadth import by_tier
from tests.consensus.memory_disk import MemoryDisk

LOG, SNAPSHOTS = Path("/d/log"), Path("/d/snapshot")
VOTE = (7, "a-voter-with-a-name")
WAL_BYTES = 4096
SEGMENT_BYTES = 2600


@dataclass(frozen=True)
class Written:
    """A write-ahead log of exactly 4 KiB in two segments, and its vote file."""

    contents: dict[Path, bytes]
    entries: list[LogEntry]
    durable_count: int
    """The number of entries that are known to be durable. Opening must never give fewer."""

    @property
    def newest(self) -> Path:
        return max(path for path in self.contents if path.suffix == ".seg")


def write(*, is_synced: bool) -> Written:
    """Write entries of many sizes, some of which look like records."""
    rng = random.Random(17)
    disk = MemoryDisk()
    wal = WriteAheadLog.open(LOG, disk=disk, segment_bytes=SEGMENT_BYTES)
    wal.setCurrentTerm(*VOTE)
    in_older = 0
    while True:
        before, segments = disk_bytes(disk), len(wal._writer._segments)
        left = WAL_BYTES - before
        size = left - overhead(wal) if left < 300 else rng.choice((0, 1, 7, 40, 150))
        text = (RECORD_MAGIC + rng.randbytes(size))[:size]
        wal.add(text, wal.last_index + 1, VOTE[0])
        wal.sync() if is_synced or segments == 1 else wal.flush()
        if len(wal._writer._segments) > segments:
            in_older = wal.last_index - 1
        if disk_bytes(disk) >= WAL_BYTES:
            break
    if is_synced:
        wal.onOneSecondTimer()
        wal.sync()
    assert disk_bytes(disk) == WAL_BYTES
    assert len(wal._writer._segments) == 2
    return Written(disk.after_kill().contents(), wal[:], len(wal) if is_synced else in_older)


def disk_bytes(disk: MemoryDisk) -> int:
    return sum(len(data) for path, data in disk.contents().items() if path.suffix == ".seg")


def overhead(wal: WriteAheadLog) -> int:
    """Bytes of a record without its payload."""
    probe = MemoryDisk()
    other = WriteAheadLog.open(LOG, disk=probe)
    other.setCurrentTerm(1, None)
    other.sync()
    before = disk_bytes(probe)
    other.add(b"", 1, 1)
    other.sync()
    return disk_bytes(probe) - before


def opened(contents: dict[Path, bytes]) -> list[LogEntry] | None:
    """Open the log and return its entries, or None if it is refused.

    A refusal must name the place and the next step, and change nothing.
    """
    disk = MemoryDisk.holding(contents)
    try:
        wal = WriteAheadLog.open(LOG, disk=disk, segment_bytes=SEGMENT_BYTES)
    except WalDamaged as damage:
        message = str(damage)
        assert f"{damage.path}: damaged at offset {damage.offset}: " in message
        assert "Restore this node's data directory whole from a backup" in message
        assert disk.contents() == contents
        return None
    assert (wal.getCurrentTerm(), wal.getVotedForNodeId()) == VOTE
    return wal[:]


def changes(content: bytes) -> Iterator[tuple[str, bytes]]:
    """Yield ``content`` truncated at every length, then with every single bit flipped."""
    for size in range(len(content)):
        yield f"cut at {size}", content[:size]
    for bit in range(len(content) * 8):
        changed = bytearray(content)
        changed[bit // 8] ^= 1 << bit % 8
        yield f"bit {bit} flipped", bytes(changed)


@pytest.mark.parametrize("is_synced", [False, True])
def test_no_damage_to_the_wal_gives_wrong_entries(is_synced: bool) -> None:
    written = write(is_synced=is_synced)
    cases = 0
    for path, content in written.contents.items():
        if path.name in ("mark", "highwater"):
            continue
        for number, (what, changed) in enumerate(changes(content)):
            cases += path.suffix == ".seg"
            # Every seventh case still flips a bit of each byte.
            if number % by_tier(7, long=1):
                continue
            got = opened({**written.contents, path: changed})
            if got is None:
                continue
            assert path == written.newest and what.startswith("cut"), f"{path} {what} went unnoticed"
            assert written.durable_count <= len(got), (
                f"{path} {what}: {len(got)} entries of {written.durable_count} that were durable"
            )
            assert got == written.entries[: len(got)], f"{path} {what} gave wrong entries"
            assert len(got) < len(written.entries) or not is_synced, f"{path} {what} went unnoticed"
    assert cases == WAL_BYTES + 8 * WAL_BYTES


@pytest.mark.parametrize(("beyond", "is_torn"), [(1, True), (2, False)])
def test_one_cleared_bit_is_a_torn_tail_only_if_a_lost_sector_explains_it(beyond: int, is_torn: bool) -> None:
    """The last entry ends with the byte 1, ``beyond`` bytes into a sector, and nothing proves that it was synced."""
    disk = MemoryDisk()
    wal = WriteAheadLog.open(LOG, disk=disk)
    wal.setCurrentTerm(*VOTE)
    wal.add(b"\x01".rjust(SECTOR_BYTES + beyond - disk_bytes(disk) - overhead(wal), b"x"), 1, VOTE[0])
    wal.sync()
    contents = {path: data[:-1] + b"\0" if path.suffix == ".seg" else data for path, data in disk.contents().items()}
    assert opened(contents) == ([] if is_torn else None)


def test_every_damage_to_a_snapshot_is_refused() -> None:
    disk = MemoryDisk()
    writer = SnapshotStore(SNAPSHOTS, disk=disk).begin(9, 3, 2, b"meta", command=b"command")
    rng = random.Random(5)
    for size in (1, 200, 700):
        writer.write(rng.randbytes(size))
    path = writer.commit().path
    for what, changed in changes(disk.contents()[path]):
        with pytest.raises(SnapshotDamaged, match="Restore this node's data directory whole") as damage:
            SnapshotStore(SNAPSHOTS, disk=MemoryDisk.holding({path: changed})).latest()
        assert f"{path}: damaged at offset {damage.value.offset}: " in str(damage.value), what
