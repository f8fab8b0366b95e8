"""Configs that fail fast wherever they run: suspected, then granted to nobody until somebody lifts it.

Counted are failures that came fast after the start of their attempt, in a row: the completion of any item of
the class ends the suspicion. Work without a config is never suspected, for it has nothing but its type in common.
"""

from __future__ import annotations

from ringraft.state import commands as ops
from ringraft.state.decide.control import remembered
from ringraft.state.model import Done, Rejected
from ringraft.state.records import FaultRecord, Item
from ringraft.state.scheduling.games import STAGE_TYPES, game_name, game_of
from ringraft.state.scheduling.policy import is_quarantined
from ringraft.state.tables import Decision, EntryContext, PendingEvent, RecordId, Tables

FAULTS_MAX = 4096
"""Classes suspected or in quarantine; beyond it no further one is suspected. Part of what apply does."""

ERROR_CHARS_MAX = 200
"""Of the error that is shown with a quarantine; the items have the whole."""


def after_failure(
    tables: Tables, item: Item, error: str, at: EntryContext
) -> tuple[dict[RecordId, FaultRecord | None], list[PendingEvent]]:
    """What a failure of the item's present attempt makes of its class."""
    new, grant, limits = item.spec.new, item.grant, tables.limits
    if not new.class_key or grant is None:
        return {}, []
    if grant.started_log_ms is not None and at.log_ms - grant.started_log_ms > limits.quarantine_fast_ms:
        return {}, []
    game = game_of(tables, new.work_type, new.class_key)
    if game is not None and (grant.started_log_ms is None or (new.game is not None and new.game[2] != game.bundle)):
        # A bundle's setup runs before the start, and its items have to end FAILED with its output instead of being
        # held. Nor does an earlier version of a game hold back the current one.
        return {}, []
    key = new.work_type, new.class_key
    known = tables.faults.get(key)
    if known is None:
        if len(tables.faults) >= FAULTS_MAX:
            return {}, []
        known = FaultRecord(*key, 0, (), "")
    elif known.since_wall_ms is not None:
        return {}, []
    node_id, nodes = grant.node_id.lower(), known.nodes
    if node_id not in nodes and len(nodes) < limits.quarantine_nodes:
        nodes = (*nodes, node_id)
    failures = known.failures + 1
    is_over = failures >= limits.quarantine_failures and len(nodes) >= limits.quarantine_nodes
    told = error[:ERROR_CHARS_MAX]
    after = FaultRecord(*key, failures, nodes, told, at.wall_ms if is_over else None)
    data = {"work_type": key[0], "config": key[1], "failures": failures, "nodes": list(nodes), "error": told}
    return {("fault", key): after}, [("CONFIG_QUARANTINED", data)] if is_over else []


def after_success(tables: Tables, item: Item) -> dict[RecordId, FaultRecord | None]:
    """What a completion makes of the item's class: no longer suspected; a quarantine stays."""
    if not tables.faults:
        return {}
    key = item.spec.shape[:2]
    known = tables.faults.get(key)
    return {("fault", key): None} if known is not None and known.since_wall_ms is None else {}


def after_new_version(tables: Tables, name: str) -> tuple[dict[RecordId, FaultRecord | None], list[PendingEvent]]:
    """A new version of a game starts without the failures and quarantines of the earlier ones."""
    keys = sorted(key for key in tables.faults if key[0] in STAGE_TYPES and game_name(key[1]) == name)
    held = (key for key in keys if is_quarantined(tables, key))
    events: list[PendingEvent] = [("CONFIG_QUARANTINE_LIFTED", {"work_type": key[0], "config": key[1]}) for key in held]
    return {("fault", key): None for key in keys}, events


def lift(tables: Tables, op: ops.LiftQuarantine, at: EntryContext) -> Decision | Rejected:
    key = op.work_type, op.class_key
    if not is_quarantined(tables, key):
        return Rejected("not_found", f"{op.work_type}/{op.class_key} is in no quarantine")
    data = {"work_type": op.work_type, "config": op.class_key}
    answer, events = Done({"status": "lifted", **data}), (("CONFIG_QUARANTINE_LIFTED", data),)
    return Decision(answer, events=events, records={("fault", key): None}, remembered=remembered(tables, at))
