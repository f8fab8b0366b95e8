"""Streams a backup of a running cluster."""

from __future__ import annotations

import asyncio
import logging
import sqlite3
import time
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing
from itertools import chain

from aiohttp import web

from ringraft.api.server.read_your_writes import parse_index
from ringraft.api.server.route import Answer, Call, Consistency, Reply, Route
from ringraft.archive.outputs import JobOutput, undeleted_outputs
from ringraft.archive.store import Archive, ArchiveBusy
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.client.admin import VERSION_HEADER
from ringraft.client.slow_links import SLICE_BYTES
from ringraft.consensus.base import Indeterminate, NotLeader, Unavailable
from ringraft.duties.file_references import CHECKPOINT, KINDS, OTHER, owned_files, references
from ringraft.requests.admin import BackupQuery
from ringraft.rescue.live import Backups
from ringraft.rescue.wrapping import Files, wrapped
from ringraft.state.tables import Tables

log = logging.getLogger(__name__)

CONTENT_TYPE = "application/octet-stream"
STALL_S = 30.0
"""A client that stops reading a backup for this long is disconnected, because the backup's snapshot holds memory."""


async def backup(call: Call) -> Reply | web.StreamResponse:
    """Stream a backup: the state at one log index, followed by the archive as it was at that time."""
    service = call.service
    if not service.has_log:
        voter = next(iter(call.node.cluster_addresses), None)
        if voter is None:
            raise Problem("no_leader", "this node is not a voter and does not know a voter yet; retry, or ask a voter")
        return Reply(b"", 307, headers={"Location": f"{voter.rstrip('/')}{call.request.raw_path}"})
    if service.is_backing_up:
        raise Problem("rate_limited", "another backup is being read from this node; use another node or retry later")
    service.is_backing_up = True
    try:
        if call.query_as(BackupQuery).consistency != Consistency.STALE:
            await _catch_up(call)
        await call.node.replica.wait_archived()
        return await _stream(call)
    finally:
        service.is_backing_up = False


async def _catch_up(call: Call) -> None:
    """Wait until this node has applied every write acknowledged before the call."""
    leaders = call.service.leaders
    while True:
        since = leaders.changes
        try:
            await call.node.replica.read_barrier(deadline_s=max(0.01, call.left_s()))
            return
        except (NotLeader, Unavailable, Indeterminate) as error:
            if call.left_s() <= 0:
                code = error.code if isinstance(error, Unavailable) else "no_leader"
                raise call.service.no_leader(code) from None
        await leaders.wait(call.left_s(), since=since)


async def _stream(call: Call) -> web.StreamResponse:
    response = web.StreamResponse(headers={"Content-Type": CONTENT_TYPE})
    began_s = time.monotonic()
    sent = 0
    try:
        async with asyncio.timeout(STALL_S) as stall_timeout, aclosing(_frames(call)) as frames:
            # The first frame takes the snapshot, before the response headers are sent.
            first = await anext(frames)
            await response.prepare(call.request)
            await response.write(first)
            async for frame in frames:
                for start in range(0, len(frame), SLICE_BYTES):
                    stall_timeout.reschedule(asyncio.get_running_loop().time() + STALL_S)
                    await response.write(frame[start : start + SLICE_BYTES])
                sent += len(frame)
    except (TimeoutError, ArchiveBusy, sqlite3.Error) as error:
        if not response.prepared:
            raise Problem("rate_limited", f"the archive cannot be read now ({error}); retry the backup") from error
        # Abort the connection, so that the client notices that the backup is incomplete.
        log.error("backup aborted action=backup_failed by=%s error=%r", call.principal.name, error)
        if call.request.transport is not None:
            call.request.transport.abort()
        return response
    log.info(
        "backup sent action=backup by=%s bytes=%d took_s=%.1f", call.principal.name, sent, time.monotonic() - began_s
    )
    return response


def _frames(call: Call) -> AsyncGenerator[bytes, None]:
    node = call.node
    archive = node.archive if call.query_as(BackupQuery).archive else None
    backups = Backups(lambda: node.replica.machine, archive, node.identity.cluster_id or "", call.service.node_id)
    version = node.replica.machine.tables.version
    if version <= (parse_index(call.request.headers.get(VERSION_HEADER)) or version):
        return backups.frames()
    return wrapped(backups.frames(), version, lambda: _files(node.replica.machine.tables, archive))


async def _files(tables: Tables, archive: Archive | None) -> Files:
    by_kind: dict[str, list[str]] = {kind: [] for kind in KINDS}
    async for one in references(tables):
        by_kind[one.kind] += one.files
    optional = by_kind.pop(CHECKPOINT) + by_kind.pop(OTHER)

    def list_owned(outputs: Iterable[JobOutput]) -> list[str]:
        return [sha256 for reference, _ in owned_files(tables, outputs) for sha256 in reference.files]

    # They may have expired, which an older client would take for a loss.
    if archive is None:
        optional += list_owned(())
    else:
        optional += await archive.read(lambda connection: list_owned(undeleted_outputs(connection, tables)))
    return Files(list(chain.from_iterable(by_kind.values())), optional)


def routes() -> list[Route]:
    return [
        Route("GET", "/admin/backup", backup, (Role.ADMIN,), "Download a backup", "admin", is_local=True,
              redirects="A node that is not a voter redirects to a voter.",
              answers=[Answer(200, "A backup file; see `ringraft backup`. A file without its end record is truncated.",
                              str, CONTENT_TYPE)],
              problems=("rate_limited", "no_leader", "no_quorum", "starting", "shutting_down"),
              query=BackupQuery.schema()),
    ]  # fmt: skip
