"""The backups in the store, each with the list of the files that it refers to."""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import AsyncIterator, Callable, Iterable
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from itertools import islice
from pathlib import Path
from typing import Final

from ringraft.base.atomic_file import write_durably
from ringraft.data.objects.access import Access
from ringraft.data.objects.bucket import Bucket, StoreFault
from ringraft.data.objects.layout import FOLDER, family_of

TIME: Final = "%Y%m%dT%H%M%S.%fZ"
KEY: Final = re.compile(r"(?:\A|/)([0-9a-f]{12}-[0-9a-f]{12})/backups/(\d{8}T\d{6}\.\d{6}Z)\.(backup|files)\Z")
HASH_BYTES: Final = 32
HASHES_AT_ONCE: Final = 4096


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


async def write_files(bucket: Bucket, backup: Backup, files: Iterable[str]) -> None:
    """Write the list of the files that a backup refers to: their hashes, 32 bytes each."""
    left, packed = iter(files), bytearray()
    while some := "".join(islice(left, HASHES_AT_ONCE)):
        packed += bytes.fromhex(some)
        await asyncio.sleep(0)
    await bucket.write(backup.files_key, bytes(packed))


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


async def download_newest(access: Access, to: Path, progress: Callable[[int, int], None]) -> tuple[str, list[str]]:
    """Download the newest backup under a store's prefix or in one cluster's folder, or the backup that is named.

    Returns its URL, and those of the newest backups of the cluster's relatives. Raises StoreFault, OSError.
    """
    named, (parent, _, last) = KEY.search(access.prefix), access.prefix.rpartition("/")
    prefix = access.prefix[: named.start()] if named else parent if FOLDER.match(last) else access.prefix
    bucket = Bucket(replace(access, prefix=prefix))
    folders = [named[1]] if named else [last] if FOLDER.match(last) else filter(FOLDER.match, await bucket.folders())
    newest: list[Backup] = []
    for folder in folders:
        whole = [one for one in await backups_in(bucket, folder) if one.size_bytes]
        newest += [one for one in whole if named is None or one.name == named[2]][-1:]
    newest.sort(reverse=True)
    urls = [f"{bucket.access.url}/{one.key}" for one in newest]
    if not newest:
        raise StoreFault(f"there is no backup at {access.url}; give the value of the cluster's data.store")
    if len({family_of(one.folder) for one in newest}) > 1:
        raise StoreFault(f"{access.url} has backups of several clusters; give one of these: {', '.join(urls)}")
    with await asyncio.to_thread(to.open, "wb") as file:
        async for chunk in bucket.chunks(newest[0].key):
            await asyncio.to_thread(file.write, chunk)
            progress(file.tell(), newest[0].size_bytes)
    return urls[0], urls[1:]
