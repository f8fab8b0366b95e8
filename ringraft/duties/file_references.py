"""Finds the files that the state refers to. Garbage collection keeps these, however old they are."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Final

from ringraft.state import datasets
from ringraft.state.model import WindowSize
from ringraft.state.records import CANCELLED, DONE, DatasetRecord, Item
from ringraft.state.tables import Tables

NAME_CHARS: Final = 64
NAMES: Final = re.compile(rb"[0-9a-f]{64,}")
SLICE_S: Final = 0.002
"""Time spent on scanning before yielding to the event loop."""
PAGE_ITEMS: Final = 32
"""Items scanned between two reads of the clock."""


async def referenced(tables: Tables, after_seq: int = -1) -> set[str]:
    """Return every file that an item, campaign, schedule, game or pin refers to, and those of every window.

    The scan is time-sliced and includes items added while it runs. It skips items up to ``after_seq``.
    """
    found = set(_named_by_records(tables))
    until_s = time.perf_counter() + SLICE_S
    firsts: dict[str, int] = {}
    while page := list(islice(tables.items.after(after_seq), PAGE_ITEMS)):
        for item in page:
            found.update(_named_by(item))
            if (span := item.spec.new.span) is not None:
                key = datasets.key_of(item.spec.new)
                firsts[key] = min(span[1][0], firsts.get(key, span[1][0]))
        after_seq = page[-1].spec.seq
        if time.perf_counter() >= until_s:
            await asyncio.sleep(0)
            until_s = time.perf_counter() + SLICE_S
    for key in list(tables.datasets):
        for one in _in_windows(tables, key, firsts):
            found.update(sha256.hex() for sha256, _ in one.files)
            if time.perf_counter() >= until_s:
                await asyncio.sleep(0)
                until_s = time.perf_counter() + SLICE_S
    found.update(_named_by_records(tables))
    return found


def _in_windows(tables: Tables, key: str, firsts: Mapping[str, int]) -> Iterable[datasets.Played]:
    """A dataset's items in the windows of its trainings, which start at ``firsts``, and in those of its next ones."""
    dataset = tables.datasets.get(key)
    if dataset is None:
        return ()
    first = min(datasets.window_start(tables, dataset, size).items for size in _sizes(tables, dataset))
    return (one for _, one in datasets.listed(tables, dataset, min(first, firsts.get(key, first)), dataset.totals[0]))


def _sizes(tables: Tables, dataset: DatasetRecord) -> set[WindowSize]:
    names = tables.indexes.rules.get(dataset.key.partition(datasets.SEPARATOR)[0], ())
    orders = (tables.campaigns[name].order for name in names)
    sizes = {datasets.size_of(order) for order in orders if datasets.key_of(order) == dataset.key}
    return sizes | {dataset.window or (0, 0, 0), datasets.default_size(tables)}


def _named_by_records(tables: Tables) -> Iterable[str]:
    yield from (sha256.hex() for sha256 in tables.pins)
    for lineage in tables.lineages.values():
        yield from (sha256.hex() for sha256 in (*lineage.models, *lineage.files))
    yield from (one.model.hex() for one in tables.configs.values() if one.model)
    yield from (model.hex() for one in tables.configs.values() for _, model in one.earlier)
    yield from (sha256.hex() for one in tables.configs.values() for sha256 in one.files)
    yield from (sha256.hex() for one in tables.datasets.values() for sha256 in one.state)
    yield from (game.bundle.hex() for game in tables.games.values())
    for tally in tables.tallies.values():
        yield from (sha256.hex() for sha256 in tally.files)
    for campaign in tables.campaigns.values():
        yield from _named_in(campaign.order.config)
    for loop in tables.loops.values():
        if loop.state not in (DONE, CANCELLED):
            yield from _named_in(loop.order.opening if loop.order is not None else loop.step_config)
    for schedule in tables.schedules.values():
        yield from _named_in(schedule.order.item.config)


def _named_by(item: Item) -> Iterable[str]:
    yield from _named_in(item.spec.new.config)
    yield from _named_in(item.progress)
    if item.spec.new.game is not None:
        yield item.spec.new.game[2].hex()
    if item.checkpoint is not None:
        yield from (sha256.hex() for sha256 in item.checkpoint.files)
    if item.end is not None:
        yield from _named_in(item.end.result)
        yield from _named_in(item.end.artifacts)


def _named_in(packed: bytes | None) -> Iterable[str]:
    """Find SHA-256 hex strings in msgpack data, which stores strings verbatim."""
    for run in NAMES.findall(packed) if packed else ():
        # The length byte before a string can look like one more hex digit.
        for first in {0, len(run) % NAME_CHARS}:
            for start in range(first, len(run) - NAME_CHARS + 1, NAME_CHARS):
                yield run[start : start + NAME_CHARS].decode()
