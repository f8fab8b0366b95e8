"""The commands about nodes, voters, settings and access."""

from __future__ import annotations

from typing import Annotated

from ringraft.state.cluster.records import VoterRecord
from ringraft.state.model import GROUP_WEIGHT, Limits, Op, Since, command


@command("drain_node", is_keyed=True)
class DrainNode(Op):
    """Stop granting work to a node. Its current leases continue. Result: ``{status: drained, node_id}``."""

    node_id: str
    by: str = ""
    """The requester, for display only."""


@command("undrain_node", is_keyed=True)
class UndrainNode(Op):
    """Grant work again to a node that is drained or out of service. Result: ``{status: undrained, node_id}``."""

    node_id: str


@command("distrust_node", since=8, is_keyed=True)
class DistrustNode(Op):
    """Take a worker's leases back, cancel its follow-ups, and disregard what it has completed since a time.

    Result: ``{status: distrusted, node_id, released, cancelled}``. The node may already be forgotten.
    """

    node_id: str
    since_wall_ms: int = 0
    by: str = ""
    why: str = ""

    def weight(self) -> int:
        return GROUP_WEIGHT


@command("trust_node", since=8, is_keyed=True)
class TrustNode(Op):
    """End a worker's distrust. Result: ``{status: trusted, node_id}``."""

    node_id: str
    by: str = ""


@command("create_token", is_keyed=True)
class CreateToken(Op):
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
    is_trusted: Annotated[bool, Since(8)] = False


@command("revoke_token", is_keyed=True)
class RevokeToken(Op):
    """Revoke an API token. Result: ``{status: revoked, token_id}``, and ``workers`` with ``with_workers``."""

    token_id: str
    by: str = ""
    with_workers: Annotated[bool, Since(7)] = False
    """Also revoke the tokens of the workers that enrolled with this join token."""


@command("confirm_tokens", since=15, is_keyed=True)
class ConfirmTokens(Op):
    """End the suspension of the tokens that a restore has brought back. Result: ``{status: confirmed, count}``."""


@command("enrol", since=7)
class Enrol(Op):
    """Register the token that a worker made for itself. Result: ``{status: enrolled, node_id, token_id}``."""

    join_id: str
    join_sha256: bytes
    node_id: str
    sha256: bytes


@command("audit")
class Audit(Op):
    """Record an administrator's request in the audit trail. Result: ``{number}``."""

    by: str
    action: str
    detail: str = ""
    node_id: str = ""
    request_id: str = ""


@command("register_node")
class RegisterNode(Op):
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
    """The games that the node plays (``offers.offer_of``); empty for any."""
    price: Annotated[int | None, Since(7, is_hint=True)] = None
    """What its machine costs, in millionths of a dollar per hour."""
    slots: Annotated[int, Since(7, is_hint=True)] = 0


@command("node_status")
class NodeStatus(Op):
    """Record the failure detector's status for a node. It never ends a lease. Result: ``{}``."""

    node_id: str
    incarnation: int
    up: bool
    has_left: Annotated[bool, Since(14, is_hint=True)] = False


@command("local_refused")
class LocalRefused(Op):
    """Emit an event: the leader rejected work that a node had accepted while offline. Result: ``{}``."""

    node_id: str
    verb: str
    key: str
    code: str
    detail: str


@command("begin")
class Begin(Op):
    """Begin a leader's epoch (term). Every new leader proposes this first. Result: ``{}``."""

    leader_id: str


@command("configure")
class Configure(Op):
    """Set all cluster-wide limits. Result: ``{}``."""

    limits: Limits


@command("change_limits", since=5, is_keyed=True)
class ChangeLimits(Op):
    """Change some limits, named as in ``Limits``. Result: ``{status: set, count}``."""

    changes: tuple[tuple[str, int], ...]


@command("set_mode")
class SetMode(Op):
    """Set the consensus mode: ``raft``, ``bully`` or ``hybrid``. Result: ``{status: set|exists, mode}``.

    The first command records the initial mode. Each later change raises the generation, because the modes number their
    epochs differently and entries from the previous mode must be rejected.
    """

    mode: str
    before: str
    """The mode that the proposer saw; empty if none was set."""


@command("set_membership")
class SetMembership(Op):
    """Set the failure detector: ``http``, ``swim`` or ``hybrid``. Result: ``{status: set|exists, mode}``.

    The first command records the initial mode. Node status is advisory, so a change starts no new leader epoch.
    """

    mode: str
    before: str
    """The mode that the proposer saw; empty if none was set."""


@command("form_voters")
class FormVoters(Op):
    """Bootstrap the voter configuration; proposed by the first leader. Result: ``{status: formed}``."""

    formation_id: str
    """A random id that distinguishes this cluster from another one with the same node names."""
    founders: tuple[VoterRecord, ...]


@command("announce_voter")
class AnnounceVoter(Op):
    """Record a voter's or learner's identity and version. Result: ``{status: announced|exists}``."""

    node_id: str
    data_id: str
    incarnation: int
    command_version: int
    """The newest command version that the node supports."""
    address: str


@command("admit_voter")
class AdmitVoter(Op):
    """Promote a learner that has caught up to a voter. Result: ``{status: admitted|exists}``."""

    node_id: str
    data_id: str
    incarnation: int
    command_version: int
    address: str
    basis: int
    """Log index of the voter configuration that this change was based on."""


@command("add_learner")
class AddLearner(Op):
    """Start replicating the log to a node, which is admitted once it has caught up.

    Result: ``{status: added|exists}``.
    """

    node_id: str
    address: str
    basis: int


@command("remove_voter")
class RemoveVoter(Op):
    """Remove a voter or learner. Result: ``{status: removed}``."""

    node_id: str
    basis: int


@command(None)
class Refound(Op):
    """Make this state that of a new cluster with new voters. Result: ``{status: refounded}``.

    This command is never in a log. Restore and recovery apply it to the snapshot that the new cluster starts from.
    """

    voters: tuple[VoterRecord, ...]
    formation_id: str
    is_copy: bool = False
    """True for a restore, after which the original cluster may still run."""
    suspends_tokens: bool = False
    """True for a restore. Those of release 0.10 and before did not."""


def refounded(formation_id: str, name: str) -> str:
    """The id of a restored or recovered cluster (its formation id): ``name``, followed by the original's id."""
    return f"r-{name}.{founding_id(formation_id)}"


def founding_id(formation_id: str) -> str:
    """The id of the original cluster, which every cluster restored or recovered from it has in its own id."""
    return formation_id.rpartition(".")[2]


VOTER_CHANGES = (FormVoters, AdmitVoter, AddLearner, RemoveVoter)
"""The commands that change the voter configuration."""


@command("note_traffic", since=8)
class NoteTraffic(Op):
    """Add the bytes of files that a node has transferred since its last report. Result: ``{status: added|exists}``."""

    node_id: str
    report: tuple[int, int]
    """(incarnation, number). A report counts only if this is higher than the last one's."""
    in_bytes: int
    out_bytes: int
    loops: tuple[tuple[str, int, int], ...] = ()
    """(loop id, in, out): the parts that were for loops."""


@command("set_store_folder", since=9)
class SetStoreFolder(Op):
    """Replace the ``StoreFolderRecord``, if entry ``basis`` wrote it (0: none). Result: ``{status: set}``."""

    basis: int
    first_folder: str
    folder: str
    stamps: tuple[str, ...]
    shared_folder: str


@command("set_secret", since=13, is_keyed=True)
class SetSecret(Op):
    """Store a secret, or replace its value. Result: ``{status: added|replaced, name}``."""

    name: str
    sealed: tuple[bytes, ...]
    by: str = ""


@command("remove_secret", since=13, is_keyed=True)
class RemoveSecret(Op):
    """Remove a stored secret. Result: ``{status: removed, name}``."""

    name: str


@command("reseal_secret", since=13)
class ResealSecret(Op):
    """Replace a secret's encrypted value ``basis`` after the cluster secret changed. Result: ``{}``."""

    name: str
    basis: tuple[bytes, ...]
    sealed: tuple[bytes, ...]
