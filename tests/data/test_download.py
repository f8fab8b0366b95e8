"""Downloading one file from several peers."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from ringraft.data.download import Download, Peer
from ringraft.data.store import StoreError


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
