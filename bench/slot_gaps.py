"""The share of the slots' time that programs get in a self-play campaign, and the gaps between them.

    python -m bench.slot_gaps                              8 slots, items of 2 s
    python -m bench.slot_gaps --item-s 20 --rounds 3
    python -m bench.slot_gaps --gpu                        each item leases its share of one declared GPU

One worker runs a game whose self-play sleeps, writes a file of games, and records when it began and ended. A new model
is promoted half way. The share is measured from the moment when all slots have been filled until the last program
starts. A gap is the time from a program's end to the start of the program that takes its slot.
"""

from __future__ import annotations

import argparse
import asyncio
import hashlib
import json
import os
import secrets
import statistics
import tempfile
from pathlib import Path

from rich.console import Console

from bench.cluster import plan_nodes, run_command
from chaos.machine import machine_line
from ringraft.client import Client

# Items take from 0.8 to 1.2 times --item-s, so that the slots do not all end at once.
SELFPLAY = """
begun=$EPOCHREALTIME
ms=$(( $2 * (80 + $3 % 41) / 100 ))
printf -v seconds %d.%03d $((ms / 1000)) $((ms % 1000))
sleep $seconds
head -c $4 /dev/urandom > "$RINGRAFT_OUTPUT_DIR/games.bin"
echo played
echo $begun $EPOCHREALTIME >> "$1"
"""


def write_game(directory: Path, times: Path, options: argparse.Namespace) -> Path:
    game = directory / "game"
    game.mkdir()
    (game / "selfplay.sh").write_text(SELFPLAY)
    arguments = [str(times), str(round(options.item_s * 1000)), "{seed}", str(options.games_mb << 20), "{model}"]
    stage: dict[str, object] = {"command": ["bash", "selfplay.sh", *arguments]}
    if options.gpu:
        stage["requirements"] = {"gpu": {"count": int(1000 / options.slots) / 1000}}
    (game / "game.yaml").write_text(json.dumps({"name": "sleeper", "selfplay": stage}))
    return game


def summarize(runs: list[tuple[float, float]], slots: int) -> dict[str, float]:
    """The programs' share of the slots' time, and the gaps, from each program's (start, end)."""
    starts, ends = sorted(start for start, _ in runs), sorted(end for _, end in runs)
    first_s, last_s = starts[slots - 1], starts[-1]
    busy_s = sum(max(0.0, min(end, last_s) - max(start, first_s)) for start, end in runs)
    gaps_ms = [1000 * (start - end) for start, end in zip(starts[slots:], ends, strict=False)]
    share = busy_s / (slots * (last_s - first_s))
    return {"share": share, "gap_median_ms": statistics.median(gaps_ms), "gap_max_ms": max(gaps_ms)}


async def measure(directory: Path, options: argparse.Namespace) -> dict[str, float]:
    secret, times = directory / "secret", directory / "times"
    secret.touch(0o600)
    secret.write_text(token := secrets.token_hex(24))
    times.touch()
    of_worker = {"worker.slots": str(options.slots), "worker.allow_code": "true"}
    if options.gpu:
        of_worker["worker.capabilities"] = '{"gpus": [{"name": "declared", "vram_gb": 24}]}'
    cluster = plan_nodes(directory, 3, 1, secret, of_worker)

    async def ringraft(*arguments: str) -> None:
        target = ("--addr", cluster.urls[0], "--token-file", str(secret))
        await run_command(*arguments, *target)

    async def played(count: int) -> None:
        async with asyncio.timeout(60 + 3 * options.rounds * options.item_s):
            while times.read_text().count("\n") < count:  # noqa: ASYNC110
                await asyncio.sleep(0.2)

    async with cluster.running():
        await ringraft("game", "add", str(write_game(directory, times, options)))
        models = []
        for name in ("first.pt", "second.pt"):
            (directory / name).write_bytes(weights := os.urandom(options.model_mb << 20))
            await ringraft("data", "put", str(directory / name))
            models.append({"config": "sleeper_2p", "model": hashlib.sha256(weights).hexdigest()})
        items = options.slots * (options.rounds + 1)
        campaign = {"work_type": "selfplay", "config": {"board_type": "sleeper"}, "target": items, "item_units": 1}
        async with Client(cluster.urls, token=token, timeout_s=30) as client:
            await client.post("/models", models[0])
            await client.post("/campaigns", campaign)
            await played((items - options.slots) // 2)
            await client.post("/models", models[1])
            await played(items)
    lines = (line.replace(",", ".").split() for line in times.read_text().splitlines())
    return summarize([(float(start), float(end)) for start, end in lines], options.slots)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--slots", type=int, default=8)
    parser.add_argument("--item-s", type=float, default=2.0)
    parser.add_argument("--rounds", type=int, default=8, help="items for each slot, after its first")
    parser.add_argument("--games-mb", type=int, default=1, help="the size of each item's file of games")
    parser.add_argument("--model-mb", type=int, default=50)
    parser.add_argument("--gpu", action="store_true")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if min(options.slots, options.rounds, options.games_mb, options.model_mb) < 1 or not options.item_s > 0:
        parser.error("--item-s must be above 0, and the other numbers at least 1")
    with Console(stderr=True).status("playing"), tempfile.TemporaryDirectory(prefix="ringraft-bench-") as directory:
        found = asyncio.run(measure(Path(directory), options))
    if options.json:
        print(json.dumps({"machine": machine_line(), **vars(options), **found}))
        return
    print(f"{machine_line()}\n{options.slots} slots, items of {options.item_s:g} s, a model of {options.model_mb} MB")
    gaps = f"median {found['gap_median_ms']:.0f} ms, longest {found['gap_max_ms']:.0f} ms"
    print(f"programs get {found['share']:.1%} of the slots' time; gaps: {gaps}")


if __name__ == "__main__":
    main()
