"""Watches the voters' disks: predicts when they are full, and pauses self-play while its games cannot be kept.

The leader measures, and the pause goes through the log. So every voter grants by the same rule, and a new leader finds
the pause and ends it.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Mapping, Sequence
from typing import Final

from ringraft.data.plan import VOTER_COPIES_MIN
from ringraft.duties.duty import Duty, DutyContext
from ringraft.duties.file_replication import FileReplicator
from ringraft.settings.tree import DataSettings
from ringraft.state.commands import Op, PauseType, ResumeType
from ringraft.state.tables import Tables
from ringraft.state.training import datasets
from ringraft.state.training.decide.promotion import GAMES

log = logging.getLogger(__name__)

SAMPLES_MIN: Final = 20
"""Rounds before the first prediction: ten minutes by default."""
SAMPLES_MAX: Final = 1440
"""Rounds over which the growth is measured: twelve hours by default."""
ITEMS_PER_WORKER: Final = 8
"""The self-play items of one worker that may still finish once the pause begins."""
RESERVE_BYTES_MIN: Final = 1 << 20
RESUME_FACTOR: Final = 1.5
"""Self-play resumes with this many times the room at which it pauses, so that it does not stop again at once."""

Sample = tuple[float, int]
"""(time, bytes of a node's files)."""


def growth_bytes_per_s(samples: Sequence[Sample]) -> float:
    """The lower of the rates in the two halves of the samples. One large upload is then no trend."""
    if len(samples) < SAMPLES_MIN:
        return 0.0
    first, middle, last = samples[0], samples[len(samples) // 2], samples[-1]
    rates = ((end[1] - start[1]) / max(end[0] - start[0], 1e-3) for start, end in ((first, middle), (middle, last)))
    return max(0.0, min(rates))


def reserve_bytes(tables: Tables, spare_bytes: int, model_bytes: int) -> int:
    """The room at which self-play pauses: enough for the items that run, and for a training's state and model."""
    items = ITEMS_PER_WORKER * max(1, sum(node.is_up and node.is_worker for node in tables.nodes.values()))
    newest = max(tables.datasets.values(), key=lambda one: one.next_wall_ms, default=None)
    wanted = model_bytes
    if newest is not None:
        before = datasets.window_start(tables, newest, (0, items, 0))
        wanted += newest.state_bytes + newest.totals.since(before).size_bytes
    return max(RESERVE_BYTES_MIN, min(spare_bytes, wanted))


class DiskSpace(Duty):
    """It leaves its prediction in ``FileReplicator.full_in_s``."""

    def __init__(self, context: DutyContext, files: FileReplicator, settings: DataSettings) -> None:
        super().__init__(context)
        self._files = files
        self._settings = settings
        self._samples: dict[str, deque[Sample]] = {}

    async def run(self) -> None:
        """Take one measurement, and pause or resume self-play if needed."""
        if not self.leads():
            self._samples, self._files.full_in_s = {}, {}
            return
        tables, now_s, reports = self._tables, self._clock.monotonic_s(), self._files.catalog.nodes
        # With an object store, a voter's files are only a cache.
        voters = [] if self._settings.store else [one for one in self._files.sites().values() if one.is_voter]
        room = {one.node_id: one.room_bytes for one in voters if one.is_up}
        self._samples = {name: self._samples.get(name) or deque(maxlen=SAMPLES_MAX) for name in room}
        for name, samples in self._samples.items():
            if reports[name].is_all:
                samples.append((now_s, reports[name].size_bytes))
        rates = {name: growth_bytes_per_s(samples) for name, samples in self._samples.items()}
        self._files.full_in_s = {name: room[name] / rate for name, rate in rates.items() if rate}
        if self._files.has_settled() and (op := self._change(tables, room)):
            await self._try(op)

    def _change(self, tables: Tables, room: Mapping[str, int]) -> Op | None:
        paused = tables.paused.get(GAMES)
        if (paused is not None and not paused.why) or not (room or self._settings.store):
            return None
        models = (self._files.catalog.holders(one.model.hex()) for one in tables.configs.values() if one.model)
        reserve = reserve_bytes(tables, self._settings.spare_bytes, max((one[0] for one in models if one), default=0))
        wanted = reserve * (1 if paused is None else RESUME_FACTOR)
        full = sorted(name for name, room_bytes in room.items() if room_bytes < wanted)
        # A voter that is down does not pause self-play: its share of the copies is made when it returns.
        if len(room) - len(full) >= min(self._settings.copies, VOTER_COPIES_MIN, len(room)):
            return None if paused is None else ResumeType(GAMES, is_automatic=True)
        if paused is not None:
            return None
        why = f"there is no disk space for more games on {', '.join(full)}"
        log.error("self-play is paused: %s action=disks_full reserve_bytes=%d", why, reserve)
        return PauseType(GAMES, why)
