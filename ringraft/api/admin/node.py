"""Routes that shut down a node, change its log level, and reset the node or the queue."""

from __future__ import annotations

import asyncio
import logging

from ringraft.api.server.context import ServedNode, cluster_id_of
from ringraft.api.server.forward import Forwarded
from ringraft.api.server.leader import commit, forward_to_cluster
from ringraft.api.server.partition import reached_voters, voter_ids
from ringraft.api.server.route import Answer, Call, Reply, Route
from ringraft.auth.principals import Role, may_be_from_browser
from ringraft.auth.problems import Problem
from ringraft.requests.admin import NewLogLevel, ResetRequest, Shutdown
from ringraft.responses.admin import LogLevel, Reset, ShuttingDown
from ringraft.state.commands import ResetQueue
from ringraft.state.model import Command

log = logging.getLogger(__name__)

SHUTDOWN_DELAY_S = 0.05
"""The delay before a requested shutdown starts, so that the response is sent first."""


async def shutdown(call: Call) -> ShuttingDown:
    """Shut this node down."""
    if not call.request.body_exists and may_be_from_browser(call.request.headers):
        raise Problem("unsupported_media_type", "a browser may have sent this request; send {} as application/json")
    graceful = call.body_as(Shutdown).graceful
    log.info("shutdown requested action=shutdown graceful=%s by=%s", graceful, call.principal.name)
    asyncio.get_running_loop().call_later(SHUTDOWN_DELAY_S, lambda: call.node.request_shutdown(graceful=graceful))
    return {"status": "shutting_down", "node_id": call.service.node_id, "graceful": graceful}


async def loglevel(call: Call) -> LogLevel:
    """Return this node's log level. With a body, first change it until the node restarts."""
    package = logging.getLogger("ringraft")
    if call.body:
        level = call.body_as(NewLogLevel).level
        package.setLevel(level)
        log.warning("log level changed action=loglevel level=%s by=%s", level, call.principal.name)
    return {"node_id": call.service.node_id, "level": logging.getLevelName(package.getEffectiveLevel())}


def _process_routes() -> list[Route]:
    level = Answer(200, "The current log level.", LogLevel)
    return [
        Route("POST", "/admin/shutdown", shutdown, (Role.ADMIN,), "Shut this node down", "admin", is_local=True,
              answers=[Answer(200, "The node is shutting down.", ShuttingDown)],
              body=Shutdown.schema(),
              body_example={"graceful": True}, body_required=False, doc="A browser must send a body."),
        Route("GET", "/admin/loglevel", loglevel, (Role.ADMIN,), "Get this node's log level", "admin", is_local=True,
              answers=[level]),
        Route("POST", "/admin/loglevel", loglevel, (Role.ADMIN,), "Set this node's log level", "admin", is_local=True,
              answers=[level], body=NewLogLevel.schema(), body_example={"level": "DEBUG"}),
    ]  # fmt: skip


async def reset(call: Call) -> Reset | Reply:
    """Cancel all work, or shut this node down and empty its data directory."""
    asked, cluster_id = call.body_as(ResetRequest), cluster_id_of(call.node)
    if asked.confirm != cluster_id:
        raise Problem("conflict", f"confirm is {asked.confirm}, but this cluster is {cluster_id}; nothing was changed")
    return await _reset_queue(call) if asked.scope == "queue" else await _reset_node(call)


async def _reset_queue(call: Call) -> Reset | Reply:
    if not call.service.has_log:
        return await forward_to_cluster(call, Forwarded.of(call))
    count, after_seq = 0, -1
    while True:
        # Each log entry cancels one range of items. A retry of the whole request finds fewer to cancel.
        done = await commit(call, Command(ResetQueue(after_seq)))
        count += done["count"]
        if done["after_seq"] is None:
            return {"status": "reset", "scope": "queue", "count": count}
        after_seq = done["after_seq"]


async def _reset_node(call: Call) -> Reset:
    """Reset this node, unless it holds the only copy of some data or the cluster needs it for a quorum."""
    node = call.node
    faults = [*_voter_faults(call), *_worker_faults(node)]
    if faults:
        raise Problem("conflict", f"{call.service.node_id} was not reset: {'; '.join(faults)}")
    await node.reset_at_start()
    log.warning(
        "shutting down; the data directory will be emptied at the next start action=reset by=%s", call.principal.name
    )
    node.request_shutdown(graceful=True)
    return {"status": "reset", "scope": "node", "count": 0}


def _voter_faults(call: Call) -> list[str]:
    if not call.service.has_log:
        return []
    faults, status = [], call.service.status()
    others = reached_voters(status, call.node.membership.members()) - {status.node_id}
    voters = voter_ids(status)
    if status.standing == "member" and (not status.has_quorum or 2 * len(others) <= len(voters)):
        faults.append(
            f"without this node {len(others)} of the {len(voters)} voters would be left, which is not a majority"
        )
    if call.node.local_adds is not None and len(call.node.local_adds):
        faults.append("the node accepted work without a quorum and has not submitted it yet; see /work/local")
    return faults


def _worker_faults(node: ServedNode) -> list[str]:
    if node.worker is None:
        return []
    worker_status = node.worker.status()
    faults = []
    if worker_status["running"]:
        faults.append(f"the node is running {len(worker_status['running'])} items; drain it first")
    if worker_status["spooled"]:
        faults.append(f"{worker_status['spooled']} results are not delivered to the cluster yet")
    return faults


def _reset_routes() -> list[Route]:
    return [
        Route("POST", "/admin/reset", reset, (Role.ADMIN,), "Reset the queue or this node", "admin", is_local=True,
              writes=True, body=ResetRequest.schema(), problems=("conflict",),
              answers=[Answer(200, "`count` is the number of items cancelled.", Reset)],
              body_example={"scope": "queue", "confirm": "c-1f2e3d4c5b6a7980"},
              doc="`queue` cancels every item that is not final; final items stay for their retention time. `node` "
                  "shuts this node down. At its next start it deletes its log, snapshots and archive, keeps its id "
                  "and files, and rejoins as a learner. The request fails with `conflict` if `confirm` is not the "
                  "cluster id, if the other voters are not a majority, or if this node holds the only copy of some "
                  "data."),
    ]  # fmt: skip


def routes() -> list[Route]:
    return [*_process_routes(), *_reset_routes()]
