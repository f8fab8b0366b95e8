"""How long a new result takes to reach the leaderboard, and how long the event loop stalls meanwhile.

    python -m bench.ratings                 1,000 models and 10,000 results; about 15 seconds
    python -m bench.ratings --models 5000

Each model is 30 Elo stronger than the one before, and plays those 1, 2, 4, ... 512 generations back. The stall is the
longest delay of a timer of 1 ms. The first row reads all results and imports NumPy.
"""

from __future__ import annotations

import argparse
import asyncio
import random
import tempfile
import time
from collections.abc import Awaitable, Sequence
from pathlib import Path
from typing import Final

from chaos.machine import machine_line
from ringraft.archive import derived
from ringraft.archive.results import Results
from ringraft.archive.row import render_body
from ringraft.archive.store import Archive
from ringraft.training.ratings.results import GameResult
from ringraft.training.ratings.statistics import expected_score

CONFIG: Final = "hex8_2p"
GAIN_ELO: Final = 30
GAMES: Final = 20
OPPONENTS: Final = 10
NEW_RESULTS: Final = 3
TIMER_S: Final = 0.001


def results_of(models: int) -> list[GameResult]:
    rng, names = random.Random(0), ["random", *(f"{number:064x}@50" for number in range(models))]
    found = []
    for model in range(1, models + 1):
        for power in range(OPPONENTS):
            opponent, key = max(0, model - 2**power), f"m{model}-{power}"
            score = expected_score(GAIN_ELO * (model - opponent))
            halves = [(rng.random() < score) + (rng.random() < score) for _ in range(GAMES)]
            counts = halves.count(2), halves.count(1), halves.count(0)
            found.append(GameResult(key, CONFIG, key, "evaluation", model, (names[model], names[opponent]), counts))
    return found


async def timed(name: str, work: Awaitable[object]) -> None:
    start_s, start_cpu_s, stall_s = time.perf_counter(), time.process_time(), 0.0
    task = asyncio.ensure_future(work)
    while not task.done():
        before_s = time.perf_counter()
        await asyncio.sleep(TIMER_S)
        stall_s = max(stall_s, time.perf_counter() - before_s - TIMER_S)
    await task
    wall_s, cpu_s = time.perf_counter() - start_s, time.process_time() - start_cpu_s
    print(f"{name:<24}{wall_s:>10.2f}{cpu_s:>10.2f}{1000 * stall_s:>20.0f}", flush=True)


async def measure(models: int, directory: Path) -> None:
    archive = Archive(directory / "state.db", render_body=render_body, derived=derived.TABLES)
    await archive.open()
    results, played = Results(archive), results_of(models)
    await results.add(played[:-NEW_RESULTS])
    print(f"{'':<24}{'seconds':>10}{'CPU':>10}{'longest stall in ms':>20}")
    await timed("idle", asyncio.sleep(1))
    await timed("after a restart", results.leaderboard(CONFIG))
    for result in played[-NEW_RESULTS:]:
        await results.add([result])
        await timed("a new result", results.leaderboard(CONFIG))
    results.close()
    await archive.close()


def main(argv: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--models", type=int, default=1000, help=f"models, with {OPPONENTS} results each")
    models = parser.parse_args(argv).models
    if models < 1:
        parser.error(f"--models is {models}; it must be at least 1")
    print(machine_line())
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(measure(models, Path(directory)))


if __name__ == "__main__":
    main()
