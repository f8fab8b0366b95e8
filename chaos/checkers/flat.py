"""Checks for resource leaks.

Open files, threads and tasks must return to their initial counts. Memory may grow only with the retained items.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from chaos.checkers.history import Violation

FDS_MORE = 64
"""Allows for forwarding connections to other voters (25 were observed) and an open segment or snapshot."""
THREADS_MORE = 12
"""Executors start their threads when they are first used."""
TASKS_MORE = 64
"""One or two for each connection."""
RSS_MORE_BYTES = 64 * 1024 * 1024
"""Allows for the interpreter's arenas and caches after warm-up; 15 to 30 MiB were observed."""
ITEM_BYTES = 24 * 1024
"""Memory for one item with the largest config that the workloads send, its keys, its history and two snapshots."""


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
    """Compare each idle node before the first call and after the last.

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
                told = f"{held.node} (pid {held.pid}) held {was:,} {what} at first and holds {now:,} at rest"
                violations.append(Violation("not_flat", f"{told}: more than {more:,} more"))
    return violations
