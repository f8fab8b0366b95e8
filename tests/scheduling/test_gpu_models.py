"""Reservations and turns where work needs certain models of GPU."""

from dataclasses import replace

import pytest

from chaos.sim.scheduling.run import TIME_SPREAD, Run
from chaos.sim.scheduling.worlds import HOUR_MS, MINUTE_MS, Jobs, Loop, Machine, World
from ringraft.state import commands as ops
from tests.scheduling.test_combinations import ENGINES, H100, TWO, long_job, played, quota, why
from tests.scheduling.test_forecast import view

MIXED = Machine(3, "A100,H100,H100")
ON_BOTH_MODELS = [long_job("alice", 0.25, model="H100"), long_job("alice", 0.5, model="A100")]


def leases_of(run, work):
    return [lease for lease in run.history.starts if lease.work == work]


def test_a_job_for_any_model_is_told_of_the_reservations_of_both():
    reserved = long_job("bob", 2, model="H100", from_ms=1), long_job("dave", model="A100", from_ms=2)
    run = played([MIXED], [*ON_BOTH_MODELS, *reserved, long_job("carol", 0.25, from_ms=3)], hours=1)
    assert "is reserved for" in why(run)


def test_a_job_that_avoids_one_reserved_model_does_not_take_another():
    ending = Jobs("alice", 30 * MINUTE_MS, 0.5, model="A100", count=1)
    for_h100 = long_job("bob", 2, model="H100", from_ms=14 * MINUTE_MS)
    backlog = Jobs("carol", 10 * MINUTE_MS, 0.25, from_ms=15 * MINUTE_MS)
    for_a100 = long_job("dave", model="A100", from_ms=17 * MINUTE_MS)
    loop = Loop("game", warm_up_ms=4 * MINUTE_MS, generation_ms=20 * MINUTE_MS, model="H100", training_model="A100")
    jobs = [*ON_BOTH_MODELS, ending, for_h100, backlog, for_a100]
    run = played([MIXED], jobs, [replace(loop, from_ms=3 * MINUTE_MS)], hours=2, report_ms=5 * MINUTE_MS)
    assert len(run.leader.tables.logged_reservations) == 2
    assert len(leases_of(run, backlog)) == 1  # It had its turn before the second reservation.


@pytest.mark.parametrize("job_ms", [15 * MINUTE_MS, HOUR_MS, 3 * HOUR_MS])
def test_a_training_and_another_loops_engine_both_get_a_rare_gpu_beside_a_backlog(job_ms):
    anywhere = Loop("a", 2 * MINUTE_MS, 4 * MINUTE_MS, 1, 8 * MINUTE_MS, MINUTE_MS, training_model="H100", match_gpus=0)
    confined = Loop("b", warm_up_ms=7 * MINUTE_MS, model="H100")
    backlog = Jobs("alice", job_ms, model="H100", from_ms=30 * MINUTE_MS)
    run, waits_ms = Run(World((H100, TWO), (backlog,), (anywhere, confined), 12 * HOUR_MS)), []

    def note_wait_of_training():
        waiting = run.leader.scheduler.memory.waiting_since_ms.items()
        waits_ms.extend(run.now_ms - since_ms for key, since_ms in waiting if key.shape.work_type == "training")

    run.play(note_wait_of_training)
    turns_ms = [lease.end_ms - lease.start_ms for lease in leases_of(run, confined)[:-1]]
    assert len(turns_ms) >= 2 and min(turns_ms) > confined.warm_up_ms
    assert max(waits_ms) < 2 * (1 + TIME_SPREAD) * job_ms + 4 * confined.warm_up_ms  # Two jobs, and a turn between.
    assert run.history.gpu_ms[backlog] > 6 * HOUR_MS


def test_a_training_that_is_due_soon_after_an_engines_turn_has_begun_lets_it_play():
    anywhere = Loop("g", 80_000, training_ms=40_000, generation_ms=4 * MINUTE_MS, training_model="H100", match_gpus=0)
    confined = Loop("h", warm_up_ms=35_000, model="H100")
    backlog = Jobs("alice", 75_000, model="H100", from_ms=2 * MINUTE_MS)
    run = played([H100, TWO], [backlog], [anywhere, confined], hours=0.7, report_ms=24_000)
    turns_ms = [lease.end_ms - lease.start_ms for lease in leases_of(run, confined)[1:-1]]
    assert len(turns_ms) >= 3 and min(turns_ms) > 2 * confined.warm_up_ms


def test_fractions_fill_the_gpu_that_an_engine_of_an_unreserved_model_has_given_up():
    waiting = long_job("alice", 0.25, model="A100"), long_job("dave", model="A100", from_ms=1)
    backlog = replace(long_job("erin", 0.25, from_ms=20 * MINUTE_MS), count=20)
    passing = Jobs("carol", MINUTE_MS, 0.25, count=8, from_ms=2)
    loop = Loop("game", warm_up_ms=4 * MINUTE_MS, from_ms=5 * MINUTE_MS, model="H100")
    machines, jobs = [replace(MIXED, slots=16)], [*waiting, passing, backlog]
    run = played(machines, jobs, [loop], hours=1, report_ms=5 * MINUTE_MS)
    assert [lease.cards for lease in leases_of(run, backlog)] in ([(1,)] * 4, [(2,)] * 4)


def test_a_training_leaves_its_worker_to_a_submitter_who_has_less_and_no_other():
    loop = Loop("game", 80_000, training_gpus=2, training_ms=MINUTE_MS, generation_ms=4 * MINUTE_MS, match_gpus=0)
    backlog = Jobs("bob", 10_000, model="H100", weight=30, from_ms=6 * MINUTE_MS)
    later = ((5 * MINUTE_MS, ops.UndrainNode("w2")),)
    run = played([MIXED, TWO], [backlog], [loop], ops.DrainNode("w2"), hours=0.5, later_commands=later)
    trainers = [lease.worker for lease in leases_of(run, loop) if lease.work_type == "training"]
    assert trainers[0] == "w1" and set(trainers[-3:]) == {"w2"}


def test_an_engine_that_has_only_filled_a_wait_gives_way_at_its_next_report():
    running = [long_job("eve", model="A100"), Jobs("eve", 20 * MINUTE_MS, model="H100", count=1)]
    elsewhere = Jobs("eve", 40 * MINUTE_MS, 2, model="T4", count=1)
    large, small = long_job("dave", 2, from_ms=1), long_job("bob", model="H100", from_ms=2)
    machines, loop = [Machine(2, "A100,H100"), Machine(2, "T4")], Loop("game", warm_up_ms=30 * MINUTE_MS, from_ms=3)
    run = played(machines, [*running, elsewhere, large, small], [loop], hours=3, report_ms=5 * MINUTE_MS)
    [engine], [of_large], [of_small] = (leases_of(run, work) for work in (loop, large, small))
    assert engine.start_ms < of_large.start_ms and of_large.worker == "w2"
    assert of_small.start_ms <= of_large.start_ms + 5 * MINUTE_MS


def test_a_fraction_for_one_model_delays_no_item_for_another_beside_many_jobs():
    jobs = [replace(long_job("erin", 0.25, model="H100"), count=8), long_job("alice", model="A100", from_ms=1)]
    loop = replace(ENGINES[0], model="A100", play_gpus=0.5, from_ms=2)
    snapshot = view(played([Machine(4, "A100,H100", slots=16)], jobs, [loop], quota("erin", 7), hours=1))
    quarter, engine = sorted(snapshot.queues.values(), key=lambda queue: queue.key.source)
    assert len(snapshot.fleet["w1"].running) == 10 and not snapshot.fleet["w1"].would_delay(quarter, engine)


@pytest.mark.parametrize("is_loop_waiting", [False, True])
def test_a_fraction_takes_a_free_gpu_rather_than_wait_for_a_shared_one_that_is_reserved(is_loop_waiting):
    jobs = [long_job("carol", 0.25, model="H100"), Jobs("erin", HOUR_MS, model="A100", count=1)]
    jobs += [] if is_loop_waiting else [long_job("bob", 2, model="H100", from_ms=2)]
    fraction = long_job("dave", 0.25, from_ms=2 * HOUR_MS)
    loop = Loop("game", warm_up_ms=3 * MINUTE_MS, model="H100", training_model="" if is_loop_waiting else "H100")
    machine = replace(MIXED, gpus=2 if is_loop_waiting else 3)
    run = played([machine], [*jobs, fraction], [replace(loop, from_ms=1)], hours=3)
    assert [(lease.start_ms, lease.cards) for lease in leases_of(run, fraction)] == [(fraction.from_ms, (0,))]


def test_a_job_is_not_told_that_work_for_another_model_goes_first():
    jobs = [replace(long_job("eve", model="A100"), count=2), long_job("carol", 2, model="A100", from_ms=1)]
    for_h100 = long_job("alice", model="H100", from_ms=HOUR_MS + 1)
    run = played([Machine(4, "A100,H100")], [*jobs, for_h100], [replace(ENGINES[0], model="H100")], hours=1.001)
    assert for_h100 in run.waiting.values() and "alice" not in run.leader.why(next(iter(run.waiting)))
