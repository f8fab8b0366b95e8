"""Which items of a dataset are excluded from its windows.

Nothing marks an item. The state has rules: each dataset's exclusions, and the distrusted workers, who count in every
dataset. So a command changes one small record, covers the items that are still being played and those that are no
longer listed, and is undone exactly. A ``Filter`` applies the rules a page at a time, and remembers what it found.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence
from dataclasses import replace
from typing import NamedTuple

from ringraft.state.training.pages import (
    Played,
    Summary,
    games_by_model,
    items_of,
    model_of,
    players_of,
    rows_of,
    summary_of,
    totals_of,
)
from ringraft.state.training.records import DatasetRecord, Exclusion, GamesPageRecord, Selection, TrainingTables
from ringraft.state.training.totals import TOTAL_MAX, Totals

ORIGINS_SINCE = 8
"""The command version that introduced origins and exclusions."""
POSITIONS_SINCE = 9
ROLLED_BACK = "abandoned by a rollback"
"""Marks the exclusions that rollbacks make. Only those are lifted by a later rollback."""
TAKEN_BACK = "played with settings or code that were taken back"
"""Marks the exclusion that a recovery makes beside those of its rollback."""
SEARCHES_MAX = 8
"""Up to this many files and items are searched for in a page's bytes. With more, decoding the page is quicker."""
PAGES_SPARE = 256
"""A filter forgets its pages once it remembers this many that are gone."""


def matches(selection: Selection, position: int, played: Played) -> bool:
    """Whether an item meets every condition of a selection."""
    origin = played.origin
    return (
        selection.first <= position
        and (selection.end is None or position < selection.end)
        and played.wall_ms >= selection.since_wall_ms
        and selection.node in ("", origin.node.lower())
        and selection.item in ("", origin.work_id.lower())
        and is_player(selection, origin.generation, origin.version)
        and (not selection.file or any(sha256 == selection.file for sha256, _ in played.files))
    )


def is_by_position(selection: Selection) -> bool:
    """Whether it has no other condition, so that it also matches items without an origin."""
    return selection.end is not None and selection == Selection(first=selection.first, end=selection.end)


def is_player(selection: Selection, generation: int | None, version: int | None) -> bool:
    if selection.version not in (None, version):
        return False
    wanted = selection.generations
    return wanted is None or (generation is not None and wanted[0] <= generation <= wanted[1])


class Excluded(NamedTuple):
    """The excluded items of a page."""

    numbers: bytes
    """For each item, 1 if it is excluded and else 0. Empty if none is."""
    totals: Totals


NOTHING = Excluded(b"", Totals())


class Filter:
    """Applies selections to the items of one dataset. An item is excluded if any of them matches it."""

    def __init__(self, selections: Iterable[Selection]) -> None:
        self.selections = tuple(selections)
        self._named: dict[bytes, list[Selection]] = {}
        """Those with a file, by its SHA-256; and those with an item, by its id."""
        self._by_node: dict[str, list[Selection]] = {}
        self._others: list[Selection] = []
        self._pages: dict[int, tuple[bytes, Excluded]] = {}
        """By number: the page's items when it was examined, and the result."""
        self.volumes: dict[int, bool] = {}
        """By number: the result of ``volumes.is_all_excluded``."""
        for rule in self.selections:
            if rule.file or rule.item:
                self._named.setdefault(rule.file or rule.item.encode(), []).append(rule)
            elif rule.node:
                self._by_node.setdefault(rule.node, []).append(rule)
            else:
                self._others.append(rule)
        self._named_first = min((one.first for some in self._named.values() for one in some), default=None)
        self._has_positions = any(map(is_by_position, self._others))
        self._has_items = any(one.item and not one.file for one in self.selections)

    def __bool__(self) -> bool:
        return bool(self.selections)

    def excludes(self, position: int, one: Played) -> bool:
        """Whether an item is excluded. It need not be listed any more."""
        names = (one.origin.work_id.lower().encode(), *(sha256 for sha256, _ in one.files))
        named = (selection for name in names for selection in self._named.get(name, ()))
        candidates = (*named, *self._by_node.get(one.origin.node.lower(), ()), *self._others)
        return any(matches(selection, position, one) for selection in candidates)

    def of_page(self, page: GamesPageRecord, after: Totals | None) -> Excluded:
        """``after`` are the dataset's totals at the page's end. They are None for the last page, which may grow."""
        known = self._pages.get(page.number)
        if known is None or known[0] is not page.items:
            known = self._pages[page.number] = page.items, self._examined(page, after)
        return known[1]

    def forget_unlisted(self, dataset: DatasetRecord) -> None:
        opened = sum(end - first for _, first, end, _ in dataset.opened)
        if len(self._pages) > dataset.end_page - dataset.first_page + opened + PAGES_SPARE:
            self._pages = {number: one for number, one in self._pages.items() if number >= dataset.first_page}

    def _examined(self, page: GamesPageRecord, after: Totals | None) -> Excluded:
        first = page.before.items
        if after is not None and max(after) < TOTAL_MAX and self._covers(page, after.items):
            return Excluded(b"\x01" * (after.items - first), after.since(page.before))
        summary = summary_of(page) if self._by_node or self._others else Summary()
        matched, count = self._by_origin(summary, first), len(summary.node_numbers)
        if matched is None or self._may_be_named(page, after) or (self._has_positions and not page.origins):
            items = list(enumerate(items_of(page), first))
            matched, count = {position - first for position, one in items if self.excludes(position, one)}, len(items)
        if not matched:
            return NOTHING
        flags = bytearray(count)
        for number in matched:
            flags[number] = 1
        return Excluded(bytes(flags), totals_of(page, flags))

    def _covers(self, page: GamesPageRecord, end: int) -> bool:
        """Whether selections of generations or versions have the whole page, as after a rollback."""
        if not self._others:
            return False
        return self.covers([one[1:] for one in players_of(page)] or [(None, None)], page.before.items, end)

    def covers(self, players: Sequence[tuple[int | None, int | None]], first: int, end: int) -> bool:
        """Whether all games of these generations and versions are excluded from position ``first`` up to ``end``."""
        whole = [
            one
            for one in self._others
            if one.first <= first and (one.end is None or end <= one.end) and not one.since_wall_ms
        ]
        return bool(players) and all(any(is_player(one, *player) for one in whole) for player in players)

    def _may_be_named(self, page: GamesPageRecord, after: Totals | None) -> bool:
        """False if no item of the page has a selected file or id."""
        if self._named_first is None or (after is not None and after.items <= self._named_first):
            return False
        if len(self._named) <= SEARCHES_MAX:
            lower = page.items.lower() if self._has_items else b""
            return any(name in page.items or name in lower for name in self._named)
        rows = rows_of(page)
        ids = (row[4].lower().encode() for row in rows) if self._has_items and page.origins else ()
        return not self._named.keys().isdisjoint([*ids, *(sha256 for row in rows for sha256, _ in row[3])])

    def _by_origin(self, summary: Summary, first: int) -> set[int] | None:
        """The numbers of the items that are excluded by their origin; None if that depends on their times."""
        count, matched = len(summary.node_numbers), set[int]()
        candidates: list[tuple[Selection, int | None]] = [(one, None) for one in self._others]
        for node, name in enumerate(summary.nodes if self._by_node else ()):
            if (of_node := self._by_node.get(name.lower())) is not None:
                candidates += [(one, node) for one in of_node]
        for rule, own in candidates:
            if rule.since_wall_ms > summary.newest_wall_ms:
                continue
            players = [place for place, player in enumerate(summary.players) if is_player(rule, *player[1:])]
            if not players:
                continue
            if rule.since_wall_ms > summary.oldest_wall_ms:
                return None
            start = max(0, rule.first - first)
            stop = count if rule.end is None else max(0, min(count, rule.end - first))
            numbers = range(start, stop) if own is None else _places(summary.node_numbers, own, start, stop)
            is_any = len(players) == len(summary.players)
            matched.update(numbers if is_any else (each for each in numbers if summary.player_numbers[each] in players))
        return matched


class FreshFilter(Filter):
    """Leaves out of a window what ``rules`` exclude, and the games that none of ``models`` played."""

    def __init__(self, rules: Filter, models: Container[bytes | None]) -> None:
        super().__init__(())
        self._rules = rules
        self._models = models

    def __bool__(self) -> bool:
        return True

    def excludes(self, position: int, one: Played) -> bool:
        player = (one.origin.model, one.origin.generation, one.origin.version)
        return model_of(player) not in self._models or self._rules.excludes(position, one)

    def has_fresh_games(self, page: GamesPageRecord) -> bool:
        return any(model_of(player) in self._models for player in players_of(page))

    def of_page(self, page: GamesPageRecord, after: Totals | None) -> Excluded:
        if after is not None and not self.has_fresh_games(page):
            return Excluded(b"\x01" * (after.items - page.before.items), after.since(page.before))
        excluded = self._rules.of_page(page, after) if self._rules else NOTHING
        if page.origins and all(model_of(player) in self._models for player in players_of(page)):
            return excluded
        flags = bytes(model not in self._models for model, _ in games_by_model(page))
        if excluded.numbers:
            flags = bytes(map(max, flags, excluded.numbers))
        return Excluded(flags, totals_of(page, flags))


def _places(column: bytes, value: int, start: int, stop: int) -> list[int]:
    found = []
    while (start := column.find(value, start, stop)) >= 0:
        found.append(start)
        start += 1
    return found


def rules_of(tables: TrainingTables, key: str) -> tuple[Exclusion, ...]:
    record = tables.exclusions.get(key)
    return () if record is None else record.rules


def distrusted(tables: TrainingTables) -> list[Selection]:
    """What the distrust of workers excludes in every dataset."""
    return [Selection(node=name, since_wall_ms=one.since_wall_ms) for name, one in tables.distrusts.items()]


def filter_of(tables: TrainingTables, dataset: DatasetRecord) -> Filter:
    """The dataset's current filter. It is false if it has no rules."""
    key = dataset.key if dataset.key in tables.datasets else ""
    found: Filter | None = tables.filters.get(key)
    if found is None:
        found = tables.filters[key] = Filter([*(one.selection for one in rules_of(tables, key)), *distrusted(tables)])
    found.forget_unlisted(dataset)
    return found


def excluding(rules: Sequence[Exclusion], rule: Exclusion) -> tuple[Exclusion, ...]:
    """The rules with one more, unless one of them has the same conditions and begins no later."""
    new = rule.selection
    is_known = any(one.selection.first <= new.first and replace(one.selection, first=new.first) == new for one in rules)
    return tuple(rules) if is_known else (*rules, rule)


def including(rules: Sequence[Exclusion], given: Selection) -> tuple[Exclusion, ...]:
    """The rules without those that have every condition of ``given``. Generations are taken out of a rule's range.

    Other rules stay, so a damaged file stays excluded when its worker's or its generation's games come back.
    """
    if is_by_position(given):
        return tuple(rule for rule in rules if rule.selection != given)
    kept: list[Exclusion] = []
    for rule in rules:
        own = rule.selection
        pairs = ((given.node, own.node), (given.item, own.item), (given.file, own.file), (given.version, own.version))
        if any(asked not in ("", b"", None, has) for asked, has in pairs):
            kept.append(rule)
        elif given.generations is not None:
            kept += _without_generations(rule, *given.generations)
    return tuple(kept)


def _without_generations(rule: Exclusion, first: int, last: int) -> list[Exclusion]:
    if rule.selection.generations is None:
        return [rule]
    low, high = rule.selection.generations
    parts = ((low, min(high, first - 1)), (max(low, last + 1), high))
    return [replace(rule, selection=replace(rule.selection, generations=one)) for one in parts if one[0] <= one[1]]


def up_to(rules: Sequence[Exclusion], end: int) -> tuple[Exclusion, ...]:
    """The rules for a copy of the items before position ``end``. They cover no item that is added to the copy."""
    ends = ((one, end if one.selection.end is None else min(end, one.selection.end)) for one in rules)
    return tuple(
        replace(one, selection=replace(one.selection, end=own)) for one, own in ends if one.selection.first < own
    )
