"""API tokens, of the form ``rrt_ID_RANDOM``. The cluster stores only a token's id and digest."""

from __future__ import annotations

import hashlib
import secrets

TOKEN_PREFIX = "rrt"
TOKEN_BYTES = 32
"""Random bytes in a token."""
TOKEN_ID_BYTES = 5
"""Random bytes in a generated token id."""


def make_token(token_id: str) -> str:
    """Generate a token with this id."""
    return f"{TOKEN_PREFIX}_{token_id}_{secrets.token_urlsafe(TOKEN_BYTES)}"


def digest_of(token: str) -> bytes:
    """The digest that the Raft log stores in place of the token."""
    return hashlib.sha256(token.encode("utf-8", "surrogateescape")).digest()


def id_of(token: str) -> str:
    """The id in a token; empty if the text is not a token."""
    prefix, _, rest = token.partition("_")
    return rest.partition("_")[0] if prefix == TOKEN_PREFIX else ""
