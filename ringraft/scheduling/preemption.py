"""How an item could get room on one worker: at once, by the cheapest set of stops, or when other items end.

An engine may be stopped if the shares say so, and loses a warm-up. A job may be stopped only for an item whose priority
is higher by ``preempt_margin``, and loses the time since its checkpoint.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property, partial
from itertools import islice
from typing import Final, NamedTuple

from ringraft.scheduling.backfill import (
    blocking_holds,
    fits_beside_holds,
    preemptible_jobs,
    unbarred_models,
    would_miss_room,
)
from ringraft.scheduling.kept import count_barred_stages, has_model_of_stage, is_kept_after, is_kept_from
from ringraft.scheduling.queues import Queue, leases_over_quota
from ringraft.scheduling.room import Demand, Length, Occupant, Room, gpu_count, gpus_of
from ringraft.scheduling.shares import ROUNDING, TURN_WARM_UPS, Harm, rivals_of
from ringraft.scheduling.snapshot import Snapshot
from ringraft.scheduling.speeds import ran_ms
from ringraft.scheduling.usage import CPU, SOURCE, Account
from ringraft.scheduling.workers import Hold, Worker
from ringraft.state.matching import need_of
from ringraft.state.model import OPTIONAL_MATCHES
from ringraft.state.queue.decide.reservations import has_checkpoint, is_preemptible
from ringraft.state.queue.decide.restarts import may_restart
from ringraft.state.queue.storage.indexes import sort_key
from ringraft.state.records import SCHEDULER_SINCE, Item, QueueKey, Reservation, source_of
from ringraft.state.training.continuous import SELFPLAY, is_continuous
from ringraft.state.training.loops import purpose_of

PREEMPT_AFTER_MS: Final = 10_000
"""An item waits this long before a job is stopped for it, because another worker may be about to claim it."""
MATCHES_READ_MAX: Final = 256
FIRST_RUN_WARM_UPS: Final = 3
"""An engine that has gone before waiting work can be safe from that work during this many warm-ups."""


class Cost(NamedTuple):
    harm: int = Harm.DECIDED
    priority: int = -1
    """That of a stopped job. Engines are stopped before any."""
    barred: int = 0
    """The loops' trainings, and the whole GPUs, for which a job in that place would newly leave no room."""
    lost_ms: float = 0.0


class Opening(NamedTuple):
    worker: Worker
    room: Room
    """What is free there when the item starts."""
    stops: Sequence[Occupant] = ()
    cost: Cost = Cost()
    awaits: int = 0
    """The longest kind of work (``Length``) that must end by itself; 0 if stops are enough."""
    age_ms: int = 0
    """How long the oldest of that work has run."""
    lacks_lease: bool = False
    """Whether a further engine must be stopped for its lease (``RoomSearch.lease_stops``)."""
    behind: Sequence[Hold] = ()
    """The earlier holds that it waits for."""
    ending: Sequence[Occupant] = ()
    """The work whose end it counts on."""
    gpu_name: str = ""
    """The model to which the item is held."""


def has_free_room(worker: Worker, queue: Queue, own: Reservation | None = None) -> bool:
    """Return whether the queue's first item fits now, in room that is neither reserved nor kept for other work."""
    return fits_beside_holds(worker, queue, own) and not is_kept_from(worker, queue, own)


def has_long_turn(snapshot: Snapshot, item: Queue, engine: Queue, room: Room) -> bool:
    """An item that displaces more engines than it needs GPUs keeps its room from them until it has caught up."""
    own, other = item.kind, engine.kind
    if item.members > 1 or own.length is Length.ENGINE or other.length is not Length.ENGINE:
        return False
    if own.account[0] != other.account[0] or own.account == other.account or not room.fits(own.demand):
        return False
    is_dear = room.count_displaced(other.demand, own.demand) > math.ceil(own.size / other.size)
    return is_dear and snapshot.memory.ledger.lead_over(*rivals_of(other.account, own.account)) > 0


class RoomSearch:
    """Finds the openings for a queue's first item. It is valid until the snapshot changes."""

    def __init__(
        self,
        snapshot: Snapshot,
        queue: Queue,
        reservation: Reservation | None = None,
        *,
        has_turn: bool = False,
        has_waited: bool = False,
        is_passed: bool = False,
    ) -> None:
        """An item ``has_turn`` if its owner's later work would get room now. Smaller engines then give way.

        With ``has_waited``, the answers are those for after ``PREEMPT_AFTER_MS``. An item ``is_passed`` if a
        later job would take its room, which no earlier reservation prevents.
        """
        self._has_turn, self._has_waited, self._is_passed = has_turn, has_waited, is_passed
        self._snapshot, self.queue, self.reservation = snapshot, queue, reservation
        self._harms: dict[Account, Harm | None] = {}
        self._preferred: set[Occupant] = set()

    @property
    def may_stop_any(self) -> bool:
        if self.preempts_up_to >= 0 or self.queue.may_take_leases:
            return True
        return any(self.harm_to(account) is not None for account in self._playing_accounts())

    def would_preempt(self, other: Queue) -> bool:
        """Return whether the other queue's first item could be stopped for this one as soon as it had started."""
        item = self._snapshot.tables.items.get(other.first_id)
        if item is None or item.priority > self.preempts_up_to:
            return False
        return (item.is_ready or other.is_returning) and has_checkpoint(item) and may_restart(item)

    def would_stop(self, engine: Queue, worker: Worker) -> bool:
        """Return whether the item would take the place of an engine that is about to start there, and is counted."""
        queue, snapshot = self.queue, self._snapshot
        if not worker.suits(queue):
            return False
        if self.harm_to(engine.kind.account) is None and not self._would_spare_job_by(engine.kind.account):
            return False
        is_at_quota = engine.key.shape.submitter == queue.key.shape.submitter and snapshot.quotas.left(queue) <= 1
        if not (is_at_quota or worker.would_delay(engine, queue)):
            return False
        opening = self.on(worker)
        return opening is not None and not opening.awaits and self._has_other_members(queue, worker)

    def preemptor_for(self, worker: Worker) -> Queue | None:
        """Return a queue that would take the room which the job could otherwise get there."""
        opening = self._find_opening(worker) if self.preemptors else None
        return None if opening is None else self._preemptor_after(opening)

    def _preemptor_after(self, opening: Opening) -> Queue | None:
        occupants, gone = opening.worker.future(self.reservation)[1], (*opening.stops, *opening.ending)
        return self._preemptor_in(opening.worker, opening.room, [one for one in occupants if one not in gone])

    def _preemptor_in(self, worker: Worker, room: Room, occupants: Sequence[Occupant]) -> Queue | None:
        """Return a queue that would at once take this room from the job. So the job neither starts nor reserves."""
        earlier = worker.holds_before(self.reservation)
        reserved_behind = [hold.queue for hold in worker.holds if not hold.reservation.awaits and hold not in earlier]
        for urgent in self.preemptors:
            cleared = room if room.fits(urgent.kind.demand) else self._room_by_stops(urgent, worker)
            # The job's own stops can make a preemption worthwhile, on a GPU that it shares with other such jobs.
            cleared = cleared or room.without(one for one in preemptible_jobs(worker, urgent) if one in occupants)
            if worker.suits(urgent) and self._would_lose(cleared, urgent):
                if urgent in reserved_behind:
                    return urgent
                if urgent.count > 0 and not is_kept_from(worker, urgent) and self._has_other_members(urgent, worker):
                    return urgent
        return None

    def _would_lose(self, room: Room, urgent: Queue) -> bool:
        """Return whether fewer of the urgent queue's items would start in this room beside the job."""
        demand, wanted = self.queue.kind.demand, urgent.kind.demand
        if not room.fits(wanted):
            return False
        if room.would_delay(demand, wanted):
            return True
        beside = room.without()
        beside.add(demand)
        items = min(urgent.count, self._snapshot.quotas.left(urgent) // urgent.members)
        return beside.fill(wanted) < min(items, room.without().fill(wanted))

    def _room_by_stops(self, urgent: Queue, worker: Worker) -> Room | None:
        opening = RoomSearch(self._snapshot, urgent, has_waited=True)._find_opening(worker)
        return opening.room if opening is not None and opening.stops else None

    def _has_other_members(self, gang: Queue, worker: Worker) -> bool:
        if gang.members == 1:
            return True
        search = RoomSearch(self._snapshot, gang, has_waited=True)
        openings = (search.on(other) for other in self._snapshot.workers_for(gang) if other is not worker)
        return sum(one is not None and not one.awaits for one in openings) >= gang.members - 1

    @cached_property
    def preemptors(self) -> list[Queue]:
        """The queues that could preempt the item as soon as it had started."""
        snapshot, own = self._snapshot, self.queue
        if not snapshot.tables.limits.preempt_margin or (self.reservation and self.reservation.is_stopping):
            return []
        higher = (one for one in snapshot.queues.values() if one.count + one.served > 0 and one.priority > own.priority)
        searches = (RoomSearch(snapshot, one, has_waited=True) for one in higher)
        return [one.queue for one in searches if one.would_preempt(own) and one.lease_stops(()) is not None]

    def can_start(self, worker: Worker) -> bool:
        """Return whether the item could start there now, if it had its leases."""
        if not has_free_room(worker, self.queue, self.reservation):
            return False
        return not self.preemptors or self._preemptor_in(worker, worker.room_after_uploads(), worker.running) is None

    def may_stop(self, worker: Worker, occupant: Occupant) -> bool:
        return self._cost(worker, occupant, None) is not None

    def is_promising(self, worker: Worker, young_ms: int = 0) -> bool:
        """Return False if surely neither stops nor the end of work younger than ``young_ms`` would make room."""
        needed = gpus_of(self.queue.kind.demand.requirements)
        if self.preempts_up_to >= 0:
            return True
        if worker.gpus_within_reach + (young_ms and worker.young_gpus(young_ms)) + ROUNDING < needed:
            return False
        if not worker.holds:
            return True
        may_have_gpus = young_ms > 0 or worker.unpromised_gpus() + ROUNDING >= needed
        if not may_have_gpus:
            return False
        return not blocking_holds(worker, self.queue) or bool(unbarred_models(worker, self.queue))

    def least_cost(self, worker: Worker) -> Cost:
        """Return what the stops for a new reservation there would cost if it lacked only GPUs. That is quick."""
        if self.preempts_up_to >= 0 or any(reservation.stops for _, reservation in worker.holds):
            return Cost()
        if self._preferred and not self._preferred.isdisjoint(worker.running):
            return Cost()
        snapshot, prices = self._snapshot, []
        lacking = gpus_of(self.queue.kind.demand.requirements) - gpu_count(worker.capabilities)
        for item in worker.items:
            assert item.grant is not None
            if not snapshot.fleet.is_exiting(item):
                kind = snapshot.kinds.of(item.spec.shape, source_of(item.spec))
                gpus = gpus_of(item.spec.new.requirements)
                lacking += gpus
                if kind.length is Length.ENGINE and (harm := self.harm_to(kind.account)) is not None:
                    lost_ms = self._lost_ms(item.grant.token, ran_ms(item.grant, snapshot.log_ms), kind.account)
                    prices.append((harm, lost_ms, gpus))
        cost = Cost()
        for harm, lost_ms, gpus in sorted(prices):
            if lacking > ROUNDING:
                cost, lacking = Cost(harm, lost_ms=cost.lost_ms + min(gpus, lacking) * lost_ms), lacking - gpus
        return self._with_barred(worker, cost)

    def _with_barred(self, worker: Worker, cost: Cost) -> Cost:
        if cost.harm == Harm.DECIDED or self.queue.kind.length < Length.JOB or not self._snapshot.fleet.large_stages:
            return cost
        return cost._replace(barred=cost.barred + count_barred_stages(worker, self.queue.kind.demand))

    def on(self, worker: Worker) -> Opening | None:
        """Return None if the item cannot get room there."""
        opening = self._find_opening(worker)
        return None if opening and self.preemptors and self._preemptor_after(opening) else opening

    def _find_opening(self, worker: Worker) -> Opening | None:
        own = self.reservation if self.reservation and worker.name in self.reservation.workers else None
        if is_kept_from(worker, self.queue, own):
            return None
        if holds := blocking_holds(worker, self.queue, own):
            return self._on_other_model(worker, unbarred_models(worker, self.queue, own)) or self._behind(worker, holds)
        if own is not None and own.is_stopping and own.gpu_name:
            return self._on_other_model(worker, [own.gpu_name])
        if own is None:
            opening = self._opening(worker, None) or self._at_own_turn(worker)
            return None if opening and opening.awaits and self._would_follow_engine(worker) else opening
        # The item has had its turn. It stops the engines that fill the time until it fits, and if need be older ones.
        return self._opening(worker, own.first_log_ms) or self._opening(worker, 0)

    def _on_other_model(self, worker: Worker, names: Iterable[str]) -> Opening | None:
        """A reservation bars only the GPU models that it can use. Return the cheapest stops on another."""
        openings = ((name, self._opening(worker, None, name)) for name in names)
        ready = (one._replace(gpu_name=name) for name, one in openings if one is not None and not one.awaits)
        return min(ready, key=lambda one: one.cost, default=None)

    def _would_follow_engine(self, worker: Worker) -> bool:
        """Self-play may fill another engine's wait, but not wait behind it. It would stop that engine at its start."""
        if self.queue.kind.demand.work_type != SELFPLAY:
            return False
        engines = (queue for queue, held in worker.holds if held.awaits and queue.kind.length is Length.ENGINE)
        return any(worker.would_delay(self.queue, one) for one in engines)

    def _at_own_turn(self, worker: Worker) -> Opening | None:
        """An item that takes the place of its owner's preemptible job has the turn that it would get at that one's end.

        What an engine leaves over is no turn, if that engine has just gone first or the owner is far ahead.
        """
        shares, account = self._snapshot.shares, self.queue.kind.account
        if self._has_turn:
            engines = (one for one in worker.future(self.reservation)[1] if one.length is Length.ENGINE)
            is_fair = all(one.item is not None and shares.can_afford(self.queue, one.account) for one in engines)
            return self._opening(worker, 0) if is_fair else None
        if self.preempts_up_to < 0 or shares.is_running(self.queue):
            return None
        own = (one for one in worker.future(self.reservation)[1] if one.account == account)
        jobs = {one for one in own if one.length is Length.JOB and self.may_stop(worker, one)}
        opening = self._opening(worker, 0) if jobs else None
        return opening if opening and (opening.awaits or not jobs.isdisjoint(opening.stops)) else None

    def _behind(self, worker: Worker, holds: Sequence[Hold]) -> Opening | None:
        """Return a place behind earlier holds: for an item that has it already, or that a later job would pass.

        A job may also wait behind gangs, which can reserve all workers and leave their room to smaller jobs.
        """
        if self.reservation is not None:
            may_follow = worker.name in self.reservation.workers
        elif self._is_passed:
            # It would stop an engine of its size at that one's start.
            gpus = self.queue.members * gpus_of(self.queue.kind.demand.requirements)
            may_follow = all(one.kind.length is not Length.ENGINE or one.size < gpus for one, _ in holds)
        else:
            may_follow = self.queue.is_single_job and all(one.members > 1 for one, _ in holds)
        if not may_follow or any(hold.queue is self.queue for hold in holds):
            return None
        if (opening := self._opening(worker, None)) is None:
            return None
        age_ms = self._snapshot.log_ms - holds[0].reservation.first_log_ms
        return Opening(worker, opening.room, awaits=int(Length.JOB), age_ms=age_ms, behind=holds)

    def _opening(self, worker: Worker, backfill_since_ms: int | None, model: str = "") -> Opening | None:
        """``backfill_since_ms`` is set on a held worker: engines that have started since may be stopped in any case."""
        queue, is_held = self.queue, backfill_since_ms is not None
        demand = worker.demand_of(queue).on_model(model)
        if not worker.suits(queue):
            return None
        if self.lacking_leases and self.lacking_leases > len(self._lease_costs):
            opening = self._in_place_of_own_job(worker, queue.kind.demand.on_model(model), backfill_since_ms)
            if opening is not None:
                return opening
            if queue.members == 1 and not self._may_wait_for_lease:
                return None
        room, occupants = worker.future(self.reservation)
        if room.fits(demand):
            return Opening(worker, room, lacks_lease=self.lacking_leases > 0)
        has_begun = self.reservation is not None and self.reservation.is_stopping
        if demand.has_cpus_or_memory and not has_begun:
            occupants = self._affordable(room, occupants, backfill_since_ms)
        costs = {one: cost for one in occupants if (cost := self._cost(worker, one, backfill_since_ms)) is not None}
        if queue.kind.length is Length.JOB:
            self._note_barred_gpus(worker, occupants, costs)
        cleared = room.without(costs)
        if cleared.fits(demand):
            submitter = queue.key.shape.submitter if self.lacking_leases else None
            own = {one: cost for one, cost in costs.items() if one.account[1] == submitter}
            stops = _cheapest(room, demand, own if own and room.without(own).fits(demand) else costs)
            if not has_begun and (would_miss_room(worker, demand, stops) or is_kept_after(worker, queue, stops)):
                return None
            lacks_lease = self.lacking_leases > 0 and own.keys().isdisjoint(stops)
            cost = self._with_barred(worker, _total(stops, costs))
            return Opening(worker, room.without(stops), stops, cost, lacks_lease=lacks_lease)
        # An engine that is only about to start can be stopped in a moment, unless it is safe during its first run.
        starting = (one for one in occupants if one.length is Length.ENGINE and one.item is None)
        starting = (one for one in starting if is_held or not self._spares_first_run(one))
        ending = [one for one in starting if is_held or self.harm_to(one.account) is not None]
        ending += (one for one in occupants if one.length > Length.ENGINE or self._is_safe_for_now(one))
        ending = [one for one in ending if one not in costs and self.competes(one)]
        ending.sort(key=lambda one: (one.length, one.age_ms))
        for count, occupant in enumerate(ending, 1):
            cleared.remove(occupant)
            if cleared.fits(demand):
                awaits = int(max(Length.SHORT, occupant.length))
                return Opening(worker, cleared, awaits=awaits, age_ms=occupant.age_ms, ending=ending[:count])
        return None

    def _is_safe_for_now(self, engine: Occupant) -> bool:
        """Return whether a gang may stop an engine after its first run. Its other workers are held meanwhile."""
        if self.queue.members == 1 or engine.item is None:
            return False
        return self.harm_to(engine.account) is not None and self.first_run_left_ms(engine) > 0

    def needs_too_many(self, worker: Worker, engine: Occupant) -> bool:
        """Return whether the shares allow the stop of this engine, but not of all those that the item needs."""
        room, occupants = worker.future()
        is_in_way = engine in occupants and self.queue.kind.demand.has_cpus_or_memory
        return is_in_way and engine not in self._affordable(room, occupants, None)

    def _affordable(self, room: Room, occupants: list[Occupant], since_ms: int | None) -> list[Occupant]:
        """An item may need the CPUs or memory of several engines. Leave out the loops that need not give so many."""
        queue, shares = self.queue, self._snapshot.shares
        engines = [one for one in occupants if one.length is Length.ENGINE and self.harm_to(one.account) is not None]
        if not room.without(engines).fits(queue.kind.demand):
            return occupants
        stops = _cheapest(room, queue.kind.demand, {one: Cost(lost_ms=one.size) for one in engines})
        lost = sum(one.size for one in stops)
        if len(stops) == 1 or lost <= queue.kind.size:
            return occupants
        harm_to = partial(shares.harm_of_stop, queue, is_reserved=self.reservation is not None, lost=lost)
        spared = {one.account for one in stops if harm_to(one.account) is None}
        safe = [one for one in engines if one.account in spared and not self._is_backfill(one, since_ms)]
        safe = [one for one in safe if self.reservation is None or one.token not in self.reservation.stops]
        others = [one for one in occupants if one not in safe]
        return self._affordable(room, others, since_ms) if safe else occupants

    def _note_barred_gpus(self, worker: Worker, occupants: Sequence[Occupant], costs: dict[Occupant, Cost]) -> None:
        """A job avoids the GPUs that a training depends on, and a job for a fraction those that have no job yet."""
        demand = self.queue.kind.demand
        is_fraction = need_of(demand.requirements).fraction > 0
        with_jobs = {one.shared_gpu for one in occupants if one.length is Length.JOB} - {None}
        for one in costs if is_fraction or self._snapshot.fleet.large_stages else ():
            barred = (is_fraction and one.shared_gpu not in with_jobs) + has_model_of_stage(worker, one, demand)
            costs[one] = costs[one]._replace(barred=barred)

    # -- leases of a quota -------------------------------------------------------------------------------------

    def _in_place_of_own_job(self, worker: Worker, demand: Demand, backfill_since_ms: int | None) -> Opening | None:
        """Return an opening whose stops include a preemptible job of the same submitter, which frees a lease."""
        if self.preempts_up_to < 0 or self.lacking_leases != self.queue.members:
            return None
        room, occupants = worker.future(self.reservation)
        costs = {one: cost for one in occupants if (cost := self._cost(worker, one, backfill_since_ms)) is not None}
        own = [one for one in _by_cost(costs) if one.account[1] == self.queue.key.shape.submitter]
        if not own or not room.without(costs).fits(demand):
            return None
        choices = []
        for job in own:
            others = {one: cost for one, cost in costs.items() if one is not job}
            choices.append([job, *_cheapest(room.without([job]), demand, others)])
        stops = min(choices, key=lambda one: _total(one, costs))
        return Opening(worker, room.without(stops), stops, _total(stops, costs))

    def lease_stops(self, stops: Sequence[Occupant]) -> list[Occupant] | None:
        """Return the submitter's engines that must give up their leases besides these stops; None if too few may."""
        if not self.lacking_leases:
            return []
        submitter, decided = self.queue.key.shape.submitter, self._snapshot.quotas.decided_stops()
        lacking = self.lacking_leases - sum(one.account[1] == submitter and one.token not in decided for one in stops)
        if lacking <= 0:
            return []
        costs = {one: cost for one, cost in self._lease_costs.items() if one not in stops}
        return _by_cost(costs)[:lacking] if len(costs) >= lacking else None

    @cached_property
    def lacking_leases(self) -> int:
        return self._snapshot.quotas.lacking(self.queue, is_reserved=self.reservation is not None)

    @cached_property
    def _may_wait_for_lease(self) -> bool:
        if (own := self.reservation) is not None:
            if own.is_stopping:
                return True  # Its own stops may free the leases.
            if own.awaits and self._snapshot.memory.is_backfilled(own):
                return True  # An engine that fills its wait may have the lease.
            if self._snapshot.quotas.keeping_loops(self.queue):
                return True  # That lease is given out when the loop's next stage is ready.
        return self.queue.may_take_leases and not self._snapshot.shares.is_running(self.queue)

    @cached_property
    def _lease_costs(self) -> dict[Occupant, Cost]:
        """The engines that may be stopped for their leases, on any worker."""
        snapshot, queue, submitter = self._snapshot, self.queue, self.queue.key.shape.submitter
        if leases_over_quota(snapshot.tables, submitter) > 0:
            return {}
        if queue.kind.length is Length.ENGINE and not queue.lacks_leases:
            return {}  # It would start at once, with the lease that is kept for other work.
        has_begun = self.reservation is not None and self.reservation.is_stopping
        is_due, costs = has_begun or (queue.may_take_leases and not snapshot.shares.is_running(queue)), {}
        own = (one for one in snapshot.shares.weights if len(one) == SOURCE and one[1] == submitter)
        playing = [one for one in own if snapshot.shares.engines[one] > 0]
        has_stops = self.reservation is not None and bool(self.reservation.stops)
        if not any(is_due or has_stops or self.harm_to(account) is not None for account in playing):
            return {}
        for worker, engine in snapshot.quotas.playing_engines(submitter):
            if (cost := self._cost(worker, engine, None)) is not None:
                costs[engine] = cost
            elif is_due and not self._has_won_lease(engine):
                lost_ms = self._lost_ms(engine.token, engine.age_ms, engine.account)
                if snapshot.log_ms - queue.since_log_ms >= lost_ms:
                    costs[engine] = self._cost_of_engine(engine, Harm.BELOW_SHARE)
        return costs

    def _has_won_lease(self, engine: Occupant) -> bool:
        """Return whether an engine has just got its lease before the item, and not as backfill."""
        is_peer = engine.item is not None and engine.item.priority >= self.queue.priority
        return is_peer and self.reservation is None and self.first_run_left_ms(engine) > 0

    # -- what a stop costs -------------------------------------------------------------------------------------

    def competes(self, occupant: Occupant) -> bool:
        """Work that has room beside the GPUs' work does not take that work's place."""
        return not (self.queue.kind.account[0] == CPU and occupant.demand.has_gpu)

    def _cost(self, worker: Worker, occupant: Occupant, backfill_since_ms: int | None) -> Cost | None:
        """Return what it costs to stop the occupant; None if it may not be stopped."""
        item, snapshot = occupant.item, self._snapshot
        if item is None:
            return None
        if occupant in self._preferred:
            return Cost()
        is_decided = self.reservation is not None and occupant.token in self.reservation.stops
        if occupant.length is not Length.ENGINE:
            if item.priority > self.preempts_up_to or not is_preemptible(item):
                return None
            saved_ms = occupant.age_ms if item.checkpoint is None else snapshot.wall_ms - item.checkpoint.wall_ms
            harm = Harm.DECIDED if is_decided else max(Harm)
            return Cost(harm, item.priority, lost_ms=occupant.size * max(1, min(occupant.age_ms, saved_ms)))
        if snapshot.kinds.of(item.spec.shape, source_of(item.spec)) == self.queue.kind:
            return None  # The same engine would start again.
        if not is_decided and self.would_be_preempted_by(item):
            return None
        if occupant.demand.has_gpu and snapshot.kinds.has_place_beside_gpus(self.queue, worker.name):
            return None
        if is_decided and self.queue.kind.length is Length.ENGINE and not self._shares_its_stops(worker):
            # Stops for other work may since have taken the victim's surplus.
            assert self.reservation is not None
            is_decided = self.reservation.is_stopping or self.harm_to(occupant.account) is not None
        engine_harm = Harm.DECIDED if is_decided else self.harm_to(occupant.account)
        is_backfill = self._is_backfill(occupant, backfill_since_ms)
        if is_backfill and self.competes(occupant) and not self._is_further_engine_like(occupant):
            # An engine that has not passed the reservation has had a turn of its own.
            is_safe = not backfill_since_ms and self.first_run_left_ms(occupant) > 0
            has_passed = snapshot.memory.has_passed(occupant.token, backfill_since_ms)
            if has_passed or (self._is_larger_than(occupant) and not is_safe):
                return self._cost_of_engine(occupant, Harm.BELOW_SHARE if engine_harm is None else engine_harm)
        if not is_decided and self._has_begun_on(worker) and self.competes(occupant):
            return self._cost_of_engine(occupant, Harm.BELOW_SHARE if engine_harm is None else engine_harm)
        if engine_harm is None:
            return None
        has_passed = is_backfill and bool(backfill_since_ms)
        if not is_decided and self.first_run_left_ms(occupant, is_backfill=has_passed) > 0:
            return None
        if backfill_since_ms is None and self._spares_own_engine(worker, occupant):
            return None
        return self._cost_of_engine(occupant, engine_harm)

    def _is_further_engine_like(self, engine: Occupant) -> bool:
        """Between two such engines only the shares decide, or the stopped one would take its place back."""
        own = self.queue.kind
        is_playing = own.account == engine.account or self._snapshot.shares.engines[own.account] > 0
        return own.length is Length.ENGINE and is_playing and own.size == engine.size

    def _has_begun_on(self, worker: Worker) -> bool:
        """An item whose stops have begun may need more engines, because it counted on another item's stops."""
        own = self.reservation
        return own is not None and own.is_stopping and worker.name in own.workers

    def _shares_its_stops(self, worker: Worker) -> bool:
        """Return whether later items of the queue get what its stops leave over, and so count as held already."""
        return any(queue is self.queue and not (held.awaits or held.stops) for queue, held in worker.holds)

    def _is_backfill(self, engine: Occupant, since_ms: int | None) -> bool:
        """Return whether an engine has passed the reservation. Others that started since then had their own turn."""
        memory, started_ms = self._snapshot.memory, self._started_log_ms(engine)
        if memory.has_passed(engine.token, since_ms):
            return True
        if since_ms is None or started_ms < since_ms:
            return False
        return not since_ms or engine.item is None or started_ms < memory.contacts.since_log_ms

    def would_be_preempted_by(self, engine: Item) -> bool:
        """Return whether the rest of a stopped engine's games would take the place back from the job."""
        tables, margin = self._snapshot.tables, engine.priority - self.queue.priority
        if engine.spec.minted is not None or not 0 < tables.limits.preempt_margin <= margin:
            return False
        job = tables.items.get(self.queue.first_id)
        return job is not None and has_checkpoint(job) and may_restart(job)

    def _cost_of_engine(self, engine: Occupant, harm: Harm) -> Cost:
        return Cost(harm, lost_ms=engine.size * self._lost_ms(engine.token, engine.age_ms, engine.account))

    def first_run_left_ms(self, engine: Occupant, *, is_backfill: bool = False) -> int:
        """Return how long an engine that has gone before the item is safe."""
        queue, snapshot = self.queue, self._snapshot
        if not self._spares_first_run(engine, is_backfill=is_backfill):
            return 0
        started_ms = self._started_log_ms(engine)
        waited_ms = math.inf if snapshot.shares.is_running(queue) else snapshot.log_ms - queue.since_log_ms
        if queue.first_id:
            queued_ms = snapshot.log_ms - snapshot.memory.queued_since_ms[queue.key]
            created_wall_ms = snapshot.tables.items[queue.peek(queue.served)[1]].spec.created_wall_ms
            waited_ms = min(queued_ms, snapshot.wall_ms - created_wall_ms)
        if waited_ms <= snapshot.log_ms - started_ms:
            return 0
        warm_ups = TURN_WARM_UPS if engine.size > queue.size and self._is_catching_up(engine) else FIRST_RUN_WARM_UPS
        return started_ms + warm_ups * snapshot.shares.warm_up_ms(engine.account) - snapshot.log_ms

    def _spares_first_run(self, engine: Occupant, *, is_backfill: bool = False) -> bool:
        """A larger engine is spared, one in its loop's only place, and one whose place alone would do for a job."""
        queue, snapshot = self.queue, self._snapshot
        if queue.is_loop_step or snapshot.shares.priority_over(queue, engine.account):
            return False
        if self.reservation is None and (start := snapshot.memory.backfills.get(engine.token)) is not None:
            is_backfill = is_backfill or start.is_in_way
        size, playing = queue.kind.size, snapshot.shares.engines[engine.account] * engine.size
        place = math.ceil(engine.size) + ROUNDING
        is_last_place = max(playing / queue.members, size) <= place
        # What a job counts for, with the GPUs that it leaves idle, can change with the engine's very start.
        is_small_job = queue.is_single_job and gpus_of(queue.kind.demand.requirements) <= place
        return engine.size > size or ((is_last_place or is_small_job) and not is_backfill)

    def _is_catching_up(self, engine: Occupant) -> bool:
        """Return whether its owner's other engines have had more. After a stop, it would soon stop those again."""
        accounts = (queue.kind.account for queue in self._snapshot.fleet.engine_queues)
        siblings = (one for one in accounts if one[1] == engine.account[1] and one != engine.account)
        return any(self._snapshot.memory.ledger.lead_over(*rivals_of(one, engine.account)) > 0 for one in siblings)

    def _started_log_ms(self, engine: Occupant) -> int:
        report = self._snapshot.memory.contacts.engines.get(engine.token)
        return self._snapshot.log_ms - engine.age_ms if report is None else report.started_log_ms

    def _lost_ms(self, token: int, age_ms: int, account: Account) -> int:
        snapshot = self._snapshot
        if (report := snapshot.memory.contacts.engines.get(token)) is not None:
            return report.warm_up_ms
        if snapshot.log_ms - age_ms < snapshot.memory.contacts.since_log_ms:
            return snapshot.shares.warm_up_ms(account)  # It has reported only to earlier leaders.
        return max(1, age_ms)

    def _is_larger_than(self, engine: Occupant) -> bool:
        """Only then can the engine have taken room that was freed for the item."""
        if self.reservation is None and (engine.size > self.queue.kind.size or self.first_run_left_ms(engine) > 0):
            return False  # Its owner has not had the turn, but only room that the engine has left over.
        own, other = need_of(self.queue.kind.demand.requirements), need_of(engine.demand.requirements)
        if self.queue.has_more_gpus_than(engine):
            return True
        return own.cpus > other.cpus > 0 or own.memory > other.memory > 0

    def harm_to(self, victim: Account) -> Harm | None:
        if victim not in self._harms:
            shares, is_reserved = self._snapshot.shares, self.reservation is not None
            is_worth_it = self._match_wait_ms is None or self._match_wait_ms >= shares.warm_up_ms(victim)
            harm = shares.harm_of_stop(self.queue, victim, is_reserved=is_reserved) if is_worth_it else None
            self._harms[victim] = harm
        return self._harms[victim]

    def sparing(self, job: Occupant) -> RoomSearch | None:
        """Return a search that may also stop the engines which a preempted job would stop in return; None if none."""
        assert job.item is not None
        snapshot, shares, spec = self._snapshot, self._snapshot.shares, job.item.spec
        returning = Queue(QueueKey(spec.shape, source_of(spec)), 1, sort_key(job.item), since_log_ms=snapshot.log_ms)
        returning.kind = snapshot.kinds.of(spec.shape, source_of(spec))
        safe = [account for account in self._playing_accounts() if self.harm_to(account) is None]
        with shares.adding(returning.kind, -returning.members):
            victims = [account for account in safe if shares.harm_of_stop(returning, account) is not None]
        if not victims or self.queue.kind.account[0] == CPU:
            return None
        search = RoomSearch(snapshot, self.queue, self.reservation)
        search._harms = dict.fromkeys(victims, Harm.BELOW_SHARE)
        return search

    def spreading(self, openings: Sequence[Opening]) -> tuple[float, RoomSearch]:
        """Return how much of these stops their loops would get back from others, and a search that avoids that."""
        snapshot, shares = self._snapshot, self._snapshot.shares
        search = RoomSearch(snapshot, self.queue, self.reservation, has_turn=self._has_turn)
        search._harms = {account: self.harm_to(account) for account in self._playing_accounts()}
        left, even = [stop for opening in openings for stop in opening.stops], []
        while engine := next((one for one in left if not shares.would_get_engine_back(one.account)), None):
            assert engine.item is not None
            left.remove(engine)
            search._preferred.add(engine)
            even.append(snapshot.kinds.of(engine.item.spec.shape, source_of(engine.item.spec)))
            shares.add(even[-1], -1)
        for account in (account for account, harm in search._harms.items() if harm is not None):
            search._harms[account] = Harm.UNEVEN if shares.would_get_engine_back(account) else Harm.NONE
        for kind in even:
            shares.add(kind, 1)
        for worker in snapshot.workers_for(self.queue) if left and self.queue.members == 1 else ():
            if worker is not openings[0].worker:
                search._preferred.update(self._alike_on(worker, Counter(kind.account for kind in even)))
        return sum(one.size for one in left), search

    def _alike_on(self, worker: Worker, counts: Mapping[Account, int]) -> Iterator[Occupant]:
        """Yield up to so many engines of each account that may be stopped there."""
        for account, count in counts.items():
            engines = (one for one in worker.future(self.reservation)[1] if one.account == account)
            yield from islice(
                (one for one in engines if one.length is Length.ENGINE and self.may_stop(worker, one)), count
            )

    def _would_spare_job_by(self, victim: Account) -> bool:
        """Return whether the item will stop one of the account's engines instead of a job, once it may preempt."""
        search = RoomSearch(self._snapshot, self.queue, has_waited=True)
        workers = self._snapshot.workers_for(self.queue) if search.preempts_up_to >= 0 else ()
        jobs = ((worker, one) for worker in workers for one in worker.running if one.length is Length.JOB)
        by_account = {job.account: job for worker, job in jobs if job.demand.has_gpu and search.may_stop(worker, job)}
        return any(one and one.harm_to(victim) is not None for one in map(search.sparing, by_account.values()))

    def _playing_accounts(self) -> list[Account]:
        engines = self._snapshot.shares.engines
        return [account for account, count in engines.items() if count > 0 and len(account) == SOURCE]

    @cached_property
    def _match_wait_ms(self) -> int | None:
        """How long a gate has waited behind its loop's running matches; None if this is no such queue.

        They take a further place only when that wait is longer than what a stop loses. Rating games hold nothing up.
        """
        queue, tables = self.queue, self._snapshot.tables
        if not queue.is_loop_step or not self._snapshot.shares.is_running(queue):
            return None
        for _, work_id in islice(tables.indexes.ready_of(queue.key.shape, queue.key.source), MATCHES_READ_MAX):
            if purpose_of(item := tables.items[work_id]) not in OPTIONAL_MATCHES:
                return self._snapshot.wall_ms - item.spec.created_wall_ms
        return 0

    def _spares_own_engine(self, worker: Worker, engine: Occupant) -> bool:
        """A loop stops no engine of a round that ends by itself, and none for matches that run beside it."""
        assert engine.item is not None
        queue, tables, spec = self.queue, self._snapshot.tables, engine.item.spec
        if engine.account[1:] != queue.kind.account[1:]:
            return False
        if spec.minted is None:
            return True
        shapes = (one.item.spec.shape for one in worker.running if one.item is not None)
        has_matches = queue.key.shape in shapes and worker.name in tables.nodes
        capacity = self._snapshot.memory.capacity
        return has_matches and capacity.has_room_beside(tables, worker.name, queue.key.shape, [spec.shape])

    @cached_property
    def preempts_up_to(self) -> int:
        """The highest priority of a job that may be stopped; negative if none may."""
        queue, tables = self.queue, self._snapshot.tables
        if not tables.limits.preempt_margin or tables.version < SCHEDULER_SINCE:
            return -1
        if self._match_wait_ms is not None and self.reservation is None:
            return -1
        if not queue.first_id:
            has_waited = self._has_waited or self._snapshot.log_ms - queue.since_log_ms >= PREEMPT_AFTER_MS
            return queue.priority - tables.limits.preempt_margin if queue.is_loop_step and has_waited else -1
        position = queue.served
        if self.reservation is not None and self.reservation.is_stopping:
            # Stops that have begun are for the very first items.
            position = sum(hold.queue is queue and hold.reservation.is_stopping for hold in self._snapshot.holds)
        item = tables.items[queue.peek(position)[1]]
        if item.spec.minted is not None and queue.kind.length is Length.ENGINE:
            return -1  # Its campaign's next item would not preempt, so the job would stop the engine in return.
        if purpose_of(item) in OPTIONAL_MATCHES and any(one == queue.key.source for _, one in tables.indexes.running):
            return -1  # Its loop goes on without it.
        if not self._has_waited and self._snapshot.wall_ms - item.spec.created_wall_ms < PREEMPT_AFTER_MS:
            # It may have taken over the preemptions of its owner's less urgent job, which has waited.
            victims = () if self.reservation is None else self._snapshot.victims_of(self.reservation)
            if all(is_continuous(tables, one) for one in victims):
                return -1
        return item.priority - tables.limits.preempt_margin


def _by_cost(costs: Mapping[Occupant, Cost]) -> list[Occupant]:
    # Of equal engines, the one with the oldest item reports next. A later report might not come before the choice ends.
    return sorted(costs, key=lambda one: (costs[one], one.token if one.length is Length.ENGINE else -one.token))


def _total(stops: Sequence[Occupant], costs: Mapping[Occupant, Cost]) -> Cost:
    if not stops:
        return Cost()
    harms, priorities, barred, losses_ms = zip(*(costs[one] for one in stops), strict=True)
    return Cost(max(harms), max(priorities), max(barred), sum(losses_ms))


def _cheapest(room: Room, demand: Demand, costs: Mapping[Occupant, Cost]) -> list[Occupant]:
    """Return the cheapest stops that make room. A large victim may beat two small ones, so each sort leads once."""
    by_cost = _by_cost(costs)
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
