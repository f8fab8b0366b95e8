"""A sharded dictionary, for tables with millions of entries.

A full dictionary is copied into a larger one: 30 ms at 700,000 entries, 65 ms at 1.4 million. Several dictionaries with
the same keys would all resize in the same log entry. Shards resize independently, in half a millisecond each.
"""

from __future__ import annotations

from typing import Any

SHARDS = 64
MASK = SHARDS - 1


def new_shards() -> list[dict[Any, Any]]:
    """An empty sharded dictionary. A key belongs in ``shards[hash(key) & MASK]``.

    This is a plain list, because a method call would cost more than the lookup. Its iteration order differs between
    processes.
    """
    return [{} for _ in range(SHARDS)]
