"""The share of a slot's time that goes to playing games in the PyTorch example, with cold and with warm stages.

    python -m bench.slot_share        the python3 on PATH must have PyTorch

One worker with one slot runs self-play items of ``examples/alphazero`` with a trained model. Each item times its own
games, after PyTorch and the model are loaded. The share is the sum of those times over the time from the first
submission to the last result, so it includes the first start of the warm process.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import re
import secrets
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import yaml
from rich.console import Console

from chaos.machine import machine_line
from ringraft.cli.demo.local_cluster import LocalCluster
from ringraft.client import Client, Queue

ROOT = Path(__file__).parent.parent
COLD_COMMAND = [
    "sh", "python.sh", "selfplay.py", "--model", "{model}", "--games", "{num_games}", "--seed", "{seed}",
    "--simulations", "{params.simulations}", "--out", "{out}/games.jsonl",
]  # fmt: skip
PLAYED = re.compile(r"played \d+ games in ([0-9.]+) s")


def copy_example(directory: Path, name: str) -> Path:
    """The example as the game ``name``. The game "cold" starts selfplay.py for each item."""
    game = directory / name
    shutil.copytree(ROOT / "examples" / "alphazero", game)
    manifest = yaml.safe_load((game / "game.yaml").read_text()) | {"name": name}
    if name == "cold":
        manifest["selfplay"] = {"command": COLD_COMMAND}
    (game / "game.yaml").write_text(json.dumps(manifest))
    return game


async def completed(client: Client, count: int, work_type: str, **config: Any) -> list[dict[str, Any]]:
    """Add ``count`` items and wait for them."""
    found, item = [], {"work_type": work_type, "config": config}
    for added in (await client.post("/work/add_batch", {"items": [item] * count}))["items"]:
        await Queue(client).wait(added["work_id"], wait_s=600)
        found.append(await client.get(f"/work/item/{added['work_id']}"))
        if found[-1]["state"] != "COMPLETED":
            raise SystemExit(f"an item failed: {found[-1]['error']}")
    return found


async def measure(directory: Path, options: argparse.Namespace) -> dict[str, dict[str, float]]:
    secret = directory / "secret"
    secret.touch(0o600)
    secret.write_text(token := secrets.token_hex(24))
    cluster = LocalCluster(
        directory,
        voters=3,
        workers=1,
        assignments={"auth.secret_file": str(secret)},
        worker_assignments={"worker.slots": "1", "worker.allow_code": "true"},
    )
    await cluster.start()
    try:
        async with Client(cluster.urls(), token=token, timeout_s=30) as client:
            found, model = {}, None
            for name in ("cold", "warm"):
                arguments = ("game", "add", str(copy_example(directory, name)))
                target = ("--addr", cluster.urls()[0], "--token-file", str(secret))
                command = [sys.executable, "-m", "ringraft", *arguments, *target]
                await asyncio.to_thread(subprocess.run, command, check=True, stdout=subprocess.DEVNULL, cwd=ROOT)
                # The first item of a game pays for its setup. Without a model it does not import PyTorch.
                (first,) = await completed(client, 1, work_type="selfplay", board_type=name, num_games=2)
                if model is None:
                    files = [artifact["sha256"] for artifact in first["artifacts"]]
                    (trained,) = await completed(client, 1, work_type="training", board_type=name, files=files)
                    model = trained["result"]["model"]
                begun_s = time.perf_counter()
                items = await completed(
                    client, options.items, work_type="selfplay", board_type=name, num_games=options.games, model=model
                )
                slot_s = time.perf_counter() - begun_s
                logs = [await client.get(f"/work/item/{item['work_id']}/log") for item in items]
                games_s = sum(float(PLAYED.findall(log)[0]) for log in logs)
                found[name] = {"slot_s": slot_s, "games_s": games_s, "share": games_s / slot_s}
            return found
    finally:
        await cluster.stop()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--items", type=int, default=8)
    parser.add_argument("--games", type=int, default=10, help="games in each item")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if min(options.items, options.games) < 1:
        parser.error("--items and --games must be at least 1")
    if subprocess.run(["python3", "-c", "import torch"], check=False, capture_output=True).returncode:
        parser.error("the python3 on PATH has no PyTorch; put an environment that has it first on PATH")
    with Console(stderr=True).status("playing"), tempfile.TemporaryDirectory(prefix="ringraft-bench-") as directory:
        found = asyncio.run(measure(Path(directory), options))
    if options.json:
        print(json.dumps({"machine": machine_line(), "items": options.items, "games": options.games, **found}))
        return
    print(f"{machine_line()}\n{options.items} self-play items of {options.games} games in one slot")
    for name, one in found.items():
        print(f"{name}: {one['games_s']:.1f} s of games in {one['slot_s']:.1f} s, {one['share']:.0%}")


if __name__ == "__main__":
    main()
