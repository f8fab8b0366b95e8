"""Measures the CPU time that ``data usage`` costs a voter, beside ``find`` listing the same files with their sizes.

    python -m bench.usage                            50,000 and 500,000 files, a few minutes
    python -m bench.usage --files 5000 --json

The files are empty, and are the imported games of one run. Each figure is the median of three counts.
"""

from __future__ import annotations

import argparse
import asyncio
import hashlib
import json
import resource
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import psutil

from bench.files import POLL_S, make_files
from bench.million import WAIT_S, Voter
from chaos.machine import machine_line
from ringraft.bounds import IMPORT_FILES_MAX
from ringraft.cli.demo.ports import LOCALHOST, free_ports
from ringraft.client import Client
from ringraft.client.files import Files

COUNTS = 3


async def import_games(client: Client, count: int) -> None:
    for first in range(0, count, IMPORT_FILES_MAX):
        numbers = range(first, min(count, first + IMPORT_FILES_MAX))
        names = (hashlib.sha256(b"%d" % number).hexdigest() for number in numbers)
        items = [{"games": 1, "files": [{"sha256": name, "bytes": 0}]} for name in names]
        await client.post("/datasets/hex8/import", {"source": "0" * 64, "offset": first, "items": items})


def find_cpu_s(directory: Path) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(["find", directory, "-type", "f", "-printf", r"%f %s\n"], stdout=subprocess.DEVNULL, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


async def usage_cpu_s(client: Client, voter: psutil.Process, count: int) -> float:
    before = voter.cpu_times()
    [run] = (await Files(client).usage())["items"]
    after = voter.cpu_times()
    if run["files"] != count:
        raise RuntimeError(f"data usage counts {run['files']} of {count} files")
    return float(after.user + after.system - before.user - before.system)


async def measure(directory: Path, count: int) -> dict[str, Any]:
    voter = Voter(directory, "n1", {"n1": f"{LOCALHOST}:{free_ports(1)[0]}"})
    make_files(voter.directory / "files", count)
    await voter.start()
    try:
        async with Client([voter.node.url], timeout_s=WAIT_S) as client:
            await import_games(client, count)
            while not (await Files(client).status())["is_settled"]:  # noqa: ASYNC110  # another process
                await asyncio.sleep(POLL_S)
            process = psutil.Process(voter.node.pid)
            usage_s = statistics.median([await usage_cpu_s(client, process, count) for _ in range(COUNTS)])
    finally:
        await voter.node.stop()
    find_s = statistics.median(find_cpu_s(voter.directory / "files") for _ in range(COUNTS))
    return {"files": count, "usage_cpu_s": round(usage_s, 2), "find_cpu_s": round(find_s, 2)}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, nargs="+", default=[50_000, 500_000], help="numbers of files")
    parser.add_argument("--json", action="store_true")
    options, rows = parser.parse_args(), []
    for count in options.files:
        with tempfile.TemporaryDirectory(prefix="ringraft-bench-") as directory:
            rows.append(asyncio.run(measure(Path(directory), count)))
    if options.json:
        print(json.dumps(rows))
        return 0
    print(machine_line())
    for row in rows:
        print(f"{row['files']:,} files: data usage {row['usage_cpu_s']} s of CPU, find {row['find_cpu_s']} s")
    return 0


if __name__ == "__main__":
    sys.exit(main())
