"""The simulated run of ``bench.week``."""

import pytest

from bench.week import HOUR_S, Week


@pytest.mark.long
@pytest.mark.timeout(600)
def test_the_real_run_waits_for_its_first_model_and_misses_no_game():
    figures = Week(20, 12 * HOUR_S, seed=0).run(days=0.75)
    assert 20_000 <= figures["random_games"] < 24_000
    assert len(figures["trainings_h"]) >= 2 and figures["missed_games"] == 0 < figures["lost_machines"]
    assert figures["copied_trainings"] == 0, "all machines are equally fast"
