"""Training progress from the archive: the games from self-play items, and the models from training items."""

from __future__ import annotations

import json
import math
import sqlite3
from collections.abc import Mapping, Sequence
from itertools import islice
from typing import Any, Final, NotRequired, TypedDict

import msgpack

from ringraft.archive.row import ArchiveRow, item_of, render_body
from ringraft.archive.store import backfill
from ringraft.archive.usage import SPAN_MAX_S
from ringraft.bounds import RESULT_GAMES_MAX
from ringraft.payloads.games import TrainingConfig, TrainingResult
from ringraft.responses.work import WorkItem
from ringraft.run_key import RunKey
from ringraft.state.payloads import sha256_of, unpacked, unpacked_map
from ringraft.state.records import Item
from ringraft.state.training.datasets import key_of
from ringraft.state.training.loops import origin_of
from ringraft.state.training.play_stats import training_stats_of
from ringraft.state.training.results import MATCH_PREFIX, games_played, trained_model

SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS played (
    at_wall_ms INTEGER, key TEXT, config TEXT NOT NULL, games INTEGER NOT NULL, PRIMARY KEY (at_wall_ms, key)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS trained (
    config TEXT, model TEXT, at_wall_ms INTEGER NOT NULL, details TEXT NOT NULL, PRIMARY KEY (config, model)
);
CREATE TABLE IF NOT EXISTS retrained (
    config TEXT, model TEXT, at_wall_ms INTEGER NOT NULL, details TEXT NOT NULL, PRIMARY KEY (config, model)
);
"""
"""If several trainings under one name gave the same file, ``trained`` has the first and ``retrained`` the last."""
_OF_RUN: Final = (
    "(SELECT model, at_wall_ms, details FROM trained WHERE config = :config AND at_wall_ms > :deleted UNION ALL "
    "SELECT model, last.at_wall_ms, last.details FROM retrained AS last JOIN trained AS first USING (config, model) "
    "WHERE last.config = :config AND first.at_wall_ms <= :deleted AND last.at_wall_ms > :deleted)"
)
"""The models of the run ``config``. Those up to the time ``deleted`` are of a deleted run with that name."""
LOSSES_MAX: Final = 8
NAME_CHARS_MAX: Final = 255


class TrainingDetails(TypedDict):
    work_id: str | None
    parent: str | None
    name: str | None
    bytes: int | None
    losses: dict[str, float]
    train_stats: dict[str, float | str]


class _StoredDetails(TrainingDetails):
    generation: NotRequired[int]
    """The number that its loop gave it."""


class ModelRow(TrainingDetails):
    model: str
    at_wall_ms: int
    generation: int
    """0 until it has a number."""


class ProgressTables:
    """One row for each completed self-play item until it is folded, and one for each trained model."""

    def opened(self, connection: sqlite3.Connection) -> None:
        connection.executescript(SCHEMA)
        is_recent = f"finished_wall_ms > (SELECT MAX(finished_wall_ms) FROM item) - {1000 * SPAN_MAX_S}"
        wanted = f"work_type = 'training' OR (work_type = 'selfplay' AND {is_recent})"
        backfill(connection, self, "progress_filled", wanted)

    def stored(self, connection: sqlite3.Connection, rows: Sequence[ArchiveRow]) -> None:
        played = []
        for row in rows:
            if row.work_type == "selfplay" and row.state == "COMPLETED":
                played.append((row.finished_wall_ms, row.key, *_games(item_of(row.body))))
            elif row.work_type == "training" and row.state == "COMPLETED":
                _add_model(connection, item_of(row.body))
        connection.executemany("INSERT OR IGNORE INTO played VALUES (?, ?, ?, ?)", played)


def _games(item: Item) -> tuple[str, int]:
    assert item.end is not None
    games = games_played(unpacked(item.end.result), unpacked(item.spec.new.config))
    return key_of(item.spec.new), min(games, RESULT_GAMES_MAX)


def _add_model(connection: sqlite3.Connection, item: Item) -> None:
    """Record a training's model. If two trainings produced the same file, the earlier one counts."""
    assert item.end is not None
    result, artifacts = unpacked_map(item.end.result), unpacked(item.end.artifacts)
    model = trained_model(result, artifacts)
    if model is None or not item.spec.new.class_key:
        return
    listed = artifacts if isinstance(artifacts, list) else []
    file = next((one for one in listed if isinstance(one, Mapping) and one.get("sha256") == model.hex()), {})
    config = TrainingConfig.of(unpacked_map(item.spec.new.config))
    parent = sha256_of(TrainingResult.of(result).from_model) or sha256_of(config.model)
    losses = ((name, value) for name, value in result.items() if _is_loss(name, value))
    details: _StoredDetails = {
        "work_id": item.spec.work_id,
        "parent": None if parent in (None, model) else parent.hex(),
        "name": file["name"][-NAME_CHARS_MAX:] if isinstance(file.get("name"), str) else None,
        "bytes": file["bytes"] if type(file.get("bytes")) is int else None,
        "losses": dict(islice(losses, LOSSES_MAX)),
        "train_stats": training_stats_of(result),
    }
    # Loops of release 0.2 counted from 0, and their trainings had no window.
    origin = origin_of(item.spec)
    if item.spec.new.span is not None and origin is not None and origin.generation:
        details["generation"] = origin.generation
    name, training = (key_of(item.spec.new), model.hex()), (item.end.wall_ms, json.dumps(details))
    upsert = (
        "INSERT INTO {0} VALUES (?, ?, ?, ?) ON CONFLICT (config, model) DO UPDATE SET "
        "at_wall_ms = excluded.at_wall_ms, details = excluded.details WHERE excluded.at_wall_ms {1} {0}.at_wall_ms"
    ).format
    sql = "SELECT at_wall_ms, details FROM trained WHERE config = ? AND model = ?"
    if (other := connection.execute(sql, name).fetchone()) is not None and other[0] != training[0]:
        connection.execute(upsert("retrained", ">"), (*name, *max(other, training)))
    connection.execute(upsert("trained", "<"), (*name, *training))


def _is_loss(name: object, value: Any) -> bool:
    is_named = isinstance(name, str) and "loss" in name.lower() and len(name) <= NAME_CHARS_MAX
    return is_named and type(value) in (int, float) and math.isfinite(value)


def trained_models(
    connection: sqlite3.Connection, config: str, limit: int, deleted_wall_ms: int = -1
) -> tuple[list[ModelRow], list[str]]:
    """The newest ``limit`` models of a variant, and the hashes of the older ones. Both are oldest first."""
    values = {"config": config, "deleted": deleted_wall_ms, "limit": limit}
    sql = f"SELECT model FROM {_OF_RUN} ORDER BY at_wall_ms DESC, model DESC LIMIT -1 OFFSET :limit"
    older = [model for (model,) in connection.execute(sql, values)][::-1]
    sql = f"SELECT model, at_wall_ms, details FROM {_OF_RUN} ORDER BY at_wall_ms, model LIMIT :limit OFFSET :older"
    rows = connection.execute(sql, values | {"older": len(older)})
    return [_model_row(*row) for row in rows], older


def _model_row(model: str, at_wall_ms: int, details: str) -> ModelRow:
    """Release 0.5 stored no ``train_stats``."""
    stored: _StoredDetails = json.loads(details)
    generation = stored.get("generation", 0)
    return {"model": model, "at_wall_ms": at_wall_ms, "train_stats": {}, **stored, "generation": generation}


def details_of(
    connection: sqlite3.Connection, config: str, models: Sequence[str], deleted_wall_ms: int = -1
) -> dict[str, ModelRow]:
    """The details of those ``models`` that a run has trained. Older versions of SQLite take at most 997."""
    named = {f"model{number}": model for number, model in enumerate(models)}
    sql = f"SELECT model, at_wall_ms, details FROM {_OF_RUN} WHERE model IN ({', '.join(f':{name}' for name in named)})"
    values = {"config": config, "deleted": deleted_wall_ms, **named}
    return {model: _model_row(model, at_ms, details) for model, at_ms, details in connection.execute(sql, values)}


def models_of_experiments(connection: sqlite3.Connection, variant: str) -> set[str]:
    """The models that were trained in any experiment of a variant."""
    sql = "SELECT model FROM trained WHERE config > ? AND config < ?"
    return {model for (model,) in connection.execute(sql, RunKey.named_range(variant))}


def origins(connection: sqlite3.Connection, variant: str, deleted_wall_ms: Mapping[str, int]) -> dict[str, str]:
    """For each model of a variant, the key of the run that trained it first, apart from the deleted runs."""
    sql = (
        "SELECT model, config, at_wall_ms FROM (SELECT * FROM trained UNION ALL SELECT * FROM retrained) "
        "WHERE config = ? OR (config > ? AND config < ?) ORDER BY at_wall_ms DESC"
    )
    rows = connection.execute(sql, (variant, *RunKey.named_range(variant)))
    return {model: key for model, key, at_ms in rows if at_ms > deleted_wall_ms.get(key, -1)}


def newest_matches(connection: sqlite3.Connection, variant: str, limit: int) -> list[WorkItem]:
    """The first step of each of the newest matches between a variant's experiments, as the API shows an item."""
    # The plus signs make SQLite use the range of keys, and not the index of all plans.
    sql = (
        "SELECT body FROM item WHERE key > ? AND key < ? AND +grp = key AND +work_type = 'plan' AND instr(body, ?) "
        "ORDER BY +finished_wall_ms DESC LIMIT ?"
    )
    marker = msgpack.packb("variant") + msgpack.packb(variant)
    rows = connection.execute(sql, (MATCH_PREFIX, MATCH_PREFIX + "~", marker, limit))
    return [render_body(body) for (body,) in rows]


def last_activity(connection: sqlite3.Connection) -> dict[str, int]:
    """For each variant, the time of its newest model or rated game."""
    sql = (
        "SELECT config, MAX(at) FROM (SELECT config, at_wall_ms AS at FROM trained UNION ALL "
        "SELECT config, at_wall_ms FROM retrained UNION ALL "
        "SELECT config, (SELECT MAX(at_wall_ms) FROM game_result WHERE variant = own.id) FROM game_variant AS own"
        ") WHERE at IS NOT NULL GROUP BY config"
    )
    return dict(connection.execute(sql).fetchall())


def games_by_minute(connection: sqlite3.Connection, config: str, since_wall_ms: int) -> dict[int, int]:
    """Self-play games of a variant, by the Unix minute in which their item ended."""
    sql = (
        "SELECT minute, SUM(games) FROM (SELECT at_wall_ms / 60000 AS minute, config, games FROM played "
        "WHERE at_wall_ms >= :since UNION ALL SELECT * FROM folded_games WHERE minute >= :since / 60000) "
        "WHERE config = :config GROUP BY 1"
    )
    return dict(connection.execute(sql, {"since": since_wall_ms, "config": config}).fetchall())
