"""The records that make up the state: whatever is here is in the snapshot and in the digest.

An item is two records. ``ItemSpec`` is what was asked for and never changes, ``Item`` is what
became of it and is replaced whole at every step, so it stays small. What is made at every step is a
named tuple, which takes a quarter of the time that a frozen dataclass takes to make.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import field
from functools import lru_cache
from typing import Annotated, NamedTuple

import msgpack

from ringraft.state.model import BASELINE, FINAL, LEASED, HistoryEntry, NewItem, Since, WorkState, record
from ringraft.state.training import unpacked_map

Minted = tuple[str, int, int]
"""(campaign in lower case, its ``born``, units): which campaign an item belongs to, and how much of it."""

ACTIVE, PAUSED = "ACTIVE", "PAUSED"
DONE, CANCELLED = "DONE", "CANCELLED"

HOLD = "campaigns"
"""The name of the one hold there is."""


@record
class CampaignOrder:
    """What a campaign is to have done, as submitted and checked."""

    work_type: str
    config: bytes
    """What each of its items is told, packed; the count of its units is added under the name ``unit``."""
    class_key: str = ""
    priority: int = 50
    share: int = 10
    """Beside other campaigns of its class and priority: units are minted in proportion."""
    max_attempts: int = 3
    timeout_ms: int | None = None
    requirements: bytes = b""
    unit: str = "num_games"
    """Empty: its items have no count, each is one unit."""
    target: int | None = None
    """Units in all, as first asked for; None: no end but by its stop rule."""
    item_units: int | None = None
    """Units of each item; None: as many as the claiming node is expected to finish in ``campaign_item_ms``."""
    target_elo: int | None = None
    """It ends when somebody of its config is rated so high."""
    sprt: tuple[int, int, int, int] | None = None
    """(elo0, elo1, alpha, beta), the last two in millionths: it ends when the test over its items' games does."""
    games: int | None = None
    """Set for trainings by rule: so many new games of its config for each; its unit is one training."""
    cooldown_ms: int = 0
    """Of a rule: from one training's grant to the next."""
    window: int = 0
    """Of a rule: how many of the newest files a training's frozen set has."""
    units_max: Annotated[int | None, Since(5, is_hint=True)] = None
    """The most units of one item that whoever runs it takes; None: ``campaign_units_max`` alone bounds them."""
    takes_best: Annotated[bool, Since(5, is_hint=True)] = False
    """Its items are told the model of their config that was promoted last, as ``model``."""


@record
class CampaignRecord:
    """A campaign, and what was said about it since."""

    campaign_id: str
    """As submitted, or minted; found by its lower-case form."""
    born: int
    """Tells it from an earlier one of the same name; as an item's ``seq``."""
    order: CampaignOrder
    state: str
    target: int | None
    why: str
    """Why it is as it is, for people: who paused or ended it."""
    created_wall_ms: int
    changed_wall_ms: int

    @property
    def has_ended(self) -> bool:
        return self.state in (DONE, CANCELLED)


@record
class TallyRecord:
    """How far a campaign is. Units are counted by transitions of its items, each once."""

    campaign_id: str
    done: int = 0
    """Units of its completed items."""
    open: int = 0
    """Units of its live items."""
    minted: int = 0
    """Items it has made: the number of the next."""
    completed: int = 0
    failed: int = 0
    """Items that are FAILED; what they were to do is minted anew."""
    failures: int = 0
    """Of those, how many since the newest completion."""
    spent: int = 0
    """Virtual time among the campaigns of its class: the least goes first."""
    wins: int = 0
    draws: int = 0
    losses: int = 0
    fresh: int = 0
    """Of a rule: games that no completed training has learned from."""
    files: tuple[bytes, ...] = ()
    """Of a rule: SHA-256 of the newest files of games, the newest last."""
    minted_log_ms: int | None = None
    """When the newest item was minted."""
    newest_wall_ms: int | None = None
    """When the newest item was completed."""
    taken: Annotated[int, Since(5)] = 0
    """Of a rule: those of ``fresh`` that were there when the newest training was minted; its completion uses them."""
    error: Annotated[str, Since(5)] = ""
    """Of the newest failed item, until one is completed."""
    file_counts: Annotated[tuple[int, ...], Since(6)] = ()
    """Of a rule: how many files each self-play in the window has left; empty while each has left one."""


@record
class PaceRecord:
    """How fast a node does the units of campaigns, measured in log time from start to completion."""

    node_id: str
    paces: tuple[tuple[str, str, int], ...]
    """(work_type, class_key, microseconds a unit), the one measured last at the end."""


@record
class HeldRecord:
    """Campaigns mint nothing: the queue is deep enough without them. Not there while they mint."""

    since_wall_ms: int
    pending: int
    """Items that waited when it was said; for people only."""


@record
class FactorRecord:
    """A weight that a duty has computed, or what an operator says of a config's place in the curriculum."""

    of: str
    """``type``, ``config`` or ``curriculum``."""
    name: str
    weight: int
    """Of a type or config: as an operator's, which goes before it. Of the curriculum: 0 to 1000."""
    points: tuple[tuple[str, int], ...] = ()
    """(factor, thousandths of what it can have at most), for people only."""


@record
class ConfigRecord:
    """What is known of one config beyond its items: how new its games are, and the model that plays."""

    class_key: str
    games_wall_ms: int | None = None
    """When self-play of it was completed last, to ``GAMES_STEP_MS``."""
    model: bytes = b""
    """SHA-256 of the model that was promoted last; empty before the first."""
    promoted_by: str = ""
    """The item whose completion promoted it."""
    promoted_wall_ms: int | None = None
    promotions: int = 0
    files: Annotated[tuple[bytes, ...], Since(6)] = ()
    """SHA-256 of the newest files of games, the newest last."""


StageDefaults = tuple[str, bytes, int | None, int]
"""(work type, packed requirements, timeout_ms, max_attempts) for the items of one stage of a game."""


@record
class GameRecord:
    """The current version of a registered game."""

    name: str
    version: int
    """Counts from 1."""
    bundle: bytes
    """SHA-256 of its code."""
    agents: tuple[str, ...]
    """Its named opponents; the first anchors the ratings."""
    stages: tuple[StageDefaults, ...]
    description: bytes
    """What the API shows and checks requests against, packed. The state machine does not read it."""
    by: str
    added_wall_ms: int
    graces: tuple[tuple[str, int], ...] = ()
    """(work type, grace_ms) of each stage that names a grace period."""


@record
class ScheduleOrder:
    """When to add which item, as submitted and checked."""

    item: NewItem
    cron: str = ""
    every_ms: int | None = None
    """The interval; of cron and this one is set."""
    time_zone: str = "UTC"
    overlap: str = "skip"
    """While the item before is live: ``skip``, ``queue`` one behind it, ``cancel`` it, or ``allow`` both."""
    catch_up_ms: int = 0
    """How late a time that was missed still counts."""


@record
class ScheduleRecord:
    """A schedule and where it stands. Which time comes next is computed outside and entered with each firing."""

    schedule_id: str
    born: int
    order: ScheduleOrder
    due_wall_ms: int | None
    """The next time; None: it never comes again."""
    created_wall_ms: int
    is_paused: bool = False
    fired: int = 0
    skipped: int = 0
    """Times at which the item before was still live."""
    missed: int = 0
    """Times that were more than ``catch_up_ms`` ago when somebody could have fired them."""
    refused: int = 0
    """Times at which the item was refused."""
    last_wall_ms: int | None = None
    last_work_id: str | None = None
    why: str = ""
    """What was refused last."""


BIRTHS_PER_ENTRY = 1 << 20
"""``seq`` is ``index * BIRTHS_PER_ENTRY + position``; an entry of 8 MiB cannot carry this many items."""

ConfigKey = tuple[str, str]
"""(work_type, class_key), such as (selfplay, hex8_2p)."""

ClassKey = tuple[str, str, str]
"""(work_type, class_key, submitter): what fair turns are between, among those of one submitter."""

ShapeKey = tuple[str, str, bytes, str | None, tuple[str, ...], int, str]
"""(work_type, class_key, requirements, target_node, excluded_nodes, gang_size, submitter), node ids in lower case:
items that agree in it can go to the same nodes, to as many of them at once, and on the same account."""


@lru_cache(maxsize=4096)
def with_code(requirements: bytes) -> bytes:
    """The requirements in the shape of an item that has a bundle."""
    packed: bytes = msgpack.packb({"code": True} | unpacked_map(requirements))
    return packed


@lru_cache(maxsize=4096)
def needs_code(requirements: bytes) -> bool:
    """Whether these are the requirements of a shape whose items have a bundle."""
    return unpacked_map(requirements).get("code") is True


def class_of_shape(shape: ShapeKey) -> ClassKey:
    """The class that items of this shape are of."""
    return (shape[0], shape[1], shape[6])


Offer = tuple[str, int, int]
"""(node id, lease_ms, until which log time): a node that would be one of a gang."""

KeyId = tuple[str, str]
"""(principal, key) of an idempotency key."""


@record
class ItemSpec:
    """The part of an item that is fixed when it is added; only a game that came later is entered at a grant."""

    work_id: str
    """As submitted, or minted; the state finds it by its lower-case form."""
    seq: int
    """The item's age: lower is older. Kept over retry, release and expiry."""
    new: NewItem
    parent: str | None
    created_wall_ms: int
    minted: Minted | None = None
    """Which campaign made it."""
    submitter: Annotated[str, Since(5)] = ""
    """Whose share and quota it counts against; empty: the cluster's own, as campaigns' and schedules' do."""
    trace: Annotated[str, Since(5)] = ""
    """The place in a trace of the request that asked for it, ``TRACE-SPAN-FLAGS``; nobody asks for it by that."""
    id: str = field(init=False)
    shape: ShapeKey = field(init=False)
    dependencies: tuple[str, ...] = field(init=False)
    """Lower-case ids, each once."""

    def __post_init__(self) -> None:
        new = self.new
        target = None if new.target_node is None else new.target_node.lower()
        excluded = tuple(sorted({node_id.lower() for node_id in new.excluded_nodes})) if new.excluded_nodes else ()
        put = object.__setattr__
        lower = self.work_id.lower()
        put(self, "id", self.work_id if lower == self.work_id else lower)
        needs = new.requirements if new.game is None else with_code(new.requirements)
        put(self, "shape", (new.work_type, new.class_key, needs, target, excluded, new.gang_size, self.submitter))
        dependencies = tuple(dict.fromkeys(name.lower() for name in new.depends_on)) if new.depends_on else ()
        put(self, "dependencies", dependencies)

    def share(self, shape: ShapeKey) -> None:
        """Hold an equal ``shape`` and its parts in place of the own ones: a million copies take 200 MiB."""
        assert shape == self.shape
        put, new = object.__setattr__, self.new
        put(self, "shape", shape)
        put(new, "work_type", shape[0])
        put(new, "class_key", shape[1])
        if new.game is None:
            put(new, "requirements", shape[2])
        put(self, "submitter", shape[6])


class Grant(NamedTuple):
    """The newest grant of an item. It stays when the lease ends, because its token still counts."""

    node_id: str
    token: int
    lease_ms: int
    expires_log_ms: int
    expires_wall_ms: int
    """For people only: what ``expires_log_ms`` looked like on the leader's wall clock."""
    started_log_ms: int | None = None
    started_wall_ms: int | None = None
    verdict: str = ""
    """How the lease ended; empty while it lives. ``retry`` and ``failed`` are the two answers of fail."""
    verdict_wall_ms: int | None = None
    """The ``not_before`` that fail answered, for a repeat."""


class Member(NamedTuple):
    """One worker of a gang's newest grant; its rank is its place. The item's ``Grant`` is that of rank 0."""

    node_id: str
    token: int
    lease_ms: int
    expires_log_ms: int
    expires_wall_ms: int
    is_told: bool = False
    """It has claimed since, and so knows."""
    is_done: bool = False
    """It has completed its part; its lease is over."""


class End(NamedTuple):
    """How an item became final."""

    wall_ms: int
    retire_log_ms: int
    verb: str = ""
    """``complete`` or ``fail`` when a worker's call made it final, ``record`` when it was added so, else empty."""
    token: int | None = None
    result: bytes | None = None
    artifacts: bytes | None = None
    spawned: tuple[str, ...] = ()
    then: str | None = None


class Checkpoint(NamedTuple):
    """The newest stored checkpoint of an item. Checkpoints are ordered by ``token`` and ``serial``."""

    token: int
    serial: int
    """Counts the saves of one attempt."""
    files: tuple[bytes, ...]
    """SHA-256 hashes in the content store. Only workers interpret the files."""
    size_bytes: int
    wall_ms: int


class Item(NamedTuple):
    """The part of an item that changes."""

    spec: ItemSpec
    state: WorkState
    attempt: int = 0
    wake_log_ms: int | None = None
    """PENDING, but backing off until this log time."""
    wake_wall_ms: int | None = None
    """PENDING, but held until this wall time; beside ``wake_log_ms`` only what to show."""
    grant: Grant | None = None
    progress: bytes | None = None
    error: str | None = None
    history: tuple[HistoryEntry, ...] = ()
    end: End | None = None
    set_priority: int | None = None
    """Given to it since it was added; None: as submitted."""
    members: tuple[Member, ...] = ()
    """Of a gang that was granted: the newest grant's. They stay when it ends, because their tokens still count."""
    shared_gpus: Annotated[tuple[int, ...], Since(6)] = ()
    """Of a leased item that asks for a fraction of a GPU: the id of the shared GPU on its node; one for each member
    of a gang. See ``load``."""
    checkpoint: Annotated[Checkpoint | None, Since(6)] = None
    """Dropped when the item completes."""

    @property
    def priority(self) -> int:
        return self.spec.new.priority if self.set_priority is None else self.set_priority

    @property
    def is_final(self) -> bool:
        return self.state in FINAL

    @property
    def is_leased(self) -> bool:
        return self.state in LEASED

    @property
    def is_ready(self) -> bool:
        return self.state is WorkState.PENDING and self.wake_log_ms is None and self.wake_wall_ms is None

    def holders(self) -> tuple[str, ...]:
        """The nodes whose leases on it live, in lower case; one unless it is a gang's."""
        if self.grant is None or self.state not in LEASED:
            return ()
        if not self.members:
            return (self.grant.node_id.lower(),)
        return tuple(member.node_id.lower() for member in self.members if not member.is_done)

    def shared_gpu_on(self, node_id: str) -> int | None:
        """The id of the GPU that it shares on a node (lower-case id) that holds it; None when it shares none."""
        if not self.shared_gpus:
            return None
        rank = next((rank for rank, member in enumerate(self.members) if member.node_id.lower() == node_id), 0)
        return self.shared_gpus[rank]

    def due_log_ms(self) -> int | None:
        """The log time at which this item changes by itself. A final one may be kept longer by dependents."""
        if self.state in LEASED:
            grant = self.grant
            assert grant is not None
            timeout_ms = self.spec.new.timeout_ms
            if timeout_ms is None or grant.started_log_ms is None:
                return grant.expires_log_ms
            return min(grant.expires_log_ms, grant.started_log_ms + timeout_ms)
        if self.end is not None:
            return self.end.retire_log_ms
        return self.wake_log_ms

    def due_wall_ms(self) -> int | None:
        """The wall time at which this item becomes ready by itself."""
        return self.wake_wall_ms if self.wake_log_ms is None else None


@record
class NodeRecord:
    """A node as it presented itself, and what the membership last said about it."""

    node_id: str
    incarnation: int
    """0: the membership has seen it, but it has not registered."""
    roles: tuple[str, ...] = ()
    work_types: tuple[str, ...] | None = None
    capabilities: bytes = b""
    addresses: tuple[str, ...] = ()
    version: str = ""
    is_up: bool = True
    changed_wall_ms: int = 0
    retire_log_ms: Annotated[int | None, Since(5)] = None
    """When it is forgotten, if it stays down until then; None while it is up."""
    games: Annotated[bytes, Since(6)] = b""
    """The games that it plays (``games.offer_of``); empty: any."""

    @property
    def is_worker(self) -> bool:
        return "worker" in self.roles

    def due_log_ms(self) -> int | None:
        """The log time at which something is to be decided about it: at once, for one that went down unnoticed."""
        return None if self.is_up else self.retire_log_ms or 0


@record
class VoterRecord:
    """A node that keeps the log, as the log knows it."""

    node_id: str
    address: str
    """``host:port``."""
    data_id: str = ""
    """Of the data directory whose copy counts; empty: a founder that was not heard yet."""
    incarnation: int = 0
    is_voter: bool = False
    """False: a learner, which is sent the log and counts for nothing."""
    command_version: int = 0
    """The newest version of commands that its program knows; 0: it has not said."""
    changed_wall_ms: int = 0


class VoterTable(NamedTuple):
    """Who keeps the log, as of one instant; another object as soon as any of it changes."""

    voters: Mapping[str, VoterRecord]
    """By id; empty until the cluster is formed."""
    formation_id: str
    changed_index: int
    """The entry that changed the voters last: the basis of the next change."""
    version: int = BASELINE
    """The newest version of commands, records and rules that all of them have agreed on."""


@record
class KeyRecord:
    """What an idempotency key stands for, and how long.

    A key of an add lives as long as one of the items in ``births`` is held. Every other key ends at
    ``until_log_ms``, a claim's not before the last of its ``leases`` has ended, a lock's not before its grant has.
    """

    principal: str
    key: str
    body: bytes
    answer: bytes
    """The first outcome's value, packed."""
    until_log_ms: int | None = None
    births: tuple[int, ...] = ()
    """``seq`` of each item that the command added."""
    leases: tuple[tuple[str, int], ...] = ()
    """(work_id, token) of each lease that the command granted."""
    lock: tuple[str, int] | None = None
    """(name, token) of the lock that the command granted."""
    recheck_log_ms: int | None = None
    """After ``until_log_ms``, while a lease or the lock lives: when to look again."""

    def due_log_ms(self) -> int | None:
        """The log time at which the key may have ended."""
        return self.until_log_ms if self.recheck_log_ms is None else self.recheck_log_ms


@record
class LockRecord:
    """A named lock while somebody holds it; one that nobody holds leaves nothing behind."""

    name: str
    holder: str
    token: int
    ttl_ms: int
    """As requested: what a renewal that says nothing else extends by."""
    expires_log_ms: int
    lease_id: str | None = None
    granted_wall_ms: int = 0
    """For people only."""


@record
class PausedRecord:
    """A work type that is held back; one that is not leaves nothing behind."""

    work_type: str
    since_wall_ms: int
    """For people only."""


@record
class WeightRecord:
    """A share other than the usual one, of a work type or of a config."""

    of: str
    """``type`` or ``config``."""
    name: str
    weight: int


@record
class DrainedRecord:
    """A node that is granted nothing and leads only where no other voter can; one that is not leaves nothing behind."""

    node_id: str
    since_wall_ms: int
    """For people only."""
    by: str = ""
    """Who asked for it; for people only."""


@record
class NodeLimitRecord:
    """How many items of a work type a node holds at most at once."""

    node_id: str
    """In lower case; ``*``: each node that has no limit of its own."""
    work_type: str
    limit: int


Promise = tuple[str, int, bool]
"""(node id in lower case, until which log time, whether it has done so): a node that ends lower work to be one of a
gang as soon as all others are there."""


@record
class GatheringRecord:
    """A gang that comes together; one that nobody gathers for leaves nothing behind."""

    work_id: str
    """In lower case."""
    until_log_ms: int
    offers: tuple[Offer, ...]
    """First come first."""
    promises: Annotated[tuple[Promise, ...], Since(5)] = ()


Vain = tuple[ShapeKey, int, int]
"""(shape, entry, gathered_ms): until this entry workers were held back in vain for a gang of this shape, so long."""


@record
class RestRecord:
    """Workers were held back for a gang in vain: they are held back for none for a while."""

    until_log_ms: int
    others_until_log_ms: int
    """Until then shapes for which that happened let those go first that have waited for longer."""
    vain: tuple[Vain, ...]
    """Each shape once, the newest last; one goes when a gang of it has come together."""


@record
class PlaceRecord:
    """A node that has room for an item because another one was taken back there."""

    node_id: str
    """In lower case, as ``work_id``."""
    work_id: str
    until_log_ms: int


@record
class FaultRecord:
    """A class whose items fail fast: suspected until one is completed, or in quarantine until it is lifted."""

    work_type: str
    class_key: str
    failures: int
    nodes: tuple[str, ...]
    """On which nodes, in the order in which they joined; at most as many as it takes."""
    error: str
    """Of the newest failure."""
    since_wall_ms: int | None = None
    """Since when it is in quarantine; None: it is only suspected."""


@record
class TokenRecord:
    """A credential that an administrator has made; what it is made of is nowhere in the state."""

    token_id: str
    sha256: bytes
    """Of the whole token."""
    role: str
    node_id: str
    """Whom a worker's token speaks for; empty for other roles."""
    name: str
    """What it is for; for people, and several tokens of one role and name are one principal."""
    created_wall_ms: int
    expires_wall_ms: int | None
    by: str


@record
class AuditRecord:
    """What an administrator asked for."""

    number: int
    at_wall_ms: int
    by: str
    action: str
    detail: str
    node_id: str
    """Where it was asked."""
    request_id: str


@record
class PinRecord:
    """A file that somebody wants to keep."""

    sha256: bytes
    note: str
    """What it is, for people."""
    by: str
    at_wall_ms: int


@record
class LineageRecord:
    """The newest models of a config, and what the newest was trained on: they stay, whatever their age."""

    class_key: str
    models: tuple[bytes, ...]
    """SHA-256 of each, the newest last."""
    files: tuple[bytes, ...]
    """The frozen set of the newest training."""
    newest_wall_ms: int


@record
class ConfiguredRecord:
    """Since when the settings of the whole cluster are as they are: its limits and its two modes."""

    index: int
    """The entry that changed them last."""


@record
class ClassRecord:
    """A class with live items, and the virtual time of its newest grant, or of its coming, by its submitter's clock."""

    work_type: str
    class_key: str
    turn: int
    submitter: Annotated[str, Since(5)] = ""

    @property
    def key(self) -> ClassKey:
        return (self.work_type, self.class_key, self.submitter)


@record
class SubmitterRecord:
    """A submitter with live items; the cluster's own has one too."""

    name: str
    turn: int
    """The virtual time of its newest grant among all submitters, or of its coming."""
    clock: int
    """The virtual clock that its classes take turns by: when the newest grant to one of them was due."""


@record
class ShareRecord:
    """What a submitter may have; None: the usual."""

    submitter: str
    """``*``: each that has no share of its own."""
    weight: int | None = None
    items: int | None = None
    """Live items at once; more are refused when they are added."""
    leases: int | None = None
    """Items leased at once; more wait."""


@record
class AgendaRecord:
    """An item became final and its dependents past ``after_seq`` have not been told yet."""

    order: int
    work_id: str
    after_seq: int
