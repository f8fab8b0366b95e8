"""The leader's list of the files in one folder of the store. It is a cache: a new leader lists the store again."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from ringraft.data.objects.bucket import Bucket
from ringraft.data.objects.layout import CHECKPOINT, FILE_KEY, USED

LISTS_AT_ONCE: Final = 4
SHARD: Final = re.compile(r"[0-9a-f]{2}\Z")
_FIELD_BITS: Final = 40
"""An entry is packed into one integer, which takes little memory and which the garbage collector does not visit."""


class Entry(NamedTuple):
    """A stored file."""

    size_bytes: int
    used_wall_s: int
    """When it was last uploaded."""
    has_note: bool = False
    is_checkpoint: bool = False

    def packed(self) -> int:
        return (self.size_bytes << _FIELD_BITS | self.used_wall_s) << 2 | self.has_note << 1 | self.is_checkpoint

    @classmethod
    def unpacked(cls, packed: int) -> Entry:
        size_bytes, used_wall_s = divmod(packed >> 2, 1 << _FIELD_BITS)
        return cls(size_bytes, used_wall_s, bool(packed & 2), bool(packed & 1))


class Index:
    """The files of one folder, in 256 shards, so that no step on the event loop touches more than one of them."""

    def __init__(self, folder: str) -> None:
        self.folder = folder
        self.is_listed = False
        self._shards: list[dict[bytes, int]] = [{} for _ in range(256)]
        self._bytes = [0] * 256
        self._changed: dict[int, set[bytes]] = {}
        """For each shard that is being listed, the files that were added or dropped meanwhile."""

    def __len__(self) -> int:
        return sum(map(len, self._shards))

    @property
    def size_bytes(self) -> int:
        return sum(self._bytes)

    def get(self, sha256: str) -> Entry | None:
        name = bytes.fromhex(sha256)
        packed = self._shards[name[0]].get(name)
        return None if packed is None else Entry.unpacked(packed)

    def set(self, sha256: str, entry: Entry | None) -> None:
        """Record a file, or with None that it is gone."""
        name = bytes.fromhex(sha256)
        shard = self._shards[name[0]]
        self._bytes[name[0]] -= Entry.unpacked(shard.pop(name, 0)).size_bytes
        if entry is not None:
            shard[name] = entry.packed()
            self._bytes[name[0]] += entry.size_bytes
        if name[0] in self._changed:
            self._changed[name[0]].add(name)

    def shards(self) -> Iterator[list[tuple[str, Entry]]]:
        for number in range(256):
            yield [(name.hex(), Entry.unpacked(packed)) for name, packed in self._shards[number].items()]

    async def list(self, bucket: Bucket) -> None:
        """Replace the entries by what the store has now. Raises StoreFault."""
        known = {number for number, shard in enumerate(self._shards) if shard}
        listed = {int(name, 16) for name in await bucket.folders(f"{self.folder}/files") if SHARD.match(name)}
        left = iter(sorted(known | listed))

        async def list_some() -> None:
            for number in left:
                self._changed[number] = set()
                try:
                    await self._list_shard(bucket, number)
                finally:
                    del self._changed[number]

        for outcome in await asyncio.gather(*(list_some() for _ in range(LISTS_AT_ONCE)), return_exceptions=True):
            if outcome is not None:
                raise outcome
        self.is_listed = True

    async def _list_shard(self, bucket: Bucket, number: int) -> None:
        found: dict[bytes, int] = {}
        whole = set()
        async for one in bucket.objects(f"{self.folder}/files/{number:02x}"):
            if (key := FILE_KEY.search(one.key)) is None or (name := bytes.fromhex(key[1]))[0] != number:
                continue
            entry = Entry.unpacked(found.get(name, 0))
            found[name] = Entry(
                entry.size_bytes + (0 if key[2] in (USED, CHECKPOINT) else one.size_bytes),
                max(entry.used_wall_s, int(one.stored_wall_s)),
                entry.has_note or key[2] == USED,
                entry.is_checkpoint or key[2] == CHECKPOINT,
            ).packed()
            if key[2] is None:
                whole.add(name)
        before, changed = self._shards[number], self._changed[number]
        shard = {name: found[name] for name in whole - changed} | {
            name: before[name] for name in changed & before.keys()
        }
        self._shards[number] = shard
        self._bytes[number] = sum(packed >> _FIELD_BITS + 2 for packed in shard.values())
