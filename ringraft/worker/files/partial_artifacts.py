"""Keeps the files that a failed, cancelled or stopped attempt has left, so that ``work download`` finds them."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable, Sequence
from typing import Any, Final

from ringraft.base.filenames import PACK_NAME
from ringraft.base.not_kept import FIELD, NotKept
from ringraft.base.saved_output import EARLIER
from ringraft.client import ApiError, ClientError
from ringraft.client.fields import fields_of
from ringraft.data.store import StoreError
from ringraft.data.transfer import TransferFailed
from ringraft.payloads.job import StoredArtifact
from ringraft.requests.leases import CheckpointRequest
from ringraft.worker.files.artifacts import Found, Sources, find_artifacts
from ringraft.worker.files.checkpoints import FINAL_TRIES, REQUEST_S, RETRY_S, SAVE_PATH
from ringraft.worker.files.job_output import is_job
from ringraft.worker.files.staging import EXPECTED_ERRORS, Staging, internal_error
from ringraft.worker.item import StoredItem
from ringraft.worker.reporting.reports import Cluster
from ringraft.worker.task import PAYLOAD_BYTES_MAX

logger = logging.getLogger(__name__)

NOT_KEPT: Final = "ringraft: warning: the files of this attempt were not kept"


async def store_partial(
    listed: Any, sources: Sources, staging: Staging, note: Callable[[str], None]
) -> tuple[list[StoredArtifact], list[NotKept]]:
    """Put each file into this node's store. Returns the entries of those that it has taken, and the other files."""
    entries: list[StoredArtifact] = []
    unstored = []
    try:
        found = await asyncio.to_thread(
            find_artifacts, listed if isinstance(listed, list) else [], sources, is_partial=True
        )
    except StoreError as error:
        found = Found(notes=[f"{NOT_KEPT}: {error}"])
    for artifact in found.artifacts:
        if (path := artifact.path) is not None:
            try:
                stored = await staging.files.keep(path, sources.uid, is_disposable=sources.is_disposable(path))
            except Exception as error:  # One file must not cost the others.
                reason = str(error)
                if not isinstance(error, EXPECTED_ERRORS):
                    logger.exception("cannot store a file action=run_broke path=%s", path)
                    reason = internal_error(error)
                found.notes.append(f"{artifact.name} is not stored: {reason}")
                if artifact.size_bytes:
                    unstored.append(NotKept(artifact.name, artifact.size_bytes, reason))
            else:
                entries.append(artifact.entry | {"sha256": stored.sha256, "bytes": stored.size_bytes})
    for line in found.notes:
        note(line)
    return entries, unstored


async def record_partial(
    item: StoredItem, entries: list[StoredArtifact], staging: Staging, cluster: Cluster, note: Callable[[str], None]
) -> None:
    """Send the files to the voters, and record them on the item. Faults only go to ``note``."""
    if not entries:
        return
    try:
        await _record(item, entries, staging, cluster)
        note(f"ringraft: the files of this attempt are kept; get them with: ringraft work download {item.work_id}")
    except EXPECTED_ERRORS as error:
        message = "cannot keep a failed attempt's files action=partial_lost work_id=%s error=%s"
        logger.warning(message, item.work_id, error)
        note(f"{NOT_KEPT}: {error}")


async def _record(item: StoredItem, entries: list[StoredArtifact], staging: Staging, cluster: Cluster) -> None:
    artifacts = merged(entries, item.partial_artifacts, keeps_versions=is_job(item))
    body = fields_of(lambda: CheckpointRequest)(work_id=item.work_id, token=item.token, partial_artifacts=artifacts)
    for tries_left in reversed(range(FINAL_TRIES)):
        try:
            await staging.send(list({entry["sha256"] for entry in entries if "sha256" in entry}))
            await cluster.post(SAVE_PATH, body, key="checkpoint", deadline_s=REQUEST_S)
            return
        except (TransferFailed, ClientError) as error:
            if not tries_left or isinstance(error, ApiError):
                raise
        await asyncio.sleep(RETRY_S)


def with_repeated(artifacts: list[Any], earlier: Sequence[StoredArtifact]) -> list[Any]:
    """Add to a result the other files of the attempts whose work it has repeated, all below ``earlier/``."""
    own = [entry for entry in artifacts if isinstance(entry, dict)]
    hashes, names = [entry.get("sha256") for entry in own], [entry.get("name") for entry in own]
    added, room = [], PAYLOAD_BYTES_MAX - len(json.dumps(artifacts))
    for entry in sorted(earlier, key=lambda entry: -entry.get("bytes", 0)):
        if FIELD not in entry and entry["sha256"] not in hashes:
            kept = StoredArtifact(name=EARLIER + entry["name"], sha256=entry["sha256"], bytes=entry["bytes"])
            if kept["name"] not in names and (room := room - len(json.dumps(kept))) >= 0:
                added.append(kept)
    return [*artifacts, *added]


def merged(
    entries: list[StoredArtifact], earlier: list[StoredArtifact], *, keeps_versions: bool
) -> list[StoredArtifact]:
    """Add the largest files of earlier attempts that fit, because this attempt may have failed sooner than they did.

    A job ``keeps_versions``, because a model of five hours is no larger than one of five minutes. Otherwise a file
    replaces one of the same name that is not larger. The names in a job's packs are not known, so they count as taken.
    """
    by_name = {entry["name"]: entry for entry in entries}
    earlier_names = {entry["name"] for entry in earlier}
    has_packs = any(PACK_NAME.search(name) for name in (*by_name, *earlier_names))
    room = PAYLOAD_BYTES_MAX - len(json.dumps(entries))
    for entry in sorted((entry for entry in earlier if "sha256" in entry), key=lambda entry: -entry["bytes"]):
        name = entry["name"]
        same = by_name.get(name)
        if same or (has_packs and not name.startswith(EARLIER)):
            if same and same.get("sha256") == entry["sha256"]:
                continue
            if not keeps_versions and (same.get("bytes", 0) if same else 0) >= entry["bytes"]:
                continue
            name = EARLIER + name
            while keeps_versions and name in earlier_names:
                name = EARLIER + name
        kept = entry | {"name": name}
        if name not in by_name and (room := room - len(json.dumps(kept))) >= 0:
            by_name[name] = kept
    return list(by_name.values())
