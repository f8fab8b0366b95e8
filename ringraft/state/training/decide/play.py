"""Keeps how each generation played: its statistics, and a sample of its game records.

Both are in the state, so they outlast their items on every voter and in every backup. A *game record* is any artifact
of self-play or of a match that is not training data. A sample only names files that were stored anyway, and so keeps
them from expiring.
"""

from __future__ import annotations

from typing import Any

from ringraft.payloads.games import MatchConfig
from ringraft.state.payloads import sha256_of, unpacked, unpacked_map
from ringraft.state.queue.decision import RecordId
from ringraft.state.queue.records import End, Item
from ringraft.state.training import generations, play_stats
from ringraft.state.training.datasets import key_of
from ringraft.state.training.pages import Played
from ringraft.state.training.records import (
    DatasetRecord,
    PlayStatsRecord,
    SampledFile,
    SampledItem,
    SampleRecord,
    TrainingTables,
)
from ringraft.state.training.results import is_viewer_file, stored_artifacts

PLAY_SINCE = 9
MATCH = "evaluation"
ITEMS_MAX = 2
"""The self-play items in a generation's sample, and likewise its matches."""
FILES_MAX = 8
"""For one item."""
BYTES_MAX = 4 << 20
"""For those items together: the records of a few hundred long games. 3,000 generations keep at most 24 GiB."""
NAME_CHARS_MAX = 128
RECENT_GENERATIONS = 5000
OLDER_STRIDE = 10
"""Before a run's recent generations, only each tenth keeps its statistics and its sample."""

Records = dict[RecordId, Any]


def with_selfplay(
    tables: TrainingTables,
    dataset: DatasetRecord,
    played: Played,
    item: Item,
    end: End,
    result: Any,
    place: int,
    data: set[bytes],
) -> Records:
    """Record the games that are about to be appended to their dataset as ``played``, with this ``result``.

    A continuous item has such games for each model, and ``place`` counts those. ``data`` are the files of all of them.
    """
    number = played.origin.generation
    if tables.version < PLAY_SINCE or number is None:
        return {}
    records = _with_sampled(tables, number, item, end, data=data, opponent=played.origin.opponent)
    stats = play_stats.stats_of(result)
    if stats and played.games:
        name = (dataset.key, number)
        before = tables.play_stats.get(name) or PlayStatsRecord(*name)
        listed = played._replace(wall_ms=max(played.wall_ms, dataset.next_wall_ms))
        records["play_stats", name] = play_stats.add_item(before, dataset.totals.items + place, listed, stats)
    return records


def is_match(tables: TrainingTables, item: Item) -> bool:
    """Return whether the item is a match whose files may be sampled."""
    new = item.spec.new
    return new.work_type == MATCH and tables.version >= PLAY_SINCE and key_of(new) in tables.ancestries


def with_match(tables: TrainingTables, item: Item, end: End) -> Records:
    """Sample a completed match for the generation of its candidate."""
    if not is_match(tables, item):
        return {}
    config = MatchConfig.of(unpacked_map(item.spec.new.config))
    model = sha256_of(str(config.candidate).partition("@")[0])
    number = generations.number_of(tables, key_of(item.spec.new), model or b"")
    if not number:
        return {}
    opponent = config.opponent if isinstance(config.opponent, str) else ""
    return _with_sampled(tables, number, item, end, data=set(), opponent=opponent)


def _with_sampled(
    tables: TrainingTables, number: int, item: Item, end: End, *, data: set[bytes], opponent: str
) -> Records:
    new = item.spec.new
    name = (key_of(new), number)
    sampled = tables.samples[name].items if name in tables.samples else ()
    of_stage = [other for other in sampled if other.work_type == new.work_type]
    if len(of_stage) >= ITEMS_MAX:
        return {}
    room = BYTES_MAX - sum(file.size_bytes for other in of_stage for file in other.files)
    files = _record_files(unpacked(end.artifacts), data, room)
    if not files:
        return {}
    assert item.grant is not None
    added = SampledItem(item.spec.work_id, new.work_type, item.grant.node_id, opponent[:NAME_CHARS_MAX], files)
    return {("sample", name): SampleRecord(*name, (*sampled, added))}


def _record_files(artifacts: Any, data: set[bytes], room: int) -> tuple[SampledFile, ...]:
    """Choose the files that fit ``room`` bytes: those for the viewer, and then the smallest."""
    files = []
    for artifact, sha256 in stored_artifacts(artifacts):
        name = artifact.get("name")
        size = artifact.get("bytes")
        if sha256 not in data and isinstance(name, str) and type(size) is int and size > 0:
            files.append(SampledFile(name[-NAME_CHARS_MAX:], sha256, size))
    chosen: list[SampledFile] = []
    for file in sorted(files, key=lambda file: (not is_viewer_file(file.name), file.size_bytes)):
        if file.size_bytes <= room and len(chosen) < FILES_MAX:
            chosen.append(file)
            room -= file.size_bytes
    return tuple(chosen)


def without_generation(tables: TrainingTables, key: str, number: int) -> Records:
    name = (key, number)
    return {(kind, name): None for kind in ("play_stats", "sample") if name in tables.by_kind[kind]}


def thin_out(tables: TrainingTables, key: str, newest: int) -> Records:
    """Drop what is kept of the generation that is no longer recent, unless it is a tenth one."""
    number = newest - RECENT_GENERATIONS
    return without_generation(tables, key, number) if number % OLDER_STRIDE else {}


def without_oldest(tables: TrainingTables, key: str, count: int) -> Records:
    """Drop about ``count`` records of a run. If these are fewer, it has no others."""
    records: Records = {}
    for number in (0, *generations.numbers(tables, key)):
        records |= without_generation(tables, key, number)
        if len(records) >= count:
            break
    return records
