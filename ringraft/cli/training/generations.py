"""``ringraft model rollback``, and the list of generations that ``model list GAME`` prints."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import click

from ringraft.cli.support import losses
from ringraft.cli.support.confirmation import announce
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.output import ago, count_bar, echo, render
from ringraft.cli.support.reasons import warn
from ringraft.cli.support.request import DRY_RUN, Answer, Cell, Rows
from ringraft.cli.support.run_argument import run_argument
from ringraft.cli.training.agents import HASH_CHARS, rating_text
from ringraft.client.training import Models
from ringraft.run_key import RunKey

DETAILS_AT_ONCE = 500
CSV_FIELDS = (
    "generation",
    "elo",
    "error",
    "is_provisional",
    "is_best",
    "is_abandoned",
    "created_at",
    "model",
    "parent_config",
    "parent_generation",
    "version",
    "node",
)


def parent_text(row: Mapping[str, Any], key: str) -> str | None:
    if row["parent_generation"] is None:
        return "a state from elsewhere" if row["through"] == "state" else row["parent"] and row["parent"][:HASH_CHARS]
    return f"{'' if row['parent_config'] == key else row['parent_config'] + '@'}{row['parent_generation']}"


def print_generations(found: Answer) -> None:
    def note(row: Mapping[str, Any]) -> str:
        words = {"best": row["generation"] == found["generation"], "abandoned": row["is_abandoned"]}
        changes = [f"changed {change['text']}" for change in row.get("changes", ())]
        return ", ".join([word for word, holds in words.items() if holds] + changes)

    columns: dict[str, Cell] = {
        "!GENERATION#": "generation",
        "MODEL": lambda row: row["model"][:HASH_CHARS],
        "!FROM": lambda row: parent_text(row, found["config"]),
        "ELO#": rating_text,
        "VERSION#": "version",
        "?NODE": "node",
        "WINDOW#": lambda row: row["window"] and row["window"]["games"],
        "LAG#": lambda row: (row.get("lag") or {}).get("mean"),
        "MAX LAG#": lambda row: (row.get("lag") or {}).get("max"),
        "!STATE": lambda row: "kept" if row["has_state"] else None if row["can_roll_back"] else "gone",
        "?CREATED": lambda row: ago(row["created_at"]),
        "!NOTE~": note,
        "+SHA-256": "model",
    }
    Rows("items", columns, f"{found['config']} has no generations yet")(found)


async def all_details(models: Models, run: Answer, first: int | None) -> list[Answer]:
    rows = []
    with count_bar("generations") as progress:
        while first is not None:
            progress(first, run.get("newest_generation", first))
            page = await models.details(run["config"], first=first, limit=DETAILS_AT_ONCE)
            rows += page["items"]
            first = page["next"]
    return rows


def generations_table(rows: Iterable[Mapping[str, Any]]) -> tuple[list[str], list[list[Any]]]:
    """Return the details of generations, with a column for each loss, statistic and setting."""
    flat_rows = []
    for row in rows:
        stats = row["stats"] or {"games": None, "means": {}}
        flat = {name: row[name] for name in CSV_FIELDS}
        flat["match_games"] = row["games"]
        flat["window_games"] = row["window"] and row["window"]["games"]
        flat["stats_games"] = stats["games"]
        flat["changes"] = ", ".join(change["text"] for change in row["changes"])
        groups = {
            "lag": row.get("lag") or {},
            "losses": row["losses"],
            "stats": stats["means"],
            "train_stats": row.get("train_stats", {}),
            "settings": row["settings"],
        }
        for prefix, values in groups.items():
            flat |= {f"{prefix}.{name}": value for name, value in values.items()}
        flat_rows.append(flat)
    others = {name for flat in flat_rows for name in flat}.difference(CSV_FIELDS)
    headings = [*CSV_FIELDS, *sorted(others, key=lambda name: ("." in name, name))]
    return headings, [list(map(flat.get, headings)) for flat in flat_rows]


@click.command()
@run_argument(takes_generation=True, metavar="GAME[:NAME]@N")
@click.option(
    "--best", type=click.IntRange(1, 1 << 40), metavar="M", help="Make this generation the best model. Default: N."
)
@click.option("--keep-games", is_flag=True, help="Do not exclude the games that later models played.")
@DRY_RUN
@cluster_command
async def rollback(target: Target, run: RunKey, best: int | None, keep_games: bool, dry_run: bool) -> None:
    """Take a run back to an earlier generation.

    That generation becomes the best model, the trainer's state becomes what its training left, and the games of later
    models are excluded. Trainings and gates in flight are cancelled, and loops and campaigns go on from there. Nothing
    is deleted, and the last line of the output undoes it. "model list GAME[:NAME]" shows which states are kept.
    "loop recover" also restores the settings and the code.

    \b
    Examples:
      ringraft model rollback hex8@40 --dry-run
      ringraft model rollback hex8:baseline@40
    """
    if not run.generation:
        fix = f"`ringraft model list {run.run}` shows them"
        raise click.UsageError(f"{run} names no generation to go back to; write {run.run}@N with N from 1. {fix}")
    await announce(lambda: losses.of_rollback(target.client, run.run))
    done = await Models(target.client).rollback(
        run.run, run.generation, best=best, keep_games=keep_games, dry_run=dry_run
    )
    warn(done["warnings"])
    render(done, lambda _: echo(*rollback_lines(done)))


def rollback_lines(done: Mapping[str, Any]) -> list[str]:
    key, number, is_dry = done["config"], done["generation"], done["dry_run"]
    if done["status"] == "unchanged":
        return [f"{key} is already at generation {number}; nothing changed"]
    lines = [f"{key} {'would go' if is_dry else 'went'} back to generation {number}"]
    lines += [f"  {subject:<17}{text}" for subject, text in done.get("effects", {}).items()]
    if is_dry:
        lines.append("Nothing was changed (--dry-run).")
    elif done.get("undo"):
        lines.append(f"To undo it: {done['undo']}")
    return lines
