"""Join tokens, and the tokens of the workers that enrolled with them.

Both are ``TokenRecord``s with limits of their own, so neither can crowd out the administrator's tokens. An enrolled
worker's token has an expiry exactly while its node is unknown: before it first registers, and after it was forgotten.
A revoked token of either kind stays for a while, so that its holder is told why it was refused.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from ringraft.state.cluster import commands as ops
from ringraft.state.cluster.records import JOIN, ClusterTables, TokenRecord
from ringraft.state.model import Done, Limits, Rejected
from ringraft.state.queue.decision import Decision, EntryContext, RecordId, decides
from ringraft.state.queue.storage.indexes import Indexes
from ringraft.state.times import rfc3339

JOIN_SINCE = 7
"""The command version that introduced join tokens."""
JOIN_TOKENS_MAX = 4096
"""The most join tokens. Those that have ended make room for new ones."""
ENROLLED_MAX = 2048
"""The most enrolled workers: half of the default ``nodes_max``, so that other nodes can always register."""
RAISED_SINCE = 9
ENROLLED_PER_TOKEN_MAX = 1024
"""The most workers of one join token, so that a stolen one leaves room for the other join tokens."""
ABSENT_MS = 7 * 86_400_000
"""How long an enrolled worker's token outlives its node: a machine may be off for a week."""
PRUNED_MAX = 64
"""The most expired tokens that one command removes."""
SUSPENDED = "is suspended since a restore, until an admin has run: ringraft token confirm"
NEW_TOKEN = "make a new one with: ringraft token create join"

Records = dict[RecordId, Any]


def token_id_of(node_id: str) -> str:
    """The id of an enrolled worker's token. It derives from the node id, so each finds the other without an index."""
    return hashlib.sha256(node_id.lower().encode()).hexdigest()[:16]


def enrolled_max(tables: ClusterTables) -> int:
    """The most enrolled workers. A higher ``nodes_max`` raises it."""
    if tables.version >= RAISED_SINCE and tables.limits.nodes_max > Limits().nodes_max:
        return tables.limits.nodes_max // 2
    return ENROLLED_MAX


def token_of(tables: ClusterTables, node_id: str) -> TokenRecord | None:
    """The token of an enrolled worker; None for any other node."""
    found = tables.tokens.get(token_id_of(node_id))
    return found if found is not None and found.join_id else None


@decides(ops.Enrol)
def enrol(tables: ClusterTables, op: ops.Enrol, at: EntryContext) -> Decision | Rejected:
    """Give a worker its token. A repeat changes nothing, whatever has become of the join token."""
    token_id = token_id_of(op.node_id)
    answer = Done({"status": "enrolled", "node_id": op.node_id, "token_id": token_id})
    if is_enrolled(tables, op, at.wall_ms):
        return Decision(answer)
    if (refused := refusal(tables, op, at.wall_ms)) is not None:
        return refused
    join = tables.tokens[op.join_id]
    leaving = _room_for(tables, join, at.wall_ms)
    assert leaving is not None
    # Another node may have the id of an expired token by now.
    records = _without_settings(tables, {one.node_id.lower() for one in leaving} - tables.nodes.keys())
    records |= {("token", one.token_id): None for one in leaving}
    records["token", join.token_id] = replace(join, used=join.used + 1)
    by = f"join:{join.token_id}"
    records["token", token_id] = TokenRecord(
        token_id, op.sha256, "worker", op.node_id, "", at.wall_ms, at.wall_ms + ABSENT_MS, by, join_id=join.token_id,
        is_trusted=join.is_trusted,
    )  # fmt: skip
    event = ("TOKEN_CREATED", {"token_id": token_id, "role": "worker", "node_id": op.node_id, "by": by})
    return Decision(answer, events=(event,), records=records)


def is_enrolled(tables: ClusterTables, op: ops.Enrol, wall_ms: int) -> bool:
    """Whether the worker of ``op`` already has its token, and that is valid."""
    own = token_of(tables, op.node_id)
    return own is not None and own.sha256 == op.sha256 and own.is_valid(wall_ms)


def refusal(tables: ClusterTables, op: ops.Enrol, wall_ms: int) -> Rejected | None:
    """Why a worker that is not enrolled cannot enrol; None if it can. The member ``reason`` has one word for it."""
    own = token_of(tables, op.node_id)
    if own is not None and own.is_revoked and own.sha256 == op.sha256:
        return _refused("worker_revoked", f"the token {own.token_id} of the worker {op.node_id} was revoked")
    if (refused := join_refusal(tables, op.join_id, op.join_sha256, wall_ms)) is not None:
        return refused
    join = tables.tokens[op.join_id]
    if join.is_used_up:
        message = f"the join token {join.token_id} is used up: it has enrolled {join.used} of {join.uses_max} workers"
        return _refused("used_up", f"{message}; {NEW_TOKEN}")
    if join.node_id and join.node_id != op.node_id:
        return _refused("other_node", f"the join token {join.token_id} is for {join.node_id}, not for {op.node_id}")
    is_returning = own is not None and own.sha256 == op.sha256
    if not is_returning and is_taken(tables, op.node_id, join, wall_ms):
        return _refused("node_id_taken", f"the cluster already has a node {op.node_id}", "conflict")
    if _room_for(tables, join, wall_ms) is None:
        message = (
            f"the limit of {ENROLLED_PER_TOKEN_MAX} workers for one join token, or of {enrolled_max(tables)} for all, "
            "is reached: use another join token, or revoke one with --workers"
        )
        return _refused("full", message, "queue_full")
    return None


def join_refusal(tables: ClusterTables, token_id: str, sha256: bytes, wall_ms: int) -> Rejected | None:
    """Why this join token is wrong, revoked or expired; None if it is none of these. It may still be used up."""
    join = tables.tokens.get(token_id)
    if join is None or join.role != JOIN or join.sha256 != sha256:
        return _refused("wrong", f"the join token is wrong: this cluster does not know it; {NEW_TOKEN}")
    if join.is_revoked:
        return _refused("revoked", f"the join token {token_id} was revoked; {NEW_TOKEN}")
    if join.is_expired(wall_ms):
        return _refused("expired", f"the join token {token_id} expired at {rfc3339(join.expires_wall_ms)}; {NEW_TOKEN}")
    if join.is_suspended:
        return _refused("suspended", f"the join token {token_id} {SUSPENDED}")
    return None


def tokens_naming(tables: ClusterTables, node_id: str) -> list[TokenRecord]:
    """The workers' tokens for this node, and the join tokens that enrol only it."""
    return [tables.tokens[token_id] for token_id in sorted(tables.indexes.node_tokens.get(node_id.lower(), ()))]


def trust_of(tables: ClusterTables, node_id: str) -> bool | None:
    """Whether all tokens of a node are trusted; None if it has none, and so has the cluster secret."""
    if (enrolled := token_of(tables, node_id)) is not None and not enrolled.is_trusted:
        return False
    own = [one.is_trusted for one in tokens_naming(tables, node_id) if one.role == "worker"]
    return all(own) if own else None


def index_token(indexes: Indexes, old: TokenRecord | None, new: TokenRecord | None) -> None:
    """Index a token that is added, changed or removed."""
    if old is not None and (name := old.node_id.lower()):
        del indexes.node_tokens[name][old.token_id]
        if not indexes.node_tokens[name]:
            del indexes.node_tokens[name]
    if new is not None and new.node_id:
        indexes.node_tokens.setdefault(new.node_id.lower(), {})[new.token_id] = None


def is_taken(tables: ClusterTables, node_id: str, join: TokenRecord, wall_ms: int) -> bool:
    """Whether the cluster knows this node id, or a valid token other than ``join`` reserves it.

    An administrator made a join token with a node id for that id, so it may replace a worker that is down.
    """
    name, own_id = node_id.lower(), token_id_of(node_id)
    node = tables.nodes.get(name)
    if (
        name in tables.voters
        or name in tables.indexes.leases
        or (node is not None and (node.is_up or not join.node_id))
    ):
        return True
    rivals = [*tokens_naming(tables, name), tables.tokens.get(own_id)]
    return any(one is not None and one.token_id != join.token_id and not has_ended(one, wall_ms) for one in rivals)


def has_ended(token: TokenRecord, wall_ms: int) -> bool:
    """Whether a token is revoked, expired or used up."""
    return token.is_used_up or not token.is_valid(wall_ms)


def room_for_join_token(tables: ClusterTables, wall_ms: int) -> list[TokenRecord] | None:
    """The join tokens that go when another is made: expired ones, or at the limit one that has ended.

    None if that makes no room.
    """
    joins = [one for one in tables.tokens.values() if one.role == JOIN]
    expired = sorted((one for one in joins if one.is_expired(wall_ms)), key=_absence)[:PRUNED_MAX]
    if expired or len(joins) < JOIN_TOKENS_MAX:
        return expired
    # Pools make a token for each machine. Those go first, because nobody will paste one again.
    ended = [(not one.node_id, one.created_wall_ms, one.token_id) for one in joins if has_ended(one, wall_ms)]
    return [tables.tokens[min(ended)[-1]]] if ended else None


def _room_for(tables: ClusterTables, join: TokenRecord, wall_ms: int) -> list[TokenRecord] | None:
    """The workers' tokens that go when ``join`` enrols another: expired ones, and at a limit the longest absent.

    None if that makes no room. A worker that has only just enrolled or left does not count as absent.
    """
    enrolled = [one for one in tables.tokens.values() if one.join_id]
    own = [one for one in enrolled if one.join_id == join.token_id]
    leaving = sorted((one for one in enrolled if one.is_expired(wall_ms)), key=_absence)[:PRUNED_MAX]
    crowded = own if len(own) >= ENROLLED_PER_TOKEN_MAX else enrolled if len(enrolled) >= enrolled_max(tables) else None
    if crowded is None:
        return leaving
    recent_ms = wall_ms + ABSENT_MS - tables.limits.retention_ms
    absent = [one for one in crowded if one.is_revoked or one.is_expired(recent_ms)]
    return [*leaving, min(absent, key=_absence)] if absent else None


def _absence(token: TokenRecord) -> tuple[int, str]:
    return token.expires_wall_ms or 0, token.token_id


def _removal(tables: ClusterTables, own: TokenRecord) -> Records:
    """The records that remove an enrolled worker's token, its drain and its limits."""
    return _without_settings(tables, {own.node_id.lower()}) | {("token", own.token_id): None}


def _without_settings(tables: ClusterTables, names: set[str]) -> Records:
    records: Records = {("drained", name): None for name in sorted(names) if name in tables.drained}
    records |= {("node_limit", key): None for key in sorted(key for key in tables.node_limits if key[0] in names)}
    return records


def revocation(tables: ClusterTables, tokens: Iterable[TokenRecord], at: EntryContext) -> Records:
    """The records of revoked join tokens and enrolled workers' tokens."""
    tokens = list(tokens)
    records = _without_settings(tables, {one.node_id.lower() for one in tokens if one.join_id})
    for one in tokens:
        expires_wall_ms = at.wall_ms + ABSENT_MS if one.join_id else one.expires_wall_ms
        records["token", one.token_id] = replace(one, is_revoked=True, expires_wall_ms=expires_wall_ms)
    return records


def dismissal(tables: ClusterTables, node_id: str, at: EntryContext) -> Records:
    """The records for a machine that is given back: its join token is revoked, and its own token is removed."""
    own = token_of(tables, node_id)
    joins = [one for one in tokens_naming(tables, node_id) if one.role == JOIN]
    records = revocation(tables, sorted(joins, key=_absence), at)
    return records if own is None else records | _removal(tables, own)


def after_return(tables: ClusterTables, name: str, at: EntryContext) -> Records:
    """The record that ends the expiry of an enrolled worker's token, because its node is known now."""
    own = token_of(tables, name)
    if own is None or own.expires_wall_ms is None or not own.is_valid(at.wall_ms):
        return {}
    return {("token", own.token_id): replace(own, expires_wall_ms=None)}


def after_forgetting(tables: ClusterTables, name: str, at: EntryContext) -> Records:
    """The records that start the expiry of an enrolled worker's token. A drained one is removed with its drain."""
    own = token_of(tables, name)
    if own is None or own.is_revoked:
        return {}
    if name in tables.drained:
        return _removal(tables, own)
    return {("token", own.token_id): replace(own, expires_wall_ms=at.wall_ms + ABSENT_MS)}


def is_gone_for_good(tables: ClusterTables, name: str, at: EntryContext) -> bool:
    """Whether a down node is an enrolled worker that has been away for as long as its token would last."""
    return token_of(tables, name) is not None and at.wall_ms - tables.nodes[name].changed_wall_ms >= ABSENT_MS


def _refused(reason: str, detail: str, code: str = "forbidden") -> Rejected:
    return Rejected(code, detail, members={"reason": reason})
