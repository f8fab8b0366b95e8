"""The long simulator run of ``bin/test --long``: 300 seeds with 120 simulated seconds of faults each."""

from __future__ import annotations

import os

import pytest

from chaos.sim.batch import SeedSpec, Totals, run_many

SEEDS = 300
SECONDS = 120.0


@pytest.mark.long
@pytest.mark.timeout(4 * 3600)
def test_three_hundred_seeds_have_no_violation() -> None:
    total = Totals()
    for outcome in run_many((SeedSpec(seed, SECONDS, None) for seed in range(SEEDS)), jobs=os.cpu_count() or 1):
        total.add(outcome)
    assert total.seeds == SEEDS
    assert total.violations == [], "python -m chaos.sim replay SEED --timeline"
