"""Requests that one voter sends to another on its own behalf."""

from __future__ import annotations

import asyncio
import json
from typing import Any, Final, TypeVar

from ringraft.api.server.forward import Forwarded
from ringraft.api.server.service import Service, generate_key
from ringraft.auth.node_signature import SIGNATURE_HEADER
from ringraft.auth.principals import Principal, Role
from ringraft.duties.copying.peers import ANSWER_BYTES_MAX, PeerBehind, PeerError

REQUEST_S: Final = 5.0
DETAIL_CHARS_MAX: Final = 300

T = TypeVar("T")


async def ask_voter(
    service: Service,
    node_id: str,
    path: str,
    query: dict[str, Any],
    sent: dict[str, Any] | None = None,
    *,
    bytes_max: int = ANSWER_BYTES_MAX,
) -> T:
    """Send ``GET path`` to a voter, or POST ``sent``. The caller names the route's response type.

    Raises PeerError, TimeoutError, aiohttp.ClientError, OSError.
    """
    url = service.node_url(node_id)
    if url is None:
        raise PeerError(f"no address of {node_id} is known")
    method, data = ("GET", b"") if sent is None else ("POST", json.dumps(sent).encode())
    target = Forwarded(method, path, query, None).target
    principal = Principal(service.node_id, Role.PEER, service.node_id)
    signature = service.sign(principal, node_id, generate_key()[5:21], method, target, data)
    headers = {SIGNATURE_HEADER: signature} | ({"Content-Type": "application/json"} if data else {})
    async with (
        asyncio.timeout(REQUEST_S),
        service.node.client.request(
            method,
            url.rstrip("/") + target,
            data=data or None,
            headers=headers,
            allow_redirects=False,
            **service.node.channel.towards(node_id),
        ) as answer,
    ):
        raw = bytearray()
        async for part in answer.content.iter_any():
            raw += part
            if len(raw) > bytes_max:
                raise PeerError(f"{node_id} returned more than {bytes_max} bytes")
    try:
        response: T = json.loads(raw)
        body: object = response
    except (ValueError, RecursionError):
        body = None
    if not isinstance(body, dict):
        raise PeerError(f"{node_id} returned an unusable response (status {answer.status})")
    if answer.status != 200:
        kind = PeerBehind if body.get("code") in ("conflict", "starting") else PeerError
        raise kind(f"{node_id} refused with status {answer.status}: {str(body.get('detail'))[:DETAIL_CHARS_MAX]}")
    return response
