"""The simulation's event queue, and an asyncio loop for each simulated process.

No real clock is read. Time barely advances while callbacks are ready, and then jumps to the next event. Each process
has its own loop over the shared queue, so it can pause, block on its disk, run at its own clock rate, or be killed
between two callbacks. The pending callbacks of a killed process never run. Executor jobs become delayed events.
"""

from __future__ import annotations

import asyncio
import contextvars
import heapq
import itertools
from collections import deque
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, NamedTuple

from chaos.sim.clock import NodeClock
from chaos.sim.killed import ProcessKilled
from chaos.sim.threads import RUNNING_LOOP, PausableJob

CALLBACK_S = 2e-7
"""The minimum duration of a callback, so that code which polls the clock terminates."""
CLOSE_TRIES = 6
"""The maximum number of attempts to close a coroutine. One that awaits during clean-up must be closed again."""


class Event:
    """A scheduled callback. It serves as both asyncio's Handle and TimerHandle."""

    __slots__ = ("_args", "_callback", "_context", "_when", "is_cancelled", "owner")

    def __init__(
        self,
        owner: NodeLoop,
        callback: Callable[..., Any],
        args: tuple[Any, ...],
        context: contextvars.Context | None,
        when: float,
    ) -> None:
        self.owner = owner
        self._callback = callback
        self._args = args
        self._context = context
        self._when = when
        self.is_cancelled = False

    def cancel(self) -> None:
        self.is_cancelled = True
        self._args = ()

    def cancelled(self) -> bool:
        return self.is_cancelled

    def when(self) -> float:
        """Return the due time on the owner's monotonic clock."""
        return self._when


class EventQueue:
    """All pending events, in order. ``now_s`` is true time, which no process can read."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.events_run = 0
        self.is_halted = False
        """True stops the simulation, for example on a violation."""
        self.on_fault: Callable[[NodeLoop, BaseException, str], None] | None = None
        """Called with each unhandled exception."""
        self.ready: deque[Event] = deque()
        self._timed: list[tuple[float, int, Event]] = []
        self._order = itertools.count()

    def at(self, true_s: float, event: Event) -> None:
        heapq.heappush(self._timed, (true_s if true_s > self.now_s else self.now_s, next(self._order), event))

    def run_until(self, true_s: float) -> None:
        """Run all events that are due before ``true_s``."""
        ready, timed, pop = self.ready, self._timed, heapq.heappop
        running: NodeLoop | None = None
        before = asyncio._get_running_loop()
        try:
            while not self.is_halted:
                if ready:
                    event = ready.popleft()
                elif timed and timed[0][0] < true_s:
                    true_at_s, _, event = pop(timed)
                    if true_at_s > self.now_s:
                        self.now_s = true_at_s
                else:
                    break
                if event.is_cancelled:
                    continue
                owner = event.owner
                if owner.deferred is not None:
                    if not owner.is_killed:
                        owner.deferred.append(event)
                    continue
                if owner is not running:
                    asyncio._set_running_loop(owner)
                    running = owner
                self.events_run += 1
                self.now_s += CALLBACK_S
                try:
                    if event._context is None:
                        event._callback(*event._args)
                    else:
                        event._context.run(event._callback, *event._args)
                except ProcessKilled:
                    assert owner.is_killed, "a process was aborted, but its loop is not marked as killed"
                except Exception as error:  # noqa: BLE001 - reported to the monitors as an uncaught exception
                    owner.call_exception_handler({"message": "in a callback", "exception": error})
                if owner.ahead_s:
                    owner.stall()
        finally:
            asyncio._set_running_loop(before)
        if not self.is_halted:
            self.now_s = max(self.now_s, true_s)

    def shift(self, owner: NodeLoop) -> None:
        """Reschedule the owner's timers after its clock rate has changed."""
        self._timed[:] = [
            (
                max(self.now_s, owner.clock.true_s(event.when())) if event.owner is owner and event.when() else true_s,
                order,
                event,
            )
            for true_s, order, event in self._timed
        ]
        heapq.heapify(self._timed)


class SimTask(asyncio.Task[Any]):
    """A task whose hash does not depend on its memory address, so that set order is deterministic."""

    _serials = itertools.count()

    def __init__(self, coro: Coroutine[Any, Any, Any], **kwargs: Any) -> None:
        self.serial = next(SimTask._serials)
        super().__init__(coro, **kwargs)

    def __hash__(self) -> int:
        return self.serial


if TYPE_CHECKING:
    # Only the methods that asyncio itself calls are implemented, so type checkers are shown a concrete base class.
    Loop = asyncio.BaseEventLoop
else:
    Loop = asyncio.AbstractEventLoop


class ExecutorJob(NamedTuple):
    """An executor job."""

    func: Callable[..., Any]
    args: tuple[Any, ...]
    future: asyncio.Future[Any]
    takes_s: float
    is_early: bool
    """True if the job runs at the start of its duration. Its result is always delivered at the end."""


class NodeLoop(Loop):
    """The event loop of one simulated process."""

    def __init__(self, queue: EventQueue, clock: NodeClock, name: str) -> None:
        self.queue = queue
        self.clock = clock
        self.name = name
        self.is_killed = False
        self.deferred: deque[Event] | None = None
        """While the process is paused, the events that have become due, in order."""
        self.ahead_s = 0.0
        """The time for which the current callback has blocked. The process's clock includes it."""
        self.thread_delay: Callable[[], tuple[float, bool]] = lambda: (0.0001, False)
        """Returns a random duration for the next executor job, and whether the job runs at the start of that duration.
        """
        self.in_thread = False
        self.splits: Callable[[], bool] = lambda: False
        """Decides at random whether the next executor job pauses at its fsyncs while the loop continues."""
        self.paused_job: PausableJob | None = None
        """The executor job that is paused at an fsync, if any."""
        self._paused_job_future: asyncio.Future[Any] = asyncio.Future(loop=self)
        self._paused_executor = 0
        """The id of the executor that runs ``paused_job``."""
        self._queued: list[ExecutorJob] = []
        """The jobs queued behind ``paused_job`` in that executor."""
        self._pauses = 0
        self._busy_until: dict[int, float] = {}
        self._tasks: list[SimTask] = []

    # Pausing and killing

    def pause(self) -> None:
        """Pause the process until ``resume`` is called. Pauses nest."""
        self._pauses += 1
        if self.deferred is None:
            self.deferred = deque()

    def resume(self) -> None:
        self._pauses -= 1
        if self._pauses == 0 and self.deferred is not None and not self.is_killed:
            deferred, self.deferred = self.deferred, None
            self.queue.ready.extend(deferred)

    def stall(self) -> None:
        """Pause the process for as long as the last callback blocked."""
        blocked_s, self.ahead_s = self.ahead_s, 0.0
        if self.is_killed:
            return
        self.pause()
        wake_up = Event(SIMULATOR_LOOP, self.resume, (), None, 0.0)
        self.queue.at(self.queue.now_s + blocked_s, wake_up)

    def sweep(self) -> None:
        """Drop finished tasks, and report their unretrieved exceptions.

        asyncio would report them only at garbage collection, after the run has been checked.
        """
        if self.deferred is not None or self.queue.ready:
            return  # A task's waiter may not have run yet.
        tasks, self._tasks = self._tasks, [task for task in self._tasks if not task.done()]
        for task in tasks:
            if task._log_traceback:
                self.call_exception_handler({"message": "in a task", "exception": task.exception()})

    def kill_process(self) -> None:
        """Kill the process: none of its callbacks run again."""
        self.sweep()
        self.is_killed = True
        self.deferred = deque()

    def close_killed(self) -> None:
        """Close the coroutines and the executor job of a killed process. Must be called from outside that process."""
        if self.paused_job is not None:
            self.paused_job.abandon()
            self.paused_job = None
        while self._tasks:
            tasks, self._tasks = self._tasks, []
            for task in tasks:
                if not task.done():
                    task._log_destroy_pending = False  # type: ignore[attr-defined]
                    _close(task.get_coro())

    # The event loop interface

    def time(self) -> float:
        return self.clock.monotonic_s()

    def call_soon(  # type: ignore[override]
        self, callback: Callable[..., Any], *args: Any, context: contextvars.Context | None = None
    ) -> Event:
        event = Event(self, callback, args, context, 0.0)
        self.queue.ready.append(event)
        return event

    call_soon_threadsafe = call_soon  # type: ignore[assignment]

    def call_later(  # type: ignore[override]
        self, delay: float, callback: Callable[..., Any], *args: Any, context: contextvars.Context | None = None
    ) -> Event:
        return self.call_at(self.clock.monotonic_s() + delay, callback, *args, context=context)

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., Any], *args: Any, context: contextvars.Context | None = None
    ) -> Event:
        event = Event(self, callback, args, context, when)
        self.queue.at(self.clock.true_s(when), event)
        return event

    def deliver(self, true_s: float, callback: Callable[..., Any], *args: Any) -> Event:
        """Deliver an external event to this process at ``true_s``."""
        event = Event(self, callback, args, None, 0.0)
        self.queue.at(true_s, event)
        return event

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(self, coro: Any, *, name: Any = None, context: Any = None) -> SimTask:
        task = SimTask(coro, loop=self, name=name, context=context)
        self._tasks.append(task)
        return task

    def run_in_executor(  # type: ignore[override]
        self, executor: Any, func: Callable[..., Any], *args: Any
    ) -> asyncio.Future[Any]:
        """Run the jobs of one executor in order.

        A job either pauses at its fsyncs, or runs atomically at the start or the end of its duration.
        """
        job = ExecutorJob(func, args, self.create_future(), *self.thread_delay())
        if self.paused_job is not None and id(executor) == self._paused_executor:
            self._queued.append(job)
            return job.future
        now_s = self.queue.now_s + self.ahead_s
        if self.paused_job is None and self._busy_until.get(id(executor), 0.0) <= now_s and self.splits():
            self._paused_executor = id(executor)
            self._split(func, args, job.future)
        else:
            self._begin(id(executor), job, now_s)
        return job.future

    def _begin(self, executor: int, job: ExecutorJob, now_s: float) -> None:
        """Schedule a job after the executor's earlier jobs."""
        begin_s = max(now_s, self._busy_until.get(executor, 0.0))
        end_s = self._busy_until[executor] = begin_s + job.takes_s
        self.deliver(begin_s if job.is_early else end_s, self._work, job, end_s)

    def _split(self, func: Callable[..., Any], args: tuple[Any, ...], future: asyncio.Future[Any]) -> None:
        """Run a job up to its first fsync now, and resume it later."""
        self.paused_job = PausableJob(func, args)
        self._paused_job_future = future
        self.deliver(self.queue.now_s, self._resume_job)

    def _resume_job(self) -> None:
        """Run the paused executor job to its next fsync or to its end."""
        paused_job = self.paused_job
        if paused_job is None:
            return
        self._run_paused_job(paused_job)
        if not paused_job.is_done:
            self.deliver(self.queue.now_s + self.thread_delay()[0], self._resume_job)

    def finish_paused_job(self) -> None:
        """Block the loop until the paused executor job finishes, because the loop needs a lock that the job holds."""
        paused_job = self.paused_job
        assert paused_job is not None, "the lock is held, but no executor job is running"
        while not paused_job.is_done:
            self.ahead_s += self.thread_delay()[0]
            self._run_paused_job(paused_job)

    def _run_paused_job(self, paused_job: PausableJob) -> None:
        before, RUNNING_LOOP[0] = RUNNING_LOOP[0], self
        self.in_thread = True
        try:
            paused_job.run_step()
        finally:
            self.in_thread = False
            RUNNING_LOOP[0] = before
        if not paused_job.is_done:
            return
        self.paused_job = None
        error = paused_job.error
        if isinstance(error, ProcessKilled):
            raise error
        assert error is None or isinstance(error, Exception), error
        self.deliver(self.queue.now_s, self._resolve, self._paused_job_future, paused_job.result, error)
        queued, self._queued = self._queued, []
        for job in queued:
            self._begin(self._paused_executor, job, self.queue.now_s)

    def _work(self, job: ExecutorJob, end_s: float) -> None:
        self.in_thread = True
        try:
            result, error = job.func(*job.args), None
        except Exception as fault:  # noqa: BLE001 - set on the job's future
            result, error = None, fault
        finally:
            self.in_thread = False
        self.deliver(end_s, self._resolve, job.future, result, error)

    def _resolve(self, future: asyncio.Future[Any], result: Any, error: Exception | None) -> None:
        if future.done():
            return
        if error is None:
            future.set_result(result)
        else:
            future.set_exception(error)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        error = context.get("exception")
        if self.is_killed or isinstance(error, ProcessKilled) or self.queue.on_fault is None:
            return
        reported = error if error is not None else RuntimeError(str(context.get("message")))
        self.queue.on_fault(self, reported, str(context.get("message")))

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        self.call_exception_handler(context)

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return False

    def _timer_handle_cancelled(self, handle: Any) -> None:
        """Do nothing: cancelled events are skipped when they become due."""


def _close(coro: Any) -> None:
    for _ in range(CLOSE_TRIES):
        try:
            coro.close()
            return
        except BaseException as end:
            if isinstance(end, KeyboardInterrupt):
                raise


class _SimulatorLoop(NodeLoop):
    """The loop that owns the simulator's own events, such as faults and wake-ups. It is never paused."""

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Raise the error: it is a bug in the simulator, not a violation."""
        raise context["exception"]


SIMULATOR_LOOP: NodeLoop = _SimulatorLoop.__new__(_SimulatorLoop)
SIMULATOR_LOOP.deferred = None
SIMULATOR_LOOP.ahead_s = 0.0
SIMULATOR_LOOP.is_killed = False
SIMULATOR_LOOP.name = "world"
