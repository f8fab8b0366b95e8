"""A voter's state machine, with its listeners and waiting requests.

The consensus calls ``apply`` once per committed entry. ``apply`` runs the state machine and notifies the waiters; it
never blocks or raises.
"""

from __future__ import annotations

import asyncio
import contextlib
import heapq
import itertools
import logging
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Protocol
from weakref import WeakSet

from ringraft.base.clock import Clock
from ringraft.consensus.base import (
    BriefStatus,
    Consensus,
    Indeterminate,
    NotLeader,
    ProposalError,
    Role,
    Status,
    Unavailable,
)
from ringraft.replica.events import EventRing
from ringraft.replica.long_poll import RECLAIM_PAUSE_S, WaitingClaim, WaitingClaims
from ringraft.responses.work import WorkItem
from ringraft.scheduling import claims, copies
from ringraft.scheduling.plan import Plan
from ringraft.scheduling.scheduler import Scheduler
from ringraft.state.commands import Claim
from ringraft.state.encoding.versions import fit_to_version
from ringraft.state.machine import StateMachine
from ringraft.state.model import Applied, Command, Done, Entry, Epoch, Outcome, Rejected, WorkState
from ringraft.state.queue.scheduling.policy import DRAINING, is_drained
from ringraft.state.records import VoterTable
from ringraft.state.tables import Tables
from ringraft.telemetry import trace

log = logging.getLogger(__name__)

FINAL_STATES = frozenset({WorkState.COMPLETED.value, WorkState.FAILED.value, WorkState.CANCELLED.value})

FINAL_EVENTS = frozenset({"WORK_COMPLETED", "WORK_FAILED", "WORK_CANCELLED"})
"""Events that finish an item."""

ENDING_EVENTS = FINAL_EVENTS | {"WORK_RETIRED"}
"""Events that end a wait for an item."""

LOG_RESERVATIONS_S = 5.0

REASONS: dict[type[ProposalError], str] = {
    NotLeader: "not_leader",
    Unavailable: "unavailable",
    Indeterminate: "indeterminate",
}


class WaitersFull(Exception):
    """This node has reached its limit of waiting requests. The API answers 429."""

    def __init__(self, limit: int) -> None:
        super().__init__(
            f"{limit} requests are already waiting on this node (http.waiters_max); retry later, or without waiting"
        )
        self.limit = limit


class FinalItems(Protocol):
    """Receives finished items for archiving (``archive.backlog.Backlog``)."""

    def finished(self, index: int, work_id: str) -> None:
        """Report that the item became final in entry ``index``."""
        ...

    def reopened(self, index: int, work_id: str) -> None:
        """Report that the finished item was retried in entry ``index``."""
        ...

    def rescan(self, index: int) -> None:
        """Report that a snapshot at ``index`` replaced the state."""
        ...

    async def wait_stored(self, index: int) -> None:
        """Wait a bounded time until the items that finished up to entry ``index`` are archived."""
        ...


class Replica:
    """This node's copy of the state. Requests propose commands and wait for changes through it."""

    def __init__(
        self,
        *,
        machine: StateMachine,
        clock: Clock,
        archive: FinalItems | None,
        events: EventRing,
        waiters_max: int,
    ) -> None:
        self.machine = machine
        self.events = events
        self._clock = clock
        self._archive = archive
        self._consensus: Consensus | None = None
        self._waiters_max = waiters_max
        self._waiters = 0
        self._waiting_claims = WaitingClaims()
        self.scheduler = Scheduler()
        """Only the leader uses it."""
        self._finals: dict[str, list[asyncio.Future[None]]] = {}
        self._indexes: list[tuple[int, int, asyncio.Future[None]]] = []
        self._tickets = itertools.count()
        self._listeners: list[Callable[[Applied], None]] = []
        self._buildings: WeakSet[Rebuilding] = WeakSet()
        self.failures: Counter[str] = Counter()
        """Proposals that ended without an outcome, by reason."""
        self.pending = 0
        """Number of proposals in flight."""
        self.applied_at_s = clock.monotonic_s()
        """When the newest entry was applied, on this node's monotonic clock."""

    def attach(self, consensus: Consensus) -> None:
        """Set the consensus that takes proposals. Call this once, before the first request."""
        assert self._consensus is None
        self._consensus = consensus

    def listen(self, listener: Callable[[Applied], None]) -> None:
        """Call ``listener`` after each applied entry; it must neither block nor raise."""
        self._listeners.append(listener)

    @property
    def waiting(self) -> int:
        """The number of requests that are waiting."""
        return self._waiters

    # Called by the consensus.

    @property
    def log_ms(self) -> int:
        """The cluster's monotonic clock (log time) at the last applied entry."""
        return self.machine.log_ms

    def log_now_ms(self) -> int:
        """Estimate the cluster's monotonic clock now, as a hint. Only an overloaded leader's reading is lower."""
        return self.machine.log_ms + int((self._clock.monotonic_s() - self.applied_at_s) * 1000)

    @property
    def generation(self) -> int:
        """The first part of the leader's epoch. It rises at a restore, a recovery or a change of consensus mode."""
        return self.machine.epoch.generation

    @property
    def epoch(self) -> Epoch:
        """The newest epoch (period of leadership) that has begun."""
        return self.machine.epoch

    @property
    def begun_by(self) -> str:
        """The leader of the current epoch, or an empty string."""
        return self.machine.tables.begun_by

    @property
    def mode(self) -> str:
        """The consensus mode. Empty until the log has one."""
        return self.machine.tables.mode

    def is_drained(self, node_id: str) -> bool:
        """Return True if the node is drained, and so should lead only if no other voter can."""
        return is_drained(self.machine.tables, node_id)

    @property
    def voter_table(self) -> VoterTable:
        """The voter configuration as of the last applied entry."""
        return self.machine.voter_table

    @property
    def is_awaited(self) -> bool:
        """Whether a request waits for a log index."""
        return bool(self._indexes)

    def apply(self, index: int, entry: Entry) -> Applied:
        """Apply one entry and notify the listeners and waiters."""
        machine = self.machine
        may_ready = self._waiting_claims.any and _timers_due(machine, entry)
        applied = machine.apply(index, entry)
        self.applied_at_s = self._clock.monotonic_s()
        self.events.append(applied.events)
        if self.scheduler.epoch == machine.tables.epoch:
            self.scheduler.applied(entry, applied)
        revoked, freed = self.scheduler.revoked, None
        if machine.revoked or revoked.by_worker:
            freed = revoked.follow(machine.tables, entry, machine.revoked)
        self._notify_archive(index, applied)
        if self._finals:
            self._wake_final(applied)
        if self._indexes:
            self._wake_index(index)
        if self._waiting_claims.any:
            self._waiting_claims.applied(self, applied, timers_fired=may_ready, exits_on=freed or ())
        for listener in self._listeners:
            listener(applied)
        return applied

    def prepare(self) -> Iterator[None]:
        """Bring the state's digest up to date, in small steps."""
        return self.machine.hash_in_steps()

    def snapshot(self) -> Iterator[bytes]:
        """Return a consistent snapshot of the current state, in slices."""
        return self.machine.snapshot()

    def rebuild(self) -> Rebuilding:
        """Start building a state from a snapshot, beside the current state."""
        building = Rebuilding(self)
        self._buildings.add(building)
        return building

    @property
    def items_held(self) -> int:
        """The number of items in memory, including those of a snapshot being installed."""
        return len(self.machine.tables.items) + sum(len(one.items) for one in self._buildings)

    def replace_machine(self, machine: StateMachine) -> None:
        """Replace the state and wake all waiters."""
        self.machine = machine
        self.applied_at_s = self._clock.monotonic_s()
        self.events.restart_after(machine.index)
        if self._archive is not None:
            self._archive.rescan(machine.index)
        for waiting in self._finals.values():
            _resolve(waiting)
        self._finals.clear()
        self._wake_index(machine.index)
        self._waiting_claims.wake_all()

    # Called by requests.

    async def submit(self, command: Command, *, deadline_s: float) -> Outcome:
        """Propose a command and wait for its outcome. Raises NotLeader, Unavailable, Indeterminate.

        A command that not every voter supports is rejected here, because the leader may not support it either.
        """
        if type(command.op) is Claim and self.scheduler.has_choice(self.machine.tables):
            command = self.advised(command)
        self.pending += 1
        try:
            future = self._log().propose(command, deadline_s=deadline_s)
            trace.tracer.follow(trace.PROPOSE_SPAN, future, within=trace.traced_request())
            return await future
        except ProposalError as fault:
            # The leader checks the version as it proposes; any other node checks it here.
            if not isinstance(fault, Indeterminate) and isinstance(
                one := fit_to_version(command, self.voter_table), Rejected
            ):
                return one
            self.failures[REASONS[type(fault)]] += 1
            raise
        finally:
            self.pending -= 1

    def advised(self, command: Command) -> Command:
        """Add the leader's choices to a claim. Any other node is only going to forward it."""
        assert isinstance(command.op, Claim)
        if self._log().brief_status().role is not Role.LEADER:
            return command
        try:
            return Command(self.scheduler.choose(self.machine.tables, command.op, self.log_now_ms()), command.key)
        except Exception:
            # A fault in the policy must not stop all work. The claim takes single items in turn instead.
            log.exception("the scheduler failed action=scheduler_failed node_id=%s", command.op.node_id)
            return command

    @property
    def tables(self) -> Tables:
        return self.machine.tables

    @property
    def reserved_workers(self) -> set[str]:
        return self.scheduler.reserved_workers

    def could_claim(self, op: Claim, *, with_copies: bool = False) -> bool:
        """Return whether a claim that has got nothing would get work now. This runs within ``apply``."""
        try:
            return self.scheduler.has_work(self.machine.tables, op, self.log_now_ms(), with_copies=with_copies)
        except Exception:
            log.exception("the scheduler failed action=scheduler_failed node_id=%s", op.node_id)
            return False

    def scheduling_view(self) -> Plan:
        """Return the scheduler's decisions. Any other node than the leader has only what is in the log."""
        scheduler = self.scheduler if self._log().brief_status().role is Role.LEADER else Scheduler()
        return scheduler.view(self.machine.tables, self.log_now_ms())

    async def log_reservations(self) -> None:
        """Write the reservations before a stop begins, so that the next leader knows what it was for."""
        for op in self.scheduler.unlogged_reservations(self.machine.tables):
            with contextlib.suppress(ProposalError):
                await self.submit(Command(op), deadline_s=LOG_RESERVATIONS_S)

    async def claim(self, command: Command, *, deadline_s: float, wait_s: float) -> Outcome:
        """Propose a claim. If it gets nothing, wait up to ``wait_s`` seconds for work and propose it again.

        Every attempt uses the same idempotency key, which an empty claim does not record. Raises WaitersFull and the
        errors of ``submit``.
        """
        outcome = await self.submit(command, deadline_s=deadline_s)
        if not may_wait(outcome):
            return outcome
        return await self.claim_later(command, outcome, deadline_s=deadline_s, wait_s=wait_s)

    async def claim_later(self, command: Command, outcome: Outcome, *, deadline_s: float, wait_s: float) -> Outcome:
        """Wait for work and propose the claim again, after a first attempt got nothing."""
        op = command.op
        assert isinstance(op, Claim)
        if wait_s <= 0:
            # The leader chose before the claim's own entry fired its timers, and before earlier ones were applied.
            return await self.submit(command, deadline_s=deadline_s) if self.could_claim(op) else outcome
        loop = asyncio.get_running_loop()
        until_s = loop.time() + wait_s
        with _Waiting(self), self._waiting_claims.register(op) as waiting, self._withdrawn_if_cancelled(op):
            pause_s = 0.0
            while may_wait(outcome):
                remaining_s = until_s - loop.time()
                if remaining_s <= 0 or waiting.is_stale:
                    return outcome
                # Work may have become ready while this claim was in flight, when it could not be woken.
                if self.could_claim(op):
                    await waiting.woken(min(remaining_s, pause_s))
                elif not await self._has_work_by(waiting, until_s):
                    return outcome
                if waiting.is_stale:
                    return outcome
                waiting.claiming()
                outcome = await self.submit(command, deadline_s=deadline_s)
                pause_s = RECLAIM_PAUSE_S
            # The entry that woke this claim may have made more items ready than the claim took.
            self._waiting_claims.pass_on(self, op)
        return outcome

    @contextlib.contextmanager
    def _withdrawn_if_cancelled(self, claim: Claim) -> Iterator[None]:
        """A worker whose connection has closed must not be made a member of a gang."""
        try:
            yield
        except asyncio.CancelledError:
            self.scheduler.withdraw(claim)
            raise

    async def _has_work_by(self, waiting: WaitingClaim, until_s: float) -> bool:
        """Wait until the claim is woken or should get a copy, which time alone can bring about."""
        loop = asyncio.get_running_loop()
        while True:
            every_ms = claims.recheck_ms(self.machine.tables, len(self._waiting_claims))
            if every_ms is None or until_s - loop.time() <= every_ms / 1000:
                break
            if await waiting.woken(every_ms / 1000):
                return True
            if copies.choose(self.machine.tables, waiting.op, self.log_now_ms()):
                if self.could_claim(waiting.op, with_copies=True):
                    return True
        return await waiting.woken(until_s - loop.time())

    async def read_barrier(self, *, deadline_s: float) -> int:
        """Wait until this node can serve a linearizable read, and return the read index."""
        return await self._log().read_barrier(deadline_s=deadline_s)

    async def wait_final(self, work_id: str, *, wait_s: float) -> WorkItem | None:
        """Return the item when it finishes, or after ``wait_s`` seconds. Return None if it is not in the state."""
        item = self.machine.item(work_id)
        if item is None or item["state"] in FINAL_STATES or wait_s <= 0:
            return item
        key = work_id.lower()
        with _Waiting(self):
            changed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._finals.setdefault(key, []).append(changed)
            try:
                await asyncio.wait({changed}, timeout=wait_s)
            finally:
                changed.cancel()
                self._forget_final(key, changed)
        return self.machine.item(work_id)

    async def wait_index(self, index: int, *, timeout_s: float) -> bool:
        """Wait at most ``timeout_s`` seconds for entry ``index`` to be applied. Return True if it is."""
        if self.machine.index >= index:
            return True
        with _Waiting(self):
            reached: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            heapq.heappush(self._indexes, (index, next(self._tickets), reached))
            try:
                await asyncio.wait({reached}, timeout=timeout_s)
            finally:
                reached.cancel()
                self._forget_cancelled_indexes()
        return self.machine.index >= index

    async def wait_archived(self) -> None:
        """Wait a bounded time until the archive has all items that are finished now."""
        if self._archive is not None:
            await self._archive.wait_stored(self.machine.index)

    def release_waiting_claims(self) -> None:
        """Wake every waiting claim, because this node has lost leadership or is stopping."""
        self._waiting_claims.wake_all()

    def sweep_waiting_claims(self) -> None:
        """Wake the waiting claims that could get work now.

        This covers changes that have no event, such as a node falling below its lease limit.
        """
        if self._waiting_claims.any:
            self._waiting_claims.look_again(self)

    def status(self) -> Status:
        """Return the consensus status, which is the only authority on who leads."""
        return self._log().status()

    def brief_status(self) -> BriefStatus:
        """Return the part of the consensus status that is cheap enough for every request."""
        return self._log().brief_status()

    # Internals.

    def _log(self) -> Consensus:
        assert self._consensus is not None, "no consensus is attached"
        return self._consensus

    def _notify_archive(self, index: int, applied: Applied) -> None:
        if self._archive is None:
            return
        for event in applied.events:
            if event.type in FINAL_EVENTS:
                self._archive.finished(index, event.data["work_id"])
            elif event.type == "WORK_RETRIED":
                self._archive.reopened(index, event.data["work_id"])

    def _wake_final(self, applied: Applied) -> None:
        for event in applied.events:
            if event.type in ENDING_EVENTS:
                _resolve(self._finals.pop(event.data["work_id"].lower(), ()))

    def _wake_index(self, index: int) -> None:
        while self._indexes and self._indexes[0][0] <= index:
            _resolve([heapq.heappop(self._indexes)[2]])

    def _forget_final(self, key: str, changed: asyncio.Future[None]) -> None:
        waiting = self._finals.get(key)
        if waiting is None or changed not in waiting:
            return
        waiting.remove(changed)
        if not waiting:
            del self._finals[key]

    def _forget_cancelled_indexes(self) -> None:
        # Cancelled waiters can be anywhere in the heap. Rebuild it when they are the majority.
        stale = sum(1 for _, _, reached in self._indexes if reached.cancelled())
        if stale * 2 > len(self._indexes):
            self._indexes = [wait for wait in self._indexes if not wait[2].cancelled()]
            heapq.heapify(self._indexes)


class Rebuilding:
    """A state that is being built from a snapshot."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._restoring = replica.machine.restoring()
        self.items: Collection[str] = self._restoring.items
        """The items restored so far."""
        self._built: StateMachine | None = None

    def take(self, chunk: bytes) -> Iterator[None]:
        """Process the snapshot's next bytes, in small steps. Raises CodecError."""
        return self._restoring.take(chunk)

    def end(self) -> None:
        """Finish the input. Raises CodecError if the snapshot is incomplete."""
        self._built = self._restoring.end()

    def replace(self) -> Iterator[None]:
        """Switch the replica to the new state. The returned steps free the old state."""
        assert self._built is not None, "the snapshot is not complete"
        old = self._replica.machine
        self._replica.replace_machine(self._built)
        return old.dismantle()

    def give_up(self) -> Iterator[None]:
        """Abandon the new state. The returned steps free it."""
        return self._restoring.give_up()


class _Waiting:
    """Context manager that counts a request against ``http.waiters_max``."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica

    def __enter__(self) -> None:
        if self._replica._waiters >= self._replica._waiters_max:
            raise WaitersFull(self._replica._waiters_max)
        self._replica._waiters += 1

    def __exit__(self, *_: object) -> None:
        self._replica._waiters -= 1


def _resolve(waiting: Iterable[asyncio.Future[None]]) -> None:
    for future in waiting:
        if not future.done():
            future.set_result(None)


def may_wait(outcome: Outcome) -> bool:
    """Return True if a claim got nothing and may wait. A drained node's claim returns at once."""
    return isinstance(outcome, Done) and not outcome.value["claimed"] and DRAINING not in outcome.value["reasons"]


def _timers_due(machine: StateMachine, entry: Entry) -> bool:
    """Return True if ``entry`` fires a timer. Back-off and ``not_before`` end without an event."""
    due_log_ms, due_wall_ms = machine.next_due()
    return (due_log_ms is not None and entry.log_ms >= due_log_ms) or (
        due_wall_ms is not None and entry.wall_ms >= due_wall_ms
    )
