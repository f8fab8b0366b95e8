"""The one place that remembers how addresses answered: circuits, reputations, and which of a node's works.

It orders and advises, and denies nothing by itself: who has a single address to ask may always ask it.
Nothing in here says who leads or who is alive.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from ringraft.base.address import by_preference
from ringraft.reach.breaker import Breaker, Circuit
from ringraft.reach.reputation import Reputation, quality

ADDRESSES_MAX: Final = 16_384
"""Addresses remembered; beyond it the one that was not used for longest is forgotten."""

NODE_ADDRESSES_MAX: Final = 8
"""Addresses of one node that are tried."""

SCORE_STEPS: Final = 10
"""Scores are told apart in tenths only, so that those who answer alike keep the order they were named in."""


class _Known:
    """What is remembered of one address."""

    __slots__ = ("breaker", "reputation")

    def __init__(self, now_s: float) -> None:
        self.breaker = Breaker()
        self.reputation = Reputation(now_s)


class Book:
    """Attempts are reported here by ``host:port``; whoever has a choice asks here first."""

    def __init__(
        self, now_s: Callable[[], float], rng: random.Random | None = None, *, has_tailnet: bool = False
    ) -> None:
        self._now_s = now_s
        # Only to spread when nodes try again: nothing in it needs to be secret.
        self._rng = rng or random.Random()
        self._has_tailnet = has_tailnet
        self._known: dict[str, _Known] = {}
        self._groups: dict[str, list[str]] = {}
        """By node, its addresses, the one to use first."""
        self._owner: dict[str, str] = {}
        """By address, whose it is."""
        self.opened = 0
        """Circuits that were opened so far."""

    # What happened.

    def succeeded(self, address: str, took_s: float = 0.0) -> None:
        """``address`` answered, whatever it said, after ``took_s`` seconds."""
        known = self._of(address)
        known.breaker.succeeded()
        known.reputation.note(quality(took_s), self._now_s())
        owner = self._owner.get(address)
        if owner is not None and self._groups[owner][0] != address:
            # The one that works is remembered: it stays first until it fails.
            others = [other for other in self._groups[owner] if other != address]
            self._groups[owner] = [address, *others]

    def failed(self, address: str) -> None:
        """``address`` took no connection or gave no answer."""
        now_s, known = self._now_s(), self._of(address)
        was = known.breaker.circuit(now_s)
        known.breaker.failed(now_s, self._rng.random())
        known.reputation.note(0.0, now_s)
        self.opened += was is not Circuit.OPEN and known.breaker.circuit(now_s) is Circuit.OPEN
        owner = self._owner.get(address)
        if owner is not None and self._groups[owner][0] == address and len(self._groups[owner]) > 1:
            self._groups[owner] = [*self._groups[owner][1:], address]

    # Whom to ask.

    def order(self, addresses: Iterable[str], *, first: str | None = None) -> list[str]:
        """All of ``addresses``: circuits that are closed before those that are not, then by reputation.

        Equals keep the order given. ``first`` goes first whatever its name is worth, unless its
        circuit is open. Whoever is put first although half-open has the probe.
        """
        now_s = self._now_s()
        ranked = sorted(
            dict.fromkeys(addresses),
            key=lambda address: (self._is_shut(address, now_s), address != first, -self._standing(address, now_s)),
        )
        if ranked and (known := self._known.get(ranked[0])) is not None:
            known.breaker.admits(now_s)
        return ranked

    def admits(self, address: str) -> bool:
        """Whether an attempt that could as well be left out should be made now."""
        known = self._known.get(address)
        return known is None or known.breaker.admits(self._now_s())

    def would_admit(self, address: str) -> bool:
        """As ``admits``, without taking the probe."""
        return not self._is_shut(address, self._now_s())

    def circuit(self, address: str) -> Circuit:
        """How the circuit of ``address`` stands."""
        known = self._known.get(address)
        return Circuit.CLOSED if known is None else known.breaker.circuit(self._now_s())

    def score(self, address: str) -> float:
        """From 0 (never answers) to 1 (at once)."""
        now_s = self._now_s()
        known = self._known.get(address)
        return (known.reputation if known is not None else Reputation(now_s)).score(now_s)

    # Several addresses of one node.

    def learn(self, node_id: str, addresses: Sequence[str]) -> None:
        """These are the addresses of a node, in its own order. The one that worked stays first."""
        known = by_preference(addresses, has_tailnet=self._has_tailnet)[:NODE_ADDRESSES_MAX]
        before = self._groups.get(node_id, [])
        if set(known) == set(before):
            return
        for address in before:
            if self._owner.get(address) == node_id:
                del self._owner[address]
        kept = [address for address in before[:1] if address in known and address in self._known]
        self._groups[node_id] = [*kept, *(address for address in known if address not in kept)]
        for address in known:
            # Whose it was first: nobody takes over another node's traffic by naming its address.
            self._owner.setdefault(address, node_id)
        if not known:
            del self._groups[node_id]

    def forget(self, node_id: str) -> None:
        """The node is gone for good."""
        self.learn(node_id, ())

    def nodes(self) -> list[str]:
        """Whose addresses are known."""
        return list(self._groups)

    def addresses_of(self, node_id: str) -> Sequence[str]:
        """Where a node is reached, the likeliest first; empty for one that nobody named."""
        return self._groups.get(node_id, ())

    def best(self, address: str) -> str:
        """Another address of the same node when that one works and this one does not, else ``address``."""
        owner = self._owner.get(address)
        return address if owner is None else self._groups[owner][0]

    def views(self) -> dict[str, Mapping[str, Any]]:
        """For ``/status``: circuits that are not closed, by address."""
        now_s = self._now_s()
        return {
            address: {"circuit": circuit.value, "score": round(known.reputation.score(now_s), 2)}
            for address, known in self._known.items()
            if (circuit := known.breaker.circuit(now_s)) is not Circuit.CLOSED
        }

    # Inside.

    def _of(self, address: str) -> _Known:
        found = self._known.pop(address, None)
        if found is None:
            found = _Known(self._now_s())
            if len(self._known) >= ADDRESSES_MAX:
                del self._known[next(iter(self._known))]
        self._known[address] = found  # used last, forgotten last
        return found

    def _is_shut(self, address: str, now_s: float) -> bool:
        known = self._known.get(address)
        return known is not None and not known.breaker.would_admit(now_s)

    def _standing(self, address: str, now_s: float) -> int:
        known = self._known.get(address)
        return SCORE_STEPS // 2 if known is None else int(known.reputation.score(now_s) * SCORE_STEPS)


def bare(url: str) -> str:
    """``host:port`` of a URL or of ``host:port`` itself: the form under which addresses are known here."""
    return url.rpartition("://")[2].rstrip("/")
