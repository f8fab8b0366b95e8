"""``ringraft raft``: the replicated log of the node that is asked."""

from __future__ import annotations

from collections import Counter
from typing import Any

import click

from ringraft.cli.support.output import ago, span
from ringraft.cli.support.request import Rows, reads, writes


def _kinds(entry: dict[str, Any]) -> str:
    counts = Counter(command["kind"] for command in entry["commands"])
    told = ", ".join(f"{count}×{kind}" if count > 1 else kind for kind, count in counts.items())
    more = entry["commands_total"] - len(entry["commands"])
    return f"{told} and {more} more" if more else told


STATUS = reads(
    "status", "/raft/status", "Show how far this node's log is, and how far the others are.",
    Rows("voters", {"VOTER": "node_id", "ROLE": "role", "APPLIED#": "applied_index", "BEHIND#": "behind",
                    "SEEN#": lambda row: span(row["last_contact_s"]), "+URL": "url"}),
)  # fmt: skip
LOG = reads(
    "log", "/raft/log", "Show entries of this node's log, committed or not.",
    Rows("items", {"INDEX#": "index", "TERM#": "term", "WHEN": lambda row: ago(row["at"]), "BYTES#": "bytes",
                   "COMMANDS": _kinds}),
    options=(click.option("--from", "from_", type=click.IntRange(1), metavar="INDEX", help="The newest when left out."),
             click.option("--limit", type=click.IntRange(1, 1000), default=20, show_default=True)),
)  # fmt: skip
DIGEST = reads(
    "digest", "/raft/digest", "Show the digest of the state; equal on all nodes at an equal index.",
    options=(click.option("--index", type=click.IntRange(1), help="Wait until this entry is applied."),),
)  # fmt: skip
SNAPSHOT = writes(
    "snapshot", "/raft/snapshot", "Make a snapshot of this node's state now.",
    "{node_id} has a snapshot of index {index}: {bytes} bytes in {ms} ms",
)  # fmt: skip

raft = click.Group(
    "raft", commands=[STATUS, LOG, DIGEST, SNAPSHOT],
    help="The replicated log of the node at --addr. Who keeps it: ringraft node members.",
)  # fmt: skip
