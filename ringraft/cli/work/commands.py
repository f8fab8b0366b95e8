"""``ringraft work``: adding work and following it."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from typing import Any

import click

from ringraft.cli.cluster.nodes import reset_queue
from ringraft.cli.files import transfer
from ringraft.cli.support import completion, items
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import (
    ago,
    echo,
    echo_err,
    format_duration,
    is_terminal,
    log_text,
    print_json,
)
from ringraft.cli.support.request import ask_confirmation
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable
from ringraft.cli.work import policy
from ringraft.cli.work.add import add

SHOWN_CHARS_MAX = 300
READY_CODES = frozenset({"Ready", "LowerPriority", "FairShare"})
"""Reasons of /work/why that need nobody to do anything."""


@click.group()
def work() -> None:
    """Add work items and follow them. An id may be cut short where that stays unique."""


work.add_command(add)
work.add_command(transfer.download)
work.add_command(policy.pause)
work.add_command(reset_queue)
work.add_command(policy.resume)
work.add_command(policy.weights)
work.add_command(policy.limits)
work.add_command(policy.shares)
work.add_command(policy.quarantine)
work.add_command(policy.lift)


@work.command("local")
@cluster_command
@watchable
async def local_adds(target: Target) -> int:
    """Show what the asked node keeps for a majority that is away, and what of it was refused."""
    found: list[dict[str, Any]] = []
    cursor: str | None = None
    async with target.client() as client:
        while True:
            page = await client.get("/work/local", params={"limit": 1000} | ({"cursor": cursor} if cursor else {}))
            found += page["items"]
            cursor = page["next_cursor"]
            if cursor is None:
                break
    if target.as_json:
        print_json({"items": found, "next_cursor": None})
        return ExitCode.OK
    columns = ("KEY", "STATE", "ITEMS#", "TAKEN", "HAND IN BY", "WHY")
    rows = (
        (one["key"], one["state"], one["count"], ago(one["taken_at"]), one["hand_in_by"], one["detail"])
        for one in found
    )
    print_table(columns, rows)
    return ExitCode.OK


@work.command("list")
@click.option("--state", help="PENDING, BLOCKED, ASSIGNED, RUNNING, COMPLETED, FAILED or CANCELLED.")
@click.option("--type", "work_type", help="Only this work type.", shell_complete=completion.work_types)
@click.option("--group", help="Only this group.")
@click.option("--node", "node_id", help="Only what this node holds.", shell_complete=completion.node_ids)
@click.option("--limit", type=click.IntRange(1, 1_000_000), default=100, show_default=True)
@click.option("-q", "--quiet", is_flag=True, help="Only the ids.")
@click.option("--history", is_flag=True, help="What has ended instead, the newest first, however long ago.")
@cluster_command
@watchable
async def list_items(target: Target, limit: int, quiet: bool, history: bool, **filters: Any) -> int:
    """List items, oldest first."""
    if filters["state"]:
        filters["state"] = filters["state"].upper()
    params = {name: value for name, value in filters.items() if value}
    async with target.client() as client:
        path = "/work/history" if history else "/work/items"
        found = [item async for item in items.paginate(client, params, limit, path)]
    if target.as_json:
        print_json({"items": found})
    else:
        items.print_items(found, as_json=target.as_json, quiet=quiet)
    return ExitCode.OK


@work.command()
@click.argument("work_id", shell_complete=completion.work_ids)
@cluster_command
@watchable
async def show(target: Target, work_id: str) -> int:
    """Show one item with its history."""
    async with target.client() as client:
        item = await items.read(client, work_id)
    if target.as_json:
        print_json(item)
        return ExitCode.OK
    plain = {name: value for name, value in item.items() if name != "history" and value not in (None, [], {})}
    for name, value in plain.items():
        echo(f"{name:<22} {_shortened(_cell(value))}")
    if item.get("history"):
        columns = ("TRY#", "NODE", "TOKEN#", "OUTCOME", "WHEN", "REASON")
        rows = (
            (h["attempt"], h["node_id"], h["token"], h["outcome"], ago(h["at"]), h.get("reason"))
            for h in item["history"]
        )
        echo()
        print_table(columns, rows)
    return ExitCode.OK


def _shortened(text: str) -> str:
    if len(text) <= SHOWN_CHARS_MAX:
        return text
    return f"{text[:SHOWN_CHARS_MAX]}… ({len(text)} characters; --json has all)"


def _cell(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)


@work.command()
@click.argument("work_id", shell_complete=completion.work_ids)
@cluster_command
@watchable
async def why(target: Target, work_id: str) -> int:
    """Say why an item is not running. Exit 0: nothing stands in its way, 1: something does, 255: cannot tell."""
    async with target.client() as client:
        full_id = (await items.read(client, work_id))["work_id"]
        answer = await client.get(f"/work/why/{full_id}")
    if target.as_json:
        print_json(answer)
    else:
        echo(f"{answer['work_id']} is {answer['state']}")
        for reason in answer["reasons"]:
            echo(f"  {reason['code']}: {reason['detail']}")
        for node, code in (answer.get("rejections") or {}).items():
            echo(f"  {node} cannot take it: {code}")
        if answer.get("position") is not None:
            estimate = format_duration(answer.get("estimate_s"))
            echo(f"  position {answer['position']}" + (f", about {estimate} to go" if estimate else ""))
    if not answer["reasons"]:
        return ExitCode.CANNOT_TELL if answer["state"] in ("PENDING", "BLOCKED") else ExitCode.OK
    return ExitCode.OK if {r["code"] for r in answer["reasons"]} <= READY_CODES else ExitCode.ERROR


@work.command()
@click.argument("work_ids", nargs=-1, metavar="[WORK_ID]…", shell_complete=completion.work_ids)
@click.option("--group", help="All of this group.")
@click.option("--wait-s", type=click.FloatRange(0), help="Give up after so many seconds, with exit code 6.")
@click.option("-q", "--quiet", is_flag=True, help="Only the ids.")
@cluster_command
async def wait(target: Target, work_ids: tuple[str, ...], group: str | None, wait_s: float | None, quiet: bool) -> int:
    """Wait until items are final. Exit 3 unless all are COMPLETED."""
    async with target.client() as client, items.within(wait_s):
        found = []
        for work_id in await _named(client, work_ids, group):
            found.append(await items.wait_final(client, work_id))
    items.print_items(found, as_json=target.as_json, quiet=quiet)
    return items.exit_code_of(found)


@work.command()
@click.argument("work_ids", nargs=-1, metavar="[WORK_ID]…", shell_complete=completion.work_ids)
@click.option("--group", help="All of this group.")
@click.option("--wait-s", type=click.FloatRange(0), help="Give up after so many seconds, with exit code 6.")
@cluster_command
async def watch(target: Target, work_ids: tuple[str, ...], group: str | None, wait_s: float | None) -> int:
    """Print each change of items until they are final. Exit 3 unless all are COMPLETED."""
    async with target.client() as client, items.within(wait_s):
        found: dict[str, dict[str, Any]] = {}
        async for item in items.changes(client, await _named(client, work_ids, group)):
            found[item["work_id"]] = item
            if target.as_json:
                print(json.dumps(item, ensure_ascii=False), flush=True)
            else:
                echo("  ".join(_progress(item)))
    return items.exit_code_of(found.values())


def _progress(item: dict[str, Any]) -> Iterator[str]:
    yield item["work_id"]
    yield item["state"]
    if item.get("lease"):
        yield f"on {item['lease']['node_id']}"
    if item.get("progress"):
        yield _cell(item["progress"])
    if item.get("error"):
        yield item["error"].splitlines()[0]


async def _named(client: items.Reader, work_ids: tuple[str, ...], group: str | None) -> list[str]:
    if bool(work_ids) == bool(group):
        raise click.UsageError("name items, or a --group")
    if group is None:
        return [(await items.read(client, work_id))["work_id"] for work_id in work_ids]
    found = [item["work_id"] async for item in items.paginate(client, {"group": group}, None)]
    if not found:
        raise CommandFailed(ExitCode.NOT_FOUND, f"no items in group {group}")
    return found


@work.command()
@click.argument("work_id", shell_complete=completion.work_ids)
@click.option("-f", "--follow", is_flag=True, help="Go on until the item is final.")
@cluster_command
async def logs(target: Target, work_id: str, follow: bool) -> int:
    """Print what the executor of the latest attempt wrote."""
    async with target.client() as client:
        full_id = (await items.read(client, work_id))["work_id"]
        if target.as_json:
            print_json({"work_id": full_id, "log": await items.log(client, full_id)})
            return ExitCode.OK
        if follow:
            await items.follow_log(client, full_id, _write)
        else:
            _write(await items.log(client, full_id))
    return ExitCode.OK


def _write(part: str) -> None:
    sys.stdout.write(log_text(part) if is_terminal() else part)
    sys.stdout.flush()


@work.command()
@click.argument("work_ids", nargs=-1, metavar="[WORK_ID]…", shell_complete=completion.work_ids)
@click.option("--group", help="All live items of this group.")
@click.option("--yes", is_flag=True, help="Do not ask before a group is cancelled.")
@cluster_command
async def cancel(target: Target, work_ids: tuple[str, ...], group: str | None, yes: bool) -> int:
    """Cancel items for good; a running one is stopped."""
    if group is not None and not yes:
        ask_confirmation(f"Cancel all live items of group {group}?")
    return await _change(target, "/work/cancel", work_ids, group)


@work.command()
@click.argument("work_ids", nargs=-1, metavar="[WORK_ID]…", shell_complete=completion.work_ids)
@click.option("--group", help="All FAILED and CANCELLED items of this group.")
@cluster_command
async def retry(target: Target, work_ids: tuple[str, ...], group: str | None) -> int:
    """Take FAILED or CANCELLED items back, with new attempts."""
    return await _change(target, "/work/retry", work_ids, group)


@work.command()
@click.argument("priority", type=click.IntRange(0, 100))
@click.argument("work_ids", nargs=-1, metavar="[WORK_ID]…", shell_complete=completion.work_ids)
@click.option("--group", help="All PENDING and BLOCKED items of this group.")
@cluster_command
async def priority(target: Target, priority: int, work_ids: tuple[str, ...], group: str | None) -> int:
    """Let items that wait go sooner or later: ``ringraft work priority 90 ID``. 100 goes first."""
    return await _change(target, "/work/priority", work_ids, group, priority=priority)


async def _change(target: Target, path: str, work_ids: tuple[str, ...], group: str | None, **more: int) -> int:
    if bool(work_ids) == bool(group):
        raise click.UsageError("name items, or a --group")
    async with target.client() as client:
        if group is not None:
            answers = [await client.post(path, {"group": group, **more})]
        else:
            full_ids = [(await items.read(client, work_id))["work_id"] for work_id in work_ids]
            answers = [await client.post(path, {"work_id": full_id, **more}) for full_id in full_ids]
    if target.as_json:
        print_json(answers[0] if len(answers) == 1 else {"items": answers})
    else:
        echo_err(f"{answers[0]['status']} {sum(answer['count'] for answer in answers)}")
    return ExitCode.OK
