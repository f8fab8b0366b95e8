"""Issues the hosts' TLS certificates and stores them on the operator's machine."""

from __future__ import annotations

import os
import secrets
from pathlib import Path
from typing import Final

from ringraft.fleet.facts import Facts
from ringraft.fleet.hosts import Host
from ringraft.fleet.onhost.prefix import CERTIFICATE
from ringraft.tls.authority import Authority, InvalidAuthority, KeyPair, describe, is_issued_by, make_authority, write
from ringraft.tls.names import names_authority_files

CA_FILE: Final = "ca.pem"
CA_KEY_FILE: Final = "ca.key"
NODE_FILE: Final = "node.pem"
"""The certificate and key on a host. One file, so that they are replaced atomically."""
RENEW_DAYS: Final = 120.0
"""A certificate that expires within this time is reissued, so three deployments a year are enough."""


class Certificates:
    """A certificate directory, in the layout of ``ringraft tls``."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    @property
    def can_sign(self) -> bool:
        """True if the directory has the authority's key."""
        return (self.directory / CA_KEY_FILE).is_file()

    @property
    def has_authority(self) -> bool:
        """True if the directory has a file of an authority. Its key may be kept elsewhere."""
        return any(os.path.lexists(self.directory / name) for name in (CA_FILE, CA_KEY_FILE))

    def files(self, host: Host) -> dict[str, str]:
        """Return the TLS files for a host's ``etc`` by name, issuing them if needed.

        An authority is created only in a directory that has none. Raises OSError, InvalidAuthority.
        """
        if names_authority_files(host.name):
            raise InvalidAuthority(f"its files would replace {CA_FILE} and {CA_KEY_FILE}; rename the host {host.name}")
        if not self.has_authority:
            self.directory.mkdir(parents=True, exist_ok=True, mode=0o700)
            made = make_authority(f"ringraft {secrets.token_hex(4)}")
            write(self.directory / CA_FILE, made.certificate, is_secret=False)
            write(self.directory / CA_KEY_FILE, made.key, is_secret=True)
        authority = (self.directory / CA_FILE).read_text("ascii")
        certificate, key = self.directory / f"{host.name}.pem", self.directory / f"{host.name}.key"
        if not self._is_good(certificate, host, authority) or not key.is_file():
            signer = Authority(KeyPair(authority.encode(), (self.directory / CA_KEY_FILE).read_bytes()))
            signed = signer.issue(host.name, [host.entry.host], is_voter=host.is_voter)
            write(key, signed.key, is_secret=True)
            write(certificate, signed.certificate, is_secret=False)
        return {CA_FILE: authority, NODE_FILE: certificate.read_text("ascii") + key.read_text("ascii")}

    def _is_good(self, certificate: Path, host: Host, authority: str) -> bool:
        """Return True if a certificate is from ``authority``, has the right role and host, and will not expire soon."""
        try:
            pem = certificate.read_bytes()
            details = describe(pem)[0]
        except FileNotFoundError:
            return False
        except ValueError as fault:
            raise InvalidAuthority(f"{certificate} is not a valid certificate file: {fault}") from fault
        if not is_issued_by(pem, authority.encode()):
            return False
        role = "voter" if host.is_voter else "worker"
        return details["role"] == role and host.entry.host in details["hosts"] and details["days_left"] > RENEW_DAYS


def is_shared(ours: str, theirs: str) -> bool:
    """Return True if two CA files have a certificate in common. During a rotation a file holds two."""
    return bool(set(CERTIFICATE.findall(ours)) & set(CERTIFICATE.findall(theirs)))


def days_left(certificate: str | None) -> float | None:
    """Return the days until a host's certificate expires, or None if it has none that can be read."""
    try:
        return None if certificate is None else float(describe(certificate.encode())[0]["days_left"])
    except ValueError:
        return None


def serves_expired(probed: Facts) -> bool:
    """Return True if a host's running node presents an expired certificate."""
    health = probed.get("health")
    return health is not None and "certificate has expired" in health.get("detail", "")
