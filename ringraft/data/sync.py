"""The work type ``sync``: have the sync plan carried out now, or files brought to the worker that runs it."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any, Final, Protocol

from ringraft.base import schema
from ringraft.client import ClientError

WORK_TYPE: Final = "sync"
WAIT_S: Final = 600.0
WAIT_S_MAX: Final = 86_400.0
LOOK_S: Final = 1.0
FILES_MAX: Final = 4096

ARGUMENTS: Final = schema.Object(
    {
        "files": schema.Field(
            schema.Array(schema.String(64, 64, "^[0-9a-f]{64}$", "a SHA-256 in hexadecimal"), FILES_MAX, 1),
            "Bring these files to the worker, and no more; name it with target_node.",
        ),
        "wait_s": schema.Field(
            schema.Number(0, WAIT_S_MAX), f"How long to wait for copies that lack; {WAIT_S:g} when left out."
        ),
    }
)


class Cluster(Protocol):
    """What it uses of a client."""

    async def get(self, path: str) -> Any: ...

    async def post(self, path: str, body: Mapping[str, Any]) -> Any: ...


async def run(cluster: Cluster, config: Mapping[str, Any]) -> dict[str, Any]:
    """Wait until no file lacks a copy, or nothing can be done about it; what was found.

    Raises ClientError when nobody could say so for ``wait_s``.
    """
    if "files" in config:
        # They were fetched before this began, as what any item names.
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
            # Leaders come and go; the next one knows as much after a round.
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
        await asyncio.sleep(LOOK_S)
