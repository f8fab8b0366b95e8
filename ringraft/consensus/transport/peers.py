"""Links between voters: one authenticated WebSocket in each direction.

Each node dials every other voter and sends only on the connections that it dialled. An authenticated peer that this
node does not know is accepted and dialled back for as long as it stays connected, because the membership may have
changed while this node was down.

Before any message is sent, both ends prove that they know the cluster secret, the dialler first. The proof is an
HMAC-SHA-256 over both nonces, the cluster id, both node ids and a label for the direction. Without a secret the key is
empty and only the ids are checked; such a cluster listens on loopback.
"""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import logging
import secrets
import socket as sockets
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

import aiohttp
import msgpack
from aiohttp import WSMsgType, web

from ringraft.consensus.core.messages import FRAME_BYTES_MAX, Message, WireError, decode_all
from ringraft.consensus.transport.handshake import (
    HELLO_BYTES_MAX,
    SUPPORTED_VERSIONS,
    HandshakeError,
    HandshakeLimiter,
    VersionRange,
    field_of,
    receive_fields,
)
from ringraft.consensus.transport.outgoing import Addresses, NoAddresses, Outgoing
from ringraft.tls.channel import CLEAR, Channel, NotAVoter

logger = logging.getLogger(__name__)

PATH = "/raft/connect"
HANDSHAKE_S = 2.0
PING_EVERY_S = 0.25
"""The dialler's pause between a pong and the next ping. The round trips set the election timeouts."""
PONG_S = 3.0
"""The dialler closes a link if a pong takes longer than this."""
IDLE_S = 4.0
"""The acceptor pings a link that was silent for this long, and closes it if the pong takes longer than half of it."""
UNACKNOWLEDGED_S = 1.0
"""A link is closed if TCP gets no acknowledgement for this long, or for an election timeout if that is longer.

TCP doubles its pause before each retransmission, so after a longer outage a new connection is faster.
"""
REDIAL_FIRST_S = 0.02
REDIAL_MAX_S = 0.25
"""The longest pause between connection attempts. It is below the election timeout, so that links recover first."""
TCP_NOTSENT_LOWAT = 25
"""From ``linux/tcp.h``. The portable builds of Python, as uv installs them, lack this name."""
UNSENT_BYTES_MAX = 128 * 1024
"""The limit on unsent bytes in a socket's kernel buffer, where a heartbeat cannot overtake them.

Bytes that are already in the network do not count.
"""
UNKNOWN_PEERS_MAX = 16
"""The limit on authenticated peers that are not in this node's voter table."""
ADDRESS_CHARS_MAX = 300
ID_CHARS_MAX = 64
REFUSAL_CHARS_MAX = 300
REFUSAL_QUIET_S = 600.0
"""A failed handshake is repeated several times a second, but logged only once in this time."""
REFUSALS_LOGGED_MAX = 64
"""The most different failed handshakes that are logged in ``REFUSAL_QUIET_S``."""


class ClusterSecret(Protocol):
    """The cluster secret, wrapped so that it is not logged by accident."""

    def keys(self) -> Sequence[str]:
        """The accepted keys. This node authenticates with the first."""
        ...


class LinkListener(Protocol):
    """Receives messages and link events."""

    def on_messages(self, peer_id: str, messages: list[Message]) -> None: ...

    def on_link(self, peer_id: str, is_up: bool) -> None:
        """The outgoing link to ``peer_id`` went up or down."""
        ...

    def on_refused(self, peer_id: str) -> None:
        """The peer's address refused a connection, which suggests that its process has exited."""
        ...

    def on_round_trip(self, peer_id: str, took_s: float) -> None:
        """The peer's event loop answered a ping after ``took_s`` seconds."""
        ...

    def election_timeout_s(self) -> float:
        """The longest election timeout in force."""
        ...

    def on_links_failed(self, error: Exception) -> None:
        """The links failed fatally, and the node must stop."""
        ...


class Links(Protocol):
    """The interface through which a Raft node connects to its peers and sends them messages."""

    async def start(self, listener: LinkListener) -> None: ...

    async def stop(self) -> None: ...

    def follow(self, peers: Mapping[str, str]) -> None:
        """Maintain links to ``peers`` (id to ``host:port``). May be called before ``start``.

        Links to other peers last as long as those peers stay connected to this node.
        """
        ...

    def send(self, peer_id: str, frame: bytes) -> None:
        """Send an encoded message, or drop it if the link is down. Never blocks."""
        ...

    async def accept_peer(self, request: web.Request) -> web.StreamResponse: ...


@dataclass(frozen=True, slots=True)
class Incoming:
    """The incoming connection from one peer."""

    socket: web.WebSocketResponse
    request: web.Request

    def cut(self) -> None:
        """Abort the connection without a closing handshake, which a dead peer would never answer."""
        if self.request.transport is not None:
            self.request.transport.abort()


class PeerLinks:
    """Carries Raft messages between voters over WebSockets on the HTTP port."""

    def __init__(
        self,
        *,
        node_id: str,
        address: str,
        cluster_id: str,
        secret: ClusterSecret | None,
        configured: Mapping[str, str] | None = None,
        channel: Channel = CLEAR,
        versions: VersionRange = SUPPORTED_VERSIONS,
        addresses: Addresses | None = None,
    ) -> None:
        """``address`` is this node's advertised address, which is sent in every handshake.

        ``configured`` and ``addresses`` supply further addresses to try for each peer.
        """
        self._node_id = node_id
        self._configured = dict(configured or {})
        self._address = address
        self._channel = channel
        self._versions = versions
        self._addresses = addresses or NoAddresses()
        self._peers: dict[str, str] = {}
        """The addresses last passed to ``follow``. An address from a later handshake takes precedence."""
        self._cluster_id = cluster_id
        self._keys = [key.encode() for key in secret.keys()] if secret is not None else [b""]
        self._listener: LinkListener
        self._session: aiohttp.ClientSession | None = None
        self._outgoing: dict[str, Outgoing] = {}
        self._incoming: dict[str, Incoming] = {}
        self._handshakes = HandshakeLimiter()
        self._ended: set[asyncio.Task[None]] = set()
        """The tasks of dropped links, until their connections are closed."""
        self.refusals: dict[str, str] = {}
        """Why the handshake fails, for each peer with which it does."""
        self._logged: set[tuple[str | None, str]] = set()
        self._logged_until_s = 0.0

    async def start(self, listener: LinkListener) -> None:
        self._listener = listener
        self._session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0, force_close=True))
        for peer_id, address in self._peers.items():
            self._link_with(peer_id, address)

    async def stop(self) -> None:
        tasks = [*self._ended, *(link.dialling for link in self._outgoing.values() if link.dialling is not None)]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for incoming in list(self._incoming.values()):
            incoming.cut()
        if self._session is not None:
            await self._session.close()
            self._session = None

    def follow(self, peers: Mapping[str, str]) -> None:
        before, self._peers = self._peers, dict(peers)
        if self._session is None:
            return
        for peer_id in before.keys() - peers.keys():
            if peer_id not in self._incoming:
                self._drop(peer_id)
        for peer_id, address in peers.items():
            link = self._outgoing.get(peer_id)
            if link is None:
                self._link_with(peer_id, address)
            elif before.get(peer_id) != address:
                self._move(link, address)

    def _link_with(self, peer_id: str, address: str) -> None:
        configured = self._configured.get(peer_id, address)
        self._outgoing[peer_id] = link = Outgoing(peer_id, address, configured, self._addresses)
        link.dialling = asyncio.create_task(self._maintain_link(link), name=f"raft-link-{peer_id}")

    def _drop(self, peer_id: str) -> None:
        link = self._outgoing.pop(peer_id, None)
        self.refusals.pop(peer_id, None)
        if link is not None and link.dialling is not None:
            link.dialling.cancel()
            self._ended.add(link.dialling)
            link.dialling.add_done_callback(self._ended.discard)

    def _move(self, link: Outgoing, address: str) -> None:
        """Switch the link to the peer's new address."""
        if link.advertised == address:
            return
        logger.info(
            "peer moved action=peer_moved node=%s peer=%s from=%s to=%s",
            self._node_id, link.peer_id, link.advertised, address,
        )  # fmt: skip
        link.moved(address)

    def send(self, peer_id: str, frame: bytes) -> None:
        link = self._outgoing.get(peer_id)
        if link is None:
            return
        if link.is_up and not link.put(frame):
            logger.warning(
                "send queue overflowed, closing the link action=link_overflow node=%s peer=%s", self._node_id, peer_id
            )
            self._down(link)
            if link.sending is not None:
                # The peer may only be slow. The link is redialled, and the leader probes its log again.
                link.sending.cancel()

    def _log_refusal(self, level: int, message: str, peer: str | None, error: Exception) -> None:
        now_s, reason = asyncio.get_running_loop().time(), str(error)[:REFUSAL_CHARS_MAX]
        if now_s >= self._logged_until_s:
            self._logged, self._logged_until_s = set(), now_s + REFUSAL_QUIET_S
        if (peer, reason) not in self._logged and len(self._logged) < REFUSALS_LOGGED_MAX:
            self._logged.add((peer, reason))
            logger.log(level, message, self._node_id, peer, reason)

    # Dialling

    async def _maintain_link(self, link: Outgoing) -> None:
        try:
            await self._keep_dialling(link)
        except Exception as error:
            logger.exception("link failed action=link_failed node=%s peer=%s", self._node_id, link.peer_id)
            self._listener.on_links_failed(error)

    async def _keep_dialling(self, link: Outgoing) -> None:
        pause_s = REDIAL_FIRST_S
        while True:
            link.redial.clear()
            try:
                await self._dial(link)
                pause_s = REDIAL_FIRST_S
            except (HandshakeError, NotAVoter, aiohttp.ClientConnectorCertificateError) as error:
                self.refusals[link.peer_id], link.refused_at = str(error)[:REFUSAL_CHARS_MAX], link.dialled
                message = "handshake with a peer failed action=link_handshake node=%s peer=%s: %s"
                self._log_refusal(logging.WARNING, message, link.peer_id, error)
                pause_s = REDIAL_MAX_S
            except aiohttp.ClientConnectorError as error:
                if link.dialled == link.refused_at:
                    self.refusals.pop(link.peer_id, None)
                if isinstance(error.os_error, ConnectionRefusedError) and link.dialled == link.preferred:
                    link.pinged_s = None
                    self._listener.on_refused(link.peer_id)
                pause_s = min(pause_s * 2, REDIAL_MAX_S)
            except (aiohttp.ClientError, OSError, TimeoutError, ValueError) as error:
                # ValueError means a malformed address from another node or an operator. It affects only this link.
                logger.debug("link broke action=link_broken node=%s peer=%s: %r", self._node_id, link.peer_id, error)
                pause_s = min(pause_s * 2, REDIAL_MAX_S)
            try:
                async with asyncio.timeout(pause_s):
                    await link.redial.wait()
            except TimeoutError:
                pass

    async def _dial(self, link: Outgoing) -> None:
        """Connect, authenticate, and send until the link breaks."""
        assert self._session is not None
        begun_s = asyncio.get_running_loop().time()
        watching = asyncio.create_task(link.redial_after_outage())
        try:
            async with asyncio.timeout(HANDSHAKE_S) as link.connecting:
                socket = await self._session.ws_connect(
                    self._channel.url(link.next_address()) + PATH, compress=0, autoping=False,
                    max_msg_size=HELLO_BYTES_MAX, autoclose=True, **self._channel.towards(link.peer_id),
                )  # fmt: skip
        finally:
            link.connecting = None
            watching.cancel()
        try:
            self._channel.voter(socket.get_extra_info("peercert"))
            self._limit_delays(socket)
            async with asyncio.timeout(HANDSHAKE_S):
                version = await self._prove_dialling(socket, link.peer_id)
            link.linked(asyncio.get_running_loop().time() - begun_s, socket.get_extra_info("peername"))
            self.refusals.pop(link.peer_id, None)
            logger.info("link up action=link_up node=%s peer=%s version=%d", self._node_id, link.peer_id, version)
            self._listener.on_link(link.peer_id, True)
            if link.is_up:
                await self._send_until_broken(link, socket)
        finally:
            self._down(link)
            await socket.close()

    async def _send_until_broken(self, link: Outgoing, socket: aiohttp.ClientWebSocketResponse) -> None:
        link.sending = sending = asyncio.create_task(link.send_all(socket))
        pong = asyncio.Event()
        tasks = (
            sending,
            asyncio.create_task(self._keep_pinging(link, socket, pong)),
            asyncio.create_task(_receive_pongs(socket, pong)),
        )
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            link.sending = None
            for task in tasks:
                task.cancel()
            for outcome in await asyncio.gather(*tasks, return_exceptions=True):
                if isinstance(outcome, Exception) and not isinstance(outcome, (OSError, aiohttp.ClientError)):
                    raise outcome

    async def _keep_pinging(self, link: Outgoing, socket: aiohttp.ClientWebSocketResponse, pong: asyncio.Event) -> None:
        """Report round trips until cancelled. Raises TimeoutError if the peer stops answering.

        These are WebSocket pings, which voters of every release answer.
        """
        loop = asyncio.get_running_loop()
        while True:
            if link.pinged_s is None:
                link.pinged_s = loop.time()
            pong.clear()
            async with asyncio.timeout(PONG_S):
                await socket.ping()
                await pong.wait()
            self._listener.on_round_trip(link.peer_id, loop.time() - link.pinged_s)
            link.pinged_s = None
            self._limit_delays(socket)
            await asyncio.sleep(PING_EVERY_S)

    def _limit_delays(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        """Limit how long messages can wait in the kernel's buffer, on platforms that support it."""
        raw_socket = socket.get_extra_info("socket")
        if raw_socket is None or raw_socket.fileno() < 0:
            return
        if sys.platform == "linux":
            raw_socket.setsockopt(sockets.IPPROTO_TCP, TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX)
            limit_s = max(UNACKNOWLEDGED_S, self._listener.election_timeout_s())
            raw_socket.setsockopt(sockets.IPPROTO_TCP, sockets.TCP_USER_TIMEOUT, round(limit_s * 1000))

    def _down(self, link: Outgoing) -> None:
        if link.is_up:
            link.is_up = False
            link.clear()
            self._listener.on_link(link.peer_id, False)

    # Accepting

    async def accept_peer(self, request: web.Request) -> web.StreamResponse:
        """Serve a peer's incoming connection until it closes. Raises NotAVoter."""
        try:
            certified = self._channel.voter(request.get_extra_info("peercert"))
        except NotAVoter as error:
            message = "rejected a Raft connection from a non-voter action=peer_refused node=%s from=%s: %s"
            self._log_refusal(logging.WARNING, message, request.remote, error)
            raise
        socket = web.WebSocketResponse(compress=False, heartbeat=IDLE_S, max_msg_size=FRAME_BYTES_MAX)
        try:
            with self._handshakes.ask(request):
                await socket.prepare(request)
                async with asyncio.timeout(HANDSHAKE_S):
                    peer_id, address = await self._prove_accepting(socket, certified)
        except ConnectionResetError:
            # The peer gave up while this process was stalled, so this response is never read.
            raise web.HTTPRequestTimeout from None
        except (HandshakeError, TimeoutError) as error:
            # The dialler logs the warning.
            message = "refused a peer action=link_refused node=%s from=%s: %s"
            self._log_refusal(logging.INFO, message, request.remote, error)
            await socket.close()
            return socket
        older = self._incoming.get(peer_id)
        self._incoming[peer_id] = Incoming(socket, request)
        if older is not None:
            older.cut()
        link = self._outgoing.get(peer_id)
        if link is None:
            self._link_with(peer_id, address)
        else:
            self._move(link, address)
            link.dial_now()
        try:
            # In this task, every message would resume all the coroutines of the HTTP server and its middleware.
            await asyncio.create_task(self._receive(socket, peer_id), name=f"raft-receive-{peer_id}")
        finally:
            if self._counts(socket, peer_id):
                del self._incoming[peer_id]
                if peer_id not in self._peers:
                    self._drop(peer_id)
        return socket

    def _counts(self, socket: web.WebSocketResponse, peer_id: str) -> bool:
        """Whether ``socket`` is still the peer's current connection."""
        incoming = self._incoming.get(peer_id)
        return incoming is not None and incoming.socket is socket

    async def _receive(self, socket: web.WebSocketResponse, peer_id: str) -> None:
        async for frame in socket:
            if not self._counts(socket, peer_id):
                return
            if frame.type is not WSMsgType.BINARY:
                return
            try:
                messages = decode_all(frame.data)
            except WireError as error:
                logger.error(
                    "invalid message from a peer action=link_garbage node=%s peer=%s: %s", self._node_id, peer_id, error
                )
                return
            self._listener.on_messages(peer_id, messages)

    # Authentication

    async def _prove_dialling(self, socket: aiohttp.ClientWebSocketResponse, peer_id: str) -> int:
        """Run the dialler's side of the handshake. Returns the negotiated version."""
        nonce = secrets.token_bytes(16)
        hello = {
            **self._versions.handshake_fields(),
            "cluster": self._cluster_id,
            "from": self._node_id,
            "to": peer_id,
            "address": self._address,
            "nonce": nonce,
        }
        await socket.send_bytes(msgpack.packb(hello))
        answer = await receive_fields(socket)
        version, ends = self._versions.negotiate(answer), (self._node_id, peer_id, nonce, field_of(answer, "nonce"))
        if version is None:
            raise HandshakeError("the peer supports none of this node's protocol versions")
        key = self._keys[0]
        await socket.send_bytes(msgpack.packb({"proof": self._proof(key, version, b"dial", *ends)}))
        proof = field_of(await receive_fields(socket), "proof")
        if not hmac.compare_digest(proof, self._proof(key, version, b"accept", *ends)):
            raise HandshakeError("the peer does not know the cluster secret")
        return version

    async def _prove_accepting(self, socket: web.WebSocketResponse, certified: str | None) -> tuple[str, str]:
        """Run the acceptor's side of the handshake. Returns the peer's id and advertised address.

        The address only determines where this node dials. The node that answers there must authenticate too.
        """
        hello = await receive_fields(socket)
        peer_id, address, nonce = hello.get("from"), hello.get("address"), field_of(hello, "nonce")
        fault, version = None, self._versions.negotiate(hello)
        if version is None:
            fault = (
                f"the dialling node uses version {hello.get('version')!r} of the peer protocol; "
                f"{self._node_id} supports {self._versions.describe()}"
            )
        elif hello.get("cluster") != self._cluster_id:
            fault = (
                f"the dialling node has cluster id {hello.get('cluster')!r}; "
                f"{self._node_id} belongs to {self._cluster_id!r}"
            )
        elif hello.get("to") != self._node_id:
            fault = f"the dialling node expected {hello.get('to')!r} at the address of {self._node_id!r}"
        elif not isinstance(peer_id, str) or not 0 < len(peer_id) <= ID_CHARS_MAX or peer_id == self._node_id:
            fault = "the handshake has no valid node id"
        elif certified is not None and peer_id.lower() != certified.lower():
            fault = f"the dialling node claims to be {peer_id!r} but presents the certificate of {certified!r}"
        elif peer_id not in self._outgoing and len(self._outgoing.keys() - self._peers.keys()) >= UNKNOWN_PEERS_MAX:
            fault = f"{UNKNOWN_PEERS_MAX} nodes that are not in the voter table are already connected"
        elif not isinstance(address, str) or not 0 < len(address) <= ADDRESS_CHARS_MAX:
            fault = "the handshake has no address"
        if fault is not None:
            await socket.send_bytes(msgpack.packb({"refused": fault}))
            raise HandshakeError(fault)
        assert isinstance(peer_id, str) and isinstance(address, str) and version is not None
        ours = secrets.token_bytes(16)
        await socket.send_bytes(msgpack.packb({"nonce": ours, **self._versions.handshake_fields()}))
        proof, ends = field_of(await receive_fields(socket), "proof"), (peer_id, self._node_id, nonce, ours)
        # Respond with the key that the peer used, which may differ from ours during a rotation of the secret.
        matching_keys = (
            key for key in self._keys if hmac.compare_digest(proof, self._proof(key, version, b"dial", *ends))
        )
        if (key := next(matching_keys, None)) is None:
            await socket.send_bytes(msgpack.packb({"refused": "the proof does not match this cluster's secret"}))
            raise HandshakeError(f"{peer_id} does not know the cluster secret")
        answer = self._proof(key, version, b"accept", *ends)
        await socket.send_bytes(msgpack.packb({"proof": answer}))
        return peer_id, address

    def _proof(self, key: bytes, version: int, label: bytes, *ends: str | bytes) -> bytes:
        """Compute the HMAC that proves knowledge of the cluster secret.

        ``ends`` are the dialler's id, the acceptor's id, the dialler's nonce and the acceptor's nonce.
        """
        signed = msgpack.packb([b"ringraft peer", version, label, self._cluster_id, *ends])
        return hmac.digest(key, signed, hashlib.sha256)


async def _receive_pongs(socket: aiohttp.ClientWebSocketResponse, pong: asyncio.Event) -> None:
    """Set ``pong`` for each pong until an outgoing connection closes. Peers send no messages on it."""
    while True:
        frame = await socket.receive()
        if frame.type is WSMsgType.PONG:
            pong.set()
        elif frame.type is WSMsgType.PING:
            await socket.pong(frame.data)
        else:
            return
