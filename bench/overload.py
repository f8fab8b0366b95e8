"""Offers three voters five times the load that they can serve, and measures what they still do.

    python -m bench.overload
    python -m bench.overload --no-backoff     the callers ignore Retry-After
    python -m bench.overload --tls
    python -m bench.overload --tls --curve X25519

A caller adds, claims and completes one item after another, over its own connection to the leader. Few callers without
pauses find the best rate. Then all callers begin within one period, each with its share of five times that rate. A
caller that falls behind goes on at once, so the demand stays. At the end the demand drops to half the best rate.
Meanwhile one worker renews a short lease.

With ``--tls``, the callers' handshakes share the leader's cores. An OpenSSL that prefers the curve P-384 makes each
cost seven times as much as with X25519. TLS sessions are not resumed: that would save at most an eighth of a handshake,
and a ticket would outlive its certificate.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import itertools
import json
import logging
import random
import time
from collections import Counter
from contextlib import closing, suppress
from ssl import SSLContext
from typing import Any, Final, NamedTuple

import psutil
import uvloop
from rich.console import Console
from rich.progress import track

from bench.cluster import Cluster
from chaos.live.light_client import NO_ANSWER, LightClient, Response
from ringraft.client import Client, ClientError
from ringraft.node.process import connections_allowed
from ringraft.reach.backoff import pause_s

FEW_CALLERS: Final = (64, 256)
BEST_S, AFTER_S = 5, 15
PERIOD_S, CALLERS_MAX = 2.0, 10_000
HANDSHAKES_MAX: Final = 256
"""With more TLS handshakes at once, this process would be overloaded before the leader."""
LEASE_S: Final = 10.0
SLOW_S: Final = 0.5
"""The cluster is normal again once no answer takes this long, and none is a refusal."""


class Rate(NamedTuple):
    items_per_s: float
    leader_cores: float


class Load:
    """The callers and what they have seen."""

    def __init__(self, url: str, ssl: SSLContext | None, *, backs_off: bool) -> None:
        self._url, self._ssl, self._backs_off = url, ssl, backs_off
        self._handshakes = asyncio.Semaphore(HANDSHAKES_MAX)
        self._numbers = itertools.count()
        self.tasks: list[asyncio.Task[None]] = []
        self.statuses: Counter[int] = Counter()
        self.items = 0
        self.last_trouble_s = 0.0
        self._callers = 0
        self._period_s = 0.0

    def offer(self, callers: int, period_s: float = 0.0) -> None:
        """Let each of ``callers`` want one item every ``period_s``. Those beyond them give up."""
        self._callers, self._period_s = callers, period_s
        for task in self.tasks[callers:]:
            task.cancel()
        self.tasks += [asyncio.create_task(self._call(number)) for number in range(len(self.tasks), callers)]

    async def _call(self, number: int) -> None:
        claim = {"node_id": f"w{number}", "work_types": ["load"], "lease_s": 60}
        await asyncio.sleep(random.random() * self._period_s)
        with closing(LightClient(self._url, {}, self._ssl)) as client:
            while number < self._callers:
                next_s = time.monotonic() + self._period_s
                await self._post(client, "/work/add", {"work_type": "load"})
                for item in (await self._post(client, "/work/claim", claim))["items"]:
                    lease = {"work_id": item["work_id"], "token": item["lease"]["token"]}
                    await self._post(client, "/work/complete", lease)
                    self.items += 1
                await asyncio.sleep(max(0.0, next_s - time.monotonic()))

    async def _post(self, client: LightClient, path: str, body: dict[str, Any]) -> Any:
        key, rounds = str(next(self._numbers)), 0
        while True:
            began_s = time.monotonic()
            if self._ssl and not client.is_connected:
                async with self._handshakes:
                    await client.connect()
            may_send = client.is_connected or not self._ssl
            response = await client.post(path, body, key) if may_send else Response(NO_ANSWER)
            self.statuses[response.status] += 1
            is_done = 200 <= response.status < 300
            if not is_done or time.monotonic() - began_s > SLOW_S:
                self.last_trouble_s = time.monotonic()
            if is_done:
                return json.loads(response.body)
            rounds += 1
            if self._backs_off or response.status != 429:
                await asyncio.sleep(pause_s(rounds, random.random(), response.retry_after_s))


class Witness:
    """A worker with one lease, and an operator who reads the problems."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.problems: set[str] = set()

    async def hold_lease(self) -> None:
        await self._client.post("/work/add", {"work_id": "held", "work_type": "held"})
        claim = {"node_id": "witness", "work_types": ["held"], "lease_s": LEASE_S}
        (item,) = (await self._client.post("/work/claim", claim))["items"]
        renewal = {"node_id": "witness", "leases": [{"work_id": "held", "token": item["lease"]["token"]}]}
        while True:
            await asyncio.sleep(LEASE_S / 3)
            with suppress(ClientError):
                await self._client.post("/work/renew", renewal)

    async def read_problems(self) -> None:
        while True:
            await asyncio.sleep(1)
            with suppress(ClientError):
                found = await self._client.problems()
                self.problems.update(one["kind"] for one in found["items"])

    async def has_lease(self) -> bool:
        return bool((await self._client.get("/work/item/held", deadline_s=60))["state"] == "ASSIGNED")


async def rate_of(load: Load, leader: psutil.Process, seconds: int, title: str) -> Rate:
    items, cpu_s, began_s = load.items, sum(leader.cpu_times()[:2]), time.monotonic()
    for _ in track(range(seconds), title, console=Console(stderr=True), transient=True):
        await asyncio.sleep(1)
    took_s = time.monotonic() - began_s
    return Rate((load.items - items) / took_s, (sum(leader.cpu_times()[:2]) - cpu_s) / took_s)


async def measure(cluster: Cluster, options: argparse.Namespace) -> dict[str, Any]:
    name = await cluster.wait_leader()
    leader, term = psutil.Process(cluster.pids()[cluster.voters.index(name)]), await cluster.term()
    ssl = cluster.ssl if isinstance(cluster.ssl, SSLContext) else None
    if ssl is not None and options.curve:
        ssl.set_ecdh_curve(options.curve)
    load = Load(cluster.url(name), ssl, backs_off=not options.no_backoff)
    async with Client(map(cluster.url, cluster.voters), tls=lambda: ssl) as client:
        witness, best = Witness(client), Rate(0, 0)
        watching = asyncio.gather(witness.hold_lease(), witness.read_problems())
        for callers in FEW_CALLERS:
            load.offer(callers)
            best = max(best, await rate_of(load, leader, BEST_S, f"{callers} callers"))
        if not best.items_per_s:
            raise SystemExit("no item was completed even without an overload; use a quieter machine")
        demand = options.times * best.items_per_s
        callers = options.callers or min(CALLERS_MAX, round(demand * PERIOD_S))
        before_bytes, period_s = leader.memory_info().rss, callers / demand
        load.offer(callers, period_s)
        overloaded = await rate_of(load, leader, options.seconds, "overload")
        after_bytes, ended_s = leader.memory_info().rss, time.monotonic()
        load.offer(round(callers / options.times / 2), period_s)
        await rate_of(load, leader, AFTER_S, "afterwards")
        load.offer(0)
        has_lease = await witness.has_lease()
        watching.cancel()
        await asyncio.gather(watching, *load.tasks, return_exceptions=True)
    await cluster.wait_leader()
    return {
        "callers": callers,
        "best_items_per_s": round(best.items_per_s),
        "overloaded_items_per_s": round(overloaded.items_per_s),
        "share_of_best": round(overloaded.items_per_s / best.items_per_s, 2),
        "leader_cores": [round(best.leader_cores, 2), round(overloaded.leader_cores, 2)],
        "leader_mib": [before_bytes >> 20, after_bytes >> 20],
        "new_terms": await cluster.term() - term,
        "refused": load.statuses[429],
        "unanswered": load.statuses[NO_ANSWER],
        "lease_kept": has_lease,
        "problems": sorted(witness.problems),
        "normal_after_s": round(max(0.0, load.last_trouble_s - ended_s), 1),
    }


async def run(options: argparse.Namespace) -> dict[str, Any]:
    logging.getLogger("asyncio").disabled = options.tls  # uvloop logs each handshake that is cancelled.
    async with Cluster(voters=3, has_tls=options.tls) as cluster:
        return await measure(cluster, options)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--times", type=float, default=5, help="the load, as a multiple of the best rate")
    parser.add_argument("--callers", type=int, help=f"default: so many that each wants an item every {PERIOD_S:g} s")
    parser.add_argument("--seconds", type=int, default=25, help="how long the overload lasts")
    parser.add_argument("--no-backoff", action="store_true")
    parser.add_argument("--tls", action="store_true")
    parser.add_argument("--curve", help="the callers' key exchange; default: what this system's OpenSSL prefers")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if min(options.times, options.seconds, options.callers or 1) < 1:
        parser.error("--times, --seconds and --callers must be at least 1")
    if connections_allowed(most := options.callers or CALLERS_MAX) < most:
        parser.error(f"{most} callers need a higher limit of open files (ulimit -n)")
    gc.disable()  # A pause of this process would look like a slow answer.
    figures = uvloop.run(run(options))
    print(json.dumps(figures) if options.json else "\n".join(f"{name:24}{value}" for name, value in figures.items()))


if __name__ == "__main__":
    main()
