"""Commands for running nodes: list, configure, drain, reset and shut down. Also ``ringraft work reset``."""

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


def _out_of_service(peer: dict[str, Any]) -> str | None:
    """The work types come first, because the table cuts the reasons short."""
    rows = peer.get("out_of_service") or ()
    types = ", ".join(row["work_type"] + (" (on trial)" if row["is_on_trial"] else "") for row in rows)
    return f"{types}: {'; '.join(row['reason'] for row in rows)}" if rows else None


list_nodes = get_command(
    "list", "/peers", "List all known nodes.",
    Rows("", {"NODE": "node_id", "STATE": "state", "ROLES": lambda row: ",".join(row["roles"]),
              "SEEN#": lambda row: format_duration(row["last_seen_s"]), "?VIA": "reachable_via", "DRAINED": "drained",
              "OUT OF SERVICE~": _out_of_service,
              "GPUS~": _gpus, "?VERSION": "version", "+STARTS#": "incarnation",
              "+ADDRESSES": lambda row: ",".join(row["addresses"])}),
    example="node list",
)  # fmt: skip
node_config = get_command(
    "config", "/admin/config", "Show a running node's settings and their origins.\n\nSecrets are hidden.",
    Rows("settings", {"KEY": "key", "!VALUE~": "value", "!ORIGIN~": "origin"}),
    example="node config --addr 127.0.0.1:8771",
)  # fmt: skip
shutdown = post_command(
    "shutdown", "/admin/shutdown", "Stop the node at --addr.\n\nIt first drains, and transfers leadership if it leads.",
    "{node_id} is shutting down",
    example="node shutdown --addr 127.0.0.1:8771 --yes",
    options=(click.option("--graceful/--at-once", default=True, help="Drain the node first, or stop it at once."),),
    question="Stop the node at --addr?",
)  # fmt: skip


@click.command()
@click.argument("node_id", shell_complete=completion.node_ids)
@cluster_command
async def drain(target: Target, node_id: str) -> int:
    """Stop giving work to a node.

    Its running items continue. If it is the leader, it transfers leadership.

    \b
    Examples:
      ringraft node drain gpu-1
    """
    return await _change(target, node_id, "/admin/drain")


@click.command()
@click.argument("node_id", shell_complete=completion.node_ids)
@cluster_command
async def undrain(target: Target, node_id: str) -> int:
    """Give work again to a node that is drained or out of service.

    \b
    Examples:
      ringraft node undrain gpu-1
    """
    return await _change(target, node_id, "/admin/undrain")


async def _change(target: Target, node_id: str, path: str) -> int:
    async with target.client() as client:
        answer = await client.post(path, {"node_id": node_id}, key=client.new_key())
    if target.as_json:
        print_json(answer)
    else:
        echo_err(f"{answer['node_id']} is {answer['status']}")
    return ExitCode.OK


MODES = ("raft", "bully", "hybrid")


@click.command("mode")
@click.argument("mode", required=False, type=click.Choice(MODES))
@cluster_command
async def mode(target: Target, mode: str | None) -> int:
    """Show or change how the leader is chosen.

    In raft mode, Raft's election decides. In bully mode, the voter with the highest priority becomes leader by
    acquiring a leader lease. In hybrid mode, Raft elects a leader, which then transfers leadership to the voter with
    the highest priority.

    A mode set here is stored in the log, and overrides the nodes' settings.

    \b
    Examples:
      ringraft node mode hybrid
    """
    async with target.client() as client:
        if mode is None:
            answer = {"consensus.mode": (await client.get("/status"))["mode"]["consensus"]}
        else:
            answer = await client.post("/admin/config", {"consensus.mode": mode}, key=client.new_key())
    if target.as_json:
        print_json(answer)
    else:
        echo_err(f"consensus.mode is {answer['consensus.mode']}")
    return ExitCode.OK


LEVELS = ("DEBUG", "INFO", "WARNING", "ERROR")
CONFIRM = click.option(
    "--confirm", required=True, metavar="CLUSTER_ID", help="The cluster's id, as shown by ringraft status."
)


@click.command("reset")
@CONFIRM
@cluster_command
async def reset_node(target: Target, confirm: str) -> int:
    """Stop the node at --addr and erase its data.

    At its next start the node empties its data directory and rejoins as a learner.

    \b
    Examples:
      ringraft node reset --addr 127.0.0.1:8771 --confirm "$CLUSTER_ID"
    """
    return await _reset(target, "node", confirm)


@click.command("reset")
@CONFIRM
@cluster_command
async def reset_queue(target: Target, confirm: str) -> int:
    """Cancel every unfinished item in the cluster.

    \b
    Examples:
      ringraft work reset --confirm "$CLUSTER_ID"
    """
    return await _reset(target, "queue", confirm)


async def _reset(target: Target, scope: str, confirm: str) -> int:
    async with target.client() as client:
        answer = await client.post("/admin/reset", {"scope": scope, "confirm": confirm}, key=client.new_key())
    if target.as_json:
        print_json(answer)
    elif scope == "queue":
        echo_err(f"cancelled {plural(answer['count'], 'item')}")
    else:
        echo_err("the node is stopping; start it again to erase its data and rejoin the cluster")
    return ExitCode.OK


@click.command()
@click.argument("level", required=False, type=click.Choice(LEVELS))
@cluster_command
async def loglevel(target: Target, level: str | None) -> int:
    """Show or change the log level of the node at --addr.

    A change lasts until the node restarts.

    \b
    Examples:
      ringraft node loglevel DEBUG
    """
    async with target.client() as client:
        change = client.get if level is None else client.post
        answer = await change("/admin/loglevel", **({} if level is None else {"body": {"level": level}}))
    if target.as_json:
        print_json(answer)
    else:
        echo_err(f"{answer['node_id']} logs at level {answer['level']}")
    return ExitCode.OK
