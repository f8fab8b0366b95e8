"""What may start on a worker that is reserved for other items: only work that does not delay them (*backfill*)."""

from __future__ import annotations

from collections.abc import Collection

from ringraft.scheduling.queues import Queue
from ringraft.scheduling.room import Demand, Length, Occupant
from ringraft.scheduling.workers import Hold, Worker
from ringraft.state.queue.decide.reservations import PREEMPTED, is_preemptible
from ringraft.state.queue.storage.indexes import seq_at
from ringraft.state.records import Reservation


def fits_beside_holds(worker: Worker, queue: Queue, own: Reservation | None = None) -> bool:
    """Return whether the queue's first item fits now, and takes nothing that is reserved for an earlier one."""
    demand = worker.demand_of(queue, own if own is not None and own.is_stopping else None)
    if not worker.fits_now(demand):
        return False
    model = worker.model_for(queue, own) if worker.holds else ""
    demand = demand.on_model(model)
    if _is_being_cleared(worker, worker.room.shared_gpu_for(demand)):
        if own is None or own.awaits or any(one.token in own.stops for one in worker.running):
            return False
    for hold in (hold for hold in worker.holds_before(own) if not hold.reservation.awaits):
        room, _ = worker.future(own, apart_from=hold)
        if not room.fits(demand) or room.would_delay(demand, worker.demand_of(*hold), worker.room.gpu_for(demand)):
            return False
        if _would_overtake(worker, queue, own, hold):
            return False
    return not blocking_holds(worker, queue, own, model if own is not None and own.gpu_name else "")


def _is_being_cleared(worker: Worker, shared_gpu: int | None) -> bool:
    """What the stops on a shared GPU leave over is known only when all of them are done."""
    if shared_gpu is None:
        return False
    stops = {token for hold in worker.holds for token in hold.reservation.stops}
    return bool(stops) and any(one.shared_gpu == shared_gpu and one.token in stops for one in worker.running)


def would_miss_room(worker: Worker, demand: Demand, stops: Collection[Occupant]) -> bool:
    """Return whether a fraction would join a GPU that is being cleared, rather than take the place of its stops."""
    joined = worker.room.without(stops).shared_gpu_for(demand) if worker.holds else None
    return all(one.shared_gpu != joined for one in stops) and _is_being_cleared(worker, joined)


def _would_overtake(worker: Worker, queue: Queue, own: Reservation | None, other: Hold) -> bool:
    """Return whether an item would take the room that earlier stops have made, while later ones are under way."""
    earlier = other.reservation
    if queue is other.queue or not earlier.is_stopping or (own is not None and earlier.first_log_ms > own.first_log_ms):
        return False
    if worker.name in worker.fleet.revoked:
        room, exiting = worker.room_beside_revoked(earlier.stops)
        if room.would_delay_at_any_end(worker.demand_of(queue, own), worker.demand_of(*other), exiting):
            return True
    later = [own] if own is not None else [held for _, held in worker.holds if held.first_log_ms > earlier.first_log_ms]
    if not any(one.token in held.stops for held in later for one in worker.running):
        return False
    return worker.room.would_delay(queue.kind.demand, other.queue.kind.demand)


def blocking_holds(worker: Worker, queue: Queue, own: Reservation | None = None, model: str = "") -> list[Hold]:
    """Return the earlier holds that still wait here, and do not let the queue's first item pass (on this model)."""
    waiting = (hold for hold in worker.holds_before(own) if hold.reservation.awaits)
    return [hold for hold in waiting if not _may_pass(worker, queue, hold, model)]


def unbarred_models(worker: Worker, queue: Queue, own: Reservation | None = None) -> list[str]:
    """Return the GPU models on which an item could pass all holds, if some bar it from the GPU that it would get."""
    holds = blocking_holds(worker, queue, own)
    names = worker.models_beside(queue, holds) if holds else ()
    return [name for name in names if not blocking_holds(worker, queue, own, name)]


def _may_pass(worker: Worker, queue: Queue, hold: Hold, model: str) -> bool:
    """It may if it should end before the awaited work (*backfill*), is more urgent, or has less of its share."""
    large, reservation = hold
    if large is queue:
        return False
    if queue.outranks_own(large) or queue.is_step_before(large) or _outranks_awaited_job(worker, queue, hold):
        return True
    is_small = worker.footprint_of(large) == 1
    if is_small and worker.fleet.shares.would_overdraw(large, queue, large.size, is_reserved=True):
        return True
    demand = queue.kind.demand.on_model(model)
    if _is_about_to_return(worker, hold) and not worker.has_other_gpus(demand, large.kind.demand):
        if worker.room.would_delay(demand, large.kind.demand):
            return False
    is_by_hand = queue.kind.length is Length.ENGINE and not queue.key.source  # It would be played to its end.
    if (queue.kind.length < reservation.awaits and not is_by_hand) or not worker.would_delay(queue, large, model):
        return True
    if large.kind.footprint > 1:
        return False
    return _fills_idle_gpu(worker, queue, hold) or _only_replaces_engines(worker, demand, large.kind.demand)


def _fills_idle_gpu(worker: Worker, job: Queue, hold: Hold) -> bool:
    """A further engine may lack only CPUs or memory. Jobs use its GPU until the older jobs in its way end."""
    engine, reservation = hold
    if engine.kind.length is not Length.ENGINE or worker.fleet.shares.engines[engine.kind.account] <= 0:
        return False
    if not (job.is_single_job and job.kind.demand.has_gpu and worker.room.fits(job.kind.demand)):
        return False
    waited_ms = worker.fleet.log_ms - reservation.first_log_ms
    others = (one for one in worker.occupants if one.account != engine.kind.account)
    passing = (one for one in others if one.length < Length.JOB or one.age_ms < waited_ms)
    room = worker.room.without(passing)
    return room.has_resources(engine.kind.demand.only_gpus()) and not room.fits(engine.kind.demand)


def _is_about_to_return(worker: Worker, hold: Hold) -> bool:
    """Return whether an item waits only for the end of a short backoff, which leaves no time to fill."""
    if not hold.queue.is_returning or hold.reservation.awaits > Length.SHORT:
        return False
    grant = worker.fleet.tables.items[hold.queue.first_id].grant
    return grant is not None and grant.verdict != PREEMPTED


def _only_replaces_engines(worker: Worker, demand: Demand, reserved: Demand) -> bool:
    """Return whether an item takes only engines' room, and each end that would make room for another still does.

    Free room counts as that of the engines which would fill it.
    """
    room, occupants = worker.future()
    before, after = room.without(), room.without()
    for engine in filter(worker.suits, worker.fleet.engine_queues) if room.fits(demand) else ():
        before.fill(engine.kind.demand)
    if before.fits(demand):
        return False
    for one in occupants:
        if one.length is Length.ENGINE and not after.fits(demand):
            after.remove(one)
    if not after.fits(demand):
        return False
    after.add(demand.without_gpus() if worker.gets_other_gpus(demand, reserved) else demand)
    others = [one for one in occupants if one.length is not Length.ENGINE]
    if not (ends := [one for one in others if before.without([one]).fits(reserved)]):
        # The reserved item needs an engine's place too, so one must be left.
        before = room.without(one for one in occupants if one.length is Length.ENGINE)
        after = before.without()
        after.add(demand)
        ends = [] if before.fits(reserved) else [one for one in others if before.without([one]).fits(reserved)]
    return bool(ends) and all(after.without([one]).fits(reserved) for one in ends)


def has_passed(worker: Worker, queue: Queue) -> bool:
    """Return whether it runs a job of the queue's owner that came after the first item, and is more urgent."""
    own = filter(None, (one.item for one in worker.running if one.account[1:] == queue.kind.account[1:]))
    return any(item.priority > queue.priority and item.spec.seq > seq_at(queue.place) for item in own)


def _outranks_awaited_job(worker: Worker, urgent: Queue, hold: Hold) -> bool:
    """With preemption, urgent work passes while it preempts jobs below it by the margin, or those are in the way.

    The large item still starts, because no such job can come back before it.
    """
    margin, large = worker.fleet.tables.limits.preempt_margin, hold.queue
    if not margin or not urgent.first_id or (urgent.priority <= large.priority and not large.key.campaign):
        return False
    preemptible = preemptible_jobs(worker, urgent)
    if not worker.room.fits(urgent.kind.demand) and worker.room.without(preemptible).fits(urgent.kind.demand):
        return True
    reserved = [worker.fleet[name] for name in hold.reservation.workers]
    if not preemptible and not _fits_beside_one_of(worker, urgent, _jobs_up_to(worker, urgent.priority - margin)):
        reserved.remove(worker)  # The large item starts when those jobs have ended.
    return any(_has_job_in_way_of(one, large, urgent.priority - margin) for one in reserved)


def _fits_beside_one_of(worker: Worker, queue: Queue, jobs: Collection[Occupant]) -> bool:
    rooms = (worker.room.without(one for one in worker.occupants if one is not job) for job in jobs)
    return any(room.fits(queue.kind.demand) for room in rooms)


def preemptible_jobs(worker: Worker, urgent: Queue) -> list[Occupant]:
    """Return the jobs that an item may preempt there. If it needs a GPU, they have one."""
    margin = worker.fleet.tables.limits.preempt_margin
    low = _jobs_up_to(worker, urgent.priority - margin) if margin else ()
    useful = (one for one in low if one.demand.has_gpu or not urgent.kind.demand.has_gpu)
    return [one for one in useful if one.item is not None and is_preemptible(one.item)]


def _jobs_up_to(worker: Worker, priority: int) -> list[Occupant]:
    jobs = (one for one in worker.running if one.length is Length.JOB)
    return [one for one in jobs if one.item is not None and one.item.priority <= priority]


def _has_job_in_way_of(worker: Worker, large: Queue, priority_max: int) -> bool:
    low = _jobs_up_to(worker, priority_max)
    beside_low = worker.room.without(one for one in worker.occupants if one not in low)
    return bool(low) and not beside_low.fits(large.kind.demand)
