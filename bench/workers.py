"""Checks that no lease is lost when a thousand simulated workers use three real voters.

    python -m bench.workers                             1,000 workers for ten minutes
    python -m bench.workers --workers 100 --minutes 0.5

Each worker claims an item from one of twelve campaigns, completes it after about a minute, and claims the next. Like a
real worker, it renews the lease after a third of its duration. The main figure is the fraction of the lease that has
elapsed when a renewal is acknowledged; at 1 the lease expires. The exit code is 1 if a lease expired or was lost.
Heartbeats are not simulated.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import re
import statistics
import sys
import time
from collections import Counter
from collections.abc import Awaitable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from typing import Any, Final

from bench.claims import CONFIGS
from bench.cluster import Cluster
from chaos.machine import machine_line
from ringraft.client import ApiError, Client, ClientError

RENEWALS_PER_LEASE: Final = 3
WORKERS_PER_CLIENT: Final = 100
"""The number of workers that share one client and its 256 connections."""
WAIT_S: Final = 20.0
LOST: Final = ("stale_token", "not_found")
EXPIRED: Final = re.compile(r"^ringraft_leases_expired_total (\S+)$", re.MULTILINE)


@dataclass(slots=True)
class Fleet:
    """The simulated workers, with their request latencies and error counts."""

    lease_s: float
    run_s: float
    rng: random.Random = field(default_factory=lambda: random.Random(1))
    times_s: dict[str, list[float]] = field(default_factory=lambda: {"claim": [], "renew": [], "complete": []})
    used: list[float] = field(default_factory=list)
    """For each renewal, the fraction of the lease that had elapsed when the response arrived."""
    counts: Counter[str] = field(default_factory=Counter)

    async def timed(self, name: str, call: Awaitable[Any]) -> Any:
        """Time a request and return its response. A failed request is counted, and returns None."""
        began_s = time.monotonic()
        try:
            answer = await call
        except ApiError as error:
            self.counts["lost" if error.code in LOST else "refused"] += 1
        except ClientError:
            self.counts["unanswered"] += 1
        else:
            self.times_s[name].append(time.monotonic() - began_s)
            return answer
        return None

    async def work(self, client: Client, node_id: str) -> None:
        """Run one worker until cancelled."""
        # Stagger the starts, as with real workers.
        await asyncio.sleep(self.rng.uniform(0, self.lease_s / RENEWALS_PER_LEASE))
        wanted = {"node_id": node_id, "lease_s": self.lease_s, "wait_s": WAIT_S}
        while True:
            sent_s = time.monotonic()
            answer = await self.timed("claim", client.post("/work/claim", wanted, wait_s=WAIT_S))
            if answer is None or answer["work"] is None:
                await asyncio.sleep(1.0)
                continue
            item = answer["work"]
            token = {"work_id": item["work_id"], "token": item["lease"]["token"]}
            if await self.hold(client, node_id, token, sent_s):
                await self.timed("complete", client.post("/work/complete", {**token, "result": {"ok": 1}}))

    async def hold(self, client: Client, node_id: str, token: dict[str, Any], since_s: float) -> bool:
        """Renew a lease while its item runs. Returns False if the lease was lost."""
        every_s = self.lease_s / RENEWALS_PER_LEASE
        done_s = time.monotonic() + self.run_s * self.rng.uniform(0.5, 1.5)
        while (left_s := done_s - time.monotonic()) > every_s:
            await asyncio.sleep(every_s)
            sent_s = time.monotonic()
            answer = await self.timed("renew", client.post("/work/renew", {"node_id": node_id, "leases": [token]}))
            if answer is None:
                continue
            self.used.append((time.monotonic() - since_s) / self.lease_s)
            if not answer["leases"][0]["ok"]:
                self.counts["lost"] += 1
                return False
            since_s = sent_s
        await asyncio.sleep(left_s)
        return True


async def measure(workers: int, seconds: float, lease_s: float, run_s: float) -> dict[str, Any]:
    """Run the workers against a new cluster, and return the results."""
    async with Cluster(voters=3) as cluster, AsyncExitStack() as stack:
        leader = await cluster.wait_leader()
        urls = [cluster.url(name) for name in cluster.voters]
        # Spread the clients over the voters. Each client can fail over to the other voters.
        starts = [number % len(urls) for number in range(-(-workers // WORKERS_PER_CLIENT))]
        clients = [await stack.enter_async_context(Client(urls[at:] + urls[:at])) for at in starts]
        for config in CONFIGS:
            board, players = config.removesuffix("p").rsplit("_", 1)
            body = {"work_type": "selfplay", "config": {"board_type": board, "num_players": int(players)}}
            await clients[0].post("/campaigns", body)
        before_s, began_s = cluster.cpu_s(), time.monotonic()
        fleet = Fleet(lease_s, run_s)
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds), asyncio.TaskGroup() as group:
                for number in range(workers):
                    group.create_task(fleet.work(clients[number // WORKERS_PER_CLIENT], f"w{number}"))
        took_s, cpu_s = time.monotonic() - began_s, cluster.cpu_s() - before_s
        found = EXPIRED.search(await clients[0].get("/metrics", address=cluster.url(leader)))
        assert found is not None, "the leader's metrics lack ringraft_leases_expired_total"
        return {
            "workers": workers,
            "seconds": round(took_s, 1),
            "expired": int(float(found[1])),
            **{name: fleet.counts[name] for name in ("lost", "refused", "unanswered")},
            "lease_used": _percentiles(fleet.used, 1, 3),
            **{f"{name}_ms": _percentiles(times_s, 1000, 1) for name, times_s in fleet.times_s.items()},
            "calls": {name: len(times_s) for name, times_s in fleet.times_s.items()},
            "servers_cores": round(cpu_s / took_s, 2),
        }


def _percentiles(values: list[float], factor: float, digits: int) -> dict[str, float]:
    """Return the median, 99th percentile and maximum, multiplied by ``factor``, or {} if there are no values."""
    if not values:
        return {}
    ordered = sorted(values)
    at = {"p50": statistics.median(ordered), "p99": ordered[(len(ordered) - 1) * 99 // 100], "max": ordered[-1]}
    return {name: round(value * factor, digits) for name, value in at.items()}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--workers", type=int, default=1000, help="number of workers (1000)")
    parser.add_argument("--minutes", type=float, default=10.0, help="duration of the run (10)")
    parser.add_argument("--lease-s", type=float, default=30.0, help="lease duration, as on real workers (30)")
    parser.add_argument("--run-s", type=float, default=60.0, help="mean run time of an item (60)")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    found = asyncio.run(measure(options.workers, options.minutes * 60, options.lease_s, options.run_s))
    if options.json:
        print(json.dumps({"machine": machine_line(), **found}, indent=2))
    else:
        print(machine_line())
        print(f"| {options.workers:,} workers for {options.minutes:g} minutes | p50 | p99 | max |\n|---|---|---|---|")
        for name in ("lease_used", "claim_ms", "renew_ms", "complete_ms"):
            print(f"| {name.replace('_', ' ')} | {' | '.join(str(value) for value in found[name].values())} |")
        counts = [f"{found[name]} {name}" for name in ("expired", "lost", "refused", "unanswered")]
        print(f"\nLeases and calls: {', '.join(counts)}. The servers used {found['servers_cores']} cores.")
    return 1 if found["expired"] or found["lost"] else 0


if __name__ == "__main__":
    sys.exit(main())
