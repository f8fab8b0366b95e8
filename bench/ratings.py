"""How long a new result takes to reach the leaderboard, and how long the event loop stalls meanwhile.

    python -m bench.ratings                 10 experiments of 990 generations; about 15 seconds
    python -m bench.ratings --experiments 1
    python -m bench.ratings long            one experiment of 3,000 generations, with its sizes
    python -m bench.ratings --experiments 1 --models 2000 --opponents any

Each model is 3 Elo stronger than the one before. It plays a gate and four rating matches, against the earlier models
that a loop keeps for that, or with ``--opponents any`` against any earlier ones, which is the slowest case. Every 100
generations the experiments play each other. The stall is the longest delay of a timer of 1 ms. If this process used far
less CPU time during it, the thread that held the GIL was waiting for a core. The first fit also reads all results and
imports NumPy. ``--items`` splits each match into so many results. ``--sizes`` also measures the memory that the ratings
keep, and the result tables' share of the database.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import random
import sqlite3
import tempfile
import time
import tracemalloc
from collections.abc import Awaitable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from bench.scenarios import parse_with_scenario
from chaos.machine import machine_line
from ringraft.archive.row import render_body
from ringraft.archive.store import Archive
from ringraft.node import archive_tables
from ringraft.node.gc import NEVER, YOUNG, YOUNG_COLLECTIONS
from ringraft.state.machine import StateMachine
from ringraft.state.training.results import with_replaced
from ringraft.training.history.lines import read_lines, verdict_of
from ringraft.training.history.results import Results
from ringraft.training.ratings.results import GameResult
from ringraft.training.ratings.statistics import expected_score

SCENARIOS: Final = {"long": "--experiments 1 --models 3000 --items 4 --sizes"}
CONFIG: Final = "hex8_2p"
GAIN_ELO: Final = 3
GAMES: Final = 20
OPPONENTS: Final = 4
MATCH_EVERY: Final = 100
ANCHOR_ELO, FIRST_ELO = 400, 600
START_MS: Final = 1_800_000_000_000
WORKERS: Final = 50
NEW_RESULTS: Final = 3
TIMER_S: Final = 0.001


def results_of(
    experiments: int, models: int, items: int = 1, *, is_any: bool = False
) -> tuple[list[GameResult], dict[str, float]]:
    """Return the results, oldest first, and the true ratings."""
    rng, truth = random.Random(0), {"random": float(ANCHOR_ELO)}
    found: list[GameResult] = []
    earlier: tuple[tuple[int, str], ...] = ()

    def name(experiment: int, generation: int) -> str:
        return f"{experiment:032x}{generation:032x}@50" if generation >= 0 else "random"

    def play(part: str, model: str, opponent: str) -> None:
        score, match = expected_score(truth[model] - truth[opponent]), len(found) // items
        for first in range(0, items * GAMES, GAMES):
            work_id, at_ms = f"loop-3f9c41d7a2b6.g{match}.{part}.{first}", START_MS + 1000 * len(found)
            halves = [(rng.random() < score) + (rng.random() < score) for _ in range(GAMES)]
            counts, node = (halves.count(2), halves.count(1), halves.count(0)), f"gpus-{len(found) % WORKERS:08x}"
            played = "evaluation", at_ms, (model, opponent), counts
            found.append(GameResult(f"{work_id}@{at_ms}", CONFIG, work_id, *played, node=node))

    for generation in range(models):
        others = range(-1, generation) if is_any else [-1, *(number for number, _ in earlier)]
        for experiment in range(experiments):
            model, previous = name(experiment, generation), name(experiment, generation - 1)
            truth[model] = FIRST_ELO + GAIN_ELO * generation
            play("judge", model, previous)
            for opponent in (generation - 1, *rng.choices(others, k=OPPONENTS - 1)):
                play("rating", model, name(experiment, opponent))
            if experiment and generation % MATCH_EVERY == 0:
                play("match", model, name(experiment - 1, generation))
        earlier = with_replaced(earlier, "")
    return found, truth


async def timed(name: str, work: Awaitable[object]) -> None:
    start_s, start_cpu_s, longest = time.perf_counter(), time.process_time(), (0.0, 0.0)
    task = asyncio.ensure_future(work)
    while not task.done():
        before_s, before_cpu_s = time.perf_counter(), time.process_time()
        await asyncio.sleep(TIMER_S)
        longest = max(longest, (time.perf_counter() - before_s - TIMER_S, time.process_time() - before_cpu_s))
    await task
    wall_s, cpu_s = time.perf_counter() - start_s, time.process_time() - start_cpu_s
    print(f"{name:<24}{wall_s:>10.2f}{cpu_s:>10.2f}{1000 * longest[0]:>20.0f}{1000 * longest[1]:>12.0f}", flush=True)


async def measure(played: Sequence[GameResult], truth: Mapping[str, float], directory: Path, *, sizes: bool) -> None:
    archive = Archive(directory / "state.db", render_body=render_body, derived=archive_tables.TABLES)
    await archive.open()
    results = Results(archive)
    empty_bytes = await archive.read(_database_bytes)
    await results.add(played[:-NEW_RESULTS])
    print(f"{'':<24}{'seconds':>10}{'CPU':>10}{'longest stall in ms':>20}{'CPU in it':>12}")
    await timed("idle", asyncio.sleep(1))
    await timed("after a restart", results.leaderboard(CONFIG))
    for result in played[-NEW_RESULTS:]:
        await results.add([result])
        await timed("a new result", results.leaderboard(CONFIG))
    await results.add([replace(played[0], key="late", work_id="late")])
    await timed("one of the oldest model", results.leaderboard(CONFIG))
    rows = await results.leaderboard(CONFIG)
    held = sum(abs(row.elo - truth[row.model]) <= row.error for row in rows)
    print(f"{len(played):,} results; the 95% intervals of {held:,} of {len(rows):,} agents hold their true rating")
    await results.add([replace(played[-1], key="last", work_id="last")])
    await timed("a result and the verdict", verdict(archive, results))
    await timed("the verdict again", verdict(archive, results))
    await timed("outliers, first search", results.recent.search({}))
    await results.add([replace(played[-1], key="later")])
    await timed("outliers, a new result", results.recent.search({}))
    results.close()
    if sizes:
        stored = await archive.read(_database_bytes) - empty_bytes
        print(f"database: {stored / len(played):,.0f} bytes a result")
        print(f"memory: {await kept_bytes(archive) / len(rows):,.0f} bytes a model")
    await archive.close()


async def verdict(archive: Archive, results: Results, config: str = CONFIG) -> None:
    """What the leader does for each running training, with current ratings."""
    await results.ratings(config)
    [line] = await read_lines(archive, results, StateMachine().tables, config, [config], START_MS)
    await asyncio.to_thread(verdict_of, line)


async def kept_bytes(archive: Archive, config: str = CONFIG) -> int:
    """The memory that a voter keeps after it has rated the results and given a verdict."""
    gc.collect()
    tracemalloc.start()
    results = Results(archive)
    await verdict(archive, results, config)
    gc.collect()
    kept, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    results.close()
    return kept


def _database_bytes(connection: sqlite3.Connection) -> int:
    pages, size = (int(connection.execute(f"PRAGMA {name}").fetchone()[0]) for name in ("page_count", "page_size"))
    return pages * size


def main(argv: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--experiments", type=int, default=10)
    parser.add_argument(
        "--models", type=int, default=990, help="of each experiment; the default nearly fills the last batch"
    )
    parser.add_argument("--opponents", choices=("loop", "any"), default="loop")
    parser.add_argument("--items", type=int, default=1, help="of each match")
    parser.add_argument("--sizes", action="store_true", help="also measure memory and disk")
    given = parse_with_scenario(parser, SCENARIOS, argv)
    for name in ("experiments", "models", "items"):
        if getattr(given, name) < 1:
            parser.error(f"--{name} is {getattr(given, name)}; it must be at least 1")
    played, truth = results_of(given.experiments, given.models, given.items, is_any=given.opponents == "any")
    print(machine_line())
    # As on a voter, whose garbage collector leaves the oldest generation alone.
    gc.set_threshold(YOUNG, YOUNG_COLLECTIONS, NEVER)
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(measure(played, truth, Path(directory), sizes=given.sizes))


if __name__ == "__main__":
    main()
