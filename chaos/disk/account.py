"""Tracks which writes of a ``Walk`` were durable, and checks its directory after a crash."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from chaos.disk.walk import open_log, payload, state_chunks
from ringraft.consensus.storage.disk import LOCAL_DISK, Disk
from ringraft.consensus.storage.snapshot_store import Snapshot
from ringraft.consensus.storage.wal import PLACEHOLDER, WriteAheadLog

Terms = dict[int, int]
"""The term of each log entry, by index."""
KeptVote = tuple[int, str | None]
"""(term, voted for)"""


class Lost(Exception):
    """Durable data is missing, or the directory holds data that was never written."""


@dataclass(slots=True)
class Account:
    """A model of a WAL directory, built from the operations that a ``Walk`` reports.

    When an fsync returns, all writes before its start are durable. Any prefix of the later writes may be present, and a
    vote may be ahead of earlier entries. ``judge`` compares the model with the real directory.
    """

    terms: Terms = field(default_factory=dict)
    """The log as of ``steps[0]``."""
    vote: KeptVote = (0, None)
    """The vote as of ``steps[0]``."""
    steps: list[list[Any]] = field(default_factory=list)
    """The later operations: appends, truncations, snapshots and votes."""
    covered: int = 0
    """The number of steps that are durable."""
    snapshot: tuple[int, int] = (0, 0)
    """(index, term) of the newest durable snapshot."""
    asked_snapshot: tuple[int, int] = (0, 0)
    acknowledged: int = 0
    """The number of entries and votes known to be durable, over all restarts."""
    asked: list[Any] | None = None
    _sync_from: int = 0

    def read(self, lines: bytes) -> None:
        """Apply the operations that one WAL process reported. An incomplete last line is ignored."""
        for line in lines.split(b"\n")[:-1]:
            self._take(json.loads(line))

    def _take(self, words: list[Any]) -> None:
        match words:
            case ["ask", *asked]:
                self.asked = asked
                if asked[0] in ("snapshot", "install"):
                    self.asked_snapshot = (asked[1], asked[2])
            case ["did"]:
                assert self.asked is not None
                self.steps.append(self.asked)
                if self.asked[0] in ("snapshot", "install"):
                    self.snapshot = self.asked_snapshot
                self.asked = None
            case ["sync"]:
                self._sync_from = len(self.steps)
            case ["synced"]:
                kept = self.steps[self.covered : self._sync_from]
                self.acknowledged += sum(step[0] in ("add", "vote") for step in kept)
                self.covered = max(self.covered, self._sync_from)
            case _:
                raise AssertionError(f"unknown line in the WAL process's output: {words}")

    @classmethod
    def of(cls, directory: Path) -> Account:
        """Return a model that starts from the directory's current content."""
        account = cls()
        journal, snapshot = open_log(directory)
        account._go_on_from(journal, snapshot)
        journal.close()
        return account

    def judge(self, directory: Path, *, disk: Disk = LOCAL_DISK) -> None:
        """Check the directory, and continue from its content. Raises Lost, or the errors of opening the log."""
        journal, snapshot = open_log(directory, disk)
        try:
            self._judge_vote(journal)
            self._judge_snapshot(snapshot)
            self._judge_log(journal, snapshot)
            self._go_on_from(journal, snapshot)
        finally:
            journal.close()

    def _judge_vote(self, journal: WriteAheadLog) -> None:
        found = (journal.getCurrentTerm(), journal.getVotedForNodeId())
        votes = [self.vote]
        for number, step in enumerate(self._all_steps()):
            if step[0] == "vote":
                votes = [*(votes if number >= self.covered else []), (step[1], step[2])]
        if found not in votes:
            raise Lost(f"the vote on disk is {found}; expected the durable {votes[0]} or one of the later {votes[1:]}")

    def _judge_snapshot(self, snapshot: Snapshot | None) -> None:
        found = (snapshot.index, snapshot.term) if snapshot is not None else (0, 0)
        if found not in (self.snapshot, self.asked_snapshot):
            raise Lost(f"the snapshot on disk is {found}; expected {self.snapshot} (durable) or {self.asked_snapshot}")
        if snapshot is not None and list(snapshot.chunks()) != state_chunks(*found):
            raise Lost(f"the snapshot at {found} differs from what was written")

    def _judge_log(self, journal: WriteAheadLog, snapshot: Snapshot | None) -> None:
        index = snapshot.index if snapshot is not None else 0
        if journal.first_index > max(1, index - 1):
            raise Lost(f"entries are missing between the snapshot at {index} and the log at {journal.first_index}")
        for command, at, term in journal[:]:
            is_stand_in = at == index - 1 and command == PLACEHOLDER
            if command != payload(at, term) and not is_stand_in:
                raise Lost(f"entry {at} of term {term} differs from what was written")
        found = {at: term for _command, at, term in journal[:]}
        possible = self.possible()
        if not any(agrees(found, terms, index) for terms in possible):
            raise Lost(
                f"the log {_summary(found)} matches no state that was written: durable {_summary(possible[0])}, "
                f"written {_summary(possible[-1])}, snapshot {index}, in progress {self.asked}"
            )

    def possible(self) -> list[Terms]:
        """Return every log that a crash may leave: one for each operation since the last durable one."""
        terms = dict(self.terms)
        found = [dict(terms)] if self.covered == 0 else []
        for number, step in enumerate(self._all_steps(), 1):
            _apply(terms, step)
            if number >= self.covered:
                found.append(dict(terms))
        return found

    def _all_steps(self) -> list[list[Any]]:
        return self.steps if self.asked is None else [*self.steps, self.asked]

    def _go_on_from(self, journal: WriteAheadLog, snapshot: Snapshot | None) -> None:
        self.terms = {index: term for _command, index, term in journal[:]}
        self.steps, self.covered, self.asked, self._sync_from = [], 0, None, 0
        self.vote = (journal.getCurrentTerm(), journal.getVotedForNodeId())
        self.snapshot = self.asked_snapshot = (snapshot.index, snapshot.term) if snapshot is not None else (0, 0)


def agrees(found: Terms, terms: Terms, snapshot: int) -> bool:
    """Return whether ``found`` is a suffix of ``terms``, or the snapshot covers all of ``terms``."""
    last, found_last = max(terms, default=0), max(found, default=0)
    if last < snapshot:
        return sorted(found) == [snapshot - 1, snapshot]
    return found_last == last and all(terms.get(index, term) == term for index, term in found.items())


def _apply(terms: Terms, step: list[Any]) -> None:
    match step:
        case ["add", index, term]:
            terms[index] = term
        case ["truncate", index]:
            for after in [at for at in terms if at > index]:
                del terms[after]
        case ["install", index, term, prev_term, keeps]:
            if not keeps:
                terms.clear()
                terms.update({index - 1: prev_term, index: term})


def _summary(terms: Terms) -> str:
    return f"{min(terms)}-{max(terms)} up to term {terms[max(terms)]}" if terms else "(empty)"
