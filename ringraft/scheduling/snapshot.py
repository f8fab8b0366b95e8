"""The input of one pass: the queues, the workers and the shares, from the state and from the leader's memory."""

from __future__ import annotations

from bisect import insort
from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import islice
from typing import Final, NamedTuple

from ringraft.scheduling.capacity import WORKERS_MAX, Capacity
from ringraft.scheduling.queues import Kind, Kinds, Queue, waiting_queues
from ringraft.scheduling.room import Demand, Length, Occupant
from ringraft.scheduling.shares import FIRST_PATIENCE_MS, PATIENCE_MS, Shares
from ringraft.scheduling.usage import CPU, GPU, Account, Holdings, Ledger, levels_of
from ringraft.scheduling.workers import Contacts, Fleet, Hold, Worker
from ringraft.state.matching import Need, need_of
from ringraft.state.model import Purpose
from ringraft.state.queue.decide.restarts import may_restart
from ringraft.state.queue.scheduling.policy import leases_left, share_of
from ringraft.state.records import Item, QueueKey, Reservation, ShapeKey, source_of
from ringraft.state.tables import Tables
from ringraft.state.training import loops
from ringraft.state.training.continuous import is_continuous
from ringraft.state.training.releases import FIRST_THAT_ASKS_EARLY, release_of

SIBLINGS_MAX: Final = 24
"""The queues among which a pass looks for an earlier item of the same account."""


class Proposal(NamedTuple):
    """The choice in a claim that is on its way through the log."""

    workers: tuple[str, ...]
    """The claiming one first, and then a gang's other members."""
    counts: Counter[QueueKey]
    log_ms: int


class LoopPlace(NamedTuple):
    """Where a loop has last run a program."""

    worker: str
    demand: Demand
    left_log_ms: int | None = None
    until_log_ms: int | None = None


@dataclass(slots=True)
class Memory:
    """What the leader keeps between passes. The first two also go into the log."""

    reservations: tuple[Reservation, ...] = ()
    ledger: Ledger = field(default_factory=Ledger)
    rounds: int = 0
    contacts: Contacts = field(default_factory=Contacts)
    proposals: list[Proposal] = field(default_factory=list)
    waiting_since_ms: dict[QueueKey, int] = field(default_factory=dict)
    trainer_unready_since_ms: dict[QueueKey, int] = field(default_factory=dict)
    loop_places: dict[str, LoopPlace] = field(default_factory=dict)
    capacity: Capacity = field(default_factory=Capacity)

    @classmethod
    def from_log(cls, tables: Tables, log_ms: int) -> Memory:
        recorded = tables.ledgers[""].accounts if tables.ledgers else ()
        return cls(tables.logged_reservations, Ledger(recorded, log_ms), contacts=Contacts(log_ms))


class Snapshot:
    """A pass tries out its decisions on this view. Nothing that it does here changes the state."""

    def __init__(self, tables: Tables, memory: Memory, log_ms: int, to_copy: Iterable[Item] = ()) -> None:
        self.tables, self.memory, self.log_ms = tables, memory, log_ms
        self.wall_ms = tables.wall_ms + log_ms - tables.log_ms
        self.queues = {queue.key: queue for queue in waiting_queues(tables, to_copy)}
        self.holds: list[Hold] = []
        self._leases_taken = Counter[str]()
        self._leases_of: dict[str, list[tuple[Worker, Item]]] = {}

        memory.capacity.begin_pass(tables, memory.contacts.slots)
        shapes = [*(shape for shape, _ in tables.indexes.running), *(key.shape for key in self.queues)]
        self.kinds = Kinds(tables, memory.capacity, shapes)
        self.fleet = Fleet(tables, memory.contacts, self.kinds, log_ms)
        for key, queue in self.queues.items():
            queue.kind = self.kinds.of(key.shape, key.source)
        self._leases = self._count_leases()
        kinds = (*self._leases, *(queue.kind for queue in self.queues.values()))
        self.shares = Shares(tables, memory.ledger, dict.fromkeys(kind.account for kind in kinds), log_ms)
        for kind, count in self._leases.items():
            self.shares.add(kind, count)
        for key, queue in self.queues.items():
            is_served = self.shares.is_running(queue)
            queue.since_log_ms = log_ms if is_served else memory.waiting_since_ms.get(key, log_ms)
            queue.is_restricted = queue.members > 1
            queue.lacks_leases = self._lacks_leases(queue)
        self._mark_restricted(shapes)
        for queue in self.queues.values():
            self.shares.note_waiting(queue)
            if queue.kind.length is Length.ENGINE and queue.kind.demand.has_gpu and not queue.lacks_leases:
                self.fleet.engine_queues.append(queue)
        self.first_in_quota = self._find_first_in_quota() if tables.shares else {}
        for queue in self.first_in_quota.values():
            queue.may_take_leases = queue.lacks_leases and self._may_free_leases(queue)
        self._ready = {queue: queue.count for queue in self.queues.values()}
        # A reservation ends with its item. If a queue has more reservations than items, the furthest along stay.
        for reservation in sorted(memory.reservations, key=lambda one: (not one.is_stopping, one.awaits > 0)):
            if (waiting := self.queues.get(reservation.queue)) is not None and waiting.count > 0:
                self.hold(waiting, reservation)

    def _lacks_leases(self, queue: Queue) -> bool:
        submitter = queue.key.shape.submitter
        lacking = queue.members - leases_left(self.tables, submitter)
        return lacking > 0 and lacking > self._count_uploads(submitter)

    def _mark_restricted(self, shapes: list[ShapeKey]) -> None:
        queues = [
            queue
            for queue in self.queues.values()
            if self.log_ms - queue.since_log_ms > FIRST_PATIENCE_MS or queue.kind.length is Length.ENGINE
        ]
        submitters = {queue.key.shape.submitter for queue in queues}
        workers: defaultdict[tuple[str, bool], set[str]] = defaultdict(set)
        least: dict[str, Need] = {}
        most_gpus = Counter[str]()
        for shape in dict.fromkeys(one for one in shapes if one.submitter in submitters):
            need = need_of(self.tables.requirements_of(shape))
            places = self.memory.capacity.places(self.tables, shape)
            workers[shape.submitter, need.gpus > 0].update(places.workers)
            most_gpus[shape.submitter] = max(most_gpus[shape.submitter], places.gpus)
            least[shape.submitter] = Need(*map(min, need, least.get(shape.submitter, need)))
        for queue in queues:
            shape = queue.key.shape
            own, other = need_of(queue.kind.demand.requirements), least[shape.submitter]
            needs_more = own.cpus > other.cpus or own.memory > other.memory or own.gpus > other.gpus == 0
            needs_more |= shape.work_type in self.fleet.limited_types
            places = self.memory.capacity.places(self.tables, shape)
            queue.is_confined = len(places.workers) < len(workers[shape.submitter, own.gpus > 0])
            queue.is_confined |= 0 < places.gpus < most_gpus[shape.submitter]
            queue.is_confined |= needs_more and not queue.key.source
            queue.is_behind_own = self._is_behind_own(queue)
            queue.is_restricted |= queue.is_confined or ((needs_more or own.gpus > other.gpus) and self.is_late(queue))

    def _is_behind_own(self, queue: Queue) -> bool:
        if queue.key.source:
            return False
        own = self.memory.capacity.places(self.tables, queue.key.shape)
        for other in islice(self.queues.values(), SIBLINGS_MAX):
            if other.place < queue.place and other.kind.account == queue.kind.account:
                places = self.memory.capacity.places(self.tables, other.key.shape)
                if places.gpus >= own.gpus and len(places.workers) >= other.members and not other.lacks_leases:
                    if set(own.workers) <= set(places.workers):
                        return True
        return False

    def _find_first_in_quota(self) -> dict[str, Queue]:
        """Return, for each submitter with a quota, its most urgent queue that could run and has nothing running."""
        first: dict[str, Queue] = {}
        for queue in sorted(self.queues.values(), key=lambda one: (-one.priority, one.since_log_ms, one.place)):
            shape = queue.key.shape
            if shape.submitter in first or queue.is_throttled or self._leases[queue.kind]:
                continue
            if queue.key.source and not queue.is_loop_step and not self.is_late(queue):
                continue
            quota = share_of(self.tables, shape.submitter, "leases") or 0
            if queue.members <= quota and queue.members <= len(self.memory.capacity.places(self.tables, shape).workers):
                first[shape.submitter] = queue
        return first

    def _may_free_leases(self, queue: Queue) -> bool:
        submitter = queue.key.shape.submitter
        own = (one for one in self.queues.values() if one.key.shape.submitter == submitter)
        is_urgent = all(queue.priority > one.priority for one in own if one.kind.length is Length.ENGINE)
        if not self.is_late(queue) and not is_urgent:
            return False
        engines = sum(self.shares.engines[resource, submitter] for resource in (GPU, CPU))
        return queue.kind.length is not Length.ENGINE and leases_left(self.tables, submitter) + engines >= queue.members

    def _count_leases(self) -> Counter[Kind]:
        """Count what runs, and what the proposed claims will start. Their items leave the queues."""
        tables, leases = self.tables, Counter[Kind]()
        for (shape, source), count in tables.indexes.running.items():
            leases[self.kinds.of(shape, source)] += count
        for work_id in tables.copies:
            if (item := tables.items.get(work_id)) is not None:
                leases[self.kinds.of(item.spec.shape, source_of(item.spec))] += 1
        for proposal in self.memory.proposals:
            for key, count in proposal.counts.items():
                kind = self.kinds.of(key.shape, key.source)
                leases[kind] += count * len(proposal.workers)
                self._leases_taken[key.shape.submitter] += count * len(proposal.workers)
                for name in proposal.workers:
                    self.fleet.starting[name] += [kind] * count
                if key in self.queues:
                    self.queues[key].skip(count)
        return leases

    def workers_for(self, queue: Queue) -> list[Worker]:
        return [worker for worker in self.candidates_for(queue) if worker.suits(queue)]

    def candidates_for(self, queue: Queue, asking: str | None = None) -> list[Worker]:
        return [self.fleet[name] for name in self.candidate_names(queue, asking)]

    def candidate_names(self, queue: Queue, asking: str | None = None) -> list[str]:
        """Return the workers on which to look for room. The one that asks comes first."""
        if queue.only_worker is not None:
            names = [queue.only_worker]
        else:
            listed = self.memory.capacity.places(self.tables, queue.key.shape).workers
            names = [
                *filter(None, [asking]),
                *listed,
                *sorted(self.memory.contacts.unlisted)[: WORKERS_MAX + queue.members],
            ]
        return list(dict.fromkeys(names))

    def quota_left(self, queue: Queue, *, is_reserved: bool = False) -> int:
        """Return how many more leases the queue may get of its submitter's quota."""
        submitter = queue.key.shape.submitter
        if not self.tables.shares or share_of(self.tables, submitter, "leases") is None:
            return leases_left(self.tables, submitter)
        left = leases_left(self.tables, submitter) - self._leases_taken[submitter]
        if not is_reserved:
            return left - sum(one.members for one in self.earlier_in_quota(queue))
        ready = (one for one, held in self.holds if one.key.shape.submitter == submitter and not held.awaits)
        return left - sum(one.members for one in ready if one.priority > queue.priority)

    def earlier_in_quota(self, queue: Queue) -> list[Queue]:
        """Return the queue of each item for which leases are kept from this one.

        A freed lease would otherwise always go to the work that fits the place where it was freed.
        """
        submitter = queue.key.shape.submitter
        earlier = [
            other
            for other, reservation in self.holds
            if other.key.shape.submitter == submitter and not (reservation.awaits and other.priority < queue.priority)
        ]
        first = self.first_in_quota.get(submitter, queue)
        if first is not queue and not self.shares.is_running(first):
            is_peer = first.priority == queue.priority or (queue.key.source and not queue.is_loop_step)
            if first.priority > queue.priority or (is_peer and self.is_late(first)):
                earlier.append(first)
        return earlier

    def leases_lacking(self, queue: Queue, own: Reservation | None) -> int:
        """Return how many leases the queue's first item lacks once the decided stops and short uploads are over."""
        submitter = queue.key.shape.submitter
        if not self.tables.shares or share_of(self.tables, submitter, "leases") is None:
            return 0
        left = self.quota_left(queue)
        if own is not None:
            others = (hold for hold in self.holds if hold.queue.key.shape.submitter == submitter)
            ready = (hold for hold in others if not hold.reservation.awaits)
            left = leases_left(self.tables, submitter) - self._leases_taken[submitter]
            left -= sum(hold.queue.members for hold in ready)
        if left >= queue.members:
            return 0
        stopping = sum(self.is_stopped(*engine) for engine in self.engines_of(submitter))
        return max(0, queue.members - left - stopping - self._count_uploads(submitter))

    def is_stopped(self, worker: Worker, engine: Occupant) -> bool:
        return worker.is_told_to_stop(engine) or any(engine.token in hold.reservation.stops for hold in self.holds)

    def is_exiting(self, engine: Item) -> bool:
        """Return whether an item's engine has been told to stop."""
        report = None if engine.grant is None else self.memory.contacts.engines.get(engine.grant.token)
        return report is not None and bool(report.stops_for)

    def engines_of(self, submitter: str) -> list[tuple[Worker, Occupant]]:
        workers = dict.fromkeys(worker for worker, _ in self._find_leases_of(submitter))
        running = ((worker, one) for worker in workers for one in worker.running)
        return [(worker, one) for worker, one in running if one.length is Length.ENGINE and one.account[1] == submitter]

    def _count_uploads(self, submitter: str) -> int:
        contacts = self.memory.contacts
        leases = self._find_leases_of(submitter) if contacts.exits else ()
        return sum(contacts.has_just_exited(item.exited_token, self.log_ms) for _, item in leases)

    def _find_leases_of(self, submitter: str) -> list[tuple[Worker, Item]]:
        """It reads all leases, so it is only for a submitter that is at its quota."""
        if submitter not in self._leases_of:
            items = self.tables.items
            leased = ((name, items[work_id]) for name, ids in self.tables.indexes.leases.items() for work_id in ids)
            own = [(self.fleet[name], item) for name, item in leased if item.spec.submitter == submitter]
            self._leases_of[submitter] = own
        return self._leases_of[submitter]

    def is_late(self, queue: Queue) -> bool:
        return self.log_ms - queue.since_log_ms > PATIENCE_MS

    def start(self, queue: Queue, workers: Iterable[Worker]) -> None:
        for worker in workers:
            worker.start(queue)
        queue.skip()
        self.shares.add(queue.kind, queue.members)
        self._leases_taken[queue.key.shape.submitter] += queue.members

    def hold(self, queue: Queue, reservation: Reservation) -> None:
        """Count a reservation as held by its account, and its stops as over."""
        hold = Hold(queue, reservation)
        insort(self.holds, hold, key=Hold.rank)
        for name in reservation.workers:
            insort(self.fleet.holds[name], hold, key=Hold.rank)
        self._count_hold(hold, 1)

    def release(self, hold: Hold) -> None:
        self.holds.remove(hold)
        for name in hold.reservation.workers:
            self.fleet.holds[name].remove(hold)
        self._count_hold(hold, -1)

    def _count_hold(self, hold: Hold, change: int) -> None:
        queue, reservation = hold
        queue.count -= change
        queue.served += 0 if reservation.awaits else change
        queue.awaiting += change if reservation.awaits else 0
        self.shares.add(queue.kind, change * queue.members, is_awaited=reservation.awaits > 0)
        for victim in self.victims_of(reservation):
            self.shares.add(self.kinds.of(victim.spec.shape, source_of(victim.spec)), -change)

    def victims_of(self, reservation: Reservation) -> list[Item]:
        """Return those of its stops that still run."""
        if not reservation.stops:
            return []
        running = [item for name in reservation.workers for item in self.fleet[name].items]
        submitter = reservation.queue.shape.submitter
        if self.tables.shares and share_of(self.tables, submitter, "leases") is not None:
            leases = self._find_leases_of(submitter)
            running += (item for one, item in leases if one.name not in reservation.workers and not item.has_exited)
        return [item for item in running if item.grant is not None and item.grant.token in reservation.stops]

    def slow_victims_of(self, reservation: Reservation) -> list[Item]:
        """Return those of its stops whose engines hear of that only when their items have their games."""
        queued = (item for item in self.victims_of(reservation) if item.spec.campaign is None)
        engines = (item for item in queued if is_continuous(self.tables, item) and not self.is_exiting(item))
        return [item for item in engines if not self._asks_early(item)]

    def _asks_early(self, engine: Item) -> bool:
        assert engine.grant is not None
        node = self.tables.nodes.get(engine.grant.node_id.lower())
        is_able = node is not None and (release_of(node.version) or 0) >= FIRST_THAT_ASKS_EARLY
        return is_able and loops.purpose_of(engine) is Purpose.PLAY and may_restart(engine)

    def recent_shares(self, level: int) -> dict[Account, float]:
        """Return each account's part of its resource's recent usage. What it holds now counts for a moment."""
        usage, held = self.memory.ledger.accounts, self.holdings(()).held
        used = {one: usage[one].recent_ms + held.get(one, 0) for one in {*usage, *held} if len(one) == level}
        totals = {resource: sum(used[one] for one in used if one[0] == resource) for resource in (GPU, CPU)}
        return {account: used_ms / totals[account[0]] for account, used_ms in used.items() if totals[account[0]]}

    def holdings(self, starts: Iterable[Queue]) -> Holdings:
        """Return what the accounts really hold after these starts, and which of them could use more."""
        leases, ready = self._leases.copy(), self._ready.copy()
        for queue in starts:
            leases[queue.kind] += queue.members
            ready[queue] -= 1
        held = dict.fromkeys(self.shares.weights, 0.0)
        for kind, count in leases.items():
            for level in levels_of(kind.account):
                held[level] += count * kind.size
        wanting = [queue for queue, count in ready.items() if count > 0 and self._could_grow(queue, leases[queue.kind])]
        waiting: set[Account] = set()
        for queue in wanting:
            submitter, *below = levels_of(queue.kind.account)
            waiting.update(below)  # At its quota, a submitter's kinds of work still wait for each other.
            if self.quota_left(queue, is_reserved=True) >= queue.members:
                waiting.add(submitter)
        return Holdings(held, self.shares.weights, waiting)

    def _could_grow(self, queue: Queue, leases: int) -> bool:
        if queue.is_throttled:
            return False
        if self.memory.contacts.unlisted:
            return True
        places = self.memory.capacity.places(self.tables, queue.key.shape)
        return len(places.workers) >= queue.members and leases + queue.members <= places.items
