"""Asks NVML in a helper process, because a call into a hung driver cannot be interrupted.

The helper keeps NVML open, and answers each line on its stdin with a line of JSON. It has at most one question open. A
process that hangs in the kernel outlives SIGKILL, so no second helper starts before the first has ended.
"""

from __future__ import annotations

import atexit
import contextlib
import ctypes
import os
import select
import signal
import subprocess
import sys
import threading
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import msgspec

from ringraft.worker.machine import nvml
from ringraft.worker.machine.nvml import Device, DriverFailure, NoLibrary

ANSWER_S: Final = 20.0
FIRST_ANSWER_S: Final = 60.0
"""Without persistence mode, the driver takes seconds to wake each GPU."""
GIVE_UP_S: Final = 300
"""A helper ends itself after one question has taken this long, so that a new one can try."""
END_S: Final = 1.0
PROGRAM: Final = f"import sys; sys.path[:] = sys.argv[1:]; from {__name__} import serve; serve()"


@dataclass(frozen=True, slots=True)
class _Answer:
    devices: list[Device] = field(default_factory=list)
    no_library: str = ""
    failure: str = ""
    is_loaded: bool = True

    @property
    def lacks_driver(self) -> bool:
        return bool(self.no_library) or not self.is_loaded


class NvmlProcess:
    """The helper, which starts at the first question. A machine without NVIDIA's driver has none."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._child: subprocess.Popen[bytes] | None = None
        self._due_s: float | None = None
        """The deadline of the open question."""
        self._received = b""
        self._last = _Answer()

    def devices(self) -> list[Device]:
        """The GPUs that this process may open. Call it in a thread. Raises NoLibrary, DriverFailure.

        Only the first call after the driver has hung waits for the deadline.
        """
        with self._lock:
            if not self._last.lacks_driver or nvml.DRIVER_FILE.exists():
                self._last = self._ask()
                if self._last.lacks_driver and not nvml.DRIVER_FILE.exists():
                    self._end()
            answer = self._last
        if answer.no_library:
            raise NoLibrary(answer.no_library)
        if answer.failure:
            raise DriverFailure(answer.failure, is_loaded=answer.is_loaded)
        return answer.devices

    def interrupt(self) -> None:
        """Kill the helper, so that no thread goes on waiting for it."""
        if (child := self._child) is not None:
            child.kill()

    def close(self) -> None:
        self.interrupt()
        with self._lock:
            self._end()

    def _ask(self) -> _Answer:
        if self._child is not None and self._due_s is None and self._child.poll() is not None:
            self._end()  # It was killed between two questions, which says nothing of the driver.
        limit_s = FIRST_ANSWER_S if self._child is None else ANSWER_S
        if self._child is None and not _has_library():
            return _Answer(no_library=nvml.NOT_FOUND)
        try:
            line = self._exchange(limit_s)
            return _Answer(failure="it hangs") if line is None else msgspec.json.decode(line, type=_Answer)
        except (OSError, EOFError, msgspec.DecodeError) as error:
            self._end()
            return _Answer(failure=f"the process that asks it has failed: {error}")

    def _exchange(self, limit_s: float) -> bytes | None:
        """Return the answer to the open question, or else to a new one. None if it is overdue."""
        if self._child is None:
            paths = [str(Path(path).absolute()) for path in sys.path]
            self._child = subprocess.Popen(
                [sys.executable, "-c", PROGRAM, *paths],
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                start_new_session=True,
            )
        questions, answers = self._child.stdin, self._child.stdout
        assert questions is not None and answers is not None
        if self._due_s is None:
            questions.write(b"\n")
            self._due_s = time.monotonic() + limit_s
        readable = select.poll()
        readable.register(answers, select.POLLIN)
        while not self._received.endswith(b"\n"):
            if not readable.poll(1000 * max(0, self._due_s - time.monotonic())):
                return None
            if not (more := answers.read(1 << 16)):
                raise EOFError("it has ended")
            self._received += more
        line, self._received, self._due_s = self._received, b"", None
        return line

    def _end(self) -> None:
        child, self._child, self._due_s, self._received = self._child, None, None, b""
        if child is not None:
            child.kill()
            for pipe in filter(None, (child.stdin, child.stdout)):
                pipe.close()
            with contextlib.suppress(subprocess.TimeoutExpired):
                child.wait(END_S)


def _has_library() -> bool:
    """Loading the library does not call the driver."""
    try:
        ctypes.CDLL(nvml.LIBRARY)
    except OSError:
        return False
    return True


def serve() -> None:
    """The helper's program. It ends with its stdin."""
    session = nvml.Session()
    # The library may print warnings, and a service manager signals all of a node's processes while the node drains.
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    with open(os.dup(1), "wb") as answers:
        os.dup2(2, 1)
        for _ in sys.stdin.buffer:
            signal.alarm(GIVE_UP_S)
            try:
                answer = _Answer(session.devices())
            except NoLibrary as error:
                answer = _Answer(no_library=str(error))
            except DriverFailure as error:
                answer = _Answer(failure=error.reason, is_loaded=error.is_loaded)
            signal.alarm(0)
            answers.write(msgspec.json.encode(answer) + b"\n")
            answers.flush()


SHARED = NvmlProcess()
"""Serves the load samples and the health checks of this process."""
atexit.register(SHARED.close)
