"""Replaces a dataset's oldest pages by a volume, and records that a volume's games are gone."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from ringraft.state.model import Done, Rejected
from ringraft.state.payloads import SHA256_BYTES
from ringraft.state.queue.decision import Decision, EntryContext, RecordId, decides
from ringraft.state.training import commands as ops
from ringraft.state.training.records import TrainingTables, VolumeRecord
from ringraft.state.training.volumes import SUMMARY_BYTES_MAX, VOLUME_PAGES_MAX, VOLUMES_MAX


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
    records: dict[RecordId, Any] = {("games_page", (key, one)): None for one in range(op.first_page, op.end_page)}
    records["volume", (key, number)] = VolumeRecord(
        key, number, op.sha256, before, after, op.oldest_wall_ms, op.newest_wall_ms, op.summary
    )
    if number - first >= VOLUMES_MAX:
        records["volume", (key, first)] = None
        first += 1
    records["dataset", key] = replace(dataset, first_page=op.end_page, first_volume=first, end_volume=number + 1)
    return Decision(Done({"status": "sealed"}), records=records)


@decides(ops.ExpireVolume)
def expire(tables: TrainingTables, op: ops.ExpireVolume, at: EntryContext) -> Decision | Rejected:
    volume = tables.volumes.get((op.key, op.number))
    if volume is None or volume.sha256 != op.sha256:
        return Rejected("not_found", f"{op.key} has no such volume {op.number}")
    records = {("volume", (op.key, op.number)): replace(volume, is_expired=True)}
    return Decision(Done({"status": "expired"}), records=records)
