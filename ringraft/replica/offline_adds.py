"""A disk queue of requests to add work (adds) that a node accepted while the cluster had no quorum.

Each add is one file, written atomically before the caller gets an answer. That answer is not an acknowledgement by the
cluster. The file is deleted when the cluster has answered the add. The add is always sent with the same idempotency
key, so resending it after a crash has no second effect. Keys expire, so an add is not sent once half of the retention
time has passed.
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
"""Maximum number of queued adds. Further ones are refused."""
QUEUED_BYTES_MAX: Final = 256 * 1024 * 1024
"""Maximum total size of their bodies."""
ENDED_MAX: Final = 1_000
"""Number of refused and expired adds that are kept for inspection."""
CLOCK_BACK_MS_MAX: Final = 60_000
"""An add dated further in the future than this means that the clock was set back, so its age is unknown."""
DIRECTORY_MODE: Final = 0o700


class LocalState(StrEnum):
    """The state of an add request queued on this node. A request that the cluster accepted is deleted."""

    QUEUED = "queued"
    REFUSED = "refused"
    EXPIRED = "expired"


class LocalFull(Exception):
    """This node's queue of add requests that wait for a quorum is full."""


class KeyTaken(Exception):
    """A different request is queued with the same idempotency key."""


@dataclass(frozen=True, slots=True)
class LocalAdd:
    """One ``/work/add`` or ``/work/add_batch`` request, with its caller and idempotency key."""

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
    """The error code of the refusal."""
    detail: str = ""
    ended_wall_ms: int | None = None
    was_told: bool = False
    """True once the refusal or expiry has been published as a cluster event."""

    @property
    def call(self) -> tuple[str, str]:
        """(principal, idempotency key), which identifies the request and its retries."""
        return (self.principal, self.key)

    def encoded(self) -> bytes:
        """Encode the request as the content of its file."""
        return json.dumps({"version": 1, **asdict(self)}, allow_nan=False).encode()

    @classmethod
    def decoded(cls, data: bytes) -> LocalAdd:
        """Parse a file's content. Raises ValueError if it is not valid."""
        parts = json.loads(data)
        if not isinstance(parts, dict) or parts.pop("version", None) != 1:
            raise ValueError("the file is not a queued add request of format 1")
        try:
            return cls(**{**parts, "state": LocalState(parts["state"])})
        except (TypeError, KeyError) as error:
            raise ValueError(f"the file is not a valid queued add request: {error}") from error


class LocalAdds:
    """The disk queue of add requests that this node accepted while the cluster had no quorum.

    Changes are serialised, and each is written to disk before it is visible in memory.
    """

    def __init__(self, directory: Path, clock: Clock) -> None:
        self._directory = directory
        self._clock = clock
        self._held: dict[int, LocalAdd] = {}
        """The adds by number, in order. Numbers are not reused."""
        self._since_s: dict[int, float] = {}
        self._calls: dict[tuple[str, str], int] = {}
        self._bytes = 0
        self._last = 0
        self._disk = asyncio.Lock()
        self.changed = asyncio.Event()
        """Set on every change, to wake the task that submits the adds."""

    async def open(self) -> None:
        """Load the add requests that an earlier run queued. Damaged files are renamed. Raises OSError."""
        for found in await asyncio.to_thread(_read, self._directory):
            self._hold(found)

    def __len__(self) -> int:
        """Return the number of add requests that wait to be sent."""
        return len(self._calls)

    def listed(self) -> list[LocalAdd]:
        """Return all add requests stored on this node, oldest first."""
        return list(self._held.values())

    def next(self) -> LocalAdd | None:
        """Return the oldest request that is still to be sent, or whose refusal or expiry is still to be reported."""
        return next((one for one in self._held.values() if one.state is LocalState.QUEUED or not one.was_told), None)

    def is_too_old(self, add: LocalAdd, retention_ms: int) -> bool:
        """Whether a queued request must not be sent: its idempotency key may have expired, or its age is unknown."""
        since_ms = self._clock.wall_ms() - add.taken_wall_ms
        held_ms = (self._clock.monotonic_s() - self._since_s[add.number]) * 1000
        return since_ms < -CLOCK_BACK_MS_MAX or max(since_ms, held_ms) >= retention_ms // 2

    async def take(self, add: LocalAdd) -> LocalAdd:
        """Queue an add request on disk. A retry of a queued request returns the existing entry.

        Raises LocalFull, KeyTaken or OSError. Cancelling the caller does not cancel the write.
        """
        return await asyncio.shield(asyncio.ensure_future(self._take(add)))

    async def _take(self, add: LocalAdd) -> LocalAdd:
        async with self._disk:
            held_key = self._calls.get(add.call)
            if held_key is not None:
                if (self._held[held_key].verb, self._held[held_key].body) != (add.verb, add.body):
                    raise KeyTaken(
                        f"the key {add.key} is already queued on this node with a different request; use a new key"
                    )
                return self._held[held_key]
            if len(self) >= QUEUED_MAX or self._bytes + add.size_bytes > QUEUED_BYTES_MAX:
                raise LocalFull(
                    f"{len(self)} add requests ({self._bytes} bytes) are already queued on this node; the limit is "
                    f"{QUEUED_MAX} requests or {QUEUED_BYTES_MAX} bytes"
                )
            numbered = replace(add, number=self._last + 1)
            await self._write(numbered)
            self._hold(numbered)
            return numbered

    async def end(self, add: LocalAdd, state: LocalState, code: str, detail: str) -> None:
        """Mark a queued add request as refused or expired. It stays available for inspection."""
        ended = replace(add, state=state, code=code, detail=detail, ended_wall_ms=self._clock.wall_ms())
        async with self._disk:
            await self._write(ended)
            self._settle(add)
            self._held[ended.number] = ended
            ends = [one for one in self.listed() if one.state is not LocalState.QUEUED]
            for old in ends[:-ENDED_MAX]:
                await asyncio.to_thread(self._path(old).unlink, True)
                self._forget(old)

    async def mark_published(self, add: LocalAdd) -> None:
        """Record that the cluster has emitted the event about this request's refusal or expiry."""
        published = replace(add, was_told=True)
        async with self._disk:
            await self._write(published)
            self._held[published.number] = published

    async def remove(self, add: LocalAdd) -> None:
        """Delete a queued request that the cluster accepted. After a crash just before, it is sent once more."""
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
        """Stop counting a request against the limits on the number and size of queued requests."""
        if add.state is LocalState.QUEUED:
            self._calls.pop(add.call, None)
            self._bytes -= add.size_bytes


def _read(directory: Path) -> list[LocalAdd]:
    directory.mkdir(parents=True, exist_ok=True, mode=DIRECTORY_MODE)
    for leftover in directory.glob("*.tmp"):
        leftover.unlink()
    adds = []
    for path in sorted(directory.glob("*.json")):
        try:
            add = LocalAdd.decoded(path.read_bytes())
            if path.stem != f"{add.number:016d}":
                raise ValueError(f"the file name does not match the request's number {add.number}")
        except ValueError as error:
            # Keep the file for inspection. It was written atomically, so this is not a torn write.
            path.rename(path.with_suffix(".damaged"))
            log.error(
                "the file of a queued add request is damaged action=local_damaged file=%s error=%s", path.name, error
            )
            continue
        adds.append(add)
    sync_directory(directory)
    return adds
