"""Measures the overhead per item: no-op items on one worker, compared with xargs, Dask and Ray on the same machine.

    python -m bench.tasks                                  with the peers of the extra ``bench-tasks``
    python -m bench.tasks --peers-python VENV/bin/python   with the peers of another virtual environment
    python -m bench.tasks --peer xargs --json

A program is ``/bin/true``, and a function is an empty Python function in a warm executor. A rate counts from the first
submission until the caller has every result. ringraft runs three voters that sync every step, with default settings.
The peers keep their tasks in the memory of one process. The systems run one after the other.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import json
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import psutil
from rich.console import Console

from bench import task_peers
from bench.task_peers import KINDS, PAUSE_S, PROGRAM, WARM_UP_ITEMS
from chaos.machine import machine_line
from ringraft.cli.demo.local_cluster import LocalCluster
from ringraft.client import Client

PEERS = ("xargs", "dask", "ray")
BATCH_ITEMS = 1000
ROUND_S_MAX = 300.0
EXECUTORS = {
    "program": {"command": [PROGRAM]},
    "function": {
        "entry_point": "task_peers:function",
        "warm": True,
        "environment": {"PYTHONPATH": str(Path(__file__).parent)},
    },
}


class Driver:
    """Submits items to a ringraft cluster and collects their results."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._groups = itertools.count()

    async def single(self, kind: str) -> float:
        """Return the seconds from adding one item until its result arrives."""
        await asyncio.sleep(PAUSE_S)
        begun_s = time.perf_counter()
        added = await self._client.post("/work/add", {"work_type": kind})
        await self._completed(added["work_id"])
        return time.perf_counter() - begun_s

    async def many(self, kind: str, count: int) -> float:
        """Return the seconds from adding ``count`` items until all their results have arrived."""
        begun_s, group, last = time.perf_counter(), f"g{next(self._groups)}", ""
        for first in range(0, count, BATCH_ITEMS):
            items = [{"work_type": kind, "group": group}] * min(BATCH_ITEMS, count - first)
            last = (await self._client.post("/work/add_batch", {"items": items}))["items"][-1]["work_id"]
        await self._completed(last)
        seen, params = 0, {"group": group, "limit": BATCH_ITEMS}
        while True:
            page = await self._client.get("/work/items", params=params)
            for item in page["items"]:
                if item["state"] != "COMPLETED":
                    await self._completed(item["work_id"])
            seen += len(page["items"])
            if page["next_cursor"] is None:
                assert seen == count, f"{seen} of {count} items were listed"
                return time.perf_counter() - begun_s
            params["cursor"] = page["next_cursor"]

    async def _completed(self, work_id: str) -> None:
        async with asyncio.timeout(ROUND_S_MAX):
            while True:
                item = await self._client.get(f"/work/item/{work_id}", params={"wait_s": 30}, wait_s=30)
                if item["finished_at"] is not None:
                    assert item["state"] == "COMPLETED", item
                    return


def cpu_s(cluster: LocalCluster) -> dict[str, float]:
    """The CPU time used so far by the voters, the worker, and the worker's descendants."""

    def used(process: psutil.Process) -> float:
        return float(sum(process.cpu_times()[:4]))

    worker = psutil.Process(cluster.worker_nodes()[0].pid)
    return {
        "voters": sum(used(psutil.Process(node.pid)) for node in cluster.voter_nodes()),
        "worker": used(worker),
        "programs": sum(map(used, worker.children(recursive=True))),
    }


async def measure_ringraft(options: argparse.Namespace) -> dict[str, Any]:
    found: dict[str, Any] = {}
    settings = {"worker.slots": str(options.slots), "worker.executors": json.dumps(EXECUTORS)}
    with tempfile.TemporaryDirectory(prefix="ringraft-bench-") as directory:
        cluster = LocalCluster(Path(directory), voters=3, workers=1, worker_assignments=settings)
        await cluster.start()
        try:
            async with Client(cluster.urls(), timeout_s=30) as client:
                driver = Driver(client)
                for kind in KINDS:
                    await driver.many(kind, WARM_UP_ITEMS)
                    before = cpu_s(cluster)
                    per_s = [options.items / await driver.many(kind, options.items) for _ in range(options.rounds)]
                    count = options.items * options.rounds
                    cpu_ms = {name: 1000 * (used - before[name]) / count for name, used in cpu_s(cluster).items()}
                    single_s = [await driver.single(kind) for _ in range(options.singles)]
                    found[kind] = {"per_s": per_s, "single_s": single_s, "cpu_ms": cpu_ms}
        finally:
            await cluster.stop()
    return found


def measure_xargs(options: argparse.Namespace) -> dict[str, Any]:
    def run_items(kind: str, count: int) -> None:
        subprocess.run(["xargs", f"-P{options.slots}", "-n1", PROGRAM], input=b"x\n" * count, check=True)

    rounds = [task_peers.timed(run_items, "program", options.items) for _ in range(options.rounds)]
    return {"program": {"per_s": [options.items / took_s for took_s in rounds]}}


def measure_peer(peer: str, options: argparse.Namespace) -> dict[str, Any]:
    numbers = map(str, (options.slots, options.items, options.rounds, options.singles))
    command = [options.peers_python, "-P", task_peers.__file__, peer, *numbers]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=4 * ROUND_S_MAX)
    if done.returncode:
        raise SystemExit(
            f"{peer} failed:\n{done.stderr[-2000:]}\n"
            "Install the extra bench-tasks, name an environment that has it with --peers-python, or use --peer xargs."
        )
    found: dict[str, Any] = json.loads(done.stdout.splitlines()[-1])
    return found


def medians(found: dict[str, dict[str, Any]]) -> dict[str, dict[str, float]]:
    """Return the table's rows, each with the median of every system that was measured for it."""
    rows = {}
    for figure, label, scale in (("per_s", "{}s a second", 1), ("single_s", "one {} alone, ms", 1000)):
        for kind in KINDS:
            rows[label.format(kind)] = {
                name: round(scale * statistics.median(values), 1)
                for name, system in found.items()
                if (values := system.get(kind, {}).get(figure))
            }
    return rows


def print_table(found: dict[str, dict[str, Any]]) -> None:
    names = [f"{name} {system.get('version', '')}".strip() for name, system in found.items()]
    print(f"{'':24}" + "".join(f"{name:>18}" for name in names))
    for label, row in medians(found).items():
        cells = [f"{row[name]:g}" if name in row else "" for name in found]
        ratios = ", ".join(f"{row['ringraft'] / row[name]:.2f} × {name}" for name in row if name != "ringraft")
        print(f"{label:24}" + "".join(f"{cell:>18}" for cell in cells) + f"   {ratios}")
    for kind in KINDS:
        parts = ", ".join(f"{name} {ms:.2f}" for name, ms in found["ringraft"][kind]["cpu_ms"].items())
        print(f"ringraft's CPU time for each {kind}, ms: {parts}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--peer", action="append", choices=PEERS, help="may be repeated; default: all")
    parser.add_argument("--peers-python", default=sys.executable, help="the interpreter that has Dask and Ray")
    parser.add_argument("--slots", type=int, default=2)
    parser.add_argument("--items", type=int, default=2000, help="items in each round")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--singles", type=int, default=50, help="items that are timed alone")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if min(options.slots, options.items, options.rounds, options.singles) < 1:
        parser.error("--slots, --items, --rounds and --singles must be at least 1")
    with Console(stderr=True).status("measuring ringraft") as status:
        found = {"ringraft": asyncio.run(measure_ringraft(options))}
        for peer in options.peer or PEERS:
            status.update(f"measuring {peer}")
            found[peer] = measure_xargs(options) if peer == "xargs" else measure_peer(peer, options)
    if options.json:
        print(json.dumps({"machine": machine_line(), "medians": medians(found), "measured": found}))
    else:
        print(machine_line())
        print_table(found)


if __name__ == "__main__":
    main()
