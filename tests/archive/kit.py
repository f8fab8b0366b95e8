"""Real archives, and what they hold."""

import sqlite3
from contextlib import asynccontextmanager, closing

from ringraft.archive import blocks
from ringraft.archive.row import render_body
from ringraft.archive.store import Archive
from ringraft.node import archive_tables


@asynccontextmanager
async def opened(path):
    archive = Archive(path, render_body=render_body, derived=archive_tables.TABLES)
    await archive.open()
    try:
        yield archive
    finally:
        await archive.close()


def contents(path):
    """The rows of every table that a backup must restore."""
    with closing(sqlite3.connect(path)) as connection:
        names = [name for (name,) in connection.execute("SELECT name FROM sqlite_master WHERE type = 'table'")]
        found = {name: connection.execute(f"SELECT * FROM {name}").fetchall() for name in names}
    found["meta"] = [row for row in found["meta"] if row[0] not in blocks.LOCAL_META]
    return {name: rows for name, rows in found.items() if name not in blocks.LEFT_OUT}
