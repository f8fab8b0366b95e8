"""Machines of 1 to 8 GPUs on virtual time, with the real state machine, small jobs that never run out, and large ones.

The property: no large job waits for ever. The seed chooses the sizes, the run times and whether the large jobs have
their own submitter or only a higher priority. It also takes machines away, first of all those that make room.
"""

from __future__ import annotations

import heapq
import math
import random
from dataclasses import dataclass, field
from itertools import count
from typing import Any, Final

import msgpack

from ringraft.state import commands as ops
from ringraft.state.machine import StateMachine
from ringraft.state.model import COMMAND_VERSION, Command, Done, Entry, Epoch, Limits, NewItem

MINUTE_MS: Final = 60_000
HOUR_MS: Final = 60 * MINUTE_MS
LEASE_MS: Final = 1000 * HOUR_MS
"""Leases outlast the run, so that no renewal has to be simulated."""
LONGEST_RUN: Final = 4
"""A job runs for a log-normal time, and at most this many times its median."""
WAIT_RUNS_MAX: Final = 8
"""The property's bound for the first large job of a size, in longest run times.

A reservation moves only until one stay outlasts a run, so its stays take less than four. A machine may have to drain
twice for each of the other sizes before it is free to be reserved.
"""


@dataclass(frozen=True, slots=True)
class Load:
    """The machines and their work."""

    machines: tuple[int, ...]
    """The GPUs of each machine."""
    small_gpus: tuple[float, ...] = (1,)
    large_gpus: tuple[int, ...] = (4, 8)
    small_ms: int = 20 * MINUTE_MS
    large_ms: int = 60 * MINUTE_MS
    """The median run times."""
    large_every_ms: int = 2 * HOUR_MS
    span_ms: int = 48 * HOUR_MS
    has_two_submitters: bool = False
    losses: int = 0
    """How often a machine vanishes, and a new one of its size takes its place."""


def load_of(seed: int) -> Load:
    rng = random.Random(f"{seed} fleet")
    run_ms = rng.choice((20, 40)) * MINUTE_MS
    return Load(
        machines=(8, *rng.choices((1, 2, 4, 8), k=rng.randrange(4))),
        small_gpus=rng.choice(((1,), (1, 2), (0.5, 1))),
        large_gpus=rng.choice(((4,), (8,), (4, 8))),
        small_ms=run_ms,
        large_ms=run_ms,
        large_every_ms=6 * run_ms,
        span_ms=(WAIT_RUNS_MAX + 4) * LONGEST_RUN * run_ms,
        has_two_submitters=rng.random() < 0.5,
        losses=rng.randrange(3),
    )


@dataclass(slots=True)
class Outcome:
    """What one run has measured."""

    idle_share: float = 0.0
    """The part of all GPU time in which no job ran."""
    waits_ms: list[int] = field(default_factory=list)
    """How long each large job that has started had waited."""
    waiting: int = 0
    """The large jobs that had not started at the end."""
    violation: str | None = None


class MixedFleet:
    """One run. Each machine claims whenever anything has changed that could give it work, as its long poll does."""

    def __init__(self, load: Load, seed: int, version: int = COMMAND_VERSION) -> None:
        self._load = load
        self._rng = random.Random(seed)
        self._machine = StateMachine(strict=True, version=version)
        self._now_ms = 0
        self._numbers = count()
        self._gpus: dict[str, int] = {}
        self._jobs: dict[str, tuple[float, int]] = {}
        """The GPUs and the run time of each unfinished job."""
        self._small_waiting: dict[str, None] = {}
        self._large_waiting: dict[str, int] = {}
        """When each waiting large job was added, oldest first."""
        self._first_since_ms: dict[float, int] = {}
        """For each size: since when its oldest waiting job has been the oldest, on the same machines."""
        self._running: dict[str, tuple[str, int]] = {}
        """The machine and the token of each running job."""
        self._events: list[tuple[int, str, str, int]] = []
        self._outcome = Outcome()

    def run(self) -> Outcome:
        load = self._load
        self._apply(ops.Begin("voter"))
        self._apply(ops.Configure(Limits(lease_max_ms=LEASE_MS, retention_ms=MINUTE_MS)))
        for gpus in load.machines:
            self._add_machine(gpus)
        self._plan_arrivals()
        busy_gpu_ms = 0.0
        while self._now_ms < load.span_ms:
            self._claim_everywhere()
            at_ms, kind, work_id, token = heapq.heappop(self._events)
            busy_gpu_ms += (at_ms - self._now_ms) * sum(self._jobs[name][0] for name in self._running)
            self._now_ms = at_ms
            self._handle(kind, work_id, token)
            self._check_waits()
        self._outcome.idle_share = 1 - busy_gpu_ms / (self._now_ms * sum(load.machines))
        self._outcome.waiting = len(self._large_waiting)
        return self._outcome

    def _plan_arrivals(self) -> None:
        load = self._load
        if load.large_gpus:
            times_ms = range(load.large_every_ms // 2, load.span_ms, load.large_every_ms)
            self._events += [(at_ms, "large", "", 0) for at_ms in times_ms]
        self._events += [(self._rng.randrange(load.span_ms // 4), "loss", "", 0) for _ in range(load.losses)]
        self._events.append((load.span_ms, "over", "", 0))
        heapq.heapify(self._events)

    def _handle(self, kind: str, work_id: str, token: int) -> None:
        if kind == "large":
            gpus = self._rng.choice(self._load.large_gpus)
            self._large_waiting[self._add_job(gpus, is_large=True)] = self._now_ms
            self._first_since_ms.setdefault(gpus, self._now_ms)
        elif kind == "loss":
            self._lose_machine()
        elif kind == "end" and work_id in self._running and self._running[work_id][1] == token:
            self._apply(ops.Complete(work_id, token))
            del self._running[work_id], self._jobs[work_id]

    def _apply(self, op: ops.Op) -> dict[str, Any]:
        entry = Entry(self._now_ms, self._now_ms, Epoch(1, 1), (Command(op),))
        [outcome] = self._machine.apply(self._machine.index + 1, entry).outcomes
        assert isinstance(outcome, Done), outcome
        return outcome.value

    def _add_machine(self, gpus: int) -> None:
        node_id = f"machine-{next(self._numbers)}"
        cards = msgpack.packb({"gpus": [{"name": "A100", "vram_gb": 80}] * gpus})
        self._apply(ops.RegisterNode(node_id, 1, ("worker",), None, cards, (), ""))
        self._gpus[node_id] = gpus

    def _lose_machine(self) -> None:
        """The machine stops claiming, its jobs are lost, and nobody tells the cluster that it is down."""
        reserved = sorted(self._machine.tables.reservations.keys() & self._gpus.keys())
        node_id = self._rng.choice(reserved or sorted(self._gpus))
        for work_id in [work_id for work_id, (holder, _) in self._running.items() if holder == node_id]:
            self._apply(ops.Cancel(work_id))
            del self._running[work_id], self._jobs[work_id]
        self._add_machine(self._gpus.pop(node_id))
        self._first_since_ms = dict.fromkeys(self._first_since_ms, self._now_ms)

    def _add_job(self, gpus: float, *, is_large: bool) -> str:
        load, work_id = self._load, f"job-{next(self._numbers)}"
        median_ms = load.large_ms if is_large else load.small_ms
        self._jobs[work_id] = gpus, math.ceil(median_ms * min(LONGEST_RUN, self._rng.lognormvariate(0, 0.5)))
        needs = msgpack.packb({"gpu": {"count": gpus}})
        item = NewItem("job", b"\x80", work_id, priority=100 if is_large else 0, requirements=needs)
        self._apply(ops.Add(item, by="large" if is_large and load.has_two_submitters else "small"))
        return work_id

    def _claim_everywhere(self) -> None:
        for node_id in self._rng.sample(sorted(self._gpus), len(self._gpus)):
            claim = ops.Claim(node_id, None, self._gpus[node_id], LEASE_MS, None)
            while True:
                while len(self._small_waiting) < 2 * max(self._load.machines):
                    self._small_waiting[self._add_job(self._rng.choice(self._load.small_gpus), is_large=False)] = None
                if not self._machine.could_claim(claim):
                    break
                answer = self._apply(claim)
                for work_id, token in zip(answer["claimed"], answer["tokens"], strict=True):
                    self._start(work_id, node_id, token)
                if not answer["claimed"] and self._machine.could_claim(claim):
                    self._outcome.violation = f"{node_id} is woken again and again, and gets nothing"
                    return

    def _start(self, work_id: str, node_id: str, token: int) -> None:
        gpus, run_ms = self._jobs[work_id]
        self._running[work_id] = node_id, token
        heapq.heappush(self._events, (self._now_ms + run_ms, "end", work_id, token))
        self._small_waiting.pop(work_id, None)
        if work_id in self._large_waiting:
            self._outcome.waits_ms.append(self._now_ms - self._large_waiting.pop(work_id))
            del self._first_since_ms[gpus]
            if any(self._jobs[other_id][0] == gpus for other_id in self._large_waiting):
                self._first_since_ms[gpus] = self._now_ms

    def _check_waits(self) -> None:
        wait_ms_max = WAIT_RUNS_MAX * LONGEST_RUN * max(self._load.small_ms, self._load.large_ms)
        for gpus, since_ms in self._first_since_ms.items():
            if self._now_ms - since_ms > wait_ms_max and self._outcome.violation is None:
                minutes = (self._now_ms - since_ms) // MINUTE_MS
                self._outcome.violation = f"a job for {gpus} GPUs has waited for {minutes} minutes"
