"""Checks for resource leaks.

Open files, threads and tasks must return to their initial counts. Memory may grow only with the retained items.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from chaos.checkers.history import Violation

FDS_MORE = 64
"""The allowed growth in open files.

It covers forwarding connections to other voters (25 were observed) and an open WAL segment or snapshot.
"""
THREADS_MORE = 12
"""The allowed growth in threads. Thread pools start their threads on first use."""
TASKS_MORE = 64
"""The allowed growth in asyncio tasks. Each connection needs one or two."""
RSS_MORE_BYTES = 64 * 1024 * 1024
"""The allowed growth in memory. The interpreter's allocator and caches were observed to grow by 15 to 30 MiB."""
ITEM_BYTES = 24 * 1024
"""The memory allowed per retained item.

It covers the largest config that the workloads send, the item's keys and attempts, and two snapshots.
"""


@dataclass(frozen=True, slots=True)
class Held:
    """The resource usage of a node's process while it is idle."""

    node: str
    pid: int
    rss_bytes: int
    fds: int
    threads: int
    tasks: int | None


def check(before: Iterable[Held], after: Iterable[Held], items: int) -> list[Violation]:
    """Compare each idle node's resource usage before and after the workload.

    A restarted process is compared with the node's first process. ``items`` is the number of items retained at the end.
    """
    first = {held.node: held for held in before}
    violations = []
    for held in after:
        base = first.get(held.node)
        if base is None:
            continue
        limits = [
            ("open files", base.fds, held.fds, FDS_MORE),
            ("threads", base.threads, held.threads, THREADS_MORE),
            ("bytes of memory", base.rss_bytes, held.rss_bytes, RSS_MORE_BYTES + items * ITEM_BYTES),
        ]
        if base.tasks is not None and held.tasks is not None:
            limits.append(("tasks", base.tasks, held.tasks, TASKS_MORE))
        for what, was, now, more in limits:
            if now > was + more:
                told = f"{held.node} (pid {held.pid}) used {was:,} {what} before the run and {now:,} after it"
                violations.append(Violation("not_flat", f"{told}; the allowed growth is {more:,}"))
    return violations
