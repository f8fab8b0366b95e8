"""Write latency and failover time with distant voters. Needs root for network namespaces.

    python -m bench.distance                          30, 80, 150 and 250 ms apart, 0.5% packet loss, 8 writers
    python -m bench.distance --rtt 150 --loss 0 --writers 200 --failovers 0
    python -m bench.distance far                      400 ms apart, and kill the leader instead of cutting it off
    python -m bench.distance --build ../ringraft-old  the voters of another checkout

Three voters run in their own network namespaces, joined by a switch that delays and drops packets between them. The
clients have no delay. Each writer adds items at the leader, one at a time, with a random pause of up to one round trip
so that the writers do not fall into step. Latency is reported in round trips, of which one is the least possible.

For a failover, the leader is cut off while the other voters receive 50 writes a second. The gap is the longest time
between two acknowledgements. Every acknowledged write is read back, and a lost one fails the run.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import json
import random
import statistics
import sys
import time
from collections.abc import Iterable
from pathlib import Path

import aiohttp
from rich.console import Console
from rich.progress import track

from bench.cluster import quantile
from bench.failover import REQUEST_TIMEOUT_S, Contender, Writer, add, unknown
from bench.hosts import Hosts
from bench.scenarios import parse_with_scenario
from chaos.live.environment import Unsupported
from chaos.live.switch import LinkConditions
from chaos.machine import machine_line

SCENARIOS = {"far": "--rtt 400 --loss 2 --fault kill --seconds 20 --failovers 4 --writers 2"}
READERS = 64
"""Concurrent reads when the writes are read back. Each takes a round trip."""


async def write_latencies(
    session: aiohttp.ClientSession, url: str, rtt_s: float, options: argparse.Namespace
) -> dict[str, float]:
    """Run the writers, and return the latency in seconds of each acknowledged write, by work_id."""
    latencies: dict[str, float] = {}
    numbers, end_s = itertools.count(), time.monotonic() + options.seconds

    async def write() -> None:
        while time.monotonic() < end_s:
            await asyncio.sleep(random.uniform(0, rtt_s))
            name, began_s = f"latency-{next(numbers)}", time.monotonic()
            if await add(session, url, name):
                latencies[name] = time.monotonic() - began_s

    await asyncio.gather(*(write() for _ in range(options.writers)))
    return latencies


async def count_lost(session: aiohttp.ClientSession, url: str, names: Iterable[str]) -> int:
    ids = list(names)
    return sum(await asyncio.gather(*(unknown(session, url, ids[first::READERS]) for first in range(READERS))))


async def measure(rtt_ms: int, options: argparse.Namespace) -> dict[str, object]:
    """Start a cluster at one distance and return its row of the table."""
    link = LinkConditions(delay_ms=rtt_ms / 2, loss=options.loss / 100)
    async with (
        Hosts(3, {}, link=link, build=options.build) as hosts,
        aiohttp.ClientSession(
            timeout=aiohttp.ClientTimeout(REQUEST_TIMEOUT_S + 1),
            headers=hosts.headers,
            connector=aiohttp.TCPConnector(limit=0),
        ) as session,
    ):
        url = hosts.url(await hosts.wait_leader())
        await add(session, url, "warm-up")
        term = await hosts.term()
        latencies = await write_latencies(session, url, rtt_ms / 1000, options)
        elections = await hosts.term() - term
        failovers = Contender("ringraft", hosts, Writer(session, add), count_lost)
        for _ in range(options.failovers):
            await failovers.one_fault(options.fault)
        url = hosts.url(await hosts.wait_leader())
        lost = await count_lost(session, url, [*latencies, *failovers.writer.acknowledged])
    round_trips, gaps_s = sorted(1000 * took_s / rtt_ms for took_s in latencies.values()), failovers.gaps_s
    return {
        "rtt_ms": rtt_ms,
        "writes": len(round_trips),
        "round_trips_p50": round(statistics.median(round_trips), 2),
        "round_trips_mean": round(statistics.mean(round_trips), 2),
        "round_trips_p99": round(quantile(round_trips, 0.99), 2),
        "needless_elections": elections,
        "failover_p50_s": round(statistics.median(gaps_s), 2) if gaps_s else None,
        "failover_max_s": round(max(gaps_s), 2) if gaps_s else None,
        "lost": lost,
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rtt", type=int, nargs="+", default=[30, 80, 150, 250], help="round trips in ms")
    parser.add_argument("--loss", type=float, default=0.5, help="percent of packets lost in each direction (0.5)")
    parser.add_argument("--writers", type=int, default=8, help="concurrent writers (8)")
    parser.add_argument("--seconds", type=float, default=5.0, help="duration of the latency measurement (5)")
    parser.add_argument("--failovers", type=int, default=2, help="failovers at each distance (2)")
    parser.add_argument("--fault", choices=("isolate", "kill"), default="isolate", help="of the leader (isolate)")
    parser.add_argument("--build", type=lambda text: Path(text).resolve(), help="run the voters of this checkout")
    parser.add_argument("--json", action="store_true")
    options = parse_with_scenario(parser, SCENARIOS)
    if min(*options.rtt, options.writers, options.seconds) <= 0 or not 0 <= options.loss <= 20:
        parser.error("--rtt, --writers and --seconds must be positive, and --loss between 0 and 20")
    if options.build is not None and not (options.build / "ringraft").is_dir():
        parser.error(f"--build {options.build}: not a checkout of ringraft")
    try:
        distances = track(options.rtt, "Measuring", console=Console(stderr=True), transient=True)
        rows = [asyncio.run(measure(rtt_ms, options)) for rtt_ms in distances]
    except Unsupported as error:
        sys.exit(f"cannot create the network: {error}")
    if options.json:
        print(json.dumps(rows, indent=2))
    else:
        print(f"{machine_line()}; {options.writers} writers, {options.loss:g}% packet loss")
        print("| " + " | ".join(rows[0]) + " |\n|" + "---|" * len(rows[0]))
        for row in rows:
            print("| " + " | ".join("-" if value is None else str(value) for value in row.values()) + " |")
    return 1 if any(row["lost"] for row in rows) else 0


if __name__ == "__main__":
    sys.exit(main())
