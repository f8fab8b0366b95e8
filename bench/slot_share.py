"""The share of the slots' time that goes to users' programs.

    python -m bench.slot_share --endless    an endless loop of programs that sleep; see --item-s, --loops and --max-lag
    python -m bench.slot_share              the PyTorch example, cold and warm; the python3 on PATH must have PyTorch

With ``--endless``, one worker runs loops with ``lead_games=0``. Each program notes when it started and ended. The
share is their time within the measured span, over that of all slots. The span begins when the first model exists.

Otherwise one worker with one slot runs self-play items of ``examples/alphazero`` with a model. Each item times its own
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
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import yaml
from rich.console import Console

from bench.cluster import plan_nodes, run_command
from bench.scenarios import parse_with_scenario
from chaos.machine import machine_line
from ringraft.client import Client, Queue

ROOT = Path(__file__).parent.parent
SCENARIOS = {
    "short": "--endless --span-s 40",
    "lag": "--endless --item-s 4 --training-s 8 --span-s 120",
}
COLD_COMMAND = [
    "sh", "python.sh", "selfplay.py", "--model", "{model}", "--games", "{num_games}", "--seed", "{seed}",
    "--simulations", "{params.simulations}", "--out", "{out}/games.jsonl",
]  # fmt: skip
SLEEP = """start=$(date +%s.%N)
sleep $(($3 * $4))e-3
if [ "$2" = match ]; then echo "{\\"wins\\": $4, \\"draws\\": 0, \\"losses\\": 0}"; else echo "$5" > "$6/$2"; fi
echo "$2 $start $(date +%s.%N)" >> "$1"
"""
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


@asynccontextmanager
async def started(directory: Path, slots: int) -> AsyncIterator[tuple[Client, Callable[[Path], Awaitable[None]]]]:
    """Run three voters and a worker. Yields their client, and a function that registers the game in a directory."""
    secret = directory / "secret"
    secret.touch(0o600)
    secret.write_text(token := secrets.token_hex(24))
    cluster = plan_nodes(directory, 3, 1, secret, {"worker.slots": str(slots), "worker.allow_code": "true"})

    async def add_game(game: Path) -> None:
        target = ("--addr", cluster.urls[0], "--token-file", str(secret))
        await run_command("game", "add", str(game), *target)

    async with cluster.running():
        async with Client(cluster.urls, token=token, timeout_s=30) as client:
            yield client, add_game


def sleeping_game(directory: Path, name: str, options: argparse.Namespace) -> Path:
    """A game whose programs sleep. An item of 20 games takes ``item_s``, in self-play and in a match."""
    (game := directory / name).mkdir()
    (game / "sleep.sh").write_text(SLEEP)
    program, game_ms = ["sh", "sleep.sh", str(directory / "spans")], str(round(1000 * options.item_s / 20))
    stages = {
        "selfplay": [*program, "selfplay", game_ms, "{num_games}", "{seed}", "{out}"],
        "train": [*program, "train", str(round(1000 * options.training_s)), "1", "{seed}", "{out}"],
        "match": [*program, "match", game_ms, "{num_games}", "{candidate}", "{opponent}"],
    }
    manifest = {"name": name, **{stage: {"command": command} for stage, command in stages.items()}}
    (game / "game.yaml").write_text(json.dumps(manifest))
    return game


def busy_s(spans: str, first_s: float, last_s: float) -> dict[str, float]:
    """The time of each stage's programs from ``first_s`` to ``last_s``. A line is a stage, its start and its end."""
    found = dict.fromkeys(("selfplay", "train", "match"), 0.0)
    for stage, start_s, end_s in map(str.split, spans.splitlines()):
        found[stage] += max(0.0, min(float(end_s), last_s) - max(float(start_s), first_s))
    return found


async def measure_endless(directory: Path, options: argparse.Namespace) -> dict[str, Any]:
    async with started(directory, options.slots) as (client, add_game):
        names = [f"sleep{number}" for number in range(options.loops)]
        for name in names:
            await add_game(sleeping_game(directory, name, options))
        # When the span begins, other loops may still lack their first model.
        settings = {"endless": True, "max_lag": options.max_lag, "lead_games": 0}
        loops = [(await client.post("/loop/start", {"board_type": name, **settings}))["id"] for name in names]

        async def generations() -> list[int]:
            reports = [await client.get("/loop/status", params={"id": loop}) for loop in loops]
            if why := next((report["why"] for report in reports if report["state"] == "failed"), None):
                raise SystemExit(f"a loop failed: {why}")
            return [report["generation"] for report in reports]

        while not any(before := await generations()):  # noqa: ASYNC110
            await asyncio.sleep(0.5)
        first_s = time.time()
        await asyncio.sleep(options.span_s)
        trained = [now - then for now, then in zip(await generations(), before, strict=True)]
        # The programs that run now note their time only when they end.
        await asyncio.sleep(max(options.item_s, options.training_s) + 1)
        busy = busy_s((directory / "spans").read_text(), first_s, first_s + options.span_s)
    return {"share": sum(busy.values()) / options.slots / options.span_s, "busy_s": busy, "generations": trained}


async def measure(directory: Path, options: argparse.Namespace) -> dict[str, dict[str, float]]:
    async with started(directory, slots=1) as (client, add_game):
        found, model = {}, None
        for name in ("cold", "warm"):
            await add_game(copy_example(directory, name))
            # The first item of a game pays for its setup. Without a model it does not import PyTorch.
            (first,) = await completed(client, 1, work_type="selfplay", board_type=name, num_games=2)
            if model is None:
                files = [artifact["sha256"] for artifact in first["artifacts"] if artifact.get("data", True)]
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


def report_endless(options: argparse.Namespace) -> None:
    with Console(stderr=True).status("sleeping"), tempfile.TemporaryDirectory(prefix="ringraft-bench-") as directory:
        found = asyncio.run(measure_endless(Path(directory), options))
    asked = {name: getattr(options, name) for name in ("slots", "loops", "item_s", "training_s", "span_s")}
    if options.max_lag is not None:
        asked["max_lag"] = options.max_lag
    if options.json:
        print(json.dumps({"machine": machine_line(), **asked, **found}))
        return
    print(f"{machine_line()}\n{', '.join(f'{name} {value:g}' for name, value in asked.items())}")
    stages = ", ".join(f"{stage} {seconds:.0f} s" for stage, seconds in found["busy_s"].items())
    print(f"{found['share']:.1%} of the slots' time in programs: {stages}; generations {found['generations']}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--items", type=int, default=8)
    parser.add_argument("--games", type=int, default=10, help="games in each item")
    parser.add_argument("--endless", action="store_true", help="measure endless loops, with the options below")
    parser.add_argument("--slots", type=int, default=8)
    parser.add_argument("--loops", type=int, default=1, help="games that are trained at once")
    parser.add_argument("--item-s", type=float, default=2)
    parser.add_argument("--training-s", type=float, default=4)
    parser.add_argument("--max-lag", type=int, help="the loops' max_lag")
    parser.add_argument("--span-s", type=float, default=60, help="how long to measure")
    parser.add_argument("--json", action="store_true")
    options = parse_with_scenario(parser, SCENARIOS)
    for name in ("items", "games", "slots", "loops", "item_s", "training_s", "span_s"):
        if not 0 < getattr(options, name) <= 100_000:
            parser.error(f"--{name.replace('_', '-')} must be above 0 and at most 100000")
    if options.endless:
        report_endless(options)
        return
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
