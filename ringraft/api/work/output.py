"""The output of a work item's latest attempt, fetched from the node that ran it."""

from __future__ import annotations

import asyncio
import os
from contextlib import closing
from pathlib import Path
from typing import Any, BinaryIO

from aiohttp import web

from ringraft.api.server.forward import Forwarded
from ringraft.api.server.route import Call, Reply
from ringraft.api.server.stream_proxy import StreamProxy, ask_node, from_cluster
from ringraft.archive.store import ArchiveBusy
from ringraft.auth.problems import Problem
from ringraft.relay.wire import Head
from ringraft.worker.logs import HALF_BYTES

TAIL_BYTES_MAX = 256 * 1024
"""How much of the end is sent; the whole file lies on the worker."""

CHUNK_BYTES = 64 * 1024
FOLLOW_POLL_S = 0.5
FOLLOW_S_MAX = 3600.0
"""A reader that follows for longer has to ask again."""

TEXT_TYPE = "text/plain; charset=utf-8"


async def work_log(call: Call) -> Reply | web.StreamResponse:
    """The output, from here if it ran here last, else from where it did."""
    work_id, service = call.params["id"], call.service
    if not call.is_forwarded:
        if not service.has_log:
            # Only the cluster knows whether another node has tried it since.
            return await from_cluster(call, Forwarded("GET", call.request.path, call.query, None))
        node_id = await _ran_on(call, work_id)
        if node_id != service.node_id:
            return await _fetched(call, work_id, node_id)
    path: Path | None = call.node.worker.log_path(work_id) if call.node.worker is not None else None
    if path is None:
        raise Problem("not_found", f"{service.node_id} keeps no output of {work_id}")
    return await _local(call, work_id, path)


async def _ran_on(call: Call, work_id: str) -> str:
    item: dict[str, Any] | None = call.node.replica.machine.item(work_id)
    if item is None and call.node.archive is not None:
        try:
            item = await call.node.archive.item(work_id)
        except ArchiveBusy as error:
            raise Problem("rate_limited", str(error)) from None
    if item is None:
        raise Problem("not_found", f"there is no item {work_id}")
    if item["lease"] is not None:
        return str(item["lease"]["node_id"])
    if item["history"]:
        return str(item["history"][-1]["node_id"])
    raise Problem("not_found", f"{work_id} has not been tried yet")


async def _local(call: Call, work_id: str, path: Path) -> Reply | web.StreamResponse:
    try:
        file = await asyncio.to_thread(_open_tail, path)
    except FileNotFoundError:
        raise Problem("not_found", f"the output of {work_id} is gone from this node") from None
    with closing(GrowingFile(path, file)) as growing:
        if not call.query.get("follow"):
            return Reply(await asyncio.to_thread(file.read, TAIL_BYTES_MAX), content_type=TEXT_TYPE)
        return await _follow(call, work_id, growing)


class GrowingFile:
    """An output that is read on as it grows, also when it loses its older half and goes on in another file."""

    def __init__(self, path: Path, file: BinaryIO) -> None:
        self._path = path
        self._file = file

    def read(self) -> bytes:
        """What comes next; nothing when that is not written yet."""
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
        present.seek(HALF_BYTES)
        return present.read(CHUNK_BYTES)

    def close(self) -> None:
        self._file.close()


def _open_tail(path: Path) -> BinaryIO:
    file = path.open("rb")
    file.seek(max(0, os.fstat(file.fileno()).st_size - TAIL_BYTES_MAX))
    return file


async def _follow(call: Call, work_id: str, growing: GrowingFile) -> web.StreamResponse:
    response = web.StreamResponse(headers={"Content-Type": TEXT_TYPE})
    await response.prepare(call.request)
    loop = asyncio.get_running_loop()
    end_s = loop.time() + FOLLOW_S_MAX
    while loop.time() < end_s and not call.service.stopping.is_set():
        # Asked before reading: what was written before the end is sent before the stream ends.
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
    """The output of a node that says itself where it is and what it sends."""
    follows = bool(call.query.get("follow"))
    within_s = FOLLOW_S_MAX if follows else max(call.left_s(), 0.05)
    output = _Output(call, node_id, work_id, None if follows else TAIL_BYTES_MAX)
    target = Forwarded("GET", f"/work/item/{work_id}/log", call.query, None).target
    try:
        async with asyncio.timeout(within_s):
            return await ask_node(call, output, target, {}, idle_s=within_s)
    except TimeoutError:
        raise output.broken(f"{node_id} took longer than {within_s:g} s") from None


class _Output(StreamProxy):
    """What a worker answers, as text whatever it says it is, and no longer than agreed."""

    def __init__(self, call: Call, node_id: str, work_id: str, bytes_max: int | None) -> None:
        super().__init__(call, node_id)
        self._work_id = work_id
        self._left_bytes = bytes_max

    async def begin(self, head: Head) -> None:
        if head["status"] == 404:
            raise Problem("not_found", f"{self.node_id} keeps no output of {self._work_id}")
        if head["status"] != 200:
            raise Problem("unreachable", f"{self.node_id} gave no output of {self._work_id}: status {head['status']}")
        await super().begin({"status": 200, "headers": {"Content-Type": TEXT_TYPE}})

    async def take(self, data: bytes) -> None:
        if self._left_bytes is not None:
            data = data[: self._left_bytes]
            self._left_bytes -= len(data)
        if data:
            await super().take(data)
