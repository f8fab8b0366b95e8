"""Plays a world, and measures what users feel. Nothing here reads the scheduler's own numbers."""

from __future__ import annotations

import math
import random
from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import pairwise
from statistics import fmean
from typing import Final, TypeVar

from chaos.sim.scheduling.run import Lease, Run
from chaos.sim.scheduling.typical import Scenario
from chaos.sim.scheduling.worlds import DAY_MS, HOUR_MS, LOOPS_OWNER, MINUTE_MS, Jobs, Loop
from ringraft.state import commands as ops
from ringraft.state.training import campaigns

METRICS: Final = {
    "useful": "GPU time in % of the fleet's: busy, without lost warm-ups and without copies.",
    "share_error": "The points of useful GPU time that went to the wrong party: 55 to 45 is 5.",
    "job_wait": "A world's longest wait of a GPU job that is first in its owner's line, in hours.",
    "quick_wait": "The mean minutes from the submission of a single short job until its start.",
    "big_wait": "The same for jobs for a whole machine, and for gangs.",
    "cpu_wait": "Like job_wait, for jobs without GPUs.",
    "loop_stall": "The longest time in which a loop wants a GPU and has none, in hours.",
    "restarts": "Stopped engines for each GPU and day.",
    "generations": "Finished trainings for each loop and day.",
    "trainer_moves": "The trainings that ran on another machine than the one before, in %.",
}
LENGTH_SIGMA: Final = 0.6
"""The run times of one kind of job are log-normal: one in twenty takes 2.7 times the median."""
WAKE_MS: Final = 61_000
"""A real leader makes a pass each second, and the simulator only at events. This lets a loop's kept place lapse."""

Party = tuple[str, str]
"""An owner, and one of its loops or nothing."""
Key = TypeVar("Key")


@dataclass(slots=True)
class Job:
    jobs: Jobs
    number: int
    added_ms: int
    run_ms: float
    first_ms: int = 0
    """Its wait as the first in its owner's line: while none of the owner's older or more urgent jobs waits or runs."""
    started_ms: int | None = None


@dataclass(slots=True)
class Moment:
    """What counts from one event until the next."""

    at_ms: int = 0
    fair_gpus: dict[Party, float] = field(default_factory=dict)
    first_jobs: list[Job] = field(default_factory=list)
    stalled_loops: list[Party] = field(default_factory=list)


def score(scenario: Scenario, seed: int) -> dict[str, float | None]:
    """Return the ``METRICS``. Those that the world cannot show are None."""
    run = _ScoredRun(scenario, seed)
    run.play(run.watch)
    run.watch()
    return run.metrics()


def _party_of(work: Jobs | Loop) -> Party:
    return (work.owner, "") if isinstance(work, Jobs) else (LOOPS_OWNER, work.name)


def _divide(total: float, wanted: Mapping[Key, float], weights: Mapping[Key, float]) -> dict[Key, float]:
    """Divide by weight, and give nobody more than they want."""
    shares, order = {}, sorted(wanted, key=lambda key: wanted[key] / weights[key])
    for position, key in enumerate(order):
        shares[key] = min(wanted[key], total * weights[key] / sum(weights[other] for other in order[position:]))
        total -= shares[key]
    return shares


class _ScoredRun(Run):
    def __init__(self, scenario: Scenario, seed: int) -> None:
        super().__init__(scenario.world, seed)
        self._personas, self._seed = scenario.personas, seed
        self._weights = defaultdict(lambda: 10, {jobs.owner: jobs.weight for jobs in scenario.world.jobs})
        self._jobs: dict[str, Job] = {}
        self._unfinished: dict[str, Job] = {}
        self._counts = Counter[Jobs]()
        self._fair_ms: defaultdict[Party, float] = defaultdict(float)
        self._stalled_ms: dict[Party, int] = {}
        self._longest_stall_ms = 0
        self._last = Moment()

    # -- playing -----------------------------------------------------------------------------------------------

    def _add_job(self, jobs: Jobs) -> None:
        """The n-th job of a kind has the same length under every scheduler."""
        super()._add_job(jobs)
        self._counts[jobs] += 1
        rng = random.Random(f"{self._seed} {self.world.jobs.index(jobs)} {self._counts[jobs]}")
        job = Job(jobs, len(self._jobs), self.now_ms, jobs.run_ms * rng.lognormvariate(0, LENGTH_SIGMA))
        work_id = next(reversed(self.history.added))
        self._jobs[work_id] = self._unfinished[work_id] = job

    def _time_of(self, lease: Lease, usual_ms: int) -> float:
        time_ms = super()._time_of(lease, usual_ms)
        return self._jobs[lease.work_id].run_ms if self._personas and lease.work_id in self._jobs else time_ms

    def _finish(self, lease: Lease) -> None:
        super()._finish(lease)
        if isinstance(lease.work, Loop) and lease.work_type != "selfplay":
            self._after(WAKE_MS, self._wake)

    def _wake(self) -> None:
        if any(self.free_cards(name) for name in self.machines):
            self.leader.do(ops.Tick())

    # -- watching ----------------------------------------------------------------------------------------------

    def watch(self) -> None:
        passed_ms = self.now_ms - self._last.at_ms
        for party, gpus in self._last.fair_gpus.items():
            self._fair_ms[party] += gpus * passed_ms
        for job in self._last.first_jobs:
            job.first_ms += passed_ms
        self._stalled_ms = {party: self._stalled_ms.get(party, 0) + passed_ms for party in self._last.stalled_loops}
        self._longest_stall_ms = max([self._longest_stall_ms, *self._stalled_ms.values()])
        held: defaultdict[Party, float] = defaultdict(float)
        for lease in (lease for leases in self.running.values() for lease in leases):
            held[_party_of(lease.work)] += lease.gpus
        wanted = self._wanted_gpus(held)
        stalled = [party for party in wanted if party[1] and not held[party]]
        self._last = Moment(self.now_ms, self._fair_gpus(wanted), self._first_jobs(), stalled)

    def _wanted_gpus(self, held: defaultdict[Party, float]) -> dict[Party, float]:
        """Return the GPUs that each party holds or could use."""
        wanted = held.copy()
        for (party, model), gpus in self._waiting_gpus().items():
            of_model = sum(machine.models.count(model) for machine in self.world.machines)
            wanted[party] += max(0, min(gpus, of_model - held[party] if model else self.world.gpus))
        return {party: gpus for party, gpus in wanted.items() if gpus > 0}

    def _waiting_gpus(self) -> dict[tuple[Party, str], float]:
        """Return them by party and by the model that they must be of."""
        tables = self.leader.tables
        waiting: defaultdict[tuple[Party, str], float] = defaultdict(float)
        for jobs, count in Counter(self.waiting.values()).items():
            waiting[_party_of(jobs), jobs.model] += count * jobs.gpus * jobs.members
        for key, shape in tables.indexes.shapes.items():
            if key.variant in self.loops and key.work_type != "plan":
                loop = self.loops[key.variant]
                size = loop.training_gpus if key.work_type == "training" else 1
                waiting[_party_of(loop), ""] += shape.ready.size * size
        for campaign in campaigns.productive_campaigns(tables):
            loop, order = self.loops[campaign.order.class_key], campaign.order
            if order.is_training:
                waiting[_party_of(loop), ""] += loop.training_gpus
                continue
            units = campaigns.units_wanted(tables, campaign, tables.tallies[campaign.name])
            items = math.inf if units is None or loop.warm_up_ms else math.ceil(units / (order.item_units or 1))
            waiting[_party_of(loop), loop.model] += items * loop.play_gpus
        return waiting

    def _fair_gpus(self, wanted: Mapping[Party, float]) -> dict[Party, float]:
        """Divide the fleet among the owners by weight, and their parts equally among their loops."""
        by_owner: defaultdict[str, float] = defaultdict(float)
        for (owner, _), gpus in wanted.items():
            by_owner[owner] += gpus
        fair: dict[Party, float] = {}
        for owner, gpus in _divide(self.world.gpus, by_owner, self._weights).items():
            of_owner = {party: amount for party, amount in wanted.items() if party[0] == owner}
            fair |= _divide(gpus, of_owner, dict.fromkeys(of_owner, 1))
        return fair

    def _first_jobs(self) -> list[Job]:
        """Return the waiting jobs that are first in their owners' lines, and note the starts of the others."""
        running = {lease.work_id for leases in self.running.values() for lease in leases}
        unfinished = ((name, job) for name, job in self._unfinished.items() if name in running or name in self.waiting)
        self._unfinished = dict(sorted(unfinished, key=lambda entry: (-entry[1].jobs.priority, entry[1].number)))
        firsts: dict[tuple[str, bool], str] = {}
        for name, job in self._unfinished.items():
            firsts.setdefault((job.jobs.owner, job.jobs.gpus > 0), name)
            if job.started_ms is None and name in running:
                job.started_ms = self.now_ms
        return [self._jobs[name] for name in firsts.values() if name in self.waiting]

    # -- the result --------------------------------------------------------------------------------------------

    def metrics(self) -> dict[str, float | None]:
        world, history, days = self.world, self.history, self.world.span_ms / DAY_MS
        useful_ms: defaultdict[Party, float] = defaultdict(float)
        for lease in (lease for lease in history.starts if not lease.is_copy):
            useful_ms[_party_of(lease.work)] += lease.gpus * ((lease.end_ms or 0) - lease.start_ms)
        for stop in history.stops:
            useful_ms[_party_of(stop.engine.work)] -= stop.lost_ms * stop.engine.gpus
        total_ms, fair_ms = sum(useful_ms.values()) or 1, sum(self._fair_ms.values()) or 1
        parties = sorted({*useful_ms, *self._fair_ms})
        errors = [abs(useful_ms[party] / total_ms - self._fair_ms[party] / fair_ms) for party in parties]
        trainings = [lease for lease in history.starts if lease.work_type == "training" and not lease.is_copy]
        trainers = ([lease.worker for lease in trainings if lease.work is loop] for loop in world.loops)
        moves = [before != after for workers in trainers for before, after in pairwise(workers)]
        generations = sum((lease.end_ms or 0) < world.span_ms for lease in trainings)
        has_engines = any(loop.warm_up_ms for loop in world.loops)
        return {
            "useful": 100 * total_ms / world.gpus / world.span_ms,
            "share_error": 50 * sum(errors),
            "job_wait": self._longest_wait_h(has_gpu=True),
            "quick_wait": self._mean_wait_min("quick"),
            "big_wait": self._mean_wait_min("big"),
            "cpu_wait": self._longest_wait_h(has_gpu=False),
            "loop_stall": self._longest_stall_ms / HOUR_MS if world.loops else None,
            "restarts": len(history.stops) / world.gpus / days if has_engines else None,
            "generations": generations / len(world.loops) / days if world.loops else None,
            "trainer_moves": 100 * fmean(moves) if moves and len(world.machines) > 1 else None,
        }

    def _longest_wait_h(self, *, has_gpu: bool) -> float | None:
        jobs = (job for job in self._jobs.values() if (job.jobs.gpus > 0) == has_gpu)
        return max((job.first_ms / HOUR_MS for job in jobs), default=None)

    def _mean_wait_min(self, persona: str) -> float | None:
        jobs = (job for job in self._jobs.values() if self._personas.get(job.jobs) == persona)
        waits_ms = [(self.world.span_ms if job.started_ms is None else job.started_ms) - job.added_ms for job in jobs]
        return fmean(waits_ms) / MINUTE_MS if waits_ms else None
