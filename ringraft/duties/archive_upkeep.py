"""Keeps a voter's archive small: runs the sweeps of ``archive.folding``, and deletes the output of removed items."""

from __future__ import annotations

import logging
import sqlite3
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Final

from ringraft.archive import folding
from ringraft.archive.folding import Sweep
from ringraft.archive.store import ArchiveBusy
from ringraft.auth import problems as errors
from ringraft.duties.copying.output import OutputSync
from ringraft.duties.voter_node import VoterNode
from ringraft.problems import storage
from ringraft.problems.problem import Problem
from ringraft.state.tables import Tables

log = logging.getLogger(__name__)

UPKEEP_S: Final = 1.0
ROUND_S: Final = 2.0
"""A round takes no further step after this time. With the pause between rounds, the archive mostly stores results."""
UPKEEP_DEADLINE_S: Final = 900.0
EARLY_FOLD_SHARE: Final = 0.5
"""From this share of ``archive.bytes_max`` on, items are folded as soon as they have left the queue."""


class ArchiveUpkeep:
    """Runs on every voter."""

    def __init__(self, node: VoterNode, output: OutputSync) -> None:
        self._node = node
        self._output = output
        self._seen: tuple[int, float] = (-1, 0.0)
        """The newest log index that a round has seen, and the monotonic time of the first such round."""
        self._spared_after = ""

    async def run(self) -> None:
        """One round. A failure, as on a full disk, also fails the archive's health check, and is tried again."""
        until_s, has_more = time.monotonic() + ROUND_S, True
        try:
            while has_more and time.monotonic() < until_s:
                has_more = await self._step()
        except (ArchiveBusy, sqlite3.Error) as fault:
            log.debug("the archive was not tidied action=archive_untidy fault=%s", fault)

    async def _step(self) -> bool:
        """Take one step of each task. Returns whether any has more to do."""
        has_more = False
        if self._is_complete():
            await self._release_spared()
            for sweep, before_ms in self._limits().items():
                has_more |= await self._sweep(sweep, before_ms)
        return await self._node.archive.tidy() or has_more

    def _is_complete(self) -> bool:
        return not self._node.archive.is_lacking

    def _limits(self) -> dict[Sweep, int]:
        """For each sweep, the time before which an item must have finished to be removed; 0 if the sweep is off."""
        node = self._node
        machine, now_s = node.replica.machine, node.clock.monotonic_s()
        if machine.index != self._seen[0]:
            self._seen = machine.index, now_s
        # The earlier of the leader's time and this voter's, so that one wrong clock removes nothing.
        now_ms = min(node.clock.wall_ms(), machine.wall_ms + round(1000 * (now_s - self._seen[1])))
        limits = machine.limits
        is_filling = node.archive.used_bytes >= EARLY_FOLD_SHARE * limits.archive_bytes_max
        ages_ms = {
            Sweep.FOLD: min(1, limits.archive_fold_after_ms) if is_filling else limits.archive_fold_after_ms,
            Sweep.FOLD_EARLIER: limits.archive_fold_earlier_after_ms,
            Sweep.PRUNE: limits.archive_retention_ms,
        }
        return {sweep: now_ms - max(age_ms, limits.retention_ms) if age_ms else 0 for sweep, age_ms in ages_ms.items()}

    async def _sweep(self, sweep: Sweep, before_ms: int) -> bool:
        node = self._node
        step = await node.archive.read(partial(folding.next_step, sweep=sweep, before_ms=before_ms))
        if step is None or not self._is_complete():
            return False
        items = node.replica.machine.tables.items
        in_state = {one.key for one in step.items if one.key in items}
        await self._forget(await node.archive.write(partial(folding.take_step, step=step, in_state=in_state)))
        return True

    async def _release_spared(self) -> None:
        node = self._node
        keys = await node.archive.read(partial(folding.spared_keys, after=self._spared_after))
        self._spared_after = keys[-1] if len(keys) == folding.SWEPT_AT_ONCE else ""
        if left := [key for key in keys if key not in node.replica.machine.tables.items]:
            await self._forget(await node.archive.write(partial(folding.release, keys=left)))

    async def _forget(self, keys: list[str]) -> None:
        # A new item may have taken the id. Output that stays behind is evicted in its turn.
        if gone := [key for key in keys if key not in self._node.replica.machine.tables.items]:
            with suppress(errors.Problem):
                await self._output.on_disk(self._output.store.forget, gone)

    def problems(self, tables: Tables) -> Iterator[Problem]:
        """The voters store the same items and output, so the leader's sizes stand for all."""
        node, node_id = self._node, self._node.settings.node.node_id
        yield from storage.large_archive(node_id, node.archive.used_bytes, tables.limits, self._is_complete())
        yield from storage.large_output(node_id, self._output.store.used_bytes, node.settings.data.output_bytes_max)
