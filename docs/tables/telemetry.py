"""The tables of metrics and spans. The metrics are those of a scrape of a node that has every part."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from prometheus_client.parser import text_string_to_metric_families

from docs.tables.render import table
from ringraft.consensus.base import Epoch, Role, Status, Timeouts
from ringraft.state.machine import StateMachine
from ringraft.telemetry.metrics import GAUGE_HELP, Metrics, Snapshot
from ringraft.telemetry.trace import SPAN_HELP

PREFIX = "ringraft_"
HEADINGS = {"gauge": "Gauges", "counter": "Counters", "histogram": "Histograms"}
INTRODUCTION = f"\nEach metric's name starts with `{PREFIX}`."


class _WholeNode:
    def metrics_snapshot(self) -> Snapshot:
        status = Status(Role.LEADER, "n1", Epoch(0, 1), True, "n1", 0, 0, 0, 0, 0, 0.0, (), Timeouts(1, 1, 1))
        work = StateMachine().work_status() | {"oldest_pending_age_s": 0}
        return Snapshot(status, work, {}, {}, gauges=dict.fromkeys(GAUGE_HELP, 0))


def _metric_tables() -> Iterator[str]:
    scraped = Metrics(_WholeNode(), version="", node_id="").render().decode()
    rows = defaultdict(list)
    for family in text_string_to_metric_families(scraped):
        name = family.name.removeprefix(PREFIX) + ("_total" if family.type == "counter" else "")
        rows[family.type].append((f"`{name}`", family.documentation))
    for kind, heading in HEADINGS.items():
        yield table(heading, ("Metric", "Meaning"), sorted(rows[kind]))


SPANS = table("Spans", ("Name", "What it covers"), ((f"`{name}`", text) for name, text in SPAN_HELP.items()))
TABLES = [INTRODUCTION, *_metric_tables(), SPANS]
