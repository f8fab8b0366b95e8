"""Routes of named locks with fencing tokens, and of the leader lease, which has the name ``leader``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, cast

from ringraft.api.server.context import LeaderLease
from ringraft.api.server.leader import commit_verb
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.server.verbs import Body, Verb
from ringraft.auth.principals import Principal, Role
from ringraft.auth.problems import Problem
from ringraft.base.schema import Checker, Number
from ringraft.consensus.base import Unavailable
from ringraft.requests.base import Paging, RequestSchema
from ringraft.requests.locks import LEADER, HeldLock, LockAcquisition, LockQuery, LockRenewal, NamedLock
from ringraft.responses.parts import Page
from ringraft.responses.scheduling import Lock, LockGrant, LockReleased
from ringraft.state.commands import LockRelease, LockRenew, LockRequest, Op
from ringraft.state.model import Limits
from ringraft.state.records import LockRecord


def leader_lease(call: Call) -> LeaderLease:
    """Return this voter's leader lease interface. Raises Problem if the caller is no peer or the mode has no lease."""
    if not call.principal.may((Role.PEER,)):
        raise Problem("forbidden", f"the lease named {LEADER} is reserved for voters; choose another name for a lock")
    lease = call.node.leader_lease
    if lease is None:
        mode = call.node.consensus_mode
        message = f"mode {mode} has no leader lease; use POST /election/start to change the leader"
        raise Problem("not_in_this_mode", f"{message}, or choose another name if you want a lock")
    return lease


async def ask_leader_lease(call: Call, verb: str) -> Mapping[str, Any]:
    """Request, renew or release the leader lease at this voter. Raises Problem."""
    lease = leader_lease(call)
    try:
        return await {"request": lease.request, "renew": lease.renew, "release": lease.release}[verb](call.body)
    except Unavailable as error:
        raise Problem(error.code, str(error)) from None


async def _serve_leader(call: Call, verb: str) -> LockGrant | LockReleased:
    response = await ask_leader_lease(call, verb)
    if response.get("granted") is False:
        is_over = verb != "request" and (
            response["holder"] is None or response["epoch"] != call.body_as(HeldLock).token
        )
        message = (
            f"this voter has granted the leader lease to {response['holder'] or 'nobody'}, and its newest epoch is "
            f"{response['epoch']}"
        )
        raise Problem("stale_token" if is_over else "lease_held", message, members={"name": LEADER, **response})
    return cast("LockGrant | LockReleased", {"name": LEADER, **response})


class Locks:
    """The handlers that request, renew and release locks, with schemas for the cluster's current limits."""

    def __init__(self, limits: Limits) -> None:
        ttl_s = Number(limits.lock_ttl_min_ms / 1000, limits.lock_ttl_max_ms / 1000)
        self.bodies: Mapping[str, RequestSchema] = {
            "request": LockAcquisition.schema(ttl_s=ttl_s),
            "renew": LockRenewal.schema(ttl_s=ttl_s),
            "release": HeldLock.schema(),
        }
        builds = {"request": _request, "renew": _renew, "release": _release}
        self.verbs = {
            verb: Verb(f"lease_{verb}", Role.WORKER, verb != "renew", False, Checker(self.bodies[verb]), build, _answer)
            for verb, build in builds.items()
        }

    async def serve(self, call: Call) -> LockGrant | LockReleased:
        """Request, renew or release a lock."""
        assert call.route is not None
        name = call.route.path.rpartition("/")[2]
        if call.body_as(NamedLock).name.lower() == LEADER:
            return await _serve_leader(call, name)
        return cast("LockGrant | LockReleased", await commit_verb(call, self.verbs[name]))


def _request(body: Body, principal: Principal) -> Op:
    lock = LockAcquisition.of(body)
    principal.check_node(lock.holder)
    return LockRequest(lock.name, lock.holder, round(lock.ttl_s * 1000), lock.lease_id)


def _renew(body: Body, principal: Principal) -> Op:
    lock = LockRenewal.of(body)
    ttl_ms = None if lock.ttl_s is None else round(lock.ttl_s * 1000)
    return LockRenew(lock.name, lock.token, _holder(lock, principal), lock.lease_id, ttl_ms)


def _release(body: Body, principal: Principal) -> Op:
    lock = HeldLock.of(body)
    return LockRelease(lock.name, lock.token, _holder(lock, principal), lock.lease_id)


def _holder(lock: HeldLock, principal: Principal) -> str | None:
    holder = lock.holder or principal.node_id
    if holder is not None:
        principal.check_node(holder)
    return holder


def _answer(value: Mapping[str, Any], _items: object, _body: Body) -> Mapping[str, object]:
    return {name: one for name, one in value.items() if name != "expires_in_ms"} | {
        "expires_in_s": value["expires_in_ms"] / 1000
    }


async def lease_status(call: Call) -> Lock:
    """Return the holder of a lock or of the leader lease, and the time left."""
    name = call.query_as(LockQuery).name
    if name.lower() == LEADER:
        return _leader_view(call)
    lock = call.node.replica.machine.lock(name)
    if lock is None:
        return {"name": name, "holder": None, "token": None, "expires_in_s": 0.0}
    return _view(call, lock)


def _view(call: Call, lock: LockRecord) -> Lock:
    left_ms = max(0, lock.expires_log_ms - call.node.replica.log_now_ms())
    return {"name": lock.name, "holder": lock.holder, "token": lock.token, "expires_in_s": left_ms / 1000}


def _leader_view(call: Call) -> Lock:
    """Show the current leader in the form of a lease. Leadership is never derived from this response."""
    status = call.service.status()
    election_s = status.timeouts.max_ms / 1000
    holder, lease = status.acting_leader_id, call.node.leader_lease
    left_s = 0.0 if holder is None else max(0.0, election_s - (status.leader_contact_s or 0.0))
    if lease is not None and holder is not None:
        left_s = lease.left_s()
    return {"name": LEADER, "holder": holder, "epoch": status.epoch.number, "expires_in_s": round(left_s, 3)}


async def locks(call: Call) -> Page[Lock]:
    """Return a page of the held locks, sorted by name."""
    query = call.query_as(Paging)
    held, next_cursor = call.node.replica.machine.locks(cursor=query.cursor, limit=query.limit)
    return {"items": [_view(call, lock) for lock in held], "next_cursor": next_cursor}


def routes(limits: Limits) -> list[Route]:
    verbs = Locks(limits)
    own = {"name": "train-hex8", "token": 184320}

    def verb(name: str, summary: str, example: Any, answer: Answer, *problems: str) -> Route:
        return Route("POST", f"/lease/{name}", verbs.serve, (Role.SUBMITTER, Role.WORKER, Role.PEER), summary, "lease",
                     answers=[answer], problems=("lease_held", "not_in_this_mode", "conflict", *problems),
                     body=verbs.bodies[name], body_example=example, writes=True)  # fmt: skip

    def read(path: str, handler: Any, summary: str, answer: Answer, **more: Any) -> Route:
        return Route("GET", path, handler, (Role.READER,), summary, "lease", answers=[answer], **more)

    return [
        verb("request", "Acquire a lock", {"name": "train-hex8", "holder": "w1", "ttl_s": 30},
             Answer(200, "The lock is held. The TTL starts no earlier than the time the request was sent.", LockGrant),
             "queue_full", "idempotency_mismatch"),
        verb("renew", "Renew a lock", own,
             Answer(200, "The lock is held for the TTL from now.", LockGrant), "stale_token"),
        verb("release", "Release a lock", own,
             Answer(200, "The lock is no longer held with this token.", LockReleased),
             "stale_token", "idempotency_mismatch"),
        read("/lease/status", lease_status, "Get the holder of a lock or of the leader lease",
             Answer(200, "The holder, or null if there is none.", Lock),
             query=LockQuery.schema(), consistency=Consistency.LINEARIZABLE),
        read("/lease/locks", locks, "List held locks",
             Answer(200, "A page, sorted by name.", Page[Lock]),
             query=Paging.schema(), consistency=Consistency.STALE),
    ]  # fmt: skip
