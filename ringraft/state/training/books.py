"""Numbers the games of each pair of agents through all their matches, so that they go on through a book of openings.

A match program takes game ``n`` from line ``n // players`` of a book whose size only it knows. Numbers without gaps
use every line of any book before the first is repeated. Each run keeps its own count, so that its seed gives the same
games whatever other runs have played. Matches outside loops also count in their variant's ``BookRecord``, because a
game may have no run at all.

The leader's steps and campaigns number their items as they create them. ``follow`` numbers those that others add.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

import msgpack

from ringraft.payloads.games import MatchConfig
from ringraft.state.model import Done, NewItem
from ringraft.state.payloads import sha256_of, unpacked_map
from ringraft.state.queue.decision import Change, Decision, EntryContext, PendingEvent, RecordId
from ringraft.state.queue.records import Item
from ringraft.state.training.boards import game_of_variant
from ringraft.state.training.datasets import TOTAL_MAX, key_of
from ringraft.state.training.match_counts import players_in
from ringraft.state.training.outliers import MATCH_TYPES
from ringraft.state.training.plans import TESTS_SINCE
from ringraft.state.training.records import BookRecord, TrainingTables

BOOKS_SINCE: Final = 12
TOURNAMENT: Final = "tournament"
PAIRS_MAX: Final = 1000
"""The pairs that a run remembers, which are those of about 200 generations. It forgets the longest unused first."""
PAIR_BYTES: Final = 8
BOOKS_MAX: Final = 1024
"""The most variants that count the games outside loops. Each further one replaces another."""
ITEM_GAMES: Final = 20
"""What a worker plays of an item without ``num_games``."""


class Books:
    """Numbers the matches that one command adds."""

    def __init__(self, tables: TrainingTables) -> None:
        self._tables = tables
        self._counts: dict[tuple[str, str], dict[bytes, int]] = {}
        """The ``pair_games`` of each record in which they have changed."""
        self._lines: dict[tuple[str, bytes], tuple[int, list[Any]]] = {}
        """By variant and agents: the last line that a tournament's match has got, and the seatings that have it."""

    def number(self, new: NewItem) -> NewItem:
        """Return a match with the pair's next ``first_game``, if its program gets that. Any other item stays.

        A tournament's item is one game, whose ``match`` is its line. Its agents play that line once from each seat.
        """
        tables = self._tables
        if tables.version < BOOKS_SINCE or new.work_type not in MATCH_TYPES:
            return new
        game, config = game_of_variant(tables, new.class_key), unpacked_map(new.config)
        if game is None or "first_game" not in game.declaration.match_placeholders:
            return new
        agents = _agents_of(tables, new, match := MatchConfig.of(config))
        games = len(agents) if new.work_type == TOURNAMENT else config.get("num_games", ITEM_GAMES)
        keys = _counting_records(tables, new, agents)
        if type(games) is not int or not 0 < games <= TOTAL_MAX or not keys:
            return new
        pair = hashlib.sha256(repr(agents).encode()).digest()[:PAIR_BYTES]
        if new.work_type != TOURNAMENT:
            players = players_in(new.class_key)
            is_whole = tables.version >= TESTS_SINCE and not games % players
            own = match.first_game if tables.version >= TESTS_SINCE else 0
            start = own if type(own) is int and 0 <= own <= TOTAL_MAX else 0
            first_game = self._take(keys, pair, games, multiple=players if is_whole else 1, start=start)
            numbers = MatchConfig.fields(first_game=first_game)
        else:
            line, seatings = self._lines.get((new.class_key, pair), (0, []))
            if not 0 < len(seatings) < games or match.seats in seatings or tables.version < TESTS_SINCE:
                line, seatings = self._take(keys, pair, games, multiple=games) // games, []
            self._lines[new.class_key, pair] = line, [*seatings, match.seats]
            numbers = MatchConfig.fields(match=line)
        return replace(new, config=msgpack.packb(config | numbers))

    def _take(self, keys: Sequence[tuple[str, str]], pair: bytes, games: int, *, multiple: int, start: int = 0) -> int:
        """Count these games for a pair, and return the number of the first, which is a ``multiple`` of that.

        It is at least ``start``, the item's place in its own test, which may be older than the pair's count.
        """
        for kind, key in keys:
            if (kind, key) not in self._counts:
                record = self._tables.ancestries[key] if kind == "ancestry" else self._tables.books.get(key)
                self._counts[kind, key] = {} if record is None else dict(record.pair_games)
        first_game = -(-max(start, *(self._counts[key].pop(pair, 0) for key in keys)) // multiple) * multiple
        for own in keys:
            self._counts[own][pair] = min(TOTAL_MAX, first_game + games)
        return first_game

    def with_counts(self, records: Mapping[RecordId, Any]) -> dict[RecordId, Any]:
        """Return the command's changed records, with the new counts."""
        changed, books = dict(records), self._tables.books
        for (kind, key), counts in self._counts.items():
            pair_games = tuple(counts.items())[-PAIRS_MAX:]
            if kind == "ancestry":
                ancestry = changed.get((kind, key)) or self._tables.ancestries[key]
                changed[kind, key] = replace(ancestry, pair_games=pair_games)
                continue
            if key not in books and len(books) >= BOOKS_MAX:
                changed.setdefault((kind, min(books)), None)
            changed[kind, key] = BookRecord(key, pair_games)
        return changed


def unnumbered(tables: TrainingTables, changes: list[Change], _: Sequence[PendingEvent]) -> Sequence[list[str]]:
    """Return the ids of the new matches whose games nobody has chosen, if there are any."""
    if tables.version < BOOKS_SINCE:
        return ()
    added = (item for old, item in changes if old is None and item.end is None)
    work_ids = [item.spec.id for item in added if item.spec.new.work_type in MATCH_TYPES and _is_open(tables, item)]
    return (work_ids,) if work_ids else ()


def _is_open(tables: TrainingTables, item: Item) -> bool:
    """A single item with a seed or a number asks for certain games, and so does a rerun."""
    new, parent = item.spec.new, tables.item(item.spec.parent or "")
    if new.work_type == TOURNAMENT and parent is not None and parent.spec.new.work_type == "plan":
        return new.origin is None or tables.version < TESTS_SINCE  # The leader's step has numbered it.
    return not new.rerun_of and unpacked_map(new.config).keys().isdisjoint(("first_game", "match", "seed"))


def follow(tables: TrainingTables, work_ids: Sequence[str], _: EntryContext) -> Decision | None:
    books, items = Books(tables), {}
    for work_id in work_ids:
        item = tables.items[work_id]
        if (new := books.number(item.spec.new)) is not item.spec.new:
            items[work_id] = item._replace(spec=replace(item.spec, new=new))
    return Decision(Done({}), items, records=books.with_counts({})) if items else None


def without_number(tables: TrainingTables, stored: NewItem, asked: NewItem) -> NewItem:
    """Return ``stored`` with the config of ``asked``, if they differ only in what ``follow`` has added."""
    if tables.version < BOOKS_SINCE or stored.work_type not in MATCH_TYPES:
        return stored
    own, config = unpacked_map(stored.config), unpacked_map(asked.config)
    name = "match" if stored.work_type == TOURNAMENT else "first_game"
    is_numbered = name not in config and own == config | {name: own.get(name)}
    return replace(stored, config=asked.config) if is_numbered else stored


def _agents_of(tables: TrainingTables, new: NewItem, config: MatchConfig) -> list[str]:
    """A model opens alike with any number of simulations."""
    agents = config.seats if new.work_type == TOURNAMENT else _sides_of(tables, key_of(new), config)
    return sorted(str(agent).lower().partition("@")[0] for agent in agents) if isinstance(agents, list) else []


def _sides_of(tables: TrainingTables, key: str, config: MatchConfig) -> list[Any]:
    """A side that is left out is the model that a worker would choose now (``training/stages/resolve.py``)."""
    trained = tables.lineages[key].models if key in tables.lineages else ()
    best, newest = tables.best_model(key).hex(), [model.hex() for model in reversed(trained)]
    candidate = config.candidate or next(iter(newest), best)
    rivals = (model for model in (best, *newest) if model and model != candidate)
    return [candidate, config.opponent or next(rivals, None)]


def _counting_records(tables: TrainingTables, new: NewItem, agents: Sequence[str]) -> list[tuple[str, str]]:
    keys = [("ancestry", key) for key in _runs_of(tables, new, agents)]
    is_of_loop = new.origin is not None and bool(new.origin.loop)
    return keys if is_of_loop or tables.version < TESTS_SINCE else [*keys, ("book", new.class_key)]


def _runs_of(tables: TrainingTables, new: NewItem, agents: Sequence[str]) -> list[str]:
    """Return the runs that count a match: a loop's own, and for any other match also those of its models."""
    own_key = key_of(new)
    if new.origin is not None and new.origin.loop:
        return [own_key] if own_key in tables.ancestries else []
    models = [sha256_of(agent) or b"" for agent in agents]
    numbers = tables.indexes.model_generations
    return sorted(
        key for key in tables.ancestries if key == own_key or any((key, model) in numbers for model in models)
    )
