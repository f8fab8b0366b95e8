"""Defines a fuzz target and runs inputs through it."""

from __future__ import annotations

import gc
import time
from collections.abc import Callable
from dataclasses import dataclass

STALL_S = 0.1
"""The default CPU time limit per input. An event loop that is blocked for this long misses heartbeats."""


@dataclass(frozen=True, slots=True)
class Target:
    """A parser under test. ``feed`` returns True if it accepts an input, and False if it rejects it cleanly.

    Any exception from ``feed`` is a finding. ``make_generator`` returns a deterministic input generator for a seed.
    """

    name: str
    make_generator: Callable[[int], Callable[[], bytes]]
    feed: Callable[[bytes], bool]
    stall_s: float = STALL_S
    """The CPU time limit per input."""


class FuzzFailure(Exception):
    """An input made the parser raise an unexpected exception or exceed its time limit."""

    def __init__(self, target: str, number: int, seed: int, data: bytes, why: str) -> None:
        super().__init__(f"{target}: input {number} of seed {seed}: {why}: {data[:400]!r}")
        self.data = data


@dataclass(frozen=True, slots=True)
class FuzzStats:
    """The statistics of a fuzzing run."""

    target: str
    inputs: int
    accepted: int
    cpu_s: float
    slowest_ms: float


def run_target(target: Target, seed: int, *, inputs: int | None = None, until_s: float | None = None) -> FuzzStats:
    """Fuzz a target with ``inputs`` inputs, or until the monotonic time ``until_s``. Raises Broken."""
    make_generator, count, accepted, slowest_s = target.make_generator(seed), 0, 0, 0.0
    begun_s = time.thread_time()
    while (inputs is None or count < inputs) and (until_s is None or time.monotonic() < until_s):
        data = make_generator()
        before_s = time.thread_time()
        try:
            accepted += target.feed(data)
        except Exception as fault:
            raise FuzzFailure(target.name, count, seed, data, f"{type(fault).__name__}: {fault}") from fault
        took_s = time.thread_time() - before_s
        if took_s > target.stall_s:
            # Measure again, to exclude an unrelated garbage collection.
            gc.collect()
            before_s = time.thread_time()
            target.feed(data)
            took_s = time.thread_time() - before_s
            if took_s > target.stall_s:
                raise FuzzFailure(target.name, count, seed, data, f"parsing took {took_s * 1000:.0f} ms of CPU time")
        slowest_s = max(slowest_s, took_s)
        count += 1
    return FuzzStats(target.name, count, accepted, time.thread_time() - begun_s, slowest_s * 1000)
