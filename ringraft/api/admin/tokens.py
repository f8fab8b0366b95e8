"""Routes that create, list, revoke and confirm API tokens."""

from __future__ import annotations

import json
import secrets
from dataclasses import asdict
from functools import partial
from heapq import nsmallest
from typing import cast

from ringraft.access.join_token import JoinToken
from ringraft.api.server.forward import Forwarded
from ringraft.api.server.leader import commit_verb, submit
from ringraft.api.server.route import Answer, Call, Consistency, Reply, Route
from ringraft.api.server.verbs import Body, Verb
from ringraft.api.server.voters import join_target
from ringraft.auth.principals import Principal, Role
from ringraft.auth.problems import Problem
from ringraft.base.schema import Checker, Object
from ringraft.client.tokens import TOKEN_ID_BYTES, digest_of, make_token
from ringraft.requests.admin import NewToken, Revocation
from ringraft.requests.base import Paging
from ringraft.responses.admin import JoinFacts, Token, TokenCreated, TokenRevoked, TokenRole, TokensConfirmed
from ringraft.responses.parts import Page
from ringraft.state.cluster.decide.credential import ROLES
from ringraft.state.cluster.decide.enrolment import has_ended
from ringraft.state.commands import ConfirmTokens, CreateToken, Op, RevokeToken
from ringraft.state.records import JOIN, TokenRecord
from ringraft.state.view import rfc3339

CREATE, REVOKE = NewToken.schema(), Revocation.schema()
_Form = tuple[list[str], dict[str, object]]
"""The required fields, and the schemas of some."""
_BY_ROLE: tuple[_Form, ...] = (
    (["node_id"], {"role": {"const": "worker"}, "uses": False}),
    ([], {"role": {"const": JOIN}}),
    ([], {"role": {"enum": [role for role in ROLES if role not in ("worker", JOIN)]},
          "node_id": False, "uses": False, "trusted": False}),
)  # fmt: skip
_BY_ORIGIN: tuple[_Form, ...] = (([], {"token_id": False, "sha256": False}), (["token_id", "sha256"], {}))
FORMS = tuple(
    {"required": ["role", *role_needs, *origin_needs], "properties": of_role | of_origin}
    for role_needs, of_role in _BY_ROLE
    for origin_needs, of_origin in _BY_ORIGIN
)
"""Only worker and join tokens have a node id. A token is generated either by the server or by the client."""


def _create(body: Body, principal: Principal) -> Op:
    token = NewToken.of(body)
    return CreateToken(
        token_id=token.token_id,
        sha256=bytes.fromhex(token.sha256),
        role=token.role,
        node_id=token.node_id or "",
        name=token.name,
        ttl_ms=None if token.expires_in_s is None else max(1, round(token.expires_in_s * 1000)),
        by=principal.name,
        uses=token.uses,
        is_trusted=token.trusted,
    )


def _revoke(body: Body, principal: Principal) -> Op:
    asked = Revocation.of(body)
    return RevokeToken(asked.token_id, principal.name, asked.workers)


CREATED = Verb("tokens", Role.ADMIN, True, False, Checker(CREATE), _create)
REVOKED = Verb("tokens/revoke", Role.ADMIN, True, False, Checker(REVOKE), _revoke)
CONFIRMED = Verb("tokens/confirm", Role.ADMIN, True, False, Checker(Object({})), lambda *_: ConfirmTokens())


async def create(call: Call) -> Reply:
    """Generate a token, or register one that the client generated."""
    asked = call.body_as(NewToken)
    if call.service.credentials.is_open and asked.role != JOIN:
        raise Problem("conflict", "this cluster has no secret, so it does not use tokens; set auth.secret_file first")
    if bool(asked.token_id) != bool(asked.sha256):
        raise Problem("invalid_field", "send both token_id and sha256, or neither to have a token generated")
    token, body, sha256 = None, call.body, asked.sha256
    if not sha256:
        token_id = secrets.token_hex(TOKEN_ID_BYTES)
        token = make_token(token_id)
        sha256 = digest_of(token).hex()
        body = {**body, "token_id": token_id, "sha256": sha256}
    # A retry is the same request even though it generates another token.
    keyed = {name: value for name, value in call.body.items() if name not in ("token_id", "sha256")}
    command = call.command(CREATED, _create(body, call.principal), keyed)
    outcome = await submit(call, command, Forwarded("POST", "/admin/tokens", {}, body), CREATED)
    if isinstance(outcome, Reply):
        if outcome.status != 200 or call.is_forwarded:
            return outcome
        fields: TokenCreated = json.loads(outcome.body)
    else:
        value = outcome.value
        expires_at = value["expires_at_wall_ms"]
        fields = {
            "token_id": value["token_id"],
            "token": None,
            "sha256": value["sha256"].hex(),
            "role": asked.role,
            "node_id": asked.node_id,
            "expires_at": rfc3339(expires_at),
        }
        if asked.role == JOIN:
            fields["join"] = cast(JoinFacts, asdict(join_target(call.node)))
    # A retry gets the first token's id, but never the token itself.
    is_first = fields["sha256"] == sha256
    if not is_first and token is None and not call.is_forwarded:
        raise Problem("idempotency_mismatch", "the idempotency key was used for another token; use a new key")
    if token is not None and "join" in fields:
        token = JoinToken.from_answer(fields, token).encode()
    headers = outcome.headers if isinstance(outcome, Reply) else {}
    fields["token"] = token if is_first else None
    return Reply(fields, headers=headers)


async def tokens(call: Call) -> Page[Token]:
    """Return a page of tokens, sorted by id."""
    query = call.query_as(Paging)
    cursor, limit = query.cursor, query.limit
    stored = call.node.replica.machine.tables.tokens
    wall_ms = call.service.wall_ms()
    listed = (name for name, one in stored.items() if _is_listed(one, wall_ms))
    found = nsmallest(limit + 1, (one for one in listed if cursor is None or one > cursor))
    rows = [_view(call, stored[one]) for one in found[:limit]]
    return {"items": rows, "next_cursor": found[limit - 1] if len(found) > limit else None}


def _is_listed(one: TokenRecord, wall_ms: int) -> bool:
    """False for a token that the state keeps only to explain a refusal."""
    if one.role == JOIN and one.node_id:
        return not has_ended(one, wall_ms)
    return one.is_valid(wall_ms) if one.join_id else not one.is_revoked


def _view(call: Call, token: TokenRecord) -> Token:
    shown: Token = {
        "token_id": token.token_id,
        "role": cast(TokenRole, token.role),
        "node_id": token.node_id or None,
        "name": token.name or None,
        "created_at": rfc3339(token.created_wall_ms),
        "expires_at": rfc3339(token.expires_wall_ms),
        "is_expired": token.is_expired(call.service.wall_ms()),
        "by": token.by,
    }
    if token.is_trusted:
        shown["trusted"] = True
    if token.is_suspended:
        shown["is_suspended"] = True
    return {**shown, "uses": token.uses_max, "used": token.used} if token.role == JOIN else shown


def routes() -> list[Route]:
    return [
        Route("GET", "/admin/tokens", tokens, (Role.ADMIN,), "List tokens", "admin",
              answers=[Answer(200, "A page, sorted by id. The tokens themselves cannot be read.", Page[Token])],
              query=Paging.schema(), consistency=Consistency.STALE),
        Route("POST", "/admin/tokens", create, (Role.ADMIN,), "Create a token", "admin", writes=True, body=CREATE,
              body_forms=FORMS,
              answers=[Answer(200, "The token is valid on every node. `token` is returned only once, and is null for "
                                   "a retry. For the role `join` it is the whole join token.", TokenCreated)],
              problems=("conflict", "idempotency_mismatch", "queue_full"),
              body_example={"role": "worker", "node_id": "w1", "expires_in_s": 2_592_000}),
        Route("POST", "/admin/tokens/revoke", partial(commit_verb, verb=REVOKED), (Role.ADMIN,), "Revoke a token",
              "admin", writes=True, body=REVOKE,
              answers=[Answer(200, "The token is revoked.", TokenRevoked)],
              problems=("not_found", "idempotency_mismatch", "queue_full"), body_example={"token_id": "4c1f09ab77"}),
        Route("POST", "/admin/tokens/confirm", partial(commit_verb, verb=CONFIRMED), (Role.ADMIN,),
              "Confirm the tokens that a restore has suspended", "admin", writes=True, body=Object({}),
              body_required=False, body_example={},
              doc="First revoke those that were revoked after the backup was made.",
              answers=[Answer(200, "The tokens are accepted again.", TokensConfirmed)],
              problems=("idempotency_mismatch", "queue_full", "upgrading")),
    ]  # fmt: skip
