"""A voter that starts with a wrong clock begins with the time of the others."""

from __future__ import annotations

import time

import pytest

from ringraft.api.cluster.first_time import agreed_error_s, take_first_time
from ringraft.base.clock import SteadyTime

DAY_S = 86_400


@pytest.mark.parametrize("error_s", [DAY_S, -DAY_S])
async def test_the_wrong_time_is_never_used_and_its_correction_needs_no_wait(cluster, error_s):
    await cluster.add_node("n3")
    wrong_s = error_s
    steady = SteadyTime(lambda: time.time() + wrong_s, time.monotonic)
    await take_first_time(cluster.nodes["n2"].service, steady)
    assert steady.now_s() == pytest.approx(time.time(), abs=600)
    assert steady.ignored_s() == pytest.approx(error_s, abs=600)
    wrong_s = 0
    assert abs(steady.ignored_s()) < 600


@pytest.mark.parametrize(
    ("errors_s", "voters", "agreed_s"),
    [([], 1, 0), ([DAY_S], 3, 0), ([0, DAY_S], 3, 0), ([1, 1], 3, 0), ([60, 60], 3, 60), ([0, 60, 60, 60], 5, 60),
     ([60, 60], 5, 0)],
)  # fmt: skip
def test_only_a_majority_of_all_voters_moves_the_clock(errors_s, voters, agreed_s):
    assert agreed_error_s(errors_s, voters) == agreed_s
