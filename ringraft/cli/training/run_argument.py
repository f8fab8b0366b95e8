"""The argument ``GAME[:NAME][@N]`` of the training commands."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from ringraft.base.run_name import FORM, RunName
from ringraft.cli.support import completion
from ringraft.client.training import Models

if TYPE_CHECKING:
    from ringraft.client import Client


def parse_run(text: str) -> RunName:
    """Raises click.UsageError."""
    try:
        return RunName.parse(text)
    except ValueError as error:
        raise click.UsageError(str(error)) from None


RUN = click.argument("run", type=RunName.parse, metavar=FORM, shell_complete=completion.configs)


async def config_of(client: Client, run: RunName) -> str:
    """Return the ``config`` for requests about a run. Raises ClientError if it lacks the generation that is named."""
    if not run.generation:
        return run.run
    return (await Models(client).named(str(run)))["config"]
