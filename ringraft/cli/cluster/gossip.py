"""``ringraft gossip`` and ``ringraft swim``: what nodes heard of each other."""

from __future__ import annotations

from typing import Any

import click

from ringraft.cli.support.output import span
from ringraft.cli.support.request import Rows, reads


def _named(model: dict[str, Any]) -> str:
    return f"{model['config']}:{model['version']}"


HEARD = reads(
    "peers", "/gossip/peers", "Show whose soft state the node at --addr knows, and which models they have.",
    Rows("items", {"NODE": "node_id", "STARTS#": "incarnation", "SEQUENCE#": "sequence",
                   "AGE#": lambda row: span(row["age_s"]),
                   "MODELS": lambda row: " ".join(_named(one) for one in row.get("models", ()))}),
)  # fmt: skip
STATUS = reads("status", "/swim/status", "Show how SWIM fares at the node at --addr.")
MEMBERS = reads(
    "members", "/swim/members", "Show whom it met.",
    Rows("items", {"NODE": "node_id", "STATE": "state", "FOR#": lambda row: span(row["since_s"]),
                   "STARTS#": "incarnation", "ADDRESS": "address", "+VERSION": "version"}),
)  # fmt: skip

gossip = click.Group("gossip", help="Soft state that nodes tell each other.", commands=[HEARD])
swim = click.Group(
    "swim", help="Who is alive as SWIM sees it, where membership.mode has it.", commands=[STATUS, MEMBERS]
)
