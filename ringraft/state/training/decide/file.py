"""Files protected from garbage collection: pinned files, uploads and the newest models of each variant.

A file that an item refers to is protected while the item exists, and needs no record here.
Receipts protect no file. They say who may name a private one (``api/server/visibility/receipts.py``).
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from ringraft.bounds import PIN_NOTE_CHARS_MAX
from ringraft.payloads.games import TrainingConfig
from ringraft.state.model import Done, Rejected
from ringraft.state.payloads import SHA256_BYTES, sha256_of, unpacked, unpacked_map
from ringraft.state.queue.decide.control import key_lifetime
from ringraft.state.queue.decision import Decision, EntryContext, RecordId, decides
from ringraft.state.queue.records import Item
from ringraft.state.training import commands as ops
from ringraft.state.training.datasets import DATASETS_SINCE, key_of
from ringraft.state.training.decide.generation import without_kept_state
from ringraft.state.training.decide.promotion import FORMER_SINCE, without_former
from ringraft.state.training.games import GAMES_SINCE
from ringraft.state.training.records import (
    GameRecord,
    LineageRecord,
    PinRecord,
    ReceiptsRecord,
    TrainingTables,
    UploadRecord,
)
from ringraft.state.training.results import is_directory_model, trained_model, wants_more_games

PINS_MAX = 10_000
"""The most pinned files. Each pin is part of every snapshot."""
UPLOADS_MAX = 100_000
"""The most uploads that are kept. Each is part of every snapshot."""
KEPT_UPLOADS_SINCE = 14
"""Since this version, an upload is remembered until it is unpinned."""
NEWEST_UPLOADS_MAX = 4096
"""Earlier versions remember only so many."""
UPLOAD_SENDERS_MAX = 16
"""An upload names only its newest senders."""
RECEIPTS_SINCE = 16
RECEIPTS_MAX = 1024
RECEIPT_SENDERS_MAX = 256
"""The state keeps the newest receipts of the newest senders. One is needed only until its file is reported."""
MODEL_HISTORY_MAX = 10
"""The newest models of each variant that are protected from garbage collection, for rollback and as opponents."""
SET_FILES_MAX = 4096
LINEAGES_MAX = 1000
"""The most variants whose models are protected. The least recently trained variant is evicted."""
LINEAGES_SINCE = 5
"""Since this version, a completed training updates its variant's model history (``LineageRecord``)."""
TRAINING = "training"


@decides(ops.PinFile)
def pin(tables: TrainingTables, op: ops.PinFile, at: EntryContext) -> Decision | Rejected:
    fault = _fault(op)
    if fault is not None:
        return Rejected("invalid_field", f"{fault[0][1:]} {fault[1]}", (fault,))
    answer = Done({"status": "pinned", "sha256": op.sha256})
    known = tables.pins.get(op.sha256)
    if known is None and len(tables.pins) >= PINS_MAX:
        return Rejected("conflict", f"{PINS_MAX} files are pinned, which is the limit: unpin one first")
    if known is not None and known.note == op.note:
        return Decision(answer, key_lifetime=key_lifetime(tables, at))
    record = PinRecord(op.sha256, op.note, op.by, at.wall_ms)
    events = (("FILE_PINNED", {"sha256": op.sha256.hex(), "by": op.by}),)
    return Decision(answer, events=events, records={("pin", op.sha256): record}, key_lifetime=key_lifetime(tables, at))


@decides(ops.NoteUpload)
def note_upload(tables: TrainingTables, op: ops.NoteUpload, at: EntryContext) -> Decision | Rejected:
    if len(op.sha256) != SHA256_BYTES:
        return Rejected("invalid_field", f"sha256 must have {SHA256_BYTES} bytes")
    is_new = op.sha256 not in tables.uploads
    senders = () if is_new else tables.uploads[op.sha256].senders
    if op.sender and op.sender not in senders:
        senders = (*senders, op.sender)[-UPLOAD_SENDERS_MAX:]
    records: dict[RecordId, Any] = {("upload", op.sha256): UploadRecord(op.sha256, at.wall_ms, senders)}
    if is_new and len(tables.uploads) >= UPLOADS_MAX:
        return Rejected("conflict", f"{UPLOADS_MAX} uploads are kept, which is the limit: unpin one first")
    if is_new and tables.version < KEPT_UPLOADS_SINCE and len(tables.uploads) >= NEWEST_UPLOADS_MAX:
        _, oldest = min((upload.wall_ms, upload.sha256) for upload in tables.uploads.values())
        records["upload", oldest] = None
    return Decision(Done({}), records=records)


@decides(ops.NoteReceipts)
def note_receipts(tables: TrainingTables, op: ops.NoteReceipts, at: EntryContext) -> Decision:
    before, added = tables.receipts.get(op.sender), dict.fromkeys(op.files)
    earlier = () if before is None else (sha256 for sha256 in before.files if sha256 not in added)
    receipts = ReceiptsRecord(op.sender, (*earlier, *added)[-RECEIPTS_MAX:], at.log_ms)
    records: dict[RecordId, Any] = {("receipts", op.sender): receipts}
    if before is None and len(tables.receipts) >= RECEIPT_SENDERS_MAX:
        _, oldest = min((other.log_ms, other.sender) for other in tables.receipts.values())
        records["receipts", oldest] = None
    return Decision(Done({}), records=records)


def has_receipt(tables: TrainingTables, sender: str, sha256: bytes) -> bool:
    """Whether the state says that a principal has sent a file. Pinning or marking a private one takes a receipt."""
    if sha256 in tables.uploads and sender in tables.uploads[sha256].senders:
        return True
    if sha256 in tables.pins and sender == tables.pins[sha256].by:
        return True
    return sender in tables.receipts and sha256 in tables.receipts[sender].files


@decides(ops.UnpinFile)
def unpin(tables: TrainingTables, op: ops.UnpinFile, at: EntryContext) -> Decision | Rejected:
    """Remove a pin, and forget an upload.

    A file without a pin is dropped from the earlier models and states, which are kept like pins.
    """
    records: dict[RecordId, Any] = {}
    if op.sha256 in tables.pins:
        records["pin", op.sha256] = None
    elif not op.is_pin_only:
        records = _without_model(tables, op.sha256)
    if op.sha256 in tables.uploads and tables.version >= KEPT_UPLOADS_SINCE:
        records["upload", op.sha256] = None
    if not records:
        return Rejected("not_found", f"file {op.sha256.hex()} is not pinned")
    answer = Done({"status": "unpinned", "sha256": op.sha256})
    events = (("FILE_UNPINNED", {"sha256": op.sha256.hex()}),)
    return Decision(answer, events=events, records=records, key_lifetime=key_lifetime(tables, at))


def is_kept_for_a_run(tables: TrainingTables, sha256: bytes) -> bool:
    """Whether the file is among the earlier models and states that an unpin drops."""
    return bool(_without_model(tables, sha256))


def _without_model(tables: TrainingTables, model: bytes) -> dict[RecordId, Any]:
    records = without_former(tables, model) | without_kept_state(tables, model)
    for key, one in tables.lineages.items() if tables.version >= FORMER_SINCE else ():
        if model in one.models:
            others = tuple(each for each in one.models if each != model)
            records["lineage", key] = replace(one, models=others) if others else None
    return records


def model_of(tables: TrainingTables, item: Item, result: bytes | None, artifacts: bytes | None) -> bytes | None:
    """The model that a training produced; None for any other item."""
    if item.spec.new.work_type != TRAINING or tables.version < LINEAGES_SINCE:
        return None
    if tables.version >= DATASETS_SINCE and wants_more_games(unpacked(result)):
        return None
    return trained_model(unpacked(result), unpacked(artifacts) if tables.version >= GAMES_SINCE else None)


def with_model(
    tables: TrainingTables, item: Item, model: bytes, at: EntryContext
) -> dict[RecordId, LineageRecord | None]:
    """Append a training's model to its variant's model history."""
    given = TrainingConfig.of(unpacked_map(item.spec.new.config)).files
    files = [sha256_of(name) for name in given[:SET_FILES_MAX]] if isinstance(given, list) else []
    return with_models(tables, key_of(item.spec.new), (model,), tuple(filter(None, files)), at)


def with_directory_model(tables: TrainingTables, item: Item, result: bytes | None) -> dict[RecordId, GameRecord]:
    """Note that a game has models that are directories, if this training's is one."""
    game = None if item.spec.new.game is None else tables.games.get(item.spec.new.game[0])
    if game is None or game.has_directory_models or tables.version < DATASETS_SINCE:
        return {}
    return (
        {("game", game.name): replace(game, has_directory_models=True)} if is_directory_model(unpacked(result)) else {}
    )


def with_models(
    tables: TrainingTables, key: str, newer: tuple[bytes, ...], files: tuple[bytes, ...], at: EntryContext
) -> dict[RecordId, LineageRecord | None]:
    """Append models to the history of a variant or an experiment. The last was trained on ``files``."""
    before = tables.lineages.get(key)
    models = [one for one in before.models if one not in newer] if before is not None else []
    records: dict[RecordId, LineageRecord | None] = {}
    if before is None and len(tables.lineages) >= LINEAGES_MAX:
        oldest = min(tables.lineages.values(), key=lambda one: (one.newest_wall_ms, one.class_key))
        records["lineage", oldest.class_key] = None
    marks = before.milestones if before is not None else ()
    records["lineage", key] = LineageRecord(key, (*models, *newer)[-MODEL_HISTORY_MAX:], files, at.wall_ms, marks)
    return records


def _fault(op: ops.PinFile) -> tuple[str, str] | None:
    if len(op.sha256) != SHA256_BYTES:
        return "/sha256", f"has {len(op.sha256)} bytes, not {SHA256_BYTES}"
    if len(op.note) > PIN_NOTE_CHARS_MAX:
        return "/note", f"has {len(op.note)} characters; at most {PIN_NOTE_CHARS_MAX}"
    return None
