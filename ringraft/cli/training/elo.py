"""``ringraft elo``: how strong the agents are, by which games, and telling of games played elsewhere."""

from __future__ import annotations

from typing import Any

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import ago, echo_err, print_json
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable

AGENT_CHARS = 24
"""Of a model's name in a table; --json has all of it."""
LIMIT = click.option("--limit", type=click.IntRange(1, 1000), default=100, show_default=True, help="How many.")
CONFIG = click.option("--config", default=None, metavar="BOARD_Np", help="Only this configuration, such as hex8_2p.")


@click.group()
def elo() -> None:
    """Ratings, recomputed from the log of results."""


def _short(agent: str) -> str:
    model, at, simulations = agent.partition("@")
    return agent if len(agent) <= AGENT_CHARS else f"{model[:12]}{at}{simulations}"


def _query(config: str | None, limit: int) -> dict[str, Any]:
    return {"limit": str(limit)} | ({"config": config} if config is not None else {})


@elo.command()
@CONFIG
@LIMIT
@cluster_command
@watchable
async def leaderboard(target: Target, config: str | None, limit: int) -> int:
    """Show the agents, the strongest of each configuration first."""
    async with target.client() as client:
        found = await client.get("/elo/leaderboard", params=_query(config, limit))
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    rows = [
        (row["config"], row["rank"], _short(row["agent"]), f"{row['elo']:.0f}",
         "pinned" if row["is_pinned"] else f"{row['error']:.0f}", row["games"], row["wins"], row["draws"],
         row["losses"])
        for row in found["items"]
    ]  # fmt: skip
    columns = ("config", "rank#", "agent", "elo#", "±#", "games#", "wins#", "draws#", "losses#")
    print_table(columns, rows)
    return ExitCode.OK


@elo.command()
@CONFIG
@LIMIT
@cluster_command
@watchable
async def history(target: Target, config: str | None, limit: int) -> int:
    """Show the results, the newest first."""
    async with target.client() as client:
        found = await client.get("/elo/history", params=_query(config, limit))
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    rows = [
        (row["config"], ago(row["at"]), " : ".join(_short(agent) for agent in row["agents"]), _score(row),
         "yes" if row["is_rated"] else "no", row["work_id"])
        for row in found["items"]
    ]  # fmt: skip
    print_table(("config", "ended", "agents", "result", "rated", "work_id"), rows)
    return ExitCode.OK


def _score(row: dict[str, Any]) -> str:
    if row["points"] is not None:
        return " : ".join(f"{each:g}" for each in row["points"])
    return f"+{row['wins']} ={row['draws']} -{row['losses']}"


@elo.command()
@click.argument("board_type")
@click.argument("agents", nargs=-1, required=True, metavar="AGENT AGENT [AGENT…]")
@click.option("--wins", type=click.IntRange(0), default=None, help="Of the first of two.")
@click.option("--draws", type=click.IntRange(0), default=None)
@click.option("--losses", type=click.IntRange(0), default=None, help="Of the first of two.")
@click.option("--points", default=None, metavar="P,P,…", help="One game instead: what each seat got.")
@click.option("--simulations", type=click.IntRange(1), default=None, help="Of models that name none with @.")
@click.option("--id", "result_id", default=None, help="Names these games: the same again has no second effect.")
@cluster_command
async def result(
    target: Target,
    board_type: str,
    agents: tuple[str, ...],
    points: str | None,
    simulations: int | None,
    result_id: str | None,
    **counts: int | None,
) -> int:
    """Enter games that were played elsewhere, and print the id of their item.

    AGENT is a model by its SHA-256 (with @SIMULATIONS), random, mcts-64, or a name.
    """
    body: dict[str, Any] = {"board_type": board_type, "num_players": len(agents)}
    said = {name: count for name, count in counts.items() if count is not None}
    if points is not None:
        body |= {"seats": list(agents), "points": _points(points)}
    elif len(agents) == 2:
        body |= {"candidate": agents[0], "opponent": agents[1]}
    else:
        raise CommandFailed(ExitCode.USAGE, f"{len(agents)} agents need --points, one number for each")
    optional = {"simulations": simulations, "result_id": result_id}
    body |= said | {name: value for name, value in optional.items() if value is not None}
    async with target.client() as client:
        done = await client.post("/elo/result", body, key=client.new_key())
    if target.as_json:
        print_json(done)
    else:
        print(done["work_id"])
        if done["status"] == "exists":
            echo_err("these games were in the log already")
    return ExitCode.OK


def _points(text: str) -> list[float]:
    try:
        return [float(part) for part in text.split(",")]
    except ValueError:
        raise CommandFailed(ExitCode.USAGE, f"--points {text!r} is no list of numbers such as 3,1,0") from None


@elo.command()
@cluster_command
async def sync(target: Target) -> int:
    """Have the node that is asked read what other voters' logs of results have more. Exit 1 if one did not answer."""
    async with target.client() as client:
        found = await client.post("/elo/sync/trigger", None)
    if target.as_json:
        print_json(found)
    else:
        rows = [(row["node_id"], row["results"], row["pulled"], row["error"] or "") for row in found["voters"]]
        echo_err(f"{found['node_id']} has {found['results']} results")
        print_table(("voter", "results#", "pulled#", "error"), rows)
    return ExitCode.ERROR if any(row["error"] for row in found["voters"]) else ExitCode.OK
