"""``ringraft raft``: the replicated log of the node that is asked."""

from __future__ import annotations

from collections import Counter
from typing import Any

import click

from ringraft.cli.support import completion
from ringraft.cli.support.output import ago, format_duration
from ringraft.cli.support.request import Rows, get_command, post_command


def _kinds(entry: dict[str, Any]) -> str:
    counts = Counter(command["kind"] for command in entry["commands"])
    told = ", ".join(f"{count}×{kind}" if count > 1 else kind for kind, count in counts.items())
    more = entry["commands_total"] - len(entry["commands"])
    return f"{told} and {more} more" if more else told


STATUS = get_command(
    "status", "/raft/status", "Show how far this node's log is, and how far the others are.",
    Rows("voters", {"VOTER": "node_id", "ROLE": "role", "APPLIED#": "applied_index", "BEHIND#": "behind",
                    "SEEN#": lambda row: format_duration(row["last_contact_s"]), "+URL": "url"}),
)  # fmt: skip
LOG = get_command(
    "log", "/raft/log", "Show entries of this node's log, committed or not.",
    Rows("items", {"INDEX#": "index", "TERM#": "term", "WHEN": lambda row: ago(row["at"]), "BYTES#": "bytes",
                   "COMMANDS": _kinds}),
    options=(click.option("--from", "from_", type=click.IntRange(1), metavar="INDEX", help="The newest when left out."),
             click.option("--limit", type=click.IntRange(1, 1000), default=20, show_default=True)),
)  # fmt: skip
DIGEST = get_command(
    "digest", "/raft/digest", "Show the digest of the state; equal on all nodes at an equal index.",
    options=(click.option("--index", type=click.IntRange(1), help="Wait until this entry is applied."),),
)  # fmt: skip
SNAPSHOT = post_command(
    "snapshot", "/raft/snapshot", "Make a snapshot of this node's state now.",
    "{node_id} has a snapshot of index {index}: {bytes} bytes in {ms} ms",
)  # fmt: skip

raft = click.Group(
    "raft", commands=[STATUS, LOG, DIGEST, SNAPSHOT],
    help="The replicated log of the node at --addr. Who keeps it: ringraft node members.",
)  # fmt: skip


ELECTION_STATUS = get_command(
    "status", "/election/status", "Show who leads, who could, and the last elections.",
    Rows("voters", {"VOTER": "node_id", "PRIORITY#": "priority", "UP TO DATE": "up_to_date",
                    "SEEN#": lambda row: format_duration(row["last_contact_s"])}),
    Rows("last_elections", {"WHEN": lambda row: ago(row["at"]), "WINNER": "winner", "REASON": "reason",
                            "TOOK#": lambda row: format_duration(row["duration_s"])}),
)  # fmt: skip
START = post_command(
    "start", "/election/start", "Have another voter lead, or elect one where nobody leads.",
    "an election is under way ({reason})", options=(click.option("--reason", help="For the log."),),
)  # fmt: skip
TRANSFER = post_command(
    "transfer", "/election/transfer", "Hand leadership to this voter; ends when it leads.", "{leader_id} leads",
    options=(click.argument("to", metavar="NODE_ID", shell_complete=completion.node_ids),),
)  # fmt: skip

election = click.Group(
    "election", help="Who leads, who could, and handing leadership on.", commands=[ELECTION_STATUS, START, TRANSFER]
)
