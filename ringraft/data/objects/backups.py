"""The backups in the store, each with the list of the files that it refers to.

A backup is a list of *parts*, which it shares with the earlier backups of its folder as far as they are equal. The list
is written last, so a backup that is interrupted does not exist. A part's key has the name of the backup that uploaded
it, so one that is uploaded again never meets the deletion of its earlier copy. Earlier releases stored a backup as one
file, under the key that now has the list.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import zlib
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple, Protocol

import msgspec

from ringraft.base.atomic_file import write_durably
from ringraft.data.objects.access import Access
from ringraft.data.objects.bucket import Bucket, NoSuchKey, StoreFault
from ringraft.data.objects.layout import FOLDER

TIME: Final = "%Y%m%dT%H%M%S.%fZ"
KEY: Final = re.compile(r"(?:\A|/)([0-9a-f]{12}-[0-9a-f]{12})/backups/(\d{8}T\d{6}\.\d{6}Z)\.(backup|files)\Z")
HASH_BYTES: Final = 32
HASHES_AT_ONCE: Final = 4096
LIST_MAGIC: Final = b"ringlist"
PART_KEY: Final = re.compile(r"/parts/(\d{8}T\d{6}\.\d{6}Z)-[0-9a-f]{64}\Z")
PARTS_AT_ONCE: Final = 8
"""Parts that a restore downloads side by side."""
DELETED_AT_ONCE: Final = 1000


class Part(NamedTuple):
    """A part of a backup that is being written."""

    kind: int
    sha256: bytes
    content: bytes | None
    """May be None if the store has the part."""


class StoredPart(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """An entry of a backup's list."""

    kind: int
    sha256: bytes
    size_bytes: int
    uploaded_by: str

    def key(self, folder: str) -> str:
        return f"{folder}/parts/{self.uploaded_by}-{self.sha256.hex()}"


class Joiner(Protocol):
    """Turns the parts of a backup into its file (``rescue.backup.Writer``)."""

    def part(self, kind: int, sha256: bytes, content: bytes) -> bytes | None: ...

    def end(self) -> bytes: ...


class DamagedList(StoreFault):
    """A backup's list of parts cannot be decoded."""


@dataclass(frozen=True, slots=True, order=True)
class Backup:
    """A backup in the store. Backups sort by the time at which they were made."""

    name: str
    folder: str
    size_bytes: int = 0
    """0 if only its list of files exists, because it is still being written or was given up."""

    @property
    def key(self) -> str:
        return f"{self.folder}/backups/{self.name}.backup"

    @property
    def files_key(self) -> str:
        return f"{self.folder}/backups/{self.name}.files"

    @property
    def made_wall_s(self) -> float:
        return datetime.strptime(self.name, TIME).replace(tzinfo=UTC).timestamp()


def new_backup(folder: str, now_wall_s: float) -> Backup:
    return Backup(datetime.fromtimestamp(now_wall_s, UTC).strftime(TIME), folder)


async def backups_in(bucket: Bucket, folder: str) -> list[Backup]:
    """The backups in a folder, oldest first."""
    sizes: dict[str, int] = {}
    async for one in bucket.objects(f"{folder}/backups"):
        if (key := KEY.search(one.key)) is not None:
            sizes[key[2]] = one.size_bytes if key[3] == "backup" else sizes.get(key[2], 0)
    return sorted(Backup(name, folder, size) for name, size in sizes.items())


async def read_parts(bucket: Bucket, backup: Backup) -> list[StoredPart] | None:
    """A backup's list of parts. None if the backup is one file. Raises NoSuchKey, also if it is deleted meanwhile."""
    if await bucket.read_range(backup.key, 0, len(LIST_MAGIC)) != LIST_MAGIC:
        return None
    packed = b"".join([chunk async for chunk in bucket.chunks(backup.key)])
    try:
        return await asyncio.to_thread(_decode_list, packed)
    except (zlib.error, msgspec.DecodeError) as error:
        raise DamagedList(f"{backup.key} is damaged ({error}); delete it from the store, or use another") from None


def _decode_list(packed: bytes) -> list[StoredPart]:
    return msgspec.msgpack.decode(zlib.decompress(packed[len(LIST_MAGIC) :]), type=list[StoredPart])


class PartStore:
    """Writes and deletes the parts of backups, for one term of a leader."""

    def __init__(self, bucket: Bucket) -> None:
        self._bucket = bucket
        self._unlisted: list[StoredPart] = []
        """Parts that were uploaded for backups which then failed. The next backup goes on from there."""
        self._lists: dict[Backup, frozenset[StoredPart]] = {}
        self._parts: dict[StoredPart, StoredPart] = {}
        """The lists share their equal entries."""
        self.stored: dict[bytes, StoredPart] = {}
        """The parts that the backup which is being written need not upload."""

    async def _parts_of(self, backup: Backup) -> frozenset[StoredPart]:
        if backup not in self._lists:
            listed = await read_parts(self._bucket, backup) or ()
            self._lists[backup] = frozenset(self._parts.setdefault(part, part) for part in listed)
        return self._lists[backup]

    async def begin(self, folder: str, earlier: Sequence[Backup]) -> None:
        """Find the parts of the ``earlier`` backups that the store really has."""
        sizes = {one.key: one.size_bytes async for one in self._bucket.objects(f"{folder}/parts")}
        known = set(self._unlisted)
        for backup in earlier:
            with contextlib.suppress(DamagedList):
                known |= await self._parts_of(backup)
            await asyncio.sleep(0)
        self.stored = {part.sha256: part for part in known if sizes.get(part.key(folder)) == part.size_bytes}

    async def add(self, backup: Backup, part: Part) -> tuple[StoredPart, int]:
        """Upload a part, unless it is stored. Returns its entry and the bytes uploaded."""
        if (known := self.stored.get(part.sha256)) is not None and known.kind == part.kind:
            return known, 0
        assert part.content is not None
        new = StoredPart(part.kind, part.sha256, len(part.content), backup.name)
        await self._bucket.write(new.key(backup.folder), part.content)
        self.stored[part.sha256] = new
        self._unlisted.append(new)
        return new, new.size_bytes

    async def commit(self, backup: Backup, parts: Sequence[StoredPart]) -> int:
        """Write the list that makes the backup exist, and return its size."""
        packed = LIST_MAGIC + await asyncio.to_thread(lambda: zlib.compress(msgspec.msgpack.encode(parts)))
        await self._bucket.write(backup.key, packed)
        self._unlisted, self.stored = [], {}
        return len(packed)

    async def delete(self, folder: str, old: Sequence[Backup], kept: Sequence[Backup], abandoned: Backup) -> None:
        """Delete the ``old`` backups of a folder, and their parts that none of its ``kept`` backups has.

        Parts of no backup go too if they are older than ``abandoned``. Until then a deposed leader may list them.
        """
        freed: set[StoredPart] = set()
        for backup in (one for one in old if one.size_bytes):
            with contextlib.suppress(DamagedList, NoSuchKey):
                freed |= await self._parts_of(backup)
        await self._bucket.delete([one.key for one in old])
        await self._bucket.delete([one.files_key for one in old])
        needed: set[StoredPart] = set()
        for backup in kept:
            needed |= await self._parts_of(backup)
            await asyncio.sleep(0)
        needed_keys, freed_keys = ({part.key(folder) for part in parts} for parts in (needed, freed - needed))
        garbage = [
            one.key
            async for one in self._bucket.objects(f"{folder}/parts")
            if one.key not in needed_keys
            and (name := PART_KEY.search(one.key)) is not None
            and (one.key in freed_keys or name[1] < abandoned.name)
        ]
        for first in range(0, len(garbage), DELETED_AT_ONCE):
            await self._bucket.delete(garbage[first : first + DELETED_AT_ONCE])
        self._lists = {one: parts for one, parts in self._lists.items() if one.folder != folder or one in kept}
        self._parts = {part: part for part in set().union(*self._lists.values())}


async def write_files(bucket: Bucket, backup: Backup, files: Iterable[str]) -> int:
    """Write the list of the files that a backup refers to: their hashes, 32 bytes each. Returns its size."""
    left, packed = iter(files), bytearray()
    while some := "".join(islice(left, HASHES_AT_ONCE)):
        packed += bytes.fromhex(some)
        await asyncio.sleep(0)
    await bucket.write(backup.files_key, bytes(packed))
    return len(packed)


async def read_files(bucket: Bucket, backup: Backup, cache: Path) -> AsyncIterator[list[str]]:
    """Yield the hashes that a backup refers to, in batches. The list is downloaded into ``cache`` once."""
    path = cache / f"{backup.folder}-{backup.name}"
    try:
        packed: bytes | None = await asyncio.to_thread(path.read_bytes)
    except OSError:
        packed = await bucket.read(backup.files_key)
        if packed is not None:
            await asyncio.to_thread(_cache, path, packed)
    if packed is None or len(packed) % HASH_BYTES:
        raise StoreFault(f"{backup.files_key} is missing or damaged; delete {backup.key} and it from the store")
    for first in range(0, len(packed), HASHES_AT_ONCE * HASH_BYTES):
        yield packed[first : first + HASHES_AT_ONCE * HASH_BYTES].hex(" ", HASH_BYTES).split()
        await asyncio.sleep(0)


def _cache(path: Path, packed: bytes) -> None:
    with contextlib.suppress(OSError):  # Without room, the list is downloaded again next time.
        path.parent.mkdir(exist_ok=True, mode=0o700)
        write_durably(path, packed)


def prune_cache(cache: Path, kept: Iterable[Backup]) -> None:
    """Delete the cached lists of all other backups. Blocks on the disk."""
    names = {f"{one.folder}-{one.name}" for one in kept}
    for path in cache.glob("*"):
        if path.name not in names:
            path.unlink(missing_ok=True)


async def find_backups(access: Access) -> tuple[Bucket, list[Backup]]:
    """The whole backups under a store's prefix or in one cluster's folder, or the one that is named, newest first.

    Raises StoreFault, also if there is none.
    """
    named, (parent, _, last) = KEY.search(access.prefix), access.prefix.rpartition("/")
    prefix = access.prefix[: named.start()] if named else parent if FOLDER.match(last) else access.prefix
    bucket = Bucket(replace(access, prefix=prefix))
    folders = [named[1]] if named else [last] if FOLDER.match(last) else filter(FOLDER.match, await bucket.folders())
    found = [one for folder in folders for one in await backups_in(bucket, folder) if one.size_bytes]
    if not (found := [one for one in found if named is None or one.name == named[2]]):
        fix = "'ringraft backup list' with the value of the cluster's data.store gives each backup's URL"
        raise StoreFault(f"there is no backup at {access.url}; {fix}")
    return bucket, sorted(found, reverse=True)


async def download_newest(access: Access, to: Path, joiner: Joiner, progress: Callable[[int, int], None]) -> str:
    """Download the newest backup that ``find_backups`` finds, and return its URL.

    Raises OSError, and StoreFault also for backups of several clusters: a drill's may be newer than the original's.
    """
    bucket, found = await find_backups(access)
    newest = sorted({one.folder: one for one in reversed(found)}.values())
    if len(newest) > 1:
        choices = "; ".join([await _describe(bucket, backup) for backup in newest])
        raise StoreFault(f"{access.url} has backups of several clusters; give one of these: {choices}")
    with await asyncio.to_thread(to.open, "wb") as file:
        async for chunk, done_bytes, total_bytes in _file_of(bucket, newest[0], joiner):
            await asyncio.to_thread(file.write, chunk)
            progress(done_bytes, total_bytes)
    return f"{bucket.access.url}/{newest[0].key}"


class BackupSource(msgspec.Struct):
    """The fields of a backup's header that tell clusters apart."""

    cluster_id: str
    node_id: str
    generation: int


async def maker_of(bucket: Bucket, backup: Backup) -> BackupSource | None:
    """None if the backup is damaged, or is of an earlier format."""
    with contextlib.suppress(DamagedList, NoSuchKey, msgspec.DecodeError):
        if parts := await read_parts(bucket, backup):
            return msgspec.msgpack.decode(await bucket.read(parts[0].key(backup.folder)) or b"", type=BackupSource)
    return None


async def choose_backups(access: Access, cluster_id: str | None) -> tuple[Bucket, list[Backup]]:
    """The backups that a URL names, oldest first: one, or those of one folder. Raises StoreFault.

    Under a whole store, ``cluster_id`` names the folder.
    """
    bucket, whole = await find_backups(access)
    newest = {backup.folder: backup for backup in reversed(whole)}
    if cluster_id is None:
        folders = [] if bucket.access.prefix == access.prefix else list(newest)
        fault = "is a whole store"
    else:
        makers = {folder: await maker_of(bucket, backup) for folder, backup in newest.items()}
        folders = [folder for folder, maker in makers.items() if maker is not None and maker.cluster_id == cluster_id]
        fault = f"has {len(folders)} folders with backups of a cluster {cluster_id}"
    if not folders and bucket.access.prefix != access.prefix:
        fix = "check the URL and --cluster-id against 'ringraft backup list'"
        raise StoreFault(f"{access.url} is not of the cluster {cluster_id}, so nothing was removed; {fix}")
    if len(folders) != 1:
        choices = "; ".join([await _describe(bucket, backup) for backup in newest.values()])
        raise StoreFault(f"{access.url} {fault}, so nothing was removed; give one of these: {choices}")
    return bucket, sorted(backup for backup in whole if backup.folder == folders[0])


async def remove_backups(bucket: Bucket, chosen: Sequence[Backup]) -> None:
    """Delete backups of one folder. Its files stay, because a relative may read them.

    A running leader may be reusing their parts, and deletes the others itself. So parts go only with the last backup.
    """
    folder = chosen[0].folder
    # The lists of files go second, because a backup without its list would stop the relatives' collections.
    await bucket.delete([backup.key for backup in chosen])
    await bucket.delete([backup.files_key for backup in chosen])
    left = await backups_in(bucket, folder)
    if any(backup.size_bytes for backup in left):
        return
    await bucket.delete([unfinished.files_key for unfinished in left])
    async for page in bucket.pages(f"{folder}/parts"):
        await bucket.delete([part.key for part in page])


async def _describe(bucket: Bucket, backup: Backup) -> str:
    """The URL of a backup's folder, and what helps a person to recognise its cluster."""
    facts = f"last backup at {datetime.fromtimestamp(backup.made_wall_s, UTC):%Y-%m-%d %H:%M:%S} UTC"
    if (maker := await maker_of(bucket, backup)) is not None:
        facts = f"cluster {maker.cluster_id}, restores and recoveries: {maker.generation}, {facts} by {maker.node_id}"
    return f"{bucket.access.url}/{backup.folder} ({facts})"


async def _file_of(bucket: Bucket, backup: Backup, joiner: Joiner) -> AsyncIterator[tuple[bytes, int, int]]:
    """Yield a backup's file in pieces, each with the bytes that are downloaded and that are to be."""
    parts, done_bytes = await read_parts(bucket, backup), 0
    if parts is None:
        async for chunk in bucket.chunks(backup.key):
            yield chunk, (done_bytes := done_bytes + len(chunk)), backup.size_bytes
        return
    total_bytes = sum(part.size_bytes for part in parts)
    for first in range(0, len(parts), PARTS_AT_ONCE):
        some = parts[first : first + PARTS_AT_ONCE]
        reads = (bucket.read(part.key(backup.folder)) for part in some)
        for part, content in zip(some, await asyncio.gather(*reads, return_exceptions=True), strict=True):
            if isinstance(content, BaseException):
                raise content
            if content is None or (frame := joiner.part(part.kind, part.sha256, content)) is None:
                fault = f"{part.key(backup.folder)} is {'missing' if content is None else 'damaged'}"
                raise StoreFault(
                    f"{backup.key} cannot be restored: {fault}; name an earlier one from ringraft backup list"
                )
            yield frame, (done_bytes := done_bytes + part.size_bytes), total_bytes
    yield joiner.end(), total_bytes, total_bytes
