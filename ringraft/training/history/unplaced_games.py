"""Finds the games that a rollback cannot place.

A rollback excludes games by the generation in their origin. Games from before release 0.4 and imported files have
none, and those of an imported export have the numbers of the run that played them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

from ringraft.state.records import Exclusion, GenerationRecord
from ringraft.state.tables import Tables
from ringraft.state.training import generations, volumes
from ringraft.state.training.generations import Ranges, is_within
from ringraft.state.training.pages import items_of, players_of
from ringraft.state.training.totals import Totals
from ringraft.training.history import listed_games


class ItemRange(NamedTuple):
    """Some items of a dataset, which lie from position ``first`` to ``last``."""

    first: int = 0
    last: int = 0
    totals: Totals = Totals()

    def joined(self, first: int, last: int, totals: Totals) -> ItemRange:
        if self.totals.items:
            first, last = min(first, self.first), max(last, self.last)
        return ItemRange(first, last, self.totals.joined(totals))

    def text(self) -> str:
        """Release 0.2 did not count games."""
        return f"{self.totals.games:,} games" if self.totals.games else f"{self.totals.files:,} files of games"

    def advice(self, key: str) -> str:
        others = self.last - self.first + 1 - self.totals.items
        between = f" and the {others:,} other items between them" if others else ""
        return f"to exclude them{between}, run ringraft dataset exclude {key} --positions {self.first}-{self.last}"


async def unplaced(
    tables: Tables, target: GenerationRecord, abandoned: Ranges, rules: Sequence[Exclusion]
) -> ItemRange:
    """The games that stay, although a generation that the rollback abandons has or may have played them."""
    key, span = target.key, ItemRange()
    numbers = (one for one in generations.numbers(tables, key) if one > target.number)
    dataset, following = tables.datasets.get(key), generations.generation(tables, key, next(numbers, 0))
    if dataset is None or following is None:
        return span
    # A model from elsewhere may have played before it got its number.
    since_ms, excluded = following.wall_ms if following.work_id else 0, listed_games.filter_with(tables, rules)

    def may_be_abandoned(model: bytes, number: int | None) -> bool:
        own = tables.indexes.model_generations.get((key, model), ())
        if not own:
            return not model and number != 0
        return number not in own and all(is_within(abandoned, one) for one in own)

    for volume in volumes.volumes_of(tables, dataset):
        if not volume.is_expired and volume.newest_wall_ms >= since_ms:
            if (totals := volumes.without_generation(volume)).items and not volumes.is_all_excluded(volume, excluded):
                span = span.joined(volume.before.items, volume.after.items - 1, totals)
            await asyncio.sleep(0)
    async for page, after in listed_games.listed_pages(tables, dataset):
        if page.origins and not any(may_be_abandoned(*player[:2]) for player in players_of(page)):
            continue
        flags = excluded.of_page(page, after).numbers
        for number, one in enumerate(items_of(page)):
            is_open = not (flags and flags[number]) and (one.origin.model or one.wall_ms >= since_ms)
            if is_open and may_be_abandoned(one.origin.model, one.origin.generation):
                position = page.before.items + number
                span = span.joined(position, position, Totals().plus(one))
    return span


def unplaced_warnings(key: str, found: ItemRange) -> list[str]:
    if not found.totals.items:
        return []
    return [
        f"{found.text()} stay in the windows although abandoned models may have played them, because they were "
        f"imported or are from an earlier release, and have no generation of {key}; {found.advice(key)}"
    ]
