"""Log matching, follower progress and vote counting, as pure logic without I/O.

- ``place`` decides how a follower handles entries. It keeps matching entries, truncates only at a conflict, and never
  truncates a committed entry.
- ``retreat`` backtracks after a mismatch, a whole term at a time.
- ``Progress`` is the leader's view of one follower. Stale responses do not change it.
- ``Votes`` counts each voter once per term.

``Progress`` has three modes, like etcd's. In PROBE the matching index is unknown, and one request is sent at a time. In
STREAM entries are pipelined. In SNAPSHOT the follower needs compacted entries and is sent a snapshot.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple, Protocol, TypeVar

from ringraft.consensus.core.messages import Append, Appended

Value = TypeVar("Value", int, float)

LogRecord = tuple[bytes, int, int]
"""(command, index, term), the library's form of a log entry."""


class SafetyViolation(AssertionError):
    """A committed entry or an election result would be overturned. The node must stop."""


class Log(Protocol):
    """A sequence of at least one consecutive log entry."""

    def __len__(self) -> int: ...

    def __getitem__(self, position: int) -> LogRecord: ...


class Placement(NamedTuple):
    """The changes that an accepted Append makes to the follower's log."""

    truncate_from: int | None
    """The index from which the follower first deletes its conflicting entries; None if there is no conflict."""
    entries: Sequence[LogRecord]
    """The entries to append after any truncation."""
    matched: int
    """The index up to which the follower's log matches the leader's after these changes."""


class Mismatch(NamedTuple):
    """The logs differ at or before the Append's ``prev_index``. The leader should probe ``log_index`` next."""

    log_index: int
    log_term: int


def place(log: Log, commit_index: int, message: Append) -> Placement | Mismatch:
    """Match the entries of ``message`` against ``log``. Raises SafetyViolation if a committed entry conflicts."""
    first, last = log[0][1], log[-1][1]
    prev = message.prev_index
    entries = message.entries
    matched = prev + len(entries)
    if prev < first:
        # Entries before the first are in a snapshot, so they are committed and match.
        entries = entries[first - prev :]
        prev = first
    elif prev > last:
        return _mismatch(log, last, message.prev_term)
    elif log[prev - first][2] != message.prev_term:
        if prev <= commit_index:
            raise SafetyViolation(
                f"entry {prev} is committed with term {log[prev - first][2]}, "
                f"but the leader of term {message.term} has term {message.prev_term} there"
            )
        return _mismatch(log, prev, message.prev_term)
    for offset, (term, _) in enumerate(entries):
        index = prev + 1 + offset
        if index > last:
            return Placement(None, _records(entries, offset, prev), matched)
        if log[index - first][2] != term:
            if index <= commit_index:
                raise SafetyViolation(
                    f"entry {index} is committed with term {log[index - first][2]}, "
                    f"but the leader of term {message.term} sends term {term}"
                )
            return Placement(index, _records(entries, offset, prev), matched)
    return Placement(None, (), matched)


def _records(entries: Sequence[tuple[int, bytes]], offset: int, prev: int) -> list[LogRecord]:
    return [(command, prev + 1 + at, term) for at, (term, command) in enumerate(entries) if at >= offset]


def _mismatch(log: Log, index: int, term: int) -> Mismatch:
    index = retreat(log, index, term)
    return Mismatch(index, log[index - log[0][1]][2])


def retreat(log: Log, index: int, term: int) -> int:
    """The highest index up to ``index`` whose term is at most ``term``, or the first index if there is none.

    Terms never decrease along a log, so the skipped entries cannot match an entry of ``term`` or earlier. This lets
    leader and follower skip a whole term per round trip.
    """
    first = log[0][1]
    end = min(index, log[-1][1]) - first + 1
    return first + max(bisect_right(range(end), term, key=lambda position: log[position][2]) - 1, 0)


def trailing(entries: Sequence[LogRecord], bytes_max: int) -> int:
    """The index from which to keep ``entries`` so that the kept ones add up to about ``bytes_max`` bytes."""
    size = 0
    for command, index, _ in reversed(entries):
        size += len(command)
        if size > bytes_max:
            return index
    return entries[0][1]


class Mode(StrEnum):
    PROBE = "probe"
    STREAM = "stream"
    SNAPSHOT = "snapshot"


@dataclass(slots=True)
class Progress:
    """The leader's view of one follower's log."""

    next_index: int
    match_index: int = 0
    mode: Mode = Mode.PROBE
    is_asked: bool = False
    """In PROBE mode: a probe was sent, and the next waits for its response or for the next heartbeat."""
    commit_sent: int = 0
    """The last commit index sent."""
    last_contact_s: float | None = None
    round: int = 0
    """The latest read-index round that the follower has answered."""
    bytes_in_flight: int = 0
    """The size of the unacknowledged messages with entries."""
    _in_flight: deque[tuple[int, int]] = field(default_factory=deque)
    """(last index, bytes) of each unacknowledged message, oldest first."""

    def sent(self, last_index: int, size: int) -> None:
        """Record a sent message of ``size`` bytes with entries up to ``last_index``."""
        self._in_flight.append((last_index, size))
        self.bytes_in_flight += size

    def answered(self, answer: Appended, log: Log) -> None:
        """Handle a response of the current term. Stale responses are ignored."""
        if answer.matched:
            if answer.log_index > self.match_index:
                self.match_index = answer.log_index
                while self._in_flight and self._in_flight[0][0] <= self.match_index:
                    self.bytes_in_flight -= self._in_flight.popleft()[1]
            if self.mode is Mode.PROBE or (self.mode is Mode.SNAPSHOT and answer.log_index >= log[0][1]):
                self.mode = Mode.STREAM
                self._continue_from(self.match_index + 1)
            self.is_asked = False
            self.next_index = max(self.next_index, self.match_index + 1)
            return
        if self.mode is Mode.SNAPSHOT:
            return
        if answer.log_index == 0:
            return  # The follower rejected a message that this leader sent in an earlier term.
        if self.mode is Mode.PROBE and answer.prev_index != self.next_index - 1:
            return  # The response belongs to an earlier probe.
        if answer.prev_index <= self.match_index:
            if self.mode is not Mode.PROBE:
                return  # The request was sent before the logs were known to match at that index.
            # Probed on a new link, the follower lacks entries that it had acknowledged. Its disk was replaced or rolled
            # back, so its earlier acknowledgements must not count.
            self.match_index = 0
        back = answer.log_index
        if back >= log[0][1]:
            back = retreat(log, min(back, answer.prev_index), answer.log_term)
        self.probe_from(max(min(back, answer.prev_index - 1), self.match_index) + 1)

    def link_changed(self) -> None:
        """Probe again from the last known match, because messages in flight may have been lost."""
        is_known = self.mode is not Mode.PROBE and self.match_index > 0
        self.probe_from(self.match_index + 1 if is_known else self.next_index)

    def probe_from(self, next_index: int) -> None:
        """Switch to probing: test with one request at a time whether the logs match just before ``next_index``."""
        self.mode = Mode.PROBE
        self.is_asked = False
        self._continue_from(next_index)

    def _continue_from(self, next_index: int) -> None:
        self.next_index = next_index
        self.bytes_in_flight = 0
        self._in_flight.clear()


@dataclass(slots=True)
class Votes:
    """The voters that voted for this node in ``term``."""

    term: int = 0
    voters: set[str] = field(default_factory=set)

    def is_new(self, voter: str, term: int) -> bool:
        """Record a vote. Returns False for a duplicate."""
        if term != self.term:
            self.term, self.voters = term, set()
        if voter in self.voters:
            return False
        self.voters.add(voter)
        return True


def quorum_size(voters: Iterable[str]) -> int:
    """The size of a majority of the configured voters, reachable or not."""
    return len(set(voters)) // 2 + 1


def quorum_value(values: Iterable[Value], quorum: int) -> Value:
    """The highest value that at least ``quorum`` of ``values`` reach; 0 if there are too few values."""
    ranked = sorted(values, reverse=True)
    return ranked[quorum - 1] if len(ranked) >= quorum else 0
