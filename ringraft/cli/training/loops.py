"""``ringraft loop``: training loops. It has the commands of every plan, and those that steer a loop."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.help import with_examples
from ringraft.cli.support.items import parse_pairs
from ringraft.cli.support.output import echo_err, format_duration, plural, print_json
from ringraft.cli.support.reasons import readable
from ringraft.cli.support.request import Rows, post_command
from ringraft.cli.training import plans
from ringraft.cli.training.elo import HASH_CHARS
from ringraft.cli.training.plans import Report

EXAMPLE_ID = "loop-3f9c2a71b0d4"
ACTIVITIES = {"train": "self-play", "judge": "training", "promote": "evaluation"}
"""The activity for each value of ``step`` in a loop's status. ``step`` names the step that runs next."""
STAGES = {"selfplay": "self-play", "training": "training", "evaluation": "matches"}


def _newest(report: Report) -> int:
    """The generation of the newest judged model, as ids and the dashboard count. A loop may continue another."""
    before = 0 if report.get("endless") else report.get("first_generation", 1) - 1
    return int(before + report.get("generation", 0))


def _number(entry: Report) -> int:
    return int(entry.get("number", entry["generation"] + 1))


def _generations(report: Report) -> str:
    last = report.get("generations") and report.get("first_generation", 1) - 1 + report["generations"]
    return f"{_newest(report)}/{last}" if last else str(_newest(report))


def _advance(report: Report) -> tuple[int, int | None, str]:
    activity = ACTIVITIES.get(report.get("step", ""))
    text = f"generation {_newest(report) + 1}: {activity}" if activity else "final match"
    return report.get("generation", 0), report.get("generations"), text


def _shown(report: Report) -> Report:
    """A status as people read it."""
    shown = {key: value for key, value in report.items() if key not in ("changes", "first_generation", "generations")}
    own = ("requirements", "stage_requirements", *report.get("changes", ()))
    return shown | {
        "generation": _generations(report),
        "settings": {
            key: value for key, value in report.get("settings", {}).items() if key in own or key not in report
        },
    }


def _summary(report: Report) -> list[str]:
    """What happened in a loop that has ended, what it cost, and what to do next."""
    history, best, lines = report.get("history", ()), report.get("best"), []
    count = _newest(report) - report.get("first_generation", 1) + 1
    if count > 0:
        promoted = sum(bool(entry["promoted"]) for entry in history)
        among = "" if len(history) >= count else f" of the last {len(history)}"
        lines.append(f"The loop trained {plural(count, 'model')}, and {promoted}{among} passed the gate.")
    if final := report.get("final"):
        elo = final["elo"]
        gain = f"{elo['value']:+.0f} Elo (95%: {elo['low']:+.0f} to {elo['high']:+.0f})"
        gain = f"at least {elo['low']:+.0f} Elo (95%)" if final["wins"] == final["games"] else gain
        lines.append(f"The best won {final['wins']} of {final['games']} games against the first: {gain}.")
    if report.get("ended_at"):
        took = datetime.fromisoformat(report["ended_at"]) - datetime.fromisoformat(report["created_at"])
        costs = ", ".join(f"{STAGES[stage]} {format_duration(busy_s)}" for stage, busy_s in report["busy_s"].items())
        lines.append(
            f"It took {format_duration(took.total_seconds())} and played {report['games']:,} games of self-play."
        )
        lines.append(f"Time in workers' slots: {costs}.")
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
    "loop", "training loop", "Run self-play, training and evaluation in a loop.",
    "Each generation plays games, trains a model on them, and promotes the model if it beats the best one so far. The "
    "main keys are board_type, generations (default 3) and three numbers of games: num_games of self-play per "
    "generation (200), judge_games against the best model (40), and final_games of the last model against the first "
    "(200). endless=true keeps every slot busy until you cancel the loop. name=NAME makes it an experiment with its "
    "own games and models. gate=false promotes every model that can play. docs/training.md lists all keys.",
    "board_type=hex5 generations=4 --wait",
    _advance,
    {"NAME": "name", "GENERATIONS#": _generations, "BEST MODEL": plans.agent_cell("best")},
    (Rows("history", {"GENERATION#": _number, "GAMES#": "games", "MODEL": lambda row: row["model"][:HASH_CHARS],
                      "GATE SCORE#": "score", "GATE ELO#": plans.interval_cell("elo"),
                      "PROMOTED": lambda row: bool(row["promoted"]), "+SHA-256": "model"}),),
    shown=_shown, summary_of=_summary, cancels_itself=True,
)  # fmt: skip
loop = plans.group_of(KIND)
ID_ARGUMENT = plans.id_argument(KIND)

loop.add_command(post_command(
    "pause", "/loop/pause", "Let the running items finish, and start no more.", "{id} is paused",
    example=f"loop pause {EXAMPLE_ID}", options=(ID_ARGUMENT,),
))  # fmt: skip
loop.add_command(post_command(
    "resume", "/loop/resume", "Continue a paused or failed loop, with its newest code.",
    "{id} is running", example=f"loop resume {EXAMPLE_ID}", options=(ID_ARGUMENT,),
))  # fmt: skip


@loop.command(
    "set",
    help=with_examples(
        "Change the settings of a loop.\n\nThe keys are those of start, except board_type, num_players, name, endless, "
        "model and seed. New params are merged into the loop's. Items that exist keep their settings.",
        f"loop set {EXAMPLE_ID} window_games=1000000 'params={{\"visits\": 600}}'",
    ),
)
@ID_ARGUMENT
@click.argument("config", nargs=-1, required=True, metavar="KEY=VALUE…")
@cluster_command
async def change(target: Target, id: str, config: tuple[str, ...]) -> int:
    body: dict[str, Any] = dict(parse_pairs(config))
    async with target.client() as client:
        answer = await client.post("/loop/set", body | {"id": id}, key=client.new_key())
    for warning in answer["warnings"]:
        echo_err(f"warning: {readable(warning)}")
    print_json(answer) if target.as_json else echo_err(f"changed {', '.join(body)} of {answer['id']}")
    return ExitCode.OK
