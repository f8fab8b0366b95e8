"""A program that sleeps as a GPU computes. ``bench.engine`` runs it as the stages of a game.

It imports nothing of ringraft, so that it starts at once.
"""

from __future__ import annotations

import heapq
import itertools
import json
import math
import os
import random
import signal
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

PARALLEL_GAMES = 256
SIGMA = 0.3
"""Game lengths are log-normal."""
POLL_S = 0.05
MATCH_NOTE_S = 0.2
"""A match notes this often that it runs, so that the time of one that is killed counts too."""
WIN_SHARE = 0.6
"""Of a newer model, so that each passes its gate."""


class Engine(NamedTuple):
    """One evaluation for each of ``n`` running games takes ``batch_ms + position_ms * n``."""

    batch_ms: float
    position_ms: float
    evaluations: int
    """The mean length of a game."""
    start_s: float
    training_s: float

    def faster(self, factor: float) -> Engine:
        batch_ms, position_ms, evaluations, start_s, training_s = self
        return Engine(batch_ms / factor, position_ms / factor, evaluations, start_s / factor, training_s / factor)


ENGINES = {
    # Fitted to KataGo's benchmark of a large network on an RTX 4090 (KataGo's issue 1041), and to the 400 games an
    # hour that each GPU played in KataGo's main run (arXiv 1902.10565). The times of start and training are assumed.
    "large": Engine(batch_ms=8.6, position_ms=0.24, evaluations=32_900, start_s=30, training_s=1800),
    # Not fitted to a measurement. Its games are about as long as those of the example for Connect Four.
    "small": Engine(batch_ms=1, position_ms=0.01, evaluations=1500, start_s=3, training_s=25),
}


def schedule(engine: Engine, games: float, seed: int) -> Iterator[float]:
    """Yield the seconds after the start at which the games end. A new game takes the place of each that has ended."""
    rng = random.Random(seed)
    last_evaluations: list[int] = []
    evaluation, started, elapsed_s = 0, 0, engine.start_s
    while last_evaluations or started < games:
        while started < games and len(last_evaluations) < PARALLEL_GAMES:
            length = round(engine.evaluations * rng.lognormvariate(-(SIGMA**2) / 2, SIGMA))
            heapq.heappush(last_evaluations, evaluation + max(1, length))
            started += 1
        batch_ms = engine.batch_ms + engine.position_ms * len(last_evaluations)
        elapsed_s += (last_evaluations[0] - evaluation) * batch_ms / 1000
        evaluation = heapq.heappop(last_evaluations)
        yield elapsed_s


class Program:
    """One run of a stage. It notes what it does in a journal that all programs share."""

    def __init__(self, journal: str, engine: str, speed: str, file_s: str, run: str) -> None:
        self._journal, self._run = Path(journal), run
        self._engine, self._file_s = ENGINES[engine].faster(float(speed)), float(file_s)
        self._begun_s = time.monotonic()

    def selfplay(self, seed: str, out: str, models: str, games: str = "inf") -> None:
        """Write the finished games to a file every ``file_s``, and after SIGTERM. Without ``games`` it never ends."""
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
        self._note("selfplay")
        ends_s = schedule(self._engine, float(games), int(seed))
        next_end_s, total = next(ends_s), 0
        for number in itertools.count(1):
            left_s = self._begun_s + number * (self._file_s if games == "inf" else POLL_S) - time.monotonic()
            is_stopped = signal.sigtimedwait({signal.SIGTERM}, max(0.0, left_s)) is not None
            count = 0
            while next_end_s <= time.monotonic() - self._begun_s:
                next_end_s, count = next(ends_s, math.inf), count + 1
            total += count
            is_last = is_stopped or next_end_s == math.inf
            if games == "inf" and count:
                print(json.dumps({"file": self._write(out, number, count, models), "games": count}), flush=True)
            elif games != "inf" and is_last and total:
                self._write(out, number, total, models)
                print(json.dumps({"games": total}))
            if is_last:
                return self._note("end")

    def train(self, out: str, files_list: str, model: str = "") -> None:
        generation = generation_of(model) + 1
        window = [json.loads(Path(path).read_text()) for path in Path(files_list).read_text().splitlines()]
        self._note("train", generation=generation, window=window)
        time.sleep(self._engine.training_s)
        Path(out, "model").write_text(f"{generation} {self._run}")

    def match(self, games: str, seed: str, candidate: str, opponent: str) -> None:
        count = int(games)
        self._note("match", games=count)
        end_s = self._begun_s + max(schedule(self._engine, count, int(seed)))
        while (left_s := end_s - time.monotonic()) > 0:
            time.sleep(min(left_s, MATCH_NOTE_S))
            self._note("playing")
        wins = round(count * (0.5 if generation_of(candidate) == generation_of(opponent) else WIN_SHARE))
        print(json.dumps({"wins": wins, "draws": 0, "losses": count - wins, "distinct": count}))
        self._note("end")

    def _write(self, out: str, number: int, games: int, models: str) -> str:
        """Write a file's id, its games and the generation that played. Return its name."""
        current = max(Path(models).glob("*/model"), default="") if os.path.isdir(models) else models
        name = f"{os.getpid()}-{number}"
        Path(out, name).write_text(json.dumps([name, games, generation_of(str(current))]))
        self._note("file", games=games)
        return name

    def _note(self, stage: str, **fields: Any) -> None:
        line = {"pid": os.getpid(), "run": self._run, "stage": stage, "at_s": time.monotonic(), **fields}
        with self._journal.open("a") as file:
            file.write(json.dumps(line) + "\n")


def generation_of(model: str) -> int:
    """Return the number in a model's file; 0 for no model, or for a fixed agent."""
    return int(Path(model).read_text().split()[0]) if Path(model).is_file() else 0


if __name__ == "__main__":
    getattr(Program(*sys.argv[2:7]), sys.argv[1])(*sys.argv[7:])
