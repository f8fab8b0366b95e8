"""Falls and pairings in runs whose true strengths are known."""

import pytest

from bench import opponents
from ringraft.training.planners.judging import Judge
from ringraft.training.ratings import decline


@pytest.mark.parametrize(
    ("elos", "is_suspect", "is_level"),
    [
        ([0] * 20 + [-350], False, False),
        ([0] * 20 + [-350, -350], False, False),
        ([0] * 20 + [-300] * 3, True, False),
        ([0] * 20 + [-300] * 200, True, False),
        ([0] * 20 + [-300] * 5 + [0], False, False),
        ([0] * 20 + [-300] * 5 + [0] * 3, False, True),
        ([0] * 20 + [400] + [0] * 3, False, True),
        ([0] + [-600] * 9, True, False),
        ([*range(0, 600, 20), *range(600, 400, -5)], True, False),
    ],
    ids=["one", "two", "three", "long ago", "one back", "three back", "a lucky one", "from the start", "slowly"],
)
def test_only_a_lasting_fall_below_the_peak_is_suspect(elos, is_suspect, is_level):
    found = decline.assess(elos)
    assert (found.is_suspect, found.is_level) == (is_suspect, is_level)


@pytest.mark.parametrize(
    ("fallen", "rise_elo"),
    [
        ([-800, -720], 0),
        ([-800, -720, -640], 80),
        ([-800, -790, -780], 0),
        ([-600, -1200, -1800], 0),
        ([*range(-800, 0, 80), 0], 80),
        ([*range(-800, 0, 80), 0, 80], 0),
        ([-800, -720, *[-640] * 10], 0),
    ],
    ids=["no fall yet", "rising", "creeping", "sinking", "nearly level", "level", "stalled"],
)
def test_a_fall_is_rising_while_its_newest_models_gain_fast(fallen, rise_elo):
    assert decline.assess([0] * 20 + fallen).rise_elo == pytest.approx(rise_elo)


def test_few_rating_games_go_to_distant_players(monkeypatch):
    """The trend's half of them has fixed opponents, so it is left out."""
    monkeypatch.setattr(Judge, "_trend_shares", lambda *_: [])
    run = opponents.WatchedRun(range(0, 2000, 250), seed=0)
    for _ in run.generations():
        run.watch()
    assert run.distant_games < run.rating_games / 3
