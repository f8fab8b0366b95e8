"""Mode ``bully``: the highest priority leads, with a lease from a majority of the voters, on the one log.

The log elects a leader of its own; that is how a failure is noticed. Who holds the lease asks whoever leads
the log to hand that over. It leads once it also leads the log and the entry that begins its epoch is applied
at itself. Before, and as soon as either is over, it proposes nothing and answers no read: the lease alone
justifies neither. DESIGN.md has the argument.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace

from ringraft.consensus.base import Leadership, NotLeader, ProposalError, Role, Status, Unavailable
from ringraft.consensus.modes.candidate import Stage, Times
from ringraft.consensus.modes.lease import Effects, ElectionCore, Lease
from ringraft.consensus.modes.lease_voter import Kept, LogView
from ringraft.consensus.modes.log_access import Footing
from ringraft.consensus.modes.messages import Ask, Granted, Message, Rank, Victory
from ringraft.consensus.modes.wire import decode, encode
from ringraft.consensus.storage.disk import DiskFailed
from ringraft.consensus.storage.lease_grant import read_grant, write_grant

logger = logging.getLogger(__name__)

ASKS_PER_START = 1 << 24
"""Numbers of asks that one life of a node may use; they rise over its restarts."""


@dataclass(frozen=True, slots=True)
class Grant:
    """This voter's grant as somebody asked for it; ``is_granted`` is False when another has it."""

    is_granted: bool
    holder: str
    epoch: int
    left_ms: int


class Bully:
    """One node's mandate by lease. All methods are called on the event loop."""

    def __init__(self, footing: Footing, *, priority: int, times: Times) -> None:
        """Raises JournalDamaged, DiskFailed: this voter cannot know what it granted."""
        self._footing = footing
        self._times = times
        self._priority = priority
        kept = read_grant(footing.disk, footing.directory)
        self._core = ElectionCore(
            footing.node_id,
            priority=priority,
            times=times,
            kept=kept,
            now_ms=footing.clock.monotonic_ms(),
            first_number=footing.roll.own.incarnation * ASKS_PER_START,
        )
        self._to_do: deque[Effects] = deque()
        self._is_keeping = False
        self._kept = asyncio.Event()
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="grant")
        self._handing: asyncio.Future[str] | None = None
        self._is_leading = False
        self._stage = Stage.IDLE
        self._epoch = footing.replicated.epoch
        """As of the last step."""
        self._has_ended = False
        self._waiting: list[asyncio.Future[str]] = []
        """Who waits for another leader."""

    # What is so

    @property
    def lease(self) -> Lease | None:
        """The lease, while this node holds it."""
        return self._core.lease(self._now_ms())

    @property
    def priorities(self) -> dict[str, int]:
        """Of every voter that has been heard, and of this node."""
        return self._core.priorities

    @property
    def grant(self) -> Grant:
        """To whom this voter has granted the lease; an empty holder: to nobody."""
        return self._grant_at(self._now_ms())

    def _grant_at(self, now_ms: int) -> Grant:
        voter = self._core.voter
        left_ms = voter.left_ms(now_ms)
        return Grant(bool(left_ms), voter.kept.holder if left_ms else "", voter.kept.epoch, left_ms)

    def counts_on(self, voter: str) -> bool:
        """Whether this node, as a holder, takes it that the voter's grant still runs."""
        return self._core.contender.counts_on(self._now_ms(), voter)

    def leads(self) -> bool:
        """This node holds the lease, leads the log, and its epoch has begun here."""
        log, entries = self._footing.log, self._footing.entries
        return log.is_leader() and self._held_epoch() is not None and entries.has_begun()

    def number(self, term: int) -> int | None:
        return self._held_epoch()

    def _held_epoch(self) -> int | None:
        return None if self._has_ended else self._core.contender.epoch(self._now_ms())

    def may_read(self) -> bool:
        return self.leads()

    def leader_id(self) -> str | None:
        """Who leads: whose epoch began last, if it leads the log."""
        log_leader_id = self._footing.log.leader_id()
        if log_leader_id == self._footing.node_id:
            return log_leader_id if self.leads() else None
        return log_leader_id if log_leader_id == self._footing.replicated.begun_by else None

    def refusal(self) -> ProposalError | None:
        if self.leads():
            return None
        leader_id = self.leader_id()
        if leader_id is not None:
            return NotLeader(leader_id)
        return Unavailable("no_leader", "nobody holds the leader's lease and leads the log")

    def leadership(self) -> Leadership:
        return Leadership(self.leader_id(), self._footing.replicated.epoch)

    def shown(self, status: Status) -> Status:
        role = status.role
        if role is Role.LEADER and not self.leads():
            role = Role.FOLLOWER
        if role is Role.FOLLOWER and self._core.stage is not Stage.IDLE:
            role = Role.CANDIDATE
        return replace(status, role=role, leader_id=self.leader_id(), epoch=self._footing.replicated.epoch)

    def _now_ms(self) -> int:
        return self._footing.clock.monotonic_ms()

    def _view(self) -> LogView:
        footing = self._footing
        leader_id = footing.live_leader_id()
        return LogView(
            voters=footing.voters(),
            linked=footing.linked(),
            leader_id=leader_id,
            may_vote=footing.roll.may_vote(),
            is_able=leader_id is not None and footing.roll.may_stand() and footing.has_caught_up(),
            begun=footing.replicated.epoch.number,
        )

    # What arrives

    def take(self, peer_id: str, body: bytes) -> None:
        self._receive(peer_id, decode(body))

    def _receive(self, peer_id: str, message: Message) -> None:
        if not self._has_ended:
            self._do(self._core.receive(self._now_ms(), self._view(), peer_id, message))

    def drive(self) -> float:
        self._core.rank_by(self._footing.priority(self._footing.node_id, self._priority))
        self._do(self._core.tick(self._now_ms(), self._view()))
        if self._epoch != self._footing.replicated.epoch:
            # It is shown as the term, and a term does not fall when this node is started again.
            self._epoch = self._footing.replicated.epoch
            self._footing.log.keep_commit_index()
        is_leading = self.leads()
        if self._is_leading and not is_leading:
            self._footing.refuse_waiting(Unavailable("no_leader", "this node has lost the leader's lease or the log"))
        if is_leading != self._is_leading:
            logger.info(
                "%s action=bully_lead node=%s epoch=%d why=%s", "leads" if is_leading else "leads no more",
                self._footing.node_id, self._footing.replicated.epoch.number, self._core.contender.why or "-",
            )  # fmt: skip
        self._is_leading = is_leading
        self._tell_waiting()
        # A millisecond later, since the clock is read in whole ones.
        return (self._core.next_ms() + 1) / 1000

    # What is to be done, in order

    def _do(self, effects: Effects) -> None:
        if self._core.stage is not self._stage:
            self._stage = self._core.stage
            logger.info(
                "is %s action=bully_stage node=%s epoch=%d why=%s", self._stage, self._footing.node_id,
                self._core.voter.kept.epoch, self._core.contender.why or "-",
            )  # fmt: skip
        if effects.keep is not None or effects.send:
            self._to_do.append(effects)
            self._flush()
        if effects.hand_over_to is not None and self._footing.log.is_leader():
            self._hand_over(effects.hand_over_to)

    def _flush(self) -> None:
        while self._to_do and not self._is_keeping and not self._has_ended:
            keep = self._to_do[0].keep
            if keep is not None:
                self._keep(keep)
                return
            self._send(self._to_do.popleft())

    def _send(self, effects: Effects) -> None:
        loop = asyncio.get_running_loop()
        for to, message in effects.send:
            if to == self._footing.node_id:
                loop.call_soon(self._hear_own, message)
            else:
                self._footing.say(to, encode(message))

    def _hear_own(self, message: Message) -> None:
        self._receive(self._footing.node_id, message)
        self._footing.soon()

    def _keep(self, kept: Kept) -> None:
        """Make it durable in a thread; what is to leave after it waits."""
        self._is_keeping = True
        footing = self._footing
        future = asyncio.get_running_loop().run_in_executor(
            self._thread, write_grant, footing.disk, footing.directory, kept
        )
        future.add_done_callback(self._on_kept)

    def _on_kept(self, future: asyncio.Future[None]) -> None:
        self._is_keeping = False
        self._kept.set()
        if future.cancelled() or self._has_ended:
            return
        error = future.exception()
        if error is not None:
            if not isinstance(error, DiskFailed):
                raise error
            self._footing.fail(error)
            self.end()
            return
        self._send(self._to_do.popleft())
        self._flush()
        self._footing.soon()

    def _hand_over(self, to: str) -> None:
        """Let the holder have the log; one try at a time, the holder says again that it waits."""
        if self._handing is None:
            self._handing = asyncio.ensure_future(self._footing.transfer(to, self._times.election_ms / 1000))
            self._handing.add_done_callback(self._handed)

    def _handed(self, future: asyncio.Future[str]) -> None:
        self._handing = None
        error = None if future.cancelled() else future.exception()
        if error is not None and not isinstance(error, ProposalError):
            raise error
        if error is not None:
            logger.info("the log stays action=bully_keeps_log node=%s: %s", self._footing.node_id, error)

    # What people ask

    async def transfer(self, to: str | None, *, deadline_s: float) -> str:
        """Give the lease back, let ``to`` have the log, and wait until somebody else leads.

        The highest that is able leads then, so ``to`` is refused unless it is that one; this node stands
        again after a while. Raises NotLeader, Unavailable.
        """
        footing = self._footing
        if not self.leads():
            raise NotLeader(self.leader_id())
        if to == footing.node_id:
            return to
        first = self._next_in_rank()
        if first is None or to not in (None, first):
            # Refused before anything is given back: whoever asks expects that the old one stays.
            why = f"{first} ranks higher and would lead" if first is not None else "nobody else has caught up"
            who = f"{to} cannot take it: " if to is not None else ""
            raise Unavailable("conflict", f"leadership stays at {footing.node_id}, {who}{why}")
        to = first
        now_ms = self._now_ms()
        self._do(self._core.give_back(now_ms, self._view(), f"hands over to {to}", rest_ms=self._times.settle_ms))
        footing.refuse_waiting(Unavailable("no_leader", f"leadership goes to {to}"))
        until_s = footing.clock.monotonic_s() + deadline_s
        try:
            await footing.transfer(to, deadline_s)
        except ProposalError:
            self._core.stand_again()
            footing.soon()
            raise
        waiting: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._waiting.append(waiting)
        self._tell_waiting()
        try:
            async with asyncio.timeout(max(0.01, until_s - footing.clock.monotonic_s())):
                leader_id = await waiting
        except TimeoutError:
            raise Unavailable("conflict", "the log was handed over, and nobody holds the lease yet") from None
        if leader_id != to:
            raise Unavailable("conflict", f"{leader_id} ranks higher than {to} and leads now")
        return leader_id

    def _next_in_rank(self) -> str | None:
        """The highest of the others that have caught up."""
        ready = [voter for voter in self._footing.linked() if self._footing.follows_closely(voter)]
        told, priority = self.priorities, self._footing.priority
        return max(ready, key=lambda voter: Rank.of(priority(voter, told.get(voter, 0)), voter), default=None)

    def _tell_waiting(self) -> None:
        leader_id = self.leader_id() if self._waiting else None
        if leader_id in (None, self._footing.node_id):
            return
        waiting, self._waiting = self._waiting, []
        for future in waiting:
            if not future.done():
                future.set_result(leader_id)

    async def ask(self, holder: str, *, priority: int | None, epoch: int, lease_ms: int) -> Grant:
        """This voter's grant, asked for by another way than the log's links; durable when this returns.

        Raises Unavailable: this mandate has ended meanwhile.
        """
        now_ms, core = self._now_ms(), self._core
        if priority is None:
            priority = core.priorities.get(holder, 0)
        # As the holder's newest, or before any of its own: what it asks itself goes on as if nobody had asked for it.
        number = core.voter.kept.number if core.voter.kept.holder == holder else 0
        answer = core.ask(now_ms, self._view(), holder, Ask(number, priority, epoch, lease_ms, 0)).message
        # A grant that stands already runs anew for as long as it was given, however long was asked for.
        left_ms = core.voter.left_ms(now_ms)
        self._do(core.take_effects())
        await self._all_kept()
        if isinstance(answer, Granted):
            return Grant(True, holder, answer.epoch, left_ms)
        return Grant(False, answer.holder, answer.epoch, answer.left_ms)

    async def renew(self, holder: str, *, epoch: int, lease_ms: int | None) -> Grant:
        """This voter's grant for longer, asked for as in ``ask``; None: for as long as it was given.

        Raises Unavailable.
        """
        now_ms = self._now_ms()
        is_renewed = self._core.voter.renewed(now_ms, self._view(), holder, epoch, lease_ms)
        grant = replace(self._grant_at(now_ms), is_granted=is_renewed)
        self._do(self._core.take_effects())
        await self._all_kept()
        return grant

    def announced(self, holder: str, *, epoch: int, priority: int) -> bool:
        """Another says by another way that it holds the lease; False when a newer epoch is known here."""
        known = max(self._footing.replicated.epoch.number, self._core.voter.kept.epoch)
        if holder not in self._footing.voters() or holder == self._footing.node_id or epoch < known:
            return False
        self._receive(holder, Victory(epoch, priority))
        self._footing.soon()
        return True

    def greeted(self, node_id: str, *, priority: int) -> None:
        """Another says by another way that it is there."""
        if node_id in self._footing.voters() and node_id != self._footing.node_id:
            self._core.priorities[node_id] = priority

    async def release(self, holder: str) -> Grant:
        """Give a holder's grant back. Raises Unavailable."""
        self._core.voter.released(holder, self._core.voter.kept.number)
        self._do(self._core.take_effects())
        await self._all_kept()
        return self.grant

    async def _all_kept(self) -> None:
        while (self._is_keeping or self._to_do) and not self._has_ended:
            self._kept.clear()
            await self._kept.wait()
        if self._has_ended:
            raise Unavailable("no_leader", "this voter grants nothing: the mode was changed, or the node stops")

    def end(self) -> None:
        self._has_ended = True
        self._to_do.clear()
        self._kept.set()
        self._thread.shutdown(wait=False)
