"""Keeps a plan or a campaign out of the ratings if it plays under other conditions than its run."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ringraft.api.server.leader import commit
from ringraft.api.server.route import Call
from ringraft.auth.problems import Problem
from ringraft.run_key import RunKey
from ringraft.state.commands import ExcludeMatch
from ringraft.state.model import Command
from ringraft.training.requests import match_conditions


async def exclude_if_unequal(call: Call, key: str, config: Mapping[str, Any], item: str) -> list[str]:
    """Exclude the results of ``item``, which was just started, if need be. Returns the warnings. Raises Problem.

    A request that fails here is repeated with its idempotency key, and then gets here again.
    """
    tables = call.node.replica.machine.tables
    variant, departure = RunKey.of(key).variant, match_conditions.departure(tables, key, config)
    if departure is None:
        return []
    if departure.is_certain:
        try:
            await commit(call, Command(ExcludeMatch(variant, item, call.principal.name, departure.text)))
        except Problem as problem:
            if problem.code != "queue_full":
                raise
        else:
            undo = f"to rate them anyway, run ringraft elo include {variant} --item {item}"
            return [f"{departure.text}, so its results are excluded from the ratings; {undo}"]
    return [match_conditions.still_rated(departure, variant, item)]
