"""Plays a world. Workers claim whenever a long poll would be woken, and engines report at fixed times.

The run keeps its own account of what ran where, so the promises are checked without the scheduler's numbers.
"""

from __future__ import annotations

import heapq
import math
import random
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count
from typing import Final, NamedTuple

import msgpack

from chaos.sim.scheduling.leader import Leader
from chaos.sim.scheduling.worlds import DAY_MS, HOUR_MS, LOOPS_OWNER, MINUTE_MS, Jobs, Loop, Machine, World
from ringraft import __version__
from ringraft.scheduling.engines import Engine
from ringraft.state import commands as ops
from ringraft.state.matching import MODELS_SEPARATOR
from ringraft.state.model import Limits, NewItem, Origin, Purpose
from ringraft.state.queue.decide.checkpoint import SAVE_DELAY_MS
from ringraft.state.queue.decide.reservations import has_checkpoint
from ringraft.state.records import CampaignOrder, EndlessOrder
from ringraft.state.training import campaigns, declaration, loops

LEASE_MS: Final = 1000 * DAY_MS
"""Leases outlast the run, so that no renewal has to be simulated."""
TIME_SPREAD: Final = 0.2
"""Run times vary by up to this part."""
GAME_MS: Final = MINUTE_MS
ENGINE_ITEM_MS: Final = HOUR_MS
"""An engine's item lasts for many reports, which saves the simulation entries."""
REPORT_PHASES: Final = 3
"""Engines report at this many different moments, so the stops for a large item do not all begin at once."""
ROUNDS_MAX: Final = 200
"""The claims and passes at one moment must come to rest within this many rounds."""
MATCHES: Final = 2
STEP_MS: Final = 2000
"""A loop with an end has no work for this long between two stages."""
NEXT_STAGES: Final = {"selfplay": "training", "training": "evaluation", "evaluation": "selfplay"}
OFFER: Final = msgpack.packb({"code": True, "types": {"selfplay": [], "evaluation": [], "training": []}})


@dataclass(slots=True, eq=False)
class Lease:
    work_id: str
    token: int
    worker: str
    work: Jobs | Loop
    work_type: str
    gpus: float
    start_ms: int
    item_start_ms: int
    """Later than ``start_ms`` for an engine's further items."""
    cards: tuple[int, ...] = ()
    shared_gpu: int | None = None
    end_ms: int | None = None
    left_workers: tuple[str, ...] = ()
    """Where the item or its copy ran at its exit. Either can be its loop's last place."""
    is_resumed: bool = False
    is_copy: bool = False
    has_known_model: bool = True
    """A copy's GPUs count against all models of their machine."""

    @property
    def owner(self) -> str:
        return self.work.owner if isinstance(self.work, Jobs) else LOOPS_OWNER

    @property
    def cpus(self) -> int:
        if isinstance(self.work, Jobs):
            return self.work.cpus or int(not self.gpus)
        return {"selfplay": self.work.play_cpus, "training": self.work.training_cpus}.get(self.work_type, 0)

    @property
    def members(self) -> int:
        return self.work.members if isinstance(self.work, Jobs) else 1

    @property
    def is_engine(self) -> bool:
        return isinstance(self.work, Loop) and self.work.warm_up_ms > 0 and self.work_type == "selfplay"


class Stop(NamedTuple):
    at_ms: int
    engine: Lease
    why: str
    lost_ms: int


@dataclass(slots=True)
class History:
    starts: list[Lease] = field(default_factory=list)
    stops: list[Stop] = field(default_factory=list)
    preempted_after_ms: list[int] = field(default_factory=list)
    """How long each preempted job had run."""
    gpu_ms: defaultdict[Jobs | Loop, float] = field(default_factory=lambda: defaultdict(float))
    added: dict[str, Jobs] = field(default_factory=dict)
    empty_claims: int = 0
    """The claims that were woken, and got nothing."""
    disturbances_ms: list[int] = field(default_factory=list)
    """When a worker was lost, drained or limited."""


def requirements(gpus: float, model: str = "", cpus: int = 0) -> bytes:
    gpu = {"count": gpus} | ({"names": [model]} if model else {})
    packed: bytes = msgpack.packb({**({"gpu": gpu} if gpus else {"cpus": 1}), **({"cpus": cpus} if cpus else {})})
    return packed


def _step_of(loop: Loop, work_id: str) -> NewItem:
    origin = Origin(f"loop-{loop.name}", 1, Purpose.STEP)
    return NewItem("plan", msgpack.packb({"planner": "loop"}), work_id, class_key=f"{loop.name}_2p", origin=origin)


class Run:
    def __init__(self, world: World, seed: int = 0) -> None:
        self.world, self.leader, self.history = world, Leader(), History()
        self.machines: dict[str, Machine] = {}
        self.running: dict[str, list[Lease]] = {}
        self.waiting: dict[str, Jobs] = {}
        self.restricted: set[str] = set()
        """The workers that are drained, or have a limit."""
        self.loops: dict[str, Loop] = {}
        """Those that have started, by variant."""
        self.busy_until_ms: dict[str, int] = {}
        """Until when each worker uploads, or waits for a loop's next stage."""
        self._rng, self._numbers = random.Random(seed), count(1)
        self._events: list[tuple[int, int, Callable[[], object]]] = []
        self._backlogs: list[Jobs] = []

    @property
    def now_ms(self) -> int:
        return self.leader.now_ms

    def play(self, watch: Callable[[], None] = lambda: None) -> History:
        """``watch`` is called whenever all claims are answered."""
        world = self.world
        limits = Limits(lease_default_ms=LEASE_MS, lease_max_ms=LEASE_MS, retention_ms=MINUTE_MS, nodes_max=8192)
        self.leader.do(ops.Configure(replace(limits, preempt_margin=world.preempt_margin)))
        for machine in world.machines:
            self._add_machine(machine)
        for command in world.commands:
            self.leader.do(command)
        for jobs in world.jobs:
            self._after(jobs.from_ms, partial(self._submit, jobs))
        for loop in world.loops:
            self._after(loop.from_ms, partial(self._start_loop, loop))
        for at_ms, command in world.later_commands:
            self._after(at_ms, partial(self.leader.do, command))
        for at_ms, fault in world.faults:
            self._after(at_ms, partial(self._inject, fault))
        self._tick()
        while self._events[0][0] < world.span_ms:
            self.leader.now_ms = self._events[0][0]
            index = self.leader.machine.index
            while self._events[0][0] == self.now_ms:
                heapq.heappop(self._events)[2]()
            if self.leader.machine.index > index:
                self._claim_everywhere()
                watch()
        self.leader.now_ms = world.span_ms
        for lease in [lease for leases in self.running.values() for lease in leases]:
            self._vacate(lease)
        return self.history

    def _after(self, delay_ms: float, action: Callable[[], object]) -> None:
        heapq.heappush(self._events, (self.now_ms + int(delay_ms), next(self._numbers), action))

    def _tick(self) -> None:
        self.leader.do(ops.Tick())
        self._after(self.world.report_ms, self._tick)

    # -- machines ----------------------------------------------------------------------------------------------

    def slots_of(self, worker: str) -> int:
        return self.machines[worker].slots or 2 * self.machines[worker].gpus + 2

    def _add_machine(self, machine: Machine) -> None:
        name = f"w{next(self._numbers)}"
        self.machines[name], self.running[name] = machine, []
        gpus = [{"name": model, "vram_gb": 80} for model in machine.models]
        capabilities = msgpack.packb({"gpus": gpus, "cpus": machine.cpus})
        slots = self.slots_of(name)
        self.leader.do(ops.RegisterNode(name, 1, ("worker",), None, capabilities, (), __version__, OFFER, slots=slots))

    def _inject(self, fault: str) -> None:
        if fault == "leader":
            self.leader.elect()
            return
        self.history.disturbances_ms.append(self.now_ms)
        worker = self._rng.choice(sorted(self.leader.reserved_workers().keys() & self.machines or self.machines))
        if fault == "loss":
            self._lose(worker)
        elif worker not in self.restricted:
            is_drain = fault == "drain"
            self.restricted.add(worker)
            self.leader.do(ops.DrainNode(worker) if is_drain else ops.SetNodeLimits(((worker, "job", 1),)))
            undo = ops.UndrainNode(worker) if is_drain else ops.SetNodeLimits(((worker, "job", None),))
            self._after(6 * self.world.report_ms, partial(self.leader.do, undo))
            self._after(6 * self.world.report_ms, partial(self.restricted.remove, worker))

    def _lose(self, worker: str) -> None:
        """Its items wait again, and another machine takes its place. Nobody tells the cluster that it is down."""
        for lease in list(self.running[worker]):
            self.leader.do(ops.Release(lease.work_id, lease.token))
            self._revoke(lease.work_id)
            if isinstance(lease.work, Jobs):
                self.waiting[lease.work_id] = lease.work
        del self.running[worker]
        self._add_machine(self.machines.pop(worker))

    # -- work --------------------------------------------------------------------------------------------------

    def _submit(self, jobs: Jobs) -> None:
        if jobs.weight != Jobs("", 0).weight:
            self.leader.do(ops.SetShares(((jobs.owner, "weight", jobs.weight),)))
        if jobs.is_backlog:
            self._backlogs.append(jobs)
        for _ in range(jobs.count or 1):
            self._add_job(jobs)
        if jobs.every_ms:
            self._after(jobs.every_ms, partial(self._submit, jobs))

    def _add_job(self, jobs: Jobs) -> None:
        work_id, gang_size = f"job-{next(self._numbers)}", jobs.members if jobs.members > 1 else 0
        # A gang that loses a member would wait for a third of ``LEASE_MS``.
        takes_time_to_save = jobs.has_checkpoints and not (gang_size and self.world.faults)
        new = NewItem(
            "job",
            b"\x80",
            work_id,
            priority=jobs.priority,
            requirements=requirements(jobs.gpus, jobs.model, jobs.cpus),
            grace_ms=MINUTE_MS if takes_time_to_save else None,
            gang_size=gang_size,
            gang_timeout_ms=MINUTE_MS if gang_size else 0,
        )
        self.leader.do(ops.Add(new, by="" if jobs.owner == LOOPS_OWNER else jobs.owner))
        self.waiting[work_id] = self.history.added[work_id] = jobs

    def _refill(self) -> None:
        counts = Counter(self.waiting.values())
        for jobs in self._backlogs:
            for _ in range(2 + math.ceil(self.world.gpus / (jobs.gpus or 1) / jobs.members) - counts[jobs]):
                self._add_job(jobs)

    def _start_loop(self, loop: Loop) -> None:
        is_continuous, variant, loop_id = loop.warm_up_ms > 0, f"{loop.name}_2p", f"loop-{loop.name}"
        declared = declaration.encode(declaration.Declaration(is_continuous=is_continuous))
        stages = (("training", requirements(loop.training_gpus), 10 * DAY_MS, 3),) if loop.has_end else ()
        self.leader.do(ops.AddGame(loop.name, bytes(32), ("random",), stages, declared, is_continuous=is_continuous))
        self.loops[variant] = loop
        if loop.has_end:
            self.leader.do(ops.Add(_step_of(loop, loop_id)))
            self._add_stage(loop, "selfplay")
            return
        config, item_games = msgpack.packb({"board_type": loop.name}), max(1, loop.item_ms // GAME_MS)
        order = partial(CampaignOrder, config=config, class_key=variant, loop=loop_id, item_units=item_games)
        games = loop.generation_ms // GAME_MS or 10**9
        needs = requirements(loop.training_gpus, loop.training_model, loop.training_cpus)
        train = order("training", games=games, window=1, priority=60, requirements=needs)
        play = order("selfplay", requirements=requirements(loop.play_gpus, loop.model, loop.play_cpus))
        endless = EndlessOrder(play, train, b"\x80", b"\x80", max_lag=loop.max_lag)
        self.leader.do(ops.StartLoop(loop_id, b"\x80", endless))

    def _add_stage(self, loop: Loop, work_type: str) -> None:
        """Take the due step of a loop with an end, in place of the controller."""
        tables, variant, loop_id = self.leader.tables, f"{loop.name}_2p", f"loop-{loop.name}"
        purpose, items, gpus = {
            "selfplay": (Purpose.PLAY, loop.generation_ms // loop.item_ms, 1),
            "training": (Purpose.TRAIN, 1, loop.training_gpus),
            "evaluation": (Purpose.GATE, MATCHES, loop.match_gpus),
        }[work_type]
        origin = Origin(loop_id, 1, purpose)
        new = NewItem(work_type, b"\x80", class_key=variant, requirements=requirements(gpus), origin=origin)
        for step in loops.due_steps(tables, variant, tables.wall_ms):
            revision = loops.revision_of(tables, variant, tables.loops[loop_id])
            then = _step_of(loop, f"{loop_id}.g{next(self._numbers)}")
            self.leader.do(ops.TakeStep(step.spec.id, revision, b"\x80", (new,) * items, then))

    def playing_loops(self) -> list[Loop]:
        """Return the loops that have games to play."""
        tables = self.leader.tables
        orders = (campaign.order for campaign in campaigns.productive_campaigns(tables))
        variants = {order.class_key for order in orders if order.work_type == "selfplay"}
        ready = (key for key, shape in tables.indexes.shapes.items() if shape.ready.size)
        variants |= {key.variant for key in ready if key.work_type in ("selfplay", "evaluation")}
        return [loop for variant, loop in self.loops.items() if variant in variants]

    def _judge(self, loop: Loop) -> None:
        """End the gate's step in place of the controller, with a fixed number of matches."""
        tables, variant = self.leader.tables, f"{loop.name}_2p"
        origin, needs = Origin(f"loop-{loop.name}", 1, Purpose.GATE), requirements(loop.match_gpus)
        match = NewItem("evaluation", b"\x80", None, 60, class_key=variant, requirements=needs, origin=origin)
        for step in loops.due_steps(tables, variant, tables.wall_ms):
            revision = loops.revision_of(tables, variant, loops.loop_of(tables, step))
            self.leader.do(ops.TakeStep(step.spec.id, revision, b"\x80", spawn=(match,) * MATCHES))

    # -- workers -----------------------------------------------------------------------------------------------

    def _claim_everywhere(self) -> None:
        for _ in range(ROUNDS_MAX):
            self._refill()
            before = self._decisions()
            for worker in self._rng.sample(list(self.machines), len(self.machines)):
                self._claim(worker)
            self.leader.keep_up()
            if self.world.preempt_margin:
                self._save_checkpoints()
            if before == self._decisions():
                return
        raise AssertionError(
            f"the decisions keep changing at {self.now_ms} ms: {self.leader.tables.logged_reservations}"
        )

    def _decisions(self) -> object:
        reserved = Counter((one.workers, not one.awaits) for one in self.leader.tables.logged_reservations)
        return len(self.history.starts), len(self.history.preempted_after_ms), reserved

    def _save_checkpoints(self) -> None:
        """A job learns of its preemption when it renews its lease."""
        for lease in [lease for leases in self.running.values() for lease in leases]:
            if isinstance(lease.work, Jobs) and lease.work.has_checkpoints and lease.work_id not in self.waiting:
                renewal = ops.LeaseRef(lease.work_id, lease.token, msgpack.packb({"files": ["ab"]}))
                if not self.leader.do(ops.Renew(lease.worker, (renewal,)))["leases"][0]["ok"]:
                    self.history.preempted_after_ms.append(self.now_ms - lease.start_ms)
                    self._revoke(lease.work_id, self.world.exit_ms)
                    self._after(SAVE_DELAY_MS, partial(self.leader.do, ops.Tick()))
                    self.waiting[lease.work_id] = lease.work

    def _revoke(self, work_id: str, exit_ms: int = 0) -> None:
        """End an item's programs, whose lease is over. Their workers report the exits."""
        for lease in (lease for leases in self.running.values() for lease in leases if lease.work_id == work_id):
            report = ops.Renew(lease.worker, (ops.LeaseRef(work_id, lease.token, has_exited=True),))
            if exit_ms:
                self._note_busy([lease.worker], exit_ms)
                self._after(exit_ms, partial(self.leader.do, report))
            else:
                self.leader.do(report)
        self._vacate_all(work_id)

    def _claim(self, worker: str) -> None:
        if (free := self.slots_of(worker) - len(self.running[worker])) <= 0:
            return
        granted = self.leader.claim(ops.Claim(worker, None, free, None, None))
        self.history.empty_claims += granted == []
        for work_id, token in granted or ():
            self._start(work_id, token, worker)

    def _start(self, work_id: str, token: int, worker: str) -> None:
        self.leader.do(ops.Start(work_id, token))
        new = self.leader.tables.items[work_id].spec.new
        work = self.history.added.get(work_id) or self.loops[new.class_key]
        if isinstance(work, Jobs):
            gpus, model, run_ms = work.gpus, work.model, work.run_ms
        elif new.work_type == "selfplay":
            gpus, model, run_ms = work.play_gpus, work.model, work.item_ms
        elif new.work_type == "training":
            gpus, model, run_ms = work.training_gpus, work.training_model, work.training_ms
        else:
            gpus, model, run_ms = work.match_gpus, "", work.item_ms
        lease = Lease(work_id, token, worker, work, new.work_type, gpus, self.now_ms, self.now_ms)
        self._give_cards(lease, model)
        lease.is_resumed = has_checkpoint(self.leader.tables.items[work_id])
        self.running[worker].append(lease)
        self.history.starts.append(lease)
        if lease.is_engine:
            step_ms = self.world.report_ms // REPORT_PHASES
            self._after(
                step_ms * self._rng.randint(1, REPORT_PHASES) - self.now_ms % step_ms, partial(self._report, lease)
            )
        elif isinstance(work, Loop) or self.waiting.pop(work_id, None) is not None:
            self._after(self._time_of(lease, run_ms), partial(self._exit, lease))

    def _time_of(self, lease: Lease, usual_ms: int) -> float:
        return usual_ms * self._rng.uniform(1 - TIME_SPREAD, 1 + TIME_SPREAD)

    def free_cards(self, worker: str, model: str = "") -> list[int]:
        taken = {card for lease in self.running[worker] for card in lease.cards}
        return [
            card for card, own in enumerate(self.machines[worker].models) if card not in taken and model in ("", own)
        ]

    def _give_cards(self, lease: Lease, model: str) -> None:
        copy = self.leader.tables.copies.get(lease.work_id)
        lease.is_copy = copy is not None and copy.grant.token == lease.token
        if not lease.is_copy:
            item = self.leader.tables.items[lease.work_id]
            lease.shared_gpu = item.shared_gpu_on(lease.worker)
            model = model if item.gpu_name is None else item.gpu_name[1]
        running = self.running[lease.worker]
        sharers = [one for one in running if one.shared_gpu is not None and one.shared_gpu == lease.shared_gpu]
        free = self.free_cards(lease.worker, model)
        lease.cards = sharers[0].cards if sharers else tuple(free[: math.ceil(lease.gpus)])
        self._report_model(lease)

    def _report_model(self, lease: Lease) -> None:
        models = self.machines[lease.worker].models
        own = [models[card] for card in lease.cards]
        lease.has_known_model = not (own and lease.is_copy)
        if own and lease.has_known_model and len(set(models)) > 1:
            names = own[0] if len(set(own)) == 1 else MODELS_SEPARATOR.join(own)
            self.leader.do(ops.Renew(lease.worker, (ops.LeaseRef(lease.work_id, lease.token, gpu_name=names),)))

    def _exit(self, lease: Lease) -> None:
        if lease not in self.running.get(lease.worker, ()):
            return
        if lease.members > 1:
            self._complete(lease)
            self._revoke(lease.work_id)
            return
        lease.left_workers = self._vacate_all(lease.work_id)
        if self.world.upload_ms and lease.work_id not in self.leader.tables.copies:
            self.leader.do(ops.Renew(lease.worker, (ops.LeaseRef(lease.work_id, lease.token, has_exited=True),)))
            self._note_busy([lease.worker], self.world.upload_ms)
            self._after(self.world.upload_ms, partial(self._finish, lease))
        else:
            self._finish(lease)

    def _finish(self, lease: Lease) -> None:
        self._complete(lease)
        self._vacate_all(lease.work_id)
        if (copy := self.leader.tables.copies.get(lease.work_id)) is not None:
            self.leader.do(ops.EndCopy(copy.work_id, copy.grant.token, "the other run was first"))
        if not isinstance(lease.work, Loop):
            return
        if not lease.work.has_end:
            if lease.work.max_lag == 0:
                self._note_busy(lease.left_workers, MINUTE_MS)
            self._judge(lease.work)
        elif loops.due_steps(self.leader.tables, f"{lease.work.name}_2p", self.now_ms):
            self._note_busy(lease.left_workers, STEP_MS)
            self._after(STEP_MS, partial(self._add_stage, lease.work, NEXT_STAGES[lease.work_type]))

    def _note_busy(self, workers: Iterable[str], time_ms: int) -> None:
        for worker in workers:
            self.busy_until_ms[worker] = max(self.busy_until_ms.get(worker, 0), self.now_ms + time_ms)

    def _complete(self, lease: Lease) -> None:
        grant, sha256 = self.leader.tables.items[lease.work_id].grant, f"{next(self._numbers):064x}"
        assert grant is not None
        result = {"games": (self.now_ms - lease.item_start_ms) // GAME_MS, "sha256": sha256, "model": sha256}
        self.leader.do(ops.Complete(lease.work_id, grant.token, msgpack.packb(result)))

    def _report(self, lease: Lease) -> None:
        if lease not in self.running.get(lease.worker, ()):
            return
        assert isinstance(lease.work, Loop)
        lost_ms, item_ms = min(lease.work.warm_up_ms, self.now_ms - lease.start_ms), self.now_ms - lease.item_start_ms
        is_due = item_ms >= ENGINE_ITEM_MS or lease.work.max_lag == 0
        engine = Engine(item_ms // GAME_MS, is_due, True, True, lost_ms, self.slots_of(lease.worker))
        action, why = self.leader.report(lease.work_id, engine)
        if action == "stop":
            self.history.stops.append(Stop(self.now_ms, lease, why, lost_ms))
            if self.world.exit_ms:
                self._after(self.world.exit_ms, partial(self._exit, lease))
            else:
                self._exit(lease)
            return
        if action == "next":
            granted = self.leader.do(ops.GrantSuccessor(lease.work_id, lease.token))
            self._complete(lease)
            lease.work_id, lease.token, lease.item_start_ms = granted["claimed"][0], granted["tokens"][0], self.now_ms
            self.leader.do(ops.Start(lease.work_id, lease.token))
            self._report_model(lease)
        self._after(self.world.report_ms, partial(self._report, lease))

    def _vacate_all(self, work_id: str) -> tuple[str, ...]:
        """Return the workers on which the item ran."""
        own = [lease for leases in self.running.values() for lease in leases if lease.work_id == work_id]
        for lease in own:
            self._vacate(lease)
        return tuple(lease.worker for lease in own)

    def _vacate(self, lease: Lease) -> None:
        self.running[lease.worker].remove(lease)
        lease.end_ms = self.now_ms
        self.history.gpu_ms[lease.work] += lease.gpus * (self.now_ms - lease.start_ms)
