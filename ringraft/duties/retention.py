"""How long each file stays once nothing refers to it.

No file expires by age unless a retention is set. Files go when somebody deletes their owner (``deletions``), and a run
that lacks space gives up its oldest games and rejected models (``eviction``).

A file's kind is not stored with it. The datasets list the files of games (``game_ages``), and the archive knows
the models and the checkpoints. A file of several kinds gets the longest of their times.
"""

from __future__ import annotations

import math
import sqlite3
from array import array
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol, TypeVar

from ringraft.archive.files import checkpoint_files
from ringraft.archive.outputs import JobOutput, split_hashes, undeleted_outputs
from ringraft.data.fingerprints import among, fingerprint, position, sorted_table
from ringraft.data.store import IDLE_S
from ringraft.duties.game_ages import GameAges, Games
from ringraft.settings.tree import DataSettings
from ringraft.state.tables import Tables
from ringraft.training.history.models import model_files

if TYPE_CHECKING:
    from numpy.typing import NDArray

T = TypeVar("T")

RELEASED_IDLE_S: Final = 15.0
"""A deleted or evicted file goes once it is unused for this long. Whoever uploads the same bytes refers to them by
then, or is a worker that holds its own copy."""
REPORTING_S: Final = 5.0
"""A file seems younger to the leader than it is, by the time that its announcement has taken."""
COPYING_S: Final = 300.0
"""A deleted run's newest files may still be copied for this long. Such copies go after ``IDLE_S``."""


class Archive(Protocol):
    async def read(self, query: Callable[[sqlite3.Connection], T]) -> T: ...


class Released(NamedTuple):
    """The files of one deletion that have no other owner."""

    keys: Sequence[int]
    """Their sorted fingerprints."""
    deleted_wall_ms: int
    stored_files: int
    stored_bytes: int
    disk_bytes: int
    """Both are without the files that an earlier deletion has counted."""

    def retention_s(self, now_wall_ms: int) -> float:
        return released_retention_s(self.deleted_wall_ms, now_wall_ms)


def released_retention_s(released_wall_ms: int, now_wall_ms: int) -> float:
    """Return the age from which a file has not been used since it was deleted or evicted."""
    since_s = (now_wall_ms - released_wall_ms) / 1000
    return min(max(RELEASED_IDLE_S, since_s - REPORTING_S), max(IDLE_S, since_s - COPYING_S))


class Evicted(NamedTuple):
    """What one leader has taken from runs that lacked space."""

    keys: Sequence[int] = ()
    """The sorted fingerprints of the files that are to go now."""
    positions: Mapping[str, int] = {}
    """By run: the position in its dataset up to which games were taken."""
    runs: frozenset[str] = frozenset()
    files: int = 0
    disk_bytes: int = 0
    voter: str = ""
    wall_ms: int = 0
    """The voter that lacked space most recently, and when."""


@dataclass(frozen=True)
class Retention:
    """The retention of each file. It is never changed, so a thread may read it."""

    default_s: float
    others: Mapping[str, float] = field(default_factory=dict)
    last_checkpoints: frozenset[str] = frozenset()
    """The files that a retry of an archived item needs. No newer checkpoint has replaced them."""
    games_s: float = 0.0
    games: Games = field(default_factory=Games)
    released: tuple[tuple[Sequence[int], float], ...] = ()
    """The ``keys`` and the ``retention_s`` of each ``Released``, and of the evicted files."""
    permanent: Sequence[int] = ()
    """The sorted fingerprints of the files that stay until they are deleted."""

    @classmethod
    def longest(cls, settings: DataSettings) -> Retention:
        """What is safe while the kinds of files are unknown."""
        return cls(max(_by_kind(settings).values()))

    def of(self, sha256: str) -> float:
        """The seconds after which the file expires, if nothing refers to it."""
        key = fingerprint(bytes.fromhex(sha256)) if self.released or self.permanent else 0
        if position(self.permanent, key) is not None:
            return math.inf
        seconds = self._of_kind(sha256)
        for table, released_s in self.released:
            if position(table, key) is not None:
                seconds = min(seconds, released_s)
        return seconds

    def _of_kind(self, sha256: str) -> float:
        if (is_within := self.games.is_within(sha256)) is None:
            return max(self.others.get(sha256, self.default_s), self._unknown_s)
        return max(self.games_s if is_within else 0.0, self.others.get(sha256, 0.0))

    def of_all(self, keys: NDArray[Any]) -> NDArray[Any]:
        """For each fingerprint, no more than what ``of`` returns for its file. Call it in a thread."""
        import numpy as np

        seconds = np.full(len(keys), max(self.default_s, self._unknown_s), float)
        seconds[among(self.games.beyond, keys) | among(self._other_keys, keys)] = 0.0
        for table in self.games.within:
            seconds[among(table, keys)] = self.games_s
        for table, _ in self.released:
            seconds[among(table, keys)] = 0.0
        seconds[among(self.permanent, keys)] = math.inf
        return seconds

    @property
    def _unknown_s(self) -> float:
        """The least retention of a file that may be a game."""
        return -math.inf if self.games.is_all else self.games_s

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
    default_s = default_retention_s(settings)
    return {kind: default_s if seconds is None else seconds for kind, seconds in given.items()}


def default_retention_s(settings: DataSettings) -> float:
    return math.inf if settings.retention_s is None else settings.retention_s


def games_retention_s(settings: DataSettings) -> float:
    return _by_kind(settings)["games"]


def treats_games_apart(settings: DataSettings) -> bool:
    """Whether it matters to a file's retention that it is a game."""
    return settings.games_bytes_max is not None or games_retention_s(settings) != default_retention_s(settings)


async def retention(
    tables: Tables, archive: Archive, ages: GameAges, settings: DataSettings, kept: Iterable[str]
) -> Retention:
    """Find each file's retention. ``kept`` are the referenced files. Raises ArchiveBusy."""
    seconds, games = _by_kind(settings), Games()
    checkpoints = frozenset(await archive.read(checkpoint_files))
    permanent = await read_permanent(tables, archive, settings, _sorted_fingerprints)
    if settings.games_bytes_max is None and len(set(seconds.values())) == 1:
        return Retention(seconds["other"], {}, checkpoints, permanent=permanent)
    if treats_games_apart(settings):
        # Both lists are of one moment, so no page is sealed between them.
        pages, live = list(tables.game_pages.values()), [one for one in tables.volumes.values() if not one.is_expired]
        games = await ages.games(pages, live, settings.games_bytes_max, kept)
    others: dict[str, float] = {}
    for kind, files in (("models", await archive.read(model_files)), ("checkpoints", checkpoints)):
        for sha256 in files:
            others[sha256] = max(seconds[kind], others.get(sha256, 0.0))
    return Retention(seconds["other"], others, checkpoints, seconds["games"], games, permanent=permanent)


def keeps_artifacts(output: JobOutput, settings: DataSettings) -> bool:
    """Return whether an archived job's artifacts stay until they are deleted."""
    return settings.retention_s is None and (not output.run or settings.models_retention_s is None)


async def read_permanent(
    tables: Tables, archive: Archive, settings: DataSettings, collect: Callable[[Iterable[bytes]], T]
) -> T:
    """Pass the files that stay until they are deleted to ``collect``, in a thread. Raises ArchiveBusy.

    They are the uploads and the archived jobs' files, unless a retention is set for their kind.
    """
    uploads = list(tables.uploads)

    def files(connection: sqlite3.Connection) -> Iterator[bytes]:
        if settings.retention_s is not None:
            return
        yield from uploads
        for output in undeleted_outputs(connection, tables):
            if keeps_artifacts(output, settings):
                yield from split_hashes(output.artifacts)
            if settings.checkpoints_retention_s is None:
                yield from split_hashes(output.checkpoint)

    return await archive.read(lambda connection: collect(files(connection)))


def _sorted_fingerprints(files: Iterable[bytes]) -> Sequence[int]:
    return sorted_table(array("Q", map(fingerprint, files)))
