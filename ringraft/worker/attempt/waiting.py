"""Tells the cluster why an attempt cannot go on, and which GPUs it has."""

from __future__ import annotations

import asyncio
import re
from typing import Final, Literal

from ringraft.bounds import WAITING_CHARS_MAX
from ringraft.client import ApiError, ClientError
from ringraft.client.fields import fields_of, if_given
from ringraft.client.work import UNFIT
from ringraft.requests.leases import LeaseRenewal, RenewRequest
from ringraft.worker.files.staging import Wait
from ringraft.worker.item import LeasedItem
from ringraft.worker.reporting.reports import Cluster

RETRY_S: Final = 5.0
SETUP_FIRST_S: Final = 2.0
SETUP_EVERY_S: Final = 10.0
"""When an attempt first reports the setup that it waits for, and how often after that. Each report is a write."""
GPU_WAIT: Final = Wait("waiting for a stopped program to save and to leave its GPUs, which can take its grace_s")
LONG_HASH: Final = re.compile(r"\b([0-9a-f]{12})[0-9a-f]{52}\b")


def upload_wait(error: Exception) -> Wait:
    """The error names the file once for each voter, so its hash is shortened."""
    return Wait("waiting to upload its results: " + LONG_HASH.sub(r"\1", str(error)))


class LeaseField:
    """Sends each new text with a renewal of its own, whose failure does no harm to the lease."""

    def __init__(self, cluster: Cluster, item: LeasedItem, name: Literal["waiting", "gpu_name"]) -> None:
        self._cluster = cluster
        self._item = item
        self._name = name
        self._text = self._sent = ""
        self._sending: asyncio.Task[None] | None = None
        self._is_closed = False

    def set(self, text: str) -> None:
        """An empty ``text`` says that a wait is over."""
        self._text = text[:WAITING_CHARS_MAX]
        if self._text != self._sent and not self._is_closed and (self._sending is None or self._sending.done()):
            self._sending = asyncio.create_task(self._send())

    def close(self) -> None:
        self._is_closed = True
        if self._sending is not None:
            self._sending.cancel()

    async def _send(self) -> None:
        is_sure = True
        while (text := self._text) != self._sent or not is_sure:
            lease = fields_of(lambda: LeaseRenewal)(
                work_id=self._item.work_id,
                token=self._item.token,
                waiting=if_given(text if self._name == "waiting" else None),
                gpu_name=if_given(text if self._name == "gpu_name" else None),
            )
            body = fields_of(lambda: RenewRequest)(node_id=self._item.node_id, leases=[lease])
            try:
                await self._cluster.post("/work/renew", body)
            except ClientError as error:
                if not (isinstance(error, ApiError) and error.status in UNFIT):
                    is_sure = False
                    await asyncio.sleep(RETRY_S)
                    continue
            self._sent, is_sure = text, True
