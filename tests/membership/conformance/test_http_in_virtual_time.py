"""The mode ``http`` at its real times, which pass at once: ten seconds of pause, an hour of a bad line."""

from __future__ import annotations

import asyncio
import random

import pytest

from ringraft.config import load_settings
from ringraft.membership.base import MemberState, Report
from ringraft.membership.heartbeat import Leader, Unreachable, VoterMembership
from ringraft.membership.table import Timers
from tests.consensus.raft_kit import LoopClock, run

VOTERS = {"n1": "h:1", "n2": "h:2", "n3": "h:3"}


class Line:
    """Delivers heartbeats late, or not at all; ``stopped`` nodes neither send nor answer, and from one address
    to another in ``closed`` nobody can connect."""

    def __init__(self, *, way_s: float = 0.001, jitter_s: float = 0.0, loss: float = 0.0) -> None:
        self.nodes: dict[str, VoterMembership] = {}
        self.stopped: set[str] = set()
        self.closed: set[tuple[str, str]] = set()
        self.lost = 0
        self._way_s, self._jitter_s, self._loss = way_s, jitter_s, loss
        self._chance = random.Random(4)

    async def send(self, address, body, *, timeout_s):
        for _ in range(2):
            await asyncio.sleep(self._way_s + self._chance.uniform(-self._jitter_s, self._jitter_s))
            if self._chance.random() < self._loss:
                self.lost += 1
                raise Unreachable(address)
        sender = VOTERS[body["node_id"]]
        if address in self.stopped or sender in self.stopped or (sender, address) in self.closed:
            raise Unreachable(address)
        return self.nodes[address].heartbeat(body)


def voters(line: Line, profile: str) -> list[VoterMembership]:
    member = load_settings({"membership.profile": profile}, env={}).membership
    timers = Timers.derive(
        heartbeat_s=member.heartbeat_s, peer_timeout_s=member.peer_timeout_s, startup_grace_s=member.startup_grace_s
    )

    async def keep(known: int) -> int:
        return known + 1

    for node_id, address in VOTERS.items():
        line.nodes[address] = VoterMembership(
            own=Report(node_id, f"d-{node_id}", 1, ("voter",), (address,), "0"),
            cluster_id="c",
            voters=VOTERS,
            timers=timers,
            transport=line,
            clock=LoopClock(asyncio.get_running_loop()),  # type: ignore[arg-type]
            leader=lambda: Leader(None, None),
            raise_incarnation=keep,
            resources=dict,
        )
    return list(line.nodes.values())


async def told_of(membership: VoterMembership, told: list[tuple[str, MemberState]]) -> None:
    async for change in membership.watch():
        told.append((change.member.node_id, change.member.state))


def test_a_pause_of_ten_seconds_is_a_death_of_the_same_run_and_it_comes_back() -> None:
    async def scenario() -> None:
        line, told = Line(), []
        every = voters(line, "lan")
        watching = asyncio.create_task(told_of(every[0], told))
        for membership in every:
            await membership.start()
        await asyncio.sleep(60)
        assert {member.state for member in every[0].members().values()} == {MemberState.ALIVE}
        del told[:]
        line.stopped.add("h:3")
        await asyncio.sleep(10)
        assert told == [("n3", MemberState.SUSPECT), ("n3", MemberState.DEAD)]
        line.stopped.clear()
        await asyncio.sleep(2)
        assert told[2:] == [("n3", MemberState.ALIVE)]
        assert every[0].members()["n3"].incarnation == 1
        for membership in every:
            await membership.stop()
        watching.cancel()

    run(scenario())


@pytest.mark.parametrize(
    "closed",
    [
        pytest.param({("h:3", "h:1"), ("h:3", "h:2")}, id="n3 hears and is not heard"),
        pytest.param({("h:1", "h:3"), ("h:2", "h:3")}, id="n3 is heard and does not hear"),
        pytest.param({("h:1", "h:3"), ("h:3", "h:1")}, id="n1 and n3 lose each other"),
    ],
)
def test_one_way_loss_is_no_death_nor_even_a_suspicion_and_hides_none(closed: set[tuple[str, str]]) -> None:
    async def scenario() -> None:
        line = Line()
        every = voters(line, "lan")
        told: list[list[tuple[str, MemberState]]] = [[] for _ in every]
        for membership in every:
            await membership.start()
        await asyncio.sleep(60)
        watching = [asyncio.create_task(told_of(*pair)) for pair in zip(every, told, strict=True)]
        line.closed |= closed
        await asyncio.sleep(600)
        assert told == [[], [], []]
        line.stopped.add("h:3")
        await asyncio.sleep(7)
        assert told[:2] == [[("n3", MemberState.SUSPECT), ("n3", MemberState.DEAD)]] * 2
        line.stopped.clear()
        await asyncio.sleep(3)
        assert [changes[2:] for changes in told[:2]] == [[("n3", MemberState.ALIVE)]] * 2
        for membership in every:
            await membership.stop()
        for task in watching:
            task.cancel()

    run(scenario())


def test_an_hour_at_wan_times_of_a_slow_line_that_loses_one_in_a_hundred_kills_nobody() -> None:
    async def scenario() -> None:
        line, told = Line(way_s=0.1, jitter_s=0.02, loss=0.01), []
        every = voters(line, "wan")
        for membership in every:
            await membership.start()
        await asyncio.sleep(60)
        watching = [asyncio.create_task(told_of(membership, told)) for membership in every]
        await asyncio.sleep(3600)
        assert line.lost > 50, "the line was as bad as it should be"
        assert [one for one in told if one[1] is MemberState.DEAD] == []
        for membership in every:
            await membership.stop()
        for task in watching:
            task.cancel()

    run(scenario())
