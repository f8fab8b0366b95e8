"""The simulated months: their truth is as stated, and they notice a loop whose safeguards are off."""

import random
import statistics

import pytest

from bench.month import faults
from bench.month.quick import QuickMonth
from bench.month.truth import CURVE, Truth, elo_on


def test_the_strengths_follow_the_published_curve_with_heavy_tails():
    assert [elo_on(day) for day, _ in CURVE] == pytest.approx([elo for _, elo in CURVE])
    truth = Truth(300, random.Random(0), {})
    for _ in range(20_000):
        truth.train(None, 0)
    scatter = [model.elo - model.healthy_elo for model in truth.models.values()]
    assert statistics.pstdev(scatter) == pytest.approx(62, rel=0.1)
    assert 10 <= sum(abs(elo) > 350 for elo in scatter) <= 50


@pytest.mark.parametrize(("on_collapse", "is_caught"), [("rollback", True), ("warn", False)])
def test_the_typing_error_of_the_katago_example_repairs_itself(on_collapse, is_caught):
    month = QuickMonth("katago", 300, seed=0)
    month.leader.set(on_collapse=on_collapse)
    # Earlier, even the broken models rise so fast that the loop first waits for them.
    month.run_until(lambda: month.leader.newest >= 30)
    assert faults.typing_error(month) == {"a typing error": is_caught}
    # Scatter can still make three of them rise. The loop then says so once, before it goes back.
    *before, last = month.leader.tables.notices.values()
    assert ("went back" in last.title) == is_caught
    assert ["are rising" in notice.text for notice in before] in ([], [True])
