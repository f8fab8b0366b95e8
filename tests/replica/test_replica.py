"""The replica: proposals, long-polling claims, and waiting for items and log indexes."""

import asyncio
from dataclasses import replace

import msgpack
import pytest

from ringraft.base.clock import ManualClock
from ringraft.consensus.base import NotLeader
from ringraft.replica.events import EventRing
from ringraft.replica.long_poll import WaitingClaims
from ringraft.replica.replica import Replica, WaitersFull
from ringraft.state.commands import Add, AddGame, Claim, Complete, Fail, LeaseRef, Renew, Start
from ringraft.state.machine import StateMachine
from ringraft.state.model import Command, Done, Entry, Epoch, NewItem
from tests.node.fakes import FakeMachine, OneVoterLog, add, claim, complete
from tests.state.support import Queue, new_item
from tests.waiting import HANG_S, LONG_POLL_S, settle, woken


class FakeArchive:
    """A fake archive that records its calls."""

    def __init__(self):
        self.finals = []
        self.rescans = []

    def finished(self, index, work_id):
        self.finals.append((index, work_id))

    def reopened(self, index, work_id):
        self.finals.append((index, work_id))

    def rescan(self, index):
        self.rescans.append(index)


def replica_of(waiters_max=100):
    clock = ManualClock()
    archive = FakeArchive()
    replica = Replica(
        machine=FakeMachine(), clock=clock, archive=archive, events=EventRing(1000), waiters_max=waiters_max
    )
    replica.scheduler.has_work = lambda _, op, *_time, **_copies: replica.machine.could_claim(op)
    log = OneVoterLog(replica, clock)
    replica.attach(log)
    return replica, log, archive


def replica_with(machine):
    return Replica(machine=machine, clock=ManualClock(), archive=None, events=EventRing(10), waiters_max=1)


async def do(replica, command: Command):
    return await replica.submit(command, deadline_s=HANG_S)


async def test_an_applied_entry_shows_in_events_and_archive():
    replica, _, archive = replica_of()
    await do(replica, add("a"))
    await do(replica, complete("a"))
    assert [event.type for event in replica.events.since(0, 10).events] == ["WORK_ADDED", "WORK_COMPLETED"]
    assert archive.finals == [(2, "a")]


async def test_a_claim_that_finds_work_does_not_wait():
    replica, _, _ = replica_of()
    await do(replica, add("a"))
    outcome = await replica.claim(claim(), deadline_s=HANG_S, wait_s=LONG_POLL_S)
    assert outcome == Done({"claimed": ["a"], "tokens": [1], "reasons": {}})
    assert replica.waiting == 0


async def test_an_empty_claim_without_waiting_returns_at_once():
    replica, _, _ = replica_of()
    assert (await replica.claim(claim(), deadline_s=HANG_S, wait_s=0)).value["claimed"] == []


async def test_a_waiting_claim_gets_an_item_that_is_added_later():
    replica, _, _ = replica_of()
    waiting = asyncio.create_task(replica.claim(claim(), deadline_s=HANG_S, wait_s=LONG_POLL_S))
    await settle()
    assert replica.waiting == 1
    await do(replica, add("a"))
    assert (await waiting).value["claimed"] == ["a"]
    assert replica.waiting == 0


async def test_a_waiting_claim_returns_empty_at_its_timeout():
    replica, log, _ = replica_of()
    outcome = await replica.claim(claim(), deadline_s=HANG_S, wait_s=0.02)
    assert outcome.value["claimed"] == []
    assert len(log.proposed) == 1, "waiting proposes nothing"


@pytest.mark.parametrize(
    "ending",
    [
        lambda token: Renew("w1", (LeaseRef("a", token, has_exited=True),)),
        lambda token: Complete("a", token),
        lambda token: Fail("a", token, "exit 1", True),
    ],
)
async def test_a_claim_that_waits_for_its_nodes_gpu_is_woken_when_the_gpu_is_free(ending):
    queue, claims = Queue(), WaitingClaims()
    for name in "ab":
        queue.done(Add(new_item(name, requirements=msgpack.packb({"gpu": {"count": 1}}))))
    op = Claim("W1", None, 2, None, msgpack.packb({"gpus": [{"name": "H100", "vram_gb": 80}]}))
    [token] = queue.done(op)["tokens"]
    with claims.register(op) as waiting:
        for step, is_woken in ((Start("a", token), False), (ending(token), True)):
            entry = replace(queue.entries[-1], commands=(Command(step),))
            applied = queue.machine.apply(queue.machine.index + 1, entry)
            claims.applied(replica_with(queue.machine), applied, timers_fired=False)
            assert waiting.was_woken is is_woken


async def test_a_claim_on_another_node_is_woken_when_the_trainer_s_state_is_free():
    queue, claims = Queue(), WaitingClaims()
    queue.done(AddGame("nim", bytes(32), ("random",), (), b"\x80", has_state=True))
    for name in "ab":
        queue.done(Add(new_item(name, work_type="training", class_key="nim_2p")))
    [token] = queue.done(Claim("w1", None, 2, None, None))["tokens"]
    with claims.register(Claim("w2", None, 1, None, None)) as waiting:
        entry = replace(queue.entries[-1], commands=(Command(Complete("a", token)),))
        claims.applied(
            replica_with(queue.machine), queue.machine.apply(queue.machine.index + 1, entry), timers_fired=False
        )
        assert waiting.was_woken


async def test_one_new_item_wakes_one_claim_in_order_of_arrival():
    replica, log, _ = replica_of()
    waiting = []
    for number in range(50):
        waiting.append(asyncio.create_task(replica.claim(claim(f"w{number}"), deadline_s=HANG_S, wait_s=LONG_POLL_S)))
        await settle(3)
    before = len(log.proposed)
    await do(replica, add("a"))
    await settle()
    assert [op.node_id for op in log.proposed[before:] if isinstance(op, Claim)] == ["w0"]
    assert waiting[0].done()
    await do(replica, add("b"))
    await settle()
    assert waiting[1].done()
    assert sum(task.done() for task in waiting) == 2
    replica.release_waiting_claims()
    for task in waiting[2:]:
        task.cancel()
    await asyncio.gather(*waiting, return_exceptions=True)
    assert replica.waiting == 0


async def test_a_batch_serves_as_many_claims_as_it_has_items():
    replica, _, _ = replica_of()
    waiting = [asyncio.create_task(replica.claim(claim(), deadline_s=HANG_S, wait_s=LONG_POLL_S)) for _ in range(20)]
    await settle()
    for number in range(20):
        await do(replica, add(f"i{number}"))
    outcomes = await asyncio.gather(*waiting)
    assert sorted(outcome.value["claimed"][0] for outcome in outcomes) == sorted(f"i{n}" for n in range(20))


async def test_items_that_a_timer_makes_ready_reach_every_waiting_claim():
    replica, log, _ = replica_of()
    later_ms = log.clock.wall_ms() + 1000
    for number in range(30):
        await do(replica, add(f"i{number}", not_before_wall_ms=later_ms))
    waiting = [asyncio.create_task(replica.claim(claim(), deadline_s=HANG_S, wait_s=LONG_POLL_S)) for _ in range(30)]
    await settle()
    log.clock.advance_ms(1000)
    await do(replica, complete("i0"))
    await woken(asyncio.gather(*waiting[:29]))
    waiting[29].cancel()
    await asyncio.gather(*waiting, return_exceptions=True)


async def test_a_cancelled_claim_passes_its_wake_up_on():
    replica, _, _ = replica_of()
    first = asyncio.create_task(replica.claim(claim("w1"), deadline_s=HANG_S, wait_s=LONG_POLL_S))
    await settle()
    second = asyncio.create_task(replica.claim(claim("w2"), deadline_s=HANG_S, wait_s=LONG_POLL_S))
    await settle()
    await do(replica, add("a"))
    first.cancel()
    assert (await woken(second)).value["claimed"] == ["a"]
    with pytest.raises(asyncio.CancelledError):
        await first


async def test_waiting_claims_fail_when_leadership_is_lost():
    replica, log, _ = replica_of()
    waiting = asyncio.create_task(replica.claim(claim(), deadline_s=HANG_S, wait_s=LONG_POLL_S))
    await settle()
    log.lead("n2", 2)
    replica.release_waiting_claims()
    with pytest.raises(NotLeader) as refused:
        await waiting
    assert refused.value.leader_id == "n2"
    assert replica.waiting == 0


async def test_waiting_requests_are_bounded():
    replica, _, _ = replica_of(waiters_max=2)
    waiting = [asyncio.create_task(replica.claim(claim(), deadline_s=HANG_S, wait_s=LONG_POLL_S)) for _ in range(2)]
    await settle()
    with pytest.raises(WaitersFull):
        await replica.claim(claim(), deadline_s=HANG_S, wait_s=LONG_POLL_S)
    with pytest.raises(WaitersFull):
        await replica.wait_index(99, timeout_s=1)
    for task in waiting:
        task.cancel()
    await asyncio.gather(*waiting, return_exceptions=True)
    assert replica.waiting == 0


async def test_an_entry_that_readies_no_item_examines_no_waiting_claim():
    replica, _, _ = replica_of()
    await do(replica, add("busy"))
    await do(replica, claim())
    waiting = [asyncio.create_task(replica.claim(claim(), deadline_s=HANG_S, wait_s=LONG_POLL_S)) for _ in range(30)]
    await settle()
    before = replica.machine.looks
    await do(replica, complete("busy"))
    assert replica.machine.looks == before
    for task in waiting:
        task.cancel()
    await asyncio.gather(*waiting, return_exceptions=True)


async def test_waiting_for_an_item_ends_when_it_is_final():
    replica, _, _ = replica_of()
    await do(replica, add("Item-1"))
    waiting = asyncio.create_task(replica.wait_final("item-1", wait_s=LONG_POLL_S))
    await settle()
    await do(replica, complete("Item-1"))
    assert (await waiting)["state"] == "COMPLETED"
    assert (await replica.wait_final("ITEM-1", wait_s=LONG_POLL_S))["state"] == "COMPLETED"


async def test_waiting_for_an_item_returns_its_state_at_the_timeout():
    replica, _, _ = replica_of()
    await do(replica, add("a"))
    assert (await replica.wait_final("a", wait_s=0.01))["state"] == "PENDING"
    assert await replica.wait_final("unknown", wait_s=LONG_POLL_S) is None
    assert replica._finals == {}


async def test_waiting_for_an_index():
    replica, _, _ = replica_of()
    waiting = [asyncio.create_task(replica.wait_index(index, timeout_s=LONG_POLL_S)) for index in (3, 2, 1)]
    late = asyncio.create_task(replica.wait_index(4, timeout_s=0.05))
    await settle()
    for number in range(3):
        await do(replica, add(f"i{number}"))
    assert await asyncio.gather(*waiting) == [True, True, True]
    assert not await late
    assert replica._indexes == []


async def test_a_restored_snapshot_replaces_the_state_and_wakes_all_waiters():
    replica, _, archive = replica_of()
    await do(replica, add("a"))
    other = FakeMachine()
    other.index, other.states = 40, {"a": "COMPLETED"}
    item = asyncio.create_task(replica.wait_final("a", wait_s=LONG_POLL_S))
    index = asyncio.create_task(replica.wait_index(40, timeout_s=LONG_POLL_S))
    await settle()
    building = replica.rebuild()
    for chunk in other.snapshot():
        for _ in building.take(chunk):
            await settle()
    building.end()
    assert replica.machine.item("a")["state"] == "PENDING"
    assert not item.done()
    for _ in building.replace():
        assert replica.machine.index == 40
    assert (await item)["state"] == "COMPLETED"
    assert await index
    assert archive.rescans == [40]
    assert replica.events.since(0, 10).lost


def test_items_of_a_snapshot_being_installed_are_counted():
    built, clock = StateMachine(strict=True), ManualClock()
    built.apply(1, Entry(0, 0, Epoch(0, 1), tuple(Command(Add(NewItem("selfplay", b"\x80"))) for _ in range(300))))
    replica = Replica(machine=StateMachine(), clock=clock, archive=None, events=EventRing(10), waiters_max=1)
    building = replica.rebuild()
    for chunk in built.snapshot():
        for _ in building.take(chunk):
            pass
    assert replica.items_held == 300, "a full garbage collection would visit each item"
    for _ in building.give_up():
        pass
    assert replica.items_held == 0
    assert not replica.machine.tables.items
