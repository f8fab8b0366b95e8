"""Whether a cluster that nothing happens to keeps its leader.

    python -m bench.steady idle --minutes 30         three voters, nobody asks them for anything
    python -m bench.steady load --minutes 10         at 90 % of the peak measured first, and snapshots all the while

Three voter processes on loopback with the default time-outs. Counted: terms begun after the first leader
(each is an election), the longest that any voter's loop was late, the longest that the client waited for
an answer, and snapshots made. Beside the lateness stands how long a voter's loop was ready to run and had no
core, in the worst second: lateness that it explains is the machine's, the rest would be the loop's own. The
voters are asked for their status once a second. Each run appends a row to ``bench/results/steady.jsonl``.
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
WATCH_S = 1.0
PEAK = Scenario("stream-16", "stream", 16, 1)
PEAK_S = 10.0
SHARE = 0.9
"""Of the peak."""
IN_FLIGHT_MAX = 64
"""Lifecycles that may wait at once, so that one slow second is caught up and not forgotten."""
SNAPSHOT_ENTRIES = 2000
"""A tenth of the default, so that a snapshot is made every few seconds."""


class Watch:
    """What the voters say of themselves, once a second, until it is ended."""

    def __init__(self, cluster: Cluster, term: int) -> None:
        self._cluster = cluster
        self._first_term = self._term = term
        self._snapshots: dict[str, int] = {}
        self.loop_lag_s = 0.0
        self.silent = 0
        """Looks at which a voter gave no status within a second."""
        self.snapshots = 0
        self.core_wait_s = 0.0
        """The longest that a voter's loop was ready and had no core, between two looks."""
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
            self._look_for_waits()
            await asyncio.sleep(WATCH_S)

    def _look_for_waits(self) -> None:
        for pid in self._cluster.pids():
            waited_s = core_wait_s(pid)
            self.core_wait_s = max(self.core_wait_s, waited_s - self._waited_s.get(pid, waited_s))
            self._waited_s[pid] = waited_s


def core_wait_s(pid: int) -> float:
    """How long the main thread of a process, which runs its loop, was ready and had no core, since its start."""
    return int(Path(f"/proc/{pid}/schedstat").read_text("ascii").split()[1]) / 1e9


class Steady:
    """Lifecycles begun at a fixed rate, and how long each waited for its slowest answer."""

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
    """Nobody asks for anything but the status."""
    async with Cluster(voters=3) as cluster:
        await cluster.wait_leader()
        return await watched(cluster, asyncio.sleep(minutes * 60))


async def load(minutes: float) -> dict[str, Any]:
    """Nine tenths of what the cluster takes, with snapshots."""
    async with Cluster(voters=3, settings={"raft.snapshot_entries": str(SNAPSHOT_ENTRIES)}) as cluster:
        leader = await cluster.wait_leader()
        async with Client([cluster.url(leader)], timeout_s=30) as client, client.stream() as stream:
            await measure(PEAK, stream.call, cluster, 2.0)
            peak = (await measure(PEAK, stream.call, cluster, PEAK_S)).lifecycles_per_s
            steady = Steady(stream, SHARE * peak)
            began_s = time.monotonic()
            row = await watched(cluster, steady.run(minutes * 60))
            took_s = time.monotonic() - began_s
    return row | {
        "peak_per_s": round(peak),
        "lifecycles_per_s": round(steady.finished / took_s),
        "worst_answer_s": round(steady.worst_s, 3),
    }


async def watched(cluster: Cluster, run: Any) -> dict[str, Any]:
    """Elections and lag while ``run`` goes on."""
    watch = Watch(cluster, await cluster.term())
    watching = asyncio.create_task(watch.run())
    working = asyncio.ensure_future(run)
    try:
        await asyncio.wait((watching, working), return_when=asyncio.FIRST_COMPLETED)
        if not working.done():
            watching.result()
        working.result()
    finally:
        for task in (watching, working):
            task.cancel()
        await asyncio.gather(watching, working, return_exceptions=True)
    return {
        "elections": watch.elections,
        "worst_loop_lag_s": round(watch.loop_lag_s, 3),
        "worst_core_wait_s_in_1_s": round(watch.core_wait_s, 3),
        "silent_looks": watch.silent,
        "snapshots": watch.snapshots,
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("kind", choices=("idle", "load"))
    parser.add_argument("--minutes", type=float, required=True)
    asked = parser.parse_args()
    before = os.getloadavg()[0]
    row = asyncio.run(idle(asked.minutes) if asked.kind == "idle" else load(asked.minutes))
    loads = {"before": round(before, 1), "after": round(os.getloadavg()[2], 1)}
    row = {"kind": asked.kind, "minutes": asked.minutes, **row, "load_average": loads, "machine": machine_line()}
    RESULTS.parent.mkdir(exist_ok=True)
    with RESULTS.open("a") as file:
        file.write(json.dumps(row) + "\n")
    print(json.dumps(row))
    return 1 if row["elections"] else 0


if __name__ == "__main__":
    raise SystemExit(main())
