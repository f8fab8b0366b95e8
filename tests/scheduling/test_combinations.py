"""Quotas, limits, CPUs and preemption together with reservations and engines, on virtual time."""

from dataclasses import replace

import msgpack
import pytest

from chaos.sim.scheduling.run import Run, requirements
from chaos.sim.scheduling.worlds import DAY_MS, HOUR_MS, MINUTE_MS, Jobs, Loop, Machine, World
from ringraft.pools.demand import RunTimes
from ringraft.pools.waiting import Activity, survey
from ringraft.scheduling import engines
from ringraft.scheduling.engines import Engine
from ringraft.scheduling.headroom import Headroom
from ringraft.scheduling.usage import weights_in_force
from ringraft.state import commands as ops
from ringraft.state import invariants
from ringraft.state.model import NewItem
from ringraft.state.queue.scheduling.policy import eligible_workers
from ringraft.state.training import declaration
from ringraft.state.training.campaigns import shape_of
from ringraft.state.waiting.stuck import why_waits
from tests.scheduling.played import (
    BACKLOG,
    CPU_BACKLOG,
    ENGINES,
    FOUR,
    H100,
    ONE,
    TWO,
    campaign,
    count_starts,
    has_started,
    job,
    long_job,
    played,
    quota,
    view,
    why,
)
from tests.wording import Naming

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
    assert has_started(played(*CASES[case], hours=12))


def test_no_engine_is_stopped_for_a_job_that_is_preempted_at_once():
    jobs = [Jobs("alice", DAY_MS, priority=10, has_checkpoints=True), job("bob", count=0)]
    run = played([TWO], jobs, ENGINES, hours=6, report_ms=3 * MINUTE_MS, preempt_margin=20)
    assert min(run.history.preempted_after_ms) > 0


def test_a_submitters_loops_share_the_time_of_its_one_lease():
    loops = [Loop("short", 5 * MINUTE_MS), Loop("long", 30 * MINUTE_MS)]
    used_ms = played([TWO], [], loops, quota("", 1)).history.gpu_ms
    assert min(used_ms[loop] for loop in loops) > 2 * HOUR_MS


@pytest.mark.parametrize("priorities", [(90,), (50, 90), (10, 50)])
def test_a_loop_and_campaigns_with_other_priorities_do_not_stop_each_other_in_a_circle(priorities):
    campaigns = [(number * HOUR_MS, campaign(priority)) for number, priority in enumerate(priorities, 1)]
    stops = played([FOUR], [], ENGINES, later_commands=campaigns).history.stops
    assert stops and max(stop.at_ms for stop in stops) < 3 * HOUR_MS


def missing_slots(run):
    """Return how many slots a pool would rent for each kind of waiting work."""
    tables, activity = run.leader.tables, Activity()
    activity.update(tables, tables.wall_ms)
    return [one.missing(10) for one in survey(Headroom(view(run)), RunTimes(60), activity, {}, (), tables.wall_ms)]


def test_a_pool_lacks_only_those_members_of_a_gang_that_have_no_room():
    jobs = [long_job("alice", model="A100"), long_job("alice", model="H100"), job("bob", members=2)]
    assert missing_slots(played([TWO, H100], jobs, hours=2)) == [1]


def test_no_engine_gives_up_its_lease_for_a_job_that_has_no_room():
    jobs = [long_job("bob", model="H100"), job("admin", model="H100")]
    assert not played([TWO, H100], jobs, [replace(ENGINES[0], from_ms=1)], quota("", 2)).history.stops


def test_a_cpu_job_does_not_get_the_slot_of_an_engine_whose_exit_is_not_yet_reported():
    run = played([Machine(1, slots=2)], [CPU_BACKLOG, job("bob", from_ms=HOUR_MS - 1)], ENGINES, hours=1)
    [engine] = [lease for lease in run.history.starts if lease.is_engine]
    assert run.leader.report(engine.work_id, Engine(1, True, True, True, MINUTE_MS, 2))[0] == "stop"
    assert not run.leader.claim(ops.Claim("w1", None, 1, None, None))


@pytest.mark.parametrize("minutes", [60, 63, 66])
def test_no_engine_takes_back_a_lease_that_was_freed_for_a_gang(minutes):
    loops = [Loop("slow", warm_up_ms=24 * MINUTE_MS), Loop("quick", warm_up_ms=6 * MINUTE_MS, from_ms=1)]
    gang = job("admin", members=2, from_ms=minutes * MINUTE_MS)
    history = played([FOUR, FOUR], [gang], loops, quota("", 3), hours=2).history
    start_ms = next(lease.start_ms for lease in history.starts if lease.work == gang)
    assert sum(gang.from_ms <= stop.at_ms <= start_ms for stop in history.stops) == 2


def test_jobs_that_end_between_two_reports_get_their_share_beside_equal_engines(monkeypatch):
    monkeypatch.setattr("chaos.sim.scheduling.run.ENGINE_ITEM_MS", 0)
    short, loop = Jobs("alice", MINUTE_MS, from_ms=HOUR_MS), Loop("game", warm_up_ms=MINUTE_MS, from_ms=1)
    run = played([Machine(8)], [Jobs("alice", HOUR_MS, count=1), short], [loop], hours=1.2)
    assert len(run.history.stops) in (3, 4)


def test_two_newcomers_leave_the_old_loop_its_share():
    new = replace(ENGINES[0], name="new", from_ms=HOUR_MS + 1)
    run = played([FOUR, FOUR], [job("bob", count=9, from_ms=HOUR_MS + 2)], [*ENGINES, new], hours=1.7)
    assert len(run.history.stops) == 6


def test_a_cpu_job_starts_although_only_a_mix_of_gpu_jobs_leaves_it_no_room():
    jobs = [replace(BACKLOG, cpus=10), replace(BACKLOG, owner="bob", cpus=4), job("eve", 0, cpus=6)]
    assert has_started(played([Machine(2, cpus=16)], jobs))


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


def test_no_engine_starts_between_a_training_and_its_gate():
    loop = replace(ENGINES[0], warm_up_ms=MINUTE_MS, generation_ms=HOUR_MS)
    starts = played([ONE], [], [loop], hours=2, report_ms=MINUTE_MS, upload_ms=10_000).history.starts
    assert [lease.work_type for lease in starts[:3]] == ["selfplay", "training", "evaluation"]


def test_a_training_takes_its_engines_leases_while_its_owners_gang_waits_for_a_job():
    loop = replace(ENGINES[0], training_gpus=2, generation_ms=4 * HOUR_MS, from_ms=1)
    jobs = [replace(long_job("alice", 2), priority=90), job("admin", members=2)]
    run = played([TWO, TWO], jobs, [loop], quota("", 2), hours=4)
    assert any(lease.work_type == "training" for lease in run.history.starts) and not has_started(run)
    assert "no room is made for it beyond the quota" not in why(run)


def test_a_loop_for_one_model_gets_turns_although_its_owners_other_loop_fills_the_share():
    loops = [replace(ENGINES[0], name=model.lower(), model=model) for model in ("A100", "H100")]
    run = played([ONE, H100], [replace(BACKLOG, model="H100")], loops, hours=10)
    assert run.history.gpu_ms[loops[1]] > HOUR_MS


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


def test_a_lowered_quota_stops_one_engine_of_each_loop():
    loops = [ENGINES[0], replace(ENGINES[0], name="later", from_ms=10 * MINUTE_MS)]
    stops = played([FOUR], [], loops, hours=2, later_commands=((HOUR_MS // 2, quota("", 2)),)).history.stops
    assert sorted(stop.engine.work.name for stop in stops if stop.at_ms >= HOUR_MS // 2) == ["game", "later"]


def test_a_large_job_gets_its_turn_although_its_owners_engines_never_end():
    jobs = [Jobs("alice", 10 * MINUTE_MS, from_ms=1), Jobs("admin", 10 * MINUTE_MS, 4, from_ms=HOUR_MS)]
    history = played([FOUR], jobs, [Loop("game", warm_up_ms=MINUTE_MS)], hours=12, report_ms=2 * MINUTE_MS).history
    assert next(lease.start_ms for lease in history.starts if lease.work == jobs[1]) < 1.5 * HOUR_MS
    assert 0.45 < history.gpu_ms[jobs[0]] / sum(history.gpu_ms.values()) < 0.55


def test_jobs_take_the_gpus_of_a_paused_loop_and_stop_no_other():
    loops = [ENGINES[0], replace(ENGINES[0], name="young", from_ms=50 * MINUTE_MS)]
    jobs, pause = Jobs("alice", DAY_MS, from_ms=HOUR_MS + 2), (HOUR_MS + 1, ops.ControlLoop("loop-game", "pause"))
    run = played([FOUR], [jobs], loops, hours=2, later_commands=(pause,))
    assert count_starts(run, jobs) == 2 and {stop.engine.work.name for stop in run.history.stops} == {"game"}


def test_a_paused_loop_gives_up_the_leases_beyond_a_quota():
    later = [(HOUR_MS + 1, op) for op in (quota("", 2), ops.ControlLoop("loop-game", "pause"))]
    loops = [*ENGINES, replace(ENGINES[0], name="other")]
    run = played([FOUR], [], loops, hours=2, later_commands=later, exit_ms=10 * MINUTE_MS)
    assert [stop.engine.work.name for stop in run.history.stops] == ["game", "game"]


LOW_JOBS = Jobs("alice", 9 * DAY_MS, priority=20, has_checkpoints=True, from_ms=20 * MINUTE_MS)


def test_a_backlog_of_such_jobs_leaves_the_engines_their_share():
    run = played([FOUR], [LOW_JOBS, job("alice", 4, count=0)], ENGINES, hours=24, preempt_margin=20)
    assert run.history.gpu_ms[ENGINES[0]] > 0.45 * 4 * DAY_MS


@pytest.mark.parametrize(("model", "missing"), [("H100", [1]), ("A100", [])])
def test_a_pool_rents_at_a_quota_that_engines_fill_only_for_what_no_worker_can_run(model, missing):
    jobs = [job("admin", model=model, count=5)]
    assert missing_slots(played([FOUR], jobs, ENGINES, quota("", 2), hours=1.5)) == missing


@pytest.mark.parametrize(("owner", "missing"), [("bob", [1]), ("admin", [])])
def test_a_pool_rents_at_a_quota_for_a_job_that_waits_for_another_submitters_room(owner, missing):
    jobs = [long_job(owner, model="H100", from_ms=1), job("admin", model="H100")]
    run = played([FOUR, H100], jobs, [replace(ENGINES[0], model="A100")], quota("", 2), hours=2)
    assert f"job-9 of {owner}" in why(run) and missing_slots(run) == missing


def test_a_pool_rents_nothing_for_an_item_whose_lease_is_kept_for_an_earlier_one():
    jobs = [long_job("bob"), job("alice", model="A100"), job("alice", model="H100", priority=10)]
    run = played([ONE, H100], [replace(jobs[0], model="A100"), *jobs[1:]], (), quota("alice", 1), hours=2)
    first, later = (run.leader.tables.items[work_id].spec.shape for work_id in run.waiting)
    headroom = Headroom(view(run))
    assert (headroom.slots_for(first), headroom.slots_for(later)) == (1, 0)
    assert headroom.why_none(later) == Naming("quota of alice", f"next lease goes to {next(iter(run.waiting))}")


def test_a_pool_rents_nothing_for_a_training_that_is_kept_for_its_trainer():
    run, reasons = Run(World([ONE, ONE], [], [Loop("game", generation_ms=HOUR_MS)], 4 * HOUR_MS)), []

    def watch():
        for decision in (plan := view(run)).decisions:
            if decision.is_on_trainer and decision.awaits:
                headroom, shape = Headroom(plan), decision.item.queue.key.shape
                assert not headroom.slots_for(shape)
                reasons.append(headroom.why_none(shape))

    run.play(watch)
    assert reasons[0] == Naming("training", "has the files") and "add a worker" not in reasons[0]


def test_a_pool_rents_nothing_for_the_lease_that_is_free_between_two_items():
    run = played([FOUR], [Jobs("alice", DAY_MS, from_ms=1)], (), quota("alice", 2), hours=1)
    run.leader.do(ops.Complete(run.history.starts[0].work_id, run.history.starts[0].token))
    assert not any(missing_slots(run))


@pytest.mark.parametrize(
    ("command", "stops"),
    [(ops.Tick(), 0), (quota("", 1), 1), (ops.DrainNode("w1"), 2), (ops.ControlLoop("loop-game", "pause"), 2)],
)
def test_a_quota_a_drain_and_a_pause_stop_engines_within_their_items(command, stops):
    run = played([TWO], [], [replace(ENGINES[0], has_end=True, generation_ms=HOUR_MS)], hours=0.01)
    run.leader.do(command)
    early = Engine(1, False, True, True, MINUTE_MS, 6, is_early=True)
    assert sum(run.leader.report(lease.work_id, early)[0] == "stop" for lease in run.history.starts) == stops


def test_nothing_is_stopped_on_a_worker_that_has_stopped_claiming():
    leader = played([ONE], [job("alice", from_ms=HOUR_MS - 1)], ENGINES, hours=1).leader
    assert leader.scheduler.reserved_workers == {"w1"}
    leader.scheduler.run(leader.tables, leader.now_ms, closed=["w1"])
    assert not leader.scheduler.reserved_workers


@pytest.mark.parametrize("has_job", [True, False])
def test_at_a_quota_a_pool_may_rent_for_a_training_only_if_a_job_is_in_its_way(has_job):
    loop = replace(ENGINES[0], model="A100", training_model="H100", generation_ms=HOUR_MS)
    run = played([TWO, H100], [long_job("bob", model="H100")] * has_job, [loop], quota("", 2), hours=9)
    training = shape_of(run.leader.tables, run.leader.tables.loops["loop-game"].order.train)
    assert Headroom(view(run)).slots_for(training) == int(has_job)


@pytest.mark.parametrize("large", [Jobs("alice", 4 * MINUTE_MS, cpus=8), Loop("items", play_cpus=8)])
def test_short_items_that_need_the_cpus_of_several_engines_do_not_keep_them_restarting(large):
    small, large = Loop("game", warm_up_ms=5 * MINUTE_MS, play_cpus=2), replace(large, from_ms=10 * MINUTE_MS)
    jobs, loops = ([large], [small]) if isinstance(large, Jobs) else ([], [small, large])
    history = played([FOUR], jobs, loops, hours=10, report_ms=5 * MINUTE_MS).history
    lost_ms = sum(stop.lost_ms for stop in history.stops)
    assert lost_ms < 0.05 * sum(history.gpu_ms.values())
    assert history.gpu_ms[large] + lost_ms > 0.4 * sum(history.gpu_ms.values())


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


def backlog(owner, minutes, members=1):
    return Jobs(owner, minutes * MINUTE_MS, members=members, from_ms=MINUTE_MS)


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
    leader.keep_up()
    leader.now_ms += MINUTE_MS
    leader.keep_up()
    [training] = (name for name in leases if leader.tables.items[name].spec.new.work_type == "training")
    leader.do(ops.Complete(training, leases[training], msgpack.packb({"model": "1" * 64})))
    snapshot = leader.scheduler.view(leader.tables, leader.now_ms).snapshot
    assert [queue.key.shape.work_type for queue in snapshot.queues] == ["selfplay"]
    weights = [weights_in_force(snapshot)["gpu", "", f"{name}/game_2p"] for name in ("selfplay", "training")]
    assert weights == pytest.approx([4 / 3, 2 / 3])


def test_a_preempted_gang_does_not_resume_where_one_member_would_be_preempted_again():
    gang = long_job("alice", members=2, priority=20, has_checkpoints=True)
    urgent = Jobs("bob", HOUR_MS, model="H100", priority=80, from_ms=HOUR_MS)
    run = played([ONE, H100], [gang, urgent], hours=8, preempt_margin=20)
    assert len(run.history.preempted_after_ms) == 1


def test_at_a_quota_a_gang_does_not_wait_for_a_cpu_job_that_may_stop_no_engine():
    jobs = [job("admin", 0, priority=50), job("admin", members=2, priority=50, from_ms=HOUR_MS + 1)]
    assert has_started(played([TWO, TWO], jobs, ENGINES, quota("", 2), hours=1.3))


def test_at_a_quota_an_engines_lease_goes_to_the_older_of_two_jobs():
    older, later = job("admin", 0.5, count=2, priority=50), job("admin", priority=50, from_ms=HOUR_MS + 15 * MINUTE_MS)
    run = played([FOUR], [older, later], ENGINES, quota("", 2), hours=9)
    assert [lease.work for lease in run.history.starts if lease.work in (older, later)] == [older, older, later]


def test_a_preempted_job_does_not_resume_in_room_that_urgent_jobs_are_about_to_fill():
    low = Jobs("bob", 9 * HOUR_MS, count=1, has_checkpoints=True)
    whole, small = job("alice", 4, from_ms=MINUTE_MS), job("alice", count=4, from_ms=30 * MINUTE_MS)
    run = played([FOUR], [low, whole, small], hours=2, preempt_margin=20)
    assert len(run.history.preempted_after_ms) == 1


def test_queued_self_play_does_not_pass_a_campaign_with_the_priority_of_the_item_before_it():
    play = NewItem("selfplay", b"\x80", class_key="game_2p", requirements=requirements(1))
    adds = [ops.Add(replace(play, work_id=f"p{one}", priority=one, group=f"g{one}")) for one in (20, 95)]
    later = [(1, campaign(80)), *((HOUR_MS, add) for add in adds)]
    started = {lease.work_id for lease in played([FOUR], [], ENGINES, later_commands=later).history.starts}
    assert "p95" in started and "p20" not in started


@pytest.mark.parametrize("gpus", [0, 4])
def test_a_job_on_a_worker_that_is_down_is_not_charged(gpus):
    lost = long_job("alice", gpus, cpus=16)
    backlogs = [Jobs(owner, MINUTE_MS, min(gpus, 1), from_ms=2) for owner in ("alice", "bob")]
    down = ((1, ops.NodeStatus("w1", 1, False)),)
    run = Run(World([FOUR, Machine(1, slots=1)], [lost, *backlogs], (), HOUR_MS, later_commands=down))
    run.play(lambda: run.now_ms and run.machines.pop("w1", None))
    starts = [sum(lease.work == one and lease.worker == "w2" for lease in run.history.starts) for one in backlogs]
    assert starts[0] == pytest.approx(starts[1], abs=3)


@pytest.mark.parametrize("names", [("alice", "bob"), ("bob", "alice")])
def test_of_two_newcomers_that_are_first_seen_together_the_older_item_goes_first(names):
    jobs = long_job(names[0], 2, from_ms=HOUR_MS), long_job(names[1], from_ms=HOUR_MS)
    assert [lease.work for lease in played([Machine(2)], jobs, hours=2).history.starts] == [jobs[0]]


def wait_of_first_training_ms(run):
    due_ms = []

    def note_due():
        waiting = run.leader.scheduler.memory.waiting_since_ms
        due_ms.extend(since_ms for key, since_ms in waiting.items() if key.shape.work_type == "training")

    return next(one.start_ms for one in run.play(note_due).starts if one.work_type == "training") - due_ms[0]


def test_a_training_is_not_passed_for_ever_by_its_loops_only_item_of_self_play():
    loops = (Loop("game", training_gpus=2, generation_ms=HOUR_MS), Loop("other", warm_up_ms=MINUTE_MS))
    assert wait_of_first_training_ms(Run(World((Machine(2),), (), loops, 3 * HOUR_MS))) < 20 * MINUTE_MS
