"""The true strengths of a simulated run's models, and the games between them."""

from __future__ import annotations

import hashlib
import math
import random
from dataclasses import dataclass
from itertools import pairwise
from typing import Final, NamedTuple

from ringraft.training.ratings.statistics import expected_score

DAYS: Final = 30
CURVE: Final = ((0.75, -1184), (1.75, -280), (7.5, 512), (15.5, 959), (21.5, 1073), (27.5, 1176), (35.5, 1269))
"""(day, Elo) of KataGo's run g170, from its TrainingHistory.md."""
SCATTER_ELO: Final = 62.0
"""With the noise of a match of 400 games, this gives the 65 Elo by which Leela Zero's candidates scatter."""
TAIL_FREEDOM: Final = 4
"""The scatter follows Student's t. One model in 750 then lies over 350 Elo above or below the curve."""
AGENT_ELO: Final = -2100.0
"""The game's fixed agents are a little weaker than the first model."""


def elo_on(day: float) -> float:
    """Between its points the curve is straight in the logarithm of the time, and before the first in the time."""
    (first_day, first_elo), (second_day, second_elo) = CURVE[:2]
    if day < first_day:
        return first_elo - (first_day - day) * (second_elo - first_elo) / (second_day - first_day)
    for (start_day, start_elo), (end_day, end_elo) in pairwise(CURVE):
        if day <= end_day:
            return start_elo + (end_elo - start_elo) * math.log(day / start_day) / math.log(end_day / start_day)
    return CURVE[-1][1]


class Model(NamedTuple):
    trainings: int
    """Those that have led to it. A rollback loses some."""
    healthy_elo: float
    """What the curve says, without scatter and faults."""
    elo: float


@dataclass
class Truth:
    generations: int
    """Those of a month."""
    rng: random.Random
    models: dict[str, Model]
    last_gaining_day: float = math.inf

    def train(self, parent: str | None, loss_elo: float) -> str:
        """Return the SHA-256 of a new model, which goes on from the trainer's state of ``parent``."""
        trainings = 1 if parent is None else self.models[parent].trainings + 1
        healthy_elo = elo_on(min(self.last_gaining_day, DAYS * trainings / self.generations))
        model = hashlib.sha256(b"%d" % len(self.models)).hexdigest()
        self.models[model] = Model(trainings, healthy_elo, healthy_elo + self._scatter() - loss_elo)
        return model

    def _scatter(self) -> float:
        chi_square = self.rng.gammavariate(TAIL_FREEDOM / 2, 2)
        return self.rng.gauss(0, SCATTER_ELO) * math.sqrt((TAIL_FREEDOM - 2) / chi_square)

    def elo_of(self, agent: str) -> float:
        return self.models[agent].elo if agent in self.models else AGENT_ELO

    def wins(self, candidate: str, opponent: str, games: int) -> int:
        chance = expected_score(self.elo_of(candidate) - self.elo_of(opponent))
        return sum(self.rng.random() < chance for _ in range(games))
