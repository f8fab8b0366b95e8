"""Cancels a waiting training that has lost its games, so that its loop or campaign first waits for new ones.

A training starts when enough games are usable. While it waits for a worker, an exclusion or a ban can take them away,
and another trainer's state can make them too old for ``max_lag``.
"""

from __future__ import annotations

from collections.abc import Iterator

from ringraft.run_key import RunKey
from ringraft.state.commands import Cancel
from ringraft.state.model import PENDING
from ringraft.state.records import Item
from ringraft.state.tables import Tables
from ringraft.state.training import loops
from ringraft.state.training.datasets import fixed_window, key_of, with_current_window
from ringraft.training.history.loops import settings_of


def cancel_trainings(tables: Tables, key: str) -> list[Cancel]:
    """Return the commands that cancel the run's waiting trainings which would now get too few games."""
    return [
        Cancel(training.spec.work_id)
        for training, wanted_games in _unfinished_items(tables, key)
        if training.state is PENDING and _has_lost_games(tables, training, wanted_games)
    ]


def runs_of_campaigns(tables: Tables) -> set[str]:
    """Return the runs whose training campaigns have an unfinished training."""
    names = (name for of_variant in tables.indexes.rules.values() for name in of_variant)
    return {key_of(tables.campaigns[name].order) for name in names if tables.tallies[name].open}


def _unfinished_items(tables: Tables, key: str) -> Iterator[tuple[Item, int]]:
    """Yield the items that may be the run's trainings, each with the games that a training waits for."""
    for loop in tables.loops.values():
        if loop.key == key and not (loop.has_ended or loop.is_endless):
            wanted_games = settings_of(loop).num_games
            yield from ((item, wanted_games) for item in loops.live_items(tables, loop.loop_id))
    for name in tables.indexes.rules.get(RunKey.of(key).variant, ()):
        order = tables.campaigns[name].order
        if key_of(order) == key:
            for work_id in tables.indexes.campaign_items.get(name, ()):
                yield tables.items[work_id], order.games or 0


def _has_lost_games(tables: Tables, training: Item, wanted_games: int) -> bool:
    """A training that never had ``wanted_games`` may keep as few as it had. So its replacement is not cancelled."""
    before = fixed_window(training.spec.new)
    if before is None:
        return False
    now = fixed_window(with_current_window(tables, training).spec.new)
    return now is not None and now.totals.games < min(before.totals.games, max(1, wanted_games))
