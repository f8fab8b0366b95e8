"""The URL scheme and TLS options of connections between nodes: plain HTTP, or mutual TLS."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from ringraft.tls.contexts import Contexts
from ringraft.tls.names import peer_identity, server_name


class NotAVoter(Exception):
    """The peer has not presented a voter's certificate. The message says what it presented."""


class Channel:
    """Connection options for plain HTTP, which authenticates no peer. ``TlsChannel`` overrides them for TLS."""

    scheme = "http"

    def url(self, address: str) -> str:
        """The URL of the node at ``host:port``."""
        return f"{self.scheme}://{address}"

    def towards(self, node_id: str | None = None) -> dict[str, Any]:
        """Return the aiohttp arguments that verify the server as ``node_id``. With None, the host name is verified."""
        return {}

    def contexts(self) -> Contexts | None:
        """Return the server's TLS contexts, or None for plain HTTP."""
        return None

    def context(self) -> ssl.SSLContext | None:
        """Return the current client context, or None for plain HTTP."""
        return None

    def incoming(self) -> Channel:
        """Return how this node's own port is reached."""
        return self

    def voter(self, certificate: Mapping[str, Any] | None) -> str | None:
        """Return the voter id in a connection's ``peercert``, or None for plain HTTP. Raises NotAVoter."""
        return None


class TlsChannel(Channel):
    """Connection options for mutual TLS, with the certificate that is currently loaded."""

    scheme = "https"

    def __init__(self, contexts: Contexts) -> None:
        self._contexts = contexts

    def towards(self, node_id: str | None = None) -> dict[str, Any]:
        name = {} if node_id is None else {"server_hostname": server_name(node_id)}
        return {"ssl": self._contexts.client, **name}

    def contexts(self) -> Contexts:
        return self._contexts

    def context(self) -> ssl.SSLContext:
        return self._contexts.client

    def voter(self, certificate: Mapping[str, Any] | None) -> str:
        shown = peer_identity(certificate)
        if shown is None:
            raise NotAVoter("the peer presented no node certificate")
        if not shown.is_voter:
            raise NotAVoter(f"the peer presented the certificate of {shown.node_id}, which is not a voter certificate")
        return shown.node_id


CLEAR = Channel()
"""The plain HTTP channel, for nodes without certificates."""


def trusting(ca_file: str | Path) -> ssl.SSLContext:
    """Return a client context that trusts this authority and has no certificate of its own. Raises OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.load_verify_locations(ca_file)
    return context


async def speaks_tls(host: str, port: int) -> bool:
    """Whether the server shows a certificate. The handshake trusts nobody, so it ends there and sends no data."""
    try:
        _, writer = await asyncio.open_connection(host, port, ssl=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    except OSError as fault:
        return isinstance(fault, ssl.SSLCertVerificationError)
    writer.transport.abort()
    return True
