"""Checks that a cluster without faults keeps its leader.

    python -m bench.steady idle --minutes 30         three voters without load
    python -m bench.steady load --minutes 10         90 % of the measured peak, with frequent snapshots

Three voter processes run on loopback with the default time-outs, and are polled once a second. The run reports
elections after the first, the worst event loop lag, the worst client latency and the number of snapshots. It also
reports the longest time within one second that a voter waited for a core: lag up to that time is caused by the
machine, not by the node. Each run appends a row to ``bench/results/steady.jsonl``.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import time
from pathlib import Path
from typing import Any

from bench.cluster import Cluster
from bench.lifecycle import Scenario, measure, one_lifecycle
from chaos.machine import machine_line
from ringraft.client import Client

RESULTS = Path(__file__).parent / "results" / "steady.jsonl"
POLL_S = 1.0
PEAK = Scenario("stream-16", "stream", 16, 1)
PEAK_S = 10.0
SHARE = 0.9
"""The load as a share of the peak rate."""
IN_FLIGHT_MAX = 64
"""The limit on concurrent lifecycles. It lets the load catch up after a slow second."""
SNAPSHOT_ENTRIES = 2000
"""A tenth of the default, so that a snapshot is made every few seconds."""


class Monitor:
    """Polls the voters' status once a second until cancelled."""

    def __init__(self, cluster: Cluster, term: int) -> None:
        self._cluster = cluster
        self._first_term = self._term = term
        self._snapshots: dict[str, int] = {}
        self.loop_lag_s = 0.0
        self.silent = 0
        """The number of polls that got no response within a second."""
        self.snapshots = 0
        self.core_wait_s = 0.0
        """The longest time that a voter's loop waited for a core between two polls."""
        self._waited_s: dict[int, float] = {}

    @property
    def elections(self) -> int:
        return self._term - self._first_term

    async def run(self) -> None:
        while True:
            statuses = await self._cluster.statuses()
            self.silent += len(self._cluster.voters) - len(statuses)
            for node_id, status in statuses.items():
                self._term = max(self._term, int(status["term"]))
                self.loop_lag_s = max(self.loop_lag_s, float(status["loop_lag_s"]))
                if self._snapshots.get(node_id, 0) != status["snapshot_index"]:
                    self._snapshots[node_id] = status["snapshot_index"]
                    self.snapshots += 1
            self._sample_cpu_waits()
            await asyncio.sleep(POLL_S)

    def _sample_cpu_waits(self) -> None:
        for pid in self._cluster.pids():
            waited_s = core_wait_s(pid)
            self.core_wait_s = max(self.core_wait_s, waited_s - self._waited_s.get(pid, waited_s))
            self._waited_s[pid] = waited_s


def core_wait_s(pid: int) -> float:
    """Return the total time that a process's main thread has waited for a core."""
    return int(Path(f"/proc/{pid}/schedstat").read_text("ascii").split()[1]) / 1e9


class SteadyLoad:
    """Starts lifecycles at a fixed rate and records the worst request latency."""

    def __init__(self, client: Any, rate_per_s: float) -> None:
        self._call = client.call
        self._rate_per_s = rate_per_s
        self.finished = 0
        self.worst_s = 0.0

    async def _timed(self, verb: str, body: dict[str, object]) -> dict[str, object]:
        began_s = time.monotonic()
        answer: dict[str, object] = await self._call(verb, body)
        self.worst_s = max(self.worst_s, time.monotonic() - began_s)
        return answer

    async def run(self, seconds: float) -> None:
        began_s, begun = time.monotonic(), 0

        async def work(number: int) -> None:
            nonlocal begun
            while time.monotonic() < began_s + seconds:
                due_s = began_s + begun / self._rate_per_s
                begun += 1
                await asyncio.sleep(max(0.0, due_s - time.monotonic()))
                await one_lifecycle(self._timed, f"bench{number}")
                self.finished += 1

        await asyncio.gather(*(work(number) for number in range(IN_FLIGHT_MAX)))


async def idle(minutes: float) -> dict[str, Any]:
    """Measure an idle cluster."""
    async with Cluster(voters=3) as cluster:
        await cluster.wait_leader()
        return await monitored(cluster, asyncio.sleep(minutes * 60))


async def load(minutes: float) -> dict[str, Any]:
    """Measure a cluster at 90 % of its peak rate, with snapshots."""
    async with Cluster(voters=3, settings={"raft.snapshot_entries": str(SNAPSHOT_ENTRIES)}) as cluster:
        leader = await cluster.wait_leader()
        async with Client([cluster.url(leader)], timeout_s=30) as client, client.stream() as stream:
            await measure(PEAK, stream.call, cluster, 2.0)
            peak = (await measure(PEAK, stream.call, cluster, PEAK_S)).lifecycles_per_s
            steady = SteadyLoad(stream, SHARE * peak)
            began_s = time.monotonic()
            row = await monitored(cluster, steady.run(minutes * 60))
            took_s = time.monotonic() - began_s
    return row | {
        "peak_per_s": round(peak),
        "lifecycles_per_s": round(steady.finished / took_s),
        "worst_answer_s": round(steady.worst_s, 3),
    }


async def monitored(cluster: Cluster, run: Any) -> dict[str, Any]:
    """Measure elections and lag until ``run`` finishes."""
    monitor = Monitor(cluster, await cluster.term())
    monitoring = asyncio.create_task(monitor.run())
    working = asyncio.ensure_future(run)
    try:
        await asyncio.wait((monitoring, working), return_when=asyncio.FIRST_COMPLETED)
        if not working.done():
            monitoring.result()
        working.result()
    finally:
        for task in (monitoring, working):
            task.cancel()
        await asyncio.gather(monitoring, working, return_exceptions=True)
    return {
        "elections": monitor.elections,
        "worst_loop_lag_s": round(monitor.loop_lag_s, 3),
        "worst_core_wait_s_in_1_s": round(monitor.core_wait_s, 3),
        "silent_looks": monitor.silent,
        "snapshots": monitor.snapshots,
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("kind", choices=("idle", "load"))
    parser.add_argument("--minutes", type=float, required=True)
    options = parser.parse_args()
    before = os.getloadavg()[0]
    row = asyncio.run(idle(options.minutes) if options.kind == "idle" else load(options.minutes))
    loads = {"before": round(before, 1), "after": round(os.getloadavg()[2], 1)}
    row = {"kind": options.kind, "minutes": options.minutes, **row, "load_average": loads, "machine": machine_line()}
    RESULTS.parent.mkdir(exist_ok=True)
    with RESULTS.open("a") as file:
        file.write(json.dumps(row) + "\n")
    print(json.dumps(row))
    return 1 if row["elections"] else 0


if __name__ == "__main__":
    raise SystemExit(main())
