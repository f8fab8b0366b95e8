"""Long polling for claims that found no work.

Waking every claim for each new item would cause a thundering herd. So each item that becomes ready gives one credit,
and a credit wakes the longest-waiting claim that could get work. A claim that got work passes a credit on if more work
of its kind is ready. A wake-up is only a hint: the woken claim is proposed again. For the items of a loop,
the fastest workers' claims are woken first.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Protocol

from ringraft.scheduling.claims import fastest_first
from ringraft.state.commands import Claim
from ringraft.state.machine import StateMachine
from ringraft.state.model import Applied
from ringraft.state.tables import Tables

READYING_EVENTS = frozenset(
    {"WORK_ADDED", "WORK_RELEASED", "WORK_EXPIRED", "WORK_RETRIED", "WORK_UNBLOCKED", "SELFPLAY_COMPLETE"}
)  # fmt: skip
"""Events that may make one item claimable."""

RESUMED_EVENTS = frozenset(
    {"WORK_TYPE_RESUMED", "NODE_UNDRAINED", "CONFIG_QUARANTINE_LIFTED", "NODE_LIMITS_CHANGED", "CAMPAIGN_CREATED",
     "CAMPAIGN_RESUMED", "CAMPAIGN_TARGET_CHANGED", "CAMPAIGNS_RELEASED", "GANG_TIMED_OUT", "GAME_ADDED",
     "GAME_REMOVED", "GAME_RESTORED", "HOST_FORGOTTEN", "NODE_IN_SERVICE",
     "GAMES_FROM_CHANGED", "LOOP_RESUMED", "LOOP_RETRYING", "LOOP_CHANGED", "LOOP_GENERATION", "LOOP_FINISHED"}
)  # fmt: skip
"""Events that may make many items claimable."""

FREEING_EVENTS = frozenset({"WORK_EXITED", "WORK_COMPLETED", "WORK_FAILED", "WORK_RETRY", "WORK_COPY_ENDED"})
"""Events after which the node that they name has room for more, such as a free GPU."""

TRAINING_EVENTS = frozenset({"WORK_CLAIMED", "WORK_COMPLETED", "WORK_FAILED", "WORK_RETRY", "WORK_CANCELLED"})
"""Events of a training that may give any node work: self-play that was held back, or the next training."""

DRAINED_EVENT = "NODE_DRAINED"
"""After this event, the waiting claims of the drained node return empty."""

TIMER_CREDITS = 8
"""Claims to wake for an entry that fired timers, which make an unknown number of items ready.

A successful claim wakes the next one, so a low estimate only spreads the claims over more entries.
"""

WAVE_CREDITS = 8
"""Claims to wake when there may be work for all. Each that gets work wakes the next, until none could get any.

The claims of a thousand idle workers in one entry would block every voter for seconds.
"""

CREDITS_MAX = 64
"""The most claims that one entry wakes. The others follow in a wave."""

SHAPES_READ_MAX = 256
"""With more sets of requirements, asking for each waiting claim is cheaper than looking for one that fits."""

RECLAIM_PAUSE_S = 0.02
"""Delay before retrying a claim that returned empty although work seemed ready."""


class Ready(Protocol):
    """The part of the replica that long polling reads."""

    @property
    def machine(self) -> StateMachine: ...

    def could_claim(self, op: Claim) -> bool: ...

    @property
    def tables(self) -> Tables: ...

    @property
    def reserved_workers(self) -> set[str]: ...


class WaitingClaim:
    """A worker's request for work that found none and is long polling."""

    __slots__ = ("_wake", "is_stale", "op")

    def __init__(self, op: Claim) -> None:
        self.op = op
        self.is_stale = False
        """Whether its worker has gone down since. It then returns empty, and a worker that lives claims again."""
        self._wake: asyncio.Future[None] | None = asyncio.get_running_loop().create_future()

    @property
    def is_asleep(self) -> bool:
        """True if the claim is neither woken nor being proposed."""
        return self._wake is not None and not self._wake.done()

    @property
    def was_woken(self) -> bool:
        """True if the claim was woken and has not been proposed again yet."""
        return self._wake is not None and self._wake.done() and not self._wake.cancelled()

    def wake(self) -> None:
        if self._wake is not None and not self._wake.done():
            self._wake.set_result(None)

    async def woken(self, wait_s: float) -> bool:
        """Wait at most ``wait_s`` seconds. Return True if the claim was woken."""
        if self._wake is None:
            self._wake = asyncio.get_running_loop().create_future()
        if wait_s > 0:
            await asyncio.wait({self._wake}, timeout=wait_s)
        return self._wake.done()

    def claiming(self) -> None:
        """Mark the claim as being proposed, which clears its pending wake-up."""
        self._wake = None


class WaitingClaims:
    """All waiting claims, in order of arrival."""

    def __init__(self) -> None:
        self._claims: dict[int, WaitingClaim] = {}
        self._of_node: dict[str, list[WaitingClaim]] = {}
        """The same claims, by lower-case node id."""
        self._arrivals = 0
        self._has_wave = False
        self._has_wave_moved = False
        self._reserved: set[str] = set()
        """The nodes that were reserved for a large item after the last entry."""

    @property
    def any(self) -> bool:
        return bool(self._claims)

    def __len__(self) -> int:
        return len(self._claims)

    @contextmanager
    def register(self, op: Claim) -> Iterator[WaitingClaim]:
        """Register a waiting claim for the duration of the block. An unused wake-up goes to the next claim."""
        self._arrivals += 1
        number = self._arrivals
        claim = WaitingClaim(op)
        self._claims[number], node_id = claim, op.node_id.lower()
        self._of_node.setdefault(node_id, []).append(claim)
        try:
            yield claim
        finally:
            del self._claims[number]
            self._of_node[node_id].remove(claim)
            if not self._of_node[node_id]:
                del self._of_node[node_id]
            if claim.was_woken:
                self._wake_next()

    def applied(self, replica: Ready, applied: Applied, *, timers_fired: bool, exits_on: Iterable[str] = ()) -> None:
        """Wake as many claims as the applied entry could serve. The workers in ``exits_on`` have more room."""
        credits = TIMER_CREDITS if timers_fired else 0
        freed = dict.fromkeys(sorted(exits_on))
        order: Callable[[Claim], Any] | None = None
        # A campaign adds its items in the entry that grants them.
        granted = {event.data["work_id"] for event in applied.events if event.type == "WORK_CLAIMED"}
        for event in applied.events:
            if event.type == "WORK_ADDED" and event.data["work_id"] in granted:
                continue
            credits += event.type in TRAINING_EVENTS and event.data.get("work_type") == "training"
            if event.type in READYING_EVENTS:
                credits += 1
                if order is None and "group" in event.data:
                    order = fastest_first(replica.tables, event.data["work_id"])
            elif event.type in FREEING_EVENTS or event.type == "HOST_ONLINE":
                freed[event.data.get("node_id", "")] = None
            elif event.type in RESUMED_EVENTS:
                credits += WAVE_CREDITS
                self._has_wave = True
            elif event.type == "GANG_GATHERING":
                credits += event.data["size"]
            elif event.type == "GANG_FORMED":
                for node_id in event.data["nodes"]:
                    self._wake_node(node_id)
            elif event.type == "HOST_OFFLINE":
                for claim in self._of_node.get(event.data["node_id"].lower(), ()):
                    claim.is_stale = True
                    claim.wake()
            elif event.type == DRAINED_EVENT:
                self._wake_node(event.data["node_id"])
        if credits > CREDITS_MAX:
            credits, self._has_wave = CREDITS_MAX, True
        if credits:
            self.sweep(replica, credits, order)
        before, self._reserved = self._reserved, replica.reserved_workers
        freed.update(dict.fromkeys(sorted(before ^ self._reserved)))
        for node_id in freed:
            for claim in self._of_node.get(node_id.lower(), ()):
                if claim.is_asleep and replica.could_claim(claim.op):
                    claim.wake()

    def pass_on(self, replica: Ready, op: Claim) -> None:
        """After a successful claim, wake another if more work of its kind is ready."""
        # The scheduler is not asked, because it would take this claim as one that still waits.
        if self._claims and (self._has_wave or _may_have_more(replica, op)):
            self._has_wave_moved = self._has_wave
            self.sweep(replica, 1)

    def look_again(self, replica: Ready) -> None:
        """Start a wave, unless one has moved since the last call."""
        if not (self._has_wave and self._has_wave_moved):
            self._has_wave = True
            self.sweep(replica, WAVE_CREDITS)
        self._has_wave_moved = False

    def sweep(self, replica: Ready, credits: int, order: Callable[[Claim], Any] | None = None) -> None:
        """Wake up to ``credits`` claims that could get work, by default longest-waiting first. No surplus is saved."""
        claims = self._claims.values()
        for claim in claims if order is None else sorted(claims, key=lambda one: order(one.op)):
            if credits <= 0:
                break
            if claim.is_asleep and replica.could_claim(claim.op):
                claim.wake()
                credits -= 1
        if credits > 0:
            self._has_wave = False

    def wake_all(self) -> None:
        """Wake every claim, a few at a time."""
        self._wake_in_turn(list(self._claims.values()))

    def _wake_in_turn(self, claims: list[WaitingClaim]) -> None:
        for claim in claims[:WAVE_CREDITS]:
            claim.wake()
        if rest := claims[WAVE_CREDITS:]:
            asyncio.get_running_loop().call_soon(self._wake_in_turn, rest)

    def _wake_node(self, node_id: str) -> None:
        for claim in self._of_node.get(node_id.lower(), ()):
            claim.wake()

    def _wake_next(self) -> None:
        for claim in self._claims.values():
            if claim.is_asleep:
                claim.wake()
                return


def _may_have_more(replica: Ready, op: Claim) -> bool:
    return len(replica.tables.indexes.shapes) > SHAPES_READ_MAX or replica.machine.could_claim(op)
