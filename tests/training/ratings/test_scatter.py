"""Student's and Welch's intervals, against reference values and simulated runs."""

import pytest

from bench.groups import Setting, simulate
from ringraft.training.ratings import scatter

AHEAD, BEHIND = [730, 706, 665], [626, 585, 526]


@pytest.mark.parametrize(
    ("freedom", "chance", "quantile"),
    [(1, 0.05, 12.7062), (2, 0.05, 4.30265), (4, 0.01, 4.60409), (30, 0.05, 2.04227), (1, 0.001, 636.619)],
)
def test_the_quantile_is_that_of_the_tables(freedom, chance, quantile):
    assert scatter.student_quantile(freedom, chance) == pytest.approx(quantile, rel=1e-5)


def test_three_seeds_each_show_a_lead_that_is_too_small_for_the_best_of_four_groups():
    lead = scatter.difference_of(AHEAD, BEHIND)
    assert (lead.value, lead.low, lead.high) == pytest.approx((121.33, 18.6, 224.1), abs=0.1)
    assert scatter.difference_of(AHEAD, BEHIND, groups=4).low < 0
    mean = scatter.mean_of(AHEAD)
    assert (mean.low, mean.high) == pytest.approx((618.7, 782.0), abs=0.1)


def test_results_without_scatter_keep_the_error_of_their_games():
    assert scatter.difference_of([5, 5], [3, 3], error_min=4).low == -2
    assert scatter.mean_of([5, 5], error_min=4).high == 9


@pytest.mark.parametrize(("groups", "seeds"), [(2, 2), (2, 5), (4, 3)])
def test_equal_settings_seldom_get_a_verdict(groups, seeds):
    shares = simulate([Setting(seeds)] * groups, trials=300)
    assert shares.verdicts < 0.08 and shares.differences_hold > 0.92 and 0.92 < shares.means_hold < 0.98
