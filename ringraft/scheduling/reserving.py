"""Chooses the workers of a reservation: for a new one, and at each review. ``plan.py`` decides who may have one."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from heapq import nsmallest
from itertools import islice
from typing import Final

from ringraft.scheduling.preemption import Opening, RoomSearch
from ringraft.scheduling.queues import Queue
from ringraft.scheduling.room import Length
from ringraft.scheduling.shares import ROUNDING, Harm
from ringraft.scheduling.snapshot import Snapshot
from ringraft.scheduling.usage import KIND, SOURCE, SUBMITTER, Account, levels_of
from ringraft.scheduling.workers import Hold, Worker
from ringraft.state.queue.storage.indexes import seq_at
from ringraft.state.records import SEQS_PER_ENTRY, Reservation, source_of

QUEUES_MAX: Final = 24
"""A pass orders this many queues that can start, and as many that cannot: those of the accounts that hold least."""
COMPARED_MAX: Final = 12
"""A review compares a waiting reservation with this many other workers. Later reviews go on with the next."""
GANG_CHOICE: Final = 4
"""A gang first compares this many of the emptiest workers for each member. Later passes find better ones."""
OWN_QUEUES_MAX: Final = 4
"""The earlier queues of an account that are offered a later one's stops."""
SPREADS_MAX: Final = 8
"""The searches for a set of stops that leaves the loops more even."""
RESERVATIONS_MAX: Final = 256
CLAIM_MS_MAX: Final = 30_000
"""A reserved worker that has room must claim within this time. For a gang it is the item's ``gang.timeout_s``."""
SAVE_MS_MAX: Final = 600_000
"""The same after a stop. An earlier release's worker does not tell for how long a preempted job keeps its slot."""
STAY_MS_MIN: Final = 10_000


class Reserver:
    def __init__(self, snapshot: Snapshot, claimer: Worker | None, asking: str | None) -> None:
        self._snapshot, self._claimer, self._asking = snapshot, claimer, asking
        self.searched = 0
        """How many workers it has looked at."""
        self.timed_out: list[Reservation] = []
        self.absent: set[str] = set()
        """The workers that did not claim what was reserved on them."""

    def on(
        self, worker: Worker, queue: Queue, *, has_turn: bool = False, is_passed: bool = False
    ) -> Reservation | None:
        """Choose this worker and a gang's others, unless the item can have room by cheaper stops elsewhere."""
        search = RoomSearch(self._snapshot, queue, has_turn=has_turn, is_passed=is_passed)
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
        openings.sort(key=lambda one: (_follows_own(one, queue), one.awaits, one.age_ms, _by_cost(one)))
        openings.sort(key=lambda one: bool(one.behind))
        return self._reservation(search, openings)

    def _members_for(self, gang: Queue) -> Iterator[Worker]:
        emptiest = sorted(self._snapshot.candidates_for(gang), key=lambda one: (-one.gpus_within_reach, one.used_slots))
        # Other work that goes first reserves before the gang. An engine may be unable to, until its turn is due.
        engines = [one for one in self.earlier_elsewhere(gang) if one.kind.length is Length.ENGINE]
        return (worker for worker in emptiest if worker.suits(gang) and not worker.would_delay_any(gang, engines))

    def earlier_elsewhere(self, gang: Queue) -> list[Queue]:
        """A gang has had its turn only against the work for the claiming worker. Return the other work before it."""
        snapshot, claimer = self._snapshot, self._claimer
        if gang.members == 1 or claimer is None or not claimer.asks_for(gang):
            return []
        others = (one for one in snapshot.queues.values() if one.count > 0 and not claimer.asks_for(one))
        earlier = (queue for queue in islice(others, QUEUES_MAX) if snapshot.shares.first([gang, queue]) is queue)
        return [queue for queue in earlier if snapshot.quotas.left(queue) >= queue.members]

    def by_stops(self, queue: Queue) -> Reservation | None:
        """Return a reservation that needs no waiting, wherever that costs least."""
        search = RoomSearch(self._snapshot, queue)
        reservation = self._reservation(search, self._ready_openings(search))
        return None if reservation is None or reservation.awaits else reservation

    def renewed(self, queue: Queue, before: Reservation, *, search_number: int | None) -> Reservation | None:
        """Return the reservation on the best workers that it may have now; None if there are too few.

        With a ``search_number``, which counts its reviews, one that waits is compared with further workers.
        """
        snapshot = self._snapshot
        search, absent = RoomSearch(snapshot, queue, before), self._absent_from(queue, before)
        own = [one for name in before.workers if name not in absent and (one := search.on(snapshot.fleet[name]))]

        # Nobody knows when a job ends. So a reservation moves to a worker whose jobs all began long after it was made,
        # unless its own should end sooner. Each stay is longer than all earlier ones together, so one is enough.
        stay_ms = snapshot.log_ms - before.since_log_ms
        young_ms = stay_ms // 4 if stay_ms > max(STAY_MS_MIN, before.since_log_ms - before.first_log_ms) else 0
        others = [] if self._claimer is None else [self._claimer]
        if len(own) < queue.members:
            others = snapshot.candidates_for(queue, self._asking)
        elif search_number is not None and any(one.awaits for one in own):
            others = [one for one in self._next_candidates(queue, search_number) if search.is_promising(one, young_ms)]
        if queue.members > 1 and before.awaits and self._claimer and self._claimer.name not in before.workers:
            free = (one for one in snapshot.candidates_for(queue) if one.fits_now(queue.kind.demand))
            others = list(dict.fromkeys((*others, *islice(free, GANG_CHOICE * queue.members))))
        others = [worker for worker in others if worker.name not in before.workers]
        self.searched += len(others)
        new = [one for worker in others if worker.name not in self.absent and (one := search.on(worker))]
        new = [one for one in new if not one.awaits or all(hold.reservation.awaits for hold in one.worker.holds)]
        if len(own) == queue.members:
            own_left_ms = max(map(self._left_ms, own))
            new = [one for one in new if self._left_ms(one) <= own_left_ms]
            new = [one for one in new if not self.earlier_on(one.worker, queue, before)]
        behind_jobs_ms = min((self._expected_ms(one) for one in own if one.awaits == Length.JOB), default=0)

        def preference(opening: Opening) -> tuple[object, ...]:
            is_own = opening.worker.name in before.workers
            if not opening.awaits:
                return 0, not (is_own and before.is_stopping), *_by_cost(opening), not is_own
            if is_own:
                return (3 if opening.age_ms >= stay_ms else 1), opening.age_ms
            if opening.awaits < Length.JOB and self._expected_ms(opening) < behind_jobs_ms:
                return 1, -1, opening.age_ms
            is_better = opening.age_ms < young_ms and not _follows_own(opening, queue)
            return (2 if is_better else 4), opening.awaits, opening.age_ms

        return self._reservation(search, sorted((*own, *new), key=preference))

    def in_own_order(self, hold: Hold) -> Hold:
        """Give a job's new stops to its owner's first job for which they make room."""
        own, reservation = hold
        if not reservation.stops or reservation.is_stopping or own.kind.length is not Length.JOB:
            return hold
        alike = (one for one in self._snapshot.queues.values() if one.kind.account == own.kind.account)
        earlier = (one for one in alike if one.count > 0 and one.kind.length is Length.JOB and one.rank < own.rank)
        for queue in nsmallest(OWN_QUEUES_MAX, earlier, key=lambda one: one.rank):
            search = RoomSearch(self._snapshot, queue, reservation._replace(queue=queue.key))
            openings = filter(None, (search.on(self._snapshot.fleet[name]) for name in reservation.workers))
            taken = self._reservation(search, sorted((one for one in openings if not one.awaits), key=_by_cost))
            if taken is not None and taken.stops and set(taken.stops) <= set(reservation.stops):
                return Hold(queue, taken)
        return hold

    def _left_ms(self, opening: Opening) -> float:
        """Guess the wait for the jobs in the way. One that is overdue should take as long again as it is overdue."""
        if opening.behind:
            return math.inf
        jobs = (one for one in opening.ending if one.length is Length.JOB)
        mean_ms = self._snapshot.memory.ledger.mean_item_ms
        return max((abs(mean_ms(one.account) - one.age_ms) for one in jobs), default=0)

    def _expected_ms(self, opening: Opening) -> int:
        """Return how long the longest item in the way should take."""
        ledger = self._snapshot.memory.ledger
        return max((ledger.expected_item_ms(one.account) for one in opening.ending), default=0)

    def _next_candidates(self, queue: Queue, search_number: int) -> list[Worker]:
        names = self._snapshot.candidate_names(queue, self._asking)
        if len(names) > COMPARED_MAX:
            first = search_number * COMPARED_MAX % len(names)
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
        absent = {name for name in reservation.workers if is_silent(snapshot.fleet[name], queue)}
        if absent:
            self.absent |= absent
            self.timed_out.append(reservation)
        return absent

    def earlier_on(self, worker: Worker, queue: Queue, reservation: Reservation) -> list[Queue]:
        """Return the queues that go before a reserved item on another worker.

        Either its own workers are of no use to them, or its owner has got its share since.
        """
        snapshot, own = self._snapshot, [self._snapshot.fleet[name] for name in reservation.workers]
        waiting = (one for one in snapshot.queues.values() if one.count > 0 and one is not queue)

        def goes_first(rival: Queue) -> bool:
            if reservation.awaits == Length.JOB and snapshot.shares.would_overdraw(queue, rival, 0):
                return True
            return not any(one.suits(rival) for one in own) and snapshot.shares.first([queue, rival]) is rival

        earlier = (one for one in islice(waiting, QUEUES_MAX) if worker.suits(one) and goes_first(one))
        return [one for one in earlier if snapshot.quotas.left(one) > 0 and worker.would_delay(queue, one)]

    def _ready_openings(self, search: RoomSearch) -> list[Opening]:
        """Return the cheapest openings that need no waiting: one for each member, if there are as many."""
        promising = list(filter(search.is_promising, self._snapshot.candidates_for(search.queue, self._asking)))
        self.searched += len(promising)
        if len(promising) < search.queue.members:
            return []
        bounds = {worker: search.least_cost(worker) for worker in promising if worker.name not in self.absent}
        best: list[Opening] = []
        for worker in sorted(bounds, key=lambda one: (one.name != self._asking, bounds[one])):
            if len(best) == search.queue.members and _by_cost(best[-1]) <= (False, bounds[worker], False):
                break
            if (opening := search.on(worker)) is not None and not opening.awaits:
                best = sorted((*best, opening), key=_by_cost)[: search.queue.members]
        return best

    def _with_engines_for_jobs(self, search: RoomSearch, chosen: Sequence[Opening]) -> Sequence[Opening]:
        """A preempted job may stop engines to start again. Stopping those at once gives the same result for less."""
        job = next((one for opening in chosen for one in opening.stops if one.length is not Length.ENGINE), None)
        has_begun = search.reservation is not None and search.reservation.is_stopping
        if job is None or has_begun or search.lacking_leases or (sparing := search.sparing(job)) is None:
            return chosen
        openings = [one for one in self._ready_openings(sparing) if one.cost.priority < 0]
        return openings if len(openings) == len(chosen) else chosen

    def _spread_over_loops(self, search: RoomSearch, chosen: Sequence[Opening]) -> Sequence[Opening]:
        """Each stop has been priced alone. If too many are of one loop, that would stop another's engines in turn."""
        if sum(len(one.stops) for one in chosen) < 2 or any(
            one.cost.harm == Harm.DECIDED for one in chosen if one.stops
        ):
            return chosen
        if search.queue.is_loop_step or search.lacking_leases or not _only_stop_engines(chosen):
            return chosen
        excess, spreading = search.spreading(chosen)
        for _ in range(SPREADS_MAX if excess else 0):
            if search.reservation is None:
                others = self._ready_openings(spreading)
            else:
                others = [opening for one in chosen if (opening := spreading.on(one.worker))]
            if len(others) < len(chosen) or not _only_stop_engines(others) or _takes_more(others, chosen):
                break
            remaining, spreading = search.spreading(others)
            if remaining == 0 or remaining >= excess:
                return chosen if remaining else others
            chosen, excess = others, remaining
        return chosen

    def _least_left(self, openings: Sequence[Opening]) -> list[float]:
        """Return the least that these stops leave one of their victims for its weights, at each level of accounts."""
        shares, lost = self._snapshot.shares, defaultdict[Account, float](float)
        for stop in (stop for one in openings for stop in one.stops):
            for level in levels_of(stop.account):
                lost[level] += stop.size
        least = dict.fromkeys((SUBMITTER, KIND, SOURCE), math.inf)
        for account, size in lost.items():
            weight = math.prod(shares.weights[level] for level in set(levels_of(account)))
            least[len(account)] = min(least[len(account)], round((shares.held[account] - size) / weight, 6))
        return list(least.values())

    def _has_reserved_enough(self, search: RoomSearch, chosen: Sequence[Opening]) -> bool:
        """A queue's further workers idle for as long as their jobs last, so they stay within the quota and the share.

        They exceed the share only if the smaller jobs that they bar owe as much as the wait should cost. A job is
        expected to last as long again as it has.
        """
        snapshot, queue, before = self._snapshot, search.queue, search.reservation
        waiting = [held for one, held in snapshot.holds if one is queue and held.awaits]
        earlier = sum(before is None or held.first_log_ms < before.first_log_ms for held in waiting)
        if not earlier or snapshot.quotas.left(queue) < queue.members:
            return earlier > 0
        shares, submitter = snapshot.shares, queue.kind.account[:SUBMITTER]
        share = snapshot.memory.capacity.places(snapshot.tables, queue.key.shape).gpus * shares.part_of(submitter)
        held = shares.held[submitter] - (len(waiting) - earlier) * queue.size
        if not queue.kind.demand.has_gpu or held < share - ROUNDING:
            return False
        cost_ms = (earlier + 1) * queue.size * max(one.age_ms for one in chosen) / shares.weights[submitter]
        rivals = {one.kind.account[:SUBMITTER] for one in self._smaller_jobs(queue, chosen)} - {submitter}
        return any(snapshot.memory.ledger.lead_over(rival, submitter) <= cost_ms for rival in rivals)

    def _smaller_jobs(self, queue: Queue, chosen: Sequence[Opening]) -> Iterator[Queue]:
        """Yield the waiting jobs that could use the GPUs which a reservation leaves idle."""
        jobs = (one for one in self._snapshot.queues.values() if one.is_single_job and one.kind.demand.has_gpu)
        for other in islice((one for one in jobs if one.size < queue.size and not one.lacks_leases), QUEUES_MAX):
            if any(opening.worker.suits(other) for opening in chosen):
                yield other

    def _giving_way_to(self, search: RoomSearch) -> list[Reservation]:
        """While its engines are being stopped, a loop stops no others. It could count on the room that they leave."""
        snapshot, engine, before = self._snapshot, search.queue, search.reservation
        if engine.kind.length is not Length.ENGINE or (before is not None and before.is_stopping):
            return []
        victims = ((held, item) for _, held in snapshot.holds for item in snapshot.victims_of(held))
        return [held for held, item in victims if source_of(item.spec) == engine.key.source]

    def _reservation(self, search: RoomSearch, openings: Sequence[Opening]) -> Reservation | None:
        """Return a reservation of the first openings. It has stops only if they give the item its room and leases."""
        snapshot, queue, before = self._snapshot, search.queue, search.reservation
        log_ms, chosen = snapshot.log_ms, _first_openings(openings, queue.members)
        if len(chosen) < queue.members or queue.count <= queue.doubtful or len(snapshot.holds) >= RESERVATIONS_MAX:
            return None
        chosen = with_places_beside_gpus(snapshot, search, self._with_engines_for_jobs(search, chosen))
        # A spread keeps the first stops, and only some of a gang's workers may have a choice of engines.
        for ordered in (chosen, chosen[::-1])[: queue.members]:
            if (spread := self._spread_over_loops(search, ordered)) is not ordered:
                chosen = spread if self._least_left(spread) > self._least_left(chosen) else chosen
        workers, awaits = tuple(sorted(one.worker.name for one in chosen)), max(one.awaits for one in chosen)
        victims = [one for opening in chosen for one in opening.stops]
        if (for_leases := search.lease_stops(victims)) is None:
            if before is None and queue.members > 1 and snapshot.quotas.earlier_than(queue):
                return None
            awaits = int(Length.JOB)
        takers = self._giving_way_to(search) if victims or for_leases else []
        if before is not None and any(_would_bar(before, one) for one in takers):
            return None
        if takers or (queue.is_returning and (victims or for_leases)):
            awaits = max(awaits, int(Length.SHORT))  # Nothing is stopped for it before it can start.
        if awaits == Length.JOB and queue.awaiting and self._has_reserved_enough(search, chosen):
            return None
        if before is None or (not awaits and any(_counts_on_later_stops(one, queue, before) for one in chosen)):
            # Its time is its place in the order of reservations, so no two have the same.
            first_log_ms = max([log_ms, *(hold.reservation.first_log_ms + 1 for hold in snapshot.holds)])
            before = Reservation(queue.key, "", workers, first_log_ms, first_log_ms)
        has_moved = any(one.awaits and one.worker.name not in before.workers for one in chosen)
        after = Reservation(queue.key, "", workers, before.first_log_ms, log_ms if has_moved else before.since_log_ms)
        if awaits:
            return after._replace(awaits=awaits)
        after = after._replace(gpu_name=chosen[0].gpu_name)

        stops = {one.token for one in (*victims, *(for_leases or ()))}
        exiting = filter(snapshot.fleet.is_exiting, snapshot.victims_of(before))
        stops |= {item.grant.token for item in exiting if item.grant}
        is_stopping = before.is_stopping and not set(workers).isdisjoint(before.workers)
        # Nothing is stopped while a free worker that the item needs may be gone.
        free = (one.worker for one in chosen if not one.stops and not (before.stops and one.worker.is_between_claims))
        is_in_doubt = not is_stopping and any(is_silent(worker, queue) for worker in free)
        after = after._replace(stops=() if is_in_doubt else tuple(sorted(stops)), is_stopping=is_stopping)
        has_room = all(one.worker.fits_now(one.worker.demand_of(queue, after)) for one in chosen)
        if not is_in_doubt and (stops or not has_room or snapshot.quotas.left(queue, is_reserved=True) < queue.members):
            return after
        is_timed = before.free_log_ms is not None and workers == before.workers
        return after._replace(free_log_ms=before.free_log_ms if is_timed else log_ms)


def with_places_beside_gpus(snapshot: Snapshot, search: RoomSearch, chosen: Sequence[Opening]) -> Sequence[Opening]:
    """A gang without GPUs stops engines only for the members that have no other place to wait for."""
    gang = search.queue
    has_begun = search.reservation is not None and search.reservation.is_stopping
    if gang.members == 1 or gang.kind.as_cpu_work is None or has_begun:
        return chosen
    stopping = [one for one in chosen if any(stop.demand.has_gpu for stop in one.stops)]
    unused = (worker for worker in snapshot.candidates_for(gang) if all(one.worker is not worker for one in chosen))
    beside = (worker for worker in unused if snapshot.kinds.has_place_beside_gpus(gang, worker.name))
    others = list(islice(filter(None, map(search.on, beside)), len(stopping)))
    spared = stopping[len(stopping) - len(others) :]
    return [*(one for one in chosen if one not in spared), *others]


def _counts_on_later_stops(opening: Opening, queue: Queue, moving: Reservation) -> bool:
    """An item that moves to what later reservations' stops leave over must queue behind those."""
    worker = opening.worker
    if queue.members > 1 or worker.name in moving.workers or worker.room.without(opening.stops).fits(queue.kind.demand):
        return False
    return any(held.stops and held.first_log_ms > moving.first_log_ms for _, held in worker.holds)


def _would_bar(waiting: Reservation, other: Reservation) -> bool:
    """A reservation that waited for a later one's stops would call those off, and so end its own wait again."""
    is_later = other.first_log_ms > waiting.first_log_ms and not other.is_stopping
    return is_later and not set(waiting.workers).isdisjoint(other.workers)


def _follows_own(opening: Opening, gang: Queue) -> bool:
    """Return whether only the end of a gang like it makes room. Its owner would hold no more for such a wait."""
    if gang.members == 1 or not opening.awaits:
        return False
    worker = opening.worker
    others = (one for one in worker.occupants if one.item is None or one.item.spec.shape != gang.key.shape)
    return not worker.room.without(others).fits(gang.kind.demand)


def _by_cost(opening: Opening) -> tuple[object, ...]:
    return (
        opening.lacks_lease and bool(opening.stops),
        opening.cost,
        opening.worker.open_claim is None and not opening.stops,
    )


def _first_openings(openings: Sequence[Opening], members: int) -> Sequence[Opening]:
    """A gang that waits for another gang gets all of that one's workers at once, so no free worker need idle for it."""
    first = openings[:members]
    earlier = {hold for opening in first for hold in opening.behind}
    following = [opening for opening in openings[members:] if opening.behind and earlier.issuperset(opening.behind)]
    if members > 1 and following:
        return sorted((*first, *following), key=lambda one: (not one.behind, not one.awaits))[:members]
    if members == 1 or all(one.awaits for one in first):
        return first
    awaited = {one.item.spec.id for opening in first for one in opening.ending if one.item is not None}

    def is_alike(opening: Opening) -> bool:
        ending = [one for one in opening.ending if one.length is not Length.ENGINE] or opening.ending
        return bool(ending) and all(one.item and one.item.spec.id in awaited for one in ending)

    return sorted((*first, *filter(is_alike, openings[members:])), key=lambda one: not one.awaits)[:members]


def _only_stop_engines(openings: Sequence[Opening]) -> bool:
    return all(not one.awaits and one.cost.priority < 0 for one in openings)


def _takes_more(openings: Sequence[Opening], than: Sequence[Opening]) -> bool:
    """Return whether they stop engines on more GPUs, or leave room for fewer of the loops' stages."""
    own, other = (sum(stop.size for one in some for stop in one.stops) for some in (openings, than))
    return own > other + ROUNDING or sum(one.cost.barred for one in openings) > sum(one.cost.barred for one in than)


def is_silent(worker: Worker, queue: Queue) -> bool:
    return worker.fits_now(worker.demand_of(queue)) and not has_asked_since(worker, queue)


def has_asked_since(worker: Worker, queue: Queue) -> bool:
    """Return whether the worker asks for such work, and for a gang since that was added. It may otherwise be gone."""
    if worker.open_claim is None or not worker.asks_for(queue):
        return False
    if not queue.key.shape.gang_size:
        return True
    return worker.open_claim.entry_index >= seq_at(queue.place) // SEQS_PER_ENTRY
