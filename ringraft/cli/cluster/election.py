"""``ringraft election``: who leads, and handing that on."""

from __future__ import annotations

import click

from ringraft.cli.support import completion
from ringraft.cli.support.output import ago, span
from ringraft.cli.support.request import Rows, reads, writes

STATUS = reads(
    "status", "/election/status", "Show who leads, who could, and the last elections.",
    Rows("voters", {"VOTER": "node_id", "PRIORITY#": "priority", "UP TO DATE": "up_to_date",
                    "SEEN#": lambda row: span(row["last_contact_s"])}),
    Rows("last_elections", {"WHEN": lambda row: ago(row["at"]), "WINNER": "winner", "REASON": "reason",
                            "TOOK#": lambda row: span(row["duration_s"])}),
)  # fmt: skip
START = writes(
    "start", "/election/start", "Have another voter lead, or elect one where nobody leads.",
    "an election is under way ({reason})", options=(click.option("--reason", help="For the log."),),
)  # fmt: skip
TRANSFER = writes(
    "transfer", "/election/transfer", "Hand leadership to this voter; ends when it leads.", "{leader_id} leads",
    options=(click.argument("to", metavar="NODE_ID", shell_complete=completion.node_ids),),
)  # fmt: skip

election = click.Group(
    "election", help="Who leads, who could, and handing leadership on.", commands=[STATUS, START, TRANSFER]
)
