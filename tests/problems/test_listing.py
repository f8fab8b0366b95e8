"""When the leader collects its list of problems."""

import asyncio

from ringraft.base.clock import ManualClock
from ringraft.problems.listing import ProblemList
from ringraft.problems.problem import WARNING, Problem
from ringraft.state.tables import Tables


async def test_a_large_fleet_is_read_in_steps_and_never_for_a_reader():
    clock, order = ManualClock(), []

    def source(_tables):
        order.append("source")
        asyncio.get_running_loop().call_soon(order.append, "other")
        return [Problem("workers_down", str(len(order)), WARNING, "w1 is down", "ringraft status", "cluster")]

    problems = ProblemList(clock, lambda: True, lambda: Tables(14), pace_s=lambda: 30.0)
    problems.include(first=source, second=source)
    await problems.look()
    assert order == ["source", "other", "source"]
    await problems.look()
    clock.advance_ms(15_000)
    assert len(problems.current()) == order.count("source") == 2
    await problems.look()
    assert order.count("source") == 4


def test_a_cause_has_its_counts_of_workers_in_words():
    cause = "none of the 2 registered workers can run it (refused 2 by memory_gb)"
    problems = ProblemList(ManualClock(), lambda: True, lambda: Tables(14), pace_s=lambda: 0.0)
    problems.include(work=lambda _: [Problem("workers_down", "a", WARNING, cause, "ringraft status", "work")])
    assert [problem.cause for problem in problems.current()] == [
        "none of the 2 registered workers can run it (2 with too little memory)"
    ]
