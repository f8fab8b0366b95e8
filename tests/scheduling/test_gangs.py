"""Gangs beside other submitters' jobs, on fleets that they do not fill."""

import math
from collections import Counter

import pytest

from chaos.sim.scheduling.worlds import DAY_MS, HOUR_MS, MINUTE_MS, Jobs, Loop, Machine
from tests.scheduling.played import (
    ONE,
    has_started,
    job,
    long_job,
    played,
)

SHORT_MS, LONG_MS = 25 * MINUTE_MS, 2 * HOUR_MS


def test_a_newcomers_gang_goes_before_the_second_gang_of_a_backlog():
    jobs = [Jobs("alice", LONG_MS, 1, 2), Jobs("bob", SHORT_MS, 1, 2, from_ms=MINUTE_MS)]
    starts = played([ONE] * 3, jobs, hours=3).history.starts
    assert [lease.owner for lease in starts[:4]] == ["alice", "alice", "bob", "bob"]


@pytest.mark.parametrize(
    ("sizes", "backlog", "large"),
    [([2] * 3, (1, 1), (2, 1)), ([2] * 3, (1, 1), (2, 2)), ([1] * 5, (0.5, 1), (1, 3)), ([1] * 5, (1, 2), (1, 2))],
)
def test_a_newcomer_starts_once_the_jobs_that_ran_at_its_arrival_have_ended(sizes, backlog, large):
    newcomer = Jobs("b", HOUR_MS, *large, count=1, from_ms=130 * MINUTE_MS)
    starts = played([Machine(size) for size in sizes], [Jobs("a", HOUR_MS, *backlog), newcomer]).history.starts
    last_end_ms = max(lease.end_ms for lease in starts if lease.start_ms <= newcomer.from_ms)
    assert next(lease.start_ms for lease in starts if lease.work == newcomer) <= last_end_ms


def test_a_reservation_leaves_a_job_that_does_not_end():
    jobs = [long_job("a"), Jobs("a", HOUR_MS, from_ms=1), job("b", 2, from_ms=2)]
    assert has_started(played([Machine(2)] * 2, jobs, hours=8))


SHAPES = [(1, 1), (2, 1), (1, 2), (2, 2), (1, 3)]


@pytest.mark.long
@pytest.mark.parametrize("sizes", [(2, 2, 2), (4, 2, 1), (2,) * 5], ids=str)
@pytest.mark.parametrize("short", SHAPES, ids=str)
@pytest.mark.parametrize("long", SHAPES, ids=str)
def test_short_work_of_any_shape_gets_its_time_beside_long_work(sizes, short, long):
    """The one that gets less must have had at least what it would if both took the whole fleet in turns.

    Or else both must have had about the same of the machines that both can use, because the others are no debt.
    """
    fleet, jobs = [Machine(size) for size in sizes], [Jobs("a", SHORT_MS, *short), Jobs("b", LONG_MS, *long)]
    alone = [played(fleet, [one], hours=0.1).history.gpu_ms[one] / (0.1 * HOUR_MS) for one in jobs]
    run, shared_ms = played(fleet, jobs, hours=30, report_ms=HOUR_MS), Counter()
    for lease in run.history.starts:
        if run.machines[lease.worker].gpus >= max(one.gpus for one in jobs):
            shared_ms[lease.work] += lease.gpus * (min(lease.end_ms or math.inf, 30 * HOUR_MS) - lease.start_ms)
    least_ms, most_ms = sorted(shared_ms[one] for one in jobs)
    least = min(run.history.gpu_ms[one] for one in jobs) / (30 * HOUR_MS)
    assert least_ms > 0.75 * most_ms or least > 0.85 / sum(1 / gpus for gpus in alone)


def test_a_gang_that_waits_for_a_gang_is_not_told_of_the_jobs_that_fill_the_rest():
    first, second = (Jobs("a", LONG_MS, 1, 2, count=1, from_ms=from_ms) for from_ms in (0, 1))
    run = played([Machine(2), Machine(1)], [first, Jobs("a", 4 * MINUTE_MS, from_ms=2), second], hours=1)
    [work_id] = (work_id for work_id, one in run.waiting.items() if one == second)
    assert f"for the end of {run.history.starts[0].work_id} of " in run.leader.why(work_id)


def test_a_long_gang_takes_a_small_worker_while_a_loop_keeps_room_on_a_large_one():
    gangs = Jobs("dave", DAY_MS, members=2, count=2, weight=30, from_ms=HOUR_MS)
    run = played([Machine(4), Machine(1), Machine(1)], [gangs], [Loop("game")], hours=2)
    assert not run.waiting
