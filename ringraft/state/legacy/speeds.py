"""Version 8: the workers' measured speeds on a variant, and from them sizes of items, and games per dollar.

Workers are compared by self-play, whose items are alike. What a game costs depends on its settings, and grows many
times with the first model. So each time is kept with its *kind*, a hash of those settings, and only times of one kind
are compared. Matches differ too much among themselves, and are not measured.
"""

from __future__ import annotations

import hashlib
from dataclasses import replace
from functools import lru_cache

import msgpack

from ringraft.state.matching import WHOLE_GPU, share_of
from ringraft.state.payloads import unpacked_map
from ringraft.state.queue.records import Item, ShapeKey
from ringraft.state.training.games import TRAINING, requirements_of
from ringraft.state.training.records import PaceRecord, TrainingTables

SPEEDS_SINCE = 8
SELFPLAY = "selfplay"
UNMEASURED, TRAININGS = 0, 1
"""The kind of a match, and that of all trainings. Larger numbers are kinds of self-play."""
PACES_MAX = 16
"""The most entries in each list of a node's record. The one that was measured longest ago is dropped."""
SMALLER_PERCENT, SMALLEST_PART = 150, 4
"""A worker this much slower than the median gets smaller items, down to this part. Small batches waste a GPU."""
SLOWEST = 1 << 62


def kind_of(item: Item) -> tuple[int, int]:
    """The item's kind, and its units of work: its games, or 1 for a training."""
    new = item.spec.new
    if new.work_type == TRAINING:
        return TRAININGS, 1
    return _kind_of(new.work_type, new.config, b"" if new.game is None else new.game[2])


@lru_cache(maxsize=4096)
def _kind_of(work_type: str, packed: bytes, bundle: bytes) -> tuple[int, int]:
    config = unpacked_map(packed)
    games = config.pop("num_games", None)
    if type(games) is not int or games < 1:
        return UNMEASURED, 1
    if work_type != SELFPLAY:
        return UNMEASURED, games
    settings = sorted((config | {"seed": 0, "model": bool(config.get("model"))}).items(), key=lambda one: str(one[0]))
    digest = hashlib.sha256(msgpack.packb(settings) + bundle).digest()
    return TRAININGS + 1 + int.from_bytes(digest[:4], "big"), games


def times_of(tables: TrainingTables, node_id: str, variant: str) -> dict[int, int]:
    """The node's microseconds per unit by kind, the newest last."""
    record = tables.paces.get(node_id)
    return {} if record is None else {kind: unit_us for name, kind, unit_us in record.times if name == variant}


def newest_games(times: dict[int, int]) -> int:
    """The kind of self-play that was measured last; ``UNMEASURED`` if there is none."""
    return next((kind for kind in reversed(times) if kind > TRAININGS), UNMEASURED)


def with_time(record: PaceRecord, variant: str, kind: int, unit_us: int) -> PaceRecord:
    others = [one for one in record.times if one[:2] != (variant, kind)]
    return replace(record, times=(*others[-(PACES_MAX - 1) :], (variant, kind, min(SLOWEST, unit_us))))


def lateness(tables: TrainingTables, node_id: str, variant: str) -> tuple[bool, int]:
    """Whether the node counts as slow now without being measured, and how often in a row it was found late."""
    record = tables.paces.get(node_id)
    for name, until_ms, count in () if record is None else record.late:
        if name == variant:
            return until_ms > tables.log_ms, count
    return False, 0


def keeps_being_late(tables: TrainingTables, node_id: str) -> bool:
    """Whether the node was found late twice in a row. Once can be chance."""
    record = tables.paces.get(node_id.lower())
    return record is not None and any(count > 1 for _, _, count in record.late)


def plays(tables: TrainingTables, node_id: str) -> bool:
    """Whether the node takes self-play, and so can be measured."""
    node = tables.nodes.get(node_id)
    return node is None or node.work_types is None or SELFPLAY in node.work_types


def sized(tables: TrainingTables, node_id: str, variant: str, games: int) -> int:
    """The games that the node plays in the time in which the median worker plays ``games``."""
    kind = newest_games(own := times_of(tables, node_id, variant))
    if not kind:
        return games
    up = (name for name in tables.paces if name == node_id or (node := tables.nodes.get(name)) is None or node.is_up)
    alike = sorted(us for name in up for one, other, us in tables.paces[name].times if (one, other) == (variant, kind))
    usual = alike[(len(alike) - 1) // 2]
    if 100 * own[kind] < SMALLER_PERCENT * usual:
        return games
    return max(-(-games // SMALLEST_PART), games * usual // own[kind])


def games_per_dollar(tables: TrainingTables, node_id: str, price_micros: int | None) -> tuple[str, int, float] | None:
    """(variant, kind, games) that a dollar buys if the node plays only what it played last; None if unknown.

    It is 0 games, of no kind, for a node that was found late twice in a row and has no measured games.
    """
    record, node = tables.paces.get(node_id), tables.nodes.get(node_id)
    if record is None or node is None or not price_micros:
        return None
    for variant, kind, unit_us in reversed(record.times):
        if kind > TRAININGS:
            needs = requirements_of(tables, ShapeKey(SELFPLAY, variant, b"", None, (), 0, ""))
            at_once = WHOLE_GPU // max(1, share_of(needs, node.capabilities, node.slots))
            return variant, kind, at_once * 3600e6 / unit_us / (price_micros / 1e6)
    return next(((variant, UNMEASURED, 0.0) for variant, _, count in record.late if count > 1), None)


def with_completed(record: PaceRecord, item: Item, took_us: int) -> PaceRecord:
    variant, (kind, units) = item.spec.shape.variant, kind_of(item)
    if not kind or not variant:
        return record
    if kind > TRAININGS:
        record = replace(record, late=tuple(one for one in record.late if one[0] != variant))
    before = next((one[2] for one in record.times if one[:2] == (variant, kind)), None)
    unit_us = max(1, took_us // units)
    return with_time(record, variant, kind, (3 * (before or unit_us) + unit_us) // 4)
