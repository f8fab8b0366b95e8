"""``ringraft loop``: training loops. It has the commands of every plan, and those that steer a loop."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from datetime import datetime
from typing import TYPE_CHECKING

import click

from ringraft.base.outcomes import cost_text, record_text, use_text, verdict_text
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.help import with_examples
from ringraft.cli.support.items import parse_pairs
from ringraft.cli.support.output import format_duration, plural, render
from ringraft.cli.support.reasons import warn
from ringraft.cli.support.request import Commands, Rows
from ringraft.cli.support.sizes import traffic_text
from ringraft.cli.training import plans
from ringraft.cli.training.agents import HASH_CHARS
from ringraft.cli.training.generations import ranges_text
from ringraft.cli.training.plans import Report
from ringraft.client import ClientError
from ringraft.client.plans import ENDED, Loops
from ringraft.client.ratings import Ratings

if TYPE_CHECKING:
    from ringraft.client import Client

EXAMPLE_ID = "loop-3f9c2a71b0d4"
PROMOTED = {"promoted": True, "rejected": False}
"""The outcomes that the table shows as yes and no."""
ACTIVITIES = {"play": "self-play", "train": "self-play", "judge": "training", "promote": "evaluation"}
"""The activity for each value of ``step`` in a loop's status. ``step`` names the step that runs next."""
HOW_TO_PRICE = "To see dollars, start each worker with its price: --set node.cost_per_hour=0.40"
STAGES = {"selfplay": "self-play", "training": "training", "evaluation": "matches"}


def _newest(report: Report) -> int:
    """The generation of the newest judged model, as ids and the dashboard count. A loop may continue another."""
    before = 0 if report.get("endless") else report.get("first_generation", 1) - 1
    return int(before + report.get("generation", 0))


def _number(entry: Report) -> int:
    return int(entry.get("number", entry["generation"] + 1))


def _finished(report: Report) -> int:
    """The number of generations that this loop has judged."""
    return int(_newest(report) - report.get("first_generation", 1) + 1)


def _generations(report: Report, between: str = "/") -> str:
    return str(_finished(report)) + (f"{between}{report['generations']}" if report.get("generations") else "")


def _advance(report: Report) -> tuple[int, int | None, str]:
    activity = ACTIVITIES.get(report.get("step", "play"))
    if activity == "self-play" and report.get("games_from"):
        activity = f"waiting for games of {report['games_from']}"
    text = f"generation {_newest(report) + 1}: {activity}" if activity else "final match"
    return _finished(report), report.get("generations"), text


def _outcome(entry: Report) -> str:
    if entry.get("is_abandoned"):
        return "abandoned"
    if entry["promoted"]:
        return "promoted"
    if entry["model"] == entry.get("against"):
        return "same as the best"
    return "overtaken" if entry.get("is_overtaken") else "rejected"


async def _details(client: Client, report: Report) -> Report:
    """The verdict on the loop's variant or experiment, which ``elo progress`` and the dashboard show too."""
    if report.get("config") and report.get("history"):
        with suppress(ClientError):
            progress = await Ratings(client).progress(report["config"])
            return {"verdict": progress.get("verdict")}
    return {}


async def _problems(client: Client, report: Report) -> list[Report]:
    """The leader's problems with the loop's variant or experiment. A leader of release 0.3 lists none."""
    if report.get("config") and report["state"] != "cancelled":
        with suppress(ClientError):
            return list((await client.problems(report["config"]))["items"])
    return []


def _shown(report: Report) -> Report:
    """A status as people read it."""
    hidden = ("changes", "first_generation", "generation", "verdict", "dollars", "unpriced_share", "is_held_back")
    shown = {key: value for key, value in report.items() if key not in hidden}
    own = ("requirements", "stage_requirements", *report.get("changes", ()))
    final, verdict, history = report.get("final"), report.get("verdict"), report.get("history", ())
    since = f", starting with generation {first}" if (first := report.get("first_generation", 1)) > 1 else ""
    return shown | {
        "generations": f"{_generations(report, ' of ')} finished{since}",
        "history": [one | {"outcome": _outcome(one)} for one in history],
        "step": _advance(report)[2] if "step" in report and report["state"] not in ENDED else None,
        "settings": {
            key: value for key, value in report.get("settings", {}).items() if key in own or key not in report
        },
        "final": final and {"result": record_text(final), "score": final["score"]["value"], "errors": final["errors"]},
        "abandoned": f"generations {ranges_text(report['abandoned'])}" if report.get("abandoned") else None,
        "use": report.get("use") and use_text(report["use"]),
        "self-play": "waits for the next training (lead_games)" if report.get("is_held_back") else None,
        "stronger": verdict and verdict_text(verdict),
        "cost": None if report.get("dollars") is None else cost_text(report),
        "traffic": traffic_text(report.get("traffic")),
    }


def _summary(report: Report) -> list[str]:
    """What happened in a loop that has ended, what it cost, and what to do next."""
    history, best, lines = report.get("history", ()), report.get("best"), []
    if (count := _finished(report)) > 0 and history:
        among = "" if len(history) >= count else f". Of the last {len(history)}"
        counts = Counter(_outcome(one) for one in history)
        outcomes = ", ".join(f"{times} {outcome}" for outcome, times in counts.items())
        lines.append(f"The loop trained {plural(count, 'model')}{among}: {outcomes}.")
    if final := report.get("final"):
        lines.append(f"In the final match against the first model, the best {record_text(final)}.")
    if report.get("verdict"):
        lines.append(f"Getting stronger? {verdict_text(report['verdict'])}")
    elif history and report.get("config"):
        lines.append(f"To see the gain: ringraft elo progress --config {report['config']}")
    if report.get("ended_at"):
        took = datetime.fromisoformat(report["ended_at"]) - datetime.fromisoformat(report["created_at"])
        costs = ", ".join(f"{STAGES[stage]} {format_duration(busy_s)}" for stage, busy_s in report["busy_s"].items())
        lines.append(
            f"It took {format_duration(took.total_seconds())} and played {report['games']:,} games of self-play."
        )
        lines.append(f"Run time of its items, uploads included: {costs}.")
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
        number = next((_number(entry) for entry in history if entry["model"] == best), None)
        lines.append(f"To download the best model{f' (generation {number})' if number else ''}:")
        lines.append(f"  ringraft model download {best}")
    if report.get("failed_item"):
        lines.append(f"See why: ringraft work logs {report['failed_item']}")
        lines.append(f"After the fix: ringraft loop resume {report['id']}")
        if best and not history and ".play." in report["failed_item"]:
            lines.append("If the game cannot load that model, start a loop with model=null to replace it.")
    return lines


KIND = plans.Kind(
    Loops, "training loop", "Run self-play, training and evaluation in a loop.",
    "Each generation plays games, trains a model on them, and promotes the model if it beats the best one so far. The "
    "main keys are board_type, generations (default 3) and three numbers of games: num_games of self-play per "
    "generation (200), judge_games against the best model (40), and final_games of the last model against the first "
    "(200). endless=true keeps every slot busy until you cancel the loop. name=NAME makes it an experiment with its "
    "own games and models, and from=NAME@N forks it from that generation of another. With games_from=NAME it plays no "
    "games, and trains on those of another. gate=false promotes every model that can play. "
    "docs/reference/training.md lists all keys.",
    "board_type=hex5 generations=4 --wait",
    _advance,
    {"NAME": "name", "GENERATIONS#": _generations, "BEST MODEL": plans.agent_cell("best")},
    (Rows("history", {"GENERATION#": _number, "GAMES#": "games", "MODEL": lambda row: row["model"][:HASH_CHARS],
                      "GATE SCORE#": lambda row: None if row["score"] is None else f"{row['score']:g}",
                      "GATE ELO#": plans.interval_cell("elo"),
                      "!PROMOTED": lambda row: PROMOTED.get(row["outcome"], row["outcome"]),
                      "+SHA-256": "model"}),),
    details=_details, problems=_problems, shown=_shown, summary_of=_summary,
)  # fmt: skip
loop = plans.group_of(KIND)
ID_ARGUMENT = plans.id_argument(KIND)

commands = Commands(Loops, loop)
commands.write("pause", Loops.pause, "Let the running items finish, and start no more.", "{id} is paused",
               example=f"loop pause {EXAMPLE_ID}", options=[ID_ARGUMENT])  # fmt: skip
commands.write("resume", Loops.resume, "Continue a paused or failed loop, with its newest code.", "{id} is running",
               example=f"loop resume {EXAMPLE_ID}", options=[ID_ARGUMENT])  # fmt: skip


@loop.command(
    "set",
    help=with_examples(
        "Change the settings of a loop.\n\nThe keys are those of start, except board_type, num_players, name, endless, "
        "from, model and seed. games_from=null lets the loop play its own games. New params are merged into the "
        "loop's. Items that exist keep their settings.",
        f"loop set {EXAMPLE_ID} window_games=1000000 'params={{\"visits\": 600}}'",
    ),
)
@ID_ARGUMENT
@click.argument("config", nargs=-1, required=True, metavar="KEY=VALUE…")
@cluster_command
async def change(target: Target, plan_id: str, config: tuple[str, ...]) -> None:
    settings = dict(parse_pairs(config))
    answer = await Loops(target.client).change(plan_id, settings)
    warn(answer["warnings"])
    render(answer, f"changed {', '.join(settings)} of {answer['id']}")
