"""A file on its way from several places."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from ringraft.data.download import Download, Peer
from ringraft.data.store import StoreError


async def test_a_disk_that_refuses_ends_what_others_are_still_asked_for() -> None:
    ended = []

    async def refuse(*_: object) -> None:
        raise StoreError("full")

    async def ask(place: Peer, start: int) -> bytes:
        if place.url == "quick":
            return b"x"
        try:
            await asyncio.Event().wait()
        finally:
            ended.append(place.url)
        return b""

    files: Any = SimpleNamespace(append=refuse)
    with pytest.raises(StoreError, match="full"):
        await Download(files, "0" * 64, 1 << 30, 0, ask).run([Peer("slow"), Peer("quick")])
    assert ended == ["slow"]
