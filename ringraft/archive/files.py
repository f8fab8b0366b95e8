"""What finished items tell about stored files: which are models, which are checkpoints, and which were promoted."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from typing import Final

from ringraft.archive.row import ArchiveRow, item_of
from ringraft.archive.store import backfill
from ringraft.state.decide.promotion import promotion_of

SCHEMA: Final = "CREATE TABLE IF NOT EXISTS checkpoint_file (sha256 BLOB PRIMARY KEY) WITHOUT ROWID;"


class CheckpointTable:
    """One row for each file of the last checkpoint of a failed or cancelled item. A completed item has none."""

    def opened(self, connection: sqlite3.Connection) -> None:
        connection.executescript(SCHEMA)
        backfill(connection, self, "checkpoints_filled", "state IN ('FAILED', 'CANCELLED') AND node_id IS NOT NULL")

    def stored(self, connection: sqlite3.Connection, rows: Sequence[ArchiveRow]) -> None:
        for row in rows:
            if row.state != "COMPLETED" and row.node_id is not None and (saved := item_of(row.body).checkpoint):
                connection.executemany("INSERT OR IGNORE INTO checkpoint_file VALUES (?)", zip(saved.kept_files))


def checkpoint_files(connection: sqlite3.Connection) -> list[str]:
    return [sha256.hex() for (sha256,) in connection.execute("SELECT sha256 FROM checkpoint_file")]


def model_files(connection: sqlite3.Connection) -> list[str]:
    """Every model that a training has produced."""
    return [model for (model,) in connection.execute("SELECT model FROM trained")]


def promoted_models(connection: sqlite3.Connection) -> dict[str, list[bytes]]:
    """By variant: the models that plans promoted and those that they replaced, oldest first."""
    found: dict[str, dict[bytes, None]] = {}
    sql = (
        "SELECT body FROM item WHERE work_type = 'plan' AND state = 'COMPLETED' "
        "AND instr(body, CAST('promote' AS BLOB)) ORDER BY finished_wall_ms"
    )
    for (body,) in connection.execute(sql):
        item = item_of(body)
        if item.end is not None and item.end.result and (promotion := promotion_of(item.end.result)):
            found.setdefault(item.spec.new.class_key, {}).update(dict.fromkeys(filter(None, reversed(promotion))))
    return {variant: list(models) for variant, models in found.items()}
