"""A trainer's copy of the windows of games: ``files/windows/<dataset>/<time>-<sha256>-<bytes>/<name>``.

A file is placed once and then serves every training whose window has it. It is a hard link to the store's file if the
store lends that, and otherwise a copy. Its modification time gives the order of play. A program may be able
to change it, so a file whose time or size has changed is placed again, after the store's has been checked. That also
covers a power cut, so copies are not synced.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import re
import shutil
import tarfile
import threading
import time
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Callable, Container, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

import msgspec

from ringraft.base.clock import wall_s
from ringraft.base.filenames import OVERFLOW_NAME, FileName
from ringraft.client import ApiError, ClientError
from ringraft.client.small_files import SMALL_FILE_BYTES_MAX
from ringraft.data.guards import GUARDED_BYTES_MIN
from ringraft.data.store import SHA256, NoRoom, Store, StoreError
from ringraft.data.traffic import CAUSE
from ringraft.data.transfer import TransferFailed
from ringraft.payloads.games import TrainingConfig
from ringraft.responses.parts import Items
from ringraft.responses.training import DatasetItems, DatasetRow
from ringraft.responses.work import ItemDataset
from ringraft.state.training.batches import planned_order
from ringraft.state.training.results import VIEWER_FILE
from ringraft.worker.files.scratch import in_thread, remove_tree
from ringraft.worker.files.staging import Staging
from ringraft.worker.files.workdir import copy_file
from ringraft.worker.item import StoredItem
from ringraft.worker.machine.user import User
from ringraft.worker.reporting.reports import Cluster
from ringraft.worker.task import WINDOW_FILE, ArgumentError

DIRECTORY: Final = "windows"
LINKS_DIRECTORY: Final = "files"
"""In a training's run directory: its ``{files_dir}``."""
WINDOWS_KEPT: Final = 4
"""The files of this many of a dataset's last windows stay, so that trainings of different sizes can alternate."""
UNUSED_S: Final = 7 * 86_400.0
"""The copy of a dataset is deleted after this long without a training."""
FOLLOWED_S: Final = 6 * 3600.0
"""For this long after a training, the dataset's new games are fetched as they appear, unless another worker trains."""
DELETED_LOOK_S: Final = 300.0
"""How often a worker that has copies asks whether their datasets still exist."""
STEP_FILES: Final = 256
"""Files per call of a thread. A stopped attempt waits for one such call."""
PART_FILES: Final = 2048
"""Small files that are fetched before any of them is placed. The link is idle for a round trip after each part."""
MS: Final = 1_000_000
HASH_DIGITS: Final = 16
"""A stable name has this much of its file's SHA-256."""
NAME_BYTES_MAX: Final = 255
_PLACE: Final = re.compile(r"/(?:\d+-)?(?P<sha256>[0-9a-f]{64})(?:-\d+)?/(?:(?P<member>\d+)/)?[^/]+$")
"""The end of the path of a training's file. A ``member`` was unpacked from an archive."""
NO_GAMES: Final = (
    "{0} had no games when this training was added, or all are excluded: add selfplay first, import some, or see the "
    "exclusions with ringraft dataset show {0}"
)

ItemT = TypeVar("ItemT", bound=StoredItem)
Files = Sequence[tuple[str, int]]
"""(SHA-256, time of play in ms), oldest first."""


class Listing(NamedTuple):
    """The files of a window."""

    files: Files
    positions: Sequence[int]
    """The positions of its items in the dataset."""
    small: Mapping[str, int] = {}
    """The sizes of the files that can be fetched many at once."""


def with_window(item: ItemT, missing: Sequence[str]) -> ItemT:
    """Return a training whose config has what a plan must know of the window that was staged for it."""
    config = {**item.config, **TrainingConfig.fields(files_missing=missing)}
    if item.game_dataset is not None and item.game_dataset.get("is_default_window"):
        config |= TrainingConfig.fields(is_default_window=True)
    return msgspec.structs.replace(item, config=config)


def why_empty(item: StoredItem) -> str | None:
    """The error of a training whose config lists the files of its window, if there are none."""
    if item.game_dataset is not None and item.window and TrainingConfig.of(item.config).files == []:
        return NO_GAMES.format(item.game_dataset["dataset"])
    return None


class Windows:
    """Provides each training with its window."""

    def __init__(self, staging: Staging, cluster: Cluster, node_id: str) -> None:
        self._node_id = node_id.lower()
        self._staging = staging
        self._cluster = cluster
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._running: defaultdict[str, list[int]] = defaultdict(list)
        self._recent: defaultdict[str, deque[int]] = defaultdict(lambda: deque(maxlen=WINDOWS_KEPT))
        """Like ``_running``: by dataset, the time of each window's oldest file."""
        self._followed: dict[str, tuple[int, int, float, str]] = {}
        """By dataset: the position of the first unfetched item, its ``born``, until when to go on, and for what."""
        self._born: dict[str, int] = {}
        """By dataset: the ``born`` of its last window, which tells it from a deleted one of the same name."""
        self._ahead: defaultdict[str, dict[str, int]] = defaultdict(dict)
        """By dataset and SHA-256: the times of the archives that were unpacked before any training had them."""
        self._evicting = threading.Lock()
        self._pruning: set[asyncio.Task[None]] = set()

    @property
    def directory(self) -> Path:
        return Path(os.path.abspath(self._staging.root / DIRECTORY))

    async def stage(
        self, dataset: ItemDataset, run: Path, user: User | None, note: Callable[[str], None],
        until: contextlib.ExitStack, listing: Listing | None = None,
    ) -> list[str]:  # fmt: skip
        """Write the paths of an item's window to ``run/WINDOW_FILE``. They stay valid until ``until`` closes.

        ``dataset`` is the item's ``game_dataset``. Without ``listing``, the window is read now. Returns the files that
        no node has. Raises ArgumentError, ClientError, TransferFailed, StoreError, OSError.
        """
        key, window = dataset["dataset"], dataset["window"]
        assert window is not None
        files, _, small = listing or await self.read(dataset)
        if not files:
            raise ArgumentError(NO_GAMES.format(key))
        self._running[key].append(files[0][1])
        until.callback(self._running[key].remove, files[0][1])
        directory = self._staging.root / DIRECTORY / key
        async with self._locks[key]:
            if self._born.get(key) != window["born"]:
                self._recent[key].clear()
            self._born[key] = window["born"]
            self._recent[key].append(files[0][1])
            ahead = self._ahead[key]
            # A file that has traded its time is placed anew.
            unused = {f"{ahead[name]}-{name}" for name, time_ms in files if ahead.get(name, time_ms) != time_ms}
            self._ahead[key] = {name: time_ms for name, time_ms in ahead.items() if time_ms > files[-1][1]}
            sizes = await in_thread(self._open, directory, user)
            paths: dict[str, list[str]] = {}
            for some in _steps(files):
                paths |= await in_thread(_intact, self._staging, directory, some, sizes)
            new = [file for file in files if file[0] not in paths]
            changed = [sha256 for sha256, time_ms in new if f"{time_ms}-{sha256}" in sizes]
            await in_thread(list, map(self._staging.files.store.check_loan, changed))
            note(f"files in the window: {len(files)}; new to this worker: {len(new)}")
            paths |= await self._place_small(directory, [file for file in new if file[0] in small], small)
            new = [file for file in new if file[0] not in paths]
            missing = await self._staging.fetch([sha256 for sha256, _ in new], note, lambda: self.gone(dataset))
            for some in _steps([file for file in new if file[0] not in missing]):
                paths |= await in_thread(_placed, self._staging, directory, some)
        self._pruning.add(pruning := asyncio.create_task(self._prune(key, unused), name="prune-window"))
        pruning.add_done_callback(self._pruning.discard)
        self._followed[key] = window["end"], window["born"], time.monotonic() + FOLLOWED_S, CAUSE.get()
        if not paths:
            reason = next(iter(missing.values()), "it was deleted")
            raise TransferFailed(f"no node has any of the {len(files)} files of the window: {reason}")
        lacking = await in_thread(_write_list, run / WINDOW_FILE, files, paths)
        if lacking:
            note(f"continuing without {len(lacking)} files of the window that no node has, such as {lacking[0]}")
        return lacking

    async def _place_small(self, directory: Path, files: Files, sizes: Mapping[str, int]) -> dict[str, list[str]]:
        """Fetch small files in parts, and place each part while the next arrives. Return their paths by SHA-256."""
        paths: dict[str, list[str]] = {}
        arrived: Files = ()
        with self._staging.holding(sha256 for sha256, _ in files):
            for part in (*_steps(files, PART_FILES), ()):
                wanted = {sha256: sizes[sha256] for sha256, _ in part}
                fetching = asyncio.create_task(self._staging.fetch_small(wanted))
                try:
                    for some in _steps(arrived):
                        paths |= await in_thread(_placed, self._staging, directory, some)
                    await fetching
                finally:
                    fetching.cancel()
                arrived = part
        return paths

    async def prefetch(self, every_s: float) -> None:
        """Fetch the new games of the datasets that this worker trains on, until cancelled."""
        look_s = time.monotonic() + DELETED_LOOK_S
        while True:
            await asyncio.sleep(every_s)
            if time.monotonic() >= look_s:
                look_s = time.monotonic() + DELETED_LOOK_S
                with contextlib.suppress(ClientError, OSError):
                    await self.drop_deleted()
            for key in list(self._followed):
                with contextlib.suppress(ClientError, OSError):  # The training that needs the files reports the error.
                    await self._fetch_new(key)

    async def drop_deleted(self) -> None:
        """Delete the copies of the datasets that the cluster no longer has. Raises ClientError, OSError."""
        root = self._staging.root / DIRECTORY
        if not (copied := await in_thread(os.listdir, root)):
            return
        listed: Items[DatasetRow] = await self._cluster.get("/datasets", params={"consistency": "linearizable"})
        for key in set(copied).difference(row["dataset"] for row in listed["items"]):
            async with self._locks[key]:
                if not self._running[key]:
                    await in_thread(self._remove_dataset, root / key)

    def _remove_dataset(self, directory: Path) -> None:
        with self._evicting:
            _remove_all(self._staging.files.store, directory)

    async def _fetch_new(self, key: str) -> None:
        first, born, until_s, loop_id = followed = self._followed[key]
        CAUSE.set(loop_id)
        try:
            page: DatasetItems = await self._cluster.get(
                f"/datasets/{key}/items", params={"first": str(first), "born": str(born)}
            )
        except ApiError as error:
            if error.status != 404:
                raise
            page, until_s = {"items": [], "next": None, "trainer": None}, 0.0
        if page["trainer"] not in (None, self._node_id):
            page, until_s = {"items": [], "next": None, "trainer": None}, 0.0
        files = [
            (file["sha256"], time_ms)
            for item in page["items"]
            for time_ms, file in enumerate(item["files"], item["time_ms"])
        ]
        await self._staging.try_fetch([sha256 for sha256, _ in files])
        async with self._locks[key]:
            if self._followed[key] is not followed:
                return  # A training has begun meanwhile, and may have these files.
            # Excluded items are not listed.
            last = page["items"][-1]["position"] if page["items"] else first - 1
            self._followed[key] = page["next"] or last + 1, born, until_s, loop_id
            if time.monotonic() > until_s:
                del self._followed[key]
            if files:
                directory = self._staging.root / DIRECTORY / key
                self._ahead[key] |= await in_thread(_unpack_ahead, self._staging, directory, files)

    def release(self, wanted_bytes: float) -> None:
        """Delete the oldest files that no running training has, about this many bytes. Blocks on the disk."""
        root = self._staging.root / DIRECTORY
        with self._evicting, contextlib.suppress(FileNotFoundError):
            names = ((name.split("-"), key) for key in os.listdir(root) for name in os.listdir(root / key))
            for parts, key in sorted(one for one in names if len(one[0]) == 3 and (one[0][0] + one[0][2]).isdecimal()):
                if wanted_bytes > 0 and int(parts[0]) < min(list(self._running.get(key, ())), default=math.inf):
                    _remove(self._staging.files.store, root / key / "-".join(parts))
                    wanted_bytes -= int(parts[2])

    def _open(self, directory: Path, user: User | None) -> dict[str, str]:
        with self._evicting:  # From here on, ``release`` sees that this training runs.
            return _open(self._staging.files.store, directory, user)

    async def _prune(self, key: str, unused: Container[str]) -> None:
        """Delete what no window needs any more. It runs beside the training, because many files take seconds."""
        async with self._locks[key]:
            oldest_ms = min((*self._running[key], *self._recent[key]))
            with contextlib.suppress(OSError):  # The next training tries again.
                await in_thread(self._remove_outdated, self._staging.root / DIRECTORY / key, oldest_ms, unused)

    def _remove_outdated(self, directory: Path, oldest_ms: int, unused: Container[str]) -> None:
        """Delete the copies that are from before ``oldest_ms`` or ``unused``, and the datasets that are out of use."""
        store = self._staging.files.store
        for name in os.listdir(directory):
            time_ms = name.partition("-")[0]
            if (time_ms.isdecimal() and int(time_ms) < oldest_ms) or name.rpartition("-")[0] in unused:
                with self._evicting:
                    _remove(store, directory / name)
        for other in directory.parent.iterdir():
            with self._evicting, contextlib.suppress(FileNotFoundError):
                if not self._running.get(other.name) and wall_s() - other.stat().st_mtime > UNUSED_S:
                    _remove_all(store, other)

    async def read(
        self, dataset: ItemDataset, only: Container[int] | None = None, *, in_planned_order: bool = False
    ) -> Listing:
        """Return the window's files. Raises ArgumentError, ClientError.

        With ``only``, it has the items at these positions, whether they are excluded or not.
        A file that several items have produced counts as of the first.
        With ``in_planned_order``, the files trade their times, so that those still give their order.
        """
        work_ids: list[str] = []
        files_by_item: list[list[str]] = []
        times_ms: list[int] = []
        positions = []
        small = {}
        options = {} if only is None else {"excluded": "true"}
        async for page in self._pages(dataset, **options):
            for item in page["items"]:
                if only is not None and item["position"] not in only:
                    continue
                positions.append(item["position"])
                work_ids.append(item.get("work_id") or "")
                files_by_item.append([file["sha256"] for file in item["files"]])
                for time_ms, file in enumerate(item["files"], item["time_ms"]):
                    times_ms.append(time_ms)
                    if file["bytes"] <= SMALL_FILE_BYTES_MAX:
                        small[file["sha256"]] = file["bytes"]
        if in_planned_order:
            files_by_item = [files_by_item[index] for index in planned_order(work_ids)]
        times: dict[str, int] = {}
        for sha256, time_ms in zip(chain.from_iterable(files_by_item), times_ms, strict=True):
            times.setdefault(sha256, time_ms)
        return Listing(list(times.items()), positions, small)

    async def gone(self, dataset: ItemDataset) -> list[str]:
        """The window's files that no wait brings back. A rollback or an exclusion can reach games that have expired."""
        try:
            return [sha256 async for page in self._pages(dataset, gone="true") for sha256 in page.get("gone", ())]
        except ClientError:
            return []

    async def _pages(self, dataset: ItemDataset, **options: str) -> AsyncIterator[DatasetItems]:
        window = dataset["window"]
        assert window is not None
        first = window["first"] if window["files"] else None
        while first is not None:
            query = {"first": str(first), "end": str(window["end"]), "born": str(window["born"]), **options}
            try:
                page: DatasetItems = await self._cluster.get(f"/datasets/{dataset['dataset']}/items", params=query)
            except ApiError as error:
                if error.status != 404:
                    raise
                raise ArgumentError(error.detail) from None
            yield page
            first = page["next"]


def link_names(files: Iterable[Path], *, are_stable: bool) -> Iterator[str]:
    """Yield the files' names in one directory. Of several ``games.bin.gz``, the second becomes ``games-2.bin.gz``.

    Trainers rely on that numbering, although it shifts as the window moves. So stable names are a game's choice.
    """
    numbers: dict[str, int] = {}
    taken: set[str] = set()
    for path in files:
        name = wanted = stable_name(path) if are_stable else path.name
        while name in taken:
            numbers[wanted] = numbers.get(wanted, 1) + 1
            name = _tagged(wanted, str(numbers[wanted]))
        taken.add(name)
        yield name


def stable_name(path: Path) -> str:
    """Return a file's name with the start of its SHA-256, or with its archive's and its position in that."""
    place = _PLACE.search(str(path))
    if place is None:
        return path.name
    tag = place["sha256"][:HASH_DIGITS]
    return _tagged(path.name, tag if place["member"] is None else f"{tag}-{place['member']}")


def _tagged(name: str, tag: str) -> str:
    """Return the name with ``-tag`` before its suffixes. If that is too long for a file, the name is shortened."""
    dot = (name + ".").index(".", 1)
    stem, suffixes = name[:dot], name[dot:]
    while len(os.fsencode(tagged := f"{stem}-{tag}{suffixes}")) > NAME_BYTES_MAX:
        if len(stem) > 1:
            stem = stem[:-1]
        else:
            suffixes = suffixes[1:]
    return tagged


def _steps(files: Files, count: int = STEP_FILES) -> Iterator[Files]:
    return (files[first : first + count] for first in range(0, len(files), count))


def _remove(store: Store, entry: Path) -> None:
    """Delete a file of a window. The store's file may have been a link to it, so it is checked."""
    sha256 = [*entry.name.split("-"), ""][1]
    if SHA256.match(sha256):
        store.check_loan(sha256)
    remove_tree(entry)


def _remove_all(store: Store, directory: Path) -> None:
    for entry in directory.iterdir():
        _remove(store, entry)
    remove_tree(directory)


def _open(store: Store, directory: Path, user: User | None) -> dict[str, str]:
    """Create a dataset's directory, and delete its unfinished copies.

    Returns the size in the name of each remaining copy, by the rest of that name.
    """
    sizes = {}
    for level in (directory.parent, directory):
        level.mkdir(mode=0o700, exist_ok=True)
        if user is not None:
            user.grant_traverse(level)
    os.utime(directory)
    for name in os.listdir(directory):
        if name.partition("-")[0].isdecimal():
            start, _, size = name.rpartition("-")
            sizes[start] = size
        else:
            _remove(store, directory / name)
    return sizes


def _intact(staging: Staging, directory: Path, files: Files, sizes: Mapping[str, str]) -> dict[str, list[str]]:
    """The paths of the copies that exist and are unchanged, by SHA-256."""
    intact = {}
    for sha256, time_ms in files:
        if (size := sizes.get(f"{time_ms}-{sha256}")) is None:
            continue
        with contextlib.suppress(OSError, ValueError):
            times, lengths, paths = zip(*sorted(_listed(f"{directory}/{time_ms}-{sha256}-{size}")), strict=True)
            # Releases up to 0.5 placed archives without unpacking them.
            is_packed = len(paths) == 1 and FileName.of(paths[0]) == FileName(OVERFLOW_NAME)
            if list(times) != _times_of(time_ms, len(times)) or sum(lengths) != int(size) or is_packed:
                continue
            # A restart has ended the guards. A small file never had one.
            is_spare = staging.files.is_spare(sha256, is_old=True)
            if lengths[0] < GUARDED_BYTES_MIN or staging.files.store.protect(sha256, Path(paths[0]), is_spare=is_spare):
                intact[sha256] = list(paths)
    return intact


def _listed(directory: str) -> Iterator[tuple[int, int, str]]:
    """(modification time in ns, bytes, path) of each file below ``directory``."""
    with os.scandir(directory) as entries:
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                yield from _listed(entry.path)
            else:
                yield (found := entry.stat(follow_symlinks=False)).st_mtime_ns, found.st_size, entry.path


def _times_of(time_ms: int, count: int) -> list[int]:
    """The modification times in ns of the files that share one millisecond."""
    return [time_ms * MS + number * MS // count for number in range(count)]


def _placed(staging: Staging, directory: Path, files: Files) -> dict[str, list[str]]:
    """Link or copy stored files, and return their paths by SHA-256. Raises StoreError, ArgumentError, OSError."""
    placed, store = {}, staging.files.store
    for sha256, time_ms in files:
        if not store.has(sha256):
            continue
        partial = directory / f"partial-{sha256}"
        name = store.name(sha256) or FileName(sha256)
        remove_tree(directory / f"{time_ms}-{sha256}-{store.size(sha256)}")
        partial.mkdir()
        paths, is_archive = [partial / name.text], name.text == OVERFLOW_NAME
        is_spare = staging.files.is_spare(sha256, is_old=True)
        if is_archive or not store.lend(sha256, paths[0], is_spare=is_spare, modified_ns=time_ms * MS):
            try:
                store.check_copyable(sha256, f"the window's copy of {name.text}")
            except NoRoom as error:
                raise StoreError(f"{error}, or train on a smaller window") from error
            if is_archive:
                paths = unpack_overflow(store.path(sha256), partial, time_ms)
            else:
                copy_file(store.path(sha256), paths[0], 0o444)
                os.utime(paths[0], ns=(time_ms * MS, time_ms * MS))
        for folder in {partial, *(path.parent for path in paths)}:
            folder.chmod(0o555)
        whole = directory / f"{time_ms}-{sha256}-{sum(path.stat().st_size for path in paths)}"
        remove_tree(whole)
        partial.rename(whole)
        placed[sha256] = [str(whole / path.relative_to(partial)) for path in paths]
    return placed


def _unpack_ahead(staging: Staging, directory: Path, files: Files) -> dict[str, int]:
    """Place the archives that have no copy yet, and return their times. Each takes seconds, in which no GPU waits."""
    archives = {name: time_ms for name, time_ms in files if staging.files.store.name(name) == FileName(OVERFLOW_NAME)}
    archives = {name: time_ms for name, time_ms in archives.items() if not any(directory.glob(f"*-{name}-*"))}
    with contextlib.suppress(StoreError, ArgumentError):  # The training that needs them reports the error.
        _placed(staging, directory, list(archives.items()))
    return archives


def unpack_overflow(archive: Path, directory: Path, time_ms: int) -> list[Path]:
    """Extract the tar archive into which a worker packed excess artifacts. Raises ArgumentError, OSError."""
    paths: list[Path] = []
    try:
        with tarfile.open(archive, "r:") as tar:
            for member in tar:
                name = FileName.of(member.name)
                if name is None or member.type != tarfile.REGTYPE or not (content := tar.extractfile(member)):
                    raise tarfile.ReadError(
                        f"{member.name!r} in the artifact archive is not a regular file with a valid name"
                    )
                if name.text == VIEWER_FILE:
                    continue  # Archives that release 0.4 has stored hold it among the games.
                paths.append(directory / str(len(paths)) / name.text)
                paths[-1].parent.mkdir()
                with paths[-1].open("xb") as file:
                    shutil.copyfileobj(content, file)
                paths[-1].chmod(0o444)
    except tarfile.TarError as error:
        raise ArgumentError(f"/config/files: {OVERFLOW_NAME} is not an archive of artifacts: {error}") from None
    for path, time_ns in zip(paths, _times_of(time_ms, len(paths)), strict=True):
        os.utime(path, ns=(time_ns, time_ns))
    return paths


def _write_list(target: Path, files: Files, paths: Mapping[str, list[str]]) -> list[str]:
    """Write one path on each line, and return the files that have none."""
    target.parent.mkdir(mode=0o700, exist_ok=True)
    with target.open("wb") as file:
        for sha256, _ in files:
            file.writelines(os.fsencode(os.path.abspath(path)) + b"\n" for path in paths.get(sha256, ()))
    return [sha256 for sha256, _ in files if sha256 not in paths]
