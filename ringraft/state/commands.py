"""What can be asked of the state machine. One class a verb; ``decide/`` has one function for each.

``holder`` limits a command to one node's own leases (a worker's credential is bound to its node
id); None means the caller may speak for any node.
"""

from __future__ import annotations

from typing import Annotated

from ringraft.state.model import Limits, NewItem, Since, record
from ringraft.state.records import CampaignOrder, ScheduleOrder, StageDefaults, VoterRecord

GROUP_WEIGHT = 500
"""What a group counts for: it may have ten times as many items, so it travels alone."""


@record
class Add:
    """Add one item. Done: ``{status: added|exists, work_id, state?, index?, warnings?}``."""

    item: NewItem
    by: Annotated[str, Since(5, is_hint=True)] = ""
    """Whose shares and quota it counts against; empty: the cluster's own."""
    trace: Annotated[str, Since(5, is_hint=True)] = ""
    """The place of the request that asks for it, where that belongs to a trace: ``TRACE-SPAN-FLAGS``."""


@record
class AddBatch:
    """Add all or none. Done: ``{items: [{status, work_id, …} in order]}``."""

    items: tuple[NewItem, ...]
    by: Annotated[str, Since(5, is_hint=True)] = ""
    trace: Annotated[str, Since(5, is_hint=True)] = ""
    """Both as of ``Add``."""


@record
class Record:
    """Add an item that tells of something done elsewhere: COMPLETED from the start, all it tells is in its config.

    Done: ``{status: added|exists, work_id, state?, index?, warnings?}``.
    """

    item: NewItem


@record
class Claim:
    """Grant leases. Done: ``{claimed: [work_id, …], tokens: [of each], reasons: {code: count}}``."""

    node_id: str
    work_types: tuple[str, ...] | None
    max_items: int
    lease_ms: int | None
    capabilities: bytes | None
    """Packed capabilities; None: the node's registered ones, else only items without requirements."""
    paces: tuple[tuple[str, str, int], ...] = ()
    """(work_type, class_key, microseconds a unit) as the node knows them; of others the log's measure counts."""
    games: Annotated[bytes | None, Since(6, is_hint=True)] = None
    """The games that it plays (``games.offer_of``); None: those it registered with, else any."""


@record
class Start:
    """ASSIGNED → RUNNING. Done: ``{status: running}``."""

    work_id: str
    token: int
    holder: str | None = None


@record
class LeaseRef:
    """One lease to renew, with what the worker has to report."""

    work_id: str
    token: int
    progress: bytes | None = None


@record
class Renew:
    """Extend leases, each by itself. Done: ``{leases: [{work_id, ok, …}]}``."""

    node_id: str
    leases: tuple[LeaseRef, ...]


@record
class Complete:
    """Finish an item and add what follows from it. Done: ``{status: completed, spawned, then}``."""

    work_id: str
    token: int
    result: bytes | None = None
    artifacts: bytes | None = None
    spawn: tuple[NewItem, ...] = ()
    then: NewItem | None = None
    holder: str | None = None


@record
class CompleteBatch:
    """Finish many, each by itself. Done: ``{items: [{status: completed}|{status: refused, code}]}``."""

    items: tuple[Complete, ...]


@record
class Fail:
    """Done: ``{status: retry|failed, state, not_before_wall_ms}``. Always spends the attempt."""

    work_id: str
    token: int
    error: str
    retryable: bool = True
    holder: str | None = None


@record
class Release:
    """Hand back without spending an attempt. Done: ``{status: released}``."""

    work_id: str
    token: int
    holder: str | None = None


@record
class SaveCheckpoint:
    """Record a checkpoint or the last progress of an item's newest grant. Done: ``{status: saved}``."""

    work_id: str
    token: int
    serial: int = 0
    files: tuple[bytes, ...] = ()
    """Empty: the checkpoint stays as it is."""
    size_bytes: int = 0
    progress: bytes | None = None
    hold_ms: int | None = None
    """Do not grant the item for this long, because its stopped program is still saving. 0 ends the hold."""
    holder: str | None = None


@record
class Cancel:
    """Cancel one item or a group: exactly one is set. Done: ``{status: cancelled, count}``."""

    work_id: str | None = None
    group: str | None = None


@record
class Retry:
    """Take FAILED or CANCELLED back. Done: ``{status: retried, count}``."""

    work_id: str | None = None
    group: str | None = None


@record
class SetPriority:
    """Give PENDING and BLOCKED items another priority: one, or a group's; exactly one is set.

    Done: ``{status: set, count}``, the number of those that had another one.
    """

    priority: int
    work_id: str | None = None
    group: str | None = None


@record
class PauseType:
    """Hold a work type back: nothing of it is granted until it is resumed. Done: ``{status: paused, work_type}``."""

    work_type: str


@record
class ResumeType:
    """Grant a work type again. Done: ``{status: resumed, work_type}``."""

    work_type: str


@record
class SetWeights:
    """What share a work type, or a config, has of the grants; None: the usual one. Done: ``{status: set, count}``."""

    types: tuple[tuple[str, int | None], ...] = ()
    configs: tuple[tuple[str, int | None], ...] = ()


@record
class SetShares:
    """What submitters may have. Done: ``{status: set, count}``."""

    changes: tuple[tuple[str, str, int | None], ...]
    """(submitter or ``*``, ``weight``, ``items`` or ``leases``, value or None for the usual); the rest stays."""


@record
class DrainNode:
    """Grant a node nothing until it is undrained; what it holds goes on. Done: ``{status: drained, node_id}``."""

    node_id: str
    by: str = ""
    """Who asks for it; for people only."""


@record
class UndrainNode:
    """Grant a node work again. Done: ``{status: undrained, node_id}``."""

    node_id: str


@record
class SetNodeLimits:
    """How many items of a type a node holds at most at once: (node id or ``*``, work type, limit; None for none).

    Done: ``{status: set, count}``.
    """

    limits: tuple[tuple[str, str, int | None], ...]


@record
class LiftQuarantine:
    """Grant a config again that failed fast. Done: ``{status: lifted, work_type, config}``."""

    work_type: str
    class_key: str


@record
class CreateToken:
    """A credential is valid from now on. Done: ``{token_id, sha256, expires_at_wall_ms}``."""

    token_id: str
    sha256: bytes
    role: str
    node_id: str = ""
    name: str = ""
    ttl_ms: int | None = None
    by: str = ""


@record
class RevokeToken:
    """A credential is valid no more. Done: ``{status: revoked, token_id}``."""

    token_id: str
    by: str = ""


@record
class Audit:
    """An administrator asks for something. Done: ``{number}``."""

    by: str
    action: str
    detail: str = ""
    node_id: str = ""
    request_id: str = ""


@record
class ResetQueue:
    """Cancel what is not final, a stretch of the queue. Done: ``{count, after_seq}``, the latter None at its end."""

    after_seq: int = -1


@record
class PinFile:
    """A file by content stays until it is unpinned, whatever its age. Done: ``{status: pinned, sha256}``."""

    sha256: bytes
    note: str = ""
    by: str = ""


@record
class UnpinFile:
    """A file goes when nothing else keeps it. Done: ``{status: unpinned, sha256}``."""

    sha256: bytes


@record
class LockRequest:
    """Hold a named lock. Done: ``{granted, name, holder, token, expires_in_ms}``; held by another: ``lease_held``."""

    name: str
    holder: str
    ttl_ms: int
    lease_id: str | None = None
    """The caller's own name of this grant: the same again gets the grant again while it lives."""


@record
class LockRenew:
    """Hold on to a lock, for as long as it was asked for or for ``ttl_ms``, from now. Done: as LockRequest."""

    name: str
    token: int
    holder: str | None = None
    lease_id: str | None = None
    ttl_ms: int | None = None


@record
class LockRelease:
    """Let a lock go. Done: ``{status: released, name, holder, token, expires_in_ms}``."""

    name: str
    token: int
    holder: str | None = None
    lease_id: str | None = None


@record
class Tick:
    """Nothing but time: lets due timers fire."""


@record
class RegisterNode:
    """A node presents itself; a higher incarnation frees its older self's leases.

    Done: ``{status: registered, freed}``.
    """

    node_id: str
    incarnation: int
    roles: tuple[str, ...]
    work_types: tuple[str, ...] | None
    capabilities: bytes
    addresses: tuple[str, ...]
    version: str
    games: Annotated[bytes, Since(6, is_hint=True)] = b""
    """The games that it plays (``games.offer_of``); empty: any."""


@record
class NodeStatus:
    """Membership's verdict, for information: it never ends a lease. Done: ``{}``."""

    node_id: str
    incarnation: int
    up: bool


@record
class LocalRefused:
    """What a node kept for an absent majority was refused when it was handed in: told to everybody. Done: ``{}``."""

    node_id: str
    verb: str
    key: str
    code: str
    detail: str


@record
class Begin:
    """A leader's first command: its epoch begins here. Done: ``{}``."""

    leader_id: str


@record
class Configure:
    """Set the limits. Done: ``{}``."""

    limits: Limits


@record
class ChangeLimits:
    """Other values for some limits, by their name in ``Limits``. Done: ``{status: set, count}``."""

    changes: tuple[tuple[str, int], ...]


@record
class SetMode:
    """Who leads from now on: ``raft``, ``bully`` or ``hybrid``. Done: ``{status: set|exists, mode}``.

    The first one says by which mode the cluster began. Each later one that changes it raises the generation:
    epochs are counted in another way from then on, and no entry of the old way is heard any more.
    """

    mode: str
    before: str
    """The mode that this was decided on; empty: none yet."""


@record
class SetMembership:
    """How it is judged who is alive: ``http``, ``swim`` or ``hybrid``. Done: ``{status: set|exists, mode}``.

    The first one says by which mode the cluster began. Verdicts are advice, so no generation begins with another.
    """

    mode: str
    before: str
    """The mode that this was decided on; empty: none yet."""


@record
class FormVoters:
    """The first leader's: who founds the cluster, with what is known of each. Done: ``{status: formed}``."""

    formation_id: str
    """Random: tells this cluster from another one of the same names."""
    founders: tuple[VoterRecord, ...]


@record
class AnnounceVoter:
    """A node that keeps the log says who it is. Done: ``{status: announced|exists}``."""

    node_id: str
    data_id: str
    incarnation: int
    command_version: int
    """The newest version of commands that its program knows."""
    address: str


@record
class AdmitVoter:
    """A learner that has caught up votes from now on, and its copy counts. Done: ``{status: admitted|exists}``."""

    node_id: str
    data_id: str
    incarnation: int
    command_version: int
    address: str
    basis: int
    """Which entry changed the voters last when this was decided."""


@record
class AddLearner:
    """A node is sent the log, to be admitted once it has caught up. Done: ``{status: added|exists}``."""

    node_id: str
    address: str
    basis: int


@record
class RemoveVoter:
    """A voter or learner no longer keeps the log. Done: ``{status: removed}``."""

    node_id: str
    basis: int


@record
class Refound:
    """Another life of this state, in a new generation: who keeps its log. Done: ``{status: refounded}``.

    Never in a log: what restores a backup or recovers a directory applies it to the image it begins with.
    """

    voters: tuple[VoterRecord, ...]
    formation_id: str


def refounded(formation_id: str, name: str) -> str:
    """The formation id of another life of a formed state, ``name`` being its own part."""
    return f"r-{name}.{founding_id(formation_id)}"


def founding_id(formation_id: str) -> str:
    """What the first life of this state was called: the same for all of them, and no other cluster's."""
    return formation_id.rpartition(".")[2]


@record
class CreateCampaign:
    """Have something done, however many items that takes. Done: ``{status: created|exists, campaign_id}``."""

    order: CampaignOrder
    campaign_id: str | None = None


@record
class PauseCampaign:
    """Mint nothing until it is resumed; what is leased goes on. Done: ``{status: paused, campaign_id}``."""

    campaign_id: str


@record
class ResumeCampaign:
    """Mint again. Done: ``{status: resumed, campaign_id}``."""

    campaign_id: str


@record
class SetTarget:
    """Want more, less or no end. Done: ``{status: set, campaign_id}``; it ends when as much is done already."""

    campaign_id: str
    target: int | None


@record
class EndCampaign:
    """End it and cancel its live items. Done: ``{status: cancelled|done, campaign_id, count}``.

    ``born`` is set by a duty that found its stop rule met: it ends the very campaign that was looked at.
    """

    campaign_id: str
    why: str = ""
    born: int | None = None


@record
class HoldCampaigns:
    """Let campaigns mint nothing, or mint again. Done: ``{}``."""

    is_held: bool
    pending: int = 0


@record
class SetFactors:
    """The computed weights of all types and configs, in place of those before. Done: ``{status: set, count}``."""

    types: tuple[tuple[str, int], ...] = ()
    configs: tuple[tuple[str, int, tuple[tuple[str, int], ...]], ...] = ()


@record
class SetCurriculum:
    """Where configs stand in the curriculum, 0 to 1000; None: as if nothing was said. Done: ``{status, count}``."""

    configs: tuple[tuple[str, int | None], ...]


@record
class PromoteModel:
    """Let campaigns of a config play with this model and go on from it. Done: ``{status: promoted, config}``.

    Empty: with none, as before the first.
    """

    class_key: str
    model: bytes


@record
class AddGame:
    """Register a game, or a new version of it. Done: ``{status: added|exists, name, version}``."""

    name: str
    bundle: bytes
    agents: tuple[str, ...]
    stages: tuple[StageDefaults, ...]
    description: bytes
    by: str = ""
    graces: tuple[tuple[str, int], ...] = ()


@record
class RemoveGame:
    """Forget a game; its items keep their bundle. Done: ``{status: removed, name}``."""

    name: str
    by: str = ""


@record
class CreateSchedule:
    """Add an item again and again. Done: ``{status: created|exists, schedule_id}``."""

    order: ScheduleOrder
    due_wall_ms: int | None
    schedule_id: str | None = None


@record
class PauseSchedule:
    """Fire nothing until it is resumed. Done: ``{status: paused, schedule_id}``."""

    schedule_id: str


@record
class ResumeSchedule:
    """Fire again, from ``due_wall_ms`` on. Done: ``{status: resumed, schedule_id}``."""

    schedule_id: str
    due_wall_ms: int | None


@record
class DeleteSchedule:
    """Forget it; what it has added stays. Done: ``{status: deleted, schedule_id}``."""

    schedule_id: str


@record
class FireSchedule:
    """A time has come. Done: ``{status: fired|skipped|missed|refused, schedule_id, work_id}``.

    Only the time that the schedule waits for fires, so that of two leaders who say so one is heard.
    """

    schedule_id: str
    born: int
    due_wall_ms: int
    next_wall_ms: int | None


@record
class RunSchedule:
    """Add its item at once, whatever its times. Done: as FireSchedule."""

    schedule_id: str


VOTER_CHANGES = (FormVoters, AdmitVoter, AddLearner, RemoveVoter)
"""What changes who keeps the log or whose copy counts."""

Op = (
    Add | AddBatch | Record | Claim | Start | Renew | Complete | CompleteBatch | Fail | Release | Cancel | Retry
    | SetPriority | PauseType | ResumeType | SetWeights | SetShares | SetNodeLimits | LiftQuarantine
    | DrainNode | UndrainNode | CreateToken | RevokeToken | Audit | ResetQueue | PinFile | UnpinFile
    | SetMode | SetMembership | LockRequest | LockRenew | LockRelease | LocalRefused | Tick
    | RegisterNode | NodeStatus | Begin | Configure | ChangeLimits
    | FormVoters | AnnounceVoter | AdmitVoter | AddLearner | RemoveVoter
    | CreateCampaign | PauseCampaign | ResumeCampaign | SetTarget | EndCampaign | HoldCampaigns | SetFactors
    | SetCurriculum | PromoteModel | CreateSchedule | PauseSchedule | ResumeSchedule | DeleteSchedule | FireSchedule
    | RunSchedule | AddGame | RemoveGame | SaveCheckpoint
)  # fmt: skip


OP_WEIGHT = 2
"""What an op takes beside its items: as long as two more of them."""


def weight(op: object) -> int:
    """How long applying an op takes, in items of a batch, as far as it says so itself."""
    match op:
        case AddBatch(items=items) | CompleteBatch(items=items):
            return OP_WEIGHT + len(items)
        case Claim(max_items=count):
            return OP_WEIGHT + max(1, count)
        case Renew(leases=leases):
            return OP_WEIGHT + len(leases)
        case Complete(spawn=spawn):
            return OP_WEIGHT + 1 + len(spawn)
        case EndCampaign() | ResetQueue() | Cancel(group=str()) | Retry(group=str()) | SetPriority(group=str()):
            return GROUP_WEIGHT
    return OP_WEIGHT + 1
