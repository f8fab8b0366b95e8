"""An attempt at an item of continuous self-play: it is filled from an engine (``engine.py``), which it may start.

When the item has what it waits for, the attempt asks the cluster for a successor and hands the engine over to that.
Without one it stops the engine, so the last files are still its own. ``state/training/continuous.py`` has the reasons.

An engine's fault must neither lose its games nor go unnoticed, but an attempt has only one outcome. So an item that has
games completes, and its successor fails.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple, Protocol, TypedDict

from ringraft.items import invocation
from ringraft.items.endings import ERROR_CHARS_MAX, AttemptFailure, ProgramFailed, raised
from ringraft.items.item_fields import ENGINE_GRACE_DEFAULT_S
from ringraft.payloads.games import ModelConfig, SelfplayResult
from ringraft.responses.work import WorkItem
from ringraft.state.training.results import UNPLAYED_GAMES
from ringraft.worker.executors import Executor
from ringraft.worker.files.scratch import in_thread
from ringraft.worker.files.staging import Wait
from ringraft.worker.item import ProgramRun
from ringraft.worker.machine.user import acting_as
from ringraft.worker.plan import Command, Output, Stream
from ringraft.worker.process.announcements import fill_item
from ringraft.worker.process.engine import Engine
from ringraft.worker.process.fork_server import ITEM_FILE
from ringraft.worker.process.run_context import RunContext
from ringraft.worker.process.run_files import Finished, checked_result, make_directories, prepare_item
from ringraft.worker.process.session import Session
from ringraft.worker.process.stopping import Stopper
from ringraft.worker.process.supervisor import LAST_LINE_CHARS_MAX, Program, check_exit
from ringraft.worker.process.warm import WarmPool
from ringraft.worker.reporting.logs import ItemLog

ASK_AGAIN_S: Final = 1.0
OVERDUE_REPORTS: Final = 10
"""An engine is suspended when its item has been due for this many times ``report_s``, because it cannot be sent."""
EARLY_REPORTS: Final = 10
EARLY_REPORT_S_MIN: Final = 5.0
TIMEOUT_SHARE: Final = 0.8
"""An item with games ends after this share of its time limit, because a timeout would lose them."""
SILENCE_FACTOR: Final = 5
SILENCE_S_MIN: Final = 1800.0
"""Without a time limit, an engine hangs when it announces nothing for this factor times its longest silence so far."""
HUNG_GRACE_S: Final = 2.0
"""The default grace period of an engine that hangs."""
WARM_UP_FACTOR: Final = 3
"""An engine's rate counts once it has played an item's games, and has run this many times as long as its first took."""
FIRST_SILENCE_S: Final = 86_400.0
"""Nothing tells how long its first games take."""


class Question(NamedTuple):
    """The fields of ``POST /work/successor`` that describe the engine."""

    games: int
    is_due: bool
    switches_models: bool
    warm_up_s: float
    is_early: bool = False


class Answer(NamedTuple):
    successor: WorkItem | None = None
    stop: str | None = None
    """Why the engine must stop. With neither field, the item goes on."""


class EngineFacts(TypedDict, total=False):
    """The ``engine`` of an item's result."""

    item: int
    """The number of this item among the engine's."""
    warms_up: bool
    game_us: int
    """The time for one game, once it has warmed up."""
    warm_up_ms: int
    stopped: str
    crashed: bool
    killed: bool


class Succession(Protocol):
    """An attempt's way to its successor."""

    async def ask(self, question: Question) -> Answer: ...

    def hand_over(self, successor: WorkItem, engine: Engine | None) -> None:
        """Begin the successor with the engine. Without one, release it."""


def silence_limit_s(longest_silence_s: float | None) -> float:
    """Return when an engine without a time limit hangs. ``longest_silence_s`` is None until its first games."""
    return FIRST_SILENCE_S if longest_silence_s is None else max(SILENCE_S_MIN, SILENCE_FACTOR * longest_silence_s)


def report_interval_s(item: ProgramRun, stream: Stream) -> float:
    """Return the length of a report. Games without a model are fast, and a loop wants few, so it hears sooner."""
    if stream.model is not None or not item.is_of_loop:
        return stream.report_s
    return min(stream.report_s, max(EARLY_REPORT_S_MIN, stream.report_s / EARLY_REPORTS))


async def is_continuous(executor: Executor, context: RunContext) -> bool:
    """Return whether an item's program is an engine."""
    read, bundle = executor.continuous, context.bundle
    if read is None or bundle is None:
        return False

    def as_user() -> bool:
        with acting_as(context.user):
            return read(bundle.directory)

    return await in_thread(as_user)


class ContinuousProgram(Program):
    """Without a ``succession``, as in ``game check``, the engine is stopped when the item has its ``num_games``."""

    def __init__(
        self,
        executor: Executor,
        item: ProgramRun,
        context: RunContext,
        log: ItemLog,
        gpus: Sequence[str] | None,
        succession: Succession | None = None,
        engine: Engine | None = None,
    ) -> None:
        super().__init__(executor, item, context, log, gpus)
        self.may_linger = True
        self._succession, self._engine = succession, engine
        self._pool: WarmPool | None = None
        self._loop = asyncio.get_running_loop()
        self._stopper = Stopper()
        self._is_report = succession is not None and item.campaign is not None
        self._asking: asyncio.Task[Answer] | None = None
        self._hang: AttemptFailure | None = None
        self._why_stopped: str | None = None
        self._is_wait_noted = False

    async def start(self, pool: WarmPool | None = None, surroundings: Mapping[str, Any] | None = None) -> Program:
        assert pool is not None
        self._pool, context, is_new = pool, self.context, self._engine is None
        try:
            await pool.admit(self._executor, self._item, context, self._gpus, program=None)
            self._engine = self._engine or Engine(context, self._executor.bundle_of(self._item))
            self.context = replace(context, workdir=self._engine.context.scratch)
            make_directories(self.context)
            await prepare_item(self._executor, self._item, context, surroundings)
            self._expect_model()
            await self._follow_plan(partial(self._begin, is_empty=is_new), may_block=True)
            if self._outcome is None:
                await self._launch()
        except BaseException:
            self.release()
            raise
        return self

    @property
    def pid(self) -> int | None:
        return None if self._engine is None else self._engine.pid

    @property
    def session(self) -> Session | None:
        return None if self._engine is None else self._engine.session

    def terminate(self) -> None:
        self._is_signalled = True
        if self._engine is not None:
            self._engine.terminate()

    def kill(self) -> None:
        self._is_signalled = True
        if self._engine is not None:
            self._engine.kill()

    def release(self) -> bool:
        engine, self._engine = self._engine, None
        if engine is not None and self._pool is not None:
            self._pool.end_other(engine.end())
        return super().release()

    async def wait(self) -> int:
        if self._outcome is not None:
            return 0
        assert self._engine is not None and self._command is not None and self._command.stream is not None
        engine = self._engine
        if engine.session is not None:
            engine.session.child.requested_gb = self._item.needs.memory_gb or 0
        try:
            successor = await self._fill(engine, self._command.stream)
            fault = self._fault_of(engine)
            keeps_games = engine.has_data and self._succession is not None and self._is_of_loop
            if successor is None and fault is not None and keeps_games and not self._is_signalled:
                successor = (await self._ask(engine, is_due=True)).successor
        finally:
            self._stopper.detach()
            if self._asking is not None:
                self._asking.cancel()
        if fault is not None and keeps_games:
            self._log.note(fault.error)
        facts = self._facts(engine, fault, has_successor=successor is not None)
        files = engine.end_item()
        if successor is not None and self._succession is not None:
            self._engine = engine if self._is_signalled else None
            self._succession.hand_over(successor, None if self._is_signalled else engine)

        def finish() -> Finished | AttemptFailure:
            result = fill_item(files, self.context.output, self.context.run)
            if fault is not None and not keeps_games:
                return engine.explain(fault)
            games = SelfplayResult.of(result).games or 0
            if not self._is_report and not games:
                self.has_given_way = bool(self._why_stopped) and fault is None
                raise ProgramFailed("selfplay was stopped before it announced a game")
            return self._conclude(facts | result | self._unplayed(games))

        await self._follow_plan(finish, may_block=True)
        return engine.exit_code or 0

    @property
    def _is_of_loop(self) -> bool:
        """Whether more items of the same kind follow. A single item fails, and keeps its files as partial artifacts."""
        return self._is_report or self._item.is_of_loop

    @property
    def _num_games(self) -> int:
        assert self._command is not None and self._command.stream is not None
        return self._command.stream.num_games

    def _expect_model(self) -> None:
        assert self._engine is not None
        if (model := ModelConfig.of(self._item.config).model) is not None:
            self._engine.expect_model(model)

    async def _launch(self) -> None:
        engine, command = self._engine, self._command
        assert engine is not None and command is not None
        started_with = engine.command or command
        if self.context.logs_commands:
            self._log.announce(invocation.command_lines(started_with.arguments, started_with.seed, None))
            if engine.earlier_games:
                self._log.announce(invocation.played_line(engine.earlier_games))
        if self.context.recording is not None:
            self.context.recording.seed = command.seed
        if self.context.checks_inputs:
            await self._as_user(self._watcher(command).watch, command.inputs, self.context.run)
        if engine.command is None:
            await self._as_user((engine.context.run / ITEM_FILE).write_text, json.dumps(self._description))
        await engine.serve(self._executor, command, self._variables({}), self._log)
        if self._is_signalled:
            engine.terminate()

    async def _fill(self, engine: Engine, stream: Stream) -> WorkItem | None:
        """Wait until the item has a successor, which is returned, or the engine has exited."""
        begun_s, due_since_s = self._loop.time(), math.inf
        limit_s = TIMEOUT_SHARE * (self._item.timeout_s or math.inf)
        report_s = min(report_interval_s(self._item, stream), limit_s / 2) if self._is_report else math.inf
        # A loop has the rest of an item played later, so its engine can give way before the item has its games.
        ask_s = stream.report_s if self._is_of_loop and self._succession and not self._is_report else report_s
        ask_at_s = begun_s + ask_s
        while engine.exit_code is None or self._asking is not None:
            now_s = self._loop.time()
            is_over = now_s - begun_s >= min(report_s, limit_s) or (not self._is_report and self._has_enough(engine))
            is_due = engine.is_full or (engine.has_data and is_over)
            if is_due and due_since_s == math.inf:
                due_since_s = ask_at_s = now_s
            # A stopping worker releases the successor, so this item must wait for the engine's last files.
            is_leaving = self._is_signalled and engine.exit_code is None
            if self._asking is not None and self._asking.done() and not is_leaving:
                answer, self._asking = self._asking.result(), None
                if answer.successor is not None:
                    engine.suspend(False)
                    return answer.successor
                ask_at_s = now_s + (min(ASK_AGAIN_S, report_s) if is_due else ask_s)
                if answer.stop is not None:
                    self._stop(engine, answer.stop)
                continue
            self._check_silence(engine)
            if engine.fault is not None or self._hang is not None:
                self._stop(engine, "")
            if self._why_stopped is None and not self._is_signalled:
                self._suspend_if_behind(engine, now_s - due_since_s > OVERDUE_REPORTS * stream.report_s)
                if now_s >= ask_at_s and self._asking is None and engine.exit_code is None:
                    self._asking = asyncio.create_task(self._ask(engine, is_due=is_due), name="successor")
                    self._asking.add_done_callback(lambda _: engine.changed.set())
            elif self._is_signalled and self._asking is not None and engine.exit_code is not None:
                break  # The cluster may be unreachable. A successor that it has granted is released, or expires.
            engine.changed.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(ask_at_s - now_s if 0 < ask_at_s - now_s < ASK_AGAIN_S else ASK_AGAIN_S):
                    await engine.changed.wait()
        return None

    def _suspend_if_behind(self, engine: Engine, is_overdue: bool) -> None:
        """Only the end of the item lets it go on, so the reason shows until then."""
        engine.suspend(engine.is_full or is_overdue)
        if is_overdue and not self._is_wait_noted:
            self._is_wait_noted = True
            self._log.note(Wait("waiting to send its games, so selfplay is suspended: the worker's uploads are behind"))

    def _has_enough(self, engine: Engine) -> bool:
        return engine.games >= self._num_games

    async def _ask(self, engine: Engine, *, is_due: bool) -> Answer:
        assert self._command is not None and self._command.stream is not None
        if self._succession is None:
            return Answer(stop="the item has its games")
        stream, age_s = self._command.stream, self._loop.time() - engine.started_s
        warm_up_s = round(max(stream.report_s, engine.first_games_s or age_s), 3)
        is_early = not is_due and not self._is_report
        return await self._succession.ask(Question(engine.games, is_due, stream.switches_models, warm_up_s, is_early))

    def _stop(self, engine: Engine, why: str) -> None:
        """Stop the engine. ``why`` is empty for a fault."""
        if self._why_stopped is not None or engine.exit_code is not None:
            return
        self._why_stopped = why
        if why:
            self._log.announce(f"ringraft: stopping selfplay, because {why}")
        self._stopper.attach(engine, lambda: None)
        if self._hang is not None:
            self._stopper.print_stacks(engine.pid, self._log.announce)
        self._stopper.stop(self._grace_s)

    @property
    def _grace_s(self) -> float:
        if (grace_s := self._item.grace_s) is not None:
            return grace_s
        return ENGINE_GRACE_DEFAULT_S if self._hang is None else HUNG_GRACE_S

    def _check_silence(self, engine: Engine) -> None:
        """The time limits of its items do not end a hung engine, because each new model begins another item."""
        timeout_s = self._item.timeout_s
        limit_s = timeout_s or silence_limit_s(None if engine.first_games_s is None else engine.longest_silence_s)
        if engine.silence_s > limit_s:
            fix = "raise its timeout_s" if timeout_s else "give its stage a timeout_s"
            error = f"selfplay has announced no games for {limit_s:,.0f} s; if it needs that long, {fix}"
            self._hang = self._hang or AttemptFailure(error, True)

    def _fault_of(self, engine: Engine) -> AttemptFailure | None:
        """Return what was wrong with an engine that has exited. It is kept with the engine, for the successor."""
        engine.fault = engine.fault or self._hang
        is_stopped = self._why_stopped is not None or self._is_signalled
        if engine.fault is None and engine.exit_code is not None and not is_stopped:
            assert self._command is not None
            self._log.flush()
            try:
                check_exit(self._command, engine.exit_code, self._log.last_words(LAST_LINE_CHARS_MAX), is_stopped=False)
                if self._is_report or not self._has_enough(engine):
                    raise ProgramFailed("selfplay exited with 0, but a continuous stage must play until it is stopped")
            except ProgramFailed as error:
                engine.fault = raised(error)
        return engine.fault if engine.exit_code is not None else None

    def _facts(self, engine: Engine, fault: AttemptFailure | None, *, has_successor: bool) -> dict[str, Any]:
        """Return what an item's result says of its engine. ``crashed`` marks a fault that fails no later item."""
        assert engine.command is not None
        about: EngineFacts = {"item": engine.items}
        games, run_s = engine.earlier_games + engine.games, self._loop.time() - engine.started_s
        if games < self._num_games or run_s < WARM_UP_FACTOR * (engine.first_games_s or math.inf):
            about["warms_up"] = True
        else:
            about["game_us"] = round(1e6 * run_s / games)
        about["warm_up_ms"] = round(1000 * (engine.first_games_s or run_s))
        if self._why_stopped or self._is_signalled:
            about["stopped"] = self._why_stopped or "its worker was told to stop"
        if fault is not None and not has_successor:
            about["crashed"] = True
        warning = None if fault is None else fault.error[:ERROR_CHARS_MAX]
        if engine.was_killed and fault is None:
            about["killed"] = True
            warning = (
                "selfplay was killed, because it had not exited at the end of its grace period, so finished games "
                "may be lost; make it exit sooner, or raise selfplay.grace_s in game.yaml"
            )
            self._log.note(f"warning: {warning}")
        facts = SelfplayResult.fields(engine=about, seed=engine.command.seed)
        return facts if warning is None else facts | SelfplayResult.fields(warning=warning)

    def _unplayed(self, games: int) -> dict[str, int]:
        return {} if self._is_report or games >= self._num_games else {UNPLAYED_GAMES: self._num_games - games}

    def _conclude(self, result: dict[str, Any]) -> Finished | AttemptFailure:
        """Give the result to the plan, which ends with it. Blocks on the disk."""
        assert self._steps is not None and isinstance(self._command, Command)
        is_checked = self.context.checks_inputs and SelfplayResult.of(result).games
        opened = self._watcher(self._command).verdicts(self._command.inputs) if is_checked else {}
        try:
            self._steps.send(Output(result, "", opened=opened))
        except StopIteration as end:
            return checked_result({"result": end.value, "artifacts": []})
        raise AssertionError("the plan of continuous self-play has one command")
