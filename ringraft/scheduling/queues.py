"""What waits for a worker, and on whose account. The scheduler reads only the first item of each queue."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache, partial
from itertools import islice, tee
from typing import Final, NamedTuple

from ringraft.scheduling.capacity import WORKERS_MAX, Capacity, demand_of
from ringraft.scheduling.room import Demand, Length, Occupant, gpus_of
from ringraft.scheduling.usage import CPU, GPU, Account
from ringraft.state.matching import WHOLE_GPU, need_of, need_other_gpus
from ringraft.state.queue.scheduling.policy import is_allowed, is_quarantined, share_of
from ringraft.state.queue.storage.indexes import SEQ_BITS, priority_at, sort_key
from ringraft.state.records import ACTIVE, CAMPAIGN_SOURCE, CampaignRecord, Item, QueueKey, ShapeKey, source_of
from ringraft.state.tables import Tables
from ringraft.state.training import campaigns
from ringraft.state.training.continuous import SELFPLAY, plays_continuously
from ringraft.state.training.datasets import key_of
from ringraft.state.training.games import TRAINING

STAGE_RANKS: Final = {TRAINING: 0, SELFPLAY: 2}
"""The order of one loop's work. Its matches come between these."""
GAME_TYPES: Final = (SELFPLAY, "evaluation", "tournament")
GPU_SHAPES_MAX: Final = 16


class Kind(NamedTuple):
    """What the items of one shape and source have in common, whether they wait or run."""

    demand: Demand
    account: Account
    size: float
    """What one of them holds on one worker, in the GPUs or CPUs of its account."""
    length: Length
    job_shape: ShapeKey | None
    """It tells a gang, or a job for certain workers, from others that need the same of a worker."""
    footprint: int
    """What one of them holds on all of its workers, with each fraction as a whole."""
    as_cpu_work: Kind | None = None
    """A job without GPUs that counts as GPU work counts for its CPUs too."""

    @property
    def charged(self) -> tuple[Kind, ...]:
        return (self,) if self.as_cpu_work is None else (self, self.as_cpu_work)


def is_loop(source: str) -> bool:
    return bool(source) and not source.startswith(CAMPAIGN_SOURCE)


def plays_in_rounds(tables: Tables, source: str) -> bool:
    """Return whether the source is a loop whose self-play pauses for its trainings."""
    loop = tables.loops.get(source)
    return loop is not None and (loop.order is None or loop.order.max_lag == 0 or loop.order.lead_games > 0)


def is_active(tables: Tables, source: str) -> bool:
    """Return whether the source is a loop or a campaign that goes on."""
    record = tables.loops.get(source) if is_loop(source) else tables.campaigns.get(source.removeprefix(CAMPAIGN_SOURCE))
    return record is not None and record.state == ACTIVE


def is_paused(tables: Tables, source: str) -> bool:
    """Return whether the source is an endless loop or a campaign whose engines stop at their next reports."""
    if (loop := tables.loops.get(source)) is not None:
        return loop.is_endless and loop.state != ACTIVE
    campaign = tables.campaigns.get(source.removeprefix(CAMPAIGN_SOURCE))
    return campaign is not None and campaign.state != ACTIVE


def leases_over_quota(tables: Tables, submitter: str) -> int:
    """Return how many more programs the submitter runs than its quota allows, which was lowered after their start."""
    quota = share_of(tables, submitter, "leases") if tables.shares else None
    if quota is None:
        return 0
    return max(0, count_running(tables, submitter) - quota)


def count_running(tables: Tables, submitter: str) -> int:
    """Return the submitter's leases whose programs have not exited."""
    return sum(count for (shape, _), count in tables.indexes.running.items() if shape.submitter == submitter)


class Kinds:
    """Sorts work into accounts, for one pass.

    GPUs and CPUs are shared apart. Work that can run only by leaving GPUs idle counts as holding those.
    """

    def __init__(self, tables: Tables, capacity: Capacity, counts: Mapping[ShapeKey, float]) -> None:
        """``counts`` are those of the items that run or wait."""
        self._tables, self.capacity, self._counts = tables, capacity, counts
        with_gpu = (shape for shape in counts if need_of(tables.requirements_of(shape)).gpus)
        self.gpu_shapes = frozenset(islice(with_gpu, GPU_SHAPES_MAX))
        self._sizes: dict[tuple[str, ShapeKey], float] = {}
        self._known: dict[tuple[ShapeKey, str], Kind] = {}

    def of(self, shape: ShapeKey, source: str) -> Kind:
        kind = self._known.get((shape, source))
        if kind is None:
            tables, demand = self._tables, demand_of(self._tables, shape)
            gpus = gpus_of(demand.requirements)
            if self.gpu_shapes and not gpus:
                gpus = self.capacity.displaced_gpus(tables, shape, self.gpu_shapes)
                if gpus and shape.work_type in GAME_TYPES:
                    gpus = min(gpus, self.capacity.gpus_per_place(tables, shape))
            elif self.can_displace(shape, source):
                displaced = self.capacity.displaced_gpus(tables, shape, self.gpu_shapes)
                # Several on one worker keep the same GPUs from other work.
                gpus = max(gpus, min(displaced, self.capacity.gpus_per_place(tables, shape)))
            is_engine = plays_continuously(tables, shape.work_type, shape.variant)
            kind = _kind(shape, source, demand, gpus, is_engine)
            if need_of(demand.requirements).fraction:
                fraction_min = self.capacity.places(tables, shape).fraction_min
                kind = kind._replace(size=max(kind.size, fraction_min, self._with_unusable_rest(shape)))
            self._known[shape, source] = kind
        return kind

    def can_displace(self, shape: ShapeKey, source: str) -> bool:
        """Return whether an item with GPUs can keep further ones from other work, by its CPUs or memory."""
        if len(self.gpu_shapes) <= 1 or source or shape not in self.gpu_shapes:
            return False
        return demand_of(self._tables, shape).has_cpus_or_memory

    def size_on(self, name: str, shape: ShapeKey, source: str) -> float:
        """Return what an item counts for on this worker. ``Kind.size`` is an estimate for any worker."""
        kind = self.of(shape, source)
        if kind.length is not Length.JOB or not self.can_displace(shape, source) or name not in self._tables.nodes:
            return kind.size
        if (name, shape) not in self._sizes:
            self._sizes[name, shape] = self.capacity.displaced_on(self._tables, name, shape, self.gpu_shapes)
        return max(self._sizes[name, shape], min(kind.size, 1))

    def in_place_of(self, step: Queue, play: Queue) -> Kind:
        """Return the kind of a loop's waiting stage without GPUs, if it must take a place of that loop's self-play."""
        return _kind(step.key.shape, step.key.source, step.kind.demand, play.kind.size, False)

    def has_place_beside_gpus(self, gang: Queue, name: str) -> bool:
        """Return whether a member of a gang that counts as GPU work would leave no GPU idle on this worker."""
        if gang.members == 1 or gang.kind.as_cpu_work is None or name not in self._tables.nodes:
            return False
        return not self.capacity.displaced_on(self._tables, name, gang.key.shape, self.gpu_shapes)

    def _with_unusable_rest(self, shape: ShapeKey) -> float:
        """Return a fraction with its part of what such items leave of their GPUs, and other sizes do not fill."""
        own = need_of(self._tables.requirements_of(shape)).fraction
        items = max(1, min(self._counts.get(shape, 0), self.capacity.places(self._tables, shape).items, WORKERS_MAX))
        sizes = {one: need_of(self._tables.requirements_of(one)).fraction for one in self.gpu_shapes}
        fitting = (one for one, size in sizes.items() if size not in (0, own) and own + size <= WHOLE_GPU)
        filled = sum(self._counts[one] * sizes[one] for one in fitting if self._can_share_gpu(shape, one))
        return max(own / WHOLE_GPU, 1 / (WHOLE_GPU // own) - filled / WHOLE_GPU / items)

    def _can_share_gpu(self, one: ShapeKey, other: ShapeKey) -> bool:
        tables = self._tables
        names = set(self.capacity.places(tables, one).workers).intersection(self.capacity.places(tables, other).workers)
        are_apart = partial(need_other_gpus, tables.requirements_of(one), tables.requirements_of(other))
        return not all(are_apart(tables.nodes[name].capabilities, tables.version) for name in names)


@lru_cache(maxsize=8192)
def _kind(shape: ShapeKey, source: str, demand: Demand, gpus: float, is_engine: bool) -> Kind:
    size = gpus or need_of(demand.requirements).cpus / 1000
    # All stages of a loop count as its self-play.
    work_type = SELFPLAY if is_loop(source) else shape.work_type
    account = (GPU if gpus else CPU, shape.submitter, f"{work_type}/{shape.variant}", source)
    if is_engine:
        length = Length.ENGINE
    elif not source and not (shape.variant and shape.work_type in GAME_TYPES):
        length = Length.JOB
    else:
        length = Length.TRAINING if shape.work_type == TRAINING else Length.SHORT
    footprint = (shape.gang_size or 1) * math.ceil(size or 1)
    counts_twice = gpus and not (demand.has_gpu or source or is_engine)
    as_cpu_work = _kind(shape, source, demand, 0, is_engine) if counts_twice else None
    return Kind(demand, account, size or 1, length, None if source else shape, footprint, as_cpu_work)


class LastTraining(NamedTuple):
    """What a loop's last training on GPUs has used."""

    gpu_part: float
    """Its part of the GPUs that suit it."""
    took_ms: int
    began_log_ms: int


@dataclass(slots=True, eq=False)
class Queue:
    key: QueueKey
    count: float
    """The items that have neither started nor a reservation. Infinite for a campaign without an end."""
    place: int
    """The first item's sort key: by priority, and then by age."""
    first_id: str = ""
    """Empty if a campaign has yet to create it."""
    following: Iterator[tuple[int, str]] | None = None
    is_throttled: bool = False
    """Whether it is a campaign that gets only what no other work wants."""
    is_returning: bool = False
    """Whether it is an item that saves or backs off (``revoked``). It keeps its turn, but cannot start yet."""
    doubtful: int = 0
    """The part of ``count`` that a campaign may never create, as its workers size its items. It reserves nothing."""
    kind: Kind = field(init=False)
    since_log_ms: int = 0
    """Since when it has waited with nothing running."""
    is_restricted: bool = False
    """Whether it is a gang, or has waited long and cannot use just any room that its submitter's other work gets."""
    is_confined: bool = False
    """Whether its submitter's other work gets room that it cannot use. Known for engines, and after a short wait."""
    is_behind_own: bool = False
    """Whether an earlier item of its account waits for the same GPUs. Known after a short wait."""
    served_from: float = math.inf
    """For a job: the GPUs with which its account has its share of those that suit it, in jobs that came before it."""
    peers: Sequence[Account] = ()
    """For a confined engine: its submitter's other engines whose places all suit it, so that they can take turns."""
    last_training: LastTraining | None = None
    cpu_rival: Account | None = None
    """For a CPU job that counts as GPU work: other CPU work for the same workers, which has had less."""
    only_worker: str | None = None
    """The worker that it waits for (``affinity``)."""
    served: int = 0
    """How many of its first items get room that is already being made. Further room is for the one behind them."""
    awaiting: int = 0
    """How many have reservations that wait for other items to end."""
    lacks_leases: bool = False
    """Whether its submitter's running items leave too little of the quota for its first item."""
    may_take_leases: bool = False
    """Whether it is urgent, late or below its share, and so gets its submitter's games' leases once it has room."""

    @property
    def members(self) -> int:
        return self.key.shape.gang_size or 1

    @property
    def size(self) -> float:
        return self.kind.size * (self.key.shape.gang_size or 1)

    @property
    def priority(self) -> int:
        return priority_at(self.place)

    @property
    def next_priority(self) -> int:
        """That of its first item without a reservation."""
        return priority_at(self.peek(self.served + self.awaiting)[0])

    @property
    def is_beyond_quota(self) -> bool:
        """Whether it must wait for a lease. It then keeps no worker from other submitters."""
        return self.lacks_leases and not self.may_take_leases

    @property
    def is_single_job(self) -> bool:
        return self.members == 1 and self.kind.length is Length.JOB

    @property
    def is_loop_step(self) -> bool:
        """Whether it has a loop's trainings or matches, which go before that loop's self-play."""
        return is_loop(self.key.source) and self.key.shape.work_type != SELFPLAY

    @property
    def is_cpu_step(self) -> bool:
        return self.is_loop_step and self.kind.account[0] == CPU

    @property
    def rank(self) -> tuple[int, int]:
        """A sort key among the queues of one source."""
        if self.key.copy_of:
            return -1, STAGE_RANKS.get(self.key.shape.work_type, 1)
        return STAGE_RANKS.get(self.key.shape.work_type, 1), self.peek(self.served)[0]

    def has_more_gpus_than(self, engine: Occupant) -> bool:
        """A gang counts as larger than any engine."""
        return self.members > 1 or self.kind.size > engine.size

    def outranks_own(self, other: Queue) -> bool:
        """Return whether both are one submitter's items of one kind, and this one has the higher priority."""
        return (
            self.kind.account[1:] == other.kind.account[1:] and self.priority > other.priority and not self.key.source
        )

    def is_step_before(self, other: Queue) -> bool:
        """Return whether it has a loop's trainings or matches, and the other has that loop's self-play."""
        return self.is_loop_step and other.key.source == self.key.source and not other.is_loop_step

    def skip(self, count: int = 1) -> None:
        """Go on to a later item."""
        self.count -= count
        if self.following is not None and (entry := next(islice(self.following, count - 1, None), None)):
            self.place, self.first_id = entry

    def peek(self, position: int) -> tuple[int, str]:
        """Return the place and the id of the item that has this many before it, or else of the first."""
        first = self.place, self.first_id
        if position == 0 or self.following is None:
            return first
        self.following, following = tee(self.following)
        return next(islice(following, position - 1, None), first)

    def first_name(self, tables: Tables) -> str:
        if self.key.campaign:
            campaign = tables.campaigns[self.key.campaign]
            return f"the next {campaign.order.work_type} item of {key_of(campaign.order) or campaign.campaign_id}"
        work_id = tables.items[self.first_id].spec.work_id
        return f"a copy of {work_id}" if self.key.copy_of else work_id


def waiting_queues(tables: Tables, to_copy: Iterable[Item], returning: Iterable[Item]) -> Iterator[Queue]:
    """Yield the queues whose first item lacks only a worker, or a lease within its submitter's quota."""
    for item in to_copy:
        key = QueueKey(item.spec.shape, source_of(item.spec), copy_of=item.spec.id)
        if not is_halted(tables, key.shape):
            yield Queue(key, 1, sort_key(item), item.spec.id)
    queued = {queue.key: queue for queue in _queued(tables)}
    for item in returning:
        key = QueueKey(item.spec.shape, source_of(item.spec))
        if key not in queued or _hides(item, queued[key]):
            queued[key] = Queue(key, 1, sort_key(item), item.spec.id, is_returning=True)
    for queue in (*queued.values(), *_of_campaigns(tables)):
        shape = queue.key.shape
        if shape.work_type == TRAINING and tables.states_needed(shape) is not None:
            queue.count = int(tables.state_holder(shape) is None)
        if queue.count and not is_halted(tables, shape):
            yield queue


def _hides(returning: Item, queue: Queue) -> bool:
    """Return whether the ready items of its queue wait for an item. Otherwise they keep the turn for it."""
    if queue.key.shape.gang_size:
        return sort_key(returning) < queue.place
    return returning.priority > queue.priority and returning.grant is not None and returning.grant.verdict == "retry"


def is_halted(tables: Tables, shape: ShapeKey) -> bool:
    return shape.work_type in tables.paused or is_quarantined(tables, shape) or not is_allowed(tables, shape)


def _queued(tables: Tables) -> Iterator[Queue]:
    for key, shape in tables.indexes.shapes.items():
        for source in ("", *shape.by_source) if shape.ready.size else ():
            ready = tables.indexes.ready_of(key, source)
            if (first := next(ready, None)) is not None:
                yield Queue(QueueKey(key, source), shape.count_of(source), *first, ready)


def _of_campaigns(tables: Tables) -> Iterator[Queue]:
    for campaign in campaigns.productive_campaigns(tables) if tables.campaigns else ():
        order = campaign.order
        key = QueueKey(campaigns.shape_of(tables, order), order.loop or CAMPAIGN_SOURCE + campaign.name, campaign.name)
        place = (1 << SEQ_BITS) - 1 - (order.priority << SEQ_BITS)  # Younger than all queued items.
        count, doubtful = _items_wanted(tables, campaign)
        yield Queue(key, count, place, is_throttled=bool(tables.held) and not order.loop, doubtful=doubtful)


def _items_wanted(tables: Tables, campaign: CampaignRecord) -> tuple[float, int]:
    """Return the queue's ``count`` and ``doubtful``. A loop's engines count no items."""
    order = campaign.order
    units = campaigns.units_wanted(tables, campaign, tables.tallies[campaign.name])
    if units is None or (order.loop and plays_continuously(tables, order.work_type, order.class_key)):
        return math.inf, 0
    if order.item_units or not order.unit:
        return math.ceil(units / (order.item_units or 1)), 0
    live_ids = islice(tables.indexes.campaign_items.get(campaign.name, ()), WORKERS_MAX)
    live = (tables.items[work_id].spec for work_id in live_ids)
    largest = max((spec.campaign.units for spec in live if spec.campaign is not None), default=units)
    return units, units - math.ceil(units / largest)
