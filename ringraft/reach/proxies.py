"""Tells the answers of a reverse proxy from those of the node behind it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

NODE_HEADER: Final = "X-Ringraft-Node"
PROBLEM_TYPE: Final = "application/problem+json"
NODE_IS_AWAY: Final = frozenset({502, 503, 504})
PROXY_FAILED: Final = 500
PROXY_FAILED_CAUSE: Final = (
    "the proxy there has failed (HTTP 500); see its log, and if it ran out of connections, raise its limit, which is "
    "worker_connections in nginx"
)
BODY_TOO_LARGE: Final = 413
BODY_LIMIT_CAUSE: Final = (
    "a proxy in front of the node refuses the size of the request (HTTP 413); raise its limit, which is "
    "client_max_body_size in nginx"
)


class NoNodeBehindProxy(ConnectionError):
    """A proxy passed on no answer of its node. As after a broken connection, the node may have served the request."""


def is_from_proxy(headers: Mapping[str, str]) -> bool:
    """Whether an error response lacks both marks of a node: its id, and a problem document."""
    return NODE_HEADER not in headers and not headers.get("Content-Type", "").startswith(PROBLEM_TYPE)


def require_node(status: int, headers: Mapping[str, str]) -> None:
    """Raise NoNodeBehindProxy if a proxy has answered in place of its node."""
    if status in NODE_IS_AWAY and is_from_proxy(headers):
        raise NoNodeBehindProxy(f"the proxy there got no answer from its node (HTTP {status})")
    if status == PROXY_FAILED and is_from_proxy(headers):
        raise NoNodeBehindProxy(PROXY_FAILED_CAUSE)


def is_body_limit(status: int, headers: Mapping[str, str]) -> bool:
    """Whether a proxy has refused a request for its size. The node has then not seen it."""
    return status == BODY_TOO_LARGE and is_from_proxy(headers)
