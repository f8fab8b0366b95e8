"""What a rollback does to a run's games: those that it excludes, those that it cannot place, and those that are gone.

A rollback excludes games by the generation in their origin. Games from before release 0.4 and imported files have
none, and those of an imported export have the numbers of the run that played them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

from ringraft.api.files.check import FILE_CHECK
from ringraft.api.server.route import Call
from ringraft.api.training import exclusions, older_games
from ringraft.duties.file_references import next_sizes
from ringraft.duties.missing_files import Undecided
from ringraft.state.records import Exclusion, GenerationRecord
from ringraft.state.tables import Tables
from ringraft.state.training import datasets, generations, volumes
from ringraft.state.training.exclusions import ROLLED_BACK, TAKEN_BACK, Filter
from ringraft.state.training.generations import Ranges, is_within
from ringraft.state.training.pages import items_of, players_of
from ringraft.state.training.totals import Totals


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


async def counts(
    call: Call, key: str, before: Sequence[Exclusion], after: Sequence[Exclusion]
) -> tuple[int, int] | tuple[None, None]:
    """Of the games that rollbacks or a new recovery exclude: those that no rule had excluded before, and the others.

    None if some volumes were not read in time.
    """
    tables = call.node.replica.machine.tables
    if (dataset := tables.datasets.get(key)) is None:
        return 0, 0
    own = [rule for rule in after if rule.why == ROLLED_BACK or (rule.why == TAKEN_BACK and rule not in before)]
    filters = [Filter(one.selection for one in own)]
    filters += (exclusions.filter_with(tables, rules) for rules in (before, [*before, *own]))
    (abandoned, earlier, both), uncounted = await exclusions.count(call, dataset, *filters, wait_s=older_games.SHOW_S)
    new = both.games - earlier.games
    return (None, None) if uncounted.items else (new, abandoned.games - new)


async def unplaced(
    tables: Tables, target: GenerationRecord, abandoned: Ranges, rules: Sequence[Exclusion]
) -> ItemRange:
    """The games that stay, although a generation that the rollback abandons has or may have played them."""
    key, found = target.key, ItemRange()
    numbers = (one for one in generations.numbers(tables, key) if one > target.number)
    dataset, following = tables.datasets.get(key), generations.generation(tables, key, next(numbers, 0))
    if dataset is None or following is None:
        return found
    # A model from elsewhere may have played before it got its number.
    since_ms, excluded = following.wall_ms if following.work_id else 0, exclusions.filter_with(tables, rules)

    def may_be_abandoned(model: bytes, number: int | None) -> bool:
        own = tables.indexes.model_generations.get((key, model), ())
        if not own:
            return not model and number != 0
        return number not in own and all(is_within(abandoned, one) for one in own)

    for volume in volumes.volumes_of(tables, dataset):
        if not volume.is_expired and volume.newest_wall_ms >= since_ms:
            if (totals := volumes.without_generation(volume)).items and not volumes.is_all_excluded(volume, excluded):
                found = found.joined(volume.before.items, volume.after.items - 1, totals)
            await asyncio.sleep(0)
    async for page, after in exclusions.listed_pages(tables, dataset):
        if page.origins and not any(may_be_abandoned(*player[:2]) for player in players_of(page)):
            continue
        flags = excluded.of_page(page, after).numbers
        for number, one in enumerate(items_of(page)):
            is_open = not (flags and flags[number]) and (one.origin.model or one.wall_ms >= since_ms)
            if is_open and may_be_abandoned(one.origin.model, one.origin.generation):
                position = page.before.items + number
                found = found.joined(position, position, Totals().plus(one))
    return found


def unplaced_warnings(key: str, found: ItemRange) -> list[str]:
    if not found.totals.items:
        return []
    return [
        f"{found.text()} stay in the windows although abandoned models may have played them, because they were "
        f"imported or are from an earlier release, and have no generation of {key}; {found.advice(key)}"
    ]


def first_protected(tables: Tables, key: str) -> int:
    """The position before which files may have expired, or be absent from a backup."""
    dataset = datasets.games_of(tables, key)
    return min(datasets.window_start(tables, dataset, size).items for size in next_sizes(tables, dataset))


async def gone_warnings(call: Call, key: str, rules: Sequence[Exclusion], protected_from: int) -> list[str]:
    """Name the games of the window under these rules that no node has."""
    tables, replicator = call.node.replica.machine.tables, call.node.replicator
    if (dataset := tables.datasets.get(key)) is None or dataset.games_from or replicator is None:
        return []
    excluded = exclusions.filter_with(tables, rules)
    start, held, closed = datasets.filtered_start(
        tables, dataset, excluded, dataset.window or datasets.default_size(tables), dataset.totals
    )
    files: list[str] = []
    gone = set[str]()
    for page in datasets.pages_of(tables, dataset, start.items, dataset.totals.items):
        flags = excluded.of_page(page, datasets.totals_after(tables, page)).numbers
        for number, one in enumerate(items_of(page) if not flags or 0 in flags else ()):
            if (position := page.before.items + number) >= start.items and not (flags and flags[number]):
                own = [sha256.hex() for sha256, _ in one.files]
                gone |= replicator.missing.files.intersection(own)
                files += own if position < protected_from else ()
        await asyncio.sleep(0)
    warnings = []
    try:
        async with asyncio.timeout(older_games.TIME_SHARE * call.left_s()):
            gone |= await call.request.app[FILE_CHECK].gone(files)
    except (Undecided, TimeoutError):
        warnings.append("it is not known yet whether the next window's games still exist; run ringraft data check")
    if gone:
        warnings.append(
            f"{len(gone):,} of the {held.files:,} files of games in the next window are gone, as after retention or a "
            "restore, so trainings go on without them until new games have filled the window"
        )
    if closed is not None and closed.is_expired:
        warnings.append(f"older games have expired, so the next window has only {held.games:,} games")
    return warnings
