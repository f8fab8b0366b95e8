"""Warnings about submitted work: models that no node has, and items that fail or cannot run."""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from ringraft.cli.support.output import echo_err
from ringraft.client import ClientError
from ringraft.client.files import Files
from ringraft.client.items import Items

if TYPE_CHECKING:
    from ringraft.client import Client

CHECK_EVERY_S: Final = 3.0
REQUEST_S: Final = 3.0
ITEMS_MAX: Final = 50
"""The most items that one check reads per state."""
WARNINGS_MAX: Final = 20

LASTING_WAITS: Final = ("Held", "QueuePaused")
"""The reasons of ``work why`` that only a person ends."""


class GroupWarnings:
    """Finds the items of a group that fail, are held or fit no worker. Each distinct error is reported once."""

    def __init__(self, client: Client, group: str) -> None:
        self._items = Items(client, deadline_s=REQUEST_S)
        self._group = group
        self._reported: set[str] = set()
        self._unserved: str | None = None
        """The item that no worker could run at the last check."""
        self._next_s = 0.0

    async def new(self) -> list[str]:
        """Return the warnings that have not been returned yet.

        A failed request is ignored, and repeated by a later call.
        """
        if time.monotonic() < self._next_s or len(self._reported) >= WARNINGS_MAX:
            return []
        self._next_s = time.monotonic() + CHECK_EVERY_S
        texts: dict[str, str] = {}
        with suppress(ClientError):
            pending = await self._items.all(ITEMS_MAX, group=self._group, state="PENDING")
            for item in [*await self._items.all(ITEMS_MAX, group=self._group, state="FAILED"), *pending]:
                if lines := (item["error"] or "").splitlines():
                    work_id, ending = item["work_id"], "failed" if item["state"] == "FAILED" else "will be tried again"
                    texts.setdefault(lines[0], f"{work_id} {ending}: {lines[0]} (ringraft work logs {work_id})")
            if pending and await self._is_unserved(work_id := pending[0]["work_id"]):
                cause = f"no running worker can take {pending[0]['work_type']} items"
                texts[cause] = f"{cause} (ringraft work why {work_id})"
            for reason in (await self._items.why(work_id))["reasons"] if pending else ():
                if reason["code"] in LASTING_WAITS:
                    texts[reason["code"]] = f"{reason['detail']} (ringraft work why {work_id})"
        fresh = [cause for cause in texts if cause not in self._reported][: WARNINGS_MAX - len(self._reported)]
        self._reported.update(fresh)
        return [texts[cause] for cause in fresh]

    async def _is_unserved(self, work_id: str) -> bool:
        """Whether no worker could run the item at two checks in a row. A single check may hit a worker's restart."""
        capable = await self._items.capable(work_id)
        before, self._unserved = self._unserved, None if capable else work_id
        return not capable and before == work_id


MODEL_FIELDS: Final = ("model", "candidate", "opponent", "opponents", "agents", "seats")
MODEL_CHECK_S: Final = 5.0
"""The time limit for checking all models. Models that are not checked by then get no warning."""


async def warn_of_missing_models(client: Client, config: Mapping[str, Any]) -> None:
    """Print a warning for each model in ``config`` that no running node has.

    Every attempt would wait ``data.wait_s`` for such a model, and occupy a worker meanwhile.
    """
    import asyncio

    from ringraft.client.transfer import SHA256

    values = (config.get(field) for field in MODEL_FIELDS)
    players = (one for value in values for one in (value if isinstance(value, list) else [value]))
    names = dict.fromkeys(one.partition("@")[0] for one in players if isinstance(one, str))
    with suppress(TimeoutError, ClientError):
        async with asyncio.timeout(MODEL_CHECK_S):
            for sha256 in filter(SHA256.match, names):
                if await Files(client).is_missing(sha256):
                    echo_err(f"warning: no running node has the model {sha256}; upload it with: ringraft data put FILE")
