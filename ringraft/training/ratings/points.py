"""The mean points of a game for points (``games.points``), as they are shown. ``score`` judges them."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Sequence
from typing import Final

from ringraft.games.points import NO_POINTS, PointSums, Sums
from ringraft.responses import ratings as responses
from ringraft.training.ratings.elo import Ratings
from ringraft.training.ratings.measured import direct_scores
from ringraft.training.ratings.scatter import student_quantile
from ringraft.training.ratings.score import ONE_LOOK, Score
from ringraft.training.ratings.statistics import Interval, Tally

ROUNDS_MIN: Final = 2
"""One round gives no interval."""
SHOWN_DIGITS: Final = 6


def mean(sums: Sums) -> Interval:
    """Return the mean of at least ``ROUNDS_MIN`` values, with Student's 95 % interval."""
    value = sums.total / sums.count
    error = student_quantile(sums.count - 1, 2 * ONE_LOOK) * math.sqrt(sums.variance / sums.count)
    return Interval(value, value - error, value + error)


def between(ratings: Ratings, agent: str, opponent: str) -> PointSums:
    """Return the points of the rating games between two agents, from the side of the first."""
    return ratings.points.get((agent, opponent), NO_POINTS) + ratings.points.get((opponent, agent), NO_POINTS).turned


def against_anchor(ratings: Ratings) -> dict[str, Tally]:
    """Return each agent's rating games against the anchor, if they have points. Do not call this on the event loop.

    Its lead there stands for an agent where Elo would in another game.
    """
    if not ratings.points or (anchor := ratings.anchor) is None:
        return {}
    scores = direct_scores(ratings, {agent for pair in ratings.points if anchor in pair for agent in pair})
    tallies = {agent: own[anchor].tally for agent, own in scores.items() if anchor in own}
    return {agent: tally for agent, tally in tallies.items() if tally.has_points and tally.games >= ROUNDS_MIN}


def largest_lead(ratings: Ratings, models: Sequence[str]) -> float:
    """Return the largest lead over the anchor or the first of these models that one of them surely has, or 0."""
    if not ratings.points:
        return 0.0
    opponents = {models[0], ratings.anchor or models[0]}
    scores = direct_scores(ratings, {*models, *opponents})
    played = (scores.get(model, {}).get(opponent) for model in models for opponent in opponents)
    with_points = (score for score in played if score and score.tally.has_points and score.tally.games >= ROUNDS_MIN)
    return max([0.0, *(score.margin().low for score in with_points)])


def among(ratings: Ratings, agents: Collection[str], opponents: Collection[str]) -> responses.MatchPoints | None:
    """Return the points of all rating games of these agents against those, or None without any."""
    scores = direct_scores(ratings, {*agents, *opponents}) if ratings.points else {}
    tallies = (score.tally for agent in agents for other, score in scores.get(agent, {}).items() if other in opponents)
    return match_view(sum(tallies, Tally()))


def own_scores(ratings: Ratings) -> dict[str, Sums]:
    """Return each agent's scores in a game of one player, where the opponent has no influence on them."""
    scores: dict[str, Sums] = defaultdict(Sums)
    for (candidate, opponent), points in ratings.points.items():
        scores[candidate] += points.candidate
        scores[opponent] += points.opponent
    return {agent: sums for agent, sums in scores.items() if sums.count >= ROUNDS_MIN}


def mean_view(sums: Sums) -> responses.Interval:
    return view(mean(sums))


def view(interval: Interval) -> responses.Interval:
    value, low, high = (round(part, SHOWN_DIGITS) + 0.0 for part in (interval.value, interval.low, interval.high))
    return {"value": value, "low": low, "high": high}


def match_view(tally: Tally) -> responses.MatchPoints | None:
    """Return None for a match without points."""
    if not tally.has_points or tally.games < ROUNDS_MIN:
        return None
    return {
        "candidate": mean_view(tally.points.candidate),
        "opponent": mean_view(tally.points.opponent),
        "lead": view(Score(tally).margin()),
    }
