"""A worker behind a real NAT, with a private address, masqueraded outbound traffic and no inbound connections."""

from __future__ import annotations

import hashlib
import json
import os
import secrets
import sys
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from chaos.live import namespaces
from chaos.live.namespaces import Namespace, own_namespace, set_namespace
from chaos.live.processes import NodeProcess, Nodes, node_process
from chaos.live.starters import ForkServer
from tests.waiting import HANG_S, until

reason = namespaces.missing()
pytestmark = pytest.mark.skipif(bool(reason), reason=f"a real NAT: {reason}")

PORT = 8770
SWITCH = "10.78.0"
INSIDE = "192.168.78"
VOTERS = {"n1": f"{SWITCH}.11", "n2": f"{SWITCH}.12", "n3": f"{SWITCH}.13"}
ROUTER = f"{SWITCH}.21"
NAT = """\
table ip nat {
  chain postrouting {
    type nat hook postrouting priority 100;
    oifname "out" masquerade
  }
}
table ip wall {
  counter refused {}
  chain forward {
    type filter hook forward priority 0; policy accept;
    ct state established,related accept
    iifname "out" counter name refused drop
  }
  chain input {
    type filter hook input priority 0; policy accept;
    ct state established,related accept
    iifname "out" counter name refused drop
  }
}
"""
DEAD = """\
table ip dead {
  chain forward {
    type filter hook forward priority -10; policy drop;
  }
}
"""
ECHO = {"t-echo": {"command": [sys.executable, "-c", "print('made behind the NAT')"]}}


class NatNetwork:
    """A test network: voters on a switch, and the worker w1 behind a NAT router on that switch."""

    def __init__(self, folder: Path, stack: AsyncExitStack) -> None:
        self.folder = folder
        self._stack = stack
        self.hosts: dict[str, Namespace] = {}
        self.nodes = Nodes({})
        self.token = secrets.token_hex(32)

    def make(self) -> None:
        for name in (*VOTERS, "router", "client", "switch"):
            self._add(name)
        switch, router = self.hosts["switch"], self.hosts["router"]
        switch.ip(["link add br0 type bridge", "link set br0 up"])
        outside = {**VOTERS, "router": ROUTER, "client": f"{SWITCH}.250"}
        for number, (name, address) in enumerate(outside.items()):
            device = "out" if name == "router" else "eth0"
            self.hosts[name].ip([
                f"link add {device} type veth peer name port{number} netns {switch.path}",
                f"addr add {address}/24 dev {device}",
                f"link set {device} up",
            ])  # fmt: skip
            switch.ip([f"link set port{number} up master br0"])
        router.ip(["link add in type bridge", f"addr add {INSIDE}.1/24 dev in", "link set in up"])
        self.add_inside("w1", 2)
        router.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
        router.run("nft", "-f", "-", given=NAT)

    def add_inside(self, name: str, number: int) -> None:
        """Add a host behind the router, whose address ends in ``number``."""
        host = self._add(name)
        self.hosts["router"].ip([
            f"link add in{number} type veth peer name eth0 netns {host.path}", f"link set in{number} up master in",
        ])  # fmt: skip
        host.ip([f"addr add {INSIDE}.{number}/24 dev eth0", "link set eth0 up", f"route add default via {INSIDE}.1"])

    def _add(self, name: str) -> Namespace:
        host = self.hosts[name] = Namespace()
        self._stack.callback(host.close)
        host.ip(["link set lo up"])
        return host

    async def start(self, *, worker_advertises: str) -> None:
        secret = self.folder / "secret"
        secret.touch(0o600)
        secret.write_text(self.token)
        addresses = {name: f"{address}:{PORT}" for name, address in VOTERS.items()}
        addresses["w1"] = f"{INSIDE}.2:{PORT}"
        given = {
            "auth.secret_file": str(secret),
            "auth.insecure_transport": "true",
            "relay.look_s": "1",
            "relay.ping_s": "0.5",
        }
        for name in addresses:
            fork_server = await self._stack.enter_async_context(ForkServer(wrapper=self.hosts[name].wrapper))
            of_worker = {"node.advertise": worker_advertises, "worker.executors": json.dumps(ECHO)}
            more = of_worker if name == "w1" else {}
            self.nodes.nodes[name] = node_process(name, addresses, self.folder, fork_server, {**given, **more})
        self._stack.push_async_callback(self.nodes.kill)
        home = own_namespace()
        self._stack.callback(os.close, home)
        self._stack.callback(set_namespace, home)
        self.hosts["client"].enter()
        await self.nodes.start()
        await self.nodes.ready()

    def node(self, name: str) -> NodeProcess:
        return self.nodes.nodes[name]

    async def refused(self) -> int:
        """Return the number of packets that the router's firewall dropped."""
        counter = await self.hosts["router"].call("nft", "list", "counter", "ip", "wall", "refused")
        return int(counter.partition("packets ")[2].split()[0])


class Client:
    """Requests from a host on the switch."""

    def __init__(self, session: aiohttp.ClientSession, token: str) -> None:
        self._session = session
        self._headers = {"Authorization": f"Bearer {token}"}

    async def ask(self, node: str, path: str, **options: Any) -> tuple[int, bytes, Mapping[str, str]]:
        """Return a response's status, body and headers. The status is 0 if the node does not respond."""
        headers = {**self._headers, **options.pop("headers", {})}
        method = options.pop("method", "GET")
        try:
            async with self._session.request(
                method, f"http://{VOTERS[node]}:{PORT}{path}", headers=headers, **options
            ) as answer:
                return answer.status, await answer.read(), answer.headers
        except (aiohttp.ClientError, OSError):
            return 0, b"", {}

    async def until(self, node: str, path: str, status: int = 200) -> bytes:
        """Repeat a request until the response has this status, and return its body."""
        found: tuple[int, bytes, Mapping[str, str]] = (0, b"", {})

        async def look() -> bool:
            nonlocal found
            found = await self.ask(node, path)
            return found[0] == status

        await until(look, describe=lambda: (node, path, found[:2]))
        return found[1]


@pytest.fixture
async def home(tmp_path: Path) -> AsyncIterator[NatNetwork]:
    async with AsyncExitStack() as stack:
        made = NatNetwork(tmp_path, stack)
        made.make()
        yield made


@pytest.fixture
async def client(home: NatNetwork) -> AsyncIterator[Client]:
    await home.start(worker_advertises=f"{ROUTER}:{PORT}")
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=HANG_S)) as session:
        yield Client(session, home.token)


async def test_a_worker_behind_nat_stays_reachable_after_voter_and_link_failures(
    home: NatNetwork, client: Client
) -> None:
    await check_every_voter_reaches_the_worker(home, client)
    await check_voter_and_link_failures(home, client)


async def check_every_voter_reaches_the_worker(home: NatNetwork, client: Client) -> None:
    async def is_relayed(voter: str) -> bool:
        return b'"reachable_via":"relay"' in await client.until(voter, "/peers")

    for voter in VOTERS:
        await client.until(voter, "/relay/to/w1/health")
        # The relaying voter knows at once, but every voter shows it only after the next heartbeat.
        await until(lambda voter=voter: is_relayed(voter))
    assert await home.refused() > 0, "the firewall blocked a direct connection to the worker"

    content = secrets.token_bytes(600_000)
    sha256 = hashlib.sha256(content).hexdigest()
    path = f"/relay/to/w1/data/file/{sha256}"
    assert (await client.ask("n1", path, method="PUT", data=content))[0] == 200
    for voter in VOTERS:
        status, part, _ = await client.ask(voter, path, headers={"Range": "bytes=100-299999"})
        assert (status, part) == (206, content[100:300_000])

    added = await client.ask("n1", "/work/add", method="POST", json={"work_type": "t-echo"})
    work_id = json.loads(added[1])["work_id"]
    assert b"COMPLETED" in await client.until("n1", f"/work/item/{work_id}?wait_s=60")
    for voter in VOTERS:
        assert b"made behind the NAT" in await client.until(voter, f"/work/item/{work_id}/log")


async def holder(client: Client, asked: str) -> str:
    own = json.loads(await client.until(asked, "/relay/to/w1/relay/status"))["own"]
    assert own["reachable_via"] == "relay"
    return str(own["holder"])


async def check_voter_and_link_failures(home: NatNetwork, client: Client) -> None:
    dead = await holder(client, "n1")
    home.node(dead).kill()
    living = sorted(VOTERS.keys() - {dead})
    for voter in living:
        await client.until(voter, "/relay/to/w1/health")
    assert await holder(client, living[0]) in living
    # Drop all packets without closing the connection, so both ends must detect the failure by timeout.
    home.hosts["router"].run("nft", "-f", "-", given=DEAD)
    for voter in living:
        await client.until(voter, "/relay/to/w1/health", 503)
    home.hosts["router"].run("nft", "delete", "table", "ip", "dead")
    for voter in living:
        await client.until(voter, "/relay/to/w1/health")
