"""Which items get a second run (``state.queue.decide.copies``), and when a run that has lost is stopped.

A free worker gets a copy of an item that its loop waits for, if the item is overdue, or its holder is so much slower
that the copy should end first, or is still in its setup (``setups.py``). The first result counts, and nothing is
stopped before there is one.

An item that seems to hang (``hangs.py``) gets a copy even if nothing waits for it. And a new worker with nothing to do
gets a copy of some games, because it would otherwise never be measured. Such trials run one at a time.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from itertools import islice
from statistics import median
from typing import Final, NamedTuple

from ringraft.scheduling import hangs, setups, speeds
from ringraft.state.commands import Claim, EndCopy
from ringraft.state.model import RUNNING
from ringraft.state.queue.decide.claim import could_claim
from ringraft.state.queue.decide.claimant import spare_of
from ringraft.state.queue.decide.copies import can_start, is_alive, may_copy
from ringraft.state.queue.scheduling.policy import is_drained, leases_left, room_for
from ringraft.state.records import ACTIVE, CopyRecord, Item
from ringraft.state.tables import Tables
from ringraft.state.training.campaign_workers import is_awaited
from ringraft.state.training.continuous import is_continuous, plays_continuously
from ringraft.state.training.games import TRAINING
from ringraft.state.training.loops import loop_of
from ringraft.state.training.timings import SELFPLAY, Size, size_of

OVERDUE: Final = 1.5
"""An item is overdue when it has run this many times as long as the longest of its predecessors."""
HICCUP_MS: Final = 10_000
"""No item is overdue before this time, unless its holder is slower. Any machine may stall for some seconds."""
TRAINING_MARGIN: Final = 2
"""A training must be this much further behind, because its copy first downloads the whole window."""
FIRST_RUN_MS: Final = 1_800_000
"""A worker's first run of a kind may compile or tune its engine. Even if it is beaten, it gets at least this long."""
LOOKED_AT_MAX: Final = 512
ENDLESS_LOOKED_AT_MAX: Final = 32
"""A claim looks at this many of the oldest leases of each kind. An endless loop has one for each slot of the fleet."""
COPIES_MAX: Final = 3
"""An attempt gets no more copies after this many have failed."""


def choose(tables: Tables, claim: Claim, log_ms: int) -> list[Item]:
    """The items of which the claiming worker should run a copy now: trainings first, then matches, then games."""
    worker = claim.node_id.lower()
    if not tables.indexes.loop_leases:
        return []
    if is_drained(tables, worker) or room_for(tables, worker) < 1:
        return []
    spare, work_types = spare_of(tables, claim), claim.work_types
    behind: list[Item] = []
    trials: list[Item] = []
    for (_, _, is_endless), work_ids in tables.indexes.loop_leases.items():
        uncopied = (tables.items[work_id] for work_id in work_ids if work_id not in tables.copies)
        items = list(islice(uncopied, ENDLESS_LOOKED_AT_MAX if is_endless else LOOKED_AT_MAX))
        if not items:
            continue
        first = items[0]
        new = first.spec.new
        if (work_types is not None and new.work_type not in work_types) or not _is_active(tables, first):
            continue
        if is_continuous(tables, first):
            continue  # A copy would start an engine, and stop it before its first games end.
        if (worker, new.work_type) in tables.worker_faults or not can_start(tables, first.spec.shape, spare):
            continue
        behind += hangs.hung_among(tables, items, log_ms)
        leases = leases_left(tables, first.spec.submitter) - count_copies(tables, first.spec.submitter) - len(behind)
        if leases <= 0:
            continue  # Only a hung item's copy may exceed a quota, because that item might never free its lease.
        if not _has_queue(tables, first) and is_awaited(tables, first, work_types, spare):
            late = list(_behind_among(tables, items, worker, log_ms))
            in_setup = [item for item in items if setups.is_in_long_setup(item)]
            if in_setup and setups.is_set_up(tables, worker, new.class_key):
                late += in_setup
            behind += _allowed(tables, late, worker)[:leases]
        if new.work_type == SELFPLAY and not speeds.self_play_of(tables, worker, new.class_key):
            # An item that has not started may need its one copy for a worker that is set up.
            trials += [item for item in items if item.state is RUNNING]
    chosen = _allowed(tables, behind, worker)[: claim.max_items]
    if not chosen and trials and not tables.is_busy(worker) and not could_claim(tables, claim):
        return [] if _has_trial(tables) else _allowed(tables, trials, worker)[:1]
    return chosen


def count_copies(tables: Tables, submitter: str) -> int:
    """Return the submitter's copies that can still win. They count against its quota."""
    items = (tables.items.get(copy.id) for copy in tables.copies.values() if not copy.is_beaten)
    return sum(item is not None and item.spec.submitter == submitter for item in items)


def _has_trial(tables: Tables) -> bool:
    """Whether a worker that has played nothing yet runs a copy. Otherwise a large idle fleet plays everything twice."""
    second_runs = (copy for copy in tables.copies.values() if copy.work_type == SELFPLAY and not copy.was_first)
    return any(not speeds.self_play_of(tables, copy.holder) for copy in second_runs)


def _is_active(tables: Tables, item: Item) -> bool:
    loop = loop_of(tables, item)
    return loop is not None and loop.state == ACTIVE


def _has_queue(tables: Tables, item: Item) -> bool:
    """Whether other items of this one's round still wait for a worker."""
    waiting = tables.indexes.shapes[item.spec.shape].ready.top()
    return waiting is not None and tables.items[waiting[-1]].spec.new.group == item.spec.new.group


def _allowed(tables: Tables, items: Iterable[Item], worker: str) -> list[Item]:
    """Those of the items that the worker may copy, each once and the most urgent first."""
    allowed = {item.spec.id: item for item in items if may_run_copy(tables, item, worker)}
    return sorted(allowed.values(), key=hangs.urgency)


def may_run_copy(tables: Tables, item: Item, worker: str) -> bool:
    assert item.grant is not None
    if (worker, item.spec.new.work_type) in tables.worker_faults:
        return False
    tried = [entry.node_id.lower() for entry in item.history if entry.token > item.grant.token]
    failed = [entry.node_id.lower() for entry in item.history if entry.outcome in ("failed", "timeout")]
    is_unwanted = worker in (*tried, *failed, *item.spec.new.avoided_nodes)
    return not is_unwanted and len(tried) < COPIES_MAX and may_copy(tables, item, worker)


class Patience(NamedTuple):
    """The run times between which an item is left to its holder."""

    from_ms: float
    """Before this time a copy should end first."""
    until_ms: float
    """After this time the item is overdue."""


def _behind_among(tables: Tables, items: Iterable[Item], worker: str, log_ms: int) -> Iterator[Item]:
    """The items that are overdue, or that the worker should finish before their holders do."""
    patience: dict[tuple[str, Size], Patience] = {}
    for item in items:
        assert item.grant is not None
        holder = item.grant.node_id.lower()
        alike = (holder, size_of(tables, item))
        if alike not in patience:
            patience[alike] = _patience(tables, item, holder, worker)
        ran_ms = speeds.ran_ms(item.grant, log_ms)
        if ran_ms > patience[alike].until_ms or (ran_ms < patience[alike].from_ms and not item.has_exited):
            yield item


def _patience(tables: Tables, item: Item, holder: str, worker: str) -> Patience:
    variant = item.spec.new.class_key
    is_measured = bool(speeds.self_play_of(tables, worker, variant))
    if holder == worker or (is_measured and speeds.is_slower(tables, variant, worker, holder)):
        return Patience(0, math.inf)
    times_ms = speeds.times_ms(tables, speeds.predecessors(tables, item), item)
    overdue_ms = OVERDUE * max(times_ms, default=math.inf)
    if item.spec.new.work_type == TRAINING:
        overdue_ms *= TRAINING_MARGIN
    slowness = _slowness(tables, item, holder, worker)
    if slowness == 1:
        return Patience(0, max(HICCUP_MS, overdue_ms))
    own_times_ms = speeds.times_ms(tables, speeds.timings_of(tables, worker, size_of(tables, item).kind), item)
    copy_ms = median(own_times_ms or times_ms or [math.inf])
    return Patience((slowness - 1) * copy_ms, overdue_ms)


def _slowness(tables: Tables, item: Item, holder: str, worker: str) -> float:
    """How many times as long as the worker its holder should take for the item; 1 unless it is slower."""
    variant = item.spec.new.class_key
    kind = size_of(tables, item).kind
    by_games = speeds.slowness(tables, variant, holder, worker)
    if plays_continuously(tables, SELFPLAY, variant) and not speeds.self_play_of(tables, holder, variant):
        # An engine is timed only after hours, and a trainer's may never run that long. A slow one's item gets overdue,
        # or as the first of its kind counts as hung.
        by_games = 1
    if item.spec.new.work_type == TRAINING and speeds.has_trained(tables, holder):
        trainings, own_trainings = speeds.timings_of(tables, holder, kind), speeds.timings_of(tables, worker, kind)
        if trainings and own_trainings:
            return speeds.compare(trainings, own_trainings)
        # A trainer's own trainings slow its games down.
        return by_games if by_games >= TRAINING_MARGIN * speeds.SLOWER else 1
    is_overtaken = any(tables.copies[work_id].was_first for work_id in tables.indexes.copies.get(holder, ()))
    if is_overtaken and by_games > 1 and not speeds.self_play_of(tables, holder, variant):
        return math.inf  # It is still at its first item, which a copy has finished already.
    if not speeds.self_play_of(tables, holder, variant):
        # A worker that joins while its loop waits for the first model plays matches before any games.
        timings, own_timings = speeds.timings_of(tables, holder, kind), speeds.timings_of(tables, worker, kind)
        if timings and own_timings:
            return max(by_games, speeds.compare(timings, own_timings))
    return by_games


# -- items that seem to hang -------------------------------------------------------------------------------------


def hung_without_copy(tables: Tables, log_ms: int) -> Iterator[Item]:
    """The trainings and matches of active loops that seem to hang, and run only once."""
    for (shape, _, _), work_ids in tables.indexes.loop_leases.items():
        if shape.work_type != SELFPLAY:
            items = (tables.items[work_id] for work_id in work_ids if work_id not in tables.copies)
            yield from (item for item in hangs.hung_among(tables, items, log_ms) if _is_active(tables, item))


# -- runs that have lost -----------------------------------------------------------------------------------------


def end_copies(tables: Tables, log_ms: int) -> Iterator[EndCopy]:
    """End the copies whose workers are gone, and the beaten runs that are of no more use."""
    for _, copy in sorted(tables.copies.items()):
        if not is_alive(tables, copy, log_ms):
            yield EndCopy(copy.work_id, copy.grant.token, "its worker went silent, was restarted or is banned")
        elif copy.is_beaten:
            granted_ms = _time_to_finish_ms(tables, copy)
            if speeds.ran_ms(copy.grant, log_ms) >= granted_ms:
                yield EndCopy(copy.work_id, copy.grant.token, "the other run was first", is_timed=granted_ms > 0)


def _time_to_finish_ms(tables: Tables, beaten: CopyRecord) -> float:
    """Return how long a beaten run may take.

    It goes on only to finish its worker's setup, or to measure a worker that is new to it or has fallen behind.
    """
    item = tables.items.get(beaten.id)
    if item is not None and item.spec.seq != beaten.seq:
        item = None
    if is_drained(tables, beaten.holder) or (item is not None and not _is_active(tables, item)):
        return 0
    if beaten.grant.started_wall_ms is None:
        return math.inf  # Its end would stop the setup, which may outlast the item. The worker limits that time.
    if item is None:
        return 0
    if beaten.was_first and item.end is not None and item.end.wall_ms <= beaten.grant.started_wall_ms:
        return 0  # It was kept only for the setup.
    if not speeds.predecessors(tables, item):
        return FIRST_RUN_MS
    hung_ms = hangs.hung_ms(tables, item, beaten.holder)
    if not speeds.times_ms(tables, speeds.timings_of(tables, beaten.holder, size_of(tables, item).kind), item):
        return max(FIRST_RUN_MS, hung_ms)
    return hung_ms if beaten.was_first and beaten.work_type == SELFPLAY else 0
