"""Reads a running program's metrics file, event files and printed metrics, and keeps a bounded set of points."""

from __future__ import annotations

import codecs
import math
import os
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, BinaryIO, Final, Protocol

from ringraft.data import resource_use
from ringraft.data.curve import PEAK_METRICS_MAX, Peaks
from ringraft.data.output import (
    METRICS_BYTES_MAX,
    POINT_BYTES_MAX,
    SERIES_MAX,
    SERIES_POINTS_MAX,
    Point,
    parse_point,
    point_text,
)
from ringraft.data.store import NoSuchFile, open_plain
from ringraft.worker.reporting.printed import PrintedMetrics
from ringraft.worker.reporting.redaction import Redactor
from ringraft.worker.reporting.tensorboard import TAGS_MAX, EventFiles

READ_BYTES: Final = 1 << 16
BACKLOG_BYTES_MAX: Final = 128 << 20
"""When a program writes faster than its lines are parsed and gets this far ahead, the older lines are skipped."""


@dataclass(frozen=True, slots=True)
class Sample:
    """A snapshot of the retained points."""

    total: int = 0
    points: tuple[Point, ...] = ()
    strides: tuple[int, ...] = ()


@dataclass(slots=True)
class _Series:
    points_max: int = SERIES_POINTS_MAX
    count: int = 0
    stride: int = 1
    points: list[Point] = field(default_factory=list)
    size_bytes: int = 0
    last: tuple[int, int, dict[str, Any]] | None = None
    """The number, place and fields of the newest point, if downsampling would drop it."""


class Meter(Protocol):
    due_s: float

    def measure(self) -> resource_use.Counters | None: ...


class MetricsReader:
    """Follows the metrics of one attempt. ``read`` blocks, and must not be called concurrently."""

    def __init__(
        self,
        path: Path,
        uid: int | None,
        redactor: Redactor,
        events: EventFiles | None = None,
        meter: Meter | None = None,
        printed: PrintedMetrics | None = None,
    ) -> None:
        self._path = path
        self._events = events
        self._own_names: set[str] = set()
        """The metrics file's fields. A program that also writes them for TensorBoard has each only once."""
        self._printed = printed
        self._uid = uid
        self._redactor = redactor
        self._offset = 0
        self._rest = b""
        self._total = 0
        self._size_bytes = 0
        self._series: list[_Series] = []
        self._numbers: dict[frozenset[str], int] = {}
        self._meter = meter
        self.measurements = 0
        """How many of the points are the meter's."""
        if meter is not None:
            self._numbers[frozenset({resource_use.KEY})] = resource_use.SERIES
            self._series.append(_Series(points_max=resource_use.SAMPLES_MAX))
        self._first_series = len(self._series)
        """The number of the program's first series."""
        self._peaks = Peaks()
        self._peak_points: dict[int, Point] = {}
        self._new_peaks: dict[int, tuple[int, int, dict[str, Any]]] = {}
        """The series, place and fields of recent peaks, by number. Most are outdone before they are encoded."""
        self.sample = Sample()
        self.first_error: str | None = None
        """The reason why the first ignored line was ignored."""
        self._has_skipped_lines = False

    @property
    def warnings(self) -> list[str]:
        """The first fault of the metrics file, and that of the event files."""
        own = self.first_error and f"a line of RINGRAFT_METRICS_FILE is ignored: {self.first_error}"
        warnings = [text for text in (own, self._events and self._events.first_error) if text]
        if self._has_skipped_lines:
            warnings.append(
                f"lines of RINGRAFT_METRICS_FILE are skipped, because over {BACKLOG_BYTES_MAX >> 20} MiB of them "
                "waited to be read; write fewer"
            )
        return warnings

    def has_new_data(self, *, is_last: bool) -> bool:
        """Whether ``read`` may find new data. Quick enough for the event loop."""
        if not is_last and self._is_meter_due():
            return True
        if self._printed is not None and self._printed.has_lines:
            return True
        return self._has_new_lines(is_last=is_last) or (self._events is not None and self._events.may_have_data())

    def _is_meter_due(self) -> bool:
        return self._meter is not None and self._meter.due_s <= time.monotonic()

    def _has_new_lines(self, *, is_last: bool) -> bool:
        try:
            return os.lstat(self._path).st_size != self._offset or (is_last and bool(self._rest))
        except OSError:
            return False

    def read(self, *, is_last: bool) -> None:
        """Parse the new lines and update ``sample``. With ``is_last``, the final line needs no line break."""
        total = self._total
        if self._has_new_lines(is_last=is_last):
            try:
                with open_plain(self._path, self._uid) as file:
                    self._read_lines(file)
            except (NoSuchFile, OSError) as error:
                self.first_error = self.first_error or str(error)
        if is_last:
            self._add_line(self._rest)
            self._rest = b""
        for scalars in () if self._events is None else self._events.read(is_last=is_last):
            value = {name: one for name, one in scalars.items() if name == "step" or name not in self._own_names}
            if len(value) > 1:
                self._add(value)
        # Printed numbers are rounded and have no step, so they count only for a program without other metrics.
        has_others = bool(self._own_names) or (self._events is not None and self._events.has_files)
        for printed in () if self._printed is None else self._printed.read():
            if not has_others:
                self._add(printed)
        if self._meter is not None and self._is_meter_due() and (counters := self._meter.measure()):
            self._add(counters.as_point())
            self.measurements += 1
        if self._total == total:
            return
        self._settle_peaks()
        points = self._peak_points | {point.number: point for series in self._series for point in series.points}
        for number, series in enumerate(self._series):
            if series.last is not None and (text := self._text(series.last[2])) is not None:
                points[series.last[0]] = Point(series.last[0], number, series.last[1], text)
        strides = tuple(series.stride for series in self._series)
        self.sample = Sample(self._total, tuple(sorted(points.values())), strides)

    def _settle_peaks(self) -> None:
        """Encode the new peaks, and forget the points that are peaks no more."""
        numbers = self._peaks.numbers()
        self._peak_points = {number: point for number, point in self._peak_points.items() if number in numbers}
        for number, (series, place, value) in self._new_peaks.items():
            if number in numbers and (text := self._text(value)) is not None:
                self._peak_points[number] = Point(number, series, place, text)
        self._new_peaks.clear()

    def _read_lines(self, file: BinaryIO) -> None:
        size = os.fstat(file.fileno()).st_size
        if size < self._offset:  # The program has truncated the file.
            self._offset, self._rest = 0, b""
        file.seek(self._offset)
        while self._offset < size and (block := file.read(READ_BYTES)):
            *lines, rest = (self._rest + block).split(b"\n")
            self._rest = rest[: POINT_BYTES_MAX + 1]
            for line in lines:
                self._add_line(line)
            if size - file.tell() > BACKLOG_BYTES_MAX:
                self._has_skipped_lines = True
                file.seek(size - BACKLOG_BYTES_MAX)
                file.readline(POINT_BYTES_MAX)
                self._rest = b""
            self._offset = file.tell()

    def _add_line(self, line: bytes) -> None:
        if not (line := line.removeprefix(codecs.BOM_UTF8).strip()):
            return
        try:
            value = parse_point(line.decode(errors="replace"))
        except ValueError as error:
            self.first_error = self.first_error or str(error)
            return
        if len(self._own_names) < TAGS_MAX:
            self._own_names.update(value)
        self._add(value)

    def _add(self, value: dict[str, Any]) -> None:
        last_series = self._first_series + SERIES_MAX - 1
        number = self._numbers.get(kind := self._kind(value), min(len(self._series), last_series))
        if number == len(self._series):
            self._numbers[kind] = number
            self._series.append(_Series())
        series = self._series[number]
        if series.count % series.stride:
            series.last = self._total, series.count, value
        elif (text := self._text(value)) is not None:
            series.points.append(Point(self._total, number, series.count, text))
            series.last = None
            series.size_bytes += len(text)
            self._size_bytes += len(text)
        else:
            return
        if self._peaks.add(self._total, value):
            self._new_peaks[self._total] = number, series.count, value
            if len(self._new_peaks) > 2 * PEAK_METRICS_MAX:
                self._settle_peaks()
        series.count += 1
        self._total += 1
        if len(series.points) > series.points_max:
            self._halve(series)
        while self._size_bytes > METRICS_BYTES_MAX:
            self._halve(max(self._series, key=lambda one: one.size_bytes))

    def _kind(self, value: dict[str, Any]) -> frozenset[str]:
        """The key of a point's series.

        Points with values that are not finite get their own while half the series are free. A series keeps its first
        and last point, so the step at which a run diverged survives the downsampling.
        """
        kind = frozenset(value)
        marks = [f"\0{name}" for name, one in value.items() if isinstance(one, float) and not math.isfinite(one)]
        if marks and (kind.union(marks) in self._numbers or len(self._series) < self._first_series + SERIES_MAX // 2):
            return kind.union(marks)
        return kind

    def _text(self, value: dict[str, Any]) -> str | None:
        try:
            return point_text(self._redactor.value(value))
        except (ValueError, RecursionError) as error:
            self.first_error = self.first_error or str(error)
            return None

    def _halve(self, series: _Series) -> None:
        series.stride *= 2
        newest = series.points[-1]
        if series.last is None and newest.place % series.stride:
            series.last = newest.number, newest.place, parse_point(newest.text)
        series.points = [point for point in series.points if point.place % series.stride == 0]
        self._size_bytes -= series.size_bytes
        series.size_bytes = sum(len(point.text) for point in series.points)
        self._size_bytes += series.size_bytes
