"""The leader's duty that compares the workers' match results, and records the outliers."""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import Final

from ringraft.archive.store import ArchiveBusy
from ringraft.duties.duty import Duty, DutyContext
from ringraft.state.commands import MarkOutlier
from ringraft.state.training.outliers import set_aside
from ringraft.training.history.results import Results
from ringraft.training.ratings.results import WALL_MS_MAX

log = logging.getLogger(__name__)

EVERY_S: Final = 5.0


class Outliers(Duty):
    def __init__(self, context: DutyContext, results: Results) -> None:
        super().__init__(context)
        self._results = results

    async def run(self) -> None:
        tables = self._tables
        if not self.leads():
            return
        counted = {name: range(one.wall_ms, WALL_MS_MAX) for name, one in tables.outliers.items()}
        counted |= {name: range(0) for name in set_aside(tables)}
        with suppress(ArchiveBusy):
            for one in await self._results.recent.search(counted):
                if one.rival is None:
                    log.warning("a worker is an outlier action=outlier_found node=%s cause=%s", one.node_id, one.cause)
                    await self._try(MarkOutlier(one.node_id, one.since_wall_ms, one.cause))
