"""The time-out on a lack of progress, and the pace of pieces. ``relay/test_thin_link.py`` has them on a real link."""

import asyncio

import pytest

from ringraft.client.slow_links import BYTES_PER_S_MIN, PIECE_BYTES_MAX, PIECE_S, PIECES_AT_ONCE, Pace, StallTimeout
from tests.consensus.raft_kit import run
from tests.waiting import advance


@pytest.mark.parametrize(
    ("bytes_per_s", "moves_s", "ends_s"),
    [(5000, 600, 610), (BYTES_PER_S_MIN, 600, 610), (BYTES_PER_S_MIN / 2, 600, 20), (1, 600, 10), (10**9, 1, 11)],
)
def test_a_transfer_times_out_only_when_it_stalls_or_drips(bytes_per_s, moves_s, ends_s):
    async def transfer():
        begun_s = asyncio.get_running_loop().time()
        with pytest.raises(TimeoutError):
            async with StallTimeout(10) as timeout:
                for second in range(1000):
                    await advance(1)
                    timeout.moved(bytes_per_s if second < moves_s else 0)
        return asyncio.get_running_loop().time() - begun_s

    assert run(transfer()) == pytest.approx(ends_s, abs=1.01)


def test_pieces_follow_the_speed_of_the_link():
    pace = Pace()
    for bytes_per_s in (10**8, 20_000, 10**6, 10**8):
        for _ in range(4):
            pace.took(pace.piece_bytes, pace.piece_bytes / bytes_per_s)
        pace.took(1, 0.001)
        assert pace.piece_bytes == pytest.approx(min(PIECE_BYTES_MAX, bytes_per_s * PIECE_S), rel=0.01)


def test_the_pieces_that_wait_for_a_silent_peer_fail_together():
    async def piece(pace):
        async with pace.turn(), StallTimeout(30):
            await advance(1000)

    async def pieces():
        pace, begun_s = Pace(), asyncio.get_running_loop().time()
        errors = await asyncio.gather(*(piece(pace) for _ in range(5 * PIECES_AT_ONCE)), return_exceptions=True)
        return {type(one) for one in errors}, round(asyncio.get_running_loop().time() - begun_s)

    assert run(pieces()) == ({TimeoutError}, 30)
