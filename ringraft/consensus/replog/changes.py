"""The changes of the voters that a log holds, and when each may count as committed.

A node goes by the voters that it has applied, and after a restart it applies what its disk knows to be committed. Of
other entries the next leader tells that again. Of a removal nobody may be left to: the voter that had a part in
committing it is gone, and without it the voters of before may have no majority. So a leader lets nobody know that a
change is committed, itself included, before its own disk says so.
"""

from __future__ import annotations

from dataclasses import dataclass

from ringraft.consensus.replog.library import LogStore
from ringraft.consensus.replog.promises import Promises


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


class CommitGate:
    """Holds a leader's commit before a change for the one sync that makes it durable."""

    def __init__(self, changes: Changes, journal: LogStore, promises: Promises) -> None:
        self._changes = changes
        self._journal = journal
        self._promises = promises
        self._noted_index = 0
        self._kept_index = 0

    def passable(self, held_index: int, commit_index: int, term: int) -> int:
        """How far the leader of ``term`` may commit now, when a majority holds its log up to ``held_index``."""
        change, journal = self._changes.newest, self._journal
        if not max(commit_index, self._kept_index) < change <= held_index:
            return held_index
        # Copies of an entry of an older term commit nothing.
        if self._noted_index < change and journal[held_index - journal[0][1]][2] == term:
            self._noted_index = change
            journal.setRaftCommitIndex(change)
            journal.keep_commit_index()
            self._promises.when_kept(lambda: self._kept(change))
        return change - 1

    def _kept(self, index: int) -> None:
        self._kept_index = index
