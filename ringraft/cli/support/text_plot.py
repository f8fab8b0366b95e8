"""Draws curves in a terminal. Braille characters give each cell 2 by 4 dots.

Terminal plotting libraries bring global state and dependencies that a few curves do not need.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from rich.text import Text

ROWS: Final = 10
BRAILLE: Final = 0x2800
DOTS: Final = ((0x01, 0x02, 0x04, 0x40), (0x08, 0x10, 0x20, 0x80))
"""The bit of each dot of a cell, by column and row."""
COLOURS: Final = ("cyan", "yellow", "green", "magenta", "blue", "default")
BLOW_UP: Final = 3
"""The y axis leaves out a diverged curve's values that are this many times its first and its median value."""
OUTLIER: Final = 100
"""A linear y axis ignores a curve that reaches this many times as far from zero as the median curve."""
CURVES_MAX: Final = 26
"""Each of several curves has a letter, so that they can be told apart without colours."""


class Curve(NamedTuple):
    """Finite (x, y) points, and the x from which the values are not finite."""

    points: Sequence[tuple[float, float]]
    diverged_at: float | None = None


def marker(number: int) -> Text:
    """The letter of a curve, in its colour."""
    from rich.text import Text

    return Text.assemble((chr(ord("A") + number), f"bold {COLOURS[number % len(COLOURS)]}"))


def text_plot(curves: Sequence[Curve], x_name: str, columns: int, *, is_log: bool = False) -> list[Text]:
    """The lines of a plot with labelled axes. Empty without points. With ``is_log``, every y must be positive.

    A cross on the x axis marks where a curve diverged. A last line names the curves that leave the y axis.
    """
    from rich.text import Text

    views = [_in_view(curve) for curve in curves]
    if not (ys := [y for view in views for y in view] if is_log else _without_outliers(views)):
        return []
    crosses = [curve.diverged_at for curve in curves if curve.diverged_at is not None]
    xs = [x for curve in curves for x, _ in curve.points] + crosses
    labels = {0: f"{max(ys):.4g}", ROWS - 1: f"{min(ys):.4g}"}
    margin = max(map(len, labels.values()))
    width = max(20, columns - margin - 3)
    height: Callable[[float], float] = math.log if is_log else float
    across, up = _scale(min(xs), max(xs), 2 * width), _scale(height(min(ys)), height(max(ys)), 4 * ROWS)
    cells = _cells([[(across(x), 4 * ROWS - 1 - up(height(y))) for x, y in one.points] for one in curves], width)
    lines = [
        Text.assemble(f"{labels.get(number, ''):>{margin}} {'┤' if number in labels else '│'}", *row)
        for number, row in enumerate(cells)
    ]
    for line in lines:
        line.rstrip()
    crossed = {across(x) // 2 for x in crosses}
    axis = Text.assemble(f"{'':{margin}} └", *(("x", "bold red") if at in crossed else "─" for at in range(width)))
    first, last = f"{min(xs):.10g}", f"{max(xs):.10g}"
    x_labels = first + x_name.center(max(0, width - len(first) - len(last))) + last
    lines += [axis, Text(f"{'':{margin}}  {x_labels}")]
    low, high = min(ys), max(ys)
    beyond = [marker(at) for at, curve in enumerate(curves) if any(not low <= y <= high for _, y in curve.points)]
    if beyond and len(curves) > 1:
        lines.append(Text.assemble("beyond the y axis: ", Text(", ").join(beyond), "" if is_log else "; try --log"))
    return lines


def _without_outliers(views: Sequence[Sequence[float]]) -> list[float]:
    """The values of all curves, but of an outlier only those that reach no further than another curve."""
    reaches = [max(map(abs, view)) for view in views if view]
    typical = statistics.median_low([reach for reach in reaches if reach] or [0.0])
    limit = max((reach for reach in reaches if reach <= OUTLIER * typical), default=0.0)
    return [y for view in views for y in view if abs(y) <= limit]


def _in_view(curve: Curve) -> list[float]:
    """The values that the y axis shows. A run's last steps before it diverges would flatten all the rest."""
    ys = [y for _, y in curve.points]
    if curve.diverged_at is None or not ys:
        return ys
    limit = BLOW_UP * max(abs(ys[0]), statistics.median_low(map(abs, ys)))
    return [y for y in ys if abs(y) <= limit]


def _cells(curves: Sequence[Sequence[tuple[int, int]]], width: int) -> list[list[Text | str | tuple[str, str]]]:
    """Join each curve's dots with lines. Where curves meet, a cell has the colour of the first."""
    bits = [[0] * width for _ in range(ROWS)]
    cells: list[list[Text | str | tuple[str, str]]] = [[" "] * width for _ in range(ROWS)]
    for number, dots in reversed(list(enumerate(curves))):
        colour = COLOURS[number % len(COLOURS)] if len(curves) > 1 else ""
        for (x0, y0), (x1, y1) in pairwise([*dots[:1], *dots]):
            steps = max(abs(x1 - x0), abs(y1 - y0), 1)
            for step in range(steps + 1):
                x, y = round(x0 + (x1 - x0) * step / steps), round(y0 + (y1 - y0) * step / steps)
                bits[y // 4][x // 2] |= DOTS[x % 2][y % 4]
                cells[y // 4][x // 2] = chr(BRAILLE + bits[y // 4][x // 2]), colour
    lettered = set()
    for number, dots in enumerate(curves if len(curves) > 1 else ()):
        # The letter goes to the last point whose cell has none yet.
        if free := next(((y // 4, x // 2) for x, y in reversed(dots) if (y // 4, x // 2) not in lettered), None):
            lettered.add(free)
            cells[free[0]][free[1]] = marker(number)
    return cells


def _scale(low: float, high: float, count: int) -> Callable[[float], int]:
    """Map values to dot positions from 0 to ``count - 1``. They are halved first, so their range cannot overflow."""
    span = high / 2 - low / 2
    if span <= 0:
        return lambda value: count // 2
    return lambda value: round((min(max(value, low), high) / 2 - low / 2) / span * (count - 1))
