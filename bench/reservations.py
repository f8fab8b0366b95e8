"""What it costs in idle GPU time to make room for large jobs, and how long they wait. It runs on virtual time.

The fleet has 48 GPUs: 8 machines with one, 4 with two, 4 with four and 2 with eight. One-GPU jobs never run out. Jobs
for 4 or 8 GPUs have a higher priority and arrive at a fixed rate. Run times are log-normal, and a large job's median is
an hour. Command version 11, which makes no room, is the baseline.
"""

from __future__ import annotations

import argparse
import json
from statistics import mean, median
from typing import Any

from rich.console import Console
from rich.progress import track

from chaos.sim.mixed_fleet import HOUR_MS, MINUTE_MS, Load, MixedFleet
from ringraft.state.model import COMMAND_VERSION

MACHINES = (1,) * 8 + (2,) * 4 + (4,) * 4 + (8,) * 2
BASELINE_VERSION = 11
CASES = ((20, 4), (20, 1), (120, 4))
"""The median minutes of a small job, and the hours between two large ones."""


def measure(small_minutes: int, every_hours: int, version: int, hours: int, seeds: int) -> dict[str, Any]:
    load = Load(
        MACHINES, small_ms=small_minutes * MINUTE_MS, large_every_ms=every_hours * HOUR_MS, span_ms=hours * HOUR_MS
    )
    outcomes = [MixedFleet(load, seed, version).run() for seed in range(seeds)]
    waits = [wait_ms / MINUTE_MS for outcome in outcomes for wait_ms in outcome.waits_ms]
    return {
        "small_minutes": small_minutes,
        "large_every_hours": every_hours,
        "version": version,
        "idle_percent": round(100 * mean(outcome.idle_share for outcome in outcomes), 1),
        "large_started": len(waits),
        "large_waiting": sum(outcome.waiting for outcome in outcomes),
        "median_wait_minutes": round(median(waits)) if waits else None,
        "longest_wait_minutes": round(max(waits)) if waits else None,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--hours", type=int, default=24, help="Simulated hours of each run.")
    parser.add_argument("--seeds", type=int, default=3, help="Runs of each case.")
    parser.add_argument("--json", action="store_true", help="Print one JSON object for each case.")
    options = parser.parse_args()
    cases = [(*case, version) for case in CASES for version in (BASELINE_VERSION, COMMAND_VERSION)]
    for small_minutes, every_hours, version in track(cases, "simulating", console=Console(stderr=True)):
        row = measure(small_minutes, every_hours, version, options.hours, options.seeds)
        print(json.dumps(row) if options.json else "  ".join(f"{name}={value}" for name, value in row.items()))


if __name__ == "__main__":
    main()
