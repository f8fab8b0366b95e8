"""The relay connections that a voter holds: at most one per worker."""

from __future__ import annotations

import time
from dataclasses import dataclass

from ringraft.relay.link import Link
from ringraft.responses.cluster import HeldTunnel


class Refused(Exception):
    """A connection was refused. ``code`` is the API's error code."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code


@dataclass(frozen=True, slots=True)
class _Connection:
    link: Link
    incarnation: int


class TunnelRegistry:
    """The connections by node id. A newer incarnation replaces an older one."""

    def __init__(self, *, connections_max: int) -> None:
        self._connections_max = connections_max
        self._connections: dict[str, _Connection] = {}

    def __len__(self) -> int:
        return len(self._connections)

    def check(self, node_id: str, incarnation: int) -> None:
        """Raise Refused if a connection from this node would not be accepted."""
        current = self._connections.get(node_id)
        if current is not None and current.incarnation > incarnation:
            raise Refused(
                "conflict",
                f"{node_id} is already connected to this relay with the newer incarnation {current.incarnation}",
            )
        if current is None and len(self._connections) >= self._connections_max:
            raise Refused(
                "rate_limited",
                f"this node holds {self._connections_max} relay connections (relay.connections_max); ask another voter",
            )

    async def hold(self, node_id: str, incarnation: int, link: Link) -> str:
        """Run ``link`` until it ends, replacing an older one. Return the reason why it ended. Raises Refused."""
        self.check(node_id, incarnation)
        before = self._connections.get(node_id)
        self._connections[node_id] = held = _Connection(link, incarnation)
        try:
            if before is not None:
                await before.link.close(message=b"the node has a newer connection")
            return await link.run()
        finally:
            if self._connections.get(node_id) is held:
                del self._connections[node_id]

    def link(self, node_id: str) -> Link | None:
        """Return the open connection to a node, or None."""
        held = self._connections.get(node_id)
        return held.link if held is not None and held.link.is_open else None

    def rows(self) -> list[HeldTunnel]:
        """Return one row per connection for ``/relay/status``, sorted by node id."""
        now_s = time.monotonic()
        return [
            {
                "node_id": node_id,
                "incarnation": held.incarnation,
                "age_s": round(now_s - held.link.began_s, 3),
                "requests": held.link.served,
                "under_way": len(held.link.mux),
            }
            for node_id, held in sorted(self._connections.items())
        ]

    async def close(self) -> None:
        """Close all connections. The workers then connect to another voter."""
        for held in list(self._connections.values()):
            await held.link.close(message=b"this node is stopping")
