"""Holds the relay connections of workers behind NAT, and finds the address at which to reach any other node."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

import aiohttp
from aiohttp import web

from ringraft.api.server.route import Route
from ringraft.api.server.service import Service
from ringraft.auth.problems import Problem
from ringraft.membership.base import Member, MemberState
from ringraft.reach.address_book import strip_scheme
from ringraft.relay.address_guard import AddressGuard, AddressRefused
from ringraft.relay.headers import pattern_fits, segments
from ringraft.relay.registry import TunnelRegistry

PREFIX: Final = "/relay/to/"

PROBE_S: Final = 2.0
"""The timeout for probing whether a node is directly reachable at an address that it advertises."""


class Relay:
    """Holds relay connections, and resolves how to reach other nodes."""

    def __init__(self, service: Service, table: Sequence[Route]) -> None:
        settings = service.node.settings
        self._service = service
        self._routes = [route for route in table if not route.is_proxy]
        self.config = settings.relay
        self.holder = TunnelRegistry(connections_max=settings.relay.connections_max)
        own = [settings.node.advertise or settings.node.bind, *settings.node.advertise_also]
        self._dial = AddressGuard(own, settings.relay.networks)

    def route(self, method: str, path: str) -> Route:
        """The route that a relayed request addresses. Raises Problem if it cannot be relayed."""
        parts = segments(path)
        found = [] if parts is None else [route for route in self._routes if pattern_fits(route.path, parts)]
        if not found:
            raise Problem("not_found", "unknown path on the target node; /openapi.json lists all routes")
        fitting = [route for route in found if route.method == method]
        if not fitting:
            allowed = ", ".join(sorted({route.method for route in found}))
            raise Problem(
                "method_not_allowed",
                f"{method} is not allowed for this path on the target node; allowed: {allowed}",
                headers={"Allow": allowed},
            )
        if fitting[0].upgrades:
            raise Problem("conflict", f"{path} is a WebSocket, which cannot be relayed")
        return fitting[0]

    async def reaches(self, member: Member) -> bool:
        """Whether one of the member's addresses is reachable from here and is served by that member."""
        for address in member.addresses:
            try:
                async with (
                    asyncio.timeout(PROBE_S),
                    self._service.node.client.get(
                        self._service.node.channel.url(await self._dial.checked(address)) + "/livez",
                        allow_redirects=False,
                        **self._service.node.channel.towards(member.node_id),
                    ) as answer,
                ):
                    if answer.headers.get("X-Ringraft-Node") == member.node_id:
                        return True
            except (aiohttp.ClientError, OSError, TimeoutError, AddressRefused):
                continue
        return False

    async def resolve(self, node_id: str) -> tuple[str, str, str]:
        """Find the way to a node that has no relay connection here. Raises Problem.

        Returns (node id to sign for, host:port to connect to, path prefix).
        """
        service = self._service
        member = service.node.membership.members().get(node_id)
        if node_id == service.node_id:
            return node_id, strip_scheme(service.node.peer_url(node_id) or ""), ""
        voters = service.node.voter_addresses()
        if node_id in voters:
            return node_id, strip_scheme(service.node.peer_url(node_id) or voters[node_id]), ""
        if member is None or member.state is MemberState.LEFT:
            raise Problem("not_found", f"no node {node_id} is known here; /peers lists the known nodes")
        if member.relay and member.relay != service.node_id:
            if member.relay not in voters:
                raise Problem("unreachable", f"{node_id} reports {member.relay} as its relay, which is not a voter")
            at = service.node.peer_url(member.relay) or voters[member.relay]
            return member.relay, strip_scheme(at), f"{PREFIX}{node_id}"
        if member.relay or not member.addresses:
            raise Problem("unreachable", f"{node_id} has no relay connection to this node")
        url = service.node.peer_url(node_id)
        try:
            return node_id, await self._dial.checked(strip_scheme(url) if url else member.addresses[0]), ""
        except AddressRefused as fault:
            raise Problem("forbidden", f"this node does not connect to {node_id}: {fault}") from None


RELAY = web.AppKey("relay", Relay)
