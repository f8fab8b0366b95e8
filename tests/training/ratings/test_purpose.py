"""Gate games and rating games, told apart by the ids that planners of this and earlier releases give them."""

import pytest

from ringraft.training.ratings.purpose import is_gate

GAUNTLET = "gauntlet-3f9c2a71b0d4"


@pytest.mark.parametrize(
    "work_id",
    ["loop-1.g4.judge.20", f"{GAUNTLET}.o1.40", "w5a1-0.o0.20", "loop-1.promote.o0.0", f"{GAUNTLET}.r1.o0.0"],
)
def test_games_that_decide_a_promotion_are_gate_games(work_id):
    assert is_gate(work_id)


@pytest.mark.parametrize(
    "work_id", ["loop-1.rate.0", "loop-1.final.20", "loop-1.g4.rating.2.0", f"{GAUNTLET}.test.o1.40", "w5a1-0"]
)
def test_all_other_games_are_rating_games(work_id):
    assert not is_gate(work_id)
