"""Warns of a model that a request names and no node has.

Each item would wait ``data.wait_s`` for it on every attempt, and keep a worker from other work meanwhile.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from ringraft.cli.support.output import say
from ringraft.client import ApiError, Client, ClientError
from ringraft.client.transfer import SHA256

MODEL_FIELDS: Final = ("model", "candidate", "opponent", "opponents", "agents", "seats")
LOOK_S: Final = 5.0
"""The time for all models together. Those that are not found out about by then get no warning."""


async def warn_of_missing_models(client: Client, config: Mapping[str, Any]) -> None:
    """Print a warning for each model in ``config`` that no running node can give."""
    values = (config.get(field) for field in MODEL_FIELDS)
    players = (one for value in values for one in (value if isinstance(value, list) else [value]))
    names = dict.fromkeys(one.partition("@")[0] for one in players if isinstance(one, str))
    with suppress(TimeoutError, ClientError):
        async with asyncio.timeout(LOOK_S):
            for sha256 in filter(SHA256.match, names):
                if await _is_missing(client, sha256):
                    say(f"warning: no running node has the model {sha256}; upload it with: ringraft data put FILE")


async def _is_missing(client: Client, sha256: str) -> bool:
    first_byte = {"Range": "bytes=0-0"}
    try:
        await client.download(f"/data/file/{sha256}", lambda _: None, params={"anywhere": "true"}, headers=first_byte)
    except ApiError as error:
        return error.code == "not_found"
    return False
