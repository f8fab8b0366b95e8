"""``ringraft node list | shutdown | config``: the nodes there are, and one of them."""

from __future__ import annotations

from typing import Any

import click

from ringraft.cli.support.output import span
from ringraft.cli.support.request import Rows, reads, writes


def _gpus(peer: dict[str, Any]) -> str | None:
    return ", ".join(str(gpu["name"]) for gpu in peer["gpus"] or ()) or None


list_nodes = reads(
    "list", "/peers", "Show every node that is known.",
    Rows("", {"NODE": "node_id", "STATE": "state", "ROLES": lambda row: ",".join(row["roles"]),
              "SEEN#": lambda row: span(row["last_seen_s"]), "VIA": "reachable_via", "DRAINED": "drained",
              "GPUS": _gpus, "VERSION": "version", "+STARTS#": "incarnation",
              "+ADDRESSES": lambda row: ",".join(row["addresses"])}),
)  # fmt: skip
node_config = reads(
    "config", "/admin/config", "Show every setting of the node at --addr, and who set it; secrets stay hidden.",
    Rows("settings", {"KEY": "key", "VALUE": "value", "ORIGIN": "origin"}),
)  # fmt: skip
shutdown = writes(
    "shutdown", "/admin/shutdown", "End the node at --addr: it drains and hands leadership over first.",
    "{node_id} ends",
    options=(click.option("--graceful/--at-once", default=True, help="At once: without draining."),),
    asks="End the node at --addr?",
)  # fmt: skip
