"""Runs many seeds in parallel and adds up their results."""

from __future__ import annotations

import gc
import logging
import multiprocessing
import os
import signal
import threading
import time
from collections import Counter
from collections.abc import Generator, Iterable
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field, replace
from typing import Any

from chaos.sim.dense import make_dense
from chaos.sim.plan import OPS_PER_S, Plan, draw
from chaos.sim.world import Result, World


@dataclass(frozen=True, slots=True)
class SeedSpec:
    """A seed and the options to run it with."""

    seed: int
    seconds: float
    nodes: int | None
    without: frozenset[str] = frozenset()
    mode: str | None = None
    ops_per_s: float = OPS_PER_S
    is_dense: bool = False
    is_training: bool = False

    def plan(self) -> Plan:
        """Generate the seed's plan."""
        plan = draw(
            self.seed,
            voters=self.nodes,
            seconds=self.seconds,
            without=self.without,
            mode=self.mode,
            ops_per_s=self.ops_per_s,
        )
        plan = replace(plan, is_training=self.is_training)
        return make_dense(plan, self.without) if self.is_dense else plan


@dataclass(frozen=True, slots=True)
class SeedSummary:
    """A summary of one seed's result, small enough to send between processes."""

    seed: int
    voters: int
    simulated_s: float
    cpu_s: float
    trace: int
    violation: str | None
    counts: Counter[str]
    endings: Counter[str]
    elections: int
    messages: int


@dataclass(slots=True)
class Totals:
    """The totals over many seeds."""

    seeds: int = 0
    simulated_s: float = 0.0
    cpu_s: float = 0.0
    counts: Counter[str] = field(default_factory=Counter)
    endings: Counter[str] = field(default_factory=Counter)
    elections: int = 0
    messages: int = 0
    violations: list[tuple[int, str]] = field(default_factory=list)

    def add(self, outcome: SeedSummary) -> None:
        self.seeds += 1
        self.simulated_s += outcome.simulated_s
        self.cpu_s += outcome.cpu_s
        self.counts.update(outcome.counts)
        self.endings.update(outcome.endings)
        self.elections += outcome.elections
        self.messages += outcome.messages
        if outcome.violation is not None:
            self.violations.append((outcome.seed, outcome.violation))

    @property
    def hours_per_cpu_minute(self) -> float:
        """Simulated cluster-hours per CPU minute."""
        return self.simulated_s / 3600 / (self.cpu_s / 60) if self.cpu_s else 0.0

    def as_dict(self) -> dict[str, Any]:
        return {
            "seeds": self.seeds,
            "simulated_hours": round(self.simulated_s / 3600, 3),
            "cpu_s": round(self.cpu_s, 1),
            "hours_per_cpu_minute": round(self.hours_per_cpu_minute, 2),
            "faults": dict(sorted(self.counts.items())),
            "ops": dict(sorted(self.endings.items())),
            "elections": self.elections,
            "messages": self.messages,
            "violations": [{"seed": seed, "told": message} for seed, message in self.violations],
        }


def run_one(spec: SeedSpec) -> SeedSummary:
    """Run a seed in this process."""
    began_s = time.process_time()
    result = simulate(spec)
    return SeedSummary(
        seed=spec.seed,
        voters=result.plan.voters,
        simulated_s=result.simulated_s,
        cpu_s=time.process_time() - began_s,
        trace=result.trace,
        violation=None if result.violation is None else f"{result.violation.rule}: {result.violation.message}",
        counts=result.counts,
        endings=result.endings,
        elections=result.elections,
        messages=result.messages,
    )


def simulate(spec: SeedSpec, *, keep_notes: bool = False) -> Result:
    """Run a seed and return its full result."""
    # No object outlives a run, so one garbage collection at its end is enough.
    gc.disable()
    try:
        return _simulate(spec, keep_notes=keep_notes)
    finally:
        gc.enable()
        gc.collect()


def _simulate(spec: SeedSpec, *, keep_notes: bool) -> Result:
    return World(spec.plan(), keep_notes=keep_notes).run()


def run_many(spec: Iterable[SeedSpec], *, jobs: int) -> Generator[SeedSummary, None, None]:
    """Run seeds, ``jobs`` at a time, and yield their outcomes in order.

    Closing the generator waits for the running seeds. Raises BrokenProcessPool if a pool process is killed.
    """
    if jobs == 1:
        with quiet():
            yield from map(run_one, spec)
        return
    with ProcessPoolExecutor(jobs, multiprocessing.get_context("spawn"), _init_pool_process) as pool:
        yield from pool.map(run_one, spec)


class quiet:
    """Suppresses the log output of simulated nodes."""

    def __enter__(self) -> None:
        self._before = logging.root.manager.disable
        logging.disable(logging.CRITICAL)

    def __exit__(self, *_: object) -> None:
        logging.disable(self._before)


def _init_pool_process() -> None:
    """Initialize a pool process. The parent handles Ctrl-C and stops the pool."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    logging.disable(logging.CRITICAL)
    gc.freeze()
    threading.Thread(target=_exit_with_parent, daemon=True).start()


def _exit_with_parent() -> None:
    """Exit when the parent does. A pool process would otherwise wait forever for a killed parent."""
    parent = multiprocessing.parent_process()
    assert parent is not None, "this process must be started by a process pool"
    parent.join()
    os._exit(1)
