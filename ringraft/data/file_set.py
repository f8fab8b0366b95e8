"""A set of many files' names that is cheap to grow and to drop."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Set
from typing import Final

SHARDS: Final = 4096
NAME_BYTES: Final = 32


class FileSet(Set[str]):
    """SHA-256s in lower-case hex, packed at 32 bytes each.

    After a rollback the state may refer to a million files. Freeing a ``set`` of so many strings blocks the event loop
    for 90 ms.
    """

    def __init__(self, names: Iterable[str] = ()) -> None:
        self._shards: defaultdict[int, bytearray] = defaultdict(bytearray)
        self.update(names)

    def update(self, names: Iterable[str]) -> None:
        """A name of another length is no file's, and is left out."""
        for sha256 in (one for one in names if len(one) == 2 * NAME_BYTES):
            if not _contains(shard := self._shards[hash(sha256) % SHARDS], name := bytes.fromhex(sha256)):
                shard += name

    def __contains__(self, sha256: object) -> bool:
        shard = self._shards.get(hash(sha256) % SHARDS)
        return shard is not None and isinstance(sha256, str) and _contains(shard, bytes.fromhex(sha256))

    def __iter__(self) -> Iterator[str]:
        for shard in self._shards.values():
            yield from shard.hex(" ", NAME_BYTES).split()

    def __len__(self) -> int:
        return sum(map(len, self._shards.values())) // NAME_BYTES


def _contains(shard: bytearray, name: bytes) -> bool:
    at = shard.find(name)
    while at > 0 and at % NAME_BYTES:
        at = shard.find(name, at + 1)
    return at >= 0
