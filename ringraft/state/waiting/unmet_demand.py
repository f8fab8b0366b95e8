"""Finds the waiting items and campaigns that no registered worker can run."""

from __future__ import annotations

from ringraft.responses.work import Demand
from ringraft.state.queue.scheduling.policy import offered_classes, unsatisfiable_because
from ringraft.state.records import ShapeKey
from ringraft.state.tables import Tables
from ringraft.state.training.campaigns import shape_of, unmet_campaigns
from ringraft.state.view import stored_requirements

DEMANDS_MAX = 20
"""The most shapes in one answer; those with the most items are listed."""

PAIR_CHECKS_MAX = 10_000
"""The most uncached (shape, worker) pairs that one call examines. A later call continues with the rest."""


def runnable_items(tables: Tables, submitter: str) -> int:
    """The number of a submitter's ready items that a registered worker could run.

    Paused and quarantined items are excluded. Items not yet matched against the workers are included.
    """
    count, checks_left = 0, PAIR_CHECKS_MAX
    for class_key, of_class in offered_classes(tables, None):
        if class_key.submitter != submitter:
            continue
        for key, shape in of_class.shapes.items():
            checks_left -= 0 if key in tables.satisfiable else len(tables.nodes)
            is_known = checks_left >= 0 or key in tables.satisfiable
            if not is_known or unsatisfiable_because(tables, key) is None:
                count += len(shape.ready)
    return count


def unmet_demands(tables: Tables) -> list[Demand]:
    """The work that no registered worker can run, largest first: ready items by requirements, and campaigns."""
    of_all_submitters: dict[ShapeKey, Demand] = {}
    checks_left = PAIR_CHECKS_MAX
    for key, shape in tables.indexes.shapes.items():
        if not shape.ready or key.work_type in tables.paused:
            continue
        if key not in tables.satisfiable:
            checks_left -= len(tables.nodes)
            if checks_left < 0:
                continue
        reason = unsatisfiable_because(tables, key)
        if reason is not None:
            demand: Demand = {
                "work_type": key.work_type,
                "config": key.variant,
                "count": 0,
                "requirements": stored_requirements(key.requirements),
                "target_node": key.target_node,
                "excluded_nodes": list(key.excluded_nodes),
                "detail": reason,
            }
            of_all_submitters.setdefault(key._replace(submitter=""), demand)["count"] += len(shape.ready)
    demands = list(of_all_submitters.values())
    for campaign in unmet_campaigns(tables):
        order = campaign.order
        demands.append(
            {
                "work_type": order.work_type,
                "config": order.class_key,
                "count": 1,
                "requirements": stored_requirements(order.requirements),
                "target_node": None,
                "excluded_nodes": [],
                "detail": f"campaign {campaign.campaign_id}: {unsatisfiable_because(tables, shape_of(tables, order))}",
            }
        )
    demands.sort(key=lambda demand: (-demand["count"], demand["work_type"], demand["config"]))
    return demands[:DEMANDS_MAX]
