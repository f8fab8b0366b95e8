"""``ringraft node list | shutdown | config``: the nodes there are, and one of them."""

from __future__ import annotations

from typing import Any

import click

from ringraft.cli.support import completion
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import echo_err, format_duration, plural, print_json
from ringraft.cli.support.request import Rows, get_command, post_command


def _gpus(peer: dict[str, Any]) -> str | None:
    return ", ".join(str(gpu["name"]) for gpu in peer["gpus"] or ()) or None


list_nodes = get_command(
    "list", "/peers", "Show every node that is known.",
    Rows("", {"NODE": "node_id", "STATE": "state", "ROLES": lambda row: ",".join(row["roles"]),
              "SEEN#": lambda row: format_duration(row["last_seen_s"]), "VIA": "reachable_via", "DRAINED": "drained",
              "GPUS": _gpus, "VERSION": "version", "+STARTS#": "incarnation",
              "+ADDRESSES": lambda row: ",".join(row["addresses"])}),
)  # fmt: skip
node_config = get_command(
    "config", "/admin/config", "Show every setting of the node at --addr, and who set it; secrets stay hidden.",
    Rows("settings", {"KEY": "key", "VALUE": "value", "ORIGIN": "origin"}),
)  # fmt: skip
shutdown = post_command(
    "shutdown", "/admin/shutdown", "End the node at --addr: it drains and hands leadership over first.",
    "{node_id} ends",
    options=(click.option("--graceful/--at-once", default=True, help="At once: without draining."),),
    question="End the node at --addr?",
)  # fmt: skip


@click.command()
@click.argument("node_id", shell_complete=completion.node_ids)
@cluster_command
async def drain(target: Target, node_id: str) -> int:
    """Give a node no more work: what it holds goes on, and a leader hands leadership over."""
    return await _change(target, node_id, "/admin/drain")


@click.command()
@click.argument("node_id", shell_complete=completion.node_ids)
@cluster_command
async def undrain(target: Target, node_id: str) -> int:
    """Give a node work again."""
    return await _change(target, node_id, "/admin/undrain")


async def _change(target: Target, node_id: str, path: str) -> int:
    async with target.client() as client:
        told = await client.post(path, {"node_id": node_id}, key=client.new_key())
    if target.as_json:
        print_json(told)
    else:
        echo_err(f"{told['node_id']} is {told['status']}")
    return ExitCode.OK


MODES = ("raft", "bully", "hybrid")


@click.command("mode")
@click.argument("mode", required=False, type=click.Choice(MODES))
@cluster_command
async def mode(target: Target, mode: str | None) -> int:
    """Show how it is decided who leads, or change it while the cluster runs.

    raft: the log's own leader. bully: the highest priority, by leases. hybrid: raft, steered to the highest
    priority. The log keeps it: what nodes are configured with counts before it says anything.
    """
    async with target.client() as client:
        if mode is None:
            told = {"consensus.mode": (await client.get("/status"))["mode"]["consensus"]}
        else:
            told = await client.post("/admin/config", {"consensus.mode": mode}, key=client.new_key())
    if target.as_json:
        print_json(told)
    else:
        echo_err(f"consensus.mode is {told['consensus.mode']}")
    return ExitCode.OK


LEVELS = ("DEBUG", "INFO", "WARNING", "ERROR")
CONFIRM = click.option(
    "--confirm", required=True, metavar="CLUSTER_ID", help="The cluster's id, as `ringraft status --json` shows it."
)


@click.command("reset")
@CONFIRM
@cluster_command
async def reset_node(target: Target, confirm: str) -> int:
    """End the node at --addr; at its next start it empties its directory and comes back as a learner."""
    return await _reset(target, "node", confirm)


@click.command("reset")
@CONFIRM
@cluster_command
async def reset_queue(target: Target, confirm: str) -> int:
    """Cancel every item that is not final."""
    return await _reset(target, "queue", confirm)


async def _reset(target: Target, scope: str, confirm: str) -> int:
    async with target.client() as client:
        told = await client.post("/admin/reset", {"scope": scope, "confirm": confirm}, key=client.new_key())
    if target.as_json:
        print_json(told)
    elif scope == "queue":
        echo_err(f"cancelled {plural(told['count'], 'item')}")
    else:
        echo_err("the node ends; start it again")
    return ExitCode.OK


@click.command()
@click.argument("level", required=False, type=click.Choice(LEVELS))
@cluster_command
async def loglevel(target: Target, level: str | None) -> int:
    """Show how much the node at --addr writes to its log, or change it until it ends."""
    async with target.client() as client:
        change = client.get if level is None else client.post
        told = await change("/admin/loglevel", **({} if level is None else {"body": {"level": level}}))
    if target.as_json:
        print_json(told)
    else:
        echo_err(f"{told['node_id']} logs {told['level']}")
    return ExitCode.OK
