"""The simulated network: ordered connections that can break and lose data in flight.

It models the one-way WebSockets between peers over TCP. A dropped packet is retransmitted, so loss causes delay and
head-of-line blocking. A cut direction buffers data until it heals or the ping times out. A reset loses data in flight.
Data for a paused process waits in its socket. A connection to a dead process is refused if its machine is up.
"""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any
from zlib import crc32

from aiohttp import web

from chaos.sim.loop import EventQueue, NodeLoop
from ringraft.consensus.core.messages import Append, Message, PolicyMessage, RequestVote, Vote, decode_all, encode
from ringraft.consensus.transport.peers import PING_EVERY_S, LinkListener

REDIAL_FIRST_S = 0.02
REDIAL_MAX_S = 0.25
PING_TIMEOUT_S = (1.0, 3.0)
"""The range of the ping time-out, after which a silent connection breaks."""
SYN_RETRY_S = (0.2, 1.0)
"""The range of time after which an unanswered connection attempt is retried."""
RESEND_S = (0.02, 0.4)
"""The range of delay that a retransmission adds."""
DUPLICATE_LATE = 0.5
"""The probability that the duplicate of an Append arrives much later."""
APPEND = encode(Append(0, 0, 0, 0, ()))[1]
"""The message type of Append, which is the second byte of its frame."""
MONITORED_TYPES = (encode(RequestVote(0, 0, 0))[1], encode(Vote(0))[1], encode(PolicyMessage(b""))[1])
"""The message types that the monitors inspect when they are sent."""
DECODE_CACHE_SIZE = 512
"""The size of the cache of decoded frames. Messages to and from different followers are often identical."""


@dataclass(slots=True)
class LinkConditions:
    """Network conditions: delays in seconds, and probabilities per message."""

    delay_s: tuple[float, float] = (0.0002, 0.0008)
    loss: float = 0.0
    duplicate: float = 0.0
    grain_s: float = 0.0
    """Arrival times are rounded up to multiples of this, which batches messages as a busy event loop does."""
    late: float = 0.0
    """The probability that a message takes ten times as long."""


class Connection:
    """A one-way connection from the dialling process to the accepting process."""

    __slots__ = ("arrived_s", "broken_s", "generation", "held_back", "source", "target")

    def __init__(self, source: SimLinks, target: SimLinks, generation: int) -> None:
        self.source = source
        self.target = target
        self.generation = generation
        self.broken_s: float | None = None
        self.arrived_s = 0.0
        """The arrival time of the last message sent. Later messages cannot overtake it."""
        self.held_back: list[bytes] = []
        """Frames sent while the direction is cut."""


class Network:
    """The network of one simulation: its connections, and the directions in which traffic is blocked."""

    def __init__(self, queue: EventQueue, rng: random.Random, conditions: LinkConditions) -> None:
        self.queue = queue
        self.conditions = conditions
        self.links: dict[str, SimLinks] = {}
        """The processes that are listening."""
        self.powered: dict[str, bool] = {}
        """Whether each machine has power. A machine without power is silent and does not refuse connections."""
        self.cuts: Counter[tuple[str, str]] = Counter()
        self.slow: dict[str, float] = {}
        """The delay factor of each slow machine."""
        self.has_pings = False
        """Whether the processes measure their round trips. Only timeouts that adapt need that."""
        self.trace = 0
        self.messages = 0
        self.on_message: Callable[[str, str, Message], None] | None = None
        self.on_election: Callable[[str, str, bytes], None] | None = None
        """Called when a leader lease message is sent."""
        self.on_vote: Callable[[str, str, RequestVote | Vote], None] | None = None
        """Called when a vote or a vote request is sent."""
        self.tamper: Callable[[str, str, bytes], bytes | None] | None = None
        """For injected faults: returns a replacement frame, or None to drop the frame."""
        self._random = rng.random
        self._uniform = rng.uniform
        self._changes: Counter[tuple[str, str]] = Counter()
        self._generation = 0
        self._decode = lru_cache(DECODE_CACHE_SIZE)(decode_all)

    # Faults

    def cut(self, directions: Iterable[tuple[str, str]]) -> None:
        for direction in directions:
            self.cuts[direction] += 1
            self._changed(direction)

    def heal(self, directions: Iterable[tuple[str, str]]) -> None:
        for direction in directions:
            self.cuts[direction] -= 1
            if self.cuts[direction] <= 0:
                del self.cuts[direction]
                self._changed(direction)

    def reset(self, node: str, peer: str) -> None:
        """Break the connections between two machines, both ways."""
        for source, target in ((node, peer), (peer, node)):
            links = self.links.get(source)
            connection = links.connections.get(target) if links is not None else None
            if connection is not None:
                self.disconnect(connection, self.queue.now_s)

    def is_open(self, source: str, target: str) -> bool:
        return (source, target) not in self.cuts

    def _changed(self, direction: tuple[str, str]) -> None:
        self._changes[direction] += 1
        for source, target in (direction, (direction[1], direction[0])):
            links = self.links.get(source)
            connection = links.connections.get(target) if links is not None else None
            if connection is None:
                continue
            if not self.is_open(*direction):
                self.start_ping_timeout(connection)
            elif (source, target) == direction and connection.held_back:
                self._send_held(connection)

    def start_ping_timeout(self, connection: Connection) -> None:
        """Break the connection unless the fault ends before the ping times out."""
        source, target = connection.source.node_id, connection.target.node_id
        changes = self._changes[source, target], self._changes[target, source]
        at_s = self.queue.now_s + self._uniform(*PING_TIMEOUT_S)

        def check_timeout() -> None:
            if connection.broken_s is not None:
                return
            is_same = changes == (self._changes[source, target], self._changes[target, source])
            is_cut = not self.is_open(source, target) or not self.is_open(target, source)
            is_unresponsive = connection.target.loop.deferred is not None or connection.target.is_closed
            if is_unresponsive or (is_same and is_cut):
                self.disconnect(connection, self.queue.now_s)

        connection.source.loop.deliver(at_s, check_timeout)

    def start_ping_timeouts_to(self, node: str) -> None:
        """Start the ping time-out on every connection to a process that has stopped responding."""
        for links in self.links.values():
            connection = links.connections.get(node)
            if connection is not None:
                self.start_ping_timeout(connection)

    # Connections

    def delay_s(self, source: str, target: str) -> float:
        conditions = self.conditions
        delay_s = self._uniform(*conditions.delay_s)
        if self.slow:
            delay_s *= max(self.slow.get(source, 1.0), self.slow.get(target, 1.0))
        if conditions.late and self._random() < conditions.late:
            delay_s *= 10
        if conditions.loss and self._random() < conditions.loss:
            delay_s += self._uniform(*RESEND_S)
        return delay_s

    def dial(self, source: SimLinks, peer: str, pause_s: float, attempt: int) -> None:
        """Try to connect until the attempt succeeds, a newer attempt starts, or the process ends."""
        if source.is_closed or peer in source.connections or source.attempts.get(peer) != attempt:
            return
        if not source.wants(peer):
            return
        now_s = self.queue.now_s
        target = self.links.get(peer)
        is_open = self.is_open(source.node_id, peer) and self.is_open(peer, source.node_id)
        if not is_open or not self.powered.get(peer, False):
            source.loop.deliver(now_s + self._uniform(*SYN_RETRY_S), self.dial, source, peer, REDIAL_FIRST_S, attempt)
        elif target is None:
            rtt_s = 2 * self.delay_s(source.node_id, peer)
            source.loop.deliver(now_s + rtt_s, source.refused, peer)
            again_s = min(2 * pause_s, REDIAL_MAX_S)
            source.loop.deliver(now_s + rtt_s + pause_s, self.dial, source, peer, again_s, attempt)
        elif target.loop.deferred is not None:
            source.loop.deliver(now_s + self._uniform(*SYN_RETRY_S), self.dial, source, peer, REDIAL_FIRST_S, attempt)
        else:
            source.attempts[peer] = 0
            self._generation += 1
            connection = Connection(source, target, self._generation)
            accepted_s = now_s + 3 * self.delay_s(source.node_id, peer)
            target.loop.deliver(accepted_s, target.accept, connection)
            source.loop.deliver(accepted_s + self.delay_s(peer, source.node_id), source.connected, connection)

    def send(self, connection: Connection, frame: bytes) -> None:
        source = connection.source
        target = connection.target
        if self.tamper is not None:
            changed = self.tamper(source.node_id, target.node_id, frame)
            if changed is None:
                return
            frame = changed
        self.trace = crc32(frame, self.trace)
        if frame[1] in MONITORED_TYPES:
            self._notify_monitors(source.node_id, target.node_id, frame)
        if self.cuts and (source.node_id, target.node_id) in self.cuts:
            connection.held_back.append(frame)
            return
        at_s = self.queue.now_s + source.loop.ahead_s + self.delay_s(source.node_id, target.node_id)
        grain_s = self.conditions.grain_s
        if grain_s:
            at_s = math.ceil(at_s / grain_s) * grain_s
        if at_s < connection.arrived_s:
            at_s = connection.arrived_s
        connection.arrived_s = at_s
        target.loop.deliver(at_s, self._arrive, connection, frame, at_s)
        if self.conditions.duplicate and self._random() < self.conditions.duplicate:
            if frame[1] == APPEND and self._random() < DUPLICATE_LATE:
                # Retransmitted entries may arrive after any number of newer ones.
                at_s += self._uniform(*RESEND_S)
            target.loop.deliver(at_s, self._arrive, connection, frame, at_s)

    def ping(self, connection: Connection) -> None:
        """Measure a round trip, which needs both processes to run, and repeat that until the connection breaks."""
        source, target = connection.source, connection.target
        source.pinged_s.setdefault(target.node_id, source.loop.time())

        def carry(sender: SimLinks, receiver: SimLinks, arrive: Callable[[], None]) -> None:
            if connection.broken_s is not None:
                return
            if self.is_open(sender.node_id, receiver.node_id):
                receiver.loop.deliver(self.queue.now_s + self.delay_s(sender.node_id, receiver.node_id), arrive)
            else:
                sender.loop.deliver(self.queue.now_s + self._uniform(*RESEND_S), carry, sender, receiver, arrive)

        def on_pong() -> None:
            if connection.broken_s is None and source.listener is not None:
                pinged_s = source.pinged_s.pop(target.node_id, source.loop.time())
                source.listener.on_round_trip(target.node_id, source.loop.time() - pinged_s)
                source.loop.call_later(PING_EVERY_S, self.ping, connection)

        carry(source, target, lambda: carry(target, source, on_pong))

    def _notify_monitors(self, source: str, target: str, frame: bytes) -> None:
        for message in self._decode(frame):
            if isinstance(message, RequestVote | Vote) and self.on_vote is not None:
                self.on_vote(source, target, message)
            elif isinstance(message, PolicyMessage) and self.on_election is not None:
                self.on_election(source, target, message.body)

    def _send_held(self, connection: Connection) -> None:
        frames, connection.held_back = connection.held_back, []
        at_s = self.queue.now_s + self._uniform(*RESEND_S)
        for frame in frames:
            at_s = max(at_s, connection.arrived_s) + 1e-6
            connection.arrived_s = at_s
            connection.target.loop.deliver(at_s, self._arrive, connection, frame, at_s)

    def _arrive(self, connection: Connection, frame: bytes, at_s: float) -> None:
        if connection.broken_s is not None and at_s > connection.broken_s:
            return
        source, target = connection.source, connection.target
        if target.incoming.get(source.node_id) is not connection:
            return
        if self.cuts and (source.node_id, target.node_id) in self.cuts:
            if connection.broken_s is None:
                connection.held_back.append(frame)
            return
        self.messages += 1
        messages = self._decode(frame)
        if self.on_message is not None:
            for message in messages:
                self.on_message(source.node_id, target.node_id, message)
        listener = target.listener
        if listener is not None:
            listener.on_messages(source.node_id, messages)

    def disconnect(self, connection: Connection, at_s: float) -> None:
        """Break a connection. The dialling process is notified and reconnects."""
        if connection.broken_s is not None:
            return
        connection.broken_s = at_s
        connection.held_back.clear()
        source = connection.source
        source.loop.deliver(at_s, source.broken, connection)

    def kill_process(self, node: str, *, refuses: bool) -> None:
        """Remove a dead process. If ``refuses``, its machine resets the connections to it."""
        links = self.links.pop(node, None)
        if links is None:
            return
        links.is_closed = True
        links.listener = None
        for other in self.links.values():
            connection = other.connections.get(node)
            if connection is None:
                continue
            if refuses and self.is_open(node, other.node_id):
                at_s = self.queue.now_s + self.delay_s(node, other.node_id)
                other.loop.deliver(at_s, self.disconnect, connection, at_s)
            else:
                self.start_ping_timeout(connection)


class SimLinks:
    """Implements ``Links`` for one process."""

    def __init__(self, network: Network, loop: NodeLoop, node_id: str) -> None:
        self.network = network
        self.loop = loop
        self.node_id = node_id
        self.peers: list[str] = []
        self.connections: dict[str, Connection] = {}
        """The established outgoing connections."""
        self.incoming: dict[str, Connection] = {}
        self.attempts: dict[str, int] = {}
        """The number of the newest connection attempt per peer; 0 during the handshake."""
        self.pinged_s: dict[str, float] = {}
        """The local time of the oldest ping that each peer has not answered."""
        self.listener: LinkListener | None = None
        self.is_closed = False
        self._attempt = 0

    async def start(self, listener: LinkListener) -> None:
        self.listener = listener
        self.network.links[self.node_id] = self
        for peer in self.peers:
            self.dial(peer)

    def follow(self, peers: Mapping[str, str]) -> None:
        before, self.peers = self.peers, list(peers)
        if self.listener is None:
            return
        for peer in self.peers:
            if peer not in before:
                self.dial(peer)

    def open_to(self, peer: str) -> Connection | None:
        """Return the outgoing connection to ``peer``, if data sent on it now would arrive."""
        link = self.connections.get(peer)
        return None if link is None or link.target.is_closed or not self.network.is_open(self.node_id, peer) else link

    def wants(self, peer: str) -> bool:
        """Return whether ``peer`` is a known replica or has a live incoming connection."""
        incoming = self.incoming.get(peer)
        return peer in self.peers or (
            incoming is not None and incoming.broken_s is None and not incoming.source.is_closed
        )

    def dial(self, peer: str) -> None:
        """Start to connect, unless a handshake is in progress."""
        if self.wants(peer) and self.attempts.get(peer) != 0:
            self._attempt += 1
            self.attempts[peer] = self._attempt
            self.loop.call_soon(self.network.dial, self, peer, REDIAL_FIRST_S, self._attempt)

    async def stop(self) -> None:
        if not self.is_closed:
            self.network.kill_process(self.node_id, refuses=True)
            self.connections.clear()

    def send(self, peer_id: str, frame: bytes) -> None:
        connection = self.connections.get(peer_id)
        if connection is not None:
            self.network.send(connection, frame)

    async def accept_peer(self, request: web.Request) -> web.StreamResponse:
        raise NotImplementedError("connections come through the simulated network")

    # Callbacks from the network

    def accept(self, connection: Connection) -> None:
        # If the connecting process has died in the meantime, its end is closed.
        if self.is_closed or connection.source.is_closed or connection.broken_s is not None:
            return
        peer = connection.source.node_id
        older = self.incoming.get(peer)
        self.incoming[peer] = connection
        if older is not None:
            self.network.disconnect(older, self.network.queue.now_s)
        if peer not in self.connections:
            self.dial(peer)

    def connected(self, connection: Connection) -> None:
        peer = connection.target.node_id
        if self.is_closed:
            return
        self.attempts.pop(peer, None)
        if self.network.links.get(peer) is not connection.target or connection.broken_s is not None:
            self.dial(peer)
            return
        self.connections[peer] = connection
        if self.listener is not None:
            self.listener.on_link(peer, True)
        if self.network.has_pings:
            self.network.ping(connection)
        if not self.network.is_open(self.node_id, peer) or not self.network.is_open(peer, self.node_id):
            self.network.start_ping_timeout(connection)

    def broken(self, connection: Connection) -> None:
        peer = connection.target.node_id
        if self.is_closed or self.connections.get(peer) is not connection:
            return
        del self.connections[peer]
        if self.listener is not None:
            self.listener.on_link(peer, False)
        self.dial(peer)

    def refused(self, peer: str) -> None:
        if self.listener is not None and peer not in self.network.links:
            self.pinged_s.pop(peer, None)
            self.listener.on_refused(peer)


class Calls:
    """Simulated HTTP requests. A request is answered, is not sent, or has an unknown outcome."""

    def __init__(self, network: Network, rng: random.Random) -> None:
        self._network = network
        self._rng = rng
        self.handlers: dict[str, tuple[NodeLoop, Callable[[Any], Any]]] = {}
        """Each node's event loop and request handler."""
        self.answers_lost = 0.0
        self._open: dict[str, dict[int, Callable[[str, Any], None]]] = {}
        self._number = 0

    def begin(self, source: str, loop: NodeLoop, target: str, request: Any, on_end: Callable[[str, Any], None]) -> None:
        """Send a request. ``on_end`` is called on ``loop`` with "answer", "not_sent" or "no_answer", or never."""
        network, now_s = self._network, self._network.queue.now_s
        handler = self.handlers.get(target)
        if handler is None or not network.is_open(source, target) or not network.is_open(target, source):
            is_refused = handler is None and network.powered.get(target, False)
            loop.deliver(now_s + (0.001 if is_refused else 1.0), on_end, "not_sent", None)
            return
        self._number += 1
        number = self._number

        def reply(how: str, value: Any) -> None:
            self._reply(source, loop, target, on_end, how, value)

        self._open.setdefault(target, {})[number] = reply
        at_s = now_s + network.delay_s(source, target)
        handler[0].deliver(at_s, self._arrive, source, target, handler, request, number)

    def kill_process(self, target: str) -> None:
        """Fail the open requests to a dead process."""
        self.handlers.pop(target, None)
        for reply in self._open.pop(target, {}).values():
            reply("no_answer", None)

    def _arrive(
        self, source: str, target: str, handler: tuple[NodeLoop, Callable[[Any], Any]], request: Any, number: int
    ) -> None:
        if self.handlers.get(target) is not handler or not self._network.is_open(source, target):
            return
        loop, serve = handler

        async def answer() -> None:
            value = await serve(request)
            reply = self._open.get(target, {}).pop(number, None)
            if reply is not None:
                reply("answer", value)

        loop.create_task(answer())

    def _reply(
        self, source: str, loop: NodeLoop, target: str, on_end: Callable[[str, Any], None], how: str, value: Any
    ) -> None:
        network = self._network
        if not network.is_open(target, source) or not network.powered.get(target, False):
            return
        if self.answers_lost and self._rng.random() < self.answers_lost:
            return
        loop.deliver(network.queue.now_s + network.delay_s(target, source), on_end, how, value)
