"""``ringraft game add | list | show | remove``: the games registered in a cluster."""

from __future__ import annotations

import asyncio
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode, require_path
from ringraft.cli.support.output import ago, echo, echo_err, plural, print_json, transfer_bar
from ringraft.cli.support.reasons import readable
from ringraft.cli.support.request import Rows, get_command, post_command, show
from ringraft.cli.support.watch import watchable

if TYPE_CHECKING:
    from ringraft.base.bundle import Bundle
    from ringraft.games import manifest

REGISTER_S: Final = 120.0
"""The timeout of registering a game.

The leader must first fetch and replicate the game's archive, which may be large.
"""
PAGE: Final = 1000
GAMES: Final = Rows(
    "items",
    {
        "NAME": "name",
        "SOURCE": "source",
        "PLAYERS": lambda row: ",".join(map(str, row["players"])),
        "STAGES~": lambda row: ",".join(row["stages"]),
        "VERSION#": "version",
        "ADDED": lambda row: ago(row["added_at"]),
        "+AGENTS": lambda row: ",".join(row["agents"]),
        "+BUNDLE": "bundle",
    },
)


@click.command()
@click.argument("directory", metavar="DIR", type=click.Path(path_type=Path))
@cluster_command
async def add(target: Target, directory: Path) -> int:
    """Upload the game in DIR and register it.

    Run it again to register a new version. Requires the developer role.

    \b
    Examples:
      ringraft game add ./nim
    """
    from ringraft.base import approval
    from ringraft.client import Queue
    from ringraft.client.dev_cluster import approval_directory
    from ringraft.client.runs import check_may_upload_code

    require_path(directory, kind="directory")
    with tempfile.TemporaryDirectory(prefix="ringraft-bundle-") as scratch:
        archive = Path(scratch) / "bundle.tar"
        game, bundle = await asyncio.to_thread(_pack, directory, archive)
        for warning in bundle.warnings:
            echo_err(f"warning: {warning}")
        async with target.client() as client:
            await check_may_upload_code(client, "adding a game")
            approved = await asyncio.to_thread(approval_directory, target.addresses)
            if approved is not None:
                approval.approve(approved, bundle.sha256)
            with transfer_bar(game.name) as progress:
                await Queue(client).put_file(archive, progress=progress)
            deadline_s = max(REGISTER_S, target.timeout_s)
            added = await client.post("/games", {"bundle": bundle.sha256}, key=client.new_key(), deadline_s=deadline_s)
    for warning in added["warnings"]:
        echo_err(f"warning: {readable(warning)}")
    if target.as_json:
        print_json({**added, "files": bundle.files, "size_bytes": bundle.size_bytes})
        return ExitCode.OK
    change = "added" if added["status"] == "added" else "unchanged"
    echo(f"{game.name} version {added['version']} {change} ({plural(bundle.files, 'file')})")
    if {"selfplay", "train", "match"} <= game.stages.keys():
        echo_err(f"next: ringraft loop start board_type={game.name} --wait")
    return ExitCode.OK


def _pack(directory: Path, archive: Path) -> tuple[manifest.Manifest, Bundle]:
    """Validate and pack the game. Raises CommandFailed with every problem found."""
    from ringraft.base.bundle import BundleError, pack, read_member
    from ringraft.games import manifest

    try:
        game = manifest.load(directory)
        bundle = pack(directory, archive, setup_files=game.setup_files)
        read_member(archive, manifest.FILE_NAME, manifest.BYTES_MAX)
    except (manifest.ManifestError, BundleError) as error:
        raise CommandFailed(ExitCode.USAGE, str(error)) from None
    except OSError as error:
        raise CommandFailed(ExitCode.ERROR, f"{directory} cannot be packed: {error}") from None
    return game, bundle


@click.command("list")
@cluster_command
@watchable
async def list_games(target: Target) -> int:
    """List the registered games, then the built-in ones.

    \b
    Examples:
      ringraft game list
    """
    async with target.client() as client:
        found: list[dict[str, Any]] = (await client.get("/games", params={"limit": PAGE}))["items"]
    show({"items": sorted(found, key=lambda row: row["bundle"] is None)}, GAMES, as_json=target.as_json)
    return ExitCode.OK


COMMANDS: Final = (
    add,
    list_games,
    get_command(
        "show", "/games/{name}", "Show a game's players, stages, agents and parameters.", example="game show nim"
    ),
    post_command(
        "remove",
        "/games/{name}/remove",
        "Remove a registered game.\n\nIts queued items still run, and its models are kept.",
        "{name} removed",
        example="game remove nim",
    ),
)
