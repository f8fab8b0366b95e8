"""Background loops: statistics, failures, restarts with back-off, and stopping."""

import asyncio

import pytest

from ringraft.base import loops as runner
from ringraft.base.clock import ManualClock, SystemClock
from ringraft.base.loops import Loops
from tests.waiting import leave_time_async, until
from tests.wording import Naming


@pytest.fixture
def quick(monkeypatch):
    """Shorten the back-off, so that a failed loop restarts at once."""
    monkeypatch.setattr(runner, "BACKOFF_BASE_S", 0.001)


async def test_a_periodic_loop_runs_and_is_counted():
    loops = Loops(SystemClock(), lambda reason: None)
    ran = []

    async def body():
        ran.append(1)

    loops.every("count", 0.001, body)
    await until(lambda: len(ran) >= 3)
    stats = loops.stats()["count"]
    assert stats["state"] == "running"
    assert stats["runs"] >= 3
    await loops.stop()
    assert loops.stats()["count"]["state"] == "stopped"
    assert loops.faults() == []


async def test_a_pause_is_lengthened_to_the_value_of_the_moment():
    loops, ran = Loops(SystemClock(), lambda reason: None), []

    async def body():
        ran.append(1)

    loops.every("count", 0.001, body, at_least_s=lambda: 600 if len(ran) >= 3 else 0)
    await until(lambda: len(ran) >= 3)
    await leave_time_async(0.05, for_="a fourth run")
    assert len(ran) == 3
    await loops.stop()


async def test_a_loop_restarts_after_a_failure_and_reports_it_until_it_recovers(quick):
    loops = Loops(SystemClock(), lambda reason: None)
    faults = [ValueError("no such thing"), OSError("disk"), None]
    goes_on = asyncio.Event()

    async def body():
        if len(faults) == 1:
            await goes_on.wait()
        if (fault := faults.pop(0) if len(faults) > 1 else None) is not None:
            raise fault

    loops.every("shaky", 0.001, body)
    await until(lambda: len(faults) == 1)
    assert loops.faults() == [Naming("shaky", "2 times", "OSError: disk")]
    assert loops.stats()["shaky"]["failures"] == 2
    goes_on.set()
    await until(lambda: loops.stats()["shaky"]["runs"] >= 2)
    assert loops.faults() == [] and loops.stats()["shaky"]["failures"] == 0
    await loops.stop()


async def test_a_hung_run_is_cancelled_at_its_deadline(quick):
    loops = Loops(SystemClock(), lambda reason: None)
    begun = []

    async def body():
        begun.append(1)
        await asyncio.Event().wait()

    loops.every("stuck", 0.001, body, deadline_s=0.01)
    await until(lambda: len(begun) >= 2)
    assert "took longer than 0.01 s" in loops.faults()[0]
    await loops.stop()


async def test_the_back_off_grows_with_each_failure():
    clock = ManualClock()
    loops = Loops(clock, lambda reason: None)
    stats = runner.LoopStats("x", 5.0, 1.0, False)
    waits = []
    for stats.failures in (1, 2, 4, 5, 50):
        waiting = asyncio.create_task(loops._back_off(stats))
        await asyncio.sleep(0)
        waits.append(stats.retry_at_s)
        waiting.cancel()
    assert waits == [5, 5, 8, 16, runner.BACKOFF_CAP_S], "the delay is at least the loop's interval"


async def test_a_continuous_loop_restarts_and_counts_as_recovered_after_a_while(quick):
    vital = []
    clock = ManualClock()
    loops = Loops(clock, vital.append)
    begun = []

    async def broken_once():
        begun.append(1)
        if len(begun) == 1:
            raise ValueError("no such thing")
        await asyncio.Event().wait()

    loops.continuous("broken", broken_once)
    await until(lambda: len(begun) == 2)
    assert loops.faults() == [Naming("broken", "ValueError: no such thing")]
    clock.advance_ms(runner.STEADY_S * 1000)
    assert loops.faults() == [] and vital == []
    await loops.stop()


async def test_a_failure_of_a_vital_loop_stops_the_node():
    vital = []
    loops = Loops(SystemClock(), vital.append)

    async def broken():
        raise ValueError("gone")

    loops.every("duties", 1, broken, vital=True)
    await until(lambda: vital)
    assert "duties" in vital[0]
    await loops.stop()


async def test_other_work_runs_between_loops_that_are_due_together():
    loops, order = Loops(SystemClock(), lambda reason: None), []

    async def body():
        order.append("body")
        asyncio.get_running_loop().call_soon(order.append, "other")

    for name in "abc":
        loops.every(name, 0.0, body)
    await until(lambda: len(order) >= 18)
    await loops.stop()
    assert order[6:18] == ["body", "other"] * 6
