"""Numbers for Prometheus, and those of the last hours."""

from __future__ import annotations

from ringraft.api.server.responses import NUMBER, TEXT, shape
from ringraft.api.server.route import Answer, Call, Reply, Route
from ringraft.auth.principals import Role
from ringraft.base.schema import Field, Integer
from ringraft.telemetry.history import FIELDS, SAMPLE_S
from ringraft.telemetry.metrics import CONTENT_TYPE

SPAN_S, SPAN_MAX_S = 3600, 86_400


async def metrics(call: Call) -> Reply:
    """The exposition text."""
    return Reply(call.node.metrics.render(), content_type=CONTENT_TYPE)


async def history(call: Call) -> Reply:
    """This node's figures of the last hours."""
    return Reply(call.node.history.since(call.node.clock.wall_ms() / 1000 - call.query.get("span_s", SPAN_S)))


def routes() -> list[Route]:
    """The rows of the metrics."""
    row = [1_767_225_600.0, 12, 3, 40, 0, 9.5, 2, 7, 4711, True, 0.001]
    stored = {"every_s": SAMPLE_S, "fields": list(FIELDS), "rows": [row]}
    form = shape({"every_s": NUMBER, "fields": {"type": "array"}, "rows": {"type": "array"}})
    return [
        Route("GET", "/metrics", metrics, (Role.READER,), "Numbers for Prometheus", "health", is_local=True,
              answers=[Answer(200, "The exposition text.", TEXT, "ringraft_raft_is_leader 1.0\n", "text/plain")]),
        Route("GET", "/metrics/history", history, (Role.READER,), "This node's figures of the last hours", "health",
              is_local=True, query={"span_s": Field(Integer(1, SPAN_MAX_S), f"How far back; {SPAN_S} when left out.")},
              answers=[Answer(200, "A row every ten seconds, the oldest first, values in the order of `fields`.", form,
                              stored)]),
    ]  # fmt: skip
