"""The argument ``GAME[:NAME][@N]`` of the training commands."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import wraps
from typing import TYPE_CHECKING, Any

import click

from ringraft.cli.support import completion
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.request import Option
from ringraft.client.training import Models
from ringraft.run_key import FORM, RUN_FORM, RunKey

if TYPE_CHECKING:
    from ringraft.client import Client
    from ringraft.responses import training

ABOUT_RUNS = (
    "A run is a line of training with its own games and models. It is written GAME, or GAME:NAME for each further run "
    "of that game, and @N after it is its generation N. GAME may be a variant: a game with a number of players, such "
    "as hex8_2p. It may name a board, as in discs.hex7 or discs.hex7_3p."
)


def parse_run(text: str, *, takes_generation: bool = True, hint: str = "") -> RunKey:
    """``hint`` says where a generation belongs instead. Raises click.UsageError."""
    try:
        run = RunKey.parse(text)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    if run.generation is not None and not takes_generation:
        fix = f"write {run.run}, and {hint}" if hint else f"write {run.run}"
        raise click.UsageError(f"{text} is one generation, but this command takes a whole run; {fix}")
    return run


def run_argument(*, takes_generation: bool = False, required: bool = True, metavar: str = "") -> Option:
    """Give a command its first argument, which it receives as ``run``."""
    form = metavar or (FORM if takes_generation else RUN_FORM)
    argument = click.argument(
        "run", required=required, metavar=form if required else f"[{form}]", shell_complete=completion.configs
    )

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(function)
        def with_run(run: str | None, **given: Any) -> Any:
            return function(run=None if run is None else parse_run(run, takes_generation=takes_generation), **given)

        return argument(with_run)

    return decorate


def given_twice(what: str, run: object, other: str) -> click.UsageError:
    return click.UsageError(f"{run} and {other} both name the {what}; give only one of them")


def split_run(words: Sequence[str]) -> tuple[str | None, list[str]]:
    """Return the run, if one stands before the KEY=VALUE arguments, and those arguments."""
    if words and "=" not in words[0]:
        return words[0], list(words[1:])
    return None, list(words)


def add_field(fields: dict[str, Any], key: str, value: str | None, run: object, what: str) -> None:
    """Put a part of a run into a request, unless it is None. Raises click.UsageError if KEY=VALUE gave it too."""
    if value is None:
        return
    if key in fields:
        raise given_twice(what, run, f"{key}={fields[key]}")
    fields[key] = value


async def config_of(client: Client, run: RunKey) -> str:
    """Return the ``config`` for requests about a run. Raises ClientError if it lacks the generation that is named."""
    if not run.generation:
        return run.run
    return (await Models(client).named(str(run)))["config"]


async def model_of(client: Client, run: RunKey) -> str:
    """Return the model of a generation, or else the run's best one. Raises CommandFailed, ClientError."""
    if run.generation is not None:
        return (await Models(client).named(str(run)))["model"]
    return best_model(await Models(client).get(run.run))


def best_model(models: training.Models) -> str:
    """Return the best model in the answer about a run. Raises CommandFailed if it has none."""
    if models["model"] is None:
        others = models.get("experiments")
        hint = f"try {', '.join(others[:5])}" if others else "see `ringraft model list`"
        raise CommandFailed(ExitCode.NOT_FOUND, f"{models['config']} has no best model yet; {hint}")
    return models["model"]
