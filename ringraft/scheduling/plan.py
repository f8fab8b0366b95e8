"""One pass of the scheduler, which decides starts, reservations and stops together.

1. Reserved items have had their turn. Oldest first, each starts if it can, and else keeps or improves its workers.
2. The other queues go in the order of their shares. The first item of each starts if it fits on the claiming worker.
3. Otherwise it reserves the workers on which stops make room at the least cost.
4. If no stops do, it waits. A later item that would delay it on some worker makes it reserve that worker instead.

Nothing starts or reserves where waiting work would stop it at once, and a job that would overdraw its share gives its
turn to the rival. A stop for a quota's lease is one more of the item's stops.

Only a claim can start anything. A pass for a claim looks at other workers only to place a reservation, and a pass
without a claim looks for stops on all of them.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from ringraft.scheduling.backfill import blocking_holds, has_passed, preemptible_jobs
from ringraft.scheduling.capacity import WORKERS_MAX
from ringraft.scheduling.preemption import RoomSearch, has_free_room, has_long_turn
from ringraft.scheduling.queues import Queue, is_loop, plays_in_rounds
from ringraft.scheduling.reserving import QUEUES_MAX, Reserver, has_asked_since
from ringraft.scheduling.room import Length
from ringraft.scheduling.shares import rivals_of
from ringraft.scheduling.snapshot import Backfill, Snapshot
from ringraft.scheduling.usage import KIND, SUBMITTER, Account, levels_of
from ringraft.scheduling.workers import Hold, Worker
from ringraft.state.model import Purpose
from ringraft.state.records import Reservation
from ringraft.state.training.campaign_workers import is_gate_step_due
from ringraft.state.training.loops import purpose_of

SEARCHED_MAX: Final = 24
"""A pass that has made a reservation, and has looked at this many workers, leaves the rest to the next."""
REVIEWS_MAX: Final = 4
"""Beyond this many, the reservations take turns in being reviewed, apart from those on the worker that asks."""


@dataclass(slots=True)
class Plan:
    starts: list[Queue] = field(default_factory=list)
    """The queue of each item that the claiming worker gets."""
    members: list[Worker] = field(default_factory=list)
    """The other workers, if that is a gang."""
    gpu_name: str = ""
    shared_gpu: int | None = None
    """The model that it must take, or the GPU that it must join, if that is a single item."""
    kept_for: Queue | None = None
    """Self-play whose turn it is, and that leaves the room to a gate's matches."""
    reservations: tuple[Reservation, ...] = ()
    timed_out: list[Reservation] = field(default_factory=list)
    absent: set[str] = field(default_factory=set)
    """The workers that did not claim what was reserved on them."""
    backfill: Backfill | None = None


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
        self._reserver = Reserver(snapshot, self._claimer, asking)
        self._is_over = False

    # -- step 1 ------------------------------------------------------------------------------------------------

    def review_reservations(self) -> None:
        snapshot, groups = self._snapshot, math.ceil(len(self._snapshot.holds) / REVIEWS_MAX)
        settled: set[Queue] = set()
        concerned = [(hold, self._concerns_asking(hold.reservation)) for hold in snapshot.holds]
        for position, (hold, is_concerned) in enumerate(sorted(concerned, key=lambda pair: not pair[1])):
            queue, before = hold
            if self._claimer is None:
                is_due = (position + snapshot.memory.rounds) % groups == 0
            else:
                is_due = not before.is_stopping and (self._fits_claim(queue, before) or self._may_move_here(hold))
            if not (is_due or is_concerned) or hold not in snapshot.holds:
                continue
            snapshot.release(hold)
            if self._is_done_with(hold):
                continue
            # A gang that moves leaves its free worker to other work, so it moves before that one's claim is served.
            may_search = (self._claimer is None or (is_due and is_concerned)) and queue not in settled
            search_number = snapshot.memory.rounds // groups if may_search else None
            if (after := self._reserver.renewed(queue, before, search_number=search_number)) is not None:
                renewed = Hold(queue, after)
                snapshot.hold(*(renewed if before.stops else self._reserver.in_own_order(renewed)))
                if before.awaits and (after.workers == before.workers or self._reserver.searched >= SEARCHED_MAX):
                    settled.add(queue)

    def _may_move_here(self, hold: Hold) -> bool:
        """Return whether an item waits for a job elsewhere, and could preempt any that is in its way here."""
        claimer, (queue, reservation) = self._claimer, hold
        if claimer is None or reservation.awaits != Length.JOB or claimer.name in reservation.workers:
            return False
        if not claimer.suits(queue):
            return False
        victims = (one for one in preemptible_jobs(claimer, queue) if one in claimer.future()[1])
        return claimer.room_beside_jobs().without(victims).fits(queue.kind.demand)

    def _is_done_with(self, hold: Hold) -> bool:
        """Start a reserved item if it can. Return whether it has started, or has lost its turn."""
        snapshot, (queue, reservation) = self._snapshot, hold
        if self._was_made_before_victim_waited(hold):
            return True
        if self._fits_claim(queue, reservation) and not self._yields_claimer(hold):
            if not reservation.is_stopping and self._yields_to_gate(queue):
                return False
            if not reservation.is_stopping:
                if self._stoppers_of(queue, snapshot.queues.values()) or self._has_got_share(queue):
                    return True
            if not self._is_outranked(hold) and self._start(queue, reservation):
                for job in self._waiting_behind(hold) if queue.members > 1 else ():
                    snapshot.release(job)  # It has not had its turn against the next gang.
                return True
        return self._has_lost_turn(hold)

    def _was_made_before_victim_waited(self, hold: Hold) -> bool:
        """Return whether it has counted on the room of a preempted item that now goes first."""
        snapshot, (queue, reservation) = self._snapshot, hold
        if reservation.awaits or reservation.stops or reservation.is_stopping:
            return False
        victims = (one for one in snapshot.returning if one.count > 0 and one.size > queue.size)
        victims = (one for one in victims if any(snapshot.fleet[name].suits(one) for name in reservation.workers))
        return any(
            snapshot.shares.first([queue, one]) is one and not RoomSearch(snapshot, queue).would_preempt(one)
            for one in victims
        )

    def _has_got_share(self, job: Queue) -> bool:
        """Return whether a job gives up its reservation to a rival with less. A smaller one would waste the wait."""
        waiting = (one for one in self._snapshot.queues.values() if one.count > 0 or one.awaiting)
        assert self._claimer is not None
        footprint_of = self._claimer.footprint_of
        large = (one for one in islice(waiting, QUEUES_MAX) if footprint_of(one) >= footprint_of(job))
        poorer = [one for one in large if self._snapshot.shares.would_overdraw(job, one)]
        behind = (hold for hold in self._snapshot.holds if hold.queue in poorer)
        return any(map(self._fits_claim, poorer)) or any(self._fits_claim(*hold) for hold in behind)

    def _waiting_behind(self, gang: Hold) -> list[Hold]:
        holds = (hold for name in gang.reservation.workers for hold in self._snapshot.fleet[name].holds)
        jobs = dict.fromkeys(hold for hold in holds if hold.queue.kind.length is Length.JOB)
        return [job for job in jobs if job.reservation.awaits and job.rank() > gang.rank()]

    def _concerns_asking(self, reservation: Reservation) -> bool:
        """A worker that is not reserved may have an engine whose lease the item gets."""
        reports = (self._snapshot.memory.contacts.engines.get(token) for token in reservation.stops)
        return self._asking in reservation.workers or any(one and one.node_id == self._asking for one in reports)

    def _yields_claimer(self, hold: Hold) -> bool:
        """Return whether work that needs the claiming worker gets or reserves it, instead of an item from elsewhere."""
        claimer, (queue, reservation) = self._claimer, hold
        if claimer is None or claimer.name in reservation.workers or reservation.is_stopping:
            return False
        earlier = self._reserver.earlier_on(claimer, queue, reservation)
        return any(map(self._fits_claim, earlier)) or self._protect(earlier, queue, claimer)

    def _is_outranked(self, hold: Hold) -> bool:
        """Return whether a more urgent item of the same owner starts instead."""
        own = hold.queue
        if hold.reservation.stops or hold.reservation.is_stopping or own.key.source:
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
        """Return whether a more urgent item of its owner has taken all of its room, or such items keep taking some."""
        own, reservation = hold
        if not reservation.awaits or self._claimer is None or self._claimer.name not in reservation.workers:
            return False
        urgent = (one for one in self._snapshot.queues.values() if one.outranks_own(own) and one.count > 0)
        least = 1 if has_passed(self._claimer, own) else 2
        passing = (one for one in urgent if one in self._plan.starts or (one.count >= least and self._fits_claim(one)))
        as_large = (one for one in self._plan.starts if one.outranks_own(own) and one.size >= own.size)
        return any(self._claimer.would_delay(one, own) for one in (*passing, *as_large))

    # -- steps 2 to 4 ------------------------------------------------------------------------------------------

    def serve_queues(self) -> None:
        snapshot, claimer = self._snapshot, self._claimer
        queues = [queue for queue in snapshot.queues.values() if claimer is None or claimer.asks_for(queue)]
        queues = self._shortlist(queues)
        passed: list[Queue] = []
        hopeful = set(filter(self._has_chance, queues))
        while hopeful:
            queues = [queue for queue in queues if queue.count > 0]
            queue = self._first_hopeful(queues, hopeful, passed)
            poorer = [one for one in queues if claimer is not None and snapshot.shares.would_overdraw(queue, one)]
            if hopeful.isdisjoint(poorer):
                passed += (one for one in poorer if one.key.source and one not in passed)
            else:
                queue = self._first_hopeful(_of_same_rivals(queue, poorer, queues), hopeful, passed)
            stoppers = self._stoppers_of(queue, queues)
            if hopeful.isdisjoint(stoppers):
                passed += stoppers
            else:
                rivals = (one for one in queues if one in hopeful and one.kind.length is not Length.ENGINE)
                is_engine = queue.kind.length is Length.ENGINE
                rivals = (one for one in rivals if one in stoppers or (is_engine and one.is_restricted))
                queue = snapshot.shares.first(list(rivals), hopeful)
            if claimer is not None and self._yields_to_gate(queue):
                self._plan.kept_for = queue
                return
            if self._make_room(queue, passed) if claimer is None else self._serve_claim(queue, claimer, passed):
                hopeful = set(filter(self._has_chance, queues))
            else:
                hopeful.remove(queue)
                queues.remove(queue)
                passed.append(queue)

    def _first_hopeful(self, queues: list[Queue], hopeful: set[Queue], passed: list[Queue]) -> Queue:
        """Return the first queue that has a chance, and move those before it to ``passed``."""
        while (queue := self._snapshot.shares.first(queues, hopeful if self._claimer else ())) not in hopeful:
            queues.remove(queue)
            if queue not in passed:
                passed.append(queue)
        return queue

    def _stoppers_of(self, queue: Queue, queues: Iterable[Queue]) -> list[Queue]:
        """Return the queues that would stop the item on the claiming worker as soon as that was full."""
        if self._claimer is None:
            return []
        if queue.kind.length is Length.ENGINE:
            return self._stoppers_of_engine(queue, queues, self._claimer)
        urgent = RoomSearch(self._snapshot, queue).preemptors
        return [one for one in urgent if one.count > 0 and one.members == 1 and self._fits_claim(one)]

    def _stoppers_of_engine(self, engine: Queue, queues: Iterable[Queue], claimer: Worker) -> list[Queue]:
        snapshot = self._snapshot
        if engine.is_restricted and snapshot.shares.is_passed_over(engine, engine.kind.account[:SUBMITTER]):
            # It goes first against the shares. During its first run, only a loop's step can stop it.
            queues = [one for one in queues if one.is_loop_step]
        # A reservation that waits could move here, or lapse once the engine runs. So it counts as waiting work.
        waiting = (hold for hold in snapshot.holds if hold.reservation.awaits)
        movable = [hold for hold in waiting if hold.queue.kind.length is not Length.ENGINE and self._fits_claim(*hold)]
        for hold in movable:
            snapshot.release(hold)
        rivals = [one for one in queues if one.count > 0 and one.kind.length is not Length.ENGINE]
        rivals = [one for one in rivals if self._would_stop(one, engine, claimer)]
        for hold in movable:
            snapshot.hold(*hold)
        return rivals

    def _would_stop(self, rival: Queue, engine: Queue, worker: Worker) -> bool:
        """No engine is safe from a loop's step, so that one counts if its turn comes before the first games."""
        shares, victim = self._snapshot.shares, engine.kind.account
        with shares.adding(engine.kind, _count_in_room_of(rival, engine, worker)):
            if RoomSearch(self._snapshot, rival).would_stop(engine, worker):
                return True
            is_step = rival.is_loop_step and rival.kind.account[0] == victim[0]
            is_due = is_step and shares.turn_left_ms(rival, victim) < shares.warm_up_ms(victim)
        is_due = is_due or has_long_turn(self._snapshot, rival, engine, worker.room)
        return is_due and self._fits_claim(rival) and worker.would_delay(engine, rival)

    def _has_chance(self, queue: Queue) -> bool:
        if queue.count <= 0:
            return False
        if self._claimer is not None:
            # An item whose lease comes with the end of an upload reserves its room.
            is_about_to_fit = self._snapshot.quotas.left(queue) < 1 and not self._snapshot.quotas.lacking(queue)
            if self._has_room(queue) if is_about_to_fit else self._fits_claim(queue):
                return True
            return self._lends_turn(queue, self._claimer)
        return not self._is_over and RoomSearch(self._snapshot, queue).may_stop_any

    def _lends_turn(self, job: Queue, claimer: Worker) -> bool:
        """A job gives its turn to the items that would preempt it, if all of them leave it room beside the jobs here.

        Otherwise it would wait for them, and they for a turn of their own.
        """
        urgent = [one for one in RoomSearch(self._snapshot, job).preemptors if one.count > 0 and claimer.suits(one)]
        if job.lacks_leases or not any(map(self._fits_claim, urgent)) or not has_free_room(claimer, job):
            return False
        room = claimer.room_beside_jobs().without()
        for one in urgent:
            if one.members > 1 or room.without().fill(one.kind.demand) < one.count:
                return False
            for _ in range(int(one.count)):
                room.add(one.kind.demand)
        return room.fits(job.kind.demand)

    def _serve_claim(self, queue: Queue, claimer: Worker, passed: list[Queue]) -> bool:
        """Return whether anything was decided."""
        if self._protect(passed, queue, claimer):
            return True
        if not self._may_join_claim(queue, claimer):
            self._wanted = 0
            return True
        if self._fits_claim(queue) and (members := self._ready_members(queue)) is not None:
            return any(self._protect(passed, queue, one) for one in members) or self._start(queue)
        reservation = self._reserver.on(claimer, queue)
        if reservation is None or (reservation.awaits and queue.members > 1):
            return False
        self._hold_in_turn(queue, reservation, passed)
        return True

    def _make_room(self, queue: Queue, passed: list[Queue]) -> bool:
        """Return whether anything was decided."""
        if (reservation := self._reserver.by_stops(queue)) is None:
            return False
        self._hold_in_turn(queue, reservation, passed)
        self._is_over = self._reserver.searched >= SEARCHED_MAX
        return True

    def _hold_in_turn(self, queue: Queue, reservation: Reservation, passed: list[Queue]) -> bool:
        """Make a reservation, or else that of a passed queue which it would delay. Return whether it was this one."""
        workers = [self._snapshot.fleet[name] for name in reservation.workers]
        for waiting in (passed, self._reserver.earlier_elsewhere(queue)):
            if any(self._protect(waiting, queue, worker) for worker in workers):
                return False
        earlier = [hold for hold in self._snapshot.holds if hold.reservation.stops and hold.queue.members == 1]
        asked, (queue, reservation) = queue, self._reserver.in_own_order(Hold(queue, reservation))
        self._snapshot.hold(queue, reservation)
        for hold in earlier if reservation.stops else ():
            [name], first = hold.reservation.workers, self._snapshot.fleet[reservation.workers[0]]
            if name in reservation.workers:
                self._spare_victims_of(hold, self._snapshot.fleet[name])
            elif hold.queue is queue and first.has_room_beside_holds(queue):
                self._spare_victims_of(hold, first)
        return queue is asked

    def _spare_victims_of(self, hold: Hold, worker: Worker) -> None:
        """A later stop on that worker may leave room for this item too."""
        snapshot, (queue, before) = self._snapshot, hold
        if not before.is_stopping:
            snapshot.release(hold)
            after = self._reserver.on(worker, queue) if worker.has_room_beside_holds(queue) else None
            snapshot.hold(queue, before if after is None or after.stops or after.awaits else after)

    def _protect(self, passed: list[Queue], later: Queue, worker: Worker) -> bool:
        """Reserve for the first passed queue that a later one would delay on this worker. Return whether one did."""
        for position, queue in enumerate(passed):
            if queue.count > 0 and worker.suits(queue) and worker.would_delay(later, queue):
                if self._snapshot.shares.would_overdraw(queue, later, 0 if self._claimer is None else later.size):
                    continue
                if later.outranks_own(queue) or self._snapshot.shares.gets_only_free_room(queue, later):
                    continue
                if self._is_ahead_and_larger_on(worker, queue, later):
                    continue
                is_own = later.kind.account[:SUBMITTER] == queue.kind.account[:SUBMITTER]
                if not (is_own or queue.key.source) and has_passed(worker, queue):
                    continue  # Its owner has given the turn to that job.
                has_turn = is_own and self._gets_turn_of(queue, later, worker)
                is_passed = later.kind.length is Length.JOB
                reservation = self._reserver.on(worker, queue, has_turn=has_turn, is_passed=is_passed)
                if reservation is None and queue.is_step_before(later):
                    # A step may stop engines once its own self-play holds the share, which that is about to again.
                    with self._snapshot.shares.adding(later.kind, 1):
                        reservation = self._reserver.on(worker, queue)
                if reservation is not None:
                    if reservation.awaits == Length.JOB and self._waits_for_long_turn(queue, worker):
                        continue
                    if self._fills_wait_of_gang(later, Hold(queue, reservation)):
                        continue
                    earlier = passed[:position]
                    rest = passed[position + self._hold_in_turn(queue, reservation, earlier) :]
                    passed[:] = *earlier, *rest
                    return True
        return False

    def _gets_turn_of(self, first: Queue, later: Queue, worker: Worker) -> bool:
        """Return whether an item has the turn that its owner's later one would get: a job's, or its self-play's.

        A loop that plays during its trainings may always have one due, so its self-play keeps the free places.
        """
        if self._snapshot.shares.is_running(first):
            return False
        if first.is_step_before(later):
            return plays_in_rounds(self._snapshot.tables, first.key.source) or not worker.room.fits(later.kind.demand)
        return not (first.key.source or later.key.source)

    def _is_ahead_and_larger_on(self, worker: Worker, job: Queue, rival: Queue) -> bool:
        """A job has its turn for its usual size. Where it would count for more, it must also have had less."""
        own, other, snapshot = job.kind.account, rival.kind.account, self._snapshot
        if own == other or own[0] != other[0]:
            return False
        is_larger = worker.footprint_of(job) > job.kind.footprint
        return is_larger and snapshot.memory.ledger.lead_over(*rivals_of(own, other)) > 0

    def _fills_wait_of_gang(self, job: Queue, hold: Hold) -> bool:
        """A gang behind a rival's gangs loses its place at each one's start, for as long as it owes them time."""
        (gang, reservation), shares = hold, self._snapshot.shares
        ahead = (one for name in reservation.workers for one in blocking_holds(self._snapshot.fleet[name], gang))
        for rival in (one.queue for one in ahead if gang.members > 1 and one.queue.members > 1):
            if rival.kind.account != gang.kind.account and rival.kind.account[0] == gang.kind.account[0]:
                own, other = rivals_of(gang.kind.account, rival.kind.account)
                owed_ms = self._snapshot.memory.ledger.lead_over(own, other) * shares.weights[other] / rival.size
                if shares.expected_item_ms(job) <= min(owed_ms, rival.count * shares.expected_item_ms(rival)):
                    return True
        return False

    def _waits_for_long_turn(self, engine: Queue, worker: Worker) -> bool:
        smaller = (one for one in self._snapshot.fleet.engine_queues if one.size < engine.size and worker.suits(one))
        return any(self._snapshot.shares.waits_for_turn_behind(engine, one) for one in smaller)

    def _yields_to_gate(self, queue: Queue) -> bool:
        """The leader is about to add a gate's matches, which would have to wait for self-play that starts now."""
        if not queue.key.campaign or not is_loop(queue.key.source) or queue.is_loop_step:
            return False
        assert self._claimer is not None and self._claimer.open_claim is not None
        work_types = self._claimer.open_claim.claim.work_types
        if work_types is not None and "evaluation" not in work_types:
            return False
        reporting = map(purpose_of, self._claimer.about_to_report())
        if queue.kind.length is Length.ENGINE and not {Purpose.TRAIN, Purpose.GATE}.isdisjoint(reporting):
            return True  # A gate follows that training, and that match's result may ask for another round.
        return is_gate_step_due(self._snapshot.tables)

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
        hopeful, others = (sorted(group, key=group.__getitem__) for group in ranks.values())
        if self._claimer is None and len(hopeful) > QUEUES_MAX:
            # No stop may help the first ones, so the later ones take turns in half of the list.
            half = QUEUES_MAX // 2
            start = half * (1 + self._snapshot.memory.rounds % ((len(hopeful) - 1) // half))
            del hopeful[half:start]
        return hopeful[:QUEUES_MAX] + others[:QUEUES_MAX]

    # -- starting ----------------------------------------------------------------------------------------------

    def _fits_claim(self, queue: Queue, reservation: Reservation | None = None) -> bool:
        quotas = self._snapshot.quotas
        has_lease = quotas.left(queue, is_reserved=reservation is not None) > 0
        if reservation is not None and reservation.awaits and quotas.lacking(queue, is_reserved=True):
            has_lease = False  # It was freed for an item that is about to start.
        return (has_lease or bool(queue.key.copy_of)) and self._has_room(queue, reservation)

    def _has_room(self, queue: Queue, reservation: Reservation | None = None) -> bool:
        claimer = self._claimer
        if claimer is None or self._wanted <= 0 or not claimer.asks_for(queue):
            return False
        return RoomSearch(self._snapshot, queue, reservation).can_start(claimer)

    def _start(self, queue: Queue, reservation: Reservation | None = None) -> bool:
        """Give the claiming worker an item that fits there. Return False if it has to wait after all."""
        assert self._claimer is not None
        snapshot, starts = self._snapshot, self._plan.starts
        if not self._may_join_claim(queue, self._claimer, reservation):
            return False
        if (members := self._ready_members(queue, reservation)) is None:
            return False
        if queue.kind.length is Length.ENGINE:
            passed = list(self._claimer.holds_before(reservation))
            if any(self._ends_wait_before_backfill(hold, queue, self._claimer) for hold in passed):
                return False
            if not self._note_backfill(queue, self._claimer, passed):
                self._wanted = 0
                return False
        self._plan.members, self._plan.gpu_name = members, self._claimer.model_for(queue, reservation)
        self._plan.shared_gpu = self._claimer.demand_of(queue).shared_gpu
        self._wanted = 0 if _needs_own_claim(queue, self._claimer, reservation) else self._wanted - 1
        snapshot.start(queue, [self._claimer, *self._plan.members])
        starts.append(queue)
        return True

    def _note_backfill(self, engine: Queue, claimer: Worker, holds: list[Hold]) -> bool:
        """Return False if the engine must wait for the next claim: those of one claim count as the same backfill."""
        backfill = None
        if waiting := [hold for hold in holds if hold.reservation.awaits]:
            passed = frozenset(hold.reservation.first_log_ms for hold in waiting)
            is_in_way = any(claimer.would_delay(engine, hold.queue) for hold in waiting)
            backfill = Backfill(passed, is_in_way, self._snapshot.log_ms)
        if backfill != self._plan.backfill and any(one.kind.length is Length.ENGINE for one in self._plan.starts):
            return False
        self._plan.backfill = backfill
        return True

    def _may_join_claim(self, queue: Queue, claimer: Worker, reservation: Reservation | None = None) -> bool:
        """A claim grants single items, or copies, or one gang, or one item with its GPU."""
        if not self._plan.starts:
            return True
        is_alike = bool(self._plan.starts[0].key.copy_of) == bool(queue.key.copy_of)
        return is_alike and not _needs_own_claim(queue, claimer, reservation)

    def _ends_wait_before_backfill(self, hold: Hold, engine: Queue, worker: Worker) -> bool:
        """Return whether a reservation has no wait here for an engine to fill, and would soon have it stopped.

        It may move elsewhere. Or the engine's start would make stops fair, so it gets the others at once.
        """
        snapshot, (queue, before) = self._snapshot, hold
        if not before.awaits or queue.kind.length is Length.ENGINE:
            return False
        snapshot.release(hold)
        with snapshot.shares.adding(engine.kind, _count_in_room_of(queue, engine, worker)):
            after = self._reserver.renewed(queue, before, search_number=snapshot.memory.rounds) or before
        has_ended = not after.stops if worker.name not in after.workers else bool(after.stops)
        has_ended = has_ended and worker.would_delay(engine, queue)
        snapshot.hold(queue, after if has_ended else before)
        return has_ended

    def _ready_members(self, queue: Queue, reservation: Reservation | None = None) -> list[Worker] | None:
        """Return a gang's workers besides the claiming one; None if too few could start it now."""
        snapshot, held = self._snapshot, () if reservation is None else reservation.workers
        if queue.is_returning:
            return None
        if not queue.key.shape.gang_size:
            return []
        if snapshot.quotas.left(queue, is_reserved=bool(held)) < queue.members:
            return None
        names = held or tuple(islice(snapshot.memory.contacts.claims, WORKERS_MAX + queue.members))
        others = (worker for worker in map(snapshot.fleet.__getitem__, names) if worker is not self._claimer)
        search = RoomSearch(snapshot, queue, reservation)
        ready = [one for one in others if has_asked_since(one, queue) and search.can_start(one)]
        earlier = () if held else self._reserver.earlier_elsewhere(queue)
        ready = [one for one in ready if not one.would_delay_any(queue, earlier)]
        return ready[: queue.members - 1] if len(ready) + 1 >= queue.members else None

    def finish(self) -> Plan:
        """Name the item of each reservation. A queue's first item gets the one that should have room first."""
        reservations = []
        for queue, reservation in sorted(self._snapshot.holds, key=_by_progress):
            name = queue.first_name(self._snapshot.tables)
            reservations.append(reservation if reservation.item == name else reservation._replace(item=name))
            queue.skip()
        self._plan.reservations = tuple(reservations)
        self._plan.timed_out, self._plan.absent = self._reserver.timed_out, self._reserver.absent
        return self._plan


def _needs_own_claim(queue: Queue, worker: Worker, reservation: Reservation | None) -> bool:
    if queue.key.shape.gang_size or worker.model_for(queue, reservation):
        return True
    return worker.demand_of(queue).shared_gpu is not None


def _count_in_room_of(item: Queue, engine: Queue, worker: Worker) -> int:
    """Return how many engines would fill the room in which an item fits now; one if it does not fit."""
    fits = item.kind.account[0] == engine.kind.account[0] and worker.room.fits(item.kind.demand)
    return math.ceil(item.kind.size / engine.kind.size) if fits else 1


def _of_same_rivals(job: Queue, poorer: Iterable[Queue], queues: Iterable[Queue]) -> list[Queue]:
    """A job gives its turn to accounts. Their own order decides which of their queues gets it."""
    rivals = {rivals_of(job.kind.account, one.kind.account)[1] for one in poorer}
    return [one for one in queues if not rivals.isdisjoint(levels_of(one.kind.account))]


def _by_progress(hold: Hold) -> tuple[object, ...]:
    reservation = hold.reservation
    return not reservation.is_stopping, reservation.awaits, reservation.first_log_ms, reservation.workers
