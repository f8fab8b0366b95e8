"""The leader's core duties: firing timers, and writing initial settings and node status to the log.

Timers are not polled. After each applied entry the next tick is scheduled from ``machine.next_due()``, and an entry is
proposed only when a timer is due. The duties start and stop with ``consensus.watch()``. A proposal made just after
leadership was lost is refused by the log.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import fields
from typing import Any, Protocol

from ringraft.base.clock import Clock
from ringraft.consensus.base import Consensus, ProposalError
from ringraft.duties.duty import PROPOSE_S
from ringraft.membership.base import Member, MemberChange, MemberState
from ringraft.state.commands import Configure, NodeStatus, Op, Tick
from ringraft.state.encoding.versions import why_not_live
from ringraft.state.model import Applied, Command, Event, Limits, Outcome, Rejected
from ringraft.state.records import NodeRecord, VoterTable

log = logging.getLogger(__name__)

RETRY_S = 0.2
"""Delay after a proposal that failed without an outcome."""


UNSUPPORTED_RETRY_S = 0.5
"""Retry interval after a command was rejected because not every voter supports it yet."""


TICK_GAP_S = 0.005
"""Minimum gap between ticks. Leftover timers fire almost at once, but not in a busy loop."""

WALL_RECHECK_S = 1.0
"""Wall-clock timers are rechecked this often, because that clock can jump. A recheck proposes nothing."""

STATUS_GAP_S = 0.1
"""Node status changes within this interval are proposed together."""

STATUS_GAP_PER_NODE_S = 0.001
"""A round reads every node, so the interval grows with a large cluster."""

STATUS_CHANGES_PER_ROUND = 64

STATUS_ROUND_S = 5.0
"""Interval at which node status is compared with the log. This finds nodes that never sent a heartbeat."""


class State(Protocol):
    """The part of the state machine that the leader's background tasks read."""

    @property
    def log_ms(self) -> int: ...

    @property
    def limits(self) -> Limits: ...

    @property
    def is_configured(self) -> bool: ...

    @property
    def voter_table(self) -> VoterTable: ...

    def next_due(self) -> tuple[int | None, int | None]: ...

    def nodes(self) -> Mapping[str, NodeRecord]: ...


class StateHolder(Protocol):
    """The part of the replica that the duties use. Installing a snapshot replaces ``machine``, so do not cache it."""

    @property
    def machine(self) -> State: ...

    @property
    def applied_at_s(self) -> float: ...

    def listen(self, listener: Any) -> None: ...


class MembershipView(Protocol):
    """The part of the failure detector that the leader's background tasks use."""

    @property
    def pace_s(self) -> float: ...

    def members(self) -> Mapping[str, Member]: ...

    def watch(self) -> AsyncIterator[MemberChange]: ...

    def is_past_startup_grace(self) -> bool:
        """Return True if this node has been up long enough to declare a silent node down."""
        ...


def due_in_s(due: tuple[int | None, int | None], *, log_ms: int, since_applied_s: float, wall_ms: int) -> float | None:
    """Return the seconds until the earliest timer is due, or None if there is no timer.

    ``log_ms`` is the log time of the last applied entry, and ``since_applied_s`` is that entry's age. The leader's log
    clock is at least their sum, unless it is overloaded. A tick may then be early, and is repeated.
    """
    due_log_ms, due_wall_ms = due
    waits = []
    if due_log_ms is not None:
        waits.append((due_log_ms - log_ms) / 1000 - since_applied_s)
    if due_wall_ms is not None:
        waits.append((due_wall_ms - wall_ms) / 1000)
    return max(0.0, min(waits)) if waits else None


class Duties:
    """Starts the leader's background tasks when this node becomes leader, and cancels them when it steps down."""

    def __init__(
        self,
        *,
        node_id: str,
        replica: StateHolder,
        consensus: Consensus,
        membership: MembershipView,
        limits: Limits,
        clock: Clock,
        next_initial_command: Callable[[], Op | None] = lambda: None,
    ) -> None:
        """``limits`` are this node's settings, used if the log has none yet.

        ``next_initial_command`` returns the next initial command that the log lacks, or None.
        """
        self._node_id = node_id
        self._replica = replica
        self._consensus = consensus
        self._membership = membership
        self._limits = limits
        self._clock = clock
        self._next_initial_command = next_initial_command
        self._is_leading = False
        self._has_applied = asyncio.Event()
        self._rearm = asyncio.Event()
        self._members_changed = asyncio.Event()
        self._armed_for: tuple[int | None, int | None] = (None, None)
        replica.listen(self._applied)

    async def run(self) -> None:
        """Follow leadership until cancelled."""
        async with asyncio.TaskGroup() as group:
            lead: asyncio.Task[None] | None = None
            try:
                async for leadership in self._consensus.watch():
                    if lead is not None:
                        lead.cancel()
                        lead = None
                    self._is_leading = leadership.leader_id == self._node_id
                    if self._is_leading:
                        log.info("started the leader's duties action=duties_begin epoch=%s", tuple(leadership.epoch))
                        lead = group.create_task(self._lead(), name="duties-lead")
            finally:
                self._is_leading = False
                if lead is not None:
                    lead.cancel()

    async def _lead(self) -> None:
        while why_not_live(self._replica.machine.voter_table) is not None:
            self._has_applied.clear()
            await self._has_applied.wait()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._configure(), name="duties-configure")
            group.create_task(self._initialize(), name="duties-initialize")
            group.create_task(self._tick(), name="duties-tick")
            group.create_task(self._record_node_status(), name="duties-node-status")
            group.create_task(self._follow_members(), name="duties-members")

    # Timers.

    def _applied(self, applied: Applied) -> None:
        """Log changes of service, and wake the ticker if the applied entry set an earlier timer.

        A timer that moved later only causes one spurious wake-up. Rescheduling for that would happen on nearly every
        entry.
        """
        if self._is_leading:
            self._has_applied.set()
            for event in applied.events:
                if event.type in ("NODE_OUT_OF_SERVICE", "NODE_IN_SERVICE"):
                    _log_service_change(event)
            due = zip(self._replica.machine.next_due(), self._armed_for, strict=True)
            if any(now is not None and (before is None or now < before) for now, before in due):
                self._rearm.set()

    async def _tick(self) -> None:
        while True:
            self._rearm.clear()
            machine = self._replica.machine
            self._armed_for = machine.next_due()
            wait_s = due_in_s(
                self._armed_for,
                log_ms=machine.log_ms,
                since_applied_s=self._clock.monotonic_s() - self._replica.applied_at_s,
                wall_ms=self._clock.wall_ms(),
            )
            if wait_s is not None and wait_s <= 0:
                await self._propose(Tick())
                await asyncio.sleep(TICK_GAP_S)
                continue
            if self._armed_for[1] is not None:
                wait_s = WALL_RECHECK_S if wait_s is None else min(wait_s, WALL_RECHECK_S)
            await _wait(self._rearm, wait_s)

    # Settings.

    async def _configure(self) -> None:
        """Write this node's limits to a log that has none. Otherwise warn about differences.

        Default limits are written too; otherwise a later leader would find none and write its own. A proposal with an
        unknown outcome may still be applied, so the state is read again before each retry. Limits that need a newer
        command version wait until all voters have announced it.
        """
        outcome = None
        while outcome is None or (isinstance(outcome, Rejected) and outcome.code == "upgrading"):
            await asyncio.sleep(0 if outcome is None else UNSUPPORTED_RETRY_S)
            await self._catch_up()
            if self._replica.machine.is_configured:
                self._warn_of_differences(self._replica.machine.limits)
                return
            outcome = await self._propose(Configure(self._limits))
        if isinstance(outcome, Rejected):
            log.error(
                "the initial cluster limits were rejected action=configure_refused code=%s %s",
                outcome.code,
                outcome.detail,
            )

    async def _initialize(self) -> None:
        """Propose the initial commands that no earlier leader has written."""
        await self._catch_up()
        while (op := self._next_initial_command()) is not None:
            outcome = await self._propose(op)
            if isinstance(outcome, Rejected):
                await asyncio.sleep(RETRY_S)
            await self._catch_up()

    async def _catch_up(self) -> None:
        """Wait until the entries of earlier leaders are applied on this node."""
        while True:
            try:
                await self._consensus.read_barrier(deadline_s=PROPOSE_S)
                return
            except ProposalError as fault:
                log.info("read barrier failed action=duties_wait fault=%s", fault)
                await asyncio.sleep(RETRY_S)

    def _warn_of_differences(self, limits: Limits) -> None:
        differing = [
            f"{field.name}={getattr(self._limits, field.name)} (log: {getattr(limits, field.name)})"
            for field in fields(Limits)
            if getattr(self._limits, field.name) != getattr(limits, field.name)
        ]
        if differing:
            log.warning(
                "this node's limits differ from the cluster's and are ignored action=limits_differ %s",
                ", ".join(differing),
            )

    # Nodes.

    async def _follow_members(self) -> None:
        async for _ in self._membership.watch():
            self._members_changed.set()

    async def _record_node_status(self) -> None:
        """Keep the node status in the log in line with the failure detector."""
        self._members_changed.set()
        while True:
            await _wait(self._members_changed, max(STATUS_ROUND_S, self._membership.pace_s))
            self._members_changed.clear()
            await self._catch_up()
            differing = status_changes(
                self._membership.members(),
                self._replica.machine.nodes(),
                silent_are_down=self._membership.is_past_startup_grace(),
            )
            for change in differing[:STATUS_CHANGES_PER_ROUND]:
                log.info(
                    "node is %s action=node_status node=%s incarnation=%d",
                    "up" if change.up else "down", change.node_id, change.incarnation,
                )  # fmt: skip
            outcomes = await asyncio.gather(*(self._propose(change) for change in differing[:STATUS_CHANGES_PER_ROUND]))
            if len(differing) > STATUS_CHANGES_PER_ROUND or None in outcomes:
                self._members_changed.set()
            await asyncio.sleep(max(STATUS_GAP_S, STATUS_GAP_PER_NODE_S * len(self._replica.machine.nodes())))

    async def _propose(self, op: Op) -> Outcome | None:
        """Propose ``op`` and return its outcome. If the proposal fails, wait ``RETRY_S`` and return None."""
        try:
            return await self._consensus.propose(Command(op), deadline_s=PROPOSE_S)
        except ProposalError as fault:
            log.info(
                "a background command of the leader failed action=duty_failed op=%s fault=%s", type(op).__name__, fault
            )
        await asyncio.sleep(RETRY_S)
        return None


def _log_service_change(event: Event) -> None:
    if event.type == "NODE_OUT_OF_SERVICE":
        message = "a worker is out of service action=out_of_service node=%s work_type=%s pause_s=%d reason=%r"
        log.warning(message, *(event.data[name] for name in ("node_id", "work_type", "pause_s", "reason")))
    else:
        message = "a worker is back in service action=in_service node=%s work_type=%s"
        log.info(message, event.data["node_id"], event.data["work_type"])


def status_changes(
    members: Mapping[str, Member], nodes: Mapping[str, NodeRecord], *, silent_are_down: bool
) -> list[NodeStatus]:
    """Return the status changes to propose.

    Suspect nodes are left alone. A node that left or never reported is down.
    """
    seen = {member.node_id.lower(): member for member in members.values()}
    recorded = {record.node_id.lower(): record for record in nodes.values()}
    differing = []
    for key, member in seen.items():
        is_up = member.state is MemberState.ALIVE
        record = recorded.get(key)
        was_up = record is not None and record.is_up
        if member.state is not MemberState.SUSPECT and is_up != was_up:
            differing.append(NodeStatus(member.node_id, member.incarnation, is_up, member.state is MemberState.LEFT))
    if silent_are_down:
        for key, record in recorded.items():
            if record.is_up and key not in seen:
                differing.append(NodeStatus(record.node_id, record.incarnation, False))
    return sorted(differing, key=lambda change: change.node_id)


async def _wait(event: asyncio.Event, timeout_s: float | None) -> None:
    try:
        async with asyncio.timeout(timeout_s):
            await event.wait()
    except TimeoutError:
        return
