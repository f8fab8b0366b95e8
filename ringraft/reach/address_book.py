"""The address book: each address's circuit breaker and score, and the working address of each node.

The book ranks addresses but never forbids one. A breaker that refused requests would fail them just when a leader has
recovered. Circuit states are not gossiped, because one node's slow link would then cut everyone off from a healthy
peer.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from ringraft.base.address import by_preference
from ringraft.reach.breaker import Breaker, Circuit
from ringraft.reach.reputation import Reputation, quality

ADDRESSES_MAX: Final = 16_384
"""Maximum number of addresses. Beyond it the least recently used one is dropped."""

NODE_ADDRESSES_MAX: Final = 8
"""Maximum number of addresses per node."""

SCORE_STEPS: Final = 10
"""Scores are compared in tenths, so that similar addresses keep their given order."""


class _AddressState:
    """The state of one address."""

    __slots__ = ("breaker", "reputation")

    def __init__(self, now_s: float) -> None:
        self.breaker = Breaker()
        self.reputation = Reputation(now_s)


class AddressBook:
    """Ranks ``host:port`` addresses by the outcome of earlier requests, which callers report."""

    def __init__(
        self, now_s: Callable[[], float], rng: random.Random | None = None, *, has_tailnet: bool = False
    ) -> None:
        self._now_s = now_s
        # Used only for jitter, so it need not be secret.
        self._rng = rng or random.Random()
        self._has_tailnet = has_tailnet
        self._known: dict[str, _AddressState] = {}
        self._groups: dict[str, list[str]] = {}
        """Each node's addresses, preferred one first."""
        self._owner: dict[str, str] = {}
        """The node id of each address."""
        self.opened = 0
        """Number of times that a circuit has opened."""

    # Reporting attempts.

    def succeeded(self, address: str, took_s: float = 0.0) -> None:
        """Record that ``address`` responded, with any status, after ``took_s`` seconds."""
        known = self._of(address)
        known.breaker.succeeded()
        known.reputation.note(quality(took_s), self._now_s())
        owner = self._owner.get(address)
        if owner is not None and self._groups[owner][0] != address:
            # A working address stays first until it fails.
            others = [other for other in self._groups[owner] if other != address]
            self._groups[owner] = [address, *others]

    def failed(self, address: str) -> None:
        """Record that ``address`` refused the connection or did not respond."""
        now_s, known = self._now_s(), self._of(address)
        was = known.breaker.circuit(now_s)
        known.breaker.failed(now_s, self._rng.random())
        known.reputation.note(0.0, now_s)
        self.opened += was is not Circuit.OPEN and known.breaker.circuit(now_s) is Circuit.OPEN
        owner = self._owner.get(address)
        if owner is not None and self._groups[owner][0] == address and len(self._groups[owner]) > 1:
            self._groups[owner] = [*self._groups[owner][1:], address]

    # Choosing addresses.

    def order(self, addresses: Iterable[str], *, first: str | None = None) -> list[str]:
        """Sort addresses: closed circuits first, then by score. Ties keep their order.

        ``first`` is placed first regardless of its score, unless its circuit is open. If the first address has a
        half-open circuit, this call reserves that circuit's single probe.
        """
        now_s = self._now_s()
        ranked = sorted(
            dict.fromkeys(addresses),
            key=lambda address: (self._is_blocked(address, now_s), address != first, -self._score(address, now_s)),
        )
        if ranked and (known := self._known.get(ranked[0])) is not None:
            known.breaker.admits(now_s)
        return ranked

    def admits(self, address: str) -> bool:
        """Return True if the circuit breaker of ``address`` allows a request now. Only optional requests check this."""
        known = self._known.get(address)
        return known is None or known.breaker.admits(self._now_s())

    def would_admit(self, address: str) -> bool:
        """Return True if the address's circuit breaker allows a request, without reserving its half-open probe."""
        return not self._is_blocked(address, self._now_s())

    def circuit(self, address: str) -> Circuit:
        """Return the state of the address's circuit."""
        known = self._known.get(address)
        return Circuit.CLOSED if known is None else known.breaker.circuit(self._now_s())

    def score(self, address: str) -> float:
        """Return the address's score, from 0 (never responds) to 1 (responds at once)."""
        now_s = self._now_s()
        known = self._known.get(address)
        return (known.reputation if known is not None else Reputation(now_s)).score(now_s)

    # Nodes with several addresses.

    def learn(self, node_id: str, addresses: Sequence[str]) -> None:
        """Set a node's addresses, in its order of preference. An address that worked stays first."""
        preferred = by_preference(addresses, has_tailnet=self._has_tailnet)[:NODE_ADDRESSES_MAX]
        before = self._groups.get(node_id, [])
        if set(preferred) == set(before):
            return
        for address in before:
            if self._owner.get(address) == node_id:
                del self._owner[address]
        kept = [address for address in before[:1] if address in preferred and address in self._known]
        self._groups[node_id] = [*kept, *(address for address in preferred if address not in kept)]
        for address in preferred:
            # The first owner keeps an address, so a node cannot take over another's traffic by advertising it.
            self._owner.setdefault(address, node_id)
        if not preferred:
            del self._groups[node_id]

    def forget(self, node_id: str) -> None:
        """Remove a node."""
        self.learn(node_id, ())

    def nodes(self) -> list[str]:
        """Return the ids of the nodes with known addresses."""
        return list(self._groups)

    def addresses_of(self, node_id: str) -> Sequence[str]:
        """Return a node's addresses, best first. Empty for an unknown node."""
        return self._groups.get(node_id, ())

    def best(self, address: str) -> str:
        """Return the preferred address of the node that owns ``address``, or else ``address``."""
        owner = self._owner.get(address)
        return address if owner is None else self._groups[owner][0]

    def views(self) -> dict[str, Mapping[str, Any]]:
        """Return the circuits that are not closed, by address, for ``/status``."""
        now_s = self._now_s()
        return {
            address: {"circuit": circuit.value, "score": round(known.reputation.score(now_s), 2)}
            for address, known in self._known.items()
            if (circuit := known.breaker.circuit(now_s)) is not Circuit.CLOSED
        }

    # Internals.

    def _of(self, address: str) -> _AddressState:
        state = self._known.pop(address, None)
        if state is None:
            state = _AddressState(self._now_s())
            if len(self._known) >= ADDRESSES_MAX:
                del self._known[next(iter(self._known))]
        self._known[address] = state  # Reinsert as the most recently used.
        return state

    def _is_blocked(self, address: str, now_s: float) -> bool:
        known = self._known.get(address)
        return known is not None and not known.breaker.would_admit(now_s)

    def _score(self, address: str, now_s: float) -> int:
        known = self._known.get(address)
        return SCORE_STEPS // 2 if known is None else int(known.reputation.score(now_s) * SCORE_STEPS)


def strip_scheme(url: str) -> str:
    """Strip the scheme from a URL, giving the ``host:port`` form that the book uses."""
    return url.rpartition("://")[2].rstrip("/")
