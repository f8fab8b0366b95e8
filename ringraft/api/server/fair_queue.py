"""Who is served next when submitters ask for more than this node can do at once.

Requests cost processor time, and what came first would be served first: one submitter with a thousand
requests under way would have everybody wait for all of them. So each has few places that are always
its own, and what waits for one is not even parsed. More it has only while nobody is there who asks for
little: what is under way is what they wait for.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass

from ringraft.auth.problems import Problem

OWN_SLOTS = 2
"""What a submitter may always have under way; beside somebody's larger body as much as that takes."""
SHARED_SLOTS = 64
"""All of them together, beyond their own; more would not make the log faster."""
SLOT_BYTES = 2048
"""A body takes one place, and another for each so many bytes."""
ACTIVE_S = 5.0
"""Who asked so lately is still there."""


@dataclass(slots=True, eq=False)
class Ticket:
    """One request of ``account``, or a few small ones, from when it is asked for until the answer."""

    fair_queue: FairQueue
    account: str
    slots: int
    calls: int
    """How many of the calls that came together are without an answer."""
    granted: asyncio.Future[None]
    """Done when it is this request's turn; cancelled when that was not waited for."""

    def cancel(self) -> None:
        """Wait no longer. What has its turn already keeps it."""
        if not self.granted.done():
            self.fair_queue.end(self)

    def answered(self) -> None:
        """One of the calls is: after the last one others have the places."""
        self.calls -= 1
        if not self.calls:
            self.fair_queue.end(self)

    def refusal(self) -> Problem:
        """429, for a turn that did not come in time."""
        message = f"{self.account or 'the cluster'} asks for more than its turns at this node"
        return Problem("rate_limited", f"{message}; put several items into one request, or ask again later")


class FairQueue:
    """The submitters at this node."""

    def __init__(self, now_s: Callable[[], float] = time.monotonic) -> None:
        self._now_s = now_s
        self._asked_s: dict[str, float] = {}
        """When each account asked last, as far as that is not long ago."""
        self._held: Counter[str] = Counter()
        """Places by account; nobody without one."""
        self._sizes: Counter[int] = Counter()
        """Requests under way by the places that they take."""
        self._waiting: dict[str, deque[Ticket]] = {}
        """Requests by account; nobody without one."""

    def ask(self, account: str, body_bytes: int, calls: int = 1) -> Ticket:
        """A turn for ``calls`` that came together, of ``body_bytes`` in all; it may be granted already."""
        granted = asyncio.get_running_loop().create_future()
        ticket = Ticket(self, account, 1 + body_bytes // SLOT_BYTES, calls, granted)
        self._asked_s[account] = self._now_s()
        self._waiting.setdefault(account, deque()).append(ticket)
        self._grant()
        return ticket

    def end(self, ticket: Ticket) -> None:
        """What ``ticket`` holds, or waits for, is free again."""
        if ticket.granted.cancel():
            self._forget(ticket.account)
        elif not ticket.granted.cancelled():
            # Only what is above zero stays.
            self._held -= Counter({ticket.account: ticket.slots})
            self._sizes -= Counter({ticket.slots: 1})
        self._grant()

    @asynccontextmanager
    async def ticket(self, account: str, body_bytes: int, *, end_s: float) -> AsyncIterator[None]:
        """Hold places for one request of ``account`` while the block runs.

        Raises Problem (429) when its turn has not come by ``end_s``, on the loop's clock.
        """
        ticket = self.ask(account, body_bytes)
        try:
            if not ticket.granted.done():
                try:
                    async with asyncio.timeout_at(end_s):
                        await asyncio.shield(ticket.granted)
                except TimeoutError:
                    raise ticket.refusal() from None
            yield
        finally:
            ticket.answered()

    def _grant(self) -> None:
        """Serve whoever waits and may be served; who has least under way comes first."""
        while self._waiting:
            bound, share = self._bound(), min(SHARED_SLOTS, max((OWN_SLOTS, *self._sizes)))
            for account in sorted(self._waiting, key=self._held.__getitem__):
                ticket = self._waiting[account][0]
                held = self._held[account]
                if not held or held + ticket.slots <= share or self._held.total() + ticket.slots <= bound:
                    break
            else:
                return
            self._waiting[account].popleft()
            self._forget(account)
            self._held[account] += ticket.slots
            self._sizes[ticket.slots] += 1
            ticket.granted.set_result(None)

    def _bound(self) -> int:
        """How many places there are together, beyond those that are somebody's own: none while one is there who has
        nothing waiting."""
        since_s = self._now_s() - ACTIVE_S
        for account in [one for one, asked_s in self._asked_s.items() if asked_s < since_s]:
            del self._asked_s[account]
        return SHARED_SLOTS if self._asked_s.keys() <= self._waiting.keys() else 0

    def _forget(self, account: str) -> None:
        """Leave out requests that were given up, and an account without any."""
        waiting = self._waiting[account]
        while waiting and waiting[0].granted.cancelled():
            waiting.popleft()
        if not waiting:
            del self._waiting[account]
