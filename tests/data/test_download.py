"""Downloading one file from several peers."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import aiohttp
import pytest

from ringraft.data.download import Download, Peer, Refused
from ringraft.data.store import StoreError
from tests.consensus.raft_kit import run
from tests.waiting import advance, within


async def test_disk_error_cancels_outstanding_requests() -> None:
    ended = []

    async def refuse(*_: object) -> None:
        raise StoreError("full")

    async def ask(peer: Peer, start: int, length: int) -> bytes:
        if peer.url == "quick":
            return b"x"
        try:
            await asyncio.Event().wait()
        finally:
            ended.append(peer.url)
        return b""

    files: Any = SimpleNamespace(append=refuse)
    with pytest.raises(StoreError, match="full"):
        await Download(files, "0" * 64, 1 << 30, 0, ask).run([Peer("slow"), Peer("quick")])
    assert ended == ["slow"]


@pytest.mark.parametrize(
    ("fault", "break_s", "is_whole"),
    [(aiohttp.ClientOSError, 2, True), (aiohttp.ClientOSError, 3600, False), (Refused, 2, False)],
)
def test_the_pieces_behind_a_missing_one_outlast_a_short_break(monkeypatch, fault, break_s, is_whole):
    content, stored, delivered = b"abcdefghijkl", bytearray(), []

    async def append(sha256, offset, size, piece, name):
        stored.extend(piece)
        return SimpleNamespace(offset=len(stored))

    async def scenario():
        now_s = asyncio.get_running_loop().time
        monkeypatch.setattr("ringraft.client.slow_links.time", SimpleNamespace(monotonic=now_s))
        broken_s = now_s() + 5.5

        async def ask(peer, start, length):
            await advance(6 if peer.url == "stalled" else 1)
            if broken_s < now_s() < broken_s + break_s:
                raise fault
            delivered.append(start)
            return content[start : start + length]

        download = Download(SimpleNamespace(append=append), "0" * 64, len(content), 0, ask, None, lambda peer: 1)
        async with within(20):
            assert await download.run([Peer("stalled"), Peer("moving")]) == is_whole

    run(scenario())
    assert stored == (content if is_whole else b"")
    assert delivered[:5] == [1, 2, 3, 4, 5] and len(set(delivered)) == len(delivered)
