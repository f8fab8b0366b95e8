"""Passes a worker's standard error on, and keeps its end, where a worker that refuses to run gives its reason."""

from __future__ import annotations

import contextlib
import os
import re
import sys
import threading
from typing import IO

KEPT_BYTES = 16 * 1024
DRAIN_S = 2.0
"""The wait for the end of the output. A process that the worker has left behind may keep the pipe open."""
MESSAGE = re.compile(r"^(?:ringraft(?:-worker)?|Error): ", re.M)


class LastWords:
    def __init__(self, pipe: IO[bytes]) -> None:
        self._kept = b""
        self._thread = threading.Thread(target=self._copy, args=(pipe,), daemon=True)
        self._thread.start()

    def _copy(self, pipe: IO[bytes]) -> None:
        with pipe:
            while piece := os.read(pipe.fileno(), KEPT_BYTES):
                self._kept = (self._kept + piece)[-KEPT_BYTES:]
                # A log that cannot be written must not stop the worker.
                with contextlib.suppress(OSError):
                    while piece:
                        piece = piece[os.write(sys.stderr.fileno(), piece) :]

    def read(self) -> str:
        """Return the last message of a worker that has exited. It is empty if there is only its log."""
        self._thread.join(DRAIN_S)
        _, *messages = MESSAGE.split(self._kept.decode("utf-8", "replace"))
        return messages[-1].strip() if messages else ""
