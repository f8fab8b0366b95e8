"""Keeps the files that a failed or cancelled attempt has left, so that ``work download`` finds them."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable, Mapping
from typing import Any

from ringraft.base.saved_output import EARLIER, listing_hash
from ringraft.client import ApiError, ClientError
from ringraft.data.store import StoreError
from ringraft.data.transfer import TransferFailed
from ringraft.worker.files.artifacts import Sources, find_artifacts
from ringraft.worker.files.checkpoints import FINAL_TRIES, REQUEST_S, RETRY_S, SAVE_PATH
from ringraft.worker.files.job_output import is_job
from ringraft.worker.files.staging import Staging
from ringraft.worker.reporting.reports import Cluster
from ringraft.worker.task import PAYLOAD_BYTES_MAX

logger = logging.getLogger(__name__)

Entry = Mapping[str, Any]


async def keep_partial(
    item: Mapping[str, Any],
    listed: Any,
    sources: Sources,
    staging: Staging,
    cluster: Cluster,
    note: Callable[[str], None],
) -> None:
    """Store each file that can be stored, and record them on the item. Faults only go to ``note``."""
    try:
        if entries := await _stored(listed if isinstance(listed, list) else [], sources, staging, note):
            await _record(item, entries, staging, cluster)
            note(
                f"ringraft: the files of this attempt are kept; get them with: ringraft work download {item['work_id']}"
            )
    except (StoreError, TransferFailed, ClientError, OSError) as error:
        message = "cannot keep a failed attempt's files action=partial_lost work_id=%s error=%s"
        logger.warning(message, item["work_id"], error)
        note(f"ringraft: warning: the files of this attempt were not kept: {error}")


async def _stored(listed: list[Any], sources: Sources, staging: Staging, note: Callable[[str], None]) -> list[Entry]:
    found = await asyncio.to_thread(find_artifacts, listed, sources, is_partial=True)
    entries: list[Entry] = []
    for artifact in found.artifacts:
        if artifact.path is not None:
            try:
                stored = await staging.files.keep(artifact.path, sources.uid)
            except StoreError as error:
                found.notes.append(f"{artifact.entry['name']} is not stored: {error}")
            else:
                entries.append(artifact.entry | {"sha256": stored.sha256, "bytes": stored.size_bytes})
    for line in found.notes:
        note(line)
    return entries


async def _record(item: Mapping[str, Any], entries: list[Entry], staging: Staging, cluster: Cluster) -> None:
    # Without a saved output, this list is all that the job's result gets from these attempts.
    has_resumed = is_job(item) and bool(item.get("checkpoint")) and listing_hash(item) is None
    artifacts = merged(entries, item.get("partial_artifacts") or [], has_resumed=has_resumed)
    body = {"work_id": item["work_id"], "token": item["lease"]["token"], "partial_artifacts": artifacts}
    for tries_left in reversed(range(FINAL_TRIES)):
        try:
            await staging.send(list({entry["sha256"] for entry in entries}))
            await cluster.post(SAVE_PATH, body, key="checkpoint", deadline_s=REQUEST_S)
            return
        except (TransferFailed, ClientError) as error:
            if not tries_left or isinstance(error, ApiError):
                raise
        await asyncio.sleep(RETRY_S)


def merged(entries: list[Entry], earlier: list[Entry], *, has_resumed: bool) -> list[Entry]:
    """Add the largest files of earlier attempts that fit, because this attempt may have failed sooner than they did.

    An attempt that started from nothing has repeated their work, so its file replaces a smaller one of the same name.
    """
    by_name = {entry["name"]: entry for entry in entries}
    earlier_names = {entry["name"] for entry in earlier}
    room = PAYLOAD_BYTES_MAX - len(json.dumps(entries))
    for entry in sorted(earlier, key=lambda entry: -entry["bytes"]):
        name = entry["name"]
        if (same := by_name.get(name)) is not None:
            if same["sha256"] == entry["sha256"] or (not has_resumed and same["bytes"] >= entry["bytes"]):
                continue
            name = EARLIER + name
            while has_resumed and name in earlier_names:
                name = EARLIER + name
        kept = {**entry, "name": name}
        if name not in by_name and (room := room - len(json.dumps(kept))) >= 0:
            by_name[name] = kept
    return list(by_name.values())
