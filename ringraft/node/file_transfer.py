"""Sets up file transfer: which peers to download from, how to authenticate, and what to report to the leader."""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from ringraft.auth.node_signature import SIGNATURE_HEADER, NodeSigner
from ringraft.auth.principals import Principal, Role
from ringraft.base.address import split_address
from ringraft.client import Client
from ringraft.data.announcer import Announcer
from ringraft.data.download import Peer
from ringraft.data.transfer import Transfers
from ringraft.membership.base import MemberState
from ringraft.node.relay import listening_at

if TYPE_CHECKING:
    from ringraft.node.app import Node


def open_client(node: Node) -> Client:
    """Return the API client that this node uses to call its own cluster."""
    credential = node.settings.auth.credential()
    own = [node.url] if node.voter is not None else []
    bind, advertise = node.settings.node.bind, node.settings.node.advertise
    port = split_address(bind)[1]
    if own and advertise is not None and port not in (0, split_address(advertise)[1]):
        # Behind a port mapping, a machine often cannot reach its own public address.
        own.insert(0, node.channel.url(listening_at(bind, port)))
    return Client(
        [*own, *node.settings.cluster.join, *node.voter_addresses().values()],
        token=credential.reveal if credential is not None else None,
        tls=node.channel.context,
        cluster_id=lambda: node.identity.cluster_id,
        founding_id=lambda: node.identity.founding_id,
    )


def build_announcer(node: Node, client: Client) -> Announcer:
    """Build the file announcer, with the file transfer that the worker also uses. Does not start it."""
    return Announcer(
        node.identity.node_id,
        node.files,
        _build_transfers(node),
        client,
        locate=lambda name: next(iter(_places(node, [name])), None),
        every_s=node.settings.data.sync_s,
    )


def _places(node: Node, names: Iterable[str]) -> list[Peer]:
    """Return the routes to these nodes, leaving out this node and unknown ones."""
    found = [node.way_to(name) for name in names if name != node.identity.node_id]
    return [Peer(way.base, way.node_id) for way in found if way is not None]


def _build_transfers(node: Node) -> Transfers:
    settings, own_id = node.settings, node.identity.node_id
    secret = settings.auth.secret.reveal() if settings.auth.secret is not None else None
    trusted = {node.channel.url(address) for address in (*settings.cluster.join, *settings.cluster.voters.values())}
    signer = NodeSigner(*settings.auth.keys())

    def credential(place: Peer, method: str, target: str, body: bytes) -> Mapping[str, str]:
        # An address that a node advertises is not trusted. Credentials are sent only to configured addresses.
        if secret is not None and place.node_id is not None:
            principal = Principal(own_id, Role.PEER, own_id)
            signature = signer.sign(
                principal,
                sender=own_id,
                to=place.node_id,
                request_id=secrets.token_hex(8),
                method=method,
                target=urlsplit(place.url).path + target,
                body=body,
            )
            return {SIGNATURE_HEADER: signature}
        token = settings.auth.token
        shown = secret or (token.reveal() if token is not None else None)
        return {"Authorization": f"Bearer {shown}"} if shown is not None and origin(place.url) in trusted else {}

    def nodes() -> Sequence[Peer]:
        leader_id = node.leader().node_id
        voters = [name for name, member in node.membership.members().items() if "voter" in member.roles]
        names = dict.fromkeys([*([leader_id] if leader_id else []), *node.voter_addresses(), *voters])
        return [*_places(node, names), *(Peer(node.channel.url(address)) for address in settings.cluster.join)]

    def targets(sha256: str) -> Sequence[Peer]:
        members = node.membership.members().values()
        voters = [one.node_id for one in members if "voter" in one.roles and one.state is MemberState.ALIVE]
        # Rendezvous hashing spreads files over the voters, and sends the same file to the same ones.
        voters.sort(key=lambda name: hashlib.sha256(f"{sha256}{name}".encode()).digest())
        return _places(node, voters) or ([] if node.voter is not None else nodes())

    def origin(url: str) -> str:
        return node.channel.url(urlsplit(url).netloc)

    return Transfers(
        node.files,
        node.client,
        nodes=nodes,
        holders=lambda sha256: _places(node, node.gossip.holders(sha256)),
        targets=targets,
        trainers=lambda: _places(node, node.announcer.trainers),
        credential=credential,
        channel=node.channel,
        copies=settings.data.copies,
        is_durable=node.voter is not None,
        clock=node.clock,
    )
