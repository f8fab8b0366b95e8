"""``ringraft work``: the command group, and the commands that inspect and change items."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringraft.bundles.git_commit import describe_commit
from ringraft.cli.cluster.nodes import reset_queue
from ringraft.cli.files import transfer
from ringraft.cli.support import completion, items, losses
from ringraft.cli.support.confirmation import announce, confirm
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.help import SectionedGroup
from ringraft.cli.support.output import (
    OutputFormat,
    ago,
    as_text,
    count_bar,
    echo,
    echo_err,
    format_duration,
    is_terminal,
    note_limit,
    output_options,
    plural,
    print_fields,
    print_ids,
    render,
    wants_document,
    wants_ids,
)
from ringraft.cli.support.reasons import mismatch, readable
from ringraft.cli.support.request import Commands, Rows, listed
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable
from ringraft.cli.work import arrays, policy
from ringraft.cli.work.add import add
from ringraft.cli.work.compare import compare, render_outcomes
from ringraft.cli.work.exec_command import exec_command
from ringraft.cli.work.metrics import metrics
from ringraft.cli.work.output import logs
from ringraft.cli.work.program import READ_S, Program, program_fields, read_program
from ringraft.cli.work.reproduce import reproduce
from ringraft.cli.work.rerun import rerun
from ringraft.cli.work.resources import print_resources, read_resources
from ringraft.client.items import Items
from ringraft.client.outages import outlasting_outages
from ringraft.client.subject import given, or_none
from ringraft.items.setup_wait import STARTED_OVER

if TYPE_CHECKING:
    from ringraft.client import Client
    from ringraft.responses.work import Cancelled, OfflineAdd, Resources, SavedFiles, Why, WorkItem

NO_WORKER_CODES = frozenset({"NoMatchingWorker", "Unsatisfiable"})
ARTIFACTS_CHECKED_MAX = 100
READY_CODES = frozenset({"Ready", "LowerPriority", "FairShare"})
"""The reason codes of ``/work/why`` which mean that nothing blocks the item: it only waits for a free worker."""


SECTIONS = {
    "Items": ("add", "list", "show", "logs", "exec", "metrics", "compare", "why", "wait", "watch", "download",
              "reproduce", "cancel", "retry", "rerun", "priority"),
    "Queue": ("pause", "resume", "weights", "limits", "shares", "quarantine", "unquarantine", "local", "reset"),
}  # fmt: skip


@click.group(cls=SectionedGroup, sections=SECTIONS)
def work() -> None:
    """Add, inspect and cancel work items.

    An id can be shortened to any unique prefix.

    \b
    Examples:
      ringraft work add selfplay board_type=hex8 num_games=10 --wait
      ringraft work list --state failed
    """


work.add_command(add)
work.add_command(logs)
work.add_command(exec_command)
work.add_command(metrics)
work.add_command(reproduce)
work.add_command(rerun)
work.add_command(compare)
work.add_command(transfer.download)
work.add_command(policy.pause)
work.add_command(reset_queue)
work.add_command(policy.resume)
work.add_command(policy.weights)
work.add_command(policy.limits)
work.add_command(policy.shares)
work.add_command(policy.quarantine)
work.add_command(policy.unquarantine)


BUFFERED: Rows[OfflineAdd] = Rows(
    {
        "KEY": lambda row: row["key"],
        "STATE": lambda row: row["state"],
        "ITEMS#": lambda row: row["count"],
        "BUFFERED": lambda row: ago(row["taken_at"]),
        "?SUBMIT BY": lambda row: row["hand_in_by"],
        "DETAIL~": lambda row: row["detail"],
    },
    "this node has buffered no items from work add --local",
)
Commands(Items, work).read(
    "local", listed(Items.buffered), "List the items that a node buffered without a quorum.\n\n"
    'These come from "work add --local". The list includes the items that the cluster later refused.',
    BUFFERED.items,
    example="work local --addr 127.0.0.1:8771",
)  # fmt: skip


@work.command("list")
@click.option("--state", help="PENDING, BLOCKED, ASSIGNED, RUNNING, COMPLETED, FAILED or CANCELLED.")
@click.option("--type", "work_type", help="Only items of this work type.", shell_complete=completion.work_types)
@click.option("--group", help="Only items of this group.")
@click.option(
    "--node",
    "node_id",
    help="Only items running on this node (with --history: that ran there).",
    shell_complete=completion.node_ids,
)
@click.option(
    "--limit", type=click.IntRange(1, 1_000_000), default=100, show_default=True, help="Maximum number of items."
)
@click.option("-q", "--quiet", is_flag=True, help="Print only the ids.")
@click.option("--history", is_flag=True, help="List finished items, newest first, including archived ones.")
@cluster_command
@watchable
async def list_items(
    target: Target, limit: int, quiet: bool, history: bool, state: str | None, group: str | None, **filters: Any
) -> None:
    """List work items, oldest first.

    If they exceed the limit at a prompt, the running items come first, then the waiting and the last finished ones.
    TRY shows the attempts made so far and their maximum. An array, or any group of 50 items or more, is one row with
    counts; --group or another filter lists its items.

    \b
    Examples:
      ringraft work list --state failed
      ringraft work list --history --type training --limit 10
    """
    filters |= {"state": state and state.upper(), "group": group}
    params = {name: value for name, value in filters.items() if value}
    reader = Items(target.client)
    is_table = not (history or quiet or wants_document()) and output_options().has_headings
    is_table &= output_options().format is not OutputFormat.CSV
    groups = await arrays.newest(target.client, limit) if is_table and not params else []
    params |= {"arrays": False} if groups else {}
    rows: Sequence[WorkItem] = await (reader.history if history else reader.all)(limit, **params)
    shown = f"the {'newest' if history else 'oldest'} {plural(limit, 'item')}"
    if group and "node_id" not in params and not history:
        merged = await _with_archived(target.client, params, rows, limit + 1)
        if len(merged) > limit + len(rows):  # The archive is read from its newest item, and has more.
            rows, shown = merged[-limit:], plural(limit, "recent item")
        else:
            rows = merged[:limit]
    is_cut = len(rows) == limit
    if is_cut and is_table and is_terminal() and not params.keys() & {"state", "group", "node_id"}:
        rows = await _current(reader, params, limit, {array["group"] for array in groups})
        shown = f"{plural(len(rows), 'item')}, with the running ones first"

    def for_people(_: object) -> None:
        if rows or not groups:
            items.print_items(rows, quiet=quiet)
        if groups:
            if rows:
                echo()
            arrays.print_arrays(groups)
        if group and len(rows) > 1 and is_terminal() and not quiet:
            echo_err(f"for their parameters and results: ringraft work compare --group {shlex.quote(group)}")

    render({"items": rows}, for_people)
    if is_cut:
        note_limit(shown)
    if len(groups) == limit:
        note_limit(f"the newest {plural(limit, 'group')}")


async def _current(reader: Items, params: dict[str, Any], limit: int, array_names: set[str]) -> Sequence[WorkItem]:
    """Return the running items, then the waiting ones, and then those that have finished last."""
    found: dict[str, WorkItem] = {}
    for state in ("RUNNING", "ASSIGNED", "PENDING", "BLOCKED"):
        found |= {item["work_id"]: item for item in await reader.all(limit - len(found), state=state, **params)}
    finished = await reader.history(limit - len(found), work_type=params.get("work_type"))
    found |= {item["work_id"]: item for item in finished if item["group"] not in array_names}
    return list(found.values())


async def _with_archived(
    client: Client, params: dict[str, Any], recent: Sequence[WorkItem], limit: int | None
) -> Sequence[WorkItem]:
    """The ``recent`` items and the archived ones with the same filters, oldest first.

    The queue must be read first, so that an item that is retired between the two reads is still found.
    """
    known = {item["work_id"].lower() for item in recent}
    history = await Items(client).history(limit and limit + len(recent), **params)
    archived = [item for item in history if item["work_id"].lower() not in known]
    merged = [*archived[::-1], *recent]
    return sorted(merged, key=lambda item: item["created_at"]) if archived else recent


@work.command()
@click.argument("work_id", shell_complete=completion.work_ids)
@cluster_command
@watchable
async def show(target: Target, work_id: str) -> None:
    """Show an item, its result, attempts and use of resources.

    "command" and "seed" are what its program really got, which its config does not say.
    For its output, use "work logs"; for its loss curves, "work metrics".

    \b
    Examples:
      ringraft work show 7f3a
    """
    item = await items.read(target.client, work_id)
    program = await read_program(target.client, item)
    resources = await read_resources(target.client, item)
    afterwards = [] if wants_document() else await _afterwards(target.client, item)
    answer = {**item, **given(program=program and asdict(program), resources=resources)}
    render(answer, lambda _: _print_item(item, program, resources, afterwards))


async def _afterwards(client: Client, item: WorkItem) -> list[tuple[str, str | None]]:
    """Return the fields that say what has become of an item and its files."""
    since_end = await or_none(Items(client).since_end(item["work_id"])) if item["finished_at"] else None
    replaced = "replaced_by", None if since_end is None else since_end["replaced_by"]
    if since_end is not None and since_end["files_deleted_at"]:
        return [replaced, ("artifacts gone", f"deleted {ago(since_end['files_deleted_at'])}")]
    gone = await _gone_artifacts(client, item)
    return [
        replaced,
        ("artifacts gone", f"{', '.join(gone)} (deleted, or only on a node that is down)" if gone else None),
    ]


async def _gone_artifacts(client: Client, item: WorkItem) -> list[str]:
    """Return the names of those of an item's first artifacts that no running node has."""
    import asyncio

    from ringraft.client import ClientError
    from ringraft.client.artifacts import plan
    from ringraft.client.files import Files

    gone = []
    with suppress(ClientError, TimeoutError):
        async with asyncio.timeout(READ_S):
            for artifact in plan([item], Path(), by_item=False)[:ARTIFACTS_CHECKED_MAX]:
                if await Files(client).is_missing(artifact.sha256):
                    gone.append(artifact.name)
    return gone


def _print_item(
    item: WorkItem, program: Program | None, resources: Resources | None, afterwards: Sequence[tuple[str, str | None]]
) -> None:
    print_fields([*_fields(item), *afterwards])
    print_fields([("not kept", items.not_kept_lines(item)), ("withheld", item.get("withheld"))], whole=True)
    if fields := program_fields(item, program):
        echo()
        print_fields(fields, whole=True)
    if resources is not None:
        print_resources(resources)
    if item["history"]:
        rows = (
            (h["attempt"], h["node_id"], h["token"], h["outcome"], ago(h["at"]), h["reason"]) for h in item["history"]
        )
        echo()
        print_table(("^TRY#", "!NODE", "?TOKEN#", "!OUTCOME", "WHEN", "REASON~"), rows)


def _describe_save(save: SavedFiles) -> str:
    unit = "byte" if save["bytes"] == 1 else "bytes"
    return f"{save['bytes']:,} {unit}, stored {ago(save['saved_at'])}"


def _fields(item: WorkItem) -> Iterator[tuple[str, Any]]:
    """The item's fields, the most useful first. ``attempts`` replaces ``attempt`` and ``max_attempts``."""
    first = {"work_id": item["work_id"], "work_type": item["work_type"], "state": item["state"]}
    yield from first.items()
    if item.get("waiting"):
        label = "warning" if item["waiting"].startswith(STARTED_OVER) else "waiting"
        yield label, item["waiting"].removeprefix("waiting ")
    yield "node", items.node_of(item)
    yield "attempts", items.attempts(item)
    if item["started_at"]:
        end = datetime.fromisoformat(item["finished_at"]) if item["finished_at"] else datetime.now(UTC)
        yield "run_time", format_duration((end - datetime.fromisoformat(item["started_at"])).total_seconds())
    omitted = {*first, "attempt", "max_attempts", "history", "waiting", "withheld"}
    if not item["depends_on"]:
        omitted.add("on_dependency_failure")
    for name, value in item.items():
        if name == "checkpoint":
            yield name, _describe_save(item["checkpoint"])
            if "output" in item["checkpoint"]:
                yield "saved_output", _describe_save(item["checkpoint"]["output"])
        elif name == "workdir_git":
            yield "commit", describe_commit(item["workdir_git"])
        elif name == "rerun_of":
            earlier = item["rerun_of"]
            yield name, earlier["work_id"] + (", from its checkpoint if it had one" if earlier["resume"] else "")
        elif name in ("artifacts", "partial_artifacts"):
            yield name, items.artifact_names(value)
        elif name not in omitted:
            yield name, value


@work.command()
@click.argument("work_id", shell_complete=completion.work_ids)
@cluster_command
@watchable
async def why(target: Target, work_id: str) -> int:
    """Explain why an item is not running.

    Exit 0 if nothing blocks the item, 1 if something does or it has ended, and 255 if the reason is unknown.

    \b
    Examples:
      ringraft work why 7f3a
    """
    answer = await Items(target.client).why((await items.read(target.client, work_id))["work_id"])
    render(answer, _print_reasons)
    if not answer["reasons"]:
        return ExitCode.CANNOT_TELL if answer["state"] in ("PENDING", "BLOCKED") else ExitCode.OK
    return ExitCode.OK if {r["code"] for r in answer["reasons"]} <= READY_CODES else ExitCode.ERROR


def _print_reasons(answer: Why) -> None:
    echo(f"{answer['work_id']} is {answer['state']}")
    for reason in answer["reasons"]:
        echo(f"  {reason['code']}: {readable(reason['detail'])}")
    for node, code in answer["rejections"].items():
        echo(f"  {node} cannot run it: {mismatch(code)}")
    if answer["position"] is not None and NO_WORKER_CODES.isdisjoint(r["code"] for r in answer["reasons"]):
        echo(f"  {plural(answer['position'], 'similar item')} ahead of it in the queue")


@work.command()
@click.argument("work_ids", nargs=-1, metavar="[WORK_ID]…", shell_complete=completion.work_ids)
@click.option("--group", help="All items of this group.")
@items.WAIT_S
@click.option("-q", "--quiet", is_flag=True, help="Print only the ids.")
@cluster_command
async def wait(target: Target, work_ids: tuple[str, ...], group: str | None, wait_s: float | None, quiet: bool) -> int:
    """Wait for items to finish and print their results.

    Exit 3 unless all of them complete.

    \b
    Examples:
      ringraft work wait 7f3a
      ringraft work wait --group night --wait-s 3600
    """
    from ringraft.client.batches import SINGLE_READS_MAX, wait_all

    client = target.client
    ended: Sequence[WorkItem]
    async with items.within(wait_s):
        full_ids = await _resolve_ids(client, work_ids, group)
        async with items.explaining_delay(client, full_ids, group):
            with client.waits.during(f"{plural(len(full_ids), 'item')} to end"), outlasting_outages():
                if group is not None and len(full_ids) > SINGLE_READS_MAX:
                    with count_bar("finished") as progress:
                        ended = await wait_all(client, group, full_ids, progress)
                else:
                    ended = [await Items(client).wait(work_id) for work_id in full_ids]
    return await render_outcomes(target, ended, quiet=quiet)


@work.command()
@click.argument("work_ids", nargs=-1, metavar="[WORK_ID]…", shell_complete=completion.work_ids)
@click.option("--group", help="All items of this group.")
@items.WAIT_S
@cluster_command
async def watch(target: Target, work_ids: tuple[str, ...], group: str | None, wait_s: float | None) -> int:
    """Print each change of items until they finish.

    Exit 3 unless all of them complete.

    \b
    Examples:
      ringraft work watch --group night
    """
    client = target.client
    async with items.within(wait_s):
        latest: dict[str, WorkItem] = {}
        async for item in items.changes(client, await _resolve_ids(client, work_ids, group)):
            latest[item["work_id"]] = item
            if wants_document():  # One line of JSON for each change, also on a terminal.
                print(json.dumps(item, ensure_ascii=False), flush=True)
            elif wants_ids():
                print_ids([item["work_id"]])
            else:
                echo("  ".join(_progress(item)))
    return items.exit_code_of(latest.values())


def _progress(item: WorkItem) -> Iterator[str]:
    yield item["work_id"]
    yield item["state"]
    if item["lease"]:
        yield f"on {item['lease']['node_id']}"
    if item.get("copy_lease"):
        yield f"with a copy on {item['copy_lease']['node_id']}"
    if item["progress"]:
        yield as_text(item["progress"])
    if item.get("waiting"):
        yield item["waiting"]
    if item["error"]:
        yield item["error"].splitlines()[0]


async def _group_items(client: Client, group: str) -> Sequence[WorkItem]:
    return await _with_archived(client, {"group": group}, await Items(client).all(group=group), None)


async def _resolve_ids(client: Client, work_ids: tuple[str, ...], group: str | None) -> list[str]:
    if bool(work_ids) == bool(group):
        raise click.UsageError("give either work ids or --group")
    if group is None:
        return [(await items.read(client, work_id))["work_id"] for work_id in work_ids]
    from ringraft.client.reruns import current_items

    found = [item["work_id"] for item in current_items(await _group_items(client, group))]
    if not found:
        raise CommandFailed(ExitCode.NOT_FOUND, f"no items in group {group}")
    return found


@work.command()
@click.argument("work_ids", nargs=-1, metavar="[WORK_ID]…", shell_complete=completion.work_ids)
@click.option("--group", help="All unfinished items of this group.")
@click.option("--yes", is_flag=True, help="Do not ask before cancelling a group.")
@cluster_command
async def cancel(target: Target, work_ids: tuple[str, ...], group: str | None, yes: bool) -> None:
    """Cancel items, stopping those that are running.

    Items that depend on them are cancelled too, and are listed first.

    \b
    Examples:
      ringraft work cancel 7f3a
      ringraft work cancel --group night --yes
    """
    if bool(work_ids) == bool(group):
        raise click.UsageError("give either work ids or --group")
    if group is None:
        named = [await items.read(target.client, work_id) for work_id in work_ids]
        await announce(lambda: losses.of_items(target.client, named))
        chosen: Sequence[str | None] = [item["work_id"] for item in named]
    else:
        question = f"Cancel all unfinished items of group {group}?"
        await confirm(question, lambda: losses.of_group(target.client, group), yes=yes)
        chosen = [None]
    answers: list[Cancelled] = []
    dependent_ids: set[str] = set()
    unlisted = 0
    for work_id in chosen:
        if work_id in dependent_ids:
            answers.append({"status": "cancelled", "count": 0})
            continue
        dependents = await losses.dependents_of(target.client, work_id, group=group)
        answers.append(await Items(target.client).cancel(work_id, group=group))
        dependent_ids.update(row["work_id"] for row in dependents["items"])
        unlisted += dependents["unlisted"]
    dependent_count = len(dependent_ids) + unlisted
    along = f" and {plural(dependent_count, 'dependent item')}" if dependent_count else ""
    render(items.one_or_all(answers), f"cancelled {_counted(answers)}{along}")


@work.command()
@click.argument("work_ids", nargs=-1, metavar="[WORK_ID]…", shell_complete=completion.work_ids)
@click.option("--group", help="All FAILED and CANCELLED items of this group.")
@cluster_command
async def retry(target: Target, work_ids: tuple[str, ...], group: str | None) -> None:
    """Requeue failed or cancelled items with new attempts.

    They run the same code with the same arguments and limits. To change any of those, use "work rerun". To run an item
    on this machine instead, use "work reproduce".

    Exit 1 if an item is left as it is, because its failed or cancelled dependency is not retried with it.

    \b
    Examples:
      ringraft work retry 7f3a
      ringraft work retry --group night
    """
    from ringraft.client.reruns import STOPPED, current_items

    if bool(work_ids) == bool(group):
        raise click.UsageError("give either work ids or --group")
    if group is None:
        chosen = [await items.read(target.client, work_id) for work_id in work_ids]
        selector = " ".join(work_ids)
    else:
        members = await _group_items(target.client, group)
        chosen = [item for item in current_items(members) if item["state"] in STOPPED]
        selector = f"--group {shlex.quote(group)}"
    if group is None:
        answers = await _retry_each(target.client, chosen)
        render(items.one_or_all(answers), f"retried {_counted(answers)}")
    else:
        if any("rerun_of" in item for item in members):
            # The cluster would also retry the items that a rerun has replaced.
            answers = await _retry_each(target.client, chosen)
        else:
            answers = [await Items(target.client).retry(group=group)]
        count = sum(answer["count"] for answer in answers)
        render({"status": "retried", "count": count}, f"retried {_counted(answers)}")
    has_code = any(item.get("runs_code") and {"bundle", "inputs"} & item["config"].keys() for item in chosen)
    if has_code and any(answer["count"] for answer in answers):
        echo_err(
            "note: a retry runs the code that was uploaded before, without your later changes",
            f"for new code, cancel it and run: ringraft work rerun {selector} --workdir DIR --resume",
        )
    if warnings := [warning for answer in answers for warning in answer.get("warnings", ())]:
        raise CommandFailed(ExitCode.ERROR, "\n".join(warnings))


async def _retry_each(client: Client, chosen: Sequence[WorkItem]) -> list[Cancelled]:
    """Return an answer for each item. One that comes before its dependency is tried again after it."""
    answers: dict[str, Cancelled] = {}
    waiting = [item["work_id"] for item in sorted(chosen, key=lambda item: item["created_at"])]
    while waiting:
        for work_id in waiting:
            answers[work_id] = await Items(client).retry(work_id)
        left = [work_id for work_id in waiting if not answers[work_id]["count"]]
        waiting = left if len(left) < len(waiting) else []
    return [answers[item["work_id"]] for item in chosen]


@work.command()
@click.argument("priority", type=click.IntRange(0, 100))
@click.argument("work_ids", nargs=-1, metavar="[WORK_ID]…", shell_complete=completion.work_ids)
@click.option("--group", help="All PENDING and BLOCKED items of this group.")
@cluster_command
async def priority(target: Target, priority: int, work_ids: tuple[str, ...], group: str | None) -> None:
    """Change the priority of waiting items.

    PRIORITY is 0 to 100, and higher runs first.

    \b
    Examples:
      ringraft work priority 90 7f3a
    """
    if bool(work_ids) == bool(group):
        raise click.UsageError("give either work ids or --group")
    chosen = [None] if group is not None else await _resolve_ids(target.client, work_ids, None)
    answers = [await Items(target.client).set_priority(work_id, group=group, priority=priority) for work_id in chosen]
    render(items.one_or_all(answers), f"changed the priority of {_counted(answers)}")


def _counted(answers: Sequence[Cancelled]) -> str:
    return plural(sum(answer["count"] for answer in answers), "item")
