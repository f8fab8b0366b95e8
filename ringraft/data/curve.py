"""Joins the metric points of an item's attempts into one curve, and finds its peaks and where it diverged."""

from __future__ import annotations

import json
import math
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from ringraft.base.dotted import NAME_CHARS_MAX, flat
from ringraft.data.output import Point
from ringraft.responses.parts import Json
from ringraft.responses.work import Divergence

X_FIELDS: Final = ("step", "global_step", "iteration", "iter", "epoch")
"""The fields that count a program's progress, in order of preference."""
NOT_FINITE: Final = ("NaN", "Infinity", "-Infinity")
PEAK_METRICS_MAX: Final = 100
"""Peaks are kept for an attempt's first so many metrics. Two of the largest points for each still fit in an update."""

Peak = tuple[float, int]
"""A value, and the number of the first point that has it."""


@dataclass(slots=True)
class Peaks:
    """The lowest and the highest finite value of each metric of one attempt. No downsampling drops their points.

    A worker sees all points and a voter only some, but those include the peaks, so both find the same.
    """

    lowest: dict[str, Peak] = field(default_factory=dict)
    highest: dict[str, Peak] = field(default_factory=dict)

    def add(self, number: int, point: Mapping[str, Any]) -> bool:
        """Take the next point into account, and return whether it has a new peak."""
        is_peak = False
        for name, value in flat(point).items():
            if type(value) not in (int, float) or name in X_FIELDS or not -math.inf < value < math.inf:
                continue
            if name not in self.lowest:
                if len(self.lowest) >= PEAK_METRICS_MAX:
                    continue
                self.lowest[name] = self.highest[name] = value, number
            elif value < self.lowest[name][0]:
                self.lowest[name] = value, number
            elif value > self.highest[name][0]:
                self.highest[name] = value, number
            else:
                continue
            is_peak = True
        return is_peak

    def numbers(self) -> set[int]:
        return {number for _, number in (*self.lowest.values(), *self.highest.values())}


def x_field(point: Mapping[str, Any]) -> str | None:
    """The field that gives a point's position on the x axis."""
    return next((name for name in X_FIELDS if type(point.get(name)) in (int, float)), None)


def written(attempts: Sequence[Sequence[Point]]) -> list[Json]:
    """The points of all attempts as they were written, oldest first."""
    return [json.loads(point.text) for attempt in attempts for point in attempt]


def join(attempts: Sequence[Sequence[Point]]) -> list[Json]:
    """The points of all attempts, oldest first, without the values that a resumed program has computed again.

    As in TensorBoard, a value whose step goes back replaces those of the same metric from that step on. So an
    evaluation at step 0 does not erase the training loss. Two cases are no resumption, and replace nothing: an attempt
    writes one step several times in a row, or the steps start again in a later epoch.
    """
    points = written(attempts)
    attempt_of = [number for number, attempt in enumerate(attempts) for _ in attempt]
    curves: dict[tuple[str, str], list[int]] = {}
    replaced: dict[int, set[str]] = {}
    for index, point in enumerate(points):
        if (x := x_field(point)) is None:
            continue
        for name in _metrics(point) or [""]:
            kept = curves.setdefault((x, name), [])
            if kept and (point[x] < points[kept[-1]][x] or attempt_of[kept[-1]] != attempt_of[index]):
                while kept and _is_repeated(points[kept[-1]], point, x):
                    replaced.setdefault(kept.pop(), set()).add(name)
            kept.append(index)
    for index, names in replaced.items():
        points[index] = _without(points[index], names)
    return [point for index, point in enumerate(points) if index not in replaced or _metrics(point)]


def _metrics(point: Json) -> list[str]:
    values = flat(point).items()
    return [name for name, one in values if name not in X_FIELDS and (type(one) in (int, float) or one in NOT_FINITE)]


def _is_repeated(old: Json, new: Json, x: str) -> bool:
    has_epochs = all(type(point.get("epoch")) in (int, float) for point in (old, new))
    return bool(old[x] >= new[x] and not (has_epochs and old["epoch"] < new["epoch"]))


def _without(point: Json, names: set[str], prefix: str = "") -> Json:
    named = ((key, f"{prefix}{key}"[:NAME_CHARS_MAX], value) for key, value in point.items())
    return {
        key: _without(value, names, f"{name}.") if isinstance(value, dict) else value
        for key, name, value in named
        if name not in names
    }


def divergences(points: Sequence[Mapping[str, Any]]) -> dict[str, Divergence]:
    """For each metric whose last value is not finite: the ``value`` with which it stopped being finite, and where.

    ``at`` is that point's value of the field ``x``. If ``x`` is None, it is the point's number in the metric, from 1.
    """
    diverged: dict[str, Divergence] = {}
    counts = Counter[str]()
    for point in points:
        for name, value in flat(point).items():
            if type(value) in (int, float):
                counts[name] += 1
                diverged.pop(name, None)
            elif value in NOT_FINITE:
                counts[name] += 1
                x = x_field(point)
                diverged.setdefault(name, {"value": value, "x": x, "at": counts[name] if x is None else point[x]})
    return diverged


def only(points: Sequence[Mapping[str, Any]], name: str) -> list[Json]:
    """The points of one metric, with nothing else but their step."""
    having = (point for point in map(flat, points) if name in point)
    return [{key: point[key] for key in (x_field(point), name) if key is not None} for point in having]
