"""Linearizable reads by ReadIndex (Raft dissertation, 6.4), which needs no log entry and no sync.

The leader notes its commit index and starts a round: a numbered heartbeat, whose number the followers echo. Once a
majority has answered, no other leader can have committed anything before the round began. Any state that has applied
the noted index can then serve the reads that arrived before the round. The leader must first apply an entry of its own
term, because until then its commit index may be too low.

A follower asks the leader for a read index. All waiting reads share one request, and a lost request is repeated.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from ringraft.base.clock import Clock
from ringraft.consensus.base import NotLeader, Unavailable
from ringraft.consensus.core.log import RaftLog
from ringraft.consensus.core.messages import AskIndex, ReadIndex, encode

WAITING_MAX = 65_536
"""The limit on waiting reads. Reaching it means that leadership cannot be confirmed."""

ReadCallback = Callable[[int | Exception], None]
"""Receives the read index, or the error that prevented one."""


@dataclass(slots=True)
class Confirmation:
    """A pending check of leadership for a batch of reads.

    On the leader it is a round of heartbeats. On a follower it is a request to the leader for a read index.
    """

    number: int
    index: int
    """On the leader: the commit index at the start of the round."""
    asked_s: float
    reads: list[ReadCallback]


class Reads:
    """Tracks reads that wait for a read index, and then for this node to apply up to it."""

    def __init__(
        self,
        *,
        log: RaftLog,
        clock: Clock,
        first_number: int,
        retry_s: float,
        send: Callable[[str, bytes], None],
        may_read: Callable[[], bool] = lambda: True,
    ) -> None:
        """``first_number`` must differ between starts, so that a stale response matches no request.

        A follower repeats a request after ``retry_s``. ``may_read`` returns whether the leadership policy lets this
        Raft leader confirm reads.
        """
        self._log = log
        self._clock = clock
        self._number = first_number
        self._retry_s = retry_s
        self._send = send
        self._may_read = may_read
        self._waiting: list[ReadCallback] = []
        self._confirmation: Confirmation | None = None
        self._applying: list[tuple[int, asyncio.Future[int]]] = []

    @property
    def is_applying(self) -> bool:
        """Whether a read has its read index, and waits for this node to apply up to it."""
        return bool(self._applying)

    async def barrier(self, *, deadline_s: float) -> int:
        """Get a read index and wait until it is applied. Raises NotLeader, Unavailable."""
        log = self._log
        leader_id = log.leader_id()
        if leader_id is None or not (log.is_leader() or log.is_linked(leader_id)):
            raise NotLeader(leader_id)
        future: asyncio.Future[int] = asyncio.get_running_loop().create_future()

        def callback(result: int | Exception) -> None:
            if future.done():
                return
            if isinstance(result, Exception):
                future.set_exception(result)
            elif result <= log.applied_index():
                future.set_result(result)
            else:
                self._applying.append((result, future))

        self._add(callback)
        try:
            async with asyncio.timeout(deadline_s):
                return await future
        except TimeoutError:
            raise Unavailable("no_quorum", "no majority confirmed the read before the deadline; try again") from None

    def on_request(self, peer_id: str, request: int) -> None:
        """Answer a follower with a read index, or with 0 if this node cannot confirm its leadership."""

        def callback(result: int | Exception) -> None:
            index = 0 if isinstance(result, Exception) else result
            self._send(peer_id, encode(ReadIndex(self._log.term(), request, index)))

        if self._log.is_leader():
            self._add(callback)
        else:
            callback(NotLeader(self._log.leader_id()))

    def on_response(self, number: int, index: int) -> None:
        """Handle the leader's response. An index of 0 means that it could not confirm its leadership."""
        confirmation = self._confirmation
        if confirmation is None or confirmation.number != number or self._log.is_leader():
            return
        self._confirmation = None
        _notify(confirmation.reads, index or NotLeader(self._log.leader_id()))

    def drive(self) -> None:
        """Resolve the reads that are confirmed and applied, and start the next confirmation if any are waiting."""
        log, confirmation = self._log, self._confirmation
        if confirmation is not None and log.is_leader() and log.confirmed_round() >= confirmation.number:
            self._confirmation = None
            _notify(confirmation.reads, confirmation.index)
        elif confirmation is not None and not log.is_leader():
            if self._clock.monotonic_s() >= confirmation.asked_s + self._retry_s:
                self._repeat(confirmation)
        if self._waiting and self._confirmation is None:
            self._begin()
        if self._applying:
            applied, self._applying = self._applying, []
            for index, future in applied:
                if index > log.applied_index() and not future.done():
                    self._applying.append((index, future))
                elif not future.done():
                    future.set_result(index)

    def next_deadline_s(self) -> float | None:
        """The time at which an unanswered request to the leader is repeated."""
        if self._confirmation is None or self._log.is_leader():
            return None
        return self._confirmation.asked_s + self._retry_s

    def leader_changed(self) -> None:
        """Restart the confirmation in progress, because it involved the previous leader."""
        self._requeue()

    def link_changed(self, peer_id: str) -> None:
        """Repeat the request if the link to the leader changed, because it may have been lost."""
        if peer_id == self._log.leader_id():
            self._requeue()

    def give_up(self, error: Unavailable) -> None:
        """Fail all reads because the node is stopping."""
        self._requeue()
        waiting, self._waiting = self._waiting, []
        _notify(waiting, error)
        for _, future in self._applying:
            if not future.done():
                future.set_exception(error)
        self._applying.clear()

    def _add(self, callback: ReadCallback) -> None:
        if len(self._waiting) >= WAITING_MAX:
            callback(Unavailable("no_quorum", f"{WAITING_MAX} reads are waiting for the leader to be confirmed"))
        else:
            self._waiting.append(callback)

    def _repeat(self, confirmation: Confirmation) -> None:
        """Resend a request under the same number, because a distant leader's response may still be on its way."""
        confirmation.asked_s = self._clock.monotonic_s()
        if (leader_id := self._log.leader_id()) is not None:
            self._send(leader_id, encode(AskIndex(self._log.term(), confirmation.number)))

    def _requeue(self) -> None:
        confirmation, self._confirmation = self._confirmation, None
        if confirmation is not None:
            self._waiting = [*confirmation.reads, *self._waiting]

    def _begin(self) -> None:
        log, now_s = self._log, self._clock.monotonic_s()
        if log.is_leader():
            if log.term_begun() and self._may_read():
                reads, self._waiting = self._waiting, []
                index = log.commit_index()
                self._confirmation = Confirmation(log.begin_round(), index, now_s, reads)
                if log.confirmed_round() >= self._confirmation.number:
                    # A sole voter is a majority by itself.
                    self._confirmation = None
                    _notify(reads, index)
            return
        leader_id = log.leader_id()
        if leader_id is not None and log.is_linked(leader_id):
            reads, self._waiting = self._waiting, []
            self._number += 1
            self._confirmation = Confirmation(self._number, 0, now_s, reads)
            self._send(leader_id, encode(AskIndex(log.term(), self._number)))


def _notify(reads: list[ReadCallback], result: int | Exception) -> None:
    for callback in reads:
        callback(result)
