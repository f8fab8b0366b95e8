"""API tokens. The log stores only their hashes."""

from __future__ import annotations

from ringraft.state import commands as ops
from ringraft.state.decide.control import key_lifetime
from ringraft.state.model import Done, Rejected
from ringraft.state.records import TokenRecord
from ringraft.state.scheduling.games import GAMES_SINCE
from ringraft.state.tables import Decision, EntryContext, RecordId, Tables

ROLES = ("admin", "developer", "submitter", "worker", "reader", "peer")

TOKENS_MAX = 4096
"""The most API tokens at once."""

EXPIRED_PER_CREATE = 64
"""The most expired tokens that are removed when a token is created."""

DIGEST_BYTES = 32


def create(tables: Tables, op: ops.CreateToken, at: EntryContext) -> Decision | Rejected:
    fault = _fault(op)
    if fault is not None:
        return Rejected("invalid_field", f"{fault[0][1:]} {fault[1]}", (fault,))
    if op.role == "developer" and tables.version < GAMES_SINCE:
        message = f"the developer role needs command version {GAMES_SINCE}: upgrade every voter first"
        return Rejected("upgrading", message)
    known = tables.tokens.get(op.token_id)
    if known is not None:
        if (known.sha256, known.role, known.node_id) != (op.sha256, op.role, op.node_id):
            return Rejected("conflict", f"a different token already has the id {op.token_id}: choose another token_id")
        return Decision(_created(known), key_lifetime=key_lifetime(tables, at))
    over = [one.token_id for one in tables.tokens.values() if is_expired(one, at.wall_ms)][:EXPIRED_PER_CREATE]
    if len(tables.tokens) - len(over) >= TOKENS_MAX:
        return Rejected("conflict", f"there are {TOKENS_MAX} tokens, which is the limit: revoke one first")
    expires_wall_ms = None if op.ttl_ms is None else at.wall_ms + op.ttl_ms
    record = TokenRecord(op.token_id, op.sha256, op.role, op.node_id, op.name, at.wall_ms, expires_wall_ms, op.by)
    records: dict[RecordId, TokenRecord | None] = {("token", token_id): None for token_id in over}
    records["token", op.token_id] = record
    events = (
        ("TOKEN_CREATED", {"token_id": op.token_id, "role": op.role, "node_id": op.node_id or None, "by": op.by}),
    )
    return Decision(_created(record), events=events, records=records, key_lifetime=key_lifetime(tables, at))


def revoke(tables: Tables, op: ops.RevokeToken, at: EntryContext) -> Decision | Rejected:
    if op.token_id not in tables.tokens:
        return Rejected("not_found", f"there is no token {op.token_id}; it may have been revoked before")
    events = (("TOKEN_REVOKED", {"token_id": op.token_id, "by": op.by}),)
    answer = Done({"status": "revoked", "token_id": op.token_id})
    return Decision(
        answer, events=events, records={("token", op.token_id): None}, key_lifetime=key_lifetime(tables, at)
    )


def is_expired(token: TokenRecord, wall_ms: int) -> bool:
    """Whether the token has expired."""
    return token.expires_wall_ms is not None and token.expires_wall_ms <= wall_ms


def _fault(op: ops.CreateToken) -> tuple[str, str] | None:
    if op.role not in ROLES:
        return "/role", f"{op.role!r} is not one of {', '.join(ROLES)}"
    if len(op.sha256) != DIGEST_BYTES:
        return "/sha256", f"has {len(op.sha256)} bytes, not {DIGEST_BYTES}"
    if (op.role == "worker") != bool(op.node_id):
        return "/node_id", "is required for a worker token and not allowed for other roles"
    if op.ttl_ms is not None and op.ttl_ms <= 0:
        return "/expires_in_s", "must be above 0"
    return None


def _created(token: TokenRecord) -> Done:
    """The response to ``CreateToken``. It has only the hash: the creator alone knows the token itself."""
    return Done({"token_id": token.token_id, "sha256": token.sha256, "expires_at_wall_ms": token.expires_wall_ms})
