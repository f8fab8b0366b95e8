"""Sums the numbers under ``stats`` in self-play results, for the generation that played.

Games can be excluded and included again at any time, and a month has too many items to keep the numbers of each. So a
generation has *parts*: one for each of its first items, and after those one for each worker and version of the code. A
mean leaves out every part that may hold an excluded game.

The sums use only addition and multiplication, whose results are the same on every machine.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import zip_longest
from typing import Any, NamedTuple

import msgspec

from ringraft.payloads.games import StageResult
from ringraft.state.training.exclusions import is_player
from ringraft.state.training.pages import Played
from ringraft.state.training.records import PlayStatsRecord, Selection
from ringraft.state.training.totals import TOTAL_MAX

NAMES_MAX = 16
NAME_CHARS_MAX = 64
VALUE_MAX = 1e15
"""No sum of such values overflows."""
NOT_FINITE = ("NaN", "Infinity", "-Infinity")
"""A stored result has such numbers as text."""
SINGLE_ITEMS = 32
PARTS_BYTES_MAX = 16_384
"""A generation's parts of this size, about 200 workers, get no further one. Each completion rewrites them."""


class Part(msgspec.Struct, array_like=True, gc=False):
    """The sums over some items of one worker."""

    node: str
    """In lower case."""
    version: int | None
    first: int
    last: int
    """The positions of its first and last item in the dataset."""
    newest_wall_ms: int
    games: int
    weights: list[int]
    """For each of the record's names, the games that reported it."""
    sums: list[float]


class Means(NamedTuple):
    games: int
    values: dict[str, float]


_decode_parts = msgspec.msgpack.Decoder(list[Part]).decode


def stats_of(result: Any) -> dict[str, float]:
    """Return the valid numbers under a result's ``stats``."""
    if not isinstance(stats := StageResult.of(result).stats, dict):
        return {}
    names = sorted(name for name, value in stats.items() if _is_valid(name, value))
    return {name: float(stats[name]) for name in names[:NAMES_MAX]}


def training_stats_of(result: Any) -> dict[str, float | str]:
    """Return the numbers under a training's ``stats``. They are never summed, so those that exploded are kept."""
    if not isinstance(stats := StageResult.of(result).stats, dict):
        return {}
    numbers = {name: value for name, value in stats.items() if type(value) in (int, float) or value in NOT_FINITE}
    names = sorted(filter(_is_name, numbers))
    return {name: numbers[name] for name in names[:NAMES_MAX]}


def _is_valid(name: object, value: Any) -> bool:
    return _is_name(name) and type(value) in (int, float) and abs(value) <= VALUE_MAX


def _is_name(name: object) -> bool:
    return isinstance(name, str) and 0 < len(name) <= NAME_CHARS_MAX


def add_item(record: PlayStatsRecord, position: int, played: Played, stats: dict[str, float]) -> PlayStatsRecord:
    """Return the record with one more item's numbers, or unchanged if it has no room for that worker."""
    names = tuple(dict.fromkeys((*record.names, *stats)))[:NAMES_MAX]
    parts = _decode_parts(record.parts) if record.parts else []
    node = played.origin.node.lower()
    version = played.origin.version
    part = next((part for part in parts[SINGLE_ITEMS:] if part.node == node and part.version == version), None)
    if part is None:
        if len(record.parts) >= PARTS_BYTES_MAX:
            return record
        part = Part(node, version, position, position, played.wall_ms, 0, [], [])
        parts.append(part)
    if part.games + played.games > TOTAL_MAX:
        return record
    part.last = position
    part.newest_wall_ms = played.wall_ms
    part.games += played.games
    part.weights += [0] * (len(names) - len(part.weights))
    part.sums += [0.0] * (len(names) - len(part.sums))
    for place, name in enumerate(names):
        if name in stats:
            part.weights[place] += played.games
            part.sums[place] += played.games * stats[name]
    return PlayStatsRecord(record.key, record.generation, names, msgspec.msgpack.encode(parts))


def means(record: PlayStatsRecord, excluded: Sequence[Selection]) -> Means:
    """Return each number's mean over the games that are not excluded."""
    parts = _decode_parts(record.parts)
    for selection in excluded:
        if is_player(selection, record.generation, selection.version):
            parts = [part for part in parts if not _may_match(selection, part)]
    weights = map(sum, zip_longest(*(part.weights for part in parts), fillvalue=0))
    sums = map(sum, zip_longest(*(part.sums for part in parts), fillvalue=0.0))
    values = {name: total / weight for name, weight, total in zip(record.names, weights, sums, strict=False) if weight}
    return Means(sum(part.games for part in parts), values)


def _may_match(selection: Selection, part: Part) -> bool:
    if selection.node not in ("", part.node) or selection.version not in (None, part.version):
        return False
    if part.last < selection.first or part.newest_wall_ms < selection.since_wall_ms:
        return False
    if selection.item or selection.file:
        # Such a selection begins at the position of its item.
        return part.first <= selection.first
    return selection.end is None or part.first < selection.end
