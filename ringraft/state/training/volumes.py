"""The older items of a dataset, which have left the state.

A dataset lists its newest ``Limits.listed_files_max`` files in the state. The leader seals older pages: it stores them
unchanged in a file, a *volume*, and one command replaces them by a record that names this file. So they are replicated,
kept and backed up like any file. The record sums the items by worker and by model, which answers most questions about
exclusions without the file.

After a rollback or a large exclusion, a window may need older games. It passes over the volumes that their records show
to be all excluded. The leader *opens* any other that it reaches: the pages return to the state until they are closed.

A training can wait for days with its window, as in a paused loop that takes its games from another. Sealing goes on
past that window, whose volumes are open from the start.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

import msgspec

from ringraft.state.training.exclusions import Filter, is_player
from ringraft.state.training.pages import Played
from ringraft.state.training.records import DatasetRecord, Selection, TrainingTables, VolumeRecord
from ringraft.state.training.totals import Totals

VOLUMES_SINCE = 8
VOLUME_PAGES_MAX = 128
"""The most pages in a volume, about 12,000 files. Removing them from the state's digest takes a few milliseconds."""
VOLUMES_MAX = 20_000
"""A dataset keeps this many volumes, about 240 million files. Beyond it, the oldest is dropped; the totals stay."""
UNSEALED_FILES_MAX = 1_000_000
"""While the leader cannot seal, the state lists this many files more. Beyond it, the oldest page is dropped."""
OPENED_MAX = 32
"""The most open volumes of a dataset: the largest window with its excluded items, and a fork's."""
OPEN_MS_MIN = 600_000
"""The leader leaves a volume open for this long, so that the fork for which it was opened finds it."""
SUMMARY_BYTES_MAX = 32_768
"""A volume with a larger summary has none."""


class Summary(NamedTuple):
    """The sums over a volume's items."""

    nodes: dict[str, Totals]
    """By worker, in lower case."""
    players: list[tuple[int | None, int | None, Totals]]
    """By generation and version."""


_decode_summary = msgspec.msgpack.Decoder(Summary).decode
_decode_players = msgspec.msgpack.Decoder(tuple[msgspec.Raw, list[tuple[int | None, int | None, msgspec.Raw]]]).decode


class SummaryBuilder:
    """Makes the summary of a volume."""

    def __init__(self) -> None:
        self._nodes: dict[str, Totals] = {}
        self._players: dict[tuple[int | None, int | None], Totals] = {}

    def add(self, items: Iterable[Played]) -> None:
        for one in items:
            node, player = one.origin.node.lower(), (one.origin.generation, one.origin.version)
            self._nodes[node] = self._nodes.get(node, Totals()).plus(one)
            self._players[player] = self._players.get(player, Totals()).plus(one)

    def packed(self) -> bytes:
        packed = msgspec.msgpack.encode((self._nodes, [(*player, sums) for player, sums in self._players.items()]))
        return packed if len(packed) <= SUMMARY_BYTES_MAX else b""


def volumes_of(tables: TrainingTables, dataset: DatasetRecord) -> Iterator[VolumeRecord]:
    """A dataset's volumes, oldest first. Entries may be applied meanwhile."""
    numbers = range(dataset.first_volume, dataset.end_volume)
    return filter(None, (tables.volumes.get((dataset.key, number)) for number in numbers))


def totals_of(volume: VolumeRecord) -> Totals:
    return volume.after.since(volume.before)


def opened_pages(dataset: DatasetRecord, number: int) -> range:
    """The numbers of a volume's pages while it is open; otherwise none."""
    return next((range(first, end) for own, first, end, _ in dataset.opened if own == number), range(0))


def is_all_excluded(volume: VolumeRecord, rules: Filter) -> bool:
    """Whether exclusions of generations or versions have the whole volume, as after a rollback."""
    if volume.number not in rules.volumes:
        players = _decode_players(volume.summary)[1] if rules and volume.summary else ()
        rules.volumes[volume.number] = rules.covers(
            [one[:2] for one in players], volume.before.items, volume.after.items
        )
    return rules.volumes[volume.number]


def without_generation(volume: VolumeRecord) -> Totals:
    """The sums over the items whose generation is unknown, as far as the summary tells."""
    players = _decode_summary(volume.summary).players if volume.summary else ()
    return Totals(*map(sum, zip(*(sums for generation, _, sums in players if generation is None), strict=True)))


def sealable_end(tables: TrainingTables, dataset: DatasetRecord, needed_from: int) -> int:
    """The end of the pages that make the next volume; ``first_page`` if none is due.

    Items from position ``needed_from`` on stay in the state. A volume is due when it is full, or has a twentieth of the
    files that stay.
    """
    limit, end = tables.limits.listed_files_max, dataset.first_page
    while end < dataset.first_page + VOLUME_PAGES_MAX and (page := tables.game_pages.get((dataset.key, end + 1))):
        if page.before.items > needed_from or dataset.totals.files - page.before.files < limit:
            start = tables.game_pages[dataset.key, dataset.first_page].before
            sealable = tables.game_pages[dataset.key, end].before.since(start)
            return end if sealable.files >= limit / 20 else dataset.first_page
        end += 1
    return end


def concerning(volume: VolumeRecord, selections: Iterable[Selection]) -> list[Selection]:
    """Those of the selections that may match an item of the volume."""
    first, end = volume.before.items, volume.after.items
    relevant = [
        one
        for one in selections
        if one.first < end and (one.end is None or one.end > first) and one.since_wall_ms <= volume.newest_wall_ms
    ]
    if not relevant or not volume.summary:
        return relevant
    nodes, players = _decode_summary(volume.summary)
    return [
        one
        for one in relevant
        if (not one.node or one.node in nodes) and any(is_player(one, *player[:2]) for player in players)
    ]


def selected_in(volume: VolumeRecord, selections: Sequence[Selection]) -> Totals | None:
    """The sums over the items that any of the ``concerning`` selections matches; None if only the file can tell."""
    if not selections or not volume.summary:
        return None if selections else Totals()
    nodes, players = _decode_summary(volume.summary)
    of_nodes, of_players, is_exact = set[str](), set[int](), True
    for rule in selections:
        own = {place for place, player in enumerate(players) if is_player(rule, *player[:2])}
        is_whole = rule.first <= volume.before.items and (rule.end is None or rule.end >= volume.after.items)
        if rule.file or rule.item or not is_whole or rule.since_wall_ms > volume.oldest_wall_ms:
            is_exact = False
        elif not rule.node:
            of_players |= own
        elif len(own) == len(players):
            of_nodes.add(rule.node)
        else:
            is_exact = False
    if len(of_players) == len(players) or of_nodes >= nodes.keys():
        return totals_of(volume)
    if not is_exact or (of_nodes and of_players):
        return None
    parts = [*(nodes[name] for name in of_nodes), *(players[place][2] for place in of_players)]
    return Totals(*map(sum, zip(*parts, strict=True)))
