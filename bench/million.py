"""Measures the memory use and event loop stalls of a cluster with a million pending items.

    python -m bench.million                          1,000,000 items, about six minutes
    python -m bench.million --items 100000 --json

Three voter processes run on loopback, each with a probe on its event loop (``bench.probed_voter``). One voter is killed
before the items are added and restarted afterwards, so that it must install a full snapshot.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import signal
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from chaos.live.processes import NodeProcess
from chaos.live.starters import Interpreters
from chaos.machine import machine_line
from ringraft.cli.demo.ports import LOCALHOST, free_ports
from ringraft.client import Client, ClientError, Stream

CONFIG = {"board_type": "hex8", "num_players": 2, "payload": "x" * 150}
"""A config that encodes to 200 bytes."""
BATCH_ITEMS = 1000
BATCHES_IN_FLIGHT = 4
CLAIMS = 1000
BURST = 4096
TRAFFIC_IN_FLIGHT = 8
READY_S = 600.0
POLL_S = 0.05
REQUEST_TIMEOUT_S = 1.0
WAIT_S = 900.0


class Voter:
    """One voter process with a probe."""

    def __init__(self, directory: Path, name: str, addresses: dict[str, str]) -> None:
        self.directory = directory / name
        peers = ",".join(f"{peer}={address}" for peer, address in addresses.items())
        arguments = ["--node-id", name, "--data-dir", str(self.directory), "--bind", addresses[name], "--peers", peers]
        log = directory / f"{name}.log"
        starter = Interpreters(directory / "home")
        self.node = NodeProcess(name, "bench.probed_voter", arguments, self.directory, log, starter, addresses[name])

    async def start(self) -> None:
        await self.node.start()
        await self.node.ready(READY_S)

    async def measured(self) -> dict[str, Any]:
        """Return the probe's measurements since the previous call."""
        path = self.directory / "probe.json"
        path.unlink(missing_ok=True)
        os.kill(self.node.pid, signal.SIGUSR1)
        async with asyncio.timeout(WAIT_S):
            await poll(path.exists)
        found: dict[str, Any] = json.loads(path.read_text("utf-8"))
        return found

    def snapshot_bytes(self) -> int:
        """Return the size of the newest snapshot."""
        return max((self.directory / "snapshot").glob("*.snap")).stat().st_size

    def disk_bytes(self) -> int:
        """Return the disk usage of the WAL and the snapshots."""
        parts = [self.directory / "log", self.directory / "snapshot"]
        return sum(path.stat().st_blocks * 512 for part in parts for path in part.iterdir())


class Bench:
    """One run of the benchmark, with its three voters and its results."""

    def __init__(self, directory: Path, items: int) -> None:
        names = ["n1", "n2", "n3"]
        addresses = {name: f"{LOCALHOST}:{port}" for name, port in zip(names, free_ports(3), strict=True)}
        self.items = items
        self.voters = {name: Voter(directory, name, addresses) for name in names}
        self.figures: dict[str, Any] = {"items": items}

    async def run(self) -> dict[str, Any]:
        await asyncio.gather(*(voter.start() for voter in self.voters.values()))
        try:
            leader = await self.leader()
            lagging = next(name for name in self.voters if name != leader)
            self.voters[lagging].node.kill()
            async with Client([self.voters[leader].node.url], timeout_s=WAIT_S) as client, client.stream() as stream:
                await self.drive(client, stream, leader, lagging)
        finally:
            await asyncio.gather(*(voter.node.stop() for voter in self.voters.values()))
        return self.figures

    async def drive(self, client: Client, stream: Stream, leader: str, lagging: str) -> None:
        lead, figures = self.voters[leader], self.figures
        base_bytes = (await lead.measured())["rss_bytes"]
        await self.fill(stream, 1000)
        figures["claim_at_1000_ms"] = await claims(stream)
        began_s = time.monotonic()
        await self.fill(stream, self.items - 1000)
        figures["fill_s"] = round(time.monotonic() - began_s, 1)
        self.note("fill", await lead.measured())
        # This also waits for any snapshot that the fill has triggered.
        await snapshot(client)
        await stream.call("add", {"work_type": "bench", "config": CONFIG})
        figures["claim_ms"] = await claims(stream)
        await lead.measured()
        figures["made"] = await self.under_load(stream, snapshot(client))
        self.note("making", await lead.measured())
        await asyncio.gather(*(stream.call("add", {"work_type": "bench", "config": CONFIG}) for _ in range(BURST)))
        self.note("burst_of_adds", await lead.measured())
        await asyncio.gather(*(stream.call("claim", {"node_id": f"b{n % 500}"}) for n in range(BURST)))
        self.note("burst_of_claims", await lead.measured())
        await self.install(client, stream, lead, self.voters[lagging])
        await snapshot(client)
        # Read this before the full collection, which blocks the leader for longer than an election time-out.
        figures["term_changes"] = (await client.get("/status"))["term"] - figures.pop("term")
        figures["live_bytes"] = live = lead.snapshot_bytes()
        figures["disk_bytes"] = lead.disk_bytes()
        figures["disk_per_live"] = round(figures["disk_bytes"] / live, 2)
        measured = await lead.measured()
        figures["rss_bytes"] = measured["rss_bytes"]
        figures["rss_bytes_per_item"] = round((measured["rss_bytes"] - base_bytes) / self.items)
        os.kill(lead.node.pid, signal.SIGUSR2)
        figures["full_gc_ms"] = (await lead.measured())["full_gc_ms"]
        back = self.voters[lagging]
        await back.node.stop()
        began_s = time.monotonic()
        await back.start()
        figures["start_s"] = round(time.monotonic() - began_s, 1)
        figures["start_cpu_s"] = (await back.measured())["cpu_s"]

    async def fill(self, stream: Stream, count: int) -> None:
        """Add items in batches, a few at a time."""
        left = iter(range(0, count, BATCH_ITEMS))

        async def add() -> None:
            for at in left:
                size = min(BATCH_ITEMS, count - at)
                await stream.call("add_batch", {"items": [{"work_type": "bench", "config": CONFIG}] * size})

        await asyncio.gather(*(add() for _ in range(BATCHES_IN_FLIGHT)))

    async def under_load(self, stream: Stream, act: Awaitable[Any]) -> dict[str, Any]:
        """Run lifecycles until ``act`` finishes, and return its duration and their rate and latency."""
        times_s: list[float] = []
        task = asyncio.ensure_future(act)

        async def lifecycles(number: int) -> None:
            while not task.done():
                began_s = time.monotonic()
                await lifecycle(stream, f"t{number}")
                times_s.append(time.monotonic() - began_s)

        began_s = time.monotonic()
        await asyncio.gather(task, *(lifecycles(number) for number in range(TRAFFIC_IN_FLIGHT)))
        took_s = time.monotonic() - began_s
        return {"took_s": round(took_s, 1), "lifecycles_per_s": round(len(times_s) / took_s), **percentiles(times_s)}

    async def install(self, client: Client, stream: Stream, lead: Voter, lagging: Voter) -> None:
        """Start the empty voter and wait until it has caught up."""
        self.figures["term"] = (await client.get("/status"))["term"]
        goal = (await client.get("/status"))["commit_index"]
        await lagging.node.stop()

        async def caught_up() -> None:
            await lagging.start()
            # Reset the probe: the cost of start-up is measured separately.
            await lagging.measured()
            async with Client([lagging.node.url]) as other:
                reached = 0
                while reached < goal:
                    await asyncio.sleep(POLL_S)
                    reached = (await other.get("/status", address=lagging.node.url))["applied_index"]

        await lead.measured()
        self.figures["installed"] = await self.under_load(stream, caught_up())
        self.note("sending", await lead.measured())
        measured = await lagging.measured()
        self.note("installing", measured)
        self.figures["installed"]["cpu_s"] = measured["cpu_s"]

    async def leader(self) -> str:
        async with Client([voter.node.url for voter in self.voters.values()]) as client, asyncio.timeout(WAIT_S):
            while True:
                leaders = {(await client.get("/status", address=v.node.url))["leader_id"] for v in self.voters.values()}
                if len(leaders) == 1 and None not in leaders:
                    return str(leaders.pop())
                await asyncio.sleep(POLL_S)

    def note(self, name: str, measured: dict[str, Any]) -> None:
        """Record the figures of one phase."""
        print(f"{name}: {measured}", file=sys.stderr)
        self.figures[name] = {key: measured[key] for key in ("stall_ms", "stall_cpu_ms", "stalls_over_50_ms", "gc_ms")}


async def snapshot(client: Client) -> None:
    """Have the leader make a snapshot, however long that takes."""
    goal = (await client.get("/status"))["applied_index"]
    with suppress(ClientError):
        # The request may time out, but the snapshot is still made.
        await client.post("/raft/snapshot", {}, deadline_s=REQUEST_TIMEOUT_S)
    reached = 0
    while reached < goal:
        await asyncio.sleep(POLL_S)
        reached = (await client.get("/status"))["snapshot_index"]


async def poll(holds: Callable[[], bool]) -> None:
    """Poll until the condition is true."""
    while not holds():  # noqa: ASYNC110  # another process changes the condition
        await asyncio.sleep(POLL_S)


async def claims(stream: Stream) -> dict[str, float]:
    """Measure claim latency on an idle cluster. Each claimed item is released."""
    times_s = []
    for _ in range(CLAIMS):
        began_s = time.monotonic()
        claimed = await stream.call("claim", {"node_id": "c1"})
        times_s.append(time.monotonic() - began_s)
        item = claimed["work"]
        await stream.call("release", {"work_id": item["work_id"], "token": item["lease"]["token"]})
    return percentiles(times_s)


async def lifecycle(stream: Stream, node_id: str) -> None:
    """Add, claim and complete one item."""
    await stream.call("add", {"work_type": "bench", "config": CONFIG})
    item = (await stream.call("claim", {"node_id": node_id}))["work"]
    await stream.call("complete", {"work_id": item["work_id"], "token": item["lease"]["token"], "result": {"ok": 1}})


def percentiles(times_s: list[float]) -> dict[str, float]:
    """Return the median, 99th percentile and maximum, in milliseconds."""
    ordered = sorted(times_s)
    if not ordered:
        return {}
    at = {"p50": len(ordered) // 2, "p99": min(len(ordered) - 1, int(len(ordered) * 0.99)), "max": len(ordered) - 1}
    return {name: round(ordered[place] * 1000, 2) for name, place in at.items()}


def table(figures: dict[str, Any]) -> list[tuple[str, str]]:
    """Format the figures as table rows."""
    mib = 2**20

    def stall(phase: str) -> str:
        found = figures[phase]
        return f"{found['stall_ms']:.0f} ms ({found['stall_cpu_ms']:.0f} ms of CPU)"

    few, many = figures["claim_at_1000_ms"], figures["claim_ms"]
    memory = f"{figures['rss_bytes'] / mib:,.0f} MiB, {figures['rss_bytes_per_item']:,} bytes per item"
    took = figures["installed"]
    installed = f"{took['took_s']} s ({took['cpu_s']} s of CPU), {figures['term_changes']} elections"
    disk = f"{figures['disk_bytes'] / mib:,.0f} MiB, {figures['disk_per_live']} times the snapshot"
    return [
        ("memory of the leader", memory),
        ("claim, p50 / p99, 1,000 pending", f"{few['p50']} / {few['p99']} ms"),
        (f"claim, p50 / p99, {figures['items']:,} pending", f"{many['p50']} / {many['p99']} ms"),
        ("snapshot creation under load", f"{figures['made']['took_s']} s"),
        ("snapshot installation on an empty voter under load", installed),
        ("snapshot restore at start-up", f"{figures['start_s']} s ({figures['start_cpu_s']} s of CPU)"),
        ("longest stall: adding the items", stall("fill")),
        ("longest stall: creating a snapshot", stall("making")),
        ("longest stall: sending a snapshot", stall("sending")),
        ("longest stall: installing a snapshot", stall("installing")),
        (f"longest stall: {BURST:,} adds at once", stall("burst_of_adds")),
        (f"longest stall: {BURST:,} claims at once", stall("burst_of_claims")),
        ("log and snapshots on disk", disk),
        ("a full garbage collection, which a node never runs", f"{figures['full_gc_ms']:.0f} ms"),
        ("longest garbage collection during a snapshot", f"{max(figures['making']['gc_ms']):.0f} ms"),
    ]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--items", type=int, default=1_000_000, help="number of pending items (1,000,000)")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="ringraft-million-", ignore_cleanup_errors=True) as folder:
        figures = asyncio.run(Bench(Path(folder), options.items).run())
    if options.json:
        print(json.dumps({"machine": machine_line(), **figures}, indent=2))
        return 0
    print(machine_line())
    print(f"| {options.items:,} pending items | |")
    print("|---|---|")
    for name, value in table(figures):
        print(f"| {name} | {value} |")
    return 0


if __name__ == "__main__":
    sys.exit(main())
