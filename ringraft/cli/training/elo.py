"""``ringraft elo``: shows ratings and game results, and records games that were played outside the cluster."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from itertools import groupby
from typing import TYPE_CHECKING, Any

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import (
    OutputFormat,
    ago,
    echo_err,
    note_limit,
    output_format,
    plural,
    print_fields,
    printed,
    render,
    wants_csv,
    wants_document,
)
from ringraft.cli.support.quantity import Quantity
from ringraft.cli.support.reasons import warn
from ringraft.cli.support.request import Columns, Commands, Rows, print_rows
from ringraft.cli.support.run_argument import run_argument
from ringraft.cli.support.spreadsheet import print_csv
from ringraft.cli.support.watch import watchable
from ringraft.cli.training import experiments, matrix, result_commands, result_exclusions
from ringraft.cli.training.agents import agent_text, short_agent
from ringraft.cli.training.columns import interval_columns, lead_in, with_columns, with_lead
from ringraft.cli.training.experiments import trained_configs
from ringraft.cli.work.model_names import expand_agents
from ringraft.client import ApiError, ClientError
from ringraft.client.ratings import Ratings
from ringraft.games.outcomes import even_text, points_text, trend_text
from ringraft.games.run_name import group_hint, players_of
from ringraft.run_key import RunKey

if TYPE_CHECKING:
    from ringraft.responses.parts import Page
    from ringraft.responses.ratings import (
        Interval,
        Leaderboard,
        MatchWorkers,
        MilestoneScore,
        Progress,
        RatedResult,
        Rating,
        SetAside,
        VoidGames,
        VoterSync,
    )

LIMIT = click.option(
    "--limit", type=click.IntRange(1, 1000), default=100, show_default=True, help="Maximum number of rows."
)
REASONS = {"distrusted": "banned", "outlier": "results differ"}
RUN = run_argument(required=False)
VARIANTS_SHOWN = 8
COUNTS_FORM = "for one agent against another in all other seats, give these two with --wins, --draws and --losses"


@click.group()
def elo() -> None:
    """Show ratings and record game results.

    \b
    Examples:
      ringraft elo progress
      ringraft elo compare hex8
      ringraft elo leaderboard hex8
    """


elo.add_command(experiments.compare)
elo.add_command(experiments.match)
elo.add_command(matrix.matrix)
elo.add_command(result_commands.import_)
elo.add_command(result_commands.export)
elo.add_command(result_exclusions.exclude)
elo.add_command(result_exclusions.include)
elo.add_command(result_exclusions.exclusions)


def _note(row: Rating) -> str:
    notes = {
        "provisional": row["is_provisional"],
        "unanchored": not row["is_anchored"],
        plural(row.get("void", 0), "void game"): "void" in row,
        "repeats": "has_repeats" in row,
    }
    return ",".join(note for note, applies in notes.items() if applies)


def _other_variants(run: RunKey | None, shown: str, known: Iterable[str]) -> str:
    """The hint for a game or board that has more variants than the one that is ``shown``. Otherwise empty."""
    if run is None:
        return ""
    namesakes = (other for other in map(RunKey.of, known) if other.name == run.name and run.stands_for(other))
    others = sorted(other.run for other in namesakes if other.variant != RunKey.of(shown).variant and not run.players)
    listed = ", ".join(others[:VARIANTS_SHOWN]) + (", …" if len(others) > VARIANTS_SHOWN else "")
    return listed and f"{run.variant} stands for its first variant only; to see another, give {listed}"


def _even_wins(page: Page[RatedResult]) -> str:
    """The hint for a page that has counts of more than two players. Otherwise empty."""
    players = {players_of(row["config"]) for row in page["items"] if row["points"] is None}
    return "; ".join(filter(None, map(even_text, sorted(players))))


async def _history(ratings: Ratings, run: RunKey | None, limit: int) -> Page[RatedResult]:
    """The pages of a named run may be short."""
    config = None if run is None else run.run
    page = await ratings.history(config, limit=limit)
    results = page["items"]
    while page["next_cursor"] and len(results) < limit:
        page = await ratings.history(config, limit=limit - len(results), cursor=page["next_cursor"])
        results += page["items"]
    return {**page, "items": results}


commands = Commands(Ratings, elo)
LEADERBOARD: Columns[Rating] = {
    "VARIANT": lambda row: row["config"],
    "RANK#": lambda row: row["rank"],
    "=!AGENT": lambda row: agent_text(row["agent"], row["name"]),
    "!ELO#": lambda row: f"{row['elo']:.0f}",
    "±#": lambda row: "pinned" if row["is_pinned"] else f"{row['error']:.0f}",
    "GAMES#": lambda row: row["games"],
    "?WINS#": lambda row: row["wins"],
    "?DRAWS#": lambda row: row["draws"],
    "?LOSSES#": lambda row: row["losses"],
    "!NOTE": _note,
    "RUN NAME": lambda row: row["experiment"],
    "GEN#": lambda row: row["generation"],
    "+NAME": lambda row: row["name"],
}


def _anchored_first(rows: Iterable[Rating]) -> list[Rating]:
    """List each variant's unanchored agents last, and rank the others without them."""
    ranked: list[Rating] = []
    for _, group in groupby(rows, key=lambda row: row["config"]):
        unanchored: list[Rating] = []
        for row in group:
            if row["is_anchored"]:
                ranked.append({**row, "rank": row["rank"] - len(unanchored)})
            else:
                unanchored.append(row)
        ranked += unanchored
    return ranked


def _print_leaderboard(page: Leaderboard) -> None:
    rows, columns = page["items"], dict(LEADERBOARD)
    if output_format() in (OutputFormat.TABLE, OutputFormat.WIDE):  # Unanchored ratings are on another scale.
        rows = _anchored_first(rows)
        columns["RANK#"] = lambda row: row["rank"] if row["is_anchored"] else None
    if wants_csv():  # Programs read the other columns by their places, so these come last.
        columns |= {"ERROR#": lambda row: row["error"], "PINNED": lambda row: row["is_pinned"]}
    print_rows(rows, columns, "no rated games yet")


@elo.command()
@RUN
@LIMIT
@cluster_command
@watchable
async def leaderboard(target: Target, run: RunKey | None, limit: int) -> None:
    """Rank the agents of each game variant, or of GAME, by Elo.

    The column ± is half the 95 % interval. In CSV, read ERROR and PINNED instead. A pinned agent has a fixed rating
    that anchors the scale. A provisional rating rests on games that decided a promotion. No game links an unanchored
    agent to the pinned one, so the table has it last, without a rank. Void games have no result, as after a crash. An
    agent's rank is the last place that they leave possible. The counts include gate games, and repeats: items that
    ended alike and count as one. GAME:NAME leaves out the models of the game's other runs.

    \b
    Examples:
      ringraft elo leaderboard hex8
    """
    ratings, variants = Ratings(target.client), list[str]()
    page = await ratings.leaderboard(None if run is None else run.run, limit=limit)
    if run is not None and not wants_document():
        with suppress(ClientError):
            variants = await ratings.configs()
    shown = page["items"][0]["config"] if page["items"] else ""
    render(page, _print_leaderboard, _other_variants(run, shown, variants))
    if page["next_cursor"] and len(page["items"]) == limit:
        note_limit(plural(limit, "agent"))
    elif page["next_cursor"]:
        echo_err("the list leaves out further variants; give GAME to see one")
    warn(page.get("warnings", ()))


@elo.command()
@RUN
@cluster_command
@watchable
async def progress(target: Target, run: RunKey | None) -> None:
    """Say how strong a run is, and whether it still gains.

    The default is the most recently active run.

    The gain is the best model's lead over the first, with its 95 % interval. Whether training is still gaining shows
    from generation 20 on. The dashboard has the same answers.

    \b
    Examples:
      ringraft elo progress hex8
    """
    answer, trained = await _progress_of(target, run)
    verdict = answer["verdict"]
    stronger = verdict["stronger"]
    fields = [
        ("run", answer["config"]),
        ("stronger", stronger["answer"]),
        ("gain", stronger.get("figure")),
        ("why", stronger["detail"]),
        ("gaining", trend_text(verdict)),
    ]
    document = {"config": answer["config"], "best": answer["best"], **verdict}
    render(document, lambda _: print_fields(fields, whole=True), _other_variants(run, answer["config"], trained))


@elo.command()
@RUN
@cluster_command
@watchable
async def milestones(target: Target, run: RunKey | None) -> None:
    """List a run's scores against earlier models and agents.

    The default is the most recently active run.

    Each time the run has grown by half, its best model plays these opponents. A score of 0.5 is even.

    \b
    Examples:
      ringraft elo milestones hex8
      ringraft elo milestones hex8 -o csv > scores.csv
    """
    answer, _ = await _progress_of(target, run)
    if wants_csv():
        print_csv(*_milestones_table(answer))
        return
    columns: Columns[MilestoneScore] = {
        "GENERATION#": lambda row: row["generation"],
        "OPPONENT": lambda row: _milestone_opponent(answer, row),
        "WINS#": lambda row: row["wins"],
        "DRAWS#": lambda row: row["draws"],
        "LOSSES#": lambda row: row["losses"],
        "+VOID#": lambda row: row["void"],
        "!SCORE#": lambda row: f"{row['score']['value']:.3f}",
        "+LOW#": lambda row: f"{row['score']['low']:.3f}",
        "+HIGH#": lambda row: f"{row['score']['high']:.3f}",
    }
    columns |= interval_columns("ELO#", _milestone_elo, is_signed=True)
    columns = with_lead(columns, answer["milestones"], lambda row: lead_in(row.get("points")), before="WINS#")
    rows = Rows(columns, f"{answer['config']} has not finished a milestone")
    render({"config": answer["config"], "items": answer["milestones"]}, lambda _: rows(answer["milestones"]))


def _milestones_table(progress: Progress) -> tuple[list[str], list[list[object]]]:
    """Return the scores with headings like those of ``model list``, so that the two join on ``generation``."""
    has_points = any("points" in row for row in progress["milestones"])
    intervals = ("score", "elo", "points_lead") if has_points else ("score", "elo")
    headings = ["generation", "opponent", "wins", "draws", "losses", "void"]
    headings += [name + suffix for name in intervals for suffix in ("", "_low", "_high")]
    rows = []
    for row in progress["milestones"]:
        cells: dict[str, object] = {**row, "opponent": _milestone_opponent(progress, row)}
        shown = {"score": row["score"], "elo": row["elo"], "points_lead": lead_in(row.get("points"))}
        for name, interval in shown.items():
            if interval is not None:
                cells |= {name: interval["value"], f"{name}_low": interval["low"], f"{name}_high": interval["high"]}
        rows.append([cells.get(heading) for heading in headings])
    return headings, rows


def _milestone_opponent(progress: Progress, row: MilestoneScore) -> str:
    return row["agent"] or f"{progress['config']}@{row['opponent_generation']}"


def _milestone_elo(row: MilestoneScore) -> Interval:
    return row["elo"]


async def _progress_of(target: Target, run: RunKey | None) -> tuple[Progress, list[str]]:
    """Return a run's progress, and the names of all runs. Raises CommandFailed if it is none of them."""
    trained = await trained_configs(target.client)
    answer = await Ratings(target.client).progress(trained[0] if run is None else run.run)
    own = RunKey.of(answer["config"])
    of_game = [key for key in trained if RunKey.of(key).game == own.game]
    experiments = [key for key in of_game if RunKey.of(key).variant == own.run != key]
    if own.run not in trained:
        namesakes = [key for key in of_game if own.name and RunKey.of(key).name == own.name]
        others = ", ".join((namesakes or experiments or of_game)[:5]) or "`ringraft model list`"
        ending = group_hint(own.run, trained) or f"; try {others}"
        raise CommandFailed(ExitCode.NOT_FOUND, f"{run} has no models{ending}")
    if experiments and not answer["models"]:
        echo_err(f"{answer['config']} has no models of its own; try {', '.join(experiments[:5])}")
    return answer, trained


def _is_rated(row: RatedResult) -> bool | str:
    if row["is_excluded"]:
        return "excluded"
    return row["is_rated"] and not (row["is_gate"] or row["is_set_aside"])


def _score(row: RatedResult) -> str:
    if row["points"] is not None:
        by_seat = {f"points_{seat}": points for seat, points in enumerate(row["points"], 1)}
        return Quantity.of(" : ".join(f"{each:g}" for each in row["points"]), **by_seat)
    return f"+{row['wins']} ={row['draws']} -{row['losses']}"


def _agents(row: RatedResult) -> str:
    return " : ".join(agent_text(*named) for named in zip(row["agents"], row["names"], strict=True))


def _seat_columns(seat: int) -> Columns[RatedResult]:
    """Return a column for one seat's agent, and one for its name."""
    return {
        f"AGENT {seat + 1}": lambda row: next(iter(row["agents"][seat:]), None),
        f"NAME {seat + 1}": lambda row: next(iter(row["names"][seat:]), None),
    }


HISTORY: Columns[RatedResult] = {
    "VARIANT": lambda row: row["config"],
    "ENDED": lambda row: ago(row["at"]),
    "AGENTS": _agents,
    "!RESULT": _score,
    "?RATED": _is_rated,
    "=WORK ID": lambda row: row["work_id"],
    "?GATE": lambda row: row["is_gate"],
    "NODE": lambda row: row["node"],
    "?AUTHOR": lambda row: row.get("author"),
}


def _points_lead(row: RatedResult) -> object:
    lead = row["points_lead"]
    return lead if lead is None or wants_csv() else points_text(lead, "+")


def _print_history(page: Page[RatedResult]) -> None:
    columns = dict(HISTORY)
    if wants_csv():  # Programs read the other columns by their places, so these come last.
        columns["WINS#"] = lambda row: row["wins"]
        columns["DRAWS#"] = lambda row: row["draws"]
        columns["LOSSES#"] = lambda row: row["losses"]
        for seat in range(max((len(row["agents"]) for row in page["items"]), default=2)):
            columns |= _seat_columns(seat)
    if any(row["points_lead"] is not None for row in page["items"]):
        columns = with_columns(columns, {"!POINTS AHEAD#": _points_lead}, before="!RESULT")
    print_rows(page["items"], columns, "no results yet")
    if even := _even_wins(page):
        echo_err(even)
    if page["next_cursor"]:
        note_limit(f"the newest {plural(len(page['items']), 'result')}")


commands.read(
    "history", _history, "List the results of matches, newest first.\n\n"
    "A result of two agents reads +wins =draws -losses, for the first. The second has all other seats. Gate games "
    "decided a promotion. They are not rated, and give only a provisional rating to a model that has no other games. "
    "GAME:NAME lists only the results of that run's models.",
    _print_history,
    example="elo history hex8 --limit 20", options=[RUN, LIMIT],
)  # fmt: skip
SET_ASIDE: Rows[SetAside] = Rows(
    {
        "NODE": lambda row: row["node_id"],
        "!REASON": lambda row: REASONS.get(row["reason"], row["reason"]),
        "CAUSE": lambda row: row["cause"],
        "SINCE": lambda row: ago(row["since"]) or "always",
    },
    "all workers' results count",
)
VOID_GAMES: Rows[VoidGames] = Rows(
    {
        "NODE": lambda row: row["node_id"],
        "VOID GAMES#": lambda row: row["void"],
        "RECENT GAMES#": lambda row: row["games"],
    }
)


def _print_workers(answer: MatchWorkers) -> None:
    SET_ASIDE(answer["set_aside"])
    if answer.get("void_games") and output_format() in (OutputFormat.TABLE, OutputFormat.WIDE):
        VOID_GAMES(answer["void_games"])


commands.read(
    "workers",
    Ratings.workers,
    "List the workers with ignored results or void games.\n\n"
    "Results are ignored if their worker is banned, or out of service because they differ from the other workers'. "
    "'ringraft node unban' brings it back.",
    _print_workers,
    example="elo workers",
)


@elo.command()
@click.argument("board_type", metavar="GAME")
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
async def result(target: Target, board_type: str, agents: tuple[str, ...], points: str | None, **fields: Any) -> None:
    """Record games that were played elsewhere.

    AGENT is a model's SHA-256 (optionally with @SIMULATIONS), random, mcts-64, or any name. Prints the id of the item
    that holds the result.

    With more than two players, the first of two agents has one seat and the second all others. With --points, each
    seat has another agent.

    \b
    Examples:
      ringraft elo result hex8 my-engine mcts-64 --wins 12 --losses 8
      ringraft elo result discs.hex7_4p my-engine random --wins 10 --losses 30
    """
    if points is not None:
        fields |= {"points": _points(points), "num_players": len(agents)}
    elif len(agents) != 2:
        why = f"a result of {len(agents)} agents needs --points, with a number for each agent"
        raise CommandFailed(ExitCode.USAGE, f"{why}; {COUNTS_FORM}")
    names = await expand_agents(target.client, agents)
    if points is not None and len(set(names)) < len(names):
        raise CommandFailed(ExitCode.ERROR, f"--points needs another agent in each seat; {COUNTS_FORM}")
    fields |= {"seats": names} if points is not None else {"candidate": names[0], "opponent": names[1]}
    try:
        done = await Ratings(target.client).record(board_type, **fields)
    except ApiError as error:
        if error.code == "conflict" and points is not None and (seats := players_of(board_type)) != len(agents):
            why = f"--points needs an agent for each of the {seats} seats of {board_type}"
            raise CommandFailed(ExitCode.ERROR, f"{why}; {COUNTS_FORM}") from None
        raise
    render(done, printed(done["work_id"]), "these games were already recorded" if done["status"] == "exists" else "")


@elo.command("name")
@run_argument()
@click.argument("agent")
@click.argument("name", required=False)
@click.option("--remove", is_flag=True, help="Remove the model's name.")
@cluster_command
async def name_model(target: Target, run: RunKey, agent: str, name: str | None, remove: bool) -> None:
    """Give a model a name.

    Ratings, results, tournaments and gauntlets then show the name, and accept it. AGENT is the model's SHA-256, its
    generation or its present name. With @SIMULATIONS, the name is for the model with that setting.

    \b
    Examples:
      ringraft elo name hex8 hex8@40 wide-net
    """
    if (name is None) != remove:
        raise click.UsageError("give either NAME or --remove")
    [agent] = await expand_agents(target.client, [agent])
    done = await Ratings(target.client).name(run.run, agent, name)
    render(done, f"{short_agent(done['agent'])} " + ("has no name" if remove else f"is named {name}"))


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
    answer = await Ratings(target.client).sync()
    columns: Columns[VoterSync] = {
        "VOTER": lambda row: row["node_id"],
        "RESULTS#": lambda row: row["results"],
        "PULLED#": lambda row: row["pulled"],
        "ERROR~": lambda row: row["error"] or "",
    }
    render(
        answer, f"{answer['node_id']} has {answer['results']} results", lambda _: print_rows(answer["voters"], columns)
    )
    return ExitCode.ERROR if any(row["error"] for row in answer["voters"]) else ExitCode.OK
