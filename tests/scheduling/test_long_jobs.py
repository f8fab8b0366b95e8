"""Jobs that last for days, beside loops and reservations. A moment's choice must not decide those days."""

from dataclasses import replace

import pytest

from chaos.sim.scheduling.worlds import DAY_MS, HOUR_MS, MINUTE_MS, Jobs, Loop, Machine
from tests.scheduling.test_combinations import ENGINES, FOUR, job, long_job, played, why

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


LOOPS = {
    "engines in rounds": Loop("game", warm_up_ms=5 * MINUTE_MS, generation_ms=2 * HOUR_MS, max_lag=0),
    "with an end": Loop("game", generation_ms=2 * HOUR_MS, has_end=True),
    "items and a large training": Loop("game", generation_ms=2 * HOUR_MS, training_gpus=4),
}


def count_trainings(run):
    return sum(lease.work_type == "training" for lease in run.history.starts)


@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize("spare", [0, 1])
def test_long_cpu_jobs_take_no_slots_of_a_loop_that_trains(loop, spare):
    run = played([Machine(4, slots=4 + spare, cpus=16), Machine(0)], [CPU_SWEEP], [LOOPS[loop]], hours=3)
    assert starts_of(run, CPU_SWEEP) == spare and count_trainings(run) >= 2


def test_short_cpu_jobs_use_the_slots_of_a_loop_that_trains():
    short = replace(CPU_SWEEP, run_ms=2 * MINUTE_MS)
    run = played([Machine(4, slots=4, cpus=16), Machine(0, slots=1)], [short], [LOOPS["with an end"]], hours=1)
    assert starts_of(run, short) > 10


@pytest.mark.parametrize("machines", [[FOUR], [Machine(2)] * 2], ids=["one machine", "two"])
def test_further_jobs_do_not_take_the_room_of_a_large_training_during_a_gate(machines):
    run = played(machines, [SWEEP], [replace(LOOPS["with an end"], training_gpus=2)])
    assert sum(lease.work == SWEEP for lease in run.history.starts) == 2 and count_trainings(run) >= 3


ON_TWO_MODELS = [Machine(2), Machine(2, "T4")]
TRAINS_ON_A100 = replace(ENGINES[0], generation_ms=2 * HOUR_MS, training_model="A100")


@pytest.mark.parametrize(
    ("machines", "sweep", "loop"),
    [
        (ON_TWO_MODELS, replace(SWEEP, model="A100"), TRAINS_ON_A100),
        ([FOUR, Machine(1)], replace(SWEEP, gpus=2), replace(TRAINS_ON_A100, training_gpus=2)),
    ],
    ids=["of one model", "on one worker"],
)
def test_a_sweep_leaves_a_loop_its_half_of_the_only_gpus_on_which_it_can_train(machines, sweep, loop):
    run = played(machines, [sweep], [loop])
    assert starts_of(run, sweep) == 1 and count_trainings(run) >= 3
    assert sum(run.history.gpu_ms.values()) > 0.98 * run.world.gpus * run.world.span_ms


def test_a_sweep_gets_those_gpus_too_once_its_jobs_are_known_to_end():
    sweep = replace(SWEEP, model="A100", run_ms=HOUR_MS)
    run = played(ON_TWO_MODELS, [sweep], [TRAINS_ON_A100], hours=12)
    assert run.history.gpu_ms[sweep] > 1.25 * run.world.span_ms and count_trainings(run) >= 5


@pytest.mark.parametrize("warm_up_ms", [0, 5 * MINUTE_MS], ids=["items", "engines"])
@pytest.mark.parametrize("sweep", [SWEEP, CPU_SWEEP], ids=["GPUs", "slots"])
def test_a_wait_is_not_made_up_with_a_loops_last_place_for_days(sweep, warm_up_ms):
    loop = Loop("game", warm_up_ms=warm_up_ms, generation_ms=HOUR_MS, from_ms=1)
    run = played([Machine(4, slots=4, cpus=16)], [job("admin", 4, from_ms=0, cpus=16), sweep], [loop], hours=4)
    assert 2 <= starts_of(run, sweep) <= 3 and count_trainings(run)


def test_quarters_that_would_join_the_trainings_gpu_get_their_share_when_it_starts():
    loop = replace(ENGINES[0], play_gpus=0.75, match_gpus=0.25, generation_ms=2 * HOUR_MS)
    quarters, machines = replace(SWEEP, gpus=0.25), [Machine(2, slots=12)]
    assert "wait for that stage to start" in why(played(machines, [quarters], [loop], hours=0.5))
    assert starts_of(played(machines, [quarters], [loop]), quarters) == 4


def test_a_job_takes_one_of_several_rooms_for_self_play_rather_than_the_last_for_a_training():
    loop = replace(ENGINES[0], play_gpus=2, training_gpus=3, generation_ms=2 * HOUR_MS)
    single = replace(SWEEP, count=1)
    run = played([Machine(3), Machine(2), Machine(2)], [single], [loop], hours=3)
    assert not run.waiting and not starts_of(run, single) and count_trainings(run)


def test_a_submitter_who_has_had_less_is_not_said_to_have_had_its_share():
    reason = why(played([Machine(5)], [replace(SWEEP, gpus=2)], ENGINES, hours=2))
    assert "with this item, alice would hold more" in reason
