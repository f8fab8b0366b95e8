"""The workers as one pass sees them: what runs on each, and what is reserved there. Node ids are in lower case."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from functools import cached_property, partial
from itertools import islice
from typing import Final, NamedTuple

from ringraft.base.setup_wait import setup_wait_in
from ringraft.scheduling import copies, setups, speeds
from ringraft.scheduling.queues import Kind, Kinds, Queue, is_paused
from ringraft.scheduling.revoked import RevokedPrograms
from ringraft.scheduling.room import Demand, Length, Occupant, Room, gpu_count, gpus_of
from ringraft.scheduling.shares import ROUNDING, Shares
from ringraft.scheduling.usage import CPU, GPU, Account
from ringraft.state.commands import Claim
from ringraft.state.matching import Load, may_take_rarer_gpu, need_of, need_other_gpus
from ringraft.state.model import COMMAND_VERSION, Purpose
from ringraft.state.queue.decide.restarts import may_restart
from ringraft.state.queue.scheduling.policy import NO_SHARED_GPU, is_drained, limit_of, refused_because, room_for
from ringraft.state.records import SCHEDULER_SINCE, Item, Reservation, ShapeKey, source_of
from ringraft.state.tables import Tables
from ringraft.state.training.campaign_workers import shuns_worker
from ringraft.state.training.continuous import SELFPLAY, is_continuous
from ringraft.state.training.loops import purpose_of
from ringraft.state.training.releases import FIRST_THAT_ASKS_EARLY, FIRST_THAT_TAKES_NAMED_GPUS, release_of

OPEN_CLAIM_MS: Final = 65_000
"""A claim that got nothing shows for this long that its worker wants work. That is longer than any long poll."""
NEXT_CLAIM_MS: Final = 3000
"""A worker that has got an item, and has further slots, claims again within this time."""
SILENT_ENGINE_MS: Final = 600_000
"""An engine that has not reported for this long, and for two of its warm-ups, would not hear of a stop."""
UPLOAD_WAIT_MS: Final = 30_000
"""At a quota or a limit, a freed place waits this long for the item that has left it to upload its files."""
SPARE_ROOMS: Final = 3
"""A pass starts jobs on few workers. Its reservations are reviewed again before anything is stopped for them."""
JOB_FACTOR: Final = 4
"""One time is short beside another if it is at most a quarter of it."""


class OpenClaim(NamedTuple):
    claim: Claim
    log_ms: int
    entry_index: int


class EngineReport(NamedTuple):
    node_id: str
    warm_up_ms: int
    log_ms: int
    started_log_ms: int = 0
    stops_for: str = ""
    """The item for which it was told to stop."""
    charged: tuple[Account, Kind] | None = None
    """Who has paid for that stop, and the engine's kind."""
    is_unwanted: bool = False
    """Whether it was told to stop for a reason of its own, such as a new version."""
    ends_log_ms: float = math.inf
    """When it should have played its part of a round. That is not known until its first games."""


class Exit(NamedTuple):
    work_id: str
    log_ms: int


@dataclass(slots=True)
class Contacts:
    """What only the leader has heard from workers. A new leader hears it again within a long poll or a report."""

    since_log_ms: int = 0
    """When this leader began to listen."""
    claims: dict[str, OpenClaim] = field(default_factory=dict)
    granted_log_ms: dict[str, int] = field(default_factory=dict)
    """When a grant has ended a worker's claim, for ``NEXT_CLAIM_MS``."""
    unlisted: set[str] = field(default_factory=set)
    """The workers that claim although they are not registered, or seem to be down."""
    slots: dict[str, int] = field(default_factory=dict)
    """Of the workers that have registered none: by their first claim, or by the report of an engine."""
    absent: set[str] = field(default_factory=set)
    """The workers that left a reservation unclaimed, until their next claim."""
    closed: set[str] = field(default_factory=set)
    """The workers whose heartbeats say that they claim nothing, because they are unhealthy or shut down."""
    exits: dict[int, Exit] = field(default_factory=dict)
    """The programs that have recently exited, by the tokens of their leases."""
    engines: dict[int, EngineReport] = field(default_factory=dict)
    """By the token of the item that each one fills."""

    def note_exit(self, work_id: str, token: int, log_ms: int) -> None:
        while self.exits and not self.has_just_exited(oldest := next(iter(self.exits)), log_ms):
            del self.exits[oldest]
        self.exits.setdefault(token, Exit(work_id, log_ms))

    def has_just_exited(self, token: int | None, log_ms: int) -> bool:
        return token is not None and token in self.exits and log_ms - self.exits[token].log_ms <= UPLOAD_WAIT_MS


class Hold(NamedTuple):
    """A reservation with its queue."""

    queue: Queue
    reservation: Reservation

    def rank(self) -> tuple[bool, int]:
        """Those whose stops have begun go first, and then the oldest."""
        return not self.reservation.is_stopping, self.reservation.first_log_ms


class KeptRoom(NamedTuple):
    """The room that a worker keeps for a loop's next stage (``affinity``)."""

    demand: Demand
    barred: Length = Length.ENGINE
    """Shorter work can use it meanwhile."""
    job_ms_min: int = 0
    """So can a job that should take less than this."""


class Stage(NamedTuple):
    """A stage of an active loop that needs GPUs, whether or not it has items now."""

    loop_id: str
    account: Account
    demand: Demand
    workers: Collection[str]
    is_large: bool
    """Whether it needs several GPUs, rare ones, or more of anything than another such stage of its loop."""
    trainer: str | None
    """For a training: the worker that has its files."""
    waiting: Collection[Queue]
    """The loop's queues."""
    paused_on: Collection[str]
    """The workers to which its self-play returns after the stages that are under way."""


class Round(NamedTuple):
    """A loop's latest self-play on GPUs."""

    shape: ShapeKey
    wanted_log_ms: int
    """When it last waited for a further place."""
    places: Counter[str]
    """How many of its items each worker has run at once, then or since."""
    is_over: bool = False


class Fleet:
    """Builds a worker's view when a pass first asks for it, so a pass costs nothing for the others."""

    shares: Shares
    """The snapshot sets it once it has counted the leases."""

    def __init__(self, tables: Tables, contacts: Contacts, revoked: RevokedPrograms, kinds: Kinds, log_ms: int) -> None:
        self.tables, self.contacts, self.kinds, self.log_ms = tables, contacts, kinds, log_ms
        self.revoked = revoked.by_worker
        self.holds: defaultdict[str, list[Hold]] = defaultdict(list)
        self.starting: defaultdict[str, list[tuple[Kind, Demand]]] = defaultdict(list)
        """What the claims that are on their way through the log will start."""
        self.kept: defaultdict[str, dict[str, KeptRoom]] = defaultdict(dict)
        """By worker, and by the loop or by the item that has left that room (``followers``)."""
        self.kept_leases: dict[str, str] = {}
        """The submitter of each loop that keeps a place, and has no lease."""
        self.last_rounds: dict[str, Round] = {}
        """Of the active loops whose self-play wants no further place for now."""
        self.play_queues: list[Queue] = []
        """The engines, and the loops' other self-play, that wait only for GPUs."""
        self.queues: Collection[Queue] = ()
        self.begun_stops: Collection[int] = ()
        self.is_item_ending = False
        """Whether this pass is for an engine that plays its items to the end, and has got there."""
        self.outdated: set[Kind] = set()
        """The engines whose loops now want another size. They end by themselves."""
        self.paused = {source for _, source in tables.indexes.running if is_paused(tables, source)}
        self.stages: list[Stage] = []
        self.large_stages: list[Stage] = []
        self.limited_types = {work_type for _, work_type in (*tables.node_limits, *tables.worker_faults)}
        self._workers: dict[str, Worker] = {}
        self._scarce: dict[int, list[Stage]] = {}

    def __getitem__(self, name: str) -> Worker:
        if name not in self._workers:
            self._workers[name] = Worker(self, name)
        return self._workers[name]

    @property
    def engine_queues(self) -> list[Queue]:
        return [queue for queue in self.play_queues if queue.kind.length is Length.ENGINE]

    def scarce_stages(self, members: int) -> list[Stage]:
        """Return the stages whose last room this pass could give to a job of that size. Most fleets have none."""
        if members not in self._scarce:
            ample = (next(islice(self.rooms_for(one), members + SPARE_ROOMS, None), None) for one in self.stages)
            self._scarce[members] = [stage for stage, spare in zip(self.stages, ample, strict=True) if spare is None]
        return self._scarce[members]

    def rooms_for(self, stage: Stage) -> Iterator[Worker]:
        """Yield the workers on which no job is in a stage's way."""
        return (one for one in map(self.__getitem__, stage.workers) if one.room_beside_jobs().fits(stage.demand))

    def is_exiting(self, engine: Item) -> bool:
        """Return whether an item's engine has been told to stop, or will be because its loop or campaign is paused."""
        report = None if engine.grant is None else self.contacts.engines.get(engine.grant.token)
        if self.paused and source_of(engine.spec) in self.paused and is_continuous(self.tables, engine):
            return True
        return report is not None and bool(report.stops_for)

    def items_with(self, tokens: Collection[int], names: Iterable[str]) -> list[Item]:
        """Return the running items with these tokens: on the named workers, and the engines that have reported."""
        reported = (self.contacts.engines[token].node_id for token in tokens if token in self.contacts.engines)
        running = (item for name in dict.fromkeys((*names, *reported)) for item in self[name].items)
        return [item for item in running if item.grant is not None and item.grant.token in tokens]

    def slow_victims_of(self, reservation: Reservation) -> list[Item]:
        """Return those of its stops whose engines hear of that only when their items have their games."""
        victims = self.items_with(reservation.stops, reservation.workers)
        return [item for item in victims if plays_to_end(self.tables, item) and not self.is_exiting(item)]


class Worker:
    def __init__(self, fleet: Fleet, name: str) -> None:
        self.fleet, self._tables, self.name = fleet, fleet.tables, name
        self.node = node = fleet.tables.nodes.get(name)
        self.holds = fleet.holds[name]
        self._started: list[Occupant] = []
        self._future: tuple[object, tuple[Room, list[Occupant]]] | None = None
        self._beside_jobs: tuple[object, Room] | None = None
        self._suits: dict[Queue, bool] = {}
        self.capabilities = b"" if node is None else node.capabilities
        self._offer = b"" if node is None else fleet.tables.registered_offer(node)
        self._work_types = None if node is None else node.work_types
        self.open_claim = heard = fleet.contacts.claims.get(name)
        if heard is not None:
            claim = heard.claim
            self.capabilities = self.capabilities if claim.capabilities is None else claim.capabilities
            self._offer = self._offer if claim.games is None else claim.games
            if node is None or claim.work_types is None:
                self._work_types = claim.work_types
            elif self._work_types is not None:
                self._work_types += claim.work_types

    def suits(self, queue: Queue) -> bool:
        """Return whether it would take the queue's first item if it were empty."""
        if queue not in self._suits:
            self._suits[queue] = self._is_in_service() and self._accepts(queue)
        return self._suits[queue] and queue.only_worker in (None, self.name)

    def asks_for(self, queue: Queue) -> bool:
        """Return whether it has an open claim for such work."""
        if self.open_claim is None:
            return False
        work_types = self.open_claim.claim.work_types
        return (work_types is None or queue.key.shape.work_type in work_types) and self.suits(queue)

    @property
    def is_between_claims(self) -> bool:
        granted_log_ms = self.fleet.contacts.granted_log_ms.get(self.name)
        return granted_log_ms is not None and self.fleet.log_ms - granted_log_ms < NEXT_CLAIM_MS

    def _is_in_service(self) -> bool:
        contacts, node = self.fleet.contacts, self.node
        is_there = self.name in contacts.unlisted or (node is not None and node.is_worker and node.is_up)
        claims = self.name not in contacts.absent and self.name not in contacts.closed
        return is_there and claims and not is_drained(self._tables, self.name)

    def _accepts(self, queue: Queue) -> bool:
        tables, key, work_type = self._tables, queue.key, queue.key.shape.work_type
        if self._work_types is not None and work_type not in self._work_types:
            return False
        if work_type in self.fleet.limited_types and limit_of(tables, self.name, work_type) == 0:
            return False
        if key.campaign and shuns_worker(tables, tables.campaigns[key.campaign], self.name):
            return False
        if key.copy_of and not copies.may_run_copy(tables, tables.items[key.copy_of], self.name):
            return False
        return refused_because(tables, key.shape, self.name, self.capabilities, self._offer) is None

    # -- its room ----------------------------------------------------------------------------------------------

    @cached_property
    def items(self) -> list[Item]:
        leased = map(self._tables.items.__getitem__, self._tables.indexes.leases.get(self.name, ()))
        return [item for item in leased if not item.has_exited]

    @property
    def used_slots(self) -> int:
        return len(self.items) + len(self._tables.indexes.copies.get(self.name, ()))

    @cached_property
    def room(self) -> Room:
        """What no lease holds."""
        tables, name, starting = self._tables, self.name, self.fleet.starting.get(self.name, ())
        limits = {
            work_type: limit - tables.indexes.held_types.get((name, work_type), 0)
            for work_type in self.fleet.limited_types
            if (limit := limit_of(tables, name, work_type)) is not None
        }
        slots = (self.node and self.node.slots) or self.fleet.contacts.slots.get(name) or max(1, self.used_slots)
        free_slots = slots - self.used_slots
        if self.open_claim is not None:
            claimed_slots = self.open_claim.claim.max_items + len(starting)
            if claimed_slots > free_slots and self.node is not None and self.node.slots:
                # A claim can overtake the report of an exit. Such a slot must not be given out without its resources.
                claimed_slots -= sum(
                    one.demand.has_gpu or one.demand.has_cpus_or_memory or self.is_exiting(one) for one in self.running
                )
            free_slots = max(free_slots, claimed_slots)
        load = tables.indexes.loads.get(name)
        room = Room(self.capabilities, load.copy() if load else Load(), min(free_slots, room_for(tables, name)), limits)
        self._started = [_add(room, kind, demand) for kind, demand in starting]
        return room

    def fits_now(self, demand: Demand) -> bool:
        return self.room.fits(demand) and not self.revoked_in_way_of(demand)

    def revoked_in_way_of(self, demand: Demand, stops: Collection[int] = ()) -> list[str]:
        """Return the items whose programs have lost their leases here, if they still have the room for this one."""
        if not (programs := self.fleet.revoked.get(self.name)):
            return []
        room, _ = self.room_beside_revoked(stops)
        if room.has_resources(demand) and (room.slots > 0 or self.open_claim is not None):
            return []
        return [program.work_id for program in programs.values()]

    def room_beside_revoked(self, stops: Collection[int]) -> tuple[Room, list[Occupant]]:
        """Return what is free after these stops while the programs without leases still run, and those programs."""
        room, exiting = self.room.without(one for one in self.running if one.token in stops), []
        for program in self.fleet.revoked.get(self.name, {}).values():
            exiting.append(Occupant(program.demand, room.add(program.demand, program.shared_gpu), (), Length.SHORT))
        return room, exiting

    @cached_property
    def gpus_within_reach(self) -> float:
        """Its GPUs that are free, or that only self-play holds. A quick bound for a search."""
        others = (item.spec.new for item in self.items if item.spec.new.work_type != SELFPLAY)
        return gpu_count(self.capabilities) - sum(gpus_of(new.requirements) for new in others)

    def young_gpus(self, young_ms: int) -> float:
        """Return the GPUs of the other work that is younger than this."""
        others = (item for item in self.items if item.spec.new.work_type != SELFPLAY)
        young = (item for item in others if item.grant and speeds.ran_ms(item.grant, self.fleet.log_ms) < young_ms)
        return sum(gpus_of(item.spec.new.requirements) for item in young)

    def unpromised_gpus(self) -> float:
        """Return its GPUs apart from those of the reserved items that are about to start."""
        arriving = (queue.kind.demand for queue, reservation in self.holds if not reservation.awaits)
        return gpu_count(self.capabilities) - sum(gpus_of(demand.requirements) for demand in arriving)

    def start(self, queue: Queue) -> None:
        occupant = _add(self.room, queue.kind, self.demand_of(queue))
        self._started.append(occupant)

    def free(self, ended: Item | None) -> None:
        """Suppose that an item has ended, and that the worker claims for its free slots."""
        for occupant in [one for one in self.running if ended is not None and one.item is ended]:
            self.room.remove(occupant)
            self.running.remove(occupant)
            self.items = [item for item in self.items if item is not ended]
        self._future = None
        claim = Claim(self.name, None, self.room.slots, None, None)
        self.open_claim = OpenClaim(claim, self.fleet.log_ms, self._tables.index)

    @cached_property
    def running(self) -> list[Occupant]:
        return [*map(self._occupant, self.items), *self._copies()]

    @property
    def occupants(self) -> list[Occupant]:
        """What runs, and what this pass and the proposed claims start."""
        return [*self.running, *self._started]

    def _occupant(self, item: Item) -> Occupant:
        assert item.grant is not None
        spec, token, fleet = item.spec, item.grant.token, self.fleet
        kind, age_ms = fleet.kinds.of(spec.shape, source_of(spec)), speeds.ran_ms(item.grant, fleet.log_ms)
        length = max(kind.length, Length.SHORT)
        if is_continuous(self._tables, item) and kind not in fleet.outdated and not setups.is_in_long_setup(item):
            unheard = EngineReport(self.name, 0, max(fleet.log_ms - age_ms, fleet.contacts.since_log_ms))
            report = fleet.contacts.engines.get(token, unheard)
            is_silent = fleet.log_ms - report.log_ms > max(SILENT_ENGINE_MS, 2 * report.warm_up_ms)
            length = Length.JOB if is_silent or self._is_within_item(item, token) else Length.ENGINE
        demand = Demand(spec.new.work_type, item.held_on(self.name))
        if item.grant.started_log_ms is None and (setup := setup_wait_in(item.waiting)) is not None:
            age_ms = int(1000 * setup.ran_s)
        size = kind.size * (spec.shape.gang_size or 1)
        return Occupant(demand, item.shared_gpu_on(self.name), kind.account, length, age_ms, item, token, size)

    def _is_within_item(self, engine: Item, token: int) -> bool:
        """An engine that plays its items to the end is a job, until one of them ends and the stops can begin."""
        if self.fleet.is_item_ending or not plays_to_end(self._tables, engine) or self.fleet.is_exiting(engine):
            return False
        return token not in self.fleet.begun_stops

    def _copies(self) -> Iterator[Occupant]:
        for work_id in self._tables.indexes.copies.get(self.name, ()):
            copy = self._tables.copies[work_id]
            demand, age_ms = Demand(copy.work_type, copy.requirements), speeds.ran_ms(copy.grant, self.fleet.log_ms)
            account = (GPU if demand.has_gpu else CPU,)
            yield Occupant(demand, next(iter(copy.shared_gpus), None), account, Length.SHORT, age_ms)

    def is_exiting(self, occupant: Occupant) -> bool:
        return occupant.length is Length.ENGINE and occupant.item is not None and self.fleet.is_exiting(occupant.item)

    def future(self, own: Reservation | None = None, apart_from: Hold | None = None) -> tuple[Room, list[Occupant]]:
        """Return its room and its occupants once the earlier holds have made their stops, and have started."""
        holds = self.holds_before(own)
        asked = (*holds, apart_from, len(self._started))
        if self._future is None or self._future[0] != asked:
            self._future = asked, self._find_future(holds, apart_from)
        return self._future[1]

    def _find_future(self, holds: list[Hold], apart_from: Hold | None) -> tuple[Room, list[Occupant]]:
        stops = {token for hold in holds for token in hold.reservation.stops}
        leaving = [one for one in self.running if one.token in stops or self.is_exiting(one)]
        staying = [one for one in self.running if one not in leaving]
        room, arriving = self.room_after_uploads(leaving), []
        for hold in (hold for hold in holds if not hold.reservation.awaits and hold is not apart_from):
            if not room.fits(demand := self.demand_of(*hold)):
                # It has counted on another's stops. Its own review will find it new room, and may give up its stops.
                return self._find_future([one for one in holds if one is not hold], apart_from)
            arriving.append(_add(room, hold.queue.kind, demand))
        return room, [*staying, *self._started, *arriving]

    def room_after_uploads(self, leaving: Iterable[Occupant] = ()) -> Room:
        """Items whose programs have just exited count against limits until their files are stored."""
        room = self.room.without(leaving)
        for item in self._just_exited() if room.limits else ():
            if (work_type := item.spec.new.work_type) in room.limits:
                room.limits[work_type] += 1
        return room

    def about_to_report(self) -> list[Item]:
        """Return the items whose programs have just exited. Any may have, if it claims for a slot that seems in use."""
        slots, heard = 0 if self.node is None else self.node.slots, self.open_claim
        is_claim_first = bool(slots) and heard is not None and heard.claim.max_items > slots - self.used_slots
        return [*self._just_exited(), *(self.items if is_claim_first else ())]

    def _just_exited(self) -> list[Item]:
        leased = map(self._tables.items.__getitem__, self._tables.indexes.leases.get(self.name, ()))
        return [item for item in leased if self.fleet.contacts.has_just_exited(item.exited_token, self.fleet.log_ms)]

    # -- its reservations --------------------------------------------------------------------------------------

    def holds_before(self, own: Reservation | None) -> list[Hold]:
        """Return the holds that an item must respect: all, or on its own worker those of an earlier rank."""
        if own is None or self.name not in own.workers:
            return self.holds
        if own.is_stopping:
            others = (one for one in self.holds if one.reservation is not own)
            return [one for one in others if one.reservation.is_stopping and not self._must_follow(one, own)]
        return [one for one in self.holds if one.rank() < (True, own.first_log_ms)]

    def _must_follow(self, hold: Hold, own: Reservation) -> bool:
        """The worker chooses the GPUs. So an item for any model waits for one that needs a certain model."""
        wanted = self._tables.requirements_of(own.queue.shape)
        return may_take_rarer_gpu(hold.queue.kind.demand.requirements, wanted, self.capabilities, COMMAND_VERSION)

    def room_beside_jobs(self) -> Room:
        """Return what is free once all but its jobs have ended. The jobs that are about to start count too."""
        future = room, occupants = self.future()
        if self._beside_jobs is None or self._beside_jobs[0] is not future:
            self._beside_jobs = future, room.without(one for one in occupants if one.length < Length.JOB)
        return self._beside_jobs[1]

    def has_room_beside_holds(self, queue: Queue) -> bool:
        """Return whether the decided stops make room for all reserved items, and for the queue's first one."""
        room, occupants = self.future()
        arriving = [one for one in occupants if one not in self.running and one not in self._started]
        return len(arriving) == len(self.holds) and room.fits(self.demand_of(queue))

    def footprint_of(self, queue: Queue) -> int:
        """Return an item's footprint, with the GPUs that a single job's CPUs or memory would idle here."""
        size = self.fleet.kinds.size_on(self.name, queue.key.shape, queue.key.source) if queue.is_single_job else 0
        return max(queue.kind.footprint, math.ceil(size))

    def has_other_gpus(self, one: Demand, other: Demand) -> bool:
        return need_other_gpus(one.requirements, other.requirements, self.capabilities, COMMAND_VERSION)

    def would_delay(self, small: Queue, large: Queue, model: str = "") -> bool:
        """Return whether one queue's first item, on any or on this model, would make another's start later here."""
        if large.kind.account[0] == CPU and small.kind.demand.has_gpu:
            return False
        if large.is_beyond_quota and small.key.shape.submitter != large.key.shape.submitter:
            return False
        if small.kind.demand.has_gpu and large.kind.size >= gpu_count(self.capabilities) and large.kind.demand.has_gpu:
            return True
        room, occupants = self.future()
        if awaited := self._ending_before_start(large):
            room, occupants = room.without(awaited), [one for one in occupants if one not in awaited]
        demand = self.demand_of(small).on_model(model or self.model_for(small))
        if self.gets_other_gpus(demand, large.kind.demand) or self._leaves_fraction(demand, large.kind.demand):
            demand = demand.without_gpus()
        stops_engines = large.size > 1 and large.kind.account[0] == GPU and large.kind.demand.work_type != SELFPLAY
        if stops_engines and any(hold.queue is large for hold in self.holds):
            # It will stop the smaller engines here, unless it waits although that would be enough.
            engines = [one for one in occupants if one.length is Length.ENGINE and large.has_more_gpus_than(one)]
            if engines and not self.waits_beside_engines(large):
                room, occupants = room.without(engines), [one for one in occupants if one not in engines]
        if large.kind.account[0] == GPU and small.kind.account[0] == CPU:
            # While it waits for a GPU, it can count on the slot and the CPUs that will be freed with that.
            if not room.without(one for one in occupants if one.account[0] == CPU).fits(large.kind.demand):
                room = room.without(one for one in occupants if one.account[0] == GPU)
        elif not room.has_resources(large.kind.demand):
            ending, joined = room.surely_ending(occupants, large.kind.demand), self.room.shared_gpu_for(demand)
            if joined is not None and any(one.shared_gpu == joined for one in ending):
                return True
            room, staying = room.without(ending), [one for one in occupants if one not in ending]
            return room.would_delay_at_any_end(demand, large.kind.demand, staying)
        return room.would_delay(demand, large.kind.demand)

    def would_delay_any(self, queue: Queue, others: Iterable[Queue]) -> bool:
        return any(self.suits(other) and self.would_delay(queue, other) for other in others)

    def _ending_before_start(self, large: Queue) -> list[Occupant]:
        """Return what ends before a reserved item can start, although it may not be in that item's way here."""
        ending = self.members_of_awaited_gangs(large) if large.members > 1 else []
        own = next((held for queue, held in self.holds if queue is large and held.awaits), None)
        for first, held in self.holds_before(own) if own is not None and large.kind.length is Length.JOB else ():
            is_first = held.awaits and first.kind.length is Length.JOB and first.priority >= large.priority
            if is_first and self.room.without(self.occupants).would_delay(first.kind.demand, large.kind.demand):
                ending += (one for one in self._surely_ending(first) if one in self.future()[1] and one not in ending)
        return ending

    def members_of_awaited_gangs(self, gang: Queue) -> list[Occupant]:
        """Return what must end before a reserved gang has room on another of its workers, and so ends here too."""
        members = [one for one in self.future()[1] if one.item is not None and one.item.spec.shape.gang_size]
        names = next((held.workers for queue, held in self.holds if queue is gang and held.awaits), ())
        others = (self.fleet[name] for name in names if members and name != self.name)
        awaited = {one.item.spec.id for worker in others for one in worker._surely_ending(gang) if one.item is not None}
        return [one for one in members if one.item is not None and one.item.spec.id in awaited]

    def _surely_ending(self, large: Queue) -> list[Occupant]:
        return self.room.surely_ending(self.occupants, large.kind.demand)

    def waits_beside_engines(self, large: Queue) -> bool:
        """Return whether a reservation here waits, although only engines are in its way on all of its workers."""
        waiting = (held for queue, held in self.holds if queue is large and held.awaits)
        return any(all(self.fleet[name]._lacks_only_stops(large, held) for name in held.workers) for held in waiting)

    def _lacks_only_stops(self, large: Queue, own: Reservation) -> bool:
        """Return whether an item would fit without the engines, also after the earlier reservations that would."""
        room, occupants = self.future()
        room = room.without(one for one in occupants if one.length is Length.ENGINE)
        earlier = (queue.kind for queue, held in self.holds_before(own) if held.awaits)
        for demand in filter(room.fits, (kind.demand for kind in earlier if kind.length is not Length.ENGINE)):
            room.add(demand)
        return room.fits(large.kind.demand)

    def _leaves_fraction(self, small: Demand, large: Demand) -> bool:
        """Return whether both fit on the shared GPU that one joins, once the items have ended that bar the other."""
        if (joined := self.room.shared_gpu_for(small)) is None:
            return False
        left = 1 - gpus_of(large.requirements) + ROUNDING
        sharers = (gpus_of(one.demand.requirements) for one in self.future()[1] if one.shared_gpu == joined)
        return gpus_of(small.requirements) + sum(size for size in sharers if size <= left) <= left

    def gets_other_gpus(self, small: Demand, large: Demand) -> bool:
        """Return whether one item gets GPUs that are of no use to another, or all that are of use stay leased."""
        if not may_take_rarer_gpu(small.requirements, large.requirements, self.capabilities, COMMAND_VERSION):
            return self.has_other_gpus(small, large)
        room = self.room
        if room.fits(small) and self._has_sharer_apart_from(large, room.shared_gpu_for(small)):
            return True
        if not room.fits(small):
            room = room.without(one for one in self.running if one.length is Length.ENGINE)
        return room.fits_on_other_gpus(small, large)

    def _has_sharer_apart_from(self, other: Demand, shared_gpu: int | None) -> bool:
        sharers = (one for one in self.occupants if shared_gpu is not None and one.shared_gpu == shared_gpu)
        return any(self.has_other_gpus(one.demand, other) for one in sharers)

    # -- which of its GPUs an item gets --------------------------------------------------------------------------

    def model_for(self, queue: Queue, own: Reservation | None = None) -> str:
        """Return the free GPU model that keeps an item out of the way of the reservations, or else of large stages.

        If it is empty, the worker chooses.
        """
        if own is not None and own.gpu_name and self.name in own.workers and self.room.fits(self.demand_of(queue, own)):
            return own.gpu_name
        demand = queue.kind.demand
        stages = (stage.demand for stage in self.fleet.large_stages if queue.is_single_job)
        held = (self.demand_of(other) for other, _ in self.holds)
        reserved = self._rarer_than(demand, held)
        if not (spared := reserved or self._rarer_than(demand, stages)) or not self._takes_model_for(queue):
            return ""
        demand = self.demand_of(queue)
        if (joined := self.room.shared_gpu_for(demand)) is not None:
            is_apart = all(self._has_sharer_apart_from(other, joined) for other in reserved)
            if is_apart or demand.shared_gpu is not None:
                return ""
        return self._model_beside(self.room, demand, spared)

    def models_beside(self, queue: Queue, holds: Collection[Hold]) -> Iterator[str]:
        """Yield the GPU models, free or not, on which an item would delay none of these reservations."""
        demand, reserved = self.demand_of(queue), [self.demand_of(*hold) for hold in holds]
        if self._rarer_than(demand, reserved) and self._takes_model_for(queue) and demand == queue.kind.demand:
            for name in self._models_apart_from(reserved, demand, Load()):
                if not any(self.would_delay(queue, hold.queue, name) for hold in holds):
                    yield name

    def _rarer_than(self, demand: Demand, others: Iterable[Demand]) -> list[Demand]:
        may_take = partial(may_take_rarer_gpu, demand.requirements)
        return [one for one in others if may_take(one.requirements, self.capabilities, COMMAND_VERSION)]

    def _takes_model_for(self, queue: Queue) -> bool:
        if queue.key.shape.gang_size or queue.key.copy_of or self._tables.version < SCHEDULER_SINCE:
            return False
        return self.node is not None and (release_of(self.node.version) or 0) >= FIRST_THAT_TAKES_NAMED_GPUS

    def _model_beside(self, room: Room, demand: Demand, spared: Collection[Demand]) -> str:
        """Return a model that is free for an item in this room, and of no use to the spared work."""
        return next(self._models_apart_from(spared, demand, room.load), "")

    def _models_apart_from(self, spared: Collection[Demand], demand: Demand, load: Load) -> Iterator[str]:
        for name in load.free_models(demand.requirements, self.capabilities, COMMAND_VERSION):
            if all(self.has_other_gpus(demand.on_model(name), other) for other in spared):
                yield name

    def demand_of(self, queue: Queue, own: Reservation | None = None) -> Demand:
        """Return what an item takes here. A long job is held to the GPUs that leave a large stage its last room."""
        if own is not None and own.gpu_name and self.name in own.workers:
            return queue.kind.demand.on_model(own.gpu_name)
        if not (self.fleet.large_stages and queue.is_single_job) or (held := self.held_to(queue)) is None:
            return queue.kind.demand
        return held[0]

    def held_to(self, job: Queue) -> tuple[Demand, Stage] | None:
        """Return a job's demand for the GPU that it must join or the model that it must take, and for which stage."""
        fleet, demand = self.fleet, job.kind.demand
        is_fraction = need_of(demand.requirements).fraction > 0
        if not (is_fraction or self._rarer_than(demand, (stage.demand for stage in fleet.large_stages))):
            return None
        if not job.is_single_job or self._tables.version < SCHEDULER_SINCE or not fleet.shares.is_long_job(job):
            return None
        room, new_gpu = self._room_beside_running_jobs(), NO_SHARED_GPU if is_fraction else None
        stages = [one for one in fleet.large_stages if room.fits(one.demand) and any(map(self.suits, one.waiting))]
        stages = [one for one in stages if room.would_delay(demand, one.demand, new_gpu) and self._is_only_room(one)]
        if not stages or not room.fits(demand):
            return None
        if is_fraction:
            if (shared_gpu := self._gpu_to_join(room, demand)) is None:
                return None
            if not self._would_idle_for_shared_gpu(job, shared_gpu, stages[0]):
                return demand._replace(shared_gpu=shared_gpu), stages[0]
        models = (self._model_beside(one, demand, [stage.demand for stage in stages]) for one in (self.room, room))
        model = next(filter(None, models), "") if self._takes_model_for(job) else ""
        if not model:
            return None
        held = demand.on_model(model)
        is_idle = self.would_idle(demand, stages[0]) and not self.is_open_to(job, held, self.room, self.running)
        return None if is_idle else (held, stages[0])

    def _gpu_to_join(self, room: Room, demand: Demand) -> int | None:
        """Return a shared GPU that has room for a fraction, if possible of a model that no reservation can use."""
        reserved = self._rarer_than(demand, (queue.kind.demand for queue, _ in self.holds))
        apart = map(demand.on_model, self._models_apart_from(reserved, demand, room.load)) if reserved else ()
        return next((one for one in map(room.shared_gpu_for, (*apart, demand)) if one is not None), None)

    def _would_idle_for_shared_gpu(self, job: Queue, shared_gpu: int, stage: Stage) -> bool:
        """Return whether a job would have to wait for that GPU beside a free one, for which the loop has no use."""
        demand, wanted = job.kind.demand, (queue.kind.demand for queue in stage.waiting if self.suits(queue))
        if not self.room.fits(demand._replace(shared_gpu=NO_SHARED_GPU)) or any(map(self.room.fits, wanted)):
            return False
        reserved = (queue.kind.demand for queue, held in self.holds if held.awaits and queue is not job)
        if not all(self._has_sharer_apart_from(one, shared_gpu) for one in reserved):
            return True
        return not self.is_open_to(job, demand._replace(shared_gpu=shared_gpu), self.room, self.running)

    def would_idle(self, demand: Demand, stage: Stage) -> bool:
        """Return whether a stage's loop has no use now for a GPU that is kept from a job."""
        wanted = [queue.kind.demand for queue in stage.waiting if self.suits(queue)]
        is_fraction = need_of(demand.requirements).fraction > 0
        is_free = self.room.fits(demand._replace(shared_gpu=NO_SHARED_GPU) if is_fraction else demand)
        return demand.has_gpu and (is_free or not wanted) and not any(map(self.room.fits, wanted))

    def is_open_to(self, job: Queue, demand: Demand, room: Room, occupants: Iterable[Occupant]) -> bool:
        """Return whether a job fits in a room without the engines that are being stopped, or that it may stop."""

        def gives_way(engine: Occupant) -> bool:
            is_stopping = self.is_exiting(engine) or engine.token in self.fleet.begun_stops
            return is_stopping or self.fleet.shares.harm_of_stop(job, engine.account) is not None

        return room.without(one for one in occupants if one.length is Length.ENGINE and gives_way(one)).fits(demand)

    def _is_only_room(self, stage: Stage) -> bool:
        roomy = (name for name in stage.workers if self.fleet[name]._room_beside_running_jobs().fits(stage.demand))
        return list(islice(roomy, 2)) == [self.name]

    def _room_beside_running_jobs(self) -> Room:
        return self.room.without(one for one in self.occupants if one.length < Length.JOB)


def plays_to_end(tables: Tables, item: Item) -> bool:
    """Return whether an item's engine can be stopped only when the item has its games."""
    if item.spec.campaign is not None or item.grant is None or not is_continuous(tables, item):
        return False
    node = tables.nodes.get(item.grant.node_id.lower())
    asks_early = node is not None and (release_of(node.version) or 0) >= FIRST_THAT_ASKS_EARLY
    return not (asks_early and purpose_of(item) is Purpose.PLAY and may_restart(item))


def _add(room: Room, kind: Kind, demand: Demand) -> Occupant:
    return Occupant(demand._replace(shared_gpu=None), room.add(demand), kind.account, kind.length, size=kind.size)
