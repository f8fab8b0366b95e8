"""The ``bully`` mode: the voter with the highest priority leads, under a lease from a majority of voters.

Raft still elects its own leader, which is how failures are detected. The lease holder asks the Raft leader to transfer
leadership to it. The holder accepts proposals and reads only while it is also the Raft leader and has applied the entry
that begins its epoch.

Safety comes from the log, not from the lease, which depends on clocks. Only the Raft leader can append, the state
machine rejects entries of older epochs, and reads use Raft's read index. The lease only says which node *should* lead.
A voter may therefore void a grant early in two cases:

- The holder was the Raft leader, and the voter now follows another. A majority has moved to a newer term, so the old
  holder can neither commit nor confirm a read.
- The holder did not become the Raft leader within the time after which it releases the lease anyway.

If the old holder becomes the Raft leader again, either a newer epoch has begun and it appends nothing, or its epoch is
still the latest. So a failover takes as long as Raft's, not as long as a lease.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace

from ringraft.consensus.base import AnyStatus, Leadership, NotLeader, ProposalError, Role, Unavailable
from ringraft.consensus.modes.candidate import Stage, Times
from ringraft.consensus.modes.lease import Effects, ElectionCore, Lease
from ringraft.consensus.modes.lease_voter import LogView
from ringraft.consensus.modes.messages import Ask, Granted, Message, Rank, Victory, decode, encode
from ringraft.consensus.modes.policy import LogAccess
from ringraft.consensus.storage.disk import DiskFailed
from ringraft.consensus.storage.lease_grant import StoredGrant, read_grant, write_grant

logger = logging.getLogger(__name__)

REQUESTS_PER_INCARNATION = 1 << 24
"""The request numbers reserved for each incarnation of a node, so that they increase across restarts."""


@dataclass(frozen=True, slots=True)
class Grant:
    """This voter's grant of the leader lease, as the REST API reports it. ``is_granted`` is False after a refusal."""

    is_granted: bool
    holder: str
    epoch: int
    left_ms: int


class Bully:
    """The leadership policy based on a leader lease. All methods are called on the event loop."""

    def __init__(self, access: LogAccess, *, priority: int, times: Times) -> None:
        """Raises WalDamaged or DiskFailed if the stored grant cannot be read."""
        self._access = access
        self._times = times
        self._priority = priority
        stored = read_grant(access.disk, access.directory)
        self._core = ElectionCore(
            access.node_id,
            priority=priority,
            times=times,
            stored=stored,
            now_ms=access.clock.monotonic_ms(),
            first_number=access.incarnation * REQUESTS_PER_INCARNATION,
        )
        self._pending_effects: deque[Effects] = deque()
        self._is_persisting = False
        self._stored = asyncio.Event()
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="grant")
        self._transfer: asyncio.Future[str] | None = None
        self._is_leading = False
        self._stage = Stage.IDLE
        self._epoch = access.replicated.epoch
        """The epoch as of the last step."""
        self._has_ended = False
        self._waiting: list[asyncio.Future[str]] = []
        """Transfers that are waiting for another node to become the leader."""

    # State

    @property
    def lease(self) -> Lease | None:
        """The lease, if this node holds it."""
        return self._core.lease(self._now_ms())

    @property
    def priorities(self) -> dict[str, int]:
        """The priorities of this node and of every voter that it has heard from."""
        return self._core.priorities

    @property
    def grant(self) -> Grant:
        """This voter's current grant of the leader lease. ``holder`` is empty if there is no grant."""
        return self._grant_at(self._now_ms())

    def _grant_at(self, now_ms: int) -> Grant:
        voter = self._core.voter
        left_ms = voter.left_ms(now_ms)
        return Grant(bool(left_ms), voter.stored.holder if left_ms else "", voter.stored.epoch, left_ms)

    def counts_on(self, voter: str) -> bool:
        """Whether this node, as the lease holder, considers the grant of ``voter`` still valid."""
        return self._core.candidate.counts_on(self._now_ms(), voter)

    def leads(self) -> bool:
        """Whether this node is the Raft leader, holds the leader lease, and has applied its first entry as holder."""
        return self._access.log.is_leader() and self._held_epoch() is not None and self._access.has_begun()

    def epoch_number(self, term: int) -> int | None:
        return self._held_epoch()

    def _held_epoch(self) -> int | None:
        return None if self._has_ended else self._core.candidate.epoch(self._now_ms())

    def may_read(self) -> bool:
        return self.leads()

    def leader_id(self) -> str | None:
        """The Raft leader, if it also began the latest period of leadership (epoch) in the log; otherwise None."""
        log_leader_id = self._access.log.leader_id()
        if log_leader_id == self._access.node_id:
            return log_leader_id if self.leads() else None
        return log_leader_id if log_leader_id == self._access.replicated.begun_by else None

    def refusal(self) -> ProposalError | None:
        if self.leads():
            return None
        leader_id = self.leader_id()
        if leader_id is not None:
            return NotLeader(leader_id)
        return Unavailable("no_leader", "no node is both the Raft leader and the holder of the leader lease")

    def leadership(self) -> Leadership:
        return Leadership(self.leader_id(), self._access.replicated.epoch)

    def adjust_status(self, status: AnyStatus) -> AnyStatus:
        role = status.role
        if role is Role.LEADER and not self.leads():
            role = Role.FOLLOWER
        if role is Role.FOLLOWER and self._core.stage is not Stage.IDLE:
            role = Role.CANDIDATE
        return replace(status, role=role, leader_id=self.leader_id(), epoch=self._access.replicated.epoch)

    def _now_ms(self) -> int:
        return self._access.clock.monotonic_ms()

    def _view(self) -> LogView:
        access = self._access
        leader_id = access.live_leader_id()
        return LogView(
            voters=access.voters(),
            linked=access.linked(),
            leader_id=leader_id,
            may_vote=access.configuration.may_vote(),
            is_eligible=leader_id is not None and access.configuration.may_campaign() and access.has_caught_up(),
            begun=access.replicated.epoch.number,
        )

    # Inputs

    def on_message(self, peer_id: str, body: bytes) -> None:
        self._receive(peer_id, decode(body))

    def _receive(self, peer_id: str, message: Message) -> None:
        if not self._has_ended:
            self._do(self._core.receive(self._now_ms(), self._view(), peer_id, message))

    def drive(self) -> float:
        self._core.set_multiple(self._access.log.timing.multiple)
        self._core.set_priority(self._access.priority(self._access.node_id, self._priority))
        self._do(self._core.tick(self._now_ms(), self._view()))
        if self._epoch != self._access.replicated.epoch:
            # The epoch is reported as the term, so it must not decrease after a restart.
            self._epoch = self._access.replicated.epoch
            self._access.log.persist_commit_index()
        is_leading = self.leads()
        if self._is_leading and not is_leading:
            self._access.refuse_waiting(
                Unavailable("no_leader", "this node has lost the leader lease or Raft leadership")
            )
        if is_leading != self._is_leading:
            logger.info(
                "%s action=bully_lead node=%s epoch=%d why=%s", "became the leader" if is_leading else "stepped down",
                self._access.node_id, self._access.replicated.epoch.number, self._core.candidate.stage_reason or "-",
            )  # fmt: skip
        self._is_leading = is_leading
        self._resolve_waiting()
        # One millisecond later, because the clock is read in whole milliseconds.
        return (self._core.next_ms() + 1) / 1000

    # Effects, carried out in order

    def _do(self, effects: Effects) -> None:
        if self._core.stage is not self._stage:
            self._stage = self._core.stage
            logger.info(
                "lease stage is now %s action=bully_stage node=%s epoch=%d why=%s", self._stage, self._access.node_id,
                self._core.voter.stored.epoch, self._core.candidate.stage_reason or "-",
            )  # fmt: skip
        if effects.persist is not None or effects.send:
            self._pending_effects.append(effects)
            self._flush()
        if effects.transfer_to is not None and self._access.log.is_leader():
            self._transfer_to(effects.transfer_to)

    def _flush(self) -> None:
        while self._pending_effects and not self._is_persisting and not self._has_ended:
            persist = self._pending_effects[0].persist
            if persist is not None:
                self._persist(persist)
                return
            self._send(self._pending_effects.popleft())

    def _send(self, effects: Effects) -> None:
        loop = asyncio.get_running_loop()
        for to, message in effects.send:
            if to == self._access.node_id:
                loop.call_soon(self._receive_own, message)
            else:
                self._access.send_message(to, encode(message))

    def _receive_own(self, message: Message) -> None:
        self._receive(self._access.node_id, message)
        self._access.soon()

    def _persist(self, stored: StoredGrant) -> None:
        """Persist this voter's grant of the leader lease in a thread. Later messages wait until it is durable."""
        self._is_persisting = True
        access = self._access
        future = asyncio.get_running_loop().run_in_executor(
            self._thread, write_grant, access.disk, access.directory, stored
        )
        future.add_done_callback(self._on_durable)

    def _on_durable(self, future: asyncio.Future[None]) -> None:
        self._is_persisting = False
        self._stored.set()
        if future.cancelled() or self._has_ended:
            return
        error = future.exception()
        if error is not None:
            if not isinstance(error, DiskFailed):
                raise error
            self._access.fail(error)
            self.end()
            return
        self._send(self._pending_effects.popleft())
        self._flush()
        self._access.soon()

    def _transfer_to(self, to: str) -> None:
        """Transfer Raft leadership to the lease holder, one attempt at a time. The holder repeats its request."""
        if self._transfer is None:
            self._transfer = asyncio.ensure_future(self._access.transfer(to, self._core.times.timeout_ms / 1000))
            self._transfer.add_done_callback(self._transfer_done)

    def _transfer_done(self, future: asyncio.Future[str]) -> None:
        self._transfer = None
        error = None if future.cancelled() else future.exception()
        if error is not None and not isinstance(error, ProposalError):
            raise error
        if error is not None:
            logger.info(
                "leadership transfer to the lease holder failed action=bully_keeps_log node=%s: %s",
                self._access.node_id,
                error,
            )

    # Requests from the API

    async def transfer(self, to: str | None, *, deadline_s: float) -> str:
        """Release the lease, transfer Raft leadership to ``to``, and wait until another node leads.

        The eligible voter with the highest rank takes the lease, so any other ``to`` is refused. This node competes
        again after ``settle_ms``. Raises NotLeader, Unavailable.
        """
        access = self._access
        if not self.leads():
            raise NotLeader(self.leader_id())
        if to == access.node_id:
            return to
        first = self._next_in_rank()
        if first is None or to not in (None, first):
            # Refuse before releasing anything. After a failed transfer the caller expects the same leader.
            reason = (
                f"{first} ranks higher and would become the leader"
                if first is not None
                else "no other voter has caught up"
            )
            prefix = f"{to} cannot become the leader: " if to is not None else ""
            raise Unavailable("conflict", f"leadership stays at {access.node_id}, {prefix}{reason}")
        to = first
        now_ms = self._now_ms()
        self._do(
            self._core.release(
                now_ms, self._view(), f"transferring leadership to {to}", backoff_ms=self._times.settle_ms
            )
        )
        access.refuse_waiting(Unavailable("no_leader", f"leadership is being transferred to {to}"))
        until_s = access.clock.monotonic_s() + deadline_s
        try:
            await access.transfer(to, deadline_s)
        except (ProposalError, asyncio.CancelledError):
            self._core.end_backoff()
            access.soon()
            raise
        waiting: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._waiting.append(waiting)
        self._resolve_waiting()
        try:
            async with asyncio.timeout(max(0.01, until_s - access.clock.monotonic_s())):
                leader_id = await waiting
        except TimeoutError:
            raise Unavailable("conflict", "Raft leadership was transferred, but no node holds the lease yet") from None
        if leader_id != to:
            raise Unavailable("conflict", f"{leader_id} ranks higher than {to} and is the leader now")
        return leader_id

    def _next_in_rank(self) -> str | None:
        """The highest-ranked other voter that has caught up."""
        ready = [voter for voter in self._access.linked() if self._access.is_peer_caught_up(voter)]
        reported, priority = self.priorities, self._access.priority
        return max(ready, key=lambda voter: Rank.of(priority(voter, reported.get(voter, 0)), voter), default=None)

    def _resolve_waiting(self) -> None:
        leader_id = self.leader_id() if self._waiting else None
        if leader_id in (None, self._access.node_id):
            return
        waiting, self._waiting = self._waiting, []
        for future in waiting:
            if not future.done():
                future.set_result(leader_id)

    async def ask(self, holder: str, *, priority: int | None, epoch: int, lease_ms: int) -> Grant:
        """Handle a lease request that arrived through the REST API. The result is durable when this returns.

        Raises Unavailable if the mode has changed or the node has stopped meanwhile.
        """
        now_ms, core = self._now_ms(), self._core
        if priority is None:
            priority = core.priorities.get(holder, 0)
        # Reuse the holder's latest request number, or 0, so that its own numbered requests stay valid.
        number = core.voter.stored.number if core.voter.stored.holder == holder else 0
        answer = core.ask(now_ms, self._view(), holder, Ask(number, priority, epoch, lease_ms, 0)).message
        # An existing grant is renewed for its original duration, whatever was requested.
        left_ms = core.voter.left_ms(now_ms)
        self._do(core.take_effects())
        await self._wait_durable()
        if isinstance(answer, Granted):
            return Grant(True, holder, answer.epoch, left_ms)
        return Grant(False, answer.holder, answer.epoch, answer.left_ms)

    async def renew(self, holder: str, *, epoch: int, lease_ms: int | None) -> Grant:
        """Renew this voter's grant for the REST API. A ``lease_ms`` of None keeps the duration. Raises Unavailable."""
        now_ms = self._now_ms()
        is_renewed = self._core.voter.renewed(now_ms, self._view(), holder, epoch, lease_ms)
        grant = replace(self._grant_at(now_ms), is_granted=is_renewed)
        self._do(self._core.take_effects())
        await self._wait_durable()
        return grant

    def announced(self, holder: str, *, epoch: int, priority: int) -> bool:
        """Handle a leader announcement from the REST API. Returns False if it is stale or not from another voter."""
        known = max(self._access.replicated.epoch.number, self._core.voter.stored.epoch)
        if holder not in self._access.voters() or holder == self._access.node_id or epoch < known:
            return False
        self._receive(holder, Victory(epoch, priority))
        self._access.soon()
        return True

    def on_heartbeat_request(self, node_id: str, *, priority: int) -> None:
        """Record the priority that another voter reported in a heartbeat through the REST API."""
        if node_id in self._access.voters() and node_id != self._access.node_id:
            self._core.priorities[node_id] = priority

    async def release(self, holder: str) -> Grant:
        """Withdraw this voter's lease grant to ``holder``. Raises Unavailable."""
        self._core.voter.released(holder, self._core.voter.stored.number)
        self._do(self._core.take_effects())
        await self._wait_durable()
        return self.grant

    async def _wait_durable(self) -> None:
        while (self._is_persisting or self._pending_effects) and not self._has_ended:
            self._stored.clear()
            await self._stored.wait()
        if self._has_ended:
            raise Unavailable(
                "no_leader", "this voter cannot grant the lease: the mode changed or the node is stopping"
            )

    def end(self) -> None:
        self._has_ended = True
        self._pending_effects.clear()
        self._stored.set()
        self._thread.shutdown(wait=False)
