"""Work for a thread that stops in the middle: at each sync the thread waits and the event loop goes on.

A real thread does it, but never at the same time as anything else: it runs until it is done or comes to a
sync, then the simulation goes on, and when the sync is over the thread runs again. So what the loop does
while a thread syncs is explored, and a seed still repeats itself.
"""

from __future__ import annotations

import threading
from _thread import allocate_lock
from collections.abc import Callable
from typing import Any, Protocol

from chaos.sim.died import Died


class HelperOwner(Protocol):
    """The event loop that started a helper."""

    def finish_helper(self) -> None: ...


class Thread:
    """A real thread that takes one piece of work after another; a new one for each piece would cost more than it."""

    idle: list[Thread] = []  # noqa: RUF012 - of the process: whoever is done waits here for the next piece

    def __init__(self) -> None:
        self.go = allocate_lock()
        self.back = allocate_lock()
        self.go.acquire()
        self.back.acquire()
        self.work: Callable[[], None] = lambda: None
        self.thread = threading.Thread(target=self._run, daemon=True, name="sim-helper")
        self.thread.start()

    @classmethod
    def take(cls) -> Thread:
        return cls.idle.pop() if cls.idle else cls()

    def switch(self) -> None:
        """Let it run until it hands back."""
        self.go.release()
        self.back.acquire()

    def switch_back(self) -> None:
        """Called in the thread: let the loop go on, until it switches here again."""
        self.back.release()
        self.go.acquire()

    def _run(self) -> None:
        self.go.acquire()
        while True:
            self.work()
            self.switch_back()


class Helper:
    """One piece of work beside the loop."""

    def __init__(self, func: Callable[..., Any], args: tuple[Any, ...]) -> None:
        self._func = func
        self._args = args
        self._thread: Thread | None = None
        self._is_abandoned = False
        self.is_done = False
        self.result: Any = None
        self.error: BaseException | None = None

    def go_on(self) -> None:
        """Let it run until it waits again or is done."""
        thread = self._thread
        if thread is None:
            thread = self._thread = Thread.take()
            thread.work = self._run
        thread.switch()
        if self.is_done:
            Thread.idle.append(thread)
            self._thread = None

    def is_current(self) -> bool:
        """Whether it is this that runs now, and not the loop."""
        return self._thread is not None and threading.current_thread() is self._thread.thread

    def wait(self) -> None:
        """Called in the thread: stand still until told to go on. Raises Died when the process is gone."""
        if not self._is_abandoned:
            assert self._thread is not None, "only a piece that runs can wait"
            self._thread.switch_back()
        if self._is_abandoned:
            raise Died

    def abandon(self) -> None:
        """The process is gone: end the thread."""
        if self._thread is None:
            self.is_done = True
        else:
            self._is_abandoned = True
            self.go_on()

    def _run(self) -> None:
        try:
            self.result = self._func(*self._args)
        except BaseException as error:  # noqa: BLE001 - handed to whoever waits, by set_exception or as the death it is
            self.error = error
        self.is_done = True


class HelperLock:
    """``threading.Lock`` for code that runs in helpers and on the loop: a loop that waits lets the helper finish."""

    def __init__(self) -> None:
        self._is_held = False
        self._holder: HelperOwner | None = None

    def __enter__(self) -> None:
        if self._is_held:
            assert self._holder is not None, "a lock is taken twice by one caller"
            self._holder.finish_helper()
        assert not self._is_held, "whoever held the lock is done and holds it still"
        self._is_held = True
        self._holder = RUNNING[0]

    def __exit__(self, *_: object) -> None:
        self._is_held = False
        self._holder = None


RUNNING: list[HelperOwner | None] = [None]
"""The loop whose helper runs now."""
