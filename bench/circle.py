"""Trains examples/circle by plain self-play and against its league, in real loops with the same seed.

    python -m bench.circle              with seed 1, in about three minutes of CPU time
    python -m bench.circle --keep DIR   keeps the nodes' data, so that the dashboard can show both matrices

``exploitability`` is what the best reply wins in a game, from 0 to 1, as a mean over the second half of the models.
``turns`` counts how often that half went round from rock over paper to scissors. The matrix has groups of five
generations. ``worst`` is that half's lowest score against an older group, and ``clear_losses`` counts its losses to
older groups that are more than luck.
"""

from __future__ import annotations

import argparse
import asyncio
import cmath
import json
import math
import statistics
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from itertools import pairwise
from pathlib import Path
from typing import Final

from bench.example import cluster_with, data_directory, train
from ringraft.client import Client, Ratings

METHODS: Final[Mapping[str, Mapping[str, float]]] = {"plain": {"league_share": 0}, "league": {}}
THROWS: Final = ("rock", "paper", "scissors")


@dataclass(frozen=True, slots=True)
class Outcome:
    method: str
    seed: int
    exploitability: float
    turns: float
    worst: float
    clear_losses: int


def count_turns(strategies: Sequence[Mapping[str, float]]) -> float:
    """Return how often the strategies go round the even one, at whatever distance."""
    corners = {throw: cmath.rect(1, math.tau * place / len(THROWS)) for place, throw in enumerate(THROWS)}
    points = [sum(strategy[throw] * corner for throw, corner in corners.items()) for strategy in strategies]
    return sum(cmath.phase(after / before) for before, after in pairwise(points)) / math.tau


async def run_loop(client: Client, method: str, seed: int) -> Outcome:
    run = await train(client, "circle", name=f"{method}-{seed}", seed=seed, **METHODS[method])
    models = (await Ratings(client).progress(run))["models"]
    half = len(models) // 2
    stats = [{name: float(value) for name, value in model["train_stats"].items()} for model in models[half:]]
    matrix = await Ratings(client).matrix(run, size=len(models) // 5)
    rows = [row for row, side in enumerate(matrix["sides"]) if (side["first"] or 0) > half]
    cells = [cell for cell in matrix["cells"] if cell["row"] in rows and cell["column"] < cell["row"]]
    return Outcome(
        method,
        seed,
        exploitability=round(statistics.fmean(each["exploitability"] for each in stats), 3),
        turns=round(count_turns(stats), 1),
        worst=min(cell["score"] for cell in cells),
        clear_losses=sum(cell["high"] < 0.5 for cell in cells),
    )


async def measure(directory: Path, seeds: Sequence[int]) -> list[Outcome]:
    async with cluster_with("circle", directory, slots=2) as client:
        return [await run_loop(client, method, seed) for seed in seeds for method in METHODS]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", type=int, nargs="+", default=[1])
    parser.add_argument("--keep", type=Path, metavar="DIR")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    with data_directory(options.keep) as directory:
        outcomes = asyncio.run(measure(directory, list(dict.fromkeys(options.seeds))))
    for row in map(asdict, outcomes):
        print(json.dumps(row) if options.json else "  ".join(f"{name} {value}" for name, value in row.items()))


if __name__ == "__main__":
    main()
