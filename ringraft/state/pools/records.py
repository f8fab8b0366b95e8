"""The records of pools and their machines, and their tables."""

from __future__ import annotations

from typing import Annotated

from ringraft.state.cluster.records import ClusterTables
from ringraft.state.model import NO_TRAFFIC, Since, Stored, Traffic, record, stored
from ringraft.state.queue.records import ACTIVE


@record
class PoolOrder:
    """A pool as submitted. Money is in millionths of a dollar."""

    site: str
    """The provider, with Slurm's login node or Kubernetes' namespace. Pools of one site share a list of machines."""
    machines_max: int
    settings: bytes
    """The packed pool.yaml. The state machine does not read it."""
    machines_min: int = 0
    price_max_micros: int | None = None
    budget_micros: int | None = None
    is_trial: Annotated[bool, Since(9)] = False
    """It rents one machine in all, and the leader removes it when its command's lock is gone."""


@stored("machine", key=lambda one: one.node_id, since=7)
class MachineRecord(Stored):
    """A pool's machine, from before it is requested until the provider's list confirms its end."""

    node_id: str
    """The id of its worker, in lower case."""
    pool: str
    label: str
    state: str
    """One of ``pools.MACHINE_STATES``."""
    price_micros: int
    """The highest price per hour that the provider has named."""
    requested_wall_ms: int
    changed_wall_ms: int
    """When its state last changed."""
    revision: int = 0
    """``PoolRecord.revision`` at its request."""
    offer: str = ""
    host: str = ""
    capabilities: bytes = b""
    """The packed capabilities that its offer promises."""
    purpose: bytes = b""
    """The packed requirements of the items that it was rented for."""
    machine_id: str = ""
    """The provider's id; empty until an answer or a list has named it."""
    is_listed: bool = False
    """Whether any list has shown it. Until then, its absence may only mean that the list is late."""
    has_worked: bool = False
    why: str = ""
    """Why it is given back."""
    account: tuple[str, ...] = ()
    """The fingerprints by which the account that rented it is known. Only that account's list can confirm its end."""
    setup: str = ""
    """A hash of the fields of pool.yaml that it was started with."""
    traffic_prices: Annotated[tuple[int, int] | None, Since(8)] = None
    """Per GB in and out, if its offer named them."""
    traffic: Annotated[Traffic, Since(8)] = NO_TRAFFIC
    is_replaced: Annotated[bool, Since(9)] = False
    """Whether it is given back for playing too few games for its price."""
    is_host_broken: Annotated[bool, Since(13)] = False
    """Whether it is given back because its host could not start it."""


@record
class Setback:
    """What a failure of one machine means for its pool."""

    is_failed_request: bool = False
    is_failed_start: bool = False
    retry_ms: int = 0
    avoid: str = ""
    """A host or an offer that is not rented for ``avoid_ms``."""
    avoid_ms: int = 0
    pause: str = ""
    """If set, the reason for which the pool is paused."""


@stored("pool", key=lambda one: one.name, since=7)
class PoolRecord(Stored):
    """A pool of rented machines, and its status."""

    name: str
    order: PoolOrder
    label_prefix: str
    """How the labels of the cluster's machines start. All pools have the same."""
    created_wall_ms: int
    by: str
    revision: int
    """The index of the entry that last changed or resumed it."""
    state: str = ACTIVE
    why: str = ""
    """Why it paused itself; empty if a person paused it."""
    requested: int = 0
    spent_micros: int = 0
    """The cost of all its ended machines."""
    ended: tuple[MachineRecord, ...] = ()
    """The newest of those, oldest first."""
    failed_requests: int = 0
    failed_starts: int = 0
    """Both count failures in a row."""
    retry_wall_ms: int = 0
    error: str = ""
    worked_wall_ms: int = 0
    """When a new machine last proved that it works."""
    avoided: tuple[tuple[str, int], ...] = ()
    """(host or offer, until when)."""
    sample: tuple[tuple[str, ...] | None, bytes, bytes] | None = None
    """(work types, games, capabilities) that a worker of this revision has registered."""
    home: tuple[str, ...] = ()
    """The voters' addresses. A copy of their data directories that runs elsewhere has none of them."""
    hold: str = ""
    """``pools.MOVED`` or ``pools.RIVAL`` while another cluster may have the same label. Resuming ends it."""
    sightings: tuple[int, ...] = ()
    """When the last lists were begun that showed new machines which only another cluster should have asked for."""
    traffic: Annotated[Traffic, Since(8)] = NO_TRAFFIC
    """That of all its ended machines. ``spent_micros`` includes its cost."""


class PoolTables(ClusterTables):
    pools: dict[str, PoolRecord]
    machines: dict[str, MachineRecord]
    """The pools' machines that have not ended."""
