"""Routes of file replication: nodes announce their files, and the leader plans copies and removals."""

from __future__ import annotations

from contextlib import suppress

from ringraft.api.files import store as object_store
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.server.visibility.gate import problems_for
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.schema import Object
from ringraft.data.objects.bucket import StoreFault
from ringraft.data.objects.service import ObjectStore
from ringraft.data.plan import plan_view
from ringraft.data.store import NoSuchFile
from ringraft.data.transfer import SEARCH_S
from ringraft.duties.file_replication import FileReplicator
from ringraft.problems.problem import ERROR, FILE_KINDS
from ringraft.requests.files import FILE, FileAnnouncement
from ringraft.responses.files import Announced, FileProblem, SyncPlan, SyncStatus, Whereabouts
from ringraft.responses.problem_kinds import Kind
from ringraft.state.cluster.decide.enrolment import trust_of

VOTER_KINDS = (Kind.RELEASE_NOT_PACKED, Kind.JOIN_REFUSED)


def leader_replicator(call: Call) -> FileReplicator:
    """The replication planner. Raises Problem if this node is not the leader."""
    replicator = call.node.replicator
    if replicator is None or not replicator.leads():
        raise Problem("conflict", "only the leader knows the locations of files; retry without consistency=stale")
    return replicator


async def announce(call: Call) -> Announced:
    """Record which files a node has, and return the files that it should fetch and remove."""
    announcement = call.body_as(FileAnnouncement)
    call.principal.check_node(announcement.node_id)
    answer = await leader_replicator(call).handle_announcement(announcement)
    if announcement.node_id.lower() in call.node.replica.machine.tables.voters:
        answer["fetch"] = [one for one in answer["fetch"] if _is_in_quota(call, one["from"], one["size_bytes"])]
    return answer


def _is_in_quota(call: Call, source: str, size_bytes: int) -> bool:
    """A file that a voter fetches from a stranger counts as that worker's upload."""
    if trust_of(call.node.replica.machine.tables, source) is not False:
        return True
    try:
        call.service.quotas.check_file(source, size_bytes)
    except Problem:
        return False
    call.service.quotas.use_piece(source, size_bytes, is_first=True)
    return True


async def where(call: Call) -> Whereabouts:
    """Return the nodes that have a file."""
    sha256 = call.params["sha256"]
    size_bytes, announced = leader_replicator(call).catalog.holders(sha256) or (0, frozenset[str]())
    sizes = dict.fromkeys(announced, size_bytes)
    store = call.node.objects
    stored_bytes = None if store is None else await _stored_bytes(store, sha256)
    if stored_bytes is None and len(sizes) < call.node.settings.data.copies:
        # A node announces a new file only in its next round.
        with suppress(NoSuchFile, OSError):
            sizes[call.service.node_id] = await call.node.files.on_disk(call.node.files.store.size, sha256)
        sizes |= await call.node.transfers.locate(sha256, skip=sizes)
        if not sizes:
            raise Problem("not_found", f"no node has announced the file {sha256}, and no reachable voter has it")
    return {
        "sha256": sha256,
        "size_bytes": next(iter(sizes.values()), stored_bytes or 0),
        "nodes": sorted(sizes),
        "is_in_store": stored_bytes is not None,
        "is_pinned": bytes.fromhex(sha256) in call.node.replica.machine.tables.pins,
    }


async def _stored_bytes(store: ObjectStore, sha256: str) -> int | None:
    """The size of a stored file. A new leader asks the store, because it has not listed it yet."""
    if not store.is_listed and sha256 not in store.damaged:
        with suppress(StoreFault):
            async with store.bucket.within(SEARCH_S):
                file = await store.locate(sha256)
            return None if file is None else file.size_bytes
    return store.size(sha256)


async def preview(call: Call) -> SyncPlan:
    """Compute the file replication plan without executing it."""
    return plan_view(await leader_replicator(call).preview())


async def execute(call: Call) -> SyncPlan:
    """Compute the file replication plan and execute it."""
    replicator = leader_replicator(call)
    if call.node.store_upkeep is not None:
        call.node.store_upkeep.collect_soon()
    return plan_view(await replicator.plan_and_dispatch(collect_garbage=True))


async def status(call: Call) -> SyncStatus:
    """Return the replication status, with the problems that this route had before there was ``/problems``."""
    summary, rows = leader_replicator(call).status(), []
    for problem in problems_for(call):
        is_urgent = problem.severity is ERROR
        row: FileProblem = {"code": problem.kind, "is_urgent": is_urgent, "detail": problem.cause, "fix": problem.fix}
        if problem.kind.startswith("pool_"):
            row["pool"] = problem.subject
        elif problem.kind in VOTER_KINDS:
            row["voter"] = problem.subject
        elif problem.kind not in FILE_KINDS:
            continue
        rows.append(row)
    return {**summary, "problems": rows}


def routes() -> list[Route]:
    plan_roles, at_leader = (Role.SUBMITTER, Role.WORKER, Role.PEER), Consistency.LEADER
    return [
        Route("POST", "/data/announce", announce, (Role.WORKER, Role.PEER), "Announce a node's files to the leader",
              "data",
              answers=[Answer(200, "The files to fetch and to remove. If `is_known` is false, the node must "
                                   "announce all its files again. `only_here` has its files that no voter has; null "
                                   "while that is unknown.", Announced)],
              problems=("conflict",), consistency=at_leader, body=FileAnnouncement.schema(),
              body_example={"node_id": "w1", "catalog": None, "is_all": True, "room_bytes": 10**9, "files": []},
              doc="Nodes announce automatically every `data.sync_s`. An announcement affects only its own node."),
        Route("GET", "/data/where/{sha256}", where, (Role.READER,), "Locate a file", "data",
              answers=[Answer(200, "The nodes that have announced the file. If they are fewer than `data.copies` and "
                                   "the object store lacks it, the voters are asked too.", Whereabouts)],
              problems=("not_found", "conflict"), consistency=at_leader, path_fields={"sha256": FILE}),
        Route("GET", "/sync/plan", preview, (Role.READER,), "Preview planned file copies and removals", "data",
              answers=[Answer(200, "The planned copies and removals. They are not executed.", SyncPlan)],
              problems=("conflict",), consistency=at_leader,
              doc="Each file is kept on `data.copies` nodes, two of them voters. A file that nothing refers to is "
                  "deleted after its retention, if one is set."),
        Route("POST", "/sync/plan", execute, plan_roles, "Copy and remove files now, as planned", "data",
              answers=[Answer(200, "The files that nodes are told to fetch and to remove.", SyncPlan)],
              problems=("conflict",), consistency=at_leader, body=Object({}), body_required=False, body_example={},
              doc="The leader does this automatically: copies every `data.sync_s`, removals every ten minutes."),
        Route("GET", "/sync/status", status, (Role.READER,), "Get the status of file replication", "data",
              answers=[Answer(200, "`lacking` counts files with too few copies, and `waiting` those of them that "
                                   "cannot be copied now. A new leader's data is incomplete until `is_settled`. "
                                   "`problems` is a part of `GET /problems`.", SyncStatus)],
              problems=("conflict",), consistency=at_leader),
        *object_store.routes(),
    ]  # fmt: skip
