"""``ringraft gauntlet | tournament | cmaes | spsa``. Each runs a plan: a chain of steps that add work items."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import click

from ringraft.base.git_commit import describe_commit
from ringraft.base.outcomes import elo_text, even_text, unfinished_text
from ringraft.cli.support import completion, losses
from ringraft.cli.support.confirmation import announce
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.help import with_examples
from ringraft.cli.support.items import WAIT_S, parse_pairs, within
from ringraft.cli.support.output import (
    OutputFormat,
    age,
    echo,
    echo_err,
    escape_controls,
    format_duration,
    note_limit,
    options,
    output_format,
    plural,
    print_ids,
    printed,
    render,
    stderr_console,
    wants_document,
    wants_ids,
)
from ringraft.cli.support.quantity import fraction
from ringraft.cli.support.reasons import readable, warn
from ringraft.cli.support.request import Cell, Commands, Option, Rows, fields_and
from ringraft.cli.support.run_argument import add_field, model_of, parse_run, split_run
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable
from ringraft.cli.training import builds, gauntlet_games, spsa_lines
from ringraft.cli.training.agents import agent_text, interval_columns, points_columns, short_agent, with_lead
from ringraft.cli.work.model_names import expand_pairs
from ringraft.cli.work.warnings import GroupWarnings, warn_of_missing_models
from ringraft.client.outages import outlasting_outages
from ringraft.client.plans import ENDED, CmaesRuns, Gauntlets, Plans, StreamingPlans, Tournaments, Tunings
from ringraft.client.records import FINAL
from ringraft.client.subject import PAGE_MAX
from ringraft.client.training import Models
from ringraft.run_key import FORM, RunKey

if TYPE_CHECKING:
    from rich.progress import Progress

    from ringraft.client import Client

MATCH_PREFIX = "match-"
"""The start of the ids that ``elo match`` prints."""
BAR_COLUMNS = 14
"""The width of the progress bar, which leaves room for its text in 80 columns."""
NAMES = "agent_names"
"""The field of a plan that has its models' names. The rows of its tables get a copy."""
BRIEF = ("id", "state", "best")
"""The fields that are printed above a summary."""
SETUPS_SHOWN = 3
FIGURES_EVERY_S = 10.0
"""How often ``--wait`` writes a plan's figures to a log. A terminal always has the newest."""
FINE_ELO_RANGE = 40
"""An interval narrower than this is shown to a tenth of an Elo."""
HIDDEN_OF_TESTS = (
    "builds", "signatures", "test", "wins", "draws", "losses", "errors", "first_error", "void", "rounds", "num_players",
    "next",
)  # fmt: skip
"""The fields of a gauntlet's status that are shown within other lines, or not at all."""
GATES = click.option("--gates", is_flag=True, help="Also list the gates of loops and campaigns, and runs' matches.")

Report = Mapping[str, Any]
Advance = Callable[[Report], tuple[int, int | None, str]]
"""Maps a plan's status to the values of its progress bar: the amount done, the total, and the current activity."""
AGENTS = (
    "An agent is any player: a model, as GAME[:NAME]@N, its SHA-256, its name or best (of the run GAME), or a fixed "
    "agent such as random. MODEL@800 searches 800 simulations for each move."
)


async def _add_game(_client: Client, text: str, body: dict[str, Any]) -> None:
    run = parse_run(text)
    if (game := run.variant) != str(run):
        raise click.UsageError(f"this command takes a game, and not a run or generation like {text}; write {game}")
    add_field(body, "board_type", game, run, "game")


async def _add_candidate(client: Client, text: str, body: dict[str, Any]) -> None:
    run = parse_run(text)
    add_field(body, "board_type", game := run.variant, run, "game")
    if run.name and body.get("promote"):
        fix = f"to mean that, write {game} candidate={run.run}@N; otherwise use `ringraft model promote`"
        raise click.UsageError(f"promote=true replaces the best model of the run {game}, not of {run.run}; {fix}")
    if str(run) != game or "candidate" not in body:
        add_field(body, "candidate", await model_of(client, run), run, "candidate")
    if run.name and "num_players" not in body:  # The run may be of another variant than the game's first.
        body["board_type"] = RunKey.of((await Models(client).get(run.run))["config"]).variant


@dataclass(frozen=True, slots=True)
class Kind:
    """Describes one kind of plan (gauntlet, tournament, CMA-ES search or training loop) for its generated commands."""

    subject: type[Plans[Any, Any]]
    noun: str
    summary: str
    options: str
    """The help text for the main KEY=VALUE arguments of the ``start`` command."""
    example: str
    advance: Advance
    columns: Mapping[str, Cell]
    """The extra columns of the ``list`` command for this kind of plan."""
    rows: tuple[Rows, ...] | Callable[[Report], tuple[Rows, ...]] = ()
    """The tables that the ``status`` command prints, or a function that chooses them for a ``shown`` status."""
    details: Callable[[Client, Report], Awaitable[Report]] | None = None
    """Reads the further fields that ``shown`` and ``summary_of`` need."""
    problems: Callable[[Client, Report], Awaitable[list[Report]]] | None = None
    """Reads the problems of its training, which its status has as ``problems``."""
    shown: Callable[[Report], Report] = lambda report: report
    """Rewrites a status for people."""
    summary_of: Callable[[Report], list[str]] | None = None
    """The sentences that ``--wait`` ends with, in place of most fields of the status."""
    form: str = "GAME"
    """The first argument of ``start``."""
    add_run: Callable[[Client, str, dict[str, Any]], Awaitable[None]] = _add_game
    """Puts that argument into the request."""
    example_id: str = ""
    needs_game: bool = True
    title: Callable[[Report], str] | None = None
    """Names a plan by its status, if the id alone says too little."""
    figures: Callable[[Report], list[str]] = lambda report: []
    """The lines that ``--wait`` shows below its progress bar."""
    read_words: Callable[[Sequence[str]], Sequence[str]] = lambda words: words
    """Rewrites those arguments of ``start`` that have a format of their own."""

    def tables(self, report: Report) -> tuple[Rows, ...]:
        return self.rows(self.shown(report)) if callable(self.rows) else self.rows


def _id_argument(kind: Kind) -> Option:
    ids = completion.from_cluster(lambda client: kind.subject(client).all(PAGE_MAX), "id")
    return click.argument("plan_id", metavar="ID", shell_complete=ids)


def group_of(kind: Kind) -> click.Group:
    """Return the commands of a kind of plan, each of which takes one plan."""
    group = listing_group(kind)

    @group.command(help=start_help(kind))
    @start_options(kind)
    @cluster_command
    async def start(target: Target, words: tuple[str, ...], wait: bool, wait_s: float | None) -> int:
        named, defined = await builds.with_builds(target, kind.read_words(words))
        body = await request_of(target.client, kind, tuple(named))
        if defined:
            body["builds"] = {**body.get("builds", {}), **defined}
        return await start_plan(target.client, kind, body, wait=wait, wait_s=wait_s)

    @group.command(help=cancel_help(kind))
    @_id_argument(kind)
    @cluster_command
    async def cancel(target: Target, plan_id: str) -> None:
        before = await kind.subject(target.client).status(plan_id, consistency="linearizable")
        await cancel_plan(target.client, kind, {"id": plan_id, **before})

    @group.command(help=status_help(kind))
    @_id_argument(kind)
    @cluster_command
    @watchable
    async def status(target: Target, plan_id: str) -> None:
        await show_plan(target.client, kind, plan_id)

    if issubclass(kind.subject, StreamingPlans):
        _add_steering(Commands(kind.subject, group), kind)
    return group


def _add_steering(commands: Commands, kind: Kind) -> None:
    named, noun = _id_argument(kind), kind.noun
    commands.write(
        "pause", StreamingPlans.pause, f"Pause a {noun} after its running games.",
        "{id} is paused", example=_example(kind, "pause"), options=[named],
    )  # fmt: skip
    commands.write(
        "resume", StreamingPlans.resume, f"Go on with a paused {noun}.", "{id} goes on",
        example=_example(kind, "resume"), options=[named],
    )  # fmt: skip
    commands.write(
        "priority", StreamingPlans.set_priority, f"Give the games of a {noun} another priority, from 0 to 100.",
        "{id} has the priority {priority}", example=f"{_example(kind, 'priority')} 70",
        options=[named, click.argument("priority", type=click.IntRange(0, 100))],
    )  # fmt: skip


def listing_group(kind: Kind) -> click.Group:
    """Return the group of a kind of plan, with only the command ``list``."""
    name, noun = kind.subject.kind, kind.noun
    nouns = f"{noun}es" if noun.endswith("ch") else f"{noun}s"
    group = click.Group(name, help=with_examples(kind.summary, f"{name} start {kind.example}", f"{name} list"))

    @group.command("list", help=with_examples(f"List {nouns}, unfinished and recent ones first.", f"{name} list"))
    @click.option("--limit", type=click.IntRange(1, 10_000), default=20, show_default=True, help="Maximum rows.")
    @options([GATES] if kind.subject is Gauntlets else [])
    @cluster_command
    @watchable
    async def list_plans(target: Target, limit: int, gates: bool = True) -> None:
        listed = kind.subject(target.client).all(limit) if gates else Gauntlets(target.client).tests(limit)
        found = (await listed)[:limit]
        columns = ("ID", "STATE", *kind.columns, "?AGE#", "ERROR~")
        rows = (_row(kind, row) for row in found)
        render({"items": found}, lambda _: print_table(columns, rows, empty=f"no {nouns}"))
        if len(found) == limit:
            note_limit(plural(limit, "row"))

    return group


def start_help(kind: Kind) -> str:
    text = f"Start a {kind.noun} and print its id.\n\n{kind.options}"
    return with_examples(text, f"{kind.subject.kind} start {kind.example}")


def cancel_help(kind: Kind) -> str:
    return with_examples(f"Cancel a {kind.noun} and its unfinished items.", _example(kind, "cancel"))


def status_help(kind: Kind) -> str:
    return with_examples(f"Show the progress and results of a {kind.noun}.", _example(kind, "status"))


def _example(kind: Kind, command: str) -> str:
    name = kind.subject.kind
    return f"{name} {command} {kind.example_id or f'{name}-3f9c2a71b0d4'}"


def start_options(kind: Kind) -> Option:
    words = click.argument("words", nargs=-1, metavar=f"{kind.form} [KEY=VALUE]…", shell_complete=completion.configs)
    wait = click.option("--wait", is_flag=True, help="Show progress until it ends. Exit 3 if it fails or is cancelled.")
    return options([words, wait, WAIT_S])


async def cancel_plan(client: Client, kind: Kind, before: Report) -> None:
    """Cancel the plan that has the status ``before``. Raises CommandFailed if it is not cancelled afterwards."""
    await announce(lambda: losses.of_plan(client, before))
    done = await kind.subject(client).cancel(before["id"])
    title = kind.title(before) if kind.title else done["id"]
    others = unfinished_text(before.get("unfinished_runs", ()))
    if done["status"] != "cancelled":
        problem = f"is already {done['status']}" if done["status"] in ENDED else "was not cancelled; try again"
        raise CommandFailed(ExitCode.ERROR, f"{title} {problem}{others}")
    more = f", with {plural(done['count'], 'unfinished item')}" if done["count"] else ""
    outcome = "was already cancelled, so nothing was stopped" if before["state"] in ENDED else "is cancelled"
    render(done, f"{title} {outcome}{more}{others}")


async def show_plan(client: Client, kind: Kind, plan_id: str) -> None:
    report = await with_problems(client, kind, await kind.subject(client).status(plan_id))
    details = await kind.details(client, report) if kind.details and not wants_document() else {}
    render(report, lambda _: _show(kind, {**report, **details}))


async def request_of(client: Client, kind: Kind, words: tuple[str, ...]) -> dict[str, Any]:
    run, pairs = split_run(words)
    body = dict(parse_pairs(await expand_pairs(client, pairs, has_game=run is not None)))
    if run is not None:
        await kind.add_run(client, run, body)
    elif kind.needs_game and "board_type" not in body:
        raise click.UsageError(f"{kind.form} is missing; write it first: {kind.subject.kind} start {kind.example}")
    return body


async def start_plan(client: Client, kind: Kind, body: dict[str, Any], *, wait: bool, wait_s: float | None) -> int:
    started = await kind.subject(client).start(body)
    await warn_of_missing_models(client, body)
    warn(started.get("warnings", ()))
    if not wait and wait_s is None:
        render(started, printed(started["id"]))
        return ExitCode.OK
    report = await with_problems(client, kind, await follow(client, kind, started["id"], wait_s))
    detailed = {**report, **(await kind.details(client, report) if kind.details else {})}
    state = report["state"]
    hidden = set() if state == "done" else {"why", "error"}
    if kind.summary_of is not None and output_format() is not OutputFormat.WIDE:
        hidden = kind.shown(detailed).keys() - {*BRIEF, *(one.member for one in kind.tables(detailed))}
    render(report, lambda _: _show(kind, detailed, *hidden))
    if state != "done":
        why = readable(report.get("why") or report["error"] or state)
        echo_err(f"{started['id']} " + (why if why.startswith(state) else f"{state}: {why}"))
    for line in kind.summary_of(detailed) if kind.summary_of is not None else ():
        echo_err(line)
    return ExitCode.OK if state == "done" else ExitCode.WORK_FAILED


def _show(kind: Kind, report: Report, *hidden: str) -> None:
    """Print a status for people, with each error once and no empty table."""
    if wants_ids():
        print_ids([report["id"]])
        return
    why = report.get("why") or ""
    hidden += tuple(key for key in ("error", "failed_error", "first_error") if (report.get(key) or "") in why)
    fields = {key: value for key, value in kind.shown(report).items() if key not in (*hidden, "problems", NAMES)}
    if fields.get("why"):
        fields["why"] = readable(why)
    for table in kind.tables(report) if NAMES in report else ():
        fields[table.member] = [{**row, NAMES: report[NAMES]} for row in fields.get(table.member, ())]
    fields_and(*(one for one in kind.tables(report) if report.get(one.member)))(fields)
    # They come last, because a long history would push them off the screen.
    for one in report.get("problems", ()):
        echo(problem_line(one))


async def with_problems(client: Client, kind: Kind, report: Report) -> Report:
    return {**report, "problems": await kind.problems(client, report)} if kind.problems else report


def problem_line(problem: Report) -> str:
    return escape_controls(f"{problem['severity']}: {readable(problem['cause'])}; {problem['fix']}")


def _row(kind: Kind, row: Report) -> tuple[Any, ...]:
    own = (row.get(cell) if isinstance(cell, str) else cell(row) for cell in kind.columns.values())
    return row["id"], row["state"], *own, age(row["created_at"]), error_cell(row)


def error_cell(row: Report) -> str | None:
    why = None if row["state"] == "cancelled" else row.get("why") or row["error"]
    return readable(why) if why else None


def setup_lines(report: Report) -> list[str]:
    """Return a line for each of a loop's longest setups, and one that counts the rest."""
    setups = report.get("setups", ())
    lines = [
        f"on {setup['node_id']} for {format_duration(setup['ran_s'])}: {setup['last_line']}"
        for setup in setups[:SETUPS_SHOWN]
    ]
    if len(setups) > SETUPS_SHOWN:
        lines.append(f"and on {len(setups) - SETUPS_SHOWN} more")
    return lines


async def follow(client: Client, kind: Kind, plan_id: str, wait_s: float | None) -> Report:
    """Wait for a plan to end, and return its last status. On Ctrl-C or an error, say that the plan goes on."""
    echo_err(f"started {plan_id}, waiting")
    try:
        with progress_bars() as bar:
            async with within(wait_s):
                return await show_progress(client, kind, plan_id, bar)
    except BaseException:
        name = kind.subject.kind
        echo_err(
            f"nothing was cancelled, so {plan_id} goes on\n"
            f"  to see it: ringraft {name} status {plan_id}\n"
            f"  to end it: ringraft {name} cancel {plan_id}"
        )
        raise


def progress_bars() -> Progress:
    """Return the display for ``show_progress``. It is drawn on stderr, and only on a terminal."""
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

    console = stderr_console()
    text = TextColumn("{task.description}", markup=False)
    columns = (BarColumn(BAR_COLUMNS), MofNCompleteColumn(), TimeElapsedColumn(), text)
    return Progress(*columns, console=console, transient=True, disable=not console.is_terminal)


async def show_progress(
    client: Client, kind: Kind, plan_id: str, bar: Progress, *, label: str = "", pause_s: float = 0.0
) -> Report:
    """Show a plan's progress until it ends, and return its last status.

    A terminal gets a progress bar, and a log gets a line for each new activity and each minute of a setup. Both get a
    warning when an item fails or cannot run, because the plan may keep retrying or waiting for a long time. ``label``
    starts each line, and ``pause_s`` delays each poll.
    """
    import asyncio

    console = bar.console
    task, logged, said, warnings = bar.add_task(label, total=None), "", "", GroupWarnings(client, plan_id)
    told: set[str] = set()
    logged_setup: tuple[str, int] | None = None
    figures_due_s, now_s = 0.0, asyncio.get_running_loop().time
    report: Report
    async for report in kind.subject(client).follow(plan_id):
        if report["state"] in ENDED:
            continue  # This is the last one.
        if report["state"] == "running" and "items" in report:
            done, total, activity = kind.advance(report)
            items = report["items"]
            finished = sum(items.get(state, 0) for state in FINAL)
            detail = f"{activity}, {finished} of {sum(items.values())} items done"
            detail = f"{activity}, {report['games']:,} games" if report.get("endless") else detail
            figures = [escape_controls(line) for line in kind.figures(report)]
            detail = activity if figures else detail
            if setups := report.get("setups"):
                detail = f"{activity}, setup {setup_lines(report)[0]}"
            bar.update(
                task, completed=done, total=total, description="\n".join([escape_controls(label + detail), *figures])
            )
            if figures and not console.is_terminal and now_s() >= figures_due_s:
                figures_due_s = now_s() + FIGURES_EVERY_S
                echo_err(f"{label}{done:,} games: {'; '.join(figures)}")
            if activity != logged and not console.is_terminal:
                logged = activity
                echo_err(label + activity)
            setup_minute = (setups[0]["node_id"], setups[0]["ran_s"] // 60) if setups else None
            if setup_minute not in (None, logged_setup) and not console.is_terminal:
                logged_setup = setup_minute
                echo_err(escape_controls(f"{label}setup {setup_lines(report)[0]}"))
        elif report["state"] == "paused":
            bar.update(task, description=f"{label}paused")
        # An endless loop has no pending items for ``warnings`` to find.
        stuck = report.get("why") if report.get("endless") else None
        if stuck and stuck != said:
            echo_err(f"{label}warning: {escape_controls(readable(said := stuck))}")
        for warning in await warnings.new():
            echo_err(f"{label}warning: {escape_controls(warning)}")
        with outlasting_outages():
            problems = await kind.problems(client, report) if kind.problems else ()
        for one in problems:
            if one["kind"] not in told:
                told.add(one["kind"])
                echo_err(label + problem_line(one))
        await asyncio.sleep(pause_s)
    bar.remove_task(task)
    return report


def _fraction(done: str, total: str) -> Cell:
    return lambda row: fraction(row.get(done, 0), row[total]) if total in row else None


def agent_cell(name: str) -> Cell:
    name_of = _name_cell(name)
    return lambda row: agent_text(str(row[name]), name_of(row)) if row.get(name) else None


def _name_cell(field: str) -> Callable[[Report], str | None]:
    return lambda row: row.get(NAMES, {}).get(row.get(field))


def _opponents_table(shown: Report) -> tuple[Rows, ...]:
    if "opponents" not in shown:
        return ()
    columns: dict[str, Cell] = {
        "OPPONENT": agent_cell("opponent"),
        "!DECISION": "decision",
        "GAMES#": "games",
        "WINS#": "wins",
        "DRAWS#": "draws",
        "LOSSES#": "losses",
        **interval_columns("!ELO#", "elo"),
        **points_columns(shown.get("opponents", ())),
        "+LLR#": "llr",
        "+DISTINCT#": lambda row: row.get("distinct"),
        "+NAME": _name_cell("opponent"),
        "+PENTANOMIAL": lambda row: _pentanomial_text(row) or None,
        "+GAMES LEFT#": lambda row: row.get("games_left"),
    }
    if not _is_test(shown):
        del columns["!DECISION"], columns["+LLR#"], columns["+GAMES LEFT#"]
    return (Rows("opponents", with_lead(columns, shown.get("opponents", ()), before="GAMES#")),)


def _is_test(report: Report) -> bool:
    """A match has no sequential test, and that of a finished collapse check is told by its verdict."""
    return not report["id"].startswith(MATCH_PREFIX) and "verdict" not in report


def _decision_cell(report: Report) -> str | None:
    if "verdict" in report:
        return str(report["verdict"]["answer"])
    return report.get("decision") if _is_test(report) else None


def _pentanomial_text(row: Report) -> str:
    return " ".join(map(str, row.get("pentanomial", ())))


def _closest(report: Report) -> Report | None:
    """Return the row of the opponent that is furthest from letting the candidate pass."""
    rows = [row for row in report.get("opponents", ()) if row["games"] and "games_left" in row]
    return min(rows, key=lambda row: row["llr"], default=None)


def _closest_cell(text_of: Callable[[Report], str]) -> Cell:
    return lambda report: None if (row := _closest(report)) is None else text_of(row) or None


def _llr_cell(report: Report) -> str | None:
    row = _closest(report)
    return f"{row['llr']:.2f}" if row is not None and _is_test(report) else None


def _test_elo_text(row: Report) -> str:
    value, low, high = (row["elo"][part] for part in ("value", "low", "high"))
    return f"{value:+.1f} ({low:+.1f} to {high:+.1f})" if high - low < FINE_ELO_RANGE else elo_text(row["elo"], unit="")


def _bounds_text(report: Report) -> str | None:
    test = _is_test(report) and report.get("test")
    return f"[{test['elo0']:g}, {test['elo1']:g}] in {test['elo_model']} Elo" if test else None


def _params_text(report: Report) -> str | None:
    """A parameter that is empty, such as the clock of a test by nodes, is left out."""
    params = {name: value for name, value in report.get("params", {}).items() if value not in ("", None)}
    return ", ".join(builds.options_text({name: value}) for name, value in params.items()) or None


def _test_fields(report: Report) -> dict[str, str]:
    """Describe the sequential test against the closest opponent."""
    if (row := _closest(report)) is None or not _is_test(report):
        return {}
    low, high = row["bounds"]
    fields = {"LLR": f"{row['llr']:.2f} ({low:.2f}, {high:.2f})", "Elo": _test_elo_text(row)}
    if "llr_range" in row:
        fields["LLR"] += ", or {:.2f} to {:.2f} with the games that have no result".format(*row["llr_range"])
    if len(report["opponents"]) > 1:
        fields = {"closest": agent_text(row["opponent"], report.get(NAMES, {}).get(row["opponent"])), **fields}
    if "pentanomial" in row:
        fields["pentanomial"] = _pentanomial_text(row)
    if report["state"] not in ENDED:
        left, limit = row["games_left"], report["test"]["num_games"]
        fields["games left"] = f"about {left if limit is None else max(0, min(left, limit - row['games'])):,}"
    return fields


def _gauntlet_progress(report: Report) -> tuple[int, int | None, str]:
    games, rows = report.get("games", 0), report.get("opponents", ())
    left = sum(row.get("games_left", 0) for row in rows)
    return games, games + left if left else None, "playing"


def _build_text(report: Report, name: str) -> str:
    """Say what a build was made of."""
    build = report["builds"][name]
    if "git" in build:
        origin = f"commit {describe_commit(build['git'])}"
    else:
        origin = f"source {short_agent(build['source'])}" if "source" in build else short_agent(build["agent"])
    signature = build.get("signature") or report.get("signatures", {}).get(name)
    files, options = (builds.options_text(build.get(field, {})) for field in ("files", "options"))
    return ", ".join(filter(None, (origin, signature and f"signature {signature}", files, options)))


def _faults_text(report: Report) -> str | None:
    by_agent = (
        f"{short_agent(agent)}: " + ", ".join(f"{count:,} {kind}" for kind, count in counts.items())
        for agent, counts in report.get("faults", {}).items()
    )
    return "; ".join(by_agent) or None


def _builds_shown(report: Report) -> dict[str, Any]:
    """Return a status with a line for its parameters, for its faults and for each build."""
    shown = {key: value for key, value in report.items() if key not in ("builds", "signatures", "trace")}
    shown |= {"params": _params_text(report), "faults": _faults_text(report)}
    return shown | {f"build {name}": _build_text(report, name) for name in report.get("builds", {})}


def _search_shown(report: Report) -> Report:
    """The estimate is one word that can follow an agent in a test."""
    return _builds_shown(report) | {"estimate": builds.options_text(report.get("estimate", {})) or None}


def _gauntlet_shown(report: Report) -> Report:
    """Return a block to paste into a pull request. ``errors`` counts the void games, and those of failed items."""
    rows, defined = report.get("opponents", []), report.get("builds", {})
    shown = {key: report.get(key) for key in ("id", "state", "decision", "passed", "board_type")}
    if not _is_test(report):
        shown |= dict.fromkeys(("decision", "passed"))
    if "verdict" in report:
        shown["verdict"] = "{answer}. {detail}".format_map(report["verdict"])
    shown["params"] = _params_text(report)
    players = {"candidate": report.get("candidate", "")} | ({"opponent": rows[0]["opponent"]} if len(rows) == 1 else {})
    for role, agent in players.items():
        shown[role] = f"{agent}: {_build_text(report, agent)}" if agent in defined else agent
        if not _is_test(report):
            shown[role] = report.get(NAMES, {}).get(agent, agent)
    shown |= {f"build {name}": _build_text(report, name) for name in defined if name not in players.values()}
    shown |= {"bounds": _bounds_text(report), **_test_fields(report)}
    if "wins" in report:
        shown["games"] = "{games:,} ({wins:,} won, {draws:,} drawn, {losses:,} lost)".format_map(report)
    shown["faults"] = _faults_text(report)
    hidden = {*shown, *HIDDEN_OF_TESTS, *(("priority",) if report["state"] in ENDED else ())}
    if defined and len(rows) == 1 and "points" not in rows[0] and output_format() is OutputFormat.TABLE:
        hidden.add("opponents")  # The table would only repeat these lines.
    shown |= {key: value for key, value in report.items() if key not in hidden}
    if (name := _name_cell("candidate")(report)) not in (None, shown["candidate"]):
        shown["candidate's name"] = name
    shown["note"] = even_text(report.get("num_players")) or None
    if report.get("errors"):
        workers = ", ".join(f"{games:,} void on {node_id}" for node_id, games in report.get("void", {}).items())
        shown["without a result"] = plural(report["errors"], "game") + (workers and f" ({workers})")
    if (report.get("first_error") or "") not in (report.get("why") or ""):
        shown["first cause"] = report["first_error"]
    return shown


GAUNTLET = Kind(
    Gauntlets, "gauntlet", "Test a model or a patch against opponents.",
    "It plays until a sequential test decides whether the candidate is stronger. The candidate is that "
    "generation, or else the run's best model; after a bare GAME, candidate=AGENT names another. opponents is a list "
    f"of agents. {AGENTS} {builds.HELP}",
    "hex8@40 'opponents=[\"random\"]' --wait",
    _gauntlet_progress,
    {"GAME": "board_type", "CANDIDATE": agent_cell("candidate"), "!DECISION": _decision_cell, "GAMES#": "games",
     "LLR#": _llr_cell, "ELO#": _closest_cell(_test_elo_text),
     "?PARAMS": _params_text, "+OPPONENT": _closest_cell(lambda row: short_agent(row["opponent"])),
     "+BOUNDS": _bounds_text, "+PENTANOMIAL": _closest_cell(_pentanomial_text)},
    _opponents_table,
    shown=_gauntlet_shown, form=FORM, add_run=_add_candidate,
    figures=lambda report: [f"{name} {text}" for name, text in _test_fields(report).items()],
)  # fmt: skip
gauntlet = group_of(GAUNTLET)
gauntlet.add_command(gauntlet_games.games)
tournament = group_of(Kind(
    Tournaments, "tournament", "Play several agents against each other.",
    f"The main keys are agents and format. {AGENTS} {builds.HELP}",
    "hex8 'agents=[\"random\", \"mcts-16\"]' --wait",
    lambda report: (report.get("played", 0), report.get("matches"), "playing matches"),
    {"GAME": "board_type", "FORMAT": "format", "MATCHES#": _fraction("played", "matches")},
    (Rows("standings", {"^RANK#": "rank", "=!AGENT": agent_cell("agent"), "POINTS#": "points", "PLAYED#": "played",
                        "WON#": "won", "+BUCHHOLZ#": "buchholz", "+NAME": _name_cell("agent"),
                        "ELO#": lambda row: row.get("elo") and elo_text(row["elo"], unit="")}),),
    needs_game=False, shown=_builds_shown,
))  # fmt: skip
cmaes = group_of(Kind(
    CmaesRuns, "CMA-ES search", "Tune heuristic weights with CMA-ES.",
    "The main keys are generations and population, and parameters for weights with names and bounds.",
    "generations=20 population=8",
    lambda report: (done := report.get("generation", 0), report.get("generations"), f"generation {done + 1}"),
    {"GAME": "board_type", "GENERATIONS#": _fraction("generation", "generations"), "POPULATION#": "population"},
    (Rows("history", {"^BEST SCORE#": "best", "MEAN SCORE#": "mean", "SIGMA#": "sigma"}),),
    form="[GAME]", needs_game=False, shown=_search_shown,
))  # fmt: skip
spsa = group_of(Kind(
    Tunings, "tuning", "Tune an agent's options by games, with SPSA.",
    "The main keys are candidate, parameters and num_games. parameters is JSON, or @FILE with lines of "
    f"{spsa_lines.FORM}. {AGENTS} {builds.HELP}",
    'uci_chess candidate=git:main \'parameters={"Margin": {"start": 90, "min": 0, "max": 300}}\'',
    lambda report: (report.get("games", 0), report.get("num_games"), "playing"),
    {"GAME": "board_type", "CANDIDATE": agent_cell("candidate"), "GAMES#": _fraction("games", "num_games")},
    (Rows("parameters", {"PARAMETER": "name", "VALUE#": "value", "START#": "start", "MIN#": "min", "MAX#": "max"}),),
    shown=_search_shown, figures=lambda report: [builds.options_text(report.get("estimate", {}))],
    read_words=spsa_lines.with_parameters,
))  # fmt: skip
