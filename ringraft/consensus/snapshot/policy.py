"""Decides when to create a snapshot: when one is due or requested, and one at a time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from ringraft.base.clock import Clock
from ringraft.consensus.base import SnapshotInfo, Unavailable
from ringraft.consensus.core.log import RaftLog
from ringraft.consensus.snapshot.coordinator import Snapshots


class SnapshotScheduler:
    """Creates a node's snapshots in a background task, one at a time, when one is due or requested."""

    def __init__(
        self,
        *,
        log: RaftLog,
        snapshots: Snapshots,
        clock: Clock,
        on_created: Callable[[float], None],
        on_failure: Callable[[BaseException], None],
    ) -> None:
        """``on_created`` receives the monotonic time at which the snapshot was started."""
        self._log = log
        self._snapshots = snapshots
        self._clock = clock
        self._on_created = on_created
        self._fail = on_failure
        self._task: asyncio.Task[None] | None = None
        self._is_halted = False

    def begin_if_due(self) -> None:
        if self._snapshots.is_due():
            self._begin()

    async def ask(self) -> SnapshotInfo:
        """Create a snapshot now, unless the latest snapshot covers all applied entries. Raises Unavailable."""
        started_s = self._clock.monotonic_s()
        index = self._log.applied_index()
        if index < 2:
            raise Unavailable("starting", "no entries have been applied yet, so there is nothing to snapshot")
        while not self._is_halted and self._snapshots.index < index:
            await asyncio.wait({self._begin()})
        if self._is_halted:
            raise Unavailable("shutting_down", "this node stopped before the snapshot was complete")
        took_ms = round((self._clock.monotonic_s() - started_s) * 1000)
        return SnapshotInfo(self._snapshots.index, self._snapshots.newest_bytes, took_ms)

    def halt(self) -> None:
        """Cancel the snapshot in progress and start no more."""
        self._is_halted = True
        if self._task is not None:
            self._task.cancel()

    async def stop(self) -> None:
        self.halt()
        if self._task is not None:
            await asyncio.gather(self._task, return_exceptions=True)

    def _begin(self) -> asyncio.Task[None]:
        if self._task is None or self._task.done():
            self._task = asyncio.get_running_loop().create_task(self._create())
        return self._task

    async def _create(self) -> None:
        begun_s = self._clock.monotonic_s()
        try:
            await self._snapshots.create()
            self._on_created(begun_s)
        except Exception as error:  # noqa: BLE001  # top of a task: the node logs the error and stops
            self._fail(error)
