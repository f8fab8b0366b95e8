"""Knows which stored files are a job's or uploaded code, without a scan for each request.

The first question reads the state and the archive. From then on the events keep the answer current, so a cluster that
only developers use pays nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from ringraft.api.server.context import ServedNode
from ringraft.archive.file_owners import GAME_TYPES, Owner, archived_files, code_of, files_of, of_other_items
from ringraft.base.timeslice import in_slices
from ringraft.data.file_set import FileSet
from ringraft.duties.file_references import joined, named_in
from ringraft.state.model import RUN_TYPE, Applied
from ringraft.state.queue.storage.item_codec import unpack_header, unpack_untouched
from ringraft.state.records import Item
from ringraft.state.tables import Tables
from ringraft.state.training.pages import items_of

SLICE_MS: Final = 4
STEP_ITEMS: Final = 100
NOTED_MAX: Final = 1_000_000
"""After so many further names, the index is read again. That drops the files which are gone."""
TELLING_TYPES: Final = GAME_TYPES | {RUN_TYPE}


@dataclass(slots=True)
class _Index:
    """The files that one state, and the archive, have named."""

    tables: Tables
    of_jobs: FileSet = field(default_factory=FileSet)
    code: set[str] = field(default_factory=set)
    started: dict[str, Item] = field(default_factory=dict)
    """The unfinished jobs that have had a lease, as they were last noted. Their checkpoints have no events."""
    noted: int = 0
    refreshed_index: int = -1
    is_complete: bool = False

    def note(self, item: Item) -> None:
        for owner, sha256 in files_of(item):
            if owner is Owner.JOB:
                self.of_jobs.update((sha256.hex(),))
                self.noted += 1
            elif owner is Owner.CODE:
                self.code.add(sha256.hex())
        if item.spec.new.work_type == RUN_TYPE and item.grant is not None and not item.is_final:
            self.started[item.spec.id] = item
        else:
            self.started.pop(item.spec.id, None)

    def scan(self) -> Iterator[None]:
        seq = -1
        while step := list(islice(self.tables.items.stored_after(seq), STEP_ITEMS)):
            seq = step[-1][0]
            for _, stored in step:
                if not isinstance(stored, bytes):
                    self.note(stored)
                elif unpack_header(stored).new.work_type in TELLING_TYPES:
                    self.note(unpack_untouched(stored))
            yield

    def refresh(self) -> None:
        """Note what changes without an event about an item."""
        tables = self.tables
        if self.refreshed_index == tables.index:
            return
        self.refreshed_index = tables.index
        self.code.update(game.bundle.hex() for game in tables.games.values())
        self.code.update(kept.bundle.hex() for history in tables.game_histories.values() for kept in history.kept)
        for work_id, noted in list(self.started.items()):
            item = tables.items.get(work_id)
            if item is None:
                del self.started[work_id]
            elif item.checkpoint is not noted.checkpoint or item.partial_artifacts is not noted.partial_artifacts:
                self.note(item)
        for schedule in tables.schedules.values():
            if schedule.order.item.work_type == RUN_TYPE:
                self.of_jobs.update(named_in(schedule.order.item.config))
        for campaign in tables.campaigns.values():
            if campaign.order.work_type == RUN_TYPE:
                self.of_jobs.update(named_in(campaign.order.config))

    def held_by(self, node_id: str) -> Iterator[Item]:
        """Yield the items that a worker holds, and the jobs whose expired lease it can reclaim."""
        items = self.tables.items
        for work_id in self.tables.indexes.leases.get(node_id, ()):
            yield items[work_id]
        for work_id, copy in self.tables.copies.items():
            if copy.grant.node_id.lower() == node_id:
                yield items[work_id]
        for item in self.started.values():
            grant = item.grant
            if grant is not None and grant.verdict == "expired" and grant.node_id.lower() == node_id:
                yield items[item.spec.id]

    def needed_by(self, node_id: str, files: Collection[str]) -> set[str]:
        """Return those of the files that a worker needs for the items that it holds.

        A submitter can write the hash of a game's code into any config, so only a job's config counts for code.
        """
        needed: set[str] = set()
        for item in self.held_by(node_id):
            new = item.spec.new
            named = {*named_in(new.config), *named_in(item.progress), *_saved_files(item)}
            needed |= named - self.code
            needed.update(named_in(new.config) if new.work_type == RUN_TYPE else map(bytes.hex, code_of(item)))
        return needed.intersection(files)


def _saved_files(item: Item) -> Iterator[str]:
    if item.checkpoint is not None:
        yield from map(bytes.hex, item.checkpoint.kept_files)
    yield from named_in(item.partial_artifacts)


class PrivateFiles:
    """The files that are for developers, as one voter knows them."""

    def __init__(self, node: ServedNode) -> None:
        self._node = node
        self._index: _Index | None = None
        self._reading = asyncio.Lock()
        self._searching = asyncio.Lock()

    def follow(self, applied: Applied) -> None:
        """Note the files of the items that an entry has changed."""
        index = self._index
        if index is None:
            return
        if index.tables is not self._node.replica.machine.tables or (index.is_complete and index.noted > NOTED_MAX):
            self._index = None
            return
        for event in applied.events:
            work_type = event.data.get("work_type")
            if work_type == RUN_TYPE or (work_type in GAME_TYPES and event.type == "WORK_ADDED"):
                if (item := index.tables.items.get(event.data.get("work_id", "").lower())) is not None:
                    index.note(item)

    async def withheld(self, files: Collection[str], node_id: str | None) -> set[str]:
        """Return those of the files that a viewer may not have. ``node_id`` is a worker's. Raises ArchiveBusy."""
        index = await self._current()
        private = {sha256 for sha256 in files if sha256 in index.code or sha256 in index.of_jobs}
        if private and node_id is not None:
            private -= index.needed_by(node_id, private)
        if of_jobs := private - index.code:
            private -= await self._shared(index.tables, of_jobs)
        return private

    async def _current(self) -> _Index:
        async with self._reading:
            index, tables = self._index, self._node.replica.machine.tables
            if index is None or index.tables is not tables or not index.is_complete:
                index = self._index = _Index(tables)
                # The state is read first, so that an item that is retired meanwhile is found in the archive.
                await in_slices(index.scan(), self._node.clock, SLICE_MS)
                archive = self._node.archive
                of_jobs = await archive.read(lambda connection: FileSet(archived_files(connection, Owner.JOB)))
                await joined(index.of_jobs, of_jobs)
                index.code |= await archive.read(lambda connection: set(archived_files(connection, Owner.CODE)))
                index.noted, index.is_complete = 0, True
        index.refresh()
        return index

    async def _shared(self, tables: Tables, files: set[str]) -> set[str]:
        """Return those of a job's files that are also a run's or another item's, such as a model that it has read."""
        wanted, shared = set(map(bytes.fromhex, files)), set[str]()

        def search() -> Iterator[None]:
            for some in _files_of_runs(tables):
                shared.update(map(bytes.hex, wanted.intersection(some)))
                if len(shared) == len(files):
                    return
                yield

        async with self._searching:
            await in_slices(search(), self._node.clock, SLICE_MS)
            if shared != files:
                await self._node.replica.wait_archived()
                shared |= await self._node.archive.read(lambda connection: of_other_items(connection, files))
        return shared


def _files_of_runs(tables: Tables) -> Iterator[Iterable[bytes]]:
    """Yield the models, trainers' states and games that the state lists, a few at a time."""
    for config in list(tables.configs.values()):
        yield (config.model, *config.former)
    for lineage in list(tables.lineages.values()):
        yield lineage.models
    for dataset in list(tables.datasets.values()):
        yield dataset.state
    for generation in list(tables.generations.values()):
        yield (generation.model, *generation.state)
    for page in list(tables.game_pages.values()):
        yield (sha256 for played in items_of(page) for sha256, _ in played.files)
