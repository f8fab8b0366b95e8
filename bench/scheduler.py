"""What the scheduler gives two submitters of equal weight, and how long a pass takes. Both run on virtual time.

    python -m bench.scheduler shares    the first one's part of the GPU time in a day, the idle time, and restarts
    python -m bench.scheduler pass      the processor time of a pass, on a busy fleet with 100,000 waiting items

The second submitter always has jobs of 2 hours. An engine needs 10 minutes for its first games.
"""

from __future__ import annotations

import argparse
import gc
import json
import time
from collections.abc import Callable, Iterator
from statistics import median
from typing import Any, Final

from rich.console import Console
from rich.progress import track

from chaos.sim.scheduling.run import Run
from chaos.sim.scheduling.worlds import HOUR_MS, MINUTE_MS, Jobs, Loop, Machine, World
from ringraft.node.gc import NEVER, YOUNG, YOUNG_COLLECTIONS
from ringraft.state import commands as ops

FIRST: Final[dict[str, Jobs | Loop]] = {
    "jobs of 5 minutes": Jobs("first", 5 * MINUTE_MS),
    "a loop with items of 10 minutes": Loop("game"),
    "a continuous loop": Loop("game", warm_up_ms=10 * MINUTE_MS),
}
ROWS: Final = [(first, gpus) for first, sizes in zip(FIRST, ((1,), (1, 4), (2, 4)), strict=True) for gpus in sizes]
MACHINE_GPUS: Final = 4
WAITING_ITEMS: Final = 100_000
REPEATS: Final = 21


def world_of(first: str, gpus: int, machines: int) -> World:
    work, second = FIRST[first], Jobs("second", 2 * HOUR_MS, gpus)
    fleet = (Machine(MACHINE_GPUS),) * machines
    return World(fleet, (work, second)) if isinstance(work, Jobs) else World(fleet, (second,), (work,))


def measure_shares(first: str, gpus: int, machines: int, seed: int) -> dict[str, Any]:
    world = world_of(first, gpus, machines)
    history = Run(world, seed).play()
    used_ms = sum(history.gpu_ms.values())
    return {
        "first": first,
        "second_gpus": gpus,
        "machines": machines,
        "first_percent": round(100 * history.gpu_ms[FIRST[first]] / used_ms, 1),
        "idle_percent": round(100 * (1 - used_ms / world.gpus / world.span_ms), 1),
        "restarts_per_gpu_day": round(len(history.stops) / world.gpus, 2),
    }


def measure_passes(workers: int) -> Iterator[dict[str, Any]]:
    """Two loops and a sweep fill the fleet. Then come the jobs for whole machines and gangs, which need room."""
    sweep = Jobs("sweep", 2 * HOUR_MS, count=WAITING_ITEMS)
    large = [Jobs(f"user{size}", HOUR_MS, MACHINE_GPUS, size, count=100, from_ms=1) for size in (1, 2)]
    loops = tuple(Loop(f"game{number}", warm_up_ms=10 * MINUTE_MS) for number in range(2))
    run = Run(World((Machine(MACHINE_GPUS, slots=MACHINE_GPUS),) * workers, (sweep, *large), loops, span_ms=2))
    run.play()
    leader = run.leader
    gc.set_threshold(YOUNG, YOUNG_COLLECTIONS, NEVER)  # As on a node, which makes no full collection during a pass.
    jobs = (lease for lease in run.history.starts if lease.work is sweep)

    def claim() -> None:
        lease = next(jobs)
        leader.do(ops.Complete(lease.work_id, lease.token))
        leader.do(leader.scheduler.choose(leader.tables, ops.Claim(lease.worker, None, 1, None, None), leader.now_ms))

    for name, action in (("a claim with its entry", claim), ("the whole fleet", leader.keep_up)):
        times_ms = [_time_ms(action) for _ in range(REPEATS)]
        yield {
            "workers": workers,
            "pass": name,
            "median_ms": round(median(times_ms), 2),
            "longest_ms": round(max(times_ms), 2),
            "reservations": len(leader.scheduler.memory.reservations),
        }


def _time_ms(action: Callable[[], None]) -> float:
    started_s = time.process_time()
    action()
    return 1000 * (time.process_time() - started_s)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", choices=("shares", "pass"))
    parser.add_argument("--machines", type=int, nargs="+", help="Fleets of 4 GPUs a machine. Default: 1 3 4; 50 5000.")
    parser.add_argument("--seed", type=int, default=0, help="For the run times.")
    parser.add_argument("--json", action="store_true", help="Print one JSON object for each case.")
    options = parser.parse_args()
    fleets = options.machines or ((1, 3, 4) if options.what == "shares" else (50, 5000))
    for machines in track(fleets, "simulating", console=Console(stderr=True)):
        shares = (measure_shares(first, gpus, machines, options.seed) for first, gpus in ROWS)
        for row in shares if options.what == "shares" else measure_passes(machines):
            print(json.dumps(row) if options.json else "  ".join(f"{name}={value}" for name, value in row.items()))


if __name__ == "__main__":
    main()
