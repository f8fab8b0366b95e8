"""What the scheduler gives two submitters of equal weight, and how much processor time it takes.

    python -m bench.scheduler shares    the first one's part of the GPU time in a day, the idle time, and restarts
    python -m bench.scheduler pass      the processor time of a pass, on a busy fleet with 100,000 waiting items
    python -m bench.scheduler sets      that of a start, while 50 workers wait and the jobs differ in their memory
    python -m bench.scheduler leader    the same on three real voters, with all that their leader does meanwhile

Only the last runs on real time. The second submitter always has jobs of 2 hours.
An engine needs 10 minutes for its first games.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import json
import time
from collections.abc import Callable, Iterable, Iterator
from statistics import median
from typing import Any, Final

import msgpack
import psutil
from rich.console import Console
from rich.progress import track

from bench.cluster import Cluster
from chaos.sim.scheduling.leader import Leader
from chaos.sim.scheduling.run import Run
from chaos.sim.scheduling.worlds import DAY_MS, HOUR_MS, MINUTE_MS, Jobs, Loop, Machine, World
from ringraft import __version__
from ringraft.client import Client
from ringraft.node.gc import NEVER, YOUNG, YOUNG_COLLECTIONS
from ringraft.state import commands as ops
from ringraft.state.model import Limits, NewItem

FIRST: Final[dict[str, Jobs | Loop]] = {
    "jobs of 5 minutes": Jobs("first", 5 * MINUTE_MS),
    "a loop with items of 10 minutes": Loop("game"),
    "a continuous loop": Loop("game", warm_up_ms=10 * MINUTE_MS),
}
ROWS: Final = [(first, gpus) for first, sizes in zip(FIRST, ((1,), (1, 4), (2, 4)), strict=True) for gpus in sizes]
MACHINE_GPUS: Final = 4
WAITING_ITEMS: Final = 100_000
REPEATS: Final = 21
SIZES: Final = {"shares": (1, 3, 4), "pass": (50, 5000), "sets": (40, 1000, 4096), "leader": (40, 4096)}
STARTS: Final = 100
START_EVERY_S: Final = 0.2
HEARTBEAT_S: Final = 2.5
LONG_POLL_S: Final = 20.0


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


def measure_sets(sets: int, workers: int = 50) -> dict[str, Any]:
    """Each worker has room for one job, and claims for a second. A start includes two looks at every such claim."""
    leader, running = Leader(), {}
    leader.do(ops.Configure(Limits(lease_default_ms=DAY_MS, lease_max_ms=DAY_MS)))
    for number in range(max(sets, workers + 2 * REPEATS)):
        needs = msgpack.packb({"memory_gb": 40 + number % sets / 1000})
        leader.do(ops.Add(NewItem("job", b"\x80", requirements=needs), by=f"user{number % sets % 2}"))
    claims = [ops.Claim(f"w{number}", None, 1, None, None) for number in range(workers)]
    for claim in claims:
        capabilities = msgpack.packb({"memory_gb": 64})
        leader.do(ops.RegisterNode(claim.node_id, 1, ("worker",), None, capabilities, (), __version__, slots=2))
        running[claim] = leader.claim(claim)
    gc.set_threshold(YOUNG, YOUNG_COLLECTIONS, NEVER)
    turns = iter(claims)

    def start() -> None:
        claim = next(turns)
        [lease] = running[claim] or []
        leader.do(ops.Complete(*lease))
        for waiting in claims:
            leader.scheduler.has_work(leader.tables, waiting, leader.now_ms)
        started = leader.claim(claim)
        assert started and not any(map(leader.claim, claims))

    start_ms, whole_ms = (median(_time_ms(action) for _ in range(REPEATS)) for action in (start, leader.keep_up))
    return {"sets": sets, "start_ms": round(start_ms, 1), "whole_fleet_ms": round(whole_ms, 1)}


async def measure_leader(sets: int, workers: int = 50) -> dict[str, Any]:
    """Each worker has room for one job, and waits for a second. One job after the other ends, and the next starts."""
    async with Cluster(voters=3) as cluster, asyncio.TaskGroup() as group:
        name = await cluster.wait_leader()
        async with Client([cluster.url(name)]) as client:
            needs = ({"memory_gb": 40 + number % sets / 1000} for number in range(max(sets, workers + STARTS)))
            jobs = [{"work_type": "job", "requirements": need} for need in needs]
            for first in range(0, len(jobs), 500):
                await client.post("/work/add_batch", {"items": jobs[first : first + 500]})
            started = asyncio.Queue[dict[str, Any]]()
            tasks = [group.create_task(_work(client, number, started)) for number in range(workers)]
            running = [await started.get() for _ in range(workers)]
            await asyncio.sleep(HEARTBEAT_S)
            leader, term = psutil.Process(cluster.pid(name)), await cluster.term()
            before_s = sum(leader.cpu_times()[:2])
            for _ in range(STARTS):
                job = running.pop(0)
                await client.post("/work/complete", {"work_id": job["work_id"], "token": job["lease"]["token"]})
                running.append(await started.get())
                await asyncio.sleep(START_EVERY_S)
            start_ms = 1000 * (sum(leader.cpu_times()[:2]) - before_s) / STARTS
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
        return {"sets": sets, "leader_start_ms": round(start_ms, 1), "elections": await cluster.term() - term}


async def _work(client: Client, number: int, started: asyncio.Queue[dict[str, Any]]) -> None:
    """Send a worker's requests. No two workers have exactly the same memory."""
    node = {"node_id": f"w{number}", "incarnation": 1, "roles": ["worker"], "version": __version__}
    await client.post("/nodes/register", node | {"capabilities": {"memory_gb": 64 + number / 100}, "slots": 2})

    async def send_heartbeats() -> None:
        report = node | {"data_id": f"d-{number:08}", "addresses": [], "resources": {}, "gpus": [], "heard": []}
        while True:
            report["view"] = (await client.post("/nodes/heartbeat", report))["view"]
            await asyncio.sleep(HEARTBEAT_S)

    async with asyncio.TaskGroup() as group:
        group.create_task(send_heartbeats())
        claim = {"node_id": node["node_id"], "lease_s": 3600, "wait_s": LONG_POLL_S}
        while True:
            for job in (await client.post("/work/claim", claim, wait_s=LONG_POLL_S))["items"]:
                await client.post("/work/start", {"work_id": job["work_id"], "token": job["lease"]["token"]})
                started.put_nowait(job)


def _rows(what: str, size: int, seed: int) -> Iterable[dict[str, Any]]:
    if what == "shares":
        return (measure_shares(first, gpus, size, seed) for first, gpus in ROWS)
    if what == "leader":
        return [asyncio.run(measure_leader(size))]
    return measure_passes(size) if what == "pass" else [measure_sets(size)]


def _time_ms(action: Callable[[], None]) -> float:
    started_s = time.process_time()
    action()
    return 1000 * (time.process_time() - started_s)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", choices=SIZES)
    parser.add_argument("--sizes", type=int, nargs="+", help="The numbers of machines with 4 GPUs, or of sets.")
    parser.add_argument("--seed", type=int, default=0, help="For the run times.")
    parser.add_argument("--json", action="store_true", help="Print one JSON object for each case.")
    options = parser.parse_args()
    for size in track(options.sizes or SIZES[options.what], "simulating", console=Console(stderr=True)):
        for row in _rows(options.what, size, options.seed):
            print(json.dumps(row) if options.json else "  ".join(f"{name}={value}" for name, value in row.items()))


if __name__ == "__main__":
    main()
