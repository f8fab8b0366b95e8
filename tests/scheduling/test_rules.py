"""One case for each rule of ``ringraft.scheduling.plan``, and for what a new leader knows."""

from dataclasses import replace

import pytest

from chaos.sim.scheduling.run import Run, requirements
from chaos.sim.scheduling.worlds import DAY_MS, HOUR_MS, MINUTE_MS, Jobs, Loop, Machine, World
from ringraft.scheduling.census import QUEUES_MAX, SORTED_SHAPES_MAX
from ringraft.state import commands as ops
from ringraft.state.model import NewItem
from tests.scheduling.played import BACKLOG, ENGINES, FOUR, H100, ONE, TWO, count_starts, job, long_job, played


def first_lease(run, work):
    return next(lease for lease in run.history.starts if lease.work == work)


def part_of(run, work):
    return run.history.gpu_ms[work] / sum(run.history.gpu_ms.values())


@pytest.mark.parametrize(("weight", "part"), [(10, 1 / 2), (20, 2 / 3)])
def test_gpu_time_follows_the_weights_whatever_the_length_of_the_jobs(weight, part):
    short, long = Jobs("alice", 10 * MINUTE_MS, weight=weight), Jobs("bob", HOUR_MS)
    assert part_of(played([ONE], [short, long], hours=48), short) == pytest.approx(part, abs=0.05)


def test_what_nobody_wanted_is_no_debt():
    late = Jobs("bob", HOUR_MS, from_ms=10 * HOUR_MS)
    assert played([FOUR], [BACKLOG, late], hours=16).history.gpu_ms[late] == pytest.approx(12 * HOUR_MS, rel=0.1)


def test_gpus_that_a_rival_lacks_the_cpus_for_are_no_debt():
    greedy, late = replace(BACKLOG, cpus=16), Jobs("bob", HOUR_MS, from_ms=12 * HOUR_MS)
    run = played([FOUR], [greedy, late], ENGINES, hours=16)
    assert run.history.gpu_ms[late] < 8 * HOUR_MS and run.history.gpu_ms[ENGINES[0]] > 39 * HOUR_MS


def test_a_new_leader_keeps_the_debts():
    long, short = Jobs("alice", 6 * HOUR_MS), Jobs("bob", 10 * MINUTE_MS, from_ms=1)
    faults = tuple((hours * HOUR_MS, "leader") for hours in (3, 6, 8))
    usual, changed = (played([ONE], [long, short], hours=11, faults=some).history.gpu_ms for some in ((), faults))
    assert changed[short] > 3 * HOUR_MS and changed[short] == pytest.approx(usual[short], rel=0.15)


def test_ones_own_jobs_go_by_priority_and_then_by_age():
    jobs = [job("alice", priority=priority, from_ms=n, cpus=n % 3) for n, priority in enumerate((0, 50, 50, 90))]
    assert [jobs.index(lease.work) for lease in played([ONE], jobs).history.starts] == [0, 3, 1, 2]


def test_a_training_takes_the_place_of_one_of_its_own_engines():
    loop = replace(ENGINES[0], generation_ms=4 * HOUR_MS)
    [stop, *_] = played([FOUR], [], [loop], hours=2).history.stops
    assert stop.why == "its slot goes to the next training item of game_2p"


@pytest.mark.parametrize(
    ("engine_gpus", "training_gpus", "seed"), [(0.5, 1, 4), (0.5, 1, 9), (0.5, 2, 7), (0.25, 1, 8)]
)
def test_a_training_stops_only_the_engines_on_the_gpus_that_it_gets(engine_gpus, training_gpus, seed):
    loop = replace(ENGINES[0], play_gpus=engine_gpus, match_gpus=engine_gpus, training_gpus=training_gpus)
    loop = replace(loop, generation_ms=int(8 / engine_gpus) * HOUR_MS)
    history = Run(World((Machine(4, slots=20),), (), (loop,), 3 * HOUR_MS, 10 * MINUTE_MS), seed).play()
    [training] = (lease for lease in history.starts if lease.work_type == "training")
    assert len(history.stops) == training_gpus / engine_gpus
    assert {card for stop in history.stops for card in stop.engine.cards} == set(training.cards)


@pytest.mark.parametrize("seed", range(4))
def test_a_job_takes_one_gpu_from_the_engines_of_two_loops_and_not_one_that_a_job_shares(seed):
    loops = tuple(replace(ENGINES[0], name=name, play_gpus=0.5, from_ms=1) for name in "ab")
    half, whole = long_job("alice", 0.5), job("bob", from_ms=130 * MINUTE_MS)
    history = Run(World((FOUR,), (half, whole), loops, 3 * HOUR_MS, 10 * MINUTE_MS), seed).play()
    [cards] = (lease.cards for lease in history.starts if lease.work == whole)
    assert [stop.engine.cards for stop in history.stops if "job-" in stop.why] == [cards, cards]


def test_a_newcomer_takes_no_more_than_its_half_from_engines():
    sweep = replace(long_job("alice", from_ms=HOUR_MS), count=4)
    run = played([FOUR], [sweep], ENGINES)
    assert count_starts(run, sweep) == len(run.history.stops) == 2


def test_frequent_short_jobs_pay_for_their_stops_and_leave_an_engine_its_half():
    history = played([ONE], [Jobs("alice", 1000, every_ms=10 * MINUTE_MS)], ENGINES, hours=16).history
    assert sum(stop.lost_ms for stop in history.stops) < 8 * HOUR_MS


def test_a_large_job_waits_only_for_the_running_jobs_while_engines_fill_the_gaps():
    large = job("bob", 4, from_ms=90 * MINUTE_MS)
    run = played([FOUR], [BACKLOG, large], ENGINES)
    start_ms = first_lease(run, large).start_ms
    assert not any(large.from_ms < lease.start_ms < start_ms for lease in run.history.starts if lease.work == BACKLOG)
    assert sum(run.history.gpu_ms.values()) > 0.97 * 4 * run.world.span_ms


@pytest.mark.parametrize("loop", [ENGINES[0], Loop("game", has_end=True)], ids=["engines", "rounds"])
def test_no_job_passes_a_large_one_while_a_loops_next_stage_starts(loop):
    large, small = (job("alice", gpus, priority=0, from_ms=10 * MINUTE_MS + later) for gpus, later in ((4, 0), (1, 1)))
    run = played([FOUR], [long_job("alice"), large, small], [replace(loop, generation_ms=20 * MINUTE_MS)])
    assert sum(lease.work_type == "training" for lease in run.history.starts) >= 4
    assert count_starts(run, small) == 0


def test_a_training_gets_the_one_gpu_that_suits_it_although_its_loop_holds_all_others():
    loop = replace(ENGINES[0], model="A100", training_model="H100", generation_ms=4 * HOUR_MS)
    run = played([FOUR, H100], [replace(BACKLOG, model="H100")], [loop], hours=8)
    assert sum(lease.work_type == "training" for lease in run.history.starts) >= 4


def test_a_loop_keeps_its_only_gpu_between_two_stages():
    loop = Loop("game", has_end=True, generation_ms=20 * MINUTE_MS)
    run = played([TWO], [replace(long_job("alice", from_ms=1), count=9)], [loop], hours=4)
    assert sum(lease.owner == "alice" for lease in run.history.starts) == 1


def test_a_cpu_job_gets_the_only_slot_from_gpu_work_after_a_turn():
    cpu_job = job("bob", 0)
    start_ms = first_lease(played([Machine(1, slots=1)], [BACKLOG, cpu_job]), cpu_job).start_ms
    assert 2 * HOUR_MS <= start_ms - cpu_job.from_ms < 3.5 * HOUR_MS


@pytest.mark.parametrize(("margin", "count"), [(0, 0), (20, 1), (60, 0)])
def test_only_a_job_that_is_more_urgent_by_the_margin_preempts(margin, count):
    run = played([ONE], [long_job("alice", has_checkpoints=True), job("bob")], preempt_margin=margin)
    assert len(run.history.preempted_after_ms) == count


def test_self_play_and_a_preemptible_job_do_not_stop_each_other_in_a_circle():
    rounds = replace(ENGINES[0], has_end=True, generation_ms=DAY_MS, from_ms=1)
    run = played([TWO], [long_job("bob", priority=20, has_checkpoints=True)], [rounds], hours=1, preempt_margin=20)
    assert not run.history.preempted_after_ms and not run.history.stops


def test_a_preempted_job_stops_no_engine_for_the_next_item_of_an_urgent_backlog():
    low, urgent = long_job("bob", priority=20, has_checkpoints=True), replace(BACKLOG, from_ms=HOUR_MS)
    run = played([Machine(3)], [low, urgent], [replace(ENGINES[0], from_ms=1)], hours=8, preempt_margin=20)
    assert len(run.history.preempted_after_ms) == 1


def test_an_urgent_backlog_does_not_pass_others_in_the_name_of_a_job_that_it_has_preempted():
    low, urgent = long_job("carol", has_checkpoints=True), replace(BACKLOG, priority=80, from_ms=MINUTE_MS)
    other = Jobs("bob", HOUR_MS, from_ms=3 * HOUR_MS)
    assert played([ONE], [low, urgent, other], hours=12, preempt_margin=20).history.gpu_ms[other] > 3 * HOUR_MS


def test_a_new_leader_goes_on_counting_a_wait():
    cpu_job = job("bob", 0)
    world = World((Machine(1, slots=1),), (BACKLOG, cpu_job), (), 5 * HOUR_MS, faults=((170 * MINUTE_MS, "leader"),))
    assert any(lease.work == cpu_job for lease in Run(world).play().starts)


def test_a_job_that_fits_starts_behind_more_queues_than_a_pass_deals():
    leader = played([Machine(1, cpus=1000)], [long_job("alice")], hours=0.1).leader
    for cpus in range(1, 2 * SORTED_SHAPES_MAX):
        leader.do(ops.Add(NewItem("job", b"\x80", requirements=requirements(1, cpus=cpus))))
    leader.do(ops.Add(NewItem("job", b"\x80", "small", requirements=requirements(0))))
    assert len(leader.scheduler.view(leader.tables, leader.now_ms).decisions) <= QUEUES_MAX
    claim = leader.scheduler.choose(leader.tables, ops.Claim("w1", None, 1, None, None), leader.now_ms)
    assert leader.do(claim)["claimed"] == ["small"]


def test_a_first_gang_keeps_its_head_start_under_a_new_leader():
    first, gang = job("alice", from_ms=0), job("alice", 2, members=2, from_ms=2)
    run = played([TWO, TWO], [first, gang], [replace(ENGINES[0], from_ms=1)], faults=((30 * MINUTE_MS, "leader"),))
    assert first_lease(run, gang).start_ms - first_lease(run, first).end_ms <= 10 * MINUTE_MS


def test_a_changed_weight_counts():
    jobs = [Jobs("alice", HOUR_MS), Jobs("bob", HOUR_MS)]
    run = played([FOUR], jobs, hours=12, later_commands=[(4 * HOUR_MS, ops.SetShares((("alice", "weight", 30),)))])
    assert part_of(run, jobs[0]) == pytest.approx(2 / 3, abs=0.05)
