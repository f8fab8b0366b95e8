"""Finds the results that a run shares with a deleted one of its name, so that those games count once.

With the old seed, the new run trains the same models and plays the same games. A result is a *repeat* if another loop
under that name has one with the same id after the loop's, the same agents and the same outcome. The earlier one goes on
counting, so no rating changes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any


class Repeats:
    """Reads each of a variant's results once. It remembers only those of ``loops``."""

    def __init__(self, loops: Mapping[str, str]) -> None:
        """``loops`` is the result of ``deletions.loops_of_reused_names``."""
        self.loops = loops
        self._first_loops: dict[int, int] = {}
        """By the hash of a result: the hash of the loop that had it first."""

    def among(self, rows: Iterable[tuple[Any, ...]]) -> Iterator[int]:
        """Yield the rowids of the repeats. A row has its rowid, its key, and then its pairing and outcome."""
        for rowid, key, *outcome in rows:
            loop_id, _, part = key.partition("@")[0].partition(".")
            if loop_id in self.loops:
                result = hash((self.loops[loop_id], part, *outcome))
                if self._first_loops.setdefault(result, hash(loop_id)) != hash(loop_id):
                    yield rowid
