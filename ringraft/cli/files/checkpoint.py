"""``ringraft work download --checkpoint``."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from ringraft.base.filenames import safe_name
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import plural, printed, render, transfer_bar
from ringraft.client import Client
from ringraft.client.checkpoints import DIRECTORY, CheckpointGone, download_checkpoint
from ringraft.client.items import require_content

if TYPE_CHECKING:
    from ringraft.responses.work import WorkItem


async def download_checkpoints(client: Client, items: Sequence[WorkItem], to: Path, *, by_item: bool) -> None:
    """Unpack the checkpoint of each item that has one, and print where it is. Raises CommandFailed, OSError."""
    for item in items:
        require_content(item)
    saved = [item for item in items if item.get("checkpoint")]
    if not saved:
        what = "the group has" if by_item else f"the {items[0]['state']} item {items[0]['work_id']} has"
        why = "one is stored every worker.checkpoint_s, and deleted when its item completes"
        raise CommandFailed(ExitCode.NOT_FOUND, f"{what} no checkpoint: {why}; see ringraft work show")
    paths = [(to / safe_name(item["work_id"]) if by_item else to) / DIRECTORY for item in saved]
    if taken := next((path for path in paths if path.exists()), None):
        raise CommandFailed(ExitCode.ERROR, f"{taken} exists; remove it, or name another directory with --to")
    rows = []
    for item, path in zip(saved, paths, strict=True):
        try:
            with transfer_bar(item["work_id"]) as progress:
                checkpoint = await download_checkpoint(client, item, path, progress)
        except CheckpointGone as error:
            raise CommandFailed(ExitCode.NOT_FOUND, str(error)) from None
        rows.append({"work_id": item["work_id"], "path": str(path), "saved_at": checkpoint["saved_at"]})
    without = [item["work_id"] for item in items if not item.get("checkpoint")]
    left_out = f"; {len(without)} of {len(items)} items have none" if without else ""
    told = f"{plural(len(rows), 'checkpoint')} in {to}{left_out}"
    render({"items": rows, "without_checkpoint": without}, *map(printed, paths), told)
