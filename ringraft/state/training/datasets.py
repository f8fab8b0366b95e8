"""Reads datasets: the self-play items of a variant or an experiment in order of play, and their windows.

The list is part of the state, so every voter has the same one, and snapshots and backups hold it. It is kept in
``pages``. A page knows the totals before it, so a window is found by bisection, and a training names its window by two
positions instead of a list. With ``exclusions`` the window is found a page at a time, from its end.

A game is *usable* if it is listed, not excluded, and within the training's ``max_lag``. ``rules_for`` says so for a
training, ``window_for`` takes the newest such games, and ``count_usable`` tells a loop whether enough of them are new.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Container, Iterator
from dataclasses import replace
from itertools import takewhile
from typing import NamedTuple

import msgpack

from ringraft.bounds import WINDOW_FILES_MAX
from ringraft.payloads.games import TrainingConfig
from ringraft.run_key import RunKey
from ringraft.state.model import NewItem, WindowSize
from ringraft.state.payloads import sha256_of, unpacked_map
from ringraft.state.queue.records import Item
from ringraft.state.training import generations
from ringraft.state.training.exclusions import (
    ROLLED_BACK,
    TAKEN_BACK,
    Excluded,
    Filter,
    FreshFilter,
    filter_of,
    rules_of,
)
from ringraft.state.training.generations import fresh_models
from ringraft.state.training.pages import Played as Played
from ringraft.state.training.pages import games_by_model, items_of, totals_of
from ringraft.state.training.records import (
    CampaignOrder,
    DatasetRecord,
    GamesPageRecord,
    GenerationRecord,
    TrainingTables,
    VolumeRecord,
)
from ringraft.state.training.totals import NO_TOTALS, Span, Totals
from ringraft.state.training.totals import TOTAL_MAX as TOTAL_MAX
from ringraft.state.training.volumes import concerning, is_all_excluded, opened_pages, selected_in, volumes_of

DATASETS_SINCE = 7
"""The command version that introduced datasets."""
USABLE_SINCE = 11
"""The command version since which only usable games count as new, and a window skips the games that are too old."""
ABANDONED_SINCE = 13
CONFIG_FILES_MAX = 256
"""The most files that a training's config lists, for programs that read ``files`` there."""
MIXED_PAGES_MAX = 2000
"""A window reaches over at most this many partly excluded pages, about 200,000 items. Each has to be decoded once."""
STALE_PAGES_MAX = 200
"""With ``max_lag``, a window ends at this many pages in a row without a fresh game, about 20,000 items."""


class Window(NamedTuple):
    """The items within ``span`` that are not excluded."""

    span: Span
    left_out: Totals | None = None
    """The sums over the others."""
    abandoned: Totals = NO_TOTALS
    """For a training's window: the sums that ``abandoned_before`` gave."""

    @property
    def totals(self) -> Totals:
        return self.span.end.since(self.span.start).since(self.left_out or NO_TOTALS)


def span_of(training: NewItem | GenerationRecord) -> Span | None:
    """Return the span of the window that was fixed for a training, if it has one."""
    if training.span is None:
        return None
    born, start, end = training.span
    return Span(born, Totals(*start), Totals(*end))


def fixed_window(training: NewItem | GenerationRecord) -> Window | None:
    """Return the window that was fixed for a training, if it has one."""
    span = span_of(training)
    if span is None:
        return None
    left_out = None if training.left_out is None else Totals(*training.left_out)
    return Window(span, left_out, Totals(*training.abandoned or ()))


def key_of(of: NewItem | CampaignOrder) -> str:
    """The key of an item's or campaign's dataset and models, such as ``hex8_2p`` or ``hex8_2p:baseline``."""
    return RunKey.join(of.class_key, of.experiment)


def played_from(dataset: DatasetRecord) -> int:
    """The position from which no item was imported. Before version 12, an import did not record where it ended."""
    return dataset.imported_end or (dataset.totals.items if any(count for _, count in dataset.imports) else 0)


def has_games(tables: TrainingTables, key: str) -> bool:
    """Whether a variant or an experiment has files of games, whatever the agreed version."""
    return key in tables.datasets or (key in tables.configs and bool(tables.configs[key].files))


def source_of(tables: TrainingTables, key: str) -> str:
    """The key of the dataset whose games the trainings of ``key`` get: its own, unless it has ``games_from``."""
    own = tables.datasets.get(key)
    return (own is not None and own.games_from) or key


def games_of(tables: TrainingTables, key: str) -> DatasetRecord:
    """The dataset of ``source_of``. It is empty if there is none."""
    source = source_of(tables, key)
    return tables.datasets.get(source) or DatasetRecord(source, 0)


def trainers_on(tables: TrainingTables, key: str) -> list[str]:
    """The keys that take their games from this one."""
    return sorted(name for name, one in tables.datasets.items() if one.games_from == key)


def size_of(order: CampaignOrder) -> WindowSize:
    """The window of a training campaign."""
    size = (order.window_games, 0, order.window_files)
    return size if any(size) else (0, order.window, 0)


def default_size(tables: TrainingTables) -> WindowSize:
    """The window of a training that names neither a window nor files."""
    return (0, 0, tables.limits.training_window)


def window_start(tables: TrainingTables, dataset: DatasetRecord, size: WindowSize) -> Totals:
    """The totals before the current window of this size."""
    return window_of(tables, dataset, size).span.start


def window_of(tables: TrainingTables, dataset: DatasetRecord, size: WindowSize, end: Totals | None = None) -> Window:
    """The fewest newest items that are not excluded and reach every part of ``size``.

    ``end`` are the totals at the window's end, if that is not the dataset's. The window is smaller if the dataset lists
    too few items, or if it would exceed ``WINDOW_FILES_MAX``.
    """
    last = end or dataset.totals
    if (rules := filter_of(tables, dataset)) or dataset.opened:
        start, held, _ = filtered_start(tables, dataset, rules, size, last)
        return _window_holding(Span(dataset.born, start, last), held)
    start, _ = _last_position(tables, dataset, lambda one: one < last and _is_reached(last.since(one), size))
    if last.files - start.files > WINDOW_FILES_MAX:
        start = _last_position(tables, dataset, lambda one: last.files - one.files > WINDOW_FILES_MAX)[1]
    return Window(Span(dataset.born, min(start, last), last))


def _window_holding(span: Span, held: Totals) -> Window:
    left_out = Totals(*(max(0, min(TOTAL_MAX, one)) for one in span.end.since(span.start).since(held)))
    return Window(span, left_out if left_out.items else None)


def fresh_window(
    tables: TrainingTables, dataset: DatasetRecord, rules: Filter, size: WindowSize, end: Totals | None = None
) -> Window:
    """Return the window of this size among the items that ``rules`` leave. It begins with the oldest that it has."""
    last = end or dataset.totals
    start, held, _ = filtered_start(tables, dataset, rules, size, last)
    if not held.items:
        return Window(Span(dataset.born, last, last))
    if not _is_reached(held, size):
        start, held, _ = filtered_start(tables, dataset, rules, (0, held.items, 0), last)
    return _window_holding(Span(dataset.born, start, last), held)


def count_usable(tables: TrainingTables, dataset: DatasetRecord, rules: Filter, after_games: int, wanted: int) -> int:
    """Count the games after the dataset's first ``after_games`` that a window with these rules can have.

    The count stops at ``wanted``.
    """
    if not rules:
        oldest_volume = tables.volumes.get((dataset.key, dataset.first_volume))
        gone = unlisted(tables, dataset) if oldest_volume is None else oldest_volume.before
        return max(0, min(wanted, dataset.totals.games - max(after_games, gone.games)))
    count = 0
    for page, after in _backwards(tables, dataset, rules, dataset.totals.items):
        end_games = (page.after if isinstance(page, VolumeRecord) else after or dataset.totals).games
        if count >= wanted or end_games <= after_games:
            break
        if isinstance(page, VolumeRecord):
            # The leader opens the volumes that a window needs, but not for ``max_lag``.
            if isinstance(rules, FreshFilter):
                break
            count += end_games - max(after_games, page.before.games)
        else:
            count += _usable_in_page(page, rules.of_page(page, after), after_games, end_games)
    return min(count, wanted)


def _usable_in_page(page: GamesPageRecord, excluded: Excluded, after_games: int, end_games: int) -> int:
    if not excluded.numbers or page.before.games >= after_games:
        return end_games - max(after_games, page.before.games) - excluded.totals.games
    count, position = 0, page.before.games
    for (_, games), is_excluded in zip(games_by_model(page), excluded.numbers, strict=True):
        position += games
        if not is_excluded:
            count += max(0, min(games, position - after_games))
    return count


def volume_wanted(
    tables: TrainingTables, dataset: DatasetRecord, size: WindowSize, end: Totals | None = None
) -> VolumeRecord | None:
    """The closed volume that keeps such a window from reaching its size."""
    return filtered_start(tables, dataset, filter_of(tables, dataset), size, end or dataset.totals)[2]


def _is_reached(held: Totals, size: WindowSize) -> bool:
    return held.games >= size[0] and held.items >= size[1] and held.files >= size[2]


def _is_short(held: Totals, size: WindowSize) -> bool:
    return held.files <= WINDOW_FILES_MAX and not _is_reached(held, size)


def filtered_start(
    tables: TrainingTables, dataset: DatasetRecord, rules: Filter, size: WindowSize, end: Totals
) -> tuple[Totals, Totals, VolumeRecord | None]:
    """The totals before a window, the sums over its items, and the closed volume at which it had to stop."""
    start, held, mixed = end, Totals(), 0
    for page, after in _backwards(tables, dataset, rules, end.items):
        if mixed >= MIXED_PAGES_MAX:
            break
        if isinstance(page, VolumeRecord):
            return start, held, page
        if after is not None and after.items < start.items:
            start = after
        before, is_last = page.before, start is end
        excluded = rules.of_page(page, after)
        if not is_last and excluded.totals.items == start.items - before.items:
            start = before
        elif not is_last and _is_short(more := held.joined(start.since(before)).since(excluded.totals), size):
            start, held, mixed = before, more, mixed + (0 in excluded.numbers)
        else:
            for number, one in reversed(list(enumerate(items_of(page)))[: start.items - before.items]):
                is_kept = not (excluded.numbers and excluded.numbers[number])
                if is_kept and held.files + len(one.files) > WINDOW_FILES_MAX:
                    return start, held, None
                start, held = start.since(Totals().plus(one)), held.plus(one) if is_kept else held
                if is_kept and _is_reached(held, size):
                    return start, held, None
            start = before
    return start, held, None


def _backwards(
    tables: TrainingTables, dataset: DatasetRecord, rules: Filter, end: int
) -> Iterator[tuple[GamesPageRecord | VolumeRecord, Totals | None]]:
    """The pages that begin before position ``end``, newest first, each with ``totals_after``.

    Volumes that are all excluded are left out. Any other that is closed stands for its pages.
    """
    stale_pages = 0
    for page, after in _all_backwards(tables, dataset, rules, end):
        if isinstance(rules, FreshFilter) and isinstance(page, GamesPageRecord):
            stale_pages = 0 if rules.has_fresh_games(page) else stale_pages + 1
        if stale_pages >= STALE_PAGES_MAX:
            return
        yield page, after


def _all_backwards(
    tables: TrainingTables, dataset: DatasetRecord, rules: Filter, end: int
) -> Iterator[tuple[GamesPageRecord | VolumeRecord, Totals | None]]:
    key, last = dataset.key, _last_page(tables, dataset, lambda before: before.items < end)
    if last is None:
        return

    def pages(numbers: range, after: Totals | None) -> Iterator[tuple[GamesPageRecord, Totals | None]]:
        for number in reversed(numbers):
            page = tables.game_pages[key, number]
            if page.before.items < end:
                yield page, after
            after = page.before

    now = tables.datasets[key]
    yield from pages(range(now.first_page, last.number + 1), totals_after(tables, last))
    for number in reversed(range(now.first_volume, now.end_volume)):
        volume = tables.volumes[key, number]
        if volume.before.items < end and not is_all_excluded(volume, rules):
            own = opened_pages(now, number)
            yield from pages(own, volume.after) if own else ((volume, None),)


def totals_after(tables: TrainingTables, page: GamesPageRecord) -> Totals | None:
    """The dataset's totals at the end of a page; None for the last one, which may grow."""
    following = tables.game_pages.get((page.key, page.number + 1))
    return None if following is None else following.before


def _last_position(
    tables: TrainingTables, dataset: DatasetRecord, holds: Callable[[Totals], bool]
) -> tuple[Totals, Totals]:
    """The totals before and after the last item before which ``holds`` is true, or else the first listed item."""
    page = _last_page(tables, dataset, holds)
    if page is None:
        return dataset.totals, dataset.totals
    before = after = page.before
    for number, one in enumerate(items_of(page)):
        if number and not holds(after):
            break
        before, after = after, after.plus(one)
    return before, after


def _last_page(
    tables: TrainingTables, dataset: DatasetRecord, holds: Callable[[Totals], bool]
) -> GamesPageRecord | None:
    """The last page before which ``holds`` is true, or else the first page."""
    pages, key, first = tables.game_pages, dataset.key, _first_page(tables, dataset)
    numbers = range(first, dataset.end_page)
    count = bisect_right(numbers, False, key=lambda number: not holds(pages[key, number].before))
    return pages[key, numbers[max(0, count - 1)]] if numbers else None


def _first_page(tables: TrainingTables, dataset: DatasetRecord) -> int:
    """Pages may have been sealed or deleted since the caller read ``dataset``."""
    now = tables.datasets.get(dataset.key)
    return now.first_page if now is not None and now.born == dataset.born else dataset.end_page


def unlisted(tables: TrainingTables, dataset: DatasetRecord) -> Totals:
    """The totals of the items that are too old to be listed in the state."""
    page = tables.game_pages.get((dataset.key, dataset.first_page))
    return dataset.totals if page is None else page.before


def pages_of(tables: TrainingTables, dataset: DatasetRecord, first: int, end: int) -> Iterator[GamesPageRecord]:
    """The pages in the state from position ``first`` up to ``end``. Entries may be applied meanwhile."""
    for number, first_page, end_page, _ in dataset.opened:
        volume = tables.volumes.get((dataset.key, number))
        if volume is not None and first < volume.after.items and volume.before.items < end:
            for one in filter(None, (tables.game_pages.get((dataset.key, n)) for n in range(first_page, end_page))):
                if one.before.items < end and first < (totals_after(tables, one) or volume.after).items:
                    yield one
    page = _last_page(tables, dataset, lambda before: before.items <= first)
    while page is not None and page.before.items < end:
        yield page
        page = tables.game_pages.get((dataset.key, max(page.number + 1, _first_page(tables, dataset))))


def listed(tables: TrainingTables, dataset: DatasetRecord, first: int, end: int) -> Iterator[tuple[int, Played]]:
    """(position, item) of the listed items from position ``first`` up to ``end``, also of the excluded ones."""
    for page in pages_of(tables, dataset, first, end):
        yield from (one for one in enumerate(items_of(page), page.before.items) if first <= one[0] < end)


def kept(
    tables: TrainingTables, dataset: DatasetRecord, first: int, end: int, rules: Filter | None = None
) -> Iterator[tuple[int, Played]]:
    """Like ``listed``, without the items that ``rules`` exclude. The default is the dataset's filter."""
    rules = rules or filter_of(tables, dataset)
    for page in pages_of(tables, dataset, first, end):
        flags = rules.of_page(page, totals_after(tables, page)).numbers if rules else b""
        if not flags or 0 in flags:
            for number, one in enumerate(items_of(page)):
                if first <= page.before.items + number < end and not (flags and flags[number]):
                    yield page.before.items + number, one


def excluded_games(
    tables: TrainingTables, dataset: DatasetRecord, after_games: int, end: int, rules: Filter | None = None
) -> int:
    """The excluded games after the dataset's first ``after_games`` and before position ``end``."""
    first = _last_position(tables, dataset, lambda before: before.games <= after_games)[0].items
    games, rules = 0, rules or filter_of(tables, dataset)
    for page in pages_of(tables, dataset, first, end):
        flags, totals = rules.of_page(page, totals_after(tables, page))
        if first <= page.before.items and page.before.items + len(flags) <= end:
            games += totals.games
        elif flags:
            items = zip(enumerate(items_of(page), page.before.items), flags, strict=True)
            games += sum(one.games for (position, one), is_excluded in items if is_excluded and first <= position < end)
    return games


def last_window(tables: TrainingTables, key: str) -> Window | None:
    """Return the window of a run's newest training that no rollback has abandoned."""
    for number in reversed(generations.numbers(tables, key)):
        window = fixed_window(tables.generations[key, number])
        if window is not None and not generations.is_abandoned(tables, key, number):
            return window
    return None


def abandoned_before(tables: TrainingTables, key: str, end: Totals) -> Totals:
    """Return the sums over the items before ``end`` that do not count for a run's trainer, because of rollbacks.

    A trainer takes the growth of the totals for its new data. So what its last training has counted stays counted.
    """
    dataset, last = games_of(tables, key), last_window(tables, key)
    first, abandoned = 0, NO_TOTALS
    if last is not None and last.span.born == dataset.born and last.span.end <= end:
        first, abandoned = last.span.end.items, last.abandoned
    rules = Filter(rule.selection for rule in rules_of(tables, dataset.key) if rule.why in (ROLLED_BACK, TAKEN_BACK))
    if not rules:
        return abandoned
    for volume in volumes_of(tables, dataset):
        if first < volume.after.items <= end.items and not opened_pages(dataset, volume.number):
            # A volume's summary has generations, but neither positions nor times.
            selections = [replace(rule, first=0, end=None) for rule in concerning(volume, rules.selections)]
            selections = [rule for rule in selections if rule.since_wall_ms <= volume.oldest_wall_ms]
            abandoned = abandoned.joined(selected_in(volume, selections) or NO_TOTALS)
    for page in pages_of(tables, dataset, first, end.items):
        flags, totals = rules.of_page(page, totals_after(tables, page))
        within = bytes(flag and first <= at < end.items for at, flag in enumerate(flags, page.before.items))
        abandoned = abandoned.joined(totals if within == flags else totals_of(page, within))
    return Totals(*map(min, abandoned, end))


def newest_first(tables: TrainingTables, dataset: DatasetRecord) -> Iterator[Played]:
    """All listed items, newest first. Entries may be applied meanwhile."""
    for number in reversed(range(dataset.first_page, dataset.end_page)):
        if (page := tables.game_pages.get((dataset.key, number))) is not None:
            yield from reversed(list(items_of(page)))


def newest_players(
    tables: TrainingTables, dataset: DatasetRecord, rules: Filter, first: int, end: int
) -> Iterator[tuple[bytes | None, int]]:
    """``games_by_model`` of the items from position ``first`` up to ``end`` that are not excluded, newest first."""
    for page, after in _backwards(tables, dataset, rules, end):
        if isinstance(page, VolumeRecord):
            return
        within = slice(max(0, first - page.before.items), end - page.before.items)
        players = games_by_model(page)[within]
        if rules and (flags := rules.of_page(page, after).numbers):
            players = [player for player, is_excluded in zip(players, flags[within], strict=True) if not is_excluded]
        yield from reversed(players)
        if page.before.items <= first:
            return


def skips_old_games(tables: TrainingTables, training: NewItem) -> bool:
    """Return whether a training's window may have gaps because of ``max_lag``. Only that of a loop may."""
    return tables.version >= USABLE_SINCE and training.max_lag is not None and training.origin is not None


def _models_for(tables: TrainingTables, training: NewItem) -> set[bytes]:
    assert training.max_lag is not None
    model = sha256_of(TrainingConfig.of(unpacked_map(training.config)).model) or b""
    return fresh_models(tables, key_of(training), model, training.max_lag, has_state=training.has_state)


def rules_for(tables: TrainingTables, training: NewItem, exclusions: Filter | None = None) -> Filter:
    """Return the filter of the games within a training's span. ``exclusions`` replaces the dataset's own."""
    if exclusions is None:
        exclusions = filter_of(tables, games_of(tables, key_of(training)))
    if not skips_old_games(tables, training):
        return exclusions
    return FreshFilter(exclusions, _models_for(tables, training))


def window_for(tables: TrainingTables, training: NewItem, end: Totals | None = None) -> Window:
    """Return the games that a training would get now."""
    assert training.window is not None
    dataset = games_of(tables, key_of(training))
    if skips_old_games(tables, training):
        return fresh_window(tables, dataset, rules_for(tables, training), training.window, end)
    window = window_of(tables, dataset, training.window, end)
    if training.max_lag is None:
        return window
    return fresh_part(tables, dataset, window, _models_for(tables, training))


def fresh_part(
    tables: TrainingTables, dataset: DatasetRecord, window: Window, models: Container[bytes | None]
) -> Window:
    """The part of a window after its newest game that none of these models played."""
    span = window.span
    players = newest_players(tables, dataset, filter_of(tables, dataset), span.start.items, span.end.items)
    fresh_items = sum(1 for _ in takewhile(lambda player: player[0] in models, players))
    if not fresh_items:
        return Window(span._replace(start=span.end))
    return window_of(tables, dataset, (0, fresh_items, 0), span.end)


def newest_files(
    tables: TrainingTables, dataset: DatasetRecord, size: WindowSize, end: Totals | None = None
) -> list[str]:
    """The newest ``CONFIG_FILES_MAX`` files of a window as SHA-256 in hex, oldest first and each once."""
    first = max(window_of(tables, dataset, one, end).span.start.items for one in (size, (0, 0, CONFIG_FILES_MAX)))
    return _file_names(kept(tables, dataset, first, (end or dataset.totals).items))


def _file_names(items: Iterator[tuple[int, Played]]) -> list[str]:
    return list(dict.fromkeys(sha256.hex() for _, one in items for sha256, _ in one.files))[-CONFIG_FILES_MAX:]


def with_window(tables: TrainingTables, new: NewItem, end: Totals | None = None) -> NewItem:
    """Fix the window of a new training.

    Unless only games measure the window, the config also lists its newest files. Workers of earlier releases and
    programs that claim through the API train on those.
    """
    size = new.window
    assert size is not None
    window = window_for(tables, new, end)
    new = replace(new, span=window.span, left_out=window.left_out)
    if tables.version >= ABANDONED_SINCE:
        abandoned = abandoned_before(tables, key_of(new), window.span.end)
        new = replace(new, abandoned=abandoned if abandoned.items else None)
    if not any(size[1:]):
        return new
    files = []
    if skips_old_games(tables, new):
        dataset, rules, last = games_of(tables, key_of(new)), rules_for(tables, new), window.span.end
        first = max(window.span.start, fresh_window(tables, dataset, rules, (0, 0, CONFIG_FILES_MAX), last).span.start)
        files = _file_names(kept(tables, dataset, first.items, last.items, rules))
    elif new.max_lag is None or window.totals.items:
        size = size if new.max_lag is None else (0, window.totals.items, 0)
        files = newest_files(tables, games_of(tables, key_of(new)), size, end)
    config = unpacked_map(new.config) | TrainingConfig.fields(files=files)
    return replace(new, config=msgpack.packb(dict(sorted(config.items(), key=lambda pair: str(pair[0])))))


def with_current_window(tables: TrainingTables, item: Item) -> Item:
    """The training to grant, with the exclusions of now. Its window keeps its end, unless nothing is left before it."""
    new = item.spec.new
    span, dataset = span_of(new), games_of(tables, key_of(new))
    if span is None or new.window is None or span.born != dataset.born:
        return item
    if new.left_out is None and not filter_of(tables, dataset) and not skips_old_games(tables, new):
        return item
    is_empty = not window_for(tables, new, span.end).totals.items
    renewed = with_window(tables, new, None if is_empty else span.end)
    return item if renewed == new else item._replace(spec=replace(item.spec, new=renewed))


def without_window(stored: NewItem, asked: NewItem) -> NewItem:
    """Undo ``with_window`` on a stored item, to compare it with a repeated request."""
    no_files = TrainingConfig.fields(files=None)
    is_same = unpacked_map(stored.config) | no_files == unpacked_map(asked.config) | no_files
    return replace(stored, span=None, left_out=None, abandoned=None, config=asked.config if is_same else stored.config)
