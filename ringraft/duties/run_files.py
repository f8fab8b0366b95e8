"""Finds all files of each run, also those outside its windows, and adds up their sizes.

A dataset can list millions of files. The event loop reads one page at a time, and a thread sums up tables of
fingerprints, which take 20 bytes for a file.
"""

from __future__ import annotations

import asyncio
import sqlite3
from array import array
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from enum import IntEnum
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ringraft.archive.row import item_of
from ringraft.data.checkpoints import Origin, state_origin
from ringraft.data.files import Files
from ringraft.data.fingerprints import among, fingerprint
from ringraft.data.store import NoSuchFile
from ringraft.data.volumes import VolumeFault, VolumeFiles
from ringraft.duties.file_references import named_in
from ringraft.duties.file_replication import FileReplicator
from ringraft.duties.retention import Archive
from ringraft.state.commands import SetGamesFrom
from ringraft.state.model import Rejected
from ringraft.state.payloads import sha256_of, unpacked
from ringraft.state.queue.decision import EntryContext
from ringraft.state.records import GamesPageRecord
from ringraft.state.tables import Tables
from ringraft.state.training import generations
from ringraft.state.training.datasets import key_of, pages_of
from ringraft.state.training.decide.branch import set_games_from
from ringraft.state.training.games import TRAINING, versions_of
from ringraft.state.training.pages import rows_of
from ringraft.state.training.results import stored_artifacts
from ringraft.state.training.volumes import volumes_of
from ringraft.training.history.loops import settings_of

if TYPE_CHECKING:
    from numpy.typing import NDArray

FILES_AT_ONCE: Final = 500
"""Files that are examined between two yields to the event loop, which takes about two milliseconds."""
ITEMS_AT_ONCE: Final = 500
"""Archived items in one read."""
PINS: Final = "pins"
"""Owns the pinned files. This and ``code_of`` are no keys of runs, which end their variant with a number."""


class Part(IntEnum):
    """What a file is to its run. A file that is several of these counts as the first."""

    GAMES = 0
    MODELS = 1
    STATES = 2
    RECORDS = 3
    CODE = 4


class Batch(NamedTuple):
    part: Part
    files: Sequence[bytes]
    is_old: bool = False
    """Whether the leader would know by now that they are stored."""


def code_of(game: str) -> str:
    """Return the owner of a registered game's bundles."""
    return f"the code of {game}"


class RunFiles:
    """Lists files on the leader. Entries may be applied meanwhile. The methods raise ArchiveBusy."""

    def __init__(
        self, tables: Tables, archive: Archive, volumes: VolumeFiles, replicator: FileReplicator, files: Files
    ) -> None:
        self._tables = tables
        self._archive = archive
        self._volumes = volumes
        self._replicator = replicator
        self._files = files
        self._state_files: dict[str, list[bytes]] | None = None
        self.unread: dict[bytes, str] = {}
        """Why each volume that was left out could not be read."""

    def other_owners(self) -> list[str]:
        """Return the owners that are no runs."""
        return [PINS, *map(code_of, sorted(self._tables.games))]

    async def of(self, owner: str) -> AsyncIterator[Batch]:
        """Yield the files of a run or of one of the ``other_owners``, some more than once."""
        async for part, files, is_old in self._unsliced(owner):
            for first in range(0, len(files), FILES_AT_ONCE):
                yield Batch(part, files[first : first + FILES_AT_ONCE], is_old)
                await asyncio.sleep(0)

    async def _unsliced(self, owner: str) -> AsyncIterator[Batch]:
        tables = self._tables
        if owner == PINS:
            yield Batch(Part.RECORDS, list(tables.pins))
            return
        if (game := next((name for name in tables.games if code_of(name) == owner), None)) is not None:
            yield Batch(Part.CODE, [version.bundle for version in versions_of(tables, game)])
            return
        for batch in _in_state(tables, owner):
            yield batch
            await asyncio.sleep(0)
        yield Batch(Part.STATES, await self._replaced_states(owner))
        # A page that was sealed meanwhile is in one of these.
        dataset = tables.datasets.get(owner)
        for volume in () if dataset is None else volumes_of(tables, dataset):
            yield Batch(Part.GAMES, [volume.sha256])
            try:
                pages = [] if volume.is_expired else await self._volumes.read(volume)
            except VolumeFault as fault:
                pages, self.unread[volume.sha256] = [], str(fault)
            for page in pages:
                yield Batch(Part.GAMES, _files_in(page), is_old=True)
        for loop_id in [name for name, loop in tables.loops.items() if loop.key == owner]:
            after: str | None = f"{loop_id}."
            while after is not None:
                batches, after = await self._archive.read(partial(_archived, after=after, before=f"{loop_id}/"))
                for batch in batches:
                    yield batch

    async def _replaced_states(self, key: str) -> list[bytes]:
        """Return this node's files that the run's trainings wrote. No record names a state that was just replaced."""
        if self._state_files is None:
            self._state_files = await self._files.on_disk(_checkpoints_by_origin, self._files)
        return self._state_files.get(state_origin(key, 0).work_id, [])

    async def sizes(self, batch: Batch) -> list[int | None]:
        """Return the size of one copy of each file, or None if it is not stored."""
        names = [sha256.hex() for sha256 in batch.files]
        sizes = list(map(self._replicator.size_of, names))
        if batch.is_old or None not in sizes:
            return sizes
        # Nodes announce a new file only in their next round.
        return await asyncio.to_thread(
            lambda: [self._size_here(name) if size is None else size for name, size in zip(names, sizes, strict=True)]
        )

    def _size_here(self, sha256: str) -> int | None:
        with suppress(NoSuchFile, OSError):
            return self._files.store.size(sha256)
        return None


def _in_state(tables: Tables, key: str) -> Iterator[Batch]:
    """Yield a run's files that the state's records name."""
    config, lineage, dataset = tables.configs.get(key), tables.lineages.get(key), tables.datasets.get(key)
    if config is not None:
        yield Batch(Part.MODELS, [model for model in (config.model, *config.former, *config.recalled) if model])
    if lineage is not None:
        yield Batch(Part.MODELS, lineage.models)
    yield Batch(Part.MODELS, _opponents(tables, key))
    numbers = iter((0, *generations.numbers(tables, key)))
    while some := [(key, number) for number in islice(numbers, FILES_AT_ONCE)]:
        records = list(filter(None, map(tables.generations.get, some)))
        yield Batch(Part.MODELS, [record.model for record in records])
        yield Batch(Part.STATES, [sha256 for record in records for sha256 in record.state])
        sampled = (item for sample in filter(None, map(tables.samples.get, some)) for item in sample.items)
        yield Batch(Part.RECORDS, [file.sha256 for item in sampled for file in item.files])
    if dataset is not None:
        yield Batch(Part.STATES, dataset.state)
        pages = _pages_taken_over(tables, key) if dataset.games_from else None
        for page in list(pages_of(tables, dataset, 0, dataset.totals.items)) if pages is None else pages:
            yield Batch(Part.GAMES, _files_in(page))


def _opponents(tables: Tables, key: str) -> list[bytes]:
    """Return the models that a run's leagues, unfinished campaigns and schedules name."""
    names: list[str] = []
    for name, loop in tables.loops.items():
        if loop.key == key:
            names += settings_of(loop).league or ()
            names += (member.agent for member in tables.leagues[name].league.members) if name in tables.leagues else ()
    orders: list[Any] = [campaign.order for campaign in tables.campaigns.values() if not campaign.has_ended]
    orders += [schedule.order.item for schedule in tables.schedules.values()]
    names += (name for order in orders if key_of(order) == key for name in named_in(order.config))
    return list(filter(None, map(sha256_of, names)))


def _pages_taken_over(tables: Tables, key: str) -> list[GamesPageRecord]:
    """Return the pages that a run with ``games_from`` gets as its own when the other run is deleted."""
    loop_id = next((name for name, loop in tables.loops.items() if loop.key == key and not loop.has_ended), "")
    takeover = set_games_from(tables, SetGamesFrom(key, "", loop_id), entry_context(tables))
    if isinstance(takeover, Rejected):
        return []
    return [page for (kind, _), page in takeover.records.items() if kind == "games_page"]


def entry_context(tables: Tables) -> EntryContext:
    """Return the context in which to try a decider outside the log."""
    return EntryContext(tables.index + 1, tables.log_ms, tables.wall_ms, tables.epoch)


def _files_in(page: GamesPageRecord) -> list[bytes]:
    return [sha256 for row in rows_of(page) for sha256, _ in row[3]] if page.items else []


def _archived(connection: sqlite3.Connection, after: str, before: str) -> tuple[list[Batch], str | None]:
    """Return the files that the next archived items of a loop have stored, and the key after which more follow."""
    sql = "SELECT key, body FROM item WHERE key > ? AND key < ? AND +work_type != 'plan' ORDER BY key LIMIT ?"
    rows = connection.execute(sql, (after, before, ITEMS_AT_ONCE)).fetchall()
    files: dict[Part, list[bytes]] = {part: [] for part in Part}
    for _, body in rows:
        item = item_of(body)
        assert item.end is not None
        for artifacts in (item.end.artifacts, item.partial_artifacts):
            part = Part.MODELS if item.spec.new.work_type == TRAINING else Part.RECORDS
            files[part] += (sha256 for _, sha256 in stored_artifacts(unpacked(artifacts)))
        if item.checkpoint is not None:
            files[Part.STATES] += item.checkpoint.kept_files
    return [Batch(*pair) for pair in files.items()], rows[-1][0] if len(rows) == ITEMS_AT_ONCE else None


def _checkpoints_by_origin(files: Files) -> dict[str, list[bytes]]:
    by_origin: dict[str, list[bytes]] = {}
    for sha256 in files.store.checkpoint_files():
        with suppress(NoSuchFile, OSError, ValueError), files.store.open(sha256) as file:
            by_origin.setdefault(Origin.read(file).work_id, []).append(bytes.fromhex(sha256))
    return by_origin


# -- sums --------------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class Space:
    """The bytes of some stored files, each counted once."""

    by_part: list[int] = field(default_factory=lambda: [0] * len(Part))
    files: int = 0
    shared_bytes: int = 0
    """Of those that another owner has too."""

    @property
    def size_bytes(self) -> int:
        return sum(self.by_part)


class Ownership:
    """Which owners have which stored files. Call ``add`` on the event loop, and the other methods in a thread."""

    def __init__(self, owners: Iterable[str]) -> None:
        self.owners = list(owners)
        self._numbers = {owner: number for number, owner in enumerate(self.owners)}
        self._keys, self._sizes, self._labels = array("Q"), array("Q"), array("I")

    def add(self, owner: str, batch: Batch, sizes: Sequence[int | None]) -> None:
        label = self._numbers[owner] * len(Part) + batch.part
        for sha256, size_bytes in zip(batch.files, sizes, strict=True):
            if size_bytes is not None:
                self._keys.append(fingerprint(sha256))
                self._sizes.append(size_bytes)
                self._labels.append(label)

    def _rows(self, group_of: Callable[[NDArray[Any]], NDArray[Any]]) -> tuple[NDArray[Any], ...]:
        """Return the fingerprint, size, group and part of each file in each group of owners, sorted by fingerprint."""
        import numpy as np

        keys, labels = np.asarray(self._keys), np.asarray(self._labels)
        groups, parts = group_of(labels // len(Part)), labels % len(Part)
        order = np.lexsort((parts, groups, keys))
        is_first = np.ones(len(order), bool)
        is_first[1:] = (np.diff(keys[order]) != 0) | (np.diff(groups[order]) != 0)
        order = order[is_first]
        return keys[order], np.asarray(self._sizes)[order], groups[order], parts[order]

    def by_owner(self) -> dict[str, Space]:
        import numpy as np

        keys, sizes, owners, parts = self._rows(lambda owners: owners)
        is_shared = among(keys[1:][np.diff(keys) == 0], keys)
        count = len(self.owners)
        by_part = np.bincount(owners * len(Part) + parts, sizes, count * len(Part)).reshape(count, len(Part))
        files, shared = np.bincount(owners, minlength=count), np.bincount(owners, sizes * is_shared, count)
        return {
            owner: Space(list(map(int, by_part[number])), int(files[number]), int(shared[number]))
            for number, owner in enumerate(self.owners)
        }

    def without(self, deleted: Collection[str]) -> tuple[Space, dict[str, int]]:
        """Return what only these owners have, and the bytes that each other owner shares with them."""
        import numpy as np

        count, is_deleted = len(self.owners), np.array([owner in deleted for owner in self.owners])
        keys, sizes, groups, parts = self._rows(lambda owners: np.where(is_deleted[owners], count, owners))
        is_theirs = groups == count
        is_freed = is_theirs & ~among(keys[~is_theirs], keys)
        is_kept = ~is_theirs & among(keys[is_theirs], keys)
        freed = Space(list(map(int, np.bincount(parts, sizes * is_freed, len(Part)))), int(is_freed.sum()))
        freed.shared_bytes = int(sizes[is_theirs & ~is_freed].sum())
        kept = np.bincount(groups, sizes * is_kept, count + 1)
        return freed, {owner: int(kept[number]) for number, owner in enumerate(self.owners) if kept[number]}
