"""``ringraft data``: files by content, who has them, which stay, and which copies lack."""

from __future__ import annotations

from typing import Any

import click

from ringraft.cli.files import transfer
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import ago, echo_err, format_duration, print_json
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable

PAGE = 1000
UNITS = ("B", "KiB", "MiB", "GiB", "TiB")


@click.group()
def data() -> None:
    """Files by content: upload, download, who has them, which stay, which copies lack."""


data.add_command(transfer.put)
data.add_command(transfer.get)


async def _all(target: Target, path: str) -> list[dict[str, Any]]:
    """Every row of a list."""
    found: list[dict[str, Any]] = []
    cursor: str | None = None
    async with target.client() as client:
        while True:
            page = await client.get(path, params={"limit": str(PAGE)} | ({"cursor": cursor} if cursor else {}))
            found += page["items"]
            cursor = page["next_cursor"]
            if cursor is None:
                return found


@data.command("list")
@cluster_command
@watchable
async def list_files(target: Target) -> int:
    """Show the files that lie at the node asked (--addr)."""
    found = await _all(target, "/data/catalog")
    if target.as_json:
        print_json({"items": found, "next_cursor": None})
    else:
        print_table(("sha256", "size#"), ((one["sha256"], size(one["size_bytes"])) for one in found))
    return ExitCode.OK


@data.command()
@click.argument("sha256")
@cluster_command
async def where(target: Target, sha256: str) -> int:
    """Say which nodes have a file."""
    async with target.client() as client:
        found = await client.get(f"/data/where/{sha256}")
    if target.as_json:
        print_json(found)
    else:
        print("\n".join(found["nodes"]))
        echo_err(f"{size(found['size_bytes'])}{', pinned' if found['is_pinned'] else ''}")
    return ExitCode.OK


@data.command()
@click.argument("sha256")
@click.option("--note", help="What it is, for people.")
@cluster_command
async def pin(target: Target, sha256: str, note: str | None) -> int:
    """Keep a file, whatever its age."""
    return await _change(target, "pin", {"sha256": sha256} | ({"note": note} if note else {}))


@data.command()
@click.argument("sha256")
@cluster_command
async def unpin(target: Target, sha256: str) -> int:
    """Let a file go when nothing else keeps it."""
    return await _change(target, "unpin", {"sha256": sha256})


async def _change(target: Target, verb: str, body: dict[str, str]) -> int:
    async with target.client() as client:
        told = await client.post(f"/data/{verb}", body, key=client.new_key())
    if target.as_json:
        print_json(told)
    else:
        echo_err(f"{told['sha256']} is {told['status']}")
    return ExitCode.OK


@data.command()
@cluster_command
@watchable
async def pins(target: Target) -> int:
    """Show the files that are pinned."""
    found = await _all(target, "/data/pins")
    if target.as_json:
        print_json({"items": found, "next_cursor": None})
    else:
        rows = ((one["sha256"], one["note"], one["by"], ago(one["at"])) for one in found)
        print_table(("sha256", "note", "by", "since"), rows)
    return ExitCode.OK


@data.command()
@click.option("--now", "is_now", is_flag=True, help="Have it done; without, nothing is.")
@cluster_command
async def plan(target: Target, is_now: bool) -> int:
    """Show which files would be copied and removed, and why."""
    async with target.client() as client:
        found = await (client.post("/sync/plan", {}) if is_now else client.get("/sync/plan"))
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    rows = [("copy", one["sha256"], size(one["size_bytes"]), f"{one['from']} → {one['to']}") for one in found["copies"]]
    rows += [(one["why"], one["sha256"], size(one["size_bytes"]), one["at"]) for one in found["removals"]]
    print_table(("what", "sha256", "size#", "where"), rows)
    echo_err(
        f"{found['copies_count']} copies ({size(found['copies_bytes'])}), {found['removals_count']} removals "
        f"({size(found['removals_bytes'])}); {found['lacking']} files lack copies, {found['waiting']} have to wait"
    )
    return ExitCode.OK


@data.command()
@cluster_command
async def status(target: Target) -> int:
    """Show how many copies there are, and the room at each node."""
    async with target.client() as client:
        found = await client.get("/sync/status")
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    rows = (
        (one["node_id"], one["files"], size(one["size_bytes"]), size(one["room_bytes"]), format_duration(one["told_s"]),
         "away" if not one["is_up"] else "short of room" if one["is_short"] else "ok")
        for one in found["nodes"]
    )  # fmt: skip
    print_table(("node", "files#", "size#", "room#", "told", "state"), rows)
    echo_err(f"{found['files']} files, {found['lacking']} lack copies ({found['copies']} are wanted), "
        f"{found['coming']} copies are on their way")  # fmt: skip
    return ExitCode.OK


def size(count: float) -> str:
    """Bytes in their largest fitting unit: ``12 KiB``."""
    for unit in UNITS[:-1]:
        if count < 1024:
            return f"{count:.3g} {unit}" if count < 100 else f"{count:.0f} {unit}"
        count /= 1024
    return f"{count:.3g} {UNITS[-1]}"
