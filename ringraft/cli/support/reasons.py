"""Rewords two cluster messages for display: why no worker can run an item, and that an item quota is reached.

Both texts are part of the replicated state, so the cluster cannot change them. JSON output shows them unchanged.
"""

from __future__ import annotations

import re

MISMATCHES = {
    "work_type": "without an executor for this work type",
    "game": "without this game",
    "allow_code": "not allowed to run code",
    "secret": "without a required secret",
    "gpu": "without a suitable GPU",
    "cpus": "with too few CPUs",
    "memory_gb": "with too little memory",
    "labels": "without the required labels",
    "target_node": "other than its target node",
    "excluded_nodes": "in its excluded nodes",
}
"""The description of the workers that fail each requirement of an item."""

WORKER_COUNTS = re.compile(r"(?<=can run it )\(refused (\d+ by \w+(?:, \d+ by \w+)*)\)")
ITEM_QUOTA = re.compile(r"(\d+) live items are what (.+?) may have at once, and (\d+) are: wait for some")


def readable(text: str) -> str:
    """Spell out ``(refused 2 by gpu)`` and the rejection for an item quota. Other text is returned unchanged."""
    text = WORKER_COUNTS.sub(_worker_counts, text)
    return ITEM_QUOTA.sub(r"\2 has \3 of at most \1 unfinished items: wait for some to finish", text)


def _worker_counts(match: re.Match[str]) -> str:
    counts = [part.split(" by ") for part in match[1].split(", ")]
    described = [f"{count} {MISMATCHES.get(code, f'not meeting {code}')}" for count, code in counts]
    return f"({', '.join(described)})"
