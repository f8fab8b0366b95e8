"""``ringraft loop``: training loops. It has the commands of every plan, and those that steer a loop."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from typing import TYPE_CHECKING, Any

import click

from ringraft.base.outcomes import (
    activity_of,
    cost_text,
    even_note,
    failure_lines,
    generations_text,
    lead_text,
    record_text,
    trend_text,
    use_text,
    verdict_lines,
    verdict_text,
)
from ringraft.base.problem_kinds import Kind
from ringraft.cli.support import completion, losses
from ringraft.cli.support.confirmation import Loss, announce
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.help import with_examples
from ringraft.cli.support.items import parse_pairs
from ringraft.cli.support.output import (
    ago,
    echo,
    format_duration,
    plural,
    render,
    wants_csv,
    wants_everything,
)
from ringraft.cli.support.quantity import fraction
from ringraft.cli.support.reasons import warn
from ringraft.cli.support.request import Cell, Rows
from ringraft.cli.support.run_argument import ABOUT_RUNS, add_field, parse_run, run_argument
from ringraft.cli.support.sizes import traffic_text
from ringraft.cli.support.watch import watchable
from ringraft.cli.training import plans, several_loops
from ringraft.cli.training.agents import (
    HASH_CHARS,
    LEAGUE,
    agent_text,
    interval_columns,
    pairs_text,
    points_columns,
    rating_columns,
    rating_text,
    short_agent,
    with_columns,
    with_lead,
)
from ringraft.cli.training.generations import rollback_lines
from ringraft.cli.training.loop_selection import Selection, selecting
from ringraft.cli.training.several_loops import Report
from ringraft.client import ClientError
from ringraft.client.plans import ENDED, Loops
from ringraft.client.ratings import Ratings
from ringraft.games.loop_settings import SETTINGS
from ringraft.games.loop_traits import as_typed
from ringraft.run_key import RUN_FORM, RunKey

if TYPE_CHECKING:
    from ringraft.client import Client
    from ringraft.responses import training
    from ringraft.responses.cluster import ListedProblem

EXAMPLE_RUN = "hex8:big"
PROMOTED = {"promoted": True, "rejected": False}
"""The outcomes that the table shows as yes and no."""
HOW_TO_PRICE = "To see dollars, start each worker with its price: --set node.cost_per_hour=0.40"
STAGES = {"selfplay": "self-play", "training": "training", "evaluation": "matches"}
CHANGES_SHOWN = 5
STARTING_MODEL = "the loop's starting model"
GENERATIONS_SHOWN = 5
STOP_CAUSES_SHOWN = 3
DETAILS = (
    "id",
    "items",
    "games",
    "use",
    "started",
    "ended",
    "run time",
    "traffic",
    "settings",
    "params",
    "changed",
    "league",
)
"""The fields that only ``-o wide`` has."""


def _run_of(report: Report) -> str | None:
    """A loop that only the archive knows has no ``config``."""
    return report.get("config") or RunKey.join(report.get("board_type") or "", report.get("name")) or None


def _title(answer: Report) -> str:
    """A loop's id and its run."""
    run = _run_of(answer)
    return f"{answer['id']} ({run})" if run else str(answer["id"])


def _number(entry: Report) -> int:
    return int(entry.get("number", entry["generation"] + 1))


def _finished(report: Report) -> int:
    """Return how many generations this loop has judged. An endless loop's ``generation`` counts earlier loops' too."""
    earlier = report.get("first_generation", 1) - 1 if report.get("endless") else 0
    return int(report.get("generation", 0) - earlier)


def _generations(report: Report, between: str = "/") -> str:
    return fraction(_finished(report), report.get("generations") or None, between)


def _advance(report: Report) -> tuple[int, int | None, str]:
    """Return the generations that are finished and planned, and the activity."""
    finished, activity = _finished(report), report.get("activity") or activity_of(report)
    if activity == "final match":  # That step also waits for rating games, and may have nothing else.
        return finished, report.get("generations"), "last matches"
    generation = report.get("first_generation", 1) + finished
    return finished, report.get("generations"), f"generation {generation}: {activity}"


async def _details(client: Client, report: Report) -> Report:
    """The verdict on the loop's run, which ``elo progress`` and the dashboard show too, its ratings and changes."""
    if report.get("config") and report.get("history"):
        with suppress(ClientError):
            progress = await Ratings(client).progress(report["config"])
            return {
                "verdict": progress.get("verdict"),
                "rated_models": {row["model"]: row for row in progress.get("models", ())},
                "run_changes": [change for change in progress.get("changes", ()) if _concerns(change, report)],
            }
    return {}


def _concerns(change: Report, report: Report) -> bool:
    """A change of the code names no loop. It concerns the one that was the first to train with it."""
    if change["loop"]:
        return bool(change["loop"] == report["id"])
    is_later = report.get("ended_at") and change["at"] > report["ended_at"]
    return not is_later and change["generation"] >= report.get("first_generation", 1)


def _shown(report: Report) -> Report:
    """Return a status as people read it, with the verdict first."""
    rated = report.get("rated_models", {})
    final = report.get("final")
    first = report.get("first_generation", 1)
    since = f", starting with generation {first}" if first > 1 else ""
    changes = report.get("run_changes", ())[-CHANGES_SHOWN:]
    return {
        "stronger": report.get("verdict") and verdict_text(report["verdict"]),
        "gaining": report.get("verdict") and trend_text(report["verdict"]),
        "id": report.get("id"),
        "state": report["state"],
        "why": report.get("why"),
        "cause": _other_error(report),
        "warning": report.get("warning"),
        "failed": "\n".join(_failure_lines(report)),
        "failed item": None if report.get("failures") else report.get("failed_item"),
        "run": _run_of(report),
        "forked from": report.get("forked_from"),
        "games from": report.get("games_from"),
        "generations": f"{_generations(report, ' of ')} finished{since}",
        "step": _advance(report)[2] if "step" in report and report["state"] not in ENDED else None,
        "setup": "\n".join(plans.setup_lines(report.get("setups", ()))),
        "self-play": _held_back_text(report) if report.get("is_held_back") else None,
        "bottleneck": report.get("pace") and _pace_text(report["pace"]),
        "engines": report.get("engines") and _engines_text(report["engines"]),
        "best": _best_text(report.get("best"), rated),
        "gate": _gate_text(report),
        "final": final and _final_text(report, final),
        "gauntlet": report.get("gauntlet"),
        "abandoned": generations_text(report["abandoned"]) if report.get("abandoned") else None,
        "items": ", ".join(f"{count:,} {state.lower()}" for state, count in report.get("items", {}).items()),
        "games": _games_text(report),
        "files left out": report.get("files_left_out"),
        "use": report.get("use") and use_text(report["use"]),
        "started": ago(report.get("created_at")),
        "ended": ago(report.get("ended_at")),
        "run time": _run_time_text(report),
        "cost": None if report.get("dollars") is None else cost_text(report),
        "traffic": traffic_text(report.get("traffic")),
        "settings": pairs_text(({"endless": True} if report.get("endless") else {}) | report.get("settings", {})),
        "params": pairs_text(report.get("params") or {}),
        "changed": "\n".join(f"for generation {change['generation']}: {change['text']}" for change in changes),
        "league": None if wants_csv() else report.get("league"),
        "history": [entry | {"rating": rated.get(entry["model"])} for entry in report.get("history", ())],
    }


def _in_brief(report: Report) -> Report:
    """Return a status with one answer to each question, and the newest generations."""
    shown = {name: value for name, value in _shown(report).items() if value and name not in DETAILS}
    if report["state"] != "failed":
        shown.pop("failed", None)  # Failures that still matter are among the problems.
    if not report.get("engines", {}).get("killed"):
        shown.pop("engines", None)
    if _is_in_verdict(report):
        shown.pop("final", None)
    history = shown.pop("history", [])[-GENERATIONS_SHOWN:]
    if all(entry["score"] is None for entry in history):
        shown.pop("gate", None)
    league = "the league, " if report.get("league") else ""
    shown["more"] = f"-o wide has all generations, {league}settings and run time"
    return shown | {"history": history}


def _is_in_verdict(report: Report) -> bool:
    """Return whether the verdict compares the two models of the final match. It then counts those games, and more."""
    final, lead = report.get("final"), (report.get("verdict") or {}).get("lead")
    if not final or not lead:
        return False
    players = _generation_of(report, final.get("model")), _generation_of(report, final.get("against"))
    return players == (lead["generation"], lead["since_generation"])


def _failure_lines(report: Report) -> list[str]:
    """A problem, if there is one, names the item to reproduce."""
    lines = failure_lines(report) if report.get("failures") else []
    is_problem = any(problem["kind"] == Kind.ITEMS_FAILING for problem in report.get("problems", ()))
    return lines[:1] if is_problem else lines


def _other_error(report: Report) -> str | None:
    """Return an error that neither ``why`` nor the count of failures stands for."""
    first_error = None if report.get("failures") else report.get("first_error")
    errors = (report.get("error"), report.get("failed_error"), first_error)
    return next((error for error in errors if error and error not in (report.get("why") or "")), None)


def _best_text(model: str | None, rated: Report) -> str | None:
    if model is None or model not in rated:
        return model and short_agent(model)
    parts = [short_agent(model), f"generation {rated[model]['generation']}"]
    if wants_everything() and (rating := rating_text(rated[model])):
        parts.append(f"Elo {rating}")
    return ", ".join(parts)


def _best_cell(row: Report) -> str | None:
    number = row.get("best_generation")
    return agent_text(row["best"], number and f"generation {number}") if row.get("best") else None


def _final_text(report: Report, final: Report) -> str:
    opponent = _with_generation(STARTING_MODEL, report, final.get("against"))
    lead = f"led by {lead_text(final['points']['lead'], is_points=True)}, and " if "points" in final else ""
    text = f"{lead}{record_text(final)} against {opponent}{_void_text(final)}{even_note(report.get('num_players'))}"
    if _is_in_verdict(report):
        text += "; the verdict also counts their other games"
    return f"{player} {text}" if (player := _former_best(report, final)) else text


def _former_best(report: Report, final: Report) -> str | None:
    """Name the model that played the final match, if a rollback has replaced it as the best."""
    if final.get("model") in (None, report.get("best")):
        return None
    generation = _generation_of(report, final["model"])
    return f"generation {generation}" if generation else short_agent(final["model"])


def _void_text(final: Report) -> str:
    return f", and {plural(final['errors'], 'game')} had no result" if final["errors"] else ""


def _held_back_text(report: Report) -> str:
    if report.get("settings", {}).get("max_lag") == 0:
        return "starts no more games until the next model (max_lag=0)"
    if report.get("settings", {}).get("play_ahead") is False:
        return "starts no more games until the next model (play_ahead=false)"
    if report.get("awaits_first_model"):
        return "starts no more games until the first model"
    return "waits for the next training (lead_games)"


def _pace_text(pace: Report) -> str:
    slots = pace["trainer_slots"]
    enough = f"about {plural(round(slots), 'slot')}" if slots >= 1 else "less than 1 slot"
    return f"{pace['bottleneck']}; the trainer keeps up with {enough} of self-play ({pace['playing_slots']:,} now)"


def _engines_text(engines: Report) -> str:
    total = f"{plural(engines['stops'], 'stop')} cost about {format_duration(engines['lost_s'])}"
    total += f" ({engines['lost_share']:.1%} of finished self-play)"
    if engines["killed"]:
        total += f"; {engines['killed']:,} had to be killed"
    causes = engines["causes"][:STOP_CAUSES_SHOWN]
    lines = [f"{row['count']:,} because {row['cause']} ({format_duration(row['lost_s'])})" for row in causes]
    return "\n".join([total, *lines])


def _games_text(report: Report) -> str | None:
    if report.get("trainer_plays"):
        return "the trainer plays its own"
    return f"{report['games']:,} of self-play" if "games" in report else None


def _run_time_text(report: Report) -> str:
    times = dict(report.get("busy_s", {}))
    if report.get("trainer_plays"):
        times.pop("selfplay", None)
    text = ", ".join(f"{STAGES[stage]} {format_duration(busy_s)}" for stage, busy_s in times.items())
    return text if report.get("match_share") is None else f"{text} ({report['match_share']:.0%} of all)"


def _gate_score(entry: Report) -> str | None:
    """A gate that an earlier release has played has only the points per game."""
    score = entry.get("scaled_score", entry["score"])
    return None if score is None else f"{score:g}"


def _gate_text(report: Report) -> str | None:
    if all(entry["score"] is None for entry in report.get("history", ())):
        return None
    if "threshold" not in report:
        return None
    return f"a score of {report['threshold']:g} passes, and 0.5 is even"


def _players_text(entry: Report) -> str | None:
    """Name the generations that played an entry's new games, as in ``4, 5``."""
    words = {0: "no model", None: "other"}
    return ", ".join(words.get(number, str(number)) for number in entry.get("played_by", ())) or None


def _history_table(shown: Report) -> tuple[Rows, ...]:
    """A loop without a gate has ratings in place of the gate's columns."""
    history = shown.get("history", ())
    has_gate = any(entry["score"] is not None for entry in history)
    # Earlier models have played these games for its training. Programs know the column by its released heading.
    new_games = "GAMES#" if wants_csv() else "NEW GAMES#"
    columns: dict[str, Cell] = {
        "GENERATION#": _number,
        new_games: "games",
        "MODEL": lambda row: row["model"][:HASH_CHARS],
    }
    if not any(entry["games"] for entry in history):
        del columns[new_games]
    if has_gate:
        columns["GATE SCORE#"] = _gate_score
        columns |= interval_columns("+GATE ELO#", "elo")
        columns |= points_columns(history)
    columns |= rating_columns("+ELO#" if has_gate else "!ELO#", "rating")
    if has_gate or any(entry["outcome"] != "promoted" for entry in history):
        columns["!PROMOTED"] = lambda row: PROMOTED.get(row["outcome"], row["outcome"])
    columns["+SHA-256"] = "model"
    if has_gate:
        columns = with_lead(columns, history, before="GATE SCORE#")
    if any("played_by" in entry for entry in history):
        columns = with_columns(columns, {"PLAYED BY#": _players_text}, before="MODEL")
    history_table = Rows("history", columns)
    return (history_table, LEAGUE) if shown.get("league") else (history_table,)


def _generation_of(report: Report, model: str | None) -> int | None:
    """None for a model that the run has not trained."""
    rated = report.get("rated_models", {}).get(model, {})
    if rated.get("work_id"):
        return int(rated["generation"])
    return next((_number(entry) for entry in report.get("history", ()) if entry["model"] == model), None)


def _with_generation(what: str, report: Report, model: str | None) -> str:
    generation = _generation_of(report, model)
    return f"{what} (generation {generation})" if generation else what


def _download_lines(report: Report) -> list[str]:
    """Offer the best model, or the starting model if that has clearly won the final match."""
    what, model, lines = "the best model", report["best"], []
    final = report.get("final")
    if final and final.get("elo") and final["elo"]["high"] < 0:
        what, model = "the starting model", final["against"]
        lines.append("Warning: the loop ended with a weaker model than it started with.")
        lines.append(f"To find a generation to go back to: ringraft model list {_run_of(report)}")
    generation = _generation_of(report, model)
    is_named = generation and report.get("rated_models", {}).get(model, {}).get("generation") == generation
    name = f"{report['config']}@{generation}" if is_named else model
    return [*lines, f"To download {_with_generation(what, report, model)}:", f"  ringraft model download {name}"]


def _summary(report: Report) -> list[str]:
    """What happened in a loop that has ended, what it cost, and what to do next."""
    history, best, lines = _shown(report)["history"], report.get("best"), []
    if (count := _finished(report)) > 0 and history:
        among = "" if len(history) >= count else f". Of the last {len(history)}"
        counts = Counter(entry["outcome"] for entry in history)
        outcomes = ", ".join(f"{times} {outcome}" for outcome, times in counts.items())
        lines.append(f"The loop trained {plural(count, 'model')}{among}: {outcomes}.")
    if gate := _gate_text(report):
        lines.append(f"In the gate, {gate}.")
    if (final := report.get("final")) and not _is_in_verdict(report):
        opponent = _with_generation(STARTING_MODEL, report, final.get("against"))
        record = record_text(final) + _void_text(final) + even_note(report.get("num_players"))
        lines.append(f"In the final match against {opponent}, {_former_best(report, final) or 'the best'} {record}.")
    if report.get("verdict"):
        lines += verdict_lines(report["verdict"])
    elif history and report.get("config"):
        lines.append(f"To see the gain: ringraft elo progress {report['config']}")
    if report.get("ended_at"):
        took = datetime.fromisoformat(report["ended_at"]) - datetime.fromisoformat(report["created_at"])
        played = "" if report.get("trainer_plays") else f" and played {report['games']:,} games of self-play"
        lines.append(f"It took {format_duration(took.total_seconds())}{played}.")
        lines.append(f"Run time of its items, uploads included: {_run_time_text(report)}.")
        if report.get("dollars") is not None:
            lines.append(f"It cost {cost_text(report)}.")
        elif report.get("unpriced_share"):
            lines.append(HOW_TO_PRICE)
        if traffic := traffic_text(report.get("traffic")):
            lines.append(f"Its workers' traffic: {traffic}.")
    if trouble := report.get("warning") or (report["state"] == "done" and report.get("first_error")):
        lines.append(f"Warning: {trouble}")
    if report.get("gauntlet"):
        lines.append(f"Its best model now plays the game's best: ringraft gauntlet status {report['gauntlet']}")
    if best:
        lines += _download_lines(report)
    if report.get("failed_item"):
        lines.append(f"See why: ringraft work logs {report['failed_item']}")
        lines.append(f"Run it on this machine: ringraft work reproduce {report['failed_item']}")
        lines.append("If you change the game's code, send it: ringraft game add DIR")
        lines.append(f"After the fix: ringraft loop resume {report.get('config') or report['id']}")
        if best and not history and ".play." in report["failed_item"]:
            lines.append("If the game cannot load that model, start a loop with model=null to replace it.")
    return lines


async def _add_run(_client: Client, text: str, body: dict[str, Any]) -> None:
    run = parse_run(text, takes_generation=False, hint=f"to fork it, start a run of a new name with from={text}")
    add_field(body, "board_type", run.variant, run, "game")
    add_field(body, "name", run.name or None, run, "run")


@dataclass(frozen=True)
class LoopKind(plans.Kind["training.LoopRow", "training.Loop"]):
    is_brief: bool = False

    async def describe(
        self, client: Client, report: training.Loop, problems: Sequence[ListedProblem]
    ) -> plans.Description:
        detailed = {**report, "problems": problems, **await _details(client, report)}
        shown = dict(_in_brief(detailed) if self.is_brief else _shown(detailed))
        tables = [Rows(rows.columns).of(shown.pop(rows.member)) for rows in _history_table(shown)]
        return plans.Description(shown, tables, lambda: _summary(detailed))

    async def problems(self, client: Client, report: training.Loop) -> list[ListedProblem]:
        """The leader's problems with the loop's variant or experiment."""
        if report.get("config") and report["state"] != "cancelled":
            with suppress(ClientError):
                return (await client.problems(report["config"]))["items"]
        return []

    async def loss(self, client: Client, report: training.Loop) -> Loss:
        """A loop that ended long ago has no record with its author."""
        return await (losses.of_loops(client, [report]) if "author" in report else super().loss(client, report))

    def title(self, report: training.Loop) -> str:
        return _title(report)

    def unfinished_runs(self, report: training.Loop) -> Sequence[str]:
        return report.get("unfinished_runs", ())

    def setups(self, report: training.Loop) -> Sequence[training.LoopSetup]:
        return report.get("setups", ())

    def endless_games(self, report: training.Loop) -> int | None:
        return report.get("games", 0) if report.get("endless") else None


def _check_run(_context: click.Context, _argument: click.Parameter, text: str) -> str:
    """The cluster gets the text as it was typed, because it may be a loop's id."""
    parse_run(text, takes_generation=False)
    return text


def _main_settings() -> str:
    """Those with a fixed default come first."""
    lines = []
    for setting in sorted(SETTINGS.values(), key=lambda setting: setting.default is None):
        if setting.summary is not None:
            assignment = f"{setting.name}={setting.summary.value or as_typed(setting.default)}"
            lines.append(f"  {assignment:<17} {setting.summary.text}")
    return "\n".join(lines)


def _fixed_settings() -> str:
    """The command's argument stands for the game and the name."""
    names = [name for name, setting in SETTINGS.items() if not setting.traits.can_change]
    *others, last = (name for name in names if name not in ("board_type", "name"))
    return f"{', '.join(others)} and {last}"


ID_ARGUMENT = click.argument("plan_id", metavar=RUN_FORM, callback=_check_run, shell_complete=completion.configs)
OTHER_IDS = click.argument("others", nargs=-1, metavar=f"[{RUN_FORM}]…", shell_complete=completion.configs)
ABOUT = f"""Train a run: self-play, training and a gate, in a loop.

{ABOUT_RUNS}

A loop advances a run. The commands act on the run's unfinished loop, or else on its newest, and take a loop's id too.
With --all-variants they act on that run of each variant, with --all-seeds on each of its seeds, and with --all-runs on
every run of the game.

If a loop fails, "loop status" says why: fix the cause, send changed code with "game add", and use "loop resume". If its
models got worse, use "loop recover"."""
ABOUT_START = f"""Each generation plays games and trains a model on them. Its gate, a match against the best model so
far, decides whether that model becomes the best. GAME:NAME is a run with its own games and models, and a second start
continues it.

\b
The main settings, with their defaults unless game.yaml has others:
{_main_settings()}

"ringraft manual fields" lists all settings."""
KIND = LoopKind(
    Loops, "training loop", ABOUT, ABOUT_START, "hex5 generations=4 --wait",
    _advance,
    {"!RUN": _run_of, "GENERATIONS#": _generations, "BEST MODEL": _best_cell},
    form=RUN_FORM, add_run=_add_run, example_id=EXAMPLE_RUN,
)  # fmt: skip
loop = plans.listing_group(KIND)


@loop.command(help=plans.start_help(KIND))
@plans.start_options(KIND)
@selecting(starts=True)
@cluster_command
async def start(target: Target, words: tuple[str, ...], wait: bool, wait_s: float | None, selection: Selection) -> int:
    body = await plans.request_of(target.client, KIND, words)
    if selection.is_several:
        return await several_loops.start(target.client, KIND, selection, body, wait=wait, wait_s=wait_s)
    return await plans.start_plan(target.client, KIND, body, wait=wait, wait_s=wait_s)


@loop.command(help=plans.status_help(KIND))
@ID_ARGUMENT
@selecting()
@cluster_command
@watchable
async def status(target: Target, plan_id: str, selection: Selection) -> None:
    if selection.is_several:
        await several_loops.show(target.client, KIND, selection, parse_run(plan_id))
    else:
        await plans.show_plan(target.client, replace(KIND, is_brief=not wants_everything()), plan_id)


@loop.command(help=plans.cancel_help(KIND))
@ID_ARGUMENT
@OTHER_IDS
@selecting()
@cluster_command
async def cancel(target: Target, plan_id: str, others: tuple[str, ...], selection: Selection) -> int:
    if selection.is_several or others:
        return await several_loops.steer(target.client, several_loops.CANCEL, selection, plan_id, *others)
    before = await Loops(target.client).status(plan_id, consistency="linearizable")
    await plans.cancel_plan(target.client, KIND, before)
    await several_loops.note_siblings(target.client, several_loops.CANCEL, before.get("config"))
    return ExitCode.OK


@loop.command(
    help=with_examples("Stop the engines, let other items finish, and start none.", f"loop pause {EXAMPLE_RUN}")
)
@ID_ARGUMENT
@selecting()
@cluster_command
async def pause(target: Target, plan_id: str, selection: Selection) -> int:
    return await _steer(target.client, several_loops.PAUSE, selection, plan_id, lambda title, _: f"{title} is paused")


@loop.command(
    help=with_examples(
        "Continue a paused or failed loop, with its newest code.\n\n"
        "A loop that has failed or paused itself goes on only if you name it, and not with an --all option.",
        f"loop resume {EXAMPLE_RUN}",
    )
)
@ID_ARGUMENT
@OTHER_IDS
@selecting()
@cluster_command
async def resume(target: Target, plan_id: str, others: tuple[str, ...], selection: Selection) -> int:
    if others:
        return await several_loops.steer(target.client, several_loops.RESUME, selection, plan_id, *others)
    return await _steer(target.client, several_loops.RESUME, selection, plan_id, lambda title, _: f"{title} is running")


async def _steer(
    client: Client,
    action: several_loops.Action,
    selection: Selection,
    plan_id: str,
    message: Callable[[str, Report], str],
) -> int:
    """Act on the selected loops and return the exit code. ``message`` gets a single loop's title and answer."""
    if selection.is_several:
        return await several_loops.steer(client, action, selection, plan_id)
    answer = await action.send(Loops(client), plan_id)
    warn(answer.get("warnings", ()))
    render(answer, message(_title(answer), answer))
    await several_loops.note_siblings(client, action, answer.get("config"))
    return ExitCode.OK


@loop.command(
    "set",
    help=with_examples(
        f"Change the settings of a loop.\n\nThey are those of start, except {_fixed_settings()}. "
        "games_from=null lets the loop play its own games. New params are merged into the "
        "loop's, and remove_params takes some out. Items that exist keep their settings.",
        f"loop set {EXAMPLE_RUN} 'remove_params=[\"visits\"]'",
        f"loop set {EXAMPLE_RUN} window_games=1000000 'params={{\"visits\": 600}}'",
    ),
)
@ID_ARGUMENT
@click.argument("config", nargs=-1, required=True, metavar="KEY=VALUE…")
@selecting()
@cluster_command
async def change(target: Target, plan_id: str, config: tuple[str, ...], selection: Selection) -> int:
    settings = dict(parse_pairs(config))
    names = dict.fromkeys(name.removeprefix("remove_") for name in settings)

    def message(title: str, answer: Report) -> str:
        resumed = ", which is running again" if answer.get("is_resumed") else ""
        return f"changed {', '.join(names)} of {title}{resumed}"

    return await _steer(target.client, several_loops.change_action(settings, config), selection, plan_id, message)


@loop.command(
    "recover",
    help=with_examples(
        "Take a loop back to its strongest model.\n\nThis is a rollback that also restores the settings and the code "
        "which trained that model, and resumes the loop. With on_collapse=rollback, a loop does it by itself. "
        'After a collapse it goes to the generation that "loop status" advises, and with @N to that one.',
        f"loop recover {EXAMPLE_RUN}",
        f"loop recover {EXAMPLE_RUN}@40",
    ),
)
@run_argument(takes_generation=True)
@cluster_command
async def recover(target: Target, run: RunKey) -> None:
    await announce(lambda: losses.of_rollback(target.client, run.run))
    answer = await Loops(target.client).recover(run.run, to=run.generation)
    warn(answer["warnings"])
    render(answer, lambda _: echo(*recovery_lines(answer)))


def recovery_lines(answer: Report) -> list[str]:
    rollback = answer["rollback"]
    lines = [] if rollback["status"] == "unchanged" else rollback_lines(rollback)
    if answer["restored"]:
        excluded = ", and excluded the games that this affects" if answer["excludes_changed_games"] else ""
        lines.append(f"The recovery changed {answer['restored']}{excluded}. A rollback does not undo that.")
    if why := answer["why_paused"]:
        fix = f"raise it with ringraft loop set {answer['config']} budget=DOLLARS"
        return [*lines, f"{_title(answer)} stays paused at generation {answer['generation']}, because {why}; {fix}"]
    return [*lines, f"{_title(answer)} goes on from generation {answer['generation']}"]
