"""TLS for a worker that has no certificate: it trusts its cluster's authorities, and of their holders only voters."""

from __future__ import annotations

import hashlib
import re
import ssl
from collections.abc import Iterable
from typing import Any, Final

from ringraft.tls.channel import CLEAR, Channel
from ringraft.tls.names import peer_identity, server_name

AUTHORITIES_MAX: Final = 8
"""The most authorities that a join token pins. A cluster has one, and two during a rotation."""
PEM_CHARS_MAX: Final = 64 * 1024
CERTIFICATE: Final = re.compile(r"-----BEGIN CERTIFICATE-----[A-Za-z0-9+/=\s]*-----END CERTIFICATE-----")


def fingerprint(pem: str) -> str:
    """The SHA-256 of one certificate's DER form, in hexadecimal. Raises ValueError."""
    return hashlib.sha256(ssl.PEM_cert_to_DER_cert(pem)).hexdigest()


def certificates_in(text: str) -> dict[str, str]:
    """The PEM certificates in ``text`` by fingerprint. Raises ValueError."""
    return {fingerprint(pem): pem + "\n" for pem in CERTIFICATE.findall(text)}


def authorities_of(channel: Channel) -> list[str]:
    """The certificates of the authorities that a node trusts, as PEM. Empty without TLS."""
    context = channel.context()
    found = [] if context is None else context.get_ca_certs(binary_form=True)
    return sorted(map(ssl.DER_cert_to_PEM_cert, found))[:AUTHORITIES_MAX]


class _VoterConnection(ssl.SSLObject):
    """Fails the handshake unless the server is a voter, so that no request goes to a worker's certificate."""

    def do_handshake(self) -> None:
        super().do_handshake()
        shown = peer_identity(self.getpeercert())
        if shown is None or not shown.is_voter:
            raise ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, "it is not the certificate of a voter")


def trusting_voters(authorities: Iterable[str]) -> ssl.SSLContext:
    """A client context for asyncio that accepts only voters of these PEM authorities. Raises ValueError, OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.load_verify_locations(cadata="".join(authorities))
    context.sslobject_class = _VoterConnection
    return context


def unverified() -> ssl.SSLContext:
    """A client context that accepts any server. Use it only to fetch what a fingerprint then verifies."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


class VoterChannel(Channel):
    """Connects to voters by TLS. The node's own port is on loopback, and unencrypted."""

    scheme = "https"

    def __init__(self, authorities: Iterable[str]) -> None:
        """Raises ValueError, OSError."""
        self.trust(authorities)

    def trust(self, authorities: Iterable[str]) -> None:
        """Replace the trusted authorities for new connections. Raises ValueError, OSError."""
        self._context = trusting_voters(authorities)

    def towards(self, node_id: str | None = None) -> dict[str, Any]:
        return {"ssl": self._context} | ({} if node_id is None else {"server_hostname": server_name(node_id)})

    def context(self) -> ssl.SSLContext:
        return self._context

    def incoming(self) -> Channel:
        return CLEAR
