"""An attempt's use of CPUs, memory and GPUs over time, and the plain conclusions from it.

A sample is a point in a series of the attempt's metrics, so it is uploaded, replicated and evicted with them. Its
times are sums since the start, so means stay exact when the series is thinned.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from ringraft.responses.work import ResourceAmounts, ResourceFinding, ResourceSample

KEY: Final = "ringraft.resources"
SERIES: Final = 0
SAMPLE_S: Final = 5.0
SAMPLES_MAX: Final = 120
"""With more, every second one is dropped."""
VALUE_MAX: Final = 1e12

FINDING_SAMPLES_MIN: Final = 3
IDLE_CPUS: Final = 0.02
ONE_THREAD_CPUS: Final = 1.15
"""One thread, and the little that its helpers add."""
WAITING_GPU_PERCENT: Final = 50
GROWTH_SAMPLES_MIN: Final = 6
GROWTH_GB_MIN: Final = 0.05
GROWTH_SHARE_MIN: Final = 0.1


class Counters(NamedTuple):
    """One sample, as it is stored."""

    at_s: float = 0.0
    """Since the program's start."""
    measured_s: float = 0.0
    cpu_s: float = 0.0
    memory_gb: float = 0.0
    peak_memory_gb: float = 0.0
    gpu_measured_s: float = 0.0
    gpu_busy_s: float = 0.0
    gpu_memory_gb: float = 0.0

    def as_point(self) -> dict[str, str]:
        return {KEY: " ".join(str(round(value, 3)) for value in self)}


def parse(texts: Iterable[str]) -> list[Counters]:
    """Return the valid samples among stored points. A worker can send anything."""
    counters = [Counters()]
    for text in texts:
        try:
            sample = Counters._make(map(float, json.loads(text)[KEY].split()))
        except (ValueError, TypeError, KeyError, AttributeError):
            continue
        is_later = sample.at_s > counters[-1].at_s and sample.measured_s >= counters[-1].measured_s + 0.001
        if is_later and all(0 <= value < VALUE_MAX for value in sample):
            counters.append(sample)
    return counters[1:]


def use_between(before: Counters, after: Counters) -> ResourceSample:
    """Return the mean use between two samples, and the memory at the second."""
    gpu_percent = gpu_memory_gb = None
    if (gpu_s := after.gpu_measured_s - before.gpu_measured_s) >= 0.001:
        gpu_percent = round(100 * (after.gpu_busy_s - before.gpu_busy_s) / gpu_s, 1)
        gpu_memory_gb = after.gpu_memory_gb
    return {
        "at_s": after.at_s,
        "cpus": round((after.cpu_s - before.cpu_s) / (after.measured_s - before.measured_s), 2),
        "memory_gb": after.memory_gb,
        "gpu_percent": gpu_percent,
        "gpu_memory_gb": gpu_memory_gb,
    }


def findings(counters: Sequence[Counters], asked: ResourceAmounts, *, is_running: bool) -> Iterator[ResourceFinding]:
    """Yield what the samples plainly show. CPUs and GPUs are judged by the second half, which is past the start-up."""
    if len(counters) < FINDING_SAMPLES_MIN:
        return
    yield from _memory_findings(counters)
    use = use_between(counters[(len(counters) - 1) // 2], counters[-1])
    cpus, gpu_percent = use["cpus"], use["gpu_percent"]
    is_gpu_busy = gpu_percent is not None and gpu_percent >= WAITING_GPU_PERCENT
    if cpus < IDLE_CPUS and not gpu_percent:
        if is_running:
            detail = "it has lately used almost no CPU time, so it waits for something or hangs"
            yield {"code": "idle", "detail": detail}
        return
    if (asked["cpus"] or 0) >= 2 and cpus <= ONE_THREAD_CPUS and not is_gpu_busy:
        detail = f"it uses {cpus:g} of its {asked['cpus']:g} CPUs, as a program with one thread does"
        yield {"code": "one_thread", "detail": f"{detail}; run more threads or processes, or ask for fewer CPUs"}
    # A GPU's figure includes the other items on it, and an item with a part of one is not meant to fill it.
    if gpu_percent is not None and not is_gpu_busy and (asked["gpus"] or 0) >= 1:
        detail = f"its GPU is busy {gpu_percent:.0f}% of the time, so it probably waits for its data loader"
        advice = "give the loader more processes and CPUs" if gpu_percent else "check that the program uses the GPU"
        yield {"code": "gpu_waits", "detail": f"{detail}; {advice}"}


def _memory_findings(counters: Sequence[Counters]) -> Iterator[ResourceFinding]:
    """Memory only grows if, after the first quarter, it never falls by much and each third adds a fair part."""
    if len(counters) < GROWTH_SAMPLES_MIN:
        return
    later = counters[len(counters) // 4 :]
    sizes = [sample.memory_gb for sample in later]
    growth_gb = sizes[-1] - sizes[0]
    if growth_gb < max(GROWTH_GB_MIN, GROWTH_SHARE_MIN * sizes[0]):
        return
    thirds = [sizes[(len(sizes) - 1) * part // 3] for part in range(4)]
    never_falls = all(before - after < growth_gb / 10 for before, after in pairwise(sizes))
    if never_falls and all(after - before > growth_gb / 10 for before, after in pairwise(thirds)):
        hourly_gb = growth_gb * 3600 / (later[-1].at_s - later[0].at_s)
        detail = f"its memory only grows, by {hourly_gb:,.2f} GiB an hour; look for a leak, unless a buffer is filling"
        yield {"code": "memory_grows", "detail": detail}
