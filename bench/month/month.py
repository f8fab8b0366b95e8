"""What both kinds of simulated month share: the leader, the true strengths, and when the ratings are read."""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

import msgpack

from bench.month.leader import Leader
from bench.month.truth import DAYS, Truth
from ringraft import __version__
from ringraft.api.server.verbs import games_offer
from ringraft.state import commands as ops
from ringraft.state.training import generations
from ringraft.training.ratings.decline import LASTING
from ringraft.training.ratings.statistics import expected_score

DAY_MS: Final = 86_400_000
WORKERS: Final = ("w1", "w2", "w3", "w4")
SLOTS: Final = 2
PRICE: Final = 1_000_000
"""A dollar an hour."""
READ_GROWTH: Final = 1.1
"""The ratings are read at least whenever the run has grown by this factor."""
DOUBTFUL_ELO: Final = 70.0
"""The leader finds a model weak only 120 Elo below the peak. This leaves room for the errors of its ratings."""


class Knobs(NamedTuple):
    """The parameters of an example to which the time of its trainings and of its self-play is proportional."""

    training: str
    selfplay: str


KNOBS: Final = {"katago": Knobs("samples_per_row", "visits"), "alphazero": Knobs("epochs", "simulations")}


class Month(ABC):
    """One seeded month of an example's loop."""

    def __init__(self, example: str, generations: int, seed: int, *, reads_always: bool = False) -> None:
        self.leader = Leader(example)
        self.name = f"{example} {generations} {seed}"
        self.truth = Truth(generations, random.Random(self.name), {})
        self.generation_ms = DAYS * DAY_MS // generations
        self.knobs = KNOBS[example]
        self.hangs = 0
        self.loss_elo: Callable[[Mapping[str, Any]], float] = lambda params: 0.0
        """How much weaker than it should be the model of a training with these parameters is."""
        self._reads_always = reads_always
        self._read_at = 0
        self._surplus: defaultdict[str, float] = defaultdict(float)
        """For each model, its points minus those of a model that is ``DOUBTFUL_ELO`` below the curve."""
        capabilities, games = msgpack.packb({"cpus": SLOTS}), games_offer(None, allow_code=True)
        for worker in WORKERS:
            node = ops.RegisterNode(worker, 1, ("worker",), None, capabilities, (), __version__, games, PRICE, SLOTS)
            self.leader.do(node)
            self.leader.do(ops.NodeStatus(worker, 1, up=True))

    @property
    def day(self) -> float:
        """The day of the curve that the run has reached."""
        return DAYS * self.leader.newest / self.truth.generations

    @abstractmethod
    def run_until(self, is_reached: Callable[[], bool]) -> None:
        """Also return if nothing runs, and the loop has paused or ended."""

    def _play_match(self, config: Mapping[str, Any]) -> dict[str, int]:
        candidate, opponent, games = config["candidate"], config["opponent"], config["num_games"]
        wins = self.truth.wins(candidate, opponent, games)
        for model, other, points in ((candidate, opponent, wins), (opponent, candidate, games - wins)):
            if model != other and model in self.truth.models:
                lead = self.truth.models[model].healthy_elo - DOUBTFUL_ELO - self.truth.elo_of(other)
                self._surplus[model] += points - games * expected_score(lead)
        return {"wins": wins, "draws": 0, "losses": games - wins}

    def _read_if_due(self) -> bool:
        """Return whether the ratings were read. A fit after every match would take an hour for each month."""
        leader = self.leader
        if not (self._reads_always or leader.newest >= READ_GROWTH * self._read_at or self._may_have_fallen()):
            return False
        self._read_at = leader.newest
        leader.read_ratings()
        return True

    def _may_have_fallen(self) -> bool:
        tables, key = self.leader.tables, self.leader.loop.key
        newest = generations.numbers(tables, key)[-2 * LASTING :]
        models = (tables.generations[key, number].model.hex() for number in newest)
        surpluses = [self._surplus[model] for model in models if model in self._surplus]
        return all(surplus < 0 for surplus in surpluses[-LASTING:])
