"""How often the games of a training loop are downloaded.

    python -m bench.downloads               a loop of 8 generations on four equal workers
    python -m bench.downloads --endless

The game's programs sleep and write a small file. The figure is the number of downloads of the dataset's files, which
the workers log, over the number of those files. One trainer that fetches each file once gives less than 1, because it
has played some of them itself.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import re
import secrets
import tempfile
from pathlib import Path
from typing import Any

from rich.console import Console

from bench.cluster import plan_nodes, run_command
from bench.slot_share import sleeping_game
from chaos.machine import machine_line
from ringraft.client import Client

FETCHED = re.compile(r"action=file_fetched sha256=([0-9a-f]{64})")
GENERATION_S_MAX = 120


async def run_loop(client: Client, options: argparse.Namespace) -> None:
    games = {"num_games": 40 * options.workers, "judge_games": 4, "rating_share": 0}
    length = {"endless": True} if options.endless else {"generations": options.generations, "final_games": 4}
    loop = (await client.post("/loop/start", {"board_type": "sleep", **games, **length}))["id"]
    async with asyncio.timeout(GENERATION_S_MAX * options.generations):
        while (report := await client.get("/loop/status", params={"id": loop}))["generation"] < options.generations:
            if report["state"] == "failed":
                raise SystemExit(f"the loop failed: {report['why']}")
            await asyncio.sleep(0.5)


async def measure(directory: Path, options: argparse.Namespace) -> dict[str, Any]:
    secret = directory / "secret"
    secret.touch(0o600)
    secret.write_text(token := secrets.token_hex(24))
    # The programs are short, so workers look for new games that much more often.
    of_worker = {"worker.slots": "1", "worker.allow_code": "true", "node.work_poll_interval_s": "1"}
    cluster = plan_nodes(directory, 3, options.workers, secret, of_worker)
    async with cluster.running():
        game = sleeping_game(directory, "sleep", options)
        await run_command("game", "add", str(game), "--addr", cluster.urls[0], "--token-file", str(secret))
        async with Client(cluster.urls, token=token, timeout_s=30) as client:
            await run_loop(client, options)
            models = (await client.get("/models/sleep_2p/generations"))["items"]
            files, first = set[str](), 0
            while first is not None:
                page = await client.get("/datasets/sleep_2p/items", params={"first": str(first)})
                files.update(file["sha256"] for item in page["items"] for file in item["files"])
                first = page["next"]
    logs = (node.log.read_text() for node in cluster.workers)
    downloads = sum(sha256 in files for log in logs for sha256 in FETCHED.findall(log))
    return {"files": len(files), "downloads": downloads, "trainers": len({model["node"] for model in models})}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--workers", type=int, default=4)
    parser.add_argument("--generations", type=int, default=8)
    parser.add_argument("--item-s", type=float, default=1.0)
    parser.add_argument("--training-s", type=float, default=0.5)
    parser.add_argument("--endless", action="store_true")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if min(options.workers, options.generations, options.item_s, options.training_s) <= 0:
        parser.error("each number must be above 0")
    with Console(stderr=True).status("training"), tempfile.TemporaryDirectory(prefix="ringraft-bench-") as directory:
        found = asyncio.run(measure(Path(directory), options))
    if options.json:
        print(json.dumps({"machine": machine_line(), **vars(options), **found}))
        return
    print(machine_line())
    print(f"{options.generations} generations, trained on {found['trainers']} of {options.workers} workers")
    print(f"{found['downloads']} downloads of {found['files']} files: {found['downloads'] / found['files']:.2f} each")


if __name__ == "__main__":
    main()
