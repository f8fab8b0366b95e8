"""Training progress from the archive: the games from self-play items, and the models from training items."""

from __future__ import annotations

import json
import math
import sqlite3
from collections.abc import Mapping, Sequence
from itertools import islice
from typing import Any, Final

import msgpack

from ringraft.archive.row import ArchiveRow, item_of, render_body
from ringraft.archive.store import backfill
from ringraft.archive.usage import SPAN_MAX_S
from ringraft.responses.work import WorkItem
from ringraft.state.payloads import sha256_of, unpacked, unpacked_map
from ringraft.state.records import Item
from ringraft.state.training.datasets import SEPARATOR, key_of
from ringraft.state.training.loops import origin_of
from ringraft.state.training.play_stats import training_stats_of
from ringraft.state.training.results import MATCH_PREFIX, games_played, trained_model
from ringraft.training.ratings.results import GAMES_MAX

SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS played (
    at_wall_ms INTEGER, key TEXT, config TEXT NOT NULL, games INTEGER NOT NULL, PRIMARY KEY (at_wall_ms, key)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS trained (
    config TEXT, model TEXT, at_wall_ms INTEGER NOT NULL, details TEXT NOT NULL, PRIMARY KEY (config, model)
);
"""
LOSSES_MAX: Final = 8
NAME_CHARS_MAX: Final = 255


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
    return key_of(item.spec.new), min(games, GAMES_MAX)


def _add_model(connection: sqlite3.Connection, item: Item) -> None:
    """Record a training's model. If two trainings produced the same file, the earlier one counts."""
    assert item.end is not None
    result, artifacts = unpacked_map(item.end.result), unpacked(item.end.artifacts)
    model = trained_model(result, artifacts)
    if model is None or not item.spec.new.class_key:
        return
    listed = artifacts if isinstance(artifacts, list) else []
    file = next((one for one in listed if isinstance(one, Mapping) and one.get("sha256") == model.hex()), {})
    parent = sha256_of(result.get("from_model")) or sha256_of(unpacked_map(item.spec.new.config).get("model"))
    losses = ((name, value) for name, value in result.items() if _is_loss(name, value))
    details = {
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
    connection.execute(
        "INSERT INTO trained VALUES (?, ?, ?, ?) ON CONFLICT (config, model) DO UPDATE SET "
        "at_wall_ms = excluded.at_wall_ms, details = excluded.details WHERE excluded.at_wall_ms < trained.at_wall_ms",
        (key_of(item.spec.new), model.hex(), item.end.wall_ms, json.dumps(details)),
    )


def _is_loss(name: object, value: Any) -> bool:
    is_named = isinstance(name, str) and "loss" in name.lower() and len(name) <= NAME_CHARS_MAX
    return is_named and type(value) in (int, float) and math.isfinite(value)


def trained_models(connection: sqlite3.Connection, config: str, limit: int) -> tuple[list[dict[str, Any]], list[str]]:
    """The newest ``limit`` models of a variant, and the hashes of the older ones. Both are oldest first."""
    sql = "SELECT model FROM trained WHERE config = ? ORDER BY at_wall_ms DESC, model DESC LIMIT -1 OFFSET ?"
    older = [model for (model,) in connection.execute(sql, (config, limit))][::-1]
    sql = "SELECT model, at_wall_ms, details FROM trained WHERE config = ? ORDER BY at_wall_ms, model LIMIT ? OFFSET ?"
    rows = connection.execute(sql, (config, limit, len(older)))
    return [{"model": model, "at_wall_ms": at_ms, **_read(details)} for model, at_ms, details in rows], older


def _read(details: str) -> dict[str, Any]:
    """Release 0.5 stored no ``train_stats``."""
    return {"train_stats": {}, **json.loads(details)}


def details_of(connection: sqlite3.Connection, config: str, models: Sequence[str]) -> dict[str, dict[str, Any]]:
    """The details of those ``models`` that a run has trained. Older versions of SQLite take at most 998."""
    sql = f"SELECT model, details FROM trained WHERE config = ? AND model IN ({', '.join('?' * len(models))})"
    return {model: _read(details) for model, details in connection.execute(sql, (config, *models))}


def models_of_experiments(connection: sqlite3.Connection, variant: str) -> set[str]:
    """The models that were trained in any experiment of a variant."""
    sql = "SELECT model FROM trained WHERE config > ? AND config < ?"
    return {model for (model,) in connection.execute(sql, (variant + SEPARATOR, variant + chr(ord(SEPARATOR) + 1)))}


def origins(connection: sqlite3.Connection, variant: str) -> dict[str, str]:
    """For each model of a variant, the key of the variant or the experiment that trained it first."""
    sql = "SELECT model, config FROM trained WHERE config = ? OR (config > ? AND config < ?) ORDER BY at_wall_ms DESC"
    return dict(connection.execute(sql, (variant, variant + SEPARATOR, variant + chr(ord(SEPARATOR) + 1))).fetchall())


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
