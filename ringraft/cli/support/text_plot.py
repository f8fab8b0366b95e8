"""Draws one curve in a terminal. Braille characters give each cell 2 by 4 dots.

Terminal plotting libraries bring colours, legends and global state that one curve does not need.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import Final

ROWS: Final = 10
BRAILLE: Final = 0x2800
DOTS: Final = ((0x01, 0x02, 0x04, 0x40), (0x08, 0x10, 0x20, 0x80))
"""The bit of each dot of a cell, by column and row."""


def text_plot(points: Sequence[tuple[float, float]], x_name: str, columns: int) -> list[str]:
    """The lines of a plot of finite (x, y) points, with labelled axes. Empty without points."""
    if not points:
        return []
    xs, ys = [x for x, _ in points], [y for _, y in points]
    labels = {0: f"{max(ys):.4g}", ROWS - 1: f"{min(ys):.4g}"}
    margin = max(map(len, labels.values()))
    width = max(20, columns - margin - 3)
    dots = list(zip(_scaled(xs, 2 * width), (4 * ROWS - 1 - y for y in _scaled(ys, 4 * ROWS)), strict=True))
    cells = [[0] * width for _ in range(ROWS)]
    for (x0, y0), (x1, y1) in pairwise([dots[0], *dots]):
        steps = max(abs(x1 - x0), abs(y1 - y0), 1)
        for step in range(steps + 1):
            x, y = round(x0 + (x1 - x0) * step / steps), round(y0 + (y1 - y0) * step / steps)
            cells[y // 4][x // 2] |= DOTS[x % 2][y % 4]
    lines = []
    for number, row in enumerate(cells):
        drawn = "".join(chr(BRAILLE + cell) if cell else " " for cell in row).rstrip()
        lines.append(f"{labels.get(number, ''):>{margin}} {'┤' if number in labels else '│'}{drawn}")
    first, last = f"{min(xs):.10g}", f"{max(xs):.10g}"
    x_labels = first + x_name.center(max(0, width - len(first) - len(last))) + last
    return [*lines, f"{'':{margin}} └{'─' * width}", f"{'':{margin}}  {x_labels}"]


def _scaled(values: Sequence[float], count: int) -> list[int]:
    """Scale the values to dot positions from 0 to ``count - 1``.

    They are halved first, so their range cannot overflow.
    """
    low, high = min(values) / 2, max(values) / 2
    return [round((value / 2 - low) / (high - low) * (count - 1)) if high > low else count // 2 for value in values]
