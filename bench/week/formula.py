"""Schedules the week with the priority formula of the earlier orchestrator, implemented from its description.

Queued items run strictly by priority and then in order of arrival, without fair share or ageing. When the queue is
empty, a worker runs self-play for a config chosen by a score: a weighted sum of factors, multiplied by boosts. The
description does not say how scores become a choice. Here the choice is random in proportion to the scores, which treats
low-scoring configs better than always taking the highest. Factors that are equal for all configs in this week
(exploration, improvement, quality, diversity, architecture) are omitted.
"""

from __future__ import annotations

import math
import random
from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from bench.week.plan import HOUR_S, ITEM_S, Config, Job, Machine, Week
from bench.week.ringraft_scheduler import LEASE_MS
from bench.week.scheduler import Grant

WEIGHTS: Final = {
    "staleness": 0.25, "velocity": 0.15, "training": 0.10, "deficit": 0.40, "information": 0.20, "cluster": 0.15,
}  # fmt: skip
GAMES_WANTED: Final = 100_000
BIG_BOARD: Final = 1.5
"""The factor on the game target for a big board."""
ELO_WANTED: Final = 2000.0
UNCERTAINTY_ELO: Final = 100.0
FEW_GAMES: Final = ((500, 500.0), (1_500, 100.0), (3_000, 30.0), (5_000, 3.0))
"""(game count, boost): the score of a config with fewer games is multiplied by the boost."""
STALE: Final = ((72 * HOUR_S, 10.0), (48 * HOUR_S, 7.0), (24 * HOUR_S, 5.0), (12 * HOUR_S, 3.0))
"""(age, boost) for a config whose newest data is older."""
CLUSTER_BOOST: Final = ((1_000, 2.0), (5_000, 1.5), (10_000, 1.2))
FLOOR_GAMES: Final = 3_000
FLOOR_SHARE: Final = 0.4
"""The minimum share of capacity for configs below ``FLOOR_GAMES``. Configs with almost no games get all of it."""


@dataclass(slots=True)
class ConfigState:
    """The formula's inputs for one config."""

    config: Config
    games: int
    newest_s: float = 0.0
    """The time of the last completed self-play item."""
    trains: int = 0
    """The number of queued trainings."""
    running: int = 0


def score(state: ConfigState, at_s: float) -> float:
    """Return a config's priority score, which has no upper bound."""
    config, games, age_s = state.config, state.games, at_s - state.newest_s
    gap = max(0.0, ELO_WANTED - config.elo)
    factors = {
        "staleness": min(1.0, max(0.0, (age_s / HOUR_S - 1) / 3)),
        "velocity": 1 - math.exp(-config.elo_per_day / 33.3),
        "training": 1.0 if state.trains else 0.0,
        "deficit": max(0.0, 1 - games / (GAMES_WANTED * (BIG_BOARD if config.is_big else 1))),
        "information": 0.4 * UNCERTAINTY_ELO / 300
        + 0.3 * gap / 500
        + 0.03 * UNCERTAINTY_ELO / math.sqrt(max(1, games)),
        "cluster": _step(CLUSTER_BOOST, games) - 1,
    }
    rate = config.elo_per_day
    boost = 0.85 if rate == 0 else 0.6 + 0.4 * (1 - math.exp(-rate / 2)) + 0.2 * min(rate / 10, 1)
    boost *= min(3.0, 1 + gap / 500) if gap else 0.3
    boost *= 1.0 if config.players == 2 else 1.2
    boost *= _step(FEW_GAMES, games)
    boost *= next((times for older_s, times in STALE if age_s > older_s), 1.0)
    return boost * sum(WEIGHTS[name] * value for name, value in factors.items())


def choose(configs: Sequence[ConfigState], at_s: float, rng: random.Random) -> ConfigState:
    """Choose the config of the next self-play item."""
    few = [state for state in configs if state.games < FLOOR_GAMES]
    new = [state for state in few if state.games < FEW_GAMES[0][0]]
    running = sum(state.running for state in configs)
    if few and sum(state.running for state in few) < FLOOR_SHARE * running:
        configs = few
    return rng.choices(new or configs, [score(state, at_s) for state in new or configs])[0]


def _step(steps: Iterable[tuple[int, float]], games: int) -> float:
    return next((times for below, times in steps if games < below), 1.0)


class FormulaScheduler:
    """A scheduler that runs queued jobs by priority, and uses the formula to choose self-play when none is queued."""

    name = "formula"

    def __init__(self, week: Week) -> None:
        self._rng = random.Random(week.seed)
        self._states = {config.name: ConfigState(config, config.games) for config in week.configs}
        self._queues: dict[int, dict[int, deque[Job]]] = {}
        """The queued jobs by priority, highest first, and then by required GPU memory."""
        self._order: dict[str, int] = {}
        """Each job's arrival number."""
        self._jobs: dict[str, Job] = {}
        self._requeued: deque[tuple[float, Job]] = deque()
        """The jobs of machines that have left, with the time at which each is requeued."""
        self._token = 0

    def join(self, machine: Machine, at_s: float) -> None:
        """Do nothing: this scheduler does not track machines."""

    def leave(self, machine: Machine, held: Sequence[Grant], at_s: float, *, is_graceful: bool) -> None:
        for grant in held:
            self._states[grant.config].running -= grant.kind == "selfplay"
            if grant.item in self._jobs:
                self._requeued.append((at_s if is_graceful else at_s + LEASE_MS / 1000, self._jobs[grant.item]))

    def add(self, jobs: Sequence[Job], at_s: float) -> None:
        for job in jobs:
            self._order[job.name] = len(self._order)
            self._jobs[job.name] = job
            self._put(job)

    def _put(self, job: Job) -> None:
        if job.priority not in self._queues:
            self._queues[job.priority] = {}
            self._queues = dict(sorted(self._queues.items(), reverse=True))
        self._queues[job.priority].setdefault(job.vram_gb, deque()).append(job)
        self._states[job.config].trains += job.work_type == "training"

    def claim(self, machine: Machine, at_s: float) -> Grant | None:
        while self._requeued and self._requeued[0][0] <= at_s:
            self._put(self._requeued.popleft()[1])
        self._token += 1
        job = self._next(machine.model.vram_gb)
        if job is not None:
            self._states[job.config].trains -= job.work_type == "training"
            return Grant(job.name, self._token, job.kind, job.work_type, job.config, job.work_s)
        fitting = [state for state in self._states.values() if state.config.selfplay_gb <= machine.model.vram_gb]
        state = choose(fitting, at_s, self._rng)
        state.running += 1
        # As many games as the machine plays in the time that an item should take.
        games = max(1, round(ITEM_S * machine.model.speed / state.config.game_s))
        name, config = f"play-{self._token}", state.config
        return Grant(name, self._token, "selfplay", "selfplay", config.name, games * config.game_s, games)

    def _next(self, vram_gb: int) -> Job | None:
        for by_size in self._queues.values():
            fitting = [queue for needed, queue in by_size.items() if queue and needed <= vram_gb]
            if fitting:
                return min(fitting, key=lambda queue: self._order[queue[0].name]).popleft()
        return None

    def done(self, machine: Machine, grant: Grant, at_s: float) -> None:
        state = self._states[grant.config]
        if grant.kind == "selfplay":
            state.running -= 1
            state.games, state.newest_s = state.games + grant.games, at_s
        else:
            del self._jobs[grant.item]

    def tick(self, held: Sequence[tuple[Machine, Sequence[Grant]]], at_s: float) -> None:
        """Do nothing: this scheduler has no leases to renew, and computes scores on demand."""
