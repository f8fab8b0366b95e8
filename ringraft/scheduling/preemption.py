"""How an item could get room on one worker: at once, by the cheapest set of stops, or when other items end.

An engine may be stopped if the shares say so, and loses a warm-up. A job may be stopped only for an item whose priority
is higher by ``preempt_margin``, and loses the time since its checkpoint.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cached_property
from itertools import islice
from typing import Final, NamedTuple

from ringraft.scheduling.queues import Queue, leases_over_quota
from ringraft.scheduling.room import Demand, Length, Occupant, Room, gpus_of
from ringraft.scheduling.shares import ROUNDING, Harm
from ringraft.scheduling.snapshot import Snapshot
from ringraft.scheduling.usage import CPU, GPU, SOURCE, Account
from ringraft.scheduling.workers import Hold, Worker
from ringraft.state.matching import need_of
from ringraft.state.model import OPTIONAL_MATCHES
from ringraft.state.queue.decide.reservations import has_checkpoint, is_preemptible
from ringraft.state.queue.decide.restarts import may_restart
from ringraft.state.queue.scheduling.policy import share_of
from ringraft.state.records import SCHEDULER_SINCE, Item, Reservation

PREEMPT_AFTER_MS: Final = 10_000
"""An item waits this long before a job is stopped for it, because another worker may be about to claim it."""
MATCHES_READ_MAX: Final = 256


class Cost(NamedTuple):
    harm: int = Harm.DECIDED
    priority: int = -1
    """That of a stopped job. Engines are stopped before any."""
    lost_ms: float = 0.0


class Opening(NamedTuple):
    worker: Worker
    stops: Sequence[Occupant] = ()
    cost: Cost = Cost()
    awaits: int = 0
    """The longest kind of work (``Length``) that must end by itself; 0 if stops are enough."""
    age_ms: int = 0
    """How long the oldest of that work has run."""
    lacks_lease: bool = False
    """Whether an engine on another worker must first give up its lease (``taker_of_lease``)."""


class RoomSearch:
    """Finds the openings for a queue's first item. It is valid until the snapshot changes."""

    def __init__(
        self, snapshot: Snapshot, queue: Queue, reservation: Reservation | None = None, *, has_turn: bool = False
    ) -> None:
        """An item ``has_turn`` if its owner's later work would get room now. Smaller engines then give way."""
        self._has_turn = has_turn
        self._snapshot, self._queue, self._reservation = snapshot, queue, reservation
        self._harms: dict[Account, Harm | None] = {}

    @property
    def may_stop_any(self) -> bool:
        engines = self._snapshot.shares.engines
        victims = [account for account, count in engines.items() if count > 0 and len(account) == SOURCE]
        return self._preempts_up_to >= 0 or any(self._harm(account) is not None for account in victims)

    def would_preempt(self, other: Queue) -> bool:
        """Return whether the other queue's first item could be stopped for this one as soon as it had started."""
        item = self._snapshot.tables.items.get(other.first_id)
        if item is None or item.priority > self._preempts_up_to:
            return False
        return item.is_ready and has_checkpoint(item) and may_restart(item)

    def preemptor_on(self, worker: Worker) -> Queue | None:
        """Return a queue that would take any room which stops make for this job there. So nothing is stopped."""
        return next((queue for queue in self._preemptors if worker.suits(queue)), None)

    @cached_property
    def _preemptors(self) -> list[Queue]:
        snapshot, own = self._snapshot, self._queue
        if not snapshot.tables.limits.preempt_margin or (self._reservation and self._reservation.is_stopping):
            return []
        higher = (one for one in snapshot.queues.values() if one.count > 0 and one.priority > own.priority)
        urgent = (one for one in higher if RoomSearch(snapshot, one).would_preempt(own))
        fitting = (one for one in urgent if one.size <= own.size or one.kind.length is Length.ENGINE)
        return [one for one in fitting if snapshot.quota_left(one) >= one.members]

    def may_stop(self, worker: Worker, occupant: Occupant) -> bool:
        return self._cost(worker, occupant, None) is not None

    def is_promising(self, worker: Worker, young_ms: int = 0) -> bool:
        """Return False if surely neither stops nor the end of work younger than ``young_ms`` would make room."""
        needed = gpus_of(self._queue.kind.demand.requirements)
        return self._preempts_up_to >= 0 or worker.gpus_within_reach(young_ms) + ROUNDING >= needed

    def on(self, worker: Worker) -> Opening | None:
        """Return None if the item cannot get room there."""
        if self._reservation is None or worker.name not in self._reservation.workers:
            if worker.is_kept_from(self._queue):
                return None
            if not worker.admits(self._queue):
                return self._by_preemption(worker)
            return self._opening(worker, None) or (self._opening(worker, 0) if self._has_turn else None)
        if (gang := worker.gang_before(self._queue, self._reservation)) is not None:
            return self._by_preemption(worker) or self._behind(gang, worker)
        # The item has had its turn. It stops the engines that fill the time until it fits, and if need be older ones.
        return self._opening(worker, self._reservation.first_log_ms) or self._opening(worker, 0)

    def behind_gangs(self, worker: Worker) -> Opening | None:
        """Return an opening for a job on a worker that only waiting gangs keep from it.

        Gangs can have reserved all workers, and smaller jobs would otherwise always get the room that they leave.
        """
        holds = worker.blocking_holds(self._queue)
        if self._queue.is_single_job and holds and all(hold.queue.members > 1 for hold in holds):
            return self._behind(holds[0], worker)
        return None

    def _behind(self, gang: Hold, worker: Worker) -> Opening | None:
        if self._opening(worker, None) is None:
            return None
        return Opening(worker, awaits=int(Length.JOB), age_ms=self._snapshot.log_ms - gang.reservation.first_log_ms)

    def _by_preemption(self, worker: Worker) -> Opening | None:
        """Return an opening on a worker that is reserved for less urgent work, which may not preempt the jobs there.

        That work still starts, because the preempted jobs cannot come back before it.
        """
        waiting = (hold.queue for hold in worker.holds if hold.reservation.awaits and not hold.queue.key.campaign)
        if self._preempts_up_to < 0 or any(queue.priority >= self._queue.priority for queue in waiting):
            return None
        opening = self._opening(worker, None)
        return opening if opening is not None and opening.cost.priority >= 0 else None

    def _opening(self, worker: Worker, backfill_since_ms: int | None) -> Opening | None:
        """``backfill_since_ms`` is set on a held worker: engines that have started since may be stopped in any case."""
        queue, demand, is_held = self._queue, self._queue.kind.demand, backfill_since_ms is not None
        if not worker.suits(queue):
            return None
        room, occupants = worker.future()
        lacks_quota = not queue.key.shape.gang_size and self._snapshot.quota_left(queue, is_reserved=is_held) < 1
        lacks_quota = lacks_quota and not (self._reservation and self._reservation.is_stopping)
        if room.fits(demand) and not lacks_quota:
            return Opening(worker)
        costs = {one: cost for one in occupants if (cost := self._cost(worker, one, backfill_since_ms)) is not None}
        needed = []
        if lacks_quota:
            own = [one for one in costs if one.account[1] == queue.key.shape.submitter]
            if leases_over_quota(self._snapshot.tables, queue.key.shape.submitter) > 0:
                return None
            if queue.kind.length is Length.ENGINE and not queue.lacks_leases:
                return None  # It would start at once, with the lease that is kept for other work.
            if not own and (not queue.may_take_leases or self._snapshot.shares.is_running(queue)):
                return None
            needed = sorted(own, key=costs.__getitem__)[:1]
        cleared = room.without(costs)
        if cleared.fits(demand):
            others = {one: cost for one, cost in costs.items() if one not in needed}
            stops = [*needed, *_cheapest(room.without(needed), demand, others)]
            return Opening(worker, stops, _total(stops, costs), lacks_lease=lacks_quota and not needed)
        # An engine that is only about to start on a held worker can be stopped in a moment.
        ending = [one for one in occupants if one.length > Length.ENGINE or (is_held and one.item is None)]
        ending = [one for one in ending if one not in costs and self._competes(one)]
        for occupant in sorted(ending, key=lambda one: (one.length, one.age_ms)):
            cleared.remove(occupant)
            if cleared.fits(demand):
                return Opening(worker, awaits=int(max(Length.SHORT, occupant.length)), age_ms=occupant.age_ms)
        return None

    def _competes(self, occupant: Occupant) -> bool:
        """Work that has room beside the GPUs' work does not take that work's place."""
        return not (self._queue.kind.account[0] == CPU and occupant.account[0] == GPU)

    def _cost(self, worker: Worker, occupant: Occupant, backfill_since_ms: int | None) -> Cost | None:
        """Return what it costs to stop the occupant; None if it may not be stopped."""
        item, snapshot = occupant.item, self._snapshot
        if item is None or (self._preemptors and self.preemptor_on(worker)):
            return None
        is_decided = self._reservation is not None and occupant.token in self._reservation.stops
        if occupant.length is not Length.ENGINE:
            if item.priority > self._preempts_up_to or not is_preemptible(item):
                return None
            saved_ms = occupant.age_ms if item.checkpoint is None else snapshot.wall_ms - item.checkpoint.wall_ms
            harm = Harm.DECIDED if is_decided else max(Harm)
            return Cost(harm, item.priority, occupant.size * max(1, min(occupant.age_ms, saved_ms)))
        if is_decided and self._queue.kind.length is Length.ENGINE:
            # Stops for other work may since have taken the victim's surplus.
            assert self._reservation is not None
            is_decided = self._reservation.is_stopping or self._harm(occupant.account) is not None
        engine_harm = Harm.DECIDED if is_decided else self._harm(occupant.account)
        if backfill_since_ms is None and (engine_harm is None or self._spares_own_engine(worker, occupant)):
            return None
        report = snapshot.memory.contacts.engines.get(occupant.token)
        if engine_harm is None:
            started_ms = snapshot.log_ms - occupant.age_ms if report is None else report.started_log_ms
            if started_ms < (backfill_since_ms or 0) or not (
                self._competes(occupant) and self._is_larger_than(occupant)
            ):
                return None
            engine_harm = Harm.BELOW_SHARE
        if report is not None:
            lost_ms = report.warm_up_ms
        elif snapshot.log_ms - occupant.age_ms < snapshot.memory.since_log_ms:
            lost_ms = snapshot.shares.warm_up_ms(occupant.account)  # It has reported only to earlier leaders.
        else:
            lost_ms = max(1, occupant.age_ms)
        return Cost(engine_harm, -1, occupant.size * lost_ms)

    def _is_larger_than(self, engine: Occupant) -> bool:
        """Only then can the engine have taken room that was freed for the item."""
        own, other = need_of(self._queue.kind.demand.requirements), need_of(engine.demand.requirements)
        if self._queue.members > 1 or self._queue.kind.size > engine.size:
            return True
        return own.cpus > other.cpus > 0 or own.memory > other.memory > 0

    def _harm(self, victim: Account) -> Harm | None:
        if victim not in self._harms:
            shares = self._snapshot.shares
            is_worth_it = self._match_wait_ms is None or self._match_wait_ms >= shares.warm_up_ms(victim)
            self._harms[victim] = shares.harm_of_stop(self._queue, victim) if is_worth_it else None
        return self._harms[victim]

    @cached_property
    def _match_wait_ms(self) -> int | None:
        """How long a gate has waited behind its loop's running matches; None if this is no such queue.

        They take a further place only when that wait is longer than what a stop loses. Rating games hold nothing up.
        """
        queue, tables = self._queue, self._snapshot.tables
        if not queue.is_loop_step or not self._snapshot.shares.is_running(queue):
            return None
        for _, work_id in islice(tables.indexes.ready_of(queue.key.shape, queue.key.source), MATCHES_READ_MAX):
            spec = tables.items[work_id].spec
            if spec.new.origin is None or spec.new.origin.purpose not in OPTIONAL_MATCHES:
                return self._snapshot.wall_ms - spec.created_wall_ms
        return 0

    def _spares_own_engine(self, worker: Worker, engine: Occupant) -> bool:
        """A loop stops no engine of a round that ends by itself, and none for matches that run beside it."""
        assert engine.item is not None
        queue, tables, spec = self._queue, self._snapshot.tables, engine.item.spec
        if engine.account[1:] != queue.kind.account[1:]:
            return False
        if spec.minted is None:
            return True
        shapes = (one.item.spec.shape for one in worker.running if one.item is not None)
        has_matches = queue.key.shape in shapes and worker.name in tables.nodes
        capacity = self._snapshot.memory.capacity
        return has_matches and capacity.has_room_beside(tables, worker.name, queue.key.shape, [spec.shape])

    @cached_property
    def _preempts_up_to(self) -> int:
        """The highest priority of a job that may be stopped; negative if none may."""
        queue, tables = self._queue, self._snapshot.tables
        if not tables.limits.preempt_margin or not queue.first_id or tables.version < SCHEDULER_SINCE:
            return -1
        if self._match_wait_ms is not None and self._reservation is None:
            return -1
        position = queue.served
        if self._reservation is not None and self._reservation.is_stopping:
            # Stops that have begun are for the very first items.
            position = sum(hold.queue is queue and hold.reservation.is_stopping for hold in self._snapshot.holds)
        item = tables.items[queue.peek(position)[1]]
        if item.spec.minted is not None and queue.kind.length is Length.ENGINE:
            return -1  # Its campaign's next item would not preempt, so the job would stop the engine in return.
        if self._snapshot.wall_ms - item.spec.created_wall_ms < PREEMPT_AFTER_MS:
            return -1
        return item.priority - tables.limits.preempt_margin


def taker_of_lease(snapshot: Snapshot, engine: Item, warm_up_ms: int) -> Queue | None:
    """Return the queue that has room, and has for a warm-up lacked leases which its submitter's engines hold."""
    tables, submitter = snapshot.tables, engine.spec.submitter
    queue = snapshot.first_in_quota.get(submitter)
    if queue is None or queue.served or not queue.lacks_leases or queue.kind.length is Length.ENGINE:
        return None
    if snapshot.log_ms - queue.since_log_ms < warm_up_ms:
        return None
    if not (queue.may_take_leases or queue.priority > engine.priority) or not _has_room(snapshot, queue):
        return None
    are_stopping = [
        worker.is_told_to_stop(one)
        for worker in (snapshot.fleet[name] for name in tables.indexes.leases)
        for one in worker.running
        if one.length is Length.ENGINE and one.account[1] == submitter
    ]
    running = sum(count for (shape, _), count in tables.indexes.running.items() if shape.submitter == submitter)
    lacking = running + queue.members - (share_of(tables, submitter, "leases") or 0)
    return queue if sum(are_stopping) < lacking <= len(are_stopping) else None


def _has_room(snapshot: Snapshot, queue: Queue) -> bool:
    """It takes the queue's reservation out of the snapshot, as a review does."""
    if (hold := next((one for one in snapshot.holds if one.queue is queue), None)) is not None:
        snapshot.release(hold)
    search, workers = RoomSearch(snapshot, queue, hold.reservation if hold else None), snapshot.workers_for(queue)
    ready = (one for one in workers if one.can_start(queue) or ((opening := search.on(one)) and not opening.awaits))
    return len(list(islice(ready, queue.members))) == queue.members


def _total(stops: Sequence[Occupant], costs: Mapping[Occupant, Cost]) -> Cost:
    if not stops:
        return Cost()
    harms, priorities, losses_ms = zip(*(costs[one] for one in stops), strict=True)
    return Cost(max(harms), max(priorities), sum(losses_ms))


def _cheapest(room: Room, demand: Demand, costs: Mapping[Occupant, Cost]) -> list[Occupant]:
    """Return the cheapest stops that make room. A large victim may beat two small ones, so each sort leads once."""
    # Of equal engines, the one with the oldest item reports next. A later report might not come before the choice ends.
    by_cost = sorted(costs, key=lambda one: (costs[one], one.token if one.length is Length.ENGINE else -one.token))
    orders = [by_cost]
    sorts = dict.fromkeys((one.demand, one.shared_gpu) for one in by_cost)
    if len(sorts) <= 1:
        return _enough(room, demand, by_cost)
    for sort in sorts:
        alike = [one for one in by_cost if (one.demand, one.shared_gpu) == sort]
        orders.append([*alike, *(one for one in by_cost if one not in alike)])
    choices = (_without_needless(room, demand, _enough(room, demand, order)) for order in orders)
    return min(choices, key=lambda stops: _total(stops, costs))


def _enough(room: Room, demand: Demand, order: Sequence[Occupant]) -> list[Occupant]:
    """Stop occupants in this order until the item fits."""
    stops, cleared = [], room.without()
    for occupant in order:
        if cleared.fits(demand):
            break
        cleared.remove(occupant)
        stops.append(occupant)
    return stops


def _without_needless(room: Room, demand: Demand, stops: list[Occupant]) -> list[Occupant]:
    for spared in reversed(stops[:-1]):
        if room.without(one for one in stops if one is not spared).fits(demand):
            stops.remove(spared)
    return stops
