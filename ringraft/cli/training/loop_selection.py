"""Which loops a command stands for when it takes several. ``several_loops`` acts on them.

A selector is an option that widens the command's run, as ``--all-variants`` widens it to the game's other variants.
Each is a field of ``Selection``, whose methods hold all that differs between selectors.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import wraps
from typing import TYPE_CHECKING, Any

import click

from ringraft.base.run_name import RunName
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.client.training import Games

if TYPE_CHECKING:
    from ringraft.client import Client

START_HELP = "Start one on each board with each number of players. A board as GAME, or num_players, narrows that."
SELECT_HELP = "Take this run's loop on each board with each number of players. A board as GAME narrows that."


@dataclass(frozen=True, slots=True)
class Selection:
    """The selectors that a command was given."""

    all_variants: bool = False

    @classmethod
    def widest(cls, run: RunName) -> tuple[Selection, RunName]:
        """Return the selection and the argument that cover a loop's run and all runs that can start with it."""
        return cls(all_variants=True), RunName(_game_of(run.game), run.name)

    @property
    def is_several(self) -> bool:
        return self.all_variants

    def words(self, argument: RunName) -> str:
        """Return the selection as it is typed after a command."""
        return f"{argument.run} --all-variants"

    def covers(self, argument: RunName, run: RunName) -> bool:
        """Return whether it takes the loop of ``run``, which has a whole variant as its game."""
        return run.name == argument.name and _names_variant(argument.game, run.game)

    async def requests(self, client: Client, body: Mapping[str, Any]) -> dict[RunName, dict[str, Any]]:
        """Return a copy of a start's request for each run that it covers. Raises CommandFailed, UsageError."""
        requests = await _requests_by_variant(client, body)
        return {RunName(variant, body.get("name") or None): request for variant, request in requests.items()}


def selecting(*, starts: bool = False) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Return a decorator that gives a command the selectors' options, which it receives as ``selection``."""

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(function)
        def with_selection(all_variants: bool, **given: Any) -> Any:
            return function(selection=Selection(all_variants), **given)

        return click.option("--all-variants", is_flag=True, help=START_HELP if starts else SELECT_HELP)(with_selection)

    return decorate


def argument_of(body: Mapping[str, Any]) -> RunName:
    """Return the argument with which another command selects the loops of a start's request."""
    game = str(body["board_type"])
    if "num_players" in body:
        suffix = f"_{body['num_players']}p"
        game = game.removesuffix(suffix) + suffix
    return RunName(game, body.get("name") or None)


def _game_of(variant: str) -> str:
    """Return ``discs`` for ``discs.hex7_3p``."""
    return variant.rpartition("_")[0].partition(".")[0]


def _names_variant(given: str, variant: str) -> bool:
    """Return whether ``given`` is the variant itself, its board, its game, or its game with its players."""
    board_type, _, players = variant.rpartition("_")
    game = _game_of(variant)
    return given in (variant, board_type, game, f"{game}_{players}")


async def _requests_by_variant(client: Client, body: Mapping[str, Any]) -> dict[str, dict[str, Any]]:
    given = str(body["board_type"])
    game = await Games(client).get(given)
    if "variants" not in game:
        raise CommandFailed(ExitCode.ERROR, "--all-variants needs release 0.6 on the voters; upgrade them")
    requests = {}
    for variant in game["variants"]:
        board_type, _, suffix = variant.rpartition("_")
        players = int(suffix.removesuffix("p"))
        if not game["boards"]:
            board_type = game["name"]
        is_named = given == game["name"] or _names_variant(given, variant)
        if is_named and body.get("num_players", players) == players:
            requests[variant] = {**body, "board_type": board_type, "num_players": players}
    if not requests:
        wanted = f"{given} with num_players={body['num_players']}" if "num_players" in body else given
        raise click.UsageError(f"{wanted} is no variant of {game['name']}, which has {', '.join(game['variants'])}")
    return requests
