"""The built-in work type ``sync``: runs a replication round now, or fetches files to the worker that claims it."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any, Final, Protocol

from ringraft.base import schema
from ringraft.client import ClientError

WORK_TYPE: Final = "sync"
WAIT_S: Final = 600.0
WAIT_S_MAX: Final = 86_400.0
POLL_S: Final = 1.0
FILES_MAX: Final = 4096

ARGUMENTS: Final = schema.Object(
    {
        "files": schema.Field(
            schema.Array(schema.String(64, 64, "^[0-9a-f]{64}$", "a SHA-256 in hexadecimal"), FILES_MAX, 1),
            "Fetch these files to one worker instead of replicating all files. Choose the worker with target_node.",
        ),
        "wait_s": schema.Field(
            schema.Number(0, WAIT_S_MAX), f"Seconds to wait until all files are replicated; default {WAIT_S:g}."
        ),
    }
)


class Cluster(Protocol):
    """The part of the cluster client that ``run`` uses."""

    async def get(self, path: str) -> Any: ...

    async def post(self, path: str, body: Mapping[str, Any]) -> Any: ...


async def run(cluster: Cluster, config: Mapping[str, Any]) -> dict[str, Any]:
    """Wait until every file is fully replicated or no further copy is possible, and return the counts.

    Raises ClientError if the cluster does not answer within ``wait_s``.
    """
    if "files" in config:
        # The worker has already fetched the files, as the item's inputs.
        return {"files": len(config["files"]), "lacking": 0}
    ends_s = asyncio.get_running_loop().time() + config.get("wait_s", WAIT_S)
    first: dict[str, Any] | None = None
    while True:
        is_over = asyncio.get_running_loop().time() >= ends_s
        try:
            status = await cluster.get("/sync/status")
            if first is None and (is_over or status["is_settled"]):
                first = await cluster.post("/sync/plan", {})
                status = await cluster.get("/sync/status")
        except ClientError:
            # The leader may have changed. The next one rebuilds its catalog within one round.
            if is_over:
                raise
        else:
            if first is not None and (is_over or status["lacking"] == status["waiting"]):
                return {
                    "files": status["files"],
                    "lacking": status["lacking"],
                    "copies": first["copies_count"],
                    "removals": first["removals_count"],
                }
        await asyncio.sleep(POLL_S)
