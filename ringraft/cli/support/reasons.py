"""Rewords cluster messages for display: why no worker can run an item, a reached item quota, and a missing token.

The first two are part of the replicated state, so the cluster cannot change them. JSON output shows all unchanged.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from ringraft.cli.support.output import echo_err

MISMATCHES = {
    "work_type": "without an executor for this work type",
    "game": "without this game",
    "allow_code": "without worker.allow_code or with other worker.work_types",
    "release": "of a release that is too old for this game",
    "outlier": "whose match results are set aside",
    "secret": "without a required secret",
    "gpu": "with too few suitable GPUs",
    "cpus": "with too few CPUs",
    "memory_gb": "with too little memory",
    "labels": "without the required labels",
    "target_node": "other than the item's target node",
    "excluded_nodes": "excluded by the item",
}
"""The description of the workers that fail each requirement of an item."""

WORKER_STATES = {
    "down": "the worker is down",
    "node_draining": "the worker is drained",
    "unhealthy": "the worker is unhealthy or shutting down; see ringraft status",
    "out_of_service": "the worker is out of service for this work type; see ringraft node list",
    "failed_it": "the item failed on this worker, and waits for another",
    "avoided": "the item avoids this worker, and waits for another",
    "kept": "the item is kept for another worker",
    "leases": "the worker holds as many leases as one node may",
    "node_limit": "the worker has reached its limit for this work type",
    "gang": "the worker is reserved for a gang",
    "reserved": "the worker's room, or the next lease of a quota, is kept for another item",
    "trainer_state": "another training has the trainer's state",
    "busy": "the worker's resources are in use",
}
"""The temporary reasons why a suitable worker would not get an item."""

NODE_STATES = {"alive": "up", "suspect": "unresponsive", "dead": "down", "left": "left"}
"""The word for each ``state`` of a node."""

WORKER_COUNTS = re.compile(r"(?<=can run it )\(refused (\d+ by \w+(?:, \d+ by \w+)*)\)")
ITEM_QUOTA = re.compile(r"(\d+) live items are what (.+?) may have at once, and (\d+) are: wait for some")
SEND_HEADER = "send the cluster secret or a token as Authorization: Bearer …"
NAME_FILE = "the cluster needs its secret or a valid token; name the file with --token-file or RINGRAFT_TOKEN_FILE"


def readable(text: str) -> str:
    """Spell out ``(refused 2 by gpu)``, the rejection for an item quota, and how a command gets its token."""
    text = WORKER_COUNTS.sub(_worker_counts, text).replace(SEND_HEADER, NAME_FILE)
    return ITEM_QUOTA.sub(r"\2 has \3 of at most \1 unfinished items: wait for some to finish", text)


def warn(warnings: Iterable[str]) -> None:
    """Print the cluster's warnings on stderr."""
    for warning in warnings:
        echo_err(f"warning: {readable(warning)}")


def mismatch(code: str) -> str:
    """Describe why one worker would not get an item. The code follows in brackets."""
    text = f"a worker {MISMATCHES[code]}" if code in MISMATCHES else WORKER_STATES.get(code)
    return code if text is None else f"{text} ({code})"


def _worker_counts(match: re.Match[str]) -> str:
    counts = [part.split(" by ") for part in match[1].split(", ")]
    described = [f"{count} {MISMATCHES.get(code, f'not meeting {code}')}" for count, code in counts]
    return f"({', '.join(described)})"
