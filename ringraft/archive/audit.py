"""The audit log in the archive. Each role has its own bound, so no role can push out the entries of another."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Sequence
from typing import Final

from ringraft.archive.row import ArchiveRow
from ringraft.state.cluster.decide.audit import role_of
from ringraft.state.records import AuditRecord

ARCHIVED_MAX: Final = 100_000
"""The most entries of one role. Older ones are dropped."""

SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS audit (
    number INTEGER PRIMARY KEY, wall_ms INTEGER NOT NULL, author TEXT NOT NULL, action TEXT NOT NULL,
    detail TEXT NOT NULL, node_id TEXT NOT NULL, request_id TEXT NOT NULL, effects TEXT NOT NULL, role TEXT NOT NULL
);
CREATE INDEX IF NOT EXISTS audit_by_role ON audit (role, number);
"""
COLUMNS: Final = "number, wall_ms, author, action, detail, node_id, request_id, effects"
TRIM: Final = (
    "DELETE FROM audit WHERE role = :role AND number <= "
    "(SELECT number FROM audit WHERE role = :role ORDER BY number DESC LIMIT 1 OFFSET :kept)"
)


class AuditTable:
    def opened(self, connection: sqlite3.Connection) -> None:
        connection.executescript(SCHEMA)

    def stored(self, connection: sqlite3.Connection, rows: Sequence[ArchiveRow]) -> None:
        """Do nothing: the entries come from the state, not from archived items."""


def store(connection: sqlite3.Connection, entries: Sequence[AuditRecord]) -> None:
    """Insert entries. One that is there is replaced, because a recovered cluster may use its number again."""
    rows = [
        (
            entry.number,
            entry.at_wall_ms,
            entry.by,
            entry.action,
            entry.detail,
            entry.node_id,
            entry.request_id,
            json.dumps(entry.effects),
            role_of(entry.by),
        )
        for entry in entries
    ]
    connection.executemany("INSERT OR REPLACE INTO audit VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)", rows)
    for role in {role_of(entry.by) for entry in entries}:
        connection.execute(TRIM, {"role": role, "kept": ARCHIVED_MAX})


def read(connection: sqlite3.Connection, *, before: int, limit: int, role: str | None = None) -> list[AuditRecord]:
    """Return the newest entries with a number below ``before``, newest first."""
    of_role = "" if role is None else "AND role = :role"
    query = f"SELECT {COLUMNS} FROM audit WHERE number < :before {of_role} ORDER BY number DESC LIMIT :limit"
    entries = []
    for number, wall_ms, by, action, detail, node_id, request_id, effects in connection.execute(
        query, {"before": before, "limit": limit, "role": role}
    ):
        entries.append(
            AuditRecord(number, wall_ms, by, action, detail, node_id, request_id, tuple(json.loads(effects)))
        )
    return entries
