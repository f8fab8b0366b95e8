"""The long simulator run of ``bin/test --long``: 100 new seeds with 120 simulated seconds of faults each."""

from __future__ import annotations

import os
import secrets

import pytest

from chaos.sim.batch import SeedSpec, Totals, run_many

SEEDS = 100
"""About as many as 2 cores play in the time that a part of ``--long`` may take."""
SECONDS = 120.0


@pytest.mark.long
@pytest.mark.timeout(4 * 3600)
def test_new_seeds_have_no_violation() -> None:
    total, first = Totals(), SEEDS * secrets.randbelow(10_000)
    seeds = range(first, first + SEEDS)
    for outcome in run_many((SeedSpec(seed, SECONDS, None) for seed in seeds), jobs=os.cpu_count() or 1):
        total.add(outcome)
    assert total.seeds == SEEDS
    assert total.violations == [], "python -m chaos.sim replay SEED --timeline"
