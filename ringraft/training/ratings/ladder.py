"""Ratings for games of more than two players, where a result is a ranking.

openskill's Plackett-Luce model is updated with all matches of a game in the order in which they finished, so the
ratings are a function of the results. They are on the Elo scale: 400 points give odds of ten to one of finishing ahead.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from typing import Any, Final

from openskill.models import PlackettLuce

from ringraft.training.ratings.elo import ANCHORS, BASE, SHOWN_DIGITS, Rating
from ringraft.training.ratings.results import GameResult
from ringraft.training.ratings.statistics import ELO_SCALE, Z_95

SIGMA: Final = 350.0
"""Standard deviation of a new agent's rating, as in Glicko."""
SIGMA_PINNED: Final = 1e-6
"""Standard deviation of an agent with a fixed rating. openskill needs a value above zero."""


class Ladder:
    """The ratings of all agents in one game with one number of players, updated match by match."""

    def __init__(self, config: str, players: int, anchors: Mapping[str, float] = ANCHORS) -> None:
        self._config = config
        self._anchors = anchors
        # A model's strength does not change, so the drift tau is 0.
        self._model = PlackettLuce(mu=BASE, sigma=SIGMA, beta=ELO_SCALE / math.log(10) / math.sqrt(players), tau=0.0)
        self._strengths: dict[str, Any] = {}
        self._counts: dict[str, list[int]] = {}
        self.folded = 0
        self.last: tuple[int, str] = (-1, "")
        """The finish time and key of the last processed match."""

    def take(self, matches: Iterable[GameResult]) -> None:
        """Process matches in (finish time, key) order. All must come after ``last``."""
        for match in matches:
            assert match.points is not None, f"match {match.key} has no points per seat"
            assert (match.at_wall_ms, match.key) > self.last, f"match {match.key} is not in order of finish time"
            self._play(match.agents, match.points)
            self.folded += 1
            self.last = match.at_wall_ms, match.key

    def _play(self, agents: tuple[str, ...], points: tuple[float, ...]) -> None:
        before = [[self._strengths.get(agent) or self._newcomer(agent)] for agent in agents]
        after = self._model.rate(before, ranks=[-each for each in points])
        best = max(points)
        is_shared = points.count(best) > 1
        for agent, [rating], each in zip(agents, after, points, strict=True):
            self._strengths[agent] = self._newcomer(agent) if agent in self._anchors else rating
            count = self._counts.setdefault(agent, [0, 0, 0])
            count[2 if each < best else 1 if is_shared else 0] += 1

    def _newcomer(self, agent: str) -> Any:
        if agent in self._anchors:
            return self._model.rating(mu=self._anchors[agent], sigma=SIGMA_PINNED)
        return self._model.rating()

    def ratings(self) -> list[Rating]:
        """Return all ratings, strongest first. ``wins`` are first places, and ``draws`` are shared ones."""
        found = []
        for agent, rating in self._strengths.items():
            is_pinned = agent in self._anchors
            wins, draws, losses = self._counts[agent]
            found.append(
                Rating(
                    config=self._config,
                    model=agent,
                    elo=round(rating.mu, SHOWN_DIGITS),
                    error=0.0 if is_pinned else round(Z_95 * rating.sigma, SHOWN_DIGITS),
                    games=wins + draws + losses,
                    wins=wins,
                    draws=draws,
                    losses=losses,
                    is_pinned=is_pinned,
                )
            )
        return sorted(found, key=lambda one: (-one.elo, one.model))
