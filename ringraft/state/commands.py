"""The commands of the state machine. ``decide/`` has one function for each.

``Result:`` in a docstring gives the value of a successful outcome (``Done``). ``holder`` restricts a command to the
leases of one node, because a worker's API token is bound to its node id. None lets the caller act for any node.
"""

from __future__ import annotations

from typing import Annotated

from ringraft.state.model import Limits, NewItem, Since, WindowSize, record
from ringraft.state.records import (
    CampaignOrder,
    EndlessOrder,
    PoolOrder,
    ScheduleOrder,
    Setback,
    StageDefaults,
    VoterRecord,
)

GROUP_WEIGHT = 500
"""Weight of a command on a whole group. A group may have thousands of items, so the command gets its own entry."""


@record
class Add:
    """Add one item. Result: ``{status: added|exists, work_id, state?, index?, warnings?}``."""

    item: NewItem
    by: Annotated[str, Since(5, is_hint=True)] = ""
    """The submitter whose share and quota the item counts against; empty for the cluster itself."""
    trace: Annotated[str, Since(5, is_hint=True)] = ""
    """Trace context of the request, as ``TRACE-SPAN-FLAGS``; empty if the request is not traced."""


@record
class AddBatch:
    """Add several items atomically: all of them or none. Result: ``{items: [{status, work_id, …} in order]}``."""

    items: tuple[NewItem, ...]
    by: Annotated[str, Since(5, is_hint=True)] = ""
    trace: Annotated[str, Since(5, is_hint=True)] = ""
    """``by`` and ``trace`` are as in ``Add``."""


@record
class Record:
    """Add an item that is COMPLETED from the start. Its config describes work that was done elsewhere.

    Result: ``{status: added|exists, work_id, state?, index?, warnings?}``.
    """

    item: NewItem


@record
class Claim:
    """Lease ready items to a node. Result: ``{claimed: [work_id, …], tokens: [token, …], reasons: {code: count}}``."""

    node_id: str
    work_types: tuple[str, ...] | None
    max_items: int
    lease_ms: int | None
    capabilities: bytes | None
    """Packed capabilities. None uses the registered ones; an unregistered node gets only items without requirements."""
    paces: tuple[tuple[str, str, int], ...] = ()
    """The node's own speed measurements: (work_type, class_key, microseconds per unit).

    Other classes use ``PaceRecord``.
    """
    games: Annotated[bytes | None, Since(6, is_hint=True)] = None
    """The games that the node plays (``games.offer_of``). None uses the registered list, or any game without one."""


@record
class Start:
    """Mark a leased item as started: ASSIGNED → RUNNING. Result: ``{status: running}``."""

    work_id: str
    token: int
    holder: str | None = None


@record
class LeaseRef:
    """One lease to renew, with the worker's progress report."""

    work_id: str
    token: int
    progress: bytes | None = None
    has_exited: Annotated[bool, Since(7, is_hint=True)] = False
    """The program has exited, so the lease no longer uses the node's CPUs, memory and GPUs. Ignored for a gang."""
    waiting: Annotated[str | None, Since(7, is_hint=True)] = None
    """Why the worker cannot go on with the item. An empty text clears the reason, and None keeps it."""


@record
class Renew:
    """Extend leases; each succeeds or fails independently. Result: ``{leases: [{work_id, ok, …}]}``."""

    node_id: str
    leases: tuple[LeaseRef, ...]


@record
class Complete:
    """Complete an item and add its follow-up items. Result: ``{status: completed, spawned, then}``."""

    work_id: str
    token: int
    result: bytes | None = None
    artifacts: bytes | None = None
    spawn: tuple[NewItem, ...] = ()
    then: NewItem | None = None
    holder: str | None = None
    trainer_state: Annotated[tuple[tuple[bytes, ...], int] | None, Since(7)] = None
    """(files, bytes) of the state that a training leaves, as in ``DatasetRecord``."""


@record
class CompleteBatch:
    """Complete several items independently. Result: ``{items: [{status: completed}|{status: refused, code}]}``."""

    items: tuple[Complete, ...]


@record
class Fail:
    """Fail the current attempt, which counts as used. Result: ``{status: retry|failed, state, not_before_wall_ms}``."""

    work_id: str
    token: int
    error: str
    retryable: bool = True
    holder: str | None = None


@record
class Release:
    """Return an item to the queue without using an attempt. Result: ``{status: released}``."""

    work_id: str
    token: int
    holder: str | None = None


@record
class SaveCheckpoint:
    """Record a checkpoint or the last progress of an item's newest grant. Result: ``{status: saved}``."""

    work_id: str
    token: int
    serial: int = 0
    files: tuple[bytes, ...] = ()
    """SHA-256 of each checkpoint file. If empty, the stored checkpoint is unchanged."""
    size_bytes: int = 0
    progress: bytes | None = None
    hold_ms: int | None = None
    """Do not grant the item for this long, because its stopped program is still saving a checkpoint. 0 ends the delay.
    """
    holder: str | None = None
    replaces_newest: Annotated[bool, Since(7, is_hint=True)] = False
    """The attempt resumed from the save before the newest, so that one is kept and the newest is dropped."""
    written_ms: Annotated[int, Since(7, is_hint=True)] = 0
    is_last: Annotated[bool, Since(7, is_hint=True)] = False
    partial_artifacts: Annotated[bytes | None, Since(7)] = None


@record
class Cancel:
    """Cancel one item or a group; exactly one field is set. Result: ``{status: cancelled, count}``."""

    work_id: str | None = None
    group: str | None = None


@record
class Retry:
    """Requeue a FAILED or CANCELLED item, or those of a group. Result: ``{status: retried, count}``."""

    work_id: str | None = None
    group: str | None = None


@record
class Unarchive:
    """Bring retired items back as they were, unless their ids are in use. Result: ``{count}``."""

    bodies: tuple[bytes, ...]
    """The items as the archive stores them."""
    read_log_ms: int
    """The log time before the archive was read."""


@record
class SetPriority:
    """Change the priority of a PENDING or BLOCKED item, or of those in a group.

    Result: ``{status: set, count}``, the number of items that changed.
    """

    priority: int
    work_id: str | None = None
    group: str | None = None


@record
class PauseType:
    """Stop granting items of a work type until it is resumed. Result: ``{status: paused, work_type}``."""

    work_type: str
    why: Annotated[str, Since(7)] = ""
    """Set by the leader, whose pause never replaces an operator's."""


@record
class ResumeType:
    """Resume granting items of a paused work type. Result: ``{status: resumed, work_type}``."""

    work_type: str
    is_automatic: Annotated[bool, Since(7)] = False
    """Set by the leader, which ends only its own pause."""


@record
class SetWeights:
    """Set the fair-share weights of work types and variants; None resets one. Result: ``{status: set, count}``."""

    types: tuple[tuple[str, int | None], ...] = ()
    configs: tuple[tuple[str, int | None], ...] = ()


@record
class SetShares:
    """Set the weights and quotas of submitters. Result: ``{status: set, count}``."""

    changes: tuple[tuple[str, str, int | None], ...]
    """(submitter or ``*``; ``weight``, ``items`` or ``leases``; the value, or None for the default)."""


@record
class DrainNode:
    """Stop granting work to a node. Its current leases continue. Result: ``{status: drained, node_id}``."""

    node_id: str
    by: str = ""
    """The requester, for display only."""


@record
class UndrainNode:
    """Grant work again to a node that is drained or out of service. Result: ``{status: undrained, node_id}``."""

    node_id: str


@record
class SetNodeLimits:
    """Limit how many items of a type a node may hold: (node id or ``*``, work type, limit or None to remove it).

    Result: ``{status: set, count}``.
    """

    limits: tuple[tuple[str, str, int | None], ...]


@record
class LiftQuarantine:
    """Release a variant from quarantine. Result: ``{status: lifted, work_type, config}``."""

    work_type: str
    class_key: str


@record
class CreateToken:
    """Create an API token. Result: ``{token_id, sha256, expires_at_wall_ms}``."""

    token_id: str
    sha256: bytes
    role: str
    node_id: str = ""
    name: str = ""
    ttl_ms: int | None = None
    by: str = ""
    uses: Annotated[int | None, Since(7)] = None
    """How many workers a join token may enrol; None for any number."""


@record
class RevokeToken:
    """Revoke an API token. Result: ``{status: revoked, token_id}``, and ``workers`` with ``with_workers``."""

    token_id: str
    by: str = ""
    with_workers: Annotated[bool, Since(7)] = False
    """Also revoke the tokens of the workers that enrolled with this join token."""


@record
class Enrol:
    """Register the token that a worker made for itself. Result: ``{status: enrolled, node_id, token_id}``."""

    join_id: str
    join_sha256: bytes
    node_id: str
    sha256: bytes


@record
class Audit:
    """Record an administrator's request in the audit trail. Result: ``{number}``."""

    by: str
    action: str
    detail: str = ""
    node_id: str = ""
    request_id: str = ""


@record
class SetReceiver:
    """Add a receiver of notifications, or change its topics. Result: ``{status: added|updated, id, topics}``."""

    receiver_id: str
    sealed: tuple[bytes, ...]
    topics: tuple[str, ...]
    by: str = ""


@record
class RemoveReceiver:
    """Remove a receiver of notifications. Result: ``{status: removed, id}``."""

    receiver_id: str


@record
class ResealReceiver:
    """Replace a receiver's encrypted URL ``basis`` after the cluster secret changed. Result: ``{}``."""

    receiver_id: str
    basis: tuple[bytes, ...]
    sealed: tuple[bytes, ...]


@record
class RecordDelivery:
    """Record that a receiver has got the notices up to ``through``, or why it has not. Result: ``{}``."""

    receiver_id: str
    born: int
    through: int = 0
    error: str = ""


@record
class AddNotice:
    """Add a notice about lasting conditions or about groups. Result: ``{}``."""

    topic: str
    title: str
    text: str
    page: str
    conditions: tuple[str, ...] = ()
    groups: tuple[tuple[str, int, int, int, int], ...] = ()
    """(name, its notices so far, and the completed, failed and cancelled items to take off its tally)."""


@record
class ForgetNoticed:
    """Forget conditions that have ended, and the tallies of quiet groups. Result: ``{}``."""

    conditions: tuple[str, ...] = ()
    groups: tuple[tuple[str, int], ...] = ()
    """(name, ``changed_log_ms``). A tally that has changed since then is kept."""


@record
class ResetQueue:
    """Cancel the next page of unfinished items. Result: ``{count, after_seq}``; ``after_seq`` is None at the end."""

    after_seq: int = -1


@record
class PinFile:
    """Protect a file from garbage collection until it is unpinned. Result: ``{status: pinned, sha256}``."""

    sha256: bytes
    note: str = ""
    by: str = ""


@record
class UnpinFile:
    """Let a file be collected once nothing else refers to it. Result: ``{status: unpinned, sha256}``."""

    sha256: bytes


@record
class LockRequest:
    """Acquire a named lock, or fail with ``lease_held``. Result: ``{granted, name, holder, token, expires_in_ms}``."""

    name: str
    holder: str
    ttl_ms: int
    lease_id: str | None = None
    """The caller's name for this grant. A request with the same name returns the same grant while it is held."""


@record
class LockRenew:
    """Extend a lock from now by ``ttl_ms``, or by its original TTL. Result: as ``LockRequest``."""

    name: str
    token: int
    holder: str | None = None
    lease_id: str | None = None
    ttl_ms: int | None = None


@record
class LockRelease:
    """Release a lock. Result: ``{status: released, name, holder, token, expires_in_ms}``."""

    name: str
    token: int
    holder: str | None = None
    lease_id: str | None = None


@record
class Tick:
    """Advance the cluster's clock so that due timers fire."""


@record
class RegisterNode:
    """Register a node. A higher incarnation releases the leases of the previous one.

    Result: ``{status: registered, freed}``.
    """

    node_id: str
    incarnation: int
    roles: tuple[str, ...]
    work_types: tuple[str, ...] | None
    capabilities: bytes
    addresses: tuple[str, ...]
    version: str
    games: Annotated[bytes, Since(6, is_hint=True)] = b""
    """The games that the node plays (``games.offer_of``); empty for any."""
    price: Annotated[int | None, Since(7, is_hint=True)] = None
    """What its machine costs, in millionths of a dollar per hour."""
    slots: Annotated[int, Since(7, is_hint=True)] = 0


@record
class NodeStatus:
    """Record the failure detector's status for a node. It never ends a lease. Result: ``{}``."""

    node_id: str
    incarnation: int
    up: bool


@record
class LocalRefused:
    """Emit an event: the leader rejected work that a node had accepted while offline. Result: ``{}``."""

    node_id: str
    verb: str
    key: str
    code: str
    detail: str


@record
class Begin:
    """Begin a leader's epoch (term). Every new leader proposes this first. Result: ``{}``."""

    leader_id: str


@record
class Configure:
    """Set all cluster-wide limits. Result: ``{}``."""

    limits: Limits


@record
class ChangeLimits:
    """Change some limits, named as in ``Limits``. Result: ``{status: set, count}``."""

    changes: tuple[tuple[str, int], ...]


@record
class SetMode:
    """Set the consensus mode: ``raft``, ``bully`` or ``hybrid``. Result: ``{status: set|exists, mode}``.

    The first command records the initial mode. Each later change raises the generation, because the modes number their
    epochs differently and entries from the previous mode must be rejected.
    """

    mode: str
    before: str
    """The mode that the proposer saw; empty if none was set."""


@record
class SetMembership:
    """Set the failure detector: ``http``, ``swim`` or ``hybrid``. Result: ``{status: set|exists, mode}``.

    The first command records the initial mode. Node status is advisory, so a change starts no new leader epoch.
    """

    mode: str
    before: str
    """The mode that the proposer saw; empty if none was set."""


@record
class FormVoters:
    """Bootstrap the voter configuration; proposed by the first leader. Result: ``{status: formed}``."""

    formation_id: str
    """A random id that distinguishes this cluster from another one with the same node names."""
    founders: tuple[VoterRecord, ...]


@record
class AnnounceVoter:
    """Record a voter's or learner's identity and version. Result: ``{status: announced|exists}``."""

    node_id: str
    data_id: str
    incarnation: int
    command_version: int
    """The newest command version that the node supports."""
    address: str


@record
class AdmitVoter:
    """Promote a learner that has caught up to a voter. Result: ``{status: admitted|exists}``."""

    node_id: str
    data_id: str
    incarnation: int
    command_version: int
    address: str
    basis: int
    """Log index of the voter configuration that this change was based on."""


@record
class AddLearner:
    """Start replicating the log to a node, which is admitted once it has caught up.

    Result: ``{status: added|exists}``.
    """

    node_id: str
    address: str
    basis: int


@record
class RemoveVoter:
    """Remove a voter or learner. Result: ``{status: removed}``."""

    node_id: str
    basis: int


@record
class Refound:
    """Make this state that of a new cluster with new voters. Result: ``{status: refounded}``.

    This command is never in a log. Restore and recovery apply it to the snapshot that the new cluster starts from.
    """

    voters: tuple[VoterRecord, ...]
    formation_id: str
    is_copy: bool = False
    """True for a restore, after which the original cluster may still run."""


def refounded(formation_id: str, name: str) -> str:
    """The id of a restored or recovered cluster (its formation id): ``name``, followed by the original's id."""
    return f"r-{name}.{founding_id(formation_id)}"


def founding_id(formation_id: str) -> str:
    """The id of the original cluster, which every cluster restored or recovered from it has in its own id."""
    return formation_id.rpartition(".")[2]


@record
class CreateCampaign:
    """Create a campaign. Result: ``{status: created|exists, campaign_id}``."""

    order: CampaignOrder
    campaign_id: str | None = None


@record
class PauseCampaign:
    """Stop a campaign from creating items. Current leases continue. Result: ``{status: paused, campaign_id}``."""

    campaign_id: str


@record
class ResumeCampaign:
    """Resume a paused campaign. Result: ``{status: resumed, campaign_id}``."""

    campaign_id: str


@record
class SetTarget:
    """Change or remove the amount of work at which a campaign ends. Result: ``{status: set, campaign_id}``.

    The campaign ends if it has already reached the new target.
    """

    campaign_id: str
    target: int | None


@record
class EndCampaign:
    """End a campaign and cancel its unfinished items. Result: ``{status: cancelled|done, campaign_id, count}``.

    When a stop rule is met, the leader sets ``born`` to the campaign's creation sequence number, so that a newer
    campaign of the same name is not ended.
    """

    campaign_id: str
    why: str = ""
    born: int | None = None


@record
class StartLoop:
    """Start an endless training loop. Result: ``{status: started, id}``."""

    loop_id: str
    settings: bytes
    order: EndlessOrder
    trained: int = 0
    """The generation of the newest model so far."""
    by: str = ""


@record
class ControlLoop:
    """Pause, resume or cancel a training loop. Result: ``{status: paused|resumed|cancelled, id, count?}``."""

    loop_id: str
    action: str
    by: str = ""


@record
class ChangeLoop:
    """Change the settings of a training loop. Result: ``{status: set, id}``."""

    loop_id: str
    changes: bytes
    """All changes since its start."""
    basis: bytes = b""
    """The changes before this one, so that none is lost."""
    order: EndlessOrder | None = None


@record
class HoldCampaigns:
    """Start or stop throttling all campaigns because the queue is long (see ``HeldRecord``). Result: ``{}``."""

    is_held: bool
    pending: int = 0


@record
class SetFactors:
    """Replace the leader-computed weights of all work types and variants. Result: ``{status: set, count}``."""

    types: tuple[tuple[str, int], ...] = ()
    configs: tuple[tuple[str, int, tuple[tuple[str, int], ...]], ...] = ()


@record
class SetCurriculum:
    """Set the operator's emphasis on each variant, 0 to 1000; None removes one. Result: ``{status, count}``."""

    configs: tuple[tuple[str, int | None], ...]


@record
class PromoteModel:
    """Make a model the best one of a variant, which its campaigns use. Result: ``{status: promoted, config}``.

    An empty ``model`` clears it.
    """

    class_key: str
    model: bytes


@record
class RecallModels:
    """Supply the models that were the best of a variant before version 7. Result: ``{status: recalled}``."""

    class_key: str
    models: tuple[bytes, ...]


@record
class ImportGames:
    """Add games that were played elsewhere to a dataset, and optionally models and a trainer's state.

    Result: ``{status: imported, dataset, added, offset}``. An import may take many commands. Items that it has already
    added are skipped, so any of them can be repeated. An empty one only reports the ``offset``.
    """

    class_key: str
    experiment: str
    source: bytes
    """A SHA-256 that identifies the whole import."""
    offset: int = 0
    """The number of the import's items before ``items``."""
    items: tuple[tuple[int, int, int, tuple[tuple[bytes, int], ...]], ...] = ()
    """Each is a ``datasets.Played``."""
    window: WindowSize | None = None
    models: tuple[bytes, ...] = ()
    """Trained models, oldest first."""
    best: bytes = b""
    state: tuple[bytes, ...] = ()
    state_bytes: int = 0


@record
class DeleteDataset:
    """Forget a dataset's games and trainer's state, some pages at a time. Its models stay.

    Result: ``{status: deleting|deleted, dataset}``.
    """

    key: str


@record
class AddGame:
    """Register a game, or a new version of it. Result: ``{status: added|exists, name, version}``."""

    name: str
    bundle: bytes
    agents: tuple[str, ...]
    stages: tuple[StageDefaults, ...]
    description: bytes
    by: str = ""
    graces: tuple[tuple[str, int], ...] = ()
    has_state: Annotated[bool, Since(7)] = False
    has_new_fields: Annotated[bool, Since(7, is_hint=True)] = False


@record
class RemoveGame:
    """Unregister a game. Its existing items keep their bundle. Result: ``{status: removed, name}``."""

    name: str
    by: str = ""


@record
class CreateSchedule:
    """Create a schedule that adds an item repeatedly. Result: ``{status: created|exists, schedule_id}``."""

    order: ScheduleOrder
    due_wall_ms: int | None
    schedule_id: str | None = None


@record
class PauseSchedule:
    """Stop a schedule from firing until it is resumed. Result: ``{status: paused, schedule_id}``."""

    schedule_id: str


@record
class ResumeSchedule:
    """Resume a schedule, next due at ``due_wall_ms``. Result: ``{status: resumed, schedule_id}``."""

    schedule_id: str
    due_wall_ms: int | None


@record
class DeleteSchedule:
    """Delete a schedule. The items that it added remain. Result: ``{status: deleted, schedule_id}``."""

    schedule_id: str


@record
class FireSchedule:
    """Fire a schedule that is due. Result: ``{status: fired|skipped|missed|refused, schedule_id, work_id}``.

    ``due_wall_ms`` must be the schedule's next due time, so a firing proposed by two leaders takes effect once.
    """

    schedule_id: str
    born: int
    due_wall_ms: int
    next_wall_ms: int | None


@record
class RunSchedule:
    """Add a schedule's item immediately. Result: as ``FireSchedule``."""

    schedule_id: str


@record
class SetPool:
    """Add a pool, or change it. Result: ``{status: added|changed|exists, name}``."""

    name: str
    order: PoolOrder
    by: str = ""


@record
class ControlPool:
    """Pause, resume or remove a pool. Result: ``{status: paused|resumed|removing|removed, name}``.

    The action ``forget`` removes it at once, without giving its machines back.
    """

    name: str
    action: str
    by: str = ""


@record
class RentMachine:
    """Record the intent to request a machine. Only its proposer sends the request, once. Result: ``{label}``."""

    pool: str
    node_id: str
    basis: tuple[int, int]
    """The pool's ``revision`` and ``requested`` as the leader saw them."""
    price_micros: int
    token_id: str
    sha256: bytes
    """Both describe a join token, which is created for this machine alone."""
    offer: str = ""
    host: str = ""
    capabilities: bytes = b""
    purpose: bytes = b""
    account: tuple[str, ...] = ()
    setup: str = ""


@record
class NoteMachine:
    """Record what has become known of a machine. Result: ``{}``."""

    node_id: str
    machine_id: str = ""
    price_micros: int = 0
    host: str = ""
    is_listed: bool = False
    has_worked: bool = False
    account: tuple[str, ...] = ()
    """More fingerprints of its account."""
    is_shut_out: bool = False
    """It cannot be deleted. Its worker loses its token, and so ends the machine itself."""


@record
class MoveMachine:
    """Move a machine to a later state. Result: ``{}``."""

    node_id: str
    state: str
    why: str = ""
    setback: Setback | None = None


@record
class AdoptMachine:
    """Record a listed machine that has the cluster's label and no record, so that it is given back. Result: ``{}``."""

    pool: str
    node_id: str
    label: str
    machine_id: str
    price_micros: int = 0
    account: tuple[str, ...] = ()
    sighting_ms: int | None = None
    """When its list was begun, if its label is that of a pool's request which this cluster does not remember."""


@record
class NoteHome:
    """Record the voters' addresses in every pool. Result: ``{}``."""

    addresses: tuple[str, ...]
    has_moved: bool = False
    """No voter is left at an earlier address. That pauses the pools."""


VOTER_CHANGES = (FormVoters, AdmitVoter, AddLearner, RemoveVoter)
"""The commands that change the voter configuration."""

Op = (
    Add | AddBatch | Record | Claim | Start | Renew | Complete | CompleteBatch | Fail | Release | Cancel | Retry
    | SetPriority | PauseType | ResumeType | SetWeights | SetShares | SetNodeLimits | LiftQuarantine
    | DrainNode | UndrainNode | CreateToken | RevokeToken | Enrol | Audit | ResetQueue | PinFile | UnpinFile
    | SetReceiver | RemoveReceiver | ResealReceiver | RecordDelivery | AddNotice | ForgetNoticed
    | SetMode | SetMembership | LockRequest | LockRenew | LockRelease | LocalRefused | Tick
    | RegisterNode | NodeStatus | Begin | Configure | ChangeLimits
    | FormVoters | AnnounceVoter | AdmitVoter | AddLearner | RemoveVoter
    | CreateCampaign | PauseCampaign | ResumeCampaign | SetTarget | EndCampaign | HoldCampaigns | SetFactors
    | SetCurriculum | PromoteModel | RecallModels
    | CreateSchedule | PauseSchedule | ResumeSchedule | DeleteSchedule | FireSchedule
    | RunSchedule | AddGame | RemoveGame | SaveCheckpoint | ImportGames | DeleteDataset
    | Unarchive | StartLoop | ControlLoop | ChangeLoop
    | SetPool | ControlPool | RentMachine | NoteMachine | MoveMachine | AdoptMachine | NoteHome
)  # fmt: skip


OP_WEIGHT = 2
"""Fixed cost of a command, measured in batch items."""


def weight(op: object) -> int:
    """Estimate the cost of applying a command, measured in batch items.

    An entry is applied in one step, because a read between two steps would see half of it. The leader therefore bounds
    the total weight of an entry.
    """
    match op:
        case AddBatch(items=items) | CompleteBatch(items=items):
            return OP_WEIGHT + len(items)
        case Unarchive(bodies=bodies):
            return OP_WEIGHT + 2 * len(bodies)
        case Claim(max_items=count):
            return OP_WEIGHT + max(1, count)
        case Renew(leases=leases):
            return OP_WEIGHT + len(leases)
        case Complete(spawn=spawn):
            return OP_WEIGHT + 1 + len(spawn)
        case ImportGames() | DeleteDataset() | ControlLoop():
            return GROUP_WEIGHT
        case EndCampaign() | ResetQueue() | Cancel(group=str()) | Retry(group=str()) | SetPriority(group=str()):
            return GROUP_WEIGHT
    return OP_WEIGHT + 1
