"""Finds the metrics in a program's output that the Hugging Face Trainer prints, which by default logs nowhere else.

Such a line ends with a Python dict that has ``epoch`` and a loss. A progress bar may precede it. From version 5 on, its
numbers are quoted: ``{'loss': '0.6931', 'grad_norm': '1.2', 'learning_rate': '4e-05', 'epoch': '0.16'}``.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterator
from typing import Final

from ringraft.data.output import POINT_BYTES_MAX

START: Final = b"{'"
LINES_MAX: Final = 10_000
"""If more lines than this wait to be read, the oldest are dropped."""
FIELD: Final = re.compile(rb"'([^']+)': '?(-?(?:[0-9]+(?:\.[0-9]+)?(?:e[+-]?[0-9]+)?|nan|inf))'?(?=[,}])")


class PrintedMetrics:
    """``feed`` runs on the event loop, and only picks lines. ``read`` may run in a thread meanwhile."""

    def __init__(self) -> None:
        self._rest = b""
        self._lines: deque[bytes] = deque(maxlen=LINES_MAX)

    @property
    def has_lines(self) -> bool:
        return bool(self._lines)

    def feed(self, output: bytes) -> None:
        lines, _, rest = (self._rest + output).rpartition(b"\n")
        self._rest = rest[-POINT_BYTES_MAX:]
        if b"'epoch': " in lines:
            self._lines.extend(line[-POINT_BYTES_MAX:] for line in lines.split(b"\n") if b"'epoch': " in line)

    def read(self) -> Iterator[dict[str, float]]:
        for _ in range(len(self._lines)):
            line = self._lines.popleft().rstrip()
            if line.count(START) != 1 or not line.endswith(b"}"):
                continue
            fields = FIELD.findall(line, line.index(START))
            point = {name.decode(errors="replace"): float(value) for name, value in fields}
            if "epoch" in point and any(name.rpartition("_")[2] == "loss" for name in point):
                yield point
