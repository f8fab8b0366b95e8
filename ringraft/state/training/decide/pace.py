"""Measures each worker's speed on the items of campaigns and loops."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from ringraft.state.legacy import speeds as legacy_speeds
from ringraft.state.model import COMPLETED, Done
from ringraft.state.payloads import unpacked
from ringraft.state.queue.decision import Change, Decision, EntryContext, PendingEvent
from ringraft.state.queue.records import Item, is_of_loop
from ringraft.state.training import timings
from ringraft.state.training.continuous import games_counted
from ringraft.state.training.match_counts import CRASHES_SINCE
from ringraft.state.training.plans import is_of_test
from ringraft.state.training.records import PaceRecord, TrainingTables
from ringraft.state.training.results import wants_more_games

PACES_MAX = 16
"""The most paces in a node's record. The one that was measured longest ago is dropped."""


def completed(tables: TrainingTables, changes: list[Change], _: Sequence[PendingEvent]) -> Sequence[list[Item]]:
    """The items of campaigns and loops that have just completed, as they were while they ran."""
    items = [
        old._replace(grant=new.grant, end=new.end)
        for old, new in changes
        if new.state is COMPLETED and old is not None and old.end is None
        if new.spec.minted is not None or is_of_loop(new.spec)
    ]
    return (items,) if items else ()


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
        if tables.version == legacy_speeds.SPEEDS_SINCE and not (item.history and item.checkpoint):
            record = legacy_speeds.with_completed(record, item, took_us)
        if record is not before:
            changed[name] = record
    return Decision(Done({}), records={("pace", name): record for name, record in changed.items()})


def _averaged(before: int | None, took_us: int, units: int) -> int:
    """An exponential moving average with weight 1/4, because the speed of a shared machine varies."""
    unit_us = max(1, took_us // units)
    return (3 * (before or unit_us) + unit_us) // 4


def _with_pace(tables: TrainingTables, record: PaceRecord, item: Item, took_us: int) -> PaceRecord:
    source, key = item.spec.campaign, item.spec.shape.type_and_variant
    if source is None or (campaign := tables.campaigns.get(source.name)) is None or campaign.born != source.born:
        return record
    games = games_counted(tables, item)
    if games is not None and not timings.shows_speed(tables, item):
        return record
    before = next((one[2] for one in record.paces if one[:2] == key), None)
    others = [one for one in record.paces if one[:2] != key]
    return replace(
        record, paces=(*others[-(PACES_MAX - 1) :], (*key, _averaged(before, took_us, games or source.units)))
    )


def whole_runs(tables: TrainingTables, changes: list[Change], _: Sequence[PendingEvent]) -> list[Item]:
    """The items of campaigns, loops and tests that have just completed, if their last run did all of their work."""
    items = []
    for old, new in changes if tables.version >= timings.TIMINGS_SINCE else ():
        if new.state is not COMPLETED or new.end is None or old is None or old.end is not None:
            continue
        is_timed_test = tables.version >= CRASHES_SINCE and is_of_test(new)
        if new.spec.minted is None and not is_of_loop(new.spec) and not is_timed_test:
            continue
        may_have_resumed = old.checkpoint is not None and (old.history or old.checkpoint.token != new.end.token)
        if not may_have_resumed and not wants_more_games(unpacked(new.end.result)) and timings.shows_speed(tables, new):
            items.append(new)
    return items


def follow_run(tables: TrainingTables, item: Item, at: EntryContext) -> Decision:
    return Decision(Done({}), records=timings.time_completed(tables, item, at))
