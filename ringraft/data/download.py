"""Downloads one file from several peers in parallel. Pieces arrive in any order and are written sequentially.

A hash mismatch does not show which peer sent bad data. The caller finds out by downloading from one peer at a time.
"""

from __future__ import annotations

import asyncio
import heapq
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

import aiohttp

from ringraft.base.filenames import FileName
from ringraft.client.slow_links import PIECE_BYTES_MAX, Investment
from ringraft.data.files import Files
from ringraft.reach.proxies import NoNodeBehindProxy

PIECE_BYTES: Final = PIECE_BYTES_MAX
"""The largest piece of one request."""
SOURCES_MAX: Final = 4
"""Peers used in parallel for one file. More would only compete for this node's link."""
WINDOW_PIECES: Final = 2 * SOURCES_MAX
"""Maximum pieces that may be requested or buffered beyond the first missing one."""
LATE_S: Final = 3.0
"""After this time, an idle peer is asked for a piece that another peer has not delivered yet.

If pieces take longer, as on a slow link, it is ``LATE_PIECES`` times what the last one took.
"""
LATE_PIECES: Final = 3
RETRY_S: Final = 1.0
"""The pause before a peer that did not answer is asked again."""


@dataclass(frozen=True, slots=True)
class Peer:
    """Another node: its URL, and its id if known."""

    url: str
    node_id: str | None = None

    @property
    def label(self) -> str:
        """The name of the peer in API responses."""
        return self.node_id or self.url


class Refused(Exception):
    """A peer answered with an error or with unexpected data."""


FAULTS: Final = (aiohttp.ClientError, TimeoutError, UnicodeError, NoNodeBehindProxy, Refused)
"""Errors after which the next peer is tried. UnicodeError is raised for an invalid host name."""


class Download:
    """The download of a file of ``size`` bytes, resumed at ``offset``."""

    def __init__(
        self,
        files: Files,
        sha256: str,
        size: int,
        offset: int,
        fetch_piece: Callable[[Peer, int, int], Awaitable[bytes]],
        name: FileName | None = None,
        piece_bytes: Callable[[Peer], int] = lambda peer: PIECE_BYTES,
    ) -> None:
        """``fetch_piece`` takes a peer, an offset and a length. It raises one of ``FAULTS`` on failure."""
        self._files = files
        self._sha256 = sha256
        self._size = size
        self._fetch_piece = fetch_piece
        self._name = name
        self._piece_bytes = piece_bytes
        self._lengths: dict[int, int] = {}
        """By offset, the length of each piece that is not written yet."""
        self._late_s = LATE_S
        self.written = offset
        self._next = offset
        """The offset of the first piece that has not been requested."""
        self._failed_offsets: list[int] = []
        """A heap of the offsets of pieces whose requests failed."""
        self._in_flight: dict[int, int] = {}
        """By offset, the number of requests in flight for the piece."""
        self._buffered: dict[int, bytes] = {}
        """Pieces that wait for an earlier piece."""
        self._progress = asyncio.Condition()
        self._investment = Investment()
        self._refusing: set[Peer] = set()
        self.sources: set[Peer] = set()
        self.faults: dict[Peer, str] = {}

    async def run(self, peers: Sequence[Peer]) -> bool:
        """Download, preferring the first peers. Returns whether the file is complete. Raises StoreError."""
        while not await self._run_once(peers):
            # Giving up loses the pieces that wait for an earlier one, so a broken link gets time to come back.
            peers = [peer for peer in peers if peer in self.sources - self._refusing]
            if not (peers and self._buffered and self._investment.is_worth_resuming()):
                return False
            await asyncio.sleep(RETRY_S)
        return True

    async def _run_once(self, peers: Sequence[Peer]) -> bool:
        """Download until the file is complete or every peer has failed."""
        left = iter(peers)
        downloads = [asyncio.create_task(self._download_from(left)) for _ in peers[:SOURCES_MAX]]
        all_done = asyncio.gather(*downloads)
        whole = asyncio.create_task(self._until_whole())
        try:
            # Do not wait for outstanding requests once the file is complete: a peer may never answer.
            await asyncio.wait((all_done, whole), return_when=asyncio.FIRST_COMPLETED)
            if all_done.done():
                all_done.result()
        finally:
            for task in (*downloads, whole):
                task.cancel()
            await asyncio.gather(*downloads, all_done, whole, return_exceptions=True)
        return self._is_whole

    @property
    def _is_whole(self) -> bool:
        return self.written >= self._size

    async def _until_whole(self) -> None:
        async with self._progress:
            await self._progress.wait_for(lambda: self._is_whole)

    async def _download_from(self, peers: Iterator[Peer]) -> None:
        """Download pieces from one peer, and move on to the next unused peer when it fails."""
        for peer in peers:
            while (start := await self._next_offset(peer)) is not None:
                begun_s = time.monotonic()
                try:
                    piece = await self._fetch_piece(peer, start, self._lengths[start])
                except FAULTS as fault:
                    self.faults[peer] = str(fault) or type(fault).__name__
                    if isinstance(fault, Refused):
                        self._refusing.add(peer)
                    await self._failed(start)
                    break
                self.sources.add(peer)
                self._investment.moved()
                self._late_s = max(LATE_S, LATE_PIECES * (time.monotonic() - begun_s))
                await self._take(start, piece)
            else:
                return

    async def _next_offset(self, peer: Peer) -> int | None:
        """Wait for a piece to request and return its offset; None when the file is complete."""
        is_late = False
        async with self._progress:
            while not self._is_whole:
                start = self._wanted(peer, is_late=is_late)
                if start is not None:
                    self._in_flight[start] = self._in_flight.get(start, 0) + 1
                    return start
                try:
                    async with asyncio.timeout(self._late_s):
                        await self._progress.wait()
                except TimeoutError:
                    is_late = True
        return None

    def _wanted(self, peer: Peer, *, is_late: bool) -> int | None:
        if self._failed_offsets:
            return heapq.heappop(self._failed_offsets)
        if self._next < self._size and len(self._lengths) < WINDOW_PIECES:
            start, self._next = self._next, self._next + self._piece_bytes(peer)
            self._lengths[start] = self._next - start
            return start
        return min((start for start, asked in self._in_flight.items() if asked == 1), default=None) if is_late else None

    async def _failed(self, start: int) -> None:
        async with self._progress:
            if start in self._in_flight:
                self._in_flight[start] -= 1
                if not self._in_flight[start]:
                    del self._in_flight[start]
                    heapq.heappush(self._failed_offsets, start)
            self._progress.notify_all()

    async def _take(self, start: int, piece: bytes) -> None:
        async with self._progress:
            if self._in_flight.pop(start, None) is None:
                return  # Another peer delivered this piece first.
            self._buffered[start] = piece
            while (following := self._buffered.pop(self.written, None)) is not None:
                del self._lengths[self.written]
                taken = await self._files.append(self._sha256, self.written, self._size, following, self._name)
                self.written = taken.offset
            self._progress.notify_all()
