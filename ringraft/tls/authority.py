"""The cluster's own certificate authority. Keys are ECDSA P-256, which is fast enough for an event loop."""

from __future__ import annotations

import datetime
import ipaddress
import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, TypedDict

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from ringraft.tls.names import SUFFIX, VOTER, WORKER, server_name

AUTHORITY_DAYS: Final = 3650
"""Validity of the CA certificate. It is long, because replacing the CA means changing every node."""
NODE_DAYS: Final = 365
"""Validity of a node's certificate, which limits the use of a stolen key. Renewal needs no restart."""
SKEW: Final = datetime.timedelta(hours=1)
"""Certificates are backdated by this much, in case the verifying machine's clock is behind."""
LOCAL_NAMES: Final = ("localhost", "127.0.0.1", "::1")
"""These names are in every node's certificate, so that local clients can connect."""

_KEY_USE: Final = dict.fromkeys(
    (
        "digital_signature", "content_commitment", "key_encipherment", "data_encipherment", "key_agreement",
        "key_cert_sign", "crl_sign", "encipher_only", "decipher_only",
    ),
    False,
)  # fmt: skip


class InvalidAuthority(Exception):
    """The authority's files cannot be used. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class KeyPair:
    """A certificate and its private key, both as PEM."""

    certificate: bytes
    key: bytes


def make_authority(name: str, *, days: float = AUTHORITY_DAYS) -> KeyPair:
    """Create a certificate authority with the common name ``name``."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    unsigned = (
        _builder(subject, subject, key.public_key(), days)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(x509.KeyUsage(**{**_KEY_USE, "key_cert_sign": True, "crl_sign": True}), critical=True)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key()), critical=False)
    )
    return _signed(unsigned, key, key)


class Authority:
    """A certificate authority (CA) that can issue node certificates."""

    def __init__(self, made: KeyPair) -> None:
        """Load the CA's certificate and key. Raises InvalidAuthority."""
        try:
            self._certificate = x509.load_pem_x509_certificate(made.certificate)
            key = load_pem_private_key(made.key, None)
        except (ValueError, TypeError) as fault:
            raise InvalidAuthority(f"the CA files are not a certificate and an unencrypted key: {fault}") from fault
        if not isinstance(key, ec.EllipticCurvePrivateKey) or key.public_key() != self._certificate.public_key():
            raise InvalidAuthority("the CA key does not belong to the CA certificate")
        self._key = key

    def issue(self, node_id: str, hosts: Iterable[str], *, is_voter: bool, days: float = NODE_DAYS) -> KeyPair:
        """Issue a node's certificate. Its id and ``hosts`` become subject alternative names, and its role the OU."""
        key = ec.generate_private_key(ec.SECP256R1())
        unit = x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, VOTER if is_voter else WORKER)
        subject = x509.Name([unit, x509.NameAttribute(NameOID.COMMON_NAME, node_id)])
        names = [x509.DNSName(server_name(node_id)), *(_name(host) for host in dict.fromkeys((*hosts, *LOCAL_NAMES)))]
        issuer = self._certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
        uses = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        unsigned = (
            _builder(subject, self._certificate.subject, key.public_key(), days)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(x509.KeyUsage(**{**_KEY_USE, "digital_signature": True}), critical=True)
            .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(issuer),
                critical=False,
            )
        )
        return _signed(unsigned, key, self._key)


def check_host(host: str) -> str:
    """Return ``host`` if it is valid in a certificate. Raises ValueError otherwise."""
    if host.lower().endswith(SUFFIX):
        raise ValueError(f"{host} cannot be a host name: the suffix {SUFFIX} is reserved for node ids")
    _name(host)
    return host


class Description(TypedDict):
    """What a certificate says."""

    node_id: str | None
    name: str | None
    role: str | None
    hosts: list[str]
    begins_at: str
    ends_at: str
    days_left: float
    sha256: str


def describe(pem: bytes) -> list[Description]:
    """Describe each certificate in a PEM file. Raises ValueError if there is none."""
    return [_described(found) for found in x509.load_pem_x509_certificates(pem)]


def is_issued_by(pem: bytes, authorities: bytes) -> bool:
    """Whether one of ``authorities`` has signed the first certificate of a PEM file. Raises InvalidAuthority."""
    try:
        certificate, issuers = x509.load_pem_x509_certificate(pem), x509.load_pem_x509_certificates(authorities)
    except ValueError as fault:
        raise InvalidAuthority(f"the CA file is not a certificate: {fault}") from fault
    for issuer in issuers:
        with suppress(ValueError, TypeError, InvalidSignature):
            certificate.verify_directly_issued_by(issuer)
            return True
    return False


def write(path: Path, content: bytes, *, is_secret: bool) -> None:
    """Write a file atomically, with mode 600 for a secret. Raises OSError."""
    made = path.with_name(path.name + ".new")
    made.unlink(missing_ok=True)
    mode = 0o600 if is_secret else 0o644
    with open(os.open(made, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
        os.fchmod(file.fileno(), mode)
        file.write(content)
    made.replace(path)


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey, days: float
) -> x509.CertificateBuilder:
    now = datetime.datetime.now(datetime.UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - SKEW)
        .not_valid_after(now + datetime.timedelta(days=days))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _signed(
    unsigned: x509.CertificateBuilder, key: ec.EllipticCurvePrivateKey, by: ec.EllipticCurvePrivateKey
) -> KeyPair:
    return KeyPair(
        unsigned.sign(by, hashes.SHA256()).public_bytes(Encoding.PEM),
        key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()),
    )


def _name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host.strip("[]")))
    except ValueError:
        if not host or not host.isascii() or not all(c.isalnum() or c in "-._" for c in host):
            raise ValueError(f"{host!r} is neither a host name nor an IP address") from None
        return x509.DNSName(host)


def _described(certificate: x509.Certificate) -> Description:
    def names(kind: type[x509.DNSName] | type[x509.IPAddress]) -> Sequence[str]:
        try:
            alt_names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        except x509.ExtensionNotFound:
            return []
        return [str(value) for value in alt_names.get_values_for_type(kind)]

    def first(oid: x509.ObjectIdentifier) -> str | None:
        values = certificate.subject.get_attributes_for_oid(oid)
        return str(values[0].value) if values else None

    hosts = names(x509.DNSName)
    ids = [name.removesuffix(SUFFIX) for name in hosts if name.endswith(SUFFIX)]
    left = certificate.not_valid_after_utc - datetime.datetime.now(datetime.UTC)
    return {
        "node_id": ids[0] if ids else None,
        "name": first(NameOID.COMMON_NAME),
        "role": first(NameOID.ORGANIZATIONAL_UNIT_NAME) if ids else "authority",
        "hosts": [*(name for name in hosts if not name.endswith(SUFFIX)), *names(x509.IPAddress)],
        "begins_at": certificate.not_valid_before_utc.isoformat().replace("+00:00", "Z"),
        "ends_at": certificate.not_valid_after_utc.isoformat().replace("+00:00", "Z"),
        "days_left": round(left.total_seconds() / 86_400, 1),
        "sha256": certificate.fingerprint(hashes.SHA256()).hex(),
    }
