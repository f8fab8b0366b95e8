"""Encrypts a receiver's URL, so that the log, snapshots and backups hold no credential.

There is one copy for each accepted cluster secret. During a rotation every voter can therefore read one of them.
Without a secret the key is a constant, which hides the URL from a glance only.
"""

from __future__ import annotations

import hmac
import json
import secrets
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

NONCE_BYTES: Final = 12


class Address(NamedTuple):
    url: str
    masked: str
    """The URL without its password, tokens, path and options."""


class Seal:
    def __init__(self, cluster_secrets: Sequence[str | None]) -> None:
        self._keys = [_derived(secret, b"key") for secret in cluster_secrets]
        self._id_key = _derived(cluster_secrets[0], b"id")

    def close(self, address: Address) -> tuple[bytes, ...]:
        plain, nonces = json.dumps(address).encode(), [secrets.token_bytes(NONCE_BYTES) for _ in self._keys]
        return tuple(one + AESGCM(key).encrypt(one, plain, None) for one, key in zip(nonces, self._keys, strict=True))

    def open(self, sealed: Sequence[bytes]) -> Address | None:
        """None if it was sealed under other secrets. A cluster that has since been given a secret can still read it."""
        found = (_opened(key, sealed) for key in (*self._keys, _derived(None, b"key")))
        return next(filter(None, found), None)

    def is_current(self, sealed: Sequence[bytes]) -> bool:
        """Whether it is sealed under exactly the accepted secrets."""
        return len(sealed) == len(self._keys) and all(_opened(key, sealed) for key in self._keys)

    def digest(self, url: str) -> str:
        """A hash that tells URLs apart, and does not let a reader test guesses of one."""
        return hmac.digest(self._id_key, url.encode(), "sha256").hex()


def _derived(secret: str | None, purpose: bytes) -> bytes:
    return hmac.digest((secret or "").encode(), b"ringraft notify " + purpose, "sha256")


def _opened(key: bytes, sealed: Sequence[bytes]) -> Address | None:
    for copy in sealed:
        with suppress(InvalidTag, ValueError):
            return Address(*json.loads(AESGCM(key).decrypt(copy[:NONCE_BYTES], copy[NONCE_BYTES:], None)))
    return None
