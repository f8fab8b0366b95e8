"""What every way to decide who leads must keep to: the same suite on each, in one thread on virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from functools import wraps
from typing import Any

import pytest

from ringraft.consensus.base import NotLeader, ProposalError, Role, Unavailable
from ringraft.consensus.core.messages import PolicyMessage
from ringraft.consensus.modes.candidate import Times
from ringraft.duties.drain import DrainTransfer
from ringraft.state.commands import DrainNode, Op, RegisterNode, SetMode
from ringraft.state.model import Command, Done
from tests.consensus.raft_kit import Cluster, cluster, note, run


@dataclass(frozen=True)
class Kind:
    """A mode with a number of voters."""

    mode: str
    voters: int

    def __str__(self) -> str:
        return f"{self.mode}-{self.voters}"


KINDS = [Kind("raft", 1), Kind("raft", 3), Kind("bully", 1), Kind("bully", 3), Kind("hybrid", 3)]
Scenario = Callable[[Kind], Coroutine[Any, Any, None]]


def on(*kinds: Kind) -> Callable[[Scenario], Callable[[Kind], None]]:
    """Run the scenario on virtual time, once for each kind."""

    def decorate(scenario: Scenario) -> Callable[[Kind], None]:
        @pytest.mark.parametrize("kind", kinds, ids=str)
        @wraps(scenario)
        def test(kind: Kind) -> None:
            run(scenario(kind))

        return test

    return decorate


THREE = [kind for kind in KINDS if kind.voters == 3]


def leaders(c: Cluster) -> list[str]:
    return [name for name, one in c.consensus.items() if one.status().role is Role.LEADER]


@on(*KINDS)
async def test_a_write_is_applied_everywhere_and_read_back(kind: Kind) -> None:
    async with cluster(kind.voters, mode=kind.mode) as c:
        await c.write("a")
        leader = await c.leader()
        index = await c.consensus[leader].read_barrier(deadline_s=2)
        assert index <= c.nodes[leader].log.applied_index()
        assert c.states[leader].notes == ["a"]
        assert await c.converged() == ["a"]


@on(*KINDS)
async def test_all_name_the_same_leader_and_epoch(kind: Kind) -> None:
    async with cluster(kind.voters, mode=kind.mode) as c:
        await c.write("a")
        leader = await c.leader()
        await asyncio.sleep(2)
        told = {(one.status().acting_leader_id, one.status().epoch) for one in c.consensus.values()}
        assert len(told) == 1, told
        assert told.pop()[0] == leader == leaders(c)[0]


@on(*KINDS)
async def test_the_first_leader_enters_the_mode(kind: Kind) -> None:
    async with cluster(kind.voters, mode=kind.mode) as c:
        await c.until(lambda: {state.mode for state in c.states.values()} == {kind.mode})


@on(*THREE)
async def test_a_follower_takes_no_proposal_and_names_the_leader(kind: Kind) -> None:
    async with cluster(3, mode=kind.mode) as c:
        await c.write("a")
        leader = await c.leader()
        await asyncio.sleep(0.5)
        follower = next(name for name in c.consensus if name != leader)
        with pytest.raises(NotLeader) as refused:
            await c.consensus[follower].propose(note("b"), deadline_s=1)
        assert refused.value.leader_id == leader
        assert await c.consensus[follower].read_barrier(deadline_s=2) <= c.nodes[follower].log.applied_index()


@on(*THREE)
async def test_another_leads_soon_after_the_leader_died(kind: Kind) -> None:
    async with cluster(3, mode=kind.mode) as c:
        await c.write("a")
        await asyncio.sleep(3)
        for refuses in (True, False):
            leader = await c.leader()
            began_s = c.loop.time()
            c.kill(leader, refuses=refuses)
            await c.write("b")
            assert c.loop.time() - began_s < 2.0, f"{kind}: the next leader took {c.loop.time() - began_s:.3f} s"
            await c.start(leader)
            await asyncio.sleep(8)
        assert (await c.converged()) == ["a", "b", "b"]


@on(*THREE)
async def test_a_cut_off_leader_stops_and_nothing_it_took_is_lost_or_doubled(kind: Kind) -> None:
    async with cluster(3, mode=kind.mode) as c:
        await c.write("a")
        await asyncio.sleep(1)
        old = await c.leader()
        c.network.partition([old], [name for name in c.names if name != old])
        stray = c.consensus[old].propose(note("stray"), deadline_s=1.5)
        began_s = c.loop.time()
        await c.deposed(old)
        await c.write("b")
        assert c.loop.time() - began_s < 2.5
        with pytest.raises(ProposalError):
            await stray
        await asyncio.sleep(1.5)
        with pytest.raises(ProposalError):
            await c.consensus[old].propose(note("late"), deadline_s=0.5)
        with pytest.raises((NotLeader, Unavailable)):
            await c.consensus[old].read_barrier(deadline_s=0.5)
        c.network.heal()
        await c.write("c")
        await asyncio.sleep(8)
        notes = await c.converged()
        assert [one for one in notes if one != "stray"] == ["a", "b", "c"]


@on(*THREE)
async def test_leadership_is_handed_over_on_demand(kind: Kind) -> None:
    async with cluster(3, mode=kind.mode) as c:
        await c.write("a")
        await asyncio.sleep(1)
        leader = await c.leader()
        to = max(name for name in c.names if name != leader)
        assert await c.consensus[leader].transfer(to, deadline_s=2) == to
        await c.write("b")
        assert await c.leader() == to
        with pytest.raises(NotLeader):
            await c.consensus[leader].transfer(None, deadline_s=1)


@on(*THREE)
async def test_never_two_lead_and_epochs_only_rise(kind: Kind) -> None:
    async with cluster(3, mode=kind.mode, seed=5) as c:
        held: dict[Any, str] = {}
        newest = dict.fromkeys(c.names, (0, 0))
        for turn in range(12):
            await c.write(str(turn))
            name = c.rng.choice(c.names)
            c.network.partition([name], [other for other in c.names if other != name])
            for _ in range(40):
                await asyncio.sleep(c.rng.uniform(0.005, 0.05))
                for node, one in c.consensus.items():
                    status = one.status()
                    assert status.epoch >= newest[node]
                    newest[node] = status.epoch
                    if status.role is Role.LEADER and c.nodes[node].entries.has_begun():
                        assert held.setdefault(status.epoch, node) == node
            c.network.heal()
        assert await c.converged() == [str(turn) for turn in range(12)]


@on(*KINDS)
async def test_it_goes_on_after_all_were_stopped(kind: Kind) -> None:
    async with cluster(kind.voters, mode=kind.mode) as c:
        await c.write("a")
        epoch = c.consensus[await c.leader()].status().epoch
        c.cut_power()
        await c.start()
        began_s = c.loop.time()
        await c.write("b")
        assert c.loop.time() - began_s < 5.0
        assert c.consensus[await c.leader()].status().epoch > epoch
        assert (await c.converged()) == ["a", "b"]


@on(*THREE)
async def test_a_node_that_is_started_again_at_once_names_no_older_term(kind: Kind) -> None:
    async with cluster(3, mode=kind.mode) as c:
        await c.write("a")
        for _ in range(3):
            c.kill(await c.leader())
            await c.write("b")
            await asyncio.sleep(0.05)
            shown = {name: one.status().epoch for name, one in c.consensus.items()}
            for name in shown:
                c.kill(name)
            for name, epoch in shown.items():
                await c.start(name)
                assert c.consensus[name].status().epoch >= epoch, f"{name} named {epoch} before it was killed"
            await c.start()
            await asyncio.sleep(3)


@on(Kind("raft", 3), Kind("bully", 3), Kind("hybrid", 3), Kind("raft", 1))
async def test_a_running_cluster_changes_its_mode(kind: Kind) -> None:
    async with cluster(kind.voters, mode=kind.mode) as c:
        await c.write("0")
        await c.until(lambda: {state.mode for state in c.states.values()} == {kind.mode})
        for mode in ("bully", "hybrid", "raft", "bully"):
            await c.until(lambda: leaders(c))
            before = c.consensus[await c.leader()].status().epoch
            outcome = await change(c, mode)
            await c.write(mode)
            after = c.consensus[await c.leader()].status().epoch
            assert after.generation == before.generation + (outcome.value["status"] == "set")
            await c.until(lambda mode=mode: {one.mode for one in c.consensus.values()} == {mode})  # type: ignore[misc]
        assert await c.converged() == ["0", "bully", "hybrid", "raft", "bully"]


async def change(c: Cluster, mode: str) -> Done:
    while True:
        door = c.consensus[await c.leader()]
        try:
            outcome = await door.propose(Command(SetMode(mode, door.mode)), deadline_s=2)
        except (NotLeader, Unavailable):
            await asyncio.sleep(0.01)
            continue
        assert isinstance(outcome, Done), outcome
        return outcome


@on(Kind("raft", 1), Kind("raft", 3), Kind("bully", 3), Kind("hybrid", 3))
async def test_each_node_is_told_of_the_mode_it_began_with_too(kind: Kind) -> None:
    """Whoever was told once has met the cluster: what it was configured to be is no reason to refuse it any more."""
    async with cluster(kind.voters, mode=kind.mode) as c:
        await c.write("a")
        await c.until(lambda: all(told == [kind.mode] for told in c.modes_told.values()))
        other = "raft" if kind.mode == "bully" else "bully"
        await change(c, other)
        await c.write("b")
        await c.until(lambda: all(told == [kind.mode, other] for told in c.modes_told.values()))


@on(*THREE)
async def test_a_node_that_reads_the_whole_log_is_told_of_no_mode_of_the_past(kind: Kind) -> None:
    async with cluster(3, mode=kind.mode) as c:
        await c.write("a")
        await c.until(lambda: {state.mode for state in c.states.values()} == {kind.mode})
        c.kill("n3")
        for mode in ("bully", "hybrid", "raft", kind.mode):
            if mode != c.consensus[await c.leader()].mode:
                await change(c, mode)
                await c.write(mode)
        c.wipe("n3")
        await c.start("n3")
        await c.until(lambda: c.modes_told["n3"])
        await c.write("b")
        await c.converged()
        assert c.modes_told["n3"] == [kind.mode]


@on(*THREE)
async def test_what_a_peer_says_and_nobody_understands_harms_nothing(kind: Kind) -> None:
    async with cluster(3, mode=kind.mode) as c:
        await c.write("a")
        for body in (b"", b"\xc1", b"\x90", b"\x92\x07\xa1x"):
            c.nodes["n1"].inbox.on_messages("n2", [PolicyMessage(body)])
        await c.write("b")


@on(*THREE)
async def test_a_drained_leader_hands_on_and_leads_only_where_no_other_can(kind: Kind) -> None:
    priorities = {"n1": 3, "n2": 2, "n3": 1}
    async with cluster(3, mode=kind.mode, priorities=priorities, times=Times(settle_ms=1_000)) as c:
        await c.write("a")
        await asyncio.sleep(3)
        leader = await c.leader()
        rests = {name: DrainTransfer(name, c.states[name].is_drained, c.consensus[name]) for name in c.names}
        others = [name for name in c.names if name != leader]

        async def drain(*names: str) -> None:
            for name in names:
                to_do: list[Op] = [RegisterNode(name, 1, (), None, b"", (), "1"), DrainNode(name)]
                while to_do:
                    try:
                        outcome = await c.consensus[await c.leader()].propose(Command(to_do[0]), deadline_s=2)
                    except (NotLeader, Unavailable):
                        await asyncio.sleep(0.005)
                        continue
                    assert isinstance(outcome, Done)
                    del to_do[0]

        await drain(leader)
        await rests[leader].transfer_leadership()
        await c.until(lambda: c.leader_now() in others)
        await asyncio.sleep(5)
        assert c.leader_now() in others, "it does not take leadership back, whatever its priority"
        await drain(*others)
        now = await c.leader()
        await rests[now].transfer_leadership()
        assert c.leader_now() == now, "all are drained: one of them leads"
        c.kill(now)
        await c.write("b")
        assert await c.leader() != now


@pytest.mark.parametrize("mode", ["bully", "hybrid"])
@pytest.mark.parametrize("third", ["dead", "emptied"])
def test_a_higher_one_that_reaches_no_majority_leaves_the_leader_alone(mode: str, third: str) -> None:
    """It cannot win, and its try would cost the leader its own grant (bully) or its term (hybrid)."""
    run(higher_one_at_the_rim(mode, third))


async def higher_one_at_the_rim(mode: str, third: str) -> None:
    async with cluster(5, mode=mode, priorities={"n1": 9, "n2": 5}, times=Times(settle_ms=1_000)) as c:
        await c.write("a")
        await c.converged()
        c.kill("n1")
        await c.until(lambda: c.leader_now() == "n2")
        c.kill("n5")
        apart = {("n1", "n3"), ("n1", "n4"), ("n5", "n2")}
        c.network.cut = apart | {(b, a) for a, b in apart}
        if third == "emptied":
            c.wipe("n5")
            await c.start("n5")
        epoch = c.consensus["n2"].status().epoch
        await c.start("n1")
        await asyncio.sleep(30)
        assert (c.leader_now(), c.consensus["n2"].status().epoch) == ("n2", epoch)
        c.network.heal()
        await c.until(lambda: c.leader_now() == "n1", 5)
