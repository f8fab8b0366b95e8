"""Jobs that last for days, beside loops and reservations. A moment's choice must not decide those days."""

from dataclasses import replace

from chaos.sim.scheduling.worlds import DAY_MS, MINUTE_MS, Jobs, Machine
from tests.scheduling.test_combinations import ENGINES, FOUR, job, long_job, played

SWEEP = Jobs("alice", 9 * DAY_MS, from_ms=15 * MINUTE_MS)
CPU_SWEEP = replace(SWEEP, gpus=0)


def starts_of(run, jobs, worker="w1"):
    return sum(lease.work == jobs and lease.worker == worker for lease in run.history.starts)


def test_an_urgent_cpu_job_preempts_no_job_for_a_slot_that_it_would_not_get_if_it_were_free():
    jobs = [long_job("bob", has_checkpoints=True), replace(CPU_SWEEP, priority=90)]
    run = played([Machine(2, slots=2), Machine(0, slots=1)], jobs, ENGINES, hours=1, preempt_margin=20)
    assert not run.history.preempted_after_ms and starts_of(run, jobs[1], "w2") == 1


def test_a_reserved_job_is_told_of_the_urgent_one_that_can_get_its_room():
    jobs = [long_job("bob", 3), job("alice", 4, priority=50, from_ms=1), job("alice", 2)]
    run = played([FOUR], [*jobs, long_job("bob", from_ms=MINUTE_MS)], hours=2)
    large, _, urgent = run.waiting
    assert f"the more urgent {urgent}" in run.leader.why(large)
