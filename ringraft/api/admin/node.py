"""What only an administrator asks of one node."""

from __future__ import annotations

import asyncio
import logging

from ringraft.api.server.call import Call, Reply
from ringraft.api.server.responses import FLAG, TEXT, shape
from ringraft.api.server.route import Answer, Route
from ringraft.auth.principals import Role
from ringraft.base.schema import Boolean, Choice, Field, Object

log = logging.getLogger(__name__)

LEVELS = ("DEBUG", "INFO", "WARNING", "ERROR")
ANSWER_FIRST_S = 0.05
"""The answer leaves before the node begins to stop."""


async def shutdown(call: Call) -> Reply:
    """End this node."""
    graceful = call.body.get("graceful", True)
    log.info("shutdown asked for action=shutdown graceful=%s by=%s", graceful, call.principal.name)
    asyncio.get_running_loop().call_later(ANSWER_FIRST_S, lambda: call.node.request_shutdown(graceful=graceful))
    return Reply({"status": "shutting_down", "node_id": call.service.node_id, "graceful": graceful})


async def loglevel(call: Call) -> Reply:
    """How much this node writes to its log; with a body another level, until it ends."""
    package = logging.getLogger("ringraft")
    if call.body:
        package.setLevel(call.body["level"])
        log.warning("log level changed action=loglevel level=%s by=%s", call.body["level"], call.principal.name)
    return Reply({"node_id": call.service.node_id, "level": logging.getLevelName(package.getEffectiveLevel())})


def routes() -> list[Route]:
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
