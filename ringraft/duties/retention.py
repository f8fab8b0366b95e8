"""How long each file stays once nothing refers to it.

A file's kind is not stored with it. The datasets list the files of games (``game_ages``), and the archive knows
the models and the checkpoints. Any other file gets ``data.retention_s``. A file of several kinds gets the longest of
their times. The files of deleted runs go sooner (``deletions``).
"""

from __future__ import annotations

import math
import sqlite3
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol, TypeVar

from ringraft.archive.files import checkpoint_files
from ringraft.data.fingerprints import among, fingerprint, position
from ringraft.data.store import IDLE_S
from ringraft.duties.game_ages import GameAges, Games
from ringraft.settings.tree import DataSettings
from ringraft.state.tables import Tables
from ringraft.training.history.models import model_files

if TYPE_CHECKING:
    from numpy.typing import NDArray

T = TypeVar("T")

COPYING_S: Final = 300.0
"""A deleted run's newest files may still be copied for this long. A later use is somebody else's."""


class Archive(Protocol):
    async def read(self, query: Callable[[sqlite3.Connection], T]) -> T: ...


class Released(NamedTuple):
    """The files of one deletion that have no other owner."""

    keys: Sequence[int]
    """Their sorted fingerprints."""
    deleted_wall_ms: int
    stored_files: int
    stored_bytes: int
    """Without the files that an earlier deletion has counted."""

    def retention_s(self, now_wall_ms: int) -> float:
        """Return the age from which such a file has not been used since the deletion."""
        return max(IDLE_S, (now_wall_ms - self.deleted_wall_ms) / 1000 - COPYING_S)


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
    """The ``keys`` and the ``retention_s`` of each ``Released``."""

    @classmethod
    def longest(cls, settings: DataSettings) -> Retention:
        """What is safe while the kinds of files are unknown."""
        return cls(max(_by_kind(settings).values()))

    def of(self, sha256: str) -> float:
        """The seconds after which the file expires, if nothing refers to it."""
        seconds = self._of_kind(sha256)
        key = fingerprint(bytes.fromhex(sha256)) if self.released else 0
        for table, released_s in self.released:
            if position(table, key) is not None:
                seconds = min(seconds, released_s)
        return seconds

    def _of_kind(self, sha256: str) -> float:
        if (is_within := self.games.is_within(sha256)) is None:
            return max(self.others.get(sha256, self.default_s), self._unknown_s)
        return max(self.games_s * is_within, self.others.get(sha256, 0.0))

    def of_all(self, keys: NDArray[Any]) -> NDArray[Any]:
        """For each fingerprint, no more than what ``of`` returns for its file. Call it in a thread."""
        import numpy as np

        seconds = np.full(len(keys), max(self.default_s, self._unknown_s), float)
        seconds[among(self.games.beyond, keys) | among(self._other_keys, keys)] = 0.0
        for table in self.games.within:
            seconds[among(table, keys)] = self.games_s
        for table, _ in self.released:
            seconds[among(table, keys)] = 0.0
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
    return {kind: settings.retention_s if seconds is None else seconds for kind, seconds in given.items()}


def games_retention_s(settings: DataSettings) -> float:
    return _by_kind(settings)["games"]


def treats_games_apart(settings: DataSettings) -> bool:
    """Whether it matters to a file's retention that it is a game."""
    return settings.games_bytes_max is not None or games_retention_s(settings) != settings.retention_s


async def retention(
    tables: Tables, archive: Archive, ages: GameAges, settings: DataSettings, kept: Iterable[str]
) -> Retention:
    """Find each file's retention. ``kept`` are the referenced files. Raises ArchiveBusy."""
    seconds, games = _by_kind(settings), Games()
    checkpoints = frozenset(await archive.read(checkpoint_files))
    if settings.games_bytes_max is None and len(set(seconds.values())) == 1:
        return Retention(settings.retention_s, {}, checkpoints)
    if treats_games_apart(settings):
        # Both lists are of one moment, so no page is sealed between them.
        pages, live = list(tables.game_pages.values()), [one for one in tables.volumes.values() if not one.is_expired]
        games = await ages.games(pages, live, settings.games_bytes_max, kept)
    others: dict[str, float] = {}
    for kind, files in (("models", await archive.read(model_files)), ("checkpoints", checkpoints)):
        for sha256 in files:
            others[sha256] = max(seconds[kind], others.get(sha256, 0.0))
    return Retention(settings.retention_s, others, checkpoints, seconds["games"], games)
