"""Downloads items' artifacts into a directory. Their names come from users' programs, so they are sanitised first."""

from __future__ import annotations

import asyncio
import hashlib
import io
import itertools
import os
import shutil
import tarfile
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ringraft.base.filenames import OVERFLOW_NAME, PACK_NAME, safe_name
from ringraft.base.mac_files import path_key
from ringraft.base.scratch import scratch_directory
from ringraft.client import checkpoints, presigned
from ringraft.client.cluster import Client
from ringraft.client.destination import Destination, Place
from ringraft.client.errors import ApiError, TransferError
from ringraft.client.items import Items, require_content
from ringraft.client.small_files import SMALL_FILE_BYTES_MAX, fetch_many, read_batches
from ringraft.client.transfer import SHA256, Progress, get_file, hash_file
from ringraft.items import saved_output
from ringraft.items.saved_output import VERSION_OF, SavedFile, listing_hash

if TYPE_CHECKING:
    from ringraft.responses.play import SampledItem
    from ringraft.responses.work import WorkItem

DOWNLOADS_AT_ONCE: Final = 32
"""Each has a file and a connection open, and macOS allows a process 256."""
SAVES_TRIED: Final = 5
"""A running job may replace its saved output during a download, which then goes on with the new one."""

Entry = Mapping[str, Any]


class _Paths:
    """Assigns each artifact of an item a unique path inside one directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._files: set[str] = set()
        self._directories: set[str] = set()
        self._hashes: dict[str, str] = {}

    def has(self, name: str, sha256: str) -> bool:
        return self._hashes.get(name) == sha256

    def take_for(self, name: str, sha256: str, rank: int) -> Path | None:
        """Like ``take``. If a lower rank has the name, the file goes below ``rank-N/``, or is left out if equal."""
        if rank and name in self._hashes:
            return None if self.has(name, sha256) else self.take(f"rank-{rank}/{name}", sha256)
        return self.take(name, sha256)

    def take(self, name: str, sha256: str = "") -> Path:
        """Reserve a path for ``name``, without ``..`` or a leading ``/``. A duplicate gets a number: ``model.2.pt``."""
        self._hashes.setdefault(name, sha256)
        *parents, last = [part for part in map(safe_name, name.split("/")) if part] or ["artifact"]
        path = self._directory
        for part in parents:
            path = next(free for free in _numbered(path, part) if path_key(free) not in self._files)
            self._directories.add(path_key(path))
        path = next(free for free in _numbered(path, last) if self._is_free(free))
        self._files.add(path_key(path))
        return path

    def _is_free(self, path: Path) -> bool:
        key = path_key(path)
        return key not in self._files and key not in self._directories


def _numbered(directory: Path, name: str) -> Iterator[Path]:
    yield directory / name
    stem, dot, extension = name.partition(".")
    for number in itertools.count(2):
        yield directory / safe_name(f"{stem}.{number}{dot}{extension}")


@dataclass(frozen=True, slots=True)
class Artifact:
    """An artifact of an item, and the local path that it is saved to."""

    work_id: str
    name: str
    sha256: str
    size_bytes: int
    path: Path
    unpack_to: _Paths | None = None
    """The destination for unpacking this artifact.

    Set only for a pack: a tar archive of files for which the item's list had no room.
    """
    rank: int = 0

    def prepare(self, destination: Destination) -> Place:
        return destination.prepare(self.path, self.sha256, self.size_bytes)


class Downloaded(NamedTuple):
    saved: list[Artifact]
    warnings: list[str]
    fault: str | None
    """Says which files were not saved, if any."""


def unfinished(items: Iterable[WorkItem], saved: Iterable[Artifact]) -> list[str]:
    """The ids of the items that did not complete and have a file among ``saved``."""
    return sorted({item["work_id"] for item in items if item["state"] != "COMPLETED"} & {one.work_id for one in saved})


def unfinished_note(work_ids: list[str]) -> str:
    names = ", ".join(work_ids[:5]) + (f" and {len(work_ids) - 5} more" if len(work_ids) > 5 else "")
    return f"the files of {names} are from attempts that did not complete, and may be unfinished"


def downloadable(item: WorkItem) -> WorkItem:
    """Return ``item``. Raises TransferError unless it is completed, or an attempt has left files."""
    require_content(item)
    has_files = item.get("partial_artifacts") or listing_hash(item) is not None or has_last_checkpoint(item)
    if item["state"] != "COMPLETED" and not has_files:
        hint = f"; for its checkpoint, run ringraft work download {item['work_id']} --checkpoint"
        raise TransferError(
            f"item {item['work_id']} is {item['state']}; only a completed item has artifacts, "
            f"and no attempt has left any{hint if item.get('checkpoint') else ''}"
        )
    return item


def has_last_checkpoint(item: WorkItem) -> bool:
    """Whether an item has ended with a checkpoint, which is then a part of what it has left."""
    return item["state"] in ("FAILED", "CANCELLED") and bool(item.get("checkpoint"))


async def group_items(client: Client, group: str) -> list[WorkItem]:
    """The items of a group, including archived ones. Raises TransferError when there are none."""
    items: dict[str, WorkItem] = {}
    # Read the queue first, so that an item that is archived between the two reads is still found.
    for item in [
        *await Items(client).all(group=group, consistency="leader"),
        *await Items(client).history(group=group),
    ]:
        items.setdefault(item["work_id"], item)
    if not items:
        raise TransferError(f"there is no item in the group {group}")
    return list(items.values())


def plan(items: Iterable[WorkItem], to: Path, *, by_item: bool) -> list[Artifact]:
    """List the artifacts of ``items`` with their local paths. Entries without a SHA-256, such as URLs, are skipped."""
    wanted: list[Artifact] = []
    for item, directory in _directories(items, to, by_item=by_item):
        wanted += _plan_item(item["work_id"], _entries(item), _Paths(directory))
    return wanted


def _directories(items: Iterable[WorkItem], to: Path, *, by_item: bool) -> Iterator[tuple[WorkItem, Path]]:
    paths = _Paths(to)
    for item in items:
        require_content(item)
        yield item, paths.take(safe_name(item["work_id"]) or "item") if by_item else to


def _entries(item: WorkItem) -> list[Entry]:
    return _stored_entries(item["artifacts"] or item.get("partial_artifacts"))


def _stored_entries(listed: object) -> list[Entry]:
    """Return the entries of stored files. A worker may report any JSON value."""
    entries = [entry for entry in listed if isinstance(entry, dict)] if isinstance(listed, list) else []
    return [entry for entry in entries if isinstance(entry.get("sha256"), str) and SHA256.match(entry["sha256"])]


def _rank_of(entry: Entry) -> int:
    """Return the rank of the gang member that has stored the file, if its name may be in a lower rank's pack."""
    rank = entry.get("of_rank")
    return rank if isinstance(rank, int) else 0


def _plan_item(
    work_id: str, entries: Iterable[Entry], paths: _Paths, saved_versions: Collection[tuple[str, str]] = ()
) -> Iterator[Artifact]:
    """``saved_versions`` are the names and hashes in the item's saved output. That has a failed attempt's packs too."""
    for entry in entries:
        sha256, rank = entry["sha256"], _rank_of(entry)
        name = str(entry.get("name") or str(entry.get("path") or sha256).rpartition("/")[2])
        size = entry["bytes"] if isinstance(entry.get("bytes"), int) else 0
        last = name.rpartition("/")[2]
        if PACK_NAME.fullmatch(last) or (last == OVERFLOW_NAME and "packed" in entry):
            if rank or not saved_versions:
                yield Artifact(work_id, name, sha256, size, paths.take(name), paths, rank=rank)
        elif (str(entry.get(VERSION_OF, name)), sha256) in saved_versions:
            continue
        elif (path := paths.take_for(name, sha256, rank)) is not None:
            yield Artifact(work_id, name, sha256, size, path)


def plan_records(sampled: Iterable[SampledItem], to: Path) -> list[Artifact]:
    """Like ``plan``, for the items of ``Models.records``. Each generation gets a directory."""
    wanted: list[Artifact] = []
    for item in sampled:
        directory = _Paths(to / f"{item['generation']:d}").take(safe_name(item["work_id"]) or "item")
        wanted += _plan_item(item["work_id"], _stored_entries(item["artifacts"]), _Paths(directory))
    return wanted


async def folded_note(client: Client, group: str) -> str | None:
    """Say so if ``group_items`` lacks items of a loop, because they were folded."""
    if not group.lower().startswith("loop-") or (until := await Items(client).folded_until(group)) is None:
        return None
    return (
        f"the self-play and match items of {group} until {until} were folded into totals, and are left out; "
        "'ringraft model games GAME --to DIR' has a sample of their records, and 'ringraft dataset export' their games"
    )


async def download_items(
    client: Client, items: Sequence[WorkItem], to: Path, progress: Progress | None, *, by_item: bool, force: bool
) -> Downloaded:
    """Download the artifacts of completed items, and what the others have stored so far.

    That includes the last checkpoint of a failed or cancelled item. Only ``force`` replaces other files in ``to``.
    """
    destination = Destination(to, force=force)
    saved: list[Artifact] = []
    outputs: list[_OutputDownload] = []
    warnings = []
    await asyncio.to_thread(to.mkdir, parents=True, exist_ok=True)
    for item, directory in _directories(items, to, by_item=by_item):
        outputs.append(output := _OutputDownload(client, item, directory, destination, progress))
        if not await output.run():
            destination.missing.append(f"a part of the saved output of {item['work_id']}")
        saved += output.saved
    # A rank's packs are unpacked before the next rank's files get their names.
    for rank in sorted({0, *(_rank_of(entry) for output in outputs for entry in _entries(output.item))}):
        wanted: list[Artifact] = []
        for output in outputs:
            entries = [entry for entry in _entries(output.item) if _rank_of(entry) == rank]
            wanted += _plan_item(output.item["work_id"], entries, output.paths, output.versions)
        saved += await _download(client, wanted, destination, progress)
    for output in (output for output in outputs if has_last_checkpoint(output.item)):
        with scratch_directory(to) as scratch:
            try:
                await checkpoints.download_checkpoint(client, output.item, scratch / checkpoints.DIRECTORY, progress)
            except TransferError as error:  # A lost checkpoint must not hold back the files of other items.
                warnings.append(str(error))
            work_id = output.item["work_id"]
            saved += await asyncio.to_thread(_install_checkpoint, work_id, scratch, output.paths, destination)
    if work_ids := unfinished(items, saved):
        warnings.append(unfinished_note(work_ids))
    return Downloaded(saved, warnings, destination.fault(len(saved)))


def _install_checkpoint(work_id: str, scratch: Path, paths: _Paths, destination: Destination) -> list[Artifact]:
    """Move an unpacked checkpoint among the item's files. A link to one of its files becomes a copy, as in a result."""
    top, saved = scratch.resolve(), []
    found = [Path(parent, name) for parent, _, names in os.walk(top / checkpoints.DIRECTORY) for name in names]
    files = [file for file in sorted(found) if os.path.isfile(file) and file.resolve().is_relative_to(top)]
    for link, target in [(file, file.resolve()) for file in files if file.is_symlink()]:
        link.unlink()
        shutil.copyfile(target, link)
    for file in files:
        name, sha256 = str(file.relative_to(top)), _hash_of(file)
        if paths.has(name, sha256):
            continue  # An attempt that failed after its program had finished has it among its files.
        artifact = Artifact(work_id, name, sha256, file.stat().st_size, paths.take(name))
        if artifact.prepare(destination) is not Place.REFUSED and destination.move(file, artifact.path):
            saved.append(artifact)
    return saved


class _OutputDownload:
    """Downloads the output that is stored with one item's checkpoint."""

    def __init__(
        self, client: Client, item: WorkItem, directory: Path, destination: Destination, progress: Progress | None
    ) -> None:
        self.item = item
        """The item as it was last read. It may have completed meanwhile."""
        self.paths = _Paths(directory)
        self.saved: list[Artifact] = []
        self.versions: set[tuple[str, str]] = set()
        """The name that the program gave each file, and its hash. Those that no node has are not among them."""
        self._client = client
        self._directory = directory
        self._destination = destination
        self._progress = progress
        self._done_bytes = self._total_bytes = 0

    async def run(self) -> bool:
        """Return False if some of it is on no node. The other files are saved then."""
        for _ in range(SAVES_TRIED):
            self.paths, self.saved, self.versions = _Paths(self._directory), [], set()
            if (sha256 := listing_hash(self.item)) is None:
                return True
            with scratch_directory(self._destination.root) as scratch:
                if await self._download(sha256, scratch):
                    return True
            self.item = await Items(self._client).get(self.item["work_id"])
            if listing_hash(self.item) == sha256:
                break
        return False

    async def _download(self, sha256: str, scratch: Path) -> bool:
        fetched = scratch / "fetched"
        if not await self._fetch(sha256, fetched, None):
            return False
        listing = await asyncio.to_thread(saved_output.read_listing, fetched)
        lacking = await asyncio.to_thread(self._find_missing, listing.files)
        targets = {scratch / str(number): file for number, file in enumerate(lacking.values())}
        by_pack = await asyncio.to_thread(saved_output.create_files, targets)
        self._done_bytes, self._total_bytes = 0, sum(listing.packs.get(pack, 0) for pack in by_pack)
        broken: set[Path] = set()
        # The newest packs come first, because the next save is most likely to replace them.
        for pack, placements in reversed(by_pack.items()):
            if await self._fetch(pack, fetched, self._report):
                await asyncio.to_thread(saved_output.unpack, fetched, placements)
            else:
                broken.update(placement.path for placement in placements)
            self._done_bytes += listing.packs.get(pack, 0)
        whole = {path: artifact for path, artifact in zip(targets, lacking, strict=True) if path not in broken}
        await asyncio.to_thread(self._install, whole)
        self.versions -= {(targets[path].name, targets[path].sha256) for path in broken}
        return not broken

    def _find_missing(self, files: Iterable[SavedFile]) -> dict[Artifact, SavedFile]:
        """Give each file its path, and return those that are not there yet."""
        files = saved_output.distinct(files)
        names, lacking = saved_output.result_names((file.name, file.sha256) for file in files), {}
        for file in files:
            name = names[file.name, file.sha256]
            artifact = Artifact(
                self.item["work_id"], name, file.sha256, file.size_bytes, self.paths.take(name, file.sha256)
            )
            self.versions.add((file.name, file.sha256))
            place = artifact.prepare(self._destination)
            if place is Place.PRESENT:
                self.saved.append(artifact)
            elif place is Place.WRITABLE:
                lacking[artifact] = file
        return lacking

    def _install(self, unpacked: Mapping[Path, Artifact]) -> None:
        for path, artifact in unpacked.items():
            if self._destination.move(path, artifact.path):
                self.saved.append(artifact)

    async def _fetch(self, sha256: str, path: Path, progress: Progress | None) -> bool:
        try:
            await get_file(self._client, sha256, path, progress)
        except ApiError as error:
            if error.status != 404:
                raise
            return False
        return True

    def _report(self, part: int, _size: int) -> None:
        if self._progress is not None:
            self._progress(self._done_bytes + part, max(self._total_bytes, self._done_bytes + part))


async def download(
    client: Client, wanted: list[Artifact], to: Path, progress: Progress | None, *, force: bool = False
) -> list[Artifact]:
    """Download the artifacts that are not on disk yet. Raises TransferError for some, after saving the others."""
    destination = Destination(to, force=force)
    await asyncio.to_thread(to.mkdir, parents=True, exist_ok=True)
    saved = await _download(client, wanted, destination, progress)
    if (fault := destination.fault(len(saved))) is not None:
        raise TransferError(fault)
    return saved


async def _download(
    client: Client, wanted: list[Artifact], destination: Destination, progress: Progress | None
) -> list[Artifact]:
    places = await asyncio.to_thread(lambda: {artifact.path: artifact.prepare(destination) for artifact in wanted})
    lacking = [artifact for artifact in wanted if places[artifact.path] is Place.WRITABLE]
    arrived = await _ArtifactDownload(client, lacking, destination, progress).run()
    saved: list[Artifact] = []
    for artifact in wanted:
        if artifact.path in arrived or places[artifact.path] is Place.PRESENT:
            saved += await asyncio.to_thread(_unpack, artifact, destination) if artifact.unpack_to else [artifact]
    return saved


class _ArtifactDownload:
    """Downloads the small artifacts in batches, and then several of the others at a time."""

    def __init__(
        self, client: Client, wanted: list[Artifact], destination: Destination, progress: Progress | None
    ) -> None:
        self._client = client
        self._wanted = wanted
        self._destination = destination
        self._progress = progress
        self._arrived: set[Path] = set()
        self._done_bytes, self._total_bytes = 0, sum(artifact.size_bytes for artifact in wanted)

    async def run(self) -> set[Path]:
        """Return the paths that have their artifacts now. The destination notes why the others do not."""
        small = _by_hash(artifact for artifact in self._wanted if artifact.size_bytes <= SMALL_FILE_BYTES_MAX)
        async for files in read_batches(self._client, {sha256: same[0].size_bytes for sha256, same in small.items()}):
            contents = [(artifact, file.data) for sha256, file in files.items() for artifact in small[sha256]]
            await asyncio.to_thread(self._write, contents)
            self._report(0)
        if others := _by_hash(artifact for artifact in self._wanted if artifact.path not in self._arrived):
            has_store = await presigned.has_store(self._client)
            try:
                await fetch_many(others, lambda sha256: self._fetch(others[sha256], has_store), DOWNLOADS_AT_ONCE)
            except ExceptionGroup as errors:
                raise errors.exceptions[0] from errors.exceptions[0].__cause__
        self._report(0)
        return self._arrived

    def _write(self, contents: Iterable[tuple[Artifact, bytes]]) -> None:
        for artifact, data in contents:
            if self._destination.write(artifact.path, io.BytesIO(data)):
                self._arrived.add(artifact.path)
                self._done_bytes += artifact.size_bytes

    async def _fetch(self, same: list[Artifact], has_store: bool) -> bool:
        """Artifacts with one hash take turns, because in one directory they share their partial file."""
        counted_bytes = 0

        def report(done_bytes: int, _size: int = 0) -> None:
            nonlocal counted_bytes
            self._report(done_bytes - counted_bytes)
            counted_bytes = done_bytes

        for artifact in same:
            counted_bytes = 0
            try:
                with self._destination.noting_errors(artifact.path):
                    await get_file(self._client, artifact.sha256, artifact.path, report, has_store=has_store)
                    self._arrived.add(artifact.path)
            except ApiError as error:
                if error.status != 404:
                    raise
                self._destination.missing.append(f"{artifact.name} of {artifact.work_id}")
            except TransferError as error:
                self._destination.missing.append(f"{artifact.name} of {artifact.work_id}: {error}")
            report(artifact.size_bytes)
        return True

    def _report(self, more_bytes: int) -> None:
        self._done_bytes += more_bytes
        if self._progress is not None:
            self._progress(self._done_bytes, max(self._total_bytes, self._done_bytes))


def _by_hash(artifacts: Iterable[Artifact]) -> dict[str, list[Artifact]]:
    found: dict[str, list[Artifact]] = {}
    for artifact in artifacts:
        found.setdefault(artifact.sha256, []).append(artifact)
    return found


def _hash_of(path: Path) -> str:
    with path.open("rb") as file:
        return hash_file(file)


def _unpack(pack: Artifact, destination: Destination) -> list[Artifact]:
    """Unpack a pack into the folder that it lies in, and delete it. Only uncompressed archives are read."""
    assert pack.unpack_to is not None
    folder, saved = pack.name[: pack.name.rfind("/") + 1], []
    regular: dict[str, tarfile.TarInfo] = {}
    try:
        with tarfile.open(pack.path, "r:") as tar:
            for member in tar:
                if member.isreg() and not member.issparse():
                    regular[member.name] = member
                source = regular.get(member.linkname if member.islnk() else member.name)
                if source is None or (content := tar.extractfile(source)) is None:
                    raise tarfile.ReadError(f"{member.name!r} is not a regular file")
                name, sha256 = folder + member.name, hashlib.file_digest(content, "sha256").hexdigest()  # type: ignore[call-overload]
                if (path := pack.unpack_to.take_for(name, sha256, pack.rank)) is None:
                    continue
                artifact = Artifact(pack.work_id, name, sha256, source.size, path)
                place = artifact.prepare(destination)
                content.seek(0)
                if place is Place.PRESENT or (place is Place.WRITABLE and destination.write(path, content)):
                    saved.append(artifact)
    except tarfile.TarError as error:
        raise TransferError(f"{pack.path} cannot be unpacked: {error}") from None
    pack.path.unlink()
    return saved
