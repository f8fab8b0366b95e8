"""Adds work items at a steady rate until stdin closes, then prints the counts and the longest latency as JSON."""

from __future__ import annotations

import asyncio
import json
import sys
import time
from pathlib import Path
from typing import Any

from ringraft.client import Client, ClientError

PERIOD_S = 0.03


async def main(addresses: str, secret: str, ca_file: str) -> dict[str, Any]:
    acknowledged: list[str] = []
    failures: list[str] = []
    longest_s = 0.0
    ending = asyncio.create_task(asyncio.to_thread(sys.stdin.read))
    async with Client(addresses.split(","), token=secret, ca_file=ca_file) as client:
        while not ending.done():
            begun_s = time.monotonic()
            body = {"work_type": "nobody-runs-this", "number": len(acknowledged)}
            try:
                acknowledged.append((await client.post("/work/add", body, key=client.new_key()))["work_id"])
            except ClientError as error:
                failures.append(str(error))
            took_s = time.monotonic() - begun_s
            longest_s = max(longest_s, took_s)
            await asyncio.sleep(max(0.0, PERIOD_S - took_s))
        kept = (await client.get("/work/status", params={"consistency": "linearizable"}))["by_type"]
    return {
        "acknowledged": len(set(acknowledged)),
        "failures": failures,
        "longest_s": round(longest_s, 3),
        "kept": kept.get("nobody-runs-this", 0),
    }


if __name__ == "__main__":
    print(json.dumps(asyncio.run(main(sys.argv[1], Path(sys.argv[2]).read_text().strip(), sys.argv[3]))), flush=True)
