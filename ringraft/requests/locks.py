"""Requests about locks. Without a ``name``, they are about the leader lease."""

from typing import Annotated

from ringraft.base.schema import NAME, Field
from ringraft.requests.base import AT_RUN_TIME, Request
from ringraft.requests.leases import Token

LEADER = "leader"
"""The name of the leader lease. No lock can have this name, in any letter case."""


class NamedLock(Request):
    name: Annotated[str, Field(NAME, "The lock's name. `{default}`, the default, is the leader lease.")] = LEADER


class LockAcquisition(NamedLock, kw_only=True):
    holder: Annotated[str, Field(NAME, "The holder. A worker token must use its own node id.")]
    ttl_s: Annotated[float, Field(AT_RUN_TIME)]
    lease_id: Annotated[
        str | None,
        Field(
            NAME, "An id that the caller picks for this acquisition. A retry with it gets the same token.", refers=True
        ),
    ] = None


class HeldLock(NamedLock, kw_only=True):
    token: Annotated[int, Field(Token(), "The token returned with the lock.", missing_code="token_required")]
    holder: Annotated[str | None, Field(NAME, "If given, it must be the current holder.", refers=True)] = None
    lease_id: Annotated[
        str | None, Field(NAME, "If given, it must be the id that the lock was acquired with.", refers=True)
    ] = None


class LockRenewal(HeldLock, kw_only=True):
    ttl_s: Annotated[
        float | None, Field(AT_RUN_TIME, "The new duration, from now. Default: the duration first requested.")
    ] = None


class LockQuery(Request):
    name: Annotated[str, Field(NAME, "A lock's name. Default: `{default}`.")] = LEADER
