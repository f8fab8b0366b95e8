"""One attempt at an item, from claim to report."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import signal
from collections.abc import Coroutine, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, TypeVar

from ringraft.base.bundle import BundleError
from ringraft.base.endings import ERROR_CHARS_MAX
from ringraft.client import ApiError, ClientError
from ringraft.data.store import StoreError
from ringraft.data.transfer import TransferFailed
from ringraft.telemetry import trace
from ringraft.worker.attempt.gang import gang_variables
from ringraft.worker.bundles.cache import Bundles, SetupFailed
from ringraft.worker.bundles.setup_failover import SetupFailover
from ringraft.worker.executors import Executor, Resolved, SecretMissing
from ringraft.worker.files.checkpoints import Checkpoints
from ringraft.worker.files.scratch import has_entries, remove_if_small, remove_tree
from ringraft.worker.files.staging import TRAINING_DATA_TYPES, Staging, named_files, storage_failure
from ringraft.worker.machine.gpus import Gpus
from ringraft.worker.process.run_context import INPUTS_DIRECTORY, RunContext
from ringraft.worker.process.session import (
    Finished,
    ItemProcess,
    attempt_of,
    fatal_signal,
    note_finished,
    read_progress,
)
from ringraft.worker.process.stopping import GRACE_S, Stopper
from ringraft.worker.process.warm import WarmAttempt, WarmPool
from ringraft.worker.reporting.batches import Batches
from ringraft.worker.reporting.capture import Uploader
from ringraft.worker.reporting.logs import ItemLog, Logs
from ringraft.worker.reporting.metrics import MetricsReader
from ringraft.worker.reporting.redaction import Redactor
from ringraft.worker.reporting.reports import CREDENTIAL_STATUSES, Cluster, Reports
from ringraft.worker.task import METRICS_FILE, ArgumentError

logger = logging.getLogger(__name__)

START_RETRY_S: Final = 0.5
REPLICATE_RETRY_S: Final = 1.0
REPLACED_CODES: Final = frozenset({"stale_token", "not_found", "forbidden"})
"""Renewal errors which mean that this worker may no longer save the item's checkpoint."""
BATCHED_S_MAX: Final = 1.0
"""An item that ran longer than this gets its own fsync and request, even if its type is usually short."""
FAULTS_SHOWN: Final = 5
T = TypeVar("T")


class _Stopped(Exception):
    """The run was stopped during a wait."""


@dataclass(frozen=True, slots=True)
class Services:
    """The components of a worker that all its attempts share."""

    staging: Staging
    gpus: Gpus
    bundles: Bundles
    failover: SetupFailover
    uploader: Uploader
    processes: WarmPool
    checkpoint_s: float


class Run:
    """Takes one leased item through its attempt: inputs, program, artifacts and report."""

    def __init__(
        self,
        item: dict[str, Any],
        executor: Executor | None,
        context: RunContext,
        services: Services,
        since_s: float,
        batches: Batches | None,
        lease_safe_until_s: float,
    ) -> None:
        """``batches`` is given for an item that is expected to be short.

        Until ``lease_safe_until_s``, by the loop's clock, the lease cannot have expired.
        """
        self.work_id: str = item["work_id"]
        self.work_type: str = item["work_type"]
        self.completed_in_s: float | None = None
        """The run time of a completed item. None while it runs, and after any other outcome."""
        self.token: int = item["lease"]["token"]
        self.directory = context.run
        self.progress: Any = None
        self.task: asyncio.Task[None] | None = None
        self.is_passed_on = False
        """True if the item was released because this worker cannot run it."""
        self.grace_s: float | None = item.get("grace_s", executor and executor.grace_s)
        """The grace period that the item, its stage or its executor sets."""
        self.is_saving = False
        """True while the checkpoint of a program that ended without finishing is being stored."""
        self._services = services
        self._batches = batches
        self._lease_safe_until_s = lease_safe_until_s
        self._starting: asyncio.Task[None] | None = None
        self._is_over = False
        self._waits: dict[asyncio.Timeout, asyncio.Event] = {}
        """The wait in progress, and the event that aborts it."""
        self._capture = services.uploader.capture(item)
        self._checkpoints: Checkpoints | None = None
        self._redactor = Redactor()
        self._stopper = Stopper()
        self._abandoned = asyncio.Event()
        """Set when the run is killed without a grace period. Nothing is saved then."""
        self._bundle = None if executor is None else executor.bundle
        """The SHA-256 of the bundle to run. A declared executor ignores the item's bundle."""
        if item.get("game") and not (executor is not None and executor.is_declared):
            self._bundle = item["game"]["bundle"]
        self._item = item
        self._executor = executor
        self._context = context
        self._stop_event = asyncio.Event()
        """Set when the run is stopped. It aborts any wait in progress."""
        self._sending: asyncio.Task[None] | None = None
        self._sent: Any = None
        """The latest progress whose files have been replicated."""
        self._since_s = since_s
        self._process: ItemProcess | WarmAttempt | None = None
        """Set while the program runs."""
        self._spawned: ItemProcess | WarmAttempt | None = None
        self._stopped: str | None = None
        self._release = False
        self._ending = False
        self._has_finished = False
        """True once the program has succeeded, and only its artifacts remain to be stored."""
        self._reported = ""
        """The verb of the spooled report. Empty until there is one."""

    def status(self, now_s: float) -> dict[str, Any]:
        """The run's entry in the worker's status."""
        return {
            "work_id": self.work_id,
            "work_type": self._item["work_type"],
            "token": self.token,
            "pid": self._process.pid if self._process else None,
            "since_s": round(now_s - self._since_s, 3),
            "progress": self.progress,
        }

    def stop(self, reason: str, *, release: bool = False, at_once: bool = False) -> None:
        """End the run: SIGTERM, then SIGKILL after the grace period, or ``at_once``.

        With ``release`` the item is returned to the queue. Otherwise nothing is reported.
        """
        if self._stopped is None:
            self._stopped = reason
            self._stop_event.set()
            self._release = release
            logger.warning(
                "stopped a run action=run_stopped work_id=%s token=%d why=%s", self.work_id, self.token, reason
            )
        if at_once:
            self._abandoned.set()
        for wait in [wait for wait, event in self._waits.items() if event.is_set()]:
            del self._waits[wait]
            wait.reschedule(0)
        self._stopper.stop(0 if at_once else GRACE_S if self.grace_s is None else self.grace_s)

    def lose(self, code: str) -> None:
        """Handle a lost lease: stop the attempt, unless it has finished and its result can still count.

        ``code`` is the renewal's error code.
        """
        is_waiting = code in ("wrong_state", "preempted")
        # After expiry or preemption a finished result still counts, unless another worker has claimed the item.
        if not (self._has_finished and is_waiting):
            self.stop(f"lease_gone:{code}", at_once=code in REPLACED_CODES)
            if is_waiting:
                self._hold()

    def _time_out(self) -> None:
        """Stop the run at its time limit. The cluster ends the lease too, but a renewal would report that later."""
        if self._process is not None:
            self.stop("timeout")
            self._hold()

    def _hold(self) -> None:
        if self._checkpoints is not None and (self._process is not None or self.is_saving):
            self._checkpoints.hold()

    def orphan(self) -> None:
        """Stop an unfinished run after a long loss of contact, because the item may be running elsewhere by now."""
        if not self._has_finished:
            self.stop("orphaned", release=True)

    def terminate(self, grace_s: float) -> None:
        """Ask the process to exit within ``grace_s``. If it does not complete the item, the item is released."""
        self._ending = True
        self._stopper.stop(grace_s)
        if self._process is None and self.grace_s is not None and not self._has_finished:
            self.stop("drained", release=True)

    async def run(self, cluster: Cluster, reports: Reports, logs: Logs) -> None:
        """Start the item, run it and spool its report, within the item's trace. Cancellation kills the process."""
        within = trace.span_context_of(self._item.get("traceparent"))
        facts: trace.Attributes = {
            "ringraft.work_id": self.work_id,
            "ringraft.work_type": self.work_type,
            "ringraft.attempt": attempt_of(self._item),
        }
        span = trace.tracer.begin(f"attempt {self.work_type}", "CONSUMER", facts, within=within, context=within)
        trace.serve(span.context)
        try:
            with contextlib.nullcontext() if self._bundle is None else self._services.bundles.in_use(self._bundle):
                await self._run(cluster, reports, logs)
            if self._bundle is not None:
                await self._services.bundles.evict()
        finally:
            outcome = self._reported or self._stopped or "lost"
            span.end({"ringraft.outcome": outcome}, has_failed=outcome == "fail")

    async def _run(self, cluster: Cluster, reports: Reports, logs: Logs) -> None:
        if await self._is_for_another_worker():
            await self._report(reports, *self._pass_on())
            return
        fault = self._fault()
        if fault is not None:
            logger.warning("cannot run an item action=bad_item work_id=%s error=%s", self.work_id, fault)
            await self._report(reports, "fail", {"error": fault, "retryable": False})
            return
        try:
            await self._read_secrets()
        except SecretMissing as error:
            await self._report(reports, "fail", {"error": str(error), "retryable": True})
            return
        try:
            verb, body = await self._attempt(cluster, logs)
        finally:
            is_reused = self._spawned is not None and self._spawned.release()
        await self._report(reports, verb, body)
        # Remove the directory last: it holds the only copy of the result until the report is spooled.
        if not is_reused and not (self._batches is not None and remove_if_small(self.directory)):
            await reports.on_disk(remove_tree, self.directory)

    async def _attempt(self, cluster: Cluster, logs: Logs) -> tuple[str | None, dict[str, Any]]:
        """Prepare, start and execute the item. Returns the verb to report, or None, and the report's body."""
        now_s = asyncio.get_running_loop().time
        try:
            with logs.open(self.work_id, self.token) as log:
                log.redactor, log.copy = self._redactor, self._capture.write
                # Prepare before the start, so that the setup does not count against the item's time limit.
                ending = await self._prepare_bundle(log)
                if ending is None and not self._start_in_batch(cluster) and not await self._start(cluster):
                    ending = ("release" if self._release else None), {}
                begun_s = now_s()
                verb, body = ending or await self._execute_in_time(cluster, log)
        finally:
            self._is_over = True
            for task in (self._sending, self._starting):
                if task is not None:
                    task.cancel()
            if self._checkpoints is not None:
                self._checkpoints.close()
        took_s = now_s() - begun_s
        if verb == "complete":
            self.completed_in_s = took_s
        if took_s > BATCHED_S_MAX:
            self._batches = None
        return verb, body

    async def _report(self, reports: Reports, verb: str | None, body: dict[str, Any]) -> None:
        """Write the report to the spool.

        It is sent after the printed output is uploaded, so that a finished item's output is complete.
        """
        if verb is not None and self._batches is not None:
            after = self._capture.close if self._capture.has_content else None
            await self._batches.report(verb, self.work_id, self.token, self._redactor.report(body), after=after)
        else:
            await self._capture.close()
            if verb is not None:
                await reports.put(verb, self.work_id, self.token, self._redactor.report(body))
        self._reported = verb or ""

    async def _is_for_another_worker(self) -> bool:
        """Whether to release the item so that another worker runs it.

        That is so if the item has uploaded code and this worker runs none, or if the item's setup has failed here and
        another capable worker has not tried it.
        """
        if self._bundle is None:
            return self._executor is None and bool(self._item.get("runs_code"))
        if self._executor is None or self._executor.setup is None:
            return True
        has_failed = self._services.bundles.has_failed(self._bundle) and self._services.failover.has_tried(self._item)
        return has_failed and await self._services.failover.should_release(self._item)

    def _pass_on(self) -> tuple[str, dict[str, Any]]:
        logger.info("released an item to another worker action=passed_on work_id=%s", self.work_id)
        self.is_passed_on = True
        return "release", {}

    async def _prepare_bundle(self, log: ItemLog) -> tuple[str | None, dict[str, Any]] | None:
        """Wait for the item's bundle. Returns None if the item can run, or else the verb and body to report."""
        if self._bundle is None:
            return None
        assert self._executor is not None and self._executor.setup is not None
        try:
            preparing = self._services.bundles.prepare(self._bundle, self._executor.setup, self.work_id, log)
            self._context = replace(self._context, bundle=await self._unless_stopped(preparing))
        except _Stopped:
            return self._stopped_ending()
        except SetupFailed as error:
            if await self._services.failover.should_release(self._item):
                return self._pass_on()
            return "fail", {"error": str(error)[:ERROR_CHARS_MAX], "retryable": True}
        except (TransferFailed, BundleError, ArgumentError) as error:
            log.note(str(error))
            return "fail", {"error": str(error)[:ERROR_CHARS_MAX], "retryable": isinstance(error, TransferFailed)}
        await self._services.bundles.evict()
        return None

    async def _read_secrets(self) -> None:
        """Add the item's secrets to its variables. Raises SecretMissing."""
        config = self._item.get("config") or {}
        if self._executor is not None and self._executor.secrets is not None and config.get("secrets"):
            secrets = await asyncio.to_thread(self._executor.secrets, config)
            self._context = replace(self._context, variables=secrets)
            self._redactor = Redactor(secrets.values())

    def _fault(self) -> str | None:
        if self._executor is None:
            return f"this worker has no executor for work_type {self._item['work_type']!r}"
        refusal = self._executor.refusal and self._executor.refusal(self._item)
        return refusal or self._executor.fault(self._item.get("config") or {})

    def _start_in_batch(self, cluster: Cluster) -> bool:
        """Queue the start of a short item, which then runs without waiting for the answer. False if that is unsafe.

        An item whose earlier lease was lost may be crashing its workers. Its start must be recorded before it runs,
        because only a started attempt counts against ``max_attempts``.
        """
        is_new = all(entry["outcome"] == "released" for entry in self._item.get("history") or ())
        is_leased = asyncio.get_running_loop().time() < self._lease_safe_until_s
        if self._batches is None or not is_new or not is_leased or self._stopped is not None or self._ending:
            return False

        async def start_alone() -> None:
            if not await self._start(cluster) and not self._ending:
                self.stop("start_refused")

        def on_failure() -> None:
            if not self._is_over:
                self._starting = asyncio.create_task(start_alone())

        self._batches.start(self.work_id, self.token, on_failure)
        return True

    async def _start(self, cluster: Cluster) -> bool:
        """Tell the cluster that the item is running. Returns False if the lease is lost or the run is stopped."""
        while self._stopped is None and not self._ending:
            try:
                await cluster.post("/work/start", {"work_id": self.work_id, "token": self.token})
            except ApiError as error:
                # A rejected credential may be about to be replaced, and the lease is still valid.
                if not error.retryable and error.status < 500 and error.status not in CREDENTIAL_STATUSES:
                    logger.warning(
                        "cannot start an item, because its lease is lost action=start_refused work_id=%s error=%s",
                        self.work_id,
                        error,
                    )
                    return False
            except ClientError as error:
                # Keep trying. The renewal loop stops this run if the lease is lost.
                logger.info(
                    "cannot start an item yet; retrying action=start_waits work_id=%s error=%s", self.work_id, error
                )
            else:
                return True
            await asyncio.sleep(START_RETRY_S)
        self._release = self._release or self._ending
        return False

    async def _stage_inputs(self, log: ItemLog) -> None:
        """Fetch and stage the item's input files. Waits are noted in its log. Raises TransferFailed."""
        assert self._executor is not None
        note = log.note
        config = self._item.get("config") or {}
        if not self._executor.files(config) and not self._item.get("progress"):
            return
        missing = await self._services.staging.fetch(self._executor.files(config), note)
        if missing and not self._executor.can_do_without(config, missing):
            raise TransferFailed("; ".join(list(missing.values())[:FAULTS_SHOWN]))
        for name in missing:
            note(f"continuing without file {name}")
            logger.warning(
                "continuing without an input file action=file_lacks work_id=%s sha256=%s", self.work_id, name
            )
        for error in (await self._services.staging.fetch(named_files(self._item.get("progress")), note)).values():
            # Without its checkpoint the item starts from the beginning.
            logger.warning("cannot fetch a checkpoint action=checkpoint_lost work_id=%s error=%s", self.work_id, error)
        if self._executor.inline is None:
            inputs = await self._services.staging.stage(self._executor.files(config), self.directory / INPUTS_DIRECTORY)
            self._context = replace(self._context, inputs=inputs)

    async def _store_artifacts(self, ending: Finished, log: ItemLog) -> tuple[str | None, dict[str, Any]]:
        """Store and replicate the artifacts, however long that takes, and return the report."""
        self._has_finished = True
        assert self._spawned is not None
        if not ending.artifacts and not (self._context.collects and has_entries(self._context.output)):
            is_listed = self._context.collects and ending.artifacts is None
            return "complete", (replace(ending, artifacts=[]) if is_listed else ending).body()
        sources = self._spawned.context.sources
        await asyncio.to_thread(note_finished, self.directory, Finished(**self._redactor.report(ending.body())))
        try:
            kept = await self._unless_stopped(self._services.staging.keep(ending.artifacts, sources, log.note))
            await self._unless_stopped(self._replicate(kept.files))
        except _Stopped:
            return self._stopped_ending()
        except StoreError as error:
            return "fail", storage_failure(error)
        return "complete", replace(ending, artifacts=kept.artifacts).body()

    async def _replicate(self, files: Sequence[str]) -> None:
        while True:
            try:
                return await self._services.staging.send(files, is_training_data=self.work_type in TRAINING_DATA_TYPES)
            except TransferFailed as error:
                message = "artifacts are not replicated yet action=not_carried work_id=%s error=%s"
                logger.warning(message, self.work_id, error)
            await asyncio.sleep(REPLICATE_RETRY_S)

    async def _unless_stopped(self, work: Coroutine[Any, Any, T], stop: asyncio.Event | None = None) -> T:
        """Await ``work``. If the run is stopped first, cancel it and raise _Stopped."""
        stop = stop or self._stop_event
        # ``stop`` triggers this timeout, which costs far less than a task for each wait.
        wait = asyncio.timeout(0 if stop.is_set() else None)
        try:
            async with wait:
                if not stop.is_set():
                    self._waits[wait] = stop
                return await work
        except TimeoutError:
            if wait.expired():
                raise _Stopped from None
            raise
        finally:
            self._waits.pop(wait, None)

    def _stopped_ending(self) -> tuple[str | None, dict[str, Any]]:
        return ("release", {}) if self._release or self._ending else (None, {})

    def next_progress(self, progress: Any) -> Any:
        """The progress to send with the next renewal, or None if there is nothing new.

        Progress that names files is held back until they are replicated.
        """
        progress = self._redactor.value(progress)
        if named_files(progress):
            if progress != self._sent and (self._sending is None or self._sending.done()):
                self._sending = asyncio.create_task(self._send(progress))
            progress = self._sent
        if progress is None or progress == self.progress:
            return None
        self.progress = progress
        return progress

    async def _send(self, progress: Any) -> None:
        try:
            await self._services.staging.send(named_files(progress))
        except (TransferFailed, StoreError) as error:
            logger.warning(
                "a checkpoint is not replicated yet action=not_carried work_id=%s error=%s", self.work_id, error
            )
        else:
            self._sent = progress

    async def _resolve(self, cluster: Cluster) -> Resolved:
        """Let the executor fill in the config fields that the item omits. Raises ArgumentError, ClientError."""
        assert self._executor is not None
        if self._executor.resolve is None:
            return Resolved(self._item.get("config") or {})
        resolved = await self._executor.resolve(cluster, self._item)
        self._item = {**self._item, "config": dict(resolved.config)}
        return resolved

    async def _execute_in_time(self, cluster: Cluster, log: ItemLog) -> tuple[str | None, dict[str, Any]]:
        timeout_s = self._item.get("timeout_s")
        timer = None if timeout_s is None else asyncio.get_running_loop().call_later(timeout_s, self._time_out)
        try:
            return await self._execute(cluster, log)
        finally:
            if timer is not None:
                timer.cancel()

    async def _execute(self, cluster: Cluster, log: ItemLog) -> tuple[str | None, dict[str, Any]]:
        """Run the program to its end. Returns the verb to report, or None, and the report's body."""
        assert self._executor is not None
        checkpoints = Checkpoints(
            self._item, self.directory, self._context.user, self._services.staging, cluster, log.note
        )
        self._checkpoints = checkpoints
        try:
            resolved = await self._unless_stopped(self._resolve(cluster))
            if resolved.completion is not None:
                return "complete", resolved.completion
            gpus = await self._unless_stopped(self._services.gpus.visible(self._item, self._executor))
            await self._unless_stopped(self._stage_inputs(log))
            if "checkpoint" in self._item:
                await self._unless_stopped(checkpoints.restore())
            if self._item.get("gang"):
                variables = await self._unless_stopped(gang_variables(cluster, self._item, log.note))
                self._context = replace(self._context, variables={**self._context.variables, **variables})
            if self._stopped is not None or self._ending:
                return self._stopped_ending()
            if self._executor.inline is not None:
                done = await self._unless_stopped(self._executor.inline(cluster, self._item.get("config") or {}))
                return "complete", {"result": done}
            process = await self._services.processes.spawn(
                self._executor, self._item, self._context, log, resolved.surroundings, gpus
            )
        except _Stopped:
            return self._stopped_ending()
        except ArgumentError as error:
            return "fail", {"error": str(error), "retryable": False}
        except (TransferFailed, StoreError) as error:
            logger.warning("a file is missing action=file_missing work_id=%s error=%s", self.work_id, error)
            return "fail", {"error": str(error), "retryable": True}
        except ApiError as error:
            logger.warning("cannot read an item's dependencies action=unread work_id=%s error=%s", self.work_id, error)
            if error.retryable or error.status >= 500:
                return "release", {}
            # A released item would be claimed again at once, forever.
            return "fail", {"error": f"a dependency cannot be read: {error}", "retryable": True}
        except ClientError as error:
            logger.warning("cannot read an item's dependencies action=unread work_id=%s error=%s", self.work_id, error)
            return "release", {}
        except OSError as error:
            logger.error("cannot start a process action=spawn_failed work_id=%s error=%s", self.work_id, error)
            return "fail", {"error": f"cannot start the executor: {error}", "retryable": True}
        return await self._follow(process, checkpoints, log)

    async def _follow(
        self, process: ItemProcess | WarmAttempt, checkpoints: Checkpoints, log: ItemLog
    ) -> tuple[str | None, dict[str, Any]]:
        """Wait for a started program to exit, and store its artifacts or its checkpoint."""
        self._process = self._spawned = process
        metrics = MetricsReader(self.directory / METRICS_FILE, self._context.uid, self._redactor)
        self._capture.follow_metrics(metrics, log.note)
        checkpoints.start(lambda: process.pid, self._services.checkpoint_s)
        self._stopper.attach(process, checkpoints.before_sigterm)
        try:
            code = await process.wait()
        except asyncio.CancelledError:
            process.kill()
            self._capture.stop_following()
            raise
        finally:
            self._stopper.detach()
        self._process = None  # the pid may be reused
        self._services.gpus.end_loan(self.token)
        checkpoints.cancel_periodic()
        log.flush()
        ending = process.ending(code)
        level = logging.INFO if self._batches is None or code else logging.DEBUG
        logger.log(
            level, "the program ended action=run_ended work_id=%s token=%d code=%d", self.work_id, self.token, code
        )
        if isinstance(ending, Finished) and code == 0 and self._counts_as_done(ending, checkpoints):
            self._has_finished = True
            await self._capture.finish_metrics()
            return await self._store_artifacts(ending, log)
        await self._save(
            checkpoints, signal.SIGKILL if self._stopper.has_killed else fatal_signal(self.directory, code)
        )
        if self._stopped is not None or self._ending:
            return self._stopped_ending()
        assert not isinstance(ending, Finished)
        return "fail", {"error": ending.error, "retryable": ending.retryable}

    def _counts_as_done(self, ending: Finished, checkpoints: Checkpoints) -> bool:
        """Whether exit code 0 completes the item. Many programs also exit with 0 after they have saved on SIGTERM."""
        if self._stopped is not None and not self._release:
            return False
        if not self._stopper.has_signalled:
            return True
        return not checkpoints.has_files() and (self.grace_s is None or bool(ending.result))

    async def _save(self, checkpoints: Checkpoints, fatal: int | None) -> None:
        """Store the checkpoint, the last progress and the metrics of a program that has not finished."""
        self.is_saving = True
        with contextlib.suppress(_Stopped):
            if not self._abandoned.is_set():
                progress = self._redactor.value(await asyncio.to_thread(read_progress, self.directory))
                await self._unless_stopped(checkpoints.finish(progress, fatal), self._abandoned)
        checkpoints.close()
        await self._capture.finish_metrics()
        self.is_saving = False
