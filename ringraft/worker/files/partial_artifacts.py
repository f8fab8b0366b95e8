"""Keeps the files that a failed, cancelled or stopped attempt has left, so that ``work download`` finds them."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable, Sequence
from typing import Any, Final

from ringraft.base.filenames import PACK_NAME
from ringraft.client import ApiError, ClientError
from ringraft.client.fields import fields_of
from ringraft.data.store import StoreError
from ringraft.data.transfer import TransferFailed
from ringraft.items import not_kept
from ringraft.items.not_kept import NotKept
from ringraft.items.saved_output import EARLIER, VERSION_OF, result_names
from ringraft.payloads.job import StoredArtifact
from ringraft.requests.leases import CheckpointRequest
from ringraft.worker.files.artifacts import Found, Sources, find_artifacts
from ringraft.worker.files.checkpoints import FINAL_TRIES, REQUEST_S, RETRY_S, SAVE_PATH
from ringraft.worker.files.job_output import is_job, versions_in
from ringraft.worker.files.staging import EXPECTED_ERRORS, Staging, internal_error
from ringraft.worker.item import StoredItem
from ringraft.worker.reporting.reports import Cluster
from ringraft.worker.task import PAYLOAD_BYTES_MAX

logger = logging.getLogger(__name__)

NOT_KEPT: Final = "ringraft: warning: the files of this attempt were not kept"
NO_ROOM: Final = "the list of artifacts has no room for all files of earlier attempts, and has the largest"
NO_ROOM_BYTES: Final = 256
"""The room that the list keeps to say so."""


async def store_partial(
    listed: Any, sources: Sources, staging: Staging, note: Callable[[str], None]
) -> tuple[list[StoredArtifact], list[NotKept]]:
    """Put each file into this node's store. Returns the entries of those that it has taken, and the other files."""
    entries: list[StoredArtifact] = []
    unstored = []
    try:
        files = await asyncio.to_thread(
            find_artifacts, listed if isinstance(listed, list) else [], sources, is_partial=True
        )
    except StoreError as error:
        files = Found(notes=[f"{NOT_KEPT}: {error}"])
    for artifact in files.artifacts:
        if (path := artifact.path) is not None:
            try:
                stored = await staging.files.keep(path, sources.uid, is_disposable=sources.is_disposable(path))
            except Exception as error:  # One file must not cost the others.
                reason = str(error)
                if not isinstance(error, EXPECTED_ERRORS):
                    logger.exception("cannot store a file action=run_broke path=%s", path)
                    reason = internal_error(error)
                files.notes.append(f"{artifact.name} is not stored: {reason}")
                if artifact.size_bytes:
                    unstored.append(NotKept(artifact.name, artifact.size_bytes, reason))
            else:
                entries.append(artifact.entry | {"sha256": stored.sha256, "bytes": stored.size_bytes})
    for line in files.notes:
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
    own = [entry for entry in artifacts if isinstance(entry, dict) and isinstance(entry.get("name"), str)]
    renamed = [
        StoredArtifact(name=entry["name"], sha256=entry["sha256"], bytes=entry["bytes"])
        for entry in _rename(versions_in(earlier), own, is_every_name_taken=True)
    ]
    return _add_largest(artifacts, renamed, earlier)


def merged(
    entries: list[StoredArtifact], earlier: list[StoredArtifact], *, keeps_versions: bool
) -> list[StoredArtifact]:
    """Add the files of earlier attempts, because this attempt may have failed sooner than they did.

    A job ``keeps_versions``, because a model of five hours is no larger than one of five minutes. Otherwise a file
    replaces those of the same name that are not larger. The names in a job's packs are unknown, so all count as taken.
    """
    versions = versions_in(earlier)
    if not keeps_versions:
        sizes = {entry["name"]: entry.get("bytes", 0) for entry in entries}
        versions = [entry for entry in versions if entry["bytes"] > sizes.get(entry["name"], -1)]
    has_packs = any(PACK_NAME.search(entry["name"]) for entry in (*entries, *versions))
    return _add_largest(entries, _rename(versions, entries, is_every_name_taken=has_packs), earlier)


def _rename(
    versions: Sequence[StoredArtifact], own: Sequence[Any], *, is_every_name_taken: bool
) -> list[StoredArtifact]:
    """Give the earlier ``versions`` their names beside this attempt's ``own`` files, and drop those that it repeats."""
    by_version = {(entry["name"], entry["sha256"]): entry for entry in versions}
    newest = {name: "" for name, _ in by_version if is_every_name_taken}
    newest |= {entry["name"]: str(entry.get("sha256")) for entry in own}
    names = result_names([*((entry["name"], entry["sha256"]) for entry in versions), *newest.items()])
    renamed = []
    for (name, sha256), entry in by_version.items():
        if newest.get(name) != sha256:
            new_name = names[name, sha256]
            renamed.append(entry if new_name == name else entry | {"name": new_name, VERSION_OF: name})
    return renamed


def _add_largest(own: list[Any], renamed: Sequence[StoredArtifact], earlier: Sequence[StoredArtifact]) -> list[Any]:
    """Add the largest of the ``renamed`` files that fit into the list, in their order, and name what is left out."""
    room = PAYLOAD_BYTES_MAX - NO_ROOM_BYTES - len(json.dumps(own))
    lost_sizes = [row.size_bytes for row in not_kept.rows_of({"artifacts": list(earlier)}) if row.reason == NO_ROOM]
    fitting = set()
    for entry in sorted(renamed, key=lambda entry: -entry["bytes"]):
        room -= len(json.dumps([entry]))
        if room >= 0:
            fitting.add(entry["name"])
        else:
            lost_sizes.append(entry["bytes"])
    artifacts = [*own, *(entry for entry in renamed if entry["name"] in fitting)]
    if lost_sizes:
        row = NotKept(EARLIER, sum(lost_sizes), NO_ROOM)
        artifacts.append(StoredArtifact(name=not_kept.FILE_NAME, not_kept=[row.as_json()]))
    return artifacts
