"""Finds a run's strongest models, and tells whether its newest has fallen far below them.

A generation's own games raise only a suspicion: they are few, and the highest of many ratings is partly luck. A match
of fresh games, the *check*, then decides. So its error rate alone bounds the false alarms.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from ringraft.training.ratings.elo import Ratings

FALL_ELO: Final = 300.0
WOBBLE_ELO: Final = 120.0
"""A healthy run's models may lie this far below its strongest."""
CHECK: Final = {
    "elo0": WOBBLE_ELO,
    "elo1": FALL_ELO,
    "alpha": 1e-6,
    "beta": 0.005,
    "games_per_round": 60,
    "num_games": 480,
}
"""The gauntlet that the strongest model passes if the newest has fallen.

Even 3,000 checks give a healthy run a false alarm with a chance of at most 0.3 %. One round decides the clear cases.
"""
EVIDENCE_MIN: Final = 2.0
"""The log-likelihood ratio that raises a suspicion, or ends one. Four lost games out of four reach it."""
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
    strongest: tuple[str, ...]
    """The two with the highest ratings, so that one is an ancestor of the newest."""
    is_suspect: bool
    is_level: bool
    """The newest model's games speak against a fall. With few games, it is neither this nor a suspect."""


def assess(ratings: Ratings, newest: str, candidates: Sequence[str]) -> Assessment:
    """Compare ``newest`` with the strongest of the other ``candidates``. All of them are rated."""
    strongest = tuple(sorted(candidates, key=ratings.elo_of, reverse=True)[:2])
    peak = next((model for model in strongest if model != newest), None)
    if peak is None:
        return Assessment(strongest, is_suspect=False, is_level=True)
    evidence = _evidence_of_fall(ratings, newest, ratings.elo_of(peak))
    return Assessment(strongest, evidence >= EVIDENCE_MIN, evidence <= -EVIDENCE_MIN)


def _evidence_of_fall(ratings: Ratings, model: str, peak_elo: float) -> float:
    """Return the log-likelihood ratio of a model's games if it is ``FALL_ELO`` below the peak, and if it is level."""
    evidence = 0.0
    for match in ratings.matches_of(model):
        lead = peak_elo - ratings.elo_of(match.opponent)
        fallen, level = match.chance(lead - FALL_ELO), match.chance(lead)
        evidence += match.points * math.log(fallen / level)
        evidence += (match.games - match.points) * math.log((1 - fallen) / (1 - level))
    return evidence


def distant_opponents(ratings: Ratings, bests: Sequence[str], opponents: Sequence[str]) -> list[str]:
    """Return the rated opponents that are far from the next best model. ``bests`` are rated, and newest first."""
    recent = [ratings.elo_of(model) for model in bests[:PACE_MODELS]]
    if not recent:
        return []
    pace = max(0.0, recent[0] - recent[-1]) / max(1, len(recent) - 1)
    rated = (opponent for opponent in opponents if ratings.of(opponent) is not None)
    return [opponent for opponent in rated if abs(recent[0] + pace - ratings.elo_of(opponent)) > DISTANT_ELO]
