"""The supervisor: runs the program of every attempt, of a bundle's setup and of ``ringraft game check``.

A declared executor has one fixed command, and its outcome is in the files that it leaves. A stage of a game and a
``ringraft run`` item have a plan (see ``plan.py``), which names their commands and reads their result. Either kind runs
in a new process, or in a warm one (see ``warm.py``).
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import signal
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

from ringraft.data.store import StoreError
from ringraft.items import invocation
from ringraft.items.endings import ERROR_CHARS_MAX, AttemptFailure, ProgramFailed, WrongResult, raised
from ringraft.state.training.results import DIVERGED
from ringraft.worker.executors import Executor
from ringraft.worker.files.left_files import Survey, survey
from ringraft.worker.files.opened import OpenedFiles
from ringraft.worker.files.scratch import has_entries, in_thread
from ringraft.worker.files.workdir import populate
from ringraft.worker.item import ProgramRun
from ringraft.worker.machine.resources import GIB
from ringraft.worker.machine.tree import with_descendants
from ringraft.worker.machine.user import acting_as
from ringraft.worker.plan import UNREAD_INPUTS, Command, Output, Steps
from ringraft.worker.process import divergence
from ringraft.worker.process.answers import HOW_TO_ANSWER, TOO_LONG, interpret
from ringraft.worker.process.command_lock import CommandLock
from ringraft.worker.process.environment import environment, file_variables, input_variables, traced, with_gpu_share
from ringraft.worker.process.fork_server import CANNOT_EXECUTE, CANNOT_START, ITEM_FILE, RESULT_FILE
from ringraft.worker.process.memory_use import held_bytes
from ringraft.worker.process.run_context import RunContext
from ringraft.worker.process.run_files import (
    Finished,
    checked_result,
    describe,
    ending,
    entry_point_code,
    prepare_item,
    prepare_process,
    read_json,
)
from ringraft.worker.process.session import Session
from ringraft.worker.process.silence import SilenceWatch
from ringraft.worker.process.warm import TrainingPoint, Warm, WarmPool
from ringraft.worker.process.whole_files import WholeFiles
from ringraft.worker.reporting.logs import ItemLog, printable
from ringraft.worker.task import METRICS_FILE, ArgumentError, FileMissing, task_of

logger = logging.getLogger(__name__)

T = TypeVar("T")
LAST_LINE_CHARS_MAX: Final = 1000
SHORT_OUTPUT_BYTES_MAX: Final = 4096
"""A result within this much standard output is checked on the event loop."""
CHECKED_TYPES: Final = frozenset({"selfplay", "training", "evaluation", "tournament"})
"""The work types in whose results only the worker may set ``UNREAD_INPUTS``."""


class Program:
    """The program of one attempt, from its start to its outcome."""

    def __init__(
        self,
        executor: Executor,
        item: ProgramRun,
        context: RunContext,
        log: ItemLog,
        gpus: Sequence[str] | None = None,
    ) -> None:
        """``gpus`` are the ids of the visible GPUs, or None for all."""
        self.context = context
        """Its ``scratch`` is the working directory, which relative paths in the result refer to."""
        self.may_linger = False
        """Whether a process of the attempt is warm, or has outlived its command."""
        self.has_given_way = False
        """Whether it was stopped for other work before it had a result. Its item then uses no attempt."""
        self.workdir_before: Survey = {}
        """With ``keeps_workdir``: the working directory as the first command got it."""
        self._executor = executor
        self._item = item
        self._is_training = item.work_type == divergence.TRAINING_TYPE
        self._log = log
        self._gpus = gpus
        self._description = describe(executor, item, context)
        self._warm: Warm | None = None
        self._session: Session | None = None
        self._steps: Steps[dict[str, Any]] | None = None
        self._command: Command | None = None
        """The plan's current command."""
        self._opened: OpenedFiles | None = None
        """For processes that end with the item. A warm one has its own."""
        self._whole_files = WholeFiles(context)
        self._lock = CommandLock()
        self._notes: list[str] = []
        self._outcome: Finished | AttemptFailure | None = None
        self._is_signalled = False
        self._may_reuse = False
        self._keeps_directory = False

    async def start(self, pool: WarmPool | None = None, surroundings: Mapping[str, Any] | None = None) -> Program:
        """Prepare the item's files and start its first command. Raises OSError.

        A warm executor needs ``pool``. ``surroundings`` holds the item's dependencies and the best model.
        """
        executor, context, bundle = self._executor, self.context, self.context.bundle
        # A warm process keeps its executor alive, so that id stays unique.
        program: Hashable = id(executor) if executor.warm is True else None
        if callable(executor.warm) and bundle is not None:
            program = await self._as_user(executor.warm, bundle.directory)
        if pool is not None:
            self._warm = await pool.admit(executor, self._item, context, self._gpus, program=program)
        try:
            if self._warm is None:
                prepare_process(context)
                (context.run / ITEM_FILE).write_bytes(json.dumps(self._description).encode())
            elif executor.entry_point is None or bundle is not None:
                self.context = replace(context, workdir=self._warm.context.scratch)
            await prepare_item(executor, self._item, context, surroundings)
            is_empty = bundle is not None and (self._warm is None or self._warm.session is None)
            if is_empty or executor.plan is not None:
                has_files = bool(context.inputs) or (bundle is not None and not bundle.is_small)
                await self._follow_plan(partial(self._begin, is_empty=is_empty), may_block=has_files)
            if self._outcome is None:
                await self._launch()
        except BaseException:
            self.release()
            raise
        return self

    @property
    def pid(self) -> int | None:
        """The process id. None while no process runs."""
        return None if self._session is None or self._session.child.code is not None else self._session.child.pid

    @property
    def session(self) -> Session | None:
        """The process of the current command."""
        return self._session

    async def wait(self) -> int:
        """Wait for the outcome. Returns the last command's exit code: for a warm answer, 0, or 1 if it is an error."""
        code = 0
        while self._outcome is None:
            if self._lock.is_waiting:
                await self._lock.wait()
                await self._follow_plan(partial(self._send, Output(None, "", was_skipped=True)), may_block=True)
            else:
                code, answer = await self._wait_for_command()
                if self._steps is None:
                    self._outcome = await self._judged(self._declared_outcome(code, answer))
                    break
                step = partial(self._resume, code, answer, self._last_line(code))
                await self._follow_plan(step, may_block=self._has_much_to_read())
                self._lock.release()
            if self._outcome is None:
                await self._launch_again()
        if self._warm is not None and self._may_reuse:
            await self._judge_process(self._warm)
        return code

    async def _judge_process(self, warm: Warm) -> None:
        """Note what the item has left in the memory of its warm process, or decide that the process must end."""
        if self._is_training and isinstance(self._outcome, Finished):
            warm.trained_to = TrainingPoint.after(self._item, self.context, self._outcome.result)
        elif self._is_training:
            self._may_reuse = False
        if warm.memory_gb and self._may_reuse:
            pid = self.pid
            used_gb = await asyncio.to_thread(lambda: held_bytes(with_descendants(pid))) / GIB
            if used_gb > warm.memory_gb:
                self._may_reuse = False
                self._log.note(
                    f"ringraft: warning: the warm process holds {used_gb:.3g} GiB, and memory_gb is "
                    f"{warm.memory_gb:g}, so the next item gets a new one; fix its leak, or raise memory_gb"
                )

    async def wait_for(self, timeout_s: float | None) -> int | None:
        """Like ``wait``, but kills the program after ``timeout_s``, which returns None, and when it is cancelled."""
        ended = asyncio.create_task(self.wait())
        try:
            await asyncio.wait({ended}, timeout=timeout_s)
        finally:
            if is_cut_off := not ended.done():
                self.kill()
                await asyncio.wait({ended})
        return None if is_cut_off else ended.result()

    def terminate(self) -> None:
        """Ask the program to save and exit. No further command starts."""
        self._is_signalled = True
        self._lock.interrupt()
        if self._session is not None:
            self._session.terminate()

    def kill(self) -> None:
        """Kill the program and all its descendants."""
        self._is_signalled = True
        self._lock.interrupt()
        if self._session is not None:
            self._session.kill()

    def ending(self) -> Finished | AttemptFailure:
        """The attempt's outcome, once ``wait`` has returned."""
        assert self._outcome is not None
        if self._session is None or has_diverged(self._outcome):
            return self._outcome
        return self._session.explain(self._outcome)

    def release(self) -> bool:
        """Give up a warm process. Returns whether the run directory is kept for the next item. It may be repeated.

        The next item may then change the working directory, so call it after any artifacts there have been stored.
        """
        self._lock.release()
        if self._opened is not None and self._opened.is_watching:
            asyncio.get_running_loop().run_in_executor(None, self._opened.close)
        self._opened = None
        if (warm := self._warm) is not None:
            is_sound = self._may_reuse and not self._is_signalled and not self._item.gang
            self._keeps_directory = warm.release(self.context if is_sound else None)
            self._warm = self._session = None
        return self._keeps_directory

    async def _launch(self) -> None:
        """Start the current command, or send the item to the warm process that runs it. Raises OSError."""
        executor, command, warm = self._executor, self._command, self._warm
        if command is not None and command.lock is not None and not self._lock.try_acquire(command.lock):
            self._log.note(f"ringraft: another item runs the same {command.name}; waiting for it")
            return
        if command is not None and self.context.logs_commands:
            self._log.announce(invocation.command_lines(command.arguments, command.seed, command.request))
        if command is not None and self.context.recording is not None:
            self.context.recording.seed = command.seed
        if command is not None:
            await self._watch_inputs(command)
        if warm is None:
            config = self._description["config"]
            own = input_variables(executor, config, self.context) | traced()
            stdin = b"" if command else json.dumps(config).encode()
            self._session = await Session.start(executor, command, self.context, self._variables(own), stdin, self._log)
        else:
            await self._whole_files.begin()
            self._session = await warm.run(command, self._variables(None), self._request(), self._log)
        self._session.child.requested_gb = self._item.needs.memory_gb or 0
        if self._is_signalled:  # The signal came while the process started, so it has nothing to save.
            self._session.kill()

    async def _watch_inputs(self, command: Command) -> None:
        for name, watcher in self._warm.opened.items() if self._warm is not None else ():
            if name != command.name and watcher.is_watching:
                await in_thread(watcher.pause)
        if self.context.checks_inputs:
            await self._as_user(self._watcher(command).watch, command.inputs, self.context.run)
        elif self._warm is not None:
            self._watcher(command).skip(command.inputs)

    def _watcher(self, command: Command) -> OpenedFiles:
        if self._warm is not None:
            return self._warm.opened[command.name]
        self._opened = self._opened or OpenedFiles()
        return self._opened

    async def _launch_again(self) -> None:
        try:
            await self._launch()
        except OSError as error:
            self._outcome = AttemptFailure(f"cannot start the executor: {error}", True)

    def _variables(self, own: Mapping[str, str] | None) -> Callable[[RunContext, Path | None], dict[str, str]]:
        """Return the builder of the environment. Without ``own`` it is for a warm process, and names no item's file."""

        def variables(context: RunContext, link: Path | None) -> dict[str, str]:
            env = environment(self._executor, context, self._gpus, cpus=self._item.needs.cpus, link=link)
            if own is not None:
                env |= {**file_variables(context), **own}
            elif not self._executor.collect:
                env["RINGRAFT_OUTPUT_DIR"] = str(context.output)
            if self._command is not None:
                env |= self._command.variables
            return with_gpu_share(env, self._item.needs.gpu)

        return variables

    def _request(self) -> bytes:
        """The item's line for a warm process."""
        description, variables = self._description.copy(), file_variables(self.context)
        del variables["RINGRAFT_ITEM_FILE"]
        if self._executor.entry_point is not None:
            description["run_dir"] = str(self.context.run)
            description["workdir"] = str(self.context.scratch)
            inputs = input_variables(self._executor, self._item.config, self.context)
            description["environment"] = variables | inputs | traced()
        line = dict(description)
        if self._executor.entry_point is None:
            line |= {name.lower(): value for name, value in traced().items()}
            for name in ("progress_file", "metrics_file", "checkpoint_dir"):
                line[name] = variables[f"RINGRAFT_{name.upper()}"]
        if self._command is not None:
            del line["files"]  # The store's path, which is internal. For a stage the name means its training set.
            line |= self._command.request or {}
        return json.dumps(line).encode() + b"\n"

    @property
    def _is_function(self) -> bool:
        request = {} if self._command is None else self._command.request or {}
        return self._executor.entry_point is not None or "function" in request

    async def _wait_for_command(self) -> tuple[int, dict[str, Any] | AttemptFailure | None]:
        """Wait until the process exits or a warm one answers. Returns an exit code, and the answer if there is one."""
        while True:
            session = self._session
            assert session is not None
            silence = None if self._warm is None else SilenceWatch(session, self._log, is_function=self._is_function)
            try:
                code = await session.wait()
            finally:
                if silence is not None:
                    silence.close()
            self.may_linger |= not session.is_gone
            if self._warm is not None and (answers := session.take_answers()):
                answer = interpret(answers, self._item.work_id)
                # A process is reusable after an error that it reported itself, but not after a protocol error.
                self._may_reuse = isinstance(answer, dict) or [answer.error] == [one.get("error") for one in answers]
                if isinstance(answer, dict) and (fault := await self._whole_files.wait(session)) is not None:
                    answer, self._may_reuse = AttemptFailure(fault, True), False
                return int(isinstance(answer, AttemptFailure)), answer
            self._may_reuse = False
            if self._is_signalled or not session.has_missed_request:
                recorded = entry_point_code(self.context.run) if self._executor.entry_point else None
                return (code or 0) if recorded is None else recorded, None
            # The process was already exiting when it got the item, which is not the item's fault.
            await self._launch_again()
            if isinstance(self._outcome, AttemptFailure):
                return 1, self._outcome

    def _declared_outcome(self, code: int, answer: dict[str, Any] | AttemptFailure | None) -> Finished | AttemptFailure:
        if isinstance(answer, AttemptFailure):
            return replace(answer, error=printable(answer.error, ERROR_CHARS_MAX))
        if answer is not None:
            return checked_result(answer)
        if code == 0 and self._warm is not None and self._executor.entry_point is None:
            return AttemptFailure(f"the warm program exited without an answer; {HOW_TO_ANSWER}", True)
        return ending(self.context.run, code, self._last_line(code))

    async def _judged(self, outcome: Finished | AttemptFailure) -> Finished | AttemptFailure:
        """The outcome of a declared executor, without the worker's own key, or a failure if it has diverged."""
        if self._item.work_type not in CHECKED_TYPES or not isinstance(outcome, Finished):
            return outcome
        if isinstance(outcome.result, dict):
            outcome.result.pop(UNREAD_INPUTS, None)
        if not self._is_training or (error := await in_thread(self._divergence, outcome.result)) is None:
            return outcome
        self._may_reuse = False  # A warm process may hold the weights that have diverged.
        self._log.note(error)
        return AttemptFailure(printable(error, ERROR_CHARS_MAX), True)

    def _divergence(self, result: Any) -> str | None:
        return divergence.fault(result, self.context.run / METRICS_FILE, self.context.uid)

    def _last_line(self, code: int) -> str:
        self._log.flush()
        has_printed = self._session is not None and self._session.has_printed
        read = self._log.last_words if code else self._log.last_line
        return read(ERROR_CHARS_MAX - 100) if has_printed else ""

    def _has_much_to_read(self) -> bool:
        assert self._session is not None
        is_long = self._session.output_bytes > SHORT_OUTPUT_BYTES_MAX
        return is_long or has_entries(self.context.output) or os.path.lexists(f"{self.context.run}/{RESULT_FILE}")

    async def _follow_plan(
        self, step: Callable[[], Command | Finished | AttemptFailure | None], *, may_block: bool
    ) -> None:
        """Run one step of the plan, and take its next command or the outcome."""
        try:
            # A thread costs more than a step with little to do. The loop's own thread never acts as another user.
            is_quick = self._executor.is_plan_light and not may_block and self.context.user is None
            outcome = step() if is_quick else await self._as_user(step)
        except (ArgumentError, ProgramFailed, FileMissing, StoreError, OSError) as error:
            outcome = raised(error)
        except Exception as error:
            logger.exception("a plan failed unexpectedly action=plan_broke work_id=%s", self._item.work_id)
            outcome = raised(error)
        if isinstance(outcome, Command) and self._is_signalled:
            outcome = AttemptFailure(f"{outcome.name} was stopped by SIGTERM", True)
        while self._notes:
            self._log.note(self._notes.pop(0))
        if isinstance(outcome, AttemptFailure):
            self._log.note(outcome.error)
            self._outcome, self._may_reuse = replace(outcome, error=printable(outcome.error, ERROR_CHARS_MAX)), False
        elif isinstance(outcome, Finished):
            self._outcome = outcome
        else:
            self._command = outcome

    async def _as_user(self, function: Callable[..., T], *arguments: object) -> T:
        def call() -> T:
            with acting_as(self.context.user):
                return function(*arguments)

        return await in_thread(call)

    def _begin(self, *, is_empty: bool) -> Command | None:
        """Fill the working directory, and return the plan's first command. Blocks on the disk."""
        if is_empty and (bundle := self.context.bundle) is not None:
            populate(self.context.scratch, bundle)
        command = None
        if self._executor.plan is not None:
            task = task_of(self._description | {"scratch": str(self.context.scratch)}, self.context.run)
            self._steps = self._executor.plan(task, self._notes.append)
            command = next(self._steps)
        if self.context.keeps_workdir:
            self.workdir_before = survey(self.context.scratch)
        return command

    def _resume(
        self, code: int, answer: dict[str, Any] | AttemptFailure | None, last_line: str
    ) -> Command | Finished | AttemptFailure:
        """Give a command's output to the plan. Blocks on the disk. Raises ProgramFailed, and what the plan raises."""
        assert self._steps is not None and self._command is not None and self._session is not None
        name, last_line = self._command.name, last_line[:LAST_LINE_CHARS_MAX]
        # Self-play may say how many games it has written. Its plan decides whether they count.
        has_stopped_early = self._is_signalled and code == 0 and self._item.work_type == "selfplay"
        if (self._is_signalled or answer is None) and not has_stopped_early:
            check_exit(self._command, code, last_line, is_stopped=self._is_signalled)
        if isinstance(answer, AttemptFailure):
            raise (ProgramFailed if answer.retryable else WrongResult)(f"{name}: {answer.error}")
        if answer is not None:
            reply = answer["result"] if isinstance(answer.get("result"), dict) else None
        elif self._warm is not None and not has_stopped_early:
            raise ProgramFailed(f"{name} exited without an answer; {HOW_TO_ANSWER}")
        else:
            reply = next(reversed(self._session.take_answers()), None)
        if self._is_training:  # Before the plan, which would fail without retries if the training left no model.
            written = read_json(self.context.run / RESULT_FILE)
            result = written.get("result") if isinstance(written, dict) else None
            if error := self._divergence(reply if result is None else result):
                raise ProgramFailed(error)
        opened = self._watcher(self._command).verdicts(self._command.inputs) if self.context.checks_inputs else {}
        output = Output(None if reply is TOO_LONG else reply, last_line, reply is TOO_LONG, opened, has_stopped_early)
        return self._send(output)

    def _send(self, output: Output) -> Command | Finished | AttemptFailure:
        assert self._steps is not None
        try:
            return self._steps.send(output)
        except StopIteration as end:
            return checked_result({"result": end.value, "artifacts": []})


def has_diverged(outcome: Finished | AttemptFailure) -> bool:
    return isinstance(outcome, AttemptFailure) and outcome.error.startswith(DIVERGED)


def check_exit(command: Command, code: int, last_line: str, *, is_stopped: bool) -> None:
    """Raise ProgramFailed unless a plan's command has exited with 0 and was not stopped."""
    name, program = command.name, command.arguments[0]
    if is_stopped and code != -signal.SIGKILL:
        how = "was stopped by SIGTERM"  # Also after exit code 0: a program that stops early has not done all its work.
    elif code == CANNOT_EXECUTE and (why := last_line.removeprefix(f"{CANNOT_START}{program}: ")) != last_line:
        raise ProgramFailed(f"{name}: {CANNOT_START}{program!r}: {why}")
    elif code < 0:
        how = f"was ended by signal {-code} ({signal.strsignal(-code)})"
    elif code > 0:
        how = f"failed with exit code {code}"
    else:
        return
    raise ProgramFailed(f"{name} {how}: {last_line}" if last_line else f"{name} {how}, without output")
