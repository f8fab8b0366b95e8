"""A reason's word on who goes first agrees with what the scheduler then does."""

from dataclasses import replace

import pytest

from chaos.sim.scheduling.run import Run, requirements
from chaos.sim.scheduling.worlds import HOUR_MS, MINUTE_MS, Jobs, Loop, Machine, World
from ringraft.problems.work import work_without_workers
from ringraft.scheduling import forecast
from ringraft.scheduling.reasons import standing_of, why_loop_waits
from ringraft.state import commands as ops
from ringraft.state.model import NewItem
from ringraft.state.records import CAMPAIGN_SOURCE
from ringraft.state.training import declaration
from tests.scheduling.test_combinations import ENGINES, FOUR, TWO, campaign, job, long_job, played, quota, why

MIXED = Machine(4, "A100,H100")


def view(run):
    return run.leader.scheduler.view(run.leader.tables, run.now_ms)


def run_until(world, at_ms):
    """Return the last job's reason at that time, and the run after its end."""
    run, reasons = Run(world), []
    run.play(lambda: run.now_ms == at_ms and reasons.append(why(run)))
    return reasons[-1], run


def test_nobody_goes_first_if_the_next_end_leaves_room_for_both():
    jobs = (Jobs("bob", HOUR_MS, count=1, cpus=16), job("alice", cpus=1, from_ms=1), job("bob", cpus=2, from_ms=2))
    reason, run = run_until(World((FOUR,), jobs, (), 2 * HOUR_MS), 10 * MINUTE_MS)
    assert "first" not in reason
    assert len({lease.start_ms for lease in run.history.starts[1:]}) == 1


def test_a_job_is_told_of_the_end_that_it_gets_on_a_reserved_worker():
    running = (long_job("eve", model="A100"), Jobs("dave", HOUR_MS, model="H100", count=2))
    jobs = (*running, job("bob", 2, model="A100", from_ms=1), job("dave", priority=50, from_ms=2))
    reason, run = run_until(World((MIXED,), jobs, (), 2 * HOUR_MS), 10 * MINUTE_MS)
    assert "w1 is reserved for" in reason and "it can also get its turn when work ends on w1" in reason
    assert "first" not in reason
    assert run.history.starts[-1].work == jobs[-1]


def test_a_job_is_told_what_keeps_it_from_the_model_that_is_not_reserved():
    on_h100 = replace(campaign(50), order=replace(campaign(50).order, requirements=requirements(1, "H100")))
    running = (long_job("eve", model="A100"), long_job("alice", model="H100"))
    jobs = (*running, job("bob", 2, model="A100", from_ms=2), job("alice", from_ms=20 * MINUTE_MS))
    run = played([MIXED], jobs, [replace(ENGINES[0], model="V100")], later_commands=((1, on_h100),), hours=0.5)
    assert "; on the other model of GPU, no engine is stopped for it" in why(run)


def test_a_loop_at_its_quota_waits_for_a_lease():
    run = played([FOUR], [long_job("admin")], [replace(ENGINES[0], from_ms=1)], quota("", 1), hours=0.3)
    assert why_loop_waits(view(run), "loop-game").startswith("its selfplay waits for a lease: ")
    assert f"which runs {run.history.starts[0].work_id};" in why_loop_waits(view(run), "loop-game")


@pytest.mark.parametrize("hours", [0.5, 1.5, 3])
def test_a_forecast_changes_nothing_and_makes_few_passes(hours):
    jobs = [Jobs(owner, HOUR_MS, gpus) for owner in "abc" for gpus in (0, 0.5, 1, 2)]
    run = played([TWO] * 8, jobs, ENGINES, hours=hours)
    memory, snapshot = run.leader.scheduler.memory, view(run)
    before = memory.ledger.to_record(), memory.reservations, dict(memory.contacts.claims), list(snapshot.holds)
    for work_id in run.waiting:
        standing_of(snapshot, run.leader.tables.items[work_id])
    assert before == (memory.ledger.to_record(), memory.reservations, memory.contacts.claims, snapshot.holds)
    assert 0 < len(snapshot.trials) <= forecast.TRIALS_MAX


def test_a_gang_is_not_told_to_add_slots_while_another_worker_lacks_a_gpu():
    running = [long_job("alice", model="A100"), long_job("alice", model="H100")]
    run = played([Machine(1), Machine(2, "H100", slots=1)], [*running, job("bob", members=2)], hours=2)
    assert "worker.slots" not in why(run)
    assert all(lease.work_id in why(run) for lease in run.history.starts)


def test_a_gang_with_a_target_node_is_not_told_to_start_more_workers():
    gang = NewItem("job", b"\x80", "gang", target_node="w1", gang_size=2, gang_timeout_ms=MINUTE_MS)
    run = played([TWO, TWO], [], (), ops.Add(gang), hours=0.1)
    assert "add it again without a target_node" in run.leader.why("gang")


def test_a_loop_names_the_unhealthy_worker_that_it_needs():
    running = [long_job("alice", model="A100"), long_job("alice", model="H100")]
    run = played([Machine(1), Machine(1, "H100")], running, [replace(ENGINES[0], model="H100", from_ms=1)], hours=0.1)
    run.leader.scheduler.run(run.leader.tables, run.now_ms, closed=["w1", "w2"])
    assert "(unhealthy or shutting down: w2;" in why_loop_waits(view(run), "loop-game")


def test_a_gang_beyond_its_quota_is_told_that_others_can_start_on_its_workers():
    gang, other = job("alice", 2, members=2, priority=50, from_ms=1), long_job("bob", from_ms=HOUR_MS)
    jobs = (long_job("alice", 0), gang, job("alice", priority=50, from_ms=2), other)
    run, reasons = Run(World((TWO, TWO), jobs, (), 2 * HOUR_MS, commands=(quota("alice", 2),))), set()
    run.play(lambda: reasons.update(run.leader.why(one) for one, work in run.waiting.items() if work is gang))
    reserved = [one for one in reasons if "reserved for it" in one]
    assert reserved and all("other submitters' work can still start there" in one for one in reserved)
    assert run.history.starts[-1].work == other


def test_a_gang_is_told_of_the_loop_that_gets_one_of_its_workers():
    jobs = (long_job("carol", members=2), job("carol", members=2, from_ms=2))
    run = played([Machine(1), Machine(1, "H100")], jobs, [replace(ENGINES[0], model="A100", from_ms=1)], hours=2)
    assert "admin goes first" in why(run)


def test_a_loop_is_told_of_its_turn_and_not_of_an_urgent_campaign_on_other_gpus():
    def on(model, priority):
        return replace(campaign(priority), order=replace(campaign(priority).order, requirements=requirements(1, model)))

    campaigns = (1, on("H100", 90)), (1, on("A100", 50))
    run = Run(World((Machine(1, "H100"), Machine(1)), (), tuple(ENGINES), 6 * HOUR_MS, later_commands=campaigns))
    reasons = set()
    run.play(lambda: run.now_ms > HOUR_MS and reasons.add(why_loop_waits(view(run), "loop-game")))
    assert None in reasons and len(reasons) > 1
    assert all("the turn of campaign c50" in reason for reason in reasons - {None})


@pytest.mark.parametrize("has_checkpoints", [False, True])
def test_a_higher_priority_is_advised_only_if_it_would_make_room(has_checkpoints):
    running = [
        long_job("bob", priority=10, has_checkpoints=True),
        long_job("eve", priority=40, has_checkpoints=has_checkpoints),
    ]
    run = played([TWO], [*running, job("alice", 2, priority=50)], hours=2, preempt_margin=20)
    assert "it preempts only" in why(run)
    assert ("ringraft work priority" in why(run)) == has_checkpoints


def test_an_urgent_job_is_told_which_less_urgent_job_has_no_checkpoint():
    running = [long_job("bob", priority=10, has_checkpoints=True), long_job("eve", priority=10)]
    run = played([TWO], [*running, job("alice", 2)], hours=2, preempt_margin=20)
    [unsaved] = [lease.work_id for lease in run.history.starts if lease.owner == "eve"]
    assert f"; no checkpoint is stored for {unsaved})" in why(run)


def test_a_cpu_job_at_a_quota_is_not_told_of_a_loop_that_has_no_lease():
    jobs = [long_job("admin", members=2), job("admin", 0, priority=80)]
    run = played([TWO, TWO], jobs, [replace(ENGINES[0], from_ms=1)], quota("", 2), hours=1.5)
    assert "wait for one to end" in why(run) and "loop-game" not in why(run)


@pytest.mark.parametrize("priority", [10, 80])
def test_a_cpu_job_is_told_of_the_loop_with_its_lease_only_if_it_is_less_urgent(priority):
    cpu_job = job("admin", 0, priority=priority, from_ms=MINUTE_MS)
    run = played([TWO], [cpu_job], [Loop("game")], quota("", 1), hours=0.1)
    assert ("loop-game gives up one only" in why(run)) == (priority == 10)


def test_a_lease_that_is_not_free_yet_is_not_said_to_be_kept_for_a_less_urgent_job():
    jobs = [Jobs("admin", HOUR_MS, priority=90, count=3), job("admin", 0, priority=80, from_ms=1)]
    run = played([TWO], jobs, [replace(ENGINES[0], from_ms=1)], quota("", 1), hours=0.3)
    assert "kept for" not in why_loop_waits(view(run), "loop-game")


@pytest.mark.parametrize("gpus", [1, 2])
def test_a_higher_limit_is_advised_only_if_the_resources_are_free(gpus):
    limit = ops.SetNodeLimits((("*", "job", 1),))
    run = played([TWO], [long_job("bob"), job("alice", gpus)], (), limit, hours=2)
    assert "has reached its limit for job" in why(run)
    assert ("raise the limit" in why(run)) == (gpus == 1)
    assert ("too few free resources for it beside job-" in why(run)) == (gpus == 2)


def test_a_reserved_job_is_told_of_the_training_that_gets_its_room():
    loop = replace(ENGINES[0], training_gpus=2, generation_ms=HOUR_MS, from_ms=HOUR_MS)
    in_the_way, further = Jobs("admin", 6 * HOUR_MS, count=1), replace(long_job("bob", 2, from_ms=1), count=2)
    jobs = replace(long_job("admin", model="T4"), count=2), in_the_way, further
    run = Run(World((TWO, TWO, *[Machine(1, "T4")] * 2), jobs, (loop,), 9 * HOUR_MS, 10 * MINUTE_MS))
    reasons = set()
    run.play(lambda: 3 * HOUR_MS < run.now_ms < 4 * HOUR_MS and reasons.add(why(run)))
    assert any(lease.work_type == "training" for lease in run.history.starts) and further in run.waiting.values()
    [reason] = reasons
    assert "reserved for it" in reason and "the next training item of game_2p can get that room first" in reason


def test_above_a_lowered_quota_a_job_is_told_how_many_must_end():
    jobs = [replace(long_job("alice"), count=3), job("alice")]
    run = played([FOUR], jobs, hours=2, later_commands=((1, quota("alice", 1)),))
    assert "a quota of 1 lease, and holds 3: wait for 3 of them to be freed" in why(run)


@pytest.mark.parametrize("priority", [20, 21])
def test_a_job_behind_a_preempted_one_is_told_so_and_passes_it_by_priority(priority):
    saved, urgent = long_job("bob", priority=20, has_checkpoints=True), Jobs("eve", HOUR_MS, priority=80, from_ms=1)
    new = long_job("bob", priority=priority, from_ms=HOUR_MS)
    run = played([TWO], [saved, urgent, new], hours=4, preempt_margin=20)
    waiting = {jobs: work_id for work_id, jobs in run.waiting.items()}
    assert (new in waiting) == (priority == 20)
    if new in waiting:
        assert f"would preempt {waiting[saved]} at once, behind which" in run.leader.why(waiting[new])


def test_a_preempted_job_is_not_told_that_the_shares_put_its_preemptor_first():
    saved = long_job("bob", priority=20, has_checkpoints=True, weight=100)
    run = played([TWO], [saved, Jobs("eve", HOUR_MS, priority=80, from_ms=1)], hours=2, preempt_margin=20)
    reason = run.leader.why(next(work_id for work_id, jobs in run.waiting.items() if jobs == saved))
    assert "would preempt it at once" in reason and "fair-share" not in reason


def test_a_training_behind_a_job_waits_for_a_worker_although_its_engines_have_all_leases():
    loop = replace(ENGINES[0], model="T4", training_model="A100", training_gpus=2, generation_ms=HOUR_MS, from_ms=1)
    run = played([TWO, Machine(2, "T4")], [long_job("bob", model="A100")], [loop], quota("", 2), hours=3)
    assert why_loop_waits(view(run), "loop-game").startswith("its training waits for a worker")


def test_a_held_campaign_is_told_of_the_hold_and_not_of_the_weights():
    later = (1, campaign(50)), (2, ops.HoldCampaigns(True, 500))
    game = ops.AddGame("game", bytes(32), ("random",), (), declaration.encode(declaration.Declaration()))
    run = played([TWO], [Jobs("admin", HOUR_MS)], (), game, hours=3, later_commands=later)
    reason = why_loop_waits(view(run), f"{CAMPAIGN_SOURCE}c50")
    assert "campaign.pending_high" in reason and "weights" not in reason


def test_the_same_items_of_two_submitters_are_one_problem():
    run = played([TWO], [long_job("alice", 4), long_job("bob", 4)], hours=0.1)
    [problem] = work_without_workers(run.leader.tables)
    assert problem.cause.startswith("2 job items cannot run (gpu=4×any)")


def test_a_fraction_is_told_of_the_stop_whose_gpu_it_shares():
    jobs = [job("alice", 0.5, from_ms=HOUR_MS + 1), job("bob", 0.5, from_ms=HOUR_MS + 1)]
    reason, _ = run_until(World((TWO,), jobs, ENGINES, 2 * HOUR_MS, 10 * MINUTE_MS), HOUR_MS + 1)
    assert "what the stops for another item leave over" in reason and "next claim" not in reason


def test_a_job_that_lacks_only_a_slot_is_ready_and_is_told_of_the_free_gpus():
    run = played([Machine(2, slots=2)], [replace(long_job("bob", 0), count=2), job("alice")], hours=1.5)
    work_id, tables = list(run.waiting)[-1], run.leader.tables
    [reason] = run.leader.machine.why(work_id, standing=standing_of(view(run), tables.items[work_id]))["reasons"]
    assert reason["code"] == "Ready" and "GPUs are free on w1, but all slots" in reason["detail"]


def test_a_job_whose_owner_holds_the_share_is_promised_no_turn_at_a_rivals_ends():
    run = played([TWO], [long_job("alice"), Jobs("bob", MINUTE_MS, from_ms=1), job("alice")], hours=1.5)
    reason = run.leader.why(next(work_id for work_id, jobs in run.waiting.items() if jobs.owner == "alice"))
    assert "bob keeps its own places" in reason and "an item of alice to end" in reason
