"""The progress of one attempt, as it is sent with the renewals of its lease."""

from __future__ import annotations

import asyncio
import logging
from typing import Any

from ringraft.data.store import StoreError
from ringraft.data.transfer import TransferFailed
from ringraft.worker.files.staging import Staging, named_files

logger = logging.getLogger(__name__)


class Progress:
    """Sends each new value once. A value that names files is held back until they are replicated."""

    def __init__(self, work_id: str, staging: Staging) -> None:
        self.last_sent: Any = None
        self._work_id = work_id
        self._staging = staging
        self._replicated: Any = None
        self._replicating: asyncio.Task[None] | None = None

    def to_send(self, progress: Any) -> Any:
        """The value for the next renewal, given the program's latest. None if there is nothing new."""
        if named_files(progress):
            if progress != self._replicated and (self._replicating is None or self._replicating.done()):
                self._replicating = asyncio.create_task(self._replicate(progress))
            progress = self._replicated
        if progress is None or progress == self.last_sent:
            return None
        self.last_sent = progress
        return progress

    def close(self) -> None:
        if self._replicating is not None:
            self._replicating.cancel()

    async def _replicate(self, progress: Any) -> None:
        try:
            await self._staging.send(named_files(progress))
        except (TransferFailed, StoreError) as error:
            logger.warning(
                "a checkpoint is not replicated yet action=not_carried work_id=%s error=%s", self._work_id, error
            )
        else:
            self._replicated = progress
