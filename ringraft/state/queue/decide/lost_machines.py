"""What becomes of the running items of a machine that dies.

One item can end a whole container, by its memory or its files. So the items that a pool's machine takes down together
use no attempt, and become *suspects*. A worker has room for only one suspect (``matching.SUSPECT``), and a suspect that
loses its machine does use an attempt. The leader adds the provider's reason, and clears suspects (``pools/losses.py``).
"""

from __future__ import annotations

from dataclasses import replace

from ringraft.state.model import RUNNING, Done, Rejected, WorkState
from ringraft.state.queue import commands as ops
from ringraft.state.queue.decide.item import after_failed_attempt, failed_event, lease_event_data, requeued
from ringraft.state.queue.decide.retries import RETRIES_SINCE, may_get_back, with_retries
from ringraft.state.queue.decide.workers import held_by
from ringraft.state.queue.decision import Decision, EntryContext, PendingEvent, decides
from ringraft.state.queue.records import Item, LostLeases, NodeRecord, Retries, member_on, member_with
from ringraft.state.queue.tables import QueueTables

SUSPECTS_SINCE = 13
LOST_LEASES_MAX = 256
"""A node remembers this many. The items of earlier ones do not get the provider's reason."""


def after_lost_machine(
    tables: QueueTables, item: Item, node_id: str, at: EntryContext, outcome: str, reason: str
) -> Item:
    """End a started attempt whose worker (lower-case id) vanished or restarted."""
    grant, retries = item.grant, item.spec.retries or Retries()
    assert grant is not None
    excuse = "it had saved a checkpoint" if _has_saved(item) else ""
    if not retries.suspect_ms and _died_with_others(tables, item, node_id):
        excuse = excuse or "other items died with it"
        retries = replace(retries, suspect_ms=max(1, at.log_ms - (grant.started_log_ms or 0)))
    if tables.version < RETRIES_SINCE or not excuse or not may_get_back(item):
        return after_failed_attempt(item, at, tables.limits, outcome, reason=reason)
    back = requeued(item, at, tables.limits, outcome, f"{reason}; {excuse}, so no attempt is used")
    return with_retries(back, replace(retries, given_back=retries.given_back + 1, free_token=grant.token))


def _has_saved(item: Item) -> bool:
    assert item.grant is not None
    saves = () if item.checkpoint is None else item.checkpoint.kept
    return any(save.token == item.grant.token or member_with(item, save.token) is not None for save in saves)


def _rented_node(tables: QueueTables, node_id: str) -> NodeRecord | None:
    return tables.nodes.get(node_id) if tables.version >= SUSPECTS_SINCE and tables.is_rented(node_id) else None


def _died_with_others(tables: QueueTables, item: Item, node_id: str) -> bool:
    if (node := _rented_node(tables, node_id)) is None:
        return False
    others = (tables.items[work_id] for work_id in tables.indexes.leases.get(node_id, ()) if work_id != item.spec.id)
    return bool(_lost_since_renewal(node, item)) or any(other.state is RUNNING for other in others)


def _lost_since_renewal(node: NodeRecord, item: Item) -> tuple[tuple[str, int], ...]:
    """Return the node's expired leases, unless it has renewed the item's lease since. Leases expire one at a time."""
    lease = member_on(item, node.node_id.lower()) or item.grant
    assert lease is not None
    if node.lost is None or node.lost.log_ms <= lease.expires_log_ms - lease.lease_ms:
        return ()
    return node.lost.leases


def note_lost_lease(tables: QueueTables, item: Item, node_id: str, at: EntryContext) -> dict[str, NodeRecord | None]:
    """Return the record of a rented node on which the lease of a running item expires."""
    if (node := _rented_node(tables, node_id)) is None:
        return {}
    assert item.grant is not None
    leases = (*_lost_since_renewal(node, item), (item.spec.id, item.grant.token))
    return {node_id: replace(node, lost=LostLeases(leases[-LOST_LEASES_MAX:], at.log_ms, at.wall_ms))}


def clear_suspect(item: Item, token: int | None = None) -> Item:
    """End the item's suspicion. With a ``token``, only if the loss of that lease has caused it."""
    retries = item.spec.retries
    if retries is None or token not in (None, retries.free_token):
        return item
    return with_retries(item, replace(retries, suspect_ms=0))


@decides(ops.ClearSuspect)
def clear(tables: QueueTables, op: ops.ClearSuspect, at: EntryContext) -> Decision | Rejected:
    item = tables.item(op.work_id)
    if item is None or not item.is_leased or item.grant is None or item.grant.token != op.token:
        return Rejected("conflict", f"{op.work_id} does not run with the token {op.token}")
    return Decision(Done({}), {item.spec.id: clear_suspect(item)})


@decides(ops.ExplainLoss)
def explain_loss(tables: QueueTables, op: ops.ExplainLoss, at: EntryContext) -> Decision | Rejected:
    name = op.node_id.lower()
    node = tables.nodes.get(name)
    if node is None or node.is_up:
        return Rejected("conflict", f"{op.node_id} is not down")
    reason = f"{node.node_id} is gone ({op.why})"[: tables.limits.error_chars_max]
    items: dict[str, Item | None] = {}
    events: list[PendingEvent] = []
    if node.lost is not None and node.lost.wall_ms >= op.since_wall_ms:
        for work_id, token in node.lost.leases:
            item = tables.items.get(work_id)
            if item is not None and (not item.is_final or item.state is WorkState.FAILED):
                item = _with_reason(item, token, reason)
                items[work_id] = clear_suspect(item, token) if op.is_taken_away and not item.is_final else item
    for item in held_by(tables, name):
        assert item.grant is not None
        if item.state is RUNNING:
            after = after_lost_machine(tables, item, name, at, "expired", reason)
        else:
            after = requeued(item, at, tables.limits, "expired", reason)
        items[item.spec.id] = clear_suspect(after, item.grant.token) if op.is_taken_away else after
        data = lease_event_data(item.spec, item.grant) | {"attempt": after.attempt}
        events.append(("WORK_EXPIRED", data))
        if after.is_final:
            events.append(failed_event(tables, after, data))
    return Decision(Done({}), items, events, nodes={name: replace(node, lost=None)})


def _with_reason(item: Item, token: int, reason: str) -> Item:
    """Put the reason before what the expiry of this lease has recorded."""
    history, error = list(item.history), item.error
    for number, entry in enumerate(history):
        if entry.token == token and entry.outcome == "expired":
            history[number] = entry._replace(reason=f"{reason}: {entry.reason}")
            if error == entry.reason:
                error = history[number].reason
    return item._replace(history=tuple(history), error=error)
