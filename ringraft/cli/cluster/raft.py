"""``ringraft raft`` and ``ringraft election``: a node's log and state, and the cluster's leadership."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

import click

from ringraft.cli.support import completion
from ringraft.cli.support.output import ago, format_duration
from ringraft.cli.support.request import Commands, Rows, print_fields_and
from ringraft.client.nodes import Raft

if TYPE_CHECKING:
    from ringraft.responses.consensus import Election, ElectionVoter, LogEntry
    from ringraft.responses.parts import VoterStatus


def _kinds(entry: LogEntry) -> str:
    counts = Counter(command["kind"] for command in entry["commands"])
    text = ", ".join(f"{count}×{kind}" if count > 1 else kind for kind, count in counts.items())
    more = entry["commands_total"] - len(entry["commands"])
    return f"{text} and {more} more" if more else text


VOTERS: Rows[VoterStatus] = Rows(
    {
        "VOTER": lambda row: row["node_id"],
        "!ROLE": lambda row: row["role"],
        "APPLIED#": lambda row: row["applied_index"],
        "BEHIND#": lambda row: row["behind"],
        "SEEN#": lambda row: format_duration(row["last_contact_s"]),
        "+URL": lambda row: row["url"],
    }
)
ENTRIES: Rows[LogEntry] = Rows(
    {
        "INDEX#": lambda row: row["index"],
        "TERM#": lambda row: row["term"],
        "WHEN": lambda row: ago(row["at"]),
        "BYTES#": lambda row: row["bytes"],
        "COMMANDS~": _kinds,
    }
)
CANDIDATES: Rows[ElectionVoter] = Rows(
    {
        "VOTER": lambda row: row["node_id"],
        "PRIORITY#": lambda row: row["priority"],
        "UP TO DATE": lambda row: row["up_to_date"],
        "SEEN#": lambda row: format_duration(row["last_contact_s"]),
    }
)
ELECTIONS: Rows[Election] = Rows(
    {
        "^WHEN": lambda row: ago(row["at"]),
        "!WINNER": lambda row: row["winner"],
        "REASON~": lambda row: row["reason"],
        "TOOK#": lambda row: format_duration(row["duration_s"]),
    }
)

commands = Commands(Raft)
STATUS = commands.read(
    "status", Raft.status, "Show a node's log position and each voter's progress.",
    lambda status: print_fields_and(status, VOTERS.of(status["voters"])), example="raft status",
)  # fmt: skip
LOG = commands.read(
    "log", Raft.log, "List entries of a node's log, committed or not.",
    lambda log: print_fields_and(log, ENTRIES.of(log["items"])), example="raft log --limit 5",
    options=(
        click.option("--from", "first", type=click.IntRange(1), metavar="INDEX",
                     help="The first log index to list. Default: list the newest entries."),
        click.option("--limit", type=click.IntRange(1, 1000), default=20, show_default=True, help="Maximum entries."),
    ),
)  # fmt: skip
DIGEST = commands.read(
    "digest", Raft.digest, "Show the digest of a node's state.\n\nAll voters have the same one at the same index.",
    print_fields_and, example="raft digest --addr 127.0.0.1:8771",
    options=(click.option("--index", type=click.IntRange(1), help="First wait until this log index is applied."),),
)  # fmt: skip
SNAPSHOT = commands.write(
    "snapshot", Raft.snapshot, "Take a snapshot of a node's state now.",
    lambda done: f"{done['node_id']} has a snapshot of index {done['index']}: {done['bytes']} bytes in {done['ms']} ms",
    example="raft snapshot",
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
    lambda status: print_fields_and(status, CANDIDATES.of(status["voters"]), ELECTIONS.of(status["last_elections"])),
    example="election status",
)  # fmt: skip
START = commands.write(
    "start", Raft.start_election, "Replace the leader, or elect one if there is none.",
    lambda done: f"an election has started ({done['reason']})", example="election start --reason maintenance",
    options=(click.option("--reason", help="A reason to record in the log."),),
)  # fmt: skip
TRANSFER = commands.write(
    "transfer", Raft.transfer, "Transfer leadership to a voter, and wait for it.",
    lambda done: f"{done['leader_id']} is the leader", example="election transfer n2",
    options=(click.argument("to", metavar="NODE_ID", shell_complete=completion.node_ids),),
)  # fmt: skip


@click.group(commands=[ELECTION_STATUS, START, TRANSFER])
def election() -> None:
    """Show elections or transfer leadership.

    \b
    Examples:
      ringraft election transfer n2
    """
