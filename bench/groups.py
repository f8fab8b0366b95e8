"""Measures how often the comparison of groups of seeds is wrong, on simulated runs whose true means are known.

    python -m bench.groups                   about a minute
    python -m bench.groups --trials 1000

A run's result is its group's mean plus normal noise. A false verdict calls the highest of equal groups better than all
others. The trials are seeded, so the figures do not depend on the machine.
"""

from __future__ import annotations

import argparse
import random
from collections.abc import Sequence
from statistics import fmean
from typing import Final, NamedTuple

from ringraft.training.ratings import scatter


class Setting(NamedTuple):
    seeds: int
    deviation: float = 40.0
    mean: float = 0.0


class Shares(NamedTuple):
    verdicts: float
    """Of the trials, those in which the highest group is clearly above all others."""
    differences_hold: float
    """Those in which all intervals of differences from the highest group hold."""
    means_hold: float
    """Of all groups, those whose mean's interval holds."""


CASES: Final = {
    **{f"{groups} equal groups of {seeds}": [Setting(seeds)] * groups for groups in (2, 4) for seeds in (2, 3, 5)},
    "3 against 3 that scatter three times as much": [Setting(3), Setting(3, 120)],
    "5 against 2": [Setting(5), Setting(2)],
    "5 against 2 that scatter three times as much": [Setting(5), Setting(2, 120)],
    "2 equal groups of 3, and 2 far below": [Setting(3)] * 2 + [Setting(3, mean=-400)] * 2,
    **{f"a true lead of 120, {seeds} seeds": [Setting(seeds, mean=120), Setting(seeds)] for seeds in (2, 3, 5)},
}


def simulate(settings: Sequence[Setting], trials: int) -> Shares:
    rng = random.Random(0)
    verdicts, differences_hold, means_hold = 0, 0, 0
    for _ in range(trials):
        groups = [([rng.gauss(own.mean, own.deviation) for _ in range(own.seeds)], own.mean) for own in settings]
        (top, top_mean), *rivals = sorted(groups, key=lambda group: -fmean(group[0]))
        leads = [(scatter.difference_of(top, values, len(groups)), top_mean - mean) for values, mean in rivals]
        means = [(scatter.mean_of(values), mean) for values, mean in groups]
        verdicts += all(lead.low > 0 for lead, _ in leads)
        differences_hold += all(lead.low <= truth <= lead.high for lead, truth in leads)
        means_hold += sum(mean.low <= truth <= mean.high for mean, truth in means)
    return Shares(verdicts / trials, differences_hold / trials, means_hold / trials / len(settings))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--trials", type=int, default=4000)
    trials = parser.parse_args().trials
    print(f"{'':48}{'verdicts':>10}{'differences hold':>18}{'means hold':>12}")
    for name, settings in CASES.items():
        shares = simulate(settings, trials)
        print(f"{name:48}{shares.verdicts:10.1%}{shares.differences_hold:18.1%}{shares.means_hold:12.1%}")


if __name__ == "__main__":
    main()
