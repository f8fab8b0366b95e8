"""The worker: claims what it has slots for, runs it, keeps the leases, reports the endings.

Order at start: end what an older self left running; hand in the spool, because the cluster takes
those results only while the older self's leases still stand; then register this incarnation, which
frees them; then claim.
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
from ringraft.data.transfer import NotCarried
from ringraft.worker import resources
from ringraft.worker.bundles import Bundles
from ringraft.worker.cgroups import GroupConfig, Groups, NoGroups, divide
from ringraft.worker.executors import ExecutorError, Executors
from ringraft.worker.gpus import Gpus
from ringraft.worker.handover import PAUSE_S, Handover
from ringraft.worker.health import Health, HealthConfig
from ringraft.worker.logs import Logs
from ringraft.worker.output import tidy
from ringraft.worker.process import COLLECTED_DIRECTORY, Leftover, Places, clear_leftovers, read_progress
from ringraft.worker.reports import Cluster, Reports
from ringraft.worker.run import Run
from ringraft.worker.scratch import remove_tree
from ringraft.worker.speeds import Speeds
from ringraft.worker.spool import REPORTS_MAX, Spool
from ringraft.worker.staging import Cargo, failure_of
from ringraft.worker.user import NoSuchUser, User

logger = logging.getLogger(__name__)

CLAIM_WAIT_S: Final = 20.0
"""How long the cluster may hold an empty claim back."""
LENT_CLAIM_WAIT_S: Final = 2.0
"""The same while a GPU is lent: it is offered again only by the next claim."""
CLAIM_ITEMS_MAX: Final = 100
FORGOTTEN_S: Final = 2 * CLAIM_WAIT_S
"""After so long without a word between them the cluster may have forgotten this node: it registers again."""
RENEWALS_PER_LEASE: Final = 3
"""Two renewals in a row may fail before a lease is in danger."""
RENEW_TIMEOUT_MIN_S: Final = 1.0
KILL_AFTER_S: Final = 2.0
"""The part of ``drain_s`` between asking executors to end and ending them, if it is long enough."""
ANNOUNCE_S: Final = 10.0
TIDY_S: Final = 3600.0
LAST_WORDS_S: Final = 3.0
"""How long a stopping worker still tries to reach the cluster; the spool keeps the rest."""


class WorkerConfig(HealthConfig, GroupConfig, Protocol):
    """The section ``worker`` of the settings."""

    @property
    def slots(self) -> int | None: ...
    @property
    def lease_s(self) -> float: ...
    @property
    def orphan_s(self) -> float: ...
    @property
    def drain_s(self) -> float: ...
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
    """One node's worker. ``start`` returns at once; ``stop`` drains. Raises ExecutorError when made.

    ``incarnation`` may be a function: a node whose directory was lost learns only from the cluster
    that a higher number is in use, and registering is tried until the number is high enough.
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
        cargo: Cargo | None = None,
        built_in: Executors | None = None,
        admitted: Callable[[], Awaitable[None]] | None = None,
        on_registered: Callable[[Mapping[str, Any]], None] = lambda answer: None,
    ) -> None:
        self._node_id = node_id
        self._incarnation = incarnation if callable(incarnation) else lambda: incarnation
        self._registered: int | None = None
        """The incarnation that the cluster knows. Another one would take away what runs here."""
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
        self._cargo = cargo or Cargo(Files(Store(data_dir / "files")))
        self._runs_dir = data_dir / "runs"
        self._runs_dir.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._logs = Logs(data_dir / "work-logs")
        self._user = self._let_in(data_dir)
        try:
            self._groups = divide(config)
        except NoGroups as error:
            raise ExecutorError(str(error)) from None
        self._disk = ThreadPoolExecutor(1, thread_name_prefix="worker-disk")
        self._reports = Reports(Spool(data_dir / "spool" / "results"), client, self._clock, self._disk)
        self._capabilities: dict[str, Any] = {}
        self._gpus = Gpus((), (), isolate=config.isolate_gpus, recall=self._recall_gpu)
        self._health = Health(config, data_dir, self._clock)
        self._looking = asyncio.Lock()
        self._runs: dict[int, Run] = {}
        """What runs here, by token."""
        self._slot_free = asyncio.Event()
        self._slot_free.set()
        self._task: asyncio.Task[None] | None = None
        self._claiming: asyncio.Task[None] | None = None
        """Set once this incarnation is registered."""
        self._phase = "new"
        self._heard_s = self._clock.monotonic_s()
        self._may_be_forgotten = self._are_games_unknown = False
        self._claimed = 0
        self._is_drained = False
        self._admitted = admitted
        self._on_registered = on_registered
        self._speeds = Speeds()
        self._bundles = Bundles(
            self._bundles_dir,
            self._cargo,
            self._places,
            bytes_max=int(config.bundle_cache_gb * 2**30),
            setup_timeout_s=config.setup_timeout_s,
        )
        self._handover = Handover(node_id, client)
        self._has_passed_on = False

    def _let_in(self, data_dir: Path) -> User | None:
        """Whom programs run as, able to reach what they work with. Raises ExecutorError."""
        if self._config.user is None:
            return None
        try:
            user = User.find(self._config.user)
        except NoSuchUser as error:
            raise ExecutorError(str(error)) from None
        self._output_dir.mkdir(exist_ok=True)
        self._bundles_dir.mkdir(exist_ok=True)
        ways = (self._runs_dir, self._output_dir, self._bundles_dir, self._cargo.root)
        user.let_in(data_dir, [way.name for way in ways])
        return user

    async def start(self) -> None:
        """Begin to work, in a task of its own. ``wait`` says when it broke."""
        for work_type, why in self._executors.missing.items():
            logger.warning("%s is not offered: %s action=not_offered work_type=%s", work_type, why, work_type)
        self._task = asyncio.create_task(self._work(), name="worker")

    async def wait(self) -> None:
        """Return when the worker was stopped; raise what ended it otherwise."""
        assert self._task is not None, "start comes first"
        await asyncio.wait({self._task})
        if not self._task.cancelled():
            self._task.result()

    async def stop(self, *, drain_s: float | None = None, owns_id: bool = True) -> None:
        """Stop claiming, let executors end within ``drain_s``, release the rest, say so to the cluster.

        Without ``owns_id``, other leases under this node id are another machine's and are left alone.
        """
        self._phase = "draining"
        drain_s = self._config.drain_s if drain_s is None else drain_s
        logger.info("draining action=drain running=%d drain_s=%g", len(self._runs), drain_s)
        if self._claiming is not None:
            self._claiming.cancel()
            await asyncio.gather(self._claiming, return_exceptions=True)
            await self._end_runs(drain_s)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(LAST_WORDS_S):
                    if owns_id:
                        await self._release_unknown()
                    await self._reports.idle()
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        self._disk.shutdown()
        self._phase = "stopped"
        logger.info("stopped action=worker_stopped spooled=%d", len(self._reports))

    def log_path(self, work_id: str) -> Path | None:
        """The output of the latest attempt of an item that ran here."""
        return self._logs.path(work_id)

    @property
    def faults(self) -> list[str]:
        """Why nothing is claimed here, in words; empty while the machine is well."""
        return self._health.faults

    def status(self) -> dict[str, Any]:
        """What ``/status`` of this node says about its work."""
        now_s = self._clock.monotonic_s()
        return {
            "phase": self._phase,
            "is_drained": self._is_drained,
            "unhealthy": self.faults,
            "gpu_problems": [*self._health.detection.failures, *self._health.detection.differences],
            "gpu_notes": self._health.detection.notes,
            "slots": self._slots,
            "running": [run.status(now_s) for run in self._runs.values()],
            "claimed": self._claimed,
            "acknowledged": self._reports.acknowledged,
            "refused": self._reports.refused,
            "spooled": len(self._reports),
            "held_reports": self._reports.held(),
            "work_types": self._executors.work_types,
            "missing": dict(self._executors.missing),
            "capabilities": self._capabilities,
            "no_groups": str(self._groups) if isinstance(self._groups, NoGroups) else None,
            "last_contact_s": round(now_s - self._heard_s, 3),
        }

    def speeds(self) -> Mapping[str, float]:
        """Items an hour of one slot, measured, by work type."""
        return self._speeds.per_hour()

    async def _work(self) -> None:
        if self._admitted is not None:
            # A copied data directory names the processes and results of the worker that it was copied from.
            self._phase = "registering"
            await self._admitted()
        await self._clear_leftovers()
        await self._reports.on_disk(self._bundles.load)
        self._phase = "handing_in"
        await self._reports.hand_in()
        self._phase = "registering"
        await asyncio.to_thread(self._health.detect_gpus)
        await self._register()
        self._phase = "working"
        async with asyncio.TaskGroup() as group:
            group.create_task(self._reports.run(), name="reports")
            group.create_task(self._renew_for_ever(), name="renew")
            group.create_task(self._watch_gpus(), name="gpus")
            group.create_task(self._tidy_for_ever(), name="tidy")
            group.create_task(self._announce_games(), name="games")
            self._claiming = group.create_task(self._claim_for_ever(), name="claim")

    async def _tidy_for_ever(self) -> None:
        while True:
            # Not on the worker's own thread: leases are not renewed while that looks through a million files.
            removed = await asyncio.to_thread(tidy, self._output_dir, time.time())
            if removed:
                logger.info("removed what the store has too action=output_tidied files=%d", removed)
            await asyncio.sleep(TIDY_S)

    async def _clear_leftovers(self) -> None:
        for leftover in await self._reports.on_disk(clear_leftovers, self._runs_dir):
            finished = leftover.finished
            try:
                artifacts = await self._settle(leftover)
            except (StoreError, NotCarried) as error:
                await self._reports.put("fail", leftover.work_id, leftover.token, failure_of(error))
            else:
                body = replace(finished, artifacts=artifacts).body()
                await self._reports.put("complete", leftover.work_id, leftover.token, body)
            await self._reports.on_disk(remove_tree, leftover.directory)

    async def _settle(self, leftover: Leftover) -> Any:
        """The artifacts, brought to where they outlive this node. Raises StoreError; NotCarried when it is too late."""
        places = self._places(leftover.directory.name)
        if not places.output.is_dir():
            places = replace(places, output=self._output_dir)
        kept = await self._cargo.keep(leftover.finished.artifacts, places.sources, logger.info)
        while True:
            try:
                await self._cargo.send(kept.files)
                return kept.artifacts
            except NotCarried as error:
                if await self._is_lost(leftover):
                    raise
                told = "what it made lies here only action=not_carried work_id=%s error=%s"
                logger.warning(told, leftover.work_id, error)
            await asyncio.sleep(self._poll_s)

    async def _is_lost(self, leftover: Leftover) -> bool:
        """Whether the cluster says that the older self's lease is over; nobody who can be asked says nothing."""
        try:
            item = await self._client.get(f"/work/item/{leftover.work_id}")
        except ApiError as error:
            return error.status == 404
        except ClientError:
            return False
        return (item.get("lease") or {}).get("token") != leftover.token

    async def _register(self) -> None:
        """Present this incarnation, however long that takes."""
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
                logger.warning("cannot register yet action=register_waits error=%s", error)
                await asyncio.sleep(self._poll_s)
        self._registered = incarnation
        self._heard_s = self._clock.monotonic_s()
        self._may_be_forgotten = False
        self._on_registered(answer)
        freed = answer.get("freed") if isinstance(answer, dict) else None
        logger.info("registered action=registered incarnation=%d freed=%s", incarnation, freed)

    async def _send_registration(self, body: dict[str, Any]) -> Any:
        """Register with the games that this worker plays, where the cluster knows of games. Raises ClientError."""
        offer = {"games": self._executors.games(), "allow_code": bool(self._executors.bundled)}
        try:
            answer = await self._client.post("/nodes/register", body | offer)
        except ApiError as error:
            if error.code != "unknown_field":
                raise
            answer = await self._client.post("/nodes/register", body)
        self._are_games_unknown = not (isinstance(answer, dict) and answer.get("knows_games"))
        return answer

    async def _announce_games(self) -> None:
        """Voters record a worker's games only once all of them are upgraded: register again until they do."""
        while self._are_games_unknown:
            await asyncio.sleep(ANNOUNCE_S)
            if self._phase == "working":
                await self._register()

    async def _claim_for_ever(self) -> None:
        if not self._executors.work_types:
            logger.error("nothing to run here: no executor is available action=nothing_offered")
            return
        while self._phase == "working":
            await self._slot_free.wait()
            if self._has_passed_on:
                await asyncio.sleep(PAUSE_S)
                self._has_passed_on = False
            self._slot_free.clear()
            free = min(self._slots - len(self._runs), CLAIM_ITEMS_MAX)
            if len(self._reports) + len(self._runs) + free > REPORTS_MAX:
                logger.error("the spool is full: nothing is claimed action=spool_full spooled=%d", len(self._reports))
                await asyncio.sleep(self._poll_s)
                self._slot_free.set()
            elif free > 0 and not await self._is_well():
                await asyncio.sleep(self._poll_s)
                self._slot_free.set()
            elif free > 0:
                if self._may_be_forgotten:
                    await self._register()
                items = await self._claim(free)
                self._gpus.admit([(item, self._executors.for_item(item)) for item in items])
                for item in items:
                    self._begin(item)
                self._slot_free.set()

    async def _is_well(self) -> bool:
        """Whether the machine may take work. The cluster is told when its GPUs have changed."""
        async with self._looking:
            before = self._health.detection
            is_well = await asyncio.to_thread(self._health.look)
            now = self._health.detection
            if now is not before and (now.gpus.keys(), now.offered) != (before.gpus.keys(), before.offered):
                await self._register()
        return is_well

    async def _watch_gpus(self) -> None:
        """A card may fail while every slot is taken or a claim waits."""
        while self._phase == "working":
            if self._health.detection.gpus or self.faults:
                await self._is_well()
            await asyncio.sleep(self._poll_s)

    async def _claim(self, free: int) -> list[dict[str, Any]]:
        """Items granted to this node; empty when there are none for a while."""
        not_lent = self._gpus.not_lent()
        wait_s = CLAIM_WAIT_S if not_lent is None else LENT_CLAIM_WAIT_S
        body = {
            "node_id": self._node_id,
            "work_types": self._executors.work_types,
            "max_items": free,
            "lease_s": self._config.lease_s,
            "wait_s": wait_s,
        }
        if not_lent is not None:
            body["capabilities"] = {**self._capabilities, "gpus": not_lent}
        key = f"{self._node_id}-{self._registered}-{self._clock.wall_ms()}-{self._claimed}"
        while True:
            asked_s = self._clock.monotonic_s()
            started_s = asyncio.get_running_loop().time()
            try:
                answer = await self._client.post("/work/claim", body, key=key, wait_s=wait_s)
            except ClientError as error:
                logger.warning("cannot claim yet action=claim_failed error=%s", error)
                await asyncio.sleep(self._poll_s)
                if error.outcome == "unknown":
                    continue  # it may have been granted: only the same key tells
                return []
            self._hear(asked_s)
            items: list[dict[str, Any]] = answer["items"]
            self._note_drained("node_draining" in (answer.get("reasons") or {}))
            if not items and asyncio.get_running_loop().time() - started_s < wait_s / 2:
                await asyncio.sleep(self._poll_s)  # the long poll was cut
            self._claimed += len(items)
            return items

    def _hear(self, asked_s: float) -> None:
        """The cluster has answered what was asked then."""
        self._may_be_forgotten |= asked_s - self._heard_s > FORGOTTEN_S
        self._heard_s = asked_s

    def _note_drained(self, is_drained: bool) -> None:
        """The cluster says with each answer whether it grants this node anything."""
        if is_drained != self._is_drained:
            told = "nothing is granted here until it is undrained" if is_drained else "work is granted here again"
            logger.info("%s action=%s running=%d", told, "drained" if is_drained else "undrained", len(self._runs))
        self._is_drained = is_drained

    def _places(self, name: str) -> Places:
        """The places of the run ``name``, with an output directory of its own."""
        run, groups = self._runs_dir / name, self._groups if isinstance(self._groups, Groups) else None
        places = Places(run, run / COLLECTED_DIRECTORY, self._cargo.root, self._user, groups)
        return replace(places, spare_home=self._home_dir, passed_variables=self._config.pass_environment)

    def _begin(self, item: dict[str, Any]) -> None:
        """Run an item in a task of its own."""
        token = item["lease"]["token"]
        executor = self._executors.for_item(item)
        places = self._places(f"{item['work_id']}.{token}")
        if executor is None or not executor.collect:
            places = replace(places, output=self._output_dir / item["work_type"])
        since_s = self._clock.monotonic_s()
        run = Run(item, executor, places, self._cargo, self._gpus, since_s, self._bundles, self._handover)
        self._runs[token] = run
        logger.info("claimed action=claimed work_id=%s token=%d type=%s", run.work_id, token, item["work_type"])
        run.task = asyncio.create_task(run.run(self._client, self._reports, self._logs), name=f"run-{run.work_id}")
        run.task.add_done_callback(lambda task: self._ended(token, task))

    def _recall_gpu(self, token: int) -> None:
        """Release the item that has borrowed a card which a lease now needs."""
        self._runs[token].stop("gpu_leased", release=True)

    def _ended(self, token: int, task: asyncio.Task[None]) -> None:
        run = self._runs.pop(token)
        self._gpus.give_back(token)
        self._has_passed_on |= run.is_passed_on
        self._slot_free.set()
        if run.completed_in_s is not None:
            self._speeds.note(run.work_type, run.completed_in_s)
        if not task.cancelled() and task.exception() is not None:
            logger.error("a run broke action=run_broke work_id=%s", run.work_id, exc_info=task.exception())

    async def _renew_for_ever(self) -> None:
        interval_s = self._config.lease_s / RENEWALS_PER_LEASE
        while True:
            await asyncio.sleep(interval_s)
            if self._runs:
                await self._renew(max(RENEW_TIMEOUT_MIN_S, interval_s))

    async def _renew(self, timeout_s: float) -> None:
        """Extend every lease held, report progress, and stop what the cluster says is not ours."""
        runs = dict(self._runs)
        said = await self._reports.on_disk(lambda: [read_progress(run.directory) for run in runs.values()])
        leases = [_lease(run, progress) for run, progress in zip(runs.values(), said, strict=True)]
        asked_s = self._clock.monotonic_s()
        try:
            verdicts = await self._ask_to_renew(leases, timeout_s)
        except ClientError as error:
            self._cut_off(error)
            return
        self._hear(asked_s)
        for lease, verdict in zip(leases, verdicts, strict=True):
            run = runs[lease["token"]]
            if verdict["ok"]:
                if verdict.get("cancel"):
                    run.stop("cancelled")
            elif verdict.get("code") != "too_large":
                run.lose(str(verdict.get("code")))

    async def _ask_to_renew(self, leases: list[dict[str, Any]], timeout_s: float) -> list[dict[str, Any]]:
        """The cluster's word on each lease. Progress that it does not take must not cost the leases."""
        body = {"node_id": self._node_id, "leases": leases}
        try:
            answer = await self._client.post("/work/renew", body, deadline_s=timeout_s)
        except ApiError as error:
            if error.status not in UNFIT or not any("progress" in lease for lease in leases):
                raise
            logger.warning("progress was refused action=progress_refused error=%s", error)
            bare = [{"work_id": lease["work_id"], "token": lease["token"]} for lease in leases]
            answer = await self._client.post(
                "/work/renew", {"node_id": self._node_id, "leases": bare}, deadline_s=timeout_s
            )
        verdicts: list[dict[str, Any]] = answer["leases"]
        return verdicts

    def _cut_off(self, error: ClientError) -> None:
        """Nobody could be asked: run on, for a time, in the hope that the results will still count."""
        silent_s = self._clock.monotonic_s() - self._heard_s
        logger.warning(
            "cannot renew action=renew_failed running=%d silent_s=%.1f error=%s", len(self._runs), silent_s, error
        )
        if isinstance(error, ApiError) and error.status in (401, 403):
            self._heard_s = self._clock.monotonic_s()  # asked and answered: the cluster is there
            return
        if silent_s > self._config.orphan_s:
            for run in self._runs.values():
                run.orphan()

    async def _end_runs(self, drain_s: float) -> None:
        """Wait for executors, ask them to end, end them; what is unfinished is released."""
        grace_s = min(KILL_AFTER_S, drain_s / 2)
        tasks = {run.task for run in self._runs.values() if run.task is not None}
        if tasks:
            await asyncio.wait(tasks, timeout=drain_s - grace_s)
        for run in self._runs.values():
            run.ask_to_end()
        tasks = {task for task in tasks if not task.done()}
        if tasks:
            await asyncio.wait(tasks, timeout=grace_s)
        for run in self._runs.values():
            run.stop("drained", release=True)
        tasks = {task for task in tasks if not task.done()}
        if tasks:
            await asyncio.wait(tasks, timeout=LAST_WORDS_S)

    async def _release_unknown(self) -> None:
        """A claim cut short by the stop may have been granted: hand back what was never begun."""
        try:
            held = await self._client.get(f"/work/for-node/{self._node_id}", deadline_s=LAST_WORDS_S)
        except ClientError as error:
            logger.info("cannot ask for leases held action=release_unknown_failed error=%s", error)
            return
        for item in held["work_items"]:
            grant = (item["work_id"], item["lease"]["token"])
            if item["state"] == "ASSIGNED" and grant not in self._reports:
                await self._reports.put("release", *grant, {})


def _lease(run: Run, progress: Any) -> dict[str, Any]:
    """One row of a renewal."""
    lease: dict[str, Any] = {"work_id": run.work_id, "token": run.token}
    word = run.word(progress)
    return lease if word is None else lease | {"progress": word}
