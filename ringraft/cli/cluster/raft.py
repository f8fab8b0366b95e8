"""``ringraft raft`` and ``ringraft election``: a node's log and state, and the cluster's leadership."""

from __future__ import annotations

from collections import Counter
from typing import Any

import click

from ringraft.cli.support import completion
from ringraft.cli.support.output import ago, format_duration
from ringraft.cli.support.request import Commands, Rows, fields_and
from ringraft.client.nodes import Raft


def _kinds(entry: dict[str, Any]) -> str:
    counts = Counter(command["kind"] for command in entry["commands"])
    text = ", ".join(f"{count}×{kind}" if count > 1 else kind for kind, count in counts.items())
    more = entry["commands_total"] - len(entry["commands"])
    return f"{text} and {more} more" if more else text


commands = Commands(Raft)
STATUS = commands.read(
    "status", Raft.status, "Show a node's log position and each voter's progress.",
    fields_and(Rows("voters", {"VOTER": "node_id", "!ROLE": "role", "APPLIED#": "applied_index", "BEHIND#": "behind",
                               "SEEN#": lambda row: format_duration(row["last_contact_s"]), "+URL": "url"})),
    example="raft status",
)  # fmt: skip
LOG = commands.read(
    "log", Raft.log, "List entries of a node's log, committed or not.",
    fields_and(Rows("items", {"INDEX#": "index", "TERM#": "term", "WHEN": lambda row: ago(row["at"]),
                              "BYTES#": "bytes", "COMMANDS~": _kinds})),
    example="raft log --limit 5",
    options=(
        click.option("--from", "first", type=click.IntRange(1), metavar="INDEX",
                     help="The first log index to list. Default: list the newest entries."),
        click.option("--limit", type=click.IntRange(1, 1000), default=20, show_default=True, help="Maximum entries."),
    ),
)  # fmt: skip
DIGEST = commands.read(
    "digest", Raft.digest, "Show the digest of a node's state.\n\nAll voters have the same one at the same index.",
    fields_and(), example="raft digest --addr 127.0.0.1:8771",
    options=(click.option("--index", type=click.IntRange(1), help="First wait until this log index is applied."),),
)  # fmt: skip
SNAPSHOT = commands.write(
    "snapshot", Raft.snapshot, "Take a snapshot of a node's state now.",
    "{node_id} has a snapshot of index {index}: {bytes} bytes in {ms} ms", example="raft snapshot",
)  # fmt: skip


@click.group(commands=[STATUS, LOG, DIGEST, SNAPSHOT])
def raft() -> None:
    """Inspect a node's Raft log and state.

    These commands concern the node at --addr. To change the voters, use "node members".

    \b
    Examples:
      ringraft raft status --addr 127.0.0.1:8771
    """


ELECTION_STATUS = commands.read(
    "status", Raft.elections, "Show the leader, the voters and recent elections.",
    fields_and(Rows("voters", {"VOTER": "node_id", "PRIORITY#": "priority", "UP TO DATE": "up_to_date",
                               "SEEN#": lambda row: format_duration(row["last_contact_s"])}),
               Rows("last_elections", {"^WHEN": lambda row: ago(row["at"]), "!WINNER": "winner", "REASON~": "reason",
                                       "TOOK#": lambda row: format_duration(row["duration_s"])})),
    example="election status",
)  # fmt: skip
START = commands.write(
    "start", Raft.start_election, "Replace the leader, or elect one if there is none.",
    "an election has started ({reason})", example="election start --reason maintenance",
    options=(click.option("--reason", help="A reason to record in the log."),),
)  # fmt: skip
TRANSFER = commands.write(
    "transfer", Raft.transfer, "Transfer leadership to a voter, and wait for it.", "{leader_id} is the leader",
    example="election transfer n2",
    options=(click.argument("to", metavar="NODE_ID", shell_complete=completion.node_ids),),
)  # fmt: skip


@click.group(commands=[ELECTION_STATUS, START, TRANSFER])
def election() -> None:
    """Show elections or transfer leadership.

    \b
    Examples:
      ringraft election transfer n2
    """
