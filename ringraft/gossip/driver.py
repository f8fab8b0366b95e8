"""Gossip beside a running node: turns the core's clock, carries its messages, keeps what must survive."""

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
from ringraft.reach.book import Book

log = logging.getLogger(__name__)

TICK_S: Final = 0.1
LOOK_S: Final = 1.0
"""How often the membership and this node's own state are looked at."""
KEEP_FIRST_S: Final = 5.0
KEEP_S: Final = 60.0
"""When after the start, and how often, the known peers are kept for the next start."""
ASKS_MAX: Final = 64
"""Questions under way at once; beyond it a round is left out, the next one says the same."""
REACHABLE: Final = (MemberState.ALIVE, MemberState.SUSPECT)

Kept = Mapping[str, Mapping[str, Any]]
"""By node: its ``addresses``, the one that works first, and whether it ``votes``."""


class Unanswered(Exception):
    """A peer gave no usable answer. ``retry_after_s``: how long it asked to be left alone."""

    def __init__(self, detail: str, retry_after_s: float = 0.0) -> None:
        super().__init__(detail)
        self.retry_after_s = retry_after_s


class Transport(Protocol):
    """How a message reaches another node."""

    async def ask(self, node_id: str, address: str, raw: bytes) -> bytes:
        """Deliver to ``node_id`` at ``host:port``; the answer's body. Raises Unanswered."""
        ...


class Gossiper:
    """The soft state of the cluster at this node. Reading it costs nothing, whoever asks."""

    def __init__(
        self,
        core: Gossip,
        *,
        transport: Transport,
        book: Book,
        clock: Clock,
        members: Callable[[], Mapping[str, Member]],
        voters: Callable[[], Mapping[str, str]],
        say: Callable[[], Mapping[str, Any]],
        cluster_id: Callable[[], str | None],
        keep: Callable[[Kept], Awaitable[None]],
        is_guest: bool = False,
    ) -> None:
        """``voters``: who keeps the log, and where. ``say``: what this node says of itself now.

        ``is_guest``: only voters hear this node.
        """
        self._core = core
        self._transport = transport
        self._book = book
        self._clock = clock
        self._members = members
        self._voters = voters
        self._say = say
        self._cluster_id = cluster_id
        self._keep = keep
        self._is_guest = is_guest
        self._kept: Kept = {}
        self._asks: set[asyncio.Task[None]] = set()
        self._askable: dict[str, str] = {}
        self._votes: set[str] = set()
        self._not_before_s: dict[str, float] = {}
        self._look_s = 0.0
        self._keep_s = clock.monotonic_s() + KEEP_FIRST_S
        self._failed = 0
        self._bytes_sent = 0
        self._bytes_received = 0

    async def run(self) -> None:
        """Whisper until cancelled."""
        try:
            while True:
                await self.step()
                await asyncio.sleep(TICK_S)
        finally:
            for ask in self._asks:
                ask.cancel()
            await asyncio.gather(*self._asks, return_exceptions=True)

    async def step(self) -> None:
        """One tick: look around if it is time, begin what is due. Does not wait for answers."""
        now_s = self._clock.monotonic_s()
        if now_s >= self._look_s:
            self._look_s = now_s + LOOK_S
            self.look(now_s)
        for send in self._core.tick(now_s, self._to_ask(now_s)):
            self._begin(send)
        if now_s >= self._keep_s:
            self._keep_s = now_s + KEEP_S
            await self.keep()

    def look(self, now_s: float) -> None:
        """Take up who is there, where they are reached, and what this node says of itself."""
        members, voters, core = self._members(), self._voters(), self._core
        core.cluster_id = self._cluster_id()
        own = members.get(core.node_id)
        if own is not None and own.incarnation > core.incarnation:
            core.raise_incarnation(own.incarnation, now_s)
        core.meet({node_id: member.incarnation for node_id, member in members.items()}, now_s)
        core.say(self._say(), now_s)
        self._votes = votes = {*voters, *(node_id for node_id, member in members.items() if "voter" in member.roles)}
        # The voters first: an address is of the node that named it first.
        for node_id in sorted(dict.fromkeys((*voters, *members)), key=lambda node_id: node_id not in votes):
            said = members[node_id].addresses if node_id in members else ()
            where = (voters[node_id],) if node_id in voters else ()
            # Voters are shown credentials: where they are is for the log and themselves to say, and no hearsay.
            heard = () if node_id in votes else core.content(node_id).get("addresses", ())
            self._book.learn(node_id, [address for address in (*where, *said, *heard) if _is_address(address)])
        for node_id in [node_id for node_id in self._book.nodes() if node_id not in members and node_id not in voters]:
            self._book.forget(node_id)
        self._askable = {
            node_id: addresses[0]
            for node_id, member in members.items()
            if node_id != core.node_id
            and member.state in REACHABLE
            and (node_id in votes or not self._is_guest)
            and (addresses := self._book.addresses_of(node_id))
        }

    def receive(self, message: Message, *, relays: bool) -> dict[str, Any]:
        """Take another node's message; the answer as JSON. ``relays``: it may speak for others too."""
        self._bytes_received += len(dump(message))
        answer = self._core.receive(message, self._clock.monotonic_s(), relays=relays)
        self._bytes_sent += len(dump(answer))
        log.debug(
            "gossip heard action=gossip_heard sender=%s versions=%d want=%d entries=%d answered=%d",
            message.sender, len(message.versions), len(message.want), len(message.entries), len(answer.entries),
        )  # fmt: skip
        return answer.fields()

    def peers(self) -> list[dict[str, Any]]:
        """The rows of ``/gossip/peers``."""
        return self._core.peers(self._clock.monotonic_s())

    def content(self, node_id: str) -> Mapping[str, Any]:
        """What a node says of itself; empty when it was not heard."""
        return self._core.content(node_id)

    def holders(self, sha256: str) -> list[str]:
        """Nodes that say they have a file. Advice: ask them, check the hash."""
        return self._core.holders(sha256)

    def promoted(self) -> list[Model]:
        """The newest model of each config that a voter says it has: what a node without the log knows of them."""
        newest: dict[str, Model] = {}
        for model in (model for node_id in self._votes for model in models_in(self._core.content(node_id))):
            known = newest.get(model.config)
            if known is None or model.version > known.version:
                newest[model.config] = model
        return list(newest.values())

    def status(self) -> dict[str, Any]:
        """For ``/status``."""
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
        """Counts since the start, and the age of the oldest entry in seconds."""
        found = self._core.figures
        return {
            "messages_sent": found.sent,
            "messages_received": found.received,
            "messages_failed": self._failed,
            "bytes_sent": self._bytes_sent,
            "bytes_received": self._bytes_received,
            "learned": found.learned,
            "repairs": found.repairs,
            "refused": found.refused,
            "disputed": found.disputed,
            "circuits_opened": self._book.opened,
            "staleness_s": round(self._core.staleness_s(self._clock.monotonic_s()), 3),
        }

    async def keep(self) -> None:
        """Keep where the peers are, for the next start; nothing is written when nothing changed."""
        voters = {node_id for node_id, member in self._members().items() if "voter" in member.roles} | {*self._voters()}
        others = [node_id for node_id in self._book.nodes() if node_id != self._core.node_id]
        kept = {n: {"addresses": list(self._book.addresses_of(n)), "votes": n in voters} for n in others}
        if kept != self._kept:
            await self._keep(kept)
            self._kept = kept

    # Inside.

    def _to_ask(self, now_s: float) -> list[str]:
        """Peers whose circuits are closed, or that are due for a probe."""
        return [
            node_id
            for node_id, address in self._askable.items()
            if self._not_before_s.get(node_id, 0.0) <= now_s and self._book.would_admit(address)
        ]

    def _begin(self, send: Send) -> None:
        address = self._askable.get(send.to)
        if address is None or len(self._asks) >= ASKS_MAX or not self._book.admits(address):
            return
        ask = asyncio.create_task(self._ask(send, address), name=f"gossip-{send.to}")
        self._asks.add(ask)
        ask.add_done_callback(self._asks.discard)

    async def _ask(self, send: Send, address: str) -> None:
        raw, begun_s = dump(send.message), self._clock.monotonic_s()
        self._bytes_sent += len(raw)
        try:
            content = await self._transport.ask(send.to, address, raw)
            answer = parse(json.loads(content))
        except (Unanswered, BadGossip, ValueError, RecursionError) as fault:
            now_s = self._clock.monotonic_s()
            self._failed += 1
            self._core.failed(send.to)
            if isinstance(fault, Unanswered) and fault.retry_after_s > 0:
                self._not_before_s[send.to] = now_s + fault.retry_after_s
            log.debug("gossip failed action=gossip_failed to=%s address=%s fault=%s", send.to, address, fault)
            return
        now_s = self._clock.monotonic_s()
        self._not_before_s.pop(send.to, None)
        self._bytes_received += len(content)
        log.debug(
            "gossip answered action=gossip_answered to=%s bytes=%d entries=%d took_s=%.3f",
            send.to, len(content), len(answer.entries), now_s - begun_s,
        )  # fmt: skip
        # Whether another node has the secret cannot be seen; a voter has it.
        for following in self._core.answered(send.to, answer, now_s, relays=send.to in self._votes):
            self._begin(following)


def _is_address(text: str) -> bool:
    try:
        return split_address(text)[1] != 0
    except ValueError:
        return False
