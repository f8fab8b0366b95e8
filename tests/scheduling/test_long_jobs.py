"""Jobs that last for days, beside loops and reservations. A moment's choice must not decide those days."""

from dataclasses import replace

import pytest

from chaos.sim.scheduling.run import Run, requirements
from chaos.sim.scheduling.worlds import DAY_MS, HOUR_MS, MINUTE_MS, Jobs, Loop, Machine, World
from ringraft.problems.work import waiting_loops
from ringraft.scheduling.reasons import why_loop_waits
from ringraft.state import commands as ops
from ringraft.state.model import NewItem
from tests.scheduling.test_combinations import ENGINES, FOUR, job, long_job, played, why
from tests.scheduling.test_forecast import view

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


SHARES_GPUS = replace(ENGINES[0], play_gpus=0.75, match_gpus=0.25, generation_ms=2 * HOUR_MS)
QUARTERS = replace(SWEEP, gpus=0.25)


@pytest.mark.parametrize(("hours", "trainings"), [(0.5, 0), (5, 1)])
def test_quarters_get_one_gpu_at_once_and_leave_the_other_to_the_training(hours, trainings):
    run = played([Machine(2, slots=12)], [QUARTERS], [SHARES_GPUS], hours=hours)
    cards = [lease.cards for lease in run.history.starts if lease.work == QUARTERS]
    assert cards == [cards[0]] * 4 and count_trainings(run) >= trainings


def test_a_newcomers_quarter_joins_the_gpu_that_has_a_job():
    jobs = [replace(QUARTERS, count=1), job("bob", 0.25, from_ms=20 * MINUTE_MS)]
    run = played([Machine(2, slots=12)], jobs, [SHARES_GPUS], hours=0.6)
    first, second = (lease.cards for lease in run.history.starts if lease.work in jobs)
    assert first == second


def test_a_job_for_any_gpu_takes_a_free_one_that_the_training_cannot_use():
    loop = replace(TRAINS_ON_A100, model="T4")
    run = played([Machine(3, "A100,T4,L4")], [replace(SWEEP, count=1)], [loop])
    assert not run.waiting and count_trainings(run)


@pytest.mark.parametrize("training_gpus", [1, 2])
@pytest.mark.parametrize("count", [3, 0], ids=["few", "backlog"])
def test_cpu_jobs_leave_a_training_its_cpus(training_gpus, count):
    loop = replace(TRAINS_ON_A100, play_cpus=2, training_cpus=12, training_gpus=training_gpus)
    jobs = replace(CPU_SWEEP, cpus=5, count=count)
    run = played([Machine(2, cpus=16), Machine(0, slots=8, cpus=16)], [jobs], [loop])
    assert starts_of(run, jobs, "w2") == 3 and count_trainings(run) >= 2


def test_jobs_do_not_spare_one_loops_training_by_taking_the_only_gpu_of_another():
    large = replace(TRAINS_ON_A100, model="A100", training_gpus=4)
    rare = replace(ENGINES[0], name="rare", model="T4", training_model="T4")
    run = played([FOUR, Machine(1, "T4")], [SWEEP], [large, rare], hours=0.5)
    assert starts_of(run, SWEEP) >= 2 and not starts_of(run, SWEEP, "w2")


def test_jobs_use_the_gpus_on_which_a_further_engine_lacks_cpus():
    jobs = replace(SWEEP, cpus=1)
    run = played([Machine(8, cpus=16)], [jobs], [replace(ENGINES[0], play_cpus=8)], hours=1)
    assert starts_of(run, jobs) == 7


def test_a_new_leader_knows_how_long_jobs_take():
    jobs = [Jobs("alice", HOUR_MS), Jobs("bob", 9 * DAY_MS)]
    run = played([FOUR], jobs, hours=8.25, faults=[(8 * HOUR_MS, "leader")])
    ledger = run.leader.scheduler.memory.ledger
    assert [ledger.may_take_days(("gpu", one.owner, "job/", "")) for one in jobs] == [False, True]


def test_a_job_takes_one_of_several_rooms_for_self_play_rather_than_the_last_for_a_training():
    loop = replace(ENGINES[0], play_gpus=2, training_gpus=3, generation_ms=2 * HOUR_MS)
    single = replace(SWEEP, count=1)
    run = played([Machine(3), Machine(2), Machine(2)], [single], [loop], hours=3)
    assert not run.waiting and not starts_of(run, single) and count_trainings(run)


def test_a_submitter_who_has_had_less_is_not_said_to_have_had_its_share():
    reason = why(played([Machine(5)], [replace(SWEEP, gpus=2)], ENGINES, hours=2))
    assert "with this item, alice would hold more" in reason


def test_a_gang_is_told_that_only_some_of_the_jobs_must_end():
    jobs = [replace(SWEEP, count=2, model="A100"), job("bob", members=2), job("carol", from_ms=61 * MINUTE_MS)]
    run = played([Machine(2), Machine(1, "T4")], jobs, hours=2)
    assert "for the end of some of" in why(run)


def test_status_dates_a_loops_wait_from_its_beginning():
    leader = played([Machine(1)], [SWEEP], [replace(ENGINES[0], from_ms=HOUR_MS)], hours=2).leader
    snapshot = leader.scheduler.view(leader.tables, leader.now_ms)
    assert [snapshot.wall_ms - one.since_wall_ms for one in waiting_loops(snapshot)] == [HOUR_MS]


def test_further_jobs_leave_self_play_its_last_slot_although_its_owners_jobs_hold_that_share():
    jobs = [replace(QUARTERS, owner="admin"), replace(QUARTERS, owner="bob", from_ms=HOUR_MS)]
    run = played([Machine(8, slots=9)], jobs, [replace(ENGINES[0], play_gpus=2)], hours=3)
    assert starts_of(run, jobs[1]) and max(one.end_ms for one in run.history.starts if one.is_engine) == 3 * HOUR_MS


def test_a_sweep_that_arrives_during_a_training_leaves_self_play_its_last_room():
    loop = replace(ENGINES[0], play_gpus=2, training_ms=HOUR_MS, generation_ms=2 * HOUR_MS, max_lag=0)
    run = played([FOUR], [replace(SWEEP, from_ms=90 * MINUTE_MS)], [loop], hours=6)
    assert starts_of(run, run.world.jobs[0]) == 2 and count_trainings(run) >= 2


@pytest.mark.parametrize("players_first", [True, False])
def test_self_play_keeps_its_last_room_while_its_next_stage_is_about_to_start_elsewhere(players_first):
    loop = replace(ENGINES[0], model="T4", training_model="A100", generation_ms=HOUR_MS, max_lag=0, match_gpus=0)
    machines, sweep = [Machine(2, "T4"), Machine(1)], replace(SWEEP, model="T4")
    run = played(machines if players_first else machines[::-1], [sweep], [loop], hours=8)
    assert sum(lease.work == sweep for lease in run.history.starts) == 1 and count_trainings(run) >= 4


def test_a_further_gang_leaves_a_loop_the_room_for_its_training():
    jobs = [replace(QUARTERS, owner="admin"), replace(SWEEP, gpus=2, members=2, from_ms=HOUR_MS)]
    loop = replace(ENGINES[0], play_gpus=0.5, play_cpus=4, generation_ms=3 * HOUR_MS)
    run = played([Machine(4, slots=5, cpus=32), Machine(8, cpus=16)], jobs, [loop], hours=6)
    assert starts_of(run, jobs[1]) == 1 and count_trainings(run) >= 3


MIXED, TRAINS_LATE = Machine(4, "T4,T4,T4,A100"), replace(TRAINS_ON_A100, generation_ms=4 * HOUR_MS)


def test_a_job_for_any_gpu_does_not_take_the_trainings_when_that_comes_free_before_its_stop():
    jobs = [Jobs("bob", 15 * MINUTE_MS, model="A100", count=1), replace(SWEEP, count=1, from_ms=11 * MINUTE_MS)]
    run = played([MIXED], jobs, [replace(TRAINS_LATE, from_ms=1)], exit_ms=8 * MINUTE_MS)
    assert starts_of(run, jobs[1]) == 1 and count_trainings(run)
    first, second = [lease for lease in run.history.starts if lease.cards == (3,)][:2]
    assert second.is_engine and second.start_ms == first.end_ms


def test_a_sweep_at_its_share_of_a_mixed_worker_is_told_of_the_share():
    run = played([Machine(6, "T4,T4,T4,T4,T4,A100")], [SWEEP], [TRAINS_LATE], hours=0.6)
    assert starts_of(run, SWEEP) == 3 and "sets the weights" in why(run) and "last room" not in why(run)


def test_a_large_training_follows_an_earlier_job_of_a_submitter_without_a_gpu():
    jobs = [Jobs("alice", 2 * HOUR_MS, count=1), job("bob", 4, priority=50, from_ms=20 * MINUTE_MS)]
    run = played([FOUR], jobs, [replace(TRAINS_ON_A100, training_gpus=4, from_ms=1)], hours=4)
    assert [lease.owner for lease in run.history.starts if lease.gpus == 4][:2] == ["bob", "admin"]


def test_a_training_names_the_job_for_which_its_engines_are_being_stopped():
    loop = replace(TRAINS_ON_A100, training_gpus=2, generation_ms=HOUR_MS)
    run = played(
        [Machine(2), Machine(2, "T4")],
        [job("bob", 2, model="A100", from_ms=55 * MINUTE_MS)],
        [loop],
        hours=1.1,
        exit_ms=15 * MINUTE_MS,
    )
    assert "reserved for job-" in why_loop_waits(run.leader.scheduler.view(run.leader.tables, run.now_ms), "loop-game")


def test_jobs_stop_engines_beside_a_reserved_job_that_waits_for_cpus():
    jobs = [long_job("alice", 0, cpus=15), long_job("bob", cpus=4, from_ms=1), job("carol", priority=50)]
    run = played([FOUR], jobs, [replace(ENGINES[0], from_ms=2)], hours=1.5)
    assert starts_of(run, jobs[2]) == 1 and run.leader.reserved_workers()


def test_a_training_names_the_preempted_job_that_still_saves():
    jobs = [long_job("alice", priority=20, has_checkpoints=True)]
    loop = replace(TRAINS_ON_A100, training_gpus=2, generation_ms=HOUR_MS, from_ms=1)
    run = played([Machine(2)], jobs, [loop], hours=1.25, preempt_margin=20, exit_ms=10 * MINUTE_MS)
    reason = why_loop_waits(run.leader.scheduler.view(run.leader.tables, run.now_ms), "loop-game")
    assert f"it waits for {next(iter(run.history.added))} to exit" in reason


def test_no_gpu_idles_for_a_last_room_while_games_are_in_a_jobs_way_elsewhere():
    loop = Loop("game", item_ms=40 * MINUTE_MS, training_gpus=2, generation_ms=3 * HOUR_MS)
    one_each = ops.SetNodeLimits((("*", "selfplay", 1),))
    first = long_job("alice", from_ms=MINUTE_MS)
    run = played([Machine(2), Machine(1)], [first], [loop], one_each, hours=1)
    assert [lease.start_ms for lease in run.history.starts if lease.work == first] == [MINUTE_MS]


def test_no_gpu_idles_for_a_last_room_while_the_shares_keep_a_job_from_the_other_model():
    loop = Loop("game", warm_up_ms=5 * MINUTE_MS, model="A100", training_gpus=2, training_model="H100")
    elsewhere, further = replace(long_job("carol", model="V100"), count=3), long_job("carol", from_ms=20 * MINUTE_MS)
    run = played([Machine(4, "A100,H100"), Machine(3, "V100")], [elsewhere, further], [loop], hours=0.5)
    assert [lease.start_ms for lease in run.history.starts if lease.work == further] == [20 * MINUTE_MS]


@pytest.mark.parametrize(("weight", "gpus"), [(30, 1.5), (100, 1.75)])
def test_the_last_room_of_small_engines_on_a_mixed_worker_is_no_whole_gpu(weight, gpus):
    loop = Loop("game", warm_up_ms=5 * MINUTE_MS, model="A100", play_gpus=0.25, training_gpus=0.25)
    jobs = replace(long_job("bob", 0.25, weight=weight, from_ms=20 * MINUTE_MS), count=8)
    run = played([Machine(2, "A100,T4", slots=12)], [jobs], [loop], hours=3)
    assert sum(lease.gpus for lease in run.history.starts if lease.work == jobs) == gpus


def test_a_job_leaves_a_training_the_room_to_which_it_is_about_to_move():
    loop = replace(ENGINES[0], training_gpus=2, training_ms=MINUTE_MS, generation_ms=4 * HOUR_MS)
    world = World((Machine(2), Machine(2)), (), (loop,), 2 * HOUR_MS)
    first = next(lease for lease in Run(world).play().starts if lease.work_type == "training")
    pinned = NewItem("job", b"\x80", "pinned", requirements=requirements(1), target_node=first.worker)
    jobs = long_job("alice")
    run = Run(replace(world, span_ms=9 * HOUR_MS, later_commands=((first.end_ms + 1, ops.Add(pinned, by="alice")),)))
    run.history.added["pinned"] = run.waiting["pinned"] = jobs

    def add_while_training_waits():
        if len(run.history.added) == 1 and run.leader.scheduler.memory.trainer_unready_since_ms:
            assert "other workers with room can have it" in why_loop_waits(view(run), "loop-game")
            run._add_job(jobs)
            run._claim_everywhere()

    starts = run.play(add_while_training_waits).starts
    assert [lease.worker for lease in starts if lease.work == jobs] == [first.worker] * 2
    assert sum(lease.work_type == "training" for lease in starts) > 2


def test_a_second_reservation_counts_on_the_ends_that_the_first_waits_for():
    small = Jobs("alice", 10 * MINUTE_MS, from_ms=2)
    jobs = [long_job("alice", model="A100"), job("bob", 2, model="A100", from_ms=1), small, job("bob", 3, from_ms=3)]
    run = played([Machine(4, "A100,H100")], jobs, [replace(ENGINES[0], model="A100")], hours=3)
    assert len(run.leader.tables.logged_reservations) >= 2
    assert starts_of(run, small) > 15


@pytest.mark.parametrize("seed", range(4))
def test_a_training_does_not_stay_behind_a_job_while_only_games_are_in_its_way_elsewhere(seed):
    loop = Loop("game", training_gpus=2, generation_ms=4 * HOUR_MS)
    world = World((Machine(2), Machine(2)), (long_job("alice"),), (loop,), 3 * HOUR_MS)
    assert wait_of_first_training_ms(Run(world, seed)) < 13 * MINUTE_MS


def test_a_training_is_not_passed_for_ever_by_its_loops_only_item_of_self_play():
    loops = (Loop("game", training_gpus=2, generation_ms=HOUR_MS), Loop("other", warm_up_ms=MINUTE_MS))
    assert wait_of_first_training_ms(Run(World((Machine(2),), (), loops, 3 * HOUR_MS))) < 20 * MINUTE_MS


def wait_of_first_training_ms(run):
    due_ms = []

    def note_due():
        waiting = run.leader.scheduler.memory.waiting_since_ms
        due_ms.extend(since_ms for key, since_ms in waiting.items() if key.shape.work_type == "training")

    return next(one.start_ms for one in run.play(note_due).starts if one.work_type == "training") - due_ms[0]
