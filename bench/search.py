"""The CPU time of the dashboard's searches over many live and finished items.

    python -m bench.search                  100,000 of each; about 20 seconds
    python -m bench.search --items 10000

Half of the items are in groups of 100, and a tenth of the finished ones have failed. The scan of live items runs on a
voter's event loop in steps, so the longest step is what can delay Raft. The rest runs on the archive's thread.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import sqlite3
import tempfile
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

from bench.claims import BATCH_ITEMS, LEASE_MS, FilledQueue
from chaos.machine import machine_line
from ringraft.archive import derived
from ringraft.archive.failures import failure_groups
from ringraft.archive.row import render_body, to_row
from ringraft.archive.search import Query, Search
from ringraft.archive.store import Archive
from ringraft.state import commands as ops
from ringraft.state.model import NewItem

PAGE: Final = 50


async def fill(queue: FilledQueue, archive: Archive) -> None:
    """Add twice ``queue.count`` items, and finish half of them."""
    queue.do(ops.Begin("n1"))
    for first in range(0, 2 * queue.count, BATCH_ITEMS):
        groups = (f"sweep-{number // 200}" if number % 2 else None for number in range(first, first + BATCH_ITEMS))
        queue.do(ops.AddBatch(tuple(NewItem("sweep", b"\x80", max_attempts=1, group=group) for group in groups)))
    for _ in range(queue.count // 100):
        claim = queue.do(ops.Claim("w1", None, 100, LEASE_MS, None))
        for number, (work_id, token) in enumerate(zip(claim["claimed"], claim["tokens"], strict=True)):
            error = f"exit code 1: out of memory in step {token}"
            queue.do(ops.Complete(work_id, token) if number % 10 else ops.Fail(work_id, token, error, False))
        items = [queue.machine.tables.items[work_id] for work_id in claim["claimed"]]
        await archive.store([to_row(item, queue.machine.pack(item)) for item in items], [], queue.machine.index)


async def archive_ms(archive: Archive, read: Callable[[sqlite3.Connection], Any]) -> float:
    def timed(connection: sqlite3.Connection) -> float:
        start_s = time.thread_time()
        read(connection)
        return 1000 * (time.thread_time() - start_s)

    return await archive.read(timed)


async def measure(count: int, directory: Path) -> None:
    queue = FilledQueue(count)
    archive = Archive(directory / "state.db", render_body=render_body, derived=derived.TABLES)
    await archive.open()
    await fill(queue, archive)
    gc.freeze()  # A node does the same with its state.
    print(f"{'CPU in ms':<24}{'event loop':>12}{'longest step':>14}{'archive':>10}")
    for name, query, offset in (
        ("first page", Query(folds_groups=True), 0),
        ("last page, no groups", Query(), 2 * count - PAGE),
        ("state FAILED", Query(state="FAILED", folds_groups=True), 0),
        ("text", Query(text="out of memory", folds_groups=True), 0),
        ("one group", Query(group="sweep-1"), 0),
    ):
        search, steps_ms, start_s = Search(query), [], time.thread_time()
        for _ in search.scan_live(lambda: queue.machine.tables):
            steps_ms.append(1000 * (time.thread_time() - start_s))
            start_s = time.thread_time()
        read_ms = await archive_ms(archive, partial(search.page, offset=offset, limit=PAGE))
        print(f"{name:<24}{sum(steps_ms):>12.0f}{max(steps_ms):>14.1f}{read_ms:>10.0f}")
    read_ms = await archive_ms(archive, partial(failure_groups, since_wall_ms=0))
    print(f"{'failures by error':<24}{'':>26}{read_ms:>10.0f}")
    await archive.close()


def main(argv: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--items", type=int, default=100_000, help="live items, and as many finished ones")
    count = parser.parse_args(argv).items
    if count < BATCH_ITEMS:
        parser.error(f"--items is {count}; it must be at least {BATCH_ITEMS}")
    print(machine_line())
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(measure(count, Path(directory)))


if __name__ == "__main__":
    main()
