"""The curves by which runs' losses are compared. Unlike those of their ratings, they have every trained model."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ringraft.responses.ratings import LossPoint
from ringraft.state.training.decide.cost import MODEL_PREFIX_BYTES
from ringraft.state.view import dollars
from ringraft.training.history.comparison import HOUR_MS, POINTS_MAX, Entry

NAMES_MAX: Final = 16


def compare(entries: Sequence[Entry], loss: str | None) -> tuple[list[str], dict[str, list[LossPoint]]]:
    """Return the names of these runs' losses, and each run's curve of ``loss``. Not for the event loop."""
    names = dict.fromkeys(name for entry in entries for row in reversed(entry.line.rows) for name in row["losses"])
    curves = {entry.row["name"]: _curve(entry, loss) for entry in entries} if loss else {}
    return list(names)[:NAMES_MAX], curves


def _curve(entry: Entry, loss: str) -> list[LossPoint]:
    """Return at most ``POINTS_MAX`` evenly spread generations. A long run knows only of some what they took."""
    # If two trainings gave the same model, the earlier one counts.
    took = {mark[0].hex(): mark for mark in reversed(entry.marks)}
    curve: list[LossPoint] = []
    for row in entry.line.rows:
        if loss in row["losses"] and row["model"] not in entry.line.abandoned:
            mark = took.get(row["model"][: 2 * MODEL_PREFIX_BYTES])
            curve.append(
                {
                    "generation": row["generation"],
                    "games": mark[1] if mark else None,
                    "hours": round(mark[2] / HOUR_MS, 5) if mark else None,
                    "dollars": dollars(mark[3]) if mark and entry.row["dollars"] is not None else None,
                    "value": row["losses"][loss],
                }
            )
    if len(marked := [point for point in curve if point["games"] is not None]) >= POINTS_MAX:
        curve = marked
    if len(curve) <= POINTS_MAX:
        return curve
    return [curve[at * (len(curve) - 1) // (POINTS_MAX - 1)] for at in range(POINTS_MAX)]
