"""Who goes first where the shares meet priorities, quotas and preemption, and what `work why` says of that."""

from dataclasses import replace

import pytest

from chaos.sim.scheduling.run import Run, requirements
from chaos.sim.scheduling.worlds import (
    DAY_MS,
    HOUR_MS,
    MINUTE_MS,
    Jobs,
    Loop,
    Machine,
    World,
    draw_combined,
    with_engine_sizes,
)
from ringraft.scheduling.reasons import standing_of, why_loop_waits
from ringraft.state import commands as ops
from ringraft.state.model import NewItem
from tests.scheduling.test_combinations import (
    ENGINES,
    FOUR,
    ONE,
    TWO,
    campaign,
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


def test_the_stops_for_a_reserved_gang_go_to_its_owners_more_urgent_job():
    first, gang = job("alice", members=2, from_ms=0), job("alice", 2, members=2, priority=50, from_ms=1)
    small, urgent = job("alice", priority=10, from_ms=1), job("alice", 2, from_ms=30 * MINUTE_MS)
    run = played([TWO, TWO], [first, gang, small, urgent], [replace(ENGINES[0], from_ms=2)], hours=12)
    assert first_start_ms(run, urgent) < first_start_ms(run, gang)


def test_at_a_quota_an_engines_lease_goes_to_the_older_of_two_jobs():
    older, later = job("admin", 0.5, count=2, priority=50), job("admin", priority=50, from_ms=HOUR_MS + 15 * MINUTE_MS)
    run = played([FOUR], [older, later], ENGINES, quota("", 2), hours=9)
    assert [lease.work for lease in run.history.starts if lease.work in (older, later)] == [older, older, later]


def test_a_submitter_that_holds_nothing_goes_before_nobody_who_has_had_less():
    first, second = job("alice", 2, from_ms=2), job("alice", priority=50, from_ms=1)
    jobs = [job("eve", from_ms=0), second, first, job("bob", from_ms=90 * MINUTE_MS)]
    run = played([TWO], jobs, (), ops.SetNodeLimits((("*", "job", 1),)))
    assert [lease.owner for lease in run.history.starts] == ["eve", "alice", "bob", "alice"]


def test_no_gpu_idles_for_a_training_while_a_job_may_not_stop_the_engines_in_its_other_place():
    loop = replace(ENGINES[0], model="T4", training_gpus=4)
    jobs = [job("carol", model="H100", from_ms=1), job("carol", count=8, from_ms=MINUTE_MS)]
    run = played([Machine(2, "H100,T4"), FOUR, Machine(4, "A100,T4")], jobs, [loop], hours=0.2)
    assert sum(lease.owner == "carol" for lease in run.history.starts) == 7


def test_a_job_is_told_of_the_lease_that_a_loop_keeps_between_two_stages():
    loop = Loop("game", generation_ms=20 * MINUTE_MS, has_end=True)
    world = World(
        [FOUR], [replace(long_job("admin", from_ms=1), count=2)], [loop], 2 * HOUR_MS, commands=[quota("", 2)]
    )
    run, reasons = Run(world), set()
    run.play(lambda: reasons.update(map(run.leader.why, list(run.waiting)[-1:])))
    assert any("next lease is kept for the next stage of loop-game" in one for one in reasons)
    assert not any("it is next" in one for one in reasons)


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


def test_a_gang_is_not_told_of_the_engines_turn_while_jobs_are_in_its_way():
    gangs = Jobs("alice", 9 * HOUR_MS, members=2, cpus=2, count=2, from_ms=1)
    assert "fewer than 2 of the suitable workers" in why(played([ONE, ONE, Machine(4)], [gangs], ENGINES, hours=1))


def test_a_reserved_job_is_told_that_it_also_waits_for_the_backfill():
    run = played([TWO], [long_job("alice"), job("bob", 2)], [Loop("game", from_ms=1)], hours=2)
    assert "and then of the shorter work that fills that wait" in why(run)


def test_queued_self_play_does_not_pass_a_campaign_with_the_priority_of_the_item_before_it():
    play = NewItem("selfplay", b"\x80", class_key="game_2p", requirements=requirements(1))
    adds = [ops.Add(replace(play, work_id=f"p{one}", priority=one, group=f"g{one}")) for one in (20, 95)]
    later = [(1, campaign(80)), *((HOUR_MS, add) for add in adds)]
    started = {lease.work_id for lease in played([FOUR], [], ENGINES, later_commands=later).history.starts}
    assert "p95" in started and "p20" not in started


@pytest.mark.parametrize("model", ["H100", "A100"], ids=["of another model", "that fills one"])
def test_one_small_fraction_does_not_make_all_large_ones_cheap(model):
    large, whole = Jobs("alice", HOUR_MS, 0.6, model="A100"), Jobs("bob", HOUR_MS, model="A100")
    run = played([Machine(8), Machine(1, "H100")], [large, whole, long_job("carol", 0.4, model=model)], hours=24)
    assert run.history.gpu_ms[whole] > 0.45 * 8 * run.world.span_ms


@pytest.mark.parametrize(("gpus", "quick_gpus"), [(1, 0.5), (1, 0.25), (2, 1)])
def test_several_cheap_stops_go_before_one_dear_stop_that_takes_as_many_gpus(gpus, quick_gpus):
    slow = Loop("slow", warm_up_ms=40 * MINUTE_MS, play_gpus=gpus, model="A100")
    quick = Loop("quick", warm_up_ms=MINUTE_MS, play_gpus=quick_gpus, model="H100")
    machines = [Machine(2, slots=9), Machine(2, "H100", slots=9)]
    run = played(machines, [job("alice", gpus)], [slow, quick], hours=1.5, report_ms=MINUTE_MS)
    assert {stop.engine.work for stop in run.history.stops} == {quick}


def test_jobs_count_for_no_more_gpus_than_the_fleet_has():
    machines = [Machine(4, cpus=8), Machine(4, cpus=8), Machine(2, cpus=8)]
    jobs = [replace(long_job("bob", cpus=4, members=2), count=3), job("alice", 2, cpus=6)]
    run = played(machines, jobs, hours=1.1)
    view = run.leader.scheduler.view(run.leader.tables, run.now_ms)
    assert view.holdings(()).held["gpu", "bob"] <= 10 + 1e-6


@pytest.mark.parametrize(("members", "run_ms"), [(1, HOUR_MS), (2, HOUR_MS), (1, 10_000)])
def test_a_job_with_all_cpus_counts_for_the_machine_that_it_runs_on(members, run_ms):
    small, large = Jobs("alice", run_ms, cpus=2), Jobs("bob", run_ms, members=members, cpus=16)
    times = {"hours": 48 * run_ms / HOUR_MS, "report_ms": run_ms}
    run = played([Machine(8, cpus=16), Machine(1, cpus=16)], [small, large], **times)
    kept = (lease for lease in run.history.starts if lease.work == large)
    kept_ms = sum(run.machines[lease.worker].gpus * (lease.end_ms - lease.start_ms) for lease in kept)
    assert 0.45 < run.history.gpu_ms[small] / (run.history.gpu_ms[small] + kept_ms) < 0.55
    assert run.history.gpu_ms[small] > 3 * run.world.span_ms


@pytest.mark.long
def test_a_waiting_reservation_of_a_loop_stops_no_engine_while_its_own_are_being_stopped():
    run = Run(with_engine_sizes(draw_combined(310003), 310003), 310003)
    stops = [stop for stop in run.play().stops if stop.why.endswith("selfplay item of game1_2p")]
    engines = [lease for lease in run.history.starts if lease.is_engine and lease.work.name == "game1"]
    assert stops
    for stop in (one for one in stops if one.at_ms < run.world.span_ms - 10 * MINUTE_MS):
        assert any(
            0 <= one.start_ms - stop.at_ms <= 10 * MINUTE_MS for one in engines if one.worker == stop.engine.worker
        )


def test_a_reason_says_that_idled_gpus_count_as_held():
    jobs = [long_job("bob", cpus=16), job("alice", cpus=1, from_ms=1), job("bob", cpus=16, from_ms=2)]
    assert "bob holds 4 of the GPUs and alice 0 (an item also counts for" in why(played([FOUR], jobs, hours=1))


@pytest.mark.parametrize("gpus", [0, 4])
def test_a_job_on_a_worker_that_is_down_is_not_charged(gpus):
    lost = long_job("alice", gpus, cpus=16)
    backlogs = [Jobs(owner, MINUTE_MS, min(gpus, 1), from_ms=2) for owner in ("alice", "bob")]
    down = ((1, ops.NodeStatus("w1", 1, False)),)
    run = Run(World([FOUR, Machine(1, slots=1)], [lost, *backlogs], (), HOUR_MS, later_commands=down))
    run.play(lambda: run.now_ms and run.machines.pop("w1", None))
    starts = [sum(lease.work == one and lease.worker == "w2" for lease in run.history.starts) for one in backlogs]
    assert starts[0] == pytest.approx(starts[1], abs=3)


def test_a_gang_behind_a_waiting_gang_reserves_its_workers_and_no_free_one():
    gangs = [job("carol", 2, members=2, model="A100", from_ms=1), job("bob", 2, members=2, from_ms=20 * MINUTE_MS)]
    jobs = [long_job("alice", model="A100"), Jobs("alice", 5 * MINUTE_MS, from_ms=2), *gangs]
    run = played([TWO, TWO, Machine(2, "T4")], jobs, hours=1)
    assert set(run.leader.reserved_workers()) == {"w1", "w2"}
    assert sum(lease.worker == "w3" and lease.start_ms > HOUR_MS / 2 for lease in run.history.starts) >= 10


def test_a_job_is_told_to_pause_all_loops_whose_last_room_it_would_take():
    loops = [replace(ENGINES[0], name=name) for name in "gh"]
    reason = why(played([TWO], [replace(long_job("alice", from_ms=HOUR_MS), count=3)], loops, hours=2))
    assert "the selfplay of loop-g, the selfplay of loop-h" in reason and "pause those loops" in reason


def test_the_rival_that_is_named_can_use_the_gpus_that_come_free():
    jobs = [replace(long_job("alice", model="A100"), count=2), Jobs("bob", 9 * MINUTE_MS, 2, from_ms=15 * MINUTE_MS)]
    run = played([Machine(3, "A100,T4,T4")], jobs, [replace(ENGINES[0], from_ms=1)], hours=1.1)
    first = next(work_id for work_id, one in run.waiting.items() if one.owner == "bob")
    assert "alice" not in run.leader.why(first)
    reason = why_loop_waits(run.leader.scheduler.view(run.leader.tables, run.now_ms), "loop-game")
    assert "bob keeps its own places until the engines are owed a long turn" in reason


def test_at_a_quota_a_cpu_job_is_not_more_urgent_than_the_last_engine_of_a_round():
    loop = replace(ENGINES[0], has_end=True, generation_ms=10 * MINUTE_MS)
    cpu_job = job("admin", 0, priority=50, from_ms=1)
    run, reasons = Run(World([TWO], [cpu_job], [loop], HOUR_MS, MINUTE_MS, commands=(quota("", 1),))), set()
    run.play(lambda: run.running["w1"] and run.waiting and reasons.add(why(run)))
    assert {lease.work_type for lease in run.history.starts} == {"selfplay", "training", "evaluation"}
    assert len(reasons) == 2 and all("after an hour" in one for one in reasons)


def test_an_urgent_job_is_told_of_the_reservation_that_it_cannot_pass():
    jobs = [long_job("alice"), job("bob", 2, priority=50, from_ms=1), long_job("alice", from_ms=2), job("carol", 2)]
    assert "whose turn it is" in why(played([TWO], jobs, hours=1.2, preempt_margin=20))


def test_at_a_quota_a_reserved_gang_keeps_its_workers_while_its_owners_loop_trains():
    gang = job("admin", 2, members=2, model="A100", priority=40, from_ms=1)
    earlier = [Jobs("alice", minutes * MINUTE_MS, model="A100", count=1) for minutes in (15, 22, 30, 37)]
    backlog = Jobs("alice", 30 * MINUTE_MS, model="A100", from_ms=2)
    loop = Loop("game", 3 * MINUTE_MS, training_ms=8 * MINUTE_MS, generation_ms=6 * MINUTE_MS, from_ms=3)
    loop = replace(loop, model="T4", training_model="T4", match_gpus=0, max_lag=0)
    run = played([TWO, TWO, Machine(2, "T4")], [*earlier, backlog, gang], [loop], quota("", 2), hours=1.2)
    passing = [lease for lease in run.history.starts if lease.work == backlog and lease.start_ms > 20 * MINUTE_MS]
    assert has_started(run) and all(lease.start_ms >= first_start_ms(run, gang) for lease in passing)


def test_at_a_quota_no_engine_starts_between_a_cpu_job_and_the_later_job_that_would_stop_it():
    loop = Loop("game", warm_up_ms=5 * MINUTE_MS, generation_ms=10 * MINUTE_MS, max_lag=0, match_gpus=1)
    jobs = [job("admin", 0, priority=50, from_ms=1), job("admin", priority=50, from_ms=25 * MINUTE_MS)]
    run = played([TWO], jobs, [loop], quota("", 1), hours=1, report_ms=MINUTE_MS)
    assert has_started(run) and not any("job-" in stop.why for stop in run.history.stops)


def test_no_lease_is_kept_for_a_job_that_an_urgent_backlog_would_preempt():
    saved = Jobs("admin", 9 * HOUR_MS, count=1, has_checkpoints=True)
    jobs = [saved, Jobs("bob", 8 * MINUTE_MS, 2, priority=80, from_ms=10 * MINUTE_MS)]
    run = played([TWO], jobs, [Loop("game", 3 * MINUTE_MS, from_ms=1)], quota("", 1), hours=3, preempt_margin=20)
    assert any(lease.work_type == "selfplay" and lease.start_ms > 2 * HOUR_MS for lease in run.history.starts)


def test_an_engine_that_has_waited_longest_for_a_lease_plays_before_a_late_cpu_job_gets_it():
    urgent = replace(job("admin", from_ms=15 * MINUTE_MS), run_ms=3 * HOUR_MS)
    loop = Loop("game", warm_up_ms=3 * MINUTE_MS)
    run = played([ONE], [urgent, job("admin", 0, priority=50)], [loop], quota("", 1), hours=5, report_ms=MINUTE_MS)
    [_, stop] = run.history.stops
    assert has_started(run) and stop.at_ms - stop.engine.start_ms >= loop.warm_up_ms


def test_at_a_quota_a_job_keeps_its_reservation_between_two_stages_of_its_owners_loop():
    loop = Loop("game", 3 * MINUTE_MS, training_ms=4 * MINUTE_MS, generation_ms=6 * MINUTE_MS, has_end=True, from_ms=3)
    large = job("admin", 4, priority=50, from_ms=1)
    earlier = [Jobs("alice", minutes * MINUTE_MS, 2, count=1) for minutes in (1, 50)]
    jobs = [*earlier, Jobs("alice", 30 * MINUTE_MS, 2, from_ms=2), large]
    run = played([ONE, FOUR], jobs, [loop], quota("", 1), hours=1.3)
    assert sum(lease.work_type == "training" for lease in run.history.starts) >= 3
    assert sum(lease.owner == "alice" and lease.start_ms < HOUR_MS / 2 for lease in run.history.starts) == 2
    assert has_started(run)


def test_a_job_that_has_left_a_drained_worker_does_not_wait_for_the_engines_there():
    run = played([TWO] * 2, [job("bob", 2)], ENGINES, hours=1.25, exit_ms=HOUR_MS)
    leader, [reservation] = run.leader, run.leader.tables.logged_reservations
    [first] = reservation.workers
    assert reservation.is_stopping
    leader.do(ops.DrainNode(first))
    leader.keep_up()
    leases = leader.tables.indexes.leases
    named = {worker for worker in leases if any(work_id in why(run) for work_id in leases[worker])}
    assert named == set(run.machines) - {first}


def test_a_gang_that_exceeds_its_quota_is_not_told_of_busy_workers_on_an_idle_fleet():
    reason = why(played([TWO] * 2, [job("bob", members=2)], (), quota("bob", 1), hours=2))
    assert "busy" not in reason and "raise the quota" in reason


MIXED = Machine(4, "A100,H100")
A100S_RESERVED = [long_job("alice", model="A100", from_ms=1), long_job("bob", 2, model="A100", from_ms=2)]


@pytest.mark.parametrize("gpus", [0.25, 1, 2])
def test_a_job_for_any_gpu_stops_engines_on_the_model_that_is_not_reserved(gpus):
    loops, any_gpu = [replace(ENGINES[0], model="H100")], job("carol", gpus)
    run = played([MIXED], [*A100S_RESERVED, any_gpu], loops, hours=1.5, exit_ms=MINUTE_MS)
    [lease] = (one for one in run.history.starts if one.work == any_gpu)
    assert {MIXED.models[card] for card in lease.cards} == {"H100"}
    assert len(run.history.stops) == len(lease.cards)


def test_a_job_for_any_gpu_preempts_on_the_model_that_is_not_reserved():
    low, any_gpu = long_job("dave", 2, model="H100", priority=10, has_checkpoints=True), job("carol", priority=60)
    run = played([MIXED], [low, *A100S_RESERVED, any_gpu], hours=1.5, preempt_margin=20, exit_ms=MINUTE_MS)
    [lease] = (one for one in run.history.starts if one.work == any_gpu)
    assert [MIXED.models[card] for card in lease.cards] == ["H100"]


def test_a_training_in_a_third_submitters_place_lets_no_job_beyond_its_share_stop_an_engine():
    loop = replace(ENGINES[0], training_model="H100", generation_ms=HOUR_MS, training_ms=20 * MINUTE_MS, match_gpus=0)
    alice, bob = Jobs("alice", DAY_MS, from_ms=1), Jobs("bob", HOUR_MS, model="H100", from_ms=1)
    history = played([Machine(1, "H100"), TWO], [alice, bob], [loop], hours=12).history
    assert sum(one.work == alice for one in history.starts) == 1


def test_a_job_that_takes_turns_at_the_odd_gpu_is_not_told_to_wait_for_its_own_length():
    jobs = [long_job("alice", 0.5, from_ms=1), replace(long_job("carol", from_ms=HOUR_MS), count=2)]
    reason = why(played([FOUR], jobs, ENGINES, hours=1.25))
    assert "it is the turn of admin" in reason and "as it should take" not in reason


@pytest.mark.parametrize("at_ms", [HOUR_MS + minutes * MINUTE_MS for minutes in (1, 4, 8)])
def test_urgent_self_play_stops_no_engine_whose_campaign_would_stop_another_in_turn(at_ms):
    urgent = campaign(80)
    one_item = replace(urgent, order=replace(urgent.order, target=300, item_units=300))
    later = [(HOUR_MS // 2, campaign(50)), (at_ms, one_item)]
    history = played([Machine(3)], [], ENGINES, hours=1.8, later_commands=later).history
    assert sum(stop.at_ms >= at_ms for stop in history.stops) == 1


@pytest.mark.parametrize("minutes", [61, 64, 68])
def test_a_large_jobs_stops_are_spread_over_the_variants_before_their_loops(minutes):
    loops, large = (
        [ENGINES[0], replace(ENGINES[0], name="other", from_ms=1)],
        job("bob", 2, from_ms=minutes * MINUTE_MS),
    )
    history = played([FOUR], [large], loops, hours=1.8, later_commands=[(HOUR_MS // 2, campaign(50))]).history
    assert sum(stop.at_ms >= large.from_ms for stop in history.stops) == 2


@pytest.mark.parametrize("owner", ["bob", "dave"])
def test_a_gang_reserves_behind_an_earlier_job_that_waits_for_one_of_its_workers(owner):
    running = [Jobs("alice", 3 * HOUR_MS, 2, model="H100", count=1), Jobs("carol", HOUR_MS, model="A100", count=2)]
    first, gang = job(owner, model="H100", from_ms=1), job("bob", 2, members=2, from_ms=2 * MINUTE_MS)
    later = replace(long_job("carol", from_ms=3 * MINUTE_MS), count=4)
    run = played([Machine(2, "H100"), Machine(2)], [*running, first, gang, later], hours=8)
    assert [lease.work for lease in run.history.starts[3:6]] == [first, gang, gang]


def test_cpu_jobs_pay_for_idle_gpus_although_a_job_without_a_lease_would_fit_beside_them():
    urgent = Jobs("bob", 20 * MINUTE_MS, cpus=4, priority=80, from_ms=1)
    jobs = [Jobs("carol", 20 * MINUTE_MS, 0, cpus=16), Jobs("bob", 20 * MINUTE_MS, from_ms=1), urgent]
    run = played([Machine(2, cpus=16)], jobs, (), quota("bob", 1), hours=12)
    assert run.history.gpu_ms[urgent] > 5 * HOUR_MS


def test_no_job_stops_the_last_engine_of_the_loop_with_the_shorter_warm_up():
    loops = [Loop("quick", warm_up_ms=3 * MINUTE_MS), Loop("slow", warm_up_ms=6 * MINUTE_MS)]
    jobs = [long_job("alice", 0.5, from_ms=21 * MINUTE_MS), replace(long_job("alice", from_ms=56 * MINUTE_MS), count=2)]
    run = played([Machine(4), Machine(1)], jobs, loops, hours=1.5, report_ms=3 * MINUTE_MS)
    assert not [stop for stop in run.history.stops if stop.at_ms > 56 * MINUTE_MS and "the next selfplay" in stop.why]


def test_a_job_whose_turn_went_to_its_owners_urgent_one_does_not_also_pass_a_loop_without_gpus():
    running = [Jobs("admin", 26_000, model="H100", count=1), long_job("admin", model="A100")]
    running.append(long_job("admin", model="T4"))
    large = Jobs("admin", 20_000, 2, priority=20, from_ms=1, count=1, cpus=4)
    small = Jobs("admin", 20_000, priority=20, from_ms=2, count=1)
    urgent = Jobs("admin", 10_000, 2, from_ms=14_000, count=1)
    loop = Loop("game", warm_up_ms=2000, play_gpus=2, from_ms=1000)
    machines = [Machine(2, cpus=16), Machine(2, "H100", cpus=16), Machine(1, "T4")]
    run = played(machines, [*running, large, small, urgent], [loop], hours=1.1, report_ms=4000)
    assert [lease.work for lease in run.history.starts[4:7]] == [urgent, loop, large]


def test_a_gang_holds_its_other_workers_during_an_engines_first_run():
    first = Jobs("alice", 3 * MINUTE_MS, members=2, priority=20, from_ms=8 * MINUTE_MS, count=1)
    jobs = [
        Jobs("admin", 10 * MINUTE_MS, model="A100", from_ms=5 * MINUTE_MS, count=1),
        Jobs("bob", 3 * MINUTE_MS, members=2, from_ms=7 * MINUTE_MS, count=1),
        first,
        Jobs("alice", 4 * MINUTE_MS, priority=80, from_ms=13 * MINUTE_MS, count=1),
        Jobs("admin", 20 * MINUTE_MS, members=2, from_ms=20 * MINUTE_MS, count=1),
    ]
    loop = Loop("game", warm_up_ms=2 * MINUTE_MS)
    run, reasons = Run(World([Machine(1), Machine(1, "T4")], jobs, [loop], 2 * HOUR_MS, 2 * MINUTE_MS)), set()
    run.play(lambda: reasons.update(run.leader.why(one) for one, work in run.waiting.items() if work is first))
    assert any("reserved for it, and wait for an engine that has just had its turn" in one for one in reasons)
    starts_ms = {lease.work: lease.start_ms for lease in run.history.starts}
    assert starts_ms[first] < min(starts_ms[jobs[-1]], starts_ms[jobs[-2]] + (3 * 2 + 2) * MINUTE_MS)


@pytest.mark.parametrize("seed", range(2))
def test_a_gangs_stops_are_spread_whichever_of_its_workers_has_a_choice(seed):
    loops = [Loop("long", warm_up_ms=6 * MINUTE_MS), Loop("short", warm_up_ms=3 * MINUTE_MS)]
    gang = long_job("alice", 0.5, members=2, model="H100", from_ms=14 * MINUTE_MS)
    machines = [Machine(2, "H100"), Machine(2, "A100,H100")]
    history = Run(World(machines, [gang], loops, HOUR_MS, 3 * MINUTE_MS), seed).play()
    assert sorted(stop.engine.work.name for stop in history.stops) == ["long", "short"]


@pytest.mark.parametrize("upload_ms", [0, 300])
def test_a_loop_that_waits_for_a_gpu_keeps_its_lease_from_less_urgent_cpu_jobs_for_an_hour(upload_ms):
    loop, cpu_jobs = Loop("game", has_end=True, generation_ms=20 * MINUTE_MS), Jobs("admin", HOUR_MS, 0, priority=10)
    jobs = [replace(cpu_jobs, from_ms=1), Jobs("bob", 10 * MINUTE_MS, from_ms=5 * MINUTE_MS)]
    run = played([ONE], jobs, [loop], quota("", 1), hours=2, upload_ms=upload_ms)
    assert HOUR_MS < min(lease.start_ms for lease in run.history.starts if lease.work == jobs[0])


def test_short_jobs_use_a_gangs_worker_while_that_gang_makes_up_for_its_turn():
    gang = NewItem("job", b"\x80", requirements=requirements(1), gang_size=2, gang_timeout_ms=MINUTE_MS)
    jobs, adds = {}, []
    for owner, minutes, excluded in (("alice", 3, ("w3", "w4")), ("bob", 25, ("w1", "w4"))):
        for work_id in (f"{owner}{number}" for number in range(100)):
            jobs[work_id] = Jobs(owner, minutes * MINUTE_MS, members=2)
            adds.append(ops.Add(replace(gang, work_id=work_id, excluded_nodes=excluded), by=owner))
    run = Run(World((ONE,) * 4, (Jobs("carol", 6 * MINUTE_MS),), (), 8 * HOUR_MS, commands=tuple(adds)))
    run.history.added, run.waiting = dict(jobs), dict(jobs)
    on_shared = [lease for lease in run.play().starts if lease.worker == "w3"]
    assert sum(lease.end_ms - lease.start_ms for lease in on_shared) > 0.85 * 8 * HOUR_MS


def test_a_later_preemption_does_not_take_the_gpu_that_an_earlier_one_has_freed():
    low = Jobs("alice", 9 * DAY_MS, count=2, priority=10, has_checkpoints=True)
    large, small = job("bob", 3, from_ms=MINUTE_MS), job("carol", from_ms=2 * MINUTE_MS)
    fields = {"preempt_margin": 20, "report_ms": 6000, "exit_ms": 100_000}
    run = played([FOUR], [low, large, small], [replace(ENGINES[0], from_ms=1)], hours=0.15, **fields)
    _, second_ms = sorted(lease.end_ms for lease in run.history.starts[:2])
    assert next(lease.start_ms for lease in run.history.starts if lease.work == small) >= second_ms + 100_000


def test_a_later_preemption_waits_while_an_earlier_one_has_only_part_of_its_room():
    low = [long_job("alice", priority=priority, has_checkpoints=True) for priority in (10, 15, 20)]
    large, small = job("bob", 2, from_ms=1), job("carol", priority=60, from_ms=MINUTE_MS)
    run, reasons = Run(World((Machine(3),), (*low, large, small), (), 5 * MINUTE_MS, 6000, preempt_margin=20)), []
    exits_ms, revoke = iter((80_000, 100_000, 110_000)), run._revoke
    run._revoke = lambda work_id, _: revoke(work_id, next(exits_ms))
    run.play(lambda: run.now_ms == 102_000 and reasons.append(run.leader.why(list(run.history.added)[-1])))
    assert run.history.starts[3].work == large
    assert "but first w1 is reserved for" in reasons[-1] and "to exit" in reasons[-1]


@pytest.mark.parametrize("names", [("alice", "bob"), ("bob", "alice")])
def test_of_two_newcomers_that_are_first_seen_together_the_older_item_goes_first(names):
    jobs = long_job(names[0], 2, from_ms=HOUR_MS), long_job(names[1], from_ms=HOUR_MS)
    assert [lease.work for lease in played([Machine(2)], jobs, hours=2).history.starts] == [jobs[0]]


def test_an_item_that_can_never_run_is_told_of_no_order():
    run = played([ONE], [replace(long_job("alice", 2), count=2)], hours=1)
    assert "can run it" in why(run) and "first" not in why(run)


def test_a_job_counts_for_the_gpus_that_its_cpus_idle_also_beside_a_job_for_the_whole_machine():
    greedy, rival = Jobs("alice", 20 * MINUTE_MS, cpus=16), Jobs("bob", 20 * MINUTE_MS, cpus=4)
    whole = long_job("bob", 4, priority=10)
    gpu_ms = played([FOUR], [greedy, rival, whole], hours=12).history.gpu_ms
    assert gpu_ms[rival] == pytest.approx(4 * gpu_ms[greedy], rel=0.25)


def test_no_gpu_is_kept_for_a_training_whose_last_games_have_just_begun():
    loop = Loop("game", item_ms=40 * MINUTE_MS, training_gpus=2, generation_ms=2 * HOUR_MS, has_end=True)
    run = played([TWO], [], [loop], hours=4)
    second_round = [lease for lease in run.history.starts if lease.work_type == "selfplay"][3:6]
    free_ms = max(lease.end_ms for lease in second_round[:2])
    late = job("alice", from_ms=free_ms + 1)
    starts = played([TWO], [late], [loop], hours=4).history.starts
    assert [lease.start_ms for lease in starts if lease.work == late] == [free_ms + 1]


def test_short_jobs_use_the_gpu_that_is_kept_for_a_training():
    loop = Loop("game", item_ms=8 * MINUTE_MS, training_gpus=4, generation_ms=32 * MINUTE_MS, has_end=True)
    starts = played([FOUR], [Jobs("alice", 1000, every_ms=MINUTE_MS)], [loop], hours=0.4).history.starts
    ends_ms = sorted(lease.end_ms for lease in starts if lease.work_type == "selfplay")
    assert any(lease.owner == "alice" and ends_ms[0] <= lease.start_ms < ends_ms[-1] for lease in starts)
    assert [lease.start_ms - ends_ms[-1] < MINUTE_MS for lease in starts if lease.work_type == "training"] == [True]


@pytest.mark.parametrize(("machine", "commands"), [(TWO, []), (FOUR, [quota("bob", 2)])])
def test_a_preemption_goes_to_its_owners_more_urgent_job_that_has_not_yet_waited(machine, commands):
    running = long_job("bob", priority=20, has_checkpoints=True), long_job("bob", priority=85)
    middling, urgent = job("bob", model="A100", priority=50, from_ms=60_000), job("bob", priority=85, from_ms=65_000)
    world = World(
        [machine], [*running, middling, urgent], (), 2 * MINUTE_MS, 1000, commands=commands, preempt_margin=20
    )
    run, reasons = Run(world), []
    run.play(lambda: run.now_ms == 67_000 and reasons.append(run.leader.why(next(iter(run.waiting)))))
    assert [lease.work for lease in run.history.starts[2:]] == [urgent]
    assert "it preempts less urgent work" not in reasons[0]


def test_a_gang_is_not_told_that_its_own_reservation_keeps_it_from_a_worker():
    jobs = [long_job("alice", 2, priority=30, has_checkpoints=True), job("bob", 2, members=2)]
    run = played([TWO, TWO], jobs, hours=1.05, report_ms=MINUTE_MS, preempt_margin=20, exit_ms=5 * MINUTE_MS)
    [gang], tables = run.leader.tables.logged_reservations, run.leader.tables
    standing = standing_of(run.leader.scheduler.view(tables, run.now_ms), tables.items[gang.item])
    assert gang.is_stopping and standing.rejections == {run.history.starts[0].worker: "busy"}
