"""Encrypts what the state must hold but not show, so that the log, snapshots and backups have no credential.

There is one copy for each accepted cluster secret. During a rotation every voter can therefore read one of them.
Without a secret the key is a constant, which hides a value from a glance only.
"""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

NONCE_BYTES: Final = 12


class Cipher:
    def __init__(self, cluster_secrets: Sequence[str | None], purpose: str) -> None:
        """Each ``purpose`` has keys of its own."""
        self._keys = [_derive(secret, f"{purpose} key") for secret in cluster_secrets]
        self._constant_key = _derive(None, f"{purpose} key")
        self._id_key = _derive(cluster_secrets[0], f"{purpose} id")

    def encrypt(self, text: str) -> tuple[bytes, ...]:
        copies = []
        for key in self._keys:
            nonce = secrets.token_bytes(NONCE_BYTES)
            copies.append(nonce + AESGCM(key).encrypt(nonce, text.encode(), None))
        return tuple(copies)

    def decrypt(self, sealed: Sequence[bytes]) -> str | None:
        """None if it was sealed under other secrets. A cluster that has since been given a secret can still read it."""
        texts = (_decrypt(key, sealed) for key in (*self._keys, self._constant_key))
        return next(filter(None, texts), None)

    def is_current(self, sealed: Sequence[bytes]) -> bool:
        """Whether it is sealed under exactly the accepted secrets."""
        return len(sealed) == len(self._keys) and all(_decrypt(key, sealed) for key in self._keys)

    def digest(self, text: str) -> str:
        """A hash that tells texts apart, and does not let a reader test guesses of one."""
        return hmac.digest(self._id_key, text.encode(), "sha256").hex()


def secrets_cipher(cluster_secrets: Sequence[str | None]) -> Cipher:
    """Return the cipher for the values of ``ringraft secret set``."""
    return Cipher(cluster_secrets, "secret")


def _derive(secret: str | None, purpose: str) -> bytes:
    return hmac.digest((secret or "").encode(), f"ringraft {purpose}".encode(), "sha256")


def _decrypt(key: bytes, sealed: Sequence[bytes]) -> str | None:
    for copy in sealed:
        with suppress(InvalidTag, ValueError):
            return AESGCM(key).decrypt(copy[:NONCE_BYTES], copy[NONCE_BYTES:], None).decode()
    return None
