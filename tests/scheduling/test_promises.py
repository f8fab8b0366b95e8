"""The scheduler's six promises on virtual time: in known cases, on drawn fleets, and with each rule broken."""

from dataclasses import replace

import pytest

from bench.scheduler import ROWS, measure_shares
from chaos.sim.scheduling.promises import Checker, Promise
from chaos.sim.scheduling.worlds import (
    DAY_MS,
    HOUR_MS,
    MINUTE_MS,
    Jobs,
    Loop,
    Machine,
    World,
    draw,
    draw_combined,
    with_engine_cpus,
    with_engine_sizes,
    with_mixed_workers,
    with_rounds,
)
from ringraft.scheduling import backfill, plan, reasons
from ringraft.scheduling.shares import Harm, Shares
from ringraft.scheduling.usage import Ledger
from ringraft.state.commands import SetShares

ENGINE = Loop("game", warm_up_ms=40 * MINUTE_MS)
ONE, FOUR = Machine(1), Machine(4)
REPORT_MS = 10 * MINUTE_MS
COMBINED_SEEDS = [1, 20, 48, 50, 52, 60, 71, 75, 84, 114, 126, 168, 199, 205, 303, 304, 375, 376]
COMBINED_SEEDS += [6001, 6023, 7005, 7019, 7029, 8033, 8218, 11005, 31033, 41012, 60008, 60064, 60065, 63045, 63054]
COMBINED_SEEDS += [73030, 73126, 76001, 96008, 96016, 96036, 98015]
ENGINE_SIZE_SEEDS = [9079, 12011, 42011, 61014, 61019, 62003, 62054, 62057, 77026, 78065, 83022, 202019, 203017]
ENGINE_SIZE_SEEDS += [500034]


def world(machines, jobs=(), loops=(), hours=4):
    return World(tuple(machines), tuple(jobs), tuple(loops), hours * HOUR_MS, REPORT_MS)


def urgent(gpus=1, members=1, owner="guest", run_ms=1000):
    return Jobs(owner, run_ms, gpus, members, priority=100, count=1, from_ms=HOUR_MS)


def played(world):
    checker = Checker(world)
    assert checker.check() == {}
    return checker.run.history


def wait_ms(history, jobs):
    return next(lease.start_ms for lease in history.starts if lease.work == jobs) - jobs.from_ms


BLOCKED = world(
    [FOUR],
    [Jobs("long", DAY_MS, count=1), replace(urgent(4), from_ms=1)],
    [replace(ENGINE, generation_ms=3 * HOUR_MS, from_ms=2)],
)
CASES = {
    Promise.SHARES: (
        world([ONE], [Jobs("short", 20 * MINUTE_MS), Jobs("long", 2 * HOUR_MS)], hours=16),
        (Ledger, "_advance_leads", lambda *_: None),
    ),
    Promise.STARTS: (
        world([FOUR] * 2, [Jobs("sweep", HOUR_MS), urgent(4, 2)], hours=12),
        (plan._Planner, "_protect", lambda *_: False),
    ),
    Promise.STOPS: (
        world([Machine(4, slots=4), Machine(0, slots=1)], [Jobs("sweep", HOUR_MS, 0, from_ms=HOUR_MS)], [ENGINE]),
        (Shares, "harm_of_stop", lambda _, queue, victim, **__: None if queue.key.source else Harm.NONE),
    ),
    Promise.NO_IDLE_GPU: (BLOCKED, (backfill, "_may_pass", lambda *_: False)),
    Promise.PAYS: (
        world([ONE], [Jobs("trickle", 1000, every_ms=30 * MINUTE_MS)], [ENGINE], hours=16),
        (Ledger, "note_stop", lambda *_: None),
    ),
    Promise.REASON: (BLOCKED, (reasons, "why_waits", lambda *_: "it starts at the next claim")),
}


@pytest.mark.parametrize("promise", Promise, ids=lambda promise: promise.name)
def test_a_promise_holds_and_fails_without_its_rule(promise, monkeypatch):
    case, patch = CASES[promise]
    played(case)
    monkeypatch.setattr(*patch)
    assert promise in Checker(case).check()


@pytest.mark.parametrize(
    ("machines", "job", "stops"), [([ONE], urgent(), 1), ([ONE] * 4, urgent(1, 3), 3), ([FOUR], urgent(2), 2)]
)
def test_one_job_starts_at_the_next_reports_and_stops_only_what_it_needs(machines, job, stops):
    history = played(world(machines, [job], [ENGINE], hours=2))
    assert wait_ms(history, job) <= REPORT_MS and len(history.stops) == stops


def test_the_youngest_engine_is_stopped():
    first = Jobs("first", 55 * MINUTE_MS, count=1)
    job = replace(urgent(), from_ms=70 * MINUTE_MS)
    [stop] = played(world([ONE] * 3, [first, job], [ENGINE], hours=2)).stops
    assert stop.engine.start_ms > 0


def test_a_loop_trains_on_a_worker_that_is_held_for_a_large_job():
    history = played(BLOCKED)
    assert {"training", "evaluation"} <= {lease.work_type for lease in history.starts}
    assert not any("job-" in stop.why for stop in history.stops)


@pytest.mark.parametrize("warm_up_ms", [0, 10 * MINUTE_MS], ids=["items", "engines"])
def test_a_new_sweep_gets_its_half_soon_and_no_more(warm_up_ms):
    sweep = Jobs("sweep", DAY_MS, from_ms=2 * HOUR_MS)
    history = played(world([FOUR], [sweep], [Loop("game", 20 * MINUTE_MS, warm_up_ms)]))
    starts_ms = [lease.start_ms - sweep.from_ms for lease in history.starts if lease.work == sweep]
    assert len(starts_ms) == 2 and max(starts_ms) <= 24 * MINUTE_MS


def test_engines_do_not_stop_each_other_while_they_wait_behind_fractions():
    loops = [replace(ENGINE, name=name, from_ms=1) for name in "ab"]
    assert len(played(world([FOUR], [Jobs("halves", HOUR_MS, 0.5)], loops)).stops) <= 1


@pytest.mark.parametrize("slots", [4, 7, 10])
def test_fractions_leave_a_loop_the_slots_for_its_half(slots):
    quarters = Jobs("quarters", DAY_MS, 0.25, from_ms=HOUR_MS)
    history = played(world([Machine(4, slots=slots)], [quarters], [ENGINE]))
    assert len(history.stops) == 2 and sum(lease.work == quarters for lease in history.starts) == slots - 2


@pytest.mark.long
@pytest.mark.parametrize("machines", [1, 3, 4])
@pytest.mark.parametrize(("first", "gpus"), ROWS)
def test_two_submitters_get_half_of_a_day_each(first, gpus, machines):
    assert 45 <= measure_shares(first, gpus, machines, seed=0)["first_percent"] <= 55


@pytest.mark.long
@pytest.mark.parametrize("seed", range(40))
def test_the_promises_hold_on_drawn_fleets(seed):
    assert Checker(draw(seed, machines_max=2), seed).check() == {}


@pytest.mark.long
@pytest.mark.parametrize("seed", COMBINED_SEEDS)
def test_the_promises_hold_where_features_meet(seed):
    assert Checker(draw_combined(seed), seed).check() == {}


@pytest.mark.long
@pytest.mark.parametrize("seed", ENGINE_SIZE_SEEDS)
def test_the_promises_hold_with_engines_of_other_sizes(seed):
    assert Checker(with_engine_sizes(draw_combined(seed), seed), seed).check() == {}


@pytest.mark.long
@pytest.mark.parametrize(
    "seed",
    [
        *range(82000, 82006),
        83120,
        91029,
        92001,
        92011,
        92017,
        93004,
        94001,
        96037,
        300002,
        700006,
        700008,
        800000,
        995011,
    ],
)
def test_the_promises_hold_where_engines_run_out_of_cpus(seed):
    assert Checker(with_engine_cpus(draw_combined(seed), seed), seed).check() == {}


@pytest.mark.long
@pytest.mark.parametrize("seed", [*range(600000, 600006), 600020, 990017])
def test_the_promises_hold_on_workers_with_two_gpu_models(seed):
    assert Checker(with_mixed_workers(draw_combined(seed, machines_max=2), seed), seed).check() == {}


@pytest.mark.long
@pytest.mark.parametrize(("seed", "leases"), [(80006, 3), (80019, 3), (80060, 3), (80207, 2)])
def test_the_promises_hold_for_loops_at_a_quota(seed, leases):
    drawn = replace(with_engine_sizes(draw_combined(seed), seed), commands=(SetShares((("", "leases", leases),)),))
    assert Checker(drawn, seed).check() == {}


def test_cpu_jobs_beside_a_loop_do_not_starve_gpu_jobs_that_need_their_cpus():
    assert Checker(draw_combined(85023), 85023).check() == {}


@pytest.mark.long
def test_a_gang_keeps_its_stops_between_two_claims_of_its_free_worker():
    assert Checker(draw(50004, machines_max=3), 50004).check() == {}


@pytest.mark.long
def test_an_engine_that_jobs_keep_stopping_catches_up_with_its_owners_other_loop():
    assert Checker(draw(7004, machines_max=50), 7004).check() == {}


@pytest.mark.long
@pytest.mark.parametrize("seed", [seed for seed in range(20) if draw(seed, machines_max=2).loops])
def test_the_promises_hold_beside_a_loop_with_an_end(seed):
    assert Checker(with_rounds(draw(seed, machines_max=2)), seed).check() == {}


@pytest.mark.long
@pytest.mark.parametrize("seed", [9027, 31051])
def test_a_gang_starts_soon_although_leftover_gpus_have_put_its_owner_ahead(seed):
    assert Checker(draw(seed, machines_max=12), seed).check() == {}


@pytest.mark.parametrize("seed", [9218, 9282, 9458])
def test_a_lead_from_long_jobs_or_from_an_odd_gpu_is_evened_out(seed):
    assert Checker(draw(seed, machines_max=6), seed).check() == {}


@pytest.mark.long
@pytest.mark.parametrize("seed", [9456, 9484, 20158])
def test_jobs_for_whole_machines_get_their_share_beside_gangs_and_small_jobs(seed):
    assert Checker(draw(seed, machines_max=6), seed).check() == {}


@pytest.mark.long
def test_engines_that_short_jobs_keep_stopping_get_the_odd_gpu_once_they_are_owed_one_turn():
    assert Checker(draw(90024, machines_max=2), 90024).check() == {}


def test_large_jobs_do_not_starve_loops_by_the_room_that_their_engines_leave_over():
    assert Checker(with_engine_cpus(draw_combined(91005), 91005), 91005).check() == {}


def test_a_reserved_job_whose_lease_is_kept_for_a_training_is_not_said_to_be_next():
    assert Checker(with_engine_sizes(draw_combined(91022), 91022), 91022).check() == {}


def test_an_item_whose_stops_have_begun_stops_the_further_engines_that_it_needs_there():
    assert Checker(with_engine_sizes(draw_combined(970000), 970000), 970000).check() == {}


def test_no_engine_fills_the_wait_of_a_reservation_that_is_about_to_move():
    assert Checker(draw_combined(970009), 970009).check() == {}


def test_an_engine_that_had_its_own_turn_is_not_stopped_with_the_backfill_that_starts_beside_it():
    assert Checker(with_engine_cpus(draw_combined(990014), 990014), 990014).check() == {}


def test_a_claim_gets_the_item_for_which_a_pass_has_reserved_the_gpu_beside_a_cpu_job():
    assert Checker(draw_combined(991003), 991003).check() == {}


def test_a_new_owners_fraction_gets_the_last_slot_beside_a_gpu_that_the_loop_cannot_use():
    assert Checker(with_engine_sizes(draw_combined(980011), 980011), 980011).check() == {}


def test_a_fraction_gets_free_room_on_a_reserved_worker_if_it_could_stop_an_engine_there():
    jobs = (Jobs("a", 5 * MINUTE_MS, from_ms=10 * MINUTE_MS), Jobs("b", 3 * MINUTE_MS, 0.5, from_ms=15 * MINUTE_MS))
    loop = Loop("game", warm_up_ms=3 * MINUTE_MS, play_gpus=0.5)
    assert Checker(World((FOUR,), jobs, (loop,), 2 * HOUR_MS, 3 * MINUTE_MS), 7).check() == {}


@pytest.mark.parametrize("seed", [800101, 800111])
def test_gangs_for_other_workers_do_not_reserve_for_each_other_without_end(seed):
    assert Checker(draw(seed, machines_max=3), seed).check() == {}
