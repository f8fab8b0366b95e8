"""Tells from the ratings of a run's generations whether it has fallen.

Single models of a healthy run lie hundreds of Elo above or below their neighbours, so no single one counts. The run's
*level* is the median of some generations in a row, and its *peak* is its highest level. Ratings raise only a suspicion
of a fall, because each rests on few games. A match of fresh games, the *check*, then decides.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from statistics import linear_regression, median_low
from typing import Final

from ringraft.responses.ratings import MatchPoints
from ringraft.responses.training import GauntletReport, Opponent
from ringraft.training.ratings.elo import Ratings
from ringraft.training.ratings.statistics import ELO_SHOWN_MAX, Decision, Tally

FALL_ELO: Final = 300.0
WOBBLE_ELO: Final = 120.0
"""A model that is rated further below the peak is weak."""
LASTING: Final = 3
"""A fall lasts when this many models in a row are weak. It is over when as many are not."""
LEVEL_SHARE: Final = 0.1
"""A level is taken over this share of the generations before it, and over at least ``LASTING``."""
CHECK: Final = {
    "elo0": 0.0,
    "elo1": FALL_ELO,
    "alpha": 1e-6,
    "beta": 0.005,
    "games_per_round": 60,
    "num_games": 480,
}
"""The gauntlet that a typical model of the peak passes if the newest have fallen. One round decides the clear cases."""
FALL_POINTS_SHARE: Final = 0.1
"""In a game for points, a fall also loses this share of them. Without luck, any small loss is hundreds of Elo."""
DRAW_SCALE_MIN: Final = 1 / 3
"""However many games are drawn, a fall is at least this share of ``FALL_ELO``."""
RISE_GENERATIONS: Final = 10
RISE_ELO: Final = FALL_ELO / RISE_GENERATIONS
"""Fallen models are *rising* if they gain this much in each generation, which makes up a fall within ten."""
RISE_CHECK: Final = {
    "elo0": 0.0,
    "elo1": 2 * RISE_ELO * (LASTING - 1),
    "alpha": 0.05,
    "beta": 0.05,
    "games_per_round": 60,
    "num_games": 240,
}
"""The gauntlet that the newest of ``LASTING`` fallen models passes against the oldest if they are rising."""
WARM_UP_GENERATIONS: Final = 3
"""Trainings may run ahead of self-play, so this many models can be trained on nothing but games without a network.

Any of them may be weaker than the first in a run that goes on to learn.
"""
DISTANT_ELO: Final = 400.0
"""A game between players this far apart tells a third as much as one between equals."""
PACE_MODELS: Final = 4
"""The next model is expected to gain as much as this many best models have on average."""


@dataclass(frozen=True, slots=True)
class Assessment:
    peak_elo: float
    """The highest level before the newest ``LASTING`` generations."""
    is_suspect: bool
    """All of those are weak."""
    is_level: bool
    """None of them is."""
    rise_elo: float = 0.0
    """What each generation since the fall has gained, if they are rising."""


def draw_scale(tally: Tally) -> float:
    """Return the factor by which the draws among these games shrink the limits of a fall.

    A model that never wins and loses 30 % of its games is only 108 Elo behind. As in ``trend``, the limits therefore
    follow the root mean square of a game's margin.
    """
    if not tally.games:
        return 1.0
    drawn_by_all = tally.draws - sum(tally.shared)
    return max(DRAW_SCALE_MIN, math.sqrt(1 - drawn_by_all / tally.games))


def assess(elos: Sequence[float], scale: float = 1.0) -> Assessment:
    """Compare the newest generations with the peak.

    ``elos`` has the rating of each generation, oldest first, and ``scale`` is from ``draw_scale``.
    """
    earlier, newest = elos[:-LASTING], elos[-LASTING:]
    if not earlier:
        return Assessment(elos[0], is_suspect=False, is_level=False)
    peak = peak_elo(earlier)
    are_weak = [elo < peak - scale * WOBBLE_ELO for elo in newest]
    rise_elo = _rise_elo(elos, peak - scale * WOBBLE_ELO) if any(are_weak) else 0.0
    return Assessment(peak, is_suspect=all(are_weak), is_level=not any(are_weak), rise_elo=rise_elo)


def _rise_elo(elos: Sequence[float], weak_below: float) -> float:
    """Return the slope of the newest weak models in a row and of those after them, or 0 if they are not rising."""
    recent = elos[-RISE_GENERATIONS:]
    start = max(place for place, elo in enumerate(recent) if elo < weak_below)
    while start and recent[start - 1] < weak_below:
        start -= 1
    fallen = recent[start:]
    if len(fallen) < LASTING:
        return 0.0
    slope = linear_regression(range(len(fallen)), fallen).slope
    return slope if slope >= RISE_ELO else 0.0


def is_slight(points: MatchPoints | None, run_lead: float = 0.0) -> bool:
    """Return whether a match has points, and its sides are too close in them for a fall.

    The measure is the lead that the run has earned, because a game's points may lie around any number. Without such a
    lead, it is the points themselves.
    """
    if not points:
        return False
    size = run_lead or max(abs(points["candidate"]["value"]), abs(points["opponent"]["value"]))
    return abs(points["lead"]["value"]) < FALL_POINTS_SHARE * size


def least_lead(match: Opponent) -> float:
    """Return the low end of the candidate's lead in Elo."""
    return -ELO_SHOWN_MAX if match["elo"] is None else match["elo"]["low"]


def passes_without_void(report: GauntletReport) -> bool:
    """Return whether only its void games have kept a check's gauntlet from passing."""
    would_pass = all(match["llr"] >= match["bounds"][1] or not match["games"] for match in report["opponents"])
    return would_pass and bool(report["errors"])


def confirms_fall(report: GauntletReport, run_lead: float) -> bool:
    """Return whether the gauntlet of a check has found that every suspect fell.

    Many void games leave a gauntlet undecided. It is a fall all the same if the finished games pass the test, and the
    suspects would be clearly weaker even if they had won every void game.
    """
    matches = report["opponents"]
    if report["decision"] == Decision.NOT_BETTER or is_slight(matches[0].get("points"), run_lead):
        return False
    if report["decision"] == Decision.BETTER:
        return True
    return passes_without_void(report) and all(least_lead(match) >= 1 for match in matches)


def peak_elo(elos: Sequence[float]) -> float:
    """Return the highest level of these generations."""
    return max(_levels(elos))


def _levels(elos: Sequence[float]) -> Iterator[float]:
    """The first model is a level by itself, so that a run which is broken from its start has a peak."""
    yield elos[0]
    end = 1
    while end < len(elos):
        width = max(LASTING, int(LEVEL_SHARE * end))
        end = min(len(elos), end + width)
        yield median_low(elos[max(0, end - width) : end])


def distant_opponents(ratings: Ratings, bests: Sequence[str], opponents: Sequence[str]) -> list[str]:
    """Return the rated opponents that are far from the next best model. ``bests`` are rated, and newest first."""
    recent = [ratings.elo_of(model) for model in bests[:PACE_MODELS]]
    if not recent:
        return []
    pace = max(0.0, recent[0] - recent[-1]) / max(1, len(recent) - 1)
    rated = (opponent for opponent in opponents if ratings.of(opponent) is not None)
    return [opponent for opponent in rated if abs(recent[0] + pace - ratings.elo_of(opponent)) > DISTANT_ELO]
