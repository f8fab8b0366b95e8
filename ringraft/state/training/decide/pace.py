"""Measures each worker's speed on the items of campaigns and loops."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from ringraft.state.model import COMPLETED, Done
from ringraft.state.queue.decision import Change, Decision, EntryContext, PendingEvent
from ringraft.state.queue.records import Item, is_of_loop
from ringraft.state.training.records import PaceRecord, TrainingTables
from ringraft.state.training.speeds import PACES_MAX, SPEEDS_SINCE, TRAININGS, kind_of, with_time


def completed(tables: TrainingTables, changes: list[Change], _: Sequence[PendingEvent]) -> Sequence[list[Item]]:
    """The items of campaigns and loops that have just completed, as they were while they ran."""
    found = [
        old._replace(grant=new.grant)
        for old, new in changes
        if new.state is COMPLETED and old is not None and old.end is None
        if new.spec.minted is not None or is_of_loop(new.spec)
    ]
    return (found,) if found else ()


def follow(tables: TrainingTables, items: Sequence[Item], at: EntryContext) -> Decision:
    changed: dict[str, PaceRecord] = {}
    for item in items:
        if (grant := item.grant) is None or grant.started_log_ms is None:
            continue
        name, took_us = grant.node_id.lower(), 1000 * (at.log_ms - grant.started_log_ms)
        known = changed.get(name) or tables.paces.get(name)
        if known is None and len(tables.paces) + len(changed) >= tables.limits.nodes_max:
            continue
        record = before = replace(known, node_id=grant.node_id) if known else PaceRecord(grant.node_id, ())
        record = _with_pace(tables, record, item, took_us)
        # An attempt that resumed from another's checkpoint did only a part of the work.
        if tables.version >= SPEEDS_SINCE and not (item.history and item.checkpoint):
            record = _with_time(record, item, took_us)
        if record is not before:
            changed[name] = record
    return Decision(Done({}), records={("pace", name): record for name, record in changed.items()})


def _averaged(before: int | None, took_us: int, units: int) -> int:
    """An exponential moving average with weight 1/4, because the speed of a shared machine varies."""
    unit_us = max(1, took_us // units)
    return (3 * (before or unit_us) + unit_us) // 4


def _with_pace(tables: TrainingTables, record: PaceRecord, item: Item, took_us: int) -> PaceRecord:
    minted, key = item.spec.minted, item.spec.shape[:2]
    if minted is None or (campaign := tables.campaigns.get(minted[0])) is None or campaign.born != minted[1]:
        return record
    before = next((one[2] for one in record.paces if one[:2] == key), None)
    others = [one for one in record.paces if one[:2] != key]
    return replace(record, paces=(*others[-(PACES_MAX - 1) :], (*key, _averaged(before, took_us, minted[2]))))


def _with_time(record: PaceRecord, item: Item, took_us: int) -> PaceRecord:
    variant, (kind, units) = item.spec.shape[1], kind_of(item)
    if not kind or not variant:
        return record
    if kind > TRAININGS:
        record = replace(record, late=tuple(one for one in record.late if one[0] != variant))
    before = next((one[2] for one in record.times if one[:2] == (variant, kind)), None)
    return with_time(record, variant, kind, _averaged(before, took_us, units))
