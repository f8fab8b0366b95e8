"""Routes that add, lease, finish and list work items."""

from __future__ import annotations

import asyncio
import json
from functools import partial
from typing import Any

from ringraft.api.server.bodies import claim_query
from ringraft.api.server.forward import Forwarded, NoAnswer, NotSent, forward_to_node
from ringraft.api.server.leader import submit_verb
from ringraft.api.server.route import Answer, BodyLimit, Call, Consistency, Handler, Reply, Route
from ringraft.api.server.verbs import Submission
from ringraft.api.work import successors
from ringraft.api.work.offline import OFFLINE_ADDS, QUEUED
from ringraft.api.work.websocket import work_stream
from ringraft.archive.folding import removed_until
from ringraft.archive.store import BadCursor
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem, problem_from_faults
from ringraft.base.schema import ID, NODE_ID, Fault, Field
from ringraft.client.fields import fields_of, if_given
from ringraft.items.item_fields import WORK_TYPE_ALIASES
from ringraft.items.rejections import rejection_text
from ringraft.membership.base import closed_workers
from ringraft.pools.fit import why_no_pool_rents
from ringraft.replica.replica import WaitersFull
from ringraft.requests.leases import ClaimQuery, ClaimRequest
from ringraft.requests.work import AddQuery, HistoryQuery, ItemQuery, ItemsQuery
from ringraft.responses.parts import Items, Page
from ringraft.responses.work import (
    Added,
    Cancelled,
    CapableWorker,
    CheckpointSaved,
    Claimed,
    Completed,
    Completion,
    Failed,
    ItemsOfNode,
    QueueStatus,
    Reclaimed,
    Released,
    Renewed,
    Started,
    Why,
    WorkItem,
    WorkStatus,
)
from ringraft.scheduling.reasons import standing_of
from ringraft.state.commands import Renew
from ringraft.state.times import rfc3339
from ringraft.state.waiting.explain import capable_workers
from ringraft.state.waiting.unmet_demand import unmet_demands

ASK_VOTERS_S = 2.0
"""The timeout for looking up an item in the other voters' archives."""

GATHER_SHARE = 0.005
"""A renewal waits for others for at most this share of the workers' heartbeat interval: 300 ms at the longest."""


async def post(call: Call) -> Reply:
    """Handle a POST to a queue operation such as ``/work/add``. The last path segment names the operation."""
    assert call.route is not None
    return await ask(call, call.route.path.rpartition("/")[2])


async def ask(call: Call, name: str) -> Reply:
    """Run the queue operation ``name`` with the call's body."""
    verb = call.service.submission.verbs[name]
    op = verb.build(call.body, call.principal)
    if AddQuery.of(call.query).local and OFFLINE_ADDS in call.request.app:
        return await call.request.app[OFFLINE_ADDS].ask(call, verb, op)
    if isinstance(op, Renew) and not any(lease.has_exited for lease in op.leases):
        await _gather(call)
    return await submit_verb(call, verb, call.command(verb, op))


async def _gather(call: Call) -> None:
    """In a large cluster, wait for the next tick of a slow clock, so that many renewals share one log entry."""
    if (tick_s := GATHER_SHARE * call.node.membership.pace_s) and call.service.leads():
        await asyncio.sleep(min(-asyncio.get_running_loop().time() % tick_s, call.left_s() / 4))


async def claim_by_query(call: Call) -> Reply:
    """``GET /work/claim`` for legacy workers. It is equivalent to the POST."""
    query = call.query_as(ClaimQuery)
    work_types = query.work_types
    if work_types is None and query.capabilities != ["all"]:
        work_types = query.capabilities
    # The keys are sorted, as in a parsed body.
    call.body = fields_of(lambda: ClaimRequest)(
        lease_s=if_given(query.lease_s),
        max_items=if_given(query.max_items),
        node_id=query.node_id,
        wait_s=if_given(query.wait_s),
        work_types=if_given(work_types),
    )
    return await ask(call, "claim")


async def item(call: Call) -> WorkItem | Reply:
    """Return an item from the state, this node's archive or another voter's archive."""
    work_id = call.params["id"]
    shown: WorkItem | None = call.node.replica.machine.item(work_id)
    if shown is not None and call.wait_s > 0:
        try:
            shown = await call.node.replica.wait_final(work_id, wait_s=min(call.wait_s, call.left_s())) or shown
        except WaitersFull as error:
            raise Problem("rate_limited", str(error)) from None
    shown = shown or await archived(call, work_id)
    if shown is not None:
        return shown
    elsewhere = None if call.is_forwarded else await _ask_voters(call, work_id)
    if elsewhere is None:
        raise await no_item(call, work_id, " in the queue or in any reachable voter's archive")
    return elsewhere


async def no_item(call: Call, work_id: str, where: str = "") -> Problem:
    """The error for an item that was not found. It says so if items like it have been removed from the archive."""
    detail, archive = f"there is no item {work_id}{where}", call.node.archive
    folded_ms, pruned_ms = await archive.read(partial(removed_until, work_id=work_id)) if archive else (None, None)
    if folded_ms is not None:
        detail += (
            f"; its loop's self-play and match items that completed until {rfc3339(folded_ms)} were folded into "
            "totals (archive.fold_after_s); their games and ratings are kept, and 'ringraft model games GAME@N' has "
            "a sample of each generation's records"
        )
    if pruned_ms is not None:
        detail += f"; items that finished until {rfc3339(pruned_ms)} were deleted (archive.retention_s)"
    times = {"folded_until": rfc3339(folded_ms), "deleted_until": rfc3339(pruned_ms)}
    return Problem("not_found", detail, members={name: at for name, at in times.items() if at is not None})


async def archived(call: Call, work_id: str) -> WorkItem | None:
    """The item from this node's archive."""
    if call.node.archive is None:
        return None
    found: WorkItem | None = await call.node.archive.item(work_id)
    return found


async def find_item(call: Call, work_id: str) -> WorkItem | None:
    """Look up an item in the state, this node's archive and the other voters' archives."""
    found: WorkItem | None = call.node.replica.machine.item(work_id) or await archived(call, work_id)
    if found is None and not call.is_forwarded:
        elsewhere = await _ask_voters(call, work_id)
        found = json.loads(elsewhere.body) if elsewhere is not None else None
    return found


async def _ask_voters(call: Call, work_id: str) -> Reply | None:
    """The item from another voter's archive."""
    service = call.service
    others = [v.node_id for v in service.status().voters if v.node_id != service.node_id and v.connected]
    forwarded = Forwarded("GET", f"/work/item/{work_id}", {"consistency": str(Consistency.STALE)}, None)

    async def one(node_id: str) -> Reply | None:
        url = service.node_url(node_id)
        if url is None:
            return None
        try:
            async with asyncio.timeout(min(ASK_VOTERS_S, max(0.05, call.left_s()))):
                reply = await forward_to_node(call, node_id, url, forwarded)
        except (NotSent, NoAnswer, TimeoutError):
            return None
        return reply if reply.status == 200 else None

    for reply in await asyncio.gather(*(one(node_id) for node_id in others)):
        if reply is not None:
            served_by = {k: v for k, v in reply.headers.items() if k == "X-Ringraft-Served-By"}
            return Reply(reply.body, reply.status, reply.content_type, served_by)
    return None


async def items(call: Call) -> Page[WorkItem]:
    """Return a page of the items in the replicated state. Finished items leave it after their retention time."""
    query = call.query_as(ItemsQuery)
    try:
        page, cursor = call.node.replica.machine.items(
            state=query.state,
            work_type=canonical_type(query.work_type),
            group=query.group,
            node_id=query.node_id,
            prefix=query.prefix,
            grouped=query.grouped,
            arrays=query.arrays,
            cursor=query.cursor,
            limit=query.limit,
        )
    except ValueError:
        raise _bad_cursor() from None
    return {"items": page, "next_cursor": cursor}


async def history(call: Call) -> Page[WorkItem]:
    """A page of final items from this node's archive, newest first."""
    query = call.query_as(HistoryQuery)
    await call.node.replica.wait_archived()
    try:
        page, cursor = await call.node.archive.history(
            state=query.state,
            work_type=canonical_type(query.work_type),
            group=query.group,
            node_id=query.node_id,
            cursor=query.cursor,
            limit=query.limit,
        )
    except BadCursor:
        raise _bad_cursor() from None
    return {"items": page, "next_cursor": cursor}


def canonical_type(work_type: str | None) -> str | None:
    """A ``work_type`` filter, with aliases resolved."""
    return None if work_type is None else WORK_TYPE_ALIASES.get(work_type, work_type)


def _bad_cursor() -> Problem:
    return problem_from_faults([Fault("?cursor", "is not valid; use next_cursor from the previous page")])


async def work_status(call: Call) -> WorkStatus:
    machine = call.node.replica.machine
    status: QueueStatus = machine.work_status()
    return {**status, "demands": unmet_demands(machine.tables), "rates": dict(call.node.rates())}


async def for_node(call: Call) -> ItemsOfNode:
    """Return the items leased to a node."""
    node_id = call.params["node_id"]
    held = call.node.replica.machine.items_for_node(node_id)
    return {"node_id": node_id, "work_items": held, "count": len(held)}


async def why(call: Call) -> Why:
    """Explain why an item is not running."""
    work_id = call.params["id"]
    unhealthy = closed_workers(call.node.membership.members())
    replica, standing = call.node.replica, None
    if (item := replica.tables.item(work_id)) is not None:
        standing = standing_of(replica.scheduling_view(), item)
    answer: Why | None = replica.machine.why(work_id, unhealthy, standing)
    if answer is None and (old := await find_item(call, work_id)) is not None:
        detail = f"it is {old['state']}" + (f": {old['error']}" if old["error"] else "")
        return {
            "work_id": old["work_id"],
            "state": old["state"],
            "reasons": [{"code": "Deactivated", "detail": detail}],
            "rejections": {},
            "position": None,
            "estimate_s": None,
        }
    if answer is None:
        raise await no_item(call, work_id, " in the queue")
    if item is not None and (advice := why_no_pool_rents(replica.tables, item.spec.shape)) is not None:
        for reason in answer["reasons"]:
            if reason["code"] in ("NoMatchingWorker", "Unsatisfiable"):
                reason["detail"] += f"; {advice}"
    answer["rejection_texts"] = {code: rejection_text(code) or code for code in answer["rejections"].values()}
    return answer


async def capable(call: Call) -> Items[CapableWorker]:
    """The workers that could run an item."""
    tables, work_id = call.node.replica.machine.tables, call.params["id"]
    found = tables.item(work_id)
    if found is None:
        raise Problem("not_found", f"there is no item {work_id} in the queue")
    return {"items": capable_workers(tables, found, closed_workers(call.node.membership.members()))}


ITEM_ID = {"id": Field(ID, "The item's id, in any letter case.")}
NODE = {"node_id": Field(NODE_ID, "The node's id.")}

WORK_ID, TOKEN = "w-2d-0", 184_320
ADD_EXAMPLE = {"work_type": "selfplay", "board_type": "hex8", "num_players": 2, "num_games": 1000}
BY_TOKEN = {"work_id": WORK_ID, "token": TOKEN}
DECIDED = ("stale_token", "already_final", "wrong_state")
ADDING = ("unknown_dependency", "dependency_cycle", "unsatisfiable", "queue_full", "conflict")


def routes(submission: Submission) -> list[Route]:
    return [
        *_submitter_routes(submission),
        *_claim_routes(submission),
        *_lease_routes(submission),
        *_item_routes(),
        *_queue_routes(),
        Route("GET", "/work/stream", work_stream, (Role.SUBMITTER, Role.WORKER), "Pipeline calls over one WebSocket",
              "work", upgrades=True, is_local=True),
    ]  # fmt: skip


def _verb_route(
    submission: Submission, name: str, summary: str, example: Any, answer: Answer, *problems: str, **more: Any
) -> Route:
    verb = submission.verbs[name]
    return Route("POST", f"/work/{name}", post, (verb.role,), summary, "work",
                 answers=[answer, *more.pop("others", ())],
                 problems=("idempotency_mismatch", *problems) if verb.is_keyed else problems,
                 body=submission.schemas[name], body_example=example,
                 body_limit=BodyLimit.BATCH if verb.is_batch else BodyLimit.BODY, writes=True, **more)  # fmt: skip


def _read_route(path: str, handler: Handler, summary: str, answer: Answer, *problems: str, **more: Any) -> Route:
    more.setdefault("consistency", Consistency.STALE)
    return Route("GET", path, handler, (Role.READER,), summary, "work", answers=[answer], problems=problems, **more)


def _submitter_routes(submission: Submission) -> list[Route]:
    verb, of_item = partial(_verb_route, submission), ("not_found", "already_final", "wrong_state")
    return [
        verb("add", "Add an item; unknown top-level fields go into its config", ADD_EXAMPLE,
             Answer(200, "The item was added, or already existed.", Added),
             "not_found", "work_id_taken", *ADDING, others=[QUEUED], query=AddQuery.schema()),
        verb("add_batch", "Add several items atomically",
             {"items": [{"work_type": "selfplay", "config": {"board_type": "hex8"}}]},
             Answer(200, "One result per item, in order.", Items[Added]),
             "not_found", "work_id_taken", *ADDING, others=[QUEUED], query=AddQuery.schema()),
        verb("cancel", "Cancel an item or a group", {"work_id": WORK_ID},
             Answer(200, "The number of items cancelled.", Cancelled), *of_item),
        verb("retry", "Requeue a FAILED or CANCELLED item, or those of a group", {"work_id": WORK_ID},
             Answer(200, "The number of items requeued, without any that a dependency would cancel again.", Cancelled),
             *of_item, "conflict", "queue_full"),
        verb("priority", "Change the priority of a PENDING or BLOCKED item, or those of a group",
             {"work_id": WORK_ID, "priority": 90},
             Answer(200, "The number of items changed.", Cancelled), *of_item),
    ]  # fmt: skip


def _claim_routes(submission: Submission) -> list[Route]:
    claimed = Answer(200, "The leased items; the list may be empty.", Claimed)
    return [
        _verb_route(submission, "claim", "Lease items to run", {"node_id": "w1"}, claimed,
                    "conflict", "rate_limited", "queue_full"),
        Route("GET", "/work/claim", claim_by_query, (Role.WORKER,), "Lease items to run (legacy form)", "work",
              answers=[claimed], problems=("rate_limited", "idempotency_mismatch", "queue_full"),
              query=claim_query(submission.limits), writes=True),
    ]  # fmt: skip


def _lease_routes(submission: Submission) -> list[Route]:
    verb, of_lease = partial(_verb_route, submission), ("not_found", *DECIDED)
    return [
        *successors.routes(),
        verb("start", "Mark an ASSIGNED item as RUNNING", BY_TOKEN,
             Answer(200, "The item is RUNNING.", Started), *of_lease),
        verb("renew", "Extend leases, report progress and receive cancellations",
             {"node_id": "w1", "leases": [BY_TOKEN]}, Answer(200, "One result per lease.", Renewed)),
        verb("reclaim", "Go on with an attempt whose lease has expired", BY_TOKEN,
             Answer(200, "The item is leased again, with the same token.", Reclaimed), *of_lease,
             doc="It uses no attempt, and is possible until the item is granted again."),
        verb("complete", "Complete an item and add its follow-up items", {**BY_TOKEN, "result": {"games": 1000}},
             Answer(200, "The item is COMPLETED.", Completed),
             "work_id_taken", *of_lease, *ADDING),
        verb("complete_batch", "Complete several items independently", {"items": [BY_TOKEN]},
             Answer(200, "One result per item, in order.", Items[Completion])),
        verb("fail", "Report a failed attempt", {**BY_TOKEN, "error": "exit code 1"},
             Answer(200, "The item will be retried, or has failed permanently.", Failed), *of_lease),
        verb("checkpoint", "Record an item's checkpoint or last progress", BY_TOKEN | {"progress": {"step": 10}},
             Answer(200, "The checkpoint or progress is recorded.", CheckpointSaved),
             "not_found", "stale_token", "already_final",
             doc="A lease token is accepted even after its lease has ended, until the item is leased again."),
        verb("release", "Return an item to the queue without spending an attempt", BY_TOKEN,
             Answer(200, "The item is PENDING.", Released), *of_lease),
    ]  # fmt: skip


def _item_routes() -> list[Route]:
    return [
        _read_route("/work/item/{id}", item, "Get an item", Answer(200, "The item.", WorkItem),
                    "not_found", "rate_limited", consistency=Consistency.LINEARIZABLE, path_fields=ITEM_ID,
                    query=ItemQuery.schema()),
        _read_route("/work/capable/{id}", capable, "List the live workers that could run an item",
                    Answer(200, "Each worker with the number of leases that it holds.", Items[CapableWorker]),
                    "not_found", path_fields=ITEM_ID, consistency=Consistency.LEADER),
        _read_route("/work/why/{id}", why, "Explain why an item is not running",
                    Answer(200, "The reasons, most important first.", Why), "not_found",
                    path_fields=ITEM_ID, shows_scheduler=True),
    ]  # fmt: skip


def _queue_routes() -> list[Route]:
    listing = Answer(200, "A page of items.", Page[WorkItem])
    leased = Answer(200, "The leased items.", ItemsOfNode)
    return [
        _read_route("/work/items", items, "List unfinished and recently finished items", listing,
                    query=ItemsQuery.schema()),
        _read_route("/work/history", history, "List final items, newest first", listing, "rate_limited",
                    query=HistoryQuery.schema()),
        _read_route("/work/status", work_status, "Get queue statistics",
                    Answer(200, "Counts and rates.", WorkStatus)),
        _read_route("/work/for-node/{node_id}", for_node, "List the items leased to a node", leased, path_fields=NODE),
        _read_route("/work/node/{node_id}", for_node, "List the items leased to a node (legacy path)", leased,
                    path_fields=NODE),
    ]  # fmt: skip
