"""A follower that is behind gets on, whichever of its answers are lost or belong to something older."""

from __future__ import annotations

import asyncio
from collections import deque
from functools import partial
from typing import cast

import pytest

from ringraft.consensus.config import RaftConfig
from ringraft.consensus.core.messages import Append, Chunk, ChunkAck, Introduce, Message
from ringraft.consensus.snapshot.send import STALL_TIMEOUT_S, SnapshotTransfer
from ringraft.consensus.storage.snapshot_store import Snapshot
from ringraft.state.commands import AddLearner
from tests.consensus.raft_kit import cluster, run
from tests.consensus.support import add, admitted, change, leader_and_others, virtual


@virtual
async def test_the_refusal_of_an_older_term_says_nothing_of_the_followers_log() -> None:
    """It carries the present term, so who leads both terms may take it for the answer to its probe."""
    async with cluster(3) as c:
        leader, _, behind = await leader_and_others(c)
        probes: list[Append] = []

        def hold(_source: str, target: str, message: Message) -> bool:
            if target == behind and isinstance(message, Append):
                probes.append(message)
                return False
            return True

        c.kill(behind)
        await c.write("b")
        await asyncio.sleep(0.1)
        c.network.tamper = hold
        await c.start(behind)
        await asyncio.sleep(0.1)
        c.nodes[behind].inbox.on_messages(leader, [probes[-1]._replace(term=probes[-1].term - 1)])
        await asyncio.sleep(0.1)
        c.network.tamper = None
        assert await c.converged() == ["a", "b"]


@pytest.mark.parametrize("number", [0, 1])
def test_a_snapshot_goes_on_as_soon_as_the_way_back_is_open_again(number: int) -> None:
    """Each direction is a connection of its own: the leader does not see the one break that carries the answers."""
    run(answers_lost_from(number))


async def answers_lost_from(number: int) -> None:
    async with cluster(3, config=RaftConfig(snapshot_entries=40, segment_bytes=4096)) as c:
        leader, _, behind = await leader_and_others(c)
        c.kill(behind)
        for count in range(100):
            await c.write(f"{count:04}" * 1000)

        def cut(_source: str, _target: str, message: Message) -> bool:
            if isinstance(message, Chunk) and message.number == number:
                c.network.cut.add((behind, leader))
                c.network.refresh()
            return True

        c.network.tamper = cut
        await c.start(behind)
        await c.until(lambda: c.network.cut)
        await asyncio.sleep(0.1)
        c.network.tamper = None
        c.network.heal()
        assert len(await c.converged(STALL_TIMEOUT_S / 5)) == 101


def test_an_answer_of_an_earlier_try_makes_no_room_for_chunks_that_have_not_left() -> None:
    sending = SnapshotTransfer("n2", cast(Snapshot, None), term=1, progress_s=0.0, sent_s=deque([(0, 0.0)]))
    sending.record_ack(5000, now_s=0.01, prompt_s=0.1)
    assert sending.acked == 0


@virtual
async def test_a_snapshot_that_begins_while_another_is_installed_is_taken_up_after_it() -> None:
    async with cluster(3, config=RaftConfig(snapshot_entries=40, segment_bytes=4096)) as c:
        leader, _, behind = await leader_and_others(c)
        c.kill(behind)
        for count in range(100):
            await c.write(str(count))
        last: list[Chunk] = []

        def hold(_source: str, _target: str, message: Message) -> bool:
            if isinstance(message, Chunk) and message.last:
                last.append(message)
            return message not in last

        c.network.tamper, c.network.keep_sent = hold, True
        await c.start(behind)
        await c.until(lambda: last)
        await asyncio.sleep(0.1)
        newer = last[0]._replace(end_index=last[0].end_index + 1000, number=0, last=False, data=b"\x01")
        c.nodes[behind].inbox.on_messages(leader, [last[0], newer])
        answer = ChunkAck(newer.term, newer.end_index, 0, False)
        await c.until(lambda: (behind, leader, answer) in c.network.sent, STALL_TIMEOUT_S / 5)


@virtual
async def test_a_snapshot_of_a_leader_that_joined_meanwhile_may_begin_before_the_way_back_is_open() -> None:
    """The follower's table does not name it, so it is dialled only after it has dialled."""
    async with cluster(3, config=RaftConfig(snapshot_entries=40, segment_bytes=4096)) as c:
        leader, _, behind = await leader_and_others(c)
        c.network.tamper = lambda _source, target, message: target != behind or isinstance(message, Introduce)
        add(c, "n4")
        await c.start("n4")
        await change(c, partial(AddLearner, "n4", "n4:1"))
        await asyncio.sleep(0.1)  # The two meet: a first introduction would begin the snapshot anew.
        c.kill(behind)
        c.network.tamper = None
        await admitted(c, "n4")
        await c.nodes[leader].transfer("n4", deadline_s=1.0)
        for count in range(100):
            await c.write(f"{count:04}" * 1000)
        c.network.cut.add((behind, "n4"))
        c.network.keep_sent = True
        await c.start(behind)
        await asyncio.sleep(0.1)
        assert any(isinstance(message, Chunk) for *_, message in c.network.sent)
        c.network.heal()
        assert len(await c.converged(STALL_TIMEOUT_S / 5)) == 101
