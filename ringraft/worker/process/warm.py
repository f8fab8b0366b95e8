"""Warm executors: processes that stay alive between items.

A warm process has its own directory ``runs/warm-{id}.process``, with its ``TMPDIR`` and working directory, and its own
control group. It reads one JSON line for each item and answers with one. ``warm_entry.py`` does that for entry points.
Each item still has its own run directory and log.

A process is reused only for an item with the same executor, bundle, GPUs, thread count and variables. It is never
reused after a signal or a malformed exchange.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import secrets
import stat
from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from ringraft.base.endings import ERROR_CHARS_MAX, AttemptFailure
from ringraft.worker.executors import Executor
from ringraft.worker.files.scratch import remove_if_small, remove_tree
from ringraft.worker.machine.gpu_detection import given_gpus
from ringraft.worker.machine.gpus import Gpus
from ringraft.worker.process.answers import Answers, interpret, unread_bytes
from ringraft.worker.process.environment import environment, file_variables, input_variables, traced
from ringraft.worker.process.launcher import PipeReader
from ringraft.worker.process.run_context import COLLECTED_DIRECTORY, SCRATCH_DIRECTORY, RunContext
from ringraft.worker.process.session import (
    Finished,
    ItemProcess,
    Session,
    checked_result,
    cpus_of,
    describe,
    ending,
    entry_point_code,
    make_directories,
    prepare_item,
    prepare_process,
)
from ringraft.worker.reporting.logs import ItemLog, printable
from ringraft.worker.task import CHECKPOINT_DIRECTORY

logger = logging.getLogger(__name__)

IDLE_PER_SLOT: Final = 2
"""The limit on idle processes, for each slot. A training loop alternates between two or three kinds of item."""
EXIT_S: Final = 2.0
"""Time allowed for a process to exit after its standard input is closed."""
REUSED_DIRECTORIES: Final = frozenset({SCRATCH_DIRECTORY, COLLECTED_DIRECTORY, CHECKPOINT_DIRECTORY})


@dataclass(frozen=True, slots=True)
class _StartSpec:
    """The parameters that a warm process is started with."""

    key: Hashable
    executor: Executor
    context: RunContext
    gpus: Sequence[str] | None
    cpus: float | None
    gpu_share: int


class _Process:
    """A process that stays alive between items, with the pipes for its input, answers and log."""

    def __init__(self, spec: _StartSpec, context: RunContext, session: Session, pipes: Sequence[int]) -> None:
        self.spec = spec
        self.context = context
        self.session = session
        self.log: ItemLog | None = None
        """The log of the current item. Output between items is dropped."""
        self.answers = Answers(self._write_log)
        self.changed = asyncio.Event()
        """Set when the process answers or exits."""
        self.spare: Path | None = None
        """The last item's run directory if the item left it empty. Renaming it is cheaper than making a new one."""
        self.idle_since_s = 0.0
        self._requests = pipes[0]
        self._unsent = b""
        self._stdout = PipeReader(pipes[1], self._read_answers)
        self._stderr = PipeReader(pipes[2], self._write_log)
        os.set_blocking(self._requests, False)
        session.child.on_exit = self.changed.set

    @classmethod
    async def start(cls, spec: _StartSpec) -> _Process:
        """Start a warm process. Raises OSError."""
        executor, directory = spec.executor, spec.context.run.with_name(f"warm-{secrets.token_hex(6)}.process")
        context = replace(spec.context, run=directory)

        def variables(link: Path | None) -> dict[str, str]:
            gpus = given_gpus() if spec.gpus is None else spec.gpus
            found = environment(executor, context, gpus, cpus=spec.cpus, link=link)
            per_item = file_variables(context).keys() - ({"RINGRAFT_OUTPUT_DIR"} if not executor.collect else set())
            return {name: value for name, value in found.items() if name not in per_item}

        with contextlib.ExitStack() as always, contextlib.ExitStack() as on_error:
            on_error.callback(remove_tree, directory)
            prepare_process(context)
            if context.user is not None:
                context.user.chown_entries(directory)
            theirs, ours = [], []
            for is_input in (True, False, False):
                readable, writable = os.pipe()
                theirs.append(readable if is_input else writable)
                ours.append(writable if is_input else readable)
                always.callback(os.close, theirs[-1])
                on_error.callback(os.close, ours[-1])
            session = await Session.start(executor, context, variables, theirs, "ringraft.worker.process.warm_entry")
            on_error.pop_all()
        logger.info("started a warm process action=warm_started work_type=%s", executor.work_type)
        return cls(spec, context, session, ours)

    @property
    def is_reusable(self) -> bool:
        return self.session.child.code is None and not self.answers.found and not self._unsent

    def send(self, line: bytes, log: ItemLog) -> None:
        """Send an item's JSON line to the process."""
        self.log, self._unsent = log, line
        if not self._write_request():
            asyncio.get_running_loop().add_writer(self._requests, self._write_rest)

    def has_unread(self, size_bytes: int) -> bool:
        """Whether the process has read nothing of the last ``size_bytes`` that were sent to it."""
        return unread_bytes(self._requests) + len(self._unsent) >= size_bytes

    def drain_log(self) -> None:
        """Read the output that was written before the answer."""
        self._stderr.drain()

    async def finish_output(self) -> None:
        await self._stdout.finish()
        await self._stderr.finish()
        self.answers.finish()

    async def end(self) -> None:
        """Close the standard input, kill the process if it does not exit, and remove its directories."""
        self.log = None
        asyncio.get_running_loop().remove_writer(self._requests)
        os.close(self._requests)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(EXIT_S):
                await self.session.child.exited.wait()
        self.session.kill()
        await self.session.wait(self.context.run)
        self._stdout.close()
        self._stderr.close()
        for directory in filter(None, (self.context.run, self.spare)):
            await asyncio.to_thread(remove_tree, directory)

    def _write_request(self) -> bool:
        """Write as much of the pending request as the pipe takes. Returns True if nothing is left to write."""
        try:
            self._unsent = self._unsent[os.write(self._requests, self._unsent) :]
        except BlockingIOError:
            pass
        except BrokenPipeError:
            return True  # The process is exiting, which ends the attempt.
        return not self._unsent

    def _write_rest(self) -> None:
        if self._write_request():
            asyncio.get_running_loop().remove_writer(self._requests)

    def _read_answers(self, data: bytes) -> None:
        self.answers.feed(data)
        if self.answers.found:
            del self.answers.found[100:]
            self.changed.set()

    def _write_log(self, data: bytes) -> None:
        if self.log is not None:
            self.log.write(data)


class WarmAttempt:
    """One item in a warm process. It has the interface of ``ItemProcess``."""

    def __init__(
        self, pool: WarmPool, process: _Process, item: Mapping[str, Any], context: RunContext, log: ItemLog
    ) -> None:
        self._pool = pool
        self._process = process
        self._item = item
        self._item_context = context
        self._log = log
        self._is_reused = process.idle_since_s > 0
        self._is_signalled = False
        self._outcome: Finished | AttemptFailure | None = None
        self._may_reuse = False
        self._line = self._request()
        process.send(self._line, log)

    @property
    def pid(self) -> int | None:
        return self._process.session.child.pid

    @property
    def context(self) -> RunContext:
        """The item's context, with the working directory that relative paths in the result refer to."""
        if self._process.spec.executor.command is None and self._item_context.bundle is None:
            return self._item_context
        return replace(self._item_context, workdir=self._process.context.scratch)

    async def wait(self) -> int:
        """Wait until the process answers or exits, and return an exit code: 0 for a result, non-zero for a failure."""
        while True:
            process = self._process
            await process.changed.wait()
            process.changed.clear()
            if process.answers.found:
                process.drain_log()
                return self._take_answer()
            code = await process.session.wait(self._item_context.run)
            await process.finish_output()
            if process.answers.found:
                return self._take_answer()
            if not self._is_reused or self._is_signalled or not process.has_unread(len(self._line)):
                return self._exit_code(code)
            # The process was already exiting when it got the item, which is not the item's fault.
            self._is_reused = False
            try:
                self._process = await _Process.start(process.spec)
            except OSError as error:
                self._outcome = AttemptFailure(f"cannot start the executor: {error}", True)
                return 1
            self._pool.end(process)
            self._line = self._request()
            self._process.send(self._line, self._log)
            if self._is_signalled:
                self._process.session.kill()

    def terminate(self) -> None:
        self._is_signalled = True
        self._process.session.terminate()

    def kill(self) -> None:
        self._is_signalled = True
        self._process.session.kill()

    def ending(self, code: int) -> Finished | AttemptFailure:
        return self._process.session.explain(self._outcome or ending(self._item_context.run, code, self._log))

    def release(self) -> bool:
        """Return the process to the pool, or end it. Returns whether the run directory is kept for the next item."""
        process, context = self._process, self._item_context
        process.log = None
        if not self._may_reuse or self._is_signalled or not process.is_reusable or self._item.get("gang"):
            self._pool.end(process)
            return False
        # The worker must not prepare a directory that another user can already write to.
        is_kept = context.user is None and _is_untouched(context.run, collects=process.spec.executor.collect)
        process.spare = context.run if is_kept else None
        self._pool.put(process)
        return is_kept

    def _request(self) -> bytes:
        executor, context = self._process.spec.executor, self._item_context
        line, variables = describe(executor, self._item, context), file_variables(context)
        del variables["RINGRAFT_ITEM_FILE"]
        if executor.command is None:
            line |= {"run_dir": str(context.run), "workdir": str(self.context.scratch)}
            line["environment"] = variables | input_variables(executor, line["config"], context) | traced()
        else:
            line |= {name.lower(): value for name, value in traced().items()}
            for name in ("progress_file", "metrics_file", "checkpoint_dir"):
                line[name] = variables[f"RINGRAFT_{name.upper()}"]
        return json.dumps(line).encode() + b"\n"

    def _take_answer(self) -> int:
        process = self._process
        answers, process.answers.found, process.log = process.answers.found, [], None
        found = interpret(answers, self._item["work_id"])
        if isinstance(found, AttemptFailure):
            self._outcome = replace(found, error=printable(found.error, ERROR_CHARS_MAX))
            # The process is reusable after an error that it reported itself, but not after a protocol error.
            self._may_reuse = len(answers) == 1 and found.error == answers[0].get("error")
            return 1
        self._outcome, self._may_reuse = checked_result(found), True
        return 0

    def _exit_code(self, code: int) -> int:
        if self._process.spec.executor.command is None:
            recorded = entry_point_code(self._item_context.run)
            return code if recorded is None else recorded
        if code == 0:
            self._outcome = AttemptFailure(
                "the warm program exited without an answer; print one JSON object for each line", True
            )
        return code


class WarmPool:
    """Starts the process of each attempt, and keeps the warm ones between items."""

    def __init__(self, gpus: Gpus, *, slots: int, idle_s: float) -> None:
        self._gpus = gpus
        self._idle_max = IDLE_PER_SLOT * slots
        self._idle_s = idle_s
        self._idle: list[_Process] = []
        """The idle processes, least recently used first."""
        self._ending: dict[asyncio.Task[None], _Process] = {}
        self._timer: asyncio.TimerHandle | None = None

    def status(self) -> list[dict[str, Any]]:
        """The idle processes, for the worker's status."""
        return [
            {
                "work_type": process.spec.executor.work_type,
                "pid": process.session.child.pid,
            }
            for process in self._idle
        ]

    async def spawn(
        self,
        executor: Executor,
        item: Mapping[str, Any],
        context: RunContext,
        log: ItemLog,
        surroundings: Mapping[str, Any] | None,
        gpus: Sequence[str] | None,
    ) -> ItemProcess | WarmAttempt:
        """Start an attempt, in a warm process if the executor is warm. See ``ItemProcess.spawn``. Raises OSError."""
        if not executor.is_warm(None if context.bundle is None else context.bundle.directory):
            await self._free_gpus(gpus, None)
            return await ItemProcess.spawn(executor, item, context, log, surroundings, gpus)
        cpus, share = cpus_of(item), self._gpus.share_of(item["lease"]["token"])
        # The process's recipe keeps the two objects alive, so their ids stay unique.
        key = (id(executor), id(context.bundle), gpus, share, max(1, int(cpus or 1)), tuple(context.variables.items()))
        await self._free_gpus(gpus, key)
        process = self._take(key)
        try:
            if process is None or not _reuse_directory(process, context):
                make_directories(context)
            await prepare_item(executor, item, context, surroundings)
            process = process or await _Process.start(_StartSpec(key, executor, context, gpus, cpus, share))
        except BaseException:
            if process is not None:
                self.end(process)
            raise
        return WarmAttempt(self, process, item, context, log)

    def put(self, process: _Process) -> None:
        """Keep a process for the next item."""
        loop = asyncio.get_running_loop()
        process.idle_since_s = loop.time()
        process.session.child.on_exit = lambda: self.end(process)
        self._idle.append(process)
        if len(self._idle) > self._idle_max:
            self.end(self._idle[0])
        if self._timer is None:
            self._timer = loop.call_later(self._idle_s, self._expire)

    def end(self, process: _Process) -> None:
        """End a process in the background."""
        if process in self._idle:
            self._idle.remove(process)
        process.session.child.on_exit = None
        task = asyncio.create_task(process.end(), name="warm-end")
        self._ending[task] = process
        task.add_done_callback(self._ending.pop)

    def end_idle(self) -> None:
        """End all idle processes in the background."""
        for process in list(self._idle):
            self.end(process)

    async def close(self) -> None:
        """End all idle processes, and wait for them."""
        if self._timer is not None:
            self._timer.cancel()
        self.end_idle()
        if self._ending:
            await asyncio.wait(set(self._ending))

    def _take(self, key: Hashable) -> _Process | None:
        for process in self._idle[::-1]:
            if process.spec.key != key:
                continue
            if not process.is_reusable:
                self.end(process)
                continue
            self._idle.remove(process)
            process.session.child.on_exit = process.changed.set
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

        def cards_of(process: _Process) -> list[str]:
            return [name for name in room if process.spec.gpus is None or name in process.spec.gpus]

        for process in self._idle[::-1]:
            if process.spec.key != key:
                if any(room[name] < process.spec.gpu_share for name in cards_of(process)):
                    self.end(process)
                else:
                    room |= {name: room[name] - process.spec.gpu_share for name in cards_of(process)}
        if tasks := {task for task, process in self._ending.items() if cards_of(process)}:
            await asyncio.wait(tasks)

    def _expire(self) -> None:
        loop, self._timer = asyncio.get_running_loop(), None
        while self._idle and self._idle[0].idle_since_s + self._idle_s <= loop.time():
            self.end(self._idle[0])
        if self._idle:
            self._timer = loop.call_at(self._idle[0].idle_since_s + self._idle_s, self._expire)


def _reuse_directory(process: _Process, context: RunContext) -> bool:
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
