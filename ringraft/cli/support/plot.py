"""Line charts as SVG, in a self-contained HTML page."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from html import escape
from typing import Final

WIDTH: Final = 720
HEIGHT: Final = 260
LEFT, RIGHT, TOP, BOTTOM = 64, 16, 34, 40
TICKS: Final = 6
"""The maximum number of intervals between the ticks of an axis. An axis has at least a third as many."""

Range = tuple[float, float]
"""The lowest and the highest value of an axis."""


@dataclass(frozen=True, slots=True)
class Point:
    """A value with the bounds of its error bar. Without an error bar, both bounds equal ``y``."""

    x: float
    y: float
    low: float
    high: float


class Axes:
    """The frame of a chart: its scales, grid and labels."""

    def __init__(
        self, title: str, x_name: str, y_name: str, x_range: Range, y_range: Range, *, x_step_min: float = 0.0
    ) -> None:
        """Pass ``x_step_min=1`` for an axis of whole numbers."""
        self._title, self._x_name, self._y_name = title, x_name, y_name
        self._x, self._y = x_range, y_range
        self._x_step_min = x_step_min

    def place(self, x: float, y: float) -> tuple[float, float]:
        """Convert a value to SVG coordinates."""
        (x_low, x_high), (y_low, y_high) = self._x, self._y
        across = LEFT + (x - x_low) / (x_high - x_low) * (WIDTH - LEFT - RIGHT)
        up = HEIGHT - BOTTOM - (y - y_low) / (y_high - y_low) * (HEIGHT - TOP - BOTTOM)
        return round(across, 1), round(up, 1)

    def figure(self, marks: Iterable[str], note: str = "") -> str:
        """Render the chart with the SVG elements in ``marks``. ``note`` is HTML that goes below it."""
        (x_low, x_high), (y_low, y_high), title = self._x, self._y, escape(self._title)
        parts = [f'<svg viewBox="0 0 {WIDTH} {HEIGHT}" role="img" aria-label="{title}">']
        parts.append(f'<text class="title" x="{LEFT}" y="20">{title}</text>')
        for value in _ticks(y_low, y_high):
            _, up = self.place(x_low, value)
            parts.append(f'<line class="grid" x1="{LEFT}" x2="{WIDTH - RIGHT}" y1="{up}" y2="{up}"/>')
            parts.append(f'<text class="tick" x="{LEFT - 8}" y="{up + 4}" text-anchor="end">{_shown(value)}</text>')
        for value in _ticks(x_low, x_high, self._x_step_min):
            across, _ = self.place(value, y_low)
            foot = HEIGHT - BOTTOM + 16
            parts.append(f'<text class="tick" x="{across}" y="{foot}" text-anchor="middle">{_shown(value)}</text>')
        parts += marks
        middle, x_name = (LEFT + WIDTH - RIGHT) / 2, escape(self._x_name)
        parts.append(f'<text class="tick" x="{middle}" y="{HEIGHT - 6}" text-anchor="middle">{x_name}</text>')
        y_name = escape(self._y_name)
        parts.append(f'<text class="tick" x="{WIDTH - RIGHT}" y="20" text-anchor="end">{y_name}</text></svg>')
        return f"<figure>{''.join(parts)}{note}</figure>"


def chart(title: str, x_name: str, y_name: str, points: Sequence[Point]) -> str:
    """Render an SVG line chart of ``points``, with their error bars."""
    if not points:
        return f"<figure><figcaption>{escape(title)}: nothing to show</figcaption></figure>"
    bounds = [bound for point in points for bound in (point.low, point.high)]
    is_counted = all(point.x == round(point.x) for point in points)
    x_range = _range([point.x for point in points])
    axes = Axes(title, x_name, y_name, x_range, _range(bounds), x_step_min=float(is_counted))
    marks = []
    for point in points:
        if point.low < point.high:
            (across, low), (_, high) = axes.place(point.x, point.low), axes.place(point.x, point.high)
            marks.append(f'<line class="bar" x1="{across}" x2="{across}" y1="{low}" y2="{high}"/>')
    line = " ".join(f"{across},{up}" for across, up in (axes.place(point.x, point.y) for point in points))
    marks.append(f'<polyline class="line" points="{line}"/>')
    for point in points:
        across, up = axes.place(point.x, point.y)
        label = f"{_shown(point.x)}: {_shown(point.y)}"
        marks.append(f'<circle cx="{across}" cy="{up}" r="3"><title>{label}</title></circle>')
    return axes.figure(marks)


def page(title: str, facts: Sequence[tuple[str, str]], charts: Sequence[str], style: str = "") -> str:
    """Render a complete HTML page.

    ``title`` and ``facts`` are escaped, ``charts`` are HTML, and ``style`` is extra CSS.
    """
    rows = "".join(f"<tr><th>{escape(name)}</th><td>{escape(value)}</td></tr>" for name, value in facts)
    return (
        f'<!doctype html><html lang="en"><meta charset="utf-8"><title>{escape(title)}</title>'
        f'<meta name="viewport" content="width=device-width"><style>{STYLE}{style}</style>'
        f"<h1>{escape(title)}</h1><table>{rows}</table>{''.join(charts)}</html>\n"
    )


STYLE: Final = """
:root { color-scheme: light dark; --ink: #1c2330; --dim: #6b7686; --line: #1769aa; --grid: #dde3ea; --paper: #fff }
@media (prefers-color-scheme: dark) {
  :root { --ink: #e8ecf1; --dim: #9aa6b5; --line: #6db3ea; --grid: #333c48; --paper: #14181e }
}
body {
  font: 15px/1.5 system-ui, sans-serif; max-width: 760px; margin: 2rem auto; padding: 0 1rem;
  color: var(--ink); background: var(--paper);
}
table { border-collapse: collapse; margin-bottom: 1.5rem }
th { text-align: left; font-weight: 500; color: var(--dim); padding: .15rem 1.5rem .15rem 0 }
figure { margin: 0 0 1.5rem }
svg { width: 100%; height: auto }
.title { font-weight: 600; fill: var(--ink) }
.tick { font-size: 11px; fill: var(--dim) }
.grid { stroke: var(--grid) }
.line { fill: none; stroke: var(--line); stroke-width: 2 }
.bar { stroke: var(--line) }
circle { fill: var(--line) }
"""


def _range(values: Sequence[float]) -> Range:
    low, high = min(values), max(values)
    return (low, high) if high > low else (low - 1, high + 1)


def _ticks(low: float, high: float, step_min: float = 0.0) -> list[float]:
    """Return the tick values between ``low`` and ``high``. The step is 1, 2 or 5 times a power of ten."""
    power = 10.0 ** math.floor(math.log10((high - low) / TICKS))
    step = next(power * size for size in (1, 2, 5, 10) if power * size * TICKS >= (high - low) * (1 - 1e-9))
    step = max(step, step_min)
    first, last = math.ceil(low / step - 1e-9), math.floor(high / step + 1e-9)
    return [count * step for count in range(first, last + 1)]


def _shown(value: float) -> str:
    return f"{value:.0f}" if abs(value) >= 100 or value == round(value) else f"{value:.2f}".rstrip("0")
