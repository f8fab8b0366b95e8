"""``Consensus`` in every mode: the replicated log, and the mandate that says who leads it.

The mode is the log's, once it says one; before, the configured one. The first leader enters it. When an
applied entry changes the mode, the mandate changes in the same step.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Mapping

from aiohttp import web

from ringraft.consensus.base import (
    Leadership,
    Logged,
    Made,
    NotLeader,
    ProposalError,
    Status,
    Unavailable,
)
from ringraft.consensus.core.messages import WireError
from ringraft.consensus.leadership import LeadershipFeed
from ringraft.consensus.meter import Meter
from ringraft.consensus.modes.policy import Found, Mandate
from ringraft.consensus.raft import RaftConsensus
from ringraft.state.commands import SetMode
from ringraft.state.model import Command, Epoch, Outcome, Rejected

logger = logging.getLogger(__name__)

PROPOSE_S = 5.0
"""How long the proposal that enters the mode may take."""
RETRY_S = 1.0
"""After one that was refused or did not end in an outcome."""


class LedLog:
    """The log with its leader. All methods are called on the event loop."""

    def __init__(
        self,
        log: RaftConsensus,
        *,
        modes: Mapping[str, Found],
        configured: str,
        on_mode: Callable[[str], None] = lambda mode: None,
    ) -> None:
        """``configured`` counts until the log says a mode.

        ``on_mode`` is told of each that the log says, the first one too, once this log reaches where its leader's
        ended: what stands before that may be a mode of the past.
        """
        self.log = log
        self._modes = modes
        self._configured = configured
        self._on_mode = on_mode
        self._mandate: Mandate | None = None
        self._mode = ""
        self._told_mode = ""
        self._told_from: int | None = None
        """How far the log is to be applied before a mode is told."""
        self._feed = LeadershipFeed(Leadership(None, Epoch(0, 0)))
        self._entering: asyncio.Future[Outcome] | None = None
        self._pause_until_s = 0.0
        log.led_by(self)

    # Life

    async def start(self) -> None:
        """Open the log and take part. Raises what ``RaftConsensus.start`` raises."""
        await self.log.start()
        self._follow_mode()
        self.log.soon()

    async def stop(self) -> None:
        if self._mandate is not None:
            self._mandate.end()
        await self.log.stop()

    # What is so

    @property
    def mode(self) -> str:
        """By which it is decided who leads."""
        return self._mode or self._configured

    @property
    def mandate(self) -> Mandate | None:
        """Who leads, in the present mode; None before the start."""
        return self._mandate

    def status(self) -> Status:
        status = self.log.status()
        return status if self._mandate is None else self._mandate.shown(status)

    async def watch(self) -> AsyncIterator[Leadership]:
        """Every change of leader or epoch from now on, the present one first."""
        async for leadership in self._feed.watch():
            yield leadership

    # What is asked of it

    def propose(self, command: Command, *, deadline_s: float) -> asyncio.Future[Outcome]:
        """Ends within ``deadline_s`` seconds: an outcome, or NotLeader, Unavailable, Indeterminate."""
        refusal = self._refusal()
        if refusal is None:
            return self.log.propose(command, deadline_s=deadline_s)
        future: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        future.set_exception(refusal)
        return future

    async def read_barrier(self, *, deadline_s: float) -> int:
        """The index a linearizable read must have applied; applied here when this returns. Always the log's barrier."""
        refusal = self._refusal()
        if refusal is not None and not isinstance(refusal, NotLeader):
            raise refusal
        return await self.log.read_barrier(deadline_s=deadline_s)

    def _refusal(self) -> ProposalError | None:
        if self._mandate is None:
            return Unavailable("starting", "this node starts")
        return self._mandate.refusal()

    async def transfer(self, to: str | None, *, deadline_s: float) -> str:
        """Hand leadership over and return the new leader; on failure it stays here."""
        if self._mandate is None:
            raise Unavailable("starting", "this node starts")
        return await self._mandate.transfer(to, deadline_s=deadline_s)

    def send_commit(self) -> None:
        """As the leader, send the commit index to the followers now instead of with the next entry."""
        self.log.send_commit()

    def campaign(self, reason: str) -> None:
        """Ask for an election now; does nothing while a live leader is heard."""
        self.log.campaign(reason)

    # What is the log's alone

    @property
    def meter(self) -> Meter:
        return self.log.meter

    @property
    def applied_index(self) -> int:
        return self.log.applied_index

    def first_index(self) -> int:
        """The oldest entry that this node's log holds."""
        return self.log.first_index()

    async def read_log(self, first: int, limit: int) -> list[Logged]:
        """Entries of this node's log, committed or not, from ``first`` on."""
        return await self.log.read_log(first, limit)

    async def snapshot(self) -> Made:
        """Make a snapshot now, unless the newest is as of now. Raises Unavailable."""
        return await self.log.snapshot()

    async def accept_peer(self, request: web.Request) -> web.StreamResponse:
        """The route ``GET /raft/connect``: a peer's connection, for as long as it lives."""
        return await self.log.accept_peer(request)

    # What the log asks of whoever leads it (``raft.Leading``)

    def number(self, term: int) -> int | None:
        return None if self._mandate is None else self._mandate.number(term)

    def may_read(self) -> bool:
        return self._mandate is not None and self._mandate.may_read()

    def take(self, peer_id: str, body: bytes) -> None:
        if self._mandate is None:
            return
        try:
            self._mandate.take(peer_id, body)
        except WireError as error:
            logger.warning("not understood action=say_refused node=%s peer=%s: %s", self.log.node_id, peer_id, error)

    def drive(self) -> float:
        self._follow_mode()
        self._tell_mode()
        assert self._mandate is not None
        due_s = self._mandate.drive()
        # Not from the whole status: this runs with every step of the log.
        present = self._mandate.leadership()
        if present != self._feed.present:
            self._feed.tell(present)
        footing = self.log.footing
        if not footing.replicated.mode and footing.entries.has_begun() and self._entering is None:
            now_s = footing.clock.monotonic_s()
            if now_s >= self._pause_until_s:
                self._entering = self.log.propose(Command(SetMode(self._configured, "")), deadline_s=PROPOSE_S)
                self._entering.add_done_callback(self._entered)
            due_s = min(due_s, self._pause_until_s)
        return due_s

    def _follow_mode(self) -> None:
        mode = self.log.footing.replicated.mode or self._configured
        if mode == self._mode:
            return
        if self._mandate is not None:
            self._mandate.end()
        logger.info(
            "who leads is decided by mode %s action=consensus_mode node=%s mode=%s", mode, self.log.node_id, mode
        )
        self._mode = mode
        self._mandate = self._modes[mode](self.log.footing)

    def _tell_mode(self) -> None:
        footing = self.log.footing
        mode = footing.replicated.mode
        if mode in ("", self._told_mode):
            return
        if self._told_from is None:
            if footing.live_leader_id() is None:
                return
            log = footing.log
            self._told_from = log.last_index() if log.is_leader() else log.leader_last_index
        if footing.log.applied_index() >= self._told_from:
            self._told_mode, self._told_from = mode, None
            self._on_mode(mode)

    def _entered(self, future: asyncio.Future[Outcome]) -> None:
        self._entering = None
        error = None if future.cancelled() else future.exception()
        if error is not None and not isinstance(error, ProposalError):
            raise error
        if error is not None or future.cancelled() or isinstance(future.result(), Rejected):
            self._pause_until_s = self.log.footing.clock.monotonic_s() + RETRY_S
            logger.info("the mode is not in the log yet action=mode_not_entered node=%s: %s", self.log.node_id, error)
