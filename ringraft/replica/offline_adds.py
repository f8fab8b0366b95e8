"""Adds that a node keeps for a majority that is away: one file each, oldest first.

A file is whole or not there, and is there before the caller is told. It goes once the cluster has
answered the add, which is sent with one key however often: a death at any step hands it in once more,
and the key lets it have one effect. So an add must not be handed in when its key may be forgotten:
half of the retention after it was taken at the latest.
"""

from __future__ import annotations

import asyncio
import json
import logging
from dataclasses import asdict, dataclass, replace
from enum import StrEnum
from pathlib import Path
from typing import Any, Final

from ringraft.base.atomic_file import sync_directory, write_durably
from ringraft.base.clock import Clock

log = logging.getLogger(__name__)

QUEUED_MAX: Final = 10_000
"""Adds that wait; beyond it they are refused."""
QUEUED_BYTES_MAX: Final = 256 * 1024 * 1024
"""Of their bodies together."""
ENDED_MAX: Final = 1_000
"""Refused and expired ones that are kept to be looked at; older ones make room."""
CLOCK_BACK_MS_MAX: Final = 60_000
"""A wall clock that shows an add this far in the future has been set back: how old it is, nobody knows."""
DIRECTORY_MODE: Final = 0o700


class LocalState(StrEnum):
    """What became of a local add; one that was taken by the majority is gone."""

    QUEUED = "queued"
    REFUSED = "refused"
    EXPIRED = "expired"


class LocalFull(Exception):
    """This node keeps as many adds as it may."""


class KeyTaken(Exception):
    """The key waits here with another request."""


@dataclass(frozen=True, slots=True)
class LocalAdd:
    """One ``/work/add`` or ``/work/add_batch``, with whom it is from and the key it is sent with."""

    number: int
    verb: str
    body: dict[str, Any]
    key: str
    principal: str
    role: str
    node_id: str | None
    taken_wall_ms: int
    size_bytes: int
    state: LocalState = LocalState.QUEUED
    code: str = ""
    """Why it was refused."""
    detail: str = ""
    ended_wall_ms: int | None = None
    was_told: bool = False
    """The cluster's events tell of its end."""

    @property
    def call(self) -> tuple[str, str]:
        """A repeat of the same call has the same."""
        return (self.principal, self.key)

    def encoded(self) -> bytes:
        """The form on disk."""
        return json.dumps({"version": 1, **asdict(self)}, allow_nan=False).encode()

    @classmethod
    def decoded(cls, data: bytes) -> LocalAdd:
        """Raises ValueError for anything that ``encoded`` did not make."""
        parts = json.loads(data)
        if not isinstance(parts, dict) or parts.pop("version", None) != 1:
            raise ValueError("not a local add of version 1")
        try:
            return cls(**{**parts, "state": LocalState(parts["state"])})
        except (TypeError, KeyError) as error:
            raise ValueError(f"not a local add: {error}") from error


class LocalAdds:
    """The adds kept. A change is on the disk before it is in here; changes go one after the other."""

    def __init__(self, directory: Path, clock: Clock) -> None:
        self._directory = directory
        self._clock = clock
        self._held: dict[int, LocalAdd] = {}
        """By number, in their order: a file's number never comes again."""
        self._since_s: dict[int, float] = {}
        self._calls: dict[tuple[str, str], int] = {}
        self._bytes = 0
        self._last = 0
        self._disk = asyncio.Lock()
        self.changed = asyncio.Event()
        """Set by every change, for whoever hands in."""

    async def open(self) -> None:
        """Read what an earlier life kept; what is no local add is set aside. Raises OSError."""
        for found in await asyncio.to_thread(_read, self._directory):
            self._hold(found)

    def __len__(self) -> int:
        """How many wait for a majority."""
        return len(self._calls)

    def listed(self) -> list[LocalAdd]:
        """All that are kept, the oldest first."""
        return list(self._held.values())

    def next(self) -> LocalAdd | None:
        """The oldest that waits, or whose end was not told."""
        return next((one for one in self._held.values() if one.state is LocalState.QUEUED or not one.was_told), None)

    def is_too_old(self, add: LocalAdd, retention_ms: int) -> bool:
        """Whether it may no longer be handed in: its key may be forgotten, or nobody knows how old it is."""
        since_ms = self._clock.wall_ms() - add.taken_wall_ms
        held_ms = (self._clock.monotonic_s() - self._since_s[add.number]) * 1000
        return since_ms < -CLOCK_BACK_MS_MAX or max(since_ms, held_ms) >= retention_ms // 2

    async def take(self, add: LocalAdd) -> LocalAdd:
        """Keep an add, once for each call; returns when it is on the disk.

        Raises LocalFull, KeyTaken, and OSError when it is not kept. Whoever waits may go: it is kept all the same.
        """
        return await asyncio.shield(asyncio.ensure_future(self._take(add)))

    async def _take(self, add: LocalAdd) -> LocalAdd:
        async with self._disk:
            known = self._calls.get(add.call)
            if known is not None:
                if (self._held[known].verb, self._held[known].body) != (add.verb, add.body):
                    raise KeyTaken(f"the key {add.key} waits here with another request: use a new one")
                return self._held[known]
            if len(self) >= QUEUED_MAX or self._bytes + add.size_bytes > QUEUED_BYTES_MAX:
                raise LocalFull(
                    f"{len(self)} adds of {self._bytes} bytes wait here for a majority already; the most are "
                    f"{QUEUED_MAX} of {QUEUED_BYTES_MAX} bytes"
                )
            numbered = replace(add, number=self._last + 1)
            await self._write(numbered)
            self._hold(numbered)
            return numbered

    async def end(self, add: LocalAdd, state: LocalState, code: str, detail: str) -> None:
        """It was refused or came too late; kept to be looked at."""
        ended = replace(add, state=state, code=code, detail=detail, ended_wall_ms=self._clock.wall_ms())
        async with self._disk:
            await self._write(ended)
            self._settle(add)
            self._held[ended.number] = ended
            ends = [one for one in self.listed() if one.state is not LocalState.QUEUED]
            for old in ends[:-ENDED_MAX]:
                await asyncio.to_thread(self._path(old).unlink, True)
                self._forget(old)

    async def told(self, add: LocalAdd) -> None:
        """Its end was told."""
        told = replace(add, was_told=True)
        async with self._disk:
            await self._write(told)
            self._held[told.number] = told

    async def remove(self, add: LocalAdd) -> None:
        """The majority took it; after a crash right here it is handed in once more."""
        async with self._disk:
            await asyncio.to_thread(self._path(add).unlink, True)
            self._forget(add)

    async def _write(self, add: LocalAdd) -> None:
        await asyncio.to_thread(write_durably, self._path(add), add.encoded())

    def _path(self, add: LocalAdd) -> Path:
        return self._directory / f"{add.number:016d}.json"

    def _hold(self, add: LocalAdd) -> None:
        self._held[add.number] = add
        self._since_s.setdefault(add.number, self._clock.monotonic_s())
        self._last = max(self._last, add.number)
        if add.state is LocalState.QUEUED:
            self._calls[add.call] = add.number
            self._bytes += add.size_bytes
        self.changed.set()

    def _forget(self, add: LocalAdd) -> None:
        self._settle(add)
        self._held.pop(add.number, None)
        self._since_s.pop(add.number, None)

    def _settle(self, add: LocalAdd) -> None:
        """It waits no longer."""
        if add.state is LocalState.QUEUED:
            self._calls.pop(add.call, None)
            self._bytes -= add.size_bytes


def _read(directory: Path) -> list[LocalAdd]:
    directory.mkdir(parents=True, exist_ok=True, mode=DIRECTORY_MODE)
    for leftover in directory.glob("*.tmp"):
        leftover.unlink()
    found = []
    for path in sorted(directory.glob("*.json")):
        try:
            add = LocalAdd.decoded(path.read_bytes())
            if path.stem != f"{add.number:016d}":
                raise ValueError(f"its name does not fit its number {add.number}")
        except ValueError as error:
            # Kept for a look: the rename that made the file rules out a torn write.
            path.rename(path.with_suffix(".damaged"))
            log.error("a local add is damaged action=local_damaged file=%s error=%s", path.name, error)
            continue
        found.append(add)
    sync_directory(directory)
    return found
