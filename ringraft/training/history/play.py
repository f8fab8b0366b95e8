"""The statistics and the sampled game records of generations, as the API shows them."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from ringraft.responses.play import PlayStats, RecordFile, SampledItem
from ringraft.state.payloads import sha256_of
from ringraft.state.records import SampledFile, SampleRecord
from ringraft.state.tables import Tables
from ringraft.state.training import generations, play_stats
from ringraft.state.training.decide.play import MATCH
from ringraft.state.training.exclusions import filter_of
from ringraft.state.training.results import is_viewer_file

MEANS_CACHED: Final = 4096
"""An open dashboard asks for the same 1,000 generations every few seconds."""

_means: Final = lru_cache(MEANS_CACHED)(play_stats.means)


async def read_stats(tables: Tables, key: str, numbers: Iterable[int]) -> list[PlayStats]:
    """Return the statistics of those generations that have any outside their excluded games."""
    if key not in tables.datasets:
        return []
    excluded = filter_of(tables, tables.datasets[key]).selections
    records = [tables.play_stats[key, number] for number in numbers if (key, number) in tables.play_stats]

    def average() -> list[PlayStats]:
        rows: list[PlayStats] = []
        for record in records:
            means = _means(record, excluded)
            if means.values:
                rows.append({"generation": record.generation, "games": means.games, "means": means.values})
        return rows

    return await asyncio.to_thread(average) if records else []


def sample_view(tables: Tables, sample: SampleRecord) -> list[SampledItem]:
    """Return a generation's sampled items, self-play first."""
    rows: list[SampledItem] = []
    for item in sorted(sample.items, key=lambda item: item.work_type == MATCH):
        model = sha256_of(item.opponent.partition("@")[0]) or b""
        rows.append(
            {
                "generation": sample.generation,
                "work_id": item.work_id,
                "stage": "match" if item.work_type == MATCH else "selfplay",
                "node": item.node_id,
                "opponent": item.opponent or None,
                "opponent_generation": generations.number_of(tables, sample.key, model) or None,
                "artifacts": [_file_view(file) for file in item.files],
            }
        )
    return rows


def _file_view(file: SampledFile) -> RecordFile:
    return {
        "name": file.name,
        "sha256": file.sha256.hex(),
        "bytes": file.size_bytes,
        "is_viewable": is_viewer_file(file.name),
    }
