"""One thread beside the loop, and what becomes of what it is given."""

from __future__ import annotations

import asyncio
import threading

import pytest

from ringraft.consensus.storage.syncer import SingleThreadExecutor


def test_work_is_done_one_after_the_other_in_one_other_thread() -> None:
    done: list[tuple[int, int]] = []

    async def transfer_to() -> None:
        loop = asyncio.get_running_loop()
        beside = SingleThreadExecutor(loop, "beside")
        works = [loop.run_in_executor(beside, lambda n=n: done.append((n, threading.get_ident()))) for n in range(50)]
        await asyncio.gather(*works)
        beside.shutdown()

    asyncio.run(transfer_to())
    assert [number for number, _ in done] == list(range(50))
    assert len({ident for _, ident in done}) == 1
    assert done[0][1] != threading.get_ident()


def test_what_the_work_raises_reaches_whoever_waits_and_the_thread_goes_on() -> None:
    def refuse() -> None:
        raise OSError(28, "No space left on device")

    async def transfer_to() -> int:
        loop = asyncio.get_running_loop()
        beside = SingleThreadExecutor(loop, "beside")
        with pytest.raises(OSError, match="No space"):
            await loop.run_in_executor(beside, refuse)
        answer = await loop.run_in_executor(beside, lambda: 7)
        beside.shutdown()
        return answer

    assert asyncio.run(transfer_to()) == 7


def test_shutting_down_lets_what_was_begun_end() -> None:
    ended = threading.Event()
    may_end = threading.Event()

    def work() -> None:
        may_end.wait(5)
        ended.set()

    async def transfer_to() -> None:
        beside = SingleThreadExecutor(asyncio.get_running_loop(), "beside")
        beside.submit(work)
        may_end.set()
        beside.shutdown()
        assert ended.is_set()

    asyncio.run(transfer_to())
