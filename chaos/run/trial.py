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
from chaos.live.builds import older_build
from chaos.live.cores import LoadAwareTimeout
from chaos.live.environment import Ability, CannotDo, Environment, Setup, can
from chaos.live.loopback import Loopback
from chaos.live.netns import Netns
from chaos.live.processes import READY_S, NotReady
from chaos.nemesis.base import Arena, ExpectedFailure, now_s
from chaos.nemesis.members import Replace
from chaos.nemesis.play import Play, Played
from chaos.nemesis.schedule import Schedule
from chaos.run.faults import CannotRun, scheduled
from chaos.run.finals import NotSettled, drained, finals, listening, serving
from chaos.run.outcome import Outcome, Struck
from chaos.run.plan import RunPlan
from chaos.run.watch import Watch, Weight
from chaos.workloads.checkpoints import WORKER_SETTINGS, Checkpoints
from chaos.workloads.context import HistoryRecorder, Workload, WorkloadContext
from chaos.workloads.locks import Locks
from chaos.workloads.queue import Queue
from chaos.workloads.selfplay import SelfPlay
from chaos.workloads.zombies import Zombies
from ringraft.client import Client, ClientError

logger = logging.getLogger(__name__)

SETTINGS = {"raft.snapshot_entries": "50", "raft.segment_bytes": "65536", "queue.backoff_cap_s": "1"}
"""Small values, so that most faults hit during a snapshot, a compaction or a segment rollover, and expired items are
retried quickly.
"""
RETENTION_S, KEY_GRACE_S = 3600.0, 120.0
"""The defaults of ``queue.retention_s`` and ``queue.key_grace_s``."""
RATE_MAX = 1.001
"""The bound on a node's clock rate without clock faults, when all processes share the machine's clock."""
RATE_MAX_CLOCKS = 2.2
SERVE_S, DRAIN_S, SETTLE_S, REST_S = 30.0, 120.0, 30.0, 20.0
FIRST_S = 30.0
"""The time allowed from start-up to the first successful write."""
LIVELOCK_TERMS = 10
"""The number of terms allowed after healing. Each sample with CPU starvation allows one more."""
ACKNOWLEDGED_MIN = 10
"""A run with fewer acknowledged items proves nothing. A healthy cluster reaches this in a second."""
EFFECT_WITHIN_S = 3.0
"""A kind of fault that was active for this long in total without any effect fails the run."""

Show = Callable[[str, "Trial"], None]


@dataclass(slots=True)
class _Rest:
    """The nodes' resource usage before the first call."""

    weights: list[Weight]


class Trial:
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
        self.scene: WorkloadContext | None = None
        self.watch: Watch | None = None
        self.schedule: Schedule | None = None
        self._excuses: list[ExpectedFailure] = []
        self._folder = folder
        self._show = show
        self._rng = random.Random(plan.seed)
        self._rate_max = RATE_MAX_CLOCKS if "clock" in plan.faults else RATE_MAX
        self._workloads = workloads(plan, self._rate_max)

    async def run(self) -> Outcome:
        """Execute the run and return its outcome. Raises CannotRun before anything has started."""
        environment: Environment = Netns(folder=self._folder) if self.plan.env == "netns" else Loopback(self._folder)
        setup = self._setup(environment)
        self.schedule, self.outcome.skipped = scheduled(self.plan, setup, environment.abilities())
        needs = frozenset(need for strike in self.schedule.strikes for need in strike.nemesis().needs)
        setup = replace(setup, prepare=needs)
        try:
            async with environment:
                try:
                    await environment.start(setup)
                except CannotDo as fault:
                    raise CannotRun(str(fault)) from fault
                async with Arena(environment, self._rng) as arena, self._sessions(environment) as (session, client):
                    self._excuses = arena.excuses
                    await self._phases(environment, arena, session, client)
                self._read_logs(environment)
        except (NotReady, NotSettled, ClientError) as fault:
            self._wrong("not_settled", f"{type(fault).__name__}: {fault}")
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
            if reason := can(environment, Ability.BUILD):
                raise CannotRun(reason)
            build = Path(self.plan.build) if self.plan.build else older_build(self._folder / "build")
        workers = max(self.plan.workers, 2 if {"selfplay", "checkpoints"} & set(self.plan.workloads) else 0)
        # A short lease lets a dead worker's item be retried within the run.
        of_workers = {"worker.lease_s": "5", "worker.slots": "1", "raft.snapshot_entries": "50"}
        if "checkpoints" in self.plan.workloads:
            of_workers |= WORKER_SETTINGS | {"worker.slots": "2"}
        return Setup(self.plan.nodes, workers, settings, of_workers, mutant=self.plan.mutant, first_build=build)

    # The phases

    async def _phases(
        self, environment: Environment, arena: Arena, session: aiohttp.ClientSession, client: Client
    ) -> None:
        voters = {name: node.url for name, node in environment.nodes.items() if node.kind == "voter"}
        urls = {name: node.url for name, node in environment.nodes.items()}
        record = HistoryRecorder(self._folder / "history.jsonl")
        calling = aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0), headers=environment.headers)
        self.scene = scene = WorkloadContext(urls, calling, self._rng, record)
        self.watch = watch = Watch(environment.nodes, session, self.outcome.began_s)
        watch.told = lambda: self._show(self.phase, self)
        await serving(client, LoadAwareTimeout(FIRST_S, arena.pids))
        rest = _Rest(await watch.weigh())
        watching = asyncio.create_task(watch.run())
        playing = [asyncio.create_task(workload.run(scene)) for workload in self._workloads]
        # A node may still exit for a while after a fault has healed.
        reviving = asyncio.create_task(arena.keep_alive())
        try:
            assert self.schedule is not None
            self._enter("faults")
            play = Play(self.schedule, arena, see=self._see)
            await _first_failure(asyncio.create_task(self._play(play)), [*playing, reviving])
            self._enter("heal")
            self.outcome.healed_s = watch.now_s()
            self._judge_faults(play)
            await listening(environment.nodes, LoadAwareTimeout(READY_S, arena.pids))
            self._enter("wait")
            await serving(client, LoadAwareTimeout(SERVE_S, arena.pids))
            self._enter("drain")
            scene.submission_stopped.set()
            await drained(client, LoadAwareTimeout(DRAIN_S, arena.pids), self._drains)
            scene.is_over = True
            await asyncio.gather(*playing)
            self._enter("final reads")
            found = await finals(client, voters, LoadAwareTimeout(SETTLE_S, arena.pids))
        finally:
            for task in (watching, reviving, *playing):
                task.cancel()
            await asyncio.gather(watching, reviving, *playing, return_exceptions=True)
            for told in dict.fromkeys(arena.faults):
                self._wrong("ended_by_itself", told)
            # The session's connections would count as open files of the nodes.
            await calling.close()
            record.close()
        self._judge(scene, found)
        await self._rests(watch, rest, len(found[0].items), LoadAwareTimeout(REST_S, arena.pids))

    def _judge_faults(self, play: Play) -> None:
        """Fail the run if a kind of fault never had an effect.

        A single fault may have none, for example a slow disk while nothing is written.
        """
        for name in sorted({played.strike.name for played in play.events}):
            of_kind = [one for one in play.events if one.strike.name == name and one.effect is not None]
            silent = [one for one in of_kind if one.effect is not None and one.effect.is_missing]
            if silent and len(silent) == len(of_kind) and sum(one.strike.for_s for one in silent) >= EFFECT_WITHIN_S:
                told = "; ".join(f"{one.strike.told()} at {one.strike.at_s:g} s" for one in silent)
                self._wrong("fault_without_effect", f"{name} had no effect in {len(silent)} injections: {told}")
            elif silent:
                self.outcome.notes[f"{name} without effect"] = len(silent)
        if "membership" in self.plan.workloads:
            of_kind = [one for one in play.events if one.strike.name == Replace.name and one.effect is not None]
            self.outcome.notes["voters replaced"] = sum(one.effect.count for one in of_kind if one.effect is not None)
            if not self.outcome.notes["voters replaced"]:
                self._wrong("fault_without_effect", f"none of {len(of_kind)} replacements removed a voter")

    async def _play(self, play: Play) -> None:
        """Execute the schedule, and keep the load running for its full duration."""
        end_s = now_s() + play.schedule.seconds
        await play.run()
        await asyncio.sleep(max(0.0, end_s - now_s()))

    def _enter(self, phase: str) -> None:
        self.phase = phase
        self.outcome.entered.append((phase, time.monotonic() - self.outcome.began_s))
        self._show(phase, self)

    def _drains(self, left: int) -> None:
        self.left = left

    def _see(self, played: Played) -> None:
        if played.healed_s is None:
            self.open[played.number] = played.strike.told()
        else:
            self.open.pop(played.number, None)
            assert played.started_s is not None
            began_s = self.outcome.began_s
            effect = played.effect.told() if played.effect is not None else ""
            self.outcome.struck.append(
                Struck(
                    played.started_s - began_s,
                    played.healed_s - began_s,
                    played.strike.name,
                    played.strike.told(),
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

    def _wrong(self, rule: str, told: str) -> None:
        self.outcome.violations.append(Violation(rule, told))

    def _judge(self, scene: WorkloadContext, found: list[FinalState]) -> None:
        self._enter("judge")
        outcome = self.outcome
        run = RunSettings(retention_s=RETENTION_S / self._rate_max, key_grace_s=KEY_GRACE_S / self._rate_max)
        history = History(op for op in scene.record.ops if op.verb in VERBS and not self._owned(op.args))
        recorded = [self._without_owned(state) for state in found]
        judged = report(history, recorded, run, rate_max=self._rate_max)
        outcome.histories, outcome.undecided = judged.histories, judged.undecided
        outcome.acknowledged, outcome.recovered = judged.acknowledged, judged.recovered
        outcome.violations += [*judged.violations, *scene.violations]
        for workload in self._workloads:
            outcome.violations += workload.check(scene, found)
        if outcome.acknowledged < ACKNOWLEDGED_MIN:
            told = f"only {outcome.acknowledged} items were acknowledged, fewer than {ACKNOWLEDGED_MIN}"
            self._wrong("nothing_shown", f"{told}: too few to show that no write is lost")
        terms = outcome.terms_after(outcome.healed_s)
        starved = outcome.starved_after(outcome.healed_s)
        if terms > LIVELOCK_TERMS + starved:
            told = f"{terms} terms had a leader after healing, and CPU starvation explains at most {starved}"
            self._wrong("livelock", f"{told}: the cluster does not keep a stable leader")

    def _owned(self, args: Mapping[str, object]) -> bool:
        name = str(args.get("work_id") or "")
        return any(workload.owns(name) for workload in self._workloads)

    def _without_owned(self, state: FinalState) -> FinalState:
        kept = {name: item for name, item in state.items.items() if not self._owned({"work_id": name})}
        return FinalState(state.node, state.index, state.digest, kept, state.archived)

    async def _rests(self, watch: Watch, rest: _Rest, items: int, patience: LoadAwareTimeout) -> None:
        """Wait until resource usage is back at its baseline, and report a leak if it does not return in time."""
        self._enter("rest")
        before = [_held(weight) for weight in rest.weights]
        while True:
            wrong = leaks.check(before, [_held(weight) for weight in await watch.weigh()], items)
            if not wrong or patience.is_over():
                break
            await asyncio.sleep(1.0)
        self.outcome.violations += wrong

    def _read_logs(self, environment: Environment) -> None:
        votes = Votes()
        for name, node in environment.nodes.items():
            if not node.log.exists():
                continue
            felt = self.watch.felt(name, self._excuses) if self.watch is not None else []
            with node.log.open("rb") as file:
                self.outcome.violations += logs.check(name, file, felt)
            if node.kind == "voter":
                self.outcome.violations += [Violation("two_leaders", told) for told in votes.read_log(name, node.log)]

    def _collect(self) -> None:
        if self.watch is not None:
            self.outcome.looks, self.outcome.weights = self.watch.looks, self.watch.weights
            self.outcome.watcher_starved_s = self.watch.starved_s
        if self.scene is not None:
            self.outcome.ops = self.scene.record.ops
            self.outcome.notes |= self.scene.counters
            for workload in self._workloads:
                self.outcome.notes |= workload.coverage(self.scene)


def workloads(plan: RunPlan, rate_max: float) -> list[Workload]:
    """Return the plan's client workloads. ``upgrade`` and ``membership`` only add faults."""
    made: dict[str, Callable[[], Workload]] = {
        "queue": Queue,
        "zombies": Zombies,
        "locks": lambda: Locks(rate_max=rate_max),
        "selfplay": SelfPlay,
        "checkpoints": Checkpoints,
    }
    return [made[name]() for name in plan.workloads if name in made]


def _held(weight: Weight) -> leaks.ResourceUsage:
    return leaks.ResourceUsage(weight.node, weight.pid, weight.rss_bytes, weight.fds, weight.threads, weight.tasks)


async def _first_failure(faults: asyncio.Task[None], playing: list[asyncio.Task[None]]) -> None:
    """Wait for the faults to finish. An error in a workload ends the run."""
    pending: set[asyncio.Task[None]] = {faults, *playing}
    try:
        while not faults.done():
            done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
    finally:
        if not faults.done():
            faults.cancel()
            await asyncio.gather(faults, return_exceptions=True)
