"""Executes one run: start, inject faults, heal, drain, read every voter, and check."""

from __future__ import annotations

import asyncio
import logging
import random
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import aiohttp

from chaos.checkers import leaks, logs
from chaos.checkers.history import VERBS, FinalState, History, Violation
from chaos.checkers.report import report
from chaos.checkers.run_settings import RunSettings
from chaos.disk.votes import Votes
from chaos.live import object_store
from chaos.live.builds import NO_HISTORY, has_history, last_release
from chaos.live.environment import Ability, Environment, Setup, Unsupported, why_unsupported
from chaos.live.loopback import Loopback
from chaos.live.netns import Netns
from chaos.live.processes import READY_S
from chaos.live.starters import NotReady
from chaos.live.starvation import LoadAwareTimeout
from chaos.nemesis.base import ClusterUnderTest, ExpectedFailure, now_s
from chaos.nemesis.members import Replace
from chaos.nemesis.runner import FaultEvent, ScheduleRunner
from chaos.nemesis.schedule import Schedule
from chaos.run.faults import CannotRun, scheduled
from chaos.run.final_reads import NotSettled, read_final_states, wait_drained, wait_listening, wait_serving
from chaos.run.monitor import Monitor, UsageSample
from chaos.run.outcome import FaultInterval, Outcome
from chaos.run.plan import RunPlan
from chaos.workloads import continuous
from chaos.workloads.checkpoints import WORKER_SETTINGS, Checkpoints
from chaos.workloads.context import HistoryRecorder, Workload, WorkloadContext
from chaos.workloads.copies import Copies
from chaos.workloads.locks import Locks
from chaos.workloads.queue import Queue
from chaos.workloads.selfplay import SelfPlay
from chaos.workloads.store import FailingStore
from chaos.workloads.zombies import Zombies
from ringraft.client import Client, ClientError

logger = logging.getLogger(__name__)

IDLE = {"http.idle_timeout_s": "30"}
"""Idle connections close within ``LEAK_TIMEOUT_S``, so that only leaked ones stay."""
SETTINGS = {"raft.snapshot_entries": "50", "raft.segment_bytes": "65536", "queue.backoff_cap_s": "1"} | IDLE
"""Small values, so that most faults hit during a snapshot, a compaction or a segment rollover, and expired items are
retried quickly.
"""
RETENTION_S, KEY_GRACE_S = 3600.0, 120.0
"""The defaults of ``queue.retention_s`` and ``queue.key_grace_s``."""
RATE_MAX = 1.001
"""The bound on a node's clock rate without clock faults, when all processes share the machine's clock."""
RATE_MAX_CLOCKS = 2.2
SERVE_S, DRAIN_S, SETTLE_S = 30.0, 120.0, 30.0
LEAK_TIMEOUT_S = 45.0
"""Longer than a node keeps an idle connection in these runs."""
FIRST_S = 30.0
"""The time allowed from start-up to the first successful write."""
LIVELOCK_TERMS = 10
"""The number of terms allowed after healing. Each sample with CPU starvation allows one more."""
ACKNOWLEDGED_MIN = 10
"""A run with fewer acknowledged items proves nothing. A healthy cluster reaches this in a second."""
REPEATS_MAX = 4
"""How often a schedule is repeated while the run proves nothing, as a short run on a busy machine may."""
EFFECT_WITHIN_S = 3.0
"""A kind of fault that was active for this long in total without any effect fails the run."""

Show = Callable[[str, "Runner"], None]


@dataclass(slots=True)
class _Baseline:
    """The nodes' resource usage before the first call."""

    usages: list[UsageSample]


class Runner:
    """One run. ``outcome`` is filled in as it proceeds, and ``phase`` is the current phase."""

    def __init__(self, plan: RunPlan, folder: Path, show: Show = lambda _phase, _trial: None) -> None:
        """``show`` is called when the phase or an observation changes."""
        self.plan = plan
        self.phase = "start"
        self.outcome = Outcome(plan, time.monotonic())
        self.open: dict[int, str] = {}
        """The active faults, by their index."""
        self.left = 0
        """The number of unfinished items during the drain."""
        self.context: WorkloadContext | None = None
        self.monitor: Monitor | None = None
        self.schedule: Schedule | None = None
        self._expected_failures: list[ExpectedFailure] = []
        self._healed: list[FaultEvent] = []
        self._folder = folder
        self._show = show
        self._rng = random.Random(plan.seed)
        self._rate_max = RATE_MAX_CLOCKS if "clock" in plan.faults else RATE_MAX
        self._workloads = workloads(plan, self._rate_max)

    async def run(self) -> Outcome:
        """Execute the run and return its outcome. Raises CannotRun before anything has started."""
        if "copies" in self.plan.workloads and not {"selfplay", "upgrade"}.isdisjoint(self.plan.workloads):
            raise CannotRun("the workload copies does not go with the workloads selfplay and upgrade")
        if "continuous" in self.plan.workloads and not {"copies", "upgrade"}.isdisjoint(self.plan.workloads):
            raise CannotRun("the workload continuous does not go with the workloads copies and upgrade")
        store = next((one for one in self._workloads if isinstance(one, FailingStore)), None)
        if store is None:
            return await self._run({})
        if self.plan.env != "loopback" or "upgrade" in self.plan.workloads:
            raise CannotRun("the workload store needs --env loopback, and does not go with the workload upgrade")
        if object_store.find_weed() is None:
            raise CannotRun(f"the workload store {object_store.MISSING}")
        with store.serving(self._folder.absolute() / "store") as settings:
            return await self._run(settings)

    async def _run(self, settings: Mapping[str, str]) -> Outcome:
        environment: Environment = Netns(folder=self._folder) if self.plan.env == "netns" else Loopback(self._folder)
        setup = self._setup(environment)
        self.schedule, self.outcome.skipped = scheduled(self.plan, setup, environment.abilities())
        needs = frozenset(need for fault in self.schedule.faults for need in fault.nemesis().needs)
        setup = replace(setup, prepare=needs, settings={**setup.settings, **settings})
        try:
            async with environment:
                try:
                    await environment.start(setup)
                except Unsupported as error:
                    raise CannotRun(str(error)) from error
                async with (
                    ClusterUnderTest(environment, self._rng) as cluster,
                    self._sessions(environment) as (session, client),
                ):
                    self._expected_failures = cluster.expected_failures
                    await self._phases(environment, cluster, session, client)
                self._read_logs(environment)
        except (NotReady, NotSettled, ClientError) as error:
            self._add_violation("not_settled", f"{type(error).__name__}: {error}")
            self._read_logs(environment)
        finally:
            self._collect()
        self.outcome.took_s = time.monotonic() - self.outcome.began_s
        return self.outcome

    # Setup

    def _setup(self, environment: Environment) -> Setup:
        settings = SETTINGS | ({"consensus.mode": self.plan.mode} if self.plan.mode != "raft" else {})
        build = None
        if "upgrade" in self.plan.workloads:
            if reason := why_unsupported(environment, Ability.BUILD):
                raise CannotRun(reason)
            if not self.plan.build and not has_history():
                raise CannotRun(f"the workload upgrade {NO_HISTORY}; or name a checkout of a release with --build")
            build = Path(self.plan.build) if self.plan.build else last_release(self._folder / "build")
        has_programs = not {"selfplay", "continuous", "checkpoints", "store"}.isdisjoint(self.plan.workloads)
        workers = max(self.plan.workers, 2 if has_programs else 0)
        # A short lease lets a dead worker's item be retried within the run.
        of_workers = {"worker.lease_s": "5", "worker.slots": "1", "raft.snapshot_entries": "50"}
        if {"checkpoints", "store"} & set(self.plan.workloads):
            of_workers |= WORKER_SETTINGS | {"worker.slots": "2"}
        if "continuous" in self.plan.workloads:
            of_workers |= continuous.WORKER_SETTINGS
        setup = Setup(self.plan.nodes, workers, settings, of_workers, mutant=self.plan.mutant, first_build=build)
        return replace(setup, needs_secret="continuous" in self.plan.workloads)

    # The phases

    async def _phases(
        self, environment: Environment, cluster: ClusterUnderTest, session: aiohttp.ClientSession, client: Client
    ) -> None:
        voters = {name: node.url for name, node in environment.nodes.items() if node.kind == "voter"}
        urls = {name: node.url for name, node in environment.nodes.items()}
        record = HistoryRecorder(self._folder / "history.jsonl")
        workload_session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0), headers=environment.headers)
        self.context = context = WorkloadContext(urls, workload_session, self._rng, record)
        self.monitor = monitor = Monitor(environment.nodes, session, self.outcome.began_s)
        monitor.on_sample = lambda: self._show(self.phase, self)
        await wait_serving(client, LoadAwareTimeout(FIRST_S, cluster.pids))
        baseline = _Baseline(await monitor.sample_usage())
        monitoring = asyncio.create_task(monitor.run())
        workload_tasks = [asyncio.create_task(workload.run(context)) for workload in self._workloads]
        # A node may still exit for a while after a fault has healed.
        supervising = asyncio.create_task(cluster.supervise())
        try:
            self._enter("faults")
            injecting = asyncio.create_task(self._inject(cluster, client, context))
            await _first_failure(injecting, [*workload_tasks, supervising])
            self._enter("heal")
            self.outcome.healed_s = monitor.now_s()
            self._check_fault_effects()
            await wait_listening(environment.nodes, LoadAwareTimeout(READY_S, cluster.pids))
            self._enter("wait")
            await wait_serving(client, LoadAwareTimeout(SERVE_S, cluster.pids))
            self._enter("drain")
            context.submission_stopped.set()
            await wait_drained(client, LoadAwareTimeout(DRAIN_S, cluster.pids), self._set_unfinished)
            context.is_over = True
            await asyncio.gather(*workload_tasks)
            self._enter("final reads")
            found = await read_final_states(client, voters, LoadAwareTimeout(SETTLE_S, cluster.pids))
        finally:
            for task in (monitoring, supervising, *workload_tasks):
                task.cancel()
            await asyncio.gather(monitoring, supervising, *workload_tasks, return_exceptions=True)
            for message in dict.fromkeys(cluster.failures):
                self._add_violation("ended_by_itself", message)
            # The session's connections would count as open files of the nodes.
            await workload_session.close()
            record.close()
        self._check_history(context, found)
        await self._check_leaks(monitor, baseline, len(found[0].items), LoadAwareTimeout(LEAK_TIMEOUT_S, cluster.pids))

    def _check_fault_effects(self) -> None:
        """Fail the run if a kind of fault never had an effect.

        A single fault may have none, for example a slow disk while nothing is written.
        """
        for name in sorted({event.fault.name for event in self._healed}):
            of_kind = [one for one in self._healed if one.fault.name == name and one.effect is not None]
            silent = [one for one in of_kind if one.effect is not None and one.effect.is_missing]
            if silent and len(silent) == len(of_kind) and sum(one.fault.for_s for one in silent) >= EFFECT_WITHIN_S:
                message = "; ".join(f"{one.fault.describe()} at {one.fault.at_s:g} s" for one in silent)
                self._add_violation(
                    "fault_without_effect", f"{name} had no effect in {len(silent)} injections: {message}"
                )
            elif silent:
                self.outcome.notes[f"{name} without effect"] = len(silent)
        if "membership" in self.plan.workloads:
            removed = self._voters_removed()
            self.outcome.notes["voters replaced"] = sum(removed)
            if not any(removed):
                self._add_violation("fault_without_effect", f"none of {len(removed)} replacements removed a voter")

    def _voters_removed(self) -> list[int]:
        """Return the number of voters that each replacement removed."""
        return [one.effect.count for one in self._healed if one.fault.name == Replace.name and one.effect is not None]

    async def _inject(self, cluster: ClusterUnderTest, client: Client, context: WorkloadContext) -> None:
        """Execute the schedule, and repeat it while too little has happened. The checks cover all repeats."""
        assert self.schedule is not None
        await self._run_schedule(cluster, self.schedule)
        for repeat in range(1, REPEATS_MAX + 1):
            lacks_replacement = "membership" in self.plan.workloads and not any(self._voters_removed())
            lacks_items = "queue" in self.plan.workloads and len(context.known) < ACKNOWLEDGED_MIN
            if not lacks_replacement and not lacks_items:
                return
            self.outcome.notes["schedule repeats"] = repeat
            await wait_listening(cluster.nodes, LoadAwareTimeout(READY_S, cluster.pids))
            await wait_serving(client, LoadAwareTimeout(SERVE_S, cluster.pids))
            await self._run_schedule(cluster, _replacing_first(self.schedule) if lacks_replacement else self.schedule)

    async def _run_schedule(self, cluster: ClusterUnderTest, schedule: Schedule) -> None:
        """Execute the schedule, and keep the load running for its full duration."""
        end_s = now_s() + schedule.seconds
        await ScheduleRunner(schedule, cluster, on_event=self._on_event).run()
        await asyncio.sleep(max(0.0, end_s - now_s()))

    def _enter(self, phase: str) -> None:
        self.phase = phase
        self.outcome.phase_starts.append((phase, time.monotonic() - self.outcome.began_s))
        self._show(phase, self)

    def _set_unfinished(self, left: int) -> None:
        self.left = left

    def _on_event(self, event: FaultEvent) -> None:
        if event.healed_s is None:
            self.open[event.number] = event.fault.describe()
        else:
            self.open.pop(event.number, None)
            self._healed.append(event)
            assert event.started_s is not None
            began_s = self.outcome.began_s
            effect = event.effect.describe() if event.effect is not None else ""
            self.outcome.injected.append(
                FaultInterval(
                    event.started_s - began_s,
                    event.healed_s - began_s,
                    event.fault.name,
                    event.fault.describe(),
                    effect,
                )
            )
        self._show(self.phase, self)

    @asynccontextmanager
    async def _sessions(self, environment: Environment) -> AsyncIterator[tuple[aiohttp.ClientSession, Client]]:
        urls = [node.url for node in environment.nodes.values() if node.kind == "voter"]
        connector = aiohttp.TCPConnector(limit=0)
        async with (
            aiohttp.ClientSession(connector=connector, headers=environment.headers) as session,
            Client(urls, token=environment.token) as client,
        ):
            yield session, client

    # Checks

    def _add_violation(self, rule: str, message: str) -> None:
        self.outcome.violations.append(Violation(rule, message))

    def _check_history(self, context: WorkloadContext, found: list[FinalState]) -> None:
        self._enter("judge")
        outcome = self.outcome
        run = RunSettings(retention_s=RETENTION_S / self._rate_max, key_grace_s=KEY_GRACE_S / self._rate_max)
        history = History(op for op in context.record.ops if op.verb in VERBS and not self._owned(op.args))
        recorded = [self._without_owned(state) for state in found]
        checked = report(history, recorded, run, rate_max=self._rate_max)
        outcome.histories, outcome.undecided = checked.histories, checked.undecided
        outcome.acknowledged, outcome.recovered = checked.acknowledged, checked.recovered
        outcome.violations += [*checked.violations, *context.violations]
        for workload in self._workloads:
            outcome.violations += workload.check(context, found)
        if outcome.acknowledged < ACKNOWLEDGED_MIN:
            message = f"only {outcome.acknowledged} items were acknowledged, fewer than {ACKNOWLEDGED_MIN}"
            self._add_violation("nothing_shown", f"{message}: too few to show that no write is lost")
        terms = outcome.terms_after(outcome.healed_s)
        starved = outcome.starved_after(outcome.healed_s)
        if terms > LIVELOCK_TERMS + starved:
            message = f"{terms} terms had a leader after healing, and CPU starvation explains at most {starved}"
            self._add_violation("livelock", f"{message}: the cluster does not keep a stable leader")

    def _owned(self, args: Mapping[str, object]) -> bool:
        name = str(args.get("work_id") or "")
        return any(workload.owns(name) for workload in self._workloads)

    def _without_owned(self, state: FinalState) -> FinalState:
        remaining = {name: item for name, item in state.items.items() if not self._owned({"work_id": name})}
        return FinalState(state.node, state.index, state.digest, remaining, state.archived)

    async def _check_leaks(self, monitor: Monitor, baseline: _Baseline, items: int, deadline: LoadAwareTimeout) -> None:
        """Wait until resource usage is back at its baseline, and report a leak if it does not return in time."""
        self._enter("rest")
        before = [usage.held() for usage in baseline.usages]
        while True:
            leaked = leaks.check(before, [usage.held() for usage in await monitor.sample_usage()], items)
            if not leaked or deadline.is_over():
                break
            await asyncio.sleep(1.0)
        self.outcome.violations += leaked

    def _read_logs(self, environment: Environment) -> None:
        votes = Votes()
        for name, node in environment.nodes.items():
            if not node.log.exists():
                continue
            fault_log_ranges = (
                self.monitor.fault_log_ranges(name, self._expected_failures) if self.monitor is not None else []
            )
            with node.log.open("rb") as file:
                self.outcome.violations += logs.check(name, file, fault_log_ranges)
            if node.kind == "voter":
                self.outcome.violations += [
                    Violation("two_leaders", message) for message in votes.read_log(name, node.log)
                ]

    def _collect(self) -> None:
        if self.monitor is not None:
            self.outcome.samples, self.outcome.usages = self.monitor.samples, self.monitor.usages
            self.outcome.harness_starved_s = self.monitor.starved_s
        if self.context is not None:
            self.outcome.ops = self.context.record.ops
            self.outcome.notes |= self.context.counters
            for workload in self._workloads:
                self.outcome.notes |= workload.coverage(self.context)


def workloads(plan: RunPlan, rate_max: float) -> list[Workload]:
    """Return the plan's client workloads. ``upgrade`` and ``membership`` only add faults."""
    made: dict[str, Callable[[], Workload]] = {
        "queue": Queue,
        "zombies": lambda: Zombies(reclaims="upgrade" not in plan.workloads),
        "locks": lambda: Locks(rate_max=rate_max),
        "copies": lambda: Copies(rate_max),
        "selfplay": SelfPlay,
        "continuous": continuous.Continuous,
        "checkpoints": Checkpoints,
        "store": FailingStore,
    }
    return [made[name]() for name in plan.workloads if name in made]


async def _first_failure(injecting: asyncio.Task[None], workload_tasks: list[asyncio.Task[None]]) -> None:
    """Wait for the faults to finish. An error in a workload ends the run."""
    pending: set[asyncio.Task[None]] = {injecting, *workload_tasks}
    try:
        while not injecting.done():
            done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
    finally:
        if not injecting.done():
            injecting.cancel()
            await asyncio.gather(injecting, return_exceptions=True)


def _replacing_first(schedule: Schedule) -> Schedule:
    """Begin the first replacement at once, and end it as before.

    A cluster refuses a removal while another voter is down. On a slow machine, that may hold for all of a schedule's.
    """
    faults = list(schedule.faults)
    for number, fault in enumerate(faults):
        if fault.name == Replace.name:
            faults[number] = replace(fault, at_s=0.0, for_s=fault.at_s + fault.for_s)
            break
    return schedule.with_faults(faults)
