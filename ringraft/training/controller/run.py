"""Decides what happens next in a run.

An endless loop's self-play and trainings are not decided here, but at each claim (``state.training.campaigns``).
"""

from __future__ import annotations

from ringraft.state.commands import Op
from ringraft.state.records import ACTIVE
from ringraft.state.tables import Tables
from ringraft.state.training import loops
from ringraft.training.controller import (
    checks,
    failures,
    kept_states,
    league,
    safeguards,
    short_windows,
    steps,
    surplus,
    versions,
    waiting_items,
)


def decide(tables: Tables, key: str, now_wall_ms: int) -> list[Op]:
    """Return the commands that the run needs now. Each may be lost, late or repeated."""
    commands: list[Op] = [*short_windows.cancel_trainings(tables, key)]
    if (check := checks.advance(tables, key)) is not None:
        commands.append(check)
    troubled_loops = set()
    for loop in tables.loops.values():
        if loop.key != key or loop.state != ACTIVE:
            continue
        reaction: Op | None = versions.follow(tables, loop)
        reaction = reaction or safeguards.react(tables, loop, now_wall_ms) or failures.react(tables, loop, now_wall_ms)
        reaction = reaction or waiting_items.rebind(tables, loop)
        if reaction is not None:
            commands.append(reaction)
            troubled_loops.add(loop.loop_id)
        else:
            commands += filter(None, (league.update(tables, loop), surplus.add_missing_games(tables, loop)))
    for step in steps.choose_steps(tables, key, now_wall_ms):
        if loops.loop_id_of(tables, step) not in troubled_loops:
            commands.append(steps.take_step(tables, step))
    dropping = kept_states.drop_states(tables, key, now_wall_ms)
    if dropping is not None:
        commands.append(dropping)
    return commands
