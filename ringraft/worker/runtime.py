"""The worker's main loops: claim items for free slots, run them, renew their leases, and report the results.

Startup has a fixed order. The worker first kills the processes left by its previous incarnation. It then delivers the
spool, because the cluster accepts those results only while the previous incarnation's leases are valid. Then it
registers the new incarnation, which frees those leases, and starts to claim.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, Protocol

import ringraft
from ringraft.base.clock import Clock, SystemClock
from ringraft.client import ApiError, ClientError
from ringraft.client.work import UNFIT
from ringraft.data.files import Files
from ringraft.data.store import Store, StoreError
from ringraft.data.transfer import TransferFailed
from ringraft.worker.attempt.run import Run, Services
from ringraft.worker.backlog import Backlog
from ringraft.worker.bundles.cache import Bundles
from ringraft.worker.bundles.setup_failover import PAUSE_S, SetupFailover
from ringraft.worker.executors import Executor, ExecutorError, Executors
from ringraft.worker.files.output_cleanup import tidy
from ringraft.worker.files.scratch import remove_tree
from ringraft.worker.files.staging import Staging, storage_failure
from ringraft.worker.machine import resources
from ringraft.worker.machine.gpus import Gpus
from ringraft.worker.machine.health import Health, HealthConfig
from ringraft.worker.machine.user import NoSuchUser, User
from ringraft.worker.process.cgroups import GroupConfig, Groups, NoGroups, set_up_groups
from ringraft.worker.process.launcher import Launcher
from ringraft.worker.process.run_context import COLLECTED_DIRECTORY, RunContext
from ringraft.worker.process.session import Leftover, clear_leftovers, read_progress
from ringraft.worker.process.stopping import GRACE_S
from ringraft.worker.process.warm import WarmPool
from ringraft.worker.reporting.batches import Batches, Stream
from ringraft.worker.reporting.capture import CLOSE_S, Uploader
from ringraft.worker.reporting.logs import Logs
from ringraft.worker.reporting.reports import Cluster, Reports
from ringraft.worker.reporting.spool import REPORTS_MAX, Spool
from ringraft.worker.speeds import Speeds

logger = logging.getLogger(__name__)

CLAIM_WAIT_S: Final = 20.0
"""The long-poll time of a claim."""
LENT_CLAIM_WAIT_S: Final = 2.0
"""The long-poll time while a GPU is lent, because only the next claim can offer that GPU again."""
CLAIM_ITEMS_MAX: Final = 100
REREGISTER_AFTER_S: Final = 2 * CLAIM_WAIT_S
"""After this long without contact the cluster may have removed this node, so the worker registers again."""
RENEWALS_PER_LEASE: Final = 3
"""Renewals per lease period. Two in a row may fail before the lease can expire."""
RENEW_TIMEOUT_MIN_S: Final = 1.0
SAVE_S_MAX: Final = 600.0
"""Maximum time that a stopping worker waits for a checkpoint to be stored, after the program has ended."""
ANNOUNCE_S: Final = 10.0
TIDY_S: Final = 3600.0
FINAL_REPORT_S: Final = 3.0
"""Maximum time that a stopping worker tries to reach the cluster. Undelivered reports stay in the spool."""


class WorkerConfig(HealthConfig, GroupConfig, Protocol):
    """The ``worker`` section of the settings."""

    @property
    def slots(self) -> int | None: ...
    @property
    def lease_s(self) -> float: ...
    @property
    def orphan_s(self) -> float: ...
    @property
    def drain_s(self) -> float: ...
    @property
    def warm_idle_s(self) -> float: ...
    @property
    def checkpoint_s(self) -> float: ...
    @property
    def user(self) -> str | None: ...
    @property
    def pass_environment(self) -> tuple[str, ...]: ...
    @property
    def work_types(self) -> tuple[str, ...] | None: ...
    @property
    def isolate_gpus(self) -> bool: ...
    @property
    def executors(self) -> Mapping[str, Mapping[str, Any]]: ...
    @property
    def allow_code(self) -> bool: ...
    @property
    def setup_timeout_s(self) -> float: ...
    @property
    def bundle_cache_gb(self) -> float: ...


class Worker:
    """One node's worker. ``start`` returns at once, and ``stop`` drains. The constructor raises ExecutorError.

    ``incarnation`` may be a function. A node that lost its data directory learns from the cluster that a higher
    incarnation is in use, and registration is retried until the number is high enough.
    """

    def __init__(
        self,
        *,
        node_id: str,
        incarnation: int | Callable[[], int],
        data_dir: Path,
        client: Cluster,
        config: WorkerConfig,
        addresses: tuple[str, ...] = (),
        poll_s: float = 5.0,
        clock: Clock | None = None,
        staging: Staging | None = None,
        built_in: Executors | None = None,
        admitted: Callable[[], Awaitable[None]] | None = None,
        on_registered: Callable[[Mapping[str, Any]], None] = lambda answer: None,
        open_stream: Callable[[], Stream] | None = None,
    ) -> None:
        self._node_id = node_id
        self._incarnation = incarnation if callable(incarnation) else lambda: incarnation
        self._registered: int | None = None
        """The registered incarnation. Registering a different one would revoke the leases of the running items."""
        self._client = client
        self._config = config
        self._addresses = addresses
        self._poll_s = poll_s
        self._clock = clock or SystemClock()
        self._slots = config.slots or resources.default_slots()
        self._executors = Executors.load(config.executors, config.work_types, built_in, allow_code=config.allow_code)
        data_dir = data_dir.absolute()
        self._output_dir = data_dir / "output"
        self._bundles_dir = data_dir / "bundles"
        self._home_dir = data_dir / "home"
        self._staging = staging or Staging(Files(Store(data_dir / "files")))
        self._runs_dir = data_dir / "runs"
        self._runs_dir.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._logs = Logs(data_dir / "work-logs")
        self._user = self._set_up_user(data_dir)
        try:
            self._groups = set_up_groups(config)
        except NoGroups as error:
            raise ExecutorError(str(error)) from None
        self._disk = ThreadPoolExecutor(1, thread_name_prefix="worker-disk")
        self._reports = Reports(Spool(data_dir / "spool" / "results"), client, self._clock, self._disk)
        self._capabilities: dict[str, Any] = {}
        self._gpus = Gpus((), (), isolate=config.isolate_gpus, recall=self._recall_gpu)
        self._health = Health(config, data_dir, self._clock)
        self._health_lock = asyncio.Lock()
        self._runs: dict[int, Run] = {}
        """The active runs, by fencing token."""
        self._slot_free = asyncio.Event()
        self._slot_free.set()
        self._task: asyncio.Task[None] | None = None
        self._claiming: asyncio.Task[None] | None = None
        """The claim loop. None until this incarnation is registered."""
        self._phase = "new"
        self._last_contact_s = self._clock.monotonic_s()
        self._must_reregister = self._are_games_unknown = False
        self._claimed = 0
        self._is_drained = False
        self._admitted = admitted
        self._on_registered = on_registered
        self._speeds = Speeds()
        self._backlog = Backlog(self._speeds, self._release_items)
        self._batches = Batches(self._reports, open_stream)
        self._releasing: set[asyncio.Task[None]] = set()
        self._launcher = Launcher()
        self._services = self._make_services()
        self._has_passed_on = False

    def _make_services(self) -> Services:
        config = self._config
        bundles = Bundles(
            self._bundles_dir,
            self._staging,
            self._context,
            bytes_max=int(config.bundle_cache_gb * 2**30),
            setup_timeout_s=config.setup_timeout_s,
        )
        return Services(
            staging=self._staging,
            gpus=self._gpus,
            bundles=bundles,
            failover=SetupFailover(self._node_id, self._client),
            uploader=Uploader(self._node_id, self._client),
            processes=WarmPool(self._gpus, slots=self._slots, idle_s=config.warm_idle_s),
            checkpoint_s=config.checkpoint_s,
        )

    def _set_up_user(self, data_dir: Path) -> User | None:
        """Look up ``worker.user`` and give it access to the directories that programs use. Raises ExecutorError."""
        if self._config.user is None:
            return None
        try:
            user = User.find(self._config.user)
        except NoSuchUser as error:
            raise ExecutorError(str(error)) from None
        self._output_dir.mkdir(exist_ok=True)
        self._bundles_dir.mkdir(exist_ok=True)
        allowed = (self._runs_dir, self._output_dir, self._bundles_dir, self._staging.root)
        user.grant_data_dir(data_dir, [path.name for path in allowed])
        return user

    async def start(self) -> None:
        """Start the worker in a background task. ``wait`` raises the error if that task fails."""
        for work_type, why in self._executors.missing.items():
            logger.warning("%s is not offered: %s action=not_offered work_type=%s", work_type, why, work_type)
        self._task = asyncio.create_task(self._work(), name="worker")

    async def wait(self) -> None:
        """Wait until the worker is stopped, or raise the error that ended it."""
        assert self._task is not None, "call start() first"
        await asyncio.wait({self._task})
        if not self._task.cancelled():
            self._task.result()

    async def stop(self, *, drain_s: float | None = None, owns_id: bool = True) -> None:
        """Stop claiming, give running items ``drain_s`` to finish, release the rest, and report to the cluster.

        Without ``owns_id``, other leases under this node id belong to another machine and are left alone.
        """
        self._phase = "draining"
        is_abrupt = drain_s == 0
        drain_s = self._config.drain_s if drain_s is None else drain_s
        logger.info("the worker is draining action=drain running=%d drain_s=%g", len(self._runs), drain_s)
        if self._claiming is not None:
            self._claiming.cancel()
            await asyncio.gather(self._claiming, return_exceptions=True)
            self._backlog.release_all()
            for run in self._runs.values() if is_abrupt else ():
                run.stop("drained", release=True, at_once=True)
            await asyncio.gather(*(self._end_run(run, drain_s, is_abrupt=is_abrupt) for run in self._runs.values()))
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(FINAL_REPORT_S):
                    await asyncio.gather(*self._releasing)
                    self._batches.flush()
                    if owns_id:
                        await self._release_unknown()
                    await self._reports.idle()
                    await self._services.uploader.drain()
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        await self._batches.close()
        await self._services.processes.close()
        await self._launcher.close()
        await self._reports.close()
        self._disk.shutdown()
        self._phase = "stopped"
        logger.info("the worker has stopped action=worker_stopped spooled=%d", len(self._reports))

    def log_path(self, work_id: str) -> Path | None:
        """The output of the latest attempt of an item that ran here."""
        return self._logs.path(work_id)

    @property
    def faults(self) -> list[str]:
        """The failing health checks that block claims. Empty while the machine is healthy."""
        return self._health.faults

    def status(self) -> dict[str, Any]:
        """The ``worker`` section of this node's ``/status``."""
        now_s = self._clock.monotonic_s()
        return {
            "phase": self._phase,
            "is_drained": self._is_drained,
            "unhealthy": self.faults,
            "gpu_problems": [*self._health.detection.failures, *self._health.detection.differences],
            "gpu_notes": self._health.detection.notes,
            "slots": self._slots,
            "running": [run.status(now_s) for run in self._runs.values()],
            "claimed_ahead": len(self._backlog),
            "idle_processes": self._services.processes.status(),
            "claimed": self._claimed,
            "acknowledged": self._reports.acknowledged,
            "refused": self._reports.refused,
            "spooled": len(self._reports),
            "held_reports": self._reports.held(),
            "work_types": self._executors.work_types,
            "missing": dict(self._executors.missing),
            "capabilities": self._capabilities,
            "no_groups": str(self._groups) if isinstance(self._groups, NoGroups) else None,
            "last_contact_s": round(now_s - self._last_contact_s, 3),
        }

    def gpu_holders(self) -> dict[str, list[str]]:
        """The ids of the running items, by the id of each GPU that they hold."""
        holders: dict[str, list[str]] = {}
        for token, run in self._runs.items():
            for card in self._gpus.cards_of(token):
                holders.setdefault(card, []).append(run.work_id)
        return holders

    def speeds(self) -> Mapping[str, float]:
        """The measured items per hour of one slot, by work type."""
        return self._speeds.per_hour()

    async def _work(self) -> None:
        if self._admitted is not None:
            # Wait for admission first. A copied data directory lists another worker's processes and results.
            self._phase = "registering"
            await self._admitted()
        await self._clear_leftovers()
        await self._reports.on_disk(self._services.bundles.load)
        self._phase = "handing_in"
        await self._reports.deliver()
        self._phase = "registering"
        await asyncio.to_thread(self._health.detect_gpus)
        await self._register()
        self._phase = "working"
        async with asyncio.TaskGroup() as group:
            group.create_task(self._reports.run(), name="reports")
            group.create_task(self._reports.sync_loop(), name="spool")
            group.create_task(self._services.uploader.run(), name="output")
            group.create_task(self._renew_loop(), name="renew")
            group.create_task(self._watch_gpus(), name="gpus")
            group.create_task(self._tidy_loop(), name="tidy")
            group.create_task(self._announce_games(), name="games")
            self._claiming = group.create_task(self._claim_loop(), name="claim")

    async def _tidy_loop(self) -> None:
        while True:
            # Not in the disk thread, where a scan of a million files would block lease renewals.
            removed = await asyncio.to_thread(tidy, self._output_dir, time.time())
            if removed:
                logger.info(
                    "removed output files that are also stored as artifacts action=output_tidied files=%d", removed
                )
            await asyncio.sleep(TIDY_S)

    async def _clear_leftovers(self) -> None:
        for leftover in await self._reports.on_disk(clear_leftovers, self._runs_dir):
            finished = leftover.finished
            try:
                artifacts = await self._store_artifacts(leftover)
            except (StoreError, TransferFailed) as error:
                await self._reports.put("fail", leftover.work_id, leftover.token, storage_failure(error))
            else:
                body = replace(finished, artifacts=artifacts).body()
                await self._reports.put("complete", leftover.work_id, leftover.token, body)
            await self._reports.on_disk(remove_tree, leftover.directory)

    async def _store_artifacts(self, leftover: Leftover) -> Any:
        """Store and replicate the artifacts of an item that finished before the worker restarted.

        Raises StoreError, or TransferFailed once the lease is lost.
        """
        context = self._context(leftover.directory.name)
        if not context.output.is_dir():
            context = replace(context, output=self._output_dir)
        kept = await self._staging.keep(leftover.finished.artifacts, context.sources, logger.info)
        while True:
            try:
                await self._staging.send(kept.files)
                return kept.artifacts
            except TransferFailed as error:
                if await self._is_lost(leftover):
                    raise
                message = "artifacts are not replicated yet action=not_carried work_id=%s error=%s"
                logger.warning(message, leftover.work_id, error)
            await asyncio.sleep(self._poll_s)

    async def _is_lost(self, leftover: Leftover) -> bool:
        """Whether the cluster confirms that the lease of a result from before the restart has ended.

        Returns False if the cluster is unreachable.
        """
        try:
            item = await self._client.get(f"/work/item/{leftover.work_id}")
        except ApiError as error:
            return error.status == 404
        except ClientError:
            return False
        return (item.get("lease") or {}).get("token") != leftover.token

    async def _register(self) -> None:
        """Register this incarnation, retrying until it succeeds."""
        gpus = self._health.detection
        self._capabilities = await self._reports.on_disk(resources.capabilities, self._config.capabilities, gpus)
        self._gpus.offer(gpus.offered, tuple(gpus.gpus))
        while True:
            incarnation = self._incarnation() if self._registered is None else self._registered
            body = {
                "node_id": self._node_id,
                "incarnation": incarnation,
                "roles": ["worker"],
                "work_types": self._executors.work_types,
                "capabilities": self._capabilities,
                "addresses": list(self._addresses),
                "version": ringraft.__version__,
            }
            try:
                answer = await self._send_registration(body)
                break
            except ClientError as error:
                logger.warning("cannot register the worker; retrying action=register_waits error=%s", error)
                await asyncio.sleep(self._poll_s)
        self._registered = incarnation
        self._last_contact_s = self._clock.monotonic_s()
        self._must_reregister = False
        self._on_registered(answer)
        freed = answer.get("freed") if isinstance(answer, dict) else None
        logger.info("the worker has registered action=registered incarnation=%d freed=%s", incarnation, freed)

    async def _send_registration(self, body: dict[str, Any]) -> Any:
        """Register, including the games that this worker plays if the cluster supports games. Raises ClientError."""
        offer = {"games": self._executors.games(), "allow_code": bool(self._executors.bundled)}
        if self._executors.secrets:
            offer["secrets"] = list(self._executors.secrets)
        try:
            answer = await self._client.post("/nodes/register", body | offer)
        except ApiError as error:
            if error.code != "unknown_field":
                raise
            answer = await self._client.post("/nodes/register", body)
        self._are_games_unknown = not (isinstance(answer, dict) and answer.get("knows_games"))
        return answer

    async def _announce_games(self) -> None:
        """Register again until the voters record which games this worker can run. They do so once all are upgraded."""
        while self._are_games_unknown:
            await asyncio.sleep(ANNOUNCE_S)
            if self._phase == "working":
                await self._register()

    async def _claim_loop(self) -> None:
        if not self._executors.work_types:
            logger.error("no executor is available; the worker claims nothing action=nothing_offered")
            return
        while self._phase == "working":
            await self._slot_free.wait()
            if self._has_passed_on:
                await asyncio.sleep(PAUSE_S)
                self._has_passed_on = False
            self._slot_free.clear()
            if (count := self._claim_size()) <= 0:
                continue
            if len(self._reports) + len(self._runs) + len(self._backlog) + count > REPORTS_MAX:
                logger.error(
                    "too many reports await delivery; claims are paused action=spool_full spooled=%d",
                    len(self._reports),
                )
                await asyncio.sleep(self._poll_s)
            elif not await self._is_healthy():
                # Idle warm processes may be using the memory that the machine lacks.
                self._services.processes.end_idle()
                await asyncio.sleep(self._poll_s)
            else:
                if self._must_reregister:
                    await self._register()
                await self._claim(count)
                self._dispatch()
            self._slot_free.set()

    def _claim_size(self) -> int:
        return min(self._slots - len(self._runs) + self._backlog.wanted(), CLAIM_ITEMS_MAX)

    def _dispatch(self) -> None:
        """Start claimed items in the free slots."""
        taken = self._backlog.take(self._slots - len(self._runs))
        items = [(claimed.item, self._executors.for_item(claimed.item)) for claimed in taken]
        self._gpus.admit(items)
        for claimed, (item, executor) in zip(taken, items, strict=True):
            self._begin(item, executor, claimed.asked_s + self._config.lease_s / RENEWALS_PER_LEASE)

    def _release_items(self, items: list[dict[str, Any]]) -> None:
        """Return prefetched items, which have not started, to the queue."""

        async def release() -> None:
            for item in items:
                await self._batches.report("release", item["work_id"], item["lease"]["token"], {})
            self._batches.flush()

        logger.info("releasing prefetched items action=backlog_released items=%d", len(items))
        task = asyncio.create_task(release(), name="release")
        self._releasing.add(task)
        task.add_done_callback(self._releasing.discard)

    async def _is_healthy(self) -> bool:
        """Run the health checks, and register again if the GPUs have changed."""
        if self._health.is_cached and not self._health_lock.locked():
            return True
        async with self._health_lock:
            before = self._health.detection
            is_healthy = await asyncio.to_thread(self._health.check)
            now = self._health.detection
            if now is not before and (now.gpus.keys(), now.offered) != (before.gpus.keys(), before.offered):
                await self._register()
        return is_healthy

    async def _watch_gpus(self) -> None:
        """Check the GPUs periodically, because a card may fail while all slots are busy or a claim is waiting."""
        while self._phase == "working":
            if self._health.detection.gpus or self.faults:
                await self._is_healthy()
            await asyncio.sleep(self._poll_s)

    async def _claim(self, count: int) -> None:
        """Claim up to ``count`` items into the backlog.

        A claim for more than the free slots does not long-poll, because items that arrive later may be long-running.
        """
        not_lent = self._gpus.not_lent()
        wait_s = CLAIM_WAIT_S if not_lent is None else LENT_CLAIM_WAIT_S
        if count > self._slots - len(self._runs):
            wait_s = 0.0
        body = {
            "node_id": self._node_id,
            "work_types": self._executors.work_types,
            "max_items": count,
            "lease_s": self._config.lease_s,
            "wait_s": wait_s,
        }
        if not_lent is not None:
            body["capabilities"] = {**self._capabilities, "gpus": not_lent}
        key = f"{self._node_id}-{self._registered}-{self._clock.wall_ms()}-{self._claimed}"
        first_s = asyncio.get_running_loop().time()
        while True:
            asked_s = self._clock.monotonic_s()
            started_s = asyncio.get_running_loop().time()
            try:
                answer = await self._client.post("/work/claim", body, key=key, wait_s=wait_s)
            except ClientError as error:
                logger.warning("cannot claim work; retrying action=claim_failed error=%s", error)
                await asyncio.sleep(self._poll_s)
                if error.outcome == "unknown":
                    continue  # the claim may have succeeded, so retry with the same key
                return
            self._note_contact(asked_s)
            items: list[dict[str, Any]] = answer["items"]
            self._note_drained("node_draining" in (answer.get("reasons") or {}))
            if not items and asyncio.get_running_loop().time() - started_s < wait_s / 2:
                await asyncio.sleep(self._poll_s)  # the long poll ended early
            self._claimed += len(items)
            self._backlog.add(items, asked=count, asked_s=first_s, free=self._slots - len(self._runs))
            return

    def _note_contact(self, asked_s: float) -> None:
        """Record that the cluster answered a request sent at ``asked_s``."""
        self._must_reregister |= asked_s - self._last_contact_s > REREGISTER_AFTER_S
        self._last_contact_s = asked_s

    def _note_drained(self, is_drained: bool) -> None:
        """Record whether this node is drained, which each claim response reports."""
        if is_drained != self._is_drained:
            message = "this node is drained and gets no new work" if is_drained else "this node is no longer drained"
            logger.info("%s action=%s running=%d", message, "drained" if is_drained else "undrained", len(self._runs))
        self._is_drained = is_drained

    def _context(self, name: str, output: Path | None = None) -> RunContext:
        """The directories, user and control groups for the run ``name``.

        Without ``output`` it has its own output directory.
        """
        run = self._runs_dir / name
        return RunContext(
            run,
            output or run / COLLECTED_DIRECTORY,
            self._staging.root,
            self._user,
            self._groups if isinstance(self._groups, Groups) else None,
            passed_variables=self._config.pass_environment,
            spare_home=self._home_dir,
            launcher=self._launcher,
        )

    def _begin(self, item: dict[str, Any], executor: Executor | None, lease_safe_until_s: float) -> None:
        """Run an item in a new task."""
        token, work_type = item["lease"]["token"], item["work_type"]
        output = None if executor is not None and executor.collect else self._output_dir / work_type
        context = self._context(f"{item['work_id']}.{token}", output)
        is_short = self._speeds.is_short(work_type) and self._batches.is_available and not item.get("gang")
        since_s = self._clock.monotonic_s()
        batches = self._batches if is_short else None
        run = Run(item, executor, context, self._services, since_s, batches, lease_safe_until_s)
        self._runs[token] = run
        level = logging.DEBUG if is_short else logging.INFO
        logger.log(level, "claimed an item action=claimed work_id=%s token=%d type=%s", run.work_id, token, work_type)
        run.task = asyncio.create_task(run.run(self._client, self._reports, self._logs), name=f"run-{run.work_id}")
        run.task.add_done_callback(lambda task: self._ended(token, task))

    def _recall_gpu(self, token: int) -> None:
        """Stop and release an item that uses a GPU without a lease on it, because another item has leased that GPU."""
        self._runs[token].stop("gpu_leased", release=True)

    def _ended(self, token: int, task: asyncio.Task[None]) -> None:
        run = self._runs.pop(token)
        self._gpus.release(token)
        self._has_passed_on |= run.is_passed_on
        if run.completed_in_s is not None:
            self._speeds.note(run.work_type, run.completed_in_s)
            self._backlog.note_completed(run.work_type)
        if not self._backlog:
            self._batches.flush()  # No further item is waiting that could join the batch.
        self._dispatch()
        if self._claim_size() > 0:
            self._slot_free.set()
        if not task.cancelled() and task.exception() is not None:
            logger.error(
                "an attempt failed with an internal error action=run_broke work_id=%s",
                run.work_id,
                exc_info=task.exception(),
            )

    async def _renew_loop(self) -> None:
        interval_s = self._config.lease_s / RENEWALS_PER_LEASE
        while True:
            await asyncio.sleep(interval_s)
            if self._runs:
                await self._renew(max(RENEW_TIMEOUT_MIN_S, interval_s))

    async def _renew(self, timeout_s: float) -> None:
        """Renew all leases, send progress, and stop the runs whose leases are lost."""
        runs = dict(self._runs)
        value = await self._reports.on_disk(lambda: [read_progress(run.directory) for run in runs.values()])
        leases = [_lease(run, progress) for run, progress in zip(runs.values(), value, strict=True)]
        asked_s = self._clock.monotonic_s()
        try:
            results = await self._ask_to_renew(leases, timeout_s)
        except ClientError as error:
            self._renewal_failed(error)
            return
        self._note_contact(asked_s)
        for lease, result in zip(leases, results, strict=True):
            if (run := self._runs.get(lease["token"])) is None:
                continue
            if result["ok"]:
                if result.get("cancel"):
                    run.stop("cancelled")
            elif result.get("code") != "too_large":
                run.lose(str(result.get("code")))

    async def _ask_to_renew(self, leases: list[dict[str, Any]], timeout_s: float) -> list[dict[str, Any]]:
        """Return the cluster's result for each lease. If it rejects the progress, renew again without progress."""
        body = {"node_id": self._node_id, "leases": leases}
        try:
            answer = await self._client.post("/work/renew", body, deadline_s=timeout_s)
        except ApiError as error:
            if error.status not in UNFIT or not any("progress" in lease for lease in leases):
                raise
            logger.warning("the cluster refused an item's progress action=progress_refused error=%s", error)
            bare = [{"work_id": lease["work_id"], "token": lease["token"]} for lease in leases]
            answer = await self._client.post(
                "/work/renew", {"node_id": self._node_id, "leases": bare}, deadline_s=timeout_s
            )
        results: list[dict[str, Any]] = answer["leases"]
        return results

    def _renewal_failed(self, error: ClientError) -> None:
        """Handle a failed renewal. Runs continue for up to ``orphan_s``, because their results may still count."""
        silent_s = self._clock.monotonic_s() - self._last_contact_s
        logger.warning(
            "cannot renew leases action=renew_failed running=%d silent_s=%.1f error=%s",
            len(self._runs),
            silent_s,
            error,
        )
        if isinstance(error, ApiError) and error.status in (401, 403):
            self._last_contact_s = self._clock.monotonic_s()  # the cluster is reachable
            return
        if silent_s > self._config.orphan_s:
            for run in self._runs.values():
                run.orphan()

    async def _end_run(self, run: Run, drain_s: float, *, is_abrupt: bool) -> None:
        """Let an item finish or save during a drain.

        An item with a grace period gets SIGTERM at once, and others get it shortly before ``drain_s`` ends.
        """
        assert run.task is not None
        grace_s, left_s = run.grace_s, drain_s
        if grace_s is None:
            grace_s = left_s = min(GRACE_S, drain_s / 2)
            await asyncio.wait({run.task}, timeout=drain_s - grace_s)
        if not is_abrupt and not run.task.done():
            run.terminate(grace_s)
            await asyncio.wait({run.task}, timeout=max(grace_s, left_s))
        if not run.task.done():
            run.stop("drained", release=True)
            await asyncio.wait({run.task}, timeout=FINAL_REPORT_S + CLOSE_S)
        if run.is_saving:
            await asyncio.wait({run.task}, timeout=SAVE_S_MAX)

    async def _release_unknown(self) -> None:
        """Release the items that the cluster granted in a claim whose answer the worker missed by shutting down."""
        try:
            held = await self._client.get(f"/work/for-node/{self._node_id}", deadline_s=FINAL_REPORT_S)
        except ClientError as error:
            logger.info("cannot list this node's leases action=release_unknown_failed error=%s", error)
            return
        for item in held["work_items"]:
            grant = (item["work_id"], item["lease"]["token"])
            if item["state"] == "ASSIGNED" and grant not in self._reports:
                await self._reports.put("release", *grant, {})


def _lease(run: Run, progress: Any) -> dict[str, Any]:
    """One entry of a renewal request."""
    lease: dict[str, Any] = {"work_id": run.work_id, "token": run.token}
    progress = run.next_progress(progress)
    return lease if progress is None else lease | {"progress": progress}
