"""The scheduler's promises on virtual time: in known cases, on drawn fleets, and with each rule broken."""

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
from ringraft.scheduling import plan, reasons
from ringraft.scheduling.ledger import Ledger

ENGINE = Loop("game", warm_up_ms=40 * MINUTE_MS)
ONE, FOUR = Machine(1), Machine(4)
REPORT_MS = 10 * MINUTE_MS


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
        (Ledger, "debt_ms", lambda *_: 0),
    ),
    Promise.STARTS: (
        world([FOUR] * 2, [Jobs("sweep", HOUR_MS), urgent(4, 2)], hours=12),
        (plan, "_reserve", lambda *_: None),
    ),
    Promise.STOPS: (
        world([Machine(4, slots=4), Machine(0, slots=1)], [Jobs("sweep", HOUR_MS, 0, from_ms=HOUR_MS)], [ENGINE]),
        (plan._Pass, "_may_take", lambda _, item, *__: not item.queue.key.source),
    ),
    Promise.NO_IDLE_GPU: (BLOCKED, (plan, "_rooms_for", lambda worker, _: (worker.soon, worker.later or worker.soon))),
    Promise.PAYS: (
        world([ONE], [Jobs("trickle", 1000, every_ms=30 * MINUTE_MS)], [ENGINE], hours=16),
        (Ledger, "charge", lambda *_: None),
    ),
    Promise.REASON: (BLOCKED, (reasons, "explain", lambda *_, **__: "it starts at the next claim")),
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


@pytest.mark.long
@pytest.mark.parametrize("machines", [1, 3, 4])
@pytest.mark.parametrize(("first", "gpus"), ROWS)
def test_two_submitters_get_half_of_a_day_each(first, gpus, machines):
    assert 45 <= measure_shares(first, gpus, machines, seed=0)["first_percent"] <= 55


DRAWS = {
    "plain": lambda seed: draw(seed, machines_max=2),
    "rounds": lambda seed: with_rounds(draw(seed, machines_max=2)),
    "combined": draw_combined,
    "engine sizes": lambda seed: with_engine_sizes(draw_combined(seed), seed),
    "engine CPUs": lambda seed: with_engine_cpus(draw_combined(seed), seed),
    "two models": lambda seed: with_mixed_workers(draw_combined(seed, machines_max=2), seed),
}


@pytest.mark.long
@pytest.mark.parametrize("kind", DRAWS)
def test_few_drawn_worlds_come_out_badly(kind):
    """An overcommitted worker or an exceeded quota fails in any world."""
    broken = {seed: found for seed in range(20) if (found := Checker(DRAWS[kind](seed), seed).check())}
    assert len(broken) <= 4, broken
