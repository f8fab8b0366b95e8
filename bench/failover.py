"""Measures how long writes stall when the leader fails.

    python -m bench.failover                          kill -9, 30 times
    python -m bench.failover --fault stop             SIGSTOP: the port still accepts connections
    python -m bench.failover --fault graceful         SIGTERM: the leader transfers leadership first
    python -m bench.failover --fault isolate          drop all the leader's peer traffic (needs root)
    python -m bench.failover --fault kill_after_cut   kill -9 just as a follower returns from a cut (needs root)
    python -m bench.failover --fault slow_cpu         the leader gets a tenth of a CPU
    python -m bench.failover --fault slow_disk        each fsync of the leader takes 200 ms longer
    python -m bench.failover --mode bully             consensus mode: raft, bully, hybrid
    python -m bench.failover --membership swim        membership mode: http, swim, hybrid
    python -m bench.failover --timers equal           heartbeats every 50 ms, elections after 300 to 600 ms
    python -m bench.failover --tls                    TLS for peers and clients (loopback only)
    python -m bench.failover --vs etcd                alternate with three etcd servers (package etcd-server)
    python -m bench.failover --times 5 --json

Three voter processes run on loopback, or in network namespaces if the fault needs them. The client sends 50 adds per
second to the followers, each with its own idempotency key. A fault's gap is the longest time between two
acknowledgements around it. A fault ends once new writes have succeeded for a second, and lasts at least three
seconds. The node is restored before the next fault. With ``--vs``, faults alternate between the two systems, so that
changes in machine load affect both. Writes to etcd are puts through its JSON gateway.

At the end every acknowledged write is read back from the leader, and a lost write fails the run. The column
``elections`` counts the new terms, since a leader that is only slow may keep its role.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import statistics
import sys
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from itertools import pairwise
from ssl import SSLContext
from typing import Protocol

import aiohttp

from bench import etcd
from bench.cluster import FAULTS, POLL_S, Cluster, quantile
from bench.hosts import HOST_FAULTS, Hosts
from chaos.machine import commit, machine_line

WRITES_PER_S = 50
BEFORE_S = 1.0
AFTER_S = 3.0
RESUMED_S = 1.0
"""How long to keep measuring after writes have resumed, because a second gap may follow."""
GIVE_UP_S = 30.0
LATE_S = 1.0
"""How long to wait for outstanding responses after the last write. Later ones count as unknown."""
REQUEST_TIMEOUT_S = 10.0
WITH_ETCD = (*FAULTS, "isolate")
TIMERS: Mapping[str, tuple[Mapping[str, str], tuple[str, ...]]] = {
    "default": ({}, ()),
    "equal": (
        {"raft.heartbeat_ms": "50", "raft.election_min_ms": "300", "raft.election_max_ms": "600"},
        # etcd draws each election time-out between this value and twice this value.
        ("--heartbeat-interval", "50", "--election-timeout", "300"),
    ),
}
"""For each timer profile: (ringraft settings, etcd options)."""


class System(Protocol):
    """A system under test: ``Cluster``, ``Hosts`` or ``etcd.Etcd``."""

    @property
    def headers(self) -> Mapping[str, str]: ...
    @property
    def ssl(self) -> SSLContext | bool: ...
    @property
    def voters(self) -> list[str]: ...
    def url(self, node_id: str) -> str: ...
    def enter(self) -> None: ...
    async def inject(self, node_id: str, fault: str) -> None: ...
    async def heal(self, node_id: str, fault: str) -> None: ...
    async def term(self) -> int: ...
    async def wait_leader(self) -> str: ...
    async def wait_caught_up(self) -> None: ...


Write = Callable[[aiohttp.ClientSession, str, str], Awaitable[bool]]
"""Takes (session, url, name) and returns whether the write was acknowledged."""
Unknown = Callable[[aiohttp.ClientSession, str, Iterable[str]], Awaitable[int]]
"""Takes (session, leader url, names) and returns the number of missing names."""


async def add(session: aiohttp.ClientSession, url: str, name: str) -> bool:
    """Add an item with its own idempotency key."""
    async with session.post(
        f"{url}/work/add",
        params={"timeout_s": REQUEST_TIMEOUT_S},
        json={"work_id": name, "work_type": "bench"},
        headers={"Idempotency-Key": name},
    ) as answer:
        return answer.status == 200


async def unknown(session: aiohttp.ClientSession, url: str, names: Iterable[str]) -> int:
    """Return the number of these items that the cluster does not have."""
    missing = 0
    for name in names:
        async with session.get(f"{url}/work/item/{name}?consistency=leader") as answer:
            missing += answer.status != 200
    return missing


@dataclass(slots=True)
class Writer:
    """Writes at a fixed rate without waiting for responses, and records each acknowledgement's time."""

    session: aiohttp.ClientSession
    write: Write
    urls: list[str] = field(default_factory=list)
    begun: dict[str, float] = field(default_factory=dict)
    acknowledged: dict[str, float] = field(default_factory=dict)
    refused: int = 0
    unknown: int = 0

    async def run(self, is_over: asyncio.Event) -> None:
        """Send writes until ``is_over`` is set, then wait briefly for the last responses."""
        began, step = time.monotonic(), 0
        in_flight: set[asyncio.Task[None]] = set()
        while not is_over.is_set():
            await asyncio.sleep(max(0.0, began + step / WRITES_PER_S - time.monotonic()))
            step += 1
            writing = asyncio.create_task(self._write())
            in_flight.add(writing)
            writing.add_done_callback(in_flight.discard)
        if in_flight:
            _, late = await asyncio.wait(in_flight, timeout=LATE_S)
            self.unknown += len(late)
            for writing in late:
                writing.cancel()
            await asyncio.gather(*late, return_exceptions=True)

    async def _write(self) -> None:
        name = f"failover-{len(self.begun) + 1}"
        url = self.urls[len(self.begun) % len(self.urls)]
        self.begun[name] = time.monotonic()
        try:
            if await self.write(self.session, url, name):
                self.acknowledged[name] = time.monotonic()
            else:
                self.refused += 1
        except (aiohttp.ClientError, TimeoutError):
            self.unknown += 1

    async def resumed(self, since: float) -> None:
        """Wait until writes sent after ``since`` have succeeded for a while. Raises RuntimeError on a time-out."""
        first = since + GIVE_UP_S
        while time.monotonic() < max(since + AFTER_S, first + RESUMED_S):
            if time.monotonic() > since + GIVE_UP_S:
                raise RuntimeError(f"no write was acknowledged within {GIVE_UP_S:g} s")
            later = (at for name, at in self.acknowledged.items() if at > since and self.begun[name] > since)
            first = min(later, default=first)
            await asyncio.sleep(POLL_S)


def longest_gap_s(times: list[float], since: float) -> float:
    """Return the longest interval between two acknowledgements that ends after ``since``."""
    ordered = sorted(times)
    return max(later - earlier for earlier, later in pairwise(ordered) if later >= since)


@dataclass(slots=True)
class Contender:
    """One of the compared systems, with its measurements."""

    name: str
    system: System
    writer: Writer
    unknown: Unknown
    term: int = 0
    gaps_s: list[float] = field(default_factory=list)

    async def one_fault(self, fault: str) -> None:
        """Fail the leader under load, record the write gap, and restore the node."""
        system, writer = self.system, self.writer
        system.enter()
        await system.wait_caught_up()
        leader = await system.wait_leader()
        self.term = self.term or await system.term()
        writer.urls = [system.url(node) for node in system.voters if node != leader]
        is_over = asyncio.Event()
        load = asyncio.create_task(writer.run(is_over))
        try:
            await asyncio.sleep(BEFORE_S)
            failed_at = time.monotonic()
            await system.inject(leader, fault)
            await writer.resumed(time.monotonic())
        finally:
            is_over.set()
            await load
        self.gaps_s.append(longest_gap_s(list(writer.acknowledged.values()), failed_at))
        await system.heal(leader, fault)

    async def figures(self) -> dict[str, object]:
        """Return the figures, after reading every acknowledged write back from the leader."""
        system, writer = self.system, self.writer
        system.enter()
        leader = await system.wait_leader()
        lost = await self.unknown(writer.session, system.url(leader), writer.acknowledged)
        times, gaps_s = len(self.gaps_s), sorted(self.gaps_s)
        return {
            "times": times,
            "gap_p50_s": round(statistics.median(gaps_s), 3),
            "gap_p99_s": round(quantile(gaps_s, 0.99), 3),
            "gap_max_s": round(gaps_s[-1], 3),
            "acknowledged": len(writer.acknowledged),
            "refused": writer.refused,
            "unknown": writer.unknown,
            "lost": lost,
            "elections": await system.term() - self.term,
        }


async def run(
    fault: str, times: int, mode: str, timers: str, vs: str | None, *, has_tls: bool = False, membership: str = "http"
) -> list[dict[str, object]]:
    """Inject the fault ``times`` times into each system in turn, and return each system's figures."""
    settings, options = TIMERS[timers]
    assignments = {"consensus.mode": mode, "membership.mode": membership, **settings}
    async with AsyncExitStack() as stack:
        contenders: list[Contender] = []

        async def enter(name: str, system: System, write: Write, unknown: Unknown) -> None:
            timeout = aiohttp.ClientTimeout(REQUEST_TIMEOUT_S + 1)
            connector = aiohttp.TCPConnector(ssl=system.ssl)
            session = aiohttp.ClientSession(timeout=timeout, headers=system.headers, connector=connector)
            writer = Writer(await stack.enter_async_context(session), write)
            contenders.append(Contender(name, system, writer, unknown))

        has_hosts = fault in HOST_FAULTS
        ours = (
            Hosts(voters=3, settings=assignments)
            if has_hosts
            else Cluster(voters=3, settings=assignments, has_tls=has_tls)
        )
        await enter("ringraft with TLS" if has_tls else "ringraft", await stack.enter_async_context(ours), add, unknown)
        if vs is not None:
            theirs = etcd.Etcd(has_hosts=fault in HOST_FAULTS, options=options)
            await enter(vs, await stack.enter_async_context(theirs), etcd.put, etcd.unknown)
        for number in range(times):
            for one in contenders:
                await one.one_fault(fault)
                print(f"{one.name} {fault} {number + 1}/{times}: {one.gaps_s[-1]:.3f} s", file=sys.stderr)
        named = {"timers": timers, "fault": fault}
        return [
            {
                "system": one.name,
                "version": etcd.version() if one.name == vs else commit(),
                "mode": mode if one.name != vs else "raft",
                **named,
                **await one.figures(),
            }
            for one in contenders
        ]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--fault", choices=[*FAULTS, *HOST_FAULTS], default="kill", help="the leader's fault (kill)")
    parser.add_argument("--mode", choices=("raft", "bully", "hybrid"), default="raft", help="consensus mode (raft)")
    parser.add_argument("--membership", choices=("http", "swim", "hybrid"), default="http", help="its mode (http)")
    parser.add_argument("--times", type=int, default=30, help="number of faults (30)")
    parser.add_argument("--timers", choices=list(TIMERS), default="default", help="Raft time-outs (default)")
    parser.add_argument("--tls", action="store_true", help="use TLS for peers and clients")
    parser.add_argument("--vs", choices=("etcd",), help="also measure this system, alternating with ringraft")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if options.vs is not None and etcd.missing():
        sys.exit(etcd.missing())
    if options.vs is not None and options.fault not in WITH_ETCD:
        parser.error(f"--vs {options.vs} does not support --fault {options.fault}; use one of {', '.join(WITH_ETCD)}")
    if options.tls and options.fault in HOST_FAULTS:
        parser.error(f"--tls does not support --fault {options.fault}; use one of {', '.join(FAULTS)}")
    load = os.getloadavg()[0]
    arguments = (options.fault, options.times, options.mode, options.timers, options.vs)
    found = asyncio.run(run(*arguments, has_tls=options.tls, membership=options.membership))
    metadata = {
        "load_before": round(load, 1),
        "machine": machine_line(),
        "commit": commit(),
        "command": " ".join(["python -m bench.failover", *sys.argv[1:]]),
        "at": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
    }
    rows = [{**figures, **metadata} for figures in found]
    if options.json:
        print(json.dumps(rows, indent=2))
    else:
        print(machine_line())
        print("| " + " | ".join(found[0]) + " |")
        print("|" + "---|" * len(found[0]))
        for figures in found:
            print("| " + " | ".join(str(value) for value in figures.values()) + " |")
    return 1 if any(figures["lost"] for figures in found) else 0


if __name__ == "__main__":
    sys.exit(main())
