"""``--all-variants``: the requests that start a plan on each board of a game, with each number of players."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import click

from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.client.training import Games

if TYPE_CHECKING:
    from ringraft.client import Client

HELP = "Start one on each board with each number of players. A board as GAME, or num_players, narrows that."


async def requests_of(client: Client, body: Mapping[str, Any]) -> dict[str, dict[str, Any]]:
    """Return a copy of the request for each variant that it covers, by variant. Raises CommandFailed."""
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
        is_named = given in (game["name"], board_type, variant, f"{game['name']}_{suffix}")
        if is_named and body.get("num_players", players) == players:
            requests[variant] = {**body, "board_type": board_type, "num_players": players}
    if not requests:
        wanted = f"{given} with num_players={body['num_players']}" if "num_players" in body else given
        raise click.UsageError(f"{wanted} is no variant of {game['name']}, which has {', '.join(game['variants'])}")
    return requests
