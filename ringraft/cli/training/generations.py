"""``ringraft model rollback``, and the list of generations that ``model list GAME`` prints."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import click

from ringraft.cli.support import losses
from ringraft.cli.support.confirmation import announce
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.output import ago, echo, plural, render
from ringraft.cli.support.reasons import warn
from ringraft.cli.support.request import DRY_RUN, Answer, Cell, Rows
from ringraft.cli.support.run_argument import run_argument
from ringraft.cli.support.spreadsheet import print_csv
from ringraft.cli.training.agents import HASH_CHARS, rating_text
from ringraft.client.training import Models
from ringraft.run_key import RunKey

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
ITEM_WORDS = {"training": "training", "plan": "gate", "selfplay": "self-play item", "evaluation": "match item"}


def ranges_text(ranges: Iterable[Mapping[str, int]]) -> str:
    return ", ".join("-".join(map(str, dict.fromkeys((one["first"], one["last"])))) for one in ranges)


def generations_text(ranges: Sequence[Mapping[str, int]]) -> str:
    is_one = len(ranges) == 1 and ranges[0]["first"] == ranges[0]["last"]
    return f"{'generation' if is_one else 'generations'} {ranges_text(ranges)}"


def cancelled_text(counts: Mapping[str, int]) -> str:
    return ", ".join(plural(count, ITEM_WORDS.get(kind, f"{kind} item")) for kind, count in sorted(counts.items()))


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


def print_generations_csv(rows: Iterable[Mapping[str, Any]]) -> None:
    """Print the details of generations, with a column for each loss, statistic and setting."""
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
    print_csv(headings, (map(flat.get, headings) for flat in flat_rows))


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
    best, left, left_best = done["best"], done["previous_generation"], done["previous_best"]
    if done["status"] == "unchanged":
        return [f"{key} is already at generation {number}; nothing changed"]
    was = f" (was generation {left_best})" if left_best not in (None, best) else ""
    state = f"as generation {number} left it" if done["has_state"] else "empty" if done["changes_state"] else ""
    in_all = " (with earlier rollbacks)" if any(one["last"] < number for one in done["abandoned"]) else ""
    fields = {
        "best model": f"generation {best}, {done['best_model'][:HASH_CHARS]}{was}",
        "trainer's state": state,
        "abandoned": done["abandoned"] and f"{generations_text(done['abandoned'])}{in_all}",
        "excluded games": _excluded_text(done),
        "cancelled": cancelled_text(done["cancelled"]) or "nothing",
        "next model": f"generation {done['next_generation']}",
    }
    lines = [f"{key} {'would go' if is_dry else 'went'} back to generation {number}"]
    lines += [f"  {label:<17}{value}" for label, value in fields.items() if value]
    if is_dry:
        lines.append("Nothing was changed (--dry-run).")
    elif (left != number or was) and done.get("can_undo", True):
        option = "" if left_best is None or left_best >= left else f" --best {left_best}"
        lines.append(f"To undo it: ringraft model rollback {key}@{left}{option}")
    return lines


def _excluded_text(done: Mapping[str, Any]) -> str:
    if done.get("excludes_changed_games") and done["excluded_games"] != 0:
        count = "all" if done["excluded_games"] is None else f"{done['excluded_games']:,}"
        return f"{count} that were played by abandoned models, or with the settings or code that were taken back"
    if not done["excluded"]:
        return "none"
    games, players = done["excluded_games"], generations_text(done["excluded"])
    if games is None:
        return f"any that {players} played"
    notes = [f"{earlier:,} were excluded already"] if (earlier := done.get("already_excluded_games")) else []
    notes += ["games without a generation stay, as the warning says"] if done.get("unplaced_items") else []
    if games:
        return "; ".join([f"{games:,}, which {players} played", *notes])
    return "; ".join(["none", *notes]) if notes else f"none, because {players} played no games"
