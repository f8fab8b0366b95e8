"""Keeps a GPU for work that goes on in steps: a gauntlet, a tournament, a search, or jobs that depend on each other.

Such work has nothing in the queue from one step's exit until the next is ready. It would lose its turn there each time.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, islice
from typing import Final

from ringraft.scheduling.capacity import demand_of
from ringraft.scheduling.queues import count_running, is_halted
from ringraft.scheduling.snapshot import Snapshot
from ringraft.scheduling.workers import UPLOAD_WAIT_MS, KeptRoom
from ringraft.state.model import WorkState
from ringraft.state.queue.scheduling.policy import share_of
from ringraft.state.records import Item, ShapeKey, source_of
from ringraft.state.tables import Tables
from ringraft.state.training.decide.promotion import PLAN_TYPE

FOLLOWERS_MAX: Final = 32
"""A pass looks at this many steps of plans, and as many dependents of the programs that have exited last."""


def keep_for_followers(snapshot: Snapshot) -> None:
    """Add to ``Fleet.kept`` the place of the last item that each follower waits for."""
    tables = snapshot.tables
    for follower in _followers(snapshot):
        last = _last_awaited(snapshot, follower)
        if last is None or last.grant is None:
            continue
        shape = (last if follower.spec.new.work_type == PLAN_TYPE else follower).spec.shape
        kind, worker = snapshot.kinds.of(shape, ""), last.grant.node_id.lower()
        if not (kind.demand.has_gpu and demand_of(tables, last.spec.shape).has_gpu):
            continue
        if is_halted(tables, shape) or _lacks_leases(tables, shape):
            continue
        has_other_work = any(queue.kind.account == kind.account for queue in snapshot.queues.values())
        if not has_other_work and worker in snapshot.memory.capacity.places(tables, shape).workers:
            snapshot.fleet.kept[worker][last.spec.work_id] = KeptRoom(kind.demand)


def _lacks_leases(tables: Tables, shape: ShapeKey) -> bool:
    quota = share_of(tables, shape.submitter, "leases")
    return quota is not None and count_running(tables, shape.submitter) + (shape.gang_size or 1) > quota


def _followers(snapshot: Snapshot) -> Iterator[Item]:
    """Yield the items outside loops that may be about to add work, or to become ready."""
    tables, exits = snapshot.tables, islice(reversed(snapshot.memory.contacts.exits.values()), FOLLOWERS_MAX)
    dependents = (name for one in exits for _, name in tables.indexes.dependents.get(one.work_id.lower(), ()))
    steps = chain.from_iterable(tables.indexes.deciding_items.values())
    for name in dict.fromkeys((*islice(steps, FOLLOWERS_MAX), *islice(dependents, FOLLOWERS_MAX))):
        item = tables.items[name]
        is_pending = item.spec.new.work_type == PLAN_TYPE or item.state is WorkState.BLOCKED
        if is_pending and not source_of(item.spec) and item.spec.new.work_type not in tables.paused:
            yield item


def _last_awaited(snapshot: Snapshot, follower: Item) -> Item | None:
    """Return the dependency that has ended last, if that was a moment ago and all their programs are over."""
    contacts, last, last_age_ms = snapshot.memory.contacts, None, UPLOAD_WAIT_MS
    awaited = follower.spec.dependencies or [(follower.spec.parent or "").lower()]  # A plan's first step has none.
    for item in filter(None, map(snapshot.tables.items.get, reversed(awaited))):
        if item.has_exited and item.exited_token in contacts.exits:
            age_ms = snapshot.log_ms - contacts.exits[item.exited_token].log_ms
        elif item.end is not None:
            age_ms = snapshot.wall_ms - item.end.wall_ms
        else:
            return None
        if age_ms < last_age_ms:
            last, last_age_ms = item, age_ms
    return last
