"""The quick version of ``bench.verdicts``: ratings and verdicts against known strengths. Every run is seeded."""

import pytest

from bench import world_runs
from bench.verdicts import Case, Run, Table, simulate, summary
from bench.worlds import WORLDS
from tests.breadth import by_tier

SETUPS = [
    ("loop", True, 0.0),
    ("loop", True, 0.5),
    ("loop", False, 0.0),
    ("campaign", True, 0.0),
    ("campaign", False, 0.0),
]


def outcomes(curve, generations, runs):
    cases = [Case(planner, gate, curve, generations, draws) for planner, gate, draws in SETUPS]
    return summary([simulate(cases[seed % len(cases)], seed) for seed in range(runs)])


def test_without_a_gain_the_intervals_hold_and_the_answer_is_rarely_yes():
    found = outcomes("none", 10, by_tier(60, long=400))
    assert min(found["rating_held"], found["gain_held"]) >= 90
    assert found["yes_at_end"] <= 5 and found["rating_share"] <= 20


def test_a_steady_gain_is_measured_and_gets_a_yes_within_48_generations():
    found = outcomes("steady", 48, by_tier(10, long=200))
    assert min(found["rating_held"], found["gain_held"], found["yes_ever"]) >= 90


def test_a_gain_that_stops_loses_its_yes():
    found = outcomes("stops", 110, by_tier(5, long=50))
    assert found["yes_ever"] >= 90 and found["yes_at_end"] <= 20


def figures_of(world, runs):
    return world_runs.summarize([world_runs.watch(WORLDS[world], seed, {}) for seed in range(runs)])


def test_a_bonus_against_recent_parents_neither_inflates_the_gain_nor_prolongs_a_yes():
    figures = figures_of("bonus after the gain", by_tier(4, long=40))
    assert min(figures["held"], figures["yes"]) >= 80 and max(figures["wrong"], figures["late"]) <= 5


def test_the_gain_holds_the_truth_although_each_model_does_too_well_against_its_ancestors():
    assert figures_of("lasting bonus, levels off at 594", 20)["held"] >= 90


def test_a_sum_of_one_sided_matches_has_the_truth():
    """A baseline stays while it scores, so its last match often has a lucky win."""
    assert figures_of("KataGo's g170", 20)["held"] >= 90


def test_a_run_that_has_been_flat_since_generation_8_rarely_reads_yes_at_20():
    runs = [world_runs.WorldRun(WORLDS["stops at 8"], seed, {}) for seed in range(20)]
    for run in runs:
        for _ in range(20):
            run.add_generation()
    findings = [run.look() for run in runs]
    assert sum(one.trend.margin.low > one.trend.flat_margin for one in findings) >= 5, "the mean alone misleads"
    assert sum(one.state == "gaining" for one in findings) <= 2


@pytest.mark.parametrize("world", ["flat, scatter 120", "flat, 50 deals", "flat, gate"])
def test_models_that_scatter_around_a_constant_level_rarely_get_a_wrong_trend(world):
    assert figures_of(world, by_tier(3, long=40))["wrong"] <= 5


@pytest.mark.parametrize("players", [2, 3, 4])
def test_equal_models_are_rated_truly_with_unequal_seats_ties_and_void_games(players):
    tables = [Table(players), Table(players, void=0.02), Table(players, void_losses=0.1)]
    cases = [Case("loop", True, "none", 6, table=table) for table in tables]
    found = summary([simulate(cases[seed % len(cases)], seed) for seed in range(by_tier(30, long=300))])
    assert min(found["rating_held"], found["gain_held"]) >= 90
    assert found["yes_at_end"] <= 5 and found["uneven_ever"] <= 5


@pytest.mark.parametrize("planner", ["loop", "campaign"])
def test_a_candidate_with_two_of_four_seats_is_noticed_and_gets_no_yes(planner):
    case = Case(planner, True, "none", 5, table=Table(4, alternates=True))
    found = summary([simulate(case, seed) for seed in range(by_tier(5, long=50))])
    assert (found["uneven_ever"], found["yes_ever"]) == (100, 0)


def test_a_long_run_plays_near_and_far_opponents_from_a_short_list():
    run = Run(Case("campaign", False, "none", by_tier(300, long=1000)), 0)
    list(run.generations())
    assert len(run.earlier) <= 11 and run.earlier[0][1] == run.models[0]
    number = {model: place for place, model in enumerate(run.models)}
    pairs = (contest.agents for contest in run.sums.contests() if "random" not in contest.agents)
    assert {abs(number[one] - number[other]).bit_length() for one, other in pairs} >= set(range(1, 10))
