"""Finds the lowest and the highest value of one metric in the curves of many items.

Unlike a last value, they cost a pass over the curve. So they are found only for the metric that a table is sorted by,
and are remembered for each item until it reports more points.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ringraft.data import curve
from ringraft.data.comparison.fields import Cell, numbers
from ringraft.data.comparison.table import Kind
from ringraft.data.output_store import OutputStore

PREFIXES: Final = ("min.", "max.")
TABLE_POINTS_MAX: Final = 1_000_000
"""The most points that are read for one table, so that a request ends well within its client's time-out."""
CALL_POINTS_MAX: Final = 5000
"""A call returns after so many points, so that workers' output is stored in between."""
REMEMBERED_MAX: Final = 100_000

Key = tuple[str, str]
"""An item's id in lower case, and its creation time."""


def metric_of(column: str) -> str | None:
    """``loss`` for ``min.loss``, ``max.loss`` and ``extreme.min.loss``. None for any other name."""
    name = column.removeprefix(f"{Kind.EXTREME}.")
    return next((name.removeprefix(prefix) for prefix in PREFIXES if name.startswith(prefix)), None)


class Extremes:
    """Use it for one table at a time: call ``begin``, and then ``read`` on the store's thread."""

    def __init__(self) -> None:
        self._metric = ""
        self._remembered: dict[Key, tuple[object, dict[str, Cell]]] = {}
        self._points_left = 0
        self.unread = 0
        """The items of this table that were skipped because of ``TABLE_POINTS_MAX``."""

    def begin(self, metric: str) -> None:
        if metric != self._metric or len(self._remembered) > REMEMBERED_MAX:
            self._metric, self._remembered = metric, {}
        self._points_left, self.unread = TABLE_POINTS_MAX, 0

    def read(self, store: OutputStore, keys: Sequence[Key]) -> dict[Key, dict[str, Cell]]:
        """The cells of the first few of these items, and of at least one. An item without the metric has none."""
        cells: dict[Key, dict[str, Cell]] = {}
        # A request that was cancelled may still be here when the next one begins.
        metric, remembered, stop_at = self._metric, self._remembered, self._points_left - CALL_POINTS_MAX
        for key in keys:
            streams = [one for one in store.streams(*key) if one.rank == 0]
            version = [(one.token, one.position.points) for one in streams]
            if key in remembered and remembered[key][0] == version:
                cells[key] = remembered[key][1]
            elif self._points_left <= 0:
                cells[key] = {}
                self.unread += 1
            else:
                attempts = store.points(streams, metric)
                self._points_left -= sum(map(len, attempts))
                reported = (numbers(point).get(metric) for point in curve.join(attempts))
                finite = [value for value in reported if isinstance(value, int | float)]
                cells[key] = {f"min.{metric}": min(finite), f"max.{metric}": max(finite)} if finite else {}
                remembered[key] = version, cells[key]
                if self._points_left <= stop_at:
                    break
        return cells
