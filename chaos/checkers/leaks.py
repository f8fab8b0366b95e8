"""Checks for resource leaks.

Open files, threads and tasks must return to their initial counts. Memory may grow only with the retained items.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from chaos.checkers.history import Violation

FDS_GROWTH_MAX = 64
"""The allowed growth in open files.

It covers forwarding connections to other voters (25 were observed) and an open WAL segment or snapshot.
"""
THREADS_GROWTH_MAX = 12
"""The allowed growth in threads. Thread pools start their threads on first use."""
TASKS_GROWTH_MAX = 64
"""The allowed growth in asyncio tasks. Each connection needs one or two."""
RSS_GROWTH_MAX_BYTES = 64 * 1024 * 1024
"""The allowed growth in memory. The interpreter's allocator and caches were observed to grow by 15 to 30 MiB."""
ITEM_BYTES = 24 * 1024
"""The memory allowed per retained item.

It covers the largest config that the workloads send, the item's keys and attempts, and two snapshots.
"""


@dataclass(frozen=True, slots=True)
class ResourceUsage:
    """The resource usage of a node's process while it is idle."""

    node: str
    pid: int
    rss_bytes: int
    fds: int
    threads: int
    tasks: int | None


def check(before: Iterable[ResourceUsage], after: Iterable[ResourceUsage], items: int) -> list[Violation]:
    """Compare each idle node's resource usage before and after the workload.

    A restarted process is compared with the node's first process. ``items`` is the number of items retained at the end.
    """
    first = {usage.node: usage for usage in before}
    violations = []
    for usage in after:
        base = first.get(usage.node)
        if base is None:
            continue
        limits = [
            ("open files", base.fds, usage.fds, FDS_GROWTH_MAX),
            ("threads", base.threads, usage.threads, THREADS_GROWTH_MAX),
            ("bytes of memory", base.rss_bytes, usage.rss_bytes, RSS_GROWTH_MAX_BYTES + items * ITEM_BYTES),
        ]
        if base.tasks is not None and usage.tasks is not None:
            limits.append(("tasks", base.tasks, usage.tasks, TASKS_GROWTH_MAX))
        for resource, was, now, growth_max in limits:
            if now > was + growth_max:
                message = f"{usage.node} (pid {usage.pid}) used {was:,} {resource} before the run and {now:,} after it"
                violations.append(Violation("not_flat", f"{message}; the allowed growth is {growth_max:,}"))
    return violations
