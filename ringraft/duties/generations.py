"""After an upgrade, writes the generations that only the archive knows to the log. They keep the numbers they had."""

from __future__ import annotations

import logging
from typing import Final

from ringraft.archive.backlog import Backlog
from ringraft.archive.store import Archive, ArchiveBusy
from ringraft.consensus.base import ProposalError
from ringraft.duties.duty import Duty, DutyContext
from ringraft.run_key import RunKey
from ringraft.state.commands import RecallGenerations
from ringraft.state.training.decide.generation import GENERATIONS_MAX, RECALLED_MAX, recall_basis
from ringraft.training.history.lines import read_lines
from ringraft.training.history.results import Results

log = logging.getLogger(__name__)

RECALL_EVERY_S: Final = 1.0
RECALL_DEADLINE_S: Final = 600.0


class GenerationRecaller(Duty):
    def __init__(self, context: DutyContext, *, archive: Archive, backlog: Backlog, results: Results) -> None:
        super().__init__(context)
        self._archive = archive
        self._backlog = backlog
        self._results = results

    async def run(self) -> None:
        waiting = [key for key, one in self._tables.ancestries.items() if one.awaits_recall] if self.leads() else []
        try:
            for key in waiting:
                await self._recall(key)
        except (ArchiveBusy, ProposalError, TimeoutError) as fault:
            log.info("cannot record the earlier generations yet action=duty_waits fault=%r", fault)

    async def _recall(self, key: str) -> None:
        basis, variant = recall_basis(self._tables, key), RunKey.of(key).variant
        index = self._replica.machine.index
        await self._backlog.wait_stored(index)
        if self._backlog.is_scanning or (len(self._backlog) and self._archive.archived_index < index):
            return
        now_ms = self._clock.wall_ms()
        [line] = await read_lines(self._archive, self._results, self._tables, variant, [key], now_ms, GENERATIONS_MAX)
        rows = [row for row in line.rows if row["generation"] > self._tables.ancestries[key].newest]
        for first in range(0, len(rows) or 1, RECALLED_MAX):
            part = tuple(
                (
                    row["generation"],
                    bytes.fromhex(row["model"]),
                    row["at_wall_ms"],
                    row["work_id"] or "",
                    bytes.fromhex(row["parent"] or ""),
                )
                for row in rows[first : first + RECALLED_MAX]
            )
            await self._propose(RecallGenerations(key, part, basis if first + RECALLED_MAX >= len(rows) else None))
