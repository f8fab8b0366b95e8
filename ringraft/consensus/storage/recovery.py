"""Reads and checks a write-ahead log directory at startup, without changing it.

``recover`` either raises ``WalDamaged`` or returns the contents and the repairs needed, which ``WriteAheadLog.open``
then makes. A refused directory is therefore left untouched.

Only what a crash can leave behind is repaired:

- A torn tail: an unreadable record in the newest segment that neither the mark nor a later record shows to have been
  synced. The segment is truncated there. Each batch records the sync of the one before, and the mark follows within a
  second, so only the last batch can have been acknowledged without such proof. Corruption of that batch looks like a
  torn tail, so every truncation sets a vote floor (``vote_floor.py``). A single flipped bit is refused instead
  (``segment.has_bit_flip``). Refusing every tail that is not zeros would stop whole clusters after a power failure, on
  file systems that expose stale blocks.
- Unfinished ``.tmp`` files, and segments older than a ``reset`` segment, are deleted.
- A snapshot that the log does not know yet is handled by ``align``.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path

from ringraft.consensus.storage.disk import TEMPORARY_SUFFIX, Disk, FileDamaged, disk_failure, read_whole
from ringraft.consensus.storage.hard_state import (
    COMMITTED_NAME,
    MARK_NAME,
    VOTE_NAME,
    Mark,
    Vote,
    decode_mark,
    decode_vote,
)
from ringraft.consensus.storage.segment import (
    SEGMENT_HEADER,
    Kind,
    Record,
    Segment,
    SegmentHeader,
    Unreadable,
    decode_header,
    has_bit_flip,
    scan,
    segment_sequence,
)
from ringraft.consensus.storage.snapshot_store import Base

LogEntry = tuple[bytes, int, int]
"""(command, index, term), PySyncObj's form of a log entry."""


class WalDamaged(FileDamaged):
    """The write-ahead log or a file next to it is corrupt. The node must not vote or serve with it."""


class Alignment(Enum):
    """How a log must change to match a snapshot."""

    KEEP = auto()
    """The log contains the snapshot's last entry, so the entries after it are kept."""
    RESET = auto()
    """The log ends before the snapshot or conflicts with it, so it restarts at the snapshot."""


@dataclass(frozen=True, slots=True)
class TornTail:
    """The unreadable tail of the newest segment."""

    path: Path
    offset: int
    size: int
    reason: str


@dataclass(slots=True)
class Recovered:
    """The contents of a log directory. ``segments`` is empty if it never held a log."""

    segments: list[Segment]
    first_index: int
    """The index of ``entries[0]``, or of the next entry if there are none."""
    entries: list[LogEntry]
    vote: Vote | None
    mark: Mark | None
    cut: TornTail | None
    tail: bytes
    """The last readable bytes, which are not known to have been synced."""
    obsolete: list[Path]
    """Files that can be deleted."""
    commit_index: int = 0
    """The highest stored commit index, limited to the entries that are present."""
    names: tuple[str, ...] = ()
    """The files in the directory."""

    @property
    def last_index(self) -> int:
        return self.first_index + len(self.entries) - 1


def recover(directory: Path, disk: Disk) -> Recovered:
    """Read the log in ``directory`` without changing it. Raises WalDamaged, DiskFailed."""
    with disk_failure(directory, "list"):
        names = disk.names(directory)
    obsolete = [directory / name for name in names if name.endswith(TEMPORARY_SUFFIX)]
    headers, superseded = _headers(directory, names, disk)
    recovered = Recovered([], 1, [], None, None, None, b"", obsolete + superseded, names=tuple(names))
    recovered.mark, committed = (
        decode_mark(read_whole(disk, directory / name)) if name in names else None
        for name in (MARK_NAME, COMMITTED_NAME)
    )
    marked_index = max((mark.commit_index for mark in (recovered.mark, committed) if mark is not None), default=0)
    for path, header in headers:
        _replay(recovered, path, header, read_whole(disk, path), is_newest=header is headers[-1][1])
    for mark in (recovered.mark, committed):
        _check_mark(recovered, mark, directory)
    recovered.commit_index = min(marked_index, recovered.last_index)
    recovered.vote = _vote(recovered, directory, names, disk)
    return recovered


def oldest_index(directory: Path, *, disk: Disk) -> int | None:
    """The oldest index that the log may contain, or None if there is no log. Raises WalDamaged, DiskFailed."""
    with disk_failure(directory, "list"):
        names = disk.names(directory)
    headers, _superseded = _headers(directory, names, disk)
    return headers[0][1].base if headers else None


def align(path: Path, first_index: int, entries: list[LogEntry], commit_index: int, base: Base) -> Alignment:
    """Decide how the log must change for a durable snapshot at ``base``. Raises WalDamaged if they contradict.

    A snapshot contains only committed entries. There are three cases:

    1. The log contains the snapshot's last entry, with the same term. By the Log Matching Property it agrees up to
    there. Later entries are kept, since they may be acknowledged. This holds for every snapshot that this node created,
    because committed entries are never truncated.
    2. The log ends before that entry, so the snapshot supersedes all of it. The log restarts at the snapshot. This
    happens after a crash while a leader's snapshot was being installed.
    3. The log has another term at that index. Only one entry per index can be committed, so that entry and all later
    ones are not, and the log restarts. By case 1 the snapshot must come from a leader. If it does not, or if the log
    has its own entry as committed, files of different histories were mixed and are refused.
    """
    last_index = first_index + len(entries) - 1
    if base.index > last_index:
        return Alignment.RESET
    if first_index > base.index - 1:
        raise WalDamaged(
            path, 0, f"the log begins at entry {first_index}, after the newest readable snapshot, at {base.index}"
        )
    term, prev_term = entries[base.index - first_index][2], entries[base.index - 1 - first_index][2]
    if term == base.term:
        if prev_term != base.prev_term:
            raise WalDamaged(
                path,
                0,
                f"entry {base.index - 1} has term {prev_term} here and {base.prev_term} in the snapshot at "
                f"{base.index}: the log and the snapshot come from different histories",
            )
        return Alignment.KEEP
    if not base.received or commit_index >= base.index:
        raise WalDamaged(
            path,
            0,
            f"entry {base.index} has term {term} here and {base.term} in the snapshot, and both count as committed: "
            "the log and the snapshot come from different histories",
        )
    return Alignment.RESET


def _headers(directory: Path, names: list[str], disk: Disk) -> tuple[list[tuple[Path, SegmentHeader]], list[Path]]:
    """The headers of the valid segments, oldest first, and the paths of the segments before the last log reset."""
    sequences = sorted(sequence for name in names if (sequence := segment_sequence(name)) is not None)
    paths = {segment_sequence(name): directory / name for name in names}
    headers: list[tuple[Path, SegmentHeader]] = []
    while sequences:
        sequence = sequences.pop()
        path = paths[sequence]
        header = _read_header(path, disk)
        if header.sequence != sequence:
            raise WalDamaged(path, 0, f"the header says segment {header.sequence}, which differs from the file name")
        if headers and headers[0][1].sequence != sequence + 1:
            raise WalDamaged(path, 0, f"segment {sequence + 1}, which follows this one, is missing")
        headers.insert(0, (path, header))
        if header.reset:
            break
    return headers, [paths[sequence] for sequence in sequences]


def _read_header(path: Path, disk: Disk) -> SegmentHeader:
    with disk_failure(path, "read"):
        file = disk.open(path)
        try:
            data = file.pread(SEGMENT_HEADER.size, 0)
        finally:
            file.close()
    try:
        return decode_header(data)
    except Unreadable as fault:
        raise WalDamaged(path, 0, str(fault)) from fault


def _replay(log: Recovered, path: Path, header: SegmentHeader, data: bytes, *, is_newest: bool) -> None:
    """Add one segment's records to those recovered from earlier segments."""
    if log.segments:
        before = log.segments[-1]
        if (header.previous_size, header.previous_salt) != (before.size, before.header.salt):
            raise WalDamaged(
                before.path,
                before.size,
                f"the segment has {before.size} bytes, but the next segment records its size as {header.previous_size}",
            )
        if header.base != log.last_index + 1:
            raise WalDamaged(path, 0, f"the segment begins at entry {header.base} instead of {log.last_index + 1}")
    else:
        log.first_index = header.base
    scanned = scan(data, header.salt)
    end, fault = scanned.end, scanned.fault
    if fault is not None:
        if scanned.synced > end:
            raise WalDamaged(
                path, end, f"{fault}, and the record at offset {scanned.stated_at} shows that it had been synced"
            )
        if not is_newest:
            raise WalDamaged(path, end, f"{fault}, and a later segment exists")
        if has_bit_flip(data, header.salt, end):
            raise WalDamaged(path, end, f"{fault} because of a single flipped bit, which a crash cannot cause")
        log.cut = TornTail(path, end, len(data), fault)
    log.tail = data[scanned.synced : end]
    segment = Segment(path, header, end, header.base - 1)
    log.segments.append(segment)
    _replay_records(log, path, scanned.records)
    segment.last_index = log.last_index


def _replay_records(log: Recovered, path: Path, records: list[Record]) -> None:
    entries = log.entries
    index = log.last_index
    for kind, record_index, term, payload, offset in records:
        if kind == Kind.ENTRY and record_index == index + 1:
            entries.append((payload, record_index, term))
            index += 1
        elif kind == Kind.TRUNCATE and record_index <= index:
            index = record_index
            del entries[max(0, index + 1 - log.first_index) :]
            # The truncation may reach into segments that compaction has deleted.
            log.first_index = min(log.first_index, index + 1)
        else:
            raise WalDamaged(
                path, offset, f"a record of kind {kind} for entry {record_index} cannot follow entry {index}"
            )


def _check_mark(log: Recovered, mark: Mark | None, directory: Path) -> None:
    """Refuse a log that ends before a position that is known to have been synced."""
    if mark is None or not log.segments:
        return
    newest = log.segments[-1]
    if mark.sequence > newest.header.sequence:
        raise WalDamaged(directory, 0, f"segment {mark.sequence} is missing; the newest is {newest.header.sequence}")
    if mark.sequence == newest.header.sequence and mark.offset > newest.size:
        reason = log.cut.reason if log.cut is not None else "the file ends at this offset"
        raise WalDamaged(newest.path, newest.size, f"{reason}, though it was synced up to offset {mark.offset}")


def _vote(log: Recovered, directory: Path, names: list[str], disk: Disk) -> Vote | None:
    path = directory / VOTE_NAME
    if VOTE_NAME not in names:
        if log.entries or log.cut is not None or log.mark is not None or len(log.segments) > 1:
            raise WalDamaged(path, 0, "the vote file is missing although there is a log, so this node could vote twice")
        return None
    if not log.segments:
        raise WalDamaged(path, 0, "there is a vote file, but the log segments are missing")
    try:
        vote = decode_vote(read_whole(disk, path))
    except Unreadable as fault:
        raise WalDamaged(path, 0, str(fault)) from fault
    newest_term = log.entries[-1][2] if log.entries else 0
    if vote.term < newest_term:
        raise WalDamaged(path, 0, f"the vote file has term {vote.term}, but the log has the later term {newest_term}")
    return vote
