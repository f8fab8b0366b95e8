"""Routes of Prometheus metrics and of this node's metric history."""

from __future__ import annotations

from ringraft.api.server.route import Answer, Call, Reply, Route
from ringraft.auth.principals import Role
from ringraft.requests.cluster import HistoryQuery
from ringraft.responses.cluster import MetricsHistory
from ringraft.telemetry.metrics import CONTENT_TYPE


async def metrics(call: Call) -> Reply:
    """Return the metrics in the Prometheus text format."""
    return Reply(call.node.metrics.render(), content_type=CONTENT_TYPE)


async def history(call: Call) -> MetricsHistory:
    """Return this node's recent samples."""
    return call.node.history.since(call.node.clock.wall_ms() / 1000 - call.query_as(HistoryQuery).span_s)


def routes() -> list[Route]:
    return [
        Route("GET", "/metrics", metrics, (Role.READER,), "Get Prometheus metrics", "health", is_local=True,
              answers=[Answer(200, "The Prometheus text format.", str, "text/plain")]),
        Route("GET", "/metrics/history", history, (Role.READER,), "Get this node's metric history", "health",
              is_local=True, query=HistoryQuery.schema(),
              answers=[Answer(200, "One row per ten seconds, oldest first, with values in the order of `fields`.",
                              MetricsHistory)]),
    ]  # fmt: skip
