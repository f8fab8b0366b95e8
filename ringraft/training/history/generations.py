"""Generations as the API shows them."""

from __future__ import annotations

from ringraft.responses.play import GamesLag
from ringraft.responses.training import Branches, Generation, GenerationRange
from ringraft.state.records import GenerationRecord, Lag
from ringraft.state.tables import Tables
from ringraft.state.training import generations
from ringraft.state.training.datasets import fixed_window
from ringraft.state.view import rfc3339, window_view

MEAN_DIGITS = 2
SHARE_DIGITS = 4


def generation_view(tables: Tables, record: GenerationRecord) -> Generation:
    return {
        "generation": record.number,
        "model": record.model.hex(),
        "created_at": rfc3339(record.wall_ms),
        "work_id": record.work_id or None,
        "node": record.node_id or None,
        "version": record.game_version or None,
        "parent": record.parent_model.hex() if record.parent_model not in (b"", record.model) else None,
        "parent_generation": record.parent or None,
        "parent_config": (record.parent_key or record.key) if record.parent else None,
        "through": "state" if record.is_from_state else "model" if record.parent_model else None,
        "window": window_view(window) if (window := fixed_window(record)) else None,
        "lag": None if record.lag is None else _lag_view(record.lag),
        "has_state": bool(record.state),
        "can_roll_back": bool(record.state) or not record.has_state,
        "is_abandoned": generations.is_abandoned(tables, record.key, record.number),
    }


def _lag_view(lag: Lag) -> GamesLag:
    return {
        "mean": round(lag.total / lag.games, MEAN_DIGITS) if lag.games else None,
        "max": lag.most if lag.games else None,
        "fresh_share": round(lag.fresh_games / (lag.games + lag.unknown_games), SHARE_DIGITS),
        "unknown_games": lag.unknown_games,
    }


def abandoned_view(tables: Tables, key: str) -> list[GenerationRange]:
    return [{"first": first, "last": last} for first, last in generations.ancestry_of(tables, key).abandoned]


def branches_view(tables: Tables, key: str) -> Branches:
    best = tables.best_model(key)
    parent, own = generations.ancestry_of(tables, key).forked_from, tables.datasets.get(key)
    forks = ((name, one.forked_from) for name, one in tables.ancestries.items() if one.forked_from is not None)
    return {
        "forked_from": parent and {"config": parent[0], "generation": parent[1]},
        "forks": [{"config": name, "generation": at[1]} for name, at in sorted(forks) if at[0] == key],
        "games_from": (own and own.games_from) or None,
        "generation": generations.number_of(tables, key, best) or None,
        "newest_generation": generations.newest(tables, key),
        "abandoned": abandoned_view(tables, key),
        "kept_states": generations.kept(tables, key),
        "rollbacks": [
            {"to": one.to, "left": one.left, "at": rfc3339(one.wall_ms), "by": one.by or None,
             "keep_games": one.keeps_games}
            for one in generations.ancestry_of(tables, key).rollbacks
        ],
    }  # fmt: skip


def rollback_line(key: str, generation: int | str) -> str:
    """The command, quoted for a message."""
    return f"'ringraft model rollback {key}@{generation}'"
