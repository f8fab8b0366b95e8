"""Why a queue waits, and what would change that. It asks the same questions of a snapshot as a pass does."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain, islice
from typing import NamedTuple

from ringraft.scheduling.affinity import UNREADY_MS_MAX, WAIT_MS_MAX
from ringraft.scheduling.backfill import blocking_holds, fits_beside_holds, preemptible_jobs, unbarred_models
from ringraft.scheduling.capacity import WORKERS_MAX
from ringraft.scheduling.copies import count_copies
from ringraft.scheduling.forecast import ends_for, in_way_of, outcomes_for, taker_of_reserved_room
from ringraft.scheduling.kept import (
    is_kept_after,
    is_only_for_engines,
    loop_barred_by,
    must_follow_own_jobs,
    room_for_loops,
    stages_barred_by,
    would_crowd_engines,
)
from ringraft.scheduling.preemption import PREEMPT_AFTER_MS, Opening, RoomSearch, has_free_room, has_long_turn
from ringraft.scheduling.queues import Queue, is_loop
from ringraft.scheduling.reserving import QUEUES_MAX, is_silent, with_places_beside_gpus
from ringraft.scheduling.room import Length, Occupant
from ringraft.scheduling.shares import ROUNDING, account_beside, rivals_of
from ringraft.scheduling.snapshot import Snapshot
from ringraft.scheduling.usage import CPU, GPU, KIND, SUBMITTER, Account
from ringraft.scheduling.workers import Hold, Worker
from ringraft.state.matching import is_suspect, may_take_rarer_gpu
from ringraft.state.model import COMMAND_VERSION
from ringraft.state.queue.decide.reservations import has_checkpoint, is_preemptible
from ringraft.state.queue.scheduling.policy import OPERATOR, able_workers, leases_left
from ringraft.state.records import ClassKey, Item, QueueKey, ShapeKey, class_of_shape, source_of
from ringraft.state.training.continuous import SELFPLAY, is_continuous
from ringraft.state.training.games import TRAINING
from ringraft.state.waiting.standing import BUSY, GANG, KEPT, RESERVED, Standing, listed

ABOUT_TO_PREEMPT = f"it preempts less urgent work once it has waited {PREEMPT_AFTER_MS // 1000} s: wait"
THROTTLED = (
    f"campaigns are held while many items of {OPERATOR} wait, and get only room that no other work wants: "
    "wait, add those items with a developer's token, or raise campaign.pending_high and campaign.pending_low"
)
WEIGHT_COMMANDS = {SUBMITTER: "ringraft work shares", KIND: "ringraft work weights"}
ENGINES_MAX = 32
"""A reason compares this many engines."""


def standing_of(snapshot: Snapshot, item: Item) -> Standing:
    """Return the scheduler's part of the answer to why an item waits."""
    queue = snapshot.queues.get(QueueKey(item.spec.shape, source_of(item.spec))) if item.is_ready else None
    if queue is None:
        for hold in (one for one in snapshot.holds if one.reservation.item == item.spec.work_id):
            return Standing({}, about_reservation(snapshot, hold, "it"), ())
        return Standing({}, "it gets a worker by the shares once nothing else holds it up", ())
    if _is_being_granted(snapshot, queue, item):
        return Standing({}, "a worker is claiming it", ())
    only_worker, queue.only_worker = queue.only_worker, None
    suitable = snapshot.workers_for(queue)
    queue.only_worker = only_worker
    rejections = {worker.name: code for worker in suitable if (code := _rejection(snapshot, queue, worker))}
    if not queue.lacks_leases and _lease_holder(snapshot, queue):
        rejections = {worker.name: RESERVED for worker in suitable} | rejections
    if reserved := {name for _, held in snapshot.holds if held.item == item.spec.work_id for name in held.workers}:
        rejections = {worker.name: BUSY for worker in suitable if worker.name not in reserved} | rejections
    rejections |= dict.fromkeys(snapshot.memory.contacts.absent, BUSY)
    if any(worker.room.slots > 0 and worker.name in rejections for worker in suitable):
        # A free slot that it does not get needs a reason, also if the other workers lack only a slot.
        rejections = {worker.name: BUSY for worker in suitable if worker.room.slots <= 0} | rejections
    own = class_of_shape(queue.key.shape)
    rivals = (other for other in _earlier_queues(snapshot, queue) if not queue.is_step_before(other))
    earlier = (_class_beside(queue, other) for other in rivals)
    # While a worker is reserved for its submitter, the order says nothing about what follows.
    held_for = {hold.queue.key.shape.submitter for worker in suitable for hold in worker.holds}
    has_turn = len(suitable) >= queue.members and not queue.lacks_leases and own.submitter not in held_for
    is_preempting = _is_about_to_preempt(snapshot, queue, item.spec.work_id)
    faces_preemption = all(map(partial(_would_be_preempted_on, RoomSearch(snapshot, queue)), suitable))
    awaits_stops = all(any(hold.reservation.stops for hold in worker.holds) for worker in suitable)
    has_turn = has_turn and not (is_preempting or faces_preemption or awaits_stops)
    ahead = tuple(key for key in dict.fromkeys(earlier) if key != own and (has_turn or key.submitter == own.submitter))
    why = why_waits(snapshot, queue, item.spec.work_id)
    if queue.kind.account[0] == GPU and not queue.kind.demand.has_gpu:
        why += " (it counts as GPU work, because it takes a slot, CPUs or memory that a GPU's work needs)"
    if item.spec.retries is not None and item.spec.retries.avoided:
        why = f"it waits for {_wanted_worker(snapshot, item)}: {why}"
    is_full = bool(suitable) and all(worker.room.slots <= 0 for worker in suitable)
    has_stops = any(hold.reservation.stops for hold in _holds_of(queue, snapshot.holds))
    next_lease = ABOUT_TO_PREEMPT if is_preempting else _next_lease(snapshot, queue)
    others = (one for one in snapshot.queues.values() if one.kind.account != queue.kind.account)
    is_contested = is_full and any(worker.suits(one) for one in islice(others, QUEUES_MAX) for worker in suitable)
    full_ms = min((one.age_ms for worker in suitable for one in worker.running), default=0) if is_full else 0
    rooms = (room_for_loops(worker, Length.SHORT) for worker in suitable if not _has_reserved_room(worker, queue))
    lacks_resources = sum(room.has_resources(queue.kind.demand) for room in rooms) < queue.members <= len(suitable)
    is_making_room = is_preempting or has_stops
    apart = set(_shapes_apart(snapshot, queue, suitable))
    return Standing(
        rejections, why, ahead, next_lease, is_full, is_making_room, is_contested, full_ms, lacks_resources, apart
    )


def _has_reserved_room(worker: Worker, queue: Queue) -> bool:
    """Return whether the item would delay a reserved one there, also if its work type had no limit."""
    room = worker.room.without()
    room.limits.clear()
    return any(room.would_delay(queue.kind.demand, hold.queue.kind.demand) for hold in blocking_holds(worker, queue))


def _shapes_apart(snapshot: Snapshot, queue: Queue, suitable: Sequence[Worker]) -> Iterator[ShapeKey]:
    """Yield the shapes of the queue's class with which it competes for no lease, slot, GPU, CPU or memory."""
    shape = queue.key.shape
    others = (one for one in snapshot.queues.values() if one.key.shape != shape and not queue.lacks_leases)
    alike = (one for one in others if class_of_shape(one.key.shape) == class_of_shape(shape))
    for other in islice(alike, QUEUES_MAX):
        shared = [one for one in suitable if one.suits(other)]
        delays = (one.would_delay(queue, other) or one.would_delay(other, queue) for one in shared)
        if all(one.room.slots > 0 for one in shared) and not any(delays):
            yield other.key.shape


def _class_beside(queue: Queue, rival: Queue) -> ClassKey:
    """To other work, all stages of a loop count as its self-play."""
    key = class_of_shape(rival.key.shape)
    return key._replace(work_type=SELFPLAY) if rival.is_loop_step and rival.key.source != queue.key.source else key


def _is_being_granted(snapshot: Snapshot, queue: Queue, item: Item) -> bool:
    """Return whether a claim with the item is on its way through the log."""
    count = sum(proposal.counts[queue.key] for proposal in snapshot.memory.proposals)
    first = islice(snapshot.tables.indexes.ready_of(queue.key.shape, queue.key.source), count)
    return any(work_id == item.spec.id for _, work_id in first)


def _next_lease(snapshot: Snapshot, queue: Queue) -> str:
    """Return how the queue gets its leases, unless by waiting for items to end. Engines never end by themselves."""
    submitter = queue.key.shape.submitter
    if queue.served and not queue.lacks_leases:
        return "it has reserved its room, and waits for an upload to end"
    if any(hold.reservation.stops for hold in _holds_of(queue, snapshot.holds)):
        return "the stops that free them are decided; wait"
    if snapshot.quotas.count_engines(submitter) <= 0:
        return _about_loops_leases(snapshot, queue)
    if snapshot.shares.is_running(queue) and not _holds_of(queue, snapshot.holds):
        return ""
    if queue.may_take_leases or queue.served:
        return "its submitter's engines give up theirs within a few warm-ups, if it has room; wait"
    for_share = "for its share, " if queue.kind.account[0] == GPU or snapshot.shares.engines[CPU, submitter] > 0 else ""
    return f"its submitter's engines give up theirs {for_share}for a higher priority, or after an hour; wait"


def _about_loops_leases(snapshot: Snapshot, job: Queue) -> str:
    """A job without GPUs has no share with which it could win the lease of a loop's stage."""
    if snapshot.shares.is_running(job) or (loop_id := snapshot.quotas.loop_before(job)) is None:
        return ""
    return f"{loop_id} gives up one only for a higher priority than its self-play's, or after an hour; wait"


def _rejection(snapshot: Snapshot, queue: Queue, worker: Worker) -> str | None:
    if not worker.suits(queue):
        return KEPT
    own = (hold.reservation for hold in _holds_of(queue, worker.holds))
    if not queue.is_returning and any(
        RoomSearch(snapshot, queue, reservation).can_start(worker) for reservation in (None, *own)
    ):
        return None
    if worker.fits_now(queue.kind.demand):
        return GANG if worker.holds and worker.holds[0].queue.members > 1 else RESERVED
    if worker.room.slots > 0:
        return BUSY
    # A slot that other work frees by itself is only a matter of turns.
    return BUSY if queue.only_worker or any(one.length is Length.ENGINE for one in worker.running) else None


def _lacks_slot_for_gpu(queue: Queue, worker: Worker) -> bool:
    return queue.kind.demand.has_gpu and worker.room.slots <= 0 and worker.room.has_resources(queue.kind.demand)


def _lease_holder(snapshot: Snapshot, queue: Queue) -> str:
    """Name the work for which the leases are kept that the queue would need; empty if there is none."""
    is_reserved, submitter = bool(_holds_of(queue, snapshot.holds)), queue.key.shape.submitter
    if snapshot.quotas.left(queue, is_reserved=is_reserved) >= queue.members:
        return ""
    earlier = snapshot.quotas.earlier_than(queue, is_reserved=is_reserved)
    if leases_left(snapshot.tables, submitter) <= 0:
        # The kind of item that frees a lease can then be first, unless another has reserved it.
        earlier = [one for one in earlier if _holds_of(one, snapshot.holds)]
    items = (one.first_name(snapshot.tables) for one in earlier)
    stages = (f"the next stage of {loop_id}" for loop_id in snapshot.quotas.keeping_loops(queue))
    copies = ["a copy of a slow item, until one run has won"] if count_copies(snapshot.tables, submitter) else []
    return next(chain(items, stages, copies), "")


def why_waits(snapshot: Snapshot, queue: Queue, work_id: str = "") -> str:
    """Explain why an item of the queue has no worker yet. Without ``work_id`` it is the first."""
    if _is_about_to_preempt(snapshot, queue, work_id):
        return ABOUT_TO_PREEMPT
    if _could_soon_preempt(snapshot, queue, work_id) and (earlier := _as_urgent_before(snapshot, queue)):
        name = earlier.first_name(snapshot.tables)
        return f"nothing is preempted for it while {name} goes first: wait, or start another worker"
    if work_id and _is_about_to_preempt(snapshot, queue, ""):
        return f"{queue.first_name(snapshot.tables)} goes first, and {ABOUT_TO_PREEMPT}"
    able = snapshot.memory.capacity.places(snapshot.tables, queue.key.shape).workers
    is_bound = queue.only_worker is not None and len(able) > 1
    is_bound = is_bound and not (queue.lacks_leases or _more_urgent(snapshot, queue))
    holds = _holds_of(queue, snapshot.holds)
    if holds and not (is_bound and holds[0].reservation.awaits > Length.SHORT):
        hold = next((one for one in holds if one.reservation.item == work_id), holds[0])
        is_own = work_id in ("", hold.reservation.item)
        return about_reservation(snapshot, hold, "it" if is_own else f"{hold.reservation.item}, which goes first")
    if is_bound:
        return _about_trainer(snapshot, queue, holds)
    workers = snapshot.workers_for(queue)
    if len(workers) < queue.members:
        closed = _closed_to(snapshot, queue)
        besides = f" (unhealthy or shutting down: {_names(snapshot, closed)}; see ringraft status)" if closed else ""
        count = f"only {len(workers)}" if workers else "none"
        return (
            f"{count} of the workers that could run it are in service and claim work{besides}: "
            "start another, or see which are down or drained (ringraft node list) or limited (ringraft work limits)"
        )
    if is_suspect(queue.kind.demand.requirements) and all(worker.room.load.suspects for worker in workers):
        return "it died with its machine beside other items, which are retried apart: wait, or start another worker"
    search = RoomSearch(snapshot, queue)
    openings = [opening for opening in map(search.on, workers) if opening is not None and not opening.behind]
    ready, lacks_quota = [one for one in openings if not one.awaits], snapshot.quotas.left(queue) < queue.members
    slow = {one: hold for one in workers for hold in one.holds if _slow_victims(snapshot, hold)}
    # Who gets what another item's stops leave over is decided only after them.
    held = ((one.worker, hold) for one in ready if not one.stops for hold in one.worker.holds)
    slow |= {worker: hold for worker, hold in held if hold.reservation.stops or hold.reservation.is_stopping}
    ready = [one for one in ready if one.worker not in slow or has_free_room(one.worker, queue)]
    has_room, gets_leases = len(ready) >= queue.members, queue.may_take_leases
    if has_room and (gets_leases or queue.members == 1):
        best = sorted(ready, key=lambda one: one.lacks_lease)[: queue.members]
        gets_leases = search.lease_stops([stop for one in best for stop in one.stops]) is not None
    if has_room and (gets_leases or not lacks_quota):
        cheapest = sorted(ready, key=lambda one: one.cost)[: queue.members]
        if busy := [one for one in with_places_beside_gpus(snapshot, search, cheapest) if one.awaits]:
            names, awaited = _names(snapshot, (one.worker.name for one in busy)), _awaited_in(snapshot, queue, busy)
            message = f"it stops engines only for the members that have no other place, so it waits for room on {names}"
            return f"{message}{f' beside {listed(awaited)}' if awaited else ''}: wait, or start another worker"
        names = _names(snapshot, (one.worker.name for one in ready))
        taker = snapshot.shares.first(list(_earlier_takers(snapshot, queue, [one.worker for one in ready])) or [queue])
        if taker is queue and work_id.lower() in ("", queue.first_id):
            exiting = [_exiting_in_way(one, queue) for one in ready]
            if exiting.count([]) < queue.members:
                return _about_revoked(chain.from_iterable(exiting))
            return f"it gets room when one of these workers next claims or reports: {names}"
        return f"the next room on {names} goes to {taker.first_name(snapshot.tables)}, which goes first"
    if lacks_quota and not gets_leases:
        message = f"no room is made for it beyond the quota of {_name(queue.kind.account[:SUBMITTER])}"
        if holder := _lease_holder(snapshot, queue):
            message += f", whose next lease is kept for {holder}"
        elif leased := _leased_by(snapshot, queue):
            message += f", which runs {listed(leased)}"
        return f"{message}; ringraft work shares sets the leases"
    if (why := _why_kept(snapshot, search, slow, openings)) is None:
        return _why_no_room(snapshot, queue, work_id, openings)
    return why + _about_other_ends(snapshot, queue, openings)


def _about_trainer(snapshot: Snapshot, training: Queue, holds: list[Hold]) -> str:
    trainer = _names(snapshot, filter(None, [training.only_worker]))
    message = f"it is kept for {trainer}, which has the files of its last training"
    search = RoomSearch(snapshot, training, holds[0].reservation if holds else None)
    if awaited := _awaited_in(snapshot, training, filter(None, map(search.on, snapshot.workers_for(training)))):
        message += f", and runs {listed(awaited)}"
    most_ms = UNREADY_MS_MAX if training.key in snapshot.memory.trainer_unready_since_ms else WAIT_MS_MAX
    return f"{message}; other workers with room can have it in {_span(most_ms)}, or once that one is drained"


def _leased_by(snapshot: Snapshot, queue: Queue) -> list[str]:
    """Return the running items of the queue's submitter; none if the fleet is too large to look for them."""
    names = snapshot.tables.indexes.leases
    items = (item for name in (names if len(names) <= WORKERS_MAX else ()) for item in snapshot.fleet[name].items)
    return sorted({item.spec.work_id for item in items if item.spec.submitter == queue.key.shape.submitter})


def _closed_to(snapshot: Snapshot, queue: Queue) -> set[str]:
    """Return the workers that could run the item, and have stopped claiming."""
    closed = snapshot.memory.contacts.closed
    return closed.intersection(able_workers(snapshot.tables, queue.key.shape) if closed else ())


def _about_other_ends(snapshot: Snapshot, queue: Queue, openings: Iterable[Opening]) -> str:
    others = {one.worker.name for one in openings if one.awaits and not one.worker.holds}
    others |= {end.worker.name for end, takers in outcomes_for(snapshot, queue) if end.ended and queue in takers}
    if len(others) < queue.members:
        return ""
    return f"; it can also get its turn when work ends on {_names(snapshot, others)}"


def _exiting_in_way(opening: Opening, queue: Queue) -> list[str]:
    """Return the programs that are ending anyway, and have the room that an item counts on."""
    worker, demand = opening.worker, queue.kind.demand
    items = () if worker.room.without(opening.stops).fits(demand) else filter(worker.fleet.is_exiting, worker.items)
    return [*worker.revoked_in_way_of(demand), *(item.spec.work_id for item in items)]


def _why_kept(
    snapshot: Snapshot, search: RoomSearch, slow: Mapping[Worker, Hold], openings: list[Opening]
) -> str | None:
    """Explain for what a worker's room is kept; None if none is. Those where it could start come first."""
    queue = search.queue
    for worker in sorted(snapshot.workers_for(queue), key=lambda one: not _fits_after_stops(search, one)):
        if would_crowd_engines(worker, queue):
            return "it needs no GPU, so it waits for room that no engine needs: wait, or add a worker"
        if any(is_kept_after(worker, queue, [job]) for job in preemptible_jobs(worker, queue)):
            return "it needs no GPU, so it preempts no job for room that self-play needs: wait, or add a worker"
        if (loop_id := loop_barred_by(worker, queue)) is not None:
            name = _names(snapshot, [worker.name])
            if loop_id not in snapshot.tables.loops:
                return f"{name} keeps its room for a moment, until the work that follows {loop_id} is ready: wait"
            return f"{name} keeps its room for the next stage of {loop_id}: wait, or pause that loop"
        if (urgent := search.preemptor_for(worker)) is not None:
            return _preempted_by(snapshot, queue, urgent.first_name(snapshot.tables))
        if worker in slow:
            return about_reservation(snapshot, slow[worker], f"{slow[worker].reservation.item}, whose turn it is")
        blocking = blocking_holds(worker, queue)
        is_held = worker.holds and worker.fits_now(queue.kind.demand) and not fits_beside_holds(worker, queue)
        could_wait = _fits_after_stops(search, worker, Length.TRAINING) or len(openings) < queue.members
        if is_held or (blocking and could_wait):
            hold = (blocking or worker.holds)[0]
            message = about_reservation(snapshot, hold, f"{hold.reservation.item}, whose turn it is")
            if unbarred_models(worker, queue) and (why := _why_no_stop(snapshot, queue, [worker])):
                message += f"; on the other model of GPU, {why}"
            return message
        stopping = (hold for hold in worker.holds if hold.reservation.stops and hold.queue is not queue)
        if queue.is_loop_step and (first := next(stopping, None)) and worker.would_delay(first.queue, queue):
            return about_reservation(snapshot, first, f"{first.reservation.item}, whose turn it is")
        if why := _why_last_room(snapshot, search, worker):
            return why
    return None


def _why_last_room(snapshot: Snapshot, search: RoomSearch, worker: Worker) -> str | None:
    job, room = search.queue, worker.room
    roomy = (one for one in snapshot.workers_for(job) if one.room_beside_jobs().fits(job.kind.demand))
    if job.members > 1 and len(list(islice(roomy, job.members))) < job.members:
        return None  # Jobs are in its way whatever is kept.
    if (stages := list(stages_barred_by(worker, job))) and not _needs_safe_engines(search, worker):
        outcome = "so it waits for its turn elsewhere: wait"
        if must_follow_own_jobs(worker, job, stages[0]):
            owner = _name(job.kind.account[:SUBMITTER])
            outcome = f"which no further job gets that may run for long: wait for the running jobs of {owner} to end"
    elif (held := worker.held_to(job)) and room.fits(job.kind.demand) and not room.fits(held[0]):
        stages, where = [held[1]], "another model of GPU" if held[0].shared_gpu is None else "a GPU that has jobs"
        outcome = f"so it waits for its turn on {where}: wait"
    else:
        return None
    work_types = {stage.loop_id: stage.demand.work_type for stage in reversed(stages)}
    names = listed([f"the {work_type} of {loop_id}" for loop_id, work_type in sorted(work_types.items())])
    message = f"{_names(snapshot, [worker.name])} has the last room for {names}, {outcome}"
    return f"{message}, pause {'those loops' if len(work_types) > 1 else 'that loop'}, or add a worker"


def _earlier_takers(snapshot: Snapshot, queue: Queue, workers: list[Worker]) -> Iterator[Queue]:
    """Yield the queues that go first, and could take or reserve the queue's room on each of these workers."""
    poorer = (one for one in _rival_queues(snapshot, queue) if snapshot.shares.would_overdraw(queue, one))
    for other in chain(_earlier_queues(snapshot, queue), poorer):
        openings = map(RoomSearch(snapshot, other).on, workers)
        if all(one is not None and _is_rival_for(one, other, queue) for one in openings):
            yield other


def _is_rival_for(opening: Opening, earlier: Queue, later: Queue) -> bool:
    if opening.awaits:
        return later.kind.length >= opening.awaits and opening.worker.would_delay(later, earlier)
    return opening.worker.would_delay(earlier, later)


def _why_no_room(snapshot: Snapshot, queue: Queue, work_id: str, openings: Iterable[Opening]) -> str:
    """Explain the wait of an item from which no quota or reservation keeps a worker."""
    workers = snapshot.workers_for(queue)
    if queue.is_throttled:
        return THROTTLED
    if urgent := _more_urgent(snapshot, queue):
        return _outranked_by(max(urgent, key=lambda other: other.priority).kind.account)
    demand = queue.kind.demand
    roomy = (worker for worker in workers if worker.room.slots > 0 and worker.room.has_resources(demand))
    has_resources = sum(worker.room.has_resources(demand) for worker in workers) >= queue.members
    if has_resources and (limited := [worker.name for worker in roomy if not worker.room.fits(demand)]):
        message = f"there is room on {_names(snapshot, limited)}, but the limit for {demand.work_type} is reached there"
        return f"{message}: wait for its turn, or raise that with ringraft work limits"
    for worker in workers if queue.members == 1 else ():
        exiting = {one: one.item for one in worker.running if one.item and _was_told_to_stop(snapshot, one.item)}
        if exiting and not worker.holds and worker.room.without(exiting).fits(demand):
            return f"{_about_revoked(item.spec.work_id for item in exiting.values())}, and then for its turn"
    if why := _why_no_stop(snapshot, queue, workers):
        return why + _about_other_ends(snapshot, queue, openings)
    if has_resources and (full := [worker.name for worker in workers if _lacks_slot_for_gpu(queue, worker)]):
        message = f"GPUs are free on {_names(snapshot, full)}, but all slots there are in use"
        if why := _about_turns(snapshot, queue, workers):
            return f"{message} (worker.slots), and {why}"
        return f"{message}: wait for items to end, or raise worker.slots"
    names = _names(snapshot, (worker.name for worker in workers))
    message = f"every suitable worker that is up ({names}) has too few free resources for it"
    if queue.members > 1:
        message = f"fewer than {queue.members} of the suitable workers that are up ({names}) have room for it"
    at_own_turn = filter(None, map(RoomSearch(snapshot, queue, has_turn=True).on, workers))
    if awaited := _awaited_in(snapshot, queue, openings) or _awaited_in(snapshot, queue, at_own_turn):
        if unstarted := _unstarted_engines(snapshot, map(snapshot.tables.item, awaited)):
            return f"{message}, and {_about_unstarted(unstarted)}"
        message += f" beside {listed(awaited)}"
    if any(_hides_gpus(worker, queue) for worker in workers):
        message += " (an item whose GPU model is not known counts against each model of a mixed worker)"
    message += _about_preemption(snapshot, queue, work_id, workers)
    if all(worker.room.limits.get(demand.work_type, 1) <= 0 for worker in workers):
        message += f" (the limit for {demand.work_type} is reached too: see ringraft work limits)"
    if why := _about_turns(snapshot, queue, workers):
        return f"{message}, and {why}"
    if awaited:
        return f"{message}: wait, cancel what is in the way, or start another worker"
    if hold := next((hold for worker in workers for hold in worker.holds), None):
        return f"{message}, and {about_reservation(snapshot, hold, f'{hold.reservation.item}, whose turn it is')}"
    in_the_way = [one for worker in workers for one in in_way_of(queue, worker)]
    if not in_the_way and all(worker.running for worker in workers):
        return f"{message} beside the engines, which it may not stop now: wait, or start another worker"
    if queue.kind.account[0] == CPU and any(one.account[0] == GPU for one in in_the_way):
        return f"{message}: work with GPUs goes first there, so wait for room beside that, or start another worker"
    if work_ids := sorted({one.item.spec.work_id for one in in_the_way if one.item is not None}):
        message += f" beside {listed(work_ids)}"
    return f"{message}: wait for running work to end, or start another worker"


def _about_turns(snapshot: Snapshot, queue: Queue, workers: list[Worker]) -> str | None:
    """Name the rival that gets the next room, or that the item takes turns with."""
    if why := _about_long_turn(snapshot, queue):
        return why
    # The nearest rival is named: what other submitters hold does not matter while its owner's work goes first.
    submitter = queue.key.shape.submitter
    for other in sorted(_earlier_queues(snapshot, queue), key=lambda one: one.key.shape.submitter != submitter):
        if (accounts := _accounts_of(queue, other)) and accounts[0] != accounts[1]:
            own, rival = rivals_of(*accounts)
            if other.is_loop_step and snapshot.memory.ledger.lead_over(own, rival) <= 0:
                continue  # That step only takes the place of its own self-play, so no weight would help.
            if other.members > 1:
                gang = other.first_name(snapshot.tables)
                return (
                    f"{_name(rival)} chooses its workers first, for the gang {gang}: {_compare(snapshot, own, rival)}"
                )
            return f"{_name(rival)} goes first {_how_long(snapshot, queue, other)}: {_compare(snapshot, own, rival)}"
    # Who goes first can change with each item that ends. The rival whose items should end first is named.
    in_the_way = {account for worker in workers for account in _accounts_in_way(worker, queue)}
    rivals = sorted(_rival_queues(snapshot, queue), key=snapshot.shares.expected_item_ms)
    for other in sorted(rivals, key=lambda one: one.kind.account not in in_the_way):
        if (accounts := _accounts_of(queue, other)) and accounts[0] != accounts[1]:
            (own, rival), shares = rivals_of(*accounts), snapshot.shares
            is_due = shares.standing(rival)[0] <= shares.standing(own)[0] and shares.turn_wait_ms(other) <= 0
            is_contested = other.kind.account in in_the_way or (queue.kind.account in in_the_way and is_due)
            is_contested = is_contested and any(worker.would_delay(other, queue) for worker in workers)
            if is_contested and not shares.priority_over(queue, other.kind.account):
                comparison = _compare(snapshot, own, rival)
                if _keeps_its_places(snapshot, queue, other):
                    message = f"{_name(rival)} keeps its own places {_how_long(snapshot, queue, other)}"
                    if queue.kind.account in in_the_way:
                        message += f", so it waits for an item of {_name(own)} to end"
                    return f"{message}: {comparison}"
                return f"it takes turns with {_name(rival)} as items end: {comparison}"
    return None


def _how_long(snapshot: Snapshot, queue: Queue, earlier: Queue) -> str:
    if (wait_ms := snapshot.shares.turn_wait_ms(queue)) > 0:
        # The wait counts only while none of them plays.
        limit = "" if snapshot.shares.is_running(queue) else f" (they stop waiting for one in {_span(wait_ms)})"
        return f"until the engines are owed a long turn{limit}"
    return f"for now, with {earlier.first_name(snapshot.tables)}" if earlier.first_id else "for now"


def _keeps_its_places(snapshot: Snapshot, queue: Queue, rival: Queue) -> bool:
    """Return whether a rival would get the room of each of its own items that ends."""
    own = [
        takers for end, takers in outcomes_for(snapshot, queue) if end.ended and end.ended.account == rival.kind.account
    ]
    return bool(own) and all(rival in takers for takers in own)


def _about_long_turn(snapshot: Snapshot, queue: Queue) -> str | None:
    """Explain a turn that the item, or a rival of these engines, keeps whichever running item ends."""
    pairs = [pair for one in _rival_queues(snapshot, queue) for pair in ((queue, one), (one, queue))]
    for item, engine in (pair for pair in pairs if pair[1].kind.length is Length.ENGINE):
        rooms = [end.room for end in ends_for(snapshot, queue)]
        if rooms and all(has_long_turn(snapshot, item, engine, room) for room in rooms):
            if all(item in one.takers for one in outcomes_for(snapshot, queue)):
                own, rival = rivals_of(item.kind.account, engine.kind.account)
                message = f"the items of {_name(own)} need the CPUs or memory of several engines, so they keep"
                return f"{message} their places until they have caught up with {_name(rival)}: wait, or add a worker"
    return None


def _accounts_in_way(worker: Worker, queue: Queue) -> set[Account]:
    return {one.account for one in in_way_of(queue, worker)}


def _more_urgent(snapshot: Snapshot, queue: Queue) -> list[Queue]:
    """Return the sources of its variant that go first, and want any room that it could get."""
    places_of = partial(snapshot.memory.capacity.places, snapshot.tables)
    urgent = (one for one in _rival_queues(snapshot, queue) if _outranks_source(one, queue))
    urgent = (one for one in urgent if one.count > one.doubtful and not one.lacks_leases)
    own = places_of(queue.key.shape)
    covering = ((one, places_of(one.key.shape)) for one in urgent)
    return [one for one, places in covering if places.gpus >= own.gpus and set(own.workers) <= set(places.workers)]


def _outranks_source(other: Queue, queue: Queue) -> bool:
    if other.key.source == queue.key.source or (is_loop(queue.key.source) and is_loop(other.key.source)):
        return False
    return other.kind.account[:KIND] == queue.kind.account[:KIND] and other.priority > queue.priority


def _awaited_in(snapshot: Snapshot, queue: Queue, openings: Iterable[Opening]) -> list[str]:
    return _awaited_on(RoomSearch(snapshot, queue), {one.worker: one.awaits for one in openings if one.awaits})


def _hides_gpus(worker: Worker, queue: Queue) -> bool:
    """Return whether an item there may or may not have the GPU that the queue needs."""
    unknown = (item for item in worker.items if item.held_on(worker.name) == item.spec.new.requirements)
    held, wanted = (item.spec.new.requirements for item in unknown), queue.kind.demand.requirements
    return any(may_take_rarer_gpu(one, wanted, worker.capabilities, COMMAND_VERSION) for one in held)


def _fits_after_stops(search: RoomSearch, worker: Worker, longest: Length = Length.ENGINE) -> bool:
    """Return whether the item would fit without the jobs that it may preempt, and all work up to this length."""
    gone = (one for one in worker.running if one.length <= longest or search.may_stop(worker, one))
    return worker.room.without(gone).fits(search.queue.kind.demand)


def _needs_safe_engines(search: RoomSearch, worker: Worker) -> bool:
    """Return whether the item has no room there without engines that it may not stop."""
    gone = (one for one in worker.running if one.length is not Length.ENGINE or search.may_stop(worker, one))
    return not worker.room.without(gone).fits(search.queue.kind.demand)


def _is_about_to_preempt(snapshot: Snapshot, queue: Queue, work_id: str) -> bool:
    """Return whether a new item lacks only the wait before a preemption."""
    return _could_soon_preempt(snapshot, queue, work_id) and _as_urgent_before(snapshot, queue) is None


def _as_urgent_before(snapshot: Snapshot, queue: Queue) -> Queue | None:
    """Return a queue that goes first on the workers where this one could preempt."""
    openings = list(filter(None, map(RoomSearch(snapshot, queue, has_waited=True).on, snapshot.workers_for(queue))))
    workers = [one.worker for one in openings if not one.awaits] or [one.worker for one in openings]
    earlier = chain(_in_order_before(snapshot, queue), _own_lease_takers(snapshot, queue, workers))
    urgent = (one for one in earlier if one.priority >= queue.priority and not one.key.source)
    return next((one for one in urgent if sum(not worker.suits(one) for worker in workers) < queue.members), None)


def _own_lease_takers(snapshot: Snapshot, job: Queue, workers: list[Worker]) -> Iterator[Queue]:
    """Yield the owner's more urgent jobs that would get the lease which a preemption frees at its quota."""
    urgent = (one for one in snapshot.queues.values() if one.count > 0 and one.outranks_own(job))
    for other in islice(urgent, QUEUES_MAX) if job.lacks_leases else ():
        openings = filter(None, map(RoomSearch(snapshot, other, has_waited=True).on, workers))
        if other.is_single_job and any(one.stops and not one.awaits for one in openings):
            yield other


def _could_soon_preempt(snapshot: Snapshot, queue: Queue, work_id: str) -> bool:
    if not snapshot.tables.limits.preempt_margin or queue.served:
        return False
    item = snapshot.tables.items.get(queue.first_id)
    if item is not None and work_id not in ("", item.spec.work_id):
        return False
    waited_ms = snapshot.log_ms - queue.since_log_ms if item is None else snapshot.wall_ms - item.spec.created_wall_ms
    if waited_ms >= PREEMPT_AFTER_MS:
        return False
    reservation = next((hold.reservation for hold in _holds_of(queue, snapshot.holds)), None)
    search = RoomSearch(snapshot, queue, reservation, has_waited=True)
    openings = list(filter(None, map(search.on, snapshot.workers_for(queue))))
    ready = [one for one in openings if not one.awaits]
    if not ready and queue.members == 1 and (reservation or queue.is_loop_step):
        # It has its turn when games end, and no job is in its way then.
        soon = [RoomSearch(snapshot, queue, reservation).on(one.worker) for one in openings if one.awaits < Length.JOB]
        return bool(soon) and all(one is None or one.awaits == Length.JOB for one in soon)
    cheapest = sorted(ready, key=lambda one: one.cost)[: queue.members]
    if len(cheapest) < queue.members or search.lease_stops([stop for one in cheapest for stop in one.stops]) is None:
        return False
    return any(one.cost.priority >= 0 for one in cheapest)


def _about_preemption(snapshot: Snapshot, queue: Queue, work_id: str, workers: list[Worker]) -> str:
    item, margin = snapshot.tables.item(work_id), snapshot.tables.limits.preempt_margin
    jobs = (one.item for worker in workers for one in worker.running if one.length is Length.JOB)
    if item is None or not 0 < margin <= item.priority or all(not job or job.priority >= item.priority for job in jobs):
        return ""
    if RoomSearch(snapshot, queue, has_waited=True).preempts_up_to < 0:
        if queue.is_loop_step:
            return " (it preempts no job while its loop goes on with other items)"
        return " (a campaign's or an endless loop's self-play preempts no job)" if item.spec.minted else ""
    rule = f"it preempts only jobs that have a checkpoint and a priority at least {margin} below its {item.priority}"
    now, at_best = (
        sum(_fits_after_preemption(worker, queue, most) for worker in workers)
        for most in (item.priority - margin, math.inf)
    )
    advice = "; ringraft work priority changes that" if now < queue.members <= at_best else ""
    in_the_way = (one.item for worker in workers for one in in_way_of(queue, worker) if one.length is Length.JOB)
    less_urgent = (job for job in in_the_way if job and job.priority <= item.priority - margin)
    if unsaved := sorted({job.spec.work_id for job in less_urgent if not has_checkpoint(job)}):
        advice += f"; no checkpoint is stored for {listed(unsaved)}"
    return f" ({rule}, after {PREEMPT_AFTER_MS // 1000} s{advice})"


def _fits_after_preemption(worker: Worker, queue: Queue, priority_max: float) -> bool:
    saved = (
        one for one in worker.running if one.item and one.item.priority <= priority_max and is_preemptible(one.item)
    )
    shorter = (one for one in worker.running if one.length < Length.JOB)
    return worker.room.without({*saved, *shorter}).fits(queue.kind.demand)


def about_reservation(snapshot: Snapshot, hold: Hold, whom: str) -> str:
    queue, reservation = hold
    message = f"{_names(snapshot, reservation.workers)} {'are' if queue.members > 1 else 'is'} reserved for {whom}"
    if reservation.awaits and queue.is_beyond_quota:
        message += " (beyond its quota, so other submitters' work can still start there)"
    it = "it" if whom == "it" else "that item"
    if not reservation.awaits and (revoked := snapshot.revoked_before(hold)):
        return f"{message}: {_about_revoked(revoked, it)}"
    if victims := _awaited_victims(snapshot, hold):
        names = listed(sorted({victim.spec.work_id for victim in victims}))
        if all(_was_told_to_stop(snapshot, victim) for victim in victims):
            return f"{message}: {it} waits for {names} to exit, which can take the stage's grace_s"
        if slow := _slow_victims(snapshot, hold):
            message += f": {it} takes the place of {names}, but an engine plays {listed(slow)} to its last game first"
            return f"{message}: wait, or start another worker; items with fewer games shorten such waits"
        if unstarted := _unstarted_engines(snapshot, victims):
            return f"{message}: {it} takes the place of {names}, but {_about_unstarted(unstarted)}"
        if reservation.is_stopping:
            # A new leader does not know which of them have been told.
            message += f": the stops have begun, and {it} waits for {names} to exit"
            return f"{message}; each is told at a report or renewal, and then has its grace_s"
        if rival_name := _who_can_pass(snapshot, hold):
            message += f", unless {rival_name} gets room there first"
        return f"{message}: {it} takes the place of {names} at the next report or renewal"
    for name in reservation.workers if reservation.awaits else ():
        for earlier in blocking_holds(snapshot.fleet[name], queue, reservation):
            return f"{message}, but first {about_reservation(snapshot, earlier, earlier.reservation.item)}"
    if queue.is_returning and reservation.awaits <= Length.SHORT:
        return f"{message}: {it} starts again when it has saved, or after its backoff"
    if not reservation.awaits:
        return _about_start(snapshot, hold, message, it)
    if _is_about_to_preempt(snapshot, queue, reservation.item):
        return f"{message}: {it}{ABOUT_TO_PREEMPT.removeprefix('it')}"
    awaited = awaited_ids(snapshot, hold)
    if unstarted := _unstarted_engines(snapshot, map(snapshot.tables.item, awaited)):
        return f"{message}, but {_about_unstarted(unstarted)}"
    message += ", and wait" if queue.members > 1 else ", and waits"
    if awaited:
        names = _how_many(snapshot, hold, awaited) + listed(awaited)
        if _is_backfilled(snapshot, hold):
            names += ", and then of the shorter work that fills that wait"
        if earlier_jobs := _starting_in_way(snapshot, hold):
            names += f", and of {listed(earlier_jobs)}, which can start there first"
        may_get_turn = queue.kind.length is Length.JOB and not queue.lacks_leases
        if may_get_turn and snapshot.fleet[reservation.workers[0]].waits_beside_engines(queue):
            names += ", or until the shares let it stop engines"
        if (rival := _rival_that_passes(snapshot, hold)) is not None:
            comparison = _compare(snapshot, *rivals_of(queue.kind.account, rival.kind.account))
            return f"{message} for the end of {names}, but work that is below its share can go first: {comparison}"
        rival_name = _who_can_pass(snapshot, hold)
        if not rival_name and (taker := taker_of_reserved_room(snapshot, hold, awaited)) is not None:
            rival_name = taker.first_name(snapshot.tables)
        if rival_name:
            names += f", but {rival_name} can get that room first"
            return f"{message} for the end of {names}: wait, cancel those, or start another worker"
        return f"{message} for the end of {names}: wait, cancel what is in the way, or start another worker"
    if snapshot.quotas.left(queue, is_reserved=True) < queue.members:
        return f"{message} for the end of other items of its submitter: cancel those, or raise the quota"
    workers = [snapshot.fleet[name] for name in reservation.workers]
    if starting := {held.item for one in workers for _, held in one.holds if not held.awaits}:
        return f"{message} for {listed(sorted(starting))} to start there and to end: wait, or start another worker"
    search = RoomSearch(snapshot, queue, reservation)
    engines = (one for worker in workers for one in worker.running if one.length is Length.ENGINE)
    if (left_ms := max(map(search.first_run_left_ms, engines), default=0)) > 0:
        return f"{message} for an engine that has just had its turn to start, and plays for {_span(left_ms)} first"
    return f"{message} for the other work that runs or starts there: wait, or start another worker"


def _about_start(snapshot: Snapshot, hold: Hold, message: str, it: str) -> str:
    """Complete the message for a reservation whose room is made."""
    queue, reservation = hold
    workers = [snapshot.fleet[name] for name in reservation.workers]
    items = (item for one in workers if not one.room.fits(queue.kind.demand) for item in one.items)
    if exiting := sorted(item.spec.work_id for item in items if snapshot.fleet.is_exiting(item)):
        return f"{message}: {it} waits for {listed(exiting)} to exit, which can take the stage's grace_s"
    for first in (other for one in workers for other in one.holds if other.rank() < hold.rank()):
        if first.reservation.is_stopping and snapshot.revoked_before(first):
            return f"{message}, but first {about_reservation(snapshot, first, first.reservation.item)}"
    full = (one for one in workers if not one.room.fits(queue.kind.demand))
    for first in (other for one in full for other in one.holds if _awaited_victims(snapshot, other)):
        stops = about_reservation(snapshot, first, first.reservation.item)
        return f"{message}: {it} gets what the stops for another item leave over, and {stops}"
    is_at_limit = any(one.room.limits.get(queue.key.shape.work_type, 1) <= 0 for one in workers)
    if is_at_limit or snapshot.quotas.left(queue, is_reserved=True) < queue.members:
        return f"{message}: {it} waits for an exit or an upload that still counts against its quota or limit"
    if silent := [one.name for one in workers if queue.members > 1 and is_silent(one, queue)]:
        return f"{message}: {it} waits for a claim of {_names(snapshot, silent)}, at most for its gang.timeout_s"
    return f"{message}, and {it} starts at the next claim"


def _awaited_victims(snapshot: Snapshot, hold: Hold) -> list[Item]:
    """A reservation that has moved still counts its earlier stops. It waits for those only if it needs their leases."""
    queue, reservation = hold
    on_own_workers = {item.spec.id for name in reservation.workers for item in snapshot.fleet[name].items}
    lacks_leases = snapshot.quotas.left(queue, is_reserved=True) < queue.members
    return [
        item
        for item in snapshot.victims_of(reservation)
        if item.spec.id in on_own_workers or (lacks_leases and item.spec.submitter == queue.key.shape.submitter)
    ]


def _starting_in_way(snapshot: Snapshot, hold: Hold) -> list[str]:
    """Return the reserved items that are about to start where a waiting one could not run beside them."""
    queue, reservation = hold
    found = set()
    for worker in map(snapshot.fleet.__getitem__, reservation.workers):
        empty = worker.room.without(worker.occupants)
        jobs = (one for one in worker.holds_before(reservation) if one.queue.kind.length is Length.JOB)
        starting = (one for one in jobs if not one.reservation.awaits)
        found |= {held.item for other, held in starting if empty.would_delay(other.kind.demand, queue.kind.demand)}
    return sorted(found)


def _is_backfilled(snapshot: Snapshot, hold: Hold) -> bool:
    """Return whether games, matches or trainings would be in a reservation's way if the awaited work ended now."""
    queue, reservation = hold
    for worker in map(snapshot.fleet.__getitem__, reservation.workers):
        backfill = [one for one in worker.running if Length.ENGINE < one.length < reservation.awaits]
        if not worker.room.without(one for one in worker.running if one not in backfill).fits(queue.kind.demand):
            return bool(backfill)
    return False


def _was_told_to_stop(snapshot: Snapshot, item: Item) -> bool:
    report = None if item.grant is None else snapshot.memory.contacts.engines.get(item.grant.token)
    return snapshot.fleet.is_exiting(item) or (report is not None and report.is_unwanted)


def _who_can_pass(snapshot: Snapshot, hold: Hold) -> str:
    """Name the work that can take a reservation's room until its stops begin; empty if there is none."""
    queue, reservation = hold
    workers = [snapshot.fleet[name] for name in reservation.workers]
    for rival in _rival_queues(snapshot, queue):
        is_urgent = rival.outranks_own(queue) and not reservation.stops
        is_urgent = is_urgent or RoomSearch(snapshot, rival, has_waited=True).would_preempt(queue)
        if is_urgent and any(worker.suits(rival) and worker.would_delay(rival, queue) for worker in workers):
            return f"the more urgent {rival.first_name(snapshot.tables)}"
    for worker in workers:
        for earlier, held in worker.holds_before(reservation):
            if held.awaits and worker.would_delay(earlier, queue):
                return f"{held.item}, which reserved earlier,"
    return ""


def _rival_that_passes(snapshot: Snapshot, hold: Hold) -> Queue | None:
    """A reservation does not hold against work of its size or more that is below its share, if its owner is not."""
    job, name = hold.queue, hold.reservation.workers[0]
    outcomes = outcomes_for(snapshot, job) if job.members == 1 and snapshot.shares.is_further_job(job) else ()
    takers = (
        one for end, takers in outcomes if end.worker.name == name and end.room.fits(job.kind.demand) for one in takers
    )
    rivals = (one for one in takers if one.kind.account[:KIND] != job.kind.account[:KIND] and not one.served)
    return next((one for one in rivals if one.kind.account[0] == job.kind.account[0]), None)


def _unstarted_engines(snapshot: Snapshot, items: Iterable[Item | None]) -> list[str]:
    unstarted = (item for item in items if item and item.grant and item.grant.started_log_ms is None)
    return sorted(item.spec.work_id for item in unstarted if item.waiting and is_continuous(snapshot.tables, item))


def _about_unstarted(work_ids: list[str]) -> str:
    message = f"{listed(work_ids)} can be stopped only at the first report after the game's setup and downloads"
    return f"{message}: wait, or start another worker"


def _about_revoked(work_ids: Iterable[str], who: str = "it") -> str:
    return f"{who} waits for {listed(sorted(set(work_ids)))} to exit, which can take its grace_s"


def _how_many(snapshot: Snapshot, hold: Hold, awaited: list[str]) -> str:
    """Return the words for how many of the awaited items must end; empty if all must."""
    if len(awaited) == 1:
        return ""
    words = [_how_many_on(snapshot.fleet[name], hold, awaited) for name in hold.reservation.workers]
    return "some of " if len(words) > 1 and any(words) else words[0]


def _how_many_on(worker: Worker, hold: Hold, awaited: list[str]) -> str:
    demand = worker.demand_of(hold.queue)
    shorter = (one for one in worker.running if one.length < hold.reservation.awaits)
    gone = (one for one in shorter if one.length is not Length.ENGINE or hold.queue.has_more_gpus_than(one))
    room = worker.room.without(gone)
    if room.fits(demand):
        room = worker.room  # It may not stop those engines.
    ending = [one for one in worker.running if one.item is not None and one.item.spec.work_id in awaited]
    if len(ending) <= 1:
        return ""
    if all(room.without([one]).fits(demand) for one in ending):
        return "one of "
    return "some of " if any(room.without(set(ending) - {one}).fits(demand) for one in ending) else ""


def _slow_victims(snapshot: Snapshot, hold: Hold) -> list[str]:
    return sorted(item.spec.work_id for item in snapshot.fleet.slow_victims_of(hold.reservation))


def awaited_ids(snapshot: Snapshot, hold: Hold) -> list[str]:
    """Return the running items that may be in a reservation's way."""
    queue, reservation = hold
    workers = (snapshot.fleet[name] for name in reservation.workers)
    return _awaited_on(RoomSearch(snapshot, queue), dict.fromkeys(workers, reservation.awaits))


def _awaited_on(search: RoomSearch, waits: Mapping[Worker, int]) -> list[str]:
    """Engines count as gone, unless nothing would then be in the way. In that case the item may not stop them."""
    for shortest in (Length.ENGINE,) if search.queue.lacks_leases else (Length.ENGINE, Length.SHORT):
        if names := {
            name for worker, awaits in waits.items() for name in _in_the_way(search, worker, shortest, awaits)
        }:
            return sorted(names)
    return []


def _in_the_way(search: RoomSearch, worker: Worker, shortest: Length, awaits: int) -> list[str]:
    queue = search.queue
    gone = [one for one in worker.running if shortest <= one.length < awaits or search.may_stop(worker, one)]
    demand, room = worker.demand_of(queue), worker.room.without(gone)
    if room.fits(demand) and (queue.members > 1 or queue.lacks_leases or worker.room.fits(demand)):
        return []
    longest = [one for one in worker.running if one.length == awaits and one not in gone and search.competes(one)]
    if queue.members > 1 and (members := [one for one in worker.members_of_awaited_gangs(queue) if one in longest]):
        longest = members if room.without(members).fits(demand) else longest
    with_gpu = [one for one in longest if demand.has_gpu and one.demand.has_gpu]
    with_gpu = [one for one in with_gpu if not worker.has_other_gpus(one.demand, demand)]
    in_the_way = room.in_way_of(demand, with_gpu if with_gpu and room.without(with_gpu).fits(demand) else longest)
    return [one.item.spec.work_id for one in in_the_way if one.item is not None]


class _Spared(NamedTuple):
    """Why an engine is not stopped. Those that should give way sooner sort first."""

    is_more_urgent: bool
    wait_ms: float
    why: str


def _why_no_stop(snapshot: Snapshot, queue: Queue, workers: list[Worker]) -> str | None:
    """Explain why no engine is stopped. An item that needs only one is told of the one that gives way first."""
    search = RoomSearch(snapshot, queue, has_waited=True)
    if queue.members > 1 and sum(_fits_after_stops(search, worker) for worker in workers) < queue.members:
        return None
    useful = (one for one in workers if (queue.key.source and not search.on(one)) or _fits_after_stops(search, one))
    engines = ((worker, one) for worker in useful for one in worker.running if one.length is Length.ENGINE)
    decided = snapshot.quotas.decided_stops()
    playing = ((worker, engine) for worker, engine in engines if engine.token not in decided)
    reasons = filter(None, (_why_spared(snapshot, search, *pair) for pair in playing))
    compared = islice(reasons, ENGINES_MAX if queue.kind.footprint == 1 else 1)
    soonest = min(compared, key=lambda one: (one.is_more_urgent, one.wait_ms), default=None)
    return None if soonest is None else soonest.why


def _why_spared(snapshot: Snapshot, search: RoomSearch, worker: Worker, engine: Occupant) -> _Spared | None:
    """Return None if the engine may be stopped, or is the queue's own."""
    shares, queue, lasting = snapshot.shares, search.queue, partial(_Spared, False, math.inf)
    taker = account_beside(queue.kind.account, engine.account)
    is_at_share = taker != engine.account and math.isinf(shares.excess_ms(queue, engine.account))
    if shares.runs_beside_gpus(queue):
        return lasting(
            "it needs no GPU, and items like it run, so no engine is stopped: wait for those, or add a worker"
        )
    if queue.kind.account[0] == CPU and engine.account[0] == GPU:
        lacks_slot = worker.room.has_resources(queue.kind.demand)
        advice = "raise worker.slots" if lacks_slot else "ask for fewer CPUs or less memory,"
        return lasting(f"it needs no GPU, so it waits for room that no engine needs: {advice} or add a worker")
    if queue.cpu_rival is not None and shares.excess_ms(queue, engine.account) <= 0:
        own, rival = rivals_of(queue.kind.charged[-1].account, queue.cpu_rival)
        return lasting(f"no engine is stopped for it: {_compare(snapshot, own, rival)}")
    if taker == engine.account:
        why = "it waits for its loop's running items, because stopping an engine would lose more"
        return lasting(why) if queue.is_loop_step else None
    if engine.item is not None and search.would_be_preempted_by(engine.item):
        return _Spared(True, math.inf, _preempted_by(snapshot, queue, engine.item.spec.work_id))
    if shares.priority_over(queue, engine.account) < 0:
        return _Spared(True, math.inf, f"no engine is stopped for it: {_outranked_by(engine.account)}")
    if shares.spares_last_engine(queue, engine.account) and not is_at_share:
        message = f"{_name(engine.account)} keeps its last engine while items like this one run"
        return lasting(f"{message}: wait for those, or start another worker")
    own, rival = rivals_of(taker, engine.account)
    if search.needs_too_many(worker, engine):
        message = "it needs the CPUs or memory of several engines, so it waits for a long turn unless it asks for less"
        return lasting(f"{message}: {_compare(snapshot, own, rival)}")
    if shares.harm_of_stop(queue, engine.account) is not None:
        if (left_ms := search.first_run_left_ms(engine)) <= 0:
            return None
        why = f"an engine has just had its turn to start, and plays for {_span(left_ms)} first: wait"
        return _Spared(False, left_ms, why)
    if shares.can_afford(queue, engine.account) and (left := shares.pause_before_stop_ms(queue, engine.account)) > 0:
        message = f"its last training has used its part of those GPUs, so {_name(rival)} plays for {_span(left)}"
        return _Spared(False, left, f"{message}{_advice(own)}")
    return _about_share(snapshot, queue, engine.account)


def _about_share(snapshot: Snapshot, queue: Queue, victim: Account) -> _Spared:
    shares, (own, rival) = snapshot.shares, rivals_of(account_beside(queue.kind.account, victim), victim)
    if math.isinf(left_ms := shares.turn_left_ms(queue, victim)):
        return _Spared(False, math.inf, f"no engine is stopped for it: {_compare(snapshot, own, rival)}")
    span = _span(left_ms)
    if shares.is_running(queue):
        span += ", or until an item like it ends"
    cause = f"{_name(own)} has had its share, counting any games that were lost for it"
    if snapshot.memory.ledger.lead_over(own, rival) < 0:
        cause = f"with this item, {_name(own)} would hold more for its weight"
    if shares.waits_for_own_length(queue, victim):
        takes = _span(shares.expected_item_ms(queue))
        cause += f"; a job beyond a share first waits for as much GPU time as it should take ({takes})"
    message = f"it is the turn of {_name(rival)} for {span}, before an engine can be stopped"
    return _Spared(False, left_ms, f"{message}: {cause}{_advice(own)}")


def _span(time_ms: float) -> str:
    minutes = math.ceil(time_ms / 60_000)
    return f"about {minutes:,} min" if minutes > 1 else "under a minute"


def _earlier_queues(snapshot: Snapshot, queue: Queue) -> list[Queue]:
    """Return the queues that get the next room, if this one gets none whichever running item ends."""
    if _holds_of(queue, snapshot.holds) or len(snapshot.queues) == 1:
        return []
    if not (outcomes := outcomes_for(snapshot, queue)):
        return _in_order_before(snapshot, queue)
    takers = Counter(one for outcome in outcomes for one in outcome.takers)
    return [] if queue in takers else [one for one, _ in takers.most_common()]


def _in_order_before(snapshot: Snapshot, queue: Queue) -> list[Queue]:
    """Return the rivals that may make room by stops before the queue does."""
    rivals = () if _holds_of(queue, snapshot.holds) else _rival_queues(snapshot, queue)
    waiting, earlier = [queue, *(one for one in rivals if snapshot.quotas.left(one) > 0)], []
    while (first := snapshot.shares.first(waiting)) is not queue:
        waiting.remove(first)
        earlier.append(first)
    return earlier


def _rival_queues(snapshot: Snapshot, queue: Queue) -> Iterator[Queue]:
    """Yield the queues that wait for the same workers."""
    workers = snapshot.workers_for(queue)
    others = (one for one in snapshot.queues.values() if one is not queue and one.count > 0)
    for other in islice((one for one in others if _accounts_of(queue, one) is not None), QUEUES_MAX):
        has_members = other.members == 1 or len(snapshot.workers_for(other)) >= other.members
        search, shared = RoomSearch(snapshot, other), (one for one in workers if _compete_on(one, queue, other))
        leases_min = 1 if other.may_take_leases else other.members
        gets_lease = snapshot.quotas.left(other) >= leases_min or _follows_own_job(other, queue, workers)
        if has_members and gets_lease and any(not _would_be_preempted_on(search, one) for one in shared):
            yield other


def _would_be_preempted_on(search: RoomSearch, worker: Worker) -> bool:
    """Return whether priorities keep an item from a worker, whatever the shares."""
    engines = (one.item for one in worker.running if one.length is Length.ENGINE and one.item is not None)
    if any(map(search.would_be_preempted_by, engines)) and search.on(worker) is None:
        return True
    return search.preemptor_for(worker) is not None


def _follows_own_job(rival: Queue, queue: Queue, workers: Iterable[Worker]) -> bool:
    """Return whether a rival at its quota gets a lease by the very end that the queue waits for."""
    if rival.members > 1 or rival.key.shape.submitter == queue.key.shape.submitter or queue.served:
        return False
    full = (worker for worker in workers if not worker.room.fits(queue.kind.demand))
    return any(rival.kind.account in _accounts_in_way(worker, queue) for worker in full)


def _accounts_of(queue: Queue, other: Queue) -> tuple[Account, Account] | None:
    """Return the accounts on which two queues share a resource; None if they share none."""
    pairs = ((own.account, rival.account) for own in queue.kind.charged for rival in other.kind.charged)
    return next(((own, rival) for own, rival in pairs if own[0] == rival[0]), None)


def _compete_on(worker: Worker, queue: Queue, other: Queue) -> bool:
    if not worker.suits(other) or is_only_for_engines(worker, queue) or is_only_for_engines(worker, other):
        return False
    return worker.room.slots <= 0 or not worker.has_other_gpus(queue.kind.demand, other.kind.demand)


def why_loop_waits(snapshot: Snapshot, source: str) -> str | None:
    """Return why other work keeps a loop, or a campaign, from going on; None if nothing does."""
    queues = sorted((one for one in snapshot.queues.values() if one.key.source == source), key=lambda one: one.rank)
    running_types = {shape.work_type for shape, of in snapshot.tables.indexes.running if of == source}
    for queue in queues:
        work_type = queue.key.shape.work_type
        if work_type in running_types or (running_types and not queue.is_loop_step):
            continue
        workers, holds = snapshot.workers_for(queue), _holds_of(queue, snapshot.holds)
        stopping = [hold for hold in holds if hold.reservation.stops or snapshot.revoked_before(hold)]
        waits = [hold.reservation.awaits or (Length.SHORT if hold in stopping else 0) for hold in holds]
        if any(map(snapshot.revoked_before, holds)):
            waits = [Length.JOB]  # A preempted job can take long to save.
        elif not stopping:
            searches = (RoomSearch(snapshot, queue, held) for held in (None, *(hold.reservation for hold in holds)))
            openings = filter(None, (search.on(worker) for search in searches for worker in workers))
            waits = [Length.JOB if _awaits_others(one, queue) else one.awaits for one in openings] or waits
        own_length = Length.TRAINING if TRAINING in running_types else Length.SHORT
        could_run = workers or _closed_to(snapshot, queue)
        if could_run and min(waits, default=Length.JOB) > (own_length if running_types else 0):
            item = snapshot.tables.items.get(queue.first_id)
            has_room = any(room_for_loops(one, Length.TRAINING).fits(queue.kind.demand) for one in workers)
            lacks_lease = queue.is_beyond_quota or (queue.lacks_leases and has_room)
            wanted = "a lease" if lacks_lease else _wanted_worker(snapshot, item)
            return f"its {work_type} waits for {wanted}: {why_waits(snapshot, queue)}"
    return None


def _awaits_others(opening: Opening, queue: Queue) -> bool:
    """Return whether only other work is in a loop's way. A program that has lost its lease can take long to exit."""
    worker, demand, source = opening.worker, queue.kind.demand, queue.key.source
    in_the_way = [one.account[-1] for one in worker.room.in_way_of(demand, opening.ending)]
    if not in_the_way and worker.revoked_in_way_of(demand, [one.token for one in opening.stops]):
        in_the_way = [program.queue.source for program in worker.fleet.revoked[worker.name].values()]
    return bool(in_the_way) and source not in in_the_way


def _wanted_worker(snapshot: Snapshot, item: Item | None) -> str:
    if item is None or (retries := item.spec.retries) is None or not retries.avoided:
        return "a worker"
    other = f"a worker other than {_names(snapshot, retries.avoided)}"
    if not retries.failures and item.spec.new.origin is not None and item.spec.new.work_type == "evaluation":
        return f"{other} for up to an hour, so that one machine cannot decide the match"
    cause = "after a failure" if retries.failures else "because of its avoided_nodes"
    is_last = item.attempt + 1 >= item.spec.new.max_attempts
    return f"{other}, {cause}, {'for its last attempt' if is_last else 'for up to ten minutes'}"


def _holds_of(queue: Queue, holds: Iterable[Hold]) -> list[Hold]:
    return [hold for hold in holds if hold.queue is queue]


def _names(snapshot: Snapshot, names: Iterable[str]) -> str:
    nodes = snapshot.tables.nodes
    return listed(sorted(nodes[name].node_id if name in nodes else name for name in names))


def _name(account: Account) -> str:
    if len(account) == SUBMITTER:
        return account[-1] or OPERATOR
    return account[-1].removesuffix("/") or "the queue"


def _preempted_by(snapshot: Snapshot, queue: Queue, name: str) -> str:
    if queue.count <= 1:
        return f"{name} has a higher priority, and would preempt it at once: wait, or start another worker"
    message = f"{name} has a higher priority, and would preempt {queue.first_name(snapshot.tables)} at once"
    return (
        f"{message}, behind which the items with the same requirements wait: wait, start another worker, "
        "or put one that has no checkpoint first with ringraft work priority"
    )


def _outranked_by(source: Account) -> str:
    message = f"{_name(source)} has work of the same variant with a higher priority"
    if is_loop(source[-1]):
        message += " (a variant's loops all rank as their most urgent one)"
    return f"{message}; wait for its end, or stop it"


def _compare(snapshot: Snapshot, own: Account, rival: Account) -> str:
    shares = snapshot.shares
    mine, theirs = (_amount(shares.held[one] - shares.awaited[one]) for one in (own, rival))
    message = f"{_name(own)} holds {mine} of the {own[0].upper()}s and {_name(rival)} {theirs}"
    if any(not hold.reservation.awaits for hold in snapshot.holds):
        message += " after the stops and starts that are decided"
    reserving = (one for one in (own, rival) if shares.awaited[one] > ROUNDING)
    notes = [f"{_name(one)} has reserved {_amount(shares.awaited[one])} more" for one in reserving]
    if any(map(shares.is_charged_for_idle_gpus, (own, rival))):
        notes.append("an item also counts for the GPUs that it keeps from other work")
    if notes:
        message += f" ({'; '.join(notes)})"
    if snapshot.memory.ledger.lead_over(own, rival) > 0:
        message += f", and {_name(own)} has had more for its weight while both had work"
    return message + _advice(own)


def _amount(held: float) -> str:
    return f"{abs(round(held, 2)):g}"  # Sums of fractions can leave -0.


def _advice(account: Account) -> str:
    command = WEIGHT_COMMANDS.get(len(account))
    return "" if command is None else f"; {command} sets the weights"
