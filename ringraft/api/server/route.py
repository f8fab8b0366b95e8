"""One row of the route table: what a route takes, who may use it, what it can answer."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from aiohttp import web

from ringraft.api.server.context import ServedNode
from ringraft.api.server.service import Service
from ringraft.api.server.verbs import Verb
from ringraft.auth.node_signature import NodeSignature
from ringraft.auth.principals import NOBODY, Principal, Role
from ringraft.base.schema import Boolean, Choice, Field, Number, Object
from ringraft.state.commands import Op
from ringraft.state.model import Command
from ringraft.telemetry.trace import UNTOLD, Span

Handler = Callable[["Call"], Awaitable["Reply | web.StreamResponse"]]

JSON_TYPE = "application/json"


BETWEEN_NODES = frozenset({Role.PEER, Role.WORKER})
"""Who has no other role is a node, not a person or a program of theirs."""


class Consistency(StrEnum):
    """How fresh a read must be."""

    LINEARIZABLE = "linearizable"
    LEADER = "leader"
    STALE = "stale"


class Bound(StrEnum):
    """Which limit a body has."""

    BODY = "body"
    BATCH = "batch"


@dataclass(frozen=True, slots=True)
class Answer:
    """One answer that is no problem, with an example."""

    status: int
    doc: str
    schema: Mapping[str, Any]
    example: Any
    content_type: str = JSON_TYPE


@dataclass(frozen=True, slots=True)
class Route:
    """One method of one path.

    ``roles``: any of them opens the route. ``consistency``: the default of a read of the replicated
    state, None for what this node answers of itself. ``is_local``: a node without a log answers it
    too instead of passing it to the cluster. ``upgrades``: it is a WebSocket, which OpenAPI has no
    words for.
    """

    method: str
    path: str
    handler: Handler
    roles: tuple[Role, ...]
    summary: str
    tag: str
    answers: Sequence[Answer] = ()
    problems: tuple[str, ...] = ()
    query: Mapping[str, Field] = field(default_factory=dict)
    body: Object | None = None
    body_forms: tuple[Mapping[str, Any], ...] = ()
    """JSON Schemas of which the body meets one. The document tells them, the handler checks what they say."""
    body_required: bool = True
    body_example: Any = None
    body_bound: Bound = Bound.BODY
    consistency: Consistency | None = None
    writes: bool = False
    is_keyed: bool = False
    """It takes an idempotency key though it is no write of the cluster: the node asked remembers it."""
    redirects: str = ""
    """When it answers 307, in words, beside what ``redirect`` asks for."""
    is_local: bool = False
    upgrades: bool = False
    takes_bytes: bool = False
    """Its body is bytes and no JSON."""
    is_proxy: bool = False
    """What it takes is for a route of another node to check: any query, and slashes in the last part of its path."""
    is_asset: bool = False
    """It is a file that a page is made of, and no part of the API: OpenAPI leaves it out."""
    path_fields: Mapping[str, Field] = field(default_factory=dict)
    doc: str = ""

    @property
    def pattern(self) -> str:
        """The path as the router takes it."""
        return self.path.replace("{path}", "{path:.+}") if self.is_proxy else self.path

    @property
    def is_cluster(self) -> bool:
        """It may be answered by another node than the one asked."""
        return self.writes or self.consistency is not None

    @property
    def is_fair_queued(self) -> bool:
        """Submitters ask it as often as they like, and each time it costs the cluster something; nodes do not."""
        return self.writes and self.roles == (Role.SUBMITTER,)

    @property
    def is_privileged(self) -> bool:
        """It controls the cluster or ships code: requests for it are audited and cannot be replayed."""
        return self.roles in ((Role.ADMIN,), (Role.DEVELOPER,))

    @property
    def is_open(self) -> bool:
        return Role.OPEN in self.roles

    @property
    def is_routine(self) -> bool:
        """Nodes and supervisors ask it by the clock, or it is a connection: a request for it begins no trace."""
        return self.is_open or self.upgrades or self.tag == "health" or BETWEEN_NODES.issuperset(self.roles)

    def query_object(self, timeout_s_max: float) -> Object:
        """The query with what every route of its kind takes; ``timeout_s_max`` is the setting."""
        fields: dict[str, Field] = dict(self.query)
        fields["timeout_s"] = Field(
            Number(0, timeout_s_max, above=True), "How long to wait for a leader and a commit.", refers=True
        )
        if self.is_cluster:
            fields["redirect"] = Field(
                Boolean(), "Answer 307 with the leader's URL instead of forwarding.", refers=True
            )
        if self.consistency is not None:
            fields["consistency"] = Field(Choice(tuple(Consistency)), f"How fresh; {self.consistency} when left out.")
        return Object(fields)


@dataclass(frozen=True, slots=True)
class Reply:
    """An answer. ``body`` is JSON to be written, or bytes as they are."""

    body: Any
    status: int = 200
    content_type: str = JSON_TYPE
    headers: Mapping[str, str] = field(default_factory=dict)


@dataclass(slots=True)
class Call:
    """One request: who asks, for what, until when."""

    service: Service
    request: web.Request
    request_id: str
    span: Span = UNTOLD
    """How long it takes; told only once it is known who asks, so that strangers fill nobody's traces."""
    route: Route | None = None
    principal: Principal = NOBODY
    signature: NodeSignature | None = None
    """Another node forwarded it, with these words: it must not travel further."""
    query: dict[str, Any] = field(default_factory=dict)
    body: Any = None
    key: str | None = None
    end_s: float = 0.0
    """When the answer is due, on the loop's clock; ``wait_s`` included."""
    wait_s: float = 0.0
    """How long the caller asked to be held back when there is nothing to say."""
    is_stale: bool = False
    """Answered from this node's copy without asking anyone."""
    headers: dict[str, str] = field(default_factory=dict)
    """Headers that take the place of this node's own, from the node that served it."""

    @property
    def is_forwarded(self) -> bool:
        return self.signature is not None

    @property
    def node(self) -> ServedNode:
        return self.service.node

    @property
    def params(self) -> Mapping[str, str]:
        """The named parts of the path."""
        return self.request.match_info

    def left_s(self) -> float:
        """Seconds until the answer is due; never negative."""
        return max(0.0, self.end_s - asyncio.get_running_loop().time())

    def command(self, verb: Verb, op: Op, body: dict[str, Any] | None = None) -> Command:
        """The command of this call, with its key where the verb is keyed; a repeat is known by ``body``."""
        return Command(op, verb.key(self.principal, self.key, self.body if body is None else body))

    def is_revoked(self) -> bool:
        """The credential that opened this call opens it no more. What another node passed on that one looks to."""
        if self.is_forwarded or not self.service.has_log or self.route is None:
            return False
        principal = self.service.credentials.principal(self.request.headers.get("Authorization"))
        return principal is None or not principal.may(self.route.roles)


CALL: web.RequestKey[Call] = web.RequestKey("call", Call)
"""Where a request keeps its call, for the signal that puts the headers on."""
