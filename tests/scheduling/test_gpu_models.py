"""Reservations and turns where work needs certain models of GPU."""

from dataclasses import replace

from chaos.sim.scheduling.worlds import HOUR_MS, MINUTE_MS, Jobs, Loop, Machine
from tests.scheduling.played import (
    ENGINES,
    long_job,
    played,
    why,
)

MIXED = Machine(3, "A100,H100,H100")
ON_BOTH_MODELS = [long_job("alice", 0.25, model="H100"), long_job("alice", 0.5, model="A100")]


def leases_of(run, work):
    return [lease for lease in run.history.starts if lease.work == work]


def test_a_job_for_any_model_is_told_of_the_reservations_of_both():
    reserved = long_job("bob", 2, model="H100", from_ms=1), long_job("dave", model="A100", from_ms=2)
    run = played([MIXED], [*ON_BOTH_MODELS, *reserved, long_job("carol", 0.25, from_ms=3)], hours=1)
    assert "is reserved for" in why(run)


def test_an_engine_that_has_only_filled_a_wait_gives_way_at_its_next_report():
    running = [long_job("eve", model="A100"), Jobs("eve", 20 * MINUTE_MS, model="H100", count=1)]
    elsewhere = Jobs("eve", 40 * MINUTE_MS, 2, model="T4", count=1)
    large, small = long_job("dave", 2, from_ms=1), long_job("bob", model="H100", from_ms=2)
    machines, loop = [Machine(2, "A100,H100"), Machine(2, "T4")], Loop("game", warm_up_ms=30 * MINUTE_MS, from_ms=3)
    run = played(machines, [*running, elsewhere, large, small], [loop], hours=3, report_ms=5 * MINUTE_MS)
    [engine], [of_large], [of_small] = (leases_of(run, work) for work in (loop, large, small))
    assert engine.start_ms < of_large.start_ms and of_large.worker == "w2"
    assert of_small.start_ms <= of_large.start_ms + 5 * MINUTE_MS


def test_a_job_is_not_told_that_work_for_another_model_goes_first():
    jobs = [replace(long_job("eve", model="A100"), count=2), long_job("carol", 2, model="A100", from_ms=1)]
    for_h100 = long_job("alice", model="H100", from_ms=HOUR_MS + 1)
    run = played([Machine(4, "A100,H100")], [*jobs, for_h100], [replace(ENGINES[0], model="H100")], hours=1.001)
    assert for_h100 in run.waiting.values() and "alice" not in run.leader.why(next(iter(run.waiting)))
