"""Reads from the cluster what an item leaves open, just before the item runs."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any, Final

from ringraft.client import ApiError
from ringraft.training.boards import class_key
from ringraft.worker.executors import Resolved
from ringraft.worker.reports import Cluster

READS_AT_ONCE: Final = 16
"""Dependencies of a plan that are read concurrently."""


async def plan(cluster: Cluster, item: Mapping[str, Any]) -> Resolved:
    """A plan gets the items that it waited for and the best model. Raises ClientError."""
    found: dict[str, Any] = {}
    names = item.get("depends_on") or []
    for start in range(0, len(names), READS_AT_ONCE):
        some = names[start : start + READS_AT_ONCE]
        found |= zip(some, await asyncio.gather(*(cluster.get(f"/work/item/{name}") for name in some)), strict=True)
    best = (await _models(cluster, item)).get("model")
    return Resolved(item.get("config") or {}, {"dependencies": found, "best": best})


async def _models(cluster: Cluster, item: Mapping[str, Any]) -> Mapping[str, Any]:
    """What the cluster knows of the item's config; empty before its first games. Raises ClientError."""
    key = class_key(item.get("config") or {})
    if not key:
        return {}
    try:
        found: Mapping[str, Any] = await cluster.get(f"/models/{key}")
    except ApiError as error:
        if error.status == 404:
            return {}
        raise
    return found
