"""Which campaigns may create an item for the worker that claims. ``campaigns`` says how much work they want.

A campaign may use any worker that can run its items, with three exceptions:

- A worker that keeps failing the campaign's items gets none for a while.
- A loop's training avoids the worker on which the last one failed.
- An endless loop's self-play would fill every slot, so it leaves a worker to *urgent work*: the trainings, matches and
  steps of the variants that have an endless loop. That holds only in a claim without the leader's picks.

``spare`` is the claiming worker's free capacity, and ``work_types`` are the types that it asks for (None for all).
"""

from __future__ import annotations

from collections.abc import Iterator

from ringraft.state.legacy.reservations import RESERVATIONS_SINCE
from ringraft.state.legacy.room import worker_to_make_room
from ringraft.state.queue.records import ACTIVE, SCHEDULER_SINCE, Item, ShapeKey
from ringraft.state.queue.scheduling.policy import (
    FreeCapacity,
    able_workers,
    eligible_workers,
    has_room,
    leases_left,
    offered_classes,
)
from ringraft.state.queue.scheduling.suspension import keeps_failing
from ringraft.state.training import loops
from ringraft.state.training.campaigns import awaits_selfplay, is_blocked, productive_campaigns, shape_of
from ringraft.state.training.datasets import key_of
from ringraft.state.training.games import state_holder
from ringraft.state.training.placement import trainer_for
from ringraft.state.training.records import CampaignOrder, CampaignRecord, TrainingTables

FAILING_PAUSE_MS_MIN, FAILING_PAUSE_MS_MAX = 15_000, 600_000
"""The bounds of the time for which a campaign creates nothing for a worker that keeps failing its items."""
FAILING_PAUSE_AFTER = 8
"""The failures in a row from which it pauses. Fewer may be one hiccup on a machine with several slots."""

URGENT_TYPES = ("plan", "training", "evaluation")

WorkTypes = tuple[str, ...] | None


def campaigns_for_worker(tables: TrainingTables, work_types: WorkTypes, spare: FreeCapacity) -> list[CampaignRecord]:
    """Return the active campaigns that may create an item for this worker, if they want work."""
    campaigns = [
        campaign
        for campaign in tables.campaigns.values()
        if campaign.state == ACTIVE
        and _may_use_worker(tables, campaign, work_types, spare)
        and spare.fits(shape_of(tables, campaign.order))
    ]
    return _without_yielding_play(tables, campaigns, work_types, spare)


def campaign_shapes(
    tables: TrainingTables, work_types: WorkTypes, spare: FreeCapacity
) -> Iterator[tuple[ShapeKey, int]]:
    """Yield the shape and priority of each campaign's next item that this worker could make room for."""
    campaigns = [
        campaign
        for campaign in productive_campaigns(tables)
        if (campaign.order.is_loop_training or not tables.held) and _may_use_worker(tables, campaign, work_types, spare)
    ]
    for campaign in _without_yielding_play(tables, campaigns, work_types, spare):
        order = campaign.order
        shape = shape_of(tables, order)
        if order.is_training:
            shape = shape._replace(target_node=trainer_for(tables, key_of(order), shape))
        yield shape, order.priority


def _without_yielding_play(
    tables: TrainingTables, campaigns: list[CampaignRecord], work_types: WorkTypes, spare: FreeCapacity
) -> list[CampaignRecord]:
    has_loop_play = any(campaign.order.is_loop_play for campaign in campaigns)
    if has_loop_play and _has_urgent_work(tables, work_types, spare):
        return [campaign for campaign in campaigns if not campaign.order.is_loop_play]
    return campaigns


def _may_use_worker(
    tables: TrainingTables, campaign: CampaignRecord, work_types: WorkTypes, spare: FreeCapacity
) -> bool:
    order = campaign.order
    if not _is_asked_for(order.work_type, work_types) or is_blocked(tables, order):
        return False
    if not has_room(tables, spare.node_id, order.work_type) or leases_left(tables, "") <= 0:
        return False
    if spare.refuses(shape_of(tables, order)) is not None:
        return False
    return not shuns_worker(tables, campaign, spare.node_id)


def _is_asked_for(work_type: str, work_types: WorkTypes) -> bool:
    return work_types is None or work_type in work_types


def campaigns_awaiting_trainer(tables: TrainingTables, spare: FreeCapacity) -> Iterator[CampaignRecord]:
    """Up to version 12: yield the campaigns whose training is due, but is kept for a worker that cannot take it now.

    That worker is another one than the claiming worker, or it is the same and has no room.
    """
    has_training_campaigns = bool(tables.indexes.rules)
    if not has_training_campaigns or tables.version >= SCHEDULER_SINCE:
        return
    for campaign in productive_campaigns(tables):
        if not campaign.order.is_training:
            continue
        shape = shape_of(tables, campaign.order)
        if state_holder(tables, shape) is not None:
            continue
        trainer = trainer_for(tables, key_of(campaign.order), shape)
        if trainer is not None and (trainer != spare.node_id or not spare.fits(shape)):
            yield campaign


# -- workers that fail -------------------------------------------------------------------------------------------


def shuns_worker(tables: TrainingTables, campaign: CampaignRecord, node_id: str) -> bool:
    """Return whether the campaign creates nothing for this worker (lower-case id) now, because of its failures."""
    return _avoids_worker(tables, campaign.order, node_id) or _pauses_for_worker(tables, campaign, node_id)


def _avoids_worker(tables: TrainingTables, order: CampaignOrder, node_id: str) -> bool:
    """Return whether this is a loop's training that last failed on this worker, and that another worker can run.

    A broken worker is always free, so it would otherwise get every try.
    """
    if not order.is_loop_training or tables.loops[order.loop].avoided != node_id:
        return False
    return eligible_workers(tables, shape_of(tables, order)) > 1


def _pauses_for_worker(tables: TrainingTables, campaign: CampaignRecord, node_id: str) -> bool:
    """Return whether the campaign creates nothing for a failing worker now. It pauses as long as that has been failing.

    The proof that the worker is broken may take hours, in which it would fill the queue with items for the others.
    """
    faults = tables.worker_faults.get((node_id, campaign.order.work_type))
    if faults is None or faults.suspensions or faults.failures < FAILING_PAUSE_AFTER:
        return False
    failing_ms = faults.last_log_ms - faults.first_log_ms
    pause_ms = min(max(failing_ms, FAILING_PAUSE_MS_MIN), FAILING_PAUSE_MS_MAX)
    return tables.log_ms < faults.last_log_ms + pause_ms and fails_alone(tables, campaign, node_id)


def fails_alone(tables: TrainingTables, campaign: CampaignRecord, node_id: str) -> bool:
    """Return whether the campaign's items keep failing on this worker (lower-case id), but not on some other one."""
    work_type = campaign.order.work_type
    if not keeps_failing(tables, node_id, work_type, campaign.name):
        return False
    workers = able_workers(tables, shape_of(tables, campaign.order))
    return any(not keeps_failing(tables, other_id, work_type, campaign.name) for other_id in workers)


# -- urgent work -------------------------------------------------------------------------------------------------


def _has_urgent_work(tables: TrainingTables, work_types: WorkTypes, spare: FreeCapacity) -> bool:
    """Return whether the worker can start urgent work now, or is about to get some."""
    if _is_asked_for("evaluation", work_types) and is_gate_step_due(tables):
        return True
    return any(is_for_worker(tables, shape, spare) for shape in urgent_shapes(tables, work_types, spare.node_id))


def urgent_shapes(tables: TrainingTables, work_types: WorkTypes, node_id: str | None) -> list[ShapeKey]:
    """Return the shapes of the urgent work that is ready, or due for this worker (lower-case id; None for any)."""
    return [*_queued_urgent_shapes(tables, work_types), *_due_training_shapes(tables, work_types, node_id)]


def is_gate_step_due(tables: TrainingTables) -> bool:
    """Return whether the leader is about to take a gate's step. Its matches would wait for a slot that is taken now."""
    for loop in tables.loops.values():
        if loop.gates and loop.state == ACTIVE:
            steps = loops.due_steps(tables, loop.key, tables.wall_ms)
            if any(not step.error and loops.loop_id_of(tables, step) for step in steps):
                return True
    return False


def yields_to_urgent(tables: TrainingTables, item: Item, shape: ShapeKey) -> bool:
    """Return whether the item is an endless loop's self-play, and the shape is that of urgent work."""
    if shape.work_type not in URGENT_TYPES or item.spec.campaign is None:
        return False
    campaign = tables.campaigns.get(item.spec.campaign.name)
    return campaign is not None and campaign.order.is_loop_play and shape.variant in _endless_variants(tables)


def _endless_variants(tables: TrainingTables) -> set[str]:
    return {loop.class_key for loop in tables.loops.values() if loop.is_endless and loop.state == ACTIVE}


def _queued_urgent_shapes(tables: TrainingTables, work_types: WorkTypes) -> Iterator[ShapeKey]:
    """Yield the shapes of the urgent items that are ready in the queue."""
    variants = _endless_variants(tables)
    for key, ready in offered_classes(tables, work_types):
        if key.work_type in URGENT_TYPES and key.variant in variants:
            yield from ready.shapes


def _due_training_shapes(tables: TrainingTables, work_types: WorkTypes, node_id: str | None) -> Iterator[ShapeKey]:
    """Yield the shapes of the loops' trainings that are due and not yet created. Each targets its trainer, if any."""
    for campaign in productive_campaigns(tables):
        order = campaign.order
        if not order.is_loop_training or not _is_asked_for(order.work_type, work_types):
            continue
        if node_id is None or not _avoids_worker(tables, order, node_id):
            shape = shape_of(tables, order)
            yield shape._replace(target_node=trainer_for(tables, key_of(order), shape))


def is_for_worker(tables: TrainingTables, shape: ShapeKey, spare: FreeCapacity) -> bool:
    """Return whether the worker can start an urgent item of this shape now."""
    if shape.gang_size or not has_room(tables, spare.node_id, shape.work_type):
        return False
    if spare.refuses(shape) is not None or state_holder(tables, shape) is not None:
        return False
    if spare.fits(shape):
        return True
    return tables.version < RESERVATIONS_SINCE and worker_to_make_room(tables, shape) == spare.node_id


def is_awaited(tables: TrainingTables, item: Item, work_types: WorkTypes, spare: FreeCapacity) -> bool:
    """Return whether a loop waits for this running item, so that it is worth running again on the claiming worker.

    An active loop waits for all its items, except for an endless loop's self-play. That is awaited only if it
    holds up the next training, and the worker has no urgent work.
    """
    loop = loops.loop_of(tables, item)
    if loop is None or loop.state != ACTIVE:
        return False
    if not loop.is_endless or item.spec.minted is None or item.spec.shape.work_type != "selfplay":
        return True
    return awaits_selfplay(tables, loop, item) and not _has_urgent_work(tables, work_types, spare)
