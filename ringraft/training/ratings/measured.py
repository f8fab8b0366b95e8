"""What the games between two agents show by themselves, without the ratings of any others."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Container, Mapping
from dataclasses import dataclass, replace
from typing import Final

from ringraft.training.ratings import points as mean_points
from ringraft.training.ratings.elo import SHOWN_DIGITS, Ratings
from ringraft.training.ratings.statistics import ELO_SHOWN_MAX, Z_95, Interval, Tally, elo_of, wilson

TESTED_GAMES_MAX: Final = 10_000
"""More games are tested as if they were so many, because each costs a term of a sum."""


@dataclass(frozen=True, slots=True)
class Score:
    """An agent's games against one opponent, with one of ``players`` seats against all others."""

    tally: Tally
    players: int

    @property
    def points(self) -> Interval:
        """The points per game. Draws narrow the interval."""
        dispersion = max(tally.dispersion(self.players) for tally in (self.tally.at_worst, self.tally.at_best))
        return wilson(self.tally, Z_95 * math.sqrt(dispersion), self.players)

    @property
    def elo(self) -> Interval:
        """A perfect score sets only one bound, which is also its value. The other is ``ELO_SHOWN_MAX``."""
        points = self.points
        value, low, high = (
            round(elo_of(score, self.players), SHOWN_DIGITS) for score in (points.value, points.low, points.high)
        )
        if value == ELO_SHOWN_MAX:
            return Interval(low, low, value)
        if value == -ELO_SHOWN_MAX:
            return Interval(high, value, high)
        return Interval(value, low, high)

    def is_clear_win(self, chance: float) -> bool:
        """Return whether an equal agent does as well at most with this chance, even if the void games were lost."""
        games, points = self._decisive(self.tally.at_worst)
        return self.elo.low > 0 and _upper_tail(games, points, 1 / self.players) <= chance

    def is_clear_loss(self, chance: float) -> bool:
        games, points = self._decisive(self.tally.at_best)
        return self.elo.high < 0 and _upper_tail(games, games - points, 1 - 1 / self.players) <= chance

    def _decisive(self, tally: Tally) -> tuple[float, float]:
        """Return the distinct games that were no draw among all players, and their points. This is the sign test."""
        *_, (even_points, even_games), _ = tally.outcomes(self.players)
        games = tally.games - even_games
        points = tally.games * tally.score_among(self.players) - even_games * even_points
        weight = min(tally.weight, TESTED_GAMES_MAX / max(1, games))
        return weight * games, weight * points


def _upper_tail(games: float, wins: float, win_chance: float) -> float:
    """Return the binomial probability of at least so many wins. Fractions of a game count against them."""
    total = math.ceil(round(games, 6))
    log_win, log_loss = math.log(win_chance), math.log1p(-win_chance)
    chance = 0.0
    for won in range(math.floor(round(wins, 6)), total + 1):
        log_orders = math.lgamma(total + 1) - math.lgamma(won + 1) - math.lgamma(total - won + 1)
        chance += math.exp(log_orders + won * log_win + (total - won) * log_loss)
    return chance


def direct_scores(
    ratings: Ratings, agents: Container[str], *, with_gates: bool = False
) -> Mapping[str, Mapping[str, Score]]:
    """Return the rating games among these agents, by agent and opponent. Do not call this on the event loop.

    One seat against several is not turned round, because each of two agents can lose when it is alone. If two agents
    have met in matches and in games among several, the kind with more games counts.
    """
    tallies: dict[tuple[str, str, int], Tally] = defaultdict(Tally)
    for pairing in ratings.pairings(agents):
        if with_gates or not pairing.is_gate:
            tallies[pairing.agent, pairing.opponent, pairing.players] += pairing.tally
            if pairing.players == 2:
                tallies[pairing.opponent, pairing.agent, 2] += pairing.tally.turned
    scores: dict[str, dict[str, Score]] = defaultdict(dict)
    for (agent, opponent, players), tally in sorted(tallies.items(), key=lambda entry: entry[1].games):
        if ratings.points or ratings.gate_points:
            tally = replace(tally, points=mean_points.between(ratings, agent, opponent, with_gates=with_gates))
        scores[agent][opponent] = Score(tally, players)
    return dict(scores)


def measured_lead(ratings: Ratings, agent: str, other: str) -> Interval | None:
    """Return the Elo of ``agent`` over ``other`` in their own rating games. None if they have played none."""
    scores = direct_scores(ratings, (agent, other))
    own, turned = scores.get(agent, {}).get(other), scores.get(other, {}).get(agent)
    if turned is not None and (own is None or turned.tally.games > own.tally.games):
        return turned.elo.negated
    return None if own is None else own.elo


def measured_rounds(ratings: Ratings, agent: str, other: str) -> Tally:
    """Return the rating games of ``agent`` against ``other`` with their points. Empty unless the game has points."""
    score = direct_scores(ratings, (agent, other)).get(agent, {}).get(other) if ratings.points else None
    return Tally() if score is None else score.tally


def first_disagreement(ratings: Ratings, agents: Container[str]) -> tuple[str, str, Tally] | None:
    """Return the highest of ``agents`` that ranks above an opponent by rounds which their points do not bear out.

    That opponent and their rounds follow. Gate games count, because a provisional rating rests on them.
    """
    if not (ratings.points or ratings.gate_points):
        return None
    ranks = {row.model: rank for rank, row in enumerate(ratings.rows)}
    scores = direct_scores(ratings, ranks, with_gates=True)
    for agent in (agent for agent in ranks if agent in agents):
        for opponent, score in scores.get(agent, {}).items():
            tally = score.tally
            if ranks[agent] < ranks[opponent] and tally.wins > tally.losses and mean_points.warning(tally):
                return agent, opponent, tally
    return None
