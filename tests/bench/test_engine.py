import json

import pytest

from bench import engine, stand_in


def test_the_stand_in_takes_the_time_of_its_batches(monkeypatch):
    monkeypatch.setattr(stand_in, "SIGMA", 0)
    ends_s = list(stand_in.schedule(stand_in.Engine(10, 1, evaluations=100, start_s=3), 256 + 40, seed=0))
    assert ends_s == pytest.approx([3 + 26.6] * 256 + [3 + 26.6 + 5] * 40)


def test_matches_gaps_stopped_programs_and_unused_games_count_as_losses():
    def program(pid, stage, start_s, end_s, card="w1", **fields):
        lines = [{"pid": pid, "card": card, "at_s": start_s, "stage": stage, "generation": 0, **fields}]
        return lines if end_s is None else [*lines, {"pid": pid, "stage": "end", "at_s": end_s}]

    lines = [
        *program(1, "selfplay", 0, 10, games=100),
        *program(2, "selfplay", 10, 19, games=100),
        *program(3, "train", 19, None, card="w2", generation=1, window=[2]),
        *program(4, "selfplay", 20, None, games=100),
        *program(5, "selfplay", 25, 35, games=100),
        *program(6, "train", 35, None, card="w2", generation=2, window=[2, 5]),
        *program(7, "match", 35, 50, games=40, generation=2),
        *program(8, "selfplay", 50, 60, games=100),
        *program(9, "match", 60, 70, games=40, generation=3),
        *program(10, "selfplay", 70, None, games=100),
    ]
    figures = engine.account(engine.read_programs("\n".join(map(json.dumps, lines))), 2, own_games_per_s=20)
    assert figures["share"] == 10 / 50
    assert list(figures["losses"].values()) == pytest.approx([19 / 50, 15 / 50, 1 / 50, 5 / 50])
    assert (figures["games"], figures["unused_games"], figures["lag_mean"], figures["lag_max"]) == (200, 100, 0.5, 1)
