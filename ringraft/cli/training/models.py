"""``ringraft model`` and ``ringraft priorities``: the best model and the self-play weight of each game variant."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import click

from ringraft.cli.files.check import LEADER_S
from ringraft.cli.files.transfer import local_files, note_upload
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.help import with_examples
from ringraft.cli.support.output import OutputFormat, ago, echo_err, output_format, printed, render, wants_document
from ringraft.cli.support.reasons import warn
from ringraft.cli.support.request import Rows
from ringraft.cli.support.run_argument import ABOUT_RUNS, best_model, config_of, given_twice, model_of, run_argument
from ringraft.cli.support.spreadsheet import print_csv
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable
from ringraft.cli.training import model_info, model_show
from ringraft.cli.training.generations import all_details, generations_table, print_generations, rollback
from ringraft.cli.work.model_names import PREFIX, full_hash, unknown
from ringraft.client import ClientError
from ringraft.client.files import Files
from ringraft.client.policy import Policy
from ringraft.client.subject import or_none
from ringraft.client.training import Models
from ringraft.data.store import SHA256
from ringraft.games.outcomes import cancelled_text, ranges_text
from ringraft.run_key import FORM, RunKey

if TYPE_CHECKING:
    from ringraft.client import Client
    from ringraft.responses import training
    from ringraft.responses.scheduling import Priorities

NONE = "none"
DETAILS_S = 10.0
"""The list of generations waits this long for the ratings. A rollback needs the list, and not them."""
ABOUT = f"Show, download and roll back the models of a run.\n\n{ABOUT_RUNS} Self-play uses the run's best model."

model = click.Group("model", help=with_examples(ABOUT, "model list", "model show hex8:baseline@40"))


def _best_table(copies: Mapping[str, int | str]) -> Rows[training.Models]:
    return Rows(
        {
            "RUN": lambda row: row["config"],
            "!MODEL": lambda row: row["model"] or NONE,
            "?GENERATION#": lambda row: row["generation"],
            "?ABANDONED": lambda row: ranges_text(row["abandoned"]) or None,
            "PROMOTED": lambda row: ago(row["promoted_at"]),
            "?BY": lambda row: row["promoted_by"],
            "PROMOTIONS#": lambda row: row["promotions"],
            "NODES#": lambda row: copies.get(row["config"]),
            "LAST GAMES": lambda row: ago(row["games_at"]),
        }
    )


@model.command("list")
@run_argument(takes_generation=True, required=False)
@click.option("--first", type=click.IntRange(1, 1 << 40), metavar="N", help="Begin with this generation.")
@cluster_command
@watchable
async def list_models(target: Target, run: RunKey | None, first: int | None) -> None:
    """List all runs, or the generations of one.

    For a run, it shows the newest 100 generations: each one's parent, Elo, version of the code and games in its window,
    whether its trainer's state is kept for a rollback, and what changed for it. -o csv gives all generations, with
    their losses, statistics and settings.

    \b
    Examples:
      ringraft model list
      ringraft model list hex8:baseline -o csv
    """
    if run is not None:
        if first is not None and run.generation is not None:
            raise given_twice("first generation", run, f"--first {first}")
        await _list_generations(target.client, await config_of(target.client, run), first or run.generation or None)
        return
    if first is not None:
        raise click.UsageError(f"--first {first} needs a run, as in: ringraft model list hex8 --first {first}")
    rows = await Models(target.client).all()
    copies = {} if wants_document() else await _count_copies(target.client, rows)
    render({"items": rows}, lambda _: _best_table(copies)(rows))


async def _list_generations(client: Client, config: str, first: int | None) -> None:
    models = Models(client)
    run = await models.get(config)
    if output_format() is OutputFormat.CSV:
        print_csv(*generations_table(await all_details(models, run, first or 1)))
        return
    try:
        detailed = await Models(client, deadline_s=DETAILS_S).details(run["config"], first=first)
    except ClientError:
        detailed = None
    page = detailed or await models.generations(run["config"], first=first)
    if detailed is None:
        echo_err("ratings and changes cannot be read now, and are left out")
    rows, details = page["items"], detailed["items"] if detailed else []
    older = [number for number in run["kept_states"] if rows and number < rows[0]["generation"]]
    hint = f"states are also kept for generations {', '.join(map(str, older))}" if older else ""
    if not rows and run["experiments"]:
        echo_err(f"{run['config']} has no generations to list; try {', '.join(run['experiments'][:5])}")
    document = {
        "config": run["config"],
        "generation": run["generation"],
        "abandoned": run["abandoned"],
        "kept_states": run["kept_states"],
        **page,
    }
    render(document, lambda _: print_generations(run, rows, details), hint)


async def _count_copies(client: Client, rows: Sequence[training.Models]) -> dict[str, int | str]:
    """Count each run's copies. Gossip lags, so only a leader with a settled catalog can say that there are none."""
    unsure = {row["config"]: row["model"] for row in rows if row["model"] and not row["nodes"]}
    copies: dict[str, int | str] = {row["config"]: len(row["nodes"]) for row in rows if row["nodes"]}
    copies |= dict.fromkeys(unsure, "unknown")
    with suppress(ClientError):
        if unsure and (await Files(client, deadline_s=LEADER_S).status())["is_settled"]:
            for run, sha256 in unsure.items():
                where = await or_none(Files(client).where(sha256))
                copies[run] = len(where["nodes"]) if where else 0
    return copies


model.add_command(model_show.show)
model.add_command(model_show.games)


@model.command()
@run_argument(takes_generation=True, metavar=f"{FORM}|SHA256")
@click.option("--to", type=click.Path(file_okay=False, path_type=Path), default=".", help="The directory to put it in.")
@click.option(
    "--info/--no-info",
    "wants_info",
    default=None,
    help="Write NAME.info.json beside it. Default: only if you type the command at a prompt.",
)
@cluster_command
async def download(target: Target, run: RunKey, to: Path, wants_info: bool | None) -> int:
    """Download a model's file or directory, and print its path.

    A run without @N stands for its best model. A hash may be shortened to 8 characters. The info has its run,
    generation, parameters, rating and version of the code.

    \b
    Examples:
      ringraft model download hex8 --to best --info
      ringraft model download hex8@40
    """
    from ringraft.cli.training.model_files import get_model

    sha256, config, generation = await _named(target.client, run)
    with local_files():
        path = await get_model(target.client, sha256, to)
    info_path, written, note, exit_code = model_info.path_beside(path), None, "", ExitCode.OK
    writes_info = model_info.is_typed_at_prompt() if wants_info is None else wants_info
    try:
        with local_files():
            if model_info.is_ours(info_path):
                await asyncio.to_thread(info_path.unlink)  # It describes the model that had this name before.
            if writes_info:
                info = await model_info.read_info(target.client, sha256, config, generation)
                model_info.write_info(info_path, info)
                written, note = str(info_path), model_info.describe(info, info_path)
    except (ClientError, CommandFailed) as error:
        warn([f"the model is downloaded, but its info was not written: {error}"])
        exit_code = ExitCode.ERROR if wants_info else ExitCode.OK
    render({"model": sha256, "path": str(path), "info": written}, printed(path), note)
    return exit_code


async def _named(client: Client, run: RunKey) -> tuple[str, str | None, int | None]:
    """Return the model that the argument stands for, and its run and generation unless that is a hash.

    Raises CommandFailed, ClientError.
    """
    name = str(run)
    if SHA256.match(name.lower()):
        return name.lower(), None, None
    if PREFIX.fullmatch(name.lower()) and not await or_none(Models(client).get(name)):
        return await _expanded(client, name), None, None
    if run.generation is not None:
        named = await Models(client).named(name)
        return named["model"], named["config"], run.generation
    models = await Models(client).get(run.run)
    return best_model(models), models["config"], models["generation"]


async def _expanded(client: Client, prefix: str) -> str:
    if (sha256 := await full_hash(client, prefix)) is None:
        raise CommandFailed(ExitCode.NOT_FOUND, unknown(prefix))
    return sha256


@model.command()
@run_argument(takes_generation=True)
@click.argument("sha256", required=False, metavar="[MODEL]")
@cluster_command
async def promote(target: Target, run: RunKey, sha256: str | None) -> None:
    """Make a model the run's best one, without a gate.

    The model is the run's generation N, or else MODEL: a file or directory to upload, another run's generation, a
    SHA-256 of at least 8 characters, or "none" for no best model.

    Trainings and gates in flight that would replace it are cancelled, and loops and campaigns go on from it. The games
    and a trainer's {state} stay as they are, so such a trainer's next model undoes this; "model rollback" goes back for
    good.

    \b
    Examples:
      ringraft model promote hex8@40
      ringraft model promote hex8:baseline model.pt
    """
    if sha256 is None:
        if run.generation is None:
            raise click.UsageError(f"{run} names no model; write {run}@N, or give a MODEL after it")
        sha256 = await model_of(target.client, run)
    elif run.generation is not None:
        raise given_twice("model", run, sha256)
    config = await config_of(target.client, run)
    is_path = sha256 != NONE and not SHA256.match(sha256.lower()) and await asyncio.to_thread(os.path.exists, sha256)
    if not is_path and PREFIX.fullmatch(sha256.lower()):
        sha256 = await _expanded(target.client, sha256)
    elif not is_path and "@" in sha256:
        sha256 = (await Models(target.client).named(sha256, config=config))["model"]
    if is_path:
        from ringraft.cli.training.model_files import put_model

        with local_files():
            sha256 = await put_model(target.client, Path(sha256))
        await note_upload(target.client, sha256)
    elif SHA256.match(sha256) and not await Files(target.client).exists(sha256):
        message = f"no node has the file {sha256}; nothing was promoted. Give the model's path to upload it"
        raise CommandFailed(ExitCode.NOT_FOUND, message)
    done = await Models(target.client).promote(config, None if sha256 == NONE else sha256)
    warn(done.get("warnings", ()))
    stopped = f"; cancelled {cancelled_text(done['cancelled'])}" if done.get("cancelled") else ""
    render(done, f"{done['config']}: the best model is now {sha256}{stopped}")


model.add_command(rollback)


@click.command()
@click.argument("values", nargs=-1, metavar="[VARIANT=0..1|none]…")
@cluster_command
async def priorities(target: Target, values: tuple[str, ...]) -> None:
    """Show how self-play is divided between game variants.

    A variant's weight is computed from four factors: its curriculum value, how fast its rating rises, the age of its
    newest games, and the available GPUs. An argument first sets a variant's curriculum value: your own priority for
    that variant, from 0 to 1.

    \b
    Examples:
      ringraft priorities
      ringraft priorities hex8_2p=0.9
    """
    found = await Policy(target.client).priorities(dict(map(_curriculum_value, values)))
    warn(found.get("warnings", ()))
    render(found, _print_priorities)
    if values:
        echo_err("the curriculum is set; the weights follow at the leader's next update, by default within a minute")


def _print_priorities(answer: Priorities) -> None:
    names = list(answer["most"])
    rows = [
        (row["config"], f"{row['weight']}{' (manual)' if row['is_overridden'] else ''}",
         *(f"{row['points'].get(name, 0)} of {answer['most'][name]}" for name in names), row["total"])
        for row in answer["items"]
    ]  # fmt: skip
    print_table(("VARIANT", "!WEIGHT#", *(f"{name.upper()}#" for name in names), "!POINTS#"), rows)
    if not rows:
        echo_err(
            "no game variant has factors yet; those with queued work or a campaign get them at the leader's next "
            f"update, by default within a minute; the default weight is {answer['default']}"
        )
    if len({row["is_overridden"] for row in answer["items"]}) > 1:
        echo_err(
            f"beside a manual weight, the computed ones are scaled to a mean of {answer['default']}; "
            "ringraft work weights shows the weights in force"
        )


def _curriculum_value(text: str) -> tuple[str, float | None]:
    name, equals, value = text.partition("=")
    try:
        return name, None if equals and value == "none" else float(value)
    except ValueError:
        raise CommandFailed(ExitCode.USAGE, f"{text}: expected VARIANT=0..1, such as hex8_2p=0.9") from None
