"""The form in which an attempt's output and metrics travel from its worker to the voters, and between voters.

Output is addressed by byte offset in everything the program has printed. Only the first ``HEAD_BYTES`` and the last
``TAIL_BYTES`` are kept, so two copies of the same size hold the same bytes. Metric points are numbered in the order of
writing. An ``Update`` holds what a copy lacks beyond a ``Position``, and applying it twice does no harm.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Any, Final, NamedTuple

from ringraft.base.payload import storable

HEAD_BYTES: Final = 256 << 10
TAIL_BYTES: Final = 768 << 10
SERIES_MAX: Final = 32
"""Points with the same field names form a series. Further kinds of points share the last series."""
SERIES_POINTS_MAX: Final = 2000
"""A series of one attempt is halved when it has more points: no plot is wider."""
METRICS_BYTES_MAX: Final = 1 << 20
"""The JSON of all points of one attempt."""
POINT_BYTES_MAX: Final = 8 << 10


class Position(NamedTuple):
    """How much of an attempt a copy has."""

    size: int = 0
    """Bytes printed, including dropped ones."""
    points: int = 0
    """Metric points written, including thinned ones."""
    is_closed: bool = False

    def lacks(self, other: Position) -> bool:
        """Whether ``other`` has anything that this copy does not."""
        return self.size < other.size or self.points < other.points or self.is_closed < other.is_closed


class Point(NamedTuple):
    """One line of the metrics file."""

    number: int
    """Its place among all points of the attempt, from 0."""
    series: int
    place: int
    """Its place in its series, from 0. Thinning keeps the multiples of the series' stride, and the last point."""
    text: str
    """A JSON object on one line."""


@dataclass(frozen=True, slots=True)
class Update:
    """The part of one attempt that lies between two positions."""

    work_id: str
    token: int
    node_id: str
    rank: int
    start: Position
    end: Position
    data: bytes
    """The bytes of ``kept_ranges(start.size, end.size)``, joined."""
    points: Sequence[Point]
    strides: Sequence[int]
    """By series, the distance between two kept points."""

    def as_json(self) -> dict[str, Any]:
        """Points are one string, so that the receiver's event loop does not parse them."""
        body = {field.name: getattr(self, field.name) for field in fields(self)}
        return body | {
            "start": self.start._asdict(),
            "end": self.end._asdict(),
            "data": base64.b64encode(self.data).decode(),
            "points": "\n".join(" ".join(map(str, point)) for point in self.points),
            "strides": list(self.strides),
        }

    @classmethod
    def from_json(cls, body: Mapping[str, Any]) -> Update:
        """Decode a body whose field types have been checked. Raises ValueError."""
        start, end = Position(**body["start"]), Position(**body["end"])
        data = base64.b64decode(body["data"], validate=True)
        expected = sum(last - first for first, last in kept_ranges(start.size, end.size))
        if len(data) != expected:
            raise ValueError(f"data has {len(data)} bytes, but start and end imply {expected}")
        points = [_point(line, len(body["strides"]), end.points) for line in body["points"].split("\n") if line]
        strides = tuple(body["strides"])
        return cls(body["work_id"], body["token"], body["node_id"], body["rank"], start, end, data, points, strides)


def _point(line: str, series_count: int, total: int) -> Point:
    number, series, place, text = line.split(" ", 3)
    point = Point(int(number), int(series), int(place), text)
    if not (0 <= point.place <= point.number < total and 0 <= point.series < series_count):
        raise ValueError(f"point {number} is out of range")
    return point._replace(text=point_text(parse_point(text)))


def parse_point(line: str | bytes) -> dict[str, Any]:
    """The fields of a line of metrics. Raises ValueError unless it is a JSON object within the size limit."""
    if len(line) > POINT_BYTES_MAX:
        raise ValueError(f"it is longer than {POINT_BYTES_MAX} bytes")
    try:
        value = json.loads(line)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None
    if not isinstance(value, dict):
        raise ValueError("it is not a JSON object")
    return value


def point_text(value: Mapping[str, Any]) -> str:
    """A point as strict JSON, with NaN and the infinities as strings. Raises ValueError."""
    text = json.dumps(storable(value, "metrics"), separators=(",", ":"))
    if len(text) > POINT_BYTES_MAX:
        raise ValueError(f"it is longer than {POINT_BYTES_MAX} bytes")
    return text


def tail_start(size: int) -> int:
    """The offset at which the kept end of an output of ``size`` bytes begins."""
    return max(HEAD_BYTES, size - TAIL_BYTES)


def kept_ranges(start: int, size: int) -> list[tuple[int, int]]:
    """The kept parts from ``start`` on of an output of ``size`` bytes, as half-open ranges."""
    ranges = ((start, min(size, HEAD_BYTES)), (max(start, tail_start(size)), size))
    return [(first, last) for first, last in ranges if first < last]


def with_gap_marked(data: bytes, start: int, size: int) -> bytes:
    """The kept bytes from ``start`` on, with a line in place of the dropped middle."""
    dropped = tail_start(size) - max(start, HEAD_BYTES)
    if dropped <= 0:
        return data
    head = max(0, HEAD_BYTES - start)
    return data[:head] + f"\n[... {dropped} bytes of output were dropped ...]\n".encode() + data[head:]
