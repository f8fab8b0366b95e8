"""``ringraft delete`` and ``ringraft game delete``: remove runs, a whole game, or the files of items."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING

import click

from ringraft.cli.support import completion, losses
from ringraft.cli.support.confirmation import Loss, announce, confirm, read_loss
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import echo, plural, render
from ringraft.cli.support.reasons import warn
from ringraft.cli.support.request import DRY_RUN, YES
from ringraft.cli.support.run_argument import parse_run
from ringraft.cli.support.sizes import size
from ringraft.cli.training.loop_selection import Selection
from ringraft.cli.training.several_loops import LOOPS_READ
from ringraft.client.files import Files
from ringraft.client.plans import Loops
from ringraft.client.training import Datasets, Games, Models
from ringraft.run_key import RUN_FORM, RunKey

if TYPE_CHECKING:
    from ringraft.client import Client
    from ringraft.responses.deletion import RunsDeleted

DISK_SHOWN_FACTOR = 1.1
"""Small files take much more of a disk than their sizes say. From this factor on, that is shown too."""


@click.command()
@click.argument("runs", nargs=-1, metavar=f"[{RUN_FORM}]…", shell_complete=completion.configs)
@click.option("--all-variants", is_flag=True, help="Also those of these names on the other boards and player counts.")
@click.option("--all-seeds", is_flag=True, help="Instead, the runs that loop start --seeds has made from these names.")
@click.option("--group", "groups", multiple=True, metavar="NAME", help="Instead of runs, the files of this group.")
@click.option("--item", "items", multiple=True, metavar="ID", help="Instead of runs, the files of this item.")
@click.option("--submitter", "submitters", multiple=True, metavar="NAME", help="With --group: whose files go.")
@click.option("--unused", is_flag=True, help="Instead of runs, the files that belong to no run, job or upload.")
@DRY_RUN
@YES
@cluster_command
async def delete(
    target: Target,
    runs: tuple[str, ...],
    all_variants: bool,
    all_seeds: bool,
    groups: tuple[str, ...],
    items: tuple[str, ...],
    submitters: tuple[str, ...],
    unused: bool,
    dry_run: bool,
    yes: bool,
) -> None:
    """Delete runs, or the files of a group or an item.

    It says what goes and what stays, and asks. It frees only the files that they made and nothing else refers to. GAME
    alone is the run without a name; "game delete" deletes a whole game. Requires the admin role.

    If several submitters have used a group's name, only your own files go, or those of each --submitter.

    \b
    Examples:
      ringraft delete hex8:wide hex8:narrow --dry-run
      ringraft delete --group sweep1
    """
    if sum(map(bool, (runs, groups, items, unused))) != 1 or (not runs and (all_variants or all_seeds)):
        raise click.UsageError("name runs, or instead give either --group or --item, or --unused")
    if submitters and not groups:
        raise click.UsageError(f"--submitter {submitters[0]} chooses among a group's items; give --group too")
    if unused:
        await _confirm_and_delete(target.client, Files(target.client).delete_unused, dry_run=dry_run, yes=yes)
        return
    if not runs:
        send = partial(Files(target.client).delete_outputs, groups=groups, items=items, submitters=submitters)
        await _confirm_and_delete(target.client, send, dry_run=dry_run, yes=yes)
        return
    arguments = [parse_run(text, takes_generation=False) for text in runs]
    names = [argument.run for argument in arguments]
    if all_seeds:
        names = await _selected_runs(target.client, Selection(all_variants, all_seeds), arguments)
        all_variants = False
    send = partial(Models(target.client).delete, names, all_variants=all_variants)
    await _confirm_and_delete(target.client, send, dry_run=dry_run, yes=yes)


async def _selected_runs(client: Client, selection: Selection, arguments: Sequence[RunKey]) -> list[str]:
    """Return the selected runs, which may have outlived their loops or games. Raises CommandFailed, UsageError."""
    keys = {loop.get("config") for loop in await Loops(client).all(LOOPS_READ, consistency="linearizable")}
    keys.update(row["dataset"] for row in await Datasets(client).all())
    keys.update(row["config"] for row in await Models(client).all())
    runs = [RunKey.parse(key) for key in keys if key]
    names: set[str] = set()
    for argument in arguments:
        selected = [run for run in runs if selection.covers(argument, run)]
        if not selected:
            missing = f"{selection.words(argument)} selects no run, so nothing was deleted"
            raise CommandFailed(ExitCode.NOT_FOUND, f"{missing}; see ringraft data usage")
        selection.check_variants(argument, selected)
        names.update(run.run for run in selected)
    return sorted(names)


@click.command("delete")
@click.argument("name", metavar="GAME")
@DRY_RUN
@YES
@cluster_command
async def delete_game(target: Target, name: str, dry_run: bool, yes: bool) -> None:
    """Delete a game with all its runs, ratings and code.

    That covers every board and number of players. A built-in game itself stays. Requires the admin role.

    \b
    Examples:
      ringraft game delete nim --dry-run
    """
    await _confirm_and_delete(target.client, partial(Games(target.client).delete, name), dry_run=dry_run, yes=yes)


async def _confirm_and_delete(
    client: Client, send: Callable[..., Awaitable[RunsDeleted]], *, dry_run: bool, yes: bool
) -> None:
    """``send`` makes the request, and takes ``dry_run``."""

    async def describe() -> Loss:
        return await _loss_of(client, await send(dry_run=True))

    if dry_run or yes:
        await announce(lambda: read_loss(client))
    if dry_run or not yes:
        plan = await send(dry_run=True)
        warn(plan["warnings"])
        if dry_run or plan["status"] == "deleted":
            render(plan, lambda _: echo(*_lines(plan)), "nothing was changed")
            return
        what = f"the game {plan['game']}" if plan["game"] else ", ".join(row["run"] for row in plan["runs"])
        what = what or f"the files of {', '.join(plan['outputs'])}"
        await confirm(f"Delete {what} for good?", describe, loss=await _loss_of(client, plan))
    done = await send()
    warn(done["warnings"] if yes else ())
    unfinished = "the leader goes on removing the records; ringraft data usage shows what is left"
    render(done, lambda _: echo(*_lines(done)), unfinished if done["status"] == "deleting" else "")


async def _loss_of(client: Client, plan: RunsDeleted) -> Loss:
    code = (await losses.of_game(client, plan["game"])).lines if plan["game"] else ()
    runs = [
        f"{row['run']} {row['generations']} {row['games']} {row['loops']} {row['submitters']}" for row in plan["runs"]
    ]
    submissions = map(str, plan["submissions"])
    return await read_loss(client, *code, *_lines(plan), parts=[*code, *runs, *submissions])


def _local_time(time: str) -> str:
    return datetime.fromisoformat(time).astimezone().strftime("%Y-%m-%d %H:%M %Z")


def _lines(answer: RunsDeleted) -> Iterator[str]:
    is_plan = answer["status"] == "planned"
    verb = "would delete" if is_plan else "deleted"
    for name in answer["already_deleted"]:
        # Only the name of a group or an item has a space.
        yield f"the files of {name} are already deleted" if " " in name else f"{name} is already deleted"
    outputs = answer["outputs"]
    if answer["already_deleted"] and not (answer["runs"] or outputs):
        return
    for output in outputs:
        yield f"{verb} the files of {output}"
        for part in answer["submissions"]:
            if part["output"] == output:
                times = dict.fromkeys(map(_local_time, (part["first_created_at"], part["last_created_at"])))
                yield f"  {plural(part['items'], 'item')} by {part['submitter']}, added {' to '.join(times)}"
    if answer["game"]:
        yield f"{verb} the game {answer['game']} with its ratings"
    for row in answer["runs"]:
        parts = [plural(row["generations"], "generation"), plural(row["games"], "game"), plural(row["loops"], "loop")]
        if row["cancelled"]:
            parts.append(plural(row["cancelled"], "unfinished item"))
        if row["submitters"]:
            parts.append(f"by {' and '.join(row['submitters'])}")
        yield f"{verb} {row['run']}: {', '.join(parts)}"
    for kept in answer["kept"]:
        yield f"{size(kept['bytes'])} {'would stay' if is_plan else 'stay'} for {kept['owner']}: {kept['why']}"
    freed = answer["freed"]
    if answer["freed_at"] is None:
        yield "that frees no files"
        return
    sizes = {
        "games": freed["games_bytes"],
        "models": freed["models_bytes"],
        "states": freed["states_bytes"],
        "records": freed["records_bytes"],
    }
    by_part = "" if outputs else ", ".join(f"{label} {size(amount)}" for label, amount in sizes.items() if amount)
    if freed.get("disk_bytes", 0) > DISK_SHOWN_FACTOR * freed["bytes"]:
        by_part = "; ".join(filter(None, (by_part, f"{size(freed['disk_bytes'])} on disk")))
    at = _local_time(answer["freed_at"])
    amount = f"{size(freed['bytes'])} in {plural(freed['files'], 'file')}" + (f" ({by_part})" if by_part else "")
    yield f"{amount} {'would' if is_plan else 'will'} be freed on each node that has a copy, by {at}"
