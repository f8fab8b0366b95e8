"""How the members of a gang find each other, by the variables of ``torch.distributed``, and end together."""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import socket
from collections.abc import Callable
from typing import Final
from urllib.parse import urlsplit

import psutil

from ringraft.base.address import source_host
from ringraft.client import ApiError, ClientError
from ringraft.responses.cluster import Peer
from ringraft.responses.work import WorkItem
from ringraft.worker.attempt.states import NO_REPORT, Outcome
from ringraft.worker.files.staging import Wait
from ringraft.worker.inherited import inherited
from ringraft.worker.item import LeasedItem
from ringraft.worker.process.ports import PORTS
from ringraft.worker.reporting.reports import Cluster

PORT_STEP: Final = 7919
"""A prime, which spreads consecutive tokens over ``PORTS``."""
LOOKUPS_MAX: Final = 20
LOOKUP_PAUSE_S: Final = 0.5
"""The pause between address lookups. A new worker may get an item before every voter knows its address."""
TORCHRUN: Final = ("MASTER_ADDR", "MASTER_PORT", "NNODES", "NODE_RANK")
"""``torchrun`` takes the defaults of these options from ``PET_<NAME>``."""
GLOO_INTERFACE: Final = "GLOO_SOCKET_IFNAME"
EXIT_WAIT_S: Final = 300.0
"""How long rank 0 waits for the other ranks to exit. That is the timeout of ``torchrun``'s exit barrier."""
WAIT_SHOWN_AFTER_S: Final = 5.0
"""Ranks that leave a barrier together exit within this time."""
MEMBERS_POLL_S: Final = 0.25
RANKS_SHOWN: Final = 10


async def gang_variables(cluster: Cluster, item: LeasedItem, note: Callable[[str], None]) -> dict[str, str]:
    """Return this gang member's variables. ``note`` writes to the item's output. Raises ClientError.

    Each member derives the port from rank 0's fencing token, so they need not negotiate it. If the port is in use, the
    next attempt has another token and so another port.
    """
    assert item.gang is not None
    members = item.gang["members"]
    rank, size, first = item.rank, len(members), members[0]["node_id"]
    first_token = item.token - rank
    variables = {"MASTER_PORT": str(PORTS[first_token * PORT_STEP % len(PORTS)])}
    variables |= dict.fromkeys(("NODE_RANK", "RANK"), str(rank)) | dict.fromkeys(("NNODES", "WORLD_SIZE"), str(size))
    hosts = await _hosts(cluster, first.lower())
    host = hosts.get(first.lower())
    if host is None:
        note(f"MASTER_ADDR is not set: the cluster knows no address of {first}, which has rank 0")
    else:
        variables["MASTER_ADDR"] = host
        if _is_loopback(host) and not all(map(_is_loopback, hosts.values())):
            note(f"MASTER_ADDR is {host}, which other machines cannot reach; set node.advertise on {first}")
        if GLOO_INTERFACE not in inherited() and (interface := await asyncio.to_thread(gloo_interface, host)):
            variables[GLOO_INTERFACE] = interface
    torchrun = {f"PET_{name}": variables[name] for name in TORCHRUN if name in variables}
    return variables | torchrun | {"LOCAL_RANK": "0"}


async def wait_for_members(cluster: Cluster, item: LeasedItem, note: Callable[[str], None]) -> Outcome | None:
    """Hold rank 0's completion, which stops the other members, until they have stored their files.

    Returns None once all have, or else the outcome of the attempt.
    """
    now_s = asyncio.get_running_loop().time
    began_s, is_shown = now_s(), False
    while True:
        with contextlib.suppress(ClientError):
            current: WorkItem = await cluster.get(f"/work/item/{item.work_id}", params={"consistency": "leader"})
            lease, gang = current["lease"], current["gang"]
            if lease is None or gang is None or lease["token"] != item.token:
                return NO_REPORT
            awaited = [member for member in gang["members"][1:] if not member["is_done"]]
            if not awaited:
                return None
            running = [str(member["rank"]) for member in awaited if not member["has_exited"]]
            ranks = f"rank {', '.join(running[:RANKS_SHOWN])}{' and others' * (len(running) > RANKS_SHOWN)}"
            # A rank that has exited may upload for as long as it takes.
            if len(running) == len(awaited) and now_s() - began_s >= EXIT_WAIT_S:
                error = (
                    f"{ranks} still ran {EXIT_WAIT_S:g} s after rank 0 had finished, and was stopped without its "
                    "files; let all ranks end with a barrier"
                )
                return Outcome("fail", {"error": error, "retryable": False})
            if running and not is_shown and now_s() - began_s >= WAIT_SHOWN_AFTER_S:
                is_shown = True
                note(Wait(f"waiting up to {EXIT_WAIT_S:g} s for {ranks} to exit"))
        await asyncio.sleep(MEMBERS_POLL_S)


def gloo_interface(master: str) -> str | None:
    """Return the network interface that leads to ``master``, if gloo would otherwise listen on loopback. Blocks.

    Gloo takes the address of the machine's name, which is 127.0.1.1 on Debian and Ubuntu, or else loopback.
    """
    if _is_loopback(master):
        return None
    interfaces = {one.address: name for name, found in psutil.net_if_addrs().items() for one in found}
    try:
        named = [str(found[4][0]) for found in socket.getaddrinfo(socket.gethostname(), None, type=socket.SOCK_STREAM)]
    except (OSError, UnicodeError):
        named = []
    default = next((host for host in named if host in interfaces or _is_loopback(host)), "localhost")
    own = source_host(master, PORTS[0]) if _is_loopback(default) else None
    return None if own is None or _is_loopback(own) else interfaces.get(own)


async def _hosts(cluster: Cluster, wanted: str) -> dict[str, str]:
    """Return each node's advertised host by lower-case id. Waits a limited time for the host of ``wanted``."""
    hosts: dict[str, str] = {}
    for _ in range(LOOKUPS_MAX):
        try:
            peers: list[Peer] = await cluster.get("/peers")
        except ApiError as error:
            if error.retryable:
                raise
            break
        named = ((peer["node_id"].lower(), _host(peer["addresses"][0])) for peer in peers if peer["addresses"])
        hosts = {node_id: host for node_id, host in named if host}
        if wanted in hosts:
            break
        await asyncio.sleep(LOOKUP_PAUSE_S)
    return hosts


def _host(address: str) -> str | None:
    try:
        return urlsplit(address if "://" in address else f"//{address}").hostname
    except ValueError:
        return None


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
