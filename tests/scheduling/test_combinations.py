"""Quotas, limits, CPUs and preemption together with reservations and engines, on virtual time."""

from dataclasses import replace
from functools import partial

import msgpack
import pytest

from chaos.sim.scheduling.run import Run, requirements
from chaos.sim.scheduling.worlds import DAY_MS, HOUR_MS, MINUTE_MS, Jobs, Loop, Machine, World
from ringraft.pools.demand import RunTimes, within_quota
from ringraft.pools.waiting import Activity, survey
from ringraft.scheduling import engines
from ringraft.scheduling.engines import Engine
from ringraft.scheduling.reasons import standing_of, why_loop_waits
from ringraft.scheduling.usage import SUBMITTER, Holdings, Ledger
from ringraft.state import commands as ops
from ringraft.state import invariants
from ringraft.state.model import NewItem, Origin, Purpose
from ringraft.state.queue.scheduling.policy import eligible_workers
from ringraft.state.records import CampaignOrder, Reservation
from ringraft.state.training import declaration
from ringraft.state.training.campaigns import shape_of
from ringraft.state.waiting.stuck import why_waits
from ringraft.training.history.loops import loop_view

ENGINES = [Loop("game", warm_up_ms=10 * MINUTE_MS)]
ONE, TWO, FOUR, H100 = Machine(1), Machine(2), Machine(4, cpus=16), Machine(1, "H100")
BACKLOG, CPU_BACKLOG = Jobs("alice", HOUR_MS), Jobs("alice", HOUR_MS, 0)


def long_job(owner, gpus=1, **fields):
    return Jobs(owner, 9 * DAY_MS, gpus, count=1, **fields)


def job(owner, gpus=1, **fields):
    return Jobs(owner, HOUR_MS, gpus, **{"count": 1, "priority": 100, "from_ms": HOUR_MS} | fields)


def quota(submitter, leases):
    return ops.SetShares(((submitter, "leases", leases),))


def campaign(priority):
    config = msgpack.packb({"board_type": "game"})
    order = CampaignOrder("selfplay", config=config, class_key="game_2p", item_units=10, requirements=requirements(1))
    return ops.CreateCampaign(campaign_id=f"c{priority}", order=replace(order, priority=priority))


def played(machines, jobs, loops=(), *commands, hours=5, report_ms=10 * MINUTE_MS, **fields):
    run = Run(World(machines, jobs, loops, hours * HOUR_MS, report_ms, commands=commands, **fields))
    run.play()
    return run


def has_started(run):
    return any(lease.work == run.world.jobs[-1] for lease in run.history.starts)


def why(run):
    return run.leader.why(list(run.waiting)[-1])


LARGE_JOB_WAITS = [long_job("bob", model="A100"), job("alice", 4, priority=50, from_ms=1), job("bob", model="A100")]
CASES = {
    "a gang beside its owner's smaller gangs, at a quota": (
        [FOUR, FOUR],
        [Jobs("alice", HOUR_MS, 0.25, 2), Jobs("bob", HOUR_MS, cpus=8), job("alice", members=2, cpus=16)],
        (),
        quota("alice", 3),
    ),
    "beside a reservation that its owner's urgent backlog keeps filling": (
        [FOUR],
        [
            replace(BACKLOG, owner="eve"),
            job("alice", 4, priority=10, from_ms=1),
            replace(BACKLOG, from_ms=HOUR_MS),
            job("bob", from_ms=2 * HOUR_MS),
        ],
    ),
    "a job for one of a machine's two models": ([Machine(4, "A100,H100")], [BACKLOG, job("bob", model="H100")]),
    "a CPU job, at a quota": ([FOUR], [BACKLOG, job("alice", 0)], (), quota("alice", 2)),
    "a job for another worker, at a quota": (
        [FOUR, H100],
        [replace(BACKLOG, model="A100"), Jobs("bob", HOUR_MS, model="H100"), job("alice", model="H100")],
        (),
        quota("alice", 2),
    ),
    "beside a gang beyond its quota": (
        [ONE] * 3,
        [long_job("alice"), job("alice", members=2, from_ms=1), job("bob")],
        (),
        quota("alice", 2),
    ),
    "beside a reservation of the last lease": (
        [FOUR, H100],
        [*LARGE_JOB_WAITS, job("alice", from_ms=2 * HOUR_MS)],
        (),
        quota("alice", 1),
    ),
    "beside a reservation that it cannot delay": ([FOUR], [long_job("alice", 3), job("bob", 2, from_ms=1), job("eve")]),
    "behind both a job and its owner's engines, at a quota": (
        [TWO, H100],
        [replace(BACKLOG, model="H100"), job("admin", model="H100", priority=40)],
        [replace(ENGINES[0], from_ms=1)],
        quota("", 2),
    ),
    "at a worker's limit": ([FOUR], [CPU_BACKLOG, job("bob")], ENGINES, ops.SetNodeLimits((("w1", "job", 1),))),
    "a fraction beside its owner's CPU jobs": ([Machine(1, slots=2)], [CPU_BACKLOG, job("alice", 0.5)], ENGINES),
    "with CPUs, beside its owner's engines": ([FOUR], [replace(BACKLOG, cpus=16), job("admin", cpus=4)], ENGINES),
}


@pytest.mark.parametrize("case", CASES)
def test_the_last_job_starts(case):
    assert has_started(played(*CASES[case]))


@pytest.mark.parametrize("urgent", [job("admin", 0), job("admin", members=2)], ids=["a CPU job", "a gang"])
def test_engines_give_up_only_the_leases_that_their_owners_job_needs(urgent):
    run = played([TWO] * 3, [urgent], ENGINES, quota("", 3), hours=3)
    assert has_started(run) and len(run.history.stops) == urgent.members


def test_a_new_loop_is_not_owed_the_time_that_another_has_waited():
    blocked = [long_job("eve", model="H100"), job("bob", model="H100", from_ms=1)]
    jobs = [*blocked, Jobs("alice", 8 * HOUR_MS, count=4, from_ms=2), job("alice", from_ms=11 * HOUR_MS)]
    assert has_started(played([FOUR, H100], jobs, [replace(ENGINES[0], from_ms=10 * HOUR_MS)], hours=12))


@pytest.mark.parametrize("loops", [(), ENGINES], ids=["jobs", "engines"])
def test_a_waiting_reservation_does_not_cost_its_owner_the_share_of_other_workers(loops):
    own = replace(BACKLOG, from_ms=2 * HOUR_MS)
    jobs = [long_job("eve", 2, model="A100"), *LARGE_JOB_WAITS[1:], own, *([] if loops else [Jobs("bob", HOUR_MS)])]
    run = played([FOUR, H100, H100], jobs, [replace(loop, from_ms=2) for loop in loops], hours=10)
    assert run.history.gpu_ms[own] > 6 * HOUR_MS


def test_no_engine_is_stopped_for_a_job_that_is_preempted_at_once():
    jobs = [Jobs("alice", DAY_MS, priority=10, has_checkpoints=True), job("bob", count=0)]
    run = played([TWO], jobs, ENGINES, hours=6, report_ms=3 * MINUTE_MS, preempt_margin=20)
    assert min(run.history.preempted_after_ms) > 0


def test_a_gates_further_matches_preempt_no_job():
    jobs = [Jobs("alice", DAY_MS, priority=30, has_checkpoints=True)]
    loops = [replace(ENGINES[0], generation_ms=2 * HOUR_MS)]
    history = played([FOUR], jobs, loops, hours=2, report_ms=3 * MINUTE_MS, preempt_margin=20).history
    assert any(lease.work_type == "evaluation" for lease in history.starts) and not history.preempted_after_ms


def test_the_reason_names_the_slots_beside_free_gpus():
    run = played([replace(FOUR, slots=6)], [Jobs("alice", DAY_MS, 0, count=6), job("bob")], hours=2)
    assert "GPUs are free on w1, but all slots there are in use" in why(run)


def test_the_reason_names_the_item_for_which_a_lease_is_kept():
    jobs = [*LARGE_JOB_WAITS, job("alice", priority=50, from_ms=2 * HOUR_MS)]
    run = played([FOUR, H100], jobs, (), quota("alice", 1), hours=3)
    assert f"whose next lease is kept for {next(iter(run.waiting))};" in why(run)


def test_the_reason_names_a_limit_of_zero():
    tables = played([ONE], [], ENGINES, ops.SetNodeLimits((("w1", "training", 0),)), hours=1).leader.tables
    assert "a limit of 0 for training" in why_waits(tables, shape_of(tables, tables.loops["loop-game"].order.train))


def test_engines_on_a_small_gangs_workers_leave_a_third_submitter_its_share():
    own = replace(BACKLOG, from_ms=2 * HOUR_MS)
    jobs = [long_job("eve", model="H100"), job("bob", members=3, from_ms=1), own]
    run = played([FOUR, TWO, H100], jobs, [replace(ENGINES[0], from_ms=2)])
    assert run.history.gpu_ms[own] > 6 * HOUR_MS


def test_a_submitters_loops_share_the_time_of_its_one_lease():
    loops = [Loop("short", 5 * MINUTE_MS), Loop("long", 30 * MINUTE_MS)]
    used_ms = played([TWO], [], loops, quota("", 1)).history.gpu_ms
    assert min(used_ms[loop] for loop in loops) > 2 * HOUR_MS


@pytest.mark.parametrize("gpus", [1, 2])
def test_a_newcomer_gets_only_half_although_somebody_has_long_waited_for_other_hardware(gpus):
    new = Jobs("carol", HOUR_MS // 4, model="A100", from_ms=12 * HOUR_MS)
    others = [long_job("bob", model="H100"), job("eve", model="H100"), replace(BACKLOG, model="A100")]
    run = played([Machine(gpus), H100], [*others, new], hours=24, faults=[(14 * HOUR_MS, "leader")])
    assert 0.45 < run.history.gpu_ms[new] / (gpus * 12 * HOUR_MS) < 0.55


def test_a_raised_weight_counts_at_once():
    jobs = [Jobs("alice", 3 * HOUR_MS, weight=1), Jobs("bob", HOUR_MS, from_ms=1)]
    run = played([ONE], jobs, hours=24, later_commands=[(4 * HOUR_MS, ops.SetShares((("alice", "weight", 100),)))])
    assert run.history.gpu_ms[jobs[0]] > 18 * HOUR_MS


def test_one_worker_with_many_slots_does_not_make_fractions_cheap_on_all():
    run = played([Machine(8, slots=8), Machine(1, slots=4)], [Jobs("bob", HOUR_MS, 0.25)], ENGINES, hours=12)
    assert run.history.gpu_ms[ENGINES[0]] > 42 * HOUR_MS


@pytest.mark.parametrize(("hours", "loops"), [(4, []), (9, []), (9, [replace(ENGINES[0], from_ms=3 * HOUR_MS)])])
def test_a_large_job_reserves_a_worker_behind_a_gang(hours, loops):
    blocker, small = Jobs("eve", 6 * HOUR_MS, model="H100", count=1), replace(BACKLOG, from_ms=2)
    gang, large = job("bob", members=2, from_ms=1), job("carol", 4)
    run = played([FOUR, H100], [blocker, gang, small, large], loops, hours=hours)
    if hours == 4:
        work_id = next(name for name, work in run.waiting.items() if work == large)
        assert "w1 is reserved for it, but first w1, w2 are reserved for job-" in run.leader.why(work_id)
    else:
        assert [lease.work for lease in run.history.starts if lease.work in (gang, large)] == [gang, gang, large]


@pytest.mark.parametrize("priorities", [(90,), (50, 90), (10, 50)])
def test_a_loop_and_campaigns_with_other_priorities_do_not_stop_each_other_in_a_circle(priorities):
    campaigns = [(number * HOUR_MS, campaign(priority)) for number, priority in enumerate(priorities, 1)]
    stops = played([FOUR], [], ENGINES, later_commands=campaigns).history.stops
    assert stops and max(stop.at_ms for stop in stops) < 3 * HOUR_MS


@pytest.mark.parametrize("loops", [ENGINES, [Loop("game")]])
def test_a_loop_names_the_campaign_that_outranks_it(loops):
    leader = played([TWO], [], loops, hours=2, later_commands=[(HOUR_MS, campaign(70))]).leader
    reason = why_loop_waits(leader.scheduler.view(leader.tables, leader.now_ms), "loop-game")
    assert "c70 has work of the same variant with a higher priority" in reason


def test_a_pool_lacks_only_those_members_of_a_gang_that_have_no_room():
    jobs = [long_job("alice", model="A100"), long_job("alice", model="H100"), job("bob", members=2)]
    tables = played([TWO, H100], jobs, hours=2).leader.tables
    [gang] = survey(tables, RunTimes(60), Activity(), {}, (), tables.wall_ms)
    assert gang.missing(wait_s=10) == 1


def test_no_engine_gives_up_its_lease_for_a_job_that_has_no_room():
    jobs = [long_job("bob", model="H100"), job("admin", model="H100")]
    assert not played([TWO, H100], jobs, [replace(ENGINES[0], from_ms=1)], quota("", 2)).history.stops


def test_a_reservation_does_not_count_on_the_stop_for_an_item_that_would_not_fit():
    jobs = [Jobs("alice", DAY_MS, 2, count=2)]
    leader = played([Machine(3)], jobs, [replace(ENGINES[0], from_ms=1)], hours=1).leader
    snapshot = leader.scheduler.view(leader.tables, leader.now_ms)
    worker, [queue] = snapshot.fleet["w1"], [one for one in snapshot.queues.values() if one.size == 2]
    [engine] = [one for one in worker.running if one.size == 1]

    snapshot.hold(queue, Reservation(queue.key, "", ("w1",), 0, 0, stops=(engine.token,)))
    assert engine in worker.future()[1]


def test_a_cpu_job_is_charged_for_all_gpus_that_it_leaves_idle():
    own = replace(BACKLOG, cpus=4)
    assert played([FOUR], [own, Jobs("bob", HOUR_MS, 0, cpus=16)], hours=24).history.gpu_ms[own] > 40 * HOUR_MS


def test_engines_do_not_stop_each_other_over_the_places_of_short_steps():
    first = Loop("c", 2 * MINUTE_MS, 20 * MINUTE_MS, 1, 4 * MINUTE_MS, 100 * MINUTE_MS)
    loops = [first, replace(first, name="e"), replace(first, name="d", item_ms=3 * MINUTE_MS, warm_up_ms=0)]
    stops = played([Machine(6)], [], loops, hours=12, report_ms=5 * MINUTE_MS).history.stops
    assert stops and not [stop.why for stop in stops if "selfplay" in stop.why and "d_2p" not in stop.why]


def test_a_cpu_job_does_not_get_the_slot_of_an_engine_whose_exit_is_not_yet_reported():
    run = played([Machine(1, slots=2)], [CPU_BACKLOG, job("bob", from_ms=HOUR_MS - 1)], ENGINES, hours=1)
    [engine] = [lease for lease in run.history.starts if lease.is_engine]
    assert run.leader.report(engine.work_id, Engine(1, True, True, True, MINUTE_MS, 2))[0] == "stop"
    assert not run.leader.claim(ops.Claim("w1", None, 1, None, None))


def test_the_reason_names_the_job_in_the_way_also_if_another_submitter_goes_first():
    run = played([ONE], [long_job("alice"), job("bob", from_ms=1), job("alice")], hours=2)
    assert f"beside {run.history.starts[0].work_id}, and bob goes first" in why(run)


@pytest.mark.parametrize("minutes", [60, 63, 66])
def test_no_engine_takes_back_a_lease_that_was_freed_for_a_gang(minutes):
    loops = [Loop("slow", warm_up_ms=24 * MINUTE_MS), Loop("quick", warm_up_ms=6 * MINUTE_MS, from_ms=1)]
    gang = job("admin", members=2, from_ms=minutes * MINUTE_MS)
    history = played([FOUR, FOUR], [gang], loops, quota("", 3), hours=2).history
    start_ms = next(lease.start_ms for lease in history.starts if lease.work == gang)
    assert sum(gang.from_ms <= stop.at_ms <= start_ms for stop in history.stops) == 2


@pytest.mark.parametrize("jobs", [[], [job("bob", 2, from_ms=1), job("eve", from_ms=2)]])
def test_the_reason_names_the_engine_that_must_first_reach_its_items_games(jobs, monkeypatch):
    rounds = replace(ENGINES[0], name="rounds", has_end=True, generation_ms=HOUR_MS)
    monkeypatch.setattr("chaos.sim.scheduling.run.__version__", "0.8.0")
    run = played([TWO], jobs, [rounds, replace(ENGINES[0], from_ms=3)], hours=1, report_ms=DAY_MS)
    snapshot = run.leader.scheduler.view(run.leader.tables, run.leader.tables.log_ms)
    playing = run.history.starts[0].work_id
    assert playing in why_loop_waits(snapshot, "loop-game")
    for item in map(run.leader.tables.item, run.waiting):
        assert playing in str(standing_of(snapshot, item))


@pytest.mark.parametrize("gpus", [0.5, 1, 2])
def test_a_preempted_job_does_not_stop_the_engines_in_return(gpus):
    rounds = replace(ENGINES[0], has_end=True, generation_ms=DAY_MS, from_ms=1)
    run = played(
        [TWO], [long_job("bob", gpus, priority=20, has_checkpoints=True)], [rounds], hours=1, preempt_margin=20
    )
    assert len(run.history.preempted_after_ms) == 1 and not run.history.stops
    assert "would preempt it at once" in why(run)


def test_the_lost_engines_of_an_endless_loop_preempt_no_job():
    low = replace(long_job("bob", priority=20, has_checkpoints=True), count=2)
    run = played(
        [TWO, H100], [replace(low, model="A100")], [replace(ENGINES[0], from_ms=1)], hours=1, preempt_margin=20
    )
    leader = run.leader
    [lost] = map(leader.tables.item, leader.tables.indexes.leases["w2"])
    leader.do(ops.DrainNode("w2"))
    leader.do(ops.Release(lost.spec.id, lost.grant.token))
    leader.keep_up()
    assert leader.tables.item(lost.spec.id).is_ready and not leader.tables.logged_reservations


def test_the_reason_names_only_the_job_that_cannot_be_preempted():
    jobs = [long_job("bob", has_checkpoints=True), long_job("eve"), job("alice", 2)]
    run = played([TWO], jobs, preempt_margin=20)
    saved, unsaved, _ = run.history.added
    assert unsaved in why(run) and saved not in why(run)


def test_a_gang_that_can_never_start_is_not_told_to_wait_for_others():
    jobs = [BACKLOG, job("bob", members=2)]
    for run, cause in (
        (played([ONE], jobs, hours=2), "it needs 2 workers at once, and 1 of the 1 registered"),
        (played([ONE, ONE], jobs, (), quota("bob", 1), hours=2), "bob has a quota of 1 lease, but the item needs 2"),
    ):
        [reason] = (run.leader.why(name) for name, work in run.waiting.items() if work.members == 2)
        assert reason.startswith(cause) and "fair-share" not in reason


def test_the_reason_says_when_engines_give_up_their_leases():
    run = played([TWO, TWO], [job("admin", 0, priority=50)], ENGINES, quota("", 2), hours=1.5)
    assert "give up theirs for a higher priority, or after an hour" in why(run)


def test_a_loop_is_not_promised_the_next_room_while_jobs_take_it():
    run = Run(World([FOUR], [Jobs("alice", 15 * MINUTE_MS, 2, weight=30, from_ms=HOUR_MS)], ENGINES, 6 * HOUR_MS))
    leader, reasons = run.leader, set()
    run.play(lambda: reasons.add(why_loop_waits(leader.scheduler.view(leader.tables, leader.now_ms), "loop-game")))
    assert reasons - {None} and all("alice" in reason or "reserved" in reason for reason in reasons - {None})


def test_the_reason_of_a_retry_names_the_idle_worker_that_it_avoids():
    leader = played([ONE, ONE], [long_job("alice"), long_job("bob")], hours=1).leader
    [failed] = map(leader.tables.item, leader.tables.indexes.leases["w2"])
    leader.do(ops.Fail(failed.spec.id, failed.grant.token, "exit code 1"))
    leader.now_ms += MINUTE_MS
    leader.do(ops.Tick())
    assert "a worker other than w2, after a failure, for up to ten minutes" in leader.why(failed.spec.id)


def test_jobs_that_end_between_two_reports_get_their_share_beside_equal_engines(monkeypatch):
    monkeypatch.setattr("chaos.sim.scheduling.run.ENGINE_ITEM_MS", 0)
    short, loop = Jobs("alice", MINUTE_MS, from_ms=HOUR_MS), Loop("game", warm_up_ms=MINUTE_MS, from_ms=1)
    run = played([Machine(8)], [Jobs("alice", HOUR_MS, count=1), short], [loop], hours=1.2)
    assert len(run.history.stops) in (3, 4)


ON_H100 = Jobs("alice", 2 * MINUTE_MS, model="H100")
QUICK_ENGINES = Loop("game", warm_up_ms=MINUTE_MS, model="A100", from_ms=1)


@pytest.mark.parametrize(
    ("jobs", "loops"),
    [
        ([ON_H100, job("admin", model="H100")], [QUICK_ENGINES]),
        ([Jobs("alice", 2 * MINUTE_MS, cpus=16), job("admin", cpus=8)], [QUICK_ENGINES]),
        ([ON_H100, Jobs("bob", 5 * MINUTE_MS), job("bob", model="H100")], []),
        ([Jobs("bob", 5 * MINUTE_MS), job("bob", model="H100")], [replace(QUICK_ENGINES, model="H100")]),
    ],
)
def test_the_use_of_unwanted_workers_does_not_keep_a_job_from_the_wanted_ones(jobs, loops):
    assert has_started(played([FOUR, Machine(2, "H100")], jobs, loops, hours=1.5, report_ms=3 * MINUTE_MS))


def test_the_use_of_unwanted_workers_leaves_another_loop_one_lasting_engine():
    other = replace(QUICK_ENGINES, name="other", model="H100", from_ms=HOUR_MS)
    history = played([FOUR, Machine(2, "H100")], [ON_H100], [QUICK_ENGINES, other], hours=3).history
    assert 1.8 * HOUR_MS < history.gpu_ms[other] <= 2 * HOUR_MS and not history.stops


def test_a_loops_steps_in_a_row_do_not_keep_a_job_from_their_worker():
    loop = replace(QUICK_ENGINES, training_gpus=2, generation_ms=10 * MINUTE_MS, training_ms=2 * HOUR_MS)
    late = job("alice", 2, from_ms=5 * HOUR_MS)
    limit = ops.SetNodeLimits((("w3", "evaluation", 0),))
    assert has_started(played([ONE, ONE, Machine(2, "H100")], [late], [loop], limit, hours=8))


@pytest.mark.parametrize("awaits", [0, 3])
def test_a_job_behind_a_gang_does_not_take_the_worker_that_came_free_first(awaits):
    leader = played([ONE, ONE], [long_job("eve"), long_job("dan"), job("bob", members=2), job("carol")], hours=2).leader
    gang, single = sorted(
        leader.scheduler.view(leader.tables, leader.now_ms).queues, key=lambda key: -key.shape.gang_size
    )
    [ended] = map(leader.tables.item, leader.tables.indexes.leases["w1"])
    leader.do(ops.Complete(ended.spec.id, ended.grant.token))
    first = Reservation(gang, "", ("w1", "w2"), 1, 1)._replace(awaits=awaits)
    leader.scheduler.memory.reservations = first, Reservation(single, "", ("w1",), 2, 2)._replace(awaits=3)
    snapshot = leader.scheduler.view(leader.tables, leader.now_ms)
    assert snapshot.fleet["w1"].holds_before(snapshot.holds[1].reservation) == snapshot.holds[:1]
    assert not leader.claim(ops.Claim("w1", None, 1, None, None))


@pytest.mark.parametrize("late", ["bob", "eve"])
def test_a_newcomer_does_not_overtake_a_large_job_that_has_had_nothing_either(late):
    jobs = [long_job("alice", from_ms=HOUR_MS), job("dan", 4, from_ms=2 * HOUR_MS), job(late, from_ms=3 * HOUR_MS)]
    assert not has_started(played([FOUR], jobs, ENGINES, hours=4))


def test_the_reason_says_that_one_of_the_jobs_must_end():
    run = played([FOUR], [replace(long_job("alice"), count=3), job("bob", 2), job("alice", from_ms=2 * HOUR_MS)])
    assert "waits for the end of one of job-" in why(run)


def test_a_loop_names_the_campaign_or_the_limit_before_any_turn():
    loops, limit = [*ENGINES, replace(ENGINES[0], name="other")], ops.SetNodeLimits((("w1", "selfplay", 1),))
    for later, cause in (([], "ringraft work limits"), ([(1, campaign(90))], "c90 has work of the same variant")):
        leader = played(
            [FOUR], [], [loops[1], replace(loops[0], from_ms=1)], limit, hours=1, later_commands=later
        ).leader
        snapshot = leader.scheduler.view(leader.tables, leader.now_ms)
        assert cause in (why_loop_waits(snapshot, "loop-game") or why_loop_waits(snapshot, "loop-other"))


@pytest.mark.parametrize(("machines", "gpus", "members"), [([FOUR], 4, 1), ([TWO, TWO], 2, 2)])
def test_a_large_job_beside_engines_goes_before_its_owners_less_urgent_ones(machines, gpus, members):
    jobs = [Jobs("alice", 2 * MINUTE_MS), job("alice", gpus, members=members)]
    assert has_started(played(machines, jobs, ENGINES, hours=1.3, report_ms=3 * MINUTE_MS))


def test_a_newcomer_stops_only_one_of_two_large_engines_although_their_loop_is_far_ahead():
    jobs = [
        long_job("eve", model="H100"),
        job("dan", model="H100", from_ms=1),
        job("bob", count=9, from_ms=4 * HOUR_MS),
    ]
    run = played([FOUR, H100], jobs, [replace(QUICK_ENGINES, play_gpus=2)], hours=4.5, report_ms=3 * MINUTE_MS)
    assert len(run.history.stops) == 1


def test_a_loops_first_engine_waits_for_no_long_turn():
    assert played([ONE], [Jobs("alice", MINUTE_MS)], [QUICK_ENGINES], hours=0.05).history.gpu_ms[QUICK_ENGINES]


def test_jobs_take_engines_evenly_from_their_rivals_loops():
    loops = [Loop("quick", warm_up_ms=5 * MINUTE_MS), *ENGINES]
    stops = played([Machine(8)], [job("bob", count=9)], loops, hours=1.7).history.stops
    assert sorted(stop.engine.work.name for stop in stops) == ["game", "game", "quick", "quick"]


def test_two_newcomers_leave_the_old_loop_its_share():
    new = replace(ENGINES[0], name="new", from_ms=HOUR_MS + 1)
    run = played([FOUR, FOUR], [job("bob", count=9, from_ms=HOUR_MS + 2)], [*ENGINES, new], hours=1.7)
    assert len(run.history.stops) == 6


def test_a_cpu_job_starts_although_only_a_mix_of_gpu_jobs_leaves_it_no_room():
    jobs = [replace(BACKLOG, cpus=10), replace(BACKLOG, owner="bob", cpus=4), job("eve", 0, cpus=6)]
    assert has_started(played([Machine(2, cpus=16)], jobs))


@pytest.mark.parametrize(("upload_ms", "is_kept"), [(1000, True), (MINUTE_MS, False)])
def test_at_a_quota_a_freed_gpu_waits_for_a_short_upload(upload_ms, is_kept):
    leader = played([FOUR], [BACKLOG], ENGINES, quota("alice", 2), hours=0.5, report_ms=3 * MINUTE_MS).leader
    ended = (item for item in map(leader.tables.item, leader.tables.indexes.leases["w1"]) if item.spec.submitter)
    leader.do(ops.Renew("w1", tuple(ops.LeaseRef(one.spec.id, one.grant.token, has_exited=True) for one in ended)))
    leader.now_ms += upload_ms
    leader.do(ops.Renew("w1", (ops.LeaseRef("another-item", 1, has_exited=True),)))
    assert (leader.claim(ops.Claim("w1", None, 1, None, None)) is None) == is_kept
    first = next(name for name, item in leader.tables.items.items() if item.is_ready and item.spec.submitter)
    leader.keep_up()
    assert ("an upload" in leader.why(first)) == is_kept


def stopping_for(leader, work_id, owner, gpus):
    """Add a job, and return the engines that are told to stop for it."""
    leader.now_ms += 1000
    leader.do(ops.Add(NewItem("job", b"\x80", work_id, requirements=requirements(gpus)), by=owner))
    leader.keep_up()
    engine = Engine(1, False, True, True, 10 * MINUTE_MS, 10)
    names = [name for name in leader.tables.indexes.leases["w1"] if leader.report(name, engine)[1].endswith(work_id)]
    return list(map(leader.tables.item, names))


def test_a_later_job_does_not_take_the_gpu_of_an_earlier_stop():
    leader = played([FOUR], [], ENGINES, hours=0.5).leader
    first, _ = stopping_for(leader, "two", "alice", 2)
    assert stopping_for(leader, "one", "bob", 1)
    leader.do(ops.Complete(first.spec.id, first.grant.token))
    assert leader.claim(ops.Claim("w1", None, 1, None, None)) is None


def test_the_reason_names_the_engines_that_still_exit_for_a_cancelled_job():
    leader = played([TWO], [], ENGINES, hours=0.5).leader
    assert stopping_for(leader, "two", "alice", 2)
    leader.do(ops.Cancel("two"))
    assert not stopping_for(leader, "one", "bob", 1) and "to exit" in leader.why("one")


def test_the_reason_names_no_rival_that_wants_another_model():
    jobs = [replace(BACKLOG, model="A100"), long_job("bob", model="H100"), job("bob", model="H100")]
    run = played([Machine(2, "A100,H100")], jobs, hours=2)
    [reason] = (run.leader.why(name) for name, work in run.waiting.items() if work == jobs[-1])
    assert "alice" not in reason


@pytest.mark.parametrize("seed", range(4))
def test_no_fraction_joins_the_gpu_that_a_reservation_waits_for(seed):
    thirds = Jobs("alice", 13 * MINUTE_MS, 0.3, from_ms=12 * MINUTE_MS)
    whole = job("bob", model="A100", from_ms=22 * MINUTE_MS)
    jobs = [thirds, job("carol", 0.6, model="T4", from_ms=28 * MINUTE_MS), whole]
    loop = Loop("game", warm_up_ms=4 * MINUTE_MS, play_gpus=0.5)
    starts = Run(World([Machine(2, "A100,T4", 12)], jobs, [loop], HOUR_MS, 3 * MINUTE_MS), seed).play().starts
    [own] = [lease for lease in starts if lease.work == whole]
    passing = (lease for lease in starts if lease.work == thirds and lease.cards == own.cards)
    assert not [lease for lease in passing if whole.from_ms < lease.start_ms < own.start_ms]


def test_the_reason_names_the_margin_that_keeps_a_job_from_preempting():
    jobs = [long_job("bob", priority=30, has_checkpoints=True), job("alice", priority=45)]
    assert "a priority at least 20 below its 45" in why(played([ONE], jobs, hours=2, preempt_margin=20))


def test_the_reason_names_no_rival_that_is_not_in_the_way():
    jobs = [long_job("alice", model="H100"), job("bob", model="H100")]
    reason = why(played([TWO, H100], jobs, [replace(ENGINES[0], from_ms=1)], hours=2))
    assert "beside job-" in reason and "admin" not in reason


def test_a_new_leader_goes_on_with_the_stops_of_engines_that_it_has_not_yet_heard():
    faults = [(52 * MINUTE_MS, "leader")]
    history = played([FOUR], [job("bob", 4, from_ms=50 * MINUTE_MS)], ENGINES, hours=1.2, faults=faults).history
    assert len(history.stops) == 4 and any(lease.owner == "bob" for lease in history.starts)


def test_a_job_stops_the_engine_of_a_loop_and_not_that_of_the_campaign_which_outranks_it():
    urgent = campaign(80)
    one_item = replace(urgent, order=replace(urgent.order, target=300, item_units=300))
    later = [(HOUR_MS, one_item)]
    history = played([TWO], [job("bob", from_ms=70 * MINUTE_MS)], ENGINES, hours=1.5, later_commands=later).history
    assert [stop.engine.work_id[:4] for stop in history.stops] == ["loop", "loop"]


@pytest.mark.parametrize(("target", "engines"), [(10, 1), (30, 3)])
def test_a_campaign_whose_items_have_no_fixed_size_stops_only_the_engines_that_it_replaces(target, engines):
    urgent = campaign(80)
    later = [(HOUR_MS, replace(urgent, order=replace(urgent.order, target=target, item_units=None)))]
    history = played(
        [FOUR], (), ENGINES, hours=1.1, report_ms=MINUTE_MS, exit_ms=MINUTE_MS, later_commands=later
    ).history
    assert len(history.stops) == engines


def test_urgent_jobs_take_no_turn_in_the_name_of_a_job_that_they_would_preempt():
    low = long_job("alice", priority=40, has_checkpoints=True)
    urgent = Jobs("carol", 6 * MINUTE_MS, 2, priority=90, from_ms=8 * MINUTE_MS)
    plain = Jobs("bob", 5 * MINUTE_MS, priority=40, count=1, from_ms=HOUR_MS)
    loop = Loop("game", warm_up_ms=MINUTE_MS)
    run = played([TWO], [low, urgent, plain], [loop], hours=3, report_ms=3 * MINUTE_MS, preempt_margin=20)
    assert has_started(run) and run.history.gpu_ms[loop] == pytest.approx(2 * HOUR_MS, rel=0.1)  # A third.
    assert "alice" not in run.leader.why(next(name for name, work in run.waiting.items() if work == urgent))


@pytest.mark.parametrize("loops", [(), [replace(ENGINES[0], from_ms=2)]], ids=["idle GPUs", "engines"])
def test_with_preemption_urgent_jobs_pass_a_reservation_until_its_last_job_ends(loops):
    low, large = Jobs("alice", 3 * HOUR_MS, priority=30, count=1), job("bob", 4, priority=70, from_ms=1)
    urgent = Jobs("carol", 20 * MINUTE_MS, priority=95, from_ms=HOUR_MS)
    starts = played([FOUR], [low, urgent, large], loops, preempt_margin=20).history.starts
    first = {lease.work: lease for lease in reversed(starts)}
    assert first[urgent].start_ms <= 70 * MINUTE_MS and first[large].start_ms < first[low].end_ms + 40 * MINUTE_MS


def test_the_reason_of_an_item_that_a_claim_is_getting_names_no_rival():
    leader = played([ONE], [long_job("alice"), job("bob"), job("alice")], hours=2).leader
    [running] = map(leader.tables.item, leader.tables.indexes.leases["w1"])
    leader.do(ops.Complete(running.spec.id, running.grant.token))
    [(key, _)] = leader.scheduler.choose(leader.tables, ops.Claim("w1", None, 1, None, None), leader.now_ms).picks
    [(_, work_id)] = leader.tables.indexes.ready_of(key.shape, key.source)
    assert key.shape.submitter == "bob" and leader.why(work_id).startswith("it is next")


def test_no_other_submitter_is_said_to_go_first_while_the_worker_is_reserved_for_ones_own():
    jobs = [long_job("alice"), job("bob", 4), job("bob", 2, priority=50, from_ms=HOUR_MS + 1)]
    reason = why(played([FOUR], jobs, [replace(ENGINES[0], from_ms=2)], hours=2))
    assert "is reserved for job-" in reason and "admin" not in reason


@pytest.mark.parametrize("upload_ms", [0, 10_000])
def test_the_engines_of_a_loop_without_lag_leave_their_gpus_to_its_training(upload_ms):
    loop = replace(ENGINES[0], max_lag=0, training_gpus=2, generation_ms=HOUR_MS)
    jobs = [Jobs("carol", DAY_MS, count=9)]
    history = played([FOUR], jobs, [loop], hours=1, report_ms=MINUTE_MS, exit_ms=5000, upload_ms=upload_ms).history
    assert any(lease.work_type == "training" for lease in history.starts)
    assert sum(lease.owner == "carol" for lease in history.starts) == 2


def test_a_loop_with_an_end_keeps_the_gpus_that_its_last_training_needed():
    loop = Loop("game", training_gpus=2, generation_ms=4 * HOUR_MS, has_end=True)
    history = played([FOUR], [Jobs("carol", DAY_MS, count=9, from_ms=100 * MINUTE_MS)], [loop], hours=3.6).history
    assert sum(lease.work_type == "training" for lease in history.starts) == 2
    assert sum(lease.owner == "carol" for lease in history.starts) == 2


@pytest.mark.parametrize("wait_ms", [0, 3 * MINUTE_MS])
def test_a_debt_of_minutes_is_not_paid_with_a_job_of_days(wait_ms):
    large = Jobs("alice", 4 * MINUTE_MS, 2, count=2, priority=60)
    days = [Jobs("carol", DAY_MS, count=2, from_ms=5 * MINUTE_MS - wait_ms), Jobs("carol", DAY_MS, from_ms=HOUR_MS)]
    history = played([FOUR], [large, Jobs("alice", 10 * MINUTE_MS), *days], hours=2).history
    assert sum(lease.owner == "carol" for lease in history.starts) == 2


def test_the_reason_says_that_a_new_item_is_about_to_preempt():
    jobs = [long_job("bob", priority=30, has_checkpoints=True), job("eve", from_ms=1, priority=30), job("bob")]
    run = played([ONE], jobs, hours=1.001, preempt_margin=20)
    assert why(run) == "it preempts less urgent work once it has waited 10 s: wait"


def test_cpu_jobs_leave_the_slots_that_engines_need_after_a_large_job():
    run = played(
        [Machine(4, slots=6, cpus=16)], [Jobs("alice", DAY_MS, 0, from_ms=1), job("bob", 4)], ENGINES, hours=1.6
    )
    assert has_started(run) and sum(lease.gpus == 0 for lease in run.history.starts) == 2
    assert "room that no engine needs" in why(run)


@pytest.mark.parametrize("seed", range(3))
def test_small_engines_take_no_whole_gpu_from_a_loop_that_has_only_its_share(seed):
    sizes = {"halves": (0.5, 0), "whole": (1, HOUR_MS), "quarters": (0.25, 2 * HOUR_MS)}
    loops = [replace(ENGINES[0], name=name, play_gpus=gpus, from_ms=at_ms) for name, (gpus, at_ms) in sizes.items()]
    lighter = ops.SetWeights(configs=(("whole_2p", 6),))
    run = Run(World((Machine(2, slots=12), Machine(1, slots=12)), (), loops, 3 * HOUR_MS, commands=(lighter,)), seed)
    assert {stop.engine.work.name for stop in run.play().stops} == {"halves"}


def test_a_gang_without_gpus_does_not_pass_its_owners_older_job():
    jobs = [Jobs("alice", HOUR_MS, 0, count=1), job("bob", 0, from_ms=1), job("bob", 0, members=2, from_ms=2)]
    history = played([Machine(2, slots=2), Machine(0, slots=1)], jobs, ENGINES, hours=4).history
    assert [lease.work.members for lease in history.starts if lease.owner == "bob"] == [1, 2, 2]


def test_an_item_that_has_reserved_a_worker_says_that_it_is_about_to_preempt():
    jobs = [long_job("bob", priority=30, has_checkpoints=True), job("eve", 2), job("ann", priority=50)]
    run = played([TWO], [*jobs[:2], replace(jobs[2], from_ms=HOUR_MS + 1)], hours=1.001, preempt_margin=20)
    [reservation] = run.leader.tables.logged_reservations
    assert run.leader.why(reservation.item) == "it preempts less urgent work once it has waited 10 s: wait"


def test_a_wait_for_a_slot_names_the_job_that_has_it():
    jobs = [long_job("alice", 0), job("eve", 0, from_ms=1), job("bob", 0, from_ms=2)]
    reason = why(played([Machine(0, slots=1)], jobs, hours=1))
    assert "serves other submitters first: eve" in reason and "beside job-" in reason


@pytest.mark.parametrize(("held", "wanted", "model"), [(1, 1, "H100"), (0.25, 0.5, "A100")])
def test_a_gang_counts_only_against_the_models_that_its_members_have_got(held, wanted, model):
    jobs = [long_job("alice", held, members=2), job("bob", wanted, model=model)]
    run = played([Machine(2, "A100,H100")] * 2, jobs, hours=1.5)
    assert has_started(run)
    invariants.check(run.leader.machine)


def test_an_item_with_two_models_counts_once_against_each():
    run = played([Machine(4, "A100,H100")], [long_job("alice", 2), job("bob", model="H100", count=2)], hours=1.5)
    assert has_started(run) and len(run.waiting) == 1 and "is not known" not in why(run)
    invariants.check(run.leader.machine)


@pytest.mark.parametrize("pause", [ops.ControlLoop("loop-game", "pause"), ops.PauseType("selfplay")])
def test_a_job_is_told_that_it_waits_for_paused_engines_to_exit(pause):
    times = {"hours": 1.02, "report_ms": MINUTE_MS, "exit_ms": 5 * MINUTE_MS}
    run = played([TWO], [job("alice", 2)], ENGINES, later_commands=[(58 * MINUTE_MS, pause)], **times)
    assert "play.1 to exit" in why(run)


def test_a_gang_below_its_share_gets_the_leases_of_its_owners_engines_beside_a_backlog():
    jobs = [replace(BACKLOG, run_ms=5 * MINUTE_MS), job("admin", 2, members=3, priority=50)]
    assert has_started(played([TWO] * 3, jobs, ENGINES, quota("", 3), quota("alice", 2), hours=1.8))


@pytest.mark.parametrize("play_gpus", [1, 2])
def test_later_jobs_do_not_pass_a_reserved_one_by_the_room_of_engines_that_it_may_not_stop(play_gpus):
    small = job("alice", priority=50, count=3)
    large, later = replace(small, gpus=2, count=1), replace(small, count=30)
    history = played([FOUR], [small, large, later], [replace(ENGINES[0], play_gpus=play_gpus)]).history
    assert next(lease.work for lease in history.starts if lease.work in (large, later)) == large


def test_a_reserved_job_is_told_that_its_turn_against_engines_would_end_its_wait_too():
    small = job("alice", priority=50, count=3)
    jobs = [small, replace(small, count=30, from_ms=2 * HOUR_MS), replace(small, gpus=2, count=1)]
    run = played([FOUR], jobs, [replace(ENGINES[0], play_gpus=2)], hours=2.6)
    assert "until the shares let it stop engines" in run.leader.why(next(iter(run.waiting)))


def test_a_rival_at_its_quota_is_named_if_its_next_job_follows_the_one_in_the_way():
    jobs = [replace(BACKLOG, run_ms=2 * HOUR_MS), job("admin", 4, priority=50)]
    assert "alice goes first" in why(played([FOUR], jobs, ENGINES, quota("alice", 1), hours=1.01))


def test_an_urgent_job_for_another_worker_is_no_reason_against_a_preemption():
    running = [long_job("alice", model="A100"), long_job("alice", model="H100", has_checkpoints=True)]
    jobs = [*running, job("bob", model="A100"), job("bob", priority=80)]
    assert "it preempts less urgent work" in why(played([ONE, H100], jobs, hours=1.001, preempt_margin=20))


@pytest.mark.parametrize("faults", [(), [(70 * MINUTE_MS, "leader")]], ids=["same leader", "new leader"])
def test_a_due_training_does_not_pass_a_submitter_without_gpus_who_has_waited_longer(faults):
    loop = replace(ENGINES[0], warm_up_ms=MINUTE_MS, training_gpus=2, generation_ms=HOUR_MS, from_ms=1)
    held = [Jobs("alice", hours * HOUR_MS, count=1, model=model) for hours, model in ((2, "A100"), (9, "H100"))]
    jobs = [*held, job("bob", 2, from_ms=5 * MINUTE_MS)]
    run = played([TWO, Machine(2, "H100")], jobs, [loop], hours=3, report_ms=MINUTE_MS, faults=faults)
    assert next(lease.owner for lease in run.history.starts if lease.gpus == 2) == "bob"


def test_a_new_leader_goes_on_counting_the_hour_after_which_a_job_gets_an_engines_lease():
    jobs, faults = [job("admin", 0, priority=50)], [(110 * MINUTE_MS, "leader")]
    assert has_started(played([ONE], jobs, ENGINES, quota("", 1), hours=2.5, faults=faults))


def test_a_stop_is_charged_in_the_log_at_the_next_pass():
    run = played([ONE], [job("bob")], ENGINES, hours=1.001)
    leader, [engine] = run.leader, run.history.starts
    leader.keep_up()
    assert leader.report(engine.work_id, Engine(1, False, True, True, 10 * MINUTE_MS, 4))[0] == "stop"
    leader.keep_up()
    leader.elect()
    assert leader.scheduler.view(leader.tables, leader.now_ms).recent_shares(SUBMITTER)["gpu", "bob"] > 0.1


def test_no_engine_starts_between_a_training_and_its_gate():
    loop = replace(ENGINES[0], warm_up_ms=MINUTE_MS, generation_ms=HOUR_MS)
    starts = played([ONE], [], [loop], hours=2, report_ms=MINUTE_MS, upload_ms=10_000).history.starts
    assert [lease.work_type for lease in starts[:3]] == ["selfplay", "training", "evaluation"]


@pytest.mark.parametrize("fields", [{"has_end": True}, {"max_lag": 0}], ids=str)
def test_a_new_loop_that_has_waited_for_a_moment_gets_only_its_half(fields):
    loop = Loop("game", item_ms=40 * MINUTE_MS, generation_ms=4 * HOUR_MS, from_ms=10 * MINUTE_MS, **fields)
    starts = played([FOUR], [Jobs("alice", MINUTE_MS)], [loop], hours=0.6).history.starts
    assert sum(lease.work == loop for lease in starts) == 2


def test_a_new_leader_knows_that_stops_have_begun():
    run = played([ONE], [job("bob")], ENGINES, hours=1.3, exit_ms=HOUR_MS, faults=((77 * MINUTE_MS, "leader"),))
    assert "the stops have begun" in why(run)


def test_a_spare_gpu_for_its_owners_small_jobs_lets_no_gang_stop_larger_engines():
    gangs = Jobs("bob", 10 * MINUTE_MS, members=2, priority=80, from_ms=158 * MINUTE_MS)
    engines = replace(ENGINES[0], play_gpus=2, warm_up_ms=5 * MINUTE_MS)
    loops = [engines, Loop("batches", play_gpus=2)]
    history = played([TWO, TWO], [Jobs("bob", 20 * MINUTE_MS), gangs], loops, hours=8, report_ms=5 * MINUTE_MS).history
    assert sum(stop.lost_ms for stop in history.stops) < 0.25 * history.gpu_ms[engines]


def test_a_large_engine_that_has_had_its_turn_plays_before_smaller_jobs_stop_it():
    jobs = [Jobs("alice", 30 * MINUTE_MS, 0.5), Jobs("carol", 20 * MINUTE_MS), Jobs("bob", 10 * MINUTE_MS)]
    large = replace(ENGINES[0], play_gpus=2, warm_up_ms=5 * MINUTE_MS, from_ms=1)
    loops = [large, replace(large, name="small", play_gpus=0.25)]
    history = played([TWO], jobs, loops, hours=12, report_ms=5 * MINUTE_MS).history
    runs_ms = [stop.at_ms - stop.engine.start_ms for stop in history.stops if stop.engine.work == large]
    assert runs_ms and min(runs_ms) >= 2 * large.warm_up_ms


def test_no_preemption_is_promised_behind_ones_own_more_urgent_gang():
    low = [replace(long_job("alice", priority=10, has_checkpoints=True), count=3), long_job("alice", priority=10)]
    run = played(
        [TWO, TWO], [*low, job("bob", 2, members=2), job("bob", 2, priority=80)], hours=1.001, preempt_margin=20
    )
    assert "once it has waited" not in why(run)


def test_the_next_job_is_told_why_it_gets_no_slot_of_an_engine():
    jobs = [long_job("alice", 0), job("bob", 0)]
    run = played([Machine(2, slots=2), Machine(0, slots=1)], jobs, ENGINES, hours=2)
    assert "room that no engine needs" in why(run)


def test_a_training_takes_its_engines_leases_while_its_owners_gang_waits_for_a_job():
    loop = replace(ENGINES[0], training_gpus=2, generation_ms=4 * HOUR_MS, from_ms=1)
    jobs = [replace(long_job("alice", 2), priority=90), job("admin", members=2)]
    run = played([TWO, TWO], jobs, [loop], quota("", 2), hours=4)
    assert any(lease.work_type == "training" for lease in run.history.starts) and not has_started(run)
    assert "no room is made for it beyond the quota" not in why(run)


def test_a_gang_at_a_quota_is_told_that_engines_stop_for_it():
    run = played([TWO, TWO], [job("admin", members=2)], ENGINES, quota("", 2), hours=1.4, exit_ms=HOUR_MS)
    assert "the stops that free them are decided" in why(run)


def test_stops_for_a_large_engine_go_on_while_others_wait_for_the_leases_that_they_free():
    small = replace(ENGINES[0], play_gpus=0.5, warm_up_ms=5 * MINUTE_MS)
    loops = [replace(small, play_gpus=2, from_ms=HOUR_MS), *(replace(small, name=name) for name in "ab")]
    limited, unlimited = (ops.SetNodeLimits((("w1", "selfplay", most),)) for most in (0, None))
    later = ((30 * MINUTE_MS, unlimited),)
    run = played([ONE, TWO], (), loops, quota("", 3), limited, hours=1.3, later_commands=later)
    assert any(lease.work == loops[0] for lease in run.history.starts)


@pytest.mark.parametrize(
    ("change", "reserved"), [(None, 2), (quota("bob", 1), 1), (ops.SetShares((("bob", "weight", 1),)), 1)]
)
def test_a_backlog_reserves_no_workers_beyond_its_share_or_quota(change, reserved):
    first = [replace(long_job("alice", model=model), priority=90) for model in ("A100", "H100", "T4", "L4")]
    jobs = [*first, Jobs("alice", 5 * MINUTE_MS), Jobs("bob", HOUR_MS, 4, from_ms=10 * MINUTE_MS)]
    later = () if change is None else ((30 * MINUTE_MS, change),)
    run = played([Machine(4, one.model) for one in first], jobs, hours=0.7, later_commands=later)
    assert sum(one.queue.shape.submitter == "bob" for one in run.leader.tables.logged_reservations) == reserved


def test_large_jobs_that_have_run_leave_others_the_gpus_beside_very_long_jobs():
    first = [replace(long_job("carol", model=model), priority=90) for model in ("A100", "H100", "T4", "L4")]
    small, large = Jobs("alice", 20 * MINUTE_MS, from_ms=1), Jobs("bob", HOUR_MS, 4, from_ms=HOUR_MS)
    earlier = Jobs("bob", MINUTE_MS, count=1)
    run = played([Machine(4, one.model) for one in first], [*first, earlier, small, large], hours=6)
    assert sum(one.queue.shape.submitter == "bob" for one in run.leader.tables.logged_reservations) == 2
    assert run.history.gpu_ms[small] >= 6 * 6 * HOUR_MS


def test_a_cpu_job_starts_beside_larger_cpu_jobs_that_count_as_gpu_work():
    jobs = [Jobs("bob", HOUR_MS, cpus=2), replace(CPU_BACKLOG, cpus=12), job("carol", 0, cpus=8)]
    assert has_started(played([FOUR], jobs))


def test_a_loop_for_one_model_gets_turns_although_its_owners_other_loop_fills_the_share():
    loops = [replace(ENGINES[0], name=model.lower(), model=model) for model in ("A100", "H100")]
    run = played([ONE, H100], [replace(BACKLOG, model="H100")], loops, hours=10)
    assert run.history.gpu_ms[loops[1]] > HOUR_MS


def count_starts(run, jobs):
    return sum(lease.work == jobs for lease in run.history.starts)


def test_a_loop_on_other_gpus_does_not_let_one_submitter_take_all_of_a_model():
    short, long = Jobs("alice", 10 * MINUTE_MS, model="A100"), Jobs("bob", DAY_MS, model="A100", from_ms=MINUTE_MS)
    run = played([FOUR, Machine(8, "T4")], [short, long], [replace(ENGINES[0], from_ms=1)], hours=1)
    assert count_starts(run, long) == 2


def test_cpu_jobs_get_equal_cpu_time_although_the_larger_ones_count_as_gpu_work():
    small, large = replace(CPU_BACKLOG, cpus=2), replace(CPU_BACKLOG, owner="bob", cpus=8)
    run = played([Machine(1, slots=16, cpus=8)], [Jobs("carol", HOUR_MS, cpus=4), small, large], hours=30)
    assert 2 * count_starts(run, small) == pytest.approx(8 * count_starts(run, large), rel=0.25)
    assert run.history.gpu_ms[run.world.jobs[0]] > 12 * HOUR_MS


@pytest.mark.parametrize("machine", [TWO, FOUR], ids=["without room", "beside free GPUs"])
def test_at_a_quota_an_urgent_job_preempts_one_of_its_owners(machine):
    jobs = [Jobs("alice", DAY_MS, priority=10, count=2, has_checkpoints=True), job("alice")]
    run = played([machine], jobs, (), quota("alice", 2), hours=3, preempt_margin=20)
    assert has_started(run) and len(run.history.preempted_after_ms) == 1


def test_no_rival_is_said_to_go_first_while_ones_own_gpu_comes_back():
    jobs = [Jobs("alice", HOUR_MS, count=9), Jobs("bob", DAY_MS, count=3, from_ms=1)]
    run = played([TWO], jobs, hours=1.5)
    reason = run.leader.why(next(iter(run.waiting)))
    assert "it waits for an item of alice to end" in reason and "first" not in reason


def test_the_shown_shares_include_the_games_that_stops_have_lost():
    run = played([ONE], [replace(job("alice"), run_ms=1000)], ENGINES, hours=1.2)
    shares = run.leader.scheduler.view(run.leader.tables, run.now_ms).recent_shares(SUBMITTER)
    assert shares["gpu", "alice"] > 0.1


def test_a_wait_for_a_slot_names_the_running_job_also_behind_ones_own():
    run = played([Machine(0, slots=1)], [Jobs("alice", DAY_MS, 0, count=3)], hours=1)
    assert run.history.starts[0].work_id in why(run)


def test_a_loop_plays_on_its_share_while_its_large_training_waits():
    loop = Loop("game", MINUTE_MS, training_gpus=4, training_ms=20_000, generation_ms=MINUTE_MS)
    run = played([FOUR], [jobs := Jobs("bob", DAY_MS, from_ms=80_000)], [loop], hours=0.2)
    assert count_starts(run, jobs) == 2


def test_a_new_loops_only_engine_plays_before_the_jobs_that_it_passed_stop_it():
    jobs = [Jobs(owner, 10 * MINUTE_MS) for owner in ("alice", "bob")]
    run = played([TWO], jobs, [replace(ENGINES[0], from_ms=35 * MINUTE_MS)], hours=2, report_ms=3 * MINUTE_MS)
    first = next(lease for lease in run.history.starts if lease.is_engine)
    assert first.end_ms - first.start_ms >= 30 * MINUTE_MS


@pytest.mark.parametrize("other", [ONE, Machine(1, slots=1, cpus=8)], ids=["unsuitable", "without a spare slot"])
def test_a_cpu_job_on_a_drained_worker_without_gpus_gets_no_gpu_time(other):
    later = ((MINUTE_MS, ops.DrainNode("w2")),)
    jobs = [long_job("alice", 0, cpus=8, from_ms=1)]
    run = played([other, Machine(0, cpus=8)], jobs, ENGINES, hours=1, later_commands=later)
    assert ("gpu", "alice") not in run.leader.scheduler.view(run.leader.tables, run.now_ms).recent_shares(SUBMITTER)


def test_a_cpu_job_that_cannot_have_the_worker_is_not_named_as_a_rival():
    machines = [Machine(1, slots=1, cpus=8), Machine(0, slots=1)]
    jobs = [Jobs("alice", DAY_MS, 0, count=2, from_ms=1), Jobs("bob", DAY_MS, 0, cpus=8, count=2, from_ms=2)]
    assert "alice" not in why(played(machines, jobs, ENGINES, hours=1))


def test_an_engine_is_stopped_for_a_job_behind_many_kinds_that_have_no_room():
    blocked = [job("bob", model="H100", cpus=cpus, from_ms=2) for cpus in range(1, 41)]
    jobs = [long_job("alice", model="H100"), *blocked, job("bob", priority=50, from_ms=3)]
    assert has_started(played([TWO, replace(H100, cpus=64)], jobs, [replace(ENGINES[0], from_ms=1)], hours=1))


def test_a_job_with_all_cpus_counts_for_the_gpus_that_it_leaves_idle():
    usual = Jobs("bob", HOUR_MS, cpus=2)
    run = played([FOUR], [Jobs("alice", HOUR_MS, 0.25, cpus=16), usual], hours=20)
    assert run.history.gpu_ms[usual] > 0.4 * 4 * 20 * HOUR_MS


@pytest.mark.parametrize(
    ("machines", "play_gpus", "training_gpus"), [([FOUR], 2, 1), ([TWO], 1, 0.5), ([FOUR, FOUR], 4, 1)]
)
def test_long_jobs_do_not_get_what_a_small_training_leaves_of_its_engines_place(machines, play_gpus, training_gpus):
    loop = replace(ENGINES[0], play_gpus=play_gpus, training_gpus=training_gpus, generation_ms=2 * HOUR_MS)
    jobs = Jobs("alice", 9 * DAY_MS, training_gpus, from_ms=20 * MINUTE_MS)
    starts = played(machines, [jobs], [loop], hours=7).history.starts
    assert sum(lease.gpus for lease in starts if lease.work == jobs) == play_gpus
    assert sum(lease.work_type == "training" for lease in starts) >= 2


def test_long_jobs_stop_engines_where_they_leave_room_for_a_large_training():
    loop = replace(ENGINES[0], training_gpus=2, generation_ms=8 * HOUR_MS)
    before_young_engine = Jobs("bob", 5 * MINUTE_MS, model="A100", count=1)
    jobs = [before_young_engine, long_job("alice", model="H100"), long_job("alice", from_ms=9 * MINUTE_MS)]
    starts = played([TWO, Machine(2, "H100")], jobs, [loop], hours=6, report_ms=3 * MINUTE_MS).history.starts
    assert len({lease.worker for lease in starts if lease.owner == "alice"}) == 1
    assert any(lease.work_type == "training" for lease in starts)


def test_the_reason_of_a_barred_job_says_that_the_reserved_one_is_about_to_preempt():
    jobs = [long_job("bob", priority=30, has_checkpoints=True), job("eve", 2)]
    run = played([TWO], [*jobs, job("ann", priority=30, from_ms=HOUR_MS + 1)], hours=1.001, preempt_margin=20)
    assert "whose turn it is: that item preempts less urgent work" in why(run)


def test_a_job_that_was_not_ready_when_a_loops_only_engine_started_stops_it_at_once():
    late = NewItem("job", b"\x80", "late", requirements=requirements(1), not_before_wall_ms=15 * MINUTE_MS)
    run = Run(
        World((ONE,), (), (replace(ENGINES[0], from_ms=MINUTE_MS),), HOUR_MS, commands=(ops.Add(late, by="bob"),))
    )
    run.history.added["late"] = job("bob")
    assert run.play().stops[0].at_ms <= 20 * MINUTE_MS


def held_by(history, jobs):
    return sum(lease.gpus for lease in history.starts if lease.work == jobs)


def test_long_jobs_do_not_get_what_a_guests_job_leaves_of_an_engines_place():
    jobs = Jobs("alice", 9 * DAY_MS, from_ms=20 * MINUTE_MS)
    history = played([FOUR], [jobs, job("bob")], [replace(ENGINES[0], play_gpus=2)]).history
    assert held_by(history, jobs) == 2 and history.starts[-1].is_engine


def test_long_jobs_get_no_more_than_their_half_while_engines_of_two_sizes_take_turns():
    jobs = Jobs("alice", 9 * DAY_MS, from_ms=20 * MINUTE_MS)
    loops = [Loop(f"game{gpus}", warm_up_ms=5 * MINUTE_MS, play_gpus=gpus) for gpus in (1, 2)]
    assert held_by(played([FOUR], [jobs], loops, hours=10, exit_ms=20_000).history, jobs) == 2


def test_the_reason_names_the_most_urgent_campaign():
    run = played([ONE], [], ENGINES, hours=1, later_commands=((1, campaign(60)), (1, campaign(90))))
    assert "campaign c90 has work" in why_loop_waits(run.leader.scheduler.view(run.leader.tables, HOUR_MS), "loop-game")


def test_a_preempted_job_keeps_its_turn_against_its_owners_less_urgent_jobs():
    large = long_job("alice", 4, has_checkpoints=True)
    jobs = [large, Jobs("alice", DAY_MS, priority=40, from_ms=1), job("bob")]
    assert [lease.work for lease in played([FOUR], jobs, preempt_margin=20).history.starts] == [large, jobs[2], large]


def test_a_small_job_is_spared_when_a_large_one_makes_room_for_all_urgent_jobs():
    jobs = [long_job("alice", gpus, has_checkpoints=True) for gpus in (3, 1)]
    history = played([FOUR], [*jobs, job("bob", count=3)], preempt_margin=20, hours=1.5).history
    assert len(history.preempted_after_ms) == 1 and len(history.starts) == 5


QUARTERS = Loop("game", warm_up_ms=5 * MINUTE_MS, play_gpus=0.25)


@pytest.mark.parametrize("fraction", [0.3, 0.5])
def test_jobs_for_fractions_stop_the_engines_of_one_gpu_and_leave_the_other_whole(fraction):
    jobs = Jobs("alice", DAY_MS, fraction, from_ms=20 * MINUTE_MS), job("bob")
    run = Run(World((Machine(2, slots=16),), jobs, (QUARTERS,), 2 * HOUR_MS))
    assert sum(stop.at_ms < HOUR_MS for stop in run.play().stops) == 4 and has_started(run)


def test_a_stream_of_its_owners_urgent_jobs_ends_a_reservation():
    stream = Jobs("bob", 30 * MINUTE_MS, priority=60, every_ms=20 * MINUTE_MS)
    jobs = [stream, job("bob", 4, priority=50, from_ms=1), Jobs("carol", 10 * MINUTE_MS, from_ms=2)]
    used_ms = played([FOUR], jobs).history.gpu_ms
    assert used_ms[jobs[2]] > 0.8 * used_ms[stream]


def test_an_engine_plays_on_until_a_cancelled_job_has_left_the_rest_of_the_room():
    run = played([TWO], [long_job("alice"), job("bob", 2)], ENGINES, hours=2)
    old, engine = sorted(run.history.starts, key=lambda lease: lease.is_engine)
    report = Engine(1, False, True, True, MINUTE_MS, 6)
    run.leader.do(ops.Cancel(old.work_id))
    assert run.leader.report(engine.work_id, report)[0] == "keep" and "to exit" in why(run)
    run.leader.do(ops.Renew("w1", (ops.LeaseRef(old.work_id, old.token, has_exited=True),)))
    assert run.leader.report(engine.work_id, report)[0] == "stop"


def test_no_engine_takes_a_quarter_that_is_freed_for_jobs_whose_other_stops_are_to_come():
    run = played([Machine(2, slots=16)], [], [QUARTERS], hours=0.5)
    leader, report = run.leader, Engine(1, False, True, True, 5 * MINUTE_MS, 16)
    for number in range(3):
        leader.do(ops.Add(NewItem("job", b"\x80", f"job{number}", requirements=requirements(0.3)), by="alice"))
    started = []
    for engine in reversed(run.history.starts):
        if leader.report(engine.work_id, report)[0] == "stop":
            leader.do(ops.Cancel(engine.work_id))
            leader.do(ops.Renew("w1", (ops.LeaseRef(engine.work_id, engine.token, has_exited=True),)))
            started += dict(leader.claim(ops.Claim("w1", None, 8, None, None)) or ())
    assert started == ["job0", "job1", "job2"]


def test_cpu_jobs_that_share_the_place_of_one_gpus_job_count_for_one_gpu():
    jobs = [Jobs("alice", DAY_MS, 0, count=4), Jobs("bob", DAY_MS, cpus=4, from_ms=1)]
    run = played([FOUR], jobs, hours=2)
    shares = run.leader.scheduler.view(run.leader.tables, run.now_ms).recent_shares(SUBMITTER)
    assert shares["gpu", "alice"] == pytest.approx(0.25, abs=0.01)


def test_the_reason_names_no_job_on_another_model():
    jobs = [long_job("alice", model=model) for model in ("A100", "H100")]
    run = played([Machine(2, "A100,H100")], [*jobs, job("bob", model="H100")], hours=2)
    assert [lease.work.model for lease in run.history.starts if lease.work_id in why(run)] == ["H100"]


def test_no_job_is_preempted_that_would_stop_an_engine_in_return():
    jobs = [long_job("alice", 2, has_checkpoints=True), job("bob", count=2)]
    history = played([FOUR], jobs, ENGINES, preempt_margin=20, hours=1.6).history
    assert not history.preempted_after_ms and len(history.stops) == 2


def test_a_job_is_preempted_if_its_owner_holds_more_than_the_engines():
    jobs = [Jobs("alice", DAY_MS, count=3, has_checkpoints=True), long_job("bob"), job("bob")]
    history = played([Machine(5)], jobs, [replace(ENGINES[0], from_ms=1)], preempt_margin=20, hours=1.6).history
    assert len(history.preempted_after_ms) == 1 and not history.stops


@pytest.mark.parametrize("machines", [[Machine(3, "H100,A100,A100"), ONE], [H100, ONE, TWO], [TWO, ONE, H100]])
def test_jobs_for_any_gpu_leave_the_only_one_that_a_training_can_use(machines):
    loop = replace(ENGINES[0], training_model="H100", generation_ms=6 * HOUR_MS)
    first = Jobs("bob", 10 * MINUTE_MS, model="H100", count=1)  # So that the engine there is the cheapest to stop.
    history = played(machines, [first, Jobs("alice", DAY_MS, from_ms=13 * MINUTE_MS)], [loop]).history
    assert any(lease.work_type == "training" for lease in history.starts)


@pytest.mark.parametrize("bound", [quota("bob", 1), ops.SetNodeLimits((("*", "job", 1),))])
def test_an_urgent_job_at_a_quota_or_a_limit_is_told_that_it_preempts(bound):
    jobs = [long_job("bob", has_checkpoints=True), job("bob", from_ms=HOUR_MS - 1)]
    assert "it preempts less urgent work" in why(played([TWO], jobs, (), bound, preempt_margin=20, hours=1))


@pytest.mark.parametrize(("members", "leases"), [(2, 1), (3, 9)])
def test_a_gang_that_cannot_start_is_not_said_to_go_first(members, leases):
    jobs = [long_job("bob"), long_job("bob"), job("alice", members=members), job("alice", priority=50)]
    assert "goes first" not in why(played([ONE, ONE], jobs, (), quota("alice", leases), hours=2))


@pytest.mark.parametrize(("gap_s", "lead_ms"), [(20, 30_000), (90, 0)])
def test_credit_outlasts_only_a_short_gap_in_which_nobody_waits(gap_s, lead_ms):
    ledger, (alice, bob, loops) = Ledger(), (("gpu", name) for name in ("alice", "bob", ""))
    ledger.holdings = Holdings({alice: 1, loops: 3}, {alice: 1, bob: 1, loops: 1}, {bob})
    ledger.advance(30_000)
    ledger.holdings = Holdings({loops: 4}, {loops: 1})
    for second in range(1, gap_s + 1):
        ledger.advance(30_000 + 1000 * second)
    assert ledger.lead_over(alice, bob) == pytest.approx(lead_ms, abs=10)


def test_one_job_of_a_week_does_not_make_its_owners_later_jobs_look_long():
    ledger, account = Ledger(), ("gpu", "alice", "job/", "")
    for end_ms in range(7 * DAY_MS, 7 * DAY_MS + 100 * MINUTE_MS, MINUTE_MS):
        ledger.note_start(account, 1, 1, 1)
        ledger.holdings = Holdings({account: 1}, {account: 1})
        ledger.advance(end_ms)
    assert ledger.expected_item_ms(account) < 2 * MINUTE_MS


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("large", [{"training_gpus": 2}, {"training_model": "H100"}])
def test_long_jobs_leave_a_loop_the_last_worker_that_its_stage_fits_on(large, seed):
    jobs, loop = Jobs("alice", 9 * DAY_MS, from_ms=HOUR_MS // 2), Loop("game", generation_ms=3 * HOUR_MS, **large)
    machines = (H100, Machine(3)) if loop.training_model else (TWO, TWO)
    starts = Run(World(machines, (jobs,), (loop,), 5 * HOUR_MS), seed).play().starts
    assert sum(lease.work == jobs for lease in starts) >= 2
    assert {"selfplay", "training"} <= {lease.work_type for lease in starts if lease.start_ms > 2 * HOUR_MS}


@pytest.mark.parametrize(("machines", "warm_up_ms"), [([TWO], 0), ([ONE, ONE], 0), ([ONE, ONE], 3 * MINUTE_MS)])
def test_long_fractions_leave_a_loop_the_last_whole_gpu(machines, warm_up_ms):
    loop = Loop("game", 5 * MINUTE_MS, warm_up_ms, 1, 10 * MINUTE_MS, HOUR_MS, play_gpus=0.5, match_gpus=0.5)
    jobs = [long_job("alice", 0.5, from_ms=minute * MINUTE_MS) for minute in (10, 72 if warm_up_ms else 44)]
    run = played(machines, jobs, [loop], hours=3.5, report_ms=2 * MINUTE_MS)
    assert not run.waiting
    assert any(lease.work_type == "training" and lease.start_ms > 2 * HOUR_MS for lease in run.history.starts)


@pytest.mark.parametrize("leaving", [ops.DrainNode("w2"), ops.NodeStatus("w2", 1, False)], ids=["drained", "down"])
def test_jobs_get_their_share_of_the_workers_that_stay(leaving):
    jobs = Jobs("alice", DAY_MS, from_ms=HOUR_MS + 2)
    run = played([TWO, Machine(2, slots=2)], [jobs], ENGINES, hours=2, later_commands=((HOUR_MS + 1, leaving),))
    assert count_starts(run, jobs) == 1


def test_a_lowered_quota_stops_one_engine_of_each_loop():
    loops = [ENGINES[0], replace(ENGINES[0], name="later", from_ms=10 * MINUTE_MS)]
    stops = played([FOUR], [], loops, hours=2, later_commands=((HOUR_MS // 2, quota("", 2)),)).history.stops
    assert sorted(stop.engine.work.name for stop in stops if stop.at_ms >= HOUR_MS // 2) == ["game", "later"]


def test_a_large_engine_gets_its_share_beside_its_owners_small_one_and_jobs():
    small = Loop("small", warm_up_ms=MINUTE_MS)
    large, jobs = replace(small, name="large", play_gpus=2), Jobs("alice", 4 * MINUTE_MS, from_ms=5 * MINUTE_MS)
    used_ms = played([TWO], [jobs], [small, large], hours=8, report_ms=2 * MINUTE_MS).history.gpu_ms
    assert [used_ms[one] / (16 * HOUR_MS) for one in (small, large, jobs)] == pytest.approx([0.25, 0.25, 0.5], abs=0.05)


def test_a_large_job_gets_its_turn_although_its_owners_engines_never_end():
    jobs = [Jobs("alice", 10 * MINUTE_MS, from_ms=1), Jobs("admin", 10 * MINUTE_MS, 4, from_ms=HOUR_MS)]
    history = played([FOUR], jobs, [Loop("game", warm_up_ms=MINUTE_MS)], hours=12, report_ms=2 * MINUTE_MS).history
    assert next(lease.start_ms for lease in history.starts if lease.work == jobs[1]) < 1.5 * HOUR_MS
    assert 0.45 < history.gpu_ms[jobs[0]] / sum(history.gpu_ms.values()) < 0.55


def test_a_preempted_job_stops_no_engine_whose_item_would_preempt_it_again():
    run = played([ONE], [long_job("alice", priority=10, has_checkpoints=True)], preempt_margin=20, hours=1)
    leader, [old] = run.leader, run.history.starts
    declared = declaration.encode(declaration.Declaration(is_continuous=True))
    leader.do(ops.AddGame("game", bytes(32), ("random",), (), declared, is_continuous=True))
    leader.do(ops.Add(NewItem("selfplay", b"\x80", "play", class_key="game_2p", requirements=requirements(1))))
    leader.do(ops.Release(old.work_id, old.token))
    leader.do(ops.Renew("w1", (ops.LeaseRef(old.work_id, old.token, has_exited=True),)))
    leader.do(ops.Start(*leader.claim(ops.Claim("w1", None, 1, None, None))[0]))
    leader.now_ms += 5 * MINUTE_MS
    leader.do(ops.Add(NewItem("selfplay", b"\x80", "next", class_key="game_2p", requirements=requirements(1))))
    assert leader.report("play", Engine(20, True, True, True, MINUTE_MS, 4)) == ("next", "")


def test_jobs_take_the_gpus_of_a_paused_loop_and_stop_no_other():
    loops = [ENGINES[0], replace(ENGINES[0], name="young", from_ms=50 * MINUTE_MS)]
    jobs, pause = Jobs("alice", DAY_MS, from_ms=HOUR_MS + 2), (HOUR_MS + 1, ops.ControlLoop("loop-game", "pause"))
    run = played([FOUR], [jobs], loops, hours=2, later_commands=(pause,))
    assert count_starts(run, jobs) == 2 and {stop.engine.work.name for stop in run.history.stops} == {"game"}


def test_the_reason_of_a_job_that_lacks_cpus_names_only_the_jobs_that_have_them():
    run = played([FOUR], [long_job("alice"), long_job("carol", 0, cpus=12), job("bob", cpus=8)], hours=2)
    assert [lease.owner for lease in run.history.starts if lease.work_id in why(run)] == ["carol"]


@pytest.mark.parametrize("later_ms", [1, 4 * MINUTE_MS, 7 * MINUTE_MS])
def test_the_stops_for_one_new_loop_do_not_shield_the_old_one_from_the_next(later_ms):
    old = Loop("old", warm_up_ms=40 * MINUTE_MS)
    loops = [replace(old, name=f"seed{number}", from_ms=HOUR_MS + 1 + bool(number) * later_ms) for number in range(3)]
    starts = played([FOUR], [], [old, *loops], hours=1.4).history.starts
    assert {lease.work for lease in starts if lease.end_ms >= 1.4 * HOUR_MS} == {old, *loops}


def test_no_engine_starts_while_a_gates_match_uploads_the_result_that_may_ask_for_another():
    starts = played([ONE], [], [replace(ENGINES[0], generation_ms=HOUR_MS)], hours=2.5, upload_ms=10_000).history.starts
    match, engine = starts[-2:]
    assert match.work_type == "evaluation" and engine.start_ms - match.end_ms == 10_000


@pytest.mark.parametrize(
    ("machines", "members", "play_gpus"), [([FOUR], 1, 1), ([FOUR], 1, 0.5), ([TWO] * 2, 2, 1), ([ONE] * 4, 2, 1)]
)
def test_the_stops_for_one_item_are_spread_over_the_loops(machines, members, play_gpus):
    loops = [Loop("quick", warm_up_ms=5 * MINUTE_MS, play_gpus=play_gpus), *ENGINES]
    run = played(machines, [long_job("alice", 2 // members, members=members, from_ms=HOUR_MS)], loops, hours=2)
    assert sum(stop.engine.gpus for stop in run.history.stops) == 2
    assert {stop.engine.work for stop in run.history.stops} == set(loops)


def test_a_paused_loop_gives_up_the_leases_beyond_a_quota():
    later = [(HOUR_MS + 1, op) for op in (quota("", 2), ops.ControlLoop("loop-game", "pause"))]
    loops = [*ENGINES, replace(ENGINES[0], name="other")]
    run = played([FOUR], [], loops, hours=2, later_commands=later, exit_ms=10 * MINUTE_MS)
    assert [stop.engine.work.name for stop in run.history.stops] == ["game", "game"]


def test_a_job_is_not_told_to_cancel_its_owners_job_if_a_rival_would_get_the_gpu():
    run = played([ONE], [Jobs("alice", HOUR_MS, count=3), Jobs("bob", DAY_MS, count=3, from_ms=1)], hours=0.5)
    assert "bob goes first for now" in run.leader.why(next(iter(run.waiting)))


@pytest.mark.parametrize("gpus", [2, 4, 5])
def test_a_job_does_not_get_the_next_gpu_if_a_rival_was_said_to_go_first(gpus):
    class AskingRun(Run):
        def _exit(self, lease):
            first = {jobs: work_id for work_id, jobs in reversed(self.waiting.items())}
            said.update((one, self.now_ms) for one in first.values() if "submitters first" in self.leader.why(one))
            super()._exit(lease)

    said, jobs = set(), [Jobs(owner, minutes * MINUTE_MS) for owner, minutes in (("al", 10), ("bo", 20), ("cy", 45))]
    history = AskingRun(World([Machine(gpus)], jobs, span_ms=8 * HOUR_MS)).play()
    assert said and said.isdisjoint((lease.work_id, lease.start_ms) for lease in history.starts)


def test_a_cpu_job_is_not_promised_the_slot_of_gpu_work():
    jobs = [Jobs("bob", DAY_MS), Jobs("alice", DAY_MS, 0, count=2, from_ms=1)]
    run = played([Machine(1, slots=2)], jobs, hours=0.1)
    [gpu_job, cpu_job], reason = (lease.work_id for lease in run.history.starts), why(run)
    assert "gets it" not in reason and f"beside {cpu_job}:" in reason and gpu_job not in reason


LOW_JOBS = Jobs("alice", 9 * DAY_MS, priority=20, has_checkpoints=True, from_ms=20 * MINUTE_MS)


def test_an_urgent_job_takes_the_place_of_its_owners_jobs_and_of_engines():
    assert has_started(played([FOUR], [LOW_JOBS, job("alice", 4)], ENGINES, hours=1.6, preempt_margin=20))


def test_a_backlog_of_such_jobs_leaves_the_engines_their_share():
    run = played([FOUR], [LOW_JOBS, job("alice", 4, count=0)], ENGINES, hours=24, preempt_margin=20)
    assert run.history.gpu_ms[ENGINES[0]] > 0.45 * 4 * DAY_MS


def test_a_reservation_for_one_model_does_not_bar_the_engines_on_another():
    jobs = [long_job("alice", model="A100"), job("bob", model="A100"), job("carol", from_ms=2 * HOUR_MS)]
    assert has_started(played([Machine(3, "A100,H100,H100")], jobs, [replace(ENGINES[0], from_ms=1)], hours=3))


def test_a_reservation_for_any_gpu_does_not_protect_a_preemptible_job():
    jobs = [long_job("alice", priority=80), replace(LOW_JOBS, count=3, from_ms=0), job("alice", priority=80)]
    assert has_started(played([FOUR], jobs, [replace(ENGINES[0], from_ms=1)], hours=2, preempt_margin=20))


def test_an_urgent_job_passes_a_gang_that_waits_for_a_low_job_on_another_worker():
    jobs = [long_job("alice", priority=20), job("bob", members=2, priority=50, from_ms=1), job("carol")]
    assert has_started(played([ONE] * 2, jobs, hours=2, preempt_margin=20))


@pytest.mark.parametrize("reserved", [1, 2])
def test_fractions_for_any_gpu_share_the_free_model_rather_than_wait_for_a_reserved_one(reserved):
    jobs = [long_job("alice", 0.5, model="A100"), job("bob", reserved, model="A100", from_ms=1)]
    machine = Machine(reserved + 2, ",".join(["A100"] * reserved + ["H100", "L4"]))
    quarters = job("carol", 0.25, count=2)
    leases = [one for one in played([machine], [*jobs, quarters], hours=2).history.starts if one.work == quarters]
    assert [(one.start_ms, one.cards) for one in leases] == [(HOUR_MS, (reserved,))] * 2


def test_a_reservation_for_a_shared_gpu_does_not_bar_a_free_one_of_another_model():
    jobs = [long_job("alice", 0.5, model="A100"), job("bob", model="A100", from_ms=1), job("carol")]
    assert has_started(played([Machine(2, "A100,H100")], jobs, hours=2))


@pytest.mark.parametrize(("model", "missing"), [("H100", [1]), ("A100", [])])
def test_a_pool_rents_at_a_quota_that_engines_fill_only_for_what_no_worker_can_run(model, missing):
    jobs = [job("admin", model=model, count=5)]
    tables = played([FOUR], jobs, ENGINES, quota("", 2), hours=1.5).leader.tables
    assert [one.missing(10) for one in survey(tables, RunTimes(60), Activity(), {}, (), tables.wall_ms)] == missing


def test_a_reservation_does_not_bar_a_job_that_only_takes_an_engines_slot():
    jobs = [long_job("carol", model="H100"), job("alice", model="H100", from_ms=2), job("bob")]
    assert has_started(played([Machine(2, "A100,H100", slots=2)], jobs, [replace(ENGINES[0], from_ms=1)], hours=2))


def test_a_pool_rents_nothing_for_the_lease_that_is_free_between_two_items():
    run = played([FOUR], [Jobs("alice", DAY_MS, from_ms=1)], (), quota("alice", 2), hours=1)
    run.leader.do(ops.Complete(run.history.starts[0].work_id, run.history.starts[0].token))
    tables, activity = run.leader.tables, Activity()
    activity.update(tables, tables.wall_ms)
    assert [one.missing(10) for one in survey(tables, RunTimes(60), activity, {}, (), tables.wall_ms)] == [0]


def test_a_job_that_needs_an_engine_and_its_owners_job_to_end_names_that_job():
    run = played([TWO], [long_job("alice"), job("alice", 2)], ENGINES, hours=1.5)
    assert f"beside {next(iter(run.history.added))}" in why(run)


@pytest.mark.parametrize(("training_gpus", "preempts"), [(4, True), (1, False)])
def test_an_endless_loops_training_preempts_a_job_if_its_engines_leave_too_little(training_gpus, preempts):
    loop = replace(ENGINES[0], training_gpus=training_gpus, generation_ms=6 * HOUR_MS)
    history = played([FOUR], [replace(LOW_JOBS, count=1)], [loop], hours=8, preempt_margin=20).history
    trainings = sum(lease.work_type == "training" for lease in history.starts)
    assert trainings >= 2 and len(history.preempted_after_ms) == preempts * trainings


@pytest.mark.parametrize("workers", [3, 5])
def test_a_gang_that_waits_for_another_gang_keeps_no_free_worker_idle(workers):
    jobs = [Jobs("alice", 10 * HOUR_MS, 2, 2), job("bob")]
    starts = played([TWO] * workers, jobs, hours=13).history.starts
    assert [lease.start_ms for lease in starts if lease.owner == "bob"] == [HOUR_MS]
    assert sum(lease.owner == "alice" for lease in starts) == 2 * (workers - 1)


@pytest.mark.parametrize("gpus", [1, 2])
def test_what_a_loop_owes_to_earlier_submitters_does_not_put_them_before_a_newcomer(gpus):
    jobs = [Jobs(owner, 10 * MINUTE_MS, model="A100", from_ms=1) for owner in ("alice", "bob", "dave")]
    jobs.append(job("carol", gpus, model="A100", from_ms=8 * HOUR_MS))
    assert has_started(played([TWO, Machine(8, "H100")], jobs, ENGINES, hours=8.6))


def test_a_loop_with_an_end_gives_a_new_share_to_engines_as_its_items_end():
    loops = [Loop("rounds", generation_ms=DAY_MS, has_end=True), *ENGINES]
    later = [(HOUR_MS, ops.SetWeights(configs=(("game_2p", 30),)))]
    starts = played([FOUR], [], loops, hours=1.5, later_commands=later).history.starts
    assert sum(lease.is_engine and lease.end_ms == 1.5 * HOUR_MS for lease in starts) == 3


@pytest.mark.parametrize(
    ("command", "stops"),
    [(ops.Tick(), 0), (quota("", 1), 1), (ops.DrainNode("w1"), 2), (ops.ControlLoop("loop-game", "pause"), 2)],
)
def test_a_quota_a_drain_and_a_pause_stop_engines_within_their_items(command, stops):
    run = played([TWO], [], [replace(ENGINES[0], has_end=True, generation_ms=HOUR_MS)], hours=0.01)
    run.leader.do(command)
    early = Engine(1, False, True, True, MINUTE_MS, 6, is_early=True)
    assert sum(run.leader.report(lease.work_id, early)[0] == "stop" for lease in run.history.starts) == stops


def test_small_jobs_are_spared_if_a_batch_must_preempt_a_large_one_anyway():
    jobs = [replace(LOW_JOBS, gpus=4, count=1, from_ms=0), replace(LOW_JOBS, count=2), job("bob", count=3)]
    run = played([FOUR, ONE, ONE], jobs, hours=1.5, preempt_margin=20)
    assert count_starts(run, jobs[-1]) == 3 and len(run.history.preempted_after_ms) == 1


def test_the_stops_for_a_large_gang_are_spread_over_the_loops():
    loops = [Loop("quick", warm_up_ms=5 * MINUTE_MS), *ENGINES]
    run = played([FOUR] * 12, [long_job("alice", 2, members=6, from_ms=20 * MINUTE_MS)], loops, hours=0.8)
    assert len(run.history.stops) == 12


def test_at_a_quota_younger_cpu_jobs_leave_a_lease_to_a_job_that_can_stop_an_engine():
    on_cpus = Jobs("alice", 5 * MINUTE_MS, 0, count=40, from_ms=HOUR_MS + 1)
    older = job("alice", priority=50, from_ms=HOUR_MS + 1)
    run = played([FOUR], [older, on_cpus], ENGINES, quota("alice", 2), hours=1.3)
    assert count_starts(run, older) == 1 and count_starts(run, on_cpus) >= 3


def test_a_match_and_the_next_engine_of_its_loop_do_not_keep_taking_each_others_stops():
    loop = Loop("g0", warm_up_ms=5 * MINUTE_MS, training_ms=40 * MINUTE_MS, generation_ms=2 * HOUR_MS, play_gpus=2)
    loops, jobs = [loop, replace(loop, name="g1", play_gpus=0.5)], [Jobs("alice", 9 * DAY_MS, from_ms=6_066_317)]
    world = World([Machine(4)] * 2, jobs, loops, 2 * HOUR_MS, exit_ms=20_000, upload_ms=10_000)
    assert any(one.work == loop and one.work_type == "evaluation" for one in Run(world, 421).play().starts)


def test_a_much_higher_weight_takes_its_share_from_loops_with_one_engine_each():
    loops = [replace(ENGINES[0], name=name) for name in "abcd"]
    later = [(HOUR_MS, ops.SetWeights(configs=(("a_2p", 100),)))]
    starts = played([FOUR], [], loops, hours=1.75, later_commands=later).history.starts
    assert sum(lease.work == loops[0] and lease.end_ms == 1.75 * HOUR_MS for lease in starts) == 3


@pytest.mark.parametrize(("waiting", "starts"), [(0.5, 2), (0.9, 0)])
def test_a_small_fraction_passes_a_larger_one_that_will_fit_beside_it(waiting, starts):
    jobs = [replace(long_job("alice", 0.6), count=2), job("bob", waiting, from_ms=1), job("carol", 0.25, count=2)]
    assert count_starts(played([TWO], jobs, hours=1.5), jobs[-1]) == starts


def test_a_job_beyond_its_share_does_not_take_the_last_place_of_a_loop_whose_training_is_due():
    loop = replace(ENGINES[0], training_gpus=2, generation_ms=2 * HOUR_MS, max_lag=0)
    jobs = Jobs("alice", 9 * HOUR_MS, from_ms=5 * MINUTE_MS)
    assert count_starts(played([TWO], [jobs], [replace(loop, warm_up_ms=0)]), jobs) == 1


def test_engines_on_cpus_count_together_for_the_gpu_that_they_leave_idle():
    loop = replace(ENGINES[0], play_gpus=0)
    run = played([Machine(2, cpus=4)], [Jobs("alice", HOUR_MS, cpus=2, from_ms=1)], [loop], hours=8)
    assert len(run.history.stops) == 2


def test_a_stop_costs_the_warm_up_in_the_engines_result():
    run = played([ONE], [job("alice", from_ms=HOUR_MS - 1)], ENGINES, hours=1)
    [engine], leader = run.history.starts, run.leader
    assert leader.report(engine.work_id, Engine(1, True, True, True, MINUTE_MS, 4))[0] == "stop"
    leader.do(ops.Complete(engine.work_id, engine.token, msgpack.packb({"games": 0, "engine": {"warm_up_ms": 3000}})))
    assert leader.scheduler.memory.ledger.accounts["gpu", "alice"].recent_ms == pytest.approx(3000)


def test_nothing_is_stopped_on_a_worker_that_has_stopped_claiming():
    leader = played([ONE], [job("alice", from_ms=HOUR_MS - 1)], ENGINES, hours=1).leader
    assert leader.scheduler.reserved_workers == {"w1"}
    leader.scheduler.run(leader.tables, leader.now_ms, closed=["w1"])
    assert not leader.scheduler.reserved_workers


def test_a_job_may_take_the_cpus_that_a_reserved_one_will_get_with_its_gpu():
    running = replace(long_job("alice", model="A100", cpus=5), count=2)
    jobs = [running, job("bob", model="A100", cpus=5, from_ms=1), job("carol", model="H100", cpus=3, count=2)]
    assert count_starts(played([Machine(4, "A100,H100", cpus=16)], jobs, hours=1.5), jobs[-1]) == 2


def test_an_engine_plays_on_until_the_job_beside_it_is_preempted():
    jobs = [replace(LOW_JOBS, count=1, from_ms=0), job("bob", 2, from_ms=HOUR_MS - 1)]
    run = played([TWO], jobs, ENGINES, hours=1, preempt_margin=20)
    [engine] = (lease for lease in run.history.starts if lease.is_engine)
    run.leader.now_ms += MINUTE_MS
    assert run.leader.report(engine.work_id, Engine(1, False, True, True, MINUTE_MS, 6))[0] == "keep"
    assert [len(one.stops) for one in run.leader.scheduler.memory.reservations] == [2]


def test_an_engine_beyond_its_owners_share_takes_long_turns_beside_that_owners_smaller_ones():
    loops = [Loop("large", warm_up_ms=5 * MINUTE_MS, play_gpus=3), Loop("small", warm_up_ms=5 * MINUTE_MS)]
    jobs = [Jobs("alice", 15 * MINUTE_MS, from_ms=HOUR_MS)]
    history = played([FOUR], jobs, loops, hours=16, report_ms=5 * MINUTE_MS).history
    assert sum(stop.lost_ms * stop.engine.gpus for stop in history.stops) < 0.05 * 64 * HOUR_MS
    assert history.gpu_ms[loops[0]] > 0.2 * 64 * HOUR_MS


def test_a_stop_stays_decided_if_its_engine_gets_a_successor_after_another_has_stopped():
    run = played([TWO], [job("alice", 2, from_ms=HOUR_MS - 1)], ENGINES, hours=1)
    (first, second), leader = run.history.starts, run.leader
    report = Engine(1, True, True, True, 10 * MINUTE_MS, 6)
    assert leader.report(first.work_id, report)[0] == "stop"
    [token] = leader.do(ops.GrantSuccessor(second.work_id, second.token))["tokens"]
    assert [one.stops for one in leader.scheduler.memory.reservations] == [(first.token, token)]


def test_the_upload_of_an_engines_last_item_does_not_end_a_reservation_at_a_quota():
    loops = [*ENGINES, replace(ENGINES[0], name="new", from_ms=HOUR_MS - 1)]
    run = played([FOUR], [], loops, quota("", 2), hours=1)
    [reservation] = run.leader.tables.logged_reservations
    victim, other = sorted(run.history.starts, key=lambda lease: lease.token not in reservation.stops)
    assert run.leader.report(victim.work_id, Engine(1, True, True, True, 10 * MINUTE_MS, 10))[0] == "stop"
    run.leader.do(ops.GrantSuccessor(other.work_id, other.token))
    run.leader.keep_up()
    assert [(one.awaits, one.stops) for one in run.leader.tables.logged_reservations] == [(0, (victim.token,))]


@pytest.mark.parametrize("has_job", [True, False])
def test_at_a_quota_a_pool_may_rent_for_a_training_only_if_a_job_is_in_its_way(has_job):
    loop = replace(ENGINES[0], model="A100", training_model="H100")
    tables = played([TWO, H100], [long_job("bob", model="H100")] * has_job, [loop], quota("", 2), hours=1).leader.tables
    assert within_quota(tables, shape_of(tables, tables.loops["loop-game"].order.train), 5) == int(has_job)


def test_engines_do_not_start_only_to_be_stopped_by_a_job_that_needs_the_room_of_two():
    loop = Loop("game", warm_up_ms=5 * MINUTE_MS, play_gpus=2)
    jobs = [long_job("alice"), Jobs("bob", 12 * MINUTE_MS, 3, from_ms=1)]
    stops = played([Machine(8)], jobs, [loop], hours=8, report_ms=5 * MINUTE_MS).history.stops
    assert all(stop.at_ms - stop.engine.start_ms > loop.warm_up_ms for stop in stops if stop.engine.start_ms)


def test_a_large_engine_names_the_loop_whose_turn_it_waits_for():
    loops = [replace(ENGINES[0], play_gpus=3), replace(ENGINES[0], name="small", from_ms=1)]
    leader = played([FOUR], [Jobs("alice", 12 * MINUTE_MS, from_ms=2)], loops, hours=1.5).leader
    reason = why_loop_waits(leader.scheduler.view(leader.tables, leader.now_ms), "loop-game")
    assert "it is the turn of selfplay/small_2p" in reason


def test_at_a_quota_a_new_loop_reserves_a_gpu_that_its_owners_engines_cannot_use():
    loops = [replace(ENGINES[0], model="H100"), replace(ENGINES[0], name="new", model="A100", from_ms=10 * MINUTE_MS)]
    jobs = [Jobs("alice", 20 * MINUTE_MS, model="A100")]
    run = played([FOUR, Machine(2, "H100")], jobs, loops, quota("", 2), hours=0.75)
    assert count_starts(run, loops[1]) == 1


def test_a_large_engine_of_a_high_weight_stays_within_its_owners_share():
    loops = [Loop("large", warm_up_ms=5 * MINUTE_MS, play_gpus=3), Loop("small", warm_up_ms=5 * MINUTE_MS)]
    jobs, weight = Jobs("alice", 15 * MINUTE_MS, from_ms=1), ops.SetWeights(configs=(("large_2p", 50),))
    history = played([FOUR], [jobs], loops, weight, hours=24, report_ms=5 * MINUTE_MS).history
    lost_ms = sum(stop.lost_ms * stop.engine.gpus for stop in history.stops if "job" in stop.why)
    assert (history.gpu_ms[jobs] + lost_ms) / sum(history.gpu_ms.values()) == pytest.approx(0.5, abs=0.05)


@pytest.mark.parametrize("warm_up_ms", [0, 5 * MINUTE_MS])
@pytest.mark.parametrize("large", ["training", "job"])
def test_self_play_uses_the_lease_of_an_item_that_waits_for_a_long_job(large, warm_up_ms):
    loop = Loop("game", warm_up_ms=warm_up_ms, training_gpus=4, generation_ms=HOUR_MS * (large == "training"))
    jobs = [Jobs("bob", 5 * HOUR_MS, count=1), Jobs("eve", 2 * HOUR_MS, count=1), job("eve", from_ms=3 * HOUR_MS)]
    jobs += [job("admin", 4)] * (large == "job")
    starts = played([FOUR], jobs, [replace(loop, from_ms=1)], quota("", 3), hours=7).history.starts
    end_ms = next(one.end_ms for one in starts if one.owner == "bob")
    assert sum(one.start_ms < end_ms <= one.end_ms for one in starts) == 4
    assert next(one.start_ms for one in starts if one.gpus == 4) - end_ms <= 12 * MINUTE_MS


def test_a_new_loop_says_which_engine_it_waits_for():
    leader = played([ONE], [], [*ENGINES, replace(ENGINES[0], name="new", from_ms=HOUR_MS - 1)], hours=1).leader
    reason = why_loop_waits(leader.scheduler.view(leader.tables, leader.now_ms), "loop-new")
    assert "w1 is reserved for it: it takes the place of loop-game" in reason


def test_no_lease_is_kept_from_a_loop_for_a_job_that_waits_behind_another_reservation():
    jobs = [long_job("bob"), job("alice", 4, from_ms=1), job("eve", from_ms=2), job("admin", from_ms=3)]
    loop = replace(ENGINES[0], from_ms=4)
    assert count_starts(played([FOUR], jobs, [loop], quota("", 2), hours=1), loop) == 2


def test_a_training_that_waits_for_games_and_a_preemption_does_not_ask_to_cancel_the_job():
    loop = Loop("game", training_gpus=2, generation_ms=HOUR_MS // 2, from_ms=1)
    jobs = (long_job("alice", priority=10, has_checkpoints=True),)
    run, reasons = Run(World((TWO,), jobs, (loop,), HOUR_MS, preempt_margin=20, upload_ms=1000)), []
    leader = run.leader
    run.play(lambda: reasons.append(why_loop_waits(leader.scheduler.view(leader.tables, leader.now_ms), "loop-game")))
    assert "it preempts less urgent work" in next(filter(None, reasons))


@pytest.mark.parametrize(("cpus", "jobs"), [((1, 8), []), ((2, 6), [long_job("bob", 0, cpus=4, from_ms=HOUR_MS)])])
def test_an_engine_that_needs_the_cpus_of_several_takes_long_turns_with_them(cpus, jobs):
    loops = [Loop(f"game{count}", warm_up_ms=5 * MINUTE_MS, play_cpus=count) for count in cpus]
    history = played([FOUR], jobs, loops, hours=10, report_ms=5 * MINUTE_MS).history
    played_ms = [history.gpu_ms[loop] for loop in loops]
    assert sum(stop.lost_ms for stop in history.stops) < 0.05 * sum(played_ms)
    assert min(played_ms) > 0.4 * sum(played_ms)


@pytest.mark.parametrize("large", [Jobs("alice", 4 * MINUTE_MS, cpus=8), Loop("items", play_cpus=8)])
def test_short_items_that_need_the_cpus_of_several_engines_do_not_keep_them_restarting(large):
    small, large = Loop("game", warm_up_ms=5 * MINUTE_MS, play_cpus=2), replace(large, from_ms=10 * MINUTE_MS)
    jobs, loops = ([large], [small]) if isinstance(large, Jobs) else ([], [small, large])
    history = played([FOUR], jobs, loops, hours=10, report_ms=5 * MINUTE_MS).history
    assert sum(stop.lost_ms for stop in history.stops) < 0.05 * sum(history.gpu_ms.values())
    assert history.gpu_ms[large] > 0.4 * sum(history.gpu_ms.values())


def test_a_job_says_that_it_needs_the_cpus_of_too_many_engines():
    jobs = [long_job("alice", cpus=7), job("alice", cpus=7)]
    run = played([FOUR], jobs, [replace(ENGINES[0], play_cpus=2, from_ms=1)], hours=1.5)
    assert "the CPUs or memory of several engines" in why(run)


def test_engines_fill_the_wait_for_one_that_plays_its_item_to_the_end(monkeypatch):
    rounds = replace(ENGINES[0], name="rounds", has_end=True, generation_ms=10 * MINUTE_MS)
    monkeypatch.setattr("chaos.sim.scheduling.run.__version__", "0.8.0")
    endless = replace(ENGINES[0], from_ms=2)
    run = played([FOUR], [job("bob", 4, from_ms=1)], [rounds, endless], hours=1, report_ms=DAY_MS)
    assert count_starts(run, endless) == 3


def test_long_jobs_leave_room_for_a_large_engine_that_pauses_for_a_smaller_training():
    loop = replace(ENGINES[0], play_gpus=2, generation_ms=HOUR_MS, max_lag=0)
    starts = played([FOUR], [Jobs("alice", 9 * DAY_MS, from_ms=1)], [loop], hours=6).history.starts
    assert sum(lease.owner == "alice" for lease in starts) == 2
    assert sum(lease.work_type == "training" for lease in starts) >= 3


def test_a_decided_stop_of_several_engines_is_not_judged_again():
    loops = [
        Loop("gpus", warm_up_ms=5 * MINUTE_MS, play_cpus=4),
        Loop("cpus", warm_up_ms=5 * MINUTE_MS, play_gpus=0, play_cpus=2, from_ms=1),
    ]
    jobs = Jobs("alice", 40 * MINUTE_MS, 0.5, from_ms=10 * MINUTE_MS, cpus=8)
    run = played([FOUR, Machine(1, cpus=16)], [jobs], loops, hours=0.5, report_ms=5 * MINUTE_MS)
    assert count_starts(run, jobs) >= 3


def test_an_engine_does_not_wait_behind_another_that_it_would_stop_at_its_start():
    sizes = enumerate([(0, 8), (3, 0), (2, 12)])
    loops = [Loop(f"game{n}", warm_up_ms=5 * MINUTE_MS, play_gpus=g, play_cpus=c, from_ms=n) for n, (g, c) in sizes]
    jobs = [Jobs("eve", 4 * MINUTE_MS, 3, from_ms=10 * MINUTE_MS)]
    history = played([Machine(4, slots=3, cpus=16)], jobs, loops, hours=7, report_ms=5 * MINUTE_MS).history
    played_ms = sum(lease.end_ms - lease.start_ms for lease in history.starts if lease.is_engine)
    assert sum(stop.lost_ms for stop in history.stops) < 0.2 * played_ms


def test_a_loop_whose_training_lacks_only_a_worker_is_not_said_to_play():
    loop = replace(ENGINES[0], training_gpus=2, generation_ms=HOUR_MS, max_lag=0, from_ms=1)
    machine = played([TWO], [long_job("bob")], [loop], hours=2).leader.machine
    assert (
        loop_view(machine.tables, machine.tables.loops["loop-game"], machine.item, None, None)["activity"] == "training"
    )


@pytest.mark.parametrize("warm_up_ms", [0, 5 * MINUTE_MS])
def test_self_play_on_cpus_does_not_keep_a_quotas_leases_from_an_engine_for_ever(warm_up_ms):
    loops = [Loop("cpus", warm_up_ms=warm_up_ms, play_gpus=0, play_cpus=2), replace(ENGINES[0], from_ms=1)]
    assert count_starts(played([FOUR], [BACKLOG], loops, quota("", 2), hours=3), loops[1]) == 1


def test_a_training_gets_back_the_lease_that_games_have_used_while_it_waited_for_a_job():
    loop = Loop("game", model="A100", training_model="H100", generation_ms=HOUR_MS)
    jobs = [Jobs("alice", 30 * MINUTE_MS, model="H100")]
    starts = played([FOUR, H100], jobs, [loop], quota("", 2), hours=6).history.starts
    assert sum(lease.work_type == "training" for lease in starts) >= 4


def test_a_claim_does_not_get_a_gpu_for_a_job_that_is_added_behind_a_larger_one_meanwhile():
    leader = played([TWO], [], hours=1).leader
    first, *later = (
        NewItem("job", b"\x80", f"j{n}", requirements=requirements(gpus)) for n, gpus in enumerate((1, 2, 1))
    )
    leader.do(ops.Add(first))
    claim = leader.scheduler.choose(leader.tables, ops.Claim("w1", None, 6, None, None), leader.now_ms)
    for item in later:
        leader.do(ops.Add(item))
    assert leader.do(claim)["claimed"] == ["j0"]


def test_a_cpu_job_does_not_wait_for_one_like_it_on_a_drained_worker():
    jobs = [long_job("alice", 0, from_ms=1), job("alice", 0)]
    drain = ((MINUTE_MS, ops.DrainNode("w2")),)
    assert has_started(played([Machine(4, slots=4), Machine(0, slots=1)], jobs, ENGINES, later_commands=drain))


def test_trainings_share_the_only_gpu_that_suits_them_with_short_jobs():
    loop = Loop("game", model="A100", training_model="H100", training_ms=HOUR_MS, generation_ms=HOUR_MS)
    jobs = Jobs("alice", 5 * MINUTE_MS, model="H100")
    assert played([TWO, H100], [jobs], [loop], hours=12).history.gpu_ms[jobs] == pytest.approx(6 * HOUR_MS, rel=0.2)


def test_a_job_does_not_wait_for_the_end_of_its_owners_jobs_on_another_gpu_model():
    jobs = [long_job("alice", 4), Jobs("bob", 10 * MINUTE_MS, model="H100"), job("alice", model="H100")]
    assert has_started(played([FOUR, H100], jobs, hours=2))


def test_an_item_that_avoids_a_worker_by_request_is_not_said_to_have_failed():
    leader = played([ONE, H100], [long_job("alice", model="H100")], hours=1).leader
    leader.do(ops.Add(NewItem("job", b"\x80", "picky", requirements=requirements(1), avoided_nodes=("w1",))))
    assert "other than w1, because of its avoided_nodes, for up to ten minutes" in leader.why("picky")


def test_a_loop_stops_no_other_engine_while_its_own_leave_a_shared_gpu():
    quarters = Loop("quarters", warm_up_ms=5 * MINUTE_MS, play_gpus=0.25)
    halves = replace(quarters, name="halves", play_gpus=0.5, from_ms=15 * MINUTE_MS)
    jobs = [job("alice", 0.6, from_ms=40 * MINUTE_MS)]
    run = played([Machine(2, slots=12)], jobs, [quarters, halves], hours=0.67, report_ms=5 * MINUTE_MS)
    assert [one.item for one in run.leader.tables.logged_reservations if one.stops] == list(run.waiting)


def backlog(owner, minutes, members=1):
    return Jobs(owner, minutes * MINUTE_MS, members=members, from_ms=MINUTE_MS)


FIRST_RUNS = {
    "halves in their loop's only place": ([ONE], [backlog("alice", 20), backlog("bob", 20)], [1, 0.5]),
    "engines beside a gang for all of them": ([ONE, ONE], [backlog("alice", 20, 2), backlog("admin", 8, 2)], [1]),
    "an engine that is larger than a gang's member": (
        [TWO, ONE],
        [backlog("alice", 8, 2), backlog("admin", 8)],
        [1, 2],
    ),
    "backfill that would tip the shares": ([TWO] * 3, [backlog("alice", 20), backlog("bob", 20)], [2, 0.5]),
}


@pytest.mark.parametrize(("machines", "jobs", "sizes"), FIRST_RUNS.values(), ids=FIRST_RUNS)
def test_an_engine_is_stopped_at_its_first_report_only_if_a_job_has_ended_since(machines, jobs, sizes):
    loops = [Loop(f"game{number}", warm_up_ms=5 * MINUTE_MS, play_gpus=size) for number, size in enumerate(sizes)]
    history = played(machines, jobs, loops, hours=4, report_ms=5 * MINUTE_MS).history
    ends_ms = [lease.end_ms for lease in history.starts if not lease.is_engine]
    runs = [(stop.engine.start_ms, stop.at_ms) for stop in history.stops if stop.engine.start_ms > 10 * MINUTE_MS]
    assert runs
    for start_ms, stop_ms in runs:
        assert stop_ms - start_ms > 5 * MINUTE_MS or any(start_ms < end_ms <= stop_ms for end_ms in ends_ms)


def test_the_rate_of_starts_gives_no_estimate_behind_a_job_that_has_outlasted_it():
    run = played([Machine(0, slots=1)], [long_job("alice", 0), job("alice", 0)], hours=2)
    leader, [work_id] = run.leader, run.waiting
    standing = standing_of(leader.scheduler.view(leader.tables, run.now_ms), leader.tables.items[work_id])
    assert leader.machine.why(work_id, 0.25, standing=standing)["estimate_s"] is None
    assert leader.machine.why(work_id, 0.0001, standing=standing)["estimate_s"] == 10_000


@pytest.mark.parametrize("gpus", [0.5, 1, 2])
@pytest.mark.parametrize("model", ["A100", "H100"])
def test_jobs_for_any_gpu_get_the_model_that_is_not_reserved(model, gpus):
    first, large = Jobs("alice", 3 * HOUR_MS, model=model, count=1), job("bob", 2, model=model, from_ms=1)
    others = Jobs("carol", HOUR_MS, gpus, from_ms=2)
    history = played([Machine(4, "A100,H100")], [first, large, others]).history
    leases = {lease.work: lease for lease in history.starts}
    assert sum(lease.gpus for lease in history.starts if lease.start_ms == others.from_ms) == 2
    assert leases[large].start_ms == leases[first].end_ms


def test_no_engine_fills_the_short_backoff_of_a_gang_that_has_lost_a_worker():
    run = played([TWO] * 3, [long_job("alice", members=2, from_ms=1)], ENGINES, hours=1)
    leader, (lost, left) = run.leader, (lease for lease in run.history.starts if lease.members > 1)
    leader.do(ops.DrainNode(lost.worker))
    leader.do(ops.Fail(lost.work_id, lost.token, "crashed", True))
    leader.do(ops.Renew(left.worker, (ops.LeaseRef(left.work_id, left.token, has_exited=True),)))
    leader.keep_up()
    assert not leader.claim(ops.Claim(left.worker, None, 1, None, None))


def test_a_job_is_not_said_to_take_turns_with_work_on_another_model():
    jobs = [Jobs("alice", DAY_MS, from_ms=1), Jobs("bob", DAY_MS, model="H100", from_ms=2)]
    reason = why(played([Machine(4, "A100,H100")], jobs, [Loop("game", model="H100")]))
    assert "last room for the selfplay of loop-game" in reason and "alice" not in reason


def test_loops_for_the_same_gpu_model_take_turns_within_their_owners_share():
    loops = [Loop(name, warm_up_ms=5 * MINUTE_MS, model="A100") for name in ("x", "y", "z")]
    jobs = Jobs("alice", HOUR_MS, model="A100", from_ms=30 * MINUTE_MS)
    history = played([FOUR, Machine(2, "H100")], [jobs], [*loops, *ENGINES], hours=16).history
    assert history.gpu_ms[jobs] / sum(history.gpu_ms.values()) == pytest.approx(0.5, abs=0.05)
    assert min(history.gpu_ms[loop] for loop in loops) > 3 * HOUR_MS and len(history.stops) < 24


@pytest.mark.parametrize("members", [1, 2])
@pytest.mark.parametrize("owner", ["alice", "carol", "eve"])
def test_a_long_job_does_not_pass_a_large_item_that_is_second_in_line(owner, members):
    running = Jobs("alice", HOUR_MS, 3, count=members)
    first, second = job("bob", 2, count=members, from_ms=1), job("carol", 4, members=members, from_ms=2)
    assert has_started(played([FOUR] * members, [running, first, long_job(owner, from_ms=3), second]))


def test_the_reason_names_only_the_job_whose_end_makes_room():
    jobs = [long_job("alice", 3), long_job("eve"), job("bob", 2)]
    run = played([FOUR], jobs, hours=2)
    named = [lease.work for lease in run.history.starts if lease.work_id in why(run)]
    assert named == jobs[:1]


@pytest.mark.parametrize("count", [2, 3])
def test_each_loop_on_a_worker_keeps_its_last_place(count):
    rounds = Loop("", MINUTE_MS, training_ms=MINUTE_MS, generation_ms=2 * MINUTE_MS, has_end=True)
    loops = [replace(rounds, name=name) for name in "abc"[:count]]
    jobs = Jobs("alice", 9 * DAY_MS, from_ms=1)
    assert count_starts(played([Machine(2 * count)], [jobs], loops, hours=0.5, upload_ms=30_000), jobs) == count


@pytest.mark.parametrize(
    ("machine", "running", "large", "small", "may_start"),
    [
        (Machine(5), [(2, 0), (2, 0)], (2, 0), (1, 0), True),
        (Machine(5), [(2, 0), (1, 0), (1, 0)], (2, 0), (1, 0), False),
        (Machine(4, cpus=32), [(1, 20), (1, 7), (1, 2)], (1, 7), (1, 2), True),
        (Machine(4, cpus=32), [(1, 20), (1, 5), (1, 4)], (1, 7), (1, 2), False),
    ],
)
def test_a_job_backfills_if_each_end_that_makes_room_still_does(machine, running, large, small, may_start):
    jobs = [long_job("alice", gpus, cpus=cpus, from_ms=at_ms) for at_ms, (gpus, cpus) in enumerate(running)]
    jobs += [job("bob", large[0], cpus=large[1], from_ms=9), job("alice", small[0], cpus=small[1], priority=50)]
    assert has_started(played([machine], jobs, hours=2)) == may_start


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize("runs_ms", [(HOUR_MS, MINUTE_MS, DAY_MS), (DAY_MS, MINUTE_MS, HOUR_MS)])
def test_a_fraction_that_stops_an_engine_does_not_join_a_gpu_that_is_being_cleared(runs_ms, seed):
    halves = [Jobs("eve", run_ms, 0.5, count=1, from_ms=at_ms) for at_ms, run_ms in enumerate(runs_ms)]
    jobs = [*halves, Jobs("alice", DAY_MS, 0.5, from_ms=3 * MINUTE_MS), job("bob", from_ms=2 * MINUTE_MS)]
    loop = replace(ENGINES[0], play_gpus=0.5, from_ms=6 * MINUTE_MS)
    run = Run(World([Machine(2, slots=12)], jobs, [loop], 2 * HOUR_MS, 10 * MINUTE_MS, exit_ms=5000), seed)
    run.play()
    assert has_started(run)


def test_a_job_that_waits_for_cpus_is_not_said_to_go_before_those_that_pass_it():
    run = played([FOUR], [Jobs("alice", DAY_MS, cpus=10), Jobs("bob", HOUR_MS, cpus=1, from_ms=1)])
    first = next(name for name, jobs in run.waiting.items() if jobs.owner == "bob")
    assert "first" not in run.leader.why(first)


def test_a_job_that_waits_only_for_its_owners_job_is_not_said_to_take_turns():
    jobs = [Jobs("alice", DAY_MS, cpus=10, count=2), Jobs("bob", HOUR_MS, cpus=1, from_ms=1)]
    run = played([FOUR], jobs)
    assert "cancel what is in the way" in run.leader.why(next(iter(run.waiting)))


def test_a_fraction_takes_no_free_gpu_from_an_item_that_waits_for_an_engines_lease():
    jobs = [long_job("eve", 0.5), long_job("bob", 0.25, from_ms=HOUR_MS + 2), job("admin", 2, from_ms=HOUR_MS + 1)]
    loop = replace(ENGINES[0], play_gpus=0.25, from_ms=1)
    assert has_started(played([Machine(3, slots=12)], jobs, [loop], quota("", 2), hours=2))


def test_a_reason_names_no_job_whose_end_cannot_help():
    jobs = [long_job("alice", cpus=9), long_job("bob", cpus=5), long_job("eve", cpus=1), job("bob", cpus=4)]
    run = played([FOUR], jobs, hours=2)
    assert [lease.work.owner for lease in run.history.starts if lease.work_id in why(run)] == ["alice", "bob"]


def test_a_gang_is_not_told_that_all_workers_are_in_its_way():
    run = played([ONE] * 2, [long_job("alice"), job("bob", members=2)], [replace(ENGINES[0], from_ms=1)], hours=2)
    assert "fewer than 2 of" in why(run)


@pytest.mark.parametrize(("fraction", "starts"), [(0.6, 1), (0.4, 2), (0.3, 3)])
def test_fractions_that_leave_an_unusable_rest_take_only_their_share_of_the_gpus(fraction, starts):
    jobs = Jobs("alice", 9 * DAY_MS, fraction, from_ms=20 * MINUTE_MS)
    loop = replace(ENGINES[0], generation_ms=HOUR_MS)
    assert count_starts(played([ONE, ONE], [jobs], [loop], hours=4), jobs) == starts


def test_at_a_quota_no_engine_starts_between_two_stages_of_another_loop():
    rounds = Loop("rounds", generation_ms=10 * MINUTE_MS, has_end=True, from_ms=HOUR_MS)
    run = played([Machine(3)] * 2, [], [*ENGINES, rounds], quota("", 3), hours=4, upload_ms=5000)
    assert not [lease for lease in run.history.starts if lease.is_engine and lease.start_ms > 3 * HOUR_MS / 2]


def test_a_cpu_gang_behind_one_like_it_is_not_told_to_ask_for_less():
    loop, gangs = replace(ENGINES[0], play_cpus=2), job("bob", 0, members=2, cpus=8, count=2)
    run = played([Machine(4, cpus=16), Machine(2, cpus=8)], [gangs], [loop], hours=1.5)
    assert has_started(run) and "fewer CPUs" not in why(run)


@pytest.mark.parametrize("spare", [Machine(0, slots=2), Machine(2, slots=3)], ids=["CPU worker", "spare slot"])
def test_a_cpu_gang_stops_engines_only_for_the_members_that_have_no_other_place(spare):
    jobs = [Jobs("alice", 90 * MINUTE_MS, 0, from_ms=1), job("bob", 0, members=2)]
    run = played([Machine(2, slots=2), Machine(2, slots=2), spare], jobs, ENGINES, hours=2.5, report_ms=3 * MINUTE_MS)
    assert has_started(run) and len(run.history.stops) == 1


LONG_JOBS = {
    "two gangs": [{"members": 2, "count": 2}],
    "gangs with different requirements": [{"members": 2}, {"members": 2, "model": "A100"}],
    "single jobs and a gang": [{"count": 2}, {"members": 2}],
    "jobs for a whole machine": [{"gpus": 2, "count": 2}],
    "a job for a whole machine and smaller ones": [{"gpus": 2}, {"count": 2}],
    "four different requirements": [{}, {"model": "A100"}, {"cpus": 1}, {"model": "A100", "cpus": 1}],
}


@pytest.mark.parametrize("minute", [5, 25])
@pytest.mark.parametrize("fields", [{"has_end": True}, {"warm_up_ms": 2 * MINUTE_MS}], ids=str)
@pytest.mark.parametrize("kinds", LONG_JOBS.values(), ids=LONG_JOBS)
def test_long_jobs_beyond_their_share_do_not_take_a_loops_last_gpus(kinds, fields, minute):
    """A loop with an end leaves GPUs over in each round, which a job for one may take."""
    loop = Loop("game", generation_ms=HOUR_MS, training_ms=10 * MINUTE_MS, **fields)
    jobs = [replace(long_job("alice", from_ms=minute * MINUTE_MS + n), **kind) for n, kind in enumerate(kinds)]
    starts = played([TWO, TWO], jobs, [loop], hours=2, report_ms=4 * MINUTE_MS).history.starts
    assert 2 <= sum(lease.gpus for lease in starts if lease.work in jobs) <= 2 + loop.has_end


def test_a_retry_does_not_wait_for_a_worker_that_a_limit_of_zero_bars():
    leader = played([ONE, ONE], [long_job("alice")], (), ops.SetNodeLimits((("w2", "job", 0),)), hours=1).leader
    [failed] = map(leader.tables.item, leader.tables.indexes.leases["w1"])
    leader.do(ops.Fail(failed.spec.id, failed.grant.token, "exit code 1"))
    leader.now_ms += 5000
    leader.do(ops.Tick())
    assert why_waits(leader.tables, leader.tables.item(failed.spec.id).spec.shape) is None
    assert leader.claim(ops.Claim("w1", None, 1, None, None))


def test_a_changed_limit_changes_the_number_of_eligible_workers():
    leader = played([ONE, ONE], [long_job("alice")], hours=1).leader
    shape = leader.tables.items[next(iter(leader.tables.items))].spec.shape
    for limit, count in ((1, 2), (0, 1), (None, 2)):
        leader.do(ops.SetNodeLimits((("w2", "job", limit),)))
        assert eligible_workers(leader.tables, shape) == count


@pytest.mark.parametrize("fields", [{"has_end": True}, {"max_lag": 0}], ids=str)
def test_a_long_job_beyond_its_share_does_not_take_the_room_of_a_loops_first_training(fields):
    loop = Loop("game", generation_ms=HOUR_MS, training_ms=10 * MINUTE_MS, training_gpus=2, **fields)
    jobs = [long_job("alice", 2, from_ms=5 * MINUTE_MS), long_job("alice", from_ms=15 * MINUTE_MS)]
    starts = played([TWO, TWO], jobs, [loop], hours=1).history.starts
    assert any(lease.work_type == "training" for lease in starts)


@pytest.mark.parametrize("seed", [1, 3, 5])
def test_a_job_for_two_gpus_takes_the_worker_that_has_an_engine_of_each_loop(seed):
    loops = [Loop("g", warm_up_ms=2 * MINUTE_MS), Loop("h", warm_up_ms=14 * MINUTE_MS, from_ms=MINUTE_MS)]
    history = Run(World([TWO] * 3, [job("alice", 2)], loops, 80 * MINUTE_MS, MINUTE_MS), seed).play()
    assert sorted(stop.engine.work.name for stop in history.stops if stop.at_ms >= HOUR_MS) == ["g", "h"]


@pytest.mark.parametrize(("run_ms", "starts"), [(MINUTE_MS, 30), (9 * DAY_MS, 1)])
def test_cpu_jobs_use_the_slots_that_a_large_job_leaves_unless_they_would_outlast_it(run_ms, starts):
    on_cpus = Jobs("carol", run_ms, 0, count=30, from_ms=70 * MINUTE_MS)
    jobs = [long_job("alice", 0, from_ms=1), job("bob", 4), on_cpus]
    run = played([Machine(4, slots=4, cpus=16), Machine(0, slots=1)], jobs, ENGINES, hours=1.5, report_ms=MINUTE_MS)
    assert count_starts(run, on_cpus) == starts


def test_a_job_is_told_of_the_reservation_whose_worker_a_loops_items_backfill():
    jobs = [long_job("alice", model="A100"), long_job("alice", model="H100"), job("bob", 4, from_ms=1), job("carol")]
    run = played([FOUR, H100], jobs, [Loop("game", from_ms=MINUTE_MS)], hours=1.5)
    assert "w1 is reserved for" in why(run)


def test_a_training_that_a_campaign_outranks_is_not_said_to_wait_for_its_trainer():
    loop = Loop("game", warm_up_ms=MINUTE_MS, generation_ms=HOUR_MS)
    limit, later = ops.SetNodeLimits((("*", "training", 0),)), [(2 * HOUR_MS, campaign(70))]
    run = played([TWO, TWO], [], [loop], limit, hours=2.5, later_commands=later)
    run.leader.do(ops.SetNodeLimits((("*", "training", None),)))
    view = run.leader.scheduler.view(run.leader.tables, run.now_ms)
    [training] = (queue for queue in view.queues.values() if queue.is_loop_step)
    training.only_worker = "w1"
    assert "higher priority" in why_loop_waits(view, "loop-game")


def test_a_cpu_gang_is_told_of_the_job_on_the_worker_without_gpus_that_it_waits_for():
    jobs = [long_job("bob", 0, from_ms=1), job("alice", 0, members=2)]
    run = played([Machine(2, slots=2), Machine(2, slots=2), Machine(0, slots=1)], jobs, ENGINES, hours=1.5)
    assert f"on w3 beside {run.history.starts[-1].work_id}:" in why(run)


def test_no_gpu_idles_for_a_further_engine_that_waits_for_the_cpus_of_long_jobs():
    loop = replace(ENGINES[0], play_cpus=4)
    short = Jobs("alice", 5 * MINUTE_MS, cpus=1, count=20, from_ms=HOUR_MS)
    long_jobs = [long_job("alice", cpus=1, model=model, from_ms=1) for model in ("A100", "H100")]
    jobs = [*long_jobs, long_job("bob", 0, cpus=4, from_ms=30 * MINUTE_MS), short]
    run = played([Machine(2, cpus=8), Machine(2, "H100", cpus=8)], jobs, [loop], hours=3, report_ms=2 * MINUTE_MS)
    assert count_starts(run, short) == 20


@pytest.mark.parametrize(("gpus", "action"), [(3, "stop"), (2, "stop"), (1, "next")])
def test_an_engine_begins_no_further_item_by_hand_that_would_delay_a_reserved_job(gpus, action):
    leader = played([Machine(3)], [], hours=0.1).leader
    declared = declaration.encode(declaration.Declaration(is_continuous=True))
    leader.do(ops.AddGame("game", bytes(32), ("random",), (), declared, is_continuous=True))
    leader.do(ops.AddGame("other", bytes(32), ("random",), (), declaration.encode(declaration.Declaration())))
    play = partial(NewItem, "selfplay", b"\x80", requirements=requirements(1))
    for work_id, variant in (("play", "game_2p"), ("short", "other_2p")):
        leader.do(ops.Add(play(work_id, class_key=variant), by="bob"))
        leader.do(ops.Start(*leader.claim(ops.Claim("w1", None, 1, None, None))[0]))
    leader.now_ms += MINUTE_MS
    leader.do(ops.Add(play("next", class_key="game_2p"), by="bob"))
    leader.do(ops.Add(NewItem("job", b"\x80", "large", requirements=requirements(gpus)), by="alice"))
    leader.claim(ops.Claim("w1", None, 1, None, None))
    assert leader.report("play", Engine(20, True, True, True, MINUTE_MS, 4))[0] == action


def test_a_job_at_its_share_is_not_told_of_a_loops_last_room():
    loops = [ENGINES[0], replace(ENGINES[0], name="large", play_gpus=2)]
    jobs = [replace(long_job("alice", model="A100", from_ms=1), count=3), job("alice", priority=50)]
    run = played([FOUR, Machine(2, "H100")], jobs, loops, hours=1.2, report_ms=2 * MINUTE_MS)
    assert "work shares" in why(run)


def test_a_new_urgent_job_is_told_of_the_more_urgent_one_that_goes_first():
    low = [long_job("alice", priority=20), long_job("alice", 0, cpus=12, priority=20, has_checkpoints=True)]
    run = played(
        [Machine(2, cpus=16)], [*low, job("bob", 2), job("bob", cpus=8, priority=90)], hours=1.001, preempt_margin=20
    )
    assert f"while {next(iter(run.waiting))} goes first" in why(run)


def test_a_loops_trainings_and_matches_leave_another_loop_its_part_of_the_only_gpu_that_suits_it():
    busy = Loop("busy", MINUTE_MS, training_ms=2 * MINUTE_MS, generation_ms=2 * MINUTE_MS, training_model="A100")
    confined = Loop("confined", warm_up_ms=MINUTE_MS // 2, model="A100", from_ms=1)
    run, reasons = Run(World([ONE, Machine(2, "T4")], [], [busy, confined], 24 * MINUTE_MS, MINUTE_MS // 2)), set()
    leader = run.leader
    history = run.play(
        lambda: reasons.add(why_loop_waits(leader.scheduler.view(leader.tables, run.now_ms), "loop-busy"))
    )
    assert any("its last training has used its part" in str(reason) for reason in reasons)
    lost_ms = sum(stop.lost_ms for stop in history.stops if stop.engine.work == confined)
    assert history.gpu_ms[confined] - lost_ms > 0.45 * run.world.span_ms
    assert sum(lease.work_type == "training" for lease in history.starts) >= 3


def test_jobs_and_engines_are_told_of_a_long_turn_while_it_lasts():
    world = World([FOUR], [Jobs("alice", 10 * MINUTE_MS, cpus=8, from_ms=1)], [replace(ENGINES[0], play_cpus=2)])
    run, reasons = Run(replace(world, span_ms=5 * HOUR_MS)), []

    def watch():
        if [lease.owner for lease in run.running["w1"]] == ["alice"] * 2:
            of_loop = why_loop_waits(run.leader.scheduler.view(run.leader.tables, run.now_ms), "loop-game")
            reasons.append((run.leader.why(next(iter(run.waiting))), of_loop))

    run.play(watch)
    assert all("until they have caught up with admin" in one and "first" not in one for one in reasons[0])


def test_an_engine_leaves_the_item_for_which_a_job_is_about_to_be_preempted():
    run = played([TWO], [long_job("alice", priority=10, has_checkpoints=True)], preempt_margin=20, hours=1)
    leader, [old] = run.leader, run.history.starts
    declared = declaration.encode(declaration.Declaration(is_continuous=True))
    leader.do(ops.AddGame("game", bytes(32), ("random",), (), declared, is_continuous=True))
    for work_id in ("play", "second", "third"):
        leader.do(ops.Add(NewItem("selfplay", b"\x80", work_id, class_key="game_2p", requirements=requirements(1))))
    leader.do(ops.Renew("w1", (ops.LeaseRef(old.work_id, old.token, msgpack.packb({"files": ["ab"]})),)))
    [lease] = leader.claim(ops.Claim("w1", None, 1, None, None))
    leader.do(ops.Start(*lease))
    leader.now_ms += MINUTE_MS
    leader.keep_up()
    engine = Engine(20, True, True, True, MINUTE_MS, 6)
    decision = engines.decide(leader.tables, leader.scheduler, leader.tables.items["play"], engine, leader.now_ms)
    leader.do(ops.GrantSuccessor(*lease, queued=decision.queued))
    assert leader.do(ops.Renew("w1", (ops.LeaseRef(old.work_id, old.token),)))["leases"][0]["code"] == "preempted"


@pytest.mark.parametrize("command", [ops.Tick(), ops.DrainNode("w1"), ops.PauseType("job")])
def test_no_job_is_preempted_between_a_drain_or_a_pause_and_the_next_pass(command):
    run = played([ONE], [long_job("alice", priority=10, has_checkpoints=True)], preempt_margin=20, hours=1)
    leader, [old] = run.leader, run.history.starts
    renewal = ops.Renew("w1", (ops.LeaseRef(old.work_id, old.token),))
    leader.do(ops.Add(NewItem("job", b"\x80", "urgent", priority=80, requirements=requirements(1)), by="bob"))
    leader.now_ms += MINUTE_MS
    leader.keep_up()
    leader.do(command)
    assert leader.do(renewal)["leases"][0]["ok"] == (command != ops.Tick())


@pytest.mark.parametrize(
    ("later", "is_behind"),
    [({"gpus": 0, "cpus": 3}, False), ({"model": "H100"}, False), ({"model": "A100", "cpus": 1}, True)],
)
def test_a_job_is_told_only_of_its_owners_earlier_jobs_that_wait_for_the_same_room(later, is_behind):
    earlier = Jobs("bob", DAY_MS, model="A100", count=5)
    jobs = [earlier, Jobs("bob", DAY_MS, count=1 if is_behind else 2, from_ms=1, **later)]
    run = played([Machine(2, "A100,H100", slots=8, cpus=4)], jobs, hours=0.1)
    assert ("4 items of the same work type, variant and submitter go first" in why(run)) == is_behind
    assert is_behind or "go first" not in why(run)


def test_no_last_room_is_kept_from_a_job_for_one_that_it_would_preempt_there():
    low = long_job("alice", model="H100", priority=20, has_checkpoints=True)
    earlier = replace(long_job("carol", model="A100", priority=40), count=2)
    loop = replace(ENGINES[0], model="H100", training_gpus=2, training_ms=HOUR_MS, generation_ms=HOUR_MS, from_ms=1)
    further = long_job("carol", priority=40, from_ms=100 * MINUTE_MS)
    run = played([TWO, Machine(2, "H100")], [low, earlier, further], [loop], hours=3, preempt_margin=10)
    assert has_started(run)
    assert len(run.history.preempted_after_ms) == 1
    assert not run.waiting


def test_a_loop_names_the_cancelled_program_whose_exit_it_waits_for():
    run = played([TWO], [long_job("carol", 2, priority=100, from_ms=HOUR_MS)], ENGINES, hours=2)
    leader, slow = run.leader, run.history.starts[-1].work_id
    leader.do(ops.Cancel(slow))
    reason = why_loop_waits(leader.scheduler.view(leader.tables, run.now_ms), "loop-game")
    assert f"waits for {slow} to exit" in reason


def test_the_weights_in_force_keep_the_mix_while_an_active_campaign_has_no_item():
    play = campaign(50)
    train = replace(play, campaign_id="train", order=replace(play.order, work_type="training", games=1, window=1))
    leader = played([TWO], [], (), ops.SetFactors((("selfplay", 60), ("training", 30)), ()), hours=1).leader
    leader.do(ops.AddGame("game", bytes(32), ("random",), (), declaration.encode(declaration.Declaration())))
    leader.do(play)
    leader.do(train)
    [(work_id, token)] = leader.claim(ops.Claim("w1", ("selfplay",), 1, None, None))
    leader.do(ops.Complete(work_id, token, msgpack.packb({"games": 10, "sha256": "0" * 64})))
    leases = dict(leader.claim(ops.Claim("w1", None, 2, None, None)))
    leader.now_ms += MINUTE_MS
    leader.keep_up()
    [training] = (name for name in leases if leader.tables.items[name].spec.new.work_type == "training")
    leader.do(ops.Complete(training, leases[training], msgpack.packb({"model": "1" * 64})))
    snapshot = leader.scheduler.view(leader.tables, leader.now_ms)
    assert [key.shape.work_type for key in snapshot.queues] == ["selfplay"]
    weights = [snapshot.weights_in_force()["gpu", "", f"{name}/game_2p"] for name in ("selfplay", "training")]
    assert weights == pytest.approx([4 / 3, 2 / 3])


@pytest.mark.parametrize("preempts", [False, True])
def test_a_reservation_moves_to_a_worker_whose_job_ends_before_a_later_job_claims_that_room(preempts):
    earlier = [long_job("alice", model="A100"), long_job("alice", model="H100")]
    low = [long_job("alice", model="H100", priority=20, has_checkpoints=True)] if preempts else []
    later = long_job("alice", priority=30, from_ms=HOUR_MS // 2)
    jobs = [*earlier, *low, job("bob", 2, priority=50, from_ms=1), later]
    loops = [] if preempts else [replace(ENGINES[0], from_ms=2)]
    run = played([TWO, Machine(2, "H100")], jobs, loops, hours=1, preempt_margin=20 * preempts)
    leader, [reserved] = run.leader, run.leader.reserved_workers()
    [ending] = (one for one in run.history.starts if one.work in earlier and one.worker != reserved)
    leader.do(ops.Complete(ending.work_id, ending.token, b"\x80"))
    assert not leader.claim(ops.Claim(ending.worker, None, 1, None, None))
    leader.keep_up()
    assert leader.reserved_workers()[ending.worker]


@pytest.mark.parametrize("is_reserved", [False, True])
def test_a_job_is_told_to_raise_a_limit_only_if_no_reservation_bars_it_too(is_reserved):
    large = [job("bob", 2, priority=50, from_ms=1)] if is_reserved else []
    jobs, limit = [long_job("alice"), *large, job("alice", priority=50)], ops.SetNodeLimits((("*", "job", 1),))
    limit_ms = HOUR_MS + (MINUTE_MS if is_reserved else -MINUTE_MS)
    reason = why(played([TWO], jobs, hours=2, later_commands=[(limit_ms, limit)]))
    assert ("raise the limit" in reason, "w1 is reserved for" in reason) == (not is_reserved, is_reserved)


@pytest.mark.parametrize("leases", [1, 2])
def test_an_urgent_job_at_its_quota_stops_the_engine_beside_its_owners_preemptible_job(leases):
    jobs = [long_job("bob", priority=45, has_checkpoints=True), job("bob", 2)]
    loops = [replace(ENGINES[0], from_ms=1)]
    assert has_started(played([TWO], jobs, loops, quota("bob", leases), hours=1.5, preempt_margin=20))


def preempted_on_resuming(run):
    return [one.work_id for one in run.history.starts if one.is_resumed and one.end_ms == one.start_ms]


def test_a_cpu_job_preempts_no_gpu_job_for_a_slot_that_is_kept_for_self_play():
    loop = Loop("game", 10 * MINUTE_MS, training_ms=2 * HOUR_MS, generation_ms=HOUR_MS, has_end=True)
    jobs = [long_job("alice", priority=20, has_checkpoints=True), replace(CPU_BACKLOG, owner="bob", priority=80)]
    run = played(
        [Machine(3, slots=5, cpus=16)], [replace(one, from_ms=1) for one in jobs], [loop], hours=2, preempt_margin=20
    )
    assert not preempted_on_resuming(run)
    assert any(lease.owner == "alice" for lease in run.history.starts if lease.end_ms == run.now_ms)
    assert "preempts no job for room that self-play needs" in why(run)


def test_a_preempted_gang_does_not_resume_where_one_member_would_be_preempted_again():
    gang = long_job("alice", members=2, priority=20, has_checkpoints=True)
    urgent = Jobs("bob", HOUR_MS, model="H100", priority=80, from_ms=HOUR_MS)
    run = played([ONE, H100], [gang, urgent], hours=8, preempt_margin=20)
    assert len(run.history.preempted_after_ms) == 1


def test_a_preempted_job_does_not_resume_where_the_second_of_two_urgent_gangs_would_preempt_it():
    low = long_job("alice", priority=20, has_checkpoints=True)
    whole, halves = job("bob", 4, members=2), job("bob", 2, members=2, count=2, priority=80, from_ms=90 * MINUTE_MS)
    run = played([FOUR, FOUR], [low, whole, halves], hours=4, preempt_margin=20)
    assert len(run.history.preempted_after_ms) == 1


def test_the_room_that_is_kept_during_a_backoff_is_no_reason_for_a_job_on_another_model():
    jobs = [long_job("bob", 2, model="A100", weight=100), Jobs("alice", DAY_MS, model="H100", count=2)]
    run = played([Machine(3, "A100,H100")], jobs, [Loop("game", model="A100", from_ms=1)], hours=1)
    leader, [failed] = run.leader, (lease for lease in run.history.starts if lease.owner == "bob")
    leader.do(ops.Renew("w1", (ops.LeaseRef(failed.work_id, failed.token, has_exited=True),)))
    assert leader.claim(ops.Claim("w1", None, 1, None, None))
    leader.do(ops.Fail(failed.work_id, failed.token, "crashed", True))
    assert not leader.claim(ops.Claim("w1", None, 1, None, None))
    leader.keep_up()
    assert "w1 is reserved for it" in leader.why(failed.work_id)
    assert "too few free resources" in why(run) and "reserved for" not in why(run)


def test_no_engine_starts_for_less_than_its_warm_up_before_the_turn_of_another_loops_gate():
    loop = Loop("x", 10 * MINUTE_MS, 5 * MINUTE_MS, training_ms=8 * MINUTE_MS, generation_ms=40 * MINUTE_MS)
    jobs = [Jobs("alice", 5 * MINUTE_MS, from_ms=150 * MINUTE_MS)]
    history = played([ONE], jobs, [loop, replace(loop, name="y")], hours=24, report_ms=3 * MINUTE_MS).history
    later = [stop for stop in history.stops if stop.engine.start_ms > 0]
    assert min(stop.at_ms - stop.engine.start_ms for stop in later) >= loop.warm_up_ms


def test_a_job_gets_its_turn_on_another_worker_while_its_owners_larger_job_waits_for_days():
    backlog = Jobs("alice", 10 * MINUTE_MS, from_ms=1)
    larger, smaller = job("bob", 4, priority=50, from_ms=MINUTE_MS), job("bob", 2, priority=50, from_ms=30 * MINUTE_MS)
    run = played(
        [FOUR, replace(TWO, model="H100")], [long_job("alice", model="A100"), backlog, larger, smaller], hours=1
    )
    assert has_started(run)


class PlaysWhileTraining(Run):
    def _add_stage(self, loop, work_type):
        super()._add_stage(loop, work_type)
        origin = Origin(f"loop-{loop.name}", 2, Purpose.PLAY)
        play = NewItem("selfplay", b"\x80", class_key=f"{loop.name}_2p", requirements=requirements(1), origin=origin)
        for _ in range(2 if work_type == "training" else 0):
            self.leader.do(ops.Add(play))


def test_the_next_rounds_self_play_does_not_go_before_a_training_that_needs_a_stop():
    rounds = Loop("rounds", 6 * MINUTE_MS, training_gpus=2, generation_ms=12 * MINUTE_MS, has_end=True, from_ms=HOUR_MS)
    run = PlaysWhileTraining(World([TWO, TWO], [], [*ENGINES, rounds], 3 * HOUR_MS, MINUTE_MS))
    own = [lease.work_type for lease in run.play().starts if lease.work == rounds]
    assert own[:3] == ["selfplay", "selfplay", "training"]
