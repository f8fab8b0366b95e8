"""Measures what the number of stored files costs three voters.

    python -m bench.files                            50,000 and 500,000 files, about six minutes
    python -m bench.files --files 5000 --json

The files are empty, and the voters share their directories. Each voter has a probe on its event loop
(``bench.probed_voter``). The leader is killed once, and returns without its files. Any further election fails the run.
"""

from __future__ import annotations

import argparse
import asyncio
import hashlib
import json
import os
import shutil
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.progress import track

from bench.million import WAIT_S, Voter
from chaos.machine import machine_line
from ringraft.cli.demo.ports import LOCALHOST, free_ports
from ringraft.client import Client, ClientError

NAMES = ("n1", "n2", "n3")
FOLDERS = [f"{number:02x}" for number in range(256)]
IDLE_S = 30.0
"""One round of announcements and planning."""
POLL_S = 0.25
PEAKS = ("stall_ms", "stall_cpu_ms", "gc_cpu_ms")

ROWS = {
    "ready_s": "start: until the voters serve, s",
    "first_settled_s": "start: until the leader knows every file, s",
    "start_cpu_s": "start: the leader's CPU until then, s",
    "rss_mib": "the leader's memory, MiB",
    "idle_cpu_percent": "the idle leader's CPU, with the probe, %",
    "collect_cpu_s": "a search for expired files, s of CPU",
    "settled_s": "failover: until the new leader knows every file, s",
    "settled_cpu_s": "failover: its CPU until then, s",
    "repair_cpu_s": "a plan with every file lacking a copy, s of CPU",
    "stall_cpu_ms": "longest step of a leader's event loop, ms of CPU",
    "stall_ms": "longest stall of a leader's event loop, ms",
    "gc_cpu_ms": "longest pause of Python's garbage collector, ms of CPU",
    "elections": "elections besides the failover",
}


def make_files(directory: Path, count: int) -> None:
    for name in FOLDERS:
        (directory / name).mkdir(parents=True)
    for number in track(range(count), f"creating {count:,} files", console=Console(stderr=True), transient=True):
        name = hashlib.sha256(b"%d" % number).hexdigest()
        os.close(os.open(f"{directory}/{name[:2]}/{name}", os.O_CREAT | os.O_WRONLY, 0o440))


class Bench:
    """One run with one number of files."""

    def __init__(self, directory: Path, files: int) -> None:
        addresses = {name: f"{LOCALHOST}:{port}" for name, port in zip(NAMES, free_ports(3), strict=True)}
        self.files = files
        self.voters = {name: Voter(directory, name, addresses) for name in NAMES}
        self.figures: dict[str, Any] = {"files": files, **dict.fromkeys(PEAKS, 0), "longest": []}
        make_files(directory / "files", files)
        for voter in self.voters.values():
            (voter.directory / "files").mkdir(parents=True)
            for name in FOLDERS:
                (voter.directory / "files" / name).symlink_to(directory / "files" / name)

    async def run(self) -> dict[str, Any]:
        began_s = time.monotonic()
        try:
            await asyncio.gather(*(voter.start() for voter in self.voters.values()))
            self.figures["ready_s"] = round(time.monotonic() - began_s, 1)
            # The first measurement includes the imports, which block the loop before the node serves.
            before = {name: await voter.measured() for name, voter in self.voters.items()}
            async with Client([voter.node.url for voter in self.voters.values()], timeout_s=WAIT_S) as client:
                first = await self.status(client)
                leader = await self.settled(client, 3)
                self.figures["first_settled_s"] = round(time.monotonic() - began_s, 1)
                self.figures["start_cpu_s"] = round(before[leader]["cpu_s"] + (await self.measured(leader))["cpu_s"], 1)
                await self.drive(client, leader)
                self.figures["elections"] = (await self.status(client))["term"] - first["term"] - 1
        finally:
            await asyncio.gather(*(voter.node.stop() for voter in self.voters.values()))
        return self.figures

    async def drive(self, client: Client, leader: str) -> None:
        figures, lost = self.figures, self.voters[leader]
        await asyncio.sleep(IDLE_S)
        idle = await self.measured(leader)
        figures["idle_cpu_percent"] = round(100 * idle["cpu_s"] / idle["seconds"], 1)
        await client.post("/sync/plan", {})
        collected = await self.measured(leader)
        figures["collect_cpu_s"], figures["rss_mib"] = collected["cpu_s"], collected["rss_bytes"] >> 20
        for name in self.voters.keys() - {leader}:
            await self.voters[name].measured()
        lost.node.kill()
        await lost.node.stop()
        began_s = time.monotonic()
        leader = await self.settled(client, 2)
        figures["settled_s"] = round(time.monotonic() - began_s, 1)
        figures["settled_cpu_s"] = (await self.measured(leader))["cpu_s"]
        shutil.rmtree(lost.directory / "files")
        await lost.start()
        leader = await self.settled(client, 3)
        await self.measured(leader)
        if (lacking := (await client.get("/sync/plan"))["lacking"]) != self.files:
            raise RuntimeError(f"{lacking} files lack a copy, and {self.files} should")
        figures["repair_cpu_s"] = (await self.measured(leader))["cpu_s"]

    async def status(self, client: Client) -> dict[str, Any]:
        """The status of a voter that knows a leader."""
        while (status := dict(await client.get("/status")))["leader_id"] is None:  # noqa: ASYNC110  # another process
            await asyncio.sleep(POLL_S)
        return status

    async def settled(self, client: Client, nodes: int) -> str:
        """Wait until the leader is settled with this many nodes, and return its id."""
        async with asyncio.timeout(WAIT_S):
            while True:
                with suppress(ClientError):
                    status = await client.get("/sync/status")
                    if status["is_settled"] and status["files"] != self.files:
                        raise RuntimeError(f"the leader is settled with {status['files']} of {self.files} files")
                    if status["is_settled"] and len(status["nodes"]) == nodes:
                        return str((await self.status(client))["leader_id"])
                await asyncio.sleep(POLL_S)

    async def measured(self, name: str) -> dict[str, Any]:
        found, figures = await self.voters[name].measured(), self.figures
        figures["longest"] = sorted([*figures["longest"], *found["longest"]], key=lambda one: -one[0])[:3]
        for key in PEAKS:
            figures[key] = max(figures[key], found[key])
        return found


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, nargs="+", default=[50_000, 500_000], help="numbers of files")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    runs = []
    for files in options.files:
        with tempfile.TemporaryDirectory(prefix="ringraft-files-", ignore_cleanup_errors=True) as folder:
            runs.append(asyncio.run(Bench(Path(folder), files).run()))
    if options.json:
        print(json.dumps({"machine": machine_line(), "runs": runs}, indent=2))
    else:
        print(machine_line())
        print("| files | " + " | ".join(f"{run['files']:,}" for run in runs) + " |")
        print("|---" * (len(runs) + 1) + "|")
        for key, name in ROWS.items():
            print(f"| {name} | " + " | ".join(str(run[key]) for run in runs) + " |")
    return 1 if any(run["elections"] for run in runs) else 0


if __name__ == "__main__":
    sys.exit(main())
