"""Signed releases. A host that has received the public key installs only releases signed with it.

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
NOTE_BYTES_MAX: Final = 4096


class NotSigned(Exception):
    """A release's signature is missing or invalid, or a signing key is invalid. The message gives the reason."""


def make_key() -> tuple[bytes, bytes]:
    """Return a new private and public key as PEM."""
    key = Ed25519PrivateKey.generate()
    public = key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()), public


def sign(release: Release, key: bytes) -> Release:
    """Return the release with its signature. Raises NotSigned."""
    try:
        loaded = load_pem_private_key(key, None)
    except (ValueError, TypeError) as fault:
        raise NotSigned(f"the file is not an unencrypted private key: {fault}") from None
    if not isinstance(loaded, Ed25519PrivateKey):
        raise NotSigned("the key is not an Ed25519 key; create one with ringraft fleet key")
    return replace(release, signature=loaded.sign(_statement(release)).hex())


def check(release: Release, key: str) -> None:
    """Verify the release's signature with the public ``key``. Raises NotSigned."""
    if release.signature is None:
        raise NotSigned(
            f"{release.release_id} is not signed; sign one with ringraft fleet build, and pass --release FILE"
        )
    try:
        loaded = load_pem_public_key(key.encode())
        if not isinstance(loaded, Ed25519PublicKey):
            raise NotSigned("the release key is not an Ed25519 key; create one with ringraft fleet key")
        loaded.verify(bytes.fromhex(release.signature), _statement(release))
    except (InvalidSignature, ValueError):
        raise NotSigned(
            f"{release.release_id} has an invalid signature: it was changed, or signed with another key"
        ) from None


def write_note(release: Release) -> Path:
    """Write a signed release's signature file."""
    note = release.bundle.with_name(release.bundle.name + SUFFIX)
    said = {name: value for name, value in _said(release).items() if name != "sha256"}
    note.write_text(json.dumps({**said, "signature": release.signature}) + "\n")
    return note


def read_release(bundle: Path) -> Release:
    """Load a signed release without verifying it. Raises NotSigned."""
    note = bundle.with_name(bundle.name + SUFFIX)
    try:
        said: Any = json.loads(note.read_bytes()[:NOTE_BYTES_MAX])
        sha256 = sha256_of(bundle)
    except OSError as fault:
        raise NotSigned(f"{fault.filename}: {fault.strerror}; keep a release and its signature together") from None
    except ValueError:
        said = None
    named = {field.name for field in fields(Release)} - UNSIGNED - {"sha256"}
    if not isinstance(said, dict) or said.keys() != named | {"signature"} or not isinstance(said["signature"], str):
        raise NotSigned(f"{note} is not a release signature")
    if said["release_id"] != bundle.stem:
        raise NotSigned(f"{bundle.name} has the signature of {said['release_id']}: the file was renamed or changed")
    return Release(bundle=bundle, sha256=sha256, **said)


def _said(release: Release) -> dict[str, Any]:
    return {field.name: getattr(release, field.name) for field in fields(release) if field.name not in UNSIGNED}


def _statement(release: Release) -> bytes:
    return PURPOSE + json.dumps(_said(release), sort_keys=True).encode()
