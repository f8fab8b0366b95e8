"""Counts the games of a round of continuous self-play, in a loop with an end.

A round is planned as items of a fixed size, but an engine fills an item with whole files, which may be far larger. So
when an item has its games, the waiting items that the round no longer needs are cancelled. If the estimate of the
running ones was too high, the planner has the rest played (``planners/rounds``).
"""

from __future__ import annotations

from ringraft.state.commands import Cancel
from ringraft.state.model import COMPLETED, PENDING, Purpose
from ringraft.state.records import Item
from ringraft.state.tables import Tables
from ringraft.state.training import loops
from ringraft.state.training.continuous import games_counted, planned_games


def cancel_surplus(tables: Tables, filled: Item, games: int) -> list[Cancel]:
    """Return the commands for a round whose running item ``filled`` has got so many games."""
    loop = loops.loop_of(tables, filled)
    step = None if loop is None else tables.items.get(loop.step)
    if step is None or filled.spec.id not in step.spec.dependencies or games <= planned_games(filled):
        return []
    items = [item for item in loops.awaited_by(tables, step) if loops.purpose_of(item) is Purpose.PLAY]
    surplus = sum(_expected_games(tables, item, games) - planned_games(item) for item in items)
    commands = []
    for item in sorted(items, key=lambda item: -item.spec.seq):
        if item.state is PENDING and planned_games(item) <= surplus:
            surplus -= planned_games(item)
            commands.append(Cancel(item.spec.work_id))
    return commands


def _expected_games(tables: Tables, item: Item, games_if_running: int) -> int:
    if item.is_leased and not item.has_exited:
        return games_if_running
    if item.state is COMPLETED:
        games = games_counted(tables, item)
        return planned_games(item) if games is None else games
    return 0 if item.is_final else planned_games(item)
