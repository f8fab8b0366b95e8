"""Builds the entries of a loop's history, one for each model.

An endless loop's entries are made in ``apply``, so their fields and the order of those are part of the state's digest.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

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
    points: Mapping[str, Any] | None = None
    """In a game for points: the mean of the ``candidate``, of the ``opponent`` and of the ``lead``, as intervals."""


def new_entry(
    generation: int,
    number: int,
    model: str,
    *,
    games: int,
    positions: float | None,
    losses: Sequence[float | None] | None,
) -> dict[str, Any]:
    """Return the entry of a model whose gate has not decided. ``number`` is its generation in the run."""
    has_losses = losses is not None and any(loss is not None for loss in losses)
    return {
        "generation": generation,
        "number": number,
        "model": model,
        "games": games,
        "positions": positions,
        "losses": losses if has_losses else None,
        "against": None,
        "score": None,
        "elo": None,
        "errors": None,
        "promoted": None,
    }


def gate_fields(
    against: str | None, match: GateMatch | None, *, errors: float | None, is_promoted: bool
) -> dict[str, Any]:
    """Return what a gate's decision adds to an entry. ``match`` is None if the model has played no other."""
    fields: dict[str, Any] = {"against": against, "errors": errors, "promoted": is_promoted}
    if match is None:
        return fields
    fields["score"] = match.score
    fields["elo"] = {
        "value": round(match.elo, ELO_DIGITS),
        "low": round(match.elo_low, ELO_DIGITS),
        "high": round(match.elo_high, ELO_DIGITS),
    }
    if match.points is not None:
        fields["points"] = dict(match.points)
    if not is_promoted and match.record is not None:
        fields["record"] = list(match.record)
        if match.is_undecided:
            fields["is_undecided"] = True
    return fields
