"""Who goes first where the shares meet priorities, quotas and preemption, and what `work why` says of that."""

from dataclasses import replace

from chaos.sim.scheduling.run import Run, requirements
from chaos.sim.scheduling.worlds import HOUR_MS, MINUTE_MS, Jobs, Machine, World
from ringraft.state import commands as ops
from ringraft.state.model import NewItem
from tests.scheduling.test_combinations import (
    ENGINES,
    FOUR,
    ONE,
    TWO,
    has_started,
    job,
    long_job,
    played,
    quota,
    why,
)


def first_start_ms(run, jobs):
    return min(lease.start_ms for lease in run.history.starts if lease.work == jobs)


def test_at_a_quota_a_gang_does_not_wait_for_a_cpu_job_that_may_stop_no_engine():
    jobs = [job("admin", 0, priority=50), job("admin", members=2, priority=50, from_ms=HOUR_MS + 1)]
    assert has_started(played([TWO, TWO], jobs, ENGINES, quota("", 2), hours=1.3))


def test_at_a_quota_a_gang_does_not_count_on_the_stop_for_a_more_urgent_job():
    urgent, gang = job("admin", 0), job("admin", members=2, priority=50, from_ms=HOUR_MS + 1)
    run = played([TWO, TWO], [urgent, gang], ENGINES, quota("", 2), hours=4)
    assert first_start_ms(run, urgent) < first_start_ms(run, gang)


def test_a_job_that_needs_more_than_its_owners_others_passes_nobody_who_has_waited_longer_for_a_first_gpu():
    newcomer, large = job("carol", from_ms=MINUTE_MS), job("alice", cpus=16, priority=50, from_ms=2 * MINUTE_MS)
    jobs = [Jobs("alice", HOUR_MS, 0.5, count=2), long_job("alice", 0.5), newcomer, large]
    run = played([Machine(2, cpus=16)], jobs)
    assert first_start_ms(run, newcomer) < first_start_ms(run, large)


def test_an_urgent_job_takes_the_free_gpu_of_its_owners_reservation_until_the_stops_begin():
    large, urgent = job("carol", 2, priority=50, from_ms=MINUTE_MS), job("carol", from_ms=MINUTE_MS + 1000)
    run = played([Machine(2, cpus=16)], [large, urgent], [replace(ENGINES[0], play_cpus=12)], hours=0.5)
    assert has_started(run) and not run.history.stops


def test_a_preempted_job_does_not_resume_in_room_that_urgent_jobs_are_about_to_fill():
    low = Jobs("bob", 9 * HOUR_MS, count=1, has_checkpoints=True)
    whole, small = job("alice", 4, from_ms=MINUTE_MS), job("alice", count=4, from_ms=30 * MINUTE_MS)
    run = played([FOUR], [low, whole, small], hours=2, preempt_margin=20)
    assert len(run.history.preempted_after_ms) == 1


def test_a_rival_at_its_quota_is_not_said_to_go_first():
    jobs = [long_job("bob"), job("bob", from_ms=1), replace(long_job("alice"), count=3), job("alice", from_ms=2)]
    assert "first" not in why(played([FOUR], jobs, (), quota("bob", 1), hours=1))


def test_a_rival_is_not_said_to_go_first_if_it_will_have_caught_up_when_its_job_ends():
    run = Run(World([ONE], [Jobs("alice", HOUR_MS), Jobs("bob", 2 * HOUR_MS, from_ms=1)], (), 3 * HOUR_MS))
    reasons = []

    def watch():
        if [lease.owner for lease in run.running["w1"]] == ["bob"] and run.now_ms > 100 * MINUTE_MS:
            reasons.append(run.leader.why(next(iter(run.waiting))))

    run.play(watch)
    assert reasons and not any("bob goes first" in one for one in reasons)


def test_a_gang_that_this_job_would_not_delay_is_not_said_to_go_first():
    jobs = [long_job("eve", model="H100"), long_job("eve", 0.5, model="A100"), Jobs("carol", HOUR_MS, from_ms=1)]
    gang = job("alice", 0.5, members=2, from_ms=20 * MINUTE_MS)
    run = played([Machine(1, "H100", slots=1), FOUR], [*jobs, gang], hours=0.5)
    assert "first" not in run.leader.why(next(iter(run.waiting)))


def test_a_cpu_job_beside_engines_is_told_of_the_other_workers_slots():
    jobs = [replace(long_job("dave", 0), count=2), job("erin", 0)]
    run = played([Machine(2, slots=2), Machine(0, slots=2)], jobs, ENGINES, hours=1.1)
    assert why(run).endswith("it can also get its turn when work ends on w2")


def test_a_gpu_job_is_not_said_to_wait_for_its_owners_cpu_job():
    jobs = [long_job("bob", cpus=2), job("alice", 0, from_ms=1), job("alice", from_ms=2)]
    assert "of the same work type" not in why(played([ONE], jobs, hours=0.1))


def test_a_worker_that_has_left_a_reservation_unclaimed_is_not_called_free():
    leader = played([ONE], [], hours=0.1).leader
    leader.do(ops.Add(NewItem("job", b"\x80", "waiting", requirements=requirements(1))))
    leader.keep_up()
    leader.scheduler.memory.contacts.absent.add("w1")
    assert "are in service and claim work" in leader.why("waiting")
