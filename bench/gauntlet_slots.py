"""What one gauntlet makes of its slots, in real time, on three voters and real workers.

    python -m bench.gauntlet_slots             12 slots, whose matches sleep
    python -m bench.gauntlet_slots large       400 such slots
    python -m bench.gauntlet_slots --engine    Stockfish on one slot; the python3 on PATH must have python-chess

A sleeping match takes from 0.6 to 1.4 times ``--item-s``, and notes when it started and ended. The share is their time
within the measured span, over that of all slots. The span begins one ``--item-s`` after the gauntlet.

With ``--engine``, a gauntlet plays ``--games`` games of ``examples/uci``, from its start to its result. At the same
time one process of the example's match.py plays the same games without ringraft, so that both meet the same load.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import secrets
import shutil
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final

import psutil
from rich.console import Console

from bench.cluster import plan_nodes, run_command
from bench.scenarios import parse_with_scenario
from chaos.live.processes import Nodes
from chaos.machine import machine_line
from ringraft.client import Client
from ringraft.client.plans import Gauntlets
from ringraft.games import manifest

SCENARIOS: Final = {"large": "--workers 5 --slots 80 --item-s 30 --span-s 75"}
EXAMPLE: Final = Path(__file__).parent.parent / "examples" / "uci"
ENGINE: Final = "stockfish-skill20"
LONG_TEST: Final = {"elo1": 1, "elo_model": "normalized"}
"""Between equal agents it takes some 700,000 games."""
OUTCOMES: Final = ("wins", "draws", "losses")
SLEEP: Final = """echo "$(date +%s.%N) 1" >> "$1"
sleep $(($2 * (60 + $3 / 20 * 37 % 81) / 100))e-3
echo '{"wins": 10, "draws": 0, "losses": 10, "pairs": [0, 2, 1, 1, 1, 0, 2, 1, 1, 1]}'
echo "$(date +%s.%N) -1" >> "$1"
"""
"""Takes the journal, the mean milliseconds of an item of 20 games, and the number of its first game."""


@asynccontextmanager
async def started(directory: Path, game: Path, workers: int, slots: int) -> AsyncIterator[tuple[Client, Nodes]]:
    """Run a cluster that has this game."""
    secret = directory / "secret"
    secret.touch(0o600)
    secret.write_text(token := secrets.token_hex(24))
    cluster = plan_nodes(directory, 3, workers, secret, {"worker.slots": str(slots), "worker.allow_code": "true"})
    async with cluster.running():
        await run_command("game", "add", str(game), "--addr", cluster.urls[0], "--token-file", str(secret))
        async with Client(cluster.urls, token=token, timeout_s=30) as client:
            yield client, cluster


def cpu_s(cluster: Nodes) -> float:
    """Return the CPU time of the voters and the workers, without their programs."""
    return sum(sum(psutil.Process(node.pid).cpu_times()[:2]) for node in cluster.nodes.values())


def busy_s(journal: str, first_s: float, last_s: float) -> float:
    """Return the programs' time within this span. A line has a time, and 1 for a start or -1 for an end."""
    changes = ((float(at_s), int(change)) for at_s, change in map(str.split, journal.splitlines()))
    return sum(change * (last_s - max(at_s, first_s)) for at_s, change in changes if at_s < last_s)


async def measure_slots(directory: Path, options: argparse.Namespace) -> dict[str, float]:
    game, journal = directory / "game", directory / "journal"
    game.mkdir()
    (game / "sleep.sh").write_text(SLEEP)
    program = ["sh", "sleep.sh", str(journal), str(round(1000 * options.item_s)), "{first_game}"]
    manifest = {"name": "sleep", "agents": ["a", "b"], "match": {"command": [*program, "{candidate}", "{opponent}"]}}
    (game / "game.yaml").write_text(json.dumps(manifest))
    async with started(directory, game, options.workers, options.slots) as (client, cluster):
        test = {"board_type": "sleep", "candidate": "b", "opponents": ["a"], "games_per_item": 20, **LONG_TEST}
        name = (await Gauntlets(client).start(test))["id"]
        await asyncio.sleep(options.item_s)
        first_s, first_cpu_s = time.time(), cpu_s(cluster)
        await asyncio.sleep(options.span_s)
        cores = (cpu_s(cluster) - first_cpu_s) / options.span_s
        busy = busy_s(journal.read_text(), first_s, first_s + options.span_s)
        status = await Gauntlets(client).status(name)
        await Gauntlets(client).cancel(name)
    if status["state"] != "running" or status["errors"]:
        raise SystemExit(f"the gauntlet did not just play: {status}")
    slots = options.workers * options.slots
    return {"slots": slots, "busy_share": busy / slots / options.span_s, "games": status["games"], "node_cores": cores}


async def play_gauntlet(client: Client, games: int, **fields: Any) -> tuple[float, list[int]]:
    """Return the seconds of a gauntlet of so many games, and its outcomes."""
    began_s, gauntlets = time.perf_counter(), Gauntlets(client)
    name = (await gauntlets.start({"board_type": "uci_chess", "num_games": games, **LONG_TEST, **fields}))["id"]
    report: Any = await gauntlets.wait(name)
    if report.get("games") != games:
        raise SystemExit(f"the gauntlet did not play its games: {report}")
    return time.perf_counter() - began_s, [report[outcome] for outcome in OUTCOMES]


async def play_alone(game: Path, games: int, seed: int, options: dict[str, int]) -> tuple[float, list[int]]:
    """Return the same for one process of match.py. ``options`` are the candidate's."""
    params, began_s = manifest.load(game).params, time.perf_counter()
    process = await asyncio.create_subprocess_exec(
        "python3", "match.py", ENGINE, ENGINE, "--games", str(games), "--seed", str(seed),
        "--options", json.dumps(options), "{}", "--pgn", "games.pgn",
        "--resign", str(params["resign"]), "--draw", str(params["draw"]),
        cwd=game, stdout=subprocess.PIPE, start_new_session=True,
    )  # fmt: skip
    output, _ = await process.communicate()
    if process.returncode:
        raise SystemExit(f"match.py ended with {process.returncode}")
    result = json.loads(output.splitlines()[-1])
    return time.perf_counter() - began_s, [result[outcome] for outcome in OUTCOMES]


async def measure_engine(directory: Path, options: argparse.Namespace) -> dict[str, float]:
    game, seed, patch = directory / "game", 1, {"Hash": 8}
    shutil.copytree(EXAMPLE, game)
    # Each item would have its own seed, and so other openings than the single process.
    (game / "game.yaml").write_text((EXAMPLE / "game.yaml").read_text().replace("{seed}", str(seed)))
    async with started(directory, game, workers=1, slots=1) as (client, cluster):
        await play_gauntlet(client, 2, candidate=ENGINE)  # A game's first item pays for its setup.
        sides = {"candidate": "new", "opponents": [ENGINE], "builds": {"new": {"agent": ENGINE, "options": patch}}}
        first_cpu_s = cpu_s(cluster)
        (gauntlet_s, outcomes), (alone_s, outcomes_alone) = await asyncio.gather(
            play_gauntlet(client, options.games, **sides), play_alone(game, options.games, seed, patch)
        )
        cores = (cpu_s(cluster) - first_cpu_s) / max(gauntlet_s, alone_s)
    if outcomes != outcomes_alone:
        raise SystemExit(f"the games differ: {outcomes} in the gauntlet, and {outcomes_alone} alone")
    return {
        "games_an_hour": 3600 * options.games / gauntlet_s,
        "games_an_hour_alone": 3600 * options.games / alone_s,
        "ratio": alone_s / gauntlet_s,
        "node_cores": cores,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--workers", type=int, default=3)
    parser.add_argument("--slots", type=int, default=4, help="of each worker")
    parser.add_argument("--item-s", type=float, default=10)
    parser.add_argument("--span-s", type=float, default=60, help="how long to measure")
    parser.add_argument("--engine", action="store_true", help="compare Stockfish's games an hour")
    parser.add_argument("--games", type=int, default=80, help="with --engine")
    parser.add_argument("--json", action="store_true")
    options = parse_with_scenario(parser, SCENARIOS)
    for name in ("workers", "slots", "item_s", "span_s", "games"):
        if not 0 < getattr(options, name) <= 100_000:
            parser.error(f"--{name.replace('_', '-')} must be above 0 and at most 100000")
    if (
        options.engine
        and subprocess.run(["python3", "-c", "import chess"], check=False, capture_output=True).returncode
    ):
        parser.error("the python3 on PATH has no python-chess; put an environment that has it first on PATH")
    measure = measure_engine if options.engine else measure_slots
    with Console(stderr=True).status("playing"), tempfile.TemporaryDirectory(prefix="ringraft-bench-") as directory:
        found = asyncio.run(measure(Path(directory), options))
    if options.json:
        print(json.dumps({"machine": machine_line(), **found}))
        return
    print(machine_line(), *(f"{name}: {round(value, 3):,}" for name, value in found.items()), sep="\n")


if __name__ == "__main__":
    main()
