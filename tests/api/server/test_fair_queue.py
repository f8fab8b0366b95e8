"""Fair queueing of submitters at one node, on a manual clock."""

import asyncio

import pytest

from ringraft.api.server.fair_queue import ACTIVE_S, OWN_SLOTS, SHARED_SLOTS, SLOT_BYTES, FairQueue
from ringraft.auth.problems import Problem


class Crowd:
    """Requests that hold their queue slots until the test releases them."""

    def __init__(self):
        self.now_s = 100.0
        self.fair_queue = FairQueue(lambda: self.now_s)
        self.served = []

    def ask(self, account, body_bytes=0, end_s=None):
        leave = asyncio.Event()

        async def hold():
            until_s = asyncio.get_running_loop().time() + 60 if end_s is None else end_s
            async with self.fair_queue.ticket(account, body_bytes, end_s=until_s):
                self.served.append(account)
                await leave.wait()

        task = asyncio.create_task(hold())
        task.leave = leave
        return task

    async def all_gone(self, *asked):
        """Release all requests, and check that the queue is empty."""
        for one in asked:
            one.leave.set()
        await asyncio.gather(*asked, return_exceptions=True)
        assert (self.fair_queue._held, self.fair_queue._waiting) == ({}, {})


async def turn_over():
    for _ in range(5):
        await asyncio.sleep(0)


async def test_a_single_submitter_gets_all_slots():
    crowd = Crowd()
    asked = [crowd.ask("a") for _ in range(SHARED_SLOTS + 10)]
    await turn_over()
    assert len(crowd.served) == SHARED_SLOTS
    asked[0].leave.set()
    await turn_over()
    assert len(crowd.served) == SHARED_SLOTS + 1
    await crowd.all_gone(*asked)
    assert len(crowd.served) == SHARED_SLOTS + 10


async def test_a_flood_gets_only_its_own_slots_while_a_light_submitter_is_active():
    crowd = Crowd()
    quiet = crowd.ask("quiet")
    await turn_over()
    flood = [crowd.ask("loud") for _ in range(3 * OWN_SLOTS)]
    await turn_over()
    assert crowd.served == ["quiet"] + OWN_SLOTS * ["loud"]
    others = [crowd.ask(name) for name in ("quiet", "third")]
    await turn_over()
    assert crowd.served[-2:] == ["quiet", "third"]
    flood[0].leave.set()
    await turn_over()
    assert crowd.served.count("loud") == OWN_SLOTS + 1
    await crowd.all_gone(quiet, *others, *flood)


async def test_a_flood_gets_all_slots_once_the_light_submitter_is_inactive():
    crowd = Crowd()
    quiet = crowd.ask("quiet")
    quiet.leave.set()
    flood = [crowd.ask("loud") for _ in range(2 * OWN_SLOTS)]
    await turn_over()
    assert crowd.served.count("loud") == OWN_SLOTS
    crowd.now_s += ACTIVE_S * 1.01
    flood[0].leave.set()
    await turn_over()
    assert crowd.served.count("loud") == 2 * OWN_SLOTS
    await crowd.all_gone(quiet, *flood)


async def test_two_floods_share_the_slots_equally():
    crowd = Crowd()
    first = [crowd.ask("a") for _ in range(2 * SHARED_SLOTS)]
    await turn_over()
    second = [crowd.ask("b") for _ in range(2 * SHARED_SLOTS)]
    for one in first[:SHARED_SLOTS]:
        one.leave.set()
        await turn_over()
    held = crowd.fair_queue._held
    assert abs(held["a"] - held["b"]) <= 1
    assert held.total() == SHARED_SLOTS
    await crowd.all_gone(*first, *second)


async def test_a_large_body_waits_until_its_sender_has_nothing_else_in_flight():
    crowd = Crowd()
    quiet = crowd.ask("quiet")
    large = [crowd.ask("loud", 1000 * SLOT_BYTES) for _ in range(2)]
    await turn_over()
    assert crowd.served == ["quiet", "loud"]
    more = [crowd.ask("quiet") for _ in range(2 * OWN_SLOTS)]
    await turn_over()
    assert crowd.served == ["quiet", "loud", *2 * OWN_SLOTS * ["quiet"]], "its share grew"
    large[0].leave.set()
    await turn_over()
    assert crowd.served[-1] == "loud"
    await crowd.all_gone(quiet, *large, *more)


async def test_a_timed_out_ticket_is_refused_and_a_cancelled_one_is_removed():
    crowd = Crowd()
    quiet = crowd.ask("quiet")
    held = [crowd.ask("loud") for _ in range(OWN_SLOTS)]
    late = crowd.ask("loud", end_s=asyncio.get_running_loop().time())
    gone = crowd.ask("loud")
    await turn_over()
    with pytest.raises(Problem, match="loud exceeds its share of this node"):
        await late
    gone.cancel()
    await crowd.all_gone(quiet, *held, gone)
    assert crowd.served.count("loud") == OWN_SLOTS


async def test_a_slot_granted_to_a_cancelled_request_is_freed():
    crowd = Crowd()
    quiet = crowd.ask("quiet")
    held = [crowd.ask("loud") for _ in range(OWN_SLOTS - 1)]
    await turn_over()
    async with crowd.fair_queue.ticket("loud", 0, end_s=0.0):
        waiting = crowd.ask("loud")
        await turn_over()
        assert not crowd.served[OWN_SLOTS:]
    waiting.cancel()  # It has just been granted a slot, and has not run since.
    await crowd.all_gone(quiet, *held, waiting)
    assert crowd.served.count("loud") == OWN_SLOTS - 1
