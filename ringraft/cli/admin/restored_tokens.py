"""The review of tokens after a restore. A backup cannot know which of its tokens were revoked since it was made."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final, TypedDict

from ringraft.cli.support.output import echo_err, plural
from ringraft.state.tables import Tables
from ringraft.state.view import rfc3339

TOKENS_SHOWN: Final = 20


class RestoredToken(TypedDict):
    token_id: str
    role: str
    name: str | None
    node_id: str | None


def valid_tokens(tables: Tables) -> list[RestoredToken]:
    """Return the tokens of a backup that have not ended. Those of single machines come last."""
    wall_ms = max(tables.wall_ms, time.time_ns() // 1_000_000)
    valid = [token for token in tables.tokens.values() if token.is_valid(wall_ms) and not token.is_used_up]
    valid.sort(key=lambda token: (token.node_id, token.role, token.name, token.token_id))
    return [
        {"token_id": token.token_id, "role": token.role, "name": token.name or None, "node_id": token.node_id or None}
        for token in valid
    ]


def ask_for_review(tokens: Sequence[RestoredToken], tables: Tables) -> None:
    """``tables`` are the backup's state."""
    if not tokens:
        return
    since = rfc3339(tables.wall_ms)
    echo_err(f"suspended {plural(len(tokens), 'token')}, because the backup knows of no revocation after {since}")
    for token in tokens[:TOKENS_SHOWN]:
        owner = token["name"] or token["node_id"] or ""
        echo_err(f"  {token['token_id']}  {token['role']}  {owner}".rstrip(), wrap=False)
    if len(tokens) > TOKENS_SHOWN:
        echo_err(f"  and {len(tokens) - TOKENS_SHOWN} more, which 'ringraft token list' shows")
    echo_err("  once the cluster runs, revoke any that must stay out, and then run: ringraft token confirm")
