"""Measures how one submitter's flood of adds affects the latency of another submitter.

    python -m bench.flood                            floods of 1, 100 and 1,000 items per request
    python -m bench.flood --items 1 --in-flight 64
    python -m bench.flood --stream                   send the flood over one stream
    python -m bench.flood --json

Three voter processes run on loopback. A quiet submitter adds an item every 20 ms. In every second
interval, another process with a different API token adds items as fast as it can. The intervals
alternate, so that changes in machine load affect both cases. Each figure is the median over the intervals.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import os
import secrets
import statistics
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Any

from bench.cluster import Cluster
from bench.lifecycle import CONFIG
from bench.membership import quantile
from chaos.machine import machine_line
from ringraft.client import Client

EVERY_S = 0.02
START_S = 1.5
"""The time allowed for the flood to start."""
ITEM = {"work_type": "bench", "config": CONFIG}


async def quiet(client: Client, seconds: float) -> list[float]:
    """Add items at a fixed rate without waiting for responses, and return each add's latency in seconds."""
    took: list[float] = []

    async def add() -> None:
        began = time.monotonic()
        await client.post("/work/add", ITEM)
        took.append(time.monotonic() - began)

    async with asyncio.TaskGroup() as adds:
        for _ in range(round(seconds / EVERY_S)):
            adds.create_task(add())
            await asyncio.sleep(EVERY_S)
    return took


async def flood(url: str, token: str, items: int, in_flight: int, is_stream: bool) -> None:
    """Add items until a line arrives on stdin, then print the rate in items per second."""
    os.nice(10)  # Real submitters do not share the voters' CPUs.
    added = 0

    async def drive(call: Callable[[str, dict[str, Any]], Awaitable[Any]]) -> None:
        nonlocal added
        verb, body = ("add", ITEM) if items == 1 else ("add_batch", {"items": [ITEM] * items})
        while True:
            await call(verb, body)
            added += items

    began = time.monotonic()
    async with Client([url], token=token, timeout_s=30) as client, client.stream() as stream:
        call = stream.call if is_stream else lambda verb, body: client.post(f"/work/{verb}", body)
        drivers = [asyncio.create_task(drive(call)) for _ in range(in_flight)]
        await asyncio.to_thread(sys.stdin.readline)
        for driver in drivers:
            driver.cancel()
        await asyncio.gather(*drivers, return_exceptions=True)
    print(added / (time.monotonic() - began))


@contextlib.asynccontextmanager
async def flooded(rates: list[float], **how: Any) -> Any:
    """Run ``flood`` with the arguments ``how`` in another process, for the duration of the block."""
    arguments = json.dumps(how)
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "bench.flood", "--flood", arguments, stdin=pipe, stdout=pipe
    )
    try:
        yield
        output, _ = await process.communicate(b"\n")
        rates.append(float(output))
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()


async def measure(items: int, in_flight: int, spans: int, seconds: float, *, is_stream: bool) -> dict[str, Any]:
    """Measure one kind of flood on a fresh cluster."""
    secret = secrets.token_hex(16)
    alone: list[list[float]] = []
    under_flood: list[list[float]] = []
    rates: list[float] = []
    async with Cluster(voters=3, settings={"http.requests_per_s": "100000"}, secret=secret) as cluster:
        url = cluster.url(await cluster.wait_leader())
        async with Client([url], token=secret) as admin:
            made = [await admin.post("/admin/tokens", {"role": "submitter", "name": n}) for n in ("quiet", "loud")]
        own, other = (one["token"] for one in made)
        async with Client([url], token=own, timeout_s=30) as client:
            await quiet(client, 1.0)
            for _ in range(spans):
                alone.append(await quiet(client, seconds))
                async with flooded(rates, url=url, token=other, items=items, in_flight=in_flight, is_stream=is_stream):
                    await quiet(client, START_S)
                    under_flood.append(await quiet(client, seconds))
    p99 = [statistics.median(quantile(took, 0.99) for took in each) * 1000 for each in (alone, under_flood)]
    return {
        "items": items,
        "in_flight": in_flight,
        "is_stream": is_stream,
        "alone_p99_ms": round(p99[0], 1),
        "beside_p99_ms": round(p99[1], 1),
        "times": round(p99[1] / p99[0], 1),
        "flood_items_per_s": round(statistics.median(rates)),
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--items", type=int, action="append", help="items per flood request (1, 100, 1000)")
    parser.add_argument("--in-flight", type=int, default=64, help="concurrent flood requests (64)")
    parser.add_argument("--spans", type=int, default=5, help="intervals with the flood, and as many without (5)")
    parser.add_argument("--seconds", type=float, default=4.0, help="length of each interval (4)")
    parser.add_argument("--stream", action="store_true", help="send the flood over /work/stream")
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--flood", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.flood is not None:
        asyncio.run(flood(**json.loads(options.flood)))
        return 0
    rows = [
        asyncio.run(measure(items, options.in_flight, options.spans, options.seconds, is_stream=options.stream))
        for items in options.items or (1, 100, 1000)
    ]
    if options.json:
        print(json.dumps({"machine": machine_line(), "rows": rows}))
        return 0
    print(machine_line())
    print(f"{'items/request':>15} {'p99 alone':>10} {'flooded':>9} {'ratio':>6} {'flood':>13}")
    for row in rows:
        print(
            f"{row['items']:>15} {row['alone_p99_ms']:>7} ms {row['beside_p99_ms']:>6} ms {row['times']:>6}"
            f" {row['flood_items_per_s']:>7} items/s"
        )
    return 0


if __name__ == "__main__":
    sys.exit(main())
