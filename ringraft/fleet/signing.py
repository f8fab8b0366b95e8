"""Signs and verifies releases. A host that has received the public key installs only releases signed with it.

The signature is a file beside the release. It covers the release's name, version and content.
"""

from __future__ import annotations

import json
from dataclasses import fields, replace
from pathlib import Path
from typing import Any, Final

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_pem_private_key,
    load_pem_public_key,
)

from ringraft.fleet.release import Release, sha256_of

SUFFIX: Final = ".sig"
PURPOSE: Final = b"ringraft release\n"
"""A domain-separation prefix, so that no other signature by the key is valid for a release."""
UNSIGNED: Final = frozenset({"bundle", "signature", "key"})
SIGNATURE_BYTES_MAX: Final = 4096


class SignatureError(Exception):
    """A release's signature is missing or invalid, or a signing key is invalid. The message gives the reason."""


def make_key() -> tuple[bytes, bytes]:
    """Return a new private and public key as PEM."""
    key = Ed25519PrivateKey.generate()
    public = key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()), public


def sign(release: Release, key: bytes) -> Release:
    """Return the release with its signature. Raises SignatureError."""
    try:
        loaded = load_pem_private_key(key, None)
    except (ValueError, TypeError) as fault:
        raise SignatureError(f"the file is not an unencrypted private key: {fault}") from None
    if not isinstance(loaded, Ed25519PrivateKey):
        raise SignatureError("the key is not an Ed25519 key; create one with ringraft fleet key")
    return replace(release, signature=loaded.sign(_signed_bytes(release)).hex())


def check(release: Release, key: str) -> None:
    """Verify the release's signature with the public ``key``. Raises SignatureError."""
    if release.signature is None:
        raise SignatureError(
            f"{release.release_id} is not signed; sign one with ringraft fleet build, and pass --release FILE"
        )
    try:
        loaded = load_pem_public_key(key.encode())
        if not isinstance(loaded, Ed25519PublicKey):
            raise SignatureError("the release key is not an Ed25519 key; create one with ringraft fleet key")
        loaded.verify(bytes.fromhex(release.signature), _signed_bytes(release))
    except (InvalidSignature, ValueError):
        raise SignatureError(
            f"{release.release_id} has an invalid signature: it was changed, or signed with another key"
        ) from None


def write_signature(release: Release) -> Path:
    """Write a signed release's signature file."""
    signature_file = release.bundle.with_name(release.bundle.name + SUFFIX)
    content = {name: value for name, value in _signed_fields(release).items() if name != "sha256"}
    signature_file.write_text(json.dumps({**content, "signature": release.signature}) + "\n")
    return signature_file


def read_release(bundle: Path) -> Release:
    """Load a signed release without verifying it. Raises SignatureError."""
    signature_file = bundle.with_name(bundle.name + SUFFIX)
    try:
        content: Any = json.loads(signature_file.read_bytes()[:SIGNATURE_BYTES_MAX])
        sha256 = sha256_of(bundle)
    except OSError as fault:
        raise SignatureError(f"{fault.filename}: {fault.strerror}; keep a release and its signature together") from None
    except ValueError:
        content = None
    named = {field.name for field in fields(Release)} - UNSIGNED - {"sha256"}
    if (
        not isinstance(content, dict)
        or content.keys() != named | {"signature"}
        or not isinstance(content["signature"], str)
    ):
        raise SignatureError(f"{signature_file} is not a release signature")
    if content["release_id"] != bundle.stem:
        raise SignatureError(
            f"{bundle.name} has the signature of {content['release_id']}: the file was renamed or changed"
        )
    return Release(bundle=bundle, sha256=sha256, **content)


def _signed_fields(release: Release) -> dict[str, Any]:
    return {field.name: getattr(release, field.name) for field in fields(release) if field.name not in UNSIGNED}


def _signed_bytes(release: Release) -> bytes:
    return PURPOSE + json.dumps(_signed_fields(release), sort_keys=True).encode()
