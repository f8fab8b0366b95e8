"""Finds the results that several loops share, so that those games count once.

Loops with one seed may train the same models and play the same games, and so may a run and a deleted one of its name.
A result is a *repeat* if another such loop has one with the same id after the loop's, the same agents and the same
outcome. The earlier one goes on counting, so no rating changes.
"""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from ringraft.archive.row import item_of
from ringraft.payloads.plans import PlanConfig
from ringraft.state.payloads import unpacked_map
from ringraft.training.seeds import loop_seed


class LoopSeeds:
    """The seeds of the loops that have results in one variant.

    They come from the loops' first steps in the archive, which outlast folding, a deletion and the loop's record.
    """

    def __init__(self) -> None:
        self._seeds: dict[str, int | None] = {}

    def add(self, connection: sqlite3.Connection, loop_ids: Iterable[str]) -> None:
        for loop_id in loop_ids:
            if loop_id not in self._seeds:
                self._seeds[loop_id] = _read_seed(connection, loop_id)

    def shared(self) -> dict[str, int]:
        """Return the seed of each loop that has the same as another."""
        counts = Counter(self._seeds.values())
        return {loop_id: seed for loop_id, seed in self._seeds.items() if seed is not None and counts[seed] > 1}


def _read_seed(connection: sqlite3.Connection, loop_id: str) -> int | None:
    """An endless loop has neither steps nor a seed."""
    row = connection.execute("SELECT body FROM item WHERE key = ? AND work_type = 'plan'", (loop_id,)).fetchone()
    if row is None:
        return None
    given = PlanConfig.of(unpacked_map(item_of(row[0]).spec.new.config)).seed
    return loop_seed(loop_id, given if type(given) is int else None)


@dataclass(slots=True)
class Repeats:
    """Reads each of a variant's results once, and remembers only those of the loops here."""

    reused_names: Mapping[str, str] = field(default_factory=dict)
    """The result of ``deletions.loops_of_reused_names``."""
    shared_seeds: Mapping[str, int] = field(default_factory=dict)
    """The result of ``LoopSeeds.shared``."""
    _first_loops: dict[int, int] = field(default_factory=dict, init=False, compare=False)
    """By the hash of a result: the hash of the loop that had it first."""

    @property
    def are_possible(self) -> bool:
        return bool(self.reused_names or self.shared_seeds)

    def among(self, rows: Iterable[tuple[Any, ...]]) -> Iterator[int]:
        """Yield the rowids of the repeats. A row has its rowid, its key, and then its pairing and outcome."""
        for rowid, key, *outcome in rows:
            loop_id, _, part = key.partition("@")[0].partition(".")
            first_loops = {
                self._first_loops.setdefault(hash((name_or_seed, part, *outcome)), hash(loop_id))
                for name_or_seed in (self.reused_names.get(loop_id), self.shared_seeds.get(loop_id))
                if name_or_seed is not None
            }
            if first_loops - {hash(loop_id)}:
                yield rowid
