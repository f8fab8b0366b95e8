"""How much a slow machine that is added slows a loop down, with and without copies.

    python -m bench.slow_machine                    two workers with 4 slots; the second takes 5 times as long
    python -m bench.slow_machine --slower 2 --item-s 10

Each case is a loop of three generations of a new game whose programs sleep, so no speed is known at its start. First
the slow worker is drained. For the case without copies, the game's stages have ``max_attempts: 1``. Each
candidate wins every game.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import secrets
import tempfile
import time
from pathlib import Path

from rich.console import Console

from bench.cluster import plan_nodes, run_command
from chaos.machine import machine_line
from ringraft.client import Client
from ringraft.client.nodes import Nodes

SLEEP = """case "$RINGRAFT_OUTPUT_DIR" in */w2/*) slower=$1 ;; *) slower=1 ;; esac
sleep $((slower * $3 * $4))e-3
score="\\"wins\\": $4, \\"draws\\": 0, \\"losses\\": 0"
if [ "$2" = match ]; then echo "{$score}"; else echo "$5" > "$6/$2"; fi
"""
LOOP = {"generations": 3, "num_games": 160, "games_per_item": 20, "judge_games": 40, "final_games": 40}
ENDS = ("done", "failed", "cancelled")
CASES = {"alone": 3, "with_copies": 3, "without_copies": 1}
"""The ``max_attempts`` of each case."""


def write_game(game: Path, attempts: int, options: argparse.Namespace) -> Path:
    game.mkdir()
    (game / "sleep.sh").write_text(SLEEP)
    program, game_ms = ["sh", "sleep.sh", str(options.slower)], round(1000 * options.item_s / 20)
    commands = {
        "selfplay": [*program, "selfplay", str(game_ms), "{num_games}", "{seed}", "{out}"],
        "train": [*program, "train", str(game_ms), "20", "{seed}", "{out}"],
        "match": [*program, "match", str(game_ms), "{num_games}", "{candidate}", "{opponent}"],
    }
    stages = {stage: {"command": command, "max_attempts": attempts} for stage, command in commands.items()}
    (game / "game.yaml").write_text(json.dumps({"name": game.name, **stages}))
    return game


async def loop_s(client: Client, game: str) -> float:
    begun_s = time.monotonic()
    loop = (await client.post("/loop/start", {"board_type": game, **LOOP}))["id"]
    while (status := await client.get("/loop/status", params={"id": loop}))["state"] not in ENDS:  # noqa: ASYNC110
        await asyncio.sleep(0.25)
    if status["state"] != "done":
        raise SystemExit(f"the loop is {status['state']}: {status.get('why')}")
    return time.monotonic() - begun_s


async def measure(directory: Path, options: argparse.Namespace) -> dict[str, float]:
    (secret := directory / "secret").touch(0o600)
    secret.write_text(token := secrets.token_hex(24))
    of_worker = {"worker.slots": "4", "worker.allow_code": "true"}
    cluster = plan_nodes(directory, 1, 2, secret, of_worker)
    found = {}
    async with cluster.running():
        async with Client(cluster.urls, token=token, timeout_s=30) as client:
            for number, (case, attempts) in enumerate(CASES.items()):
                game = write_game(directory / f"sleep{number}", attempts, options)
                await run_command("game", "add", str(game), "--addr", cluster.urls[0], "--token-file", str(secret))
                await (Nodes(client).drain if case == "alone" else Nodes(client).undrain)("w2")
                found[f"{case}_s"] = await loop_s(client, game.name)
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--slower", type=int, default=5, help="how many times as long the second worker takes")
    parser.add_argument("--item-s", type=float, default=0.5, help="the first worker's time for 20 games or a training")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if options.slower < 1 or not options.item_s >= 0.02:
        parser.error("--slower must be at least 1, and --item-s at least 0.02")
    with Console(stderr=True).status("playing"), tempfile.TemporaryDirectory(prefix="ringraft-bench-") as directory:
        found = asyncio.run(measure(Path(directory), options))
    if options.json:
        print(json.dumps({"machine": machine_line(), **vars(options), **found}))
        return
    print(f"{machine_line()}\nitems of {options.item_s:g} s; the second worker takes {options.slower} times as long")
    for case in CASES:
        print(f"{case.replace('_', ' '):18} {found[f'{case}_s']:6.1f} s  {found[f'{case}_s'] / found['alone_s']:.2f}")


if __name__ == "__main__":
    main()
