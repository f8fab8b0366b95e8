"""Encrypts a receiver's URL, which is a credential."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import NamedTuple

from ringraft.auth.sealing import Cipher


class Address(NamedTuple):
    url: str
    masked: str
    """The URL without its password, tokens, path and options."""


class Seal(Cipher):
    def __init__(self, cluster_secrets: Sequence[str | None]) -> None:
        super().__init__(cluster_secrets, "notify")

    def close(self, address: Address) -> tuple[bytes, ...]:
        return self.encrypt(json.dumps(address))

    def open(self, sealed: Sequence[bytes]) -> Address | None:
        text = self.decrypt(sealed)
        return None if text is None else Address(*json.loads(text))
