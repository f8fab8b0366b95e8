"""Pools of rented machines."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

from ringraft.client.cluster import Client

PROVIDER_S = 25
"""The time that the cluster gets for a call to a provider."""
_SLOW: dict[str, Any] = {"params": {"timeout_s": PROVIDER_S}, "wait_s": PROVIDER_S}


class Pools:
    """Adds, reads and removes pools. ``settings`` is the content of a pool.yaml, and money is in dollars.

    Each method raises ApiError for an error response and Unreachable when no node answers in time.
    """

    def __init__(self, client: Client) -> None:
        self.client = client

    async def offers(self, settings: Mapping[str, Any]) -> dict[str, Any]:
        """Return the cheapest offers as ``items``, and as ``no_offer`` why none would be rented. Rents nothing."""
        found: dict[str, Any] = await self.client.post("/pools/offers", dict(settings), **_SLOW)
        return found

    async def add(self, settings: Mapping[str, Any]) -> dict[str, Any]:
        """Add a pool, or change the one with that name. Returns ``status``, ``name`` and ``warnings``."""
        return await self._write("POST", "/pools", json=dict(settings))

    async def all(self) -> list[dict[str, Any]]:
        """Return every pool, as ``get`` does."""
        return list((await self.client.get("/pools"))["items"])

    async def get(self, name: str) -> dict[str, Any]:
        """Return a pool with its ``machines``, its ``spend``, and why it is ``not_growing``."""
        found: dict[str, Any] = await self.client.get(_path(name))
        return found

    async def access(self, name: str) -> dict[str, str | None]:
        """Return, for each voter, why it cannot use the pool's provider, or None if it can."""
        found = await self.client.get(f"{_path(name)}/access", **_SLOW)
        return {one["node_id"]: one["fault"] for one in found["items"]}

    async def pause(self, name: str) -> dict[str, Any]:
        """Rent no more machines. Those that the pool has go on until they are idle."""
        return await self._write("POST", f"{_path(name)}/pause")

    async def resume(self, name: str) -> dict[str, Any]:
        """Rent again, and forget the pool's failures."""
        return await self._write("POST", f"{_path(name)}/resume")

    async def remove(self, name: str, *, force: bool = False) -> dict[str, Any]:
        """Give the machines back, after which the pool goes. With ``force`` it goes at once, and leaves them."""
        return await self._write("DELETE", _path(name), params={"force": "true"} if force else None)

    async def _write(self, method: str, path: str, **options: Any) -> dict[str, Any]:
        done: dict[str, Any] = (await self.client.request(method, path, key=self.client.new_key(), **options)).body
        return done


def _path(name: str) -> str:
    return f"/pools/{quote(name, safe='')}"
