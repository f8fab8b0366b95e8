"""The mean points of a game for points (``games.points``), and whether they support what its rounds say.

Gates and ratings count rounds. That assumes that whoever wins most rounds also earns most, which is wrong when rare
losses are large. Longer rounds make it true.
"""

from __future__ import annotations

import math
from collections import defaultdict
from typing import Final

from ringraft.games.points import NO_POINTS, PointSums, Sums
from ringraft.responses import ratings as responses
from ringraft.training.ratings.elo import Ratings
from ringraft.training.ratings.statistics import Z_95, Interval, Tally, wilson

ROUNDS_MIN: Final = 2
"""One round gives no interval."""
SURE_Z: Final = 3.0
"""If the rounds are won by this many standard errors, the points must show a clear lead too."""
SHOWN_DIGITS: Final = 6
LONGER_ROUNDS: Final = "raise match.deals_per_round in game.yaml, because longer rounds follow the mean points"


def mean(sums: Sums) -> Interval:
    """Return the mean of at least ``ROUNDS_MIN`` values, with Student's 95 % interval."""
    value = sums.total / sums.count
    error = _student_95(sums.count - 1) * math.sqrt(sums.variance / sums.count)
    return Interval(value, value - error, value + error)


def _student_95(freedom: int) -> float:
    """Return the quantile by the Cornish-Fisher series, which is within 1 % from two degrees of freedom on."""
    if freedom == 1:
        return math.tan(0.475 * math.pi)
    z = Z_95
    terms = (
        (z**3 + z) / 4,
        (5 * z**5 + 16 * z**3 + 3 * z) / 96,
        (3 * z**7 + 19 * z**5 + 17 * z**3 - 15 * z) / 384,
        (79 * z**9 + 776 * z**7 + 1482 * z**5 - 1920 * z**3 - 945 * z) / 92160,
    )
    return z + math.fsum(term / freedom**power for power, term in enumerate(terms, 1))


def lead_of(points: PointSums) -> Interval | None:
    """Return the candidate's lead in points per game, or None without enough rounds."""
    return mean(points.lead) if points.rounds >= ROUNDS_MIN else None


def is_unsupported(tally: Tally) -> bool:
    """Return whether the candidate has won most rounds, but its points do not bear that out."""
    return lacks_lead(tally, lead_of(tally.points))


def lacks_lead(tally: Tally, lead: Interval | None) -> bool:
    """Return ``is_unsupported`` for rounds of whose points only the ``lead`` is known."""
    if lead is None or tally.wins <= tally.losses:
        return False
    return lead.value < 0 or (lead.low <= 0 and wilson(tally, SURE_Z).low > 0.5)


def is_clearly_behind(tally: Tally) -> bool:
    lead = lead_of(tally.points)
    return lead is not None and lead.high < 0


def warning(tally: Tally, candidate: str = "the candidate") -> str | None:
    """Say that the rounds and the points disagree, if they do and one of them is clear."""
    if (lead := lead_of(tally.points)) is None:
        return None
    is_clear = is_clearly_behind(tally) or wilson(tally).low > 0.5
    if not ((is_clear and is_unsupported(tally)) or (tally.wins < tally.losses and lead.low > 0)):
        return None
    return (
        f"the rounds and the points disagree: {candidate} won {tally.wins} rounds and lost {tally.losses}, "
        f"but {lead_text(lead)}; {LONGER_ROUNDS}"
    )


def lead_text(lead: Interval) -> str:
    return f"its lead is {lead.value:+.3g} points a game ({lead.low:+.3g} to {lead.high:+.3g})"


def between(ratings: Ratings, agent: str, opponent: str, *, with_gates: bool = False) -> PointSums:
    """Return the points of the rating games between two agents, from the side of the first."""
    sums = NO_POINTS
    for by_pair in (ratings.points, ratings.gate_points) if with_gates else (ratings.points,):
        sums += by_pair.get((agent, opponent), NO_POINTS) + by_pair.get((opponent, agent), NO_POINTS).turned
    return sums


def own_scores(ratings: Ratings) -> dict[str, Sums]:
    """Return each agent's scores in a game of one player, where the opponent has no influence on them."""
    scores: dict[str, Sums] = defaultdict(Sums)
    for (candidate, opponent), points in ratings.points.items():
        scores[candidate] += points.candidate
        scores[opponent] += points.opponent
    return {agent: sums for agent, sums in scores.items() if sums.count >= ROUNDS_MIN}


def mean_view(sums: Sums) -> responses.Interval:
    interval = mean(sums)
    value, low, high = (round(part, SHOWN_DIGITS) + 0.0 for part in (interval.value, interval.low, interval.high))
    return {"value": value, "low": low, "high": high}


def match_view(points: PointSums) -> responses.MatchPoints | None:
    """Return None for a match without points."""
    if points.rounds < ROUNDS_MIN:
        return None
    return {
        "candidate": mean_view(points.candidate),
        "opponent": mean_view(points.opponent),
        "lead": mean_view(points.lead),
    }
