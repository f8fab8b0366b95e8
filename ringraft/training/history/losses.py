"""The curves by which runs' losses are compared. Unlike those of their ratings, they have every trained model."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ringraft.responses.ratings import LossPoint
from ringraft.training.history.compared_run import CURVE_POINTS_MAX, ComparedRun, downsample

NAMES_MAX: Final = 16


def compare(runs: Sequence[ComparedRun], loss: str | None) -> tuple[list[str], dict[str, list[LossPoint]]]:
    """Return the names of these runs' losses, and each run's curve of ``loss``. Not for the event loop."""
    names = dict.fromkeys(name for run in runs for row in reversed(run.line.rows) for name in row["losses"])
    curves = {run.row["name"]: _curve(run, loss) for run in runs} if loss else {}
    return list(names)[:NAMES_MAX], curves


def _curve(run: ComparedRun, loss: str) -> list[LossPoint]:
    """Return at most ``CURVE_POINTS_MAX`` evenly spread generations. A long run knows only of some what they took."""
    curve: list[LossPoint] = []
    for row in run.line.rows:
        if loss in row["losses"] and row["model"] not in run.line.abandoned:
            effort = run.effort_for(row["model"])
            curve.append(
                {
                    "generation": row["generation"],
                    "games": effort.games,
                    "hours": effort.hours,
                    "dollars": effort.dollars,
                    "value": row["losses"][loss],
                }
            )
    if len(with_effort := [point for point in curve if point["games"] is not None]) >= CURVE_POINTS_MAX:
        curve = with_effort
    return downsample(curve)
