"""The share of an engine's own rate that it reaches under ringraft.

    python -m bench.engine large                 a large network; about 6 minutes
    python -m bench.engine small                 a small one, which takes 3 s to start
    python -m bench.engine large --undeclared    without parallel_games

The engine is a stand-in that sleeps as a GPU computes (``stand_in.py``). Its own rate is that of one process that
always has all its games running, and plays no matches. Meanwhile an endless loop with default settings runs it on
workers that each stand for one card. Trainings run on a further worker, as they do under an engine's own scripts.

The share counts the self-play games that the first trainings got. It divides them by the cards' time for those games
and for all matches of those models. A program's time lasts until its card starts the next one, so it includes the gap.
A stopped program counts with its time and no games. The first generations have more matches than later ones.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import secrets
import shutil
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean
from typing import Any

from rich.console import Console

from bench import stand_in
from bench.cluster import plan_nodes, run_command
from chaos.machine import machine_line
from ringraft.client import Client

GAME = "engine"
GENERATIONS = {"large": 6, "small": 2}
ALONE_BATCHES, WARM_UP_BATCHES = 50, 3
"""The games of the engine alone, in multiples of those that it plays at once. The first and the last do not count."""
POLL_S = 2


@dataclass
class Program:
    """One run of a stage, from the stand-in's journal."""

    pid: int
    card: str
    at_s: float
    stage: str
    generation: int
    """That of the model which plays, is judged or is trained."""
    games: int = 0
    window: tuple[int, ...] = ()
    """For a training: the pids of the programs whose games it got."""
    end_s: float | None = None
    next_s: float | None = None
    """When its card started the next program."""


def read_programs(journal: str) -> list[Program]:
    """Return the programs in the order of their starts."""
    programs: dict[int, Program] = {}
    last_by_card: dict[str, Program] = {}
    for line in map(json.loads, journal.splitlines()):
        if line["stage"] == "end":
            programs[line["pid"]].end_s = line["at_s"]
            continue
        program = programs[line["pid"]] = Program(**line)
        if program.card in last_by_card:
            last_by_card[program.card].next_s = program.at_s
        last_by_card[program.card] = program
    return list(programs.values())


def account(programs: list[Program], generations: int, own_games_per_s: float) -> dict[str, Any]:
    """Return the share of the engine's own rate over the first generations, what the rest went to, and the lag."""
    first_use: dict[int, int] = {}
    for training in programs:
        if training.stage == "train" and training.generation <= generations:
            first_use = dict.fromkeys(training.window, training.generation) | first_use
    used = [program for program in programs if program.pid in first_use]
    last_used_s = max(program.end_s or 0 for program in used)
    games = sum(program.games for program in used)
    spent_s = dict.fromkeys(("selfplay", "match", "gaps", "stopped"), 0.0)
    unused_games = 0
    for program in programs:
        if program.stage == "train" or program.next_s is None:
            continue
        if program.end_s is None:
            spent_s["stopped"] += program.next_s - program.at_s
            continue
        # Items that end within moments may be listed in either order.
        is_unused = program.pid not in first_use and program.end_s < last_used_s - POLL_S
        if program.stage == "selfplay" and is_unused:
            unused_games += program.games
        elif program.pid not in first_use and (program.stage == "selfplay" or program.generation > generations):
            continue
        spent_s[program.stage] += program.end_s - program.at_s
        spent_s["gaps"] += program.next_s - program.end_s
    total_s, needed_s = sum(spent_s.values()), games / own_games_per_s
    lags = [first_use[program.pid] - 1 - program.generation for program in used]
    return {
        "share": needed_s / total_s,
        "losses": {
            "starts and ends of items": (spent_s["selfplay"] - needed_s) / total_s,
            "matches": spent_s["match"] / total_s,
            "gaps between programs": spent_s["gaps"] / total_s,
            "stopped programs": spent_s["stopped"] / total_s,
        },
        "games": games,
        "unused_games": unused_games,
        "lag_mean": fmean(lags, [program.games for program in used]),
        "lag_max": max(lags),
    }


def rate_alone(engine: stand_in.Engine) -> float:
    """Return the games a second of the engine by itself, while all its games are running."""
    batch = stand_in.PARALLEL_GAMES
    ends_s = list(stand_in.play(engine, ALONE_BATCHES * batch, seed=0))[WARM_UP_BATCHES * batch : -batch]
    return (len(ends_s) - 1) / (ends_s[-1] - ends_s[0])


def write_game(directory: Path, journal: Path, options: argparse.Namespace) -> Path:
    (game := directory / GAME).mkdir()
    shutil.copy(stand_in.__file__, game)
    placeholders = {
        "selfplay": ["{num_games}", "{seed}", "{out}", "{model}"],
        "train": ["{out}", "{files_list}", "{model}"],
        "match": ["{num_games}", "{seed}", "{candidate}", "{opponent}"],
    }
    stages: dict[str, dict[str, Any]] = {
        stage: {"command": [sys.executable, "-IS", "stand_in.py", stage, str(journal), options.engine, *arguments]}
        for stage, arguments in placeholders.items()
    }
    if not options.undeclared:
        stages["selfplay"]["parallel_games"] = stand_in.PARALLEL_GAMES
    (game / "game.yaml").write_text(json.dumps({"name": GAME, **stages}))
    return game


async def has_played_matches(client: Client, loop: str, generations: int) -> bool:
    """Return whether the loop's first models are judged, and none of their matches is unfinished."""
    status = await client.get("/loop/status", params={"id": loop})
    if status["state"] == "failed":
        raise SystemExit(f"the loop failed: {status['why']}")
    if status["generation"] < generations:
        return False
    for state in ("BLOCKED", "PENDING", "ASSIGNED", "RUNNING"):
        for item in (await client.get("/work/items", params={"state": state}))["items"]:
            if item["work_type"] != "selfplay" and item["origin"]["generation"] <= generations:
                return False
    return True


async def measure(directory: Path, options: argparse.Namespace) -> dict[str, Any]:
    (secret := directory / "secret").touch(0o600)
    secret.write_text(token := secrets.token_hex(24))
    cluster = plan_nodes(directory, 3, options.cards + 1, secret, {"worker.slots": "1", "worker.allow_code": "true"})
    for worker in cluster.workers:
        work_types = ["training"] if worker is cluster.workers[-1] else ["selfplay", "evaluation"]
        worker.arguments += ("--set", f"worker.work_types={json.dumps(work_types)}")
    journal = directory / "journal"
    async with cluster.running(), Client(cluster.urls, token=token, timeout_s=30) as client:
        game = write_game(directory, journal, options)
        await run_command("game", "add", str(game), "--addr", cluster.urls[0], "--token-file", str(secret))
        loop = (await client.post("/loop/start", {"board_type": GAME, "endless": True}))["id"]
        alone = asyncio.create_task(asyncio.to_thread(rate_alone, stand_in.ENGINES[options.engine]))
        loads = []
        while not await has_played_matches(client, loop, options.generations):
            loads.append(os.getloadavg()[0])
            await asyncio.sleep(POLL_S)
        await asyncio.sleep(POLL_S)  # The card of the last match starts its next program.
        programs = read_programs(journal.read_text())
    own_games_per_s = await alone
    counts = account(programs, options.generations, own_games_per_s)
    return {"own_games_per_s": own_games_per_s, "load": fmean(loads), **counts}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("engine", choices=stand_in.ENGINES)
    parser.add_argument("--cards", type=int, default=4)
    parser.add_argument("--generations", type=int, help="default: 6 of the large network, and 2 of the small one")
    parser.add_argument("--undeclared", action="store_true", help="leave parallel_games out of game.yaml")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if options.generations is None:
        options.generations = GENERATIONS[options.engine]
    for name in ("cards", "generations"):
        if not 1 <= getattr(options, name) <= 50:
            parser.error(f"--{name} is {getattr(options, name)}; it must be from 1 to 50")
    with Console(stderr=True).status("sleeping"), tempfile.TemporaryDirectory(prefix="ringraft-bench-") as directory:
        figures = asyncio.run(measure(Path(directory), options))
    if options.json:
        print(json.dumps({"machine": machine_line(), **vars(options), **figures}))
        return
    own_rate = f"{figures['own_games_per_s']:.1f} games a second"
    print(
        f"{machine_line()}\n{options.cards} cards, {options.generations} generations, mean load {figures['load']:.1f}"
    )
    print(f"{figures['share']:.1%} of the engine's own {own_rate}")
    for cause, share in figures["losses"].items():
        print(f"{share:6.1%} {cause}")
    print(f"{figures['games']:,} games were trained on, and {figures['unused_games']:,} were not")
    print(f"lag at a game's first training: {figures['lag_mean']:.2f} on average, and at most {figures['lag_max']}")


if __name__ == "__main__":
    main()
