"""What the API asks of the node it serves; ``node.app.Node`` is one, tests have smaller ones."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Protocol

import aiohttp

from ringraft.archive.results import Results
from ringraft.base.clock import Clock
from ringraft.base.datadir import Identity
from ringraft.data.files import Files
from ringraft.data.transfer import Transfers
from ringraft.duties.file_replication import Keeper
from ringraft.gossip.driver import Gossiper
from ringraft.membership.heartbeat import Leader
from ringraft.reach.book import Book
from ringraft.relay.outgoing import Outgoing
from ringraft.relay.way import Way
from ringraft.replica.offline_adds import LocalAdds
from ringraft.settings.tree import Settings
from ringraft.state.commands import founding_id
from ringraft.telemetry.history import History
from ringraft.telemetry.metrics import Metrics
from ringraft.tls.channel import Channel


class LeaderLease(Protocol):
    """This voter's part in the leader's lease, where leaders are elected by leases.

    Each takes the body that ``/lease/…`` has checked and gives what to answer; ``granted: False`` is a refusal,
    with the ``holder``.
    """

    async def request(self, body: Mapping[str, Any]) -> Mapping[str, Any]: ...

    async def renew(self, body: Mapping[str, Any]) -> Mapping[str, Any]: ...

    async def release(self, body: Mapping[str, Any]) -> Mapping[str, Any]: ...

    def left_s(self) -> float:
        """How long the lease lasts without a renewal: as the holder counts it, or as this voter granted it."""
        ...

    def announced(self, body: Mapping[str, Any]) -> Mapping[str, Any]:
        """Another says that it holds the lease."""
        ...

    def greeted(self, body: Mapping[str, Any]) -> Mapping[str, Any]:
        """Another voter says that it is there."""
        ...


def founding_id_of(node: ServedNode) -> str | None:
    """Which of the clusters of its id this node belongs to; None while it does not know."""
    if node.replica is None:
        return node.identity.founding_id
    return founding_id(node.replica.voter_table.formation_id) or None


class ServedNode(Protocol):
    """The node behind the API.

    ``replica``, ``consensus`` and ``archive`` are None where no log is kept, ``worker`` where nothing
    is run. The parts are those of ``ringraft.node``; the API takes what they offer and holds none.
    """

    @property
    def settings(self) -> Settings: ...

    @property
    def identity(self) -> Identity: ...

    @property
    def replica(self) -> Any: ...

    @property
    def consensus(self) -> Any: ...

    @property
    def membership(self) -> Any: ...

    @property
    def detection(self) -> Any: ...

    @property
    def gossip(self) -> Gossiper: ...

    @property
    def book(self) -> Book:
        """How the addresses of other nodes answered."""
        ...

    @property
    def archive(self) -> Any: ...

    @property
    def results(self) -> Results | None:
        """The log of games' results; None where no log is kept."""
        ...

    @property
    def keeper(self) -> Keeper | None:
        """Who plans copies of files while this node leads; None where no log is kept."""
        ...

    @property
    def worker(self) -> Any: ...

    @property
    def local_adds(self) -> LocalAdds | None:
        """What is kept for a majority that is away; None where no log is kept."""
        ...

    @property
    def files(self) -> Files:
        """The files this node holds."""

    @property
    def transfers(self) -> Transfers:
        """Moves files between this node and others."""
        ...

    @property
    def clock(self) -> Clock: ...

    @property
    def consensus_mode(self) -> str:
        """How it is decided who leads."""
        ...

    @property
    def leader_lease(self) -> LeaderLease | None:
        """This voter's part in the leader's lease; None in modes that have none."""
        ...

    @property
    def loops(self) -> Any: ...

    @property
    def metrics(self) -> Metrics: ...

    @property
    def client(self) -> aiohttp.ClientSession: ...

    @property
    def channel(self) -> Channel:
        """How it speaks to other nodes."""
        ...

    @property
    def cluster_addresses(self) -> Sequence[str]:
        """URLs of nodes that may be asked for the cluster, the likeliest first."""
        ...

    def leader_url(self) -> str | None: ...

    def leader(self) -> Leader: ...

    def last_elections(self) -> list[dict[str, Any]]: ...

    @property
    def outgoing(self) -> Outgoing | None:
        """The connection by which others reach this node; None at one that keeps a log."""
        ...

    def voter_addresses(self) -> Mapping[str, str]:
        """Who keeps the log and where, ``host:port``."""
        ...

    def way_to(self, node_id: str) -> Way | None:
        """How to ask a node, through another one where it takes no connections; None when nobody knows."""
        ...

    def peer_url(self, node_id: str) -> str | None: ...

    async def reset_at_start(self) -> None:
        """Have this node's directory emptied when it is started next."""
        ...

    def request_shutdown(self, *, graceful: bool = True) -> None: ...

    def status_fields(self) -> Mapping[str, Any]: ...

    def resources(self) -> Mapping[str, Any]: ...

    def rates(self) -> Mapping[str, float]: ...

    @property
    def history(self) -> History: ...
