"""API tokens. The log stores only their hashes."""

from __future__ import annotations

from dataclasses import replace

from ringraft.state.cluster import commands as ops
from ringraft.state.cluster.decide import enrolment
from ringraft.state.cluster.records import JOIN, ClusterTables, TokenRecord
from ringraft.state.model import Done, Rejected
from ringraft.state.queue.decide.control import key_lifetime
from ringraft.state.queue.decision import Decision, EntryContext, RecordId, decides

DEVELOPER_SINCE = 6
"""The command version that introduced the role ``developer``."""
ROLES = ("admin", "developer", "submitter", "worker", "reader", "peer", JOIN)

TOKENS_MAX = 4096
"""The most API tokens at once, apart from join tokens and the tokens of enrolled workers."""

EXPIRED_PER_CREATE = 64
"""The most expired tokens that are removed when a token is created."""

DIGEST_BYTES = 32


@decides(ops.CreateToken)
def create(tables: ClusterTables, op: ops.CreateToken, at: EntryContext) -> Decision | Rejected:
    fault = _fault(op)
    if fault is not None:
        return Rejected("invalid_field", f"{fault[0][1:]} {fault[1]}", (fault,))
    if op.role == "developer" and tables.version < DEVELOPER_SINCE:
        message = f"the developer role needs command version {DEVELOPER_SINCE}: upgrade every voter first"
        return Rejected("upgrading", message)
    if op.role == JOIN and tables.version < enrolment.JOIN_SINCE:
        return Rejected(
            "upgrading", f"join tokens need command version {enrolment.JOIN_SINCE}: upgrade every voter first"
        )
    known = tables.tokens.get(op.token_id)
    if known is not None:
        if (known.sha256, known.role, known.node_id) != (op.sha256, op.role, op.node_id):
            return Rejected("conflict", f"a different token already has the id {op.token_id}: choose another token_id")
        return Decision(_created(known), key_lifetime=key_lifetime(tables, at))
    expires_wall_ms = None if op.ttl_ms is None else at.wall_ms + op.ttl_ms
    record = TokenRecord(
        op.token_id, op.sha256, op.role, op.node_id, op.name, at.wall_ms, expires_wall_ms, op.by, uses_max=op.uses,
        is_trusted=op.is_trusted,
    )  # fmt: skip
    leaving = _room_for_join_token(tables, record, at) if op.role == JOIN else _room_for_api_token(tables, at)
    if isinstance(leaving, Rejected):
        return leaving
    records: dict[RecordId, TokenRecord | None] = {("token", one.token_id): None for one in leaving}
    records["token", op.token_id] = record
    events = (
        ("TOKEN_CREATED", {"token_id": op.token_id, "role": op.role, "node_id": op.node_id or None, "by": op.by}),
    )
    return Decision(_created(record), events=events, records=records, key_lifetime=key_lifetime(tables, at))


def _room_for_api_token(tables: ClusterTables, at: EntryContext) -> list[TokenRecord] | Rejected:
    """The expired tokens that go when another is made."""
    made = [one for one in tables.tokens.values() if kind_of(one) == "api"]
    over = [one for one in made if one.is_expired(at.wall_ms)][:EXPIRED_PER_CREATE]
    if len(made) - len(over) >= TOKENS_MAX:
        return Rejected("conflict", f"there are {TOKENS_MAX} tokens, which is the limit: revoke one first")
    return over


def _room_for_join_token(tables: ClusterTables, new: TokenRecord, at: EntryContext) -> list[TokenRecord] | Rejected:
    if new.node_id and enrolment.is_taken(tables, new.node_id, new, at.wall_ms):
        message = f"{new.node_id} is a running node or has a token: stop it and revoke that, or choose another node_id"
        return Rejected("conflict", message)
    leaving = enrolment.room_for_join_token(tables, at.wall_ms)
    if leaving is None:
        message = f"there are {enrolment.JOIN_TOKENS_MAX} join tokens, which is the limit: revoke one first"
        return Rejected("conflict", message)
    return leaving


@decides(ops.RevokeToken)
def revoke(tables: ClusterTables, op: ops.RevokeToken, at: EntryContext) -> Decision | Rejected:
    token = tables.tokens.get(op.token_id)
    if op.with_workers and token is not None and token.role != JOIN:
        message = f"is only for join tokens, and {op.token_id} has the role {token.role}"
        return Rejected("invalid_field", f"workers {message}", (("/workers", message),))
    # Workers outlive their join token, so they can be revoked after it.
    everyone = tables.tokens.values() if op.with_workers else ()
    workers = [one for one in everyone if one.join_id == op.token_id and not one.is_revoked]
    named = [] if token is None or token.is_revoked else [token]
    if not named and not workers:
        return Rejected("not_found", f"there is no token {op.token_id}; it may have been revoked before")
    if token is not None and kind_of(token) == "api":
        records: dict[RecordId, TokenRecord | None] = {("token", op.token_id): None}
    else:
        records = enrolment.revocation(tables, [*named, *workers], at)
    events = (("TOKEN_REVOKED", {"token_id": op.token_id, "by": op.by}),)
    answer = Done(
        {"status": "revoked", "token_id": op.token_id} | ({"workers": len(workers)} if op.with_workers else {})
    )
    return Decision(answer, events=events, records=records, key_lifetime=key_lifetime(tables, at))


@decides(ops.ConfirmTokens)
def confirm(tables: ClusterTables, op: ops.ConfirmTokens, at: EntryContext) -> Decision | Rejected:
    suspended = [token for token in tables.tokens.values() if token.is_suspended]
    records: dict[RecordId, TokenRecord] = {
        ("token", token.token_id): replace(token, is_suspended=False) for token in suspended
    }
    answer = Done({"status": "confirmed", "count": len(awaiting_review(tables, at.wall_ms))})
    return Decision(answer, records=records, key_lifetime=key_lifetime(tables, at))


def awaiting_review(tables: ClusterTables, wall_ms: int) -> list[TokenRecord]:
    """Return the suspended tokens that would be accepted otherwise."""
    suspended = (token for token in tables.tokens.values() if token.is_suspended)
    return [token for token in suspended if token.is_valid(wall_ms) and not token.is_used_up]


def kind_of(token: TokenRecord) -> str:
    """``join``, ``enrolled`` for the token of a worker that used one, or else ``api``. Each kind has its own limit."""
    return "join" if token.role == JOIN else "enrolled" if token.join_id else "api"


def _fault(op: ops.CreateToken) -> tuple[str, str] | None:
    if op.role not in ROLES:
        return "/role", f"{op.role!r} is not one of {', '.join(ROLES)}"
    if len(op.sha256) != DIGEST_BYTES:
        return "/sha256", f"has {len(op.sha256)} bytes, not {DIGEST_BYTES}"
    if op.role != JOIN and (op.role == "worker") != bool(op.node_id):
        return "/node_id", "is required for a worker token and not allowed for other roles"
    if op.uses is not None and (op.role != JOIN or op.uses < 1):
        return "/uses", "must be at least 1, and is only for join tokens"
    if op.is_trusted and op.role not in ("worker", JOIN):
        return "/trusted", "is only for worker and join tokens"
    if op.ttl_ms is not None and op.ttl_ms <= 0:
        return "/expires_in_s", "must be above 0"
    return None


def _created(token: TokenRecord) -> Done:
    """The response to ``CreateToken``. It has only the hash: the creator alone knows the token itself."""
    return Done({"token_id": token.token_id, "sha256": token.sha256, "expires_at_wall_ms": token.expires_wall_ms})
