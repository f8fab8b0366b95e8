"""Finds the work that waits for want of a worker, and how many more slots it needs."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Container, Mapping
from dataclasses import dataclass, field, replace
from heapq import nsmallest
from itertools import islice
from typing import Final

from ringraft.pools.demand import SHAPES_MAX, RunTimes, ready_shapes
from ringraft.scheduling.headroom import Headroom
from ringraft.state.model import PENDING, Applied
from ringraft.state.queue.scheduling.policy import (
    able_workers,
    is_allowed,
    is_quarantined,
    limit_of,
    share_of,
    unsatisfiable_because,
    worker_refused_because,
)
from ringraft.state.records import CampaignRecord, ConfigKey, NodeRecord, ShapeKey
from ringraft.state.tables import Tables
from ringraft.state.training.campaigns import productive_campaigns, shape_of, units_wanted
from ringraft.state.training.continuous import is_continuous
from ringraft.state.training.games import requirements_of, state_holder

KINDS_MAX: Final = 64
"""The kinds of waiting work that one round looks at: first those that no worker can run, then the oldest."""
CLAIM_MS: Final = 3000
"""Work that has waited this long was not just about to be claimed."""
IGNORED_MS: Final = 20_000
"""A worker that stays idle for this long beside work that it could take does not count."""
GANG_MS: Final = 600_000
"""Idle machines wait this long for a gang, which may be backing off, after the pool has last rented for it."""


@dataclass(frozen=True, slots=True)
class Waiting:
    """The ready items of one shape, or the items that a campaign would make."""

    shape: ShapeKey
    requirements: bytes
    count: float
    """Infinite for a campaign without an end."""
    waited_ms: int
    run_s: float
    """The expected time of one item in its slot; 0 if nothing is known."""
    running: int
    """The items of its work type and variant that are in slots now."""
    busy: int
    free: int
    """The busy and the idle workers that can run it, each counted up to the number that one item needs."""
    slots_max: float = math.inf
    """The further slots that its submitter's quota lets it fill."""
    soon_free: int = 0
    """For a gang: the busy workers that should have room before new machines give up waiting for them."""

    @property
    def gang_size(self) -> int:
        return self.shape.gang_size

    @property
    def name(self) -> str:
        return "/".join(part for part in self.shape.type_and_variant if part)

    @property
    def is_ignored(self) -> bool:
        """Whether it waits although workers that could take it are idle."""
        return self.waited_ms >= CLAIM_MS and self.free >= max(1, self.gang_size)

    def missing(self, wait_s: float) -> float:
        """The further slots with which all of it would start within ``wait_s``. For a gang, further workers."""
        return min(self._lacking(wait_s), self.slots_max)

    def spared(self, wait_s: float) -> int:
        """How many of a gang's missing workers would only replace those that are soon free."""
        return self.soon_free if self.waited_ms >= wait_s * 1000 else 0

    def _lacking(self, wait_s: float) -> float:
        size, is_late = max(1, self.gang_size), self.waited_ms >= wait_s * 1000
        if self.free >= size:
            return 0
        if self.gang_size:
            return max(0, size - self.free - (0 if is_late else self.busy))
        more = (
            self.count if math.isinf(self.count) else min(self.count, self.count * self.run_s / wait_s - self.running)
        )
        if not self.busy:
            return max(1.0, more)
        if is_late and (more > 0 or not self.running):
            return max(1.0, more)
        return more if more >= 1 and self.waited_ms >= CLAIM_MS else 0


@dataclass(slots=True)
class Activity:
    """When each worker (lower-case id) last had an item. Looking at leases alone would miss short items."""

    busy_ms: dict[str, int] = field(default_factory=dict)
    completed: set[str] = field(default_factory=set)
    """The workers that have completed an item."""
    gangs: set[str] = field(default_factory=set)
    """The pending items whose gang did not form in time. They back off, but still need their workers."""

    def applied(self, applied: Applied, wall_ms: int) -> None:
        for event in applied.events:
            if event.type == "GANG_TIMED_OUT":
                self.gangs.add(event.data["work_id"].lower())
            if event.type in ("WORK_CLAIMED", "WORK_COMPLETED") and (name := event.data.get("node_id")):
                self.busy_ms[name.lower()] = wall_ms
                if event.type == "WORK_COMPLETED":
                    self.completed.add(name.lower())

    def update(self, tables: Tables, wall_ms: int) -> None:
        """Note the leases that are held now, and drop the workers that the cluster has forgotten."""
        self.busy_ms |= dict.fromkeys((*tables.indexes.leases, *tables.indexes.copies), wall_ms)
        self.busy_ms = {name: min(at_ms, wall_ms) for name, at_ms in self.busy_ms.items() if name in tables.nodes}
        self.completed &= tables.nodes.keys()
        self.gangs = {name for name in self.gangs if (item := tables.items.get(name)) and item.state is PENDING}


def campaign_shapes(headroom: Headroom) -> dict[ShapeKey, float]:
    """The number of items that campaigns would make now, by shape."""
    tables = headroom.tables
    counts: dict[ShapeKey, float] = {}
    for campaign in productive_campaigns(tables):
        if headroom.slots_for(shape := shape_of(tables, campaign.order)):
            counts[shape] = counts.get(shape, 0) + _items_left(tables, campaign)
    return counts


def _items_left(tables: Tables, campaign: CampaignRecord) -> float:
    tally = tables.tallies[campaign.campaign_id.lower()]
    units = units_wanted(tables, campaign, tally)
    if units is None:
        return math.inf
    made = tally.minted - tally.failed
    size = campaign.order.item_units or ((tally.done + tally.open) / made if made > 0 else 0) or units
    return math.ceil(units / size)


def survey(
    headroom: Headroom,
    runs: RunTimes,
    activity: Activity,
    campaigns: Mapping[ShapeKey, tuple[float, int]],
    unwell: Container[str],
    wall_ms: int,
) -> list[Waiting]:
    """``campaigns`` has the counts of ``campaign_shapes``, each with the time since which the leader has seen it."""
    tables, backlog = headroom.tables, dict(campaigns)
    for shape, count, since_ms in islice(ready_shapes(headroom), SHAPES_MAX):
        more, other_ms = backlog.get(shape, (0, since_ms))
        backlog[shape] = count + more, min(since_ms, other_ms)
    for spec in (tables.items[name].spec for name in sorted(activity.gangs) if name in tables.items):
        if spec.shape.work_type not in tables.paused and not is_quarantined(tables, spec.shape):
            backlog.setdefault(spec.shape, (spec.shape.gang_size, spec.created_wall_ms))
    shapes = [shape for shape in backlog if state_holder(tables, shape) is None and is_allowed(tables, shape)]
    if len(shapes) > KINDS_MAX:
        shapes = nsmallest(KINDS_MAX, shapes, key=lambda one: (tables.satisfiable.get(one) is None, backlog[one][1]))
    workers = [
        node
        for name, node in tables.nodes.items()
        if node.is_worker and node.is_up and name not in tables.drained and name not in unwell
    ]
    running, longest_s = _in_slots(tables)
    waiting = []
    for shape in sorted(shapes, key=lambda one: backlog[one][1]):
        (count, since_ms), kind = backlog[shape], shape.type_and_variant
        busy, free = _able(headroom, shape, workers, activity, since_ms, wall_ms)
        # An item that has run for some time is expected to run as long again.
        run_s = max(runs.measured_s(kind) or 0.0, 2 * longest_s.get(kind, 0.0))
        requirements = requirements_of(tables, shape)
        # Each shape may have all free leases, because an older one may be work that no pool can rent for.
        if slots_max := headroom.slots_for(shape):
            work = Waiting(shape, requirements, count, wall_ms - since_ms, run_s, running[kind], len(busy), free)
            soon_free = sum(_is_soon_free(tables, runs, name) for name in busy if shape.gang_size)
            waiting.append(replace(work, slots_max=slots_max, soon_free=soon_free))
    return waiting


def could_form(tables: Tables, gang: ShapeKey) -> bool:
    """Whether a gang would have enough workers if all pools were full."""
    own = sum(name not in tables.machines for name in able_workers(tables, gang))
    return own + sum(pool.order.machines_max for pool in tables.pools.values()) >= gang.gang_size


def _in_slots(tables: Tables) -> tuple[Counter[ConfigKey], dict[ConfigKey, float]]:
    """By work type and variant: the items in slots, and the longest time for which one has run."""
    running, longest_s = Counter[ConfigKey](), dict[ConfigKey, float]()
    for held in tables.indexes.leases.values():
        for item in (tables.items[work_id] for work_id in held):
            if item.grant is not None and not item.has_exited:
                kind = item.spec.shape.type_and_variant
                running[kind] += 1
                run_s = (tables.log_ms - (item.grant.started_log_ms or tables.log_ms)) / 1000
                longest_s[kind] = max(run_s, longest_s.get(kind, 0.0))
    return running, longest_s


def _able(
    headroom: Headroom, shape: ShapeKey, workers: list[NodeRecord], activity: Activity, since_ms: int, wall_ms: int
) -> tuple[list[str], int]:
    tables, size, busy, free = headroom.tables, max(1, shape.gang_size), list[str](), 0
    if size == 1 and unsatisfiable_because(tables, shape) is not None:
        return [], 0
    reserved = {name for one in tables.logged_reservations if one.queue.shape != shape for name in one.workers}
    # A gang waits for its other members, and at a quota a lease is free for a moment between any two items.
    waits_beside_room = size > 1 or share_of(tables, shape.submitter, "leases") is not None
    for node in workers:
        name = node.node_id.lower()
        is_busy = name in reserved or (
            tables.is_busy(name) and not (waits_beside_room and headroom.has_room(name, shape))
        )
        if (len(busy) if is_busy else free) >= size or limit_of(tables, name, shape.work_type) == 0:
            continue
        if worker_refused_because(tables, shape, node) is not None:
            continue
        idle_ms = wall_ms - max(since_ms, activity.busy_ms.get(name, 0), node.changed_wall_ms)
        if is_busy:
            busy.append(name)
        # A pool's idle machine always counts: another one like it would be no better.
        free += not is_busy and (idle_ms < IGNORED_MS or name in tables.machines or size > 1)
    return busy, free


def _is_soon_free(tables: Tables, runs: RunTimes, name: str) -> bool:
    """Whether a worker runs only engines, which can be stopped, and items that should end within ``GANG_MS``."""
    for item in map(tables.items.__getitem__, tables.indexes.leases.get(name, ())):
        if item.grant is not None and not is_continuous(tables, item):
            ran_ms = tables.log_ms - (item.grant.started_log_ms or tables.log_ms)
            if max(ran_ms, 1000 * (runs.measured_s(item.spec.shape.type_and_variant) or 0)) >= GANG_MS:
                return False
    return True
