"""Who has which file, and the copies that are made and taken away: what nodes tell the leader, and what it plans."""

from __future__ import annotations

from typing import Any

from ringraft.api.files.routes import EXAMPLE, SHA256
from ringraft.api.server.responses import COUNT, COUNTS, FLAG, NUMBER, NUMBER_OR_NULL, TEXT, listed, shape, word
from ringraft.api.server.route import Answer, Call, Consistency, Reply, Route
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.schema import NODE_ID, Array, Boolean, Field, Integer, Nullable, Number, Object, String
from ringraft.data.announcer import FAULT_CHARS_MAX, FAULTS_ANNOUNCED_MAX, FILES_PER_ANNOUNCEMENT
from ringraft.data.plan import Plan
from ringraft.duties.file_replication import Keeper

SHOWN_MAX = 1000
"""Copies and removals listed of a plan; they are all counted."""
AGE_S_MAX = 100 * 366 * 86_400

STORED_FILE = Object(
    {
        "sha256": Field(SHA256.type, required=True),
        "size_bytes": Field(Integer(0), required=True),
        "age_s": Field(Number(0, AGE_S_MAX), "Since it came.", required=True),
    }
)
FAULT = Object(
    {
        "sha256": Field(SHA256.type, required=True),
        "detail": Field(String(FAULT_CHARS_MAX), "Why it was not fetched.", required=True),
    }
)
ANNOUNCEMENT = Object(
    {
        "node_id": Field(NODE_ID, "Whose files these are.", required=True),
        "catalog": Field(
            Nullable(String(64)), "What the answer before said; null begins anew, and nothing told before counts."
        ),
        "is_all": Field(Boolean(), "Every file there is has been told of now.", required=True),
        "room_bytes": Field(Integer(0), "What the node would still take.", required=True),
        "files": Field(Array(STORED_FILE, FILES_PER_ANNOUNCEMENT), "Files that came."),
        "gone": Field(Array(SHA256.type, FILES_PER_ANNOUNCEMENT), "Files that were told of and are no longer there."),
        "faults": Field(Array(FAULT, FAULTS_ANNOUNCED_MAX), "Copies that could not be made."),
    }
)


def leading(call: Call) -> Keeper:
    """Who plans here. Raises Problem: this node does not lead."""
    keeper = call.node.keeper
    if keeper is None or not keeper.leads():
        raise Problem("conflict", "only the leader knows where files lie; ask without consistency=stale")
    return keeper


async def announce(call: Call) -> Reply:
    """Take note of what lies at a node, and tell it what to do."""
    call.principal.check_node(call.body["node_id"])
    return Reply(await leading(call).take(call.body))


async def where(call: Call) -> Reply:
    """Who has a file."""
    sha256 = call.params["sha256"]
    found = leading(call).catalog.holders(sha256)
    if found is None:
        raise Problem("not_found", f"no node has told of a file {sha256}")
    pins = call.node.replica.machine.tables.pins
    fields = {"sha256": sha256, "size_bytes": found[0], "nodes": sorted(found[1])}
    return Reply({**fields, "is_pinned": bytes.fromhex(sha256) in pins})


async def preview(call: Call) -> Reply:
    """The plan as it would be made now."""
    return Reply(_view(await leading(call).preview()))


async def carry_out(call: Call) -> Reply:
    """Make a plan now and have it done."""
    return Reply(_view(await leading(call).carry_out(looks=True)))


async def status(call: Call) -> Reply:
    """How it stands with copies."""
    return Reply(leading(call).status())


def _view(plan: Plan) -> dict[str, Any]:
    return {
        "copies": [
            {"sha256": one.sha256, "size_bytes": one.size_bytes, "from": one.source, "to": one.to}
            for one in plan.copies[:SHOWN_MAX]
        ],
        "copies_count": len(plan.copies),
        "copies_bytes": sum(one.size_bytes for one in plan.copies),
        "removals": [
            {"sha256": one.sha256, "size_bytes": one.size_bytes, "at": one.at, "why": one.why}
            for one in plan.removals[:SHOWN_MAX]
        ],
        "removals_count": len(plan.removals),
        "removals_bytes": sum(one.size_bytes for one in plan.removals),
        "lacking": plan.lacking,
        "waiting": plan.waiting,
    }


def routes() -> list[Route]:
    """The rows of copies."""
    copy = shape({"sha256": TEXT, "size_bytes": COUNT, "from": TEXT, "to": TEXT})
    removal = shape({"sha256": TEXT, "size_bytes": COUNT, "at": TEXT, "why": word("expired", "surplus")})
    counts = ("copies_count", "copies_bytes", "removals_count", "removals_bytes", "lacking", "waiting")
    planned = shape({"copies": listed(copy), "removals": listed(removal), **dict.fromkeys(counts, COUNT)})
    plan_example = {"copies": [{"sha256": EXAMPLE, "size_bytes": 4, "from": "n1", "to": "n2"}], "removals": [],
                    **dict.fromkeys(counts, 0), "copies_count": 1, "copies_bytes": 4, "lacking": 1}  # fmt: skip
    node = shape({"node_id": TEXT, "files": COUNT, "size_bytes": COUNT, "room_bytes": COUNT, "is_short": FLAG,
                  "is_up": FLAG, "is_all": FLAG, "is_trainer": FLAG, "told_s": NUMBER})  # fmt: skip
    fault = shape({"node_id": TEXT, "sha256": TEXT, "detail": TEXT})
    status_shape = shape({"is_settled": FLAG, "files": COUNT, "by_copies": COUNTS, "copies": COUNT, "lacking": COUNT,
                    "waiting": COUNT, "coming": COUNT, "planned_s": NUMBER_OR_NULL, "nodes": listed(node),
                    "faults": listed(fault)})  # fmt: skip
    status_example = {"is_settled": True, "files": 120, "by_copies": {"2": 1, "3": 119}, "copies": 3, "lacking": 1,
                      "waiting": 0, "coming": 1, "planned_s": 4.2, "nodes": [], "faults": []}  # fmt: skip
    answered = shape({"catalog": TEXT, "is_known": FLAG, "trainers": listed(TEXT),
                      "fetch": listed(shape({"sha256": TEXT, "size_bytes": COUNT, "from": TEXT})),
                      "remove": listed(TEXT)})  # fmt: skip
    located = shape({"sha256": TEXT, "size_bytes": COUNT, "nodes": listed(TEXT), "is_pinned": FLAG})
    movers, at_leader = (Role.SUBMITTER, Role.WORKER, Role.PEER), Consistency.LEADER
    return [
        Route("POST", "/data/announce", announce, (Role.WORKER, Role.PEER), "Tell the leader of files", "data",
              answers=[Answer(200, "What the node is to fetch and to forget; `is_known` false: begin anew.", answered,
                              {"catalog": "1-7", "is_known": True, "trainers": ["w1"], "fetch": [], "remove": []})],
              problems=("conflict",), consistency=at_leader, body=ANNOUNCEMENT,
              body_example={"node_id": "w1", "catalog": None, "is_all": True, "room_bytes": 10**9, "files": []},
              doc="Nodes do so by themselves every `data.sync_s`. What is told counts for that node only."),
        Route("GET", "/data/where/{sha256}", where, (Role.READER,), "Who has a file", "data",
              answers=[Answer(200, "The nodes that have told of it.", located,
                              {"sha256": EXAMPLE, "size_bytes": 4, "nodes": ["n1", "n2", "w1"], "is_pinned": False})],
              problems=("not_found", "conflict"), consistency=at_leader, path_fields={"sha256": SHA256}),
        Route("GET", "/sync/plan", preview, (Role.READER,), "What would be copied and removed now", "data",
              answers=[Answer(200, "Nothing is done.", planned, plan_example)], problems=("conflict",),
              consistency=at_leader,
              doc="A file is to lie at `data.copies` nodes, two of them voters. One older than `data.retention_s` goes "
                  "unless an item, a campaign, a schedule or a pin names it, or it is one of the ten newest models of "
                  "its config or what the newest was trained on."),
        Route("POST", "/sync/plan", carry_out, movers, "Copy and remove now", "data",
              answers=[Answer(200, "What the nodes are asked to do.", planned, plan_example)], problems=("conflict",),
              consistency=at_leader, body=Object({}), body_required=False, body_example={},
              doc="The leader does so by itself: copies every `data.sync_s`, removals every ten minutes."),
        Route("GET", "/sync/status", status, (Role.READER,), "How it stands with copies", "data",
              answers=[Answer(200, "`lacking`: files with too few copies; `waiting`: those of them that nothing can be "
                                   "done for now. A new leader knows of no file until `is_settled`.", status_shape,
                              status_example)],
              problems=("conflict",), consistency=at_leader),
    ]  # fmt: skip
