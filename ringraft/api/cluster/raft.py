"""Routes that inspect the Raft log, and the endpoint of the Raft transport."""

from __future__ import annotations

import asyncio
from typing import Any, cast

from aiohttp import web

import ringraft
from ringraft.api.cluster.health import voters
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.consensus.base import LoggedEntry, SnapshotInfo, Unavailable
from ringraft.replica.replica import WaitersFull
from ringraft.requests.consensus import DigestQuery, LogQuery
from ringraft.responses.consensus import LogEntry, LoggedCommand, RaftLog, RaftStatus, Snapshot
from ringraft.responses.parts import Digest
from ringraft.state.commands import Add
from ringraft.state.encoding.versions import TAGS
from ringraft.state.model import Command
from ringraft.state.view import rfc3339
from ringraft.tls.channel import NotAVoter


async def raft_status(call: Call) -> RaftStatus:
    """Return this node's Raft status."""
    status = call.service.status()
    return {
        "node_id": status.node_id,
        "mode": call.node.consensus_mode,
        "role": status.role.value,
        "leader_id": status.acting_leader_id,
        "term": status.epoch.number,
        "generation": status.epoch.generation,
        "commit_index": status.commit_index,
        "applied_index": status.applied_index,
        "last_index": status.last_index,
        "snapshot_index": status.snapshot_index,
        "log_bytes": status.log_bytes,
        "has_quorum": status.has_quorum,
        "leader_contact_s": status.leader_contact_s,
        "election_timeout": {
            "min_ms": status.timeouts.min_ms,
            "max_ms": status.timeouts.max_ms,
            "bound_ms": status.timeouts.bound_ms,
            "is_lengthened": status.timeouts.delay is not None,
            "reason": status.timeouts.reason,
        },
        "sync_p99_ms": call.node.metrics.sync_p99_ms(),
        "version": ringraft.__version__,
        "voters": voters(call),
    }


async def raft_digest(call: Call) -> Digest:
    """Return the state digest, at the requested log index if the query has one."""
    index = call.query_as(DigestQuery).index
    replica = call.node.replica
    if index is not None:
        if replica.machine.index < index:
            try:
                is_reached = await replica.wait_index(index, timeout_s=call.left_s())
            except WaitersFull as error:
                raise Problem("rate_limited", str(error)) from None
            if not is_reached:
                raise Problem(
                    "not_reached",
                    f"index {index} is not applied on this node yet; the applied index is {replica.machine.index}",
                    members={"index": replica.machine.index},
                )
        if replica.machine.index > index:
            raise Problem(
                "digest_passed",
                f"index {index} is behind the applied index {replica.machine.index}, and old digests are not kept",
                members={"index": replica.machine.index},
            )
    return {"index": replica.machine.index, "sha256": replica.machine.digest()}


async def connect(call: Call) -> web.StreamResponse:
    """Accept another voter's Raft connection.

    Its messages are read only after it has proved its node id and that it knows the cluster secret.
    """
    if call.request.headers.get("Upgrade", "").lower() != "websocket":
        raise Problem("bad_json", "this route is a WebSocket for other voters")
    if call.node.consensus is None:
        raise Problem("not_found", "this node is not a voter and accepts no Raft connections")
    try:
        response: web.StreamResponse = await call.node.consensus.accept_peer(call.request)
    except NotAVoter:
        # Abort without a response. None of the peer's Raft messages were read.
        if call.request.transport is not None:
            call.request.transport.abort()
        return web.Response(status=403)
    return response


async def raft_log(call: Call) -> RaftLog:
    """Return entries of this node's log, including uncommitted ones."""
    consensus = call.node.consensus
    status = call.service.status()
    query = call.query_as(LogQuery)
    first_index = consensus.first_index()
    begin = max(first_index, status.last_index - query.limit + 1 if query.from_ is None else query.from_)
    logged = await consensus.read_log(begin, query.limit)
    next_index = logged[-1].index + 1 if logged else begin
    return {
        "node_id": status.node_id,
        "first_index": first_index,
        "last_index": status.last_index,
        "commit_index": status.commit_index,
        "applied_index": status.applied_index,
        "snapshot_index": status.snapshot_index,
        "items": [entry_view(one) for one in logged],
        "next": next_index if next_index <= status.last_index else None,
    }


def entry_view(logged: LoggedEntry) -> LogEntry:
    """Summarise a log entry: its commands and the items or nodes that they concern, without payloads."""
    entry = logged.entry
    commands = () if entry is None else entry.commands
    return {
        "index": logged.index,
        "term": logged.term,
        "bytes": logged.size_bytes,
        "epoch": None if entry is None else {"generation": entry.epoch.generation, "number": entry.epoch.number},
        "log_ms": None if entry is None else entry.log_ms,
        "at": None if entry is None else rfc3339(entry.wall_ms),
        "commands": [command_view(command) for command in commands[:COMMANDS_SHOWN]],
        "commands_total": len(commands),
    }


def command_view(command: Command) -> LoggedCommand:
    """Summarise a command in the Raft log: its kind, the ids that it names and its idempotency key."""
    op = command.op
    named = op.item if isinstance(op, Add) else op
    ids = {name: value for name in COMMAND_IDS if (value := getattr(named, name, None)) is not None}
    view = cast(LoggedCommand, {"kind": TAGS[type(op)], **ids})
    several = getattr(op, "items", None) or getattr(op, "leases", None)
    if several is not None:
        view["count"] = len(several)
        view["work_ids"] = [one.work_id for one in several[:COMMANDS_SHOWN] if hasattr(one, "work_id")]
    if command.key is not None:
        view["key"] = command.key.key
    return view


async def raft_snapshot(call: Call) -> Snapshot:
    """Take a snapshot now. A retry with the same idempotency key returns the same snapshot."""
    try:
        async with asyncio.timeout(call.left_s()):
            snapshot = await _snapshot_once(call)
    except TimeoutError:
        raise Problem("not_reached", "the snapshot did not finish in time and is still being written; retry") from None
    except Unavailable as error:
        raise Problem(error.code, str(error)) from None
    return {
        "node_id": call.service.node_id,
        "index": snapshot.index,
        "bytes": snapshot.size_bytes,
        "ms": snapshot.took_ms,
    }


async def _make_snapshot(consensus: Any) -> SnapshotInfo:
    snapshot: SnapshotInfo = await consensus.snapshot()
    return snapshot


async def _snapshot_once(call: Call) -> SnapshotInfo:
    tasks = call.service.snapshots
    name = (call.principal.name, call.key or "")
    task = tasks.get(name) if call.key is not None else None
    if task is None or (task.done() and (task.cancelled() or task.exception() is not None)):
        task = asyncio.get_running_loop().create_task(_make_snapshot(call.node.consensus))
        if call.key is None:
            return await task
        tasks[name] = task
        while len(tasks) > SNAPSHOT_KEYS_MAX:
            del tasks[next(iter(tasks))]
    # A retry waits for the same snapshot, even if the first request has timed out.
    return await asyncio.shield(task)


SNAPSHOT_KEYS_MAX = 64
"""The number of snapshot idempotency keys that a node remembers."""
COMMANDS_SHOWN = 64
"""The number of commands per log entry, and of items per command, that ``/raft/log`` lists."""
COMMAND_IDS = (
    "work_id", "work_type", "group", "node_id", "token", "incarnation", "up", "max_items", "leader_id", "formation_id",
)  # fmt: skip
"""The command fields that ``/raft/log`` shows."""


def routes() -> list[Route]:
    return [
        Route("GET", "/raft/status", raft_status, (Role.READER,), "Get this node's Raft status", "raft",
              answers=[Answer(200, "The Raft status.", RaftStatus)], consistency=Consistency.STALE),
        Route("GET", "/raft/digest", raft_digest, (Role.READER,), "Get a hash of the replicated state", "raft",
              answers=[Answer(200, "The digest. It is equal on all nodes at the same index.", Digest)],
              problems=("not_reached", "digest_passed", "rate_limited"), consistency=Consistency.STALE,
              query=DigestQuery.schema()),
        Route("GET", "/raft/log", raft_log, (Role.READER,), "List entries of this node's log", "raft",
              answers=[Answer(200, "Entries, oldest first. Without `from`, the newest entries.", RaftLog)],
              consistency=Consistency.STALE, query=LogQuery.schema()),
        Route("POST", "/raft/snapshot", raft_snapshot, (Role.ADMIN,), "Take a snapshot", "raft",
              answers=[Answer(200, "The snapshot is on this node's disk.", Snapshot)],
              problems=("not_reached", "starting", "shutting_down"), is_keyed=True),
        Route("GET", "/raft/connect", connect, (Role.OPEN,), "Open a Raft connection from another voter", "raft",
              upgrades=True, is_local=True,
              doc="No bearer token is needed: the connection is authenticated by a challenge and response under the "
                  "cluster secret."),
    ]  # fmt: skip
