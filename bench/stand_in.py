"""A program that sleeps as a GPU computes. ``bench.engine`` runs it alone, and as the stages of a game.

It imports nothing of ringraft, so that it starts at once.
"""

from __future__ import annotations

import heapq
import json
import os
import random
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

PARALLEL_GAMES = 256
SIGMA = 0.3
"""Game lengths are log-normal."""
TRAINING_S = 5
WIN_SHARE = 0.6
"""Of a newer model, so that each passes its gate."""


class Engine(NamedTuple):
    """One evaluation for each of ``n`` running games takes ``batch_ms + position_ms * n``."""

    batch_ms: float
    position_ms: float
    evaluations: int
    """The mean length of a game."""
    start_s: float


ENGINES = {
    # Fitted to KataGo's benchmark of a large network on an RTX 4090 (KataGo's issue 1041). Real games are far longer.
    "large": Engine(batch_ms=8.6, position_ms=0.24, evaluations=40, start_s=0),
    # Not fitted to a measurement. Its games are about as long as those of the example for Connect Four.
    "small": Engine(batch_ms=1, position_ms=0.01, evaluations=1500, start_s=3),
}


def schedule(engine: Engine, games: int, seed: int) -> Iterator[float]:
    """Yield the seconds after the start at which the games end. A new game takes the place of each that has ended."""
    rng = random.Random(seed)
    last_evaluations: list[int] = []
    evaluation, started, elapsed_s = 0, 0, engine.start_s
    for _ in range(games):
        while started < games and len(last_evaluations) < PARALLEL_GAMES:
            length = round(engine.evaluations * rng.lognormvariate(-(SIGMA**2) / 2, SIGMA))
            heapq.heappush(last_evaluations, evaluation + max(1, length))
            started += 1
        batch_ms = engine.batch_ms + engine.position_ms * len(last_evaluations)
        elapsed_s += (last_evaluations[0] - evaluation) * batch_ms / 1000
        evaluation = heapq.heappop(last_evaluations)
        yield elapsed_s


def play(engine: Engine, games: int, seed: int) -> Iterator[float]:
    """Sleep through the games, and yield the time at which each ended. A late wake-up delays no later game."""
    begun_s = time.monotonic()
    for elapsed_s in schedule(engine, games, seed):
        time.sleep(max(0.0, begun_s + elapsed_s - time.monotonic()))
        yield time.monotonic()


def note(journal: Path, **fields: Any) -> None:
    """Add a line about this program to the file that all programs share. The workers' directories lie beside it."""
    card = Path(os.environ["RINGRAFT_OUTPUT_DIR"]).relative_to(journal.parent).parts[0]
    line = {"pid": os.getpid(), "card": card, "at_s": time.monotonic(), **fields}
    with journal.open("a") as file:
        file.write(json.dumps(line) + "\n")


def selfplay(journal: Path, engine: Engine, games: str, seed: str, out: str, model: str = "") -> None:
    note(journal, stage="selfplay", games=int(games), generation=generation_of(model))
    list(play(engine, int(games), int(seed)))
    Path(out, "games").write_text(str(os.getpid()))
    note(journal, stage="end")


def train(journal: Path, _engine: Engine, out: str, files_list: str, model: str = "") -> None:
    generation = generation_of(model) + 1
    pids = [int(Path(path).read_text()) for path in Path(files_list).read_text().splitlines()]
    note(journal, stage="train", generation=generation, window=pids)
    time.sleep(TRAINING_S)
    Path(out, "model").write_text(str(generation))


def match(journal: Path, engine: Engine, games: str, seed: str, candidate: str, opponent: str) -> None:
    count = int(games)
    note(journal, stage="match", games=count, generation=generation_of(candidate))
    list(play(engine, count, int(seed)))
    wins = round(count * (0.5 if generation_of(candidate) == generation_of(opponent) else WIN_SHARE))
    print(json.dumps({"wins": wins, "draws": 0, "losses": count - wins, "distinct": count}))
    note(journal, stage="end")


def generation_of(model: str) -> int:
    """Return the number in a model's file; 0 for no model, or for a fixed agent."""
    return int(Path(model).read_text()) if Path(model).is_file() else 0


if __name__ == "__main__":
    stages: dict[str, Any] = {"selfplay": selfplay, "train": train, "match": match}
    stages[sys.argv[1]](Path(sys.argv[2]), ENGINES[sys.argv[3]], *sys.argv[4:])
