"""Responses about settings, tokens, notifications and the audit log."""

from typing import Any, Literal, NotRequired, TypedDict

from ringraft.responses.parts import Time
from ringraft.responses.training import Totals

TokenRole = Literal["admin", "developer", "submitter", "worker", "reader", "peer", "join"]


class DrainChanged(TypedDict):
    status: Literal["drained", "undrained"]
    node_id: str


class ShuttingDown(TypedDict):
    status: Literal["shutting_down"]
    node_id: str
    graceful: bool


class LogLevel(TypedDict):
    node_id: str
    level: str


class Reset(TypedDict):
    status: Literal["reset"]
    scope: Literal["queue", "node"]
    count: int


class Setting(TypedDict):
    value: Any
    origin: str
    changes: Literal["cluster", "restart"]


class Config(TypedDict):
    node_id: str
    settings: dict[str, Setting]


class ConfigChanged(TypedDict):
    """It also repeats the settings of the request."""

    status: Literal["set", "exists"]


class TokenFacts(TypedDict):
    token_id: str
    role: TokenRole
    node_id: str | None
    expires_at: Time | None


class Token(TokenFacts):
    name: str | None
    created_at: Time
    is_expired: bool
    by: str
    uses: NotRequired[int | None]
    used: NotRequired[int]
    trusted: NotRequired[bool]
    is_suspended: NotRequired[bool]
    """It is refused since a restore, until `POST /admin/tokens/confirm`."""


class JoinFacts(TypedDict):
    addresses: list[str]
    fingerprints: list[str]
    cluster_id: str
    founding_id: str


class TokenCreated(TokenFacts):
    token: str | None
    sha256: str
    join: NotRequired[JoinFacts]


class TokenRevoked(TypedDict):
    status: Literal["revoked"]
    token_id: str
    workers: NotRequired[int]


class TokensConfirmed(TypedDict):
    status: Literal["confirmed"]
    count: int


class Receiver(TypedDict):
    id: str
    url: str | None
    topics: list[str]
    waiting: int
    dropped: int
    delivered_at: Time | None
    error: str | None
    failing_since: Time | None
    created_at: Time
    by: str
    is_paused: bool


class FailingReceiver(TypedDict):
    id: str
    error: str
    since: Time | None
    waiting: int


class NotifyStatus(TypedDict):
    receivers: int
    failing: list[FailingReceiver]
    dashboard_url: str


class ReceiverAdded(TypedDict):
    status: Literal["added", "updated"]
    id: str
    topics: list[str]


class ReceiverRemoved(TypedDict):
    status: Literal["removed"]
    id: str


class ReceiverResumed(TypedDict):
    status: Literal["resumed"]
    id: str


class TestDelivery(TypedDict):
    id: str
    ok: bool
    error: str | None


class AuditEntry(TypedDict):
    number: int
    at: Time
    by: str
    action: str
    effects: list[str]
    """Empty for a request that was recorded before it ran."""
    detail: str
    node_id: str
    request_id: str


class Audited(TypedDict):
    number: int


class Distrust(TypedDict):
    node_id: str
    since: Time | None
    """Null if nothing that it has completed counts."""
    at: Time
    by: str
    why: str


class DatasetOfNode(TypedDict):
    dataset: str
    played: Totals
    changed: Totals
    """The part of `played` that this request excludes or includes."""


class ModelsOfNode(TypedDict):
    dataset: str
    generations: list[int]
    """Those that were trained on the worker or on its games, and their descendants, unless they are abandoned."""
    trained_on_it: list[int]
    rollback_to: int | None
    """The newest earlier generation that a rollback can go to."""
    rollback: str | None
    """That command."""


class MachineOfNode(TypedDict):
    pool: str
    host: str | None


class RatedOfNode(TypedDict):
    results: int
    games: int


class TrustChanged(TypedDict):
    status: Literal["distrusted", "trusted"]
    node_id: str
    dry_run: bool
    was_distrusted: bool
    was_outlier: bool
    rated: RatedOfNode
    """Its match results that do not count after a distrust, or count again after a trust."""
    since: Time | None
    released: int
    cancelled: int
    datasets: list[DatasetOfNode]
    models: list[ModelsOfNode]
    machine: MachineOfNode | None
    join_token: str | None
    """The id of the join token that enrolled it, if that can enrol it again under another name."""
