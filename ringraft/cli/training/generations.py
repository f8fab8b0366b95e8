"""``ringraft model rollback``, and the list of generations that ``model list GAME`` prints."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

import click

from ringraft.cli.support import losses
from ringraft.cli.support.confirmation import announce
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.output import ago, count_bar, echo, render
from ringraft.cli.support.reasons import warn
from ringraft.cli.support.request import DRY_RUN, Columns, print_rows
from ringraft.cli.support.run_argument import run_argument
from ringraft.cli.training.agents import HASH_CHARS, rating_text
from ringraft.client.training import Models
from ringraft.run_key import RunKey

if TYPE_CHECKING:
    from ringraft.responses import training
    from ringraft.responses.generations import GenerationDetails
    from ringraft.responses.training import Generation, RolledBack

DETAILS_AT_ONCE = 500
CSV_FIELDS: Columns[GenerationDetails] = {
    "generation": lambda row: row["generation"],
    "elo": lambda row: row["elo"],
    "error": lambda row: row["error"],
    "is_provisional": lambda row: row["is_provisional"],
    "is_best": lambda row: row["is_best"],
    "is_abandoned": lambda row: row["is_abandoned"],
    "created_at": lambda row: row["created_at"],
    "model": lambda row: row["model"],
    "parent_config": lambda row: row["parent_config"],
    "parent_generation": lambda row: row["parent_generation"],
    "version": lambda row: row["version"],
    "node": lambda row: row["node"],
}


def parent_text(row: Generation, key: str) -> str | None:
    if row["parent_generation"] is None:
        return "a state from elsewhere" if row["through"] == "state" else row["parent"] and row["parent"][:HASH_CHARS]
    run = "" if row["parent_config"] == key else f"{row['parent_config']}@"
    return f"{run}{row['parent_generation']}"


def print_generations(run: training.Models, rows: Sequence[Generation], details: Sequence[GenerationDetails]) -> None:
    """``details`` are those of the same generations, or empty if they cannot be read."""
    by_number = {row["generation"]: row for row in details}

    def note(row: Generation) -> str:
        words = {"best": row["generation"] == run["generation"], "abandoned": row["is_abandoned"]}
        changes = by_number[row["generation"]]["changes"] if details else []
        notes = [word for word, holds in words.items() if holds]
        return ", ".join(notes + [f"changed {change['text']}" for change in changes])

    columns: Columns[Generation] = {
        "!GENERATION#": lambda row: row["generation"],
        "MODEL": lambda row: row["model"][:HASH_CHARS],
        "!FROM": lambda row: parent_text(row, run["config"]),
        "ELO#": lambda row: rating_text(by_number.get(row["generation"])),
        "VERSION#": lambda row: row["version"],
        "?NODE": lambda row: row["node"],
        "WINDOW#": lambda row: row["window"] and row["window"]["games"],
        "LAG#": lambda row: row["lag"] and row["lag"]["mean"],
        "MAX LAG#": lambda row: row["lag"] and row["lag"]["max"],
        "!STATE": lambda row: "kept" if row["has_state"] else None if row["can_roll_back"] else "gone",
        "?CREATED": lambda row: ago(row["created_at"]),
        "!NOTE~": note,
        "+SHA-256": lambda row: row["model"],
    }
    print_rows(rows, columns, f"{run['config']} has no generations yet")


async def all_details(models: Models, run: training.Models, first: int | None) -> list[GenerationDetails]:
    rows = []
    with count_bar("generations") as progress:
        while first is not None:
            progress(first, run["newest_generation"])
            page = await models.details(run["config"], first=first, limit=DETAILS_AT_ONCE)
            rows += page["items"]
            first = page["next"]
    return rows


def generations_table(rows: Iterable[GenerationDetails]) -> tuple[list[str], list[list[object]]]:
    """Return the details of generations, with a column for each loss, statistic and setting."""
    flat_rows = []
    for row in rows:
        stats = row["stats"]
        flat = {name: cell(row) for name, cell in CSV_FIELDS.items()}
        flat["match_games"] = row["games"]
        flat["window_games"] = row["window"] and row["window"]["games"]
        flat["stats_games"] = stats and stats["games"]
        flat["changes"] = ", ".join(change["text"] for change in row["changes"])
        groups: dict[str, Mapping[str, object]] = {
            "lag": row["lag"] or {},
            "losses": row["losses"],
            "stats": stats["means"] if stats else {},
            "train_stats": row["train_stats"],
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


def rollback_lines(done: RolledBack) -> list[str]:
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
