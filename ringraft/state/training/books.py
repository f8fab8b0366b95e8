"""Numbers the games of each pair of agents through all their matches, so that they go on through a book of openings.

A match program takes game ``n`` from line ``n // players`` of a book whose size only it knows. Numbers without gaps
use every line of any book before the first is repeated. Each run keeps its own count, so that its seed gives the same
games whatever other runs have played.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

import msgpack

from ringraft.state.model import NewItem
from ringraft.state.payloads import sha256_of, unpacked_map
from ringraft.state.training.boards import game_of_variant
from ringraft.state.training.datasets import key_of
from ringraft.state.training.records import TrainingTables

BOOKS_SINCE: Final = 12
PAIRS_MAX: Final = 1000
"""The pairs that a run remembers, which are those of about 200 generations. It forgets the longest unused first."""
PAIR_BYTES: Final = 8

Counts = tuple[tuple[bytes, int], ...]
"""As in ``AncestryRecord.pair_games``."""


def number_games(tables: TrainingTables, added: Sequence[NewItem]) -> tuple[list[NewItem], dict[str, Counts]]:
    """Return a step's items with each match's ``first_game``, and the new counts of the runs in which they changed."""
    game = game_of_variant(tables, added[0].class_key) if added else None
    if tables.version < BOOKS_SINCE or game is None or "first_game" not in game.declaration.match_placeholders:
        return list(added), {}
    counts: dict[str, dict[bytes, int]] = {}
    numbered = []
    for new in added:
        config = unpacked_map(new.config)
        if new.work_type == "evaluation" and type(config.get("num_games")) is int:
            pair, keys = _pair_of(config), _runs_of(tables, new, config)
            for key in keys:
                if key not in counts:
                    counts[key] = dict(tables.ancestries[key].pair_games)
            if keys:
                first_game = max(counts[key].pop(pair, 0) for key in keys)
                new = replace(new, config=msgpack.packb(config | {"first_game": first_game}))
                for key in keys:
                    counts[key][pair] = first_game + config["num_games"]
        numbered.append(new)
    return numbered, {key: tuple(games.items())[-PAIRS_MAX:] for key, games in counts.items()}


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
