"""Warm processes, which stay alive between items, and the pool of the idle ones.

A warm process has its own directory ``runs/warm-{id}.process``, with its ``TMPDIR`` and working directory, and its own
control group. It reads one JSON line for each item and answers with one. ``warm_entry.py`` does that for entry points.
Each item still has its own run directory and log.

A process is reused only for an item with the same executor, bundle, GPUs, thread count and variables. It is never
reused after a signal or a malformed exchange.
"""

from __future__ import annotations

import asyncio
import logging
import os
import secrets
import stat
from collections.abc import Callable, Coroutine, Hashable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from ringraft.worker.executors import Executor
from ringraft.worker.files.directories import Directories
from ringraft.worker.files.opened import OpenedFiles
from ringraft.worker.files.scratch import remove_if_small, remove_tree
from ringraft.worker.machine.gpus import Gpus
from ringraft.worker.plan import Command
from ringraft.worker.process.run_context import COLLECTED_DIRECTORY, SCRATCH_DIRECTORY, RunContext
from ringraft.worker.process.run_files import make_directories, prepare_process
from ringraft.worker.process.session import Session, Variables
from ringraft.worker.reporting.logs import ItemLog

logger = logging.getLogger(__name__)

IDLE_PER_SLOT: Final = 2
"""The limit on idle processes, for each slot. A training loop alternates between two or three kinds of item."""
REUSED_DIRECTORIES: Final = frozenset({SCRATCH_DIRECTORY, COLLECTED_DIRECTORY})


@dataclass(slots=True, eq=False)
class Warm:
    """The directory of a warm process, and the process. A new command replaces the process and keeps the directory."""

    pool: WarmPool
    key: Hashable
    executor: Executor
    context: RunContext
    gpus: Sequence[str] | None
    gpu_share: int
    session: Session | None = None
    started_with: object = None
    spare: Path | None = None
    """The last item's run directory if the item left it empty. Renaming it is cheaper than making a new one."""
    idle_since_s: float = 0.0
    opened: OpenedFiles = field(default_factory=OpenedFiles)

    async def run(self, command: Command | None, variables: Variables, line: bytes, log: ItemLog) -> Session:
        """Send an item's line to the process, which is started first unless it runs ``command``. Raises OSError."""
        wanted = command and (command.arguments, command.variables)
        if self.session is None or not self.session.is_idle or wanted != self.started_with:
            if self.session is not None:
                await self.session.end()
            self.session = await Session.start(self.executor, command, self.context, variables, None, log)
            self.started_with = wanted
            logger.info("started a warm process action=warm_started work_type=%s", self.executor.work_type)
        self.session.send(line, log)
        return self.session

    def release(self, finished: RunContext | None) -> bool:
        """Return to the pool after the item ``finished``, or else end. Returns whether its run directory is kept."""
        if self.session is not None:
            self.session.log = None
        if finished is None or self.session is None or not self.session.is_idle:
            self.pool.end(self)
            return False
        # The worker must not prepare a directory that another user can already write to.
        is_kept = finished.user is None and _is_untouched(finished.run, collects=self.executor.collect)
        self.spare = finished.run if is_kept else None
        self.pool.put(self)
        return is_kept

    async def end(self) -> None:
        """End the process and remove its directories."""
        if self.session is not None:
            await self.session.end()
        if self.opened.is_watching:
            await asyncio.to_thread(self.opened.close)
        if self.context.recording is not None:
            return
        for directory in filter(None, (self.context.run, self.spare)):
            await asyncio.to_thread(remove_tree, directory)

    def sees(self, gpu_id: str) -> bool:
        return self.gpus is None or gpu_id in self.gpus

    def watch(self, on_exit: Callable[[], None] | None) -> None:
        if self.session is not None:
            self.session.on_exit = on_exit


class WarmPool:
    """Keeps warm processes between items, and ends those that are in the way."""

    def __init__(self, gpus: Gpus, *, slots: int, idle_s: float) -> None:
        self._gpus = gpus
        self._idle_max = IDLE_PER_SLOT * slots
        self._idle_s = idle_s
        self._idle: list[Warm] = []
        """The idle processes, least recently used first."""
        self._ending: dict[asyncio.Task[None], Warm] = {}
        self._others: set[asyncio.Task[None]] = set()
        self._timer: asyncio.TimerHandle | None = None

    def status(self) -> list[dict[str, Any]]:
        """The idle processes, for the worker's status."""
        return [
            {"work_type": process.executor.work_type, "pid": process.session and process.session.child.pid}
            for process in self._idle
        ]

    async def admit(
        self,
        executor: Executor,
        item: Mapping[str, Any],
        context: RunContext,
        gpus: Sequence[str] | None,
        *,
        is_warm: bool,
    ) -> Warm | None:
        """Make room on an item's GPUs. If it ``is_warm``, return a process's directory for it. Raises OSError."""
        if not is_warm:
            await self._free_gpus(gpus, None)
            return None
        cpus, share = (item.get("requirements") or {}).get("cpus"), self._gpus.share_of(item["lease"]["token"])
        # A process keeps the two objects alive, so their ids stay unique.
        key = (id(executor), id(context.bundle), gpus, share, max(1, int(cpus or 1)), tuple(context.variables.items()))
        await self._free_gpus(gpus, key)
        if (process := self._take(key)) is None:
            directory = context.run.with_name(f"warm-{secrets.token_hex(6)}.process")
            own = replace(context, run=directory, checkpoint=None, directories=Directories())
            process = Warm(self, key, executor, own, gpus, share)
        try:
            if not _reuse_directory(process, context):
                make_directories(context)
            if process.session is None:
                prepare_process(process.context)
                if context.user is not None:
                    context.user.chown_entries(process.context.run)
        except BaseException:
            self.end(process)
            raise
        return process

    def put(self, process: Warm) -> None:
        """Keep a process for the next item."""
        loop = asyncio.get_running_loop()
        process.idle_since_s = loop.time()
        process.watch(lambda: self.end(process))
        self._idle.append(process)
        if len(self._idle) > self._idle_max:
            self.end(self._idle[0])
        if self._timer is None:
            self._timer = loop.call_later(self._idle_s, self._expire)

    def end(self, process: Warm) -> None:
        """End a process in the background."""
        if process in self._idle:
            self._idle.remove(process)
        process.watch(None)
        task = asyncio.create_task(process.end(), name="warm-end")
        self._ending[task] = process
        task.add_done_callback(self._ending.pop)

    def end_other(self, ending: Coroutine[Any, Any, None]) -> None:
        """End in the background a process that has outlived its items, and was never idle."""
        self._others.add(task := asyncio.create_task(ending, name="engine-end"))
        task.add_done_callback(self._others.discard)

    def end_idle(self, gpu_id: str | None = None) -> None:
        """End all idle processes in the background, or those that see one GPU."""
        for process in list(self._idle):
            if gpu_id is None or process.sees(gpu_id):
                self.end(process)

    def is_on(self, gpu_id: str) -> bool:
        """Whether a process without an item may have memory on a GPU."""
        return any(process.sees(gpu_id) for process in (*self._idle, *self._ending.values()))

    async def close(self) -> None:
        """End all idle processes, and wait for them."""
        if self._timer is not None:
            self._timer.cancel()
        self.end_idle()
        if self._ending or self._others:
            await asyncio.wait({*self._ending, *self._others})

    def _take(self, key: Hashable) -> Warm | None:
        for process in self._idle[::-1]:
            if process.key != key:
                continue
            if process.session is None or not process.session.is_idle:
                self.end(process)
                continue
            self._idle.remove(process)
            process.watch(None)
            return process
        return None

    async def _free_gpus(self, gpus: Sequence[str] | None, key: Hashable) -> None:
        """End the idle processes that do not fit on these GPUs beside the running items, and wait until they are gone.

        A process keeps its GPU memory while it is idle. Those whose reuse key equals ``key`` stay, because they are
        about to be reused.
        """
        if not gpus:
            return
        room = {name: self._gpus.free_share(name) for name in gpus}

        def gpu_ids_of(process: Warm) -> list[str]:
            return [name for name in room if process.sees(name)]

        for process in self._idle[::-1]:
            if process.key != key:
                if any(room[name] < process.gpu_share for name in gpu_ids_of(process)):
                    self.end(process)
                else:
                    room |= {name: room[name] - process.gpu_share for name in gpu_ids_of(process)}
        if tasks := {task for task, process in self._ending.items() if gpu_ids_of(process)}:
            await asyncio.wait(tasks)

    def _expire(self) -> None:
        loop, self._timer = asyncio.get_running_loop(), None
        while self._idle and self._idle[0].idle_since_s + self._idle_s <= loop.time():
            self.end(self._idle[0])
        if self._idle:
            self._timer = loop.call_at(self._idle[0].idle_since_s + self._idle_s, self._expire)


def _reuse_directory(process: Warm, context: RunContext) -> bool:
    """Reuse the empty run directory of the process's previous item by renaming it. Returns whether that worked.

    The rename fails if the new item's run directory already holds its inputs.
    """
    spare, process.spare = process.spare, None
    if spare is None:
        return False
    try:
        os.rename(spare, context.run)
    except OSError:
        remove_if_small(spare)
        return False
    return True


def _is_untouched(directory: Path, *, collects: bool) -> bool:
    """Whether a run directory holds exactly the empty, writable directories that a new one has."""
    try:
        names = os.listdir(directory)
        for name in names:
            path = f"{directory}/{name}"
            mode = os.lstat(path).st_mode
            if name not in REUSED_DIRECTORIES or not stat.S_ISDIR(mode) or ~mode & stat.S_IRWXU or os.listdir(path):
                return False
    except OSError:
        return False
    return len(names) == len(REUSED_DIRECTORIES) - (not collects)
