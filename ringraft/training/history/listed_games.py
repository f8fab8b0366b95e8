"""Reads the games that a dataset lists in the state, in time slices."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Sequence
from typing import Final

from ringraft.base.timeslice import yield_to_others
from ringraft.state.records import DatasetRecord, Exclusion, GamesPageRecord, Selection
from ringraft.state.tables import Tables
from ringraft.state.training import datasets, exclusions
from ringraft.state.training.exclusions import Filter
from ringraft.state.training.pages import players_of
from ringraft.state.training.totals import Totals

SLICE_S: Final = 0.002


async def listed_pages(tables: Tables, dataset: DatasetRecord) -> AsyncIterator[tuple[GamesPageRecord, Totals | None]]:
    """Each page with the totals at its end, as ``Filter.of_page`` takes them. The caller's work is time-sliced too."""
    until_s = time.perf_counter() + SLICE_S
    for page in datasets.pages_of(tables, dataset, datasets.unlisted(tables, dataset).items, dataset.totals.items):
        yield page, datasets.totals_after(tables, page)
        if time.perf_counter() >= until_s:
            await yield_to_others()
            until_s = time.perf_counter() + SLICE_S


async def kept_by_version(
    tables: Tables, dataset: DatasetRecord, rules: Sequence[Exclusion], versions: Iterable[int], first: int
) -> Counter[int]:
    """The games of each version that the rules do not exclude, among the listed items from position ``first`` on."""
    kept, now = Counter[int](), filter_with(tables, rules)
    wider = {version: Filter([*now.selections, Selection(version=version, first=first)]) for version in versions}
    if wider:
        async for page, after in listed_pages(tables, dataset):
            for version in wider.keys() & {player[2] for player in players_of(page)}:
                more, already = (one.of_page(page, after).totals.games for one in (wider[version], now))
                kept[version] += more - already
    return +kept


async def positions(tables: Tables, dataset: DatasetRecord, rules: Filter) -> AsyncIterator[int]:
    """The position of each item that the filter excludes, in order."""
    async for page, after in listed_pages(tables, dataset):
        for position, is_excluded in enumerate(rules.of_page(page, after).numbers, page.before.items):
            if is_excluded:
                yield position


def filter_with(tables: Tables, rules: Sequence[Exclusion]) -> Filter:
    return Filter([*(one.selection for one in rules), *exclusions.distrusted(tables)])
