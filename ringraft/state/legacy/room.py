"""Up to version 11: which worker made room for an endless loop's training or match."""

from __future__ import annotations

from ringraft.state.queue.records import ShapeKey
from ringraft.state.queue.scheduling.policy import has_room, worker_refused_because
from ringraft.state.queue.tables import QueueTables


def worker_to_make_room(tables: QueueTables, shape: ShapeKey) -> str | None:
    """Return the worker that starts no more self-play until such an item fits: that with the least other work."""
    candidates = []
    for node_id, node in tables.nodes.items():
        if not node.is_worker or not node.is_up or node_id in tables.drained:
            continue
        if has_room(tables, node_id, shape.work_type) and worker_refused_because(tables, shape, node) is None:
            leases = len(tables.indexes.leases.get(node_id, ()))
            selfplay_leases = tables.indexes.held_types.get((node_id, "selfplay"), 0)
            candidates.append((leases - selfplay_leases, node_id))
    if not candidates:
        return None
    _, node_id = min(candidates)
    return node_id
