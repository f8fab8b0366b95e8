"""The search for workers whose results differ from the others'."""

import itertools
import random
from dataclasses import replace

import numpy as np
import pytest

from bench.outliers import FAULTY, Case, simulate
from ringraft.training.history.workers import match_of, row_of, suspects
from ringraft.training.ratings.outliers import ALARM, search, weigh
from ringraft.training.ratings.results import GameResult


def gate(name, *items, at=0, config="hex5_2p", distinct=None):
    """Each item is a node with its wins, draws and losses."""
    return [
        GameResult(
            "k", config, f"{name}.o0.{sum(counts) * n}", "evaluation", at + n, (name, "b"), tuple(counts),
            distinct=distinct, node=node,
        )
        for n, (node, *counts) in enumerate(items)
    ]  # fmt: skip


def found(*gates):
    return suspects([row_of(one) for results in gates for one in results])


def honest(rng, nodes, count, score=2 / 3, games=20):
    wins = (sum(rng.random() < score for _ in range(games)) for _ in range(count))
    return [(node, won, 0, games - won) for node, won in zip(itertools.cycle(nodes), wins)]


def test_a_worker_that_loses_all_80_games_of_a_strong_candidate_is_the_only_outlier():
    for seed in range(10):
        [one] = found(gate("g", *honest(random.Random(seed), ("w1", "w2"), 12), *[("W3", 0, 0, 20)] * 4))
        assert (one.node_id, one.rival) == ("w3", None) and "0% in 80 games on w3" in one.cause


def test_of_two_workers_neither_is_the_outlier_until_a_third_has_played():
    rng = random.Random(1)
    items = [*honest(rng, ["w1"], 8), *[("w2", 0, 0, 20)] * 12]
    [pair] = found(gate("g", *items))
    assert {pair.node_id, pair.rival} == {"w1", "w2"}
    assert [(one.node_id, one.rival) for one in found(gate("g", *items, *honest(rng, ["w3"], 4)))] == [("w2", None)]


def test_of_three_workers_with_one_item_in_each_gate_the_one_that_always_loses_is_the_outlier():
    rng = random.Random(1)
    gates = [gate(f"g{n}", *honest(rng, ("w1", "w2"), 2), ("w3", 0, 0, 20), at=10 * n) for n in range(6)]
    assert [(one.node_id, one.rival) for one in found(*gates)] == [("w3", None)]


def test_matches_that_one_worker_plays_alone_are_no_evidence_but_are_set_aside_with_later_ones():
    rng = random.Random(2)
    before = [gate(f"a{n}", *honest(rng, ("w1", "w2", "w3"), 6), at=100 * n) for n in range(5)]
    alone = gate("lone", *[("w3", 0, 0, 20)] * 20, at=1000)
    assert found(*before, alone) == []
    [one] = found(*before, alone, gate("c", *honest(rng, ("w1", "w2"), 6), *[("w3", 0, 0, 20)] * 3, at=2000))
    assert (one.node_id, one.since_wall_ms) == ("w3", 1000)


def test_one_bad_item_accuses_nobody():
    assert found(gate("g", *honest(random.Random(3), ("w1", "w2"), 60, games=200), ("w3", 0, 0, 200))) == []


def test_a_worker_that_draws_every_game_of_even_matches_is_found():
    items = honest(random.Random(4), ("w1", "w2"), 30, score=0.5)
    [one] = found(gate("g", *items, *[("w3", 0, 20, 0)] * 6))
    assert one.node_id == "w3" and "100% of 120 games on w3 were draws" in one.cause


def test_a_worker_is_found_although_it_reports_its_lost_games_as_repeats():
    results = gate("g", *honest(random.Random(5), ("w1", "w2"), 16), *[("w3", 0, 0, 20)] * 4)
    [one] = found([replace(each, distinct=1) if each.node == "w3" else each for each in results])
    assert one.node_id == "w3"


def test_items_that_each_repeat_one_game_are_weak_evidence():
    items = [*[("w1", 20, 0, 0), ("w2", 20, 0, 0)] * 3, *[("w3", 0, 0, 20)] * 3]
    assert found(gate("g", *items)) == found(gate("g", *items, distinct=1)) == []


def test_the_seat_that_a_worker_happens_to_get_does_not_count_against_it():
    """The first player always wins, items have one game, and w1 gets the even ones."""
    items = [("w1", 1, 0, 0), ("w2", 0, 0, 1), ("w1", 1, 0, 0), ("w3", 0, 0, 1)] * 100
    assert found(gate("g", *items)) == []


def test_only_items_of_one_plan_or_of_one_hour_of_a_campaign_are_compared():
    def match(work_id, at=0):
        return match_of(GameResult("k", "hex5_2p", work_id, "evaluation", at, ("a", "b"), (1, 0, 1)))

    assert match("g.o0.0") == match("g.o0.20") != match("h.o0.20")
    assert match("t.m3.0") == match("t.m15.1")
    assert match("c1f00-0") == match("c1f00-a") != match("c1f00-b", 3_600_000)
    assert match("my-item") is None


def test_a_worker_that_is_mildly_but_steadily_off_is_found_and_its_partners_are_not():
    items = simulate(Case("", workers=4, fault_elo=-70), np.random.default_rng(0), 1500)
    assert [(one.evidence.worker, one.rival) for one in search(items)] == [(FAULTY, None)]


@pytest.mark.parametrize(
    "case", [Case(""), Case("", draws=0.6, gate_items=8), Case("", correlation=0.5), Case("", players=4, workers=3)]
)
def test_honest_workers_stay_far_below_the_alarm(case):
    items = simulate(case, np.random.default_rng(1), 1000)
    assert max(one.ratio for one in weigh(items).values()) < 0.7 * ALARM
