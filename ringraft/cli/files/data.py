"""``ringraft data``: lists and pins stored files, and shows their replication."""

from __future__ import annotations

from typing import Any

import click

from ringraft.cli.files import check, transfer
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.items import paginate
from ringraft.cli.support.output import ago, echo_err, format_duration, plural, print_json
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable

UNITS = ("B", "KiB", "MiB", "GiB", "TiB")


@click.group()
def data() -> None:
    """Upload, download and manage files.

    Files are identified by their SHA-256, and are replicated between nodes.

    \b
    Examples:
      ringraft data put model.pt
    """


data.add_command(transfer.put)
data.add_command(transfer.get)
data.add_command(check.check)


async def _all(target: Target, path: str) -> list[dict[str, Any]]:
    async with target.client() as client:
        return [row async for row in paginate(client, {}, None, path)]


@data.command("list")
@cluster_command
@watchable
async def list_files(target: Target) -> int:
    """List the files stored on one node.

    \b
    Examples:
      ringraft data list --addr 127.0.0.1:8771
    """
    found = await _all(target, "/data/catalog")
    if target.as_json:
        print_json({"items": found, "next_cursor": None})
    else:
        print_table(
            ("SHA-256", "SIZE#"),
            ((one["sha256"], size(one["size_bytes"])) for one in found),
            empty="this node stores no files",
        )
    return ExitCode.OK


@data.command()
@click.argument("sha256")
@cluster_command
async def where(target: Target, sha256: str) -> int:
    """List the nodes that have a file.

    \b
    Examples:
      ringraft data where "$SHA256"
    """
    async with target.client() as client:
        found = await client.get(f"/data/where/{sha256}")
    if target.as_json:
        print_json(found)
    else:
        print("\n".join([*found["nodes"], *["(store)"] * found.get("is_in_store", False)]))
        echo_err(f"{size(found['size_bytes'])}{', pinned' if found['is_pinned'] else ''}")
    return ExitCode.OK


@data.command()
@click.argument("sha256")
@click.option("--note", help="A description of the file.")
@cluster_command
async def pin(target: Target, sha256: str, note: str | None) -> int:
    """Protect a file from garbage collection.

    \b
    Examples:
      ringraft data pin "$SHA256" --note 'opening book'
    """
    return await _change(target, "pin", {"sha256": sha256} | ({"note": note} if note else {}))


@data.command()
@click.argument("sha256")
@cluster_command
async def unpin(target: Target, sha256: str) -> int:
    """Let a pinned file or a former best model be garbage collected.

    \b
    Examples:
      ringraft data unpin "$SHA256"
    """
    return await _change(target, "unpin", {"sha256": sha256})


async def _change(target: Target, verb: str, body: dict[str, str]) -> int:
    async with target.client() as client:
        answer = await client.post(f"/data/{verb}", body, key=client.new_key())
    if target.as_json:
        print_json(answer)
    else:
        echo_err(f"{answer['sha256']} is {answer['status']}")
    return ExitCode.OK


@data.command()
@cluster_command
@watchable
async def pins(target: Target) -> int:
    """List the pinned files.

    \b
    Examples:
      ringraft data pins
    """
    found = await _all(target, "/data/pins")
    if target.as_json:
        print_json({"items": found, "next_cursor": None})
    else:
        rows = ((one["sha256"], one["note"], one["by"], ago(one["at"])) for one in found)
        print_table(("SHA-256", "!NOTE~", "BY", "SINCE"), rows, empty="no files are pinned")
    return ExitCode.OK


@data.command()
@click.option("--now", "is_now", is_flag=True, help="Start copying and removing these file replicas now.")
@cluster_command
async def plan(target: Target, is_now: bool) -> int:
    """Show which files replication would copy or remove.

    \b
    Examples:
      ringraft data plan
    """
    async with target.client() as client:
        found = await (client.post("/sync/plan", {}) if is_now else client.get("/sync/plan"))
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    rows = [("copy", one["sha256"], size(one["size_bytes"]), f"{one['from']} → {one['to']}") for one in found["copies"]]
    rows += [(one["why"], one["sha256"], size(one["size_bytes"]), one["at"]) for one in found["removals"]]
    print_table(("ACTION", "!SHA-256", "SIZE#", "NODES"), rows, empty="nothing to copy or remove")
    echo_err(
        f"{found['copies_count']} copies ({size(found['copies_bytes'])}), {found['removals_count']} removals "
        f"({size(found['removals_bytes'])}); {found['lacking']} files have too few copies, "
        f"{found['waiting']} of them cannot be copied now"
    )
    return ExitCode.OK


@data.command()
@cluster_command
async def status(target: Target) -> int:
    """Show file replication and each node's free space.

    \b
    Examples:
      ringraft data status
    """
    async with target.client() as client:
        found = await client.get("/sync/status")
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    rows = (
        (one["node_id"], one["files"], size(one["size_bytes"]), size(one["room_bytes"]), format_duration(one["told_s"]),
         "down" if not one["is_up"] else "low on space" if one["is_short"] else "ok")
        for one in found["nodes"]
    )  # fmt: skip
    print_table(("NODE", "FILES#", "SIZE#", "FREE#", "LAST REPORT#", "STATE"), rows)
    lacking = f"{found['lacking']} with too few copies, {found['coming']} being copied"
    if found["files"] or not found.get("store"):
        echo_err(f"{plural(found['files'], 'file')} on the nodes' disks, {lacking}")
    for problem in (one for one in found.get("problems", ()) if "pool" not in one and "voter" not in one):
        echo_err(f"{problem['detail']}; {problem['fix']}")
    if store := found.get("store"):
        held = (
            "being listed"
            if store["files"] is None
            else f"{plural(store['files'], 'file')}, {size(store['size_bytes'])}"
        )
        backup = f"last backup {ago(store['last_backup']['made_at'])}" if store["last_backup"] else "no backup yet"
        echo_err(f"{store['url']}/{store['folder']}: {held}; {store['unmoved']} wait on the leader's disk; {backup}")
        if store["fault"]:
            echo_err(store["fault"])
    return ExitCode.OK


def size(count: float) -> str:
    """Format a number of bytes: ``12 KiB``."""
    for unit in UNITS[:-1]:
        if count < 1024:
            return f"{count:.3g} {unit}" if count < 100 else f"{count:.0f} {unit}"
        count /= 1024
    return f"{count:.3g} {UNITS[-1]}"
