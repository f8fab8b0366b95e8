"""Who gets the next room. Real passes answer that, each on a new snapshot in which running items have ended."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Final, NamedTuple

from ringraft.scheduling import affinity, followers
from ringraft.scheduling.backfill import blocking_holds
from ringraft.scheduling.plan import plan
from ringraft.scheduling.preemption import RoomSearch
from ringraft.scheduling.queues import Queue
from ringraft.scheduling.room import Length, Occupant, Room
from ringraft.scheduling.snapshot import Snapshot, Trial
from ringraft.scheduling.workers import Hold, Worker
from ringraft.state.records import Item

ENDS_MAX: Final = 4
"""A forecast tries this many places that are free or could come free."""
TRIALS_MAX: Final = 16
"""The passes for all forecasts from one snapshot."""


class End(NamedTuple):
    """A running item that ends after a wait, or without one, room that is free."""

    worker: Worker
    ended: Occupant | None = None
    wait_ms: int = 0

    @property
    def room(self) -> Room:
        return self.worker.room.without(filter(None, [self.ended]))


class Outcome(NamedTuple):
    end: End
    takers: list[Queue]
    """The queues that get that room, or for which it is reserved. Only the one that asks, if it gets any."""


def outcomes_for(snapshot: Snapshot, queue: Queue) -> list[Outcome]:
    """Return what becomes of the free room that would do for an item, and if that is barred, of the next room."""
    free = [worker for worker in snapshot.workers_for(queue) if worker.room.fits(queue.kind.demand)]
    outcomes = _outcomes_at(snapshot, queue, map(End, free[:ENDS_MAX] if len(free) >= queue.members else ()))
    if any(RoomSearch(snapshot, queue).can_start(one.end.worker) for one in outcomes):
        return outcomes
    return outcomes + _outcomes_at(snapshot, queue, ends_for(snapshot, queue))


def _outcomes_at(snapshot: Snapshot, queue: Queue, ends: Iterable[End]) -> list[Outcome]:
    trials = ((end, _trial_of(snapshot, end)) for end in ends)
    return [_outcome_of(snapshot, queue, end, trial) for end, trial in trials if trial is not None]


def ends_for(snapshot: Snapshot, queue: Queue) -> Iterator[End]:
    """Yield the ends of items in the way, each now and late. One of each sort comes before further workers."""
    ends = {
        (one.account, one.demand, worker): one
        for worker in snapshot.workers_for(queue)
        for one in (*filter(worker.is_exiting, worker.running), *in_way_of(queue, worker))
        if one.item is not None
    }
    sorts = {key[:2]: key for key in reversed(ends)}
    for key in islice(dict.fromkeys((*sorts.values(), *ends)), ENDS_MAX):
        ended = ends[key]
        late_ms = max(ended.age_ms, snapshot.memory.ledger.mean_item_ms(ended.account) - ended.age_ms)
        for wait_ms in (0,) if ended.length is Length.ENGINE else (0, late_ms):
            yield End(key[-1], ended, wait_ms)


def in_way_of(queue: Queue, worker: Worker) -> list[Occupant]:
    """Leave out engines, work that need not end, and work on other models of GPU if the item lacks a GPU."""
    demand = queue.kind.demand
    lacks_gpu = not worker.room.has_resources(demand.only_gpus())
    ending = (one for one in worker.room.in_way_of(demand, worker.running) if one.length is not Length.ENGINE)
    return [one for one in ending if not (lacks_gpu and worker.has_other_gpus(one.demand, demand))]


def taker_of_reserved_room(snapshot: Snapshot, hold: Hold, awaited: Collection[str]) -> Queue | None:
    """Return a queue that would get a reserved worker in the item's stead, once the awaited items have ended."""
    queue, reservation = hold
    workers = [snapshot.fleet[name] for name in reservation.workers]
    ended = {item.spec.id: item for one in workers for item in one.items if item.spec.work_id in awaited}
    worker = workers[0]
    if (trial := _trial_after(snapshot, worker.name, list(ended.values()))) is None:
        return None
    own, holds = trial.after.queues[queue.key], trial.after.fleet[worker.name].holds
    if own in trial.starts or own.served > queue.served or any(one.queue is own for one in holds):
        return None
    takers = chain(trial.starts, (one.queue for one in holds))
    return next((snapshot.queues[one.key] for one in takers if worker.would_delay(one, queue)), None)


def _trial_of(snapshot: Snapshot, end: End) -> Trial | None:
    ended = [] if end.ended is None or end.ended.item is None else [end.ended.item]
    return _trial_after(snapshot, end.worker.name, ended, end.wait_ms)


def _trial_after(snapshot: Snapshot, name: str, ended: Sequence[Item], wait_ms: int = 0) -> Trial | None:
    key = name, tuple(item.spec.id for item in ended), wait_ms
    if key not in snapshot.trials and len(snapshot.trials) < TRIALS_MAX:
        after = snapshot.for_claim_of(name)
        affinity.note_loops(after)
        followers.keep_for_followers(after)
        after.free(name, ended)
        with after.memory.ledger.looking_ahead(wait_ms):
            chosen = plan(after, claiming=name)
        snapshot.trials[key] = Trial(after, chosen.starts, chosen.kept_for)
    return snapshot.trials.get(key)


def _outcome_of(snapshot: Snapshot, queue: Queue, end: End, trial: Trial) -> Outcome:
    own, worker = trial.after.queues[queue.key], trial.after.fleet[end.worker.name]
    has_reserved = own.served + own.awaiting > queue.served + queue.awaiting and not _is_behind(worker, own)
    if own in trial.starts or has_reserved:
        takers = [own]
    elif trial.kept_for is not None:
        takers = [trial.kept_for]
    elif RoomSearch(trial.after, own).can_start(worker) and (own.members == 1 or trial.starts):
        takers = [own]  # With the next claim.
    elif barring := [hold.queue for hold in blocking_holds(worker, own) if hold.queue is not own]:
        takers = barring[:1]  # What starts there only fills that wait.
    else:
        takers = [*trial.starts, *(hold.queue for hold in worker.holds if not hold.reservation.awaits)]
        if worker.room.slots > 0:
            takers = [one for one in takers if not worker.has_other_gpus(one.kind.demand, own.kind.demand)]
    return Outcome(end, [snapshot.queues[one.key] for one in dict.fromkeys(takers)])


def _is_behind(worker: Worker, queue: Queue) -> bool:
    return any(blocking_holds(worker, queue, held) for one, held in worker.holds if one is queue)
