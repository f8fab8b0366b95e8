"""Takes the items that the leader has picked for a claim. The state may have changed since, so each is checked."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

from ringraft.state.queue.questions import ItemMaker
from ringraft.state.queue.records import QueueKey, ShapeKey
from ringraft.state.queue.scheduling.policy import FreeCapacity, is_quarantined, leases_left, limit_of
from ringraft.state.queue.tables import QueueTables


def may_start(tables: QueueTables, shape: ShapeKey, spare: FreeCapacity, granted: int = 0) -> bool:
    """Whether the node can start such an item, after its claim was ``granted`` so many of that work type."""
    if shape.work_type in tables.paused or is_quarantined(tables, shape):
        return False
    limit = limit_of(tables, spare.node_id, shape.work_type)
    if limit is not None and tables.indexes.held_types.get((spare.node_id, shape.work_type), 0) + granted >= limit:
        return False
    return spare.refuses(shape) is None and spare.has(shape)


def picked_ids(
    tables: QueueTables, picks: Iterable[tuple[QueueKey, int]], spare: FreeCapacity, maker: ItemMaker | None
) -> Iterator[str]:
    """Yield the ids of the picked items that can start, and count each against ``spare``."""
    ready: dict[tuple[ShapeKey, str], Iterator[tuple[int, str]]] = {}
    by_type, by_submitter = Counter[str](), Counter[str]()

    def take(queue: QueueKey) -> str | None:
        if queue.campaign:
            return None if maker is None else maker.create_picked(queue)
        if (queue.shape, queue.source) not in ready:
            ready[queue.shape, queue.source] = tables.indexes.ready_of(queue.shape, queue.source)
        if (entry := next(ready[queue.shape, queue.source], None)) is None:
            return None
        spare.take(queue.shape)
        return entry[1]

    for queue, count in picks:
        shape = queue.shape
        for _ in range(min(count, leases_left(tables, shape.submitter) - by_submitter[shape.submitter])):
            if shape.gang_size or not may_start(tables, shape, spare, by_type[shape.work_type]):
                break
            if (work_id := take(queue)) is None:
                break
            by_type[shape.work_type] += 1
            by_submitter[shape.submitter] += 1
            yield work_id
