"""Stored secrets, and which of them count as a worker's. ``api/work/secrets.py`` explains them as a whole."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import replace
from functools import lru_cache

import msgpack

from ringraft.state.cluster import commands as ops
from ringraft.state.cluster.records import ClusterTables, SecretRecord
from ringraft.state.model import Done, Rejected
from ringraft.state.payloads import unpacked_map
from ringraft.state.queue.decide.control import key_lifetime
from ringraft.state.queue.decision import Decision, EntryContext, decides

STORED_MAX = 128
"""Each is part of every snapshot."""
ALLOWED = "allow_secrets"
"""The key of a worker's packed offer that lists the stored secrets which it may get."""
EVERY_SECRET = "*"


@decides(ops.SetSecret)
def set_secret(tables: ClusterTables, op: ops.SetSecret, at: EntryContext) -> Decision | Rejected:
    is_new = op.name not in tables.secrets
    if is_new and len(tables.secrets) >= STORED_MAX:
        return Rejected("conflict", f"{STORED_MAX} secrets are stored, which is the limit; remove one first")
    return Decision(
        Done({"status": "added" if is_new else "replaced", "name": op.name}),
        records={("secret", op.name): SecretRecord(op.name, op.sealed, op.by, at.wall_ms)},
        key_lifetime=key_lifetime(tables, at),
    )


@decides(ops.RemoveSecret)
def remove_secret(tables: ClusterTables, op: ops.RemoveSecret, at: EntryContext) -> Decision | Rejected:
    if op.name not in tables.secrets:
        return Rejected("not_found", f"there is no secret {op.name}; see ringraft secret list")
    answer = Done({"status": "removed", "name": op.name})
    return Decision(answer, records={("secret", op.name): None}, key_lifetime=key_lifetime(tables, at))


@decides(ops.ResealSecret)
def reseal_secret(tables: ClusterTables, op: ops.ResealSecret, at: EntryContext) -> Decision | Rejected:
    secret = tables.secrets.get(op.name)
    if secret is None or secret.sealed != op.basis:
        return Rejected("conflict", f"the secret {op.name} has changed meanwhile")
    return Decision(Done({}), records={("secret", op.name): replace(secret, sealed=op.sealed)})


@lru_cache(maxsize=4096)
def names_in(packed: bytes, key: str = "secrets") -> tuple[str, ...]:
    """Return the names under ``key`` of packed requirements or of a packed offer."""
    names = unpacked_map(packed).get(key)
    return tuple(name for name in names if isinstance(name, str)) if isinstance(names, list) else ()


def allowed_of(names: Iterable[str], allowed: Collection[str]) -> list[str]:
    """Return those of ``names`` that a value of ``worker.allow_secrets`` covers."""
    return [name for name in names if name in allowed or EVERY_SECRET in allowed]


def with_stored_secrets(tables: ClusterTables, offer: bytes) -> bytes:
    """Return a packed offer whose ``secrets`` also has the stored ones that the worker may get.

    So matching treats them like the worker's files, and an item waits while its secret is not set.
    """
    return _with_secrets(offer, tuple(tables.secrets)) if names_in(offer, ALLOWED) else offer


@lru_cache(maxsize=256)
def _with_secrets(offer: bytes, stored: tuple[str, ...]) -> bytes:
    names = {*names_in(offer), *allowed_of(stored, names_in(offer, ALLOWED))}
    packed: bytes = msgpack.packb(unpacked_map(offer) | {"secrets": sorted(names)})
    return packed
