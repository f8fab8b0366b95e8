"""Tracks the membership changes in the log, and decides when the leader may commit one.

A node uses the voter table that it has applied. After a restart it applies only what its disk records as committed. For
ordinary entries the next leader repeats the commit index. After a removal there may be no next leader: the removed
voter helped to commit the change, and without that voter the old configuration may have no majority. So the leader
makes the commit index of a change durable before any node, itself included, acts on it.

A leader never commits its own removal, which it may have inherited from an earlier term. Once the other voters have the
entry, the leader transfers leadership to one of them, which commits it.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from ringraft.consensus.core.pysyncobj_adapter import Configuration, LogHost, LogStore
from ringraft.consensus.core.safety import LogRecord, Progress
from ringraft.consensus.core.timing import Timing


@dataclass(slots=True)
class ConfigChanges:
    """The indexes of the last two membership changes in the log. Older ones are always committed."""

    newest: int = 0
    before: int = 0

    def add(self, index: int) -> int:
        """Record a change. Returns the index of the previous change, which is committed, or 0."""
        if index > self.newest:
            self.before, self.newest = self.newest, index
        return self.before

    def cut(self, index: int) -> None:
        """Forget the changes from ``index`` on, after the log was truncated or reset."""
        while self.newest >= max(index, 1):
            self.newest, self.before = self.before, 0


class Leader(Protocol):
    """The parts of the leader's log that ``CommitGate`` uses."""

    @property
    def progress(self) -> dict[str, Progress]: ...
    def term(self) -> int: ...
    def last_index(self) -> int: ...
    def commit_index(self) -> int: ...
    def is_alone(self) -> bool: ...
    def commit_to(self, index: int) -> None: ...
    def when_durable(self, act: Callable[[], None]) -> None: ...
    def transfer_to(self, peer_id: str) -> None: ...


class CommitGate:
    """Delays the commit of a membership change until the leader has durably stored the new commit index.

    A leader does not commit its own removal. It transfers leadership to a voter that stays.
    """

    def __init__(
        self,
        log: Leader,
        changes: ConfigChanges,
        wal: LogStore,
        configuration: Configuration,
        host: LogHost,
        timing: Timing,
    ) -> None:
        self._log = log
        self._changes = changes
        self._wal = wal
        self._configuration = configuration
        self._host = host
        self._timing = timing
        self._persisted_index = 0
        self._next_transfer_s = 0.0

    def committable_index(self, majority_index: int, now_s: float) -> int:
        """The highest index that the leader may commit now. A majority has the log up to ``majority_index``."""
        log, change = self._log, self._changes.newest
        if not log.commit_index() < change <= majority_index:
            return majority_index
        # Entries of an earlier term are never committed by counting replicas.
        if self._persisted_index < change and self._record(majority_index)[2] == log.term():
            if not log.is_alone() and self._host.is_own_removal(self._record(change)[0]):
                self._transfer_to(now_s)
            else:
                self._persisted_index = majority_index
                self._wal.persist_change_commit(majority_index)
                log.when_durable(lambda: log.commit_to(majority_index))
        return change - 1

    def _record(self, index: int) -> LogRecord:
        record: LogRecord = self._wal[index - self._wal[0][1]]
        return record

    def _transfer_to(self, now_s: float) -> None:
        """Transfer leadership to at most one voter per election timeout. Two targets would split the vote."""
        heard_s = {
            peer_id: progress.last_contact_s or 0.0
            for peer_id, progress in self._log.progress.items()
            if self._configuration.counts(peer_id) and progress.match_index == self._log.last_index()
        }
        if heard_s and now_s >= self._next_transfer_s:
            self._next_transfer_s = now_s + self._timing.election_min_s
            self._log.transfer_to(max(heard_s, key=heard_s.__getitem__))
