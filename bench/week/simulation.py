"""Simulates the week on a virtual clock: machines claim and run items, and the results are measured."""

from __future__ import annotations

import heapq
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from bench.week.plan import HOUR_S, Job, Machine, Uptime, Week
from bench.week.scheduler import Grant, Scheduler

TICK_S: Final = 300.0
"""The interval at which leases are renewed, idle machines claim again, and the oldest wait is sampled."""
SELFPLAY: Final = "selfplay"


def _floats() -> dict[int, float]:
    return defaultdict(float)


@dataclass(slots=True)
class WeekResult:
    """The measurements of one week under one scheduler."""

    scheduler: str
    length_s: float
    leases: int = 0
    done: int = 0
    up_s: float = 0.0
    """Available GPU time. Like the other times, it is summed over all GPUs."""
    busy_s: float = 0.0
    lost_s: float = 0.0
    """The part of ``busy_s`` that was lost when machines left."""
    waits_s: dict[str, list[float]] = field(default_factory=lambda: defaultdict(list))
    """By kind, the time from submission to the first grant. For self-play, the time between a config's grants."""
    left: Counter[str] = field(default_factory=Counter)
    """By kind, the items never started. ``waits_s`` includes their waits up to the end of the week."""
    busy_by_hour_s: dict[str, dict[int, float]] = field(default_factory=lambda: defaultdict(_floats))
    """Busy GPU time by work type and hour."""
    up_by_hour_s: dict[int, float] = field(default_factory=_floats)
    oldest_s: dict[str, list[tuple[float, float]]] = field(default_factory=lambda: defaultdict(list))
    """By kind: (time, age of the oldest waiting item)."""
    selfplay_s: dict[str, float] = field(default_factory=lambda: defaultdict(float))
    """GPU time spent on self-play, by config."""

    def wait(self, kind: str) -> dict[str, float]:
        """Return the p50, p99 and maximum wait of a job kind in seconds, or {} if there were no such jobs."""
        ordered = sorted(self.waits_s[kind])
        if not ordered:
            return {}
        last = len(ordered) - 1
        return {"p50": ordered[last // 2], "p99": ordered[last * 99 // 100], "max": ordered[last]}


@dataclass(slots=True, eq=False)
class _ActiveMachine:
    """A machine that is currently available."""

    machine: Machine
    begun_s: float
    running: dict[Grant, float] = field(default_factory=dict)
    """The start time of each running item."""


class Simulation:
    """The discrete-event simulation of one week under one scheduler."""

    def __init__(
        self, week: Week, scheduler: Scheduler, on_progress: Callable[[float], None] = lambda at_s: None
    ) -> None:
        """``on_progress`` is called periodically with the simulated time."""
        self._week = week
        self._scheduler = scheduler
        self._on_progress = on_progress
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._count = 0
        self._now_s = 0.0
        self._active: dict[str, _ActiveMachine] = {}
        self._idle: dict[str, None] = {}
        """Machines whose last claim was empty."""
        self._waiting: dict[str, dict[str, float]] = defaultdict(dict)
        """By kind, the submission time of each item that has not started."""
        self._played_s = {config.name: 0.0 for config in week.configs}
        """The time of each config's last self-play grant."""
        self.result = WeekResult(scheduler.name, week.length_s)

    def run(self) -> WeekResult:
        """Simulate the whole week."""
        for machine in self._week.machines:
            for uptime in machine.uptimes:
                self._at(uptime.begin_s, partial(self._join, machine, uptime))
        for batch in self._week.batches:
            self._at(batch.at_s, partial(self._add, batch.jobs))
        self._at(0.0, self._tick)
        while self._events and self._events[0][0] < self._week.length_s:
            self._now_s, _, act = heapq.heappop(self._events)
            act()
        self._now_s = self._week.length_s
        self._end()
        return self.result

    def _at(self, at_s: float, act: Callable[[], None]) -> None:
        self._count += 1
        heapq.heappush(self._events, (at_s, self._count, act))

    def _join(self, machine: Machine, uptime: Uptime) -> None:
        active = self._active[machine.name] = _ActiveMachine(machine, self._now_s)
        self._scheduler.join(machine, self._now_s)
        self._at(uptime.end_s, partial(self._depart, active, uptime))
        self._claim(active)

    def _depart(self, active: _ActiveMachine, uptime: Uptime) -> None:
        held = tuple(active.running)
        for grant in held:
            self.result.lost_s += self._record_run(active, grant)
        self._leave(active)
        self._scheduler.leave(active.machine, held, self._now_s, is_graceful=uptime.is_graceful)
        self._retry_idle_machines()

    def _leave(self, active: _ActiveMachine) -> None:
        del self._active[active.machine.name]
        self._idle.pop(active.machine.name, None)
        gpus = active.machine.gpus
        self.result.up_s += gpus * (self._now_s - active.begun_s)
        _add_to_buckets(self.result.up_by_hour_s, active.begun_s, self._now_s, gpus)

    def _add(self, jobs: Sequence[Job]) -> None:
        for job in jobs:
            self._waiting[job.kind][job.name] = self._now_s
        self._scheduler.add(jobs, self._now_s)
        self._retry_idle_machines()

    def _retry_idle_machines(self) -> None:
        for name in list(self._idle):
            self._claim(self._active[name])

    def _claim(self, active: _ActiveMachine) -> None:
        """Have a machine claim until all its GPUs are busy."""
        while len(active.running) < active.machine.gpus:
            grant = self._scheduler.claim(active.machine, self._now_s)
            if grant is None:
                self._idle[active.machine.name] = None
                return
            self._begin(active, grant)
        self._idle.pop(active.machine.name, None)

    def _begin(self, active: _ActiveMachine, grant: Grant) -> None:
        result = self.result
        result.leases += 1
        active.running[grant] = self._now_s
        if grant.kind == SELFPLAY:
            result.waits_s[SELFPLAY].append(self._now_s - self._played_s[grant.config])
            self._played_s[grant.config] = self._now_s
        else:
            since_s = self._waiting[grant.kind].pop(grant.item, None)
            if since_s is not None:
                result.waits_s[grant.kind].append(self._now_s - since_s)
        self._at(self._now_s + grant.work_s / active.machine.model.speed, partial(self._finish, active, grant))

    def _finish(self, active: _ActiveMachine, grant: Grant) -> None:
        if self._active.get(active.machine.name) is not active:
            return  # The machine has left.
        self._record_run(active, grant)
        self.result.done += 1
        self._scheduler.done(active.machine, grant, self._now_s)
        self._claim(active)

    def _record_run(self, active: _ActiveMachine, grant: Grant) -> float:
        """Account for an item that has stopped running, and return its run time."""
        begun_s = active.running.pop(grant)
        took_s = self._now_s - begun_s
        self.result.busy_s += took_s
        _add_to_buckets(self.result.busy_by_hour_s[grant.work_type], begun_s, self._now_s, 1)
        if grant.kind == SELFPLAY:
            self.result.selfplay_s[grant.config] += took_s
        return took_s

    def _tick(self) -> None:
        self._on_progress(self._now_s)
        held = [(active.machine, tuple(active.running)) for active in self._active.values()]
        self._scheduler.tick(held, self._now_s)
        self._retry_idle_machines()
        for kind, waiting in self._waiting.items():
            since_s = next(iter(waiting.values()), self._now_s)
            self.result.oldest_s[kind].append((self._now_s, self._now_s - since_s))
        self.result.oldest_s[SELFPLAY].append((self._now_s, self._now_s - min(self._played_s.values())))
        self._at(self._now_s + TICK_S, self._tick)

    def _end(self) -> None:
        for active in list(self._active.values()):
            for grant in tuple(active.running):
                self._record_run(active, grant)
            self._leave(active)
        for kind, waiting in self._waiting.items():
            self.result.left[kind] = len(waiting)
            self.result.waits_s[kind] += [self._now_s - since_s for since_s in waiting.values()]
        self.result.waits_s[SELFPLAY] += [self._now_s - at_s for at_s in self._played_s.values()]
        self._on_progress(self._now_s)


def _add_to_buckets(hours: dict[int, float], begin_s: float, end_s: float, weight: float) -> None:
    """Add the interval from ``begin_s`` to ``end_s``, times ``weight``, to the hourly buckets that it overlaps."""
    for hour in range(int(begin_s // HOUR_S), int(end_s // HOUR_S) + 1):
        within_s = min(end_s, (hour + 1) * HOUR_S) - max(begin_s, hour * HOUR_S)
        hours[hour] += weight * max(0.0, within_s)
