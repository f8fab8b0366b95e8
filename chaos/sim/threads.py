"""Simulates executor threads that pause at each fsync while the event loop continues.

The work runs in a real thread, but never concurrently with the simulation: the thread runs until it finishes or reaches
an fsync, and resumes when the fsync completes. This explores what the loop does during an fsync and stays
deterministic.
"""

from __future__ import annotations

import threading
from _thread import allocate_lock
from collections.abc import Callable
from typing import Any, Protocol

from chaos.sim.killed import ProcessKilled


class JobOwner(Protocol):
    """The event loop that started an executor job."""

    def finish_paused_job(self) -> None: ...


class Thread:
    """A reusable real thread. Starting a thread for each job would cost more than the job."""

    idle: list[Thread] = []  # noqa: RUF012 - one pool of idle threads for the whole process

    def __init__(self) -> None:
        self.resume = allocate_lock()
        self.yielded = allocate_lock()
        self.resume.acquire()
        self.yielded.acquire()
        self.work: Callable[[], None] = lambda: None
        self.thread = threading.Thread(target=self._run, daemon=True, name="sim-helper")
        self.thread.start()

    @classmethod
    def take(cls) -> Thread:
        return cls.idle.pop() if cls.idle else cls()

    def switch(self) -> None:
        """Run the thread until it yields."""
        self.resume.release()
        self.yielded.acquire()

    def switch_back(self) -> None:
        """Yield from the thread to the loop, until the loop switches back."""
        self.yielded.release()
        self.resume.acquire()

    def _run(self) -> None:
        self.resume.acquire()
        while True:
            self.work()
            self.switch_back()


class PausableJob:
    """One executor job that is interleaved with the event loop."""

    def __init__(self, func: Callable[..., Any], args: tuple[Any, ...]) -> None:
        self._func = func
        self._args = args
        self._thread: Thread | None = None
        self._is_abandoned = False
        self.is_done = False
        self.result: Any = None
        self.error: BaseException | None = None

    def run_step(self) -> None:
        """Run the job until it waits again or finishes."""
        thread = self._thread
        if thread is None:
            thread = self._thread = Thread.take()
            thread.work = self._run
        thread.switch()
        if self.is_done:
            Thread.idle.append(thread)
            self._thread = None

    def is_current(self) -> bool:
        """Return whether the caller runs in this job's thread."""
        return self._thread is not None and threading.current_thread() is self._thread.thread

    def wait(self) -> None:
        """Pause the job's thread until it is resumed. Raises Died if the process was killed."""
        if not self._is_abandoned:
            assert self._thread is not None, "only a running job can wait"
            self._thread.switch_back()
        if self._is_abandoned:
            raise ProcessKilled

    def abandon(self) -> None:
        """Abort the job because its process was killed."""
        if self._thread is None:
            self.is_done = True
        else:
            self._is_abandoned = True
            self.run_step()

    def _run(self) -> None:
        try:
            self.result = self._func(*self._args)
        except BaseException as error:  # noqa: BLE001 - the event loop re-raises it or sets it on the future
            self.error = error
        self.is_done = True


class SimLock:
    """A replacement for ``threading.Lock``.

    If the event loop must wait for the lock, the job that holds it runs to its end.
    """

    def __init__(self) -> None:
        self._is_held = False
        self._holder: JobOwner | None = None

    def __enter__(self) -> None:
        if self._is_held:
            assert self._holder is not None, "the event loop tried to acquire a lock that it already holds"
            self._holder.finish_paused_job()
        assert not self._is_held, "an executor job finished without releasing the lock"
        self._is_held = True
        self._holder = RUNNING_LOOP[0]

    def __exit__(self, *_: object) -> None:
        self._is_held = False
        self._holder = None


RUNNING_LOOP: list[JobOwner | None] = [None]
"""The event loop whose executor job is running now, if any."""
