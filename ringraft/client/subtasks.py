"""Keeps ``sys.exit`` in an async function, or in any asyncio task that it starts, from ending the event loop.

asyncio raises a task's SystemExit and KeyboardInterrupt out of the loop itself, so they must be caught inside the task.
A task factory does that for the tasks started below ``run_contained``, and leaves all others as they are.
"""

from __future__ import annotations

import asyncio
import contextvars
import signal
import threading
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any, Final


@dataclass(slots=True)
class _Scope:
    """The state that the tasks of one ``run_contained`` call share."""

    task: asyncio.Task[Any] | None = None
    exit: BaseException | None = None
    """The first SystemExit or KeyboardInterrupt that one of these tasks raised."""


_scope: Final[contextvars.ContextVar[_Scope | None]] = contextvars.ContextVar("ringraft_scope", default=None)


async def run_contained(coroutine: Coroutine[Any, Any, Any]) -> Any:
    """Run ``coroutine`` in its own task, so that it cannot cancel the caller, and return its result.

    When one of its tasks calls ``sys.exit``, the coroutine is cancelled and the SystemExit is raised here.
    """
    loop, scope, context = asyncio.get_running_loop(), _Scope(), contextvars.copy_context()
    if not isinstance(factory := loop.get_task_factory(), _Factory):
        loop.set_task_factory(_Factory(factory))
    context.run(_scope.set, scope)
    task = scope.task = loop.create_task(coroutine, context=context)
    try:
        await asyncio.wait({task})
    except asyncio.CancelledError:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        raise
    if scope.exit is not None:
        raise scope.exit from (None if task.cancelled() else task.exception())
    return task.result()


def is_ctrl_c(error: BaseException) -> bool:
    """Whether ``error`` may be a real Ctrl-C: a KeyboardInterrupt in the main thread, with the default SIGINT handler.

    ``asyncio.run`` replaces that handler, and turns Ctrl-C into a cancellation.
    """
    return (
        isinstance(error, KeyboardInterrupt)
        and threading.current_thread() is threading.main_thread()
        and signal.getsignal(signal.SIGINT) is signal.default_int_handler
    )


@dataclass(frozen=True, slots=True)
class _Factory:
    """A task factory that catches SystemExit in the tasks started under ``run_contained``.

    It delegates creating the task to the loop's previous factory, if there was one.
    """

    earlier: Callable[..., asyncio.Future[Any]] | None

    def __call__(self, loop: asyncio.AbstractEventLoop, coroutine: Any, /, **options: Any) -> Any:
        context = options.get("context")
        scope = _scope.get() if context is None else context.get(_scope)
        if scope is None or not asyncio.iscoroutine(coroutine):
            return self._make(loop, coroutine, options)
        task = self._make(loop, _catch_exit(coroutine, scope), options)
        # A task that is cancelled before its first step never awaits the coroutine, which Python warns about.
        task.add_done_callback(lambda _: coroutine.close())
        return task

    def _make(self, loop: asyncio.AbstractEventLoop, coroutine: Any, options: dict[str, Any]) -> asyncio.Future[Any]:
        if self.earlier is None:
            return asyncio.Task(coroutine, loop=loop, **options)
        return self.earlier(loop, coroutine, **options)


async def _catch_exit(coroutine: Coroutine[Any, Any, Any], scope: _Scope) -> Any:
    try:
        return await coroutine
    except (SystemExit, KeyboardInterrupt) as error:
        if is_ctrl_c(error):
            raise
        scope.exit = scope.exit or error
        if scope.task is not None:
            scope.task.cancel()
        raise asyncio.CancelledError from error
