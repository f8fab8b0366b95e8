"""Numbers the games of each pair of agents through all their matches, so that they go on through a book of openings.

A match program takes game ``n`` from line ``n // players`` of a book whose size only it knows. Numbers without gaps
use every line of any book before the first is repeated. Each run keeps its own count, so that its seed gives the same
games whatever other runs have played.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

import msgpack

from ringraft.state.model import NewItem
from ringraft.state.payloads import sha256_of, unpacked_map
from ringraft.state.queue.decision import RecordId
from ringraft.state.training.boards import game_of_variant
from ringraft.state.training.datasets import TOTAL_MAX, key_of
from ringraft.state.training.records import TrainingTables

BOOKS_SINCE: Final = 12
PAIRS_MAX: Final = 1000
"""The pairs that a run remembers, which are those of about 200 generations. It forgets the longest unused first."""
PAIR_BYTES: Final = 8


class Books:
    """Numbers the matches that one command adds."""

    def __init__(self, tables: TrainingTables) -> None:
        self._tables = tables
        self._counts: dict[str, dict[bytes, int]] = {}
        """As in ``AncestryRecord.pair_games``, for the runs in which they have changed."""

    def number(self, new: NewItem) -> NewItem:
        """Return a match with the pair's next ``first_game``, if its program gets that. Any other item stays."""
        tables = self._tables
        if tables.version < BOOKS_SINCE or new.work_type != "evaluation":
            return new
        game, config = game_of_variant(tables, new.class_key), unpacked_map(new.config)
        if game is None or "first_game" not in game.declaration.match_placeholders:
            return new
        games, keys = config.get("num_games"), _runs_of(tables, new, config)
        if type(games) is not int or not 0 < games <= TOTAL_MAX or not keys:
            return new
        for key in keys:
            if key not in self._counts:
                self._counts[key] = dict(tables.ancestries[key].pair_games)
        pair = _pair_of(config)
        first_game = max([self._counts[key].pop(pair, 0) for key in keys])
        for key in keys:
            self._counts[key][pair] = min(TOTAL_MAX, first_game + games)
        return replace(new, config=msgpack.packb(config | {"first_game": first_game}))

    def with_counts(self, records: Mapping[RecordId, Any]) -> dict[RecordId, Any]:
        """Return the command's changed records, with the new counts."""
        changed = dict(records)
        for key, counts in self._counts.items():
            ancestry = changed.get(("ancestry", key)) or self._tables.ancestries[key]
            changed["ancestry", key] = replace(ancestry, pair_games=tuple(counts.items())[-PAIRS_MAX:])
        return changed


def _agents_of(config: Mapping[str, Any]) -> list[str]:
    """A model opens alike with any number of simulations."""
    return sorted(str(config.get(role)).lower().partition("@")[0] for role in ("candidate", "opponent"))


def _pair_of(config: Mapping[str, Any]) -> bytes:
    return hashlib.sha256(repr(_agents_of(config)).encode()).digest()[:PAIR_BYTES]


def _runs_of(tables: TrainingTables, new: NewItem, config: Mapping[str, Any]) -> list[str]:
    """Return the runs that count a match: a loop's own, and for any other match also those of its models."""
    own_key = key_of(new)
    if new.origin is not None and new.origin.loop:
        return [own_key] if own_key in tables.ancestries else []
    models = [sha256_of(agent) or b"" for agent in _agents_of(config)]
    numbers = tables.indexes.model_generations
    return sorted(
        key for key in tables.ancestries if key == own_key or any((key, model) in numbers for model in models)
    )
