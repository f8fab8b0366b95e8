"""``ringraft elo``: shows ratings and game results, and records games that were played outside the cluster."""

from __future__ import annotations

from typing import Any

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import ago, echo_err, print_fields, print_json
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable
from ringraft.cli.training import experiments
from ringraft.cli.training.agents import BOUNDS, short_agent
from ringraft.cli.work.model_names import expand_agents

LIMIT = click.option(
    "--limit", type=click.IntRange(1, 1000), default=100, show_default=True, help="Maximum number of rows."
)
CONFIG = click.option("--config", default=None, metavar="GAME", help="Only this game or variant, such as hex8_2p.")


@click.group()
def elo() -> None:
    """Show ratings and record game results.

    \b
    Examples:
      ringraft elo progress
      ringraft elo compare hex8
      ringraft elo leaderboard --config hex8_2p
    """


elo.add_command(experiments.compare)
elo.add_command(experiments.match)


def _query(config: str | None, limit: int) -> dict[str, Any]:
    return {"limit": str(limit)} | ({"config": config} if config is not None else {})


@elo.command()
@CONFIG
@LIMIT
@cluster_command
@watchable
async def leaderboard(target: Target, config: str | None, limit: int) -> int:
    """Rank the agents of each game variant by Elo.

    The column ± is half the 95 % interval. A pinned agent has a fixed rating that anchors the scale. A provisional
    rating rests on games that decided a promotion. No game links an unanchored agent to the pinned one. The
    counts include gate games. --config GAME:EXPERIMENT leaves out the models of other experiments.

    \b
    Examples:
      ringraft elo leaderboard --config hex8_2p
    """
    async with target.client() as client:
        found = await client.get("/elo/leaderboard", params=_query(config, limit))
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    rows = [
        (row["config"], row["rank"], short_agent(row["agent"]), f"{row['elo']:.0f}",
         "pinned" if row["is_pinned"] else f"{row['error']:.0f}", row["games"], row["wins"], row["draws"],
         row["losses"], _note(row), row.get("experiment"), row.get("generation"))
        for row in found["items"]
    ]  # fmt: skip
    columns = ("CONFIG", "RANK#", "!AGENT", "!ELO#", "±#", "GAMES#", "?WINS#", "?DRAWS#", "?LOSSES#", "!NOTE")
    print_table((*columns, "EXPERIMENT", "GEN#"), rows, empty="no rated games yet")
    return ExitCode.OK


def _note(row: dict[str, Any]) -> str:
    notes = {"provisional": row.get("is_provisional"), "unanchored": row.get("is_anchored") is False}
    return ",".join(note for note, applies in notes.items() if applies)


@elo.command()
@click.option("--config", default=None, metavar="GAME", help="Or GAME:EXPERIMENT. Default: the most recently active.")
@cluster_command
@watchable
async def progress(target: Target, config: str | None) -> int:
    """Say whether a game's models are getting stronger.

    The gain and its 95 % interval rest on rating games alone. The dashboard shows the same answer.

    \b
    Examples:
      ringraft elo progress --config hex8_2p
    """
    async with target.client() as client:
        known = [row["config"] for row in (await client.get("/training/configs"))["items"]]
        if not known:
            raise CommandFailed(ExitCode.ERROR, "nothing has been trained yet; start with `ringraft loop start`")
        found = await client.get("/training/progress", params={"config": config or known[0]})
    experiments = [key for key in known if key.startswith(f"{found['config']}:")]
    if found["config"] not in known:
        others = ", ".join((experiments or known)[:5])
        raise CommandFailed(ExitCode.ERROR, f"--config {config!r} has no models; try {others}")
    if experiments and not found["models"]:
        echo_err(f"{found['config']} has no models of its own; try --config with {', '.join(experiments[:5])}")
    if (verdict := found.get("verdict")) is None:
        raise CommandFailed(ExitCode.ERROR, "this voter's release has no verdict; upgrade the voters")
    if target.as_json:
        print_json({"config": found["config"], "best": found["best"], **verdict})
        return ExitCode.OK
    gain = verdict["gain"] and "{:+d} Elo ({:+d} to {:+d})".format(*map(round, map(verdict["gain"].get, BOUNDS)))
    fields = [("config", found["config"]), ("stronger", verdict["answer"]), ("gain", gain), ("why", verdict["detail"])]
    print_fields(fields, whole=True)
    return ExitCode.OK


@elo.command()
@CONFIG
@LIMIT
@cluster_command
@watchable
async def history(target: Target, config: str | None, limit: int) -> int:
    """List game results, newest first.

    A two-player result reads +wins =draws -losses, for the first agent. Gate games decided a promotion. They are not
    rated, and give only a provisional rating to a model that has no other games.

    \b
    Examples:
      ringraft elo history --config hex8_2p --limit 20
    """
    async with target.client() as client:
        found = await client.get("/elo/history", params=_query(config, limit))
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    rows = [
        (row["config"], ago(row["at"]), " : ".join(short_agent(agent) for agent in row["agents"]), _score(row),
         row["is_rated"] and not row.get("is_gate"), row["work_id"], bool(row.get("is_gate")))
        for row in found["items"]
    ]  # fmt: skip
    print_table(("CONFIG", "ENDED", "AGENTS", "!RESULT", "?RATED", "WORK ID", "?GATE"), rows, empty="no results yet")
    return ExitCode.OK


def _score(row: dict[str, Any]) -> str:
    if row["points"] is not None:
        return " : ".join(f"{each:g}" for each in row["points"])
    return f"+{row['wins']} ={row['draws']} -{row['losses']}"


@elo.command()
@click.argument("board_type")
@click.argument("agents", nargs=-1, required=True, metavar="AGENT AGENT [AGENT…]")
@click.option("--wins", type=click.IntRange(0), default=None, help="Wins of the first of two agents.")
@click.option("--draws", type=click.IntRange(0), default=None, help="Draws between two agents.")
@click.option("--losses", type=click.IntRange(0), default=None, help="Losses of the first of two agents.")
@click.option(
    "--points",
    default=None,
    metavar="P,P,…",
    help="Each agent's points in a single game, instead of --wins, --draws and --losses.",
)
@click.option(
    "--simulations",
    type=click.IntRange(1),
    default=None,
    help="Search simulations per move, for models given without @SIMULATIONS.",
)
@click.option("--id", "result_id", default=None, help="Idempotency key: a result with this id is recorded only once.")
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
    """Record games that were played elsewhere.

    AGENT is a model's SHA-256 (optionally with @SIMULATIONS), random, mcts-64, or any name. Prints the id of the item
    that holds the result.

    \b
    Examples:
      ringraft elo result hex8 my-engine mcts-64 --wins 12 --losses 8
    """
    body: dict[str, Any] = {"board_type": board_type, "num_players": len(agents)}
    given = {name: count for name, count in counts.items() if count is not None}
    if points is not None:
        body["points"] = _points(points)
    elif len(agents) != 2:
        raise CommandFailed(
            ExitCode.USAGE, f"a result of {len(agents)} agents needs --points, with a number for each agent"
        )
    optional = {"simulations": simulations, "result_id": result_id}
    body |= given | {name: value for name, value in optional.items() if value is not None}
    async with target.client() as client:
        names = await expand_agents(client, agents)
        body |= {"seats": names} if points is not None else {"candidate": names[0], "opponent": names[1]}
        done = await client.post("/elo/result", body, key=client.new_key())
    if target.as_json:
        print_json(done)
    else:
        print(done["work_id"])
        if done["status"] == "exists":
            echo_err("these games were already recorded")
    return ExitCode.OK


def _points(text: str) -> list[float]:
    try:
        return [float(part) for part in text.split(",")]
    except ValueError:
        raise CommandFailed(ExitCode.USAGE, f"--points {text!r} is not a list of numbers such as 3,1,0") from None


@elo.command()
@cluster_command
async def sync(target: Target) -> int:
    """Make a node fetch missing results from other voters.

    Exit 1 if a voter did not answer.

    \b
    Examples:
      ringraft elo sync
    """
    async with target.client() as client:
        found = await client.post("/elo/sync/trigger", None)
    if target.as_json:
        print_json(found)
    else:
        rows = [(row["node_id"], row["results"], row["pulled"], row["error"] or "") for row in found["voters"]]
        echo_err(f"{found['node_id']} has {found['results']} results")
        print_table(("VOTER", "RESULTS#", "PULLED#", "ERROR~"), rows)
    return ExitCode.ERROR if any(row["error"] for row in found["voters"]) else ExitCode.OK
