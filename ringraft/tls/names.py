"""The node id and role in a certificate.

The id is written as a host name under ``SUFFIX``, so TLS verifies it before any request is sent. The suffix keeps a
node that is named like a host from impersonating that host.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

SUFFIX: Final = ".node.ringraft"
VOTER: Final = "voter"
WORKER: Final = "worker"
INVALID_SERVER_NAME: Final = f"nobody{SUFFIX}.invalid"
"""The server name for an id that is not valid in a certificate. No certificate has it, so verification fails."""


@dataclass(frozen=True, slots=True)
class PeerIdentity:
    """The holder of a certificate from the cluster's authority."""

    node_id: str
    is_voter: bool


def is_valid_in_certificate(node_id: str) -> bool:
    """Return True if a node id can be part of a certificate's DNS name: it has no leading, trailing or double dot."""
    return all(node_id.split("."))


def server_name(node_id: str) -> str:
    """Return the DNS name that identifies the node ``node_id`` in its certificate."""
    return node_id + SUFFIX if is_valid_in_certificate(node_id) else INVALID_SERVER_NAME


def peer_identity(certificate: Mapping[str, Any] | None) -> PeerIdentity | None:
    """Return the holder of a verified ``peercert``, or None if it is missing or not a node's."""
    alt_names = (certificate or {}).get("subjectAltName", ())
    names = [text for kind, text in alt_names if kind == "DNS" and text.endswith(SUFFIX)]
    if len(names) != 1:
        return None
    subject = [pair for part in (certificate or {}).get("subject", ()) for pair in part]
    return PeerIdentity(names[0].removesuffix(SUFFIX), ("organizationalUnitName", VOTER) in subject)


def names_authority_files(node_id: str) -> bool:
    """Whether a node's files in a directory of certificates would be ca.pem and ca.key. Some disks ignore case."""
    return node_id.lower() == "ca"
