"""Who asks, and what that lets them do. Denied unless a route's role says otherwise."""

from __future__ import annotations

import hmac
import ipaddress
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Protocol
from urllib.parse import urlsplit

from ringraft.auth.problems import Problem
from ringraft.base.credentials import CREDENTIAL_CHARS_MAX
from ringraft.client.tokens import TOKEN_PREFIX, digest_of
from ringraft.state.records import TokenRecord

"""A longer ``Authorization`` value is no credential of ours."""


class Role(StrEnum):
    """What a route asks for, and what a credential carries."""

    OPEN = "open"
    READER = "reader"
    SUBMITTER = "submitter"
    DEVELOPER = "developer"
    WORKER = "worker"
    PEER = "peer"
    ADMIN = "admin"


INCLUDES: Mapping[Role, frozenset[Role]] = {
    Role.OPEN: frozenset({Role.OPEN}),
    Role.READER: frozenset({Role.OPEN, Role.READER}),
    Role.SUBMITTER: frozenset({Role.OPEN, Role.READER, Role.SUBMITTER}),
    Role.DEVELOPER: frozenset({Role.OPEN, Role.READER, Role.SUBMITTER, Role.DEVELOPER}),
    Role.WORKER: frozenset({Role.OPEN, Role.READER, Role.WORKER}),
    Role.PEER: frozenset({Role.OPEN, Role.READER, Role.PEER}),
    Role.ADMIN: frozenset(Role),
}
"""A higher role does what the lower ones may."""


@dataclass(frozen=True, slots=True)
class Principal:
    """Whom a credential belongs to. ``node_id`` binds a worker to its own node."""

    name: str
    role: Role
    node_id: str | None = None

    @property
    def account(self) -> str:
        """Whose share of the cluster its work takes. Who has the cluster's own secret, or needs none, has the
        cluster's, which has no name."""
        return "" if self.name in (ANYBODY.name, ADMIN.name) else self.name

    def may(self, roles: Iterable[Role]) -> bool:
        """Whether one of ``roles`` is included in this principal's."""
        return not INCLUDES[self.role].isdisjoint(roles)

    def check_node(self, node_id: str) -> None:
        """Refuse a worker that speaks for another node."""
        if self.node_id is not None and self.node_id.lower() != node_id.lower():
            raise Problem("forbidden", f"this credential is node {self.node_id}'s, it cannot speak for {node_id}")


NOBODY = Principal("nobody", Role.OPEN)
ANYBODY = Principal("anybody", Role.ADMIN)
"""Everyone, where no secret is set: such a node listens on loopback only."""

ADMIN = Principal("admin", Role.ADMIN)


class TokenSource(Protocol):
    """The tokens that the log knows, as of now."""

    def token(self, token_id: str) -> TokenRecord | None: ...

    def wall_ms(self) -> int:
        """The later one of this node's clock and the log's: a clock that was set back revives no token."""
        ...


class Credentials:
    """The credentials this node knows. Only digests are kept; comparing takes the same time always."""

    def __init__(
        self,
        secret: str | None,
        tokens: Mapping[str, Principal] | None = None,
        *,
        logged: TokenSource | None = None,
        is_open: bool | None = None,
    ) -> None:
        """``is_open``: nobody needs a credential; when left out, where none is known."""
        self._logged = logged
        self._is_open = is_open
        self._known: list[tuple[bytes, Principal]] = []
        if secret is not None:
            self._known.append((digest_of(secret), ADMIN))
        for token, principal in (tokens or {}).items():
            self._known.append((digest_of(token), principal))

    @property
    def is_open(self) -> bool:
        """No credential is asked for: whoever reaches the port may everything."""
        return not self._known if self._is_open is None else self._is_open

    def principal(self, authorization: str | None) -> Principal | None:
        """Who an ``Authorization`` header speaks for; None when it names nobody we know."""
        if self.is_open:
            return ANYBODY
        if authorization is None:
            return NOBODY
        scheme, _, token = authorization.partition(" ")
        if scheme.lower() != "bearer" or len(token) > CREDENTIAL_CHARS_MAX:
            return None
        token = token.strip()
        digest = digest_of(token)
        found: Principal | None = None
        for known, principal in self._known:
            if hmac.compare_digest(known, digest):
                found = principal
        return found or self._of_log(token, digest)

    def _of_log(self, token: str, digest: bytes) -> Principal | None:
        prefix, _, rest = token.partition("_")
        record = self._logged.token(rest.partition("_")[0]) if self._logged and prefix == TOKEN_PREFIX else None
        if record is None or not hmac.compare_digest(record.sha256, digest):
            return None
        assert self._logged is not None
        if record.expires_wall_ms is not None and record.expires_wall_ms <= self._logged.wall_ms():
            return None
        # A token that takes another's place is the same principal, so that keys outlive a rotation.
        name = f"{record.role}:{record.node_id or record.name or record.token_id}"
        return Principal(name, Role(record.role), record.node_id or None)


class HostRule:
    """Which ``Host`` a request may name that needs no credential, or an administrator's.

    A web page can make a browser send requests to this port under a host name of the page's own
    choosing (DNS rebinding); it cannot do so under an address or under our names. It can send simple
    ones under those too, of which the browser says where they come from.
    """

    def __init__(self, names: Iterable[str]) -> None:
        self._names = frozenset(name.lower() for name in names) | {"localhost"}

    def check(self, headers: Mapping[str, str], *, writes: bool) -> None:
        """Refuse (403) what a browser was tricked into; a page that this very host served may ask."""
        host, origin = headers.get("Host"), headers.get("Origin")
        name = _host_name(host or "")
        if origin is not None and (
            not host or origin.lower() not in (f"http://{host}".lower(), f"https://{host}".lower())
        ):
            raise Problem(
                "forbidden", "the Origin header names another site: only the dashboard of this host may ask this"
            )
        if name is None or not (name in self._names or _is_address(name)):
            raise Problem("forbidden", "the Host header names neither an address nor a name of this cluster")
        # An image or a link of another page asks without an Origin.
        if writes and headers.get("Sec-Fetch-Site", "none") not in ("none", "same-origin"):
            raise Problem("forbidden", "the browser says that a page of another site asks this")


def host_names(addresses: Iterable[str]) -> set[str]:
    """The host names in ``host:port`` texts and URLs."""
    names = (_host_name(address.partition("://")[2] or address) for address in addresses)
    return {name for name in names if name}


def _host_name(host: str) -> str | None:
    try:
        return urlsplit(f"//{host}").hostname
    except ValueError:
        return None


def _is_address(name: str) -> bool:
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True
