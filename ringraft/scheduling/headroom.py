"""What further workers would get. Pools and the autoscaler read it from a pass, and so rent for nothing else."""

from __future__ import annotations

import math
from collections import defaultdict

from ringraft.scheduling.plan import Action, Decision, Plan
from ringraft.scheduling.reasons import explain
from ringraft.scheduling.work import Length
from ringraft.state.queue.scheduling.policy import eligible_workers, leases_left, share_of
from ringraft.state.records import ShapeKey
from ringraft.state.training.continuous import SELFPLAY


class Headroom:
    def __init__(self, plan: Plan) -> None:
        self.plan, self.tables = plan, plan.snapshot.tables
        self._last: defaultdict[ShapeKey, list[Decision]] = defaultdict(list)
        """The last decision on each queue of a shape."""
        for key, decision in {decision.item.queue.key: decision for decision in plan.decisions}.items():
            if not key.copy_of:
                self._last[key.shape].append(decision)

    def slots_for(self, shape: ShapeKey) -> float:
        """Return how many slots of further workers such items could fill, if enough of them waited."""
        if self._is_refused(shape):
            return 0
        if share_of(self.tables, shape.submitter, "leases") is None:
            return math.inf
        size, left = shape.gang_size or 1, leases_left(self.tables, shape.submitter, shape)
        if left >= size:
            return left
        # Self-play always fills a quota. It gives up leases to other work only once that has its workers.
        return size if left + self._count_playing(shape.submitter) >= size and self._lacks_workers(shape) else 0

    def why_none(self, shape: ShapeKey) -> str:
        """Return why ``slots_for`` is 0."""
        if not self._is_refused(shape):
            return "the waiting work is beyond its submitter's quota; see ringraft work shares"
        decision = self._last[shape][0]
        name = decision.item.queue.name_at(self.tables, decision.item.position)
        return f"a further machine would not get {name}: {explain(self.plan, decision)}"

    def has_room(self, worker: str, shape: ShapeKey) -> bool:
        """Return whether an item, or a gang's member, fits beside what runs on a worker (lower-case id)."""
        snapshot = self.plan.snapshot
        return snapshot.worker(worker).room_before_pass.fits(snapshot.census.work_of(shape, ""))

    def _is_refused(self, shape: ShapeKey) -> bool:
        last = self._last.get(shape, ())
        return bool(last) and all(decision.action is Action.NO_LEASE or decision.is_on_trainer for decision in last)

    def _lacks_workers(self, shape: ShapeKey) -> bool:
        if shape in self._last:
            return any(map(_waits_for_room, self._last[shape]))
        return eligible_workers(self.tables, shape) < (shape.gang_size or 1)

    def _count_playing(self, submitter: str) -> int:
        running = self.tables.indexes.running.items()
        return sum(count for (key, _), count in running if (key.submitter, key.work_type) == (submitter, SELFPLAY))


def _waits_for_room(decision: Decision) -> bool:
    """An item that waits for a job of its own submitter may also need its lease, unless it goes before self-play."""
    if decision.awaits is not Length.JOB:
        return decision.action in (Action.NO_ROOM, Action.NO_WORKER)
    work = decision.item.queue.work
    awaited = (other for other in decision.in_way if other.length is not Length.ENGINE)
    return work.is_loop_stage or all(other.key.shape.submitter != work.key.shape.submitter for other in awaited)
