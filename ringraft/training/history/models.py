"""The models that finished items have trained or promoted."""

from __future__ import annotations

import sqlite3

from ringraft.archive.row import item_of
from ringraft.state.training.decide.promotion import promotion_of


def model_files(connection: sqlite3.Connection) -> list[str]:
    """Every model that a training has produced."""
    return [model for (model,) in connection.execute("SELECT model FROM trained")]


def promoted_models(connection: sqlite3.Connection) -> dict[str, list[bytes]]:
    """By variant: the models that plans promoted and those that they replaced, oldest first."""
    promoted: dict[str, dict[bytes, None]] = {}
    sql = (
        "SELECT body FROM item WHERE work_type = 'plan' AND state = 'COMPLETED' "
        "AND instr(body, CAST('promote' AS BLOB)) ORDER BY finished_wall_ms"
    )
    for (body,) in connection.execute(sql):
        item = item_of(body)
        if item.end is not None and item.end.result and (promotion := promotion_of(item.end.result)):
            promoted.setdefault(item.spec.new.class_key, {}).update(dict.fromkeys(filter(None, reversed(promotion))))
    return {variant: list(models) for variant, models in promoted.items()}
