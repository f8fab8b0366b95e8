"""Finds the queues that their submitters' other work could starve.

That work can use up the share in places that are of no use to them, such as other GPU models, leftovers or backfill.
``shares.py`` lets such a queue go first once it has been passed over for long.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable
from functools import partial
from heapq import nsmallest
from itertools import islice
from typing import Final

from ringraft.scheduling.capacity import WORKERS_MAX
from ringraft.scheduling.queues import LastTraining, Queue
from ringraft.scheduling.room import Length
from ringraft.scheduling.shares import FIRST_PATIENCE_MS, is_late
from ringraft.scheduling.usage import GPU, KIND, SUBMITTER, Account
from ringraft.scheduling.workers import Fleet
from ringraft.state.matching import Need, need_of
from ringraft.state.queue.storage.indexes import sort_key
from ringraft.state.records import ShapeKey, source_of

SIBLINGS_MAX: Final = 24
"""The queues among which a pass looks for an earlier item of the same account."""
SCANS_MAX: Final = 3
"""A pass reads the leases for this many of those queues."""
PASSING_RUNS_MAX: Final = 2
"""An item waits for its account's later jobs until it has waited this many times as long as they should take."""


def mark_restricted(fleet: Fleet, queues: Collection[Queue], shapes: Iterable[ShapeKey]) -> None:
    """Set the queues' fields from ``is_restricted`` to ``last_training``. ``shapes`` are those that run or wait."""
    tables, capacity, log_ms = fleet.tables, fleet.kinds.capacity, fleet.log_ms
    for queue in queues:
        queue.is_restricted = queue.members > 1
        if queue.kind.length is Length.TRAINING and queue.kind.demand.has_gpu:
            queue.last_training = _last_training(fleet, queue)
    _mark_served(fleet, queues)
    marked = [
        one for one in queues if log_ms - one.since_log_ms > FIRST_PATIENCE_MS or one.kind.length is Length.ENGINE
    ]
    submitters = {queue.key.shape.submitter for queue in marked}
    playing = {queue.key.shape.submitter for queue in queues if queue.kind.length <= Length.SHORT}
    workers: defaultdict[tuple[str, bool], set[str]] = defaultdict(set)
    least: dict[str, Need] = {}
    most_gpus = Counter[str]()
    with_fractions: set[str] = set()
    for shape in dict.fromkeys(one for one in shapes if one.submitter in submitters):
        need, places = need_of(tables.requirements_of(shape)), capacity.places(tables, shape)
        workers[shape.submitter, need.gpus > 0].update(places.workers)
        most_gpus[shape.submitter] = max(most_gpus[shape.submitter], places.gpus)
        least[shape.submitter] = Need(*map(min, need, least.get(shape.submitter, need)))
        if need.fraction:
            with_fractions.add(shape.submitter)
    for queue in marked:
        shape, places = queue.key.shape, capacity.places(tables, queue.key.shape)
        own, other = need_of(queue.kind.demand.requirements), least[shape.submitter]
        needs_more = own.cpus > other.cpus or own.memory > other.memory or own.gpus > other.gpus == 0
        needs_more |= shape.work_type in fleet.limited_types
        is_larger = own.gpus > other.gpus or (queue.kind.size >= 1 and shape.submitter in with_fractions)
        lacks_leftovers = needs_more or is_larger or (queue.is_single_job and shape.submitter in playing)
        queue.is_confined = len(places.workers) < len(workers[shape.submitter, own.gpus > 0])
        queue.is_confined |= 0 < places.gpus < most_gpus[shape.submitter]
        queue.is_confined |= needs_more and not queue.key.source
        queue.is_restricted |= queue.is_confined or (lacks_leftovers and is_late(queue, log_ms))
        # Engines never end, so their owner gets no turn in which a larger item could reserve.
        queue.is_restricted |= is_larger and fleet.shares.engines[GPU, shape.submitter] > 0
        queue.is_behind_own = not queue.key.source and _is_behind_own(fleet, queue, queues)
        if queue.is_confined and queue.kind.length is Length.ENGINE:
            queue.peers = [one.kind.account for one in islice(marked, SIBLINGS_MAX) if _is_peer(fleet, queue, one)]


def _mark_served(fleet: Fleet, queues: Iterable[Queue]) -> None:
    """Set ``served_from``. Only an item that is overdue, or cannot use all GPUs of its account, needs the leases."""
    tables, shares, scans = fleet.tables, fleet.shares, 0
    places_of = partial(fleet.kinds.capacity.places, tables)
    jobs = (one for one in queues if one.kind.length is Length.JOB and one.kind.demand.has_gpu and one.first_id)
    first = nsmallest(SIBLINGS_MAX, (one for one in jobs if not shares.is_running(one)), key=lambda one: one.place)
    running: defaultdict[Account, set[tuple[Collection[str], float]]] = defaultdict(set)
    for shape, source in tables.indexes.running if first else ():
        running[fleet.kinds.of(shape, source).account].add((places_of(shape).workers, places_of(shape).gpus))
    for job in first:
        account, places = job.kind.account, places_of(job.key.shape)
        share = places.gpus * shares.part_of(account[:SUBMITTER]) * shares.part_of(account[:KIND])
        is_overdue = fleet.log_ms - job.since_log_ms > PASSING_RUNS_MAX * shares.expected_item_ms(job)
        if share and not is_overdue and running[account] <= {(places.workers, places.gpus)}:
            job.served_from = share
        elif share and (scans := scans + 1) <= SCANS_MAX:
            job.served_from = share + _held_beside(fleet, job, set(places.workers), is_overdue=is_overdue)


def _held_beside(fleet: Fleet, job: Queue, suitable: Collection[str], *, is_overdue: bool) -> float:
    """Return the GPUs of its account's jobs that are of no use to it, and of later jobs that keep passing it."""
    held = 0.0
    for worker in map(fleet.__getitem__, islice(fleet.tables.indexes.leases, WORKERS_MAX)):
        for item in (one for one in worker.items if one.spec.shape.submitter == job.key.shape.submitter):
            kind = fleet.kinds.of(item.spec.shape, source_of(item.spec))
            if kind.account == job.kind.account:
                has_passed = is_overdue and sort_key(item) > job.place
                if has_passed or worker.name not in suitable or worker.has_other_gpus(kind.demand, job.kind.demand):
                    held += kind.size
    return held


def _is_peer(fleet: Fleet, engine: Queue, other: Queue) -> bool:
    own, theirs = engine.kind, other.kind
    is_sibling = own.account != theirs.account and own.account[:SUBMITTER] == theirs.account[:SUBMITTER]
    if not is_sibling or theirs.length is not Length.ENGINE or own.demand != theirs.demand:
        return False
    places = partial(fleet.kinds.capacity.places, fleet.tables)
    return set(places(other.key.shape).workers) <= set(places(engine.key.shape).workers)


def _last_training(fleet: Fleet, training: Queue) -> LastTraining | None:
    tables, shape = fleet.tables, training.key.shape
    loop = tables.loops.get(training.key.source)
    if loop is None or (stage := tables.stages.get((loop.key, shape.work_type))) is None:
        return None
    last, gpus = stage.runs[-1], fleet.kinds.capacity.places(tables, shape).gpus
    return LastTraining(training.size / max(1, gpus), last.took_ms, last.ended_log_ms - last.took_ms)


def _is_behind_own(fleet: Fleet, queue: Queue, queues: Iterable[Queue]) -> bool:
    own = fleet.kinds.capacity.places(fleet.tables, queue.key.shape)
    for other in islice(queues, SIBLINGS_MAX):
        gets_leases = not other.lacks_leases or other.members <= queue.members
        if other.place < queue.place and other.kind.account == queue.kind.account and gets_leases:
            places = fleet.kinds.capacity.places(fleet.tables, other.key.shape)
            can_run = len(places.workers) >= other.members
            if can_run and places.gpus >= own.gpus and set(own.workers) <= set(places.workers):
                return True
    return False
