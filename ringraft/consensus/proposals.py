"""Proposals on their way into the log: group commit, deadlines and results.

A proposal waits for the next entry and shares it with all other waiting proposals, so consensus costs per entry and not
per request. Each proposal ends exactly once: with an outcome, as not applied, or as unknown. A proposal that fails
before it is in an entry was certainly not applied. After that, only the entry applied at its index decides, and a
timeout leaves the outcome unknown.
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass

from ringraft.consensus.base import Indeterminate, NotLeader, Unavailable
from ringraft.state.commands import weight
from ringraft.state.model import Command, Entry, Outcome, record

WEIGHT_MAX = 500
"""The limit on the total ``commands.weight`` of one entry. A heavier command gets an entry of its own.

An entry is applied atomically, so that no read sees half of one. At 20 µs per item, this limit takes 10 ms.
"""
WAITING_MAX = 65_536
"""The limit on waiting proposals. Reaching it means that nothing is being committed."""


@dataclass(slots=True, eq=False)
class Proposal:
    """One proposed command."""

    command: Command
    future: asyncio.Future[Outcome] | None
    """None once the proposal has ended."""
    deadline_s: float
    index: int = 0
    """The index of its entry; 0 while it waits for one."""

    def end(self, result: Outcome) -> None:
        future, self.future = self.future, None
        if future is not None and not future.done():
            future.set_result(result)

    def fail(self, error: Exception) -> None:
        future, self.future = self.future, None
        if future is not None and not future.done():
            future.set_exception(error)


@record
class Made:
    """An entry that this node appended as the leader. It is tracked until its index is applied."""

    term: int
    entry: Entry
    proposals: tuple[Proposal, ...]
    """In the order of ``entry.commands``, after the leader's own commands."""
    own_commands: int
    """The number of leading commands without a proposal: the ``Begin`` of an epoch."""


class Proposals:
    """One node's unfinished proposals."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._waiting: deque[Proposal] = deque()
        self._taken: list[Proposal] = []
        """Proposals between ``take`` and ``appended``."""
        # An index has several entries only if this node lost an entry as the leader and was elected again.
        self._made: dict[int, list[Made]] = {}
        self._deadlines: list[tuple[float, int, Proposal]] = []
        self._order = itertools.count()

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, command: Command, deadline_s: float) -> asyncio.Future[Outcome]:
        """Queue a command for the next entry. ``deadline_s`` is a monotonic time."""
        future: asyncio.Future[Outcome] = self._loop.create_future()
        proposal = Proposal(command, future, deadline_s)
        if len(self._waiting) >= WAITING_MAX:
            proposal.fail(
                Unavailable("no_quorum", f"{WAITING_MAX} proposals are waiting to be committed; try again later")
            )
            return future
        self._waiting.append(proposal)
        heapq.heappush(self._deadlines, (deadline_s, next(self._order), proposal))
        return future

    def take(self, count_max: int) -> list[Proposal]:
        """Remove and return the oldest waiting proposals, up to ``WEIGHT_MAX`` but at least one.

        Cancelled proposals are dropped.
        """
        taken: list[Proposal] = []
        room = WEIGHT_MAX
        while self._waiting and len(taken) < count_max:
            proposal = self._waiting[0]
            if proposal.future is not None and not proposal.future.done():
                room -= weight(proposal.command.op)
                if room < 0 and taken:
                    break
                taken.append(proposal)
            self._waiting.popleft()
        self._taken = taken
        return taken

    def put_back(self, proposals: Iterable[Proposal]) -> None:
        """Return proposals that did not fit to the front of the queue."""
        self._waiting.extendleft(reversed(list(proposals)))
        self._taken = []

    def made(self, index: int, made: Made) -> None:
        """Track an entry that is being appended at ``index``."""
        self._made.setdefault(index, []).append(made)
        self._taken = []
        for proposal in made.proposals:
            proposal.index = index

    def entry_at(self, index: int, term: int) -> Entry | None:
        """The entry at ``index`` if this node appended it in ``term``, which saves decoding it."""
        for made in self._made.get(index, ()):
            if made.term == term:
                return made.entry
        return None

    def applied(self, index: int, term: int, outcomes: tuple[Outcome, ...], leader_id: str | None) -> None:
        """Resolve the proposals at ``index``: with their outcomes, or with NotLeader if their entry was replaced."""
        for made in self._made.pop(index, ()):
            if made.term == term:
                _hand_out(made, outcomes)
            else:
                for proposal in made.proposals:
                    proposal.fail(NotLeader(leader_id))

    def skipped_to(self, index: int) -> None:
        """Fail the proposals up to ``index`` as unknown, because a snapshot skipped their entries."""
        for passed in [at for at in self._made if at <= index]:
            for made in self._made.pop(passed):
                _end_unknown(made)

    def refuse_waiting(self, error: NotLeader | Unavailable) -> None:
        """Fail the proposals that are not in an entry yet."""
        waiting, self._waiting = self._waiting, deque()
        for proposal in waiting:
            proposal.fail(error)

    def give_up(self) -> None:
        """Fail all proposals because the node is stopping. Those already in an entry end as unknown."""
        self.refuse_waiting(Unavailable("shutting_down", "this node is stopping; the write was not proposed"))
        for made in itertools.chain.from_iterable(self._made.values()):
            _end_unknown(made)
        for proposal in self._taken:
            proposal.fail(_unknown(proposal))
        self._taken = []
        self._made.clear()
        self._deadlines.clear()

    def next_deadline_s(self) -> float | None:
        """The earliest deadline of an unfinished proposal."""
        while self._deadlines and self._deadlines[0][2].future is None:
            heapq.heappop(self._deadlines)
        return self._deadlines[0][0] if self._deadlines else None

    def expire(self, now_s: float) -> None:
        """Fail the proposals whose deadline has passed."""
        while self._deadlines and (self._deadlines[0][0] <= now_s or self._deadlines[0][2].future is None):
            _, _, proposal = heapq.heappop(self._deadlines)
            if proposal.index:
                proposal.fail(_unknown(proposal))
            else:
                proposal.fail(
                    Unavailable("no_quorum", "no quorum before the deadline; the write was not proposed, try again")
                )


def _hand_out(made: Made, outcomes: tuple[Outcome, ...]) -> None:
    for proposal, outcome in zip(made.proposals, outcomes[made.own_commands :], strict=True):
        proposal.end(outcome)


def _end_unknown(made: Made) -> None:
    for proposal in made.proposals:
        proposal.fail(_unknown(proposal))


def _unknown(proposal: Proposal) -> Exception:
    return Indeterminate(
        f"the write is in entry {proposal.index}, which may or may not be committed; retry with the same key"
    )
