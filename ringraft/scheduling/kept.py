"""The room that a worker keeps for loops, without a reservation.

A loop has no item in the queue for its later stages, and a job that took their room might run for days.
``affinity.py`` notes what each loop will need, and this module says which items that keeps from a worker.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from itertools import islice

from ringraft.scheduling.backfill import blocking_holds, preemptible_jobs
from ringraft.scheduling.capacity import demand_of
from ringraft.scheduling.queues import Queue
from ringraft.scheduling.room import Demand, Length, Occupant, Room
from ringraft.scheduling.usage import CPU, HOUR_MS
from ringraft.scheduling.workers import JOB_FACTOR, Fleet, Stage, Worker
from ringraft.state.matching import may_take_rarer_gpu, need_of
from ringraft.state.model import COMMAND_VERSION
from ringraft.state.queue.decide.reservations import has_checkpoint
from ringraft.state.queue.decide.restarts import may_restart
from ringraft.state.records import Reservation
from ringraft.state.training.continuous import SELFPLAY
from ringraft.state.training.decide.promotion import PLAN_TYPE


def is_kept_from(worker: Worker, queue: Queue, own: Reservation | None = None) -> bool:
    """Return whether the queue's first item would take the room of a loop's next stage, or of its engines.

    An item that has reserved this worker has had its turn, but until its stops begin it can still go elsewhere.
    """
    if own is not None and worker.name in own.workers:
        return not own.is_stopping and any(stages_barred_by(worker, queue))
    if would_crowd_engines(worker, queue) or any(stages_barred_by(worker, queue)):
        return True
    return loop_barred_by(worker, queue) is not None


def is_kept_after(worker: Worker, queue: Queue, stops: Collection[Occupant]) -> bool:
    """Return whether stops would free room for a job without GPUs, which is then kept from it for self-play."""
    jobs = [one for one in stops if one.demand.has_gpu and one.length is Length.JOB]
    return would_crowd_engines(worker, queue, stops) or bool(jobs and _next_round_barred_by(worker, queue, jobs))


def loop_barred_by(worker: Worker, queue: Queue) -> str | None:
    """Return a loop whose kept room the queue's first item would take. The loops' rooms add up, if they fit."""
    demand, earlier = queue.kind.demand, dict[str, Demand]()
    if demand.work_type == PLAN_TYPE:
        return None  # A step takes a moment, and may add the very work for which the room is kept.
    for loop_id, (kept, barred, job_ms_min) in worker.fleet.kept.get(worker.name, {}).items():
        if queue.key.source == loop_id or queue.kind.length < barred:
            continue
        if job_ms_min and worker.fleet.shares.expected_item_ms(queue) < job_ms_min:
            continue
        alone, together = room_for_loops(worker, barred, loop_id), room_for_loops(worker, barred, loop_id, *earlier)
        for other in filter(together.fits, earlier.values()):
            together.add(other)
        rooms = (room for room in (alone, together) if room.fits(kept))
        if any(room.would_delay(demand, kept) for room in rooms) and room_for_loops(worker, barred).fits(demand):
            return loop_id
        earlier[loop_id] = kept
    return _next_round_barred_by(worker, queue) if worker.fleet.last_rounds else None


def _next_round_barred_by(worker: Worker, job: Queue, stops: Collection[Occupant] = ()) -> str | None:
    """Return a loop whose self-play would find its GPUs here without slots, CPUs or memory when it goes on.

    A job that should soon end can have those, and so can the first of a kind that has no other place.
    """
    fleet, demand = worker.fleet, job.kind.demand
    if demand.has_gpu or job.kind.length < Length.JOB or not worker.room.without(stops).fits(demand):
        return None
    room = room_for_loops(worker, Length.ENGINE, *fleet.last_rounds).without(stops)
    for loop_id, last in fleet.last_rounds.items():
        if JOB_FACTOR * fleet.shares.expected_item_ms(job) <= fleet.log_ms - last.wanted_log_ms:
            continue
        idled_gpus = fleet.kinds.capacity.displaced_gpus(fleet.tables, job.key.shape, frozenset([last.shape]))
        if idled_gpus and not (fleet.shares.is_running(job) or job.is_behind_own):
            continue
        for play in filter(room.fits, [demand_of(fleet.tables, last.shape)] * last.places[worker.name]):
            room.add(play)
        if not room.fits(demand):
            return loop_id
    return None


def room_for_loops(worker: Worker, barred: Length, *loop_ids: str) -> Room:
    """Return what is free once the loops' items have ended, and the work that may fill the time until then."""
    return worker.room.without(one for one in worker.occupants if one.account[-1] in loop_ids or one.length < barred)


def stages_barred_by(worker: Worker, job: Queue) -> Iterator[Stage]:
    """Yield the stages whose last room a long job may not take here. The loop could then stand still for days.

    The job must leave that room if it can wait for another place, or for the end of its owner's jobs. That is of no
    use if a job that it would preempt resumes there instead.
    """
    fleet = worker.fleet
    if not (fleet.stages and fleet.shares.is_long_job(job)):
        return
    for stage in (one for one in fleet.scarce_stages(job.members) if _must_leave(worker, job, one)):
        victims = (one for one in fleet.queues if _would_resume_below(worker, one, job))
        if not any(_would_bar(worker, one, stage) and not _must_leave(worker, one, stage) for one in victims):
            yield stage


def _must_leave(worker: Worker, job: Queue, stage: Stage) -> bool:
    is_wanted = any(map(worker.suits, stage.waiting))
    if not (is_wanted or worker.name in stage.paused_on) or not worker.fleet.shares.is_long_job(job):
        return False
    if not (_would_bar(worker, job, stage) and _has_last_room(worker, stage, job)):
        return False
    if must_follow_own_jobs(worker, job, stage):
        return True
    would_idle = worker.would_idle(worker.demand_of(job), stage)
    return is_wanted and _has_other_place(worker.fleet, job, stage, must_be_open=would_idle)


def _would_resume_below(worker: Worker, job: Queue, urgent: Queue) -> bool:
    """Return whether a waiting job could resume here, where the urgent one could preempt it."""
    tables = worker.fleet.tables
    if not 0 < tables.limits.preempt_margin <= urgent.priority - job.priority or job.members > 1:
        return False
    item = tables.items.get(job.first_id)
    if item is None or job.lacks_leases or not (has_checkpoint(item) and may_restart(item)):
        return False
    return worker.suits(job) and worker.room_beside_jobs().fits(job.kind.demand)


def _would_bar(worker: Worker, job: Queue, stage: Stage) -> bool:
    """On a mixed worker, the job may get a model that is of no use to the stage."""
    demand = worker.demand_of(job).on_model(worker.model_for(job))
    if worker.gets_other_gpus(demand, stage.demand):
        demand = demand.without_gpus()
    return bool(_barred_stages(worker, [stage], demand, worker.room.gpu_for(demand)))


def _has_last_room(worker: Worker, stage: Stage, job: Queue) -> bool:
    """A gang could also take the rooms on its other workers, unless one of those is large enough for both."""
    others = list(islice((one for one in worker.fleet.rooms_for(stage) if one is not worker), job.members))
    return len(others) < job.members and all(one.suits(job) and _would_bar(one, job, stage) for one in others)


def must_follow_own_jobs(worker: Worker, job: Queue, stage: Stage) -> bool:
    """Return whether a further job, which would run beside the jobs here, must leave a stage its last room.

    It always leaves that of self-play. It leaves that of a training or a match if it would exceed its share, but no
    GPU idles for those until such jobs have run for an hour. While self-play waits, the shares decide instead once the
    jobs are known to end within hours.
    """
    fleet, shares = worker.fleet, worker.fleet.shares
    if not worker.room_beside_jobs().fits(worker.demand_of(job)) or preemptible_jobs(worker, job):
        return False
    if not shares.is_further_job(job) or not (stage.paused_on or shares.may_take_days(job)):
        return False
    if stage.demand.work_type == SELFPLAY:
        return True
    if worker.would_idle(worker.demand_of(job), stage) and shares.expected_item_ms(job, unknown_ms=0) < HOUR_MS:
        return False
    return shares.would_exceed_share(job, fleet.kinds.capacity.places(fleet.tables, job.key.shape).gpus, stage.account)


def _has_other_place(fleet: Fleet, job: Queue, stage: Stage, *, must_be_open: bool) -> bool:
    """Return whether a job can wait for its workers where no job is in its way, and it takes no last room.

    If they ``must_be_open``, nothing may be in its way but engines that it may stop.
    """
    demand, places = job.kind.demand, fleet.kinds.capacity.places(fleet.tables, job.key.shape)

    def is_harmless(worker: Worker) -> bool:
        placed = demand.on_model(worker.model_for(job)) if worker.holds else demand
        barred = _barred_stages(worker, fleet.scarce_stages(job.members), placed)
        if any(_has_last_room(worker, one, job) for one in barred):
            return False
        if must_be_open and not worker.is_open_to(job, demand, *worker.future()):
            return False
        return not _is_held_against(worker, job, stage) and not would_crowd_engines(worker, job)

    roomy = (one for one in map(fleet.__getitem__, places.workers) if one.room_beside_jobs().fits(demand))
    return len(list(islice(filter(is_harmless, roomy), job.members))) == job.members


def _is_held_against(worker: Worker, job: Queue, stage: Stage) -> bool:
    """Only a reservation for a job, or behind one, can last. That of the stage itself soon moves to its last room."""
    others = (one for one in blocking_holds(worker, job) if one.queue is not job)
    lasting = (other for other, held in others if Length.JOB in (other.kind.length, held.awaits))
    return any(other.kind.demand != stage.demand for other in lasting)


def count_barred_stages(worker: Worker, job: Demand) -> int:
    """Count the large ones. A training counts twice on its own trainer."""
    barred = _barred_stages(worker, worker.fleet.large_stages, job)
    return sum(1 + (worker.name == stage.trainer) for stage in barred)


def _barred_stages(worker: Worker, stages: Iterable[Stage], job: Demand, joined_gpu: int | None = None) -> list[Stage]:
    """Return the stages that fit beside its jobs, but only without this one. By default a fraction joins a job."""
    room = worker.room_beside_jobs()
    fitting = (one for one in stages if worker.name in one.workers and room.fits(one.demand))
    barred = [one for one in fitting if room.would_delay(job, one.demand, joined_gpu)]
    if not (barred and need_of(job.requirements).fraction) or room.shared_gpu_for(job) is not None:
        return barred
    # A stage can join a fraction's GPU once the worker has reported its model.
    models = room.load.free_models(job.requirements, room.capabilities, COMMAND_VERSION)
    placed = [job.on_model(name) for name in models]
    return [one for one in barred if not placed or any(room.would_delay(each, one.demand) for each in placed)]


def has_model_of_stage(worker: Worker, occupant: Occupant, job: Demand) -> bool:
    """Return whether a job in its place would get the GPU model that a stage needs, although it has a choice."""
    return any(
        may_take_rarer_gpu(job.requirements, one.demand.requirements, worker.capabilities, COMMAND_VERSION)
        and not worker.has_other_gpus(occupant.demand, one.demand)
        for one in worker.fleet.large_stages
    )


def would_crowd_engines(worker: Worker, queue: Queue, stops: Collection[Occupant] = ()) -> bool:
    """Return whether a job without GPUs would keep an engine's room beyond the end of the larger items there."""
    if queue.kind.account[0] != CPU or not worker.fleet.play_queues:
        return False
    freed = (one for one in stops if one.demand.has_gpu == (one.length is Length.JOB))  # GPU jobs, or CPU engines.
    if not worker.room.without(freed).fits(queue.kind.demand):
        return False
    beside = [one for one in worker.occupants if one.account[0] == CPU and one.length is not Length.ENGINE]
    return is_only_for_engines(worker, queue, beside) and not _may_backfill_slot(worker, queue)


def _may_backfill_slot(worker: Worker, job: Queue) -> bool:
    """It may if it should end long before the items that have the GPUs. Beside jobs, one of its kind always may."""
    shares = worker.fleet.shares
    holders = [one for one in worker.running if one.demand.has_gpu and one.length is not Length.ENGINE]
    engines = filter(worker.suits, worker.fleet.play_queues)
    if not holders or any(worker.room.fits(one.kind.demand) for one in engines):
        return False
    if not shares.is_running(job) and all(one.length is Length.JOB for one in holders):
        return True
    return JOB_FACTOR * shares.expected_item_ms(job) <= min(one.age_ms for one in holders)


def is_only_for_engines(worker: Worker, queue: Queue, beside: Collection[Occupant] = ()) -> bool:
    """Return whether a job without GPUs would not fit here once the waiting engines had all GPUs."""
    if queue.kind.account[0] != CPU or queue.key.source or worker.node is None:
        return False
    for engines in filter(worker.suits, worker.fleet.play_queues):
        room = worker.fleet.kinds.capacity.fill_worker(worker.fleet.tables, worker.name, engines.key.shape)[1].without()
        for occupant in beside:
            room.add(occupant.demand)
        if not room.fits(queue.kind.demand):
            return True
    return False
