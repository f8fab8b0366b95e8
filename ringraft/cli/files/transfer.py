"""``ringraft data put``, ``data get`` and ``work download``: transfers files to and from the cluster."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import click

from ringraft.cli.support import completion, items
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode, require_path
from ringraft.cli.support.output import echo_err, escape_controls, plural, printed, render, transfer_bar
from ringraft.cli.support.reasons import warn
from ringraft.cli.support.request import FORCE
from ringraft.client.files import Files
from ringraft.items import not_kept

if TYPE_CHECKING:
    from ringraft.client import Client


@contextmanager
def local_files() -> Iterator[None]:
    """Turn an OSError from a local file into a one-line error message."""
    try:
        yield
    except OSError as error:
        where = error.filename2 or error.filename
        raise CommandFailed(ExitCode.ERROR, f"{where}: {error.strerror}" if where else str(error)) from None


@click.command()
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@cluster_command
async def put(target: Target, file: Path) -> None:
    """Upload a file and print its SHA-256.

    Items refer to the file by this hash, and programs receive it under its original name. The command returns when
    other nodes have copies. Run it again to resume an interrupted upload. The file stays until 'ringraft data unpin'.

    \b
    Examples:
      ringraft data put model.pt
    """
    from ringraft.client.transfer import put_file

    require_path(file)
    with local_files():
        sha256 = await put_file(target.client, file)
        described = _described(sha256, file)
    await note_upload(target.client, sha256)
    render(described, printed(sha256))


async def note_upload(client: Client, sha256: str) -> None:
    if warning := await Files(client).keep_upload(sha256):
        warn([warning])


@click.command()
@click.argument("sha256")
@click.option("--to", default=".", metavar="FILE", help="Target file, or a directory to keep the original name.")
@FORCE
@cluster_command
async def get(target: Target, sha256: str, to: str, force: bool) -> None:
    """Download a file by its SHA-256, and verify it.

    Run the command again to resume an interrupted download.

    \b
    Examples:
      ringraft data get "$SHA256" --to model.pt
    """
    from ringraft.client.transfer import SHA256, get_file

    if not SHA256.match(sha256 := sha256.lower()):
        raise click.UsageError(f"{sha256[:80]!r} is not a SHA-256: give all 64 hexadecimal digits")
    with local_files(), transfer_bar(sha256[:12]) as progress:
        if to.endswith("/"):
            os.makedirs(to, exist_ok=True)
        try:
            path = await get_file(target.client, sha256, Path(to), progress, may_replace=force)
        except FileExistsError as error:
            message = f"{error.filename}: {error.strerror}; choose another name with --to, or pass --force"
            raise CommandFailed(ExitCode.ERROR, message) from None
        described = _described(sha256, path)
    render(described, printed(path))


def _described(sha256: str, path: Path) -> dict[str, object]:
    return {"sha256": sha256, "name": path.name, "path": str(path), "size_bytes": path.stat().st_size}


@click.command()
@click.argument("work_id", required=False, shell_complete=completion.work_ids)
@click.option("--group", help="All items of this group, each into DIR/WORK_ID.")
@click.option("--to", type=click.Path(file_okay=False, path_type=Path), default=".", metavar="DIR",
              help="The directory to write into. Default: the current one.")  # fmt: skip
@click.option("--checkpoint", is_flag=True, help="Instead, unpack the newest checkpoint into DIR/checkpoint.")
@FORCE
@cluster_command
async def download(
    target: Target, work_id: str | None, group: str | None, to: Path, checkpoint: bool, force: bool
) -> int:
    """Download items' artifacts or checkpoints.

    An item that has not completed gives the files that were stored with its checkpoint, or that its failed attempts
    left. A failed or cancelled one also gives its last checkpoint, below checkpoint/. They may be unfinished, so the
    exit code is then 1. With --group that is only a warning. Run the command again to resume an interrupted download.

    If a file cannot be saved, or exists with other content, the others are saved and the exit code is 1.

    \b
    Examples:
      ringraft work download 7f3a --to results
      ringraft work download --group night --to results
      ringraft work download 7f3a --checkpoint --to rescued
    """
    from ringraft.cli.files.checkpoint import download_checkpoints
    from ringraft.client import artifacts, reruns

    if (work_id is None) == (group is None):
        raise click.UsageError("give either one work id or --group")
    if checkpoint and force:
        raise click.UsageError("--checkpoint makes a new directory, so leave out --force")
    if work_id is not None:
        item = await items.read(target.client, work_id)
        wanted = [item if checkpoint else artifacts.downloadable(item)]
    else:
        if note := await artifacts.folded_note(target.client, str(group)):
            echo_err(f"warning: {note}")
        wanted = reruns.current_items(await artifacts.group_items(target.client, str(group)))
    if checkpoint:
        with local_files():
            await download_checkpoints(target.client, wanted, to, by_item=work_id is None)
        return ExitCode.OK
    with local_files(), transfer_bar(work_id or str(group)) as progress:
        saved, warnings, fault = await artifacts.download_items(
            target.client, wanted, to, progress, by_item=work_id is None, force=force
        )
    incomplete = [item["work_id"] for item in wanted if item["state"] != "COMPLETED"]
    for warning in (*warnings, *not_kept.warnings_of(wanted)):
        echo_err(f"warning: {escape_controls(warning)}")
    rows = [{"work_id": one.work_id, **_described(one.sha256, one.path), "name": one.name} for one in saved]
    left_out = f"; {len(incomplete)} of {len(wanted)} items are not completed" if incomplete else ""
    told = f"{plural(len(saved), 'file')} in {to}{left_out}"
    render({"items": rows, "not_completed": incomplete}, *(printed(one.path) for one in saved), told)
    if fault is not None:
        raise CommandFailed(ExitCode.ERROR, fault)
    return ExitCode.ERROR if incomplete and work_id is not None else ExitCode.OK
