"""On a node without a Raft log, proxies ``/work/stream`` to a voter with the client's credential."""

from __future__ import annotations

import asyncio
from typing import Any

import aiohttp
from aiohttp import WSMsgType, web

from ringraft.api.server.forward import CONNECT_S_MAX
from ringraft.api.server.read_your_writes import STREAM_INDEX_HEADER, AcknowledgedIndex
from ringraft.api.server.route import Call
from ringraft.auth.problems import Problem
from ringraft.telemetry.trace import trace_headers

PATH = "/work/stream"
PING_S = 20.0
CLOSE_RESTART = 1012
"""The close code for a lost connection to the voter. The client should reconnect and resend with the same keys."""


async def proxy_to_cluster(call: Call, protocol: str, frame_bytes_max: int) -> web.StreamResponse:
    """Copy frames in both directions until one side closes."""
    upstream = await _connect(call, protocol, frame_bytes_max)
    downstream = web.WebSocketResponse(
        protocols=(protocol,), heartbeat=PING_S, max_msg_size=frame_bytes_max, compress=False
    )
    try:
        await downstream.prepare(call.request)
        ends = [
            asyncio.create_task(_copy_frames(downstream, upstream), name="pipe-to-cluster"),
            asyncio.create_task(_copy_frames(upstream, downstream, call.service.acknowledged), name="pipe-to-client"),
            asyncio.create_task(call.service.stopping.wait(), name="pipe-stopping"),
        ]
        try:
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in ends:
                task.cancel()
            await asyncio.gather(*ends, return_exceptions=True)
        await downstream.close(code=CLOSE_RESTART, message=b"the connection to the voter was lost")
    finally:
        await upstream.close()
    return downstream


async def _connect(call: Call, protocol: str, frame_bytes_max: int) -> aiohttp.ClientWebSocketResponse:
    authorization = call.request.headers.get("Authorization")
    headers = {"Authorization": authorization} if authorization is not None else {}
    headers |= trace_headers(call.request_id) | {STREAM_INDEX_HEADER: "1"}
    for url in call.node.cluster_addresses:
        try:
            async with asyncio.timeout(CONNECT_S_MAX):
                upstream: aiohttp.ClientWebSocketResponse = await call.node.client.ws_connect(
                    url.rstrip("/") + PATH,
                    protocols=(protocol,),
                    headers=headers,
                    max_msg_size=frame_bytes_max,
                    heartbeat=PING_S,
                    compress=0,
                    **call.node.channel.towards(),
                )
                return upstream
        except aiohttp.WSServerHandshakeError as error:
            if error.status in (401, 403):
                raise Problem("forbidden", "the cluster rejected this credential") from None
        except (aiohttp.ClientError, OSError, TimeoutError):
            continue
    raise Problem("no_leader", "no voter accepted a stream connection")


async def _copy_frames(source: Any, sink: Any, acknowledged: AcknowledgedIndex | None = None) -> None:
    try:
        async for message in source:
            if message.type is WSMsgType.BINARY:
                await sink.send_bytes(message.data)
            elif message.type is WSMsgType.TEXT and acknowledged is not None:
                acknowledged.note(message.data)
            else:
                return
    except (ConnectionResetError, aiohttp.ClientError):
        return
