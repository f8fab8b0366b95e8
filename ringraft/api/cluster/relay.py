"""Routes of the relay, through which a node behind NAT is reached over its own outbound connection."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Any, Final

from aiohttp import web

from ringraft.api.server import strictjson
from ringraft.api.server.audit import audit_request, is_audited
from ringraft.api.server.middleware import authorise, check_replay
from ringraft.api.server.relay import PREFIX, RELAY
from ringraft.api.server.route import Answer, Call, Reply, Route
from ringraft.api.server.service import Service
from ringraft.api.server.stream_proxy import StreamProxy, ask_node
from ringraft.api.server.visibility.gate import GATE, viewer_of
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.schema import NODE_ID, Field, String
from ringraft.relay.headers import REQUEST_HEADERS, only, path_parameters
from ringraft.relay.link import Link
from ringraft.relay.registry import Refused
from ringraft.relay.responder import METHODS
from ringraft.relay.wire import FRAME_BYTES_MAX
from ringraft.requests.cluster import TunnelQuery
from ringraft.responses.cluster import OwnTunnel, RelayStatus

CONNECT_PATH: Final = "/relay/connect"
PATH_CHARS_MAX: Final = 2048
TARGET_CHARS_MAX: Final = 4096
JSON_DEPTH_MAX: Final = 8
"""The depth limit for parsing a relayed body for the audit log. No audited request nests deeper."""
PATH: Final = String(PATH_CHARS_MAX, 1, "^[!-~]+$", what="an ASCII path")


async def connect(call: Call) -> Reply | web.StreamResponse:
    """Accept the relay connection of a node that is not directly reachable."""
    service, query = call.service, call.query_as(TunnelQuery)
    node_id, relay = query.node_id, call.request.app[RELAY]
    call.principal.check_node(node_id)
    if not service.has_log:
        raise Problem("conflict", f"{service.node_id} is not a voter and holds no relay connections; use a voter")
    member = service.node.membership.members().get(node_id)
    if member is None or "voter" in member.roles:
        raise Problem("not_found", f"no worker {node_id} is known here; it must send a heartbeat first")
    try:
        relay.holder.check(node_id, query.incarnation)
    except Refused as fault:
        if fault.code == "rate_limited":
            service.overload.note_limit(f"relay.connections_max ({relay.config.connections_max})")
        raise Problem(fault.code, str(fault)) from None
    if not query.always and await relay.reaches(member):
        return Reply({"node_id": node_id, "reachable_via": "direct"})
    if call.request.headers.get("Upgrade", "").lower() != "websocket":
        raise Problem("bad_json", "this route is a WebSocket: connect with Upgrade: websocket")
    socket = web.WebSocketResponse(heartbeat=relay.config.ping_s, max_msg_size=FRAME_BYTES_MAX, compress=False)
    await socket.prepare(call.request)
    link = Link(socket, streams_max=relay.config.streams_max)
    closers = [asyncio.create_task(_close_at_shutdown(service, link), name="relay-stopping")]
    if not query.always:
        closers.append(asyncio.create_task(_close_when_reached(call, node_id, link), name="relay-probing"))
    try:
        await relay.holder.hold(node_id, query.incarnation, link)
    except Refused as fault:
        await link.close(message=str(fault).encode()[:120])
    finally:
        for task in closers:
            task.cancel()
        await asyncio.gather(*closers, return_exceptions=True)
    return socket


async def _close_at_shutdown(service: Service, link: Link) -> None:
    await service.stopping.wait()
    await link.close(message=b"this node is shutting down")


async def _close_when_reached(call: Call, node_id: str, link: Link) -> None:
    """A worker that was too busy to answer one probe would otherwise send all its files through this voter for good."""
    relay = call.request.app[RELAY]
    while True:
        await asyncio.sleep(relay.config.look_s)
        member = call.node.membership.members().get(node_id)
        if member is not None and await relay.reaches(member) and not len(link.mux):
            await link.close(message=b"this voter reaches the node directly now")
            return


async def to(call: Call) -> web.StreamResponse:
    """Relay a request to a node and stream its response back."""
    service, request = call.service, call.request
    node_id, relay = call.params["node_id"], call.request.app[RELAY]
    if not service.has_log:
        raise Problem("conflict", f"{service.node_id} is not a voter and cannot relay; use a voter")
    target = request.raw_path.partition(PREFIX)[2].partition("/")[2]
    # Drop an empty query, because the signed target must be identical on every node.
    target = f"/{target}".removesuffix("?")
    path = target.partition("?")[0]
    route = relay.route(request.method, path)
    # The target authorises the request again. This check only saves the round trip.
    authorise(call, route)
    check_replay(call, route)
    if Role.ADMIN in route.roles and not call.is_forwarded:
        service.host_rule.check(request.headers, writes=True)
    if len(target) > TARGET_CHARS_MAX:
        raise Problem("too_large", f"the path and query have more than {TARGET_CHARS_MAX} characters")
    if route.is_local and (viewer := viewer_of(call)) is not None:
        # A worker cannot tell whose its files and logs are.
        body = None if route.body is None else _document(call.body)
        await request.app[GATE].admit(call, viewer, route, path_parameters(route.path, path), body)
    if is_audited(route) and not call.is_forwarded:
        # The target treats a signed request as already audited.
        await audit_request(call, route, path, _document(call.body), node_id)
    headers = only(request.headers, REQUEST_HEADERS)
    try:
        async with asyncio.timeout(relay.config.request_s):
            return await ask_node(
                call, proxy := StreamProxy(call, node_id), target, headers, idle_s=relay.config.idle_s
            )
    except TimeoutError:
        raise proxy.broken(f"{node_id} took longer than {relay.config.request_s:g} s (relay.request_s)") from None


def _document(raw: bytes) -> Any:
    """Parse a relayed body for the checks here and the audit log. The target node validates it."""
    try:
        return strictjson.parse(raw, depth_max=JSON_DEPTH_MAX)
    except strictjson.NotStrict:
        return None


async def status(call: Call) -> RelayStatus:
    """Return the relay connections that this node holds, and how this node is reached."""
    service, outgoing = call.service, call.node.outgoing
    config = call.request.app[RELAY].config
    via: OwnTunnel = {"reachable_via": "direct", "holder": None, "requests": 0, "under_way": 0, "last_fault": None}
    return {
        "node_id": service.node_id,
        "holds": call.request.app[RELAY].holder.rows(),
        "own": outgoing.status() if outgoing is not None else via,
        "is_holder": service.has_log,
        "connections_max": config.connections_max,
        "streams_max": config.streams_max,
    }


def routes() -> list[Route]:
    forwarded = Route(
        "GET", PREFIX + "{node_id}/{path}", to, (Role.READER,), "Send a request to another node through this one",
        "relay",
        answers=[Answer(200, "The target node's response, with its status.", Any)],
        problems=("not_found", "method_not_allowed", "conflict", "too_large", "rate_limited", "unreachable"),
        path_fields={"node_id": Field(NODE_ID, "The target node."),
                     "path": Field(PATH, "A path on the target node.")},
        takes_bytes=True, is_proxy=True, is_local=True,
        doc="The target node authorises the request by the caller's role. Unknown paths, WebSockets and nested relays "
            "are rejected. `X-Ringraft-Served-By` names the node that responded. The status is 503 if the target is "
            "unreachable.",
    )  # fmt: skip
    writes = ("bad_json", "commit_unknown")
    return [
        Route("GET", CONNECT_PATH, connect, (Role.WORKER, Role.PEER), "Open the relay connection of a node behind NAT",
              "relay", upgrades=True, is_local=True, query=TunnelQuery.schema()),
        Route("GET", "/relay/status", status, (Role.READER,), "Get this node's relay status", "relay", is_local=True,
              answers=[Answer(200, "The relay connections that this node holds for others, and its own outgoing one.",
                              RelayStatus)]),
        *(replace(forwarded, method=method, problems=(*forwarded.problems, *(writes if method != "GET" else ())))
          for method in sorted(METHODS)),
    ]  # fmt: skip
