"""Where an item is retried, and which attempts do not count.

An item avoids the workers that failed it while there is another that can run it. They are excluded in its shape, so a
claim pays nothing for the rule. A timer ends the exclusion when waiting has become pointless.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from itertools import islice

from ringraft.state.queue.decision import EntryContext
from ringraft.state.queue.records import Item, Retries
from ringraft.state.queue.scheduling.policy import able_workers
from ringraft.state.queue.tables import QueueTables

RETRIES_SINCE = 7
"""Since this version, retries avoid the workers that failed, and a machine's fault may cost no attempt."""

FAILURES_MAX = 8
"""An item remembers this many failures, and so avoids at most this many workers."""
GIVEN_BACK_MAX = 100
"""The most attempts that an item gets back, so that a program which crashes its machines ends too."""
CHECK_MS = 30_000
"""How often a ready item checks whether another worker is still worth waiting for."""
IDLE_CHECKS_MAX = 2
"""Workers that hold no lease at this many checks in a row are not going to claim the item."""
WAIT_MS_MAX = 600_000
"""The longest wait for a busy worker. An item's last attempt waits as long as it takes."""
PLANNED_WAIT_MS_MAX = 3_600_000
"""That of a plan's match which needs a second worker. The others may be busy with games of most of an hour.

The leader ends this wait sooner if an avoided worker is idle (``scheduling/second_worker.py``).
"""
MATCHES_APART_SINCE = 12
ATTEMPTS_ANEW_SINCE = 12


def with_retries(item: Item, retries: Retries | None) -> Item:
    return item if retries == item.spec.retries else item._replace(spec=replace(item.spec, retries=retries))


def may_get_back(item: Item) -> bool:
    """Whether the item may get an attempt back. ``max_attempts`` 1 means at most once."""
    return item.spec.new.max_attempts > 1 and (item.spec.retries or Retries()).given_back < GIVEN_BACK_MAX


def with_failure(item: Item, node_id: str, at: EntryContext, *, is_free: bool) -> Item:
    """Remember that a worker (lower-case id) failed the item."""
    known = item.spec.retries or Retries()
    failures = (*known.failures, (node_id, at.index, not is_free))[-FAILURES_MAX:]
    return with_retries(item, replace(known, failures=failures, given_back=known.given_back + is_free))


def with_all_attempts(tables: QueueTables, item: Item) -> Item:
    """Give an item all its attempts again. It remembers its workers, but their failures no longer use any."""
    if (known := item.spec.retries) is not None and tables.version >= ATTEMPTS_ANEW_SINCE:
        failures = tuple((node_id, index, False) for node_id, index, _ in known.failures)
        item = with_retries(item, replace(known, failures=failures))
    return item._replace(attempt=0)


def given_back(item: Item, is_broken: Callable[[str], bool]) -> Item:
    """Give back the attempts that the item used on broken workers."""
    for number, (node_id, index, is_used) in enumerate(item.spec.retries.failures if item.spec.retries else ()):
        if is_used and is_broken(node_id) and may_get_back(item):
            known = item.spec.retries
            assert known is not None
            failures = (*known.failures[:number], (node_id, index, False), *known.failures[number + 1 :])
            item = with_retries(item, replace(known, failures=failures, given_back=known.given_back + 1))
            item = item._replace(attempt=item.attempt - 1)
    return item


def avoiding(tables: QueueTables, item: Item, at: EntryContext) -> Item:
    """Keep an item from the workers that failed it and from its ``avoided_nodes``, if enough others can run it."""
    before = item.spec.retries or Retries()
    # Avoided workers make new shapes, which must leave room for those of new items.
    if not item.is_final and 2 * len(tables.indexes.shapes) < tables.limits.shapes_max:
        nodes = tuple(sorted({node_id for node_id, _, _ in before.failures}.union(item.spec.new.avoided_nodes)))
        timed = replace(before, avoided=nodes, since_log_ms=at.log_ms, check_log_ms=at.log_ms + CHECK_MS, idle_checks=0)
        if _has_workers(tables, kept := with_retries(item, timed)):
            return kept
    return with_retries(item, replace(before, avoided=()))


def _has_workers(tables: QueueTables, item: Item) -> bool:
    needed = max(1, item.spec.new.gang_size)
    return len(list(islice(able_workers(tables, item.spec.shape), needed))) == needed


def is_kept_apart(item: Item) -> bool:
    """Whether a plan's match avoids workers only so that more than one of them plays the match."""
    new, retries = item.spec.new, item.spec.retries
    if retries is None or not retries.avoided or retries.failures:
        return False
    return new.origin is not None and new.work_type == "evaluation"


def checked(tables: QueueTables, item: Item, at: EntryContext) -> Item:
    """Fire the timer of a ready item that avoids workers."""
    retries = item.spec.retries
    assert retries is not None
    leases = tables.indexes.leases
    held = (work_id for name in able_workers(tables, item.spec.shape) for work_id in leases.get(name, ()))
    is_busy = any((tables.items[work_id].due_log_ms() or 0) > at.log_ms for work_id in held)
    idle_checks = 0 if is_busy else retries.idle_checks + 1
    wait_ms_max = PLANNED_WAIT_MS_MAX if tables.version >= MATCHES_APART_SINCE and is_kept_apart(item) else WAIT_MS_MAX
    is_overdue = at.log_ms - retries.since_log_ms >= wait_ms_max and item.attempt + 1 < item.spec.new.max_attempts
    if is_overdue or idle_checks >= IDLE_CHECKS_MAX or not _has_workers(tables, item):
        return with_retries(item, replace(retries, avoided=()))
    return with_retries(item, replace(retries, check_log_ms=at.log_ms + CHECK_MS, idle_checks=idle_checks))
