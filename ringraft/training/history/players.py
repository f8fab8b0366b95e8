"""Which generations played the new games of each training, for a loop's status."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import Final

from ringraft.responses.training import LoopGeneration
from ringraft.state.tables import Tables
from ringraft.state.training import generations
from ringraft.state.training.datasets import fixed_window, games_of, newest_players
from ringraft.state.training.exclusions import Filter

ITEMS_READ_MAX: Final = 10_000
"""A status reads the players of so many items, newest first, which takes a few milliseconds."""


def add_players(tables: Tables, key: str, history: Sequence[LoopGeneration]) -> None:
    """Give each entry its ``played_by``, unless its games are too old to be listed, or beyond the limit.

    That is a list of generations in ascending order. 0 stands for no model, and a last null for any other player.
    """
    dataset, items_left = games_of(tables, key), ITEMS_READ_MAX
    for entry in reversed(history):
        record = tables.generations.get((key, entry.get("number", 0)))
        window = record and fixed_window(record)
        if not window or window.span.born != dataset.born or not entry["games"]:
            continue
        # Games that were excluded later were trained on all the same.
        items = newest_players(tables, dataset, Filter(()), 0, window.span.end.items)
        models, games_left = set(), entry["games"]
        for model, games in islice(items, items_left):
            items_left -= 1
            if games:
                models.add(model)
            games_left -= games
            if games_left <= 0:
                numbers = {_generation_of(tables, dataset.key, model) for model in models}
                entry["played_by"] = sorted(numbers, key=lambda number: (number is None, number))
                break


def _generation_of(tables: Tables, key: str, model: bytes | None) -> int | None:
    if model is None:
        return None
    if not model:
        return 0
    return generations.number_of(tables, key, model) or None
