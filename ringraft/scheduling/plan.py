"""One pass of the scheduler, which decides starts, reservations and stops together.

1. Reserved items have had their turn. Oldest first, each starts if it can, and else keeps or improves its workers.
2. The other queues go in the order of their shares. The first item of each starts if it fits on the claiming worker.
3. Otherwise it reserves the workers on which stops make room at the least cost.
4. If no stops do, it waits. A later item that would delay it on some worker makes it reserve that worker instead.

Nothing starts or reserves where waiting work would stop it at once. A stop for a quota's lease is one more of the
item's stops.

Only a claim can start anything. A pass for a claim looks at other workers only to place a reservation, and a pass
without a claim looks for stops on all of them.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from ringraft.scheduling.capacity import WORKERS_MAX
from ringraft.scheduling.preemption import Opening, RoomSearch
from ringraft.scheduling.queues import Queue, is_loop
from ringraft.scheduling.room import Length
from ringraft.scheduling.snapshot import Snapshot
from ringraft.scheduling.usage import KIND, SUBMITTER, Account
from ringraft.scheduling.workers import Hold, Worker
from ringraft.state.queue.storage.indexes import seq_at
from ringraft.state.records import SEQS_PER_ENTRY, Reservation
from ringraft.state.training.campaign_workers import is_gate_step_due

QUEUES_MAX: Final = 24
"""A pass orders this many queues that can start, and as many that cannot: those of the accounts that hold least."""
SEARCHED_MAX: Final = 24
"""A pass that has made a reservation, and has looked at this many workers, leaves the rest to the next."""
REVIEWS_MAX: Final = 4
"""Beyond this many, the reservations take turns in being reviewed, apart from those on the worker that asks."""
COMPARED_MAX: Final = 12
"""A review compares a waiting reservation with this many other workers. Later reviews go on with the next."""
GANG_CHOICE: Final = 4
"""A gang first compares this many of the emptiest workers for each member. Later passes find better ones."""
RESERVATIONS_MAX: Final = 256
CLAIM_MS_MAX: Final = 30_000
"""A reserved worker that has room must claim within this time. For a gang it is the item's ``gang.timeout_s``."""
SAVE_MS_MAX: Final = 600_000
"""The same after a stop. A preempted job has lost its lease, but keeps its slot until its checkpoint is stored."""
STAY_MS_MIN: Final = 10_000


@dataclass(slots=True)
class Plan:
    starts: list[Queue] = field(default_factory=list)
    """The queue of each item that the claiming worker gets."""
    members: list[Worker] = field(default_factory=list)
    """The other workers, if that is a gang."""
    reservations: tuple[Reservation, ...] = ()
    timed_out: list[Reservation] = field(default_factory=list)
    absent: set[str] = field(default_factory=set)
    """The workers that did not claim what was reserved on them."""


def plan(snapshot: Snapshot, *, claiming: str | None = None, reporting: str | None = None) -> Plan:
    """Decide for the worker that is ``claiming``, or for all. Of equally cheap stops, those of ``reporting`` win."""
    planner = _Planner(snapshot, claiming, claiming or reporting)
    planner.review_reservations()
    planner.serve_queues()
    return planner.finish()


class _Planner:
    def __init__(self, snapshot: Snapshot, claiming: str | None, asking: str | None) -> None:
        self._snapshot, self._asking, self._plan = snapshot, asking, Plan()
        self._claimer = None if claiming is None else snapshot.fleet[claiming]
        self._wanted = 0
        if self._claimer is not None and self._claimer.open_claim is not None:
            self._wanted = min(self._claimer.open_claim.claim.max_items, snapshot.tables.limits.claim_items_max)
        self._review_groups = math.ceil(len(snapshot.holds) / REVIEWS_MAX)
        self._searched = 0
        self._is_over = False

    # -- step 1 ------------------------------------------------------------------------------------------------

    def review_reservations(self) -> None:
        snapshot, claimer = self._snapshot, self._claimer
        settled: set[Queue] = set()

        asked: list[Hold] = []
        others: list[Hold] = []
        for hold in snapshot.holds:
            (asked if self._asking is not None and self._concerns(self._asking, hold.reservation) else others).append(
                hold
            )
        for position, hold in enumerate((*asked, *others)):
            queue, before = hold
            if claimer is None:
                is_due = (position + snapshot.memory.rounds) % self._review_groups == 0
            else:
                is_due = not before.is_stopping and self._fits_claim(queue, before)
            if not is_due and position >= len(asked):
                continue
            if hold not in snapshot.holds:
                continue
            behind = self._waiting_behind(hold) if queue.members > 1 and claimer is not None else []
            snapshot.release(hold)
            if self._fits_claim(queue, before) and not self._yields_claimer(hold):
                if not before.is_stopping and self._stoppers_of(queue, snapshot.queues.values()):
                    continue
                if not self._is_outranked(hold) and self._start(queue, before):
                    for other in behind:
                        snapshot.release(other)  # It has not had its turn against the next gang.
                    continue
            if self._has_lost_turn(hold):
                continue
            after = self._renewed(queue, before, may_search=claimer is None and queue not in settled)
            if after is not None:
                snapshot.hold(queue, after)
                if before.awaits and (after.workers == before.workers or self._searched >= SEARCHED_MAX):
                    settled.add(queue)

    def _waiting_behind(self, gang: Hold) -> list[Hold]:
        workers = (self._snapshot.fleet[name] for name in gang.reservation.workers)
        jobs = ((worker, hold) for worker in workers for hold in worker.holds if hold.queue.is_single_job)
        return [job for worker, job in jobs if job.reservation.awaits and gang in worker.holds_before(job.reservation)]

    def _concerns(self, name: str, reservation: Reservation) -> bool:
        """A worker that is not reserved may have an engine whose lease the item gets."""
        if name in reservation.workers:
            return True
        has_lease_stops = bool(reservation.stops and self._snapshot.tables.shares)
        return has_lease_stops and any(one.token in reservation.stops for one in self._snapshot.fleet[name].running)

    def _yields_claimer(self, hold: Hold) -> bool:
        """Return whether work that needs the claiming worker gets or reserves it, instead of an item from elsewhere."""
        claimer, (queue, reservation) = self._claimer, hold
        if claimer is None or claimer.name in reservation.workers or reservation.is_stopping:
            return False
        earlier = self._earlier_on(claimer, queue, reservation)
        return any(map(self._fits_claim, earlier)) or self._protect(earlier, queue, claimer)

    def _earlier_on(self, worker: Worker, queue: Queue, reservation: Reservation) -> list[Queue]:
        """Return the queues that go before a reserved item on another worker, because its own are of no use to them."""
        snapshot, own = self._snapshot, [self._snapshot.fleet[name] for name in reservation.workers]
        waiting = (one for one in snapshot.queues.values() if one.count > 0 and one is not queue)
        bound = (one for one in islice(waiting, QUEUES_MAX) if not any(other.suits(one) for other in own))
        delayed = (one for one in bound if worker.suits(one) and worker.would_delay(queue, one))
        return [one for one in delayed if snapshot.quota_left(one) > 0 and snapshot.shares.first([queue, one]) is one]

    def _is_outranked(self, hold: Hold) -> bool:
        """Return whether a more urgent item of the same owner starts instead."""
        own = hold.queue
        if hold.reservation.is_stopping or own.key.source:
            return False
        siblings = (queue for queue in self._snapshot.queues.values() if queue.kind.account == own.kind.account)
        for queue in sorted(siblings, key=lambda one: one.place):
            while queue.count > 0 and queue.priority > own.priority and self._fits_claim(queue):
                if self._asking not in hold.reservation.workers and queue.members == 1:
                    return True  # On other workers, that one needs a turn of its own.
                if not self._start(queue):
                    break
        return not self._fits_claim(own, hold.reservation)

    def _has_lost_turn(self, hold: Hold) -> bool:
        """Return whether its owner's more urgent items keep taking its room. It would only keep others from that."""
        own, reservation = hold
        if not reservation.awaits or self._claimer is None or self._claimer.name not in reservation.workers:
            return False
        urgent = (one for one in self._snapshot.queues.values() if one.outranks_own(own) and one.count > 0)
        passing = (one for one in urgent if one in self._plan.starts or (one.count > 1 and self._fits_claim(one)))
        return any(self._claimer.would_delay(one, own) for one in passing)

    def _renewed(self, queue: Queue, before: Reservation, *, may_search: bool) -> Reservation | None:
        """Return the reservation on the best workers that it may have now; None if there are too few."""
        snapshot = self._snapshot
        search, absent = RoomSearch(snapshot, queue, before), self._absent_from(queue, before)
        own = [one for name in before.workers if name not in absent and (one := search.on(snapshot.fleet[name]))]

        # Nobody knows when a job ends. So a reservation moves to a worker whose jobs all began long after it was made.
        # Each stay is longer than all earlier ones together, so one of them outlasts the jobs.
        stay_ms = snapshot.log_ms - before.since_log_ms
        young_ms = stay_ms // 4 if stay_ms > max(STAY_MS_MIN, before.since_log_ms - before.first_log_ms) else 0
        others = [] if self._claimer is None else [self._claimer]
        if len(own) < queue.members:
            others = snapshot.candidates_for(queue, self._asking)
        elif may_search and any(one.awaits for one in own):
            others = [one for one in self._next_candidates(queue) if search.is_promising(one, young_ms)]
        new = self._search(search, [worker for worker in others if worker.name not in before.workers])
        new = [one for one in new if not one.awaits or all(hold.reservation.awaits for hold in one.worker.holds)]
        if len(own) == queue.members:
            new = [one for one in new if not self._earlier_on(one.worker, queue, before)]

        def preference(opening: Opening) -> tuple[object, ...]:
            is_own = opening.worker.name in before.workers
            if not opening.awaits:
                return 0, not (is_own and before.is_stopping), *_by_cost(opening), not is_own
            if is_own:
                return (3 if opening.age_ms >= stay_ms else 1), opening.age_ms
            return (2 if opening.age_ms < young_ms else 4), opening.awaits, opening.age_ms

        return self._reservation(search, sorted((*own, *new), key=preference))

    def _next_candidates(self, queue: Queue) -> list[Worker]:
        names = self._snapshot.candidate_names(queue, self._asking)
        if len(names) > COMPARED_MAX:
            first = self._snapshot.memory.rounds // self._review_groups * COMPARED_MAX % len(names)
            names = [*filter(None, [self._asking]), *(names + names)[first : first + COMPARED_MAX]]
        return [self._snapshot.fleet[name] for name in dict.fromkeys(names)]

    def _absent_from(self, queue: Queue, reservation: Reservation) -> set[str]:
        """Return the reserved workers that have had room for too long without claiming the item."""
        snapshot, limit_ms = self._snapshot, CLAIM_MS_MAX
        if queue.key.shape.gang_size:
            limit_ms = snapshot.tables.items[queue.first_id].spec.new.gang_timeout_ms
        if reservation.is_stopping:
            limit_ms = max(limit_ms, SAVE_MS_MAX)
        if reservation.free_log_ms is None or snapshot.log_ms - reservation.free_log_ms < limit_ms:
            return set()
        absent = {name for name in reservation.workers if _is_silent(snapshot.fleet[name], queue)}
        if absent:
            self._plan.absent |= absent
            self._plan.timed_out.append(reservation)
        return absent

    # -- steps 2 to 4 ------------------------------------------------------------------------------------------

    def serve_queues(self) -> None:
        snapshot, claimer = self._snapshot, self._claimer
        queues = [queue for queue in snapshot.queues.values() if claimer is None or claimer.asks_for(queue)]
        queues = self._shortlist(queues)
        passed: list[Queue] = []
        hopeful = set(filter(self._has_chance, queues))
        while hopeful:
            queues = [queue for queue in queues if queue.count > 0]
            while (queue := snapshot.shares.first(queues, hopeful if claimer else ())) not in hopeful:
                queues.remove(queue)
                passed.append(queue)
            stoppers = self._stoppers_of(queue, queues)
            if hopeful.isdisjoint(stoppers):
                passed += stoppers
            else:
                rivals = (one for one in queues if one in hopeful and one.kind.length is not Length.ENGINE)
                queue = snapshot.shares.first([one for one in rivals if one in stoppers or one.is_restricted], hopeful)
            if claimer is not None and self._yields_to_gate(queue):
                return
            if self._make_room(queue, passed) if claimer is None else self._serve_claim(queue, claimer, passed):
                hopeful = set(filter(self._has_chance, queues))
            else:
                hopeful.remove(queue)
                queues.remove(queue)
                passed.append(queue)

    def _stoppers_of(self, engine: Queue, queues: Iterable[Queue]) -> list[Queue]:
        """Return the queues that would stop the engine on the claiming worker as soon as it had started."""
        snapshot, claimer = self._snapshot, self._claimer
        if engine.kind.length is not Length.ENGINE or claimer is None:
            return []
        rivals = [one for one in queues if one.count > 0 and one.kind.length is not Length.ENGINE]
        snapshot.shares.add(engine.kind, 1)
        rivals = [one for one in rivals if RoomSearch(snapshot, one).would_stop(engine, claimer)]
        snapshot.shares.add(engine.kind, -1)
        return rivals

    def _has_chance(self, queue: Queue) -> bool:
        if queue.count <= 0:
            return False
        if self._claimer is not None:
            # An item whose lease comes with the end of an upload reserves its room.
            is_about_to_fit = self._snapshot.quota_left(queue) < 1 and not self._snapshot.leases_lacking(queue, None)
            return self._has_room(queue) if is_about_to_fit else self._fits_claim(queue)
        return not self._is_over and RoomSearch(self._snapshot, queue).may_stop_any

    def _serve_claim(self, queue: Queue, claimer: Worker, passed: list[Queue]) -> bool:
        """Return whether anything was decided."""
        if self._protect(passed, queue, claimer):
            return True
        if self._plan.starts and not _may_share_claim(self._plan.starts[0], queue):
            self._wanted = 0
            return True
        if self._fits_claim(queue) and (members := self._ready_members(queue)) is not None:
            return any(self._protect(passed, queue, one) for one in members) or self._start(queue)
        reservation = self._reservation_on(claimer, queue)
        if reservation is not None:
            self._hold_in_turn(queue, reservation, passed)
        return reservation is not None

    def _make_room(self, queue: Queue, passed: list[Queue]) -> bool:
        """Return whether anything was decided."""
        search = RoomSearch(self._snapshot, queue)
        reservation = self._reservation(search, self._ready_openings(search))
        if reservation is None or reservation.awaits:
            return False
        self._hold_in_turn(queue, reservation, passed)
        self._is_over = self._searched >= SEARCHED_MAX
        return True

    def _hold_in_turn(self, queue: Queue, reservation: Reservation, passed: list[Queue]) -> bool:
        """Make a reservation, or else that of a passed queue which it would delay. Return whether it was this one."""
        if any(self._protect(passed, queue, self._snapshot.fleet[name]) for name in reservation.workers):
            return False
        self._snapshot.hold(queue, reservation)
        return True

    def _protect(self, passed: list[Queue], later: Queue, worker: Worker) -> bool:
        """Reserve for the first passed queue that a later one would delay on this worker. Return whether one did."""
        for position, queue in enumerate(passed):
            if queue.count > 0 and worker.suits(queue) and worker.would_delay(later, queue):
                is_own = later.kind.account[:SUBMITTER] == queue.kind.account[:SUBMITTER]
                is_own = is_own and not (later.key.source or queue.key.source)
                has_turn = is_own and not self._snapshot.shares.is_running(queue)
                if (reservation := self._reservation_on(worker, queue, has_turn=has_turn)) is not None:
                    earlier = passed[:position]
                    rest = passed[position + self._hold_in_turn(queue, reservation, earlier) :]
                    passed[:] = *earlier, *rest
                    return True
        return False

    def _reservation_on(self, worker: Worker, queue: Queue, *, has_turn: bool = False) -> Reservation | None:
        """Choose this worker and a gang's others, unless the item can have room by cheaper stops elsewhere."""
        search = RoomSearch(self._snapshot, queue, has_turn=has_turn)
        if search.lacking_leases >= queue.members and (queue.awaiting or not queue.may_take_leases):
            return None
        if (here := search.on(worker)) is None:
            return None
        openings = [here]
        if queue.members > 1:
            others = (search.on(other) for other in self._members_for(queue) if other is not worker)
            openings += islice(filter(None, others), GANG_CHOICE * queue.members)
        elif here.stops:
            openings += self._ready_openings(RoomSearch(self._snapshot, queue))
        openings.sort(key=lambda one: (one.awaits, one.age_ms, _by_cost(one)))
        return self._reservation(search, openings)

    def _members_for(self, gang: Queue) -> Iterator[Worker]:
        """A gang has had its turn only against the work for the claiming worker. Other work may go before it."""
        snapshot, claimer = self._snapshot, self._claimer
        others = (one for one in snapshot.queues.values() if one.count > 0 and claimer and not claimer.asks_for(one))
        earlier = [queue for queue in islice(others, QUEUES_MAX) if snapshot.shares.first([gang, queue]) is queue]
        earlier = [queue for queue in earlier if snapshot.quota_left(queue) > 0 and queue.members == 1]
        for worker in sorted(snapshot.candidates_for(gang), key=lambda one: (-one.gpus_within_reach(), one.used_slots)):
            if worker.suits(gang) and not any(worker.suits(one) and worker.would_delay(gang, one) for one in earlier):
                yield worker

    def _yields_to_gate(self, queue: Queue) -> bool:
        """The leader is about to add a gate's matches, which would have to wait for self-play that starts now."""
        if not queue.key.campaign or not is_loop(queue.key.source) or queue.is_loop_step:
            return False
        assert self._claimer is not None and self._claimer.open_claim is not None
        work_types = self._claimer.open_claim.claim.work_types
        return (work_types is None or "evaluation" in work_types) and is_gate_step_due(self._snapshot.tables)

    def _shortlist(self, queues: list[Queue]) -> list[Queue]:
        """Bound the work of a pass. Each submitter's first queues are kept."""
        if len(queues) <= QUEUES_MAX:
            return queues
        standing, seen = self._snapshot.shares.standing, Counter[tuple[Account, bool]]()
        ranks: dict[bool, dict[Queue, tuple[object, ...]]] = {True: {}, False: {}}
        for queue in sorted(queues, key=lambda one: (standing(one.kind.account[:KIND]), one.rank)):
            submitter, has_chance = queue.kind.account[:SUBMITTER], self._has_chance(queue)
            seen[submitter, has_chance] += 1
            ranks[has_chance][queue] = seen[submitter, has_chance], standing(submitter)
        return [queue for group in ranks.values() for queue in sorted(group, key=group.__getitem__)[:QUEUES_MAX]]

    # -- starting and reserving --------------------------------------------------------------------------------

    def _fits_claim(self, queue: Queue, reservation: Reservation | None = None) -> bool:
        has_lease = self._snapshot.quota_left(queue, is_reserved=reservation is not None) > 0
        return (has_lease or bool(queue.key.copy_of)) and self._has_room(queue, reservation)

    def _has_room(self, queue: Queue, reservation: Reservation | None = None) -> bool:
        claimer = self._claimer
        if claimer is None or self._wanted <= 0 or not claimer.asks_for(queue):
            return False
        return RoomSearch(self._snapshot, queue, reservation).can_start(claimer)

    def _start(self, queue: Queue, reservation: Reservation | None = None) -> bool:
        """Give the claiming worker an item that fits there. Return False if a gang's other members are not ready."""
        assert self._claimer is not None
        snapshot, starts = self._snapshot, self._plan.starts
        if starts and not _may_share_claim(starts[0], queue):
            return False
        if (members := self._ready_members(queue, reservation)) is None:
            return False
        self._plan.members = members
        snapshot.start(queue, [self._claimer, *self._plan.members])
        starts.append(queue)
        self._wanted = 0 if queue.key.shape.gang_size else self._wanted - 1
        return True

    def _ready_members(self, queue: Queue, reservation: Reservation | None = None) -> list[Worker] | None:
        """Return a gang's workers besides the claiming one; None if too few could start it now."""
        snapshot, held = self._snapshot, () if reservation is None else reservation.workers
        if not queue.key.shape.gang_size:
            return []
        if snapshot.quota_left(queue, is_reserved=bool(held)) < queue.members:
            return None
        names = held or tuple(islice(snapshot.memory.contacts.claims, WORKERS_MAX + queue.members))
        others = (worker for worker in map(snapshot.fleet.__getitem__, names) if worker is not self._claimer)
        ready = [one for one in others if _has_asked_since(one, queue) and one.can_start(queue, reservation)]
        return ready[: queue.members - 1] if len(ready) + 1 >= queue.members else None

    def _search(self, search: RoomSearch, workers: Sequence[Worker]) -> list[Opening]:
        self._searched += len(workers)
        return [one for worker in workers if worker.name not in self._plan.absent and (one := search.on(worker))]

    def _ready_openings(self, search: RoomSearch) -> list[Opening]:
        """Return the openings that need no waiting, the cheapest first."""
        workers = list(filter(search.is_promising, self._snapshot.candidates_for(search.queue, self._asking)))
        return sorted((one for one in self._search(search, workers) if not one.awaits), key=_by_cost)

    def _reservation(self, search: RoomSearch, openings: Sequence[Opening]) -> Reservation | None:
        """Return a reservation of the first openings. It has stops only if they give the item its room and leases."""
        snapshot, queue, before = self._snapshot, search.queue, search.reservation
        log_ms, chosen = snapshot.log_ms, openings[: queue.members]
        if len(chosen) < queue.members or len(snapshot.holds) >= RESERVATIONS_MAX:
            return None
        workers, awaits = tuple(sorted(one.worker.name for one in chosen)), max(one.awaits for one in chosen)
        victims = [one for opening in chosen for one in opening.stops]
        if (for_leases := search.lease_stops(victims)) is None:
            if before is None and queue.members > 1 and snapshot.earlier_in_quota(queue):
                return None
            awaits = int(Length.JOB)
        if before is None:
            # Its time is its place in the order of reservations, so no two have the same.
            first_log_ms = max([log_ms, *(hold.reservation.first_log_ms + 1 for hold in snapshot.holds)])
            before = Reservation(queue.key, "", workers, first_log_ms, first_log_ms)
        has_moved = any(one.awaits and one.worker.name not in before.workers for one in chosen)
        after = Reservation(queue.key, "", workers, before.first_log_ms, log_ms if has_moved else before.since_log_ms)
        if awaits:
            return after._replace(awaits=awaits)

        stops = {one.token for one in (*victims, *(for_leases or ()))}
        stops |= {item.grant.token for item in snapshot.victims_of(before) if item.grant and snapshot.is_exiting(item)}
        is_stopping = before.is_stopping and not set(workers).isdisjoint(before.workers)
        # Nothing is stopped while a free worker that the item needs may be gone.
        free = (one.worker for one in chosen if not one.stops)
        is_in_doubt = not is_stopping and any(_is_silent(worker, queue) for worker in free)
        after = after._replace(stops=() if is_in_doubt else tuple(sorted(stops)), is_stopping=is_stopping)
        has_room = all(one.worker.room.fits(queue.kind.demand) for one in chosen)
        if not is_in_doubt and (stops or not has_room or snapshot.quota_left(queue, is_reserved=True) < queue.members):
            return after
        is_timed = before.free_log_ms is not None and workers == before.workers
        return after._replace(free_log_ms=before.free_log_ms if is_timed else log_ms)

    def finish(self) -> Plan:
        """Name the item of each reservation. A queue's first item gets the one that should have room first."""
        reservations = []
        for queue, reservation in sorted(self._snapshot.holds, key=_by_progress):
            name = queue.first_name(self._snapshot.tables)
            reservations.append(reservation if reservation.item == name else reservation._replace(item=name))
            queue.skip()
        self._plan.reservations = tuple(reservations)
        return self._plan


def _by_cost(opening: Opening) -> tuple[object, ...]:
    return (
        opening.lacks_lease and bool(opening.stops),
        opening.cost,
        opening.worker.open_claim is None and not opening.stops,
    )


def _by_progress(hold: Hold) -> tuple[object, ...]:
    reservation = hold.reservation
    return not reservation.is_stopping, reservation.awaits, reservation.first_log_ms, reservation.workers


def _is_silent(worker: Worker, queue: Queue) -> bool:
    return worker.room.fits(queue.kind.demand) and not _has_asked_since(worker, queue)


def _has_asked_since(worker: Worker, queue: Queue) -> bool:
    """Return whether the worker asks for such work, and for a gang since that was added. It may otherwise be gone."""
    if worker.open_claim is None or not worker.asks_for(queue):
        return False
    if not queue.key.shape.gang_size:
        return True
    return worker.open_claim.entry_index >= seq_at(queue.place) // SEQS_PER_ENTRY


def _may_share_claim(first: Queue, later: Queue) -> bool:
    """A claim grants single items, or copies, or one gang."""
    return not later.key.shape.gang_size and bool(first.key.copy_of) == bool(later.key.copy_of)
