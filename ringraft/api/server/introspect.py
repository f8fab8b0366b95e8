"""Token introspection: a node without a Raft log asks a voter who owns a credential."""

from __future__ import annotations

import asyncio
import logging
from typing import Any

import aiohttp

from ringraft.access.credentials import CREDENTIAL_CHARS_MAX
from ringraft.api.server.context import ServedNode
from ringraft.auth.principals import Principal, Role
from ringraft.auth.problems import Problem
from ringraft.client.tokens import digest_of
from ringraft.reach.address_book import strip_scheme

log = logging.getLogger(__name__)

CACHE_S = 2.0
"""The time for which a lookup result is cached. A revoked token works on this node for at most this long."""

CACHE_MAX = 1024
LOOKUPS_MAX = 32
"""The limit on concurrent lookups, so that invented credentials cannot cause unbounded requests."""

REQUEST_S = 2.0


class Introspector:
    """Looks up credentials and caches the results briefly."""

    def __init__(self, node: ServedNode) -> None:
        self._node = node
        self._cache: dict[bytes, tuple[float, Principal | None]] = {}
        self._lookups = 0

    async def principal(self, authorization: str) -> Principal | None:
        """The credential's owner, or None if it is unknown. Raises Problem if no voter responds."""
        if len(authorization) > CREDENTIAL_CHARS_MAX:
            return None
        digest, now_s = digest_of(authorization), asyncio.get_running_loop().time()
        until_s, known = self._cache.get(digest, (0.0, None))
        if now_s < until_s:
            return known
        if self._lookups >= LOOKUPS_MAX:
            raise Problem("rate_limited", f"{LOOKUPS_MAX} credential lookups are already in progress; retry later")
        self._lookups += 1
        try:
            principal = await self._ask(authorization)
        finally:
            self._lookups -= 1
        if len(self._cache) >= CACHE_MAX:
            del self._cache[next(iter(self._cache))]
        self._cache[digest] = (now_s + CACHE_S, principal)
        return principal

    async def _ask(self, authorization: str) -> Principal | None:
        urls = {strip_scheme(url): url for url in self._node.cluster_addresses}
        for address in self._node.book.order(urls):
            try:
                async with self._node.client.get(
                    f"{urls[address].rstrip('/')}/whoami",
                    headers={"Authorization": authorization},
                    timeout=aiohttp.ClientTimeout(total=REQUEST_S),
                    allow_redirects=False,
                    **self._node.channel.towards(),
                ) as answer:
                    if answer.status in (401, 403):
                        return None
                    if answer.status == 200:
                        return _principal(await answer.json())
            except (aiohttp.ClientError, OSError, TimeoutError, ValueError) as error:
                log.debug("credential lookup failed action=whoami_failed address=%s error=%r", address, error)
        raise Problem("no_leader", "no voter could be reached to verify this credential")


def _principal(response: Any) -> Principal:
    """Parse a ``/whoami`` response. Raises ValueError."""
    if not isinstance(response, dict) or not isinstance(response.get("name"), str):
        raise ValueError("the response to /whoami has no name")
    node_id = response.get("node_id")
    return Principal(response["name"], Role(str(response.get("role"))), node_id if isinstance(node_id, str) else None)
