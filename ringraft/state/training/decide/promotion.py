"""State per variant (a game with its number of players): the newest game files and the promoted model.

A ``plan`` item evaluates a new model. The log entry that completes the item also promotes the model, so no crash can
separate the two. The item's result names the model that was beaten. If another model was promoted meanwhile, the
completion is rejected and the next attempt evaluates against that model.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import msgpack

from ringraft.run_key import RunKey
from ringraft.state.model import Done, Rejected
from ringraft.state.payloads import unpacked
from ringraft.state.queue.decision import Decision, EntryContext, PendingEvent, RecordId, decides
from ringraft.state.queue.records import End, Item
from ringraft.state.training import commands as ops
from ringraft.state.training import generations
from ringraft.state.training.datasets import DATASETS_SINCE, key_of
from ringraft.state.training.exclusions import ORIGINS_SINCE
from ringraft.state.training.games import GAMES_SINCE
from ringraft.state.training.records import ConfigRecord, TrainingTables
from ringraft.state.training.results import RATING_GAMES_SINCE, game_files, with_replaced

GAMES = "selfplay"
"""The work type whose completed items are new games."""

PLAN_TYPE = "plan"
"""The work type whose completed items may promote a model."""

MODEL_BYTES = 32
"""Length of a SHA-256."""

GAMES_STEP_MS = 60_000
"""Resolution of ``games_wall_ms``. A finer one would rewrite the record at every completion."""

CONFIGS_SINCE = 5
PROMOTED_GENERATION_SINCE = 14
"""The version that introduced ``ConfigRecord``."""

FILES_MAX = 256
"""The most game files recorded per variant."""

REPLACED_MAX = 32
"""Games that outlast more promotions than this, in an item that names no model, count for the oldest of these."""

FORMER_SINCE = 7
"""The version since which every former best model is recorded."""

FORMER_MAX = 20_000
"""The most former best models of one variant or experiment. Beyond it, the oldest is no longer protected."""

CONFIGS_MAX = 1024
"""The most variant records. Beyond it, the variant with the oldest games and no model is evicted."""


def with_games(tables: TrainingTables, item: Item, end: End) -> dict[RecordId, ConfigRecord | None]:
    """Update a variant's record after a self-play item completed."""
    class_key = item.spec.new.class_key
    if item.spec.new.work_type != GAMES or not class_key or tables.version < CONFIGS_SINCE:
        return {}
    before = tables.configs.get(class_key)
    record = before or ConfigRecord(class_key)
    if before is None or end.wall_ms - (before.games_wall_ms or 0) >= GAMES_STEP_MS:
        record = replace(record, games_wall_ms=end.wall_ms)
    lists_files = GAMES_SINCE <= tables.version < DATASETS_SINCE
    files = game_files(unpacked(end.result), unpacked(end.artifacts)) if lists_files else []
    if files:
        window = min(FILES_MAX, max(tables.limits.training_window, len(files)))
        record = replace(record, files=tuple(dict.fromkeys((*record.files, *files)))[-window:])
    return {} if record is before else _with(tables, record)


def _with(tables: TrainingTables, record: ConfigRecord) -> dict[RecordId, ConfigRecord | None]:
    """The changes that store a variant's ``record``.

    At ``CONFIGS_MAX`` variants, one without a model is evicted. If all have models, nothing is stored.
    """
    changed: dict[RecordId, ConfigRecord | None] = {("config", record.class_key): record}
    if record.class_key in tables.configs or len(tables.configs) < CONFIGS_MAX:
        return changed
    unused = [one for one in tables.configs.values() if not (one.model or one.former or one.recalled)]
    without = [(one.games_wall_ms or 0, one.class_key) for one in unused]
    return changed | {("config", min(without)[1]): None} if without else {}


def promoted(tables: TrainingTables, item: Item, result: bytes | None, at: EntryContext) -> Decision | Rejected | None:
    """Promote the model that the result of a ``plan`` item names, if it names one.

    In the result, ``promote.model`` is the new best model and ``promote.over`` is the one that it beat, both as SHA-256
    in hex. ``over`` is null if this game and number of players has no best model yet.
    """
    class_key = item.spec.new.class_key
    if item.spec.new.work_type != PLAN_TYPE or not class_key or not result or tables.version < CONFIGS_SINCE:
        return None
    given = promotion_of(result)
    if given is None:
        return None
    model, over = given
    class_key = key_of(item.spec.new)
    if over != tables.best_model(class_key):
        message = f"another model of {class_key} was promoted meanwhile: the next attempt evaluates against it"
        return Rejected("conflict", message)
    return promote_in(tables, class_key, model, item.spec.work_id, at)


def promote_in(
    tables: TrainingTables, class_key: str, model: bytes, work_id: str, at: EntryContext
) -> Decision | Rejected:
    """Make ``model`` the best one of a variant or an experiment."""
    before = tables.configs.get(class_key) or ConfigRecord(class_key)
    answer = Done({"status": "promoted", "config": class_key})
    if before.model == model:
        return Decision(answer)
    record = replace(
        before, model=model, promoted_by=work_id, promoted_wall_ms=at.wall_ms, promotions=before.promotions + 1
    )
    if before.model and tables.version >= RATING_GAMES_SINCE:
        # Clearing the best model starts a new line, whose models may not be able to play the earlier ones.
        record = replace(record, earlier=with_replaced(before.earlier, before.model) if model else ())
    if tables.version >= FORMER_SINCE:
        former = (one for one in (*before.former, before.model) if one and one != model)
        record = replace(record, former=tuple(former)[-FORMER_MAX:])
    if tables.version >= ORIGINS_SINCE:
        record = replace(record, replaced=(*before.replaced, (at.wall_ms, before.model))[-REPLACED_MAX:])
    records: dict[RecordId, Any] = dict(_with(tables, record))
    if not records:
        return Rejected("queue_full", f"{CONFIGS_MAX} configs already have a model, which is the limit")
    if bool(before.model) != bool(model):
        records |= _without_speeds(tables, RunKey.of(class_key).variant)
    names: dict[str, Any] = {"model": model.hex() or None, "over": before.model.hex() or None}
    if tables.version >= PROMOTED_GENERATION_SINCE and (number := generations.number_of(tables, class_key, model)):
        names["generation"] = number
    events: tuple[PendingEvent, ...] = (("MODEL_PROMOTED", {"config": class_key, **names, "work_id": work_id or None}),)
    return Decision(answer, events=events, records=records)


def awaiting_recall(record: ConfigRecord) -> ConfigRecord:
    """A variant's record at the upgrade to ``FORMER_SINCE``."""
    return replace(record, awaits_recall=record.promotions > bool(record.model))


@decides(ops.RecallModels)
def recall(tables: TrainingTables, op: ops.RecallModels, at: EntryContext) -> Decision | Rejected:
    if any(len(model) != MODEL_BYTES for model in op.models):
        return Rejected("invalid_field", f"a model's SHA-256 must have {MODEL_BYTES} bytes")
    known, answer = tables.configs.get(op.class_key), Done({"status": "recalled"})
    if known is None or not known.awaits_recall:
        return Decision(answer)
    record = replace(known, recalled=op.models[-FORMER_MAX:], awaits_recall=False)
    return Decision(answer, records={("config", op.class_key): record})


def without_former(tables: TrainingTables, model: bytes) -> dict[RecordId, Any]:
    """The changes that stop protecting a former best model. It is no longer an opponent either."""
    return {
        ("config", key): replace(
            one,
            former=tuple(each for each in one.former if each != model),
            recalled=tuple(each for each in one.recalled if each != model),
            earlier=tuple(each for each in one.earlier if each[1] != model),
        )
        for key, one in tables.configs.items()
        if model in one.former or model in one.recalled
    }


def _without_speeds(tables: TrainingTables, class_key: str) -> dict[RecordId, Any]:
    """Discard the measured self-play speeds of a variant, because games with a model are many times slower."""
    key = GAMES, class_key
    return {
        ("pace", name): replace(record, paces=tuple(one for one in record.paces if one[:2] != key))
        for name, record in tables.paces.items()
        if any(one[:2] == key for one in record.paces)
    }


def promotion_of(result: bytes) -> tuple[bytes, bytes] | None:
    """(new model, model that it beat) from an item's result; None if the result has no valid promotion."""
    try:
        found = msgpack.unpackb(result, strict_map_key=False)
        given = found.get("promote") if isinstance(found, dict) else None
        if not isinstance(given, dict):
            return None
        model, over = bytes.fromhex(given["model"]), bytes.fromhex(given.get("over") or "")
    except (ValueError, TypeError, KeyError, RecursionError, msgpack.exceptions.UnpackException):
        return None
    return (model, over) if len(model) == MODEL_BYTES and len(over) in (0, MODEL_BYTES) else None
