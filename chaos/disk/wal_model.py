"""Tracks which writes of a ``WalWorkload`` were durable, and checks its directory after a crash."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from chaos.disk.wal_workload import open_log, payload, state_chunks
from ringraft.consensus.storage.disk import LOCAL_DISK, Disk
from ringraft.consensus.storage.snapshot_store import Snapshot
from ringraft.consensus.storage.wal import PLACEHOLDER, WriteAheadLog

Terms = dict[int, int]
"""The term of each log entry, by index."""
StoredVote = tuple[int, str | None]
"""(term, voted for)"""


class DataLoss(Exception):
    """Durable data is missing, or the directory holds data that was never written."""


@dataclass(slots=True)
class WalModel:
    """A model of a WAL directory, built from the operations that a ``WalWorkload`` reports.

    When an fsync returns, all writes before its start are durable. Any prefix of the later writes may be present, and a
    vote may be ahead of earlier entries. ``check`` compares the model with the real directory.
    """

    terms: Terms = field(default_factory=dict)
    """The log as of ``steps[0]``."""
    vote: StoredVote = (0, None)
    """The vote as of ``steps[0]``."""
    steps: list[list[Any]] = field(default_factory=list)
    """The later operations: appends, truncations, snapshots and votes."""
    durable_steps: int = 0
    """The number of steps that are durable."""
    snapshot: tuple[int, int] = (0, 0)
    """(index, term) of the newest durable snapshot."""
    pending_snapshot: tuple[int, int] = (0, 0)
    acknowledged: int = 0
    """The number of entries and votes known to be durable, over all restarts."""
    in_progress: list[Any] | None = None
    _sync_from: int = 0

    def read(self, lines: bytes) -> None:
        """Apply the operations that one WAL process reported. An incomplete last line is ignored."""
        for line in lines.split(b"\n")[:-1]:
            self._apply_event(json.loads(line))

    def _apply_event(self, event: list[Any]) -> None:
        match event:
            case ["begin", *in_progress]:
                self.in_progress = in_progress
                if in_progress[0] in ("snapshot", "install"):
                    self.pending_snapshot = (in_progress[1], in_progress[2])
            case ["end"]:
                assert self.in_progress is not None
                self.steps.append(self.in_progress)
                if self.in_progress[0] in ("snapshot", "install"):
                    self.snapshot = self.pending_snapshot
                self.in_progress = None
            case ["sync"]:
                self._sync_from = len(self.steps)
            case ["synced"]:
                durable = self.steps[self.durable_steps : self._sync_from]
                self.acknowledged += sum(step[0] in ("add", "vote") for step in durable)
                self.durable_steps = max(self.durable_steps, self._sync_from)
            case _:
                raise AssertionError(f"unknown line in the WAL process's output: {event}")

    @classmethod
    def of(cls, directory: Path) -> WalModel:
        """Return a model that starts from the directory's current content."""
        model = cls()
        wal, snapshot = open_log(directory)
        model._reset_from(wal, snapshot)
        wal.close()
        return model

    def check(self, directory: Path, *, disk: Disk = LOCAL_DISK) -> None:
        """Check the directory, and continue from its content. Raises DataLoss, or the errors of opening the log."""
        wal, snapshot = open_log(directory, disk)
        try:
            self._check_vote(wal)
            self._check_snapshot(snapshot)
            self._check_log(wal, snapshot)
            self._reset_from(wal, snapshot)
        finally:
            wal.close()

    def _check_vote(self, wal: WriteAheadLog) -> None:
        found = (wal.getCurrentTerm(), wal.getVotedForNodeId())
        votes = [self.vote]
        for number, step in enumerate(self._all_steps()):
            if step[0] == "vote":
                votes = [*(votes if number >= self.durable_steps else []), (step[1], step[2])]
        if found not in votes:
            raise DataLoss(
                f"the vote on disk is {found}; expected the durable {votes[0]} or one of the later {votes[1:]}"
            )

    def _check_snapshot(self, snapshot: Snapshot | None) -> None:
        found = (snapshot.index, snapshot.term) if snapshot is not None else (0, 0)
        if found not in (self.snapshot, self.pending_snapshot):
            raise DataLoss(
                f"the snapshot on disk is {found}; expected {self.snapshot} (durable) or {self.pending_snapshot}"
            )
        if snapshot is not None and list(snapshot.chunks()) != state_chunks(*found):
            raise DataLoss(f"the snapshot at {found} differs from what was written")

    def _check_log(self, wal: WriteAheadLog, snapshot: Snapshot | None) -> None:
        index = snapshot.index if snapshot is not None else 0
        if wal.first_index > max(1, index - 1):
            raise DataLoss(f"entries are missing between the snapshot at {index} and the log at {wal.first_index}")
        for command, at, term in wal[:]:
            is_stand_in = at == index - 1 and command == PLACEHOLDER
            if command != payload(at, term) and not is_stand_in:
                raise DataLoss(f"entry {at} of term {term} differs from what was written")
        found = {at: term for _command, at, term in wal[:]}
        possible = self.possible()
        if not any(agrees(found, terms, index) for terms in possible):
            raise DataLoss(
                f"the log {_summary(found)} matches no state that was written: durable {_summary(possible[0])}, "
                f"written {_summary(possible[-1])}, snapshot {index}, in progress {self.in_progress}"
            )

    def possible(self) -> list[Terms]:
        """Return every log that a crash may leave: one for each operation since the last durable one."""
        terms = dict(self.terms)
        found = [dict(terms)] if self.durable_steps == 0 else []
        for number, step in enumerate(self._all_steps(), 1):
            _apply(terms, step)
            if number >= self.durable_steps:
                found.append(dict(terms))
        return found

    def _all_steps(self) -> list[list[Any]]:
        return self.steps if self.in_progress is None else [*self.steps, self.in_progress]

    def _reset_from(self, wal: WriteAheadLog, snapshot: Snapshot | None) -> None:
        self.terms = {index: term for _command, index, term in wal[:]}
        self.steps, self.durable_steps, self.in_progress, self._sync_from = [], 0, None, 0
        self.vote = (wal.getCurrentTerm(), wal.getVotedForNodeId())
        self.snapshot = self.pending_snapshot = (snapshot.index, snapshot.term) if snapshot is not None else (0, 0)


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
