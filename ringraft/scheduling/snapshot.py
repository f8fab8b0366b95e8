"""The input of one pass: the queues, workers, shares and quotas, from the state and from the leader's memory."""

from __future__ import annotations

import math
from bisect import insort
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from heapq import nlargest
from itertools import filterfalse, islice
from typing import Final, NamedTuple

from ringraft.scheduling.capacity import WORKERS_MAX, Capacity
from ringraft.scheduling.queues import Kind, Kinds, Queue, is_active, is_loop, waiting_queues
from ringraft.scheduling.quotas import Quotas
from ringraft.scheduling.revoked import RevokedPrograms
from ringraft.scheduling.room import Demand, Length, gpu_count, gpus_of
from ringraft.scheduling.shares import ROUNDING, Shares, is_late, rivals_of, set_weight_of, weights_of
from ringraft.scheduling.starvation import SIBLINGS_MAX, mark_restricted
from ringraft.scheduling.usage import CPU, GPU, KIND, SOURCE, Account, Holdings, Ledger, levels_of
from ringraft.scheduling.workers import Contacts, Fleet, Hold, Round, Worker
from ringraft.state.matching import need_of
from ringraft.state.queue.scheduling.policy import is_drained
from ringraft.state.records import Item, LedgerRecord, QueueKey, QueueWait, Reservation, ShapeKey, source_of
from ringraft.state.tables import Tables

RECORDED_WAITS_MAX: Final = 64


class Backfill(NamedTuple):
    """The start of an engine beside reservations that wait. They let it pass because they can stop it."""

    passed: frozenset[int]
    """Their ``first_log_ms``."""
    is_in_way: bool
    """Whether it has got room that they keep from jobs. It has then had no turn of its own."""
    log_ms: int


class Proposal(NamedTuple):
    """The choice in a claim that is on its way through the log."""

    workers: tuple[str, ...]
    """The claiming one first, and then a gang's other members."""
    counts: Counter[QueueKey]
    log_ms: int
    shared_gpu: int | None = None
    backfill: Backfill | None = None


class LoopPlace(NamedTuple):
    """Where a loop has last run a program."""

    worker: str
    demand: Demand
    submitter: str
    left_log_ms: int | None = None
    until_log_ms: int | None = None
    playing: int = 0
    ending_log_ms: int | None = None
    """How many items of self-play run, and when one last ended while the loop wanted no more."""
    training: ShapeKey | None = None
    """That of its next training. A loop with an end has not said, so it is that of its last one, or its game's."""
    with_gpu: tuple[str, Demand, int] | None = None
    """Its last place with a GPU, and when it last ran there."""
    plays_on_cpus: bool = False
    round: Round | None = None


@dataclass(slots=True)
class Memory:
    """What the leader keeps between passes. The reservations, the ledger and the waits also go into the log."""

    reservations: tuple[Reservation, ...] = ()
    ledger: Ledger = field(default_factory=Ledger)
    rounds: int = 0
    contacts: Contacts = field(default_factory=Contacts)
    proposals: list[Proposal] = field(default_factory=list)
    waiting_since_ms: dict[QueueKey, int] = field(default_factory=dict)
    queued_since_ms: dict[QueueKey, int] = field(default_factory=dict)
    """Since when each queue has waited with nothing running, and since when it has had ready items."""
    trainer_unready_since_ms: dict[QueueKey, int] = field(default_factory=dict)
    loop_places: dict[str, LoopPlace] = field(default_factory=dict)
    capacity: Capacity = field(default_factory=Capacity)
    interruptions: list[tuple[str, int]] = field(default_factory=list)
    """The ids of the items whose runs were cut short since the last pass, each with 1; with -1 if that was undone."""
    backfills: dict[int, Backfill] = field(default_factory=dict)
    """By the token of the item that each engine fills."""

    @classmethod
    def from_log(cls, tables: Tables, log_ms: int) -> Memory:
        recorded = tables.ledgers.get("") or LedgerRecord(())
        return cls(
            tables.logged_reservations,
            Ledger(recorded.accounts, log_ms),
            contacts=Contacts(log_ms),
            waiting_since_ms={one.queue: log_ms - one.waited_ms for one in recorded.waits},
            queued_since_ms={one.queue: log_ms - one.queued_ms for one in recorded.waits},
        )

    def waits_to_record(self, log_ms: int) -> tuple[QueueWait, ...]:
        """Return those of the queues that have waited longest."""
        waits = (
            QueueWait(key, log_ms - since_ms, log_ms - self.queued_since_ms[key])
            for key, since_ms in self.waiting_since_ms.items()
        )
        return tuple(nlargest(RECORDED_WAITS_MAX, waits, key=lambda one: one.waited_ms))

    def has_passed(self, token: int, first_log_ms: int | None) -> bool:
        """Return whether an engine has started as backfill of that reservation."""
        return token in self.backfills and first_log_ms in self.backfills[token].passed

    def is_backfilled(self, reservation: Reservation) -> bool:
        starts = (*self.backfills.values(), *(proposal.backfill for proposal in self.proposals))
        return any(one is not None and reservation.first_log_ms in one.passed for one in starts)


class Trial(NamedTuple):
    """A pass for a forecast, with the snapshot that it has left."""

    after: Snapshot
    starts: list[Queue]
    kept_for: Queue | None


class Snapshot:
    """A pass tries out its decisions on this view. Nothing that it does here changes the state."""

    def __init__(
        self,
        tables: Tables,
        memory: Memory,
        revoked: RevokedPrograms,
        log_ms: int,
        to_copy: Collection[Item],
        *,
        claiming: str = "",
        is_item_ending: bool = False,
    ) -> None:
        self.tables, self.memory, self.log_ms = tables, memory, log_ms
        self.wall_ms = tables.wall_ms + log_ms - tables.log_ms
        self.queues = {queue.key: queue for queue in waiting_queues(tables, to_copy, revoked.returning_items(tables))}
        self.returning = [queue for queue in self.queues.values() if queue.is_returning]
        self.holds: list[Hold] = []
        self._leases_taken = Counter[str]()
        self._revoked, self._to_copy, self._claiming = revoked, to_copy, claiming
        self.trials: dict[tuple[str, tuple[str, ...], int], Trial] = {}
        """By the worker, the ids of the items that have ended there, and the wait for that (``forecast``)."""

        memory.capacity.begin_pass(tables, memory.contacts.slots, memory.contacts.absent | memory.contacts.closed)
        shapes = defaultdict[ShapeKey, float](float)
        for (shape, _), running in tables.indexes.running.items():
            shapes[shape] += running
        for key, queue in self.queues.items():
            shapes[key.shape] += queue.count
        self.kinds = Kinds(tables, memory.capacity, shapes)
        self.fleet = Fleet(tables, memory.contacts, revoked, self.kinds, log_ms)
        self.fleet.queues = self.queues.values()
        self.fleet.is_item_ending = is_item_ending
        self.fleet.begun_stops = {token for one in memory.reservations if one.is_stopping for token in one.stops}
        for key, queue in self.queues.items():
            queue.kind = self.kinds.of(key.shape, key.source)
        self._leases = self._count_leases()
        kinds = (*self._leases, *(queue.kind for queue in self.queues.values()))
        accounts = dict.fromkeys(one.account for kind in kinds for one in kind.charged)
        self.shares = self.fleet.shares = Shares(tables, memory.ledger, accounts, log_ms)
        self.fleet.outdated = self._find_outdated()
        down = filter(self._is_down, memory.capacity.leaving[:WORKERS_MAX])
        self._live = self._leases - Counter(kind for name in down for kind in self._kinds_on(name))
        for kind, count in (self._live - Counter(self._lost_places())).items():
            self.shares.add(kind, count, is_outdated=kind in self.fleet.outdated)
        for key, queue in self.queues.items():
            is_served = self.shares.is_running(queue)
            queue.since_log_ms = log_ms if is_served else memory.waiting_since_ms.get(key, log_ms)
        for queue in self.queues.values():
            if (play := self._play_in_way_of(queue)) is not None:
                queue.kind = self.kinds.in_place_of(queue, play)
        self.quotas = Quotas(self.fleet, self.shares, self.holds, self._leases_taken)
        self.quotas.mark(self.queues.values(), self._leases)
        mark_restricted(self.fleet, self.queues.values(), shapes)
        for queue in self.queues.values():
            self.shares.note_waiting(queue)
            queue.cpu_rival = self._find_cpu_rival(queue)
            is_play = queue.kind.length is Length.ENGINE or (is_loop(queue.key.source) and not queue.is_loop_step)
            if is_play and queue.kind.demand.has_gpu and not queue.lacks_leases:
                self.fleet.play_queues.append(queue)
        self.quotas.mark_below_share(self.queues.values())
        self._ready = {queue: queue.count for queue in self.queues.values()}
        # A reservation ends with its item. If a queue has more reservations than items, the furthest along stay.
        for reservation in sorted(memory.reservations, key=lambda one: (not one.is_stopping, one.awaits > 0)):
            if (waiting := self.queues.get(reservation.queue)) is not None and waiting.count > 0:
                self.hold(waiting, reservation)

    def for_claim_of(self, name: str) -> Snapshot:
        """Return a new snapshot of the same moment."""
        return Snapshot(self.tables, self.memory, self._revoked, self.log_ms, self._to_copy, claiming=name)

    def free(self, name: str, items: Iterable[Item]) -> None:
        """Suppose that a worker claims, after these items have ended there and on their other workers."""
        self.fleet[name].free(None)
        for ended in items:
            names = ended.holders()
            for worker in map(self.fleet.__getitem__, names):
                worker.free(ended)
            self.shares.add(self.kinds.of(ended.spec.shape, source_of(ended.spec)), -len(names))
            self._leases_taken[ended.spec.submitter] -= len(names)
            for queue in (one for one in self.queues.values() if one.key.shape.submitter == ended.spec.submitter):
                queue.lacks_leases &= self.quotas.lacking(queue) > 0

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
                    self.fleet.starting[name] += [(kind, kind.demand._replace(shared_gpu=proposal.shared_gpu))] * count
                if key in self.queues:
                    self.queues[key].skip(count)
        if any(self.kinds.can_displace(shape, source) for shape, source in tables.indexes.running):
            leases.update(self._size_corrections())
        if any(kind.as_cpu_work for kind in leases):
            for kind in self._cpu_jobs_that_idle_no_gpu():
                leases.update({kind: -1, kind.charged[-1]: 1})
            leases = +leases
        return leases

    def _size_corrections(self) -> Iterator[Kind]:
        """Yield the difference for each job that keeps more or fewer GPUs on its own worker than its kind's size."""
        for worker in map(self.fleet.__getitem__, islice(self.tables.indexes.leases, WORKERS_MAX)):
            for item in worker.items if worker.node is not None and worker.node.is_up else ():
                shape, source = item.spec.shape, source_of(item.spec)
                kind, size = self.kinds.of(shape, source), self.kinds.size_on(worker.name, shape, source)
                if size != kind.size:
                    yield kind._replace(size=size - kind.size, footprint=max(kind.footprint, math.ceil(size)))

    def _lost_places(self) -> Iterator[Kind]:
        """Yield what is about to end: paused engines, and games on drained workers.

        If that counted as held, its owner would lose other places too.
        """
        for kind, count in self._live.items():
            if kind.length is Length.ENGINE and kind.account[-1] in self.fleet.paused:
                yield from [kind] * count
        for name in self.memory.capacity.leaving[:WORKERS_MAX]:
            for kind in self._kinds_on(name) if is_drained(self.tables, name) and not self._is_down(name) else ():
                if kind.demand.has_gpu and kind.length <= Length.SHORT:
                    yield kind
                elif kind.as_cpu_work is not None:
                    yield kind.as_cpu_work  # Its queue has no further place beside the GPUs there.

    def _kinds_on(self, name: str) -> Iterator[Kind]:
        return (self.kinds.of(item.spec.shape, source_of(item.spec)) for item in self.fleet[name].items)

    def _is_down(self, name: str) -> bool:
        node = self.tables.nodes.get(name)
        return node is not None and not node.is_up and name not in self.memory.contacts.unlisted

    def _play_in_way_of(self, step: Queue) -> Queue | None:
        """Return a loop's self-play on GPUs, if its first stage without them has no place beside that.

        Other work may have those places. It counts unless it should end within what a stop would lose.
        """
        if not step.is_cpu_step or self.shares.is_running(step):
            return None
        own = (one for one in self.queues.values() if one.key.source == step.key.source and not one.is_loop_step)
        if (play := next((one for one in own if one.kind.demand.has_gpu), None)) is None:
            return None
        patience_ms = 0 if is_late(step, self.log_ms) else self.shares.warm_up_ms(play.kind.account)
        for worker in self.workers_for(step):
            others = (one for one in worker.running if one.account[-1] != step.key.source)
            staying = [one for one in others if self.memory.ledger.expected_item_ms(one.account) > patience_ms]
            room = worker.room.without(one for one in worker.occupants if one not in staying)
            if worker.suits(play):
                room.fill(play.kind.demand)
            if room.fits(step.kind.demand):
                return None
        return play

    def _find_cpu_rival(self, job: Queue) -> Account | None:
        if job.kind.as_cpu_work is None or is_late(job, self.log_ms):
            return None
        own, capacity = job.kind.as_cpu_work.account, self.memory.capacity
        workers = set(capacity.places(self.tables, job.key.shape).workers)
        for other in islice((one for one in self.queues.values() if one.kind.account[0] == CPU), SIBLINGS_MAX):
            if other.kind.account != own and other.count > 0 and not (other.lacks_leases or other.is_throttled):
                is_behind = self.memory.ledger.lead_over(*rivals_of(own, other.kind.account)) > 0
                if is_behind and not workers.isdisjoint(capacity.places(self.tables, other.key.shape).workers):
                    return other.kind.account
        return None

    def _find_outdated(self) -> set[Kind]:
        wanted = {
            key.source: need_of(queue.kind.demand.requirements)
            for key, queue in self.queues.items()
            if key.campaign and queue.kind.length is Length.ENGINE
        }
        engines = (kind for kind in self._leases if kind.length is Length.ENGINE and kind.account[-1] in wanted)
        return {kind for kind in engines if need_of(kind.demand.requirements) != wanted[kind.account[-1]]}

    def _cpu_jobs_that_idle_no_gpu(self) -> Iterator[Kind]:
        """A worker's CPU jobs count for the GPUs that idle there, and for no more. A pass reads ``WORKERS_MAX``."""
        for name in filterfalse(self._is_down, islice(self.tables.indexes.leases, WORKERS_MAX)):
            idle = 0 if is_drained(self.tables, name) else self._unusable_gpus(self.fleet[name])
            for kind in self._kinds_on(name):
                if kind.as_cpu_work is not None:
                    if idle <= ROUNDING:
                        yield kind
                    idle -= kind.size

    def _unusable_gpus(self, worker: Worker) -> float:
        """Return the free GPUs that waiting work could use there if no work without GPUs ran, and cannot use now."""
        free = gpu_count(worker.capabilities) - sum(gpus_of(item.spec.new.requirements) for item in worker.items)
        if free <= ROUNDING:
            return 0
        waiting = (one.kind.demand for one in islice(self.queues.values(), SIBLINGS_MAX) if worker.suits(one))
        if not (demands := [one for one in waiting if one.has_gpu]):
            return free
        cleared = worker.room.without(one for one in worker.running if not one.demand.has_gpu)
        wanted, usable = (
            [room.without().fill(one) * gpus_of(one.requirements) for one in demands] for room in (cleared, worker.room)
        )
        is_held = any(one.awaits and worker.name in one.workers for one in self.memory.reservations)
        if worker.name == self._claiming and not is_held:
            return max(wanted) - max(usable)
        # A quota or a reservation may bar a kind that fits beside those jobs. So each kind counts alone.
        return max(most - now for most, now in zip(wanted, usable, strict=True))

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
        return self.fleet.items_with(reservation.stops, reservation.workers) if reservation.stops else []

    def revoked_before(self, hold: Hold) -> list[str]:
        """Return the items whose programs must exit, besides its stops, before a reserved item can start."""
        workers = map(self.fleet.__getitem__, hold.reservation.workers)
        demand = hold.queue.kind.demand.on_model(hold.reservation.gpu_name)
        return sorted({name for one in workers for name in one.revoked_in_way_of(demand, hold.reservation.stops)})

    def recent_shares(self, level: int) -> dict[Account, float]:
        """Return each account's part of its resource's recent usage. What it holds now counts for a moment."""
        usage, held = self.memory.ledger.accounts, self.holdings(()).held
        used = {one: usage[one].recent_ms + held.get(one, 0) for one in {*usage, *held} if len(one) == level}
        totals = {resource: sum(used[one] for one in used if one[0] == resource) for resource in (GPU, CPU)}
        return {account: used_ms / totals[account[0]] for account, used_ms in used.items() if totals[account[0]]}

    def weights_in_force(self) -> dict[Account, float]:
        """Return the weights of all that have work or recent usage. A campaign also has work between two items."""
        recent = [one for one, part in self.recent_shares(SOURCE).items() if round(part, 2)]
        sources = [one for one in self.shares.weights if len(one) == SOURCE]
        sources += (one for one in recent if is_active(self.tables, one[-1]))
        idle = {one[:KIND]: set_weight_of(self.tables, one[:KIND]) for one in recent}
        return idle | dict(sorted(weights_of(self.tables, sources).items()))

    def holdings(self, starts: Iterable[Queue]) -> Holdings:
        """Return what the accounts really hold after these starts, and which of them could use more."""
        leases, ready = self._live.copy(), self._ready.copy()
        for queue in starts:
            leases[queue.kind] += queue.members
            ready[queue] -= 1
        held, largest = dict.fromkeys(self.shares.weights, 0.0), Counter[Account]()
        for leased, count in (leases + Counter(self._exiting())).items():
            for kind in leased.charged:
                for level in levels_of(kind.account):
                    held[level] += count * kind.size
                    largest[level] = max(largest[level], kind.footprint)
        wanting = [queue for queue, count in ready.items() if count > 0 and self._could_grow(queue, leases[queue.kind])]
        waiting: set[Account] = set()
        for queue in wanting:
            for kind in queue.kind.charged:
                submitter, *below = levels_of(kind.account)
                waiting.update(below)  # At its quota, a submitter's kinds of work still wait for each other.
                if self.quotas.left(queue, is_reserved=True) >= queue.members:
                    waiting.add(submitter)
        unheard = defaultdict[Account, float](float)
        for kind, count in (self._leases - self._live).items():
            for level in levels_of(kind.account):
                unheard[level] += count * kind.size
        return Holdings(held, self.shares.weights, waiting, largest, unheard)

    def _exiting(self) -> Iterator[Kind]:
        """Yield the programs that still use their places without a lease, of the accounts that have other work."""
        for programs in islice(self.fleet.revoked.values(), WORKERS_MAX):
            kinds = (self.kinds.of(one.queue.shape, one.queue.source) for one in programs.values())
            yield from (kind for kind in kinds if all(one.account in self.shares.weights for one in kind.charged))

    def _could_grow(self, queue: Queue, leases: int) -> bool:
        if queue.is_throttled:
            return False
        if self.memory.contacts.unlisted:
            return True
        places = self.memory.capacity.places(self.tables, queue.key.shape)
        return len(places.workers) >= queue.members and leases + queue.members <= places.items
