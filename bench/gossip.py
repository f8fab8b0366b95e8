"""Measures how fast a change spreads by gossip, and the bandwidth that gossip uses.

    python -m bench.gossip                    measure 20 nodes over HTTP and 200 simulated nodes
    python -m bench.gossip --only simulated

"20 over HTTP" runs the gossip service of 20 nodes in one process on loopback, each with its own port, server, client
and credentials. Only message bodies count as bytes sent. "200 simulated" runs the same protocol code on a virtual
clock, with a delay of 2 ms per message. Both use the default settings, and every node's load changes continuously.
"""

from __future__ import annotations

import argparse
import asyncio
import random
import statistics
import sys
from collections.abc import Mapping
from typing import Any

import aiohttp
from aiohttp import web

from chaos.machine import machine_line
from ringraft.base.clock import SystemClock
from ringraft.config import load_settings
from ringraft.gossip.core import Gossip
from ringraft.gossip.driver import Gossiper, SavedPeers
from ringraft.gossip.wire import parse
from ringraft.membership.base import Member, MemberState
from ringraft.node.gossip import HttpGossip
from ringraft.reach.address_book import AddressBook
from tests.gossip.network import Network

SECRET = "a secret for measurements only"
SETTLE_S = 3.0
COST_S = 120.0
"""The time over which bytes are counted: two gossip intervals of a cluster with 10 or more nodes."""
DEADLINE_S = 30.0
POLL_S = 0.005


class GossipNode:
    """One node's gossip service on its own port."""

    def __init__(self, node_id: str) -> None:
        self.node_id = node_id
        self.address = ""
        self.gossip: Gossiper
        self.published: dict[str, Any] = {}
        self._rng = random.Random(node_id)
        self._runner: web.AppRunner | None = None
        self._client: aiohttp.ClientSession | None = None
        self._task: asyncio.Task[None] | None = None

    async def listen(self) -> None:
        """Listen on a free port."""
        app = web.Application()
        app.router.add_post("/gossip", self._serve)
        self._runner = web.AppRunner(app, access_log=None)
        await self._runner.setup()
        site = web.TCPSite(self._runner, "127.0.0.1", 0)
        await site.start()
        host, port = self._runner.addresses[0][:2]
        self.address = f"{host}:{port}"

    def begin(self, members: Mapping[str, Member]) -> None:
        """Start to gossip with ``members``."""
        settings = load_settings({"node.node_id": self.node_id, "auth.secret": SECRET}, env={})
        clock = SystemClock()
        book = AddressBook(clock.monotonic_s)
        self._client = aiohttp.ClientSession()
        self.gossip = Gossiper(
            Gossip(self.node_id, 1, random.Random(), None, settings.gossip.interval_s, settings.gossip.fanout),
            transport=HttpGossip(settings, self._client, book, clock),
            book=book,
            clock=clock,
            members=lambda: members,
            voters=dict,
            own_state=self._own_state,
            cluster_id=lambda: "c-bench",
            keep=_discard_peers,
        )
        self._task = asyncio.create_task(self.gossip.run())

    async def close(self) -> None:
        """Stop gossiping and close the port."""
        assert self._task is not None and self._client is not None and self._runner is not None
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)
        await self._client.close()
        await self._runner.cleanup()

    def _own_state(self) -> dict[str, Any]:
        return {"resources": _load(self._rng), "addresses": [self.address], **self.published}

    async def _serve(self, request: web.Request) -> web.Response:
        return web.json_response(self.gossip.receive(parse(await request.json()), relays=True))


async def _discard_peers(peers: SavedPeers) -> None:
    return


def _load(rng: random.Random) -> dict[str, float]:
    return {name: round(rng.uniform(0, 100), 1) for name in ("cpu_percent", "memory_percent", "disk_percent")}


async def over_http(count: int, times: int, cost_s: float) -> dict[str, Any]:
    """Measure ``count`` nodes that gossip over HTTP."""
    nodes = [GossipNode(f"n{number}") for number in range(count)]
    for node in nodes:
        await node.listen()
    members = {p.node_id: Member(p.node_id, MemberState.ALIVE, 1, (p.address,), ("worker",), 0.0) for p in nodes}
    for node in nodes:
        node.begin(members)
    try:
        await asyncio.sleep(SETTLE_S)
        spreads_s = [await _spread(nodes, random.Random(number), str(number)) for number in range(times)]
        await asyncio.sleep(SETTLE_S)
        before = sum(node.gossip.figures()["bytes_sent"] for node in nodes)
        await asyncio.sleep(cost_s)
        sent = sum(node.gossip.figures()["bytes_sent"] for node in nodes) - before
        failed = sum(node.gossip.figures()["messages_failed"] for node in nodes)
    finally:
        for node in nodes:
            await node.close()
    return _figures(f"{count} over HTTP", spreads_s, sent / count / cost_s, messages_failed=failed)


async def _spread(nodes: list[GossipNode], rng: random.Random, value: str) -> float:
    """Return the seconds until a change has reached all nodes. Raises TimeoutError after ``DEADLINE_S``."""
    loop, source = asyncio.get_running_loop(), rng.choice(nodes)
    await asyncio.sleep(rng.uniform(0.5, 1.5))
    source.published = {"models": {"bench": value}}
    source.gossip.refresh(SystemClock().monotonic_s())
    begun_s = loop.time()
    async with asyncio.timeout(DEADLINE_S):
        while any(p.gossip.content(source.node_id).get("models") != source.published["models"] for p in nodes):  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
    return loop.time() - begun_s


def simulated(count: int, times: int, cost_s: float) -> dict[str, Any]:
    """Measure ``count`` simulated nodes on a virtual clock."""
    rng, spreads_s = random.Random(1), []
    network = Network(count, 1)
    network.run(SETTLE_S)
    for number in range(times):
        source, change = f"n{rng.randrange(count)}", {"models": {"bench": str(number)}}
        network.run(rng.uniform(0.5, 1.5))
        network.nodes[source].publish({"resources": _load(rng), **change}, network.now_s)
        begun_s = network.now_s
        while any(content.get("models") != change["models"] for content in network.contents(source).values()):
            network.run(POLL_S)
            assert network.now_s < begun_s + DEADLINE_S, "the change did not spread"
        spreads_s.append(network.now_s - begun_s)
    network.run(SETTLE_S)
    before = network.bytes
    for _ in range(int(cost_s)):
        for node_id, node in network.nodes.items():
            models = {"models": node.content(node_id)["models"]} if "models" in node.content(node_id) else {}
            node.publish({"resources": _load(rng), **models}, network.now_s)
        network.run(1.0)
    return _figures(f"{count} simulated", spreads_s, (network.bytes - before) / count / cost_s)


def _figures(what: str, spreads_s: list[float], bytes_per_s: float, **more: Any) -> dict[str, Any]:
    ordered = sorted(spreads_s)
    return {
        "nodes": what,
        "changes": len(ordered),
        "spread_p50_s": round(statistics.median(ordered), 3),
        "spread_p99_s": round(ordered[min(len(ordered) - 1, int(len(ordered) * 0.99))], 3),
        "spread_max_s": round(ordered[-1], 3),
        "bytes_per_node_and_s": round(bytes_per_s),
        **more,
    }


def table(rows: list[dict[str, Any]]) -> str:
    """Return a Markdown table with one row for each cluster."""
    lines = ["| nodes | changes | spread p50 / p99 / max | bytes per node per second |", "|---|---|---|---|"]
    for row in rows:
        spread = " / ".join(f"{row[f'spread_{name}_s']:.2f}" for name in ("p50", "p99", "max"))
        lines.append(f"| {row['nodes']} | {row['changes']} | {spread} s | {row['bytes_per_node_and_s']} |")
    return "\n".join(lines)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--times", type=int, default=30, help="number of changes to time (30)")
    parser.add_argument("--cost-s", type=float, default=COST_S, help="seconds over which to count bytes (120)")
    parser.add_argument("--only", choices=("http", "simulated"), help="measure only this cluster")
    options = parser.parse_args()
    rows = []
    if options.only != "simulated":
        rows.append(asyncio.run(over_http(20, options.times, options.cost_s)))
    if options.only != "http":
        rows.append(simulated(200, options.times, options.cost_s))
    print(machine_line())
    print(table(rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
