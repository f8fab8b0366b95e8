"""Follows a ``version_N/metrics.csv`` of Lightning, which is its default log where TensorBoard is not installed.

Lightning appends rows, and writes the whole file again when it needs another column.
"""

from __future__ import annotations

import contextlib
import csv
import re
from collections.abc import Iterator
from typing import BinaryIO, Final

PATH: Final = re.compile(r"/version_[0-9]+/metrics\.csv\Z")
LINE_BYTES_MAX: Final = 64 << 10


class CsvLog:
    def __init__(self) -> None:
        self._header = b""
        self._offset = 0
        self._rows = 0
        """The number of rows before ``_offset``."""
        self._yielded_rows = 0

    def read(self, file: BinaryIO) -> Iterator[dict[str, float]]:
        """Yield the numbers of each new row. A line that is not complete yet is waited for."""
        if not (header := file.readline(LINE_BYTES_MAX)).endswith(b"\n"):
            return
        if header != self._header:
            self._header, self._offset, self._rows = header, len(header), 0
        names = _cells(header)
        file.seek(self._offset)
        while (line := file.readline(LINE_BYTES_MAX)).endswith(b"\n"):
            self._offset += len(line)
            self._rows += 1
            if self._rows > self._yielded_rows:
                self._yielded_rows = self._rows
                yield _point(names, _cells(line))


def _cells(line: bytes) -> list[str]:
    try:
        return next(csv.reader([line.decode(errors="replace")]), [])
    except csv.Error:
        return []


def _point(names: list[str], cells: list[str]) -> dict[str, float]:
    point: dict[str, float] = {}
    for name, cell in zip(names, cells, strict=False):
        with contextlib.suppress(ValueError):  # A row has only the metrics of its step.
            point[name] = int(cell) if cell.isdigit() else float(cell)
    return point
