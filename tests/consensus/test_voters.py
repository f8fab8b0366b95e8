"""Voter membership on virtual time: bootstrap, wiped and stale data directories, and voters that join and leave."""

from __future__ import annotations

import asyncio
import random
from dataclasses import replace

import pytest

from ringraft.consensus.base import ProposalError, Role
from ringraft.consensus.config import RaftConfig
from ringraft.consensus.core.config_changes import ConfigChanges
from ringraft.consensus.core.messages import Append, Chunk, ChunkAck, Introduce, Message, Vote
from ringraft.consensus.opening import VoterRemoved
from ringraft.consensus.snapshot.send import STALL_TIMEOUT_S
from ringraft.consensus.storage.recovery import WalDamaged
from ringraft.consensus.voter_changes import CatchUp
from ringraft.state.commands import AddLearner, RemoveVoter, Tick
from ringraft.state.encoding.versions import OLDEST_LIVE_VERSION, SINCE
from ringraft.state.model import COMMAND_VERSION, Command, Done, Rejected
from tests.breadth import by_tier
from tests.consensus.memory_disk import MemoryDisk
from tests.consensus.raft_kit import DIRECTORY, Cluster, cluster, run
from tests.consensus.support import add, change, virtual, voter_state, wait_promoted
from tests.waiting import advance

# Bootstrap


@virtual
async def test_three_fresh_voters_have_a_leader_well_under_a_second() -> None:
    c = Cluster(3)
    began_s = c.loop.time()
    await c.start()
    leader = await c.leader()
    assert c.loop.time() - began_s < 0.3
    await c.converged()
    for name in c.names:
        table = c.states[name].voter_table
        assert sorted(table.voters) == c.names
        assert [record.data_id for record in table.voters.values()] == [c.data_ids[n] for n in table.voters]
        assert table.formation_id and table == c.states[leader].voter_table
        assert voter_state(c, name) == "member" and c.nodes[name].voter_set.is_formed
    await c.stop()


@virtual
async def test_two_of_three_bootstrap_after_the_wait_and_the_third_is_promoted() -> None:
    c = Cluster(3, config=RaftConfig(formation_wait_ms=2000))
    began_s = c.loop.time()
    await c.start("n1", "n2")
    await advance(1.9)
    assert voter_state(c, "n1") == voter_state(c, "n2") == "fresh"
    assert c.leader_now() is None
    await c.write("a")
    assert 2.0 <= c.loop.time() - began_s < 3.0
    await c.start("n3")
    await wait_promoted(c, "n3")
    assert await c.converged() == ["a"]
    c.kill("n1")
    await c.write("b")
    await c.stop()


@virtual
async def test_one_of_three_does_not_bootstrap() -> None:
    c = Cluster(3, config=RaftConfig(formation_wait_ms=100))
    await c.start("n1")
    await advance(20)
    assert voter_state(c, "n1") == "fresh"
    assert c.nodes["n1"].status().epoch.number == 0 and not c.nodes["n1"].voter_set.is_formed
    await c.stop()


@virtual
async def test_initial_voter_that_crashed_during_bootstrap_rejoins() -> None:
    """It has the status of a voter but no log. The others wait for it for at most ``formation_wait_ms``."""
    c = Cluster(3, config=RaftConfig(formation_wait_ms=500))
    c.network.tamper = lambda source, target, message: False
    await c.start()
    await advance(0.05)
    c.network.tamper = lambda source, target, message: (source != "n1" and target != "n1") or source == "n2"
    await advance(0.1)
    c.kill("n1")
    c.network.tamper = None
    for name in ("n2", "n3"):
        c.kill(name)
    await c.start("n2", "n3")
    await c.write("a")
    await c.start("n1")
    await c.until(lambda: c.states["n1"].notes == ["a"])
    await c.stop()


@virtual
async def test_single_voter_bootstraps_at_once_and_grows() -> None:
    c = Cluster(1)
    await c.start()
    await c.write("a")
    await join(c, "n2")
    await join(c, "n3")
    assert [voter.node_id for voter in c.nodes["n1"].status().voters] == c.names
    c.kill("n1")
    await c.write("b")
    assert sorted(set(await c.converged())) == ["a", "b"]
    await c.stop()


# Lost directories


@virtual
async def test_wiped_voter_neither_votes_nor_counts_until_it_is_promoted() -> None:
    async with cluster(3) as c:
        await c.leader()
        await c.write("a")
        await c.converged()
        c.kill("n3")
        await c.write("kept")  # n1 and n2 have it
        c.kill("n1")
        c.wipe("n3")
        await c.start("n3")
        await advance(20)
        assert c.leader_now() is None, "n2 and an empty directory are no majority"
        assert voter_state(c, "n3") == "learner"
        assert c.nodes["n3"].status().epoch.number == 0, "it has not even taken part in a term"
        await c.start("n1")
        await wait_promoted(c, "n3")
        assert await c.converged() == ["a", "kept"]
        c.kill("n1")
        await c.write("with the new directory")
        assert (await c.converged())[-1] == "with the new directory"


@virtual
async def test_any_minority_may_lose_its_directories_one_after_the_other() -> None:
    async with cluster(5) as c:
        for number in range(6):
            await c.write(f"w{number}")
            gone = c.names[number % 5 : number % 5 + 2]
            for name in gone:
                c.kill(name)
                c.wipe(name)
            await c.write(f"x{number}")
            await c.start(*gone)
            for name in gone:
                await wait_promoted(c, name)
        assert await c.converged() == [f"{kind}{number}" for number in range(6) for kind in "wx"]


@virtual
async def test_wiped_leader_catches_up_from_a_snapshot() -> None:
    async with cluster(3, config=RaftConfig(snapshot_entries=20)) as c:
        for number in range(60):
            await c.write(f"w{number}")
        leader = await c.leader()
        c.kill(leader)
        c.wipe(leader)
        await c.write("later")
        await c.start(leader)
        await wait_promoted(c, leader)
        assert c.states[leader].restored == 1
        assert len(await c.converged()) == 61


@virtual
async def test_voter_that_crashes_before_it_applies_its_promotion_is_promoted() -> None:
    async with cluster(3) as c:
        await c.write("a")
        c.kill("n3")
        c.wipe("n3")
        await c.start("n3")

        def is_promoted_only_on_peers() -> bool:
            record = c.states["n1"].voter_table.voters["n3"]
            return record.data_id == c.data_ids["n3"] and voter_state(c, "n3") == "learner"

        # It lasts as long as a message takes.
        await c.until(is_promoted_only_on_peers, poll_s=c.network.delay_ms[0] / 4000)
        c.kill("n3")
        await c.start("n3")
        await wait_promoted(c, "n3")
        await c.until(lambda: c.states["n1"].voter_table.voters["n3"].incarnation == 2)


@virtual
async def test_replaced_directory_returns_as_a_learner() -> None:
    """n3's directory is replaced by a new one, and then the first one comes back from a backup."""
    async with cluster(3) as c:
        await c.write("a")
        await c.converged()
        c.kill("n3")
        first, first_id, incarnation = c.disks["n3"], c.data_ids["n3"], c.incarnations["n3"]
        c.wipe("n3")
        await c.start("n3")
        await wait_promoted(c, "n3")
        await c.write("b")
        c.kill("n3")
        c.disks["n3"], c.data_ids["n3"], c.incarnations["n3"] = first, first_id, incarnation
        await c.start("n3")
        await c.until(lambda: voter_state(c, "n3") == "learner")
        await wait_promoted(c, "n3")
        assert await c.converged() == ["a", "b"]


@virtual
async def test_an_old_copy_of_the_same_directory_is_a_learner() -> None:
    async with cluster(3) as c:
        await c.write("a")
        await c.converged()
        c.kill("n3")
        copy = MemoryDisk.holding(c.disks["n3"].contents())
        for _ in range(3):
            await c.start("n3")
            await c.until(lambda: c.states["n1"].voter_table.voters["n3"].incarnation == c.incarnations["n3"])
            c.kill("n3")
        await c.write("b")
        c.disks["n3"], c.incarnations["n3"] = copy, 1
        await c.start("n3")
        await c.until(lambda: voter_state(c, "n3") == "learner")
        await wait_promoted(c, "n3")


@virtual
async def test_unreadable_voter_status_file_prevents_the_start() -> None:
    async with cluster(3) as c:
        await c.leader()
        c.kill("n3")
        file = c.disks["n3"].open(DIRECTORY / "log" / "seat")
        file.pwrite(b"\xff", 9)
        with pytest.raises(WalDamaged, match="seat"):
            await c.start("n3")
        del c.consensus["n3"], c.states["n3"]


@virtual
async def test_voter_of_another_cluster_with_the_same_names_is_ignored() -> None:
    async with cluster(3) as c:
        await c.write("a")
        other = Cluster(3, seed=2)
        await other.start()
        await other.write("elsewhere")
        await other.converged()
        for name in other.names:
            other.kill(name)
        c.kill("n3")
        c.disks["n3"], c.data_ids["n3"] = other.disks["n3"], "other-3"
        c.data_ids["n3"] = other.data_ids["n3"] + "0"
        await c.start("n3")
        await c.write("b")
        await advance(5)
        assert "b" not in c.states["n3"].notes
        assert c.states["n1"].notes == c.states["n2"].notes == ["a", "b"]


# Voters that join and leave


async def join(c: Cluster, name: str) -> None:
    add(c, name)
    await c.start(name)
    outcome = await change(c, lambda basis: AddLearner(name, f"{name}:1", basis))
    assert isinstance(outcome, Done)
    await wait_promoted(c, name)


async def leave(c: Cluster, name: str) -> None:
    if await c.leader() == name:
        await c.nodes[name].transfer(None, deadline_s=2.0)
        await c.deposed(name)
    outcome = await change(c, lambda basis: RemoveVoter(name, basis))
    assert isinstance(outcome, Done), outcome


@virtual
async def test_a_voter_joins_a_running_cluster_and_another_leaves() -> None:
    async with cluster(3) as c:
        await c.write("a")
        await join(c, "n4")
        assert [voter.node_id for voter in c.nodes["n1"].status().voters] == ["n1", "n2", "n3", "n4"]
        c.kill("n1")
        await c.write("three of four")
        await c.start("n1")
        await c.converged()
        await leave(c, "n1")
        await c.until(lambda: "n1" in c.removed)
        c.kill("n1")
        c.names.remove("n1")
        await c.until(lambda: all("n1" not in state.voter_table.voters for state in c.states.values()))
        c.kill("n2")
        await c.write("two of three")
        with pytest.raises(VoterRemoved, match="removed"):
            await c.start("n1")
        del c.consensus["n1"], c.states["n1"]


@virtual
async def test_learner_that_never_starts_does_not_affect_the_quorum() -> None:
    async with cluster(3) as c:
        await c.write("a")
        assert isinstance(await change(c, lambda basis: AddLearner("n4", "n4:1", basis)), Done)
        c.kill("n1")
        await c.write("two of three still")
        assert [voter.node_id for voter in c.nodes["n2"].status().learners] == ["n4"]
        assert isinstance(await change(c, lambda basis: RemoveVoter("n4", basis)), Done)


@virtual
async def test_last_voter_cannot_be_removed() -> None:
    async with cluster(1) as c:
        await c.leader()
        outcome = await change(c, lambda basis: RemoveVoter("n1", basis))
        assert isinstance(outcome, Rejected) and outcome.code == "conflict"
        assert "last voter" in outcome.detail


@virtual
async def test_removed_leader_steps_down() -> None:
    async with cluster(3) as c:
        leader = await c.leader()
        await c.converged()
        assert isinstance(await change(c, lambda basis: RemoveVoter(leader, basis)), Done)
        assert c.nodes[leader].status().role is not Role.LEADER
        assert leader in c.removed
        c.kill(leader)
        c.names.remove(leader)
        await c.write("the others go on")


@virtual
async def test_of_two_changes_at_once_one_is_refused() -> None:
    async with cluster(3) as c:
        leader = await c.leader()
        basis = c.states[leader].voter_table.changed_index
        ops = [AddLearner("n4", "n4:1", basis), AddLearner("n5", "n5:1", basis), RemoveVoter("n3", basis)]
        outcomes = await asyncio.gather(*(c.nodes[leader].propose(Command(op), deadline_s=2) for op in ops))
        assert [isinstance(outcome, Done) for outcome in outcomes] == [True, False, False]
        late = await c.nodes[leader].propose(Command(RemoveVoter("n3", basis)), deadline_s=2)
        assert isinstance(late, Rejected) and "was based on" in late.detail


@pytest.mark.parametrize("way_out", ["upgrade", "remove"])
def test_a_voter_from_before_the_oldest_live_version_stops_all_work(way_out: str) -> None:
    virtual(lambda: stop_and_go_on(way_out))()


async def stop_and_go_on(way_out: str) -> None:
    c = Cluster(3)
    c.versions["n3"] = OLDEST_LIVE_VERSION - 1
    await c.start()
    await c.until(lambda: all(len(state.voter_table.voters) == 3 for state in c.states.values()))
    c.kill("n3")
    leader = await c.leader()
    refused = await c.nodes[leader].propose(Command(Tick()), deadline_s=2)
    assert isinstance(refused, Rejected) and refused.code == "upgrading" and "start n3 with" in refused.detail
    if way_out == "upgrade":
        del c.versions["n3"]
        await c.start("n3")
    else:
        assert isinstance(await change(c, lambda basis: RemoveVoter("n3", basis)), Done)
    await c.until(lambda: c.states[leader].voter_table.version == COMMAND_VERSION)
    await c.write("work goes on")
    await c.stop()


@virtual
async def test_command_is_refused_until_every_voter_supports_it() -> None:
    c = Cluster(3)
    c.versions["n3"] = COMMAND_VERSION - 1
    await c.start()
    leader = await c.leader()
    await c.until(lambda: len(c.states[leader].voter_table.voters) == 3)
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(SINCE, AddLearner, COMMAND_VERSION)
        refused = await change(c, lambda basis: AddLearner("n4", "n4:1", basis))
        assert isinstance(refused, Rejected) and refused.code == "upgrading"
        assert f"AddLearner needs command version {COMMAND_VERSION}" in refused.detail
        assert "upgrade n3" in refused.detail
        await c.write("known kinds go on")
        c.kill("n3")
        del c.versions["n3"]
        await c.start("n3")
        await c.until(lambda: c.states[leader].voter_table.version == COMMAND_VERSION)
        assert isinstance(await change(c, lambda basis: AddLearner("n4", "n4:1", basis)), Done)
    await c.stop()


@pytest.mark.parametrize("seed", range(by_tier(3, long=12)))
def test_random_joins_removals_and_wipes_lose_nothing(seed: int) -> None:
    run(storm(seed))


async def storm(seed: int) -> None:
    rng = random.Random(seed)
    c = Cluster(3, seed=seed, config=RaftConfig(snapshot_entries=30))
    await c.start()
    written: list[str] = []
    spare = 4
    for step in range(12):
        written.append(f"s{step}")
        await c.write(written[-1])
        what = rng.choice(["join", "leave", "wipe", "kill_leader", "kill_leader"])
        voters = sorted(c.states[await c.leader()].voter_table.voters)
        if what == "join" and len(voters) < 5:
            name, spare = f"n{spare}", spare + 1
            add(c, name)
            await c.start(name)
            task = asyncio.create_task(change(c, lambda basis, name=name: AddLearner(name, f"{name}:1", basis)))
            if rng.random() < 0.5:
                await advance(rng.uniform(0, 0.02))
                await kill_and_restart(c, await c.leader())
            assert isinstance(await task, Done)
            await wait_promoted(c, name)
        elif what == "leave" and len(voters) > 3:
            name = rng.choice(voters)
            await leave(c, name)
            await c.until(lambda name=name: name in c.removed, 5.0)
            c.kill(name)
            c.names.remove(name)
        elif what == "wipe":
            name = rng.choice(voters)
            c.kill(name)
            c.wipe(name)
            await c.start(name)
            if rng.random() < 0.5:
                await advance(rng.uniform(0, 0.05))
                others = [voter for voter in voters if voter != name and len(voters) > 3]
                if others:
                    await kill_and_restart(c, rng.choice(others))
            await wait_promoted(c, name)
        elif what == "kill_leader":
            await kill_and_restart(c, await c.leader())
    notes = await c.converged()
    assert [note for note in written if note not in notes] == []
    tables = [dict(state.voter_table.voters) for state in c.states.values()]
    assert all(table == tables[0] for table in tables)
    await c.stop()


async def kill_and_restart(c: Cluster, name: str) -> None:
    c.kill(name)
    await advance(0.1)
    await c.start(name)


# Helper classes


def test_catch_up_round_ends_at_the_last_index_of_its_start() -> None:
    catch_up = CatchUp(0.5)
    assert not catch_up.has_caught_up("n4", 0, 1000, 0.0)
    assert not catch_up.has_caught_up("n4", 999, 2000, 1.0)
    assert not catch_up.has_caught_up("n4", 1000, 2000, 2.0), "the round took longer than an election"
    assert not catch_up.has_caught_up("n4", 1900, 2100, 2.1)
    assert catch_up.has_caught_up("n4", 2000, 2200, 2.3)
    assert not CatchUp(0.5).has_caught_up("n4", 0, 1, 0.0)


def test_of_two_changes_in_a_log_the_older_one_is_committed() -> None:
    changes = ConfigChanges()
    assert changes.add(5) == 0
    changes.cut(5)
    assert (changes.newest, changes.before) == (0, 0)
    assert changes.add(7) == 0
    assert changes.add(9) == 7
    changes.cut(8)
    assert changes.newest == 7
    assert changes.add(12) == 7
    changes.cut(6)
    assert (changes.newest, changes.before) == (0, 0), "both are gone"


@virtual
async def test_uncommitted_change_replaced_by_a_snapshot_is_forgotten() -> None:
    """A partitioned leader has an uncommitted membership change in its log. Then its log restarts at a snapshot."""
    async with cluster(3, config=RaftConfig(snapshot_entries=20)) as c:
        await c.write("a")
        await c.converged()
        old = await c.leader()
        c.network.partition([old], [name for name in c.names if name != old])
        basis = c.states[old].voter_table.changed_index
        lost = c.nodes[old].propose(Command(AddLearner("n9", "n9:1", basis)), deadline_s=60)
        await c.deposed(old)
        for number in range(80):
            await c.write(f"w{number}")
        c.network.heal()
        await c.converged()
        assert c.states[old].restored == 1
        assert "n9" not in c.states[old].voter_table.voters
        log = c.nodes[old].log
        assert not log.has_pending_change()
        assert log._changes.newest <= log.applied_index()
        with pytest.raises(ProposalError):
            await lost


@virtual
async def test_learner_removed_during_a_snapshot_transfer_does_not_stop_the_leader() -> None:
    async with cluster(3, config=RaftConfig(snapshot_entries=40, segment_bytes=4096)) as c:
        for number in range(100):
            await c.write(f"w{number}")
        late: list[Message] = []

        def hold(source: str, _target: str, message: Message) -> bool:
            if source == "n4" and isinstance(message, ChunkAck) and message.installed:
                late.append(message)
                return False
            return True

        c.network.tamper = hold
        add(c, "n4")
        await c.start("n4")
        assert isinstance(await change(c, lambda basis: AddLearner("n4", "n4:1", basis)), Done)
        await c.until(lambda: late)
        leader = await c.leader()
        assert isinstance(await change(c, lambda basis: RemoveVoter("n4", basis)), Done)
        c.nodes[leader].inbox.on_messages("n4", late)
        c.kill("n4")
        await c.write("goes on")
        assert await c.leader() == leader and not c.failures


@virtual
async def test_snapshot_from_an_unknown_unreachable_leader_does_not_stop_the_node() -> None:
    """A lagging node may get a snapshot from a leader that its voter table lacks, over a link that works one way."""
    async with cluster(3) as c:
        await c.write("a")
        node = c.nodes[next(name for name in c.names if name != c.leader_now())]
        node.inbox.on_messages("n9", [node.voter_set.introduction("n9", has_log=True)])
        node.inbox.on_messages("n9", [Chunk(node.log.term() + 1, 100, 1, 1, 0, False, b"x")])
        await c.write("b")
        assert not c.failures and await c.converged() == ["a", "b"]


@virtual
async def test_removed_follower_behind_the_compacted_log_is_sent_nothing() -> None:
    async with cluster(3, config=RaftConfig(snapshot_entries=40, segment_bytes=4096)) as c:
        for number in range(100):
            await c.write(f"w{number}")
        leader = await c.leader()
        log = c.nodes[leader].log
        behind = next(name for name in c.names if name != leader)
        assert log.first_index() > 40
        # This is the state between a compaction and the next heartbeat.
        log.progress[behind].next_index = log.first_index() - 20
        c.network.record_sent = True
        log._followers.remove_follower(behind)
        assert not [message for _, target, message in c.network.sent if target == behind]


@virtual
async def test_former_leader_sends_no_entries_to_a_removed_voter() -> None:
    """The former leader would send as the leader of a term that another node leads."""
    async with cluster(3) as c:
        await c.write("a")
        before = await c.leader()
        after, gone = (name for name in c.names if name != before)
        await c.nodes[before].transfer(after, deadline_s=5.0)
        await c.write("b")
        c.network.record_sent = True
        assert isinstance(await change(c, lambda basis: RemoveVoter(gone, basis)), Done)
        await c.until(lambda: gone not in c.states[before].voter_table.voters)
        entries = [
            source for source, target, message in c.network.sent if target == gone and isinstance(message, Append)
        ]
        assert set(entries) == {after}


@virtual
async def test_snapshot_transfer_to_a_removed_node_stops() -> None:
    """The removed node may stay connected but never responds."""
    async with cluster(3, config=RaftConfig(snapshot_entries=40, segment_bytes=4096)) as c:
        for number in range(100):
            await c.write(f"w{number}")
        firsts: list[Message] = []

        def swallow(_source: str, target: str, message: Message) -> bool:
            if target == "n4" and isinstance(message, Chunk):
                if message.number == 0:
                    firsts.append(message)
                return False
            return True

        c.network.tamper = swallow
        add(c, "n4")
        await c.start("n4")
        assert isinstance(await change(c, lambda basis: AddLearner("n4", "n4:1", basis)), Done)
        await c.until(lambda: firsts)
        assert isinstance(await change(c, lambda basis: RemoveVoter("n4", basis)), Done)
        sent = len(firsts)
        assert c.nodes[await c.leader()].log.is_linked("n4")
        await advance(3 * STALL_TIMEOUT_S)
        assert len(firsts) == sent


@virtual
async def test_learner_removed_before_its_promotion_learns_of_the_removal() -> None:
    """It has applied the entry that added it, and never receives the entry that removed it."""
    async with cluster(3) as c:
        await c.write("a")
        add(c, "n4")
        await c.start("n4")
        for node in c.nodes.values():
            node._membership._catch_up.has_caught_up = lambda *_: False  # type: ignore[method-assign]
        assert isinstance(await change(c, lambda basis: AddLearner("n4", "n4:1", basis)), Done)
        await c.until(lambda: "n4" in c.states["n4"].voter_table.voters)
        assert voter_state(c, "n4") == "learner"
        c.network.tamper = lambda source, target, message: (
            "n4" not in (source, target) or isinstance(message, Introduce)
        )
        assert isinstance(await change(c, lambda basis: RemoveVoter("n4", basis)), Done)
        await c.until(lambda: "n4" in c.removed)


@virtual
async def test_joining_node_ignores_the_removal_of_an_earlier_node_of_its_name() -> None:
    """A restarted leader that has not applied the removal again sends the log to the node that now has that name."""
    async with cluster(3) as c:
        await c.write("a")
        add(c, "n4")
        await c.start("n4")
        voter_set, other = c.nodes["n4"].voter_set, c.nodes["n1"].voter_set
        earlier = replace(other.table.voters["n1"], node_id="n4", data_id="earlier")
        voter_set.adopt_table(other.table._replace(voters={**other.table.voters, "n4": earlier}), 5)
        assert voter_state(c, "n4") == "learner"
        voter_set.on_introduction("n1", other.introduction("n4", has_log=True)._replace(applied_index=9))
        assert voter_state(c, "n4") == "learner"


@virtual
async def test_candidate_steps_down_when_its_voter_table_changes() -> None:
    """A snapshot installed during the election may change the voter table under which votes were counted."""
    async with cluster(3) as c:
        await c.write("a")
        await c.converged()
        name = next(name for name in c.names if name != c.leader_now())
        node = c.nodes[name]
        log, voter_set = node.log, node.voter_set
        log._election.take_over(log.term() + 1)
        log.campaign_now()
        log.tick()
        assert log.role() is Role.CANDIDATE
        others = {other: record for other, record in voter_set.table.voters.items() if other != c.leader_now()}
        voter_set.adopt_table(voter_set.table._replace(voters=others, changed_index=voter_set.index), voter_set.index)
        log.adopt_configuration()
        assert log.role() is Role.FOLLOWER
        for other in others.keys() - {name}:
            log.receive(other, Vote(log.term()))
        assert log.role() is Role.FOLLOWER
