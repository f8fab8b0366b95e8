"""Health and status routes. They never wait for another node."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping

import ringraft
from ringraft.api.cluster.distrust import distrust_view
from ringraft.api.cluster.machines import forgotten_members, shown_state, worker_capabilities
from ringraft.api.server.context import cluster_id_of
from ringraft.api.server.partition import is_cut_off, local_leader_id, voter_ids
from ringraft.api.server.route import Answer, Call, Consistency, Reply, Route
from ringraft.api.server.service import Service
from ringraft.auth.principals import Role
from ringraft.auth.problems import RETRY_AFTER_S
from ringraft.base.timeslice import in_slices
from ringraft.consensus.base import Role as LogRole
from ringraft.consensus.base import Status, VoterStatus
from ringraft.membership.base import Member
from ringraft.responses import parts
from ringraft.responses.cluster import ClusterStatus, ClusterSummary, Health, Leadership, Peer
from ringraft.scheduling.speeds import keeps_being_late, shown_per_dollar
from ringraft.settings.tree import NodeEntry
from ringraft.state.machine import StateMachine
from ringraft.state.model import Rejected
from ringraft.state.view import rfc3339, traffic_view
from ringraft.state.waiting.explain import out_of_service

SLICE_MS = 4
"""The time slice for computing the state digest without blocking the event loop."""

DISK_PERCENT_MAX = 95.0
"""Above this disk usage a node is degraded, because snapshots and the archive need space."""

READY = frozenset({"process", "log", "leader", "quorum", "voter", "cluster"})
"""The checks that ``/readyz`` requires."""

Check = tuple[str, bool, str]


def checks(service: Service) -> list[Check]:
    """Run the health checks. Returns (name, ok, detail) for each, the most important first."""
    out: list[Check] = []
    node = service.node
    is_up = not service.stopping.is_set()
    out.append(("process", is_up, "running" if is_up else "is shutting down"))
    if service.has_log:
        status = service.status()
        out.append(("log", True, f"applied {status.applied_index} of {status.last_index} entries"))
        if status.acting_leader_id is not None:
            out.append(("leader", True, status.acting_leader_id))
        else:
            contact_s = status.leader_contact_s
            since = "yet" if contact_s is None else f"for {contact_s:.1f} s"
            out.append(("leader", False, f"none known {since}"))
        out.append(
            ("quorum", status.has_quorum, "reached" if status.has_quorum else "no majority is in contact with a leader")
        )
        out.append(_voter_check(status, service.why_not_live()))
        if status.refusals:
            # With a leader, the fault is the other node's, which reports it.
            refusals = "; ".join(f"no link to {peer}: {why}" for peer, why in sorted(status.refusals.items()))
            out.append(("links", status.has_quorum, refusals))
        fault = node.archive.fault
        out.append(("archive", fault is None, f"finished items are not archived: {fault}" if fault else "writable"))
        if node.archive.is_lacking:
            progress = node.archive.copy_fault or f"{node.archive.copied_share:.0%} of the items are here"
            out.append(("history", False, f"is copying ratings and finished items from the other voters: {progress}"))
    else:
        leader = node.leader_url()
        out.append(("cluster", leader is not None, leader or node.membership.explain_no_leader()))
    disk = node.resources()["disk_percent"]
    if disk is not None:
        out.append(("disk", disk < DISK_PERCENT_MAX, f"{disk:.0f} % used"))
    if node.worker is not None:
        worker = node.worker.status()
        unhealthy, gpu_problems, notes = worker["unhealthy"], worker["gpu_problems"], worker["gpu_notes"]
        out.append(("machine", not unhealthy, "; ".join(unhealthy) or "healthy"))
        if gpu_problems or notes:
            out.append(("gpus", not gpu_problems, "; ".join([*gpu_problems, *notes])))
    if (store := node.objects) is not None:
        out.append(("store", store.fault is None, store.fault or store.url))
    out += [(name, False, detail) for name, detail in service.overload.failed_checks().items()]
    faults = node.loops.faults()
    out.append(("loops", not faults, "; ".join(faults) or "running"))
    return out


def _voter_check(status: Status, refusal: Rejected | None) -> Check:
    """Check that this node is a voter. A learner is not one yet."""
    if status.standing == "learner":
        behind = max(0, status.leader_last_index - status.applied_index)
        return ("voter", False, f"learner: catching up, {behind} entries behind")
    if status.standing == "fresh":
        return ("voter", False, "new: waiting for the other voters to start, or to be added to the cluster")
    if status.has_vote_floor:
        return ("voter", False, "the Raft log was truncated: waiting for a leader, or for all other voters")
    if status.standing == "member" and refusal is not None:
        return ("voter", False, f"{refusal.code}: {refusal.detail}")
    return ("voter", status.standing == "member", status.standing)


async def health(call: Call) -> Reply:
    """The health check for load balancers. It returns 503 only while the node is shutting down."""
    results = checks(call.service)
    is_unavailable = not results[0][1]
    is_healthy = all(ok for _, ok, _ in results)
    resources = call.node.resources()
    body: Health = {
        "status": "unavailable" if is_unavailable else "ok" if is_healthy else "degraded",
        "healthy": is_healthy,
        **_leadership(call),
        "at": rfc3339(round(time.time() * 1000)),
        "uptime_s": round(time.monotonic() - call.service.started_s, 3),
        "version": ringraft.__version__,
        "checks": [{"name": name, "ok": ok, "detail": detail} for name, ok, detail in results],
        "cpu_percent": resources["cpu_percent"],
        "memory_percent": resources["memory_percent"],
        "disk_percent": resources["disk_percent"],
        "gpus": resources["gpus"],
    }
    return Reply(body, 503 if is_unavailable else 200)


def _leadership(call: Call) -> Leadership:
    if not call.service.has_log:
        own = call.node.status_fields(call.node.membership.members())
        return {
            "node_id": call.service.node_id,
            "role": "worker",
            "leader_id": own.get("leader_id"),
            "local_leader_id": None,
            "has_quorum": own.get("has_quorum", False),
        }
    status = call.service.status()
    return {
        "node_id": call.service.node_id,
        "role": shown_role(call).value,
        "leader_id": status.acting_leader_id,
        "local_leader_id": local_leader(call),
        "has_quorum": status.has_quorum,
    }


def shown_role(call: Call) -> LogRole:
    """Return the Raft role that status responses report for this node.

    A leader without a quorum is about to step down, so it is reported as a follower. So is a candidate on the minority
    side of a partition, which cannot win.
    """
    status = call.service.status()
    lacks_quorum = status.role is LogRole.LEADER and not status.has_quorum
    return LogRole.FOLLOWER if lacks_quorum or is_cut_off(status, call.node.membership.members()) else status.role


def local_leader(call: Call) -> str | None:
    """Return the leader, or on the minority side of a partition the voter that is displayed in its place."""
    status, members = call.service.status(), call.node.membership.members()
    priorities = {node_id: _priority(call, members.get(node_id), node_id) for node_id in voter_ids(status)}
    return local_leader_id(status, members, priorities)


async def livez(call: Call) -> Reply:
    """The liveness probe."""
    return _lines(checks(call.service)[:1])


async def readyz(call: Call) -> Reply:
    """The readiness probe."""
    return _lines([check for check in checks(call.service) if check[0] in READY])


def _lines(found: list[Check]) -> Reply:
    text = "".join(f"[{'+' if ok else '-'}]{name} {'ok' if ok else detail}\n" for name, ok, detail in found)
    is_healthy = all(ok for _, ok, _ in found)
    headers = {} if is_healthy else {"Retry-After": str(RETRY_AFTER_S)}
    return Reply(text.encode(), 200 if is_healthy else 503, "text/plain; charset=utf-8", headers)


async def status(call: Call) -> ClusterStatus:
    """Return an overview of the cluster."""
    members = await call.node.membership.all_members()
    members = {**members, **forgotten_members(call, members)}
    rows = await _peers(call, members)
    if call.service.has_log:
        await in_slices(call.node.replica.machine.hash_in_steps(), call.node.clock, SLICE_MS)
    return _cluster_status(call, members, rows)


def _cluster_status(call: Call, members: Mapping[str, Member], rows: dict[str, Peer]) -> ClusterStatus:
    service, node = call.service, call.node
    settings = node.settings
    alive = sum(1 for member in members.values() if member.state == "alive")
    node_fields = node.status_fields(members)
    membership_mode = node_fields.get("membership", {}).get("mode", str(settings.membership.mode))
    body: ClusterSummary = {
        **_leadership(call),
        "cluster_id": cluster_id_of(node),
        "is_leader": False,
        "term": 0,
        "mode": {"consensus": call.node.consensus_mode, "membership": membership_mode},
        "voters": [],
        "voters_alive": 0,
        "quorum_size": 0,
        "alive_peers": alive,
        "peers": rows,
        "commit_index": 0,
        "applied_index": 0,
        "log_bytes": 0,
        "snapshot_index": 0,
        "state_digest": None,
        "work": {"by_state": {}, "by_type": {}},
        "drained": [],
        "distrusted": [],
        "out_of_service": [],
        "leases": 0,
        "background_loops": {},
        "membership": {"mode": membership_mode, "members": len(members), "alive": alive},
        "gossip": node.gossip.status(),
        "uptime_s": round(time.monotonic() - service.started_s, 3),
        "version": ringraft.__version__,
        "config_version": 0,
        "store": None if node.objects is None else node.objects.status(),
    }
    if service.has_log:
        return {**_with_log(call, body), "standing": service.status().standing, **node_fields}
    return {**body, **node_fields}


def _with_log(call: Call, body: ClusterSummary) -> ClusterSummary:
    service = call.service
    machine: StateMachine = call.node.replica.machine
    consensus = service.status()
    work = machine.work_status()
    rows = voters(call)
    return {
        **body,
        "is_leader": shown_role(call) is LogRole.LEADER,
        "term": consensus.epoch.number,
        "voters": rows,
        "voters_alive": sum(1 for row in rows if row["alive"]),
        "quorum_size": len(rows) // 2 + 1,
        "commit_index": consensus.commit_index,
        "applied_index": consensus.applied_index,
        "log_bytes": consensus.log_bytes,
        "snapshot_index": consensus.snapshot_index,
        "state_digest": {"index": machine.index, "sha256": machine.digest()},
        "work": {"by_state": work["by_status"], "by_type": work["by_type"]},
        "drained": [
            {"node_id": one.node_id, "since": rfc3339(one.since_wall_ms), "by": one.by}
            for one in machine.tables.drained.values()
        ],
        "distrusted": [*map(distrust_view, machine.tables.distrusts.values())],
        "out_of_service": out_of_service(machine.tables),
        "leases": sum(work["leases_by_node"].values()),
        "config_version": machine.tables.config_version,
    }


def voters(call: Call) -> list[parts.VoterStatus]:
    """One row per configured voter, including this node."""
    service = call.service
    status = service.status()
    by_id = {voter.node_id: voter for voter in status.voters}
    members = call.node.membership.members()
    rows: list[parts.VoterStatus] = []
    # A joining node is not a voter yet.
    own = {service.node_id} if status.standing == "member" else set()
    for node_id in sorted({*by_id, *own}):
        voter, member, is_own = by_id.get(node_id), members.get(node_id), node_id == service.node_id
        applied, reached = _progress(status, voter, member, node_id)
        role = shown_role(call).value if is_own else "leader" if node_id == status.acting_leader_id else "follower"
        rows.append(
            {
                "node_id": node_id,
                "url": service.node_url(node_id),
                "role": role,
                "applied_index": applied,
                "behind": max(0, status.last_index - reached),
                "last_contact_s": 0.0 if is_own else last_contact_s(voter, member),
                "priority": _priority(call, member, node_id),
                "alive": is_own or (voter is not None and voter.connected),
            }
        )
    return rows


def progress_of(call: Call, node_id: str) -> tuple[int, float | None, bool]:
    """(last log index, seconds since the last contact, connected) of a voter or learner."""
    status = call.service.status()
    member = call.node.membership.members().get(node_id)
    known = {one.node_id: one for one in (*status.voters, *status.learners)}.get(node_id)
    is_own = node_id == status.node_id
    held = _progress(status, known, member, node_id)[1]
    return held, 0.0 if is_own else last_contact_s(known, member), is_own or (known is not None and known.connected)


def _progress(status: Status, voter: VoterStatus | None, member: Member | None, node_id: str) -> tuple[int, int]:
    """(applied index, last log index) of a voter. The leader knows them exactly; followers use heartbeats."""
    if node_id == status.node_id:
        return status.applied_index, status.last_index
    if status.role is LogRole.LEADER:
        held = voter.match_index if voter is not None else 0
        return held, held
    if node_id == status.acting_leader_id:
        return status.commit_index, status.last_index
    applied = (member.applied_index or 0) if member is not None else 0
    return applied, applied


def last_contact_s(voter: VoterStatus | None, member: Member | None) -> float | None:
    """Seconds since the last Raft message or heartbeat from a voter.

    Heartbeats count because followers exchange Raft messages with each other only during elections.
    """
    contacts = (voter.last_contact_s if voter is not None else None, member.last_seen_s if member is not None else None)
    latest_s = min((age_s for age_s in contacts if age_s is not None), default=None)
    return None if latest_s is None else round(latest_s, 3)


def _priority(call: Call, member: Member | None, node_id: str) -> int | None:
    """The election priority that the voter reports, else the configured one, else None."""
    if member is not None and member.priority is not None:
        return member.priority
    entry: NodeEntry | None = call.node.settings.cluster.nodes.get(node_id)
    return None if entry is None else entry.priority


async def peers(call: Call) -> list[Peer]:
    """Return all known nodes."""
    members = call.node.membership.members()
    rows = await _peers(call, {**members, **forgotten_members(call, members)})
    return [rows[node_id] for node_id in sorted(rows)]


async def _peers(call: Call, members: Mapping[str, Member]) -> dict[str, Peer]:
    rows: dict[str, Peer] = {}

    def steps() -> Iterator[None]:
        for node_id, member in members.items():
            rows[node_id] = _peer(call, member)
            yield

    await in_slices(steps(), call.node.clock, SLICE_MS)
    return rows


def _peer(call: Call, member: Member) -> Peer:
    """A node as ``/peers`` shows it, with missing resource data filled in from gossip."""
    view, gossiped = member.view(), call.node.gossip.content(member.node_id)
    view["resources"] = view["resources"] or gossiped.get("resources", {})
    view["gpus"] = view["gpus"] or gossiped.get("gpus", [])
    view["addresses"] = view["addresses"] or gossiped.get("addresses", [])
    # A node without a log does not know which nodes are drained.
    if call.service.has_log:
        tables = call.node.replica.machine.tables
        view["drained"], view["state"] = call.node.replica.is_drained(member.node_id), shown_state(tables, member)
        if (distrust := tables.distrusts.get(member.node_id.lower())) is not None:
            view["distrusted"] = distrust_view(distrust)
        if (moved := tables.traffic.get(member.node_id.lower())) is not None:
            view["traffic"] = traffic_view(moved.traffic)
        if (capabilities := worker_capabilities(tables, member.node_id)) is not None:
            view["capabilities"] = capabilities
        if faults := out_of_service(tables, member.node_id):
            view["out_of_service"] = faults
        if (games := shown_per_dollar(tables, member.node_id)) is not None:
            view["games_per_dollar"] = games
        if keeps_being_late(tables, member.node_id):
            view["is_late"] = True
    return view


LINES_OK = Answer(200, "All checks pass; one line per check.", str, "text/plain")
LINES_FAILED = Answer(503, "A check fails; one line per check.", str, "text/plain")


def routes() -> list[Route]:
    open_to_all = (Role.OPEN,)
    return [
        Route("GET", "/health", health, open_to_all, "Check this node's health", "health", is_local=True,
              answers=[Answer(200, "The node is serving.", Health),
                       Answer(503, "The node is shutting down.", Health)]),
        Route("GET", "/livez", livez, open_to_all, "Liveness probe", "health", is_local=True,
              answers=[LINES_OK, LINES_FAILED]),
        Route("GET", "/readyz", readyz, open_to_all, "Readiness probe", "health", is_local=True,
              answers=[LINES_OK, LINES_FAILED]),
        Route("GET", "/status", status, (Role.READER,), "Get this node's view of the cluster", "health", is_local=True,
              answers=[Answer(200, "The cluster status.", ClusterStatus)], consistency=Consistency.STALE,
              doc="`config_version` is the index of the log entry that last changed the cluster-wide settings. Nodes "
                  "with the same value have the same settings. It is 0 on a node that is not a voter."),
        Route("GET", "/peers", peers, (Role.READER,), "List all known nodes", "health", consistency=Consistency.STALE,
              answers=[Answer(200, "Sorted by id.", list[Peer])]),
    ]  # fmt: skip
