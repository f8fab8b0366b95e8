"""The scheduling options that ``work add`` and ``run`` share."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any

import click

from ringraft.cli.support import completion
from ringraft.cli.support.output import options
from ringraft.cli.support.times import TimeParamType
from ringraft.cli.work.requirements import with_requirements
from ringraft.client.records import ItemFields

OPTIONS = (
    click.option("--id", "work_id", help="The item's id. Default: generated."),
    click.option("--priority", type=click.IntRange(0, 100), help="Higher priorities run first. Default: 50."),
    click.option("--group", help="Group name, to list, await or cancel items together."),
    click.option("--depends-on", multiple=True, metavar="ID", help="Run only after item ID has completed. Repeatable."),
    click.option("--on-dependency-failure", type=click.Choice(["cancel", "run", "wait"]),
                 help="What to do if a dependency fails or is cancelled. Default: cancel."),
    click.option("--not-before", type=TimeParamType(), metavar="TIME|+10m", help="Do not start before this time."),
    click.option("--unique-key", help="Allow only one unfinished item with this key."),
    click.option("--max-attempts", type=click.IntRange(1), help="Attempts before the item fails. Default: 3."),
    click.option("--timeout-s", type=click.FloatRange(0, min_open=True), help="Time limit of one attempt, in seconds."),
    click.option("--grace-s", type=click.FloatRange(0, 3600), help="Seconds from SIGTERM to SIGKILL. Default: 30."),
    click.option("--target-node", shell_complete=completion.node_ids, help="Run only on this node."),
    click.option("--exclude-node", "excluded_nodes", multiple=True, shell_complete=completion.node_ids,
                 help="Never run on this node. Repeatable."),
    click.option("--nodes", "--gang", "gang_size", type=click.IntRange(1), metavar="N",
                 help="Run on this many workers at once (gang scheduling)."),
    click.option("--gang-timeout-s", type=click.FloatRange(0, min_open=True),
                 help="Seconds in which the free workers of a gang must claim it."),
    click.option("--strict", is_flag=True, help="Refuse the item if no registered node could run it."),
)  # fmt: skip
FIELDS = tuple(name for name in ItemFields.__annotations__ if name != "gang")
"""The options whose names are also the names of item fields in ``POST /work/add``."""


def with_scheduling(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the scheduling options to a command.

    ``function`` receives the given values as ``fields``, in the format of ``POST /work/add``.
    """

    @wraps(function)
    def run(gang_size: int | None, gang_timeout_s: float | None, **given: Any) -> Any:
        fields: dict[str, Any] = {}
        for name in FIELDS:
            value = given.pop(name)
            if value is not None and value is not False and value not in ((), {}):
                fields[name] = list(value) if isinstance(value, tuple) else value
        if gang_size is not None and gang_size > 1:
            fields["gang"] = {"size": gang_size} | ({} if gang_timeout_s is None else {"timeout_s": gang_timeout_s})
        elif gang_timeout_s is not None:
            raise click.UsageError("--gang-timeout-s requires --gang or --nodes of at least 2")
        return function(fields=fields, **given)

    return options(OPTIONS)(with_requirements(run))
