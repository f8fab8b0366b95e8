"""A voter whose write-ahead log lost its tail never votes for a candidate that may lack an acknowledged entry."""

from __future__ import annotations

from pathlib import Path

import pytest

from ringraft.consensus.base import Role
from ringraft.consensus.core.messages import Append, AskLogEnd, RequestVote, Vote
from ringraft.consensus.opening import LOG_DIRECTORY
from ringraft.consensus.storage.hard_state import MARK_NAME
from ringraft.consensus.storage.recovery import WalDamaged
from ringraft.consensus.storage.segment import SEGMENT_HEADER, decode_header, scan
from ringraft.consensus.storage.vote_floor import END_OF_TERM, FLOOR_NAME, HIGH_WATER_NAME
from ringraft.consensus.storage.wal import WriteAheadLog
from ringraft.state.commands import AddLearner
from ringraft.state.model import Done
from tests.consensus.memory_disk import DEATHS, Died, MemoryDisk
from tests.consensus.raft_kit import DIRECTORY, Cluster, cluster, note, run
from tests.consensus.support import add, change, terms, virtual, voter_state, wait_promoted
from tests.waiting import advance

LOG = DIRECTORY / LOG_DIRECTORY
DAMAGES = ("overwritten", "zeroed", "cut inside", "cut off")
SEVERAL_ELECTIONS_S = 4


def newest_segment(contents: dict[Path, bytes]) -> Path:
    return max(path for path in contents if path.suffix == ".seg")


def damaged(disk: MemoryDisk, how: str) -> MemoryDisk:
    """Copy the disk with a damaged last record or a torn one after it, and without the mark that proves its sync."""
    contents = disk.contents()
    path = newest_segment(contents)
    data = contents[path]
    start = scan(data, decode_header(data).salt).records[-1][-1]
    contents[path] = {
        "overwritten": data[:-16] + b"\xa5" * 16,
        "zeroed": data[:start].ljust(len(data), b"\0"),
        "cut inside": data[:-3],
        "cut off": data[:start],
        "torn": data + data[start:-3],
    }[how]
    contents[LOG / MARK_NAME] = b""
    return MemoryDisk.holding(contents)


def damage_wal(c: Cluster, name: str, how: str) -> None:
    if name in c.nodes:
        c.kill(name)
    c.disks[name] = damaged(c.disks[name], how)


def with_vote_floor(c: Cluster) -> set[str]:
    return {name for name, node in c.nodes.items() if node.status().has_vote_floor}


async def stays_leaderless(c: Cluster) -> None:
    await advance(SEVERAL_ELECTIONS_S)
    assert all(node.status().role is not Role.LEADER for node in c.nodes.values())


async def recovers(c: Cluster, *notes: str) -> None:
    await c.write("after")
    assert await c.converged() == [*notes, "after"]
    await c.until(lambda: not with_vote_floor(c))
    await c.until(lambda: all(LOG / FLOOR_NAME not in c.disks[name].contents() for name in c.nodes))


async def held_by_two_of_three(c: Cluster) -> tuple[str, str, str]:
    """Write "a" to all voters and "b" to two, then kill all. Returns (leader, follower with "b", follower without)."""
    await c.write("a")
    await c.converged()
    leader = await c.leader()
    follower, lagging = (name for name in c.names if name != leader)
    c.kill(lagging)
    await c.write("b")
    c.kill(leader)
    c.kill(follower)
    return leader, follower, lagging


# The write-ahead log


def three_entries() -> MemoryDisk:
    disk = MemoryDisk()
    wal = WriteAheadLog.open(LOG, disk=disk)
    wal.setCurrentTerm(2, "n2")
    for index in (1, 2, 3):
        wal.add(b"entry %d, with some more bytes" % index, index, 2)
        wal.sync()
    return disk.after_kill()


@pytest.mark.parametrize(
    ("how", "index"),
    [("overwritten", 3), ("zeroed", 3), ("cut inside", END_OF_TERM), ("cut off", END_OF_TERM), ("torn", END_OF_TERM)],
)
def test_vote_floor_is_set_despite_a_crash_at_any_point_of_startup(how: str, index: int) -> None:
    counted = damaged(three_entries(), how)
    assert WriteAheadLog.open(LOG, disk=counted).vote_floor == (2, index)
    assert WriteAheadLog.open(LOG, disk=counted.after_power_cut()).vote_floor == (2, index)
    for operation in range(1, counted.operations + 1):
        for death in DEATHS:
            disk = damaged(three_entries(), how)
            disk.die_at, disk.death = operation, death
            with pytest.raises(Died):
                WriteAheadLog.open(LOG, disk=disk)
            for left in (disk.after_kill(), disk.after_power_cut()):
                assert WriteAheadLog.open(LOG, disk=left).vote_floor in ((2, index), (2, END_OF_TERM))


@pytest.mark.parametrize("how", ["overwritten", "zeroed", "cut inside"])
def test_damage_sets_the_floor_when_a_power_cut_has_lost_the_high_water_mark(how: str) -> None:
    assert WriteAheadLog.open(LOG, disk=damaged(three_entries().after_power_cut(), how)).vote_floor == (2, END_OF_TERM)


def test_wal_truncated_at_any_length_has_a_floor() -> None:
    whole = three_entries().contents()
    path = newest_segment(whole)
    for size in range(SEGMENT_HEADER.size, len(whole[path])):
        disk = MemoryDisk.holding({**whole, path: whole[path][:size]})
        assert WriteAheadLog.open(LOG, disk=disk).vote_floor == (2, END_OF_TERM)


def test_intact_wal_has_no_floor_even_without_a_valid_high_water_mark() -> None:
    whole = three_entries().contents()
    without = {path: data for path, data in whole.items() if path.name != HIGH_WATER_NAME}
    for contents in (whole, without, {**whole, LOG / HIGH_WATER_NAME: b"\xff" * 44}):
        assert WriteAheadLog.open(LOG, disk=MemoryDisk.holding(contents)).vote_floor is None
    assert WriteAheadLog.open(LOG, disk=three_entries().after_power_cut()).vote_floor is None


def test_an_unreadable_floor_is_the_end_of_the_term() -> None:
    disk = MemoryDisk.holding({**three_entries().contents(), LOG / FLOOR_NAME: b"ringfl"})
    assert WriteAheadLog.open(LOG, disk=disk).vote_floor == (2, END_OF_TERM)


def test_the_floor_stays_on_disk_until_the_entries_that_reach_it_are_durable() -> None:
    for operation in range(1, 10):
        disk = damaged(three_entries(), "zeroed")
        wal = WriteAheadLog.open(LOG, disk=disk)
        wal.add(b"sent again", 3, 2)
        wal.lower_vote_floor(None)
        assert wal.vote_floor is None
        disk.die_at = disk.operations + operation
        try:
            wal.sync()
        except Died:
            again = WriteAheadLog.open(LOG, disk=disk.after_power_cut())
            assert again.last_index == 3 or again.vote_floor == (2, 3)
        else:
            assert WriteAheadLog.open(LOG, disk=disk.after_power_cut()).vote_floor is None


def test_a_write_costs_one_sync() -> None:
    disk = three_entries()
    wal = WriteAheadLog.open(LOG, disk=disk)
    disk.log.clear()
    wal.add(b"one more", 4, 2)
    wal.sync()
    assert [step for step in disk.log if step.startswith("sync")] == ["sync"]


def test_wal_that_ends_before_a_committed_membership_change_is_refused() -> None:
    disk = three_entries()
    wal = WriteAheadLog.open(LOG, disk=disk)
    wal.persist_change_commit(3)
    wal.sync()
    with pytest.raises(WalDamaged, match="though it was synced up to"):
        WriteAheadLog.open(LOG, disk=damaged(disk, "cut off"))


# The cluster


@pytest.mark.parametrize(
    ("how", "mode", "was_leader"),
    [(how, None, was_leader) for how in DAMAGES for was_leader in (False, True)]
    + [("overwritten", "bully", False), ("cut off", "hybrid", False)],
)
def test_one_damaged_wal_loses_no_acknowledged_write(how: str, mode: str | None, was_leader: bool) -> None:
    async def scenario() -> None:
        async with cluster(3, mode=mode) as c:
            intact, victim, lagging = await held_by_two_of_three(c)
            if was_leader:
                intact, victim = victim, intact
            damage_wal(c, victim, how)
            await c.start(victim, lagging)
            await stays_leaderless(c)
            c.cut_power(victim)
            await c.start(victim)
            await stays_leaderless(c)
            assert with_vote_floor(c) == {victim}
            await c.start(intact)
            await recovers(c, "a", "b")

    run(scenario())


@virtual
async def test_a_request_for_a_vote_below_the_floor_is_refused_without_a_pre_vote_too() -> None:
    async with cluster(3) as c:
        _, victim, lagging = await held_by_two_of_three(c)
        damage_wal(c, victim, "cut off")
        await c.start(victim, lagging)
        await advance(0.1)
        c.network.record_sent = True
        term, index = c.nodes[lagging].log.last_entry()
        c.nodes[victim].inbox.on_messages(lagging, [RequestVote(term + 1, index, term, True)])
        await advance(0.1)
        assert c.nodes[victim].status().epoch.number == term + 1
        assert not any(isinstance(message, Vote) for *_, message in c.network.sent)


@virtual
async def test_two_damaged_wals_of_five_lose_nothing() -> None:
    async with cluster(5) as c:
        await c.write("a")
        await c.converged()
        leader = await c.leader()
        first, second, *lagging = (name for name in c.names if name != leader)
        for name in lagging:
            c.kill(name)
        await c.write("b")
        c.kill(leader)
        damage_wal(c, first, "cut off")
        damage_wal(c, second, "overwritten")
        await c.start(first, second, *lagging)
        await stays_leaderless(c)
        await c.start(leader)
        await recovers(c, "a", "b")


@virtual
async def test_the_intact_voter_is_elected_without_the_third_when_the_floor_is_exact() -> None:
    async with cluster(3) as c:
        intact, victim, _ = await held_by_two_of_three(c)
        damage_wal(c, victim, "overwritten")
        await c.start(intact, victim)
        await recovers(c, "a", "b")


@virtual
async def test_a_leader_that_lost_its_majority_to_a_torn_tail_is_elected_again_without_the_third() -> None:
    async with cluster(3) as c:
        await c.write("a")
        leader = await c.leader()
        victim, gone = (name for name in c.names if name != leader)
        c.kill(gone)
        await c.write("b")
        damage_wal(c, victim, "torn")
        await stays_leaderless(c)
        await c.start(victim)
        await recovers(c, "a", "b")


@virtual
async def test_follower_with_a_torn_tail_keeps_the_leader_and_soon_votes_again() -> None:
    async with cluster(3) as c:
        await c.write("a")
        await c.converged()
        leader, before = await c.leader(), terms(c)
        follower = next(name for name in c.names if name != leader)
        damage_wal(c, follower, "torn")
        await c.start(follower)
        assert with_vote_floor(c) == {follower}
        await recovers(c, "a")
        assert terms(c) == before
        c.kill(leader)
        await recovers(c, "a", "after")


@pytest.mark.parametrize(("voters", "mode"), [(1, None), (2, None), (3, None), (5, None), (3, "bully"), (3, "hybrid")])
def test_voters_that_all_have_a_torn_tail_recover(voters: int, mode: str | None) -> None:
    async def scenario() -> None:
        async with cluster(voters, mode=mode) as c:
            await c.write("a")
            await c.converged()
            for name in c.names:
                damage_wal(c, name, "torn")
            await c.start()
            await recovers(c, "a")

    run(scenario())


@virtual
async def test_the_only_intact_copy_wins_when_all_voters_have_a_floor() -> None:
    async with cluster(3) as c:
        intact, victim, lagging = await held_by_two_of_three(c)
        for name, how in ((intact, "torn"), (victim, "cut inside"), (lagging, "torn")):
            damage_wal(c, name, how)
        await c.start()
        await recovers(c, "a", "b")


@virtual
async def test_answers_from_the_term_of_the_lost_entries_do_not_lower_the_floor() -> None:
    """A peer that is still in that term may yet store the entry and help the old leader commit it."""
    async with cluster(3) as c:
        await c.write("a")
        await c.converged()
        (term,) = terms(c)
        for name in c.names:
            damage_wal(c, name, "torn")
        c.network.tamper = lambda _s, _t, message: not isinstance(message, AskLogEnd) or message.term <= term
        await c.start()
        await c.until(lambda: terms(c) == {term + 1})
        await stays_leaderless(c)
        assert with_vote_floor(c) == set(c.names)
        c.network.tamper = None
        await recovers(c, "a")


@virtual
async def test_wiped_voter_is_not_waited_for() -> None:
    async with cluster(3) as c:
        await c.write("a")
        await c.converged()
        c.kill("n3")
        c.wipe("n3")
        damage_wal(c, "n1", "torn")
        damage_wal(c, "n2", "torn")
        await c.start()
        await recovers(c, "a")
        await wait_promoted(c, "n3")


@virtual
async def test_a_sole_voter_does_not_wait_for_a_learner() -> None:
    async with cluster(1) as c:
        await c.write("a")
        assert isinstance(await change(c, lambda basis: AddLearner("n2", "n2:1", basis)), Done)
        await c.write("b")
        damage_wal(c, "n1", "torn")
        await c.start("n1")
        await recovers(c, "a", "b")


@virtual
async def test_voter_whose_promotion_the_others_have_not_applied_is_waited_for() -> None:
    """The new voter and the damaged voter were a majority of three, but the applied voter tables list only two."""
    async with cluster(2) as c:
        await c.write("a")
        leader = await c.leader()
        other = next(name for name in c.names if name != leader)
        add(c, "n3")
        assert isinstance(await change(c, lambda basis: AddLearner("n3", "n3:1", basis)), Done)
        await c.converged()
        admission = c.nodes[leader].status().last_index + 1
        c.network.tamper = lambda _s, target, message: (
            not (target == other and isinstance(message, Append) and message.commit_index >= admission)
        )
        await c.start("n3")
        await c.until(lambda: voter_state(c, "n3") == "member")
        await advance(0.05)
        assert isinstance(await c.nodes[leader].propose(note("b"), deadline_s=1), Done)
        assert c.nodes[other].voter_set.voters() == ["n1", "n2"]
        c.kill("n3")
        c.kill(other)
        damage_wal(c, leader, "cut off")
        c.disks[leader].remove(LOG / "committed")
        c.network.tamper = None
        await c.start(leader, other)
        await stays_leaderless(c)
        assert c.nodes[leader].voter_set.voters() == ["n1", "n2"]
        await c.start("n3")
        await recovers(c, "a", "b")
