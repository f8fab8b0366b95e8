"""Serves the log file on a worker's own disk, for output that the voters do not have."""

from __future__ import annotations

import asyncio
import os
from contextlib import closing
from pathlib import Path
from typing import BinaryIO

from aiohttp import web

from ringraft.api.server.forward import Forwarded
from ringraft.api.server.route import Call, Reply
from ringraft.api.server.stream_proxy import StreamProxy, ask_node
from ringraft.auth.problems import Problem
from ringraft.client.fields import fields_of
from ringraft.relay.wire import Head
from ringraft.requests.output import LogQuery
from ringraft.worker.reporting.logs import CONTINUES_AT, KEPT_BYTES

CHUNK_BYTES = 64 * 1024
FOLLOW_POLL_S = 0.5
FOLLOW_S_MAX = 3600.0
"""The longest time that one request follows the output."""

TEXT_TYPE = "text/plain; charset=utf-8"


async def worker_log(call: Call, node_id: str) -> Reply | web.StreamResponse:
    """The end of the item's newest log file on node ``node_id``."""
    return await (local_log(call) if node_id == call.service.node_id else _fetched(call, call.params["id"], node_id))


async def local_log(call: Call) -> Reply | web.StreamResponse:
    """The end of the item's newest log file on this node."""
    work_id = call.params["id"]
    path: Path | None = call.node.worker.log_path(work_id) if call.node.worker is not None else None
    if path is None:
        raise Problem("not_found", f"{call.service.node_id} has no output of {work_id}")
    return await _local(call, work_id, path)


async def _local(call: Call, work_id: str, path: Path) -> Reply | web.StreamResponse:
    try:
        file = await asyncio.to_thread(_open_tail, path)
    except FileNotFoundError:
        raise Problem("not_found", f"the output of {work_id} was deleted on this node") from None
    with closing(GrowingFile(path, file)) as growing:
        if not call.query_as(LogQuery).follow:
            return Reply(await asyncio.to_thread(file.read, KEPT_BYTES), content_type=TEXT_TYPE)
        return await _follow(call, work_id, growing)


class GrowingFile:
    """Follows a growing log file, even when the worker replaces it with a shortened copy."""

    def __init__(self, path: Path, file: BinaryIO) -> None:
        self._path = path
        self._file = file

    def read(self) -> bytes:
        """The next bytes; empty if none have been written yet."""
        if part := self._file.read(CHUNK_BYTES):
            return part
        try:
            present = self._path.open("rb")
        except FileNotFoundError:
            return b""
        if os.path.sameopenfile(present.fileno(), self._file.fileno()):
            present.close()
            return b""
        self._file.close()
        self._file = present
        present.seek(CONTINUES_AT)
        return present.read(CHUNK_BYTES)

    def close(self) -> None:
        self._file.close()


def _open_tail(path: Path) -> BinaryIO:
    file = path.open("rb")
    file.seek(max(0, os.fstat(file.fileno()).st_size - KEPT_BYTES))
    return file


async def _follow(call: Call, work_id: str, growing: GrowingFile) -> web.StreamResponse:
    assert call.node.worker is not None
    response = web.StreamResponse(headers={"Content-Type": TEXT_TYPE})
    await response.prepare(call.request)
    loop = asyncio.get_running_loop()
    end_s = loop.time() + FOLLOW_S_MAX
    while loop.time() < end_s and not call.service.stopping.is_set():
        # Checked before reading, so that the last output is sent before the stream ends.
        is_running = any(run["work_id"].lower() == work_id.lower() for run in call.node.worker.status()["running"])
        part = await asyncio.to_thread(growing.read)
        if part:
            await response.write(part)
        elif not is_running:
            break
        else:
            await asyncio.sleep(FOLLOW_POLL_S)
    await response.write_eof()
    return response


async def _fetched(call: Call, work_id: str, node_id: str) -> web.StreamResponse:
    """Proxy an item's output from a worker, whose address and response are not trusted."""
    follows = call.query_as(LogQuery).follow
    within_s = FOLLOW_S_MAX if follows else max(call.left_s(), 0.05)
    output = _Output(call, node_id, work_id, None if follows else KEPT_BYTES)
    query = fields_of(lambda: LogQuery)(follow=True) if follows else {}
    target = Forwarded("GET", f"/work/item/{work_id}/log", query, None).target
    try:
        async with asyncio.timeout(within_s):
            return await ask_node(call, output, target, {}, idle_s=within_s)
    except TimeoutError:
        raise output.broken(f"{node_id} took longer than {within_s:g} s") from None


class _Output(StreamProxy):
    """Proxies a worker's response as plain text of bounded length."""

    def __init__(self, call: Call, node_id: str, work_id: str, bytes_max: int | None) -> None:
        super().__init__(call, node_id)
        self._work_id = work_id
        self._left_bytes = bytes_max

    async def begin(self, head: Head) -> None:
        if head["status"] == 404:
            raise Problem("not_found", f"{self.node_id} has no output of {self._work_id}")
        if head["status"] != 200:
            raise Problem(
                "unreachable", f"{self.node_id} did not return the output of {self._work_id}: status {head['status']}"
            )
        await super().begin({"status": 200, "headers": {"Content-Type": TEXT_TYPE}})

    async def take(self, data: bytes) -> None:
        if self._left_bytes is not None:
            data = data[: self._left_bytes]
            self._left_bytes -= len(data)
        if data:
            await super().take(data)
