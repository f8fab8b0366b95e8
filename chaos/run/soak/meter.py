"""Measures a paused cluster, once everything that has a limit is within it."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import sqlite3
import time
from collections import Counter
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from chaos.live.processes import NodeProcess
from chaos.run.soak import game, voter
from chaos.run.soak.growth import Counts, Part, Reading
from chaos.run.soak.rig import BACKUPS_KEPT, LISTED_FILES, SEGMENT_BYTES, WINDOW_ITEMS, Rig
from ringraft.archive.store import ARCHIVE_FILE
from ringraft.client import Files
from ringraft.client.admin import Admin
from ringraft.client.nodes import Raft
from ringraft.consensus.opening import LOG_DIRECTORY, SNAPSHOT_DIRECTORY
from ringraft.data.objects import backups
from ringraft.data.objects.bucket import NoSuchKey
from ringraft.data.objects.layout import FILE_KEY
from ringraft.data.objects.mover import SETTLE_S
from ringraft.data.output_store import OUTPUT_FILE
from ringraft.rescue.backup import KIND_BLOCK
from ringraft.rescue.restore import machine_of
from ringraft.state.encoding.codec import pack_record
from ringraft.state.machine import StateMachine
from ringraft.state.tables import Tables
from ringraft.state.training import datasets
from ringraft.state.training.datasets import span_of
from ringraft.state.training.pages import PAGE_BYTES, items_of
from ringraft.state.training.volumes import opened_pages, totals_of, volumes_of
from ringraft.telemetry.history import HISTORY_FILE
from ringraft.telemetry.process_log import FILES_KEPT
from ringraft.training.controller.kept_states import with_kept_window

CACHE_BYTES: Final = 30_000
"""A worker's ``cache_gb``."""
FILL: Final = 2 / 3
"""The share of SQLite's pages that rows are taken to fill. Whole pages are too coarse for a short run."""
RATINGS_TABLES, RESULTS_TABLE = "game_", "game_result"
LISTS: Final = frozenset({"GamesPageRecord"})
COUNTED_APART: Final = LISTS | {"Index", "_Shard", "Games", "RaftLog", "Entry", "Command", "Release", "Distributions"}
"""The classes of the lists of games, the bucket's index, the Raft log, and the release, which is packed once."""
GAMES_LEFT_MAX: Final = 4 * WINDOW_ITEMS * game.GAMES_PER_ITEM
"""The games that may stay in the bucket: the window, and what it reaches past. Those kept for rollbacks come on top."""
SEGMENTS_MAX: Final = 8
CENSUS_AGAIN_S: Final = 30.0
"""A voter is asked again after this time, because the copy of its process that counts may die."""
FINGERPRINT_BYTES: Final = 8
UNFOLDED: Final = (
    "SELECT COUNT(*) FROM item WHERE key GLOB 'loop-*' AND state = 'COMPLETED' "
    "AND work_type IN ('selfplay', 'evaluation')"
)


def why_unsupported() -> str:
    with contextlib.closing(sqlite3.connect(":memory:")) as connection:
        try:
            connection.execute("SELECT * FROM dbstat")
        except sqlite3.OperationalError:
            return "needs a Python whose SQLite has the table dbstat"
    return ""


def query(path: Path, sql: str) -> list[Any]:
    with contextlib.closing(sqlite3.connect(f"{path.as_uri()}?mode=ro", uri=True, timeout=60)) as connection:
        return connection.execute(sql).fetchall()


def table_bytes(path: Path) -> Counter[str]:
    """The room of each table with its indexes."""
    sql = "SELECT tbl_name, SUM(pgsize - unused) FROM dbstat JOIN sqlite_master USING (name) GROUP BY tbl_name"
    return Counter({name: round(used / FILL) for name, used in query(path, sql)})


def files_in(directory: Path, skipped: Collection[str] = ()) -> Iterator[int]:
    """The size of each file and its name, without the directory's entries that begin with a ``skipped`` name."""
    with contextlib.suppress(FileNotFoundError), os.scandir(directory) as entries:
        for entry in entries:
            if entry.name.startswith(tuple(skipped)):
                continue
            if entry.is_dir(follow_symlinks=False):
                yield from files_in(Path(entry.path))
            else:
                with contextlib.suppress(FileNotFoundError):
                    yield len(entry.name) + entry.stat(follow_symlinks=False).st_size


def copies_in(directory: Path) -> dict[str, os.stat_result]:
    """A voter's local copies of stored files, by their hashes."""
    found = {}
    for path in directory.glob("files/??/*"):
        with contextlib.suppress(FileNotFoundError):
            found[path.name] = path.stat()
    return found


def other_bytes(directory: Path) -> int:
    """What a voter's data directory holds beside the parts that are measured by themselves, and its local copies."""
    measured = (LOG_DIRECTORY, SNAPSHOT_DIRECTORY, ARCHIVE_FILE, OUTPUT_FILE, HISTORY_FILE, "files")
    names = files_in(directory / "files" / "names", copies_in(directory))
    return sum((*files_in(directory, measured), *files_in(directory / "files" / "partial"), *names))


def overdue_copies(directory: Path) -> list[str]:
    return [name for name, one in copies_in(directory).items() if time.time() - one.st_mtime > SETTLE_S]


async def state_of(rig: Rig) -> StateMachine:
    with (path := rig.folder / "state.backup").open("wb") as file:
        await Admin(rig.client).backup(lambda chunk: file.writelines([chunk]), {"archive": "false"}, stall_s=60)
    return machine_of(path)


@dataclass(slots=True)
class _Bucket:
    """The cluster's folder in the bucket."""

    files: dict[str, int]
    rest_bytes: int
    """What is neither a file nor belongs to a kept backup."""
    kept: list[backups.Backup]
    blocks: list[backups.StoredPart]
    """Those of the newest backup."""
    list_bytes: int


class Meter:
    def __init__(self, rig: Rig, *, folds: bool) -> None:
        self._rig, self._folds = rig, folds

    async def _bucket(self) -> _Bucket:
        bucket, folder = self._rig.bucket, (await self._rig.client.get("/data/store"))["store"]["folder"]
        while True:
            kept = [one for one in await backups.backups_in(bucket, folder) if one.size_bytes]
            objects = {one.key: one.size_bytes async for one in bucket.objects(folder)}
            with contextlib.suppress(NoSuchKey):  # The leader has deleted a backup meanwhile.
                lists = [await backups.read_parts(bucket, one) or [] for one in kept]
                break
        files = {found[1]: size for key, size in objects.items() if (found := FILE_KEY.search(key)) and not found[2]}
        used = {part.key(folder) for parts in lists for part in parts}
        newer = f"{folder}/parts/{kept[-1].name}." if kept else ""
        rest = [
            len(key) + size
            for key, size in objects.items()
            if key not in used and not ("/parts/" in key and key > newer) and key[-64:] not in files
        ]
        blocks = [part for parts in lists[-1:] for part in parts if part.kind == KIND_BLOCK]
        list_bytes = sum(one.size_bytes + objects.get(one.files_key, 0) for one in kept[-1:])
        return _Bucket(files, sum(rest), kept, blocks, list_bytes)

    def _workers(self) -> list[tuple[Path, Path]]:
        """The home and the data directory of each machine that runs."""
        root = self._rig.market.directory
        assert root is not None
        running = [one for one in list(self._rig.market.rentals.values()) if one.process is not None]
        places = [one for one in (root / "shared").glob("data-*")]
        return [
            (root / str(one.id), place) for one in running for place in places if one.label.endswith(place.name[5:])
        ]

    # The limits.

    async def expired(self, games: Collection[str]) -> None:
        """Wait until everything that can expire has. ``games`` are the dataset's files. Raises NotSettled."""
        rig = self._rig

        async def in_state() -> str:
            tables = (await state_of(rig)).tables
            if finished := [item.spec.work_id for item in tables.items.values() if item.end is not None]:
                return f"{len(finished)} finished items stay in the state, such as {finished[0]}"
            return f"{len(tables.keys)} idempotency keys stay in the state" if len(tables.keys) > 4 else ""

        async def in_archives() -> str:
            counts = [query(one.directory / ARCHIVE_FILE, UNFOLDED)[0][0] for one in rig.voters]
            return f"the archives keep {counts} items that are due for folding" if self._folds and any(counts) else ""

        async def in_bucket() -> str:
            sizes, stored = game.Journal.read(rig.journal).games, (await self._bucket()).files.keys() & games
            count = sum(sizes[name] for name in stored - _kept_for_rollbacks((await state_of(rig)).tables))
            return f"{count} games stay in the bucket" if count > GAMES_LEFT_MAX else ""

        for lacking in (in_state, in_archives, in_bucket):
            await rig.until(lacking)

    async def backed_up(self) -> None:
        """Wait for a backup that began after now, and has uploaded little because little has changed."""
        known = {one.name for one in (await self._bucket()).kept}
        seen: set[str] = set()

        async def lacking() -> str:
            found = await self._bucket()
            seen.update(one.name for one in found.kept if one.name > max(known, default=""))
            if len(seen) < 2:
                return "no backup is written"
            if len(found.kept) > BACKUPS_KEPT:
                return f"{len(found.kept)} backups stay in the bucket"
            uploaded = sum(part.size_bytes for part in found.blocks if part.uploaded_by == found.kept[-1].name)
            total = sum(part.size_bytes for part in found.blocks)
            return f"a backup uploads {uploaded} of an idle archive's {total} bytes" if 10 * uploaded > total else ""

        await self._rig.until(lacking)

    async def _over_limit(self) -> str:
        rig = self._rig
        tables = (await state_of(rig)).tables
        kept = _pages_kept_for_rollbacks(tables)
        pages = [page for page in tables.game_pages.values() if page.number not in kept]
        if sum(len(pack_record(one)) for one in pages) > 3 * PAGE_BYTES:
            return f"the state has {len(pages)} pages of games, although it is to list {LISTED_FILES} files"
        for one in rig.voters:
            await Raft(rig.client, address=one.url).snapshot()
            if (size := sum(files_in(one.directory / LOG_DIRECTORY))) > SEGMENTS_MAX * SEGMENT_BYTES:
                return f"the Raft log of {one.node_id} keeps {size} bytes after a snapshot"
            if (count := len(list(files_in(one.directory / SNAPSHOT_DIRECTORY)))) > 2:
                return f"{one.node_id} keeps {count} snapshots"
            if overdue := overdue_copies(one.directory):
                return f"{one.node_id} keeps its copy of {overdue[0]} for over {SETTLE_S:g} s"
        if (size := sum(files_in(rig.folder / "logs"))) > 2 * len(rig.voters) * (FILES_KEPT + 1) * voter.LOG_FILE_BYTES:
            return f"the voters' process logs keep {size} bytes"
        for _, place in self._workers():
            if (size := sum(files_in(place / "files"))) > 2 * CACHE_BYTES:
                return f"{place} caches {size} bytes, although its limit is {CACHE_BYTES}"
        check = await Files(rig.client).check()
        return f"files are missing: {check['why'] or check['items']}" if check["missing"] or check["why"] else ""

    # The reading.

    async def read(self, counts: Counts) -> Reading:
        """Raises NotSettled if something stays beyond its limit."""
        rig = self._rig
        await rig.until(self._over_limit)
        leader, machine, bucket = await rig.leader(), await state_of(rig), await self._bucket()
        pages = list(machine.tables.game_pages.values())
        state = Counter(
            {tag: sum(map(len, map(pack_record, table.values()))) for tag, table in machine.tables.by_kind.items()}
        )
        state["item"] = sum(len(machine.pack(one)) for one in machine.tables.items.values() if one.end is not None)
        lists_bytes = state.pop("games_page")
        archives = [table_bytes(one.directory / ARCHIVE_FILE) for one in rig.voters]
        archive = max(archives, key=Counter.total)
        results_bytes = archive.pop(RESULTS_TABLE)
        ratings = Counter({name: size for name, size in archive.items() if name.startswith(RATINGS_TABLES)})
        follower = next(one for one in rig.voters if one is not leader)
        heaps = await asyncio.gather(self._census(leader), self._census(follower))
        lists_heap = sum(heaps[0][name] for name in LISTS)
        for heap in heaps:
            for name in COUNTED_APART:
                del heap[name]
        owners = {
            Part.STATE: state, Part.ARCHIVE: archive - ratings, Part.RATINGS: ratings,
            Part.OUTPUT: max((table_bytes(one.directory / OUTPUT_FILE) for one in rig.voters), key=Counter.total),
            Part.LEADER_OBJECTS: heaps[0], Part.FOLLOWER_OBJECTS: heaps[1],
            Part.VOTER_COPIES: Counter({name: one.st_size for name, one in copies_in(leader.directory).items()}),
        }  # fmt: skip
        gauges, workers = await self._gauges(leader.url), self._workers()
        cached = [size for _, place in workers for size in files_in(place / "files")]
        listed = sum(len(played.files) for page in pages for played in items_of(page))
        stored = round(gauges["ringraft_data_store_files"])
        # The table of games also has the expired ones of whole pages. Only here do they outnumber the stored files.
        games = listed + sum(totals_of(one).files for one in machine.tables.volumes.values() if not one.is_expired)
        sizes = {
            Part.LEADER_RESIDENT: _resident_bytes(leader.pid),
            Part.FOLLOWER_RESIDENT: _resident_bytes(follower.pid),
            Part.RESULTS: results_bytes,
            Part.LISTS_IN_MEMORY: lists_heap,
            Part.LISTS_IN_STATE: lists_bytes,
            Part.VOTER_FILES: other_bytes(leader.directory),
            Part.INDEX: round(gauges["ringraft_data_index_bytes"]) - FINGERPRINT_BYTES * (games - stored),
            Part.BUCKET_FILES: sum(bucket.files.values()),
            Part.BUCKET_REST: bucket.rest_bytes,
            Part.BACKUP_BLOCKS: sum(part.size_bytes for part in bucket.blocks),
            Part.BACKUP_LISTS: bucket.list_bytes,
            Part.WORKER_CACHE: game.GAME_BYTES * len(cached),
            Part.WORKER_REST: sum(
                sum(files_in(home)) + sum(files_in(place, ["files", HISTORY_FILE])) for home, place in workers
            ),
        }
        files = {Part.LISTS_IN_MEMORY: listed, Part.LISTS_IN_STATE: listed, Part.WORKER_CACHE: len(cached)}
        files[Part.INDEX] = stored
        return Reading(counts, {**owners, **{part: {"": size} for part, size in sizes.items()}}, files)

    async def _census(self, node: NodeProcess) -> Counter[str]:
        (path := node.directory.with_name(voter.CENSUS_FILE)).unlink(missing_ok=True)
        due_s = 0.0

        async def lacking() -> str:
            nonlocal due_s
            if not path.exists() and time.monotonic() >= due_s:
                node.signal(voter.CENSUS)
                due_s = time.monotonic() + CENSUS_AGAIN_S
            return "" if path.exists() else f"{node.node_id} has not counted its objects"

        await self._rig.until(lacking)
        return Counter(json.loads(path.read_text()))

    async def _gauges(self, url: str) -> dict[str, float]:
        answer = await self._rig.client.send("GET", url, "/metrics", None, {}, 60)
        lines = (line.rpartition(" ") for line in answer.content.decode().splitlines() if not line.startswith("#"))
        return {name: float(value) for name, _, value in lines}


def _resident_bytes(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def _protected_positions(tables: Tables) -> Iterator[range]:
    """The window of each protected generation, and as many items after it."""
    for number in with_kept_window(tables, game.VARIANT):
        span = span_of(tables.generations[game.VARIANT, number])
        assert span is not None
        first, end = span.start.items, span.end.items
        yield range(first, 2 * end - first)


def _kept_for_rollbacks(tables: Tables) -> set[str]:
    """Return the files at the protected positions."""
    files: set[str] = set()
    for positions in _protected_positions(tables):
        for _, played in datasets.listed(tables, tables.datasets[game.VARIANT], positions.start, positions.stop):
            files.update(sha256.hex() for sha256, _ in played.files)
    return files


def _pages_kept_for_rollbacks(tables: Tables) -> set[int]:
    """Return the page numbers of the volumes that stay open for a protected position."""
    numbers: set[int] = set()
    for positions in _protected_positions(tables):
        dataset = tables.datasets[game.VARIANT]
        for volume in volumes_of(tables, dataset):
            if volume.before.items < positions.stop and positions.start < volume.after.items:
                numbers.update(opened_pages(dataset, volume.number))
    return numbers
