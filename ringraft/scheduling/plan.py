"""One pass of the scheduler. It deals the fleet afresh, one item at a time, and guesses no run time.

1. Order. The party that stands lowest goes next: first among submitters, then among one's kinds of work and loops.
   Its *standing* is the GPUs that it holds, plus its debt (``ledger.py``), over its weight.
2. Own work. Within one kind of work, priority decides, and then age. A loop's training and matches go before its
   self-play, and may stop its engines for one item of each.
3. Start. An item starts if it fits. A slot, a limit and a quota are part of that.
4. Take. Otherwise it may take room from those who would afterwards still stand at least as high as it does, on the
   workers and GPUs where least is in the way. If only engines are, they stop. It pays for their warm-ups, and goes
   first there.
5. Reserve. If more is in the way, it waits for that. No job may use its room meanwhile. Engines may, and so may the
   items of loops, campaigns and matches while it waits for a job (``Length``).
6. Waiting counts. If nothing like a party's next item runs, a credit comes off what the party holds: the item's size
   (less if one like it ran within a turn), a quarter of that for each turn of waiting, and what no rival could use.
7. A loop's places. Between two stages, a loop keeps its last place for a minute. A training waits for the worker that
   has its files, unless a job is in its way there. While its files are stored, self-play may run, but no engine.
8. CPUs. Work without GPUs is dealt last, by the same rules and in CPUs. After a turn with nothing like it running, it
   goes first, and may take room from GPU work.
9. Preemption. With ``preempt_margin``, anybody so much more urgent may stop a job that has a checkpoint like an engine,
   also past a less urgent reservation. Such a job is dealt after that item, and takes no room where that one waits.
"""

from __future__ import annotations

import math
from bisect import insort
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import IntEnum, auto
from functools import partial
from itertools import tee
from typing import Final, NamedTuple

from ringraft.scheduling.census import Queue
from ringraft.scheduling.room import Room
from ringraft.scheduling.snapshot import Snapshot
from ringraft.scheduling.work import (
    CPU,
    GPU,
    KIND,
    SOURCE,
    SUBMITTER,
    Length,
    Party,
    Work,
    is_loop,
    levels_of,
    rivals_of,
)
from ringraft.scheduling.workers import Worker
from ringraft.state.queue.decide.reservations import has_checkpoint, is_preemptible
from ringraft.state.queue.decide.restarts import may_restart
from ringraft.state.queue.storage.indexes import priority_at
from ringraft.state.records import Item, Reservation
from ringraft.state.training.continuous import SELFPLAY
from ringraft.state.training.games import TRAINING

AGING_TURNS: Final = 4
TRAINER_WAIT_MS_MAX: Final = 1_800_000
"""Three times as long as a campaign's item takes by default."""
STAGE_RANKS: Final = {TRAINING: 0, SELFPLAY: 2}
"""The order of one loop's work. Its matches come between these."""
ROUNDING: Final = 1e-9

DECISIONS_MAX: Final = 256
SEARCHES_MAX: Final = 512
"""Once a pass has looked for room to take on this many workers, the other items get only free room."""
PARTY_WAITS_MAX: Final = 4
"""The same holds for a party's further queues, once this many of them must wait."""


class Action(IntEnum):
    START = auto()
    STOP = auto()
    """It starts once the stops, exits and uploads are over."""
    RESERVE = auto()
    NO_ROOM = auto()
    NO_LEASE = auto()
    NO_WORKER = auto()


class Tier(IntEnum):
    LATE_CPU = auto()
    GPU = auto()
    CPU = auto()
    HELD = auto()


@dataclass(slots=True, eq=False)
class Candidate:
    """A waiting item."""

    queue: Queue
    position: int
    place: int
    """Its sort key: by priority, and then by age."""
    work_id: str
    is_first: bool
    """Whether nothing like it runs, or was dealt."""
    bonus: float | None = None
    """What its wait takes off its party's standing, if rule 6 holds for it."""
    is_late: bool = False

    @property
    def priority(self) -> int:
        return priority_at(self.place)


class Place(NamedTuple):
    worker: Worker
    in_way: Sequence[Work] = ()
    awaits: Length = Length.ENGINE
    """The longest of that work which must end by itself. ``ENGINE`` if stops are enough."""
    starting: Work | None = None
    """The item with its GPUs, if it can start now."""


@dataclass(slots=True, eq=False)
class Decision:
    item: Candidate
    action: Action
    places: Sequence[Place] = ()
    """One for each member of a gang."""
    in_way: Sequence[Work] = ()
    """What must end first: on those workers, and elsewhere for a lease."""
    begun: Reservation | None = None
    is_on_trainer: bool = False

    @property
    def workers(self) -> tuple[str, ...]:
        return tuple(place.worker.name for place in self.places)

    @property
    def awaits(self) -> Length:
        return max((place.awaits for place in self.places), default=Length.ENGINE)

    @property
    def holds_workers(self) -> bool:
        """A single item that merely waits for the next free place holds nothing."""
        if self.action is Action.STOP or (self.places and self.item.queue.key.shape.gang_size):
            return True
        return self.action is Action.RESERVE and any(place.worker.has_refused for place in self.places)


@dataclass(slots=True)
class Plan:
    snapshot: Snapshot
    decisions: list[Decision] = field(default_factory=list)
    """In the order in which they were made. A queue's last one may say why it gets no more."""
    kept: dict[str, str] = field(default_factory=dict)
    """The loop for whose next stage each worker keeps a place."""


def plan(snapshot: Snapshot, *, claiming: str = "", reporting: Item | None = None) -> Plan:
    """Deal the fleet.

    The worker that is ``claiming`` gets the first items that fit there, and the pass ends when it can get no more.
    Of equally cheap stops, that of the ``reporting`` engine wins.
    """
    return _Pass(snapshot, claiming, reporting).deal()


class _Pass:
    def __init__(self, snapshot: Snapshot, claiming: str, reporting: Item | None) -> None:
        self._snapshot, self._tables, self._plan = snapshot, snapshot.tables, Plan(snapshot)
        self._claimer = snapshot.worker(claiming) if claiming else None
        self._reporting = reporting
        self._asking = claiming if reporting is None else reporting.holders()[0]
        self._lines: dict[Party, list[Candidate]] = {}
        """For each party, the next item of each of its queues, in its own order."""
        self._waits = Counter[Party]()
        self._searches = 0
        self._claimed = 0

    def deal(self) -> Plan:
        if not self._may_claim_more(self._snapshot.queues):
            return self._plan
        self._form_lines()
        self._keep_places()
        self._finish_stops()
        while self._lines and len(self._plan.decisions) < DECISIONS_MAX:
            if not self._may_claim_more(item.queue for line in self._lines.values() for item in line):
                break
            self._enter(self._decide(self._next_item()))
        return self._plan

    def _may_claim_more(self, queues: Iterable[Queue]) -> bool:
        claimer = self._claimer
        if claimer is None:
            return True
        if claimer.open_claim is None or self._claimed >= claimer.open_claim.claim.max_items:
            return False
        return any(claimer.now.fits(queue.work) and claimer.suits(queue) for queue in queues)

    # -- who goes next: rules 1, 2, 6, 8 and 9 -----------------------------------------------------------------

    def _form_lines(self) -> None:
        snapshot = self._snapshot
        for queue in snapshot.queues:
            position = snapshot.granted[queue.key]
            if position < queue.count:
                item = Candidate(queue, position, *queue.entry_at(position), is_first=not snapshot.is_running(queue))
                self._lines.setdefault(queue.work.party, []).append(item)
        self._loop_priorities: defaultdict[Party, int] = defaultdict(int)
        for party, line in self._lines.items():
            line.sort(key=_own_order)
            first = next((item for item in line if snapshot.has_workers(item.queue, self._asking)), line[0])
            if first.is_first:
                self._credit_wait(first)
            if is_loop(party[-1]):
                self._loop_priorities[party[:KIND]] = max(self._loop_priorities[party[:KIND]], line[-1].priority)

    def _credit_wait(self, item: Candidate) -> None:
        snapshot, queue = self._snapshot, item.queue
        waited_turns = snapshot.waited_ms(queue) / snapshot.turn_ms
        head_start = min(1, snapshot.away_ms(queue) / snapshot.turn_ms)
        if queue.key.copy_of and not queue.takes_only_free_room:
            head_start = 2  # Neither a hung run nor its copy counts.
        item.bonus = math.ceil(queue.work.size) * queue.members * (head_start + waited_turns / AGING_TURNS)
        item.is_late = waited_turns >= 1

    def _next_item(self) -> Candidate:
        firsts = [line[0] for line in self._lines.values()]
        return self._lowest_of([item for item in firsts if not self._preemptors_of(item, firsts)])

    def _preemptors_of(self, item: Candidate, others: Iterable[Candidate]) -> list[Candidate]:
        """Return those that could preempt the item as soon as it had started."""
        job = self._tables.items.get(item.work_id) if self._tables.limits.preempt_margin else None
        if job is None or item.queue.work.length is not Length.JOB or not has_checkpoint(job):
            return []
        return [other for other in others if self._outranks(other, job)]

    def _lowest_of(self, items: list[Candidate]) -> Candidate:
        """Each kind of work puts one item forward, and then each submitter."""
        for level in (SOURCE, KIND, SUBMITTER):
            families: defaultdict[Party, list[Candidate]] = defaultdict(list)
            for item in items:
                families[item.queue.work.party[: level - 1]].append(item)
            order = partial(self._order, level)
            items = [family[0] if len(family) == 1 else min(family, key=order) for family in families.values()]
        return min(items, key=_tier_of)

    def _order(self, level: int, item: Candidate) -> tuple[Tier, int, float, int]:
        party = item.queue.work.party[:level]
        urgency = self._priority_among_sources(party, item.priority) if level == SOURCE else 0
        return _tier_of(item), -urgency, self._standing_for(item, party), item.place

    def _standing_for(self, item: Candidate, party: Party, change: float = 0) -> float:
        """Return the standing of one of the item's own parties, with the relief of rule 6."""
        if item.bonus is not None:
            change -= item.bonus + self._snapshot.memory.ledger.unwanted(party)
        return self._snapshot.standing(party, change)

    def _priority_among_sources(self, party: Party, priority: int) -> int:
        """A variant's loops all rank as their most urgent one, so that they share its time."""
        return self._loop_priorities.get(party[:KIND], priority) if is_loop(party[-1]) else priority

    # -- what it gets: rules 3 to 5, and 7 ---------------------------------------------------------------------

    def _keep_places(self) -> None:
        for loop_id, work in self._snapshot.places_between_stages():
            worker = self._snapshot.worker(work.worker)
            worker.soon.add(work)
            worker.arriving.append(work)
            for level in levels_of(work.party):
                self._snapshot.held[level] += work.size
            self._plan.kept[worker.name] = loop_id

    def _finish_stops(self) -> None:
        """Each item for which a stop has begun keeps its workers, as long as stops are enough there."""
        for begun in self._snapshot.memory.begun:
            waiting = (item for line in self._lines.values() for item in line)
            if (item := next((item for item in waiting if item.queue.key == begun.queue), None)) is not None:
                decision = self._decide_among(item, map(self._snapshot.worker, begun.workers), begun)
                if decision.action in (Action.START, Action.STOP):
                    self._enter(decision)

    def _decide(self, item: Candidate) -> Decision:
        snapshot, queue = self._snapshot, item.queue
        trainer = snapshot.trainer_of(queue)
        if trainer is not None and snapshot.waited_ms(queue) < TRAINER_WAIT_MS_MAX:
            decision = self._decide_among(item, [trainer])
            if decision.places and decision.awaits < Length.JOB:
                decision.is_on_trainer = True
                return decision
        if queue.key.copy_of and queue.takes_only_free_room and self._claimer is not None:
            return self._decide_among(item, [self._claimer])
        if not snapshot.has_workers(queue, self._asking):
            return Decision(item, Action.NO_WORKER)
        return self._decide_among(item, snapshot.candidates_for(queue, self._asking))

    def _decide_among(self, item: Candidate, workers: Iterable[Worker], begun: Reservation | None = None) -> Decision:
        queue, (for_starts, for_stops) = item.queue, tee(workers)
        places = self._find_free_places(queue, for_starts)
        if len(places) < queue.members and (begun is not None or self._may_search(queue)):
            others = [worker for worker in for_stops if all(worker is not place.worker for place in places)]
            places += self._find_places_to_take(item, others, queue.members - len(places), is_begun=begun is not None)
        in_way = [work for place in places for work in place.in_way]
        if (for_leases := self._find_leases_to_take(item, in_way, is_begun=begun is not None)) is None:
            return Decision(item, Action.NO_LEASE)
        if len(places) < queue.members:
            return Decision(item, Action.NO_ROOM)
        has_leases = bool(queue.key.copy_of) or self._snapshot.leases_of(queue.key.shape.submitter).now >= queue.members
        if any(place.awaits for place in places):
            action = Action.RESERVE
        elif has_leases and not for_leases and all(place.starting for place in places):
            action = Action.START
        else:
            action = Action.STOP
        return Decision(item, action, places, [*in_way, *for_leases], begun)

    def _may_search(self, queue: Queue) -> bool:
        has_time = self._searches < SEARCHES_MAX and self._waits[queue.work.party] < PARTY_WAITS_MAX
        return has_time and not queue.takes_only_free_room

    def _find_free_places(self, queue: Queue, workers: Iterable[Worker]) -> list[Place]:
        """Rule 3. A gang prefers the workers that have asked since it was added."""
        if queue.members > 1:
            workers = sorted(workers, key=lambda worker: not worker.has_asked_for(queue))
        places = []
        for worker in workers:
            if worker.now.fits(queue.work) and worker.suits(queue) and (work := self._start_on(worker, queue)):
                places.append(Place(worker, starting=work))
                if len(places) == queue.members:
                    break
        return places

    def _start_on(self, worker: Worker, queue: Queue) -> Work | None:
        """Return the item with GPUs that are free now, and that no earlier item is to get."""
        may_name_model = not (queue.key.shape.gang_size or queue.key.copy_of)
        for work in worker.ways_to_start(queue.work, may_name_model=may_name_model):
            if all(room.fits(work) for room in _rooms_for(worker, work)):
                return work
        worker.has_refused = True
        return None

    def _find_places_to_take(
        self, item: Candidate, workers: list[Worker], count: int, *, is_begun: bool
    ) -> list[Place]:
        """Rules 4 and 5. Return up to ``count`` places, where least is in the way."""
        waiting = (decision.item for decision in self._plan.decisions if decision.action > Action.STOP)
        urgent = [other.queue for other in self._preemptors_of(item, waiting)]
        suitable = [worker for worker in workers if worker.suits(item.queue) and not any(map(worker.suits, urgent))]
        self._searches += len(suitable)
        places: list[Place] = []
        taken: list[Work] = []
        for cheapest in self._places_by_cost(item, suitable, is_begun):
            # What a gang takes for its other members counts too.
            place = self._place_on(cheapest.worker, item, taken, is_begun) if taken else cheapest
            if place is not None:
                places.append(place)
                taken += place.in_way
            if len(places) == count:
                break
        return places

    def _places_by_cost(self, item: Candidate, workers: list[Worker], is_begun: bool) -> Iterator[Place]:
        """Any stop is cheaper than a wait. So the other workers are searched only if stops yield too few places."""

        def sorted_places(among: Iterable[Worker]) -> list[Place]:
            places = filter(None, (self._place_on(worker, item, [], is_begun) for worker in among))
            return sorted(places, key=lambda place: self._cost_of(place, item))

        promising = sorted_places(worker for worker in workers if self._fits_after_stops(item, worker))
        by_stops = {place.worker: place for place in promising if not place.awaits}
        yield from by_stops.values()
        yield from sorted_places(worker for worker in workers if worker not in by_stops)

    def _fits_after_stops(self, item: Candidate, worker: Worker) -> bool:
        stoppable = [work for work in worker.running if not self._wait_for(work, item)]
        return worker.soon.fits_without(stoppable, item.queue.work)

    def _place_on(self, worker: Worker, item: Candidate, taken: list[Work], is_begun: bool) -> Place | None:
        """Return the cheapest work there whose room the item may take, and which would be enough."""
        work, rooms = item.queue.work, _rooms_for(worker, item.queue.work)
        may_pass = item.priority > worker.reserved_priority
        if may_pass and any(self._preempts(item, other) for other in worker.running) and not worker.soon.fits(work):
            rooms = (worker.soon,)

        def fits_without(leaving: list[Work]) -> bool:
            return all(room.fits_without(leaving, work) for room in rooms)

        if fits_without([]):
            return None if worker.now.fits(work) else Place(worker)
        in_way: list[Work] = []
        staying = (other for other in (*worker.running, *worker.arriving) if other not in worker.soon.gone)
        for victim in self._by_price(item, staying):
            if self._may_take(item, victim, [*taken, *in_way], is_begun):
                in_way.append(victim)
                if fits_without(in_way):
                    break
        else:
            return None
        for victim in in_way[-2::-1]:
            if fits_without(others := [other for other in in_way if other is not victim]):
                in_way = others
        return Place(worker, in_way, max(self._wait_for(victim, item) for victim in in_way))

    def _find_leases_to_take(self, item: Candidate, in_way: list[Work], *, is_begun: bool) -> list[Work] | None:
        """Return what else must stop, on any worker, for the item to be within its quota. None if no stops do."""
        submitter = item.queue.key.shape.submitter
        freed = sum(work.key.shape.submitter == submitter for work in in_way)
        missing = item.queue.members - self._snapshot.leases_of(submitter).soon - freed
        if missing <= 0 or item.queue.key.copy_of:
            return []
        if not (is_begun or self._may_search(item.queue)):
            return None
        workers = self._snapshot.busy_workers()
        self._searches += len(workers)
        running = (work for worker in workers for work in worker.running if work not in worker.soon.gone)
        own = (work for work in running if work.key.shape.submitter == submitter and work not in in_way)
        stoppable = (work for work in own if not self._wait_for(work, item))
        victims: list[Work] = []
        for victim in self._by_price(item, stoppable):
            if self._may_take(item, victim, [*in_way, *victims], is_begun):
                victims.append(victim)
                if len(victims) >= missing:
                    return victims
        return None

    # -- whose room it may take: rules 2, 4, 8 and 9 -----------------------------------------------------------

    def _may_take(self, item: Candidate, victim: Work, taken: list[Work], is_begun: bool) -> bool:
        """``taken`` is what the item takes besides."""
        work = item.queue.work
        if self._preempts(item, victim):
            return True
        if work.party == victim.party and victim.length is Length.ENGINE:
            return work.length is not Length.ENGINE and (item.is_first or is_begun)
        if work.party == victim.party or (is_begun and victim.length is Length.ENGINE):
            return True
        if work.party[0] != victim.party[0]:
            return work.party[0] == GPU or item.is_late
        own, other = rivals_of(work.party, victim.party)
        if len(own) == SOURCE and not (is_loop(own[-1]) and is_loop(other[-1])):
            if victim.item is None:
                return False
            urgency = self._priority_among_sources(own, item.priority)
            if urgency != (rivals_urgency := self._priority_among_sources(other, victim.item.priority)):
                return urgency > rivals_urgency
        gained, lost = 0.0, 0.0
        for leaving in (*taken, victim):
            party = leaving.party[: len(own)]
            if party == own:
                gained -= leaving.size
            elif party[0] == own[0]:
                gained += leaving.size
                lost += leaving.size * (party == other)
        return self._standing_for(item, own, gained) <= self._snapshot.standing(other, -lost) + ROUNDING

    def _preempts(self, item: Candidate, victim: Work) -> bool:
        job = victim.item if self._tables.limits.preempt_margin else None
        if job is None or victim.length is Length.ENGINE or not self._outranks(item, job):
            return False
        return is_preemptible(job) and may_restart(job)

    def _outranks(self, item: Candidate, job: Item) -> bool:
        """A campaign, or a loop's self-play, preempts nothing. The job would take its place back by the shares."""
        margin, work = self._tables.limits.preempt_margin, item.queue.work
        return 0 < margin <= item.priority - job.priority and (work.is_loop_stage or not work.key.source)

    def _wait_for(self, victim: Work, item: Candidate) -> Length:
        if victim.item is None:
            return max(victim.length, Length.STAGE)  # An engine that is yet to start cannot be stopped.
        return Length.ENGINE if self._preempts(item, victim) else victim.length

    def _by_price(self, item: Candidate, victims: Iterable[Work]) -> list[Work]:
        """Sort work by what it costs to take its room. Of equally long work, that on one GPU stays together."""
        by_gpu: defaultdict[object, list[Work]] = defaultdict(list)
        for victim in victims:
            by_gpu[victim if victim.shared_gpu is None else (victim.worker, victim.shared_gpu)].append(victim)
        prices = {}
        for sharers in by_gpu.values():
            gpu_price = self._price_of_gpu(sharers, item)
            for victim in sharers:
                job = victim.item
                preempted_priority = job.priority if job is not None and self._preempts(item, victim) else -1
                kind = self._wait_for(victim, item), victim.length, preempted_priority
                prices[victim] = kind, gpu_price, self._price_of_gpu([victim], item)
        return sorted(prices, key=prices.__getitem__)

    def _price_of_gpu(self, sharers: list[Work], item: Candidate) -> tuple[float, ...]:
        """Return a sort key for emptying one GPU. The emptiest goes first, so stops go on where they have begun."""
        parts = {work: 1 if work.shared_gpu is None else work.size for work in sharers}
        awaited = math.fsum(part for work, part in parts.items() if self._wait_for(work, item))
        richness = min(round(self._snapshot.standing(work.party)) for work in sharers)
        is_silent = all(work.item is not self._reporting for work in sharers)
        return awaited, math.fsum(parts.values()), -richness, is_silent, -max(map(_youth_of, sharers))

    def _cost_of(self, place: Place, item: Candidate) -> tuple[object, ...]:
        """Return a sort key among workers. Only a stop depends on who asks, so a reservation stays where it is."""
        awaited = sum(work.size for work in place.in_way if self._wait_for(work, item))
        preempted = (work.item for work in place.in_way if self._preempts(item, work))
        preempted_priority = max((job.priority for job in preempted if job is not None), default=-1)
        taken = sum(work.size for work in place.in_way)
        richness = max((round(self._snapshot.standing(work.party)) for work in place.in_way), default=0)
        is_silent = bool(place.awaits) or all(work.item is not self._reporting for work in place.in_way)
        cost = place.awaits, awaited, preempted_priority, taken, bool(place.in_way), -richness
        return *cost, is_silent, place.worker.name

    # -- entering a decision -----------------------------------------------------------------------------------

    def _enter(self, decision: Decision) -> None:
        item, queue = decision.item, decision.item.queue
        self._plan.decisions.append(decision)
        self._count_leases(decision)
        line = self._lines[queue.work.party]
        line.remove(item)
        if decision.action in (Action.START, Action.STOP):
            self._count_start(decision)
            if (position := item.position + 1) < queue.count:
                insort(line, Candidate(queue, position, *queue.entry_at(position), is_first=False), key=_own_order)
        else:
            self._waits[queue.work.party] += 1
            for place in decision.places:
                _reserve(place, item, decision.awaits)
        if not line:
            del self._lines[queue.work.party]

    def _count_start(self, decision: Decision) -> None:
        snapshot, queue = self._snapshot, decision.item.queue
        for victim in decision.in_way:
            worker = snapshot.worker(victim.worker)
            worker.soon = worker.soon.without([victim])
            worker.later = worker.later and worker.later.without([victim])
            for level in levels_of(victim.party):
                snapshot.held[level] -= victim.size
        for worker, _, _, starting in decision.places:
            work = starting or worker.place(queue.work, worker.soon.shared_gpu_for(queue.work))
            for room in (rooms := _rooms_for(worker, work)):
                room.add(work)
            if work.length is Length.STAGE and (worker.later is None or len(rooms) > 1):
                worker.arriving.append(work)
            if decision.action is Action.START:
                worker.now.add(work)
                self._claimed += worker is self._claimer
            else:
                worker.promised.append(work)
        for level in levels_of(queue.work.party):
            snapshot.held[level] += queue.members * queue.work.size

    def _count_leases(self, decision: Decision) -> None:
        """An item that waits keeps the leases that it needs from its submitter's later items."""
        queue = decision.item.queue
        if decision.action in (Action.NO_ROOM, Action.NO_WORKER):
            return
        leases, needed = self._snapshot.leases_of(queue.key.shape.submitter), queue.members
        if decision.action in (Action.START, Action.STOP):
            for victim in decision.in_way:
                self._snapshot.leases_of(victim.key.shape.submitter).soon += 1
            leases.soon -= needed
        else:
            needed -= sum(work.key.shape.submitter == queue.key.shape.submitter for work in decision.in_way)
            leases.soon -= max(0, min(needed, leases.soon))
        leases.now = min(leases.now - (decision.action is Action.START) * needed, leases.soon)


def _own_order(item: Candidate) -> tuple[int, int]:
    """Rule 2. A copy goes before all other work of its loop."""
    key = item.queue.key
    if key.copy_of:
        return -1, STAGE_RANKS.get(key.shape.work_type, 1)
    return STAGE_RANKS.get(key.shape.work_type, 1), item.place


def _youth_of(work: Work) -> float:
    """Tokens rise with time. Work that was only dealt is the youngest."""
    if work.item is None or work.item.grant is None:
        return math.inf
    return work.item.grant.token


def _tier_of(item: Candidate) -> Tier:
    """Rule 8. A held campaign gets only what nobody else wants."""
    if item.queue.takes_only_free_room and item.queue.key.campaign:
        return Tier.HELD
    if item.queue.work.party[0] == CPU:
        return Tier.LATE_CPU if item.is_late else Tier.CPU
    return Tier.GPU


def _rooms_for(worker: Worker, work: Work) -> tuple[Room, ...]:
    """Rule 5. Return the rooms that an item must fit into. Shorter work ignores a reservation."""
    if worker.later is None or work.length < worker.awaits:
        return (worker.soon,)
    return worker.soon, worker.later


def _reserve(place: Place, item: Candidate, awaits: Length) -> None:
    worker, work = place.worker, item.queue.work
    worker.reserved_priority = max(worker.reserved_priority, item.priority)
    worker.later = (worker.later or worker.soon).without(place.in_way)
    reserved = worker.place(work, worker.later.shared_gpu_for(work))
    worker.later.add(reserved)
    worker.promised.append(reserved)
    worker.awaits = min(worker.awaits, awaits)
