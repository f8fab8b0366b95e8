"""One file on its way here, from several places at once: pieces come in any order and are written in theirs.

Nobody knows who was wrong when a file that several have brought does not hash to its name; whoever needs to
know takes it from each of them alone.
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

import aiohttp

from ringraft.base.filenames import FileName
from ringraft.data.files import Files
from ringraft.data.store import CHUNK_BYTES

PIECE_BYTES: Final = 4 * CHUNK_BYTES
"""Sent at once: small enough to arrive within the deadline of a body on a slow link."""
SOURCES_MAX: Final = 4
"""Places asked at once for one file; more would only share this node's link."""
WINDOW_PIECES: Final = 2 * SOURCES_MAX
"""So many pieces may be asked for or in memory behind the first that is not here."""
LATE_S: Final = 3.0
"""Who has nothing else to ask for asks for a piece again that another place has not brought in this time."""


@dataclass(frozen=True, slots=True)
class Place:
    """A node to ask: its URL, and its id where that is known."""

    url: str
    node_id: str | None = None

    @property
    def label(self) -> str:
        """What answers call it."""
        return self.node_id or self.url


class Refused(Exception):
    """A node answered, and not with what was asked for."""


FAULTS: Final = (aiohttp.ClientError, TimeoutError, UnicodeError, Refused)
"""What asking a place may end with: another place is asked then. UnicodeError: its host can be no name."""


class Download:
    """A file of ``size`` bytes, of which the first ``offset`` are here."""

    def __init__(
        self,
        files: Files,
        sha256: str,
        size: int,
        offset: int,
        ask: Callable[[Place, int], Awaitable[bytes]],
        name: FileName | None = None,
    ) -> None:
        """``ask`` gives a place's bytes from an offset on, a whole piece or all that are left. Raises FAULTS."""
        self._files = files
        self._sha256 = sha256
        self._size = size
        self._ask = ask
        self._name = name
        self._written = offset
        self._next = offset
        """Where the first piece begins that nobody was asked for."""
        self._again: list[int] = []
        """Where pieces begin that somebody was asked for and has not brought, as a heap."""
        self._open: dict[int, int] = {}
        """How many places are asked for the piece that begins there."""
        self._came: dict[int, bytes] = {}
        """Pieces behind one that is still on its way."""
        self._moved = asyncio.Condition()
        self.brought_by: set[Place] = set()
        self.faults: dict[Place, str] = {}

    async def run(self, places: Sequence[Place]) -> bool:
        """Bring it, the first places before the others; whether it is whole now. Raises StoreError."""
        left = iter(places)
        drawing = [asyncio.create_task(self._draw(left)) for _ in places[:SOURCES_MAX]]
        all_drawn = asyncio.gather(*drawing)
        whole = asyncio.create_task(self._until_whole())
        try:
            # Who is still asked when the file is whole may never answer.
            await asyncio.wait((all_drawn, whole), return_when=asyncio.FIRST_COMPLETED)
            if all_drawn.done():
                all_drawn.result()
        finally:
            for task in (*drawing, whole):
                task.cancel()
            await asyncio.gather(*drawing, all_drawn, whole, return_exceptions=True)
        return self._is_whole

    @property
    def _is_whole(self) -> bool:
        return self._written >= self._size

    async def _until_whole(self) -> None:
        async with self._moved:
            await self._moved.wait_for(lambda: self._is_whole)

    async def _draw(self, places: Iterator[Place]) -> None:
        """Bring pieces from one place, and from the next one left once that place fails."""
        for place in places:
            while (start := await self._turn()) is not None:
                try:
                    piece = await self._ask(place, start)
                except FAULTS as fault:
                    self.faults[place] = str(fault) or type(fault).__name__
                    await self._failed(start)
                    break
                self.brought_by.add(place)
                await self._take(start, piece)
            else:
                return

    async def _turn(self) -> int | None:
        """Where the next piece to ask for begins, once there is one; None when the file is whole."""
        is_late = False
        async with self._moved:
            while not self._is_whole:
                start = self._wanted(is_late=is_late)
                if start is not None:
                    self._open[start] = self._open.get(start, 0) + 1
                    return start
                try:
                    async with asyncio.timeout(LATE_S):
                        await self._moved.wait()
                except TimeoutError:
                    is_late = True
        return None

    def _wanted(self, *, is_late: bool) -> int | None:
        if self._again:
            return heapq.heappop(self._again)
        if self._next < min(self._size, self._written + WINDOW_PIECES * PIECE_BYTES):
            self._next += PIECE_BYTES
            return self._next - PIECE_BYTES
        return min((start for start, asked in self._open.items() if asked == 1), default=None) if is_late else None

    async def _failed(self, start: int) -> None:
        async with self._moved:
            if start in self._open:
                self._open[start] -= 1
                if not self._open[start]:
                    del self._open[start]
                    heapq.heappush(self._again, start)
            self._moved.notify_all()

    async def _take(self, start: int, piece: bytes) -> None:
        async with self._moved:
            if self._open.pop(start, None) is None:
                return  # Somebody else was quicker.
            self._came[start] = piece
            while (following := self._came.pop(self._written, None)) is not None:
                taken = await self._files.append(self._sha256, self._written, self._size, following, self._name)
                self._written = taken.offset
            self._moved.notify_all()
