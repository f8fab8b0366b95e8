"""Replaces a dataset's oldest pages by a volume, opens and closes volumes, and marks them as expired."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from ringraft.state.model import Done, Rejected
from ringraft.state.payloads import SHA256_BYTES
from ringraft.state.queue.decision import Decision, EntryContext, RecordId, decides
from ringraft.state.training import commands as ops
from ringraft.state.training.records import DatasetRecord, GamesPageRecord, TrainingTables, VolumeRecord
from ringraft.state.training.totals import Totals
from ringraft.state.training.volumes import OPENED_MAX, SUMMARY_BYTES_MAX, VOLUME_PAGES_MAX, VOLUMES_MAX, opened_pages


@decides(ops.SealGames)
def seal(tables: TrainingTables, op: ops.SealGames, at: EntryContext) -> Decision | Rejected:
    key, dataset = op.key, tables.datasets.get(op.key)
    if dataset is None or (dataset.born, dataset.first_page) != (op.born, op.first_page):
        return Rejected("conflict", f"page {op.first_page} is not the first of {key} any more")
    if not op.first_page < op.end_page < min(dataset.end_page, op.first_page + VOLUME_PAGES_MAX + 1):
        return Rejected("conflict", f"the pages of {key} up to {op.end_page} are not 1 to {VOLUME_PAGES_MAX} full ones")
    if len(op.sha256) != SHA256_BYTES or len(op.summary) > SUMMARY_BYTES_MAX:
        message = f"a volume needs a SHA-256, and a summary of at most {SUMMARY_BYTES_MAX} bytes"
        return Rejected("invalid_field", message, (("/sha256", message),))
    before, after = (tables.game_pages[key, number].before for number in (op.first_page, op.end_page))
    first, number = dataset.first_volume, dataset.end_volume
    records: dict[RecordId, Any] = {}
    if not op.stays_open:
        records = {("games_page", (key, one)): None for one in range(op.first_page, op.end_page)}
    elif len(dataset.opened) < OPENED_MAX:
        dataset = replace(dataset, opened=(*dataset.opened, (number, op.first_page, op.end_page, at.wall_ms)))
    else:
        return Rejected("queue_full", f"{OPENED_MAX} volumes of older games of {key} are in use, which is the limit")
    records["volume", (key, number)] = VolumeRecord(
        key, number, op.sha256, before, after, op.oldest_wall_ms, op.newest_wall_ms, op.summary
    )
    if number - first >= VOLUMES_MAX:
        records["volume", (key, first)] = None
        first += 1
    records["dataset", key] = replace(dataset, first_page=op.end_page, first_volume=first, end_volume=number + 1)
    return Decision(Done({"status": "sealed"}), records=records)


@decides(ops.OpenVolume)
def open_volume(tables: TrainingTables, op: ops.OpenVolume, at: EntryContext) -> Decision | Rejected:
    """Opening a volume that is open renews its time."""
    key, volume = op.key, tables.volumes.get((op.key, op.number))
    if volume is None or volume.sha256 != op.sha256:
        return Rejected("not_found", f"{key} has no such volume {op.number}")
    dataset = tables.datasets[key]
    pages = [
        GamesPageRecord(key, number, Totals(*before), items, origins) for number, before, items, origins in op.pages
    ]
    numbers = range(pages[0].number, pages[0].number + len(pages)) if pages else range(0)
    is_whole = bool(pages) and pages[0].before == volume.before and [one.number for one in pages] == list(numbers)
    is_open = is_whole and opened_pages(dataset, op.number) == numbers
    is_free = not opened_pages(dataset, op.number) and not any((key, one) in tables.game_pages for one in numbers)
    if not (is_whole and (is_open or is_free) and len(pages) <= VOLUME_PAGES_MAX and numbers[-1] < dataset.first_page):
        return Rejected("conflict", f"these are not the pages of volume {op.number} of {key}")
    others = [one for one in dataset.opened if one[0] != op.number]
    if len(others) >= OPENED_MAX:
        message = f"{OPENED_MAX} volumes of older games of {key} are in use, which is the limit: try again later"
        return Rejected("queue_full", message)
    opened = tuple(sorted([*others, (op.number, numbers.start, numbers.stop, at.wall_ms)]))
    records: dict[RecordId, Any] = {("games_page", (key, one.number)): one for one in pages if not is_open}
    records["dataset", key] = replace(dataset, opened=opened)
    return Decision(Done({"status": "opened"}), records=records)


@decides(ops.CloseVolume)
def close_volume(tables: TrainingTables, op: ops.CloseVolume, at: EntryContext) -> Decision | Rejected:
    dataset = tables.datasets.get(op.key)
    if dataset is None or not opened_pages(dataset, op.number):
        return Rejected("not_found", f"volume {op.number} of {op.key} is not open")
    return Decision(Done({"status": "closed"}), records=with_closed(dataset, op.number))


def with_closed(dataset: DatasetRecord, number: int) -> dict[RecordId, Any]:
    records: dict[RecordId, Any] = {("games_page", (dataset.key, one)): None for one in opened_pages(dataset, number)}
    records["dataset", dataset.key] = replace(dataset, opened=tuple(one for one in dataset.opened if one[0] != number))
    return records


@decides(ops.ExpireVolume)
def expire(tables: TrainingTables, op: ops.ExpireVolume, at: EntryContext) -> Decision | Rejected:
    volume = tables.volumes.get((op.key, op.number))
    if volume is None or volume.sha256 != op.sha256:
        return Rejected("not_found", f"{op.key} has no such volume {op.number}")
    records = {("volume", (op.key, op.number)): replace(volume, is_expired=True)}
    return Decision(Done({"status": "expired"}), records=records)
