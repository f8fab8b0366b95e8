"""Prints a worker's resident memory while it runs many tiny jobs.

    python -m bench.worker_memory --jobs 10000

Each job prints a line and leaves a file. The memory should level off after the first thousand.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import secrets
import tempfile
from pathlib import Path
from typing import Final

import psutil

from bench.cluster import plan_nodes
from chaos.machine import machine_line
from ringraft.client import SyncQueue

COMMAND: Final = ("sh", "-c", "echo done; echo 1 > model.txt")
SAMPLES: Final = 10


def report(queue: SyncQueue, worker: psutil.Process, options: argparse.Namespace) -> None:
    batch = options.jobs // SAMPLES
    for sample in range(1, SAMPLES + 1):
        queue.wait_all(queue.run(COMMAND, array=range(batch)), wait_s=3600)
        row = {"jobs": sample * batch, "worker_mib": round(worker.memory_info().rss / 2**20, 1)}
        print(json.dumps(row) if options.json else f"{row['jobs']:8,} jobs {row['worker_mib']:8.1f} MiB", flush=True)


async def run(root: Path, options: argparse.Namespace) -> None:
    token, secret = secrets.token_hex(32), root / "secret"
    secret.touch(0o600)
    secret.write_text(token)
    async with plan_nodes(root, 1, 1, secret, {"worker.allow_code": "true"}).running() as nodes:
        [worker] = nodes.workers
        with SyncQueue(nodes.urls, token=token, timeout_s=60) as queue:
            await asyncio.to_thread(report, queue, psutil.Process(worker.pid), options)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jobs", type=int, default=10_000)
    parser.add_argument("--json", action="store_true", help="print one object for each row")
    options = parser.parse_args()
    if not options.json:
        print(machine_line())
    with tempfile.TemporaryDirectory(prefix="ringraft-bench-", ignore_cleanup_errors=True) as root:
        asyncio.run(run(Path(root), options))


if __name__ == "__main__":
    main()
