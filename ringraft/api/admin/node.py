"""What only an administrator asks of one node."""

from __future__ import annotations

import asyncio
import logging
from typing import Any

from ringraft.api.server.forward import Forwarded
from ringraft.api.server.leader import forward_to_cluster, submit
from ringraft.api.server.partition import reached_voters, voter_ids
from ringraft.api.server.responses import COUNT, FLAG, TEXT, shape, word
from ringraft.api.server.route import Answer, Call, Reply, Route
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.schema import ID, Boolean, Choice, Field, Object
from ringraft.state.commands import ResetQueue
from ringraft.state.model import Command

log = logging.getLogger(__name__)

LEVELS = ("DEBUG", "INFO", "WARNING", "ERROR")
SHUTDOWN_DELAY_S = 0.05
"""The answer leaves before the node begins to stop."""


async def shutdown(call: Call) -> Reply:
    """End this node."""
    graceful = call.body.get("graceful", True)
    log.info("shutdown asked for action=shutdown graceful=%s by=%s", graceful, call.principal.name)
    asyncio.get_running_loop().call_later(SHUTDOWN_DELAY_S, lambda: call.node.request_shutdown(graceful=graceful))
    return Reply({"status": "shutting_down", "node_id": call.service.node_id, "graceful": graceful})


async def loglevel(call: Call) -> Reply:
    """How much this node writes to its log; with a body another level, until it ends."""
    package = logging.getLogger("ringraft")
    if call.body:
        package.setLevel(call.body["level"])
        log.warning("log level changed action=loglevel level=%s by=%s", call.body["level"], call.principal.name)
    return Reply({"node_id": call.service.node_id, "level": logging.getLevelName(package.getEffectiveLevel())})


def _process_routes() -> list[Route]:
    """The rows of administration."""
    level = Answer(200, "The level.", shape({"node_id": TEXT, "level": TEXT}), {"node_id": "n1", "level": "INFO"})
    return [
        Route("POST", "/admin/shutdown", shutdown, (Role.ADMIN,), "End this node", "admin", is_local=True,
              answers=[Answer(200, "It ends.", shape({"status": TEXT, "node_id": TEXT, "graceful": FLAG}),
                              {"status": "shutting_down", "node_id": "n1", "graceful": True})],
              body=Object({"graceful": Field(Boolean(), "Drain and hand over first; true when left out.")}),
              body_example={"graceful": True}),
        Route("GET", "/admin/loglevel", loglevel, (Role.ADMIN,), "How much this node logs", "admin", is_local=True,
              answers=[level]),
        Route("POST", "/admin/loglevel", loglevel, (Role.ADMIN,), "Log more or less", "admin", is_local=True,
              answers=[level], body=Object({"level": Field(Choice(LEVELS), "Until this node ends.", required=True)}),
              body_example={"level": "DEBUG"}),
    ]  # fmt: skip


RESET = Object(
    {
        "scope": Field(Choice(("queue", "node")), "What is to begin anew.", required=True),
        "confirm": Field(ID, "The cluster's id, as /status shows it: so that the wrong cluster stays.", required=True),
    }
)


async def reset(call: Call) -> Reply:
    """Cancel all work, or empty this node's directory and end it."""
    confirm, cluster_id = call.body["confirm"], call.node.identity.cluster_id
    if confirm != cluster_id:
        raise Problem("conflict", f"confirm is {confirm}, and this cluster is {cluster_id}: nothing was done")
    return await _reset_queue(call) if call.body["scope"] == "queue" else await _reset_node(call)


async def _reset_queue(call: Call) -> Reply:
    if not call.service.has_log:
        return await forward_to_cluster(call, Forwarded("POST", "/admin/reset", {}, call.body))
    count, after_seq = 0, -1
    while True:
        # A stretch at a time. Each is one entry, and a repeat of the whole finds less to do.
        forwarded = Forwarded("POST", "/admin/reset", {}, call.body)
        outcome = await submit(call, Command(ResetQueue(after_seq)), forwarded)
        if isinstance(outcome, Reply):
            return outcome
        count += outcome.value["count"]
        if outcome.value["after_seq"] is None:
            return Reply({"status": "reset", "scope": "queue", "count": count})
        after_seq = outcome.value["after_seq"]


async def _reset_node(call: Call) -> Reply:
    """Only where nothing is lost that nobody else has, and the cluster goes on meanwhile."""
    node = call.node
    faults = [*_voter_faults(call), *_worker_faults(node)]
    if faults:
        raise Problem("conflict", f"{call.service.node_id} keeps its directory: {'; '.join(faults)}")
    await node.reset_at_start()
    log.warning("this node ends and empties its directory at its next start action=reset by=%s", call.principal.name)
    node.request_shutdown(graceful=True)
    return Reply({"status": "reset", "scope": "node", "count": 0})


def _voter_faults(call: Call) -> list[str]:
    if not call.service.has_log:
        return []
    faults, status = [], call.service.status()
    others = reached_voters(status, call.node.membership.members()) - {status.node_id}
    voters = voter_ids(status)
    if status.standing == "member" and (not status.has_quorum or 2 * len(others) <= len(voters)):
        message = f"{len(others)} of the {len(voters)} voters would be left, which is no majority"
        faults.append(f"without it {message}")
    if call.node.local_adds is not None and len(call.node.local_adds):
        faults.append("it keeps adds that no majority has taken yet (/work/local)")
    return faults


def _worker_faults(node: Any) -> list[str]:
    if node.worker is None:
        return []
    reported = node.worker.status()
    faults = []
    if reported["running"]:
        faults.append(f"it runs {len(reported['running'])} items: drain it first")
    if reported["spooled"]:
        faults.append(f"{reported['spooled']} results are not handed in")
    return faults


def _reset_routes() -> list[Route]:
    """The row of resetting."""
    done = shape({"status": word("reset"), "scope": TEXT, "count": COUNT})
    return [
        Route("POST", "/admin/reset", reset, (Role.ADMIN,), "Begin anew", "admin", is_local=True, writes=True,
              body=RESET, problems=("conflict",),
              answers=[Answer(200, "`count`: items cancelled.", done,
                              {"status": "reset", "scope": "queue", "count": 3})],
              body_example={"scope": "queue", "confirm": "c-1f2e3d4c5b6a7980"},
              doc="`queue`: every item that is not final is cancelled, through the log; what is final stays for its "
                  "retention. `node`: this node ends, and at its next start empties its directory of log, snapshots "
                  "and archive; it keeps its name and files, and comes back as a learner. Refused with `conflict` "
                  "unless `confirm` is the cluster's id, a majority of the voters is left without it, and nothing is "
                  "lost that only this node has."),
    ]  # fmt: skip


def routes() -> list[Route]:
    return [*_process_routes(), *_reset_routes()]
