"""Stops a program: SIGTERM first, and SIGKILL once its grace period is over."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Protocol

from ringraft.worker.process.stacks import print_stacks, printing_processes


class Process(Protocol):
    def terminate(self) -> None: ...

    def kill(self) -> None: ...


class Stopper:
    """Signals one attempt's process. A stop that is requested before the process exists is applied when it starts."""

    def __init__(self) -> None:
        self.has_killed = False
        self._process: Process | None = None
        self._before_sigterm: Callable[[], None] = lambda: None
        self._kill_at_s = self._grace_s = math.inf
        self._timer: asyncio.TimerHandle | None = None
        self._has_terminated = False
        self._printing: asyncio.Task[None] | None = None

    @property
    def has_signalled(self) -> bool:
        return self._has_terminated or self.has_killed

    def attach(self, process: Process, before_sigterm: Callable[[], None]) -> None:
        self._process, self._before_sigterm = process, before_sigterm
        if self._kill_at_s < math.inf:
            self._signal(process)

    def detach(self) -> None:
        """Forget the process once it has ended, because its pid may be reused."""
        self._process = None
        if self._printing is not None:
            self._printing.cancel()
        if self._timer is not None:
            self._timer.cancel()

    def print_stacks(self, pid: int | None, note: Callable[[str], None]) -> None:
        """Let the program print its stacks first. A stop waits for that, and then still has its whole grace period."""
        if pid is None or self.has_signalled or self._printing is not None:
            return
        if processes := printing_processes(pid, note):
            self._printing = asyncio.create_task(print_stacks(processes, note))
            self._printing.add_done_callback(lambda _: self._start_grace_period())

    def _start_grace_period(self) -> None:
        self._kill_at_s = asyncio.get_running_loop().time() + self._grace_s
        if self._process is not None and self._kill_at_s < math.inf:
            self._signal(self._process)

    def stop(self, grace_s: float) -> None:
        """Send SIGTERM if not yet sent, and SIGKILL after ``grace_s`` at the latest. With 0, send only SIGKILL."""
        self._grace_s = min(self._grace_s, grace_s)
        self._kill_at_s = min(self._kill_at_s, asyncio.get_running_loop().time() + grace_s)
        if self._process is not None:
            self._signal(self._process)

    def _signal(self, process: Process) -> None:
        if self._printing is not None and not self._printing.done():
            return
        loop = asyncio.get_running_loop()
        if self._timer is not None:
            self._timer.cancel()
        if self._kill_at_s <= loop.time():
            self._kill(process)
            return
        if not self._has_terminated:
            self._has_terminated = True
            self._before_sigterm()
            process.terminate()
        self._timer = loop.call_at(self._kill_at_s, self._kill, process)

    def _kill(self, process: Process) -> None:
        self.has_killed = True
        process.kill()
