"""Runs the gossip core on a node: drives its clock, sends its messages and saves the known peers."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, Protocol

from ringraft.base.address import split_address
from ringraft.base.clock import Clock
from ringraft.gossip.core import Gossip, Send
from ringraft.gossip.wire import BadGossip, Message, Model, dump, models_in, parse
from ringraft.membership.base import Member, MemberState
from ringraft.reach.address_book import AddressBook
from ringraft.responses.cluster import GossipPeer

log = logging.getLogger(__name__)

TICK_S: Final = 0.1
REFRESH_S: Final = 1.0
"""Interval at which the membership and this node's own state are read."""
FIRST_SAVE_S: Final = 5.0
SAVE_INTERVAL_S: Final = 60.0
"""Delay of the first save of the known peers, and the interval of later saves."""
REQUESTS_MAX: Final = 64
"""Maximum requests in flight. Further ones are skipped, and the next round repeats them."""
REACHABLE: Final = (MemberState.ALIVE, MemberState.SUSPECT)

SavedPeers = Mapping[str, Mapping[str, Any]]
"""The saved peers by node id. Each has ``addresses`` (the working one first) and ``votes`` (True for a voter)."""


class NoResponse(Exception):
    """A peer gave no usable response. ``retry_after_s`` is the delay that it asked for."""

    def __init__(self, detail: str, retry_after_s: float = 0.0) -> None:
        super().__init__(detail)
        self.retry_after_s = retry_after_s


class Transport(Protocol):
    """Delivers a message to another node."""

    async def ask(self, node_id: str, address: str, raw: bytes) -> bytes:
        """Send a message to ``node_id`` at ``host:port`` and return the response body. Raises NoResponse."""
        ...


class Gossiper:
    """The gossip service of one node. Reads are served from memory."""

    def __init__(
        self,
        core: Gossip,
        *,
        transport: Transport,
        book: AddressBook,
        clock: Clock,
        members: Callable[[], Mapping[str, Member]],
        voters: Callable[[], Mapping[str, str]],
        own_state: Callable[[], Mapping[str, Any]],
        cluster_id: Callable[[], str | None],
        keep: Callable[[SavedPeers], Awaitable[None]],
        is_guest: bool = False,
        pace_s: Callable[[], float] = lambda: 0.0,
    ) -> None:
        """``voters`` returns the voters' addresses, and ``own_state`` returns this node's state.

        ``is_guest`` is True if this node has a token instead of the cluster secret, and so may gossip only with voters.
        """
        self._core = core
        self._transport = transport
        self._book = book
        self._clock = clock
        self._members = members
        self._voters = voters
        self._own_state = own_state
        self._cluster_id = cluster_id
        self._save = keep
        self._is_guest = is_guest
        self._pace_s = pace_s
        self._saved: SavedPeers = {}
        self._requests: set[asyncio.Task[None]] = set()
        self._reachable: dict[str, str] = {}
        self._votes: set[str] = set()
        self._not_before_s: dict[str, float] = {}
        self._refresh_s = 0.0
        self._save_s = clock.monotonic_s() + FIRST_SAVE_S
        self._failed = 0
        self._bytes_sent = 0
        self._bytes_received = 0

    async def run(self) -> None:
        """Gossip until cancelled."""
        try:
            while True:
                await self.step()
                await asyncio.sleep(max(TICK_S, self._core.pace_s))
        finally:
            for ask in self._requests:
                ask.cancel()
            await asyncio.gather(*self._requests, return_exceptions=True)

    async def step(self) -> None:
        """Run one tick and start the requests that are due, without waiting for them."""
        now_s = self._clock.monotonic_s()
        if now_s >= self._refresh_s:
            self._refresh_s = now_s + REFRESH_S
            self.refresh(now_s)
        is_leaf = self._core.is_large and self._core.node_id not in self._votes
        tick = self._core.tick_as_leaf if is_leaf else self._core.tick
        for send in tick(now_s, self._contactable(now_s)):
            self._start_request(send)
        if now_s >= self._save_s:
            self._save_s = now_s + SAVE_INTERVAL_S
            await self.save_peers()

    def refresh(self, now_s: float) -> None:
        """Update the gossip core with the current members, their addresses and this node's own state."""
        members, voters, core = self._members(), self._voters(), self._core
        core.cluster_id = self._cluster_id()
        core.pace_s = self._pace_s()
        own = members.get(core.node_id)
        if own is not None and own.incarnation > core.incarnation:
            core.raise_incarnation(own.incarnation, now_s)
        core.set_members({node_id: member.incarnation for node_id, member in members.items()}, now_s)
        core.publish(self._own_state(), now_s)
        self._votes = votes = {*voters, *(node_id for node_id, member in members.items() if "voter" in member.roles)}
        # Voters first, because an address belongs to the first node that claims it.
        for node_id in sorted(dict.fromkeys((*voters, *members)), key=lambda node_id: node_id not in votes):
            reported = members[node_id].addresses if node_id in members else ()
            configured = (voters[node_id],) if node_id in voters else ()
            # Voters receive credentials, so their addresses come only from the log and from themselves, never from
            # gossip.
            gossiped = () if node_id in votes else core.content(node_id).get("addresses", ())
            named = (*configured, *reported, *gossiped)
            if set(named) != set(self._book.addresses_of(node_id)):
                self._book.learn(node_id, [address for address in named if _is_address(address)])
        for node_id in [node_id for node_id in self._book.nodes() if node_id not in members and node_id not in voters]:
            self._book.forget(node_id)
            self._not_before_s.pop(node_id, None)
        self._reachable = {
            node_id: addresses[0]
            for node_id, member in members.items()
            if node_id != core.node_id
            and member.state in REACHABLE
            and (node_id in votes or not (self._is_guest or core.is_large))
            and (addresses := self._book.addresses_of(node_id))
        }

    def receive(self, message: Message, *, relays: bool) -> dict[str, Any]:
        """Process a peer's message and return the JSON response.

        If ``relays``, the peer may forward other nodes' entries.
        """
        self._bytes_received += len(dump(message))
        if self._core.is_large and (sender := self._members().get(message.sender)) is not None:
            self._core.add_member(sender.node_id, sender.incarnation)  # A new leaf would not try again for long.
        answer = self._core.receive(message, self._clock.monotonic_s(), relays=relays)
        self._bytes_sent += len(dump(answer))
        log.debug(
            "gossip received action=gossip_heard sender=%s versions=%d want=%d entries=%d answered=%d",
            message.sender, len(message.versions), len(message.want), len(message.entries), len(answer.entries),
        )  # fmt: skip
        return answer.fields()

    def publish_now(self) -> None:
        """Publish this node's state without waiting for the interval."""
        self._core.publish(self._own_state(), self._clock.monotonic_s(), is_urgent=True)

    def peers(self) -> list[GossipPeer]:
        """Return the rows of ``/gossip/peers``."""
        return self._core.peers(self._clock.monotonic_s())

    def content(self, node_id: str) -> Mapping[str, Any]:
        """Return a node's published state. Empty if none has arrived."""
        return self._core.content(node_id)

    def holders(self, sha256: str) -> list[str]:
        """Return the nodes that advertise a file. This is a hint: verify the hash after downloading."""
        return self._core.holders(sha256)

    def promoted(self) -> list[Model]:
        """Return the newest model that any voter advertises for each variant.

        Workers learn this way which model is currently the best.
        """
        newest: dict[str, Model] = {}
        for model in (model for node_id in self._votes for model in models_in(self._core.content(node_id))):
            known = newest.get(model.config)
            if known is None or model.version > known.version:
                newest[model.config] = model
        return list(newest.values())

    def status(self) -> dict[str, Any]:
        """Return the gossip section of ``/status``."""
        core = self._core
        return {
            "mode": "push-pull",
            "interval_s": core.period_s,
            "fanout": core.fanout,
            "entries": len(core.entries()),
            "circuits": self._book.views(),
            **self.figures(),
        }

    def figures(self) -> dict[str, float]:
        """Return the counters since this node started, and the age of the oldest entry in seconds."""
        counts = self._core.figures
        return {
            "messages_sent": counts.sent,
            "messages_received": counts.received,
            "messages_failed": self._failed,
            "bytes_sent": self._bytes_sent,
            "bytes_received": self._bytes_received,
            "learned": counts.learned,
            "repairs": counts.repairs,
            "refused": counts.refused,
            "disputed": counts.disputed,
            "circuits_opened": self._book.opened,
            "staleness_s": round(self._core.staleness_s(self._clock.monotonic_s()), 3),
        }

    async def save_peers(self) -> None:
        """Save the peers' addresses for the next start, if they changed."""
        voters = {node_id for node_id, member in self._members().items() if "voter" in member.roles} | {*self._voters()}
        others = [node_id for node_id in self._book.nodes() if node_id != self._core.node_id]
        saved = {n: {"addresses": list(self._book.addresses_of(n)), "votes": n in voters} for n in others}
        if saved != self._saved:
            await self._save(saved)
            self._saved = saved

    # Internals.

    def _contactable(self, now_s: float) -> list[str]:
        """Return the peers that may be contacted now: their circuit breaker is closed or due for a probe."""
        return [
            node_id
            for node_id, address in self._reachable.items()
            if self._not_before_s.get(node_id, 0.0) <= now_s and self._book.would_admit(address)
        ]

    def _start_request(self, send: Send) -> None:
        address = self._reachable.get(send.to)
        if address is None or len(self._requests) >= REQUESTS_MAX or not self._book.admits(address):
            return
        ask = asyncio.create_task(self._exchange(send, address), name=f"gossip-{send.to}")
        self._requests.add(ask)
        ask.add_done_callback(self._requests.discard)

    async def _exchange(self, send: Send, address: str) -> None:
        raw, started_s = dump(send.message), self._clock.monotonic_s()
        self._bytes_sent += len(raw)
        try:
            content = await self._transport.ask(send.to, address, raw)
            answer = parse(json.loads(content))
        except (NoResponse, BadGossip, ValueError, RecursionError) as fault:
            now_s = self._clock.monotonic_s()
            self._failed += 1
            self._core.failed(send.to)
            if isinstance(fault, NoResponse) and fault.retry_after_s > 0:
                self._not_before_s[send.to] = now_s + fault.retry_after_s
            log.debug("gossip failed action=gossip_failed to=%s address=%s fault=%s", send.to, address, fault)
            return
        now_s = self._clock.monotonic_s()
        self._not_before_s.pop(send.to, None)
        self._bytes_received += len(content)
        log.debug(
            "gossip answered action=gossip_answered to=%s bytes=%d entries=%d took_s=%.3f",
            send.to, len(content), len(answer.entries), now_s - started_s,
        )  # fmt: skip
        # Only voters are known to have the cluster secret, so only they may pass on others' entries.
        for following in self._core.answered(send.to, answer, now_s, relays=send.to in self._votes):
            self._start_request(following)


def _is_address(text: str) -> bool:
    try:
        return split_address(text)[1] != 0
    except ValueError:
        return False
