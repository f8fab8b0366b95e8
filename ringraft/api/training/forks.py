"""Commits the commands that the fields ``from`` and ``games_from`` of a loop stand for."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ringraft.api.server.leader import commit
from ringraft.api.server.route import Call
from ringraft.api.training.generations import check_files
from ringraft.api.training.older_games import open_volumes
from ringraft.auth.problems import Problem
from ringraft.run_key import RunKey
from ringraft.state.commands import Fork, SetGamesFrom
from ringraft.state.model import Command
from ringraft.state.training.datasets import games_of, span_of
from ringraft.training.requests.branches import fork_point, source_of


def fork_of(call: Call, key: str, config: Mapping[str, Any]) -> tuple[Fork, str]:
    """The command for a loop's ``from``, and the model that it starts with. Raises Problem."""
    tables = call.node.replica.machine.tables
    if "model" in config:
        raise Problem("conflict", "/model cannot be combined with from, which names the model too; leave one out")
    parent, number, model = fork_point(tables, key, config)
    check_files(call, tables.generations[parent, number])
    return Fork(key, parent, number, source_of(tables, key, config)), model


async def commit_fork(call: Call, op: Fork) -> None:
    """Fork, with the games of the generation's window also if they are sealed. Raises what ``commit`` raises."""
    tables = call.node.replica.machine.tables
    generation, source = tables.generations.get((op.parent, op.generation)), games_of(tables, op.parent)
    copies_games = not op.games_from and RunKey.of(op.key).variant == RunKey.of(op.parent).variant
    if generation is not None and copies_games:
        span = span_of(generation)
        if span is None:
            await open_volumes(call, source, generation.position - 1, generation.position)
        elif span.born == source.born:
            await open_volumes(call, source, span.start.items, generation.position)
    await commit(call, Command(op))


async def set_source(call: Call, key: str, loop_id: str, config: Mapping[str, Any]) -> None:
    """Make the dataset take its games from where the loop's config says. Raises what ``commit`` raises."""
    tables = call.node.replica.machine.tables
    source = source_of(tables, key, config)
    if source != (tables.datasets[key].games_from if key in tables.datasets else ""):
        await commit(call, Command(SetGamesFrom(key, source, loop_id)))
