"""The changes of the voters that a log holds, and when each may count as committed.

A node goes by the voters that it has applied, and after a restart it applies what its disk knows to be committed. Of
other entries the next leader tells that again. Of a removal nobody may be left to: the voter that had a part in
committing it is gone, and without it the voters of before may have no majority. So a leader lets nobody know that a
change is committed, itself included, before its own disk says so. And it never commits its own removal, which it may
have found in its log when it won: once the others hold that, one of them is asked to lead, and commits it.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from ringraft.consensus.core.pysyncobj_adapter import Electorate, LogHost, LogStore, Timing
from ringraft.consensus.core.safety import LogRecord, Progress


@dataclass(slots=True)
class Changes:
    """Where the log holds changes of the voters: the two newest are all that matters."""

    newest: int = 0
    before: int = 0

    def add(self, index: int) -> int:
        """Note a change; returns the one before it, which is committed, or 0."""
        if index > self.newest:
            self.before, self.newest = self.newest, index
        return self.before

    def cut(self, index: int) -> None:
        """The log was cut from ``index`` on, or begins anew and ends before it."""
        while self.newest >= max(index, 1):
            self.newest, self.before = self.before, 0


class Leader(Protocol):
    """The log of the leader that commits."""

    @property
    def progress(self) -> dict[str, Progress]: ...
    def term(self) -> int: ...
    def last_index(self) -> int: ...
    def commit_index(self) -> int: ...
    def is_alone(self) -> bool: ...
    def commit_to(self, index: int) -> None: ...
    def when_kept(self, act: Callable[[], None]) -> None: ...
    def hand_over(self, peer_id: str) -> None: ...


class CommitGate:
    """Holds a leader's commit before a change, until a voter that stays knows of it durably."""

    def __init__(
        self, log: Leader, changes: Changes, journal: LogStore, electorate: Electorate, host: LogHost, timing: Timing
    ) -> None:
        self._log = log
        self._changes = changes
        self._journal = journal
        self._electorate = electorate
        self._host = host
        self._timing = timing
        self._noted_index = 0
        self._hands_over_at_s = 0.0

    def passable(self, held_index: int, now_s: float) -> int:
        """How far the leader may commit now, when a majority holds its log up to ``held_index``."""
        log, change = self._log, self._changes.newest
        if not log.commit_index() < change <= held_index:
            return held_index
        # Copies of an entry of an older term commit nothing.
        if self._noted_index < change and self._record(held_index)[2] == log.term():
            if not log.is_alone() and self._host.is_own_removal(self._record(change)[0]):
                self._hand_over(now_s)
            else:
                self._noted_index = held_index
                self._journal.keep_change(held_index)
                log.when_kept(lambda: log.commit_to(held_index))
        return change - 1

    def _record(self, index: int) -> LogRecord:
        record: LogRecord = self._journal[index - self._journal[0][1]]
        return record

    def _hand_over(self, now_s: float) -> None:
        """To one voter in an election time-out: two would split the votes."""
        heard_s = {
            peer_id: progress.last_contact_s or 0.0
            for peer_id, progress in self._log.progress.items()
            if self._electorate.counts(peer_id) and progress.match_index == self._log.last_index()
        }
        if heard_s and now_s >= self._hands_over_at_s:
            self._hands_over_at_s = now_s + self._timing.election_min_s
            self._log.hand_over(max(heard_s, key=heard_s.__getitem__))
