"""Tests a gain against the *yardsticks*: old models and fixed agents.

Models that learn only to beat their last few ancestors get rising ratings, because most of their games are against
those. Their scores against the yardsticks stay where they were.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from ringraft.training.ratings.elo import Match, Ratings

NEAR_MODELS: Final = 3
"""A model's last so many ancestors are no yardsticks."""
MODELS_MAX: Final = 50
"""The newest models whose games are tested."""
ONE_SIDED_SCORE: Final = 0.8
"""An agent that loses or wins more than this is no yardstick, because real engines drop a few games to anyone."""
CLEAR_ERRORS: Final = 3.0
"""Games that show a gain of this many standard errors contradict no "Yes", even if the ratings overstate it."""


class _Term(NamedTuple):
    """One match's part in the points that show a gain."""

    weight: float
    match: Match
    rated_chance: float
    """The score that the ratings predict."""
    flat_chance: float
    """The score if no model had gained."""


def contradict_gain(ratings: Ratings, models: Sequence[str]) -> bool:
    """Return whether the yardsticks show less than half of the rated gain. ``models`` are rated, and oldest first."""
    seen = predicted = flat_variance = rated_variance = 0.0
    for weight, match, rated, flat in _terms(ratings, models):
        seen += weight * (match.points - match.games * flat)
        predicted += weight * match.games * (rated - flat)
        flat_variance += weight**2 * match.games * flat * (1 - flat)
        rated_variance += weight**2 * match.games * rated * (1 - rated)
    if seen > CLEAR_ERRORS * math.sqrt(flat_variance):
        return False
    # Less than a game is no contradiction.
    return seen < predicted / 2 and predicted - seen > max(1.0, math.sqrt(rated_variance))


def _terms(ratings: Ratings, models: Sequence[str]) -> Iterator[_Term]:
    """Against an old model a gain shows as more than an even score, and against an agent as a rising one."""
    places = {model: place for place, model in enumerate(models)}
    tested = models[-MODELS_MAX:]
    by_agent: dict[str, list[tuple[int, Match, float]]] = defaultdict(list)
    for model in tested:
        for match in ratings.matches_of(model):
            if match.is_gate:
                continue
            rated = match.chance(ratings.elo_of(model) - ratings.elo_of(match.opponent))
            if match.opponent not in places:
                by_agent[match.opponent].append((places[model], match, rated))
            elif places[model] - places[match.opponent] > NEAR_MODELS:
                yield _Term(1.0, match, rated, match.chance(0))
    for played in by_agent.values():
        games = sum(match.games for _, match, _ in played)
        score = sum(match.points for _, match, _ in played) / games
        if max(score, 1 - score) > ONE_SIDED_SCORE:
            continue
        middle = sum(place * match.games for place, match, _ in played) / games
        for place, match, rated in played:
            yield _Term(2 * (place - middle) / len(tested), match, rated, score)
