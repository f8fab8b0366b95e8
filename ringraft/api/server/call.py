"""One request while it is served, and what is answered."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from aiohttp import web

from ringraft.api.server.route import JSON_TYPE, Route
from ringraft.auth.principals import NOBODY, Principal
from ringraft.state.commands import Op
from ringraft.state.model import Command
from ringraft.telemetry.trace import UNTOLD, Span

if TYPE_CHECKING:
    from ringraft.api.server.context import ServedNode
    from ringraft.api.server.service import Service
    from ringraft.api.server.verbs import Verb
    from ringraft.auth.node_signature import Hop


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
    hop: Hop | None = None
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
    def is_hop(self) -> bool:
        return self.hop is not None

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
        if self.is_hop or not self.service.is_member or self.route is None:
            return False
        principal = self.service.credentials.principal(self.request.headers.get("Authorization"))
        return principal is None or not principal.may(self.route.roles)


CALL: web.RequestKey[Call] = web.RequestKey("call", Call)
"""Where a request keeps its call, for the signal that puts the headers on."""
