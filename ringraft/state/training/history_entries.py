"""Builds the entries of a loop's history, one for each model.

An endless loop's entries are made in ``apply``, so their fields and the order of those are part of the state's digest.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from ringraft.responses.ratings import MatchPoints
from ringraft.responses.training import LoopGeneration

ELO_DIGITS = 1
POINTS_SINCE = 11
"""The command version from which an endless loop keeps the points of its gates."""


class GateMatch(NamedTuple):
    """The games of a model against the best one."""

    score: float | None
    elo: float
    elo_low: float
    elo_high: float
    record: Sequence[int] | None
    """Its wins, draws and losses. None while the cluster's version keeps no such details."""
    is_undecided: bool
    points: MatchPoints | None = None


def new_entry(
    generation: int,
    number: int,
    model: str,
    *,
    games: int,
    positions: float | None,
    losses: Sequence[float | None] | None,
) -> LoopGeneration:
    """Return the entry of a model whose gate has not decided. ``number`` is its generation in the run."""
    return {
        "generation": generation,
        "number": number,
        "model": model,
        "games": games,
        "positions": positions,
        "losses": list(losses) if losses and any(loss is not None for loss in losses) else None,
        "against": None,
        "score": None,
        "elo": None,
        "errors": None,
        "promoted": None,
    }


def enter_gate(
    entry: LoopGeneration, against: str | None, match: GateMatch | None, *, errors: float | None, is_promoted: bool
) -> None:
    """Write a gate's decision into an entry. ``match`` is None if the model has played no other."""
    entry.update({"against": against, "errors": errors, "promoted": is_promoted})
    if match is None:
        return
    entry["score"] = match.score
    entry["elo"] = {
        "value": round(match.elo, ELO_DIGITS),
        "low": round(match.elo_low, ELO_DIGITS),
        "high": round(match.elo_high, ELO_DIGITS),
    }
    if match.points is not None:
        entry["points"] = match.points.copy()
    if not is_promoted and match.record is not None:
        entry["record"] = list(match.record)
        if match.is_undecided:
            entry["is_undecided"] = True
