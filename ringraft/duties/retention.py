"""How long each file stays once nothing refers to it.

A file's kind is not stored with it. The datasets list the files of games, and the archive knows the models and the
checkpoints. Any other file gets ``data.retention_s``. A file of several kinds gets the longest of their times.
"""

from __future__ import annotations

import asyncio
import heapq
import sqlite3
from collections.abc import Callable, Container, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

from ringraft.archive.files import checkpoint_files
from ringraft.data.fingerprints import among, fingerprint
from ringraft.settings.tree import DataSettings
from ringraft.state.tables import Tables
from ringraft.state.training import datasets
from ringraft.training.history.models import model_files

if TYPE_CHECKING:
    from numpy.typing import NDArray

T = TypeVar("T")
FILES_AT_ONCE: Final = 1000
"""Files of games that are examined between two yields to the event loop, which takes about two milliseconds."""


class Archive(Protocol):
    async def read(self, query: Callable[[sqlite3.Connection], T]) -> T: ...


@dataclass(frozen=True)
class Retention:
    """The retention of each file. It is never changed, so a thread may read it."""

    default_s: float
    others: Mapping[str, float] = field(default_factory=dict)
    last_checkpoints: frozenset[str] = frozenset()
    """The files that a retry of an archived item needs. No newer checkpoint has replaced them."""

    @classmethod
    def longest(cls, settings: DataSettings) -> Retention:
        """What is safe while the kinds of files are unknown."""
        return cls(max(_by_kind(settings).values()))

    def of(self, sha256: str) -> float:
        """The seconds after which the file expires, if nothing refers to it."""
        return self.others.get(sha256, self.default_s)

    def of_all(self, keys: NDArray[Any]) -> NDArray[Any]:
        """For each fingerprint, no more than what ``of`` returns for its file. Call it in a thread."""
        return self.default_s * ~among(self._other_keys, keys)

    @cached_property
    def _other_keys(self) -> NDArray[Any]:
        import numpy as np

        return np.sort(np.fromiter(map(fingerprint, map(bytes.fromhex, self.others)), np.uint64))


def _by_kind(settings: DataSettings) -> dict[str, float]:
    given = {
        "games": settings.games_retention_s,
        "models": settings.models_retention_s,
        "checkpoints": settings.checkpoints_retention_s,
        "other": None,
    }
    return {kind: settings.retention_s if seconds is None else seconds for kind, seconds in given.items()}


async def retention(tables: Tables, archive: Archive, settings: DataSettings, kept: Container[str]) -> Retention:
    """Find each file's retention. ``kept`` are the referenced files. Raises ArchiveBusy."""
    seconds, limit = _by_kind(settings), settings.games_bytes_max
    checkpoints = frozenset(await archive.read(checkpoint_files))
    if limit is None and len(set(seconds.values())) == 1:
        return Retention(settings.retention_s, {}, checkpoints)
    others: dict[str, float] = {}
    if limit is not None or seconds["games"] != settings.retention_s:
        used_bytes = 0
        for number, (sha256, size_bytes) in enumerate(_newest_games(tables)):
            if sha256 not in kept and sha256 not in others:
                used_bytes += size_bytes
                others[sha256] = seconds["games"] if limit is None or 0 < limit >= used_bytes else 0.0
            if number % FILES_AT_ONCE == 0:
                await asyncio.sleep(0)
    for kind, files in (("models", await archive.read(model_files)), ("checkpoints", checkpoints)):
        for sha256 in files:
            others[sha256] = max(seconds[kind], others.get(sha256, 0.0))
    return Retention(settings.retention_s, others, checkpoints)


def _newest_games(tables: Tables) -> Iterator[tuple[str, int]]:
    """(SHA-256, bytes) of the files of all datasets, newest first."""
    lists = [datasets.newest_first(tables, dataset) for dataset in tables.datasets.values()]
    for one in heapq.merge(*lists, key=lambda one: -one.wall_ms):
        yield from ((sha256.hex(), size_bytes) for sha256, size_bytes in one.files)
