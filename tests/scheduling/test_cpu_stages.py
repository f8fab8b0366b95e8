"""Loops whose self-play, training or matches need no GPU, beside other work without GPUs."""

from dataclasses import replace

import pytest

from chaos.sim.scheduling.promises import Checker, Promise
from chaos.sim.scheduling.run import Run
from chaos.sim.scheduling.worlds import DAY_MS, HOUR_MS, MINUTE_MS, Jobs, Loop, Machine, World
from ringraft.scheduling.reasons import why_loop_waits
from tests.scheduling.played import (
    job,
    long_job,
    played,
)

LOOP = Loop("game", warm_up_ms=5 * MINUTE_MS, generation_ms=HOUR_MS, match_gpus=0)
CPU_JOB = long_job("bob", 0, from_ms=1)


def count(run, work_type):
    return sum(lease.work_type == work_type for lease in run.history.starts)


@pytest.mark.parametrize(
    "loop", [LOOP, replace(LOOP, warm_up_ms=0), replace(LOOP, training_gpus=0)], ids=["engines", "items", "training"]
)
def test_a_stage_takes_a_place_of_its_self_play_while_a_long_job_has_the_spare_slot(loop):
    run = played([Machine(4, slots=5)], [CPU_JOB], [loop], hours=3, report_ms=MINUTE_MS)
    assert count(run, "evaluation") >= 2


def test_a_match_takes_a_place_of_its_self_play_while_a_gpu_job_has_the_other_workers_cpus():
    jobs = [long_job("eve", 2, model="H100", cpus=8), CPU_JOB]
    loop = replace(LOOP, warm_up_ms=0, generation_ms=20 * MINUTE_MS, model="A100", from_ms=1)
    run = played([Machine(2, "H100", cpus=8), Machine(2, slots=3, cpus=8)], jobs, [loop], hours=1)
    assert count(run, "evaluation") >= 2


def test_a_cpu_job_is_not_charged_for_a_gpu_that_nobody_could_use():
    loop, cpu_jobs = replace(LOOP, play_gpus=2, from_ms=1), Jobs("bob", 10 * MINUTE_MS, 0, from_ms=2)
    run = played([Machine(4, slots=3)], [long_job("alice"), cpu_jobs], [loop], hours=4, report_ms=MINUTE_MS)
    assert run.history.gpu_ms[loop] > 5 * HOUR_MS


def test_a_training_on_gpus_can_wait_beside_another_loops_engines_on_cpus():
    loop = Loop("other", 3 * MINUTE_MS, training_ms=5 * MINUTE_MS, generation_ms=24 * MINUTE_MS, match_gpus=0)
    loops = [replace(loop, name="cpus", warm_up_ms=2 * MINUTE_MS, play_gpus=0, play_cpus=2)]
    loops.append(replace(loop, training_gpus=2, training_model="A100"))
    jobs = [job("carol", 0, count=20, cpus=8), job("alice", 0, count=20)]
    jobs = [replace(one, run_ms=5 * MINUTE_MS, from_ms=8 * MINUTE_MS) for one in jobs]
    run = played(
        [Machine(2, "A100,T4", cpus=8), Machine(2, slots=2, cpus=8)], jobs, loops, hours=2, report_ms=MINUTE_MS
    )
    assert count(run, "training") >= 2


def test_a_loop_says_that_its_stage_waits_for_another_loops_games_while_its_own_go_on():
    own = Loop("own", generation_ms=10 * MINUTE_MS, play_gpus=0, match_gpus=0)
    run = Run(World([Machine(1, slots=2)], [], [Loop("other", DAY_MS), replace(own, from_ms=1)], HOUR_MS))
    reasons = set()
    leader = run.leader
    run.play(lambda: reasons.add(why_loop_waits(leader.scheduler.view(leader.tables, run.now_ms), "loop-own")))
    assert any("its training waits" in str(one) for one in reasons)


@pytest.mark.parametrize(
    ("machines", "jobs", "loops"),
    [
        (
            [Machine(1, "H100", slots=1, cpus=16), Machine(2, slots=2, cpus=16)],
            [Jobs("carol", 20 * MINUTE_MS, 2), Jobs("dave", 30 * MINUTE_MS, 0)],
            [replace(LOOP, play_gpus=0.5)],
        ),
        (
            [Machine(2, cpus=8), Machine(0, slots=2, cpus=8)],
            [Jobs("alice", 30 * MINUTE_MS, 0, cpus=4, from_ms=1), Jobs("bob", 5 * MINUTE_MS, 0, from_ms=1)],
            [LOOP, replace(LOOP, name="cpus", training_gpus=2, play_gpus=0, play_cpus=2)],
        ),
    ],
    ids=["on GPUs", "on CPUs"],
)
def test_no_engine_starts_only_to_stop_for_a_cpu_job(machines, jobs, loops):
    checker = Checker(World(machines, jobs, loops, 9 * HOUR_MS))
    assert "at once" not in checker.check().get(Promise.STOPS, "")
