"""``ringraft model show | games``: a run or one of its generations, and the games that it played."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringraft.base.outcomes import ranges_text, trend_text, verdict_text
from ringraft.cli.files.transfer import local_files
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.output import (
    ago,
    plural,
    print_fields,
    print_ids,
    printed,
    render,
    transfer_bar,
    wants_document,
    wants_ids,
)
from ringraft.cli.support.reasons import warn
from ringraft.cli.support.request import Answer, Rows
from ringraft.cli.support.run_argument import config_of, run_argument
from ringraft.cli.support.watch import watchable
from ringraft.cli.training.agents import pairs_text, rating_text, short_agent
from ringraft.cli.training.generations import parent_text
from ringraft.client import ClientError
from ringraft.client.ratings import Ratings
from ringraft.client.training import Models
from ringraft.run_key import RunKey

if TYPE_CHECKING:
    from ringraft.client import Client

CHANGES_SHOWN = 5
NO_RECORDS = (
    "no game records are kept: it has played no games, its stages wrote no records, or they are beyond the limits; "
    'see "ringraft manual game-records"'
)


@click.command()
@run_argument(takes_generation=True)
@cluster_command
@watchable
async def show(target: Target, run: RunKey) -> None:
    """Show a run and its best model, or one generation.

    A generation has its rating, parent, settings, losses and the statistics of its games.

    \b
    Examples:
      ringraft model show hex8
      ringraft model show hex8:baseline@40
    """
    if run.generation is None:
        await _show_run(target.client, run.run)
        return
    models = Models(target.client)
    named = await models.named(str(run))
    page = await models.details(named["config"], first=run.generation, limit=1)
    render({"config": page["config"], **page["items"][0]}, _print_model if wants_ids() else _print_generation)


async def _show_run(client: Client, config: str) -> None:
    run = await Models(client).get(config)
    progress: Mapping[str, Any] = {}
    if not wants_document() and not wants_ids():
        with suppress(ClientError):
            progress = await Ratings(client).progress(run["config"])
    render(run, _print_model if wants_ids() else lambda _: _print_run(run, progress))


def _print_model(row: Answer) -> None:
    print_ids([row["model"]] if row["model"] else [])


def _print_run(run: Answer, progress: Answer) -> None:
    best = short_agent(run["model"] or "none yet")
    if run.get("generation"):
        best = f"generation {run['generation']}, {best}"
    rating = next((row for row in progress.get("models", ()) if row["model"] == run["model"]), None)
    changes = progress.get("changes", ())[-CHANGES_SHOWN:]
    rollbacks = run.get("rollbacks", ())[-CHANGES_SHOWN:]
    fields = {
        "stronger": progress.get("verdict") and verdict_text(progress["verdict"]),
        "gaining": progress.get("verdict") and trend_text(progress["verdict"]),
        "run": run["config"],
        "best model": best,
        "Elo": rating_text(rating),
        "promoted": run["model"] and ago(run["promoted_at"]),
        "stored on": ", ".join(run["nodes"]),
        "generations": run.get("newest_generation") or None,
        "last games": ago(run["games_at"]),
        "changes": "\n".join(f"from generation {change['generation']}: {change['text']}" for change in changes),
        "rollbacks": "\n".join(f"from {back['left']} to {back['to']}, {ago(back['at'])}" for back in rollbacks),
        "abandoned": ranges_text(run.get("abandoned", ())),
        "kept states": ", ".join(map(str, run.get("kept_states", ()))),
        "forked from": run.get("forked_from") and "{config}@{generation}".format_map(run["forked_from"]),
        "forks": ", ".join(f"{fork['config']} at {fork['generation']}" for fork in run.get("forks", ())),
        "games from": run.get("games_from"),
        "other runs": ", ".join(run.get("experiments", ())),
    }
    print_fields(fields.items())


def _print_generation(row: Answer) -> None:
    name = f"{row['config']}@{row['generation']}"
    notes = {"the best model": row["is_best"], "abandoned by a rollback": row["is_abandoned"]}
    rating = rating_text(row)
    stats = row["stats"]
    fields = {
        "Elo": f"{rating}, from {plural(row['games'], 'game')}" if rating else "not rated yet",
        "generation": ", ".join([name, *(note for note, holds in notes.items() if holds)]),
        "model": short_agent(row["model"]),
        "parent": parent_text(row, row["config"]),
        "trained": f"{ago(row['created_at'])}, as item {row['work_id']}" if row["work_id"] else "elsewhere",
        "worker": row["node"],
        "window": row["window"] and plural(row["window"]["games"], "game"),
        "lag": row.get("lag") and _lag_text(row["lag"]),
        "code": row["version"] and f"version {row['version']}",
        "settings": pairs_text(row["settings"]),
        "changed": "\n".join(change["text"] for change in row["changes"]),
        "losses": _measures_text(row["losses"]),
        "training": _measures_text(row.get("train_stats", {})),
        "statistics": stats and f"{_measures_text(stats['means'])}, in {plural(stats['games'], 'game')}",
        "state": "kept" if row["has_state"] else None,
        "games": f"ringraft model games {name}" if row["has_records"] else None,
    }
    print_fields(fields.items(), whole=True)


def _measures_text(values: Mapping[str, float | str]) -> str:
    """A number that is not finite comes as text."""
    return ", ".join(f"{name} {float(value):.4g}" for name, value in values.items())


def _lag_text(lag: Answer) -> str:
    parts = []
    if lag["mean"] is not None:
        parts.append(f"mean {lag['mean']:.3g}, at most {lag['max']}, {lag['fresh_share']:.0%} fresh")
    if lag["unknown_games"]:
        parts.append(f"unknown for {plural(lag['unknown_games'], 'game')}")
    return "; ".join(parts)


def _opponent(row: Answer) -> str | None:
    if row["opponent_generation"] is not None:
        return f"generation {row['opponent_generation']}"
    return None if row["opponent"] is None else short_agent(row["opponent"])


FILES = Rows(
    "",
    {
        "GENERATION#": "generation",
        "STAGE": "stage",
        "OPPONENT": _opponent,
        "?NODE": "node",
        "BYTES#": "bytes",
        "!FILE~": "name",
        "+WORK ID": "work_id",
        "+SHA-256": "sha256",
    },
    NO_RECORDS,
)


@click.command()
@run_argument(takes_generation=True)
@click.option(
    "--to",
    type=click.Path(file_okay=False, path_type=Path),
    metavar="DIR",
    help="Download them, each item's into DIR/GENERATION/WORK_ID.",
)
@cluster_command
async def games(target: Target, run: RunKey, to: Path | None) -> None:
    """List or download the game records of a run or a generation.

    Each generation keeps the files of its first self-play items and matches that are not training data, such as SGF
    files. Generation 0 has the games without a model.

    \b
    Examples:
      ringraft model games hex8
      ringraft model games hex8@40 --to games
    """
    from ringraft.client import artifacts

    items = await Models(target.client).records(await config_of(target.client, run), run.generation)
    if to is None:
        render({"items": items}, lambda _: FILES([{**item, **file} for item in items for file in item["artifacts"]]))
        return
    with local_files(), transfer_bar(str(run)) as progress:
        saved = await artifacts.download(target.client, artifacts.plan_records(items, to), to, progress)
    warn(artifacts.download_warnings((), saved))
    paths = [str(file.path) for file in saved]
    outcome = f"{plural(len(paths), 'file')} in {to}" if paths else NO_RECORDS
    render({"items": items, "paths": paths}, *map(printed, paths), outcome)
