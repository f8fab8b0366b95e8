"""Voters that come back in the middle of a change: none stays a learner, and none keeps the others from a majority."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from ringraft.consensus.config import RaftConfig
from ringraft.consensus.core.messages import Append, PreVote, PreVoted, RequestVote, Vote, encode
from ringraft.consensus.opening import LOG_DIRECTORY
from ringraft.consensus.storage.hard_state import MARK_NAME
from ringraft.state.commands import AddLearner, RemoveVoter
from ringraft.state.model import Command, Done, Rejected
from ringraft.state.records import VoterRecord
from tests.breadth import by_tier
from tests.consensus.memory_disk import MemoryDisk
from tests.consensus.raft_kit import DIRECTORY, Cluster, cluster, run
from tests.consensus.support import add, admitted, change, leader_and_others, standing, virtual


@pytest.mark.parametrize("who", [("n2",), ("n1", "n2")])
def test_the_second_voter_may_die_between_its_admission_and_taking_it_in(who: tuple[str, ...]) -> None:
    """The table has two voters, and the only copy that counts is the first one's."""
    run(second_voter(who))


async def second_voter(who: tuple[str, ...]) -> None:
    async with cluster(1) as c:
        await c.write("a")
        add(c, "n2")
        await c.start("n2")
        assert isinstance(await change(c, lambda basis: AddLearner("n2", "n2:1", basis)), Done)

        def elsewhere() -> bool:
            record = c.states["n1"].voter_table.voters["n2"]
            return record.is_voter and standing(c, "n2") == "learner"

        # It lasts as long as a message takes.
        await c.until(elsewhere, look_s=c.network.delay_ms[0] / 4000)
        for name in who:
            c.kill(name)
        await c.start(*who)
        await admitted(c, "n2")
        await c.write("b")
        assert await c.converged() == ["a", "b"]


@virtual
async def test_an_admission_of_before_a_log_was_lost_gives_no_seat() -> None:
    """Somebody emptied n3's log and left the file that says who it is."""
    async with cluster(3) as c:
        await c.write("a")
        await c.converged()
        for _ in range(2):
            c.kill("n3")
            c.disks["n3"] = MemoryDisk()
            await c.start("n3")
            await c.until(lambda: standing(c, "n3") == "learner")
            await admitted(c, "n3")
        assert c.incarnations["n3"] == 3


@virtual
async def test_a_voter_removed_and_added_while_it_was_away_is_admitted() -> None:
    """Its directory has its seat, and it never sees the entry that removed it."""
    async with cluster(3, config=RaftConfig(snapshot_entries=20)) as c:
        await c.write("a")
        await c.converged()
        c.kill("n3")
        assert isinstance(await change(c, lambda basis: RemoveVoter("n3", basis)), Done)
        assert isinstance(await change(c, lambda basis: AddLearner("n3", "n3:1", basis)), Done)
        for number in range(60):
            await c.write(f"b{number}")
        await c.until(lambda: all(node.log.first_index() > 30 for node in c.nodes.values()))
        await c.start("n3")
        await admitted(c, "n3")


@pytest.mark.parametrize("cut", [False, True])
def test_the_last_of_two_goes_on_alone_though_it_dies_as_soon_as_the_other_has_left(cut: bool) -> None:
    run(last_of_two(cut))


async def last_of_two(cut: bool) -> None:
    async with cluster(2) as c:
        await c.write("a")
        await c.converged()
        leader = await c.leader()
        other = next(name for name in c.names if name != leader)
        assert isinstance(await change(c, lambda basis: RemoveVoter(other, basis)), Done)
        await c.until(lambda: other in c.removed)
        if cut:
            c.cut_power(leader)
        else:
            c.kill(leader)
        c.kill(other)
        await c.start(leader)
        await c.write("b")


@virtual
async def test_a_voter_stays_until_one_that_lost_its_disk_votes_again() -> None:
    """The emptied one is linked and answers. Of two it could be admitted only with its own vote: never."""
    async with cluster(3) as c:
        leader, sound, emptied = await leader_and_others(c)
        c.network.tamper = lambda _, to, message: (
            not (to == emptied and isinstance(message, Append) and message.entries)
        )
        c.kill(emptied)
        c.wipe(emptied)
        await c.start(emptied)
        await asyncio.sleep(1.0)
        assert all(voter.connected for voter in c.nodes[leader].status().voters)
        removal = Command(RemoveVoter(sound, c.states[leader].voter_table.changed_index))
        outcome = await c.nodes[leader].propose(removal, deadline_s=2.0)
        c.network.tamper = None
        await admitted(c, emptied)
        assert (
            isinstance(outcome, Rejected)
            and f"{emptied} must catch up and be promoted to voter first" in outcome.detail
        )
        assert isinstance(await change(c, lambda basis: RemoveVoter(sound, basis)), Done)
        await c.write("b")


@virtual
async def test_a_voter_stays_without_whom_too_few_would_answer() -> None:
    async with cluster(3) as c:
        leader, sound, dead = await leader_and_others(c)
        c.kill(dead)
        await asyncio.sleep(1.0)
        outcome = await change(c, lambda basis: RemoveVoter(sound.upper(), basis))
        assert isinstance(outcome, Rejected) and outcome.code == "conflict"
        assert outcome.detail == (
            f"without {sound.upper()} the voters are {', '.join(sorted((leader, dead)))}: a quorum needs 2 of them, "
            f"but {dead} cannot be reached now; start or remove those first"
        )
        assert isinstance(await change(c, lambda basis: RemoveVoter(dead, basis)), Done)
        await c.write("b")


@virtual
async def test_a_founder_that_is_a_moment_late_has_its_vote_when_the_first_leader_dies() -> None:
    """A term that began before it took its seat would make it a learner, whom only a leader can admit."""
    c = Cluster(3)
    c.network.cut = {("n3", "n2")}
    await c.start()
    await c.until(lambda: standing(c, "n1") == "member")
    c.network.cut = {("n3", "n1")}
    c.network.refresh()
    await c.until(lambda: standing(c, "n2") == "member")
    await asyncio.sleep(0.1)
    assert standing(c, "n3") == "fresh"
    c.network.heal()
    c.kill(await c.leader())
    await c.write("a")
    await c.stop()


@pytest.mark.parametrize("seed", range(by_tier(1, long=4)))
def test_the_last_voter_leads_after_a_power_cut_as_the_other_ones_removal_is_answered(seed: int) -> None:
    """Only the one that has left could tell it again that the removal is committed."""
    run(last_voter(seed))


async def last_voter(seed: int) -> None:
    async with cluster(2, seed=seed) as c:
        await c.write("a")
        last = await c.leader()
        (other,) = set(c.names) - {last}
        c.disk_ms[last] = (20.0, 30.0)
        assert isinstance(await change(c, lambda basis: RemoveVoter(other, basis)), Done)
        c.cut_power()
        await c.start(last)
        await c.write("b")
        assert await c.converged() == ["a", "b"]


@virtual
async def test_a_bully_keeps_its_lease_while_voters_join() -> None:
    """They refuse it for as long as a lease, since they may have forgotten a grant."""
    async with cluster(1, mode="bully", priorities={"n1": 9}) as c:
        await c.write("a")
        epoch = c.consensus["n1"].status().epoch
        for name in ("n2", "n3"):
            add(c, name)
            await c.start(name)
            assert isinstance(await change(c, partial(AddLearner, name, f"{name}:1")), Done)
            await admitted(c, name)
        await asyncio.sleep(2 * c.times.lease_ms / 1000)
        assert (await c.leader(), c.consensus["n1"].status().epoch) == ("n1", epoch)
        assert c.consensus["n1"].policy._core.candidate._grants.voters == ("n1", "n2", "n3"), (
            "its own grant does no longer"
        )


@pytest.mark.parametrize("mode", ["raft", "bully", "hybrid"])
def test_a_leader_of_two_leaves_it_to_the_other_to_commit_its_removal(mode: str) -> None:
    """It would be gone before the other knew of the commit. It may have found the entry in its log when it won."""
    run(leader_of_two_leaves(mode))


async def leader_of_two_leaves(mode: str) -> None:
    async with cluster(2, mode=mode, priorities={"n1": 9}) as c:
        await c.write("a")
        await c.until(lambda: c.leader_now() == "n1")
        assert isinstance(await change(c, partial(RemoveVoter, "n1")), Done)
        c.cut_power()
        await c.start("n2")
        await c.write("b")
        assert await c.converged() == ["a", "b"]


@pytest.mark.parametrize("sign", ["admitted", "unknown", "another"])
def test_the_entry_that_added_an_earlier_life_ends_no_directory_that_joins(sign: str) -> None:
    """That entry names no directory. The other's admission tells, or a peer beyond it that knows none or another."""
    run(earlier_life_was_added(sign))


async def earlier_life_was_added(sign: str) -> None:
    async with cluster(3) as c:
        await c.write("a")
        add(c, "n4")
        await c.start("n4")
        voter_set, other = c.nodes["n4"].voter_set, c.nodes["n1"].voter_set
        unknown = other.introduction("n4", has_log=True)._replace(applied_index=90)
        records = [VoterRecord("n4", "n4:1")]
        if sign == "admitted":
            records.append(VoterRecord("n4", "n4:1", "earlier", 1, is_voter=True))
        elif sign == "another":
            voter_set.on_introduction(
                "n1", unknown._replace(knows_you=True, you_vote=True, your_data_id="earlier", applied_index=80)
            )
        else:
            voter_set.on_introduction("n1", unknown)
        for index, record in enumerate(records, 50):
            voter_set.adopt_table(other.table._replace(voters={**other.table.voters, "n4": record}), index)
        voter_set.on_introduction("n1", unknown)
        assert standing(c, "n4") == "learner"


@virtual
async def test_the_last_voter_leads_though_its_mark_is_unreadable() -> None:
    """The mark is rewritten in place each second; nothing may depend on it."""
    async with cluster(2) as c:
        await c.write("a")
        last = await c.leader()
        (other,) = set(c.names) - {last}
        assert isinstance(await change(c, partial(RemoveVoter, other)), Done)
        c.cut_power()
        c.disks[last].open(DIRECTORY / LOG_DIRECTORY / MARK_NAME, create=False).pwrite(b"torn", 0)
        await c.start(last)
        await c.write("b")


@virtual
async def test_the_vote_of_a_lost_directory_elects_nobody_once_its_successor_is_admitted() -> None:
    """A candidate of five has two votes; its other requests arrive when the second voter has forgotten its own."""
    async with cluster(5) as c:
        await c.write("a")
        await c.converged()
        leader = await c.leader()
        candidate, voter, *others = (name for name in c.names if name != leader)
        pair, c.network.keep_sent = {candidate, voter}, True
        c.network.tamper = lambda source, target, message: (
            source not in pair or target in pair or isinstance(message, PreVote | PreVoted)
        )

        def votes() -> list[str]:
            return [source for source, _, message in c.network.sent if type(message) is Vote]

        c.nodes[leader].log.transfer_to(candidate)
        await c.until(votes)
        request = next(message for _, _, message in c.network.sent if type(message) is RequestVote)
        c.kill(voter)
        c.wipe(voter)
        c.network.tamper = lambda source, target, message: source != candidate or message == request
        await c.start(voter)
        await c.until(lambda: standing(c, voter) == "member")
        assert c.nodes[leader].status().epoch.number == request.term - 1
        for other in others:
            c.network.nodes[candidate].send(other, encode(request))
        await c.until(lambda: all(c.nodes[other].status().epoch.number == request.term for other in others))
        await asyncio.sleep(0.05)
        assert votes() == [voter]
        c.network.tamper = None
        await c.write("b")
        assert await c.converged() == ["a", "b"]
