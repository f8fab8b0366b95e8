import pytest

from bench import engine, stand_in


@pytest.fixture
def steady(monkeypatch):
    """An engine whose 256 games end together, 29.6 s after its start and then every 26.6 s."""
    monkeypatch.setattr(stand_in, "SIGMA", 0)
    return stand_in.Engine(10, 1, evaluations=100, start_s=3, training_s=0)


def test_the_stand_in_takes_the_time_of_its_batches(steady):
    ends_s = list(stand_in.schedule(steady, 256 + 40, seed=0))
    assert ends_s == pytest.approx([3 + 26.6] * 256 + [3 + 26.6 + 5] * 40)


def test_alone_the_engine_loses_its_last_file_only_on_a_machine_that_vanishes(steady):
    assert engine.games_alone(steady, [engine.Life(58.0, has_vanished=False)], file_s=10) == 512
    assert engine.games_alone(steady, [engine.Life(58.0, has_vanished=True)], file_s=10) == 256


def test_the_lag_is_that_of_a_game_s_first_training_and_matches_count_until_the_end():
    lines = [
        {"pid": 1, "stage": "selfplay", "at_s": 0},
        {"pid": 1, "stage": "file", "at_s": 25, "games": 400},
        {"pid": 2, "stage": "train", "at_s": 10, "generation": 1, "window": [["a", 100, 0]]},
        {"pid": 3, "stage": "train", "at_s": 20, "generation": 2, "window": [["a", 100, 0], ["b", 300, 0]]},
        {"pid": 4, "stage": "match", "at_s": 30},
        {"pid": 4, "stage": "end", "at_s": 60},
    ]
    figures = engine.account(lines, card_s=100, end_s=50)
    assert figures == {
        "match_share": 0.2,
        "idle_share": 0.55,
        "games_written": 400,
        "starts": 1,
        "trainings": 2,
        "lag_mean": 0.75,
        "lag_max": 1,
    }
