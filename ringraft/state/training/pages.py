"""The items of a dataset, and how a page stores them.

A page has the encoded items, and apart from them a summary of their origins, which names each worker and model once.
An item takes about 90 bytes in all. The summary alone tells which items an exclusion of workers, generations or
versions covers. A page never changes once it is full, and does not depend on its dataset, so it can be copied.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import compress
from typing import Any, NamedTuple, TypeVar

import msgpack
import msgspec

from ringraft.state.payloads import sha256_of
from ringraft.state.training.records import GamesPageRecord
from ringraft.state.training.totals import Totals

T = TypeVar("T")

PAGE_BYTES = 8192
"""A page with this many bytes of items is full. Each completion rewrites one page."""
SUMMARY_ITEMS_MAX = 256
"""A summary has one byte for each item's worker and model."""

ARRAY_START = b"\xdc"
"""In msgpack, an array whose length follows in two bytes."""

Player = tuple[bytes, int | None, int | None]
"""(model, generation, version), as in ``Origin``."""


class Origin(NamedTuple):
    """Where an item's games come from. What is unknown is empty or None."""

    work_id: str = ""
    node: str = ""
    model: bytes = b""
    generation: int | None = None
    """0 for games without a model. None if the model is no generation of this dataset."""
    version: int | None = None
    """None for a game whose code is not registered."""
    opponent: str = ""
    """The item's ``opponent``: a model's SHA-256 in hex, or a fixed agent's name."""


UNKNOWN = Origin()


class Played(NamedTuple):
    """One item of a dataset. A window never divides it."""

    wall_ms: int
    """The time of its first file. Each further file of the dataset is at least a millisecond later."""
    games: int
    rows: int
    files: tuple[tuple[bytes, int], ...]
    """(SHA-256, bytes) of each file."""
    origin: Origin = UNKNOWN


class Summary(NamedTuple):
    """The origins of a page's items."""

    newest_wall_ms: int = 0
    oldest_wall_ms: int = 0
    nodes: tuple[str, ...] = ()
    players: tuple[Player, ...] = ()
    node_numbers: bytes = b""
    """For each item, its place in ``nodes``."""
    player_numbers: bytes = b""


_decode_summary = msgspec.msgpack.Decoder(Summary).decode
_decode_players = msgspec.msgpack.Decoder(tuple[int, int, msgspec.Raw, tuple[Player, ...], bytes, bytes]).decode
_split = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode


def summary_of(page: GamesPageRecord) -> Summary:
    """Empty if the page's items have no origins."""
    return _decode_summary(page.origins) if page.origins else Summary()


def players_of(page: GamesPageRecord) -> tuple[Player, ...]:
    """``Summary.players``, without decoding the workers' names."""
    return _decode_players(page.origins)[3] if page.origins else ()


def totals_of(page: GamesPageRecord, chosen: Sequence[int]) -> Totals:
    """The sums over some of a page's items. ``chosen`` has 1 or 0 for each item, and only the former are decoded."""
    encoded = _split(ARRAY_START + len(chosen).to_bytes(2) + page.items)
    rows = list(map(msgspec.msgpack.decode, compress(encoded, chosen)))
    sizes = [size for row in rows for _, size in row[3]]
    return Totals(len(rows), sum([row[1] for row in rows]), sum([row[2] for row in rows]), len(sizes), sum(sizes))


class _Games(msgspec.Struct, array_like=True, gc=False):
    """The start of an encoded item. Its other fields are skipped."""

    wall_ms: int
    games: int


_decode_games = msgspec.msgpack.Decoder(list[_Games]).decode


def model_of(player: Player) -> bytes | None:
    """Return a player's model. It is empty if none played, and None if that is unknown."""
    model, generation, _ = player
    return model or (b"" if generation == 0 else None)


def games_by_model(page: GamesPageRecord) -> list[tuple[bytes | None, int]]:
    """The ``model_of`` and the games of each item."""
    if not page.origins:
        return [(None, item.games) for item in items_of(page)]
    summary = summary_of(page)
    models = [model_of(player) for player in summary.players]
    items = _decode_games(ARRAY_START + len(summary.player_numbers).to_bytes(2) + page.items)
    return [(models[number], item.games) for number, item in zip(summary.player_numbers, items, strict=True)]


def rows_of(page: GamesPageRecord) -> list[tuple[Any, ...]]:
    """(wall_ms, games, rows, files) of each item, then its work_id if the page has a summary, and any opponent."""
    unpacker = msgpack.Unpacker(use_list=False, read_size=len(page.items), max_buffer_size=len(page.items))
    unpacker.feed(page.items)
    return list(unpacker)


def items_of(page: GamesPageRecord) -> Iterator[Played]:
    if not page.origins:
        return (Played(*row) for row in rows_of(page))
    _, _, nodes, players, node_numbers, player_numbers = summary_of(page)
    return (
        Played(wall_ms, games, rows, files, Origin(work_id, nodes[node], *players[player], *map(_as_text, opponent)))
        for (wall_ms, games, rows, files, work_id, *opponent), node, player in zip(
            rows_of(page), node_numbers, player_numbers, strict=True
        )
    )


def _as_text(opponent: str | bytes) -> str:
    return opponent.hex() if isinstance(opponent, bytes) else opponent


def takes(page: GamesPageRecord, one: Played) -> bool:
    """Whether the item goes into this page. One that was begun without origins takes no item that has one."""
    if not 0 < len(page.items) < PAGE_BYTES:
        return not page.items
    return len(summary_of(page).node_numbers) < SUMMARY_ITEMS_MAX if page.origins else one.origin == UNKNOWN


def with_item(page: GamesPageRecord, played: Played) -> GamesPageRecord:
    origin = played.origin
    if not page.origins and origin == UNKNOWN:
        return replace(page, items=page.items + msgpack.packb(played[:4]))
    known = summary_of(page)
    nodes, node = _numbered(known.nodes, origin.node)
    players, player = _numbered(known.players, (origin.model, origin.generation, origin.version))
    oldest_ms = known.oldest_wall_ms if page.origins else played.wall_ms
    summary = (played.wall_ms, oldest_ms, nodes, players, known.node_numbers + node, known.player_numbers + player)
    row: tuple[Any, ...] = (*played[:4], origin.work_id)
    if origin.opponent:
        row += (sha256_of(origin.opponent) or origin.opponent,)
    return replace(page, items=page.items + msgpack.packb(row), origins=msgpack.packb(summary))


def _numbered(known: tuple[T, ...], one: T) -> tuple[tuple[T, ...], bytes]:
    """The list with ``one`` in it, and its place there."""
    listed = known if one in known else (*known, one)
    return listed, bytes([listed.index(one)])
