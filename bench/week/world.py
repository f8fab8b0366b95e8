"""Simulates the week on a virtual clock: machines claim and run items, and the results are measured."""

from __future__ import annotations

import heapq
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from bench.week.plan import HOUR_S, Job, Machine, Stay, Week
from bench.week.scheduler import Grant, Scheduler

TEND_S: Final = 300.0
"""The interval at which leases are renewed, idle machines claim again, and the oldest wait is sampled."""
SELFPLAY: Final = "selfplay"


def _floats() -> dict[int, float]:
    return defaultdict(float)


@dataclass(slots=True)
class Course:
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
class _Place:
    """A machine that is currently available."""

    machine: Machine
    begun_s: float
    running: dict[Grant, float] = field(default_factory=dict)
    """The start time of each running item."""


class World:
    """The discrete-event simulation of one week under one scheduler."""

    def __init__(self, week: Week, scheduler: Scheduler, told: Callable[[float], None] = lambda at_s: None) -> None:
        """``told`` is called periodically with the simulated time."""
        self._week = week
        self._scheduler = scheduler
        self._told = told
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._count = 0
        self._now_s = 0.0
        self._places: dict[str, _Place] = {}
        self._idle: dict[str, None] = {}
        """Machines whose last claim was empty."""
        self._waiting: dict[str, dict[str, float]] = defaultdict(dict)
        """By kind, the submission time of each item that has not started."""
        self._played_s = {config.name: 0.0 for config in week.configs}
        """The time of each config's last self-play grant."""
        self.course = Course(scheduler.name, week.length_s)

    def run(self) -> Course:
        """Simulate the whole week."""
        for machine in self._week.machines:
            for stay in machine.stays:
                self._at(stay.begin_s, partial(self._come, machine, stay))
        for batch in self._week.batches:
            self._at(batch.at_s, partial(self._add, batch.jobs))
        self._at(0.0, self._tend)
        while self._events and self._events[0][0] < self._week.length_s:
            self._now_s, _, act = heapq.heappop(self._events)
            act()
        self._now_s = self._week.length_s
        self._end()
        return self.course

    def _at(self, at_s: float, act: Callable[[], None]) -> None:
        self._count += 1
        heapq.heappush(self._events, (at_s, self._count, act))

    def _come(self, machine: Machine, stay: Stay) -> None:
        place = self._places[machine.name] = _Place(machine, self._now_s)
        self._scheduler.come(machine, self._now_s)
        self._at(stay.end_s, partial(self._go, place, stay))
        self._ask(place)

    def _go(self, place: _Place, stay: Stay) -> None:
        held = tuple(place.running)
        for grant in held:
            self.course.lost_s += self._ran(place, grant)
        self._leave(place)
        self._scheduler.go(place.machine, held, self._now_s, is_told=stay.is_told)
        self._ask_again()

    def _leave(self, place: _Place) -> None:
        del self._places[place.machine.name]
        self._idle.pop(place.machine.name, None)
        gpus = place.machine.gpus
        self.course.up_s += gpus * (self._now_s - place.begun_s)
        _spread(self.course.up_by_hour_s, place.begun_s, self._now_s, gpus)

    def _add(self, jobs: Sequence[Job]) -> None:
        for job in jobs:
            self._waiting[job.kind][job.name] = self._now_s
        self._scheduler.add(jobs, self._now_s)
        self._ask_again()

    def _ask_again(self) -> None:
        for name in list(self._idle):
            self._ask(self._places[name])

    def _ask(self, place: _Place) -> None:
        """Have a machine claim until all its GPUs are busy."""
        while len(place.running) < place.machine.gpus:
            grant = self._scheduler.claim(place.machine, self._now_s)
            if grant is None:
                self._idle[place.machine.name] = None
                return
            self._begin(place, grant)
        self._idle.pop(place.machine.name, None)

    def _begin(self, place: _Place, grant: Grant) -> None:
        course = self.course
        course.leases += 1
        place.running[grant] = self._now_s
        if grant.kind == SELFPLAY:
            course.waits_s[SELFPLAY].append(self._now_s - self._played_s[grant.config])
            self._played_s[grant.config] = self._now_s
        else:
            since_s = self._waiting[grant.kind].pop(grant.item, None)
            if since_s is not None:
                course.waits_s[grant.kind].append(self._now_s - since_s)
        self._at(self._now_s + grant.work_s / place.machine.model.speed, partial(self._finish, place, grant))

    def _finish(self, place: _Place, grant: Grant) -> None:
        if self._places.get(place.machine.name) is not place:
            return  # The machine has left.
        self._ran(place, grant)
        self.course.done += 1
        self._scheduler.done(place.machine, grant, self._now_s)
        self._ask(place)

    def _ran(self, place: _Place, grant: Grant) -> float:
        """Account for an item that has stopped running, and return its run time."""
        begun_s = place.running.pop(grant)
        took_s = self._now_s - begun_s
        self.course.busy_s += took_s
        _spread(self.course.busy_by_hour_s[grant.work_type], begun_s, self._now_s, 1)
        if grant.kind == SELFPLAY:
            self.course.selfplay_s[grant.config] += took_s
        return took_s

    def _tend(self) -> None:
        self._told(self._now_s)
        held = [(place.machine, tuple(place.running)) for place in self._places.values()]
        self._scheduler.tend(held, self._now_s)
        self._ask_again()
        for kind, waiting in self._waiting.items():
            since_s = next(iter(waiting.values()), self._now_s)
            self.course.oldest_s[kind].append((self._now_s, self._now_s - since_s))
        self.course.oldest_s[SELFPLAY].append((self._now_s, self._now_s - min(self._played_s.values())))
        self._at(self._now_s + TEND_S, self._tend)

    def _end(self) -> None:
        for place in list(self._places.values()):
            for grant in tuple(place.running):
                self._ran(place, grant)
            self._leave(place)
        for kind, waiting in self._waiting.items():
            self.course.left[kind] = len(waiting)
            self.course.waits_s[kind] += [self._now_s - since_s for since_s in waiting.values()]
        self.course.waits_s[SELFPLAY] += [self._now_s - at_s for at_s in self._played_s.values()]
        self._told(self._now_s)


def _spread(hours: dict[int, float], begin_s: float, end_s: float, weight: float) -> None:
    """Add the interval from ``begin_s`` to ``end_s``, times ``weight``, to the hourly buckets that it overlaps."""
    for hour in range(int(begin_s // HOUR_S), int(end_s // HOUR_S) + 1):
        within_s = min(end_s, (hour + 1) * HOUR_S) - max(begin_s, hour * HOUR_S)
        hours[hour] += weight * max(0.0, within_s)
