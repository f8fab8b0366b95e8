"""Sets up gossip: its HTTP transport, the state that this node publishes, and the peers saved for a restart."""

from __future__ import annotations

import asyncio
import heapq
import json
import logging
import random
import re
import secrets
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

import aiohttp
import psutil

from ringraft.auth.node_signature import SIGNATURE_HEADER, NodeSigner
from ringraft.auth.principals import Principal, Role
from ringraft.base.address import is_tailnet, split_address
from ringraft.base.atomic_file import write_durably
from ringraft.base.clock import Clock
from ringraft.base.schema import ID_PATTERN
from ringraft.gossip.core import Gossip
from ringraft.gossip.driver import Gossiper, NoResponse, SavedPeers
from ringraft.gossip.wire import NODES_MAX, Model
from ringraft.node.network import Network
from ringraft.reach.address_book import AddressBook
from ringraft.reach.backoff import retry_after_s
from ringraft.settings.tree import Settings
from ringraft.state.tables import Tables
from ringraft.tls.channel import CLEAR, Channel

log = logging.getLogger(__name__)

PATH: Final = "/gossip"
ASK_S: Final = 5.0
"""Timeout of one gossip request."""
PEERS_FILE: Final = "peers.json"
PEERS_BYTES_MAX: Final = 4 * 1024 * 1024
MODELS_PUBLISHED_MAX: Final = 32
"""The maximum number of models that a node publishes through gossip. This leaves room for its file list."""
PUBLISHED_NAME: Final = re.compile(ID_PATTERN)
"""Only variants whose names match this pattern are published through gossip. Names with spaces do not."""


class HttpGossip:
    """Sends gossip as signed ``POST /gossip`` requests, so that no credential goes to an address learned from a peer.

    A node that has a token and not the cluster secret sends the token, to ``trusted`` addresses only.
    """

    def __init__(
        self,
        settings: Settings,
        client: aiohttp.ClientSession,
        book: AddressBook,
        clock: Clock,
        channel: Channel = CLEAR,
        trusted: Callable[[], Sequence[str]] = tuple,
    ) -> None:
        auth = settings.auth
        self._node_id: str = settings.node.node_id
        self._signer = NodeSigner(*auth.keys())
        self._token = auth.token if auth.secret is None else None
        self._trusted = trusted
        self._bytes_max = settings.http.body_bytes_max
        self._client = client
        self._book = book
        self._clock = clock
        self._channel = channel

    async def ask(self, node_id: str, address: str, raw: bytes) -> bytes:
        """Send a message to ``node_id`` at ``host:port`` and return the response body. Raises NoResponse."""
        headers = {"Content-Type": "application/json", **self._credential(node_id, address, raw)}
        begun_s = self._clock.monotonic_s()
        try:
            async with self._client.post(
                self._channel.url(address) + PATH,
                data=raw,
                headers=headers,
                timeout=aiohttp.ClientTimeout(total=ASK_S),
                allow_redirects=False,
                **self._channel.towards(node_id),
            ) as answer:
                content = bytearray()
                async for piece in answer.content.iter_any():
                    content += piece
                    if len(content) > self._bytes_max:
                        raise NoResponse(f"{address} answered a gossip request with more than {self._bytes_max} bytes")
                self._book.succeeded(address, self._clock.monotonic_s() - begun_s)
                if answer.status != 200:
                    raise NoResponse(
                        f"{address} answered a gossip request with status {answer.status}",
                        retry_after_s(answer.headers),
                    )
        except (aiohttp.ClientError, OSError, TimeoutError) as fault:
            self._book.failed(address)
            raise NoResponse(f"{address}: {fault!r}") from fault
        return bytes(content)

    def _credential(self, node_id: str, address: str, raw: bytes) -> dict[str, str]:
        if self._token is not None:
            return {"Authorization": f"Bearer {self._token.reveal()}"} if address in self._trusted() else {}
        signature = self._signer.sign(
            Principal(self._node_id, Role.PEER, self._node_id),
            sender=self._node_id,
            to=node_id,
            request_id=secrets.token_hex(8),
            method="POST",
            target=PATH,
            body=raw,
        )
        return {SIGNATURE_HEADER: signature}


class PeersFile:
    """The file in the data directory that stores the peers' addresses.

    With these addresses a node finds its cluster after the configured nodes are gone.
    """

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / PEERS_FILE
        self.saved = self._load()
        """The file's content at start-up."""

    def _load(self) -> SavedPeers:
        """Read the file. It is only a hint, so a missing or damaged file counts as empty."""
        try:
            if self._path.stat().st_size > PEERS_BYTES_MAX:
                raise ValueError(f"the file has more than {PEERS_BYTES_MAX} bytes")
            stored = json.loads(self._path.read_bytes())
            saved = {
                str(node_id): {
                    "addresses": [address for address in peer["addresses"] if split_address(address)[1] != 0],
                    "votes": peer["votes"] is True,
                }
                for node_id, peer in stored.items()
            }
        except FileNotFoundError:
            return {}
        except (OSError, ValueError, KeyError, TypeError, AttributeError) as fault:
            log.warning(
                "ignoring the unreadable peers file action=peers_unreadable path=%s fault=%s", self._path, fault
            )
            return {}
        return dict(list(saved.items())[:NODES_MAX])

    async def store(self, saved: SavedPeers) -> None:
        """Replace the file durably."""
        raw = json.dumps(dict(list(saved.items())[:NODES_MAX]), separators=(",", ":")).encode()
        try:
            await asyncio.to_thread(write_durably, self._path, raw)
        except OSError as fault:
            log.warning("cannot write the peers file action=peers_not_kept path=%s fault=%s", self._path, fault)


def bootstrap_addresses(join: Sequence[str], saved: SavedPeers) -> Sequence[str]:
    """Return the bootstrap addresses: those in ``join``, then the last known addresses of the voters."""
    voters = [address for peer in saved.values() if peer["votes"] for address in peer["addresses"]]
    return list(dict.fromkeys((*join, *voters))) if join else join


def open_book(clock: Clock, advertised: tuple[str, ...], saved: SavedPeers) -> AddressBook:
    """Return the peers' address book, filled from ``saved``. It uses Tailscale addresses if this machine has one."""
    local = [one.address for found in psutil.net_if_addrs().values() for one in found]
    here = [*advertised, *(f"[{ip}]:1" if ":" in ip else f"{ip}:1" for ip in local if _is_ip(ip))]
    book = AddressBook(clock.monotonic_s, has_tailnet=any(is_tailnet(address) for address in here))
    for node_id, peer in saved.items():
        book.learn(node_id, peer["addresses"])
    return book


def _is_ip(text: str) -> bool:
    return "." in text or text.count(":") > 1


def promoted_models(tables: Tables) -> list[Model]:
    """Return the promoted model of each variant, most recently promoted first."""
    known = (one for one in tables.configs.values() if one.model and PUBLISHED_NAME.match(one.class_key))
    newest = heapq.nlargest(MODELS_PUBLISHED_MAX, known, key=lambda one: one.promoted_wall_ms or 0)
    return [Model(one.class_key, one.promotions, one.model.hex()) for one in newest]


def build_gossip(network: Network, peers: PeersFile, own_state: Callable[[], dict[str, Any]]) -> Gossiper:
    """Build this node's gossip service. Does not start it. ``own_state`` returns the state to publish."""
    all_settings, settings = network.settings, network.settings.gossip
    if settings.trace:
        for name in ("ringraft.gossip", __name__):
            logging.getLogger(name).setLevel(logging.DEBUG)
    core = Gossip(
        node_id=network.node_id,
        incarnation=network.identity().incarnation,
        # Used only to pick peers, so it need not be repeatable or secret.
        rng=random.Random(),
        interval_s=settings.interval_s,
        fanout=settings.fanout,
        message_bytes_max=min(settings.message_bytes_max, all_settings.http.body_bytes_max),
    )

    return Gossiper(
        core,
        transport=HttpGossip(
            all_settings, network.client, network.book, network.clock, network.channel, network.trusted_addresses
        ),
        book=network.book,
        clock=network.clock,
        members=network.membership.members,
        voters=network.voter_addresses,
        own_state=own_state,
        cluster_id=lambda: network.identity().cluster_id,
        keep=peers.store,
        pace_s=lambda: network.membership.pace_s,
        is_guest=all_settings.auth.secret is None and all_settings.auth.token is not None,
    )
