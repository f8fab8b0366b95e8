"""The verdict on given games. ``tests/bench/test_verdicts.py`` has whole runs whose true gain is known."""

from dataclasses import replace

import pytest

from ringraft.base.outcomes import answer_text, verdict_text
from ringraft.training.ratings import verdict as rule
from ringraft.training.ratings.answers import view
from ringraft.training.ratings.measured import measured_lead
from ringraft.training.ratings.score import Score
from ringraft.training.ratings.statistics import Tally, elo
from ringraft.training.ratings.verdict import Run, State, verdict
from tests.training.ratings.rating import rate
from tests.training.ratings.simulated import chain, match


def run_of(count, best=None, **fields):
    """Generation N is ``g{N-1}``. Every model up to the best has been the best."""
    models = [f"g{number}" for number in range(count)]
    best = best or models[-1]
    return Run(models, best, models[: models.index(best) + 1], **fields)


def milestone(candidate, opponent, wins, losses, **more):
    result = match(candidate, opponent, wins, losses, **more)
    return replace(result, work_id=f"loop-1.g9.milestone.rating.0.{result.at_wall_ms}")


def shown(results, run):
    numbers = {model: number for number, model in enumerate(run.models, 1)}
    return view(verdict(rate(results), run), numbers, run, "hex8_2p")


def ninth(first, recent, **more):
    step = [milestone(f"g{new}", f"g{new - 3}", *recent, **more) for new in (8, 7, 6)]
    return [milestone("g8", "g0", *first, **more), *step]


@pytest.mark.parametrize(
    ("first", "recent", "state"),
    [
        ((55, 5), (90, 30), State.GAINING),
        ((55, 5), (62, 58), State.UNCLEAR),
        ((55, 5), (30, 90), State.LOSING),
        ((32, 28), (90, 30), State.UNCLEAR),
        ((5, 55), (90, 30), State.LOSING),
        ((5, 0), (1, 0), State.UNCLEAR),
    ],
)
def test_yes_needs_a_clear_win_against_both_earlier_models(first, recent, state):
    assert verdict(rate([*chain(9, 30, 10), *ninth(first, recent)]), run_of(9)).state is state


def test_the_gain_is_that_of_the_milestone_alone_and_an_inflated_curve_is_named():
    others = [*chain(9, 3000, 1000), match("g8", "g0", 40, 0), match("g8", "g5", 40, 0, gate=True)]
    answer = shown([*others, *ninth((45, 15), (60, 60))], run_of(9))
    assert (answer["gain"]["value"], answer["recent_gain"]["value"]) == (pytest.approx(190.85), 0)
    assert (answer["generation"], answer["first_generation"], answer["since_generation"]) == (9, 1, 6)
    assert "clearly too high" in answer["detail"]


def test_a_perfect_score_is_a_lower_bound():
    answer = shown([*chain(9, 39, 1), *ninth((200, 0), (61, 59))], run_of(9))
    assert verdict_text(answer).startswith("Clearly stronger than generation 1, which no longer scores, but not")
    assert answer["gain"]["value"] == answer["gain"]["low"] and "+6 Elo" in answer["detail"]
    assert "too high" not in answer["detail"]


def test_each_later_milestone_needs_a_clearer_win():
    assert sum(map(rule.look_chance, range(1, 10_000))) < rule.FALSE_ALARMS
    narrow = [milestone("g29", "g0", 60, 0), milestone("g29", "g19", 103, 17)]
    earlier = [milestone(f"g{number}", "g0", 60, 0) for number in range(3, 15)]
    assert shown(narrow, run_of(30))["answer"] == "Yes"
    answer = shown([*earlier, *narrow], run_of(30))
    assert answer["answer"] == "Not clear" and "may be the scatter" in answer["detail"]


def test_the_last_milestone_stands_under_its_own_generation_while_the_next_is_played():
    results = [*ninth((55, 5), (90, 30)), milestone("g13", "g0", 2, 0), milestone("g13", "g8", 1, 1)]
    answer = shown(results, run_of(14, playing="g13", is_training=True))
    assert (answer["answer"], answer["generation"]) == ("Yes", 9) and "14 is playing" in answer["detail"]
    assert shown(results, run_of(14))["generation"] == 14


def test_a_milestone_without_its_recent_games_gives_no_yes():
    answer = shown([milestone("g8", "g0", 200, 0)], run_of(9))
    assert (answer["answer"], answer["first_generation"]) == ("Not confirmed", 1)
    assert "ringraft elo match hex8_2p@9 hex8_2p@6" in answer["detail"]


@pytest.mark.parametrize(("step", "state"), [((90, 30), "gaining"), ((30, 90), "losing")])
@pytest.mark.parametrize("earlier", [[], [milestone("g2", "g0", 35, 25), milestone("g2", "g1", 30, 30)]])
def test_a_first_model_that_can_no_longer_play_stops_no_verdict(earlier, step, state):
    _, *pairs = ninth((1, 0), step)
    answer = shown([*earlier, milestone("g8", "random", 20, 0), *pairs], run_of(9))
    assert (answer["state"], answer["generation"], answer["first_generation"]) == (state, 9, 6)
    assert answer["detail"].endswith("no result against generation 1.")


def test_a_milestone_of_a_newer_model_than_the_best_does_not_count():
    results = [milestone("g3", "g0", 30, 30), milestone("g3", "g1", 60, 60), *ninth((55, 5), (90, 30))]
    assert shown(results, run_of(9, "g4"))["generation"] == 4


@pytest.mark.parametrize(
    ("count", "best", "state"), [(12, "g8", "gaining"), (19, "g8", "unclear"), (19, None, "unclear")]
)
def test_an_old_win_is_no_yes(count, best, state):
    assert shown([*chain(count, 30, 10), *ninth((55, 5), (90, 30))], run_of(count, best))["state"] == state


def test_a_run_without_milestones_is_judged_by_the_same_two_opponents():
    steps, direct = chain(9, 30, 10), [match("g0", "g8", 10, 50), match("g8", "g5", 110, 10)]
    assert shown([*steps, *direct], run_of(9))["state"] == "gaining"
    assert shown([*steps, *direct], run_of(9, is_training=True))["state"] == "unconfirmed"


def test_steps_and_gate_games_confirm_nothing():
    gates = [match("g8", opponent, 60, 0, gate=True) for opponent in ("g0", "g5")]
    answer = shown([*chain(9, 300, 100), *gates], run_of(9))
    assert (answer["state"], answer["generation"]) == ("unconfirmed", 2)


@pytest.mark.parametrize(
    ("known", "count", "best", "state"),
    [
        ([], 1, "g0", State.TOO_EARLY),
        (chain(1, 0, 0), 2, "g0", State.TOO_EARLY),
        (chain(2, 38, 2), 2, "g1", State.GAINING),
        (chain(2, 22, 18), 2, "g1", State.UNCLEAR),
        (chain(2, 2, 38), 2, "g1", State.LOSING),
        (chain(11, 20, 20), 11, "g0", State.TOO_EARLY),
        (chain(30, 20, 20), 30, "g0", State.PLATEAU),
        (chain(30, 20, 20), 30, "g29", State.PLATEAU),
    ],
)
def test_clear_cases(known, count, best, state):
    assert verdict(rate(known), run_of(count, best)).state is state


@pytest.mark.parametrize("players", range(2, 9))
def test_an_even_score_depends_on_the_players(players):
    even, better = (Score(Tally(wins, 0, 100 * players - wins), players) for wins in (100, 150))
    assert even.elo.value == pytest.approx(0, abs=0.01) and even.side(0.01) == 0
    assert better.side(0.01) == 1 and Score(Tally(50, 0, 100 * players - 50), players).side(0.01) == -1


def test_draws_hide_no_win_but_void_and_repeated_games_do():
    assert Score(Tally(14, 105, 1), 2).side(0.01) == 1
    assert not Score(Tally(40, 0, 0, void=30), 2).side(0.01)
    assert not Score(Tally.of(100, 0, 0, distinct=2), 2).side(0.01)


def test_two_agents_are_compared_by_their_own_games_from_either_side():
    ratings = rate([*chain(3, 30, 10), match("g2", "g0", 40, 0, gate=True)])
    assert measured_lead(ratings, "g2", "g0") is None
    assert measured_lead(ratings, "g0", "g1").elo.value == pytest.approx(-190.85)


@pytest.mark.parametrize(("count", "recent"), [(9, (62, 58)), (19, (90, 30))])
def test_a_clear_gain_over_the_first_model_is_said_first(count, recent):
    answer = shown([*chain(count, 30, 10), *ninth((55, 5), recent)], run_of(count))
    assert verdict_text(answer).startswith("Clearly stronger than generation 1, by +417 Elo")
    assert (answer["state"], answer["answer"]) == ("unclear", "Not clear") and answer["detail"].count(". ") <= 1


@pytest.mark.parametrize(("pairs", "start"), [(1, "Not clear"), (6, "No")])
def test_a_measured_loss_is_never_called_stronger(pairs, start):
    step = [milestone(f"g{20 - at}", f"g{13 - at}", 60, 142) for at in range(pairs)]
    text = answer_text(shown([milestone("g20", "g0", 55, 5), *step], run_of(21)))
    assert text.startswith(f"{start}, -150 Elo") and text.endswith("from generation 14 to 21")


@pytest.mark.parametrize("record", [(560, 240), (240, 560)])
def test_no_number_of_games_tells_the_level_from_one_pair_of_models(record):
    answer = shown([milestone("g8", "g0", *record), milestone("g8", "g5", *record)], run_of(9))
    assert answer["state"] == "unclear" and "single models scatter" in answer["detail"]


def test_behind_a_gate_a_clear_win_is_told_although_it_may_be_scatter_and_gives_no_yes():
    gates = [match(f"g{number}", f"g{number - 1}", 24, 16, gate=True) for number in range(1, 9)]
    games = [milestone("g8", "g0", 48, 12), milestone("g8", "g5", 80, 40)]
    gated, ungated = shown([*gates, *games], run_of(9)), shown(games, run_of(9))
    assert gated["state"] == ungated["state"] == "unclear"
    assert verdict_text(gated).startswith("Clearly stronger than generation 1") and "scatter" in verdict_text(ungated)


@pytest.mark.parametrize("first", [(200, 0), (55, 5), (42, 18), (30, 30), (18, 42), (5, 55)])
@pytest.mark.parametrize("recent", [(90, 30), (70, 50), (60, 60), (50, 70), (30, 90)])
def test_the_reason_of_a_verdict_is_one_short_sentence(first, recent):
    detail = shown(ninth(first, recent), run_of(9))["detail"]
    assert len(detail.split()) <= 27 and detail[0].isupper() and ". " not in detail and ";" not in detail, detail


def test_one_outlier_among_the_pairs_gives_no_yes():
    step = [milestone(f"g{20 - at}", f"g{13 - at}", *((100, 100) if at else (200, 0))) for at in range(4)]
    assert shown([milestone("g20", "g0", 55, 5), *step], run_of(21))["state"] == "unclear"


@pytest.mark.parametrize("model", ["g8", "g10"])
def test_a_no_gives_way_to_newer_games(model):
    lost = [*chain(11, 30, 10), *ninth((5, 55), (60, 60))]
    assert shown(lost, run_of(11))["state"] == "losing"
    answer = shown([*lost, match(model, "g0", 180, 20)], run_of(11))
    assert answer_text(answer).startswith("Not clear, +382 Elo") and "won 180" in answer["detail"]


@pytest.mark.parametrize("opponent", ["g8", "g6"])
@pytest.mark.parametrize(("wins", "state"), [(1, "unclear"), (70, "gaining")])
def test_a_yes_gives_way_if_the_best_model_is_far_below_one_of_the_milestone(opponent, wins, state):
    results = [*chain(11, 30, 10), *ninth((55, 5), (90, 30)), match("g10", opponent, wins, 200 - wins)]
    assert shown(results, run_of(11))["state"] == state, "70 of 200 is the scatter of single models"


def test_a_win_from_before_a_fall_is_called_so():
    run = run_of(9)
    numbers = {model: number for number, model in enumerate(run.models, 1)}
    answer = view(verdict(rate(ninth((55, 5), (90, 30))), run), numbers, run, "hex8_2p", alarm="It fell.")
    assert answer["detail"].startswith("It fell. Before that, generation 9 won 55") and "lead" not in answer


def test_the_cap_of_the_elo_is_not_shown_as_the_end_of_an_interval():
    assert "+920 Elo (+618 or more)" in answer_text(shown(ninth((199, 1), (199, 1))[:1], run_of(9)))


def test_the_pairs_of_an_unfinished_milestone_do_not_count():
    results = [*ninth((55, 5), (90, 30)), milestone("g12", "g7", 0, 120)]
    run = run_of(14, playing="g13", is_training=True)
    assert shown(results, run)["answer"] == "Yes" and "g12" not in rule.milestones_of(rate(results), run)


def test_the_step_leads_once_the_first_model_no_longer_scores():
    results = ninth((200, 0), (90, 30))
    assert rule.has_outclassed_first(rate(results), run_of(9))
    assert not rule.has_outclassed_first(rate(ninth((190, 10), (90, 30))), run_of(9))
    results += [milestone(f"g{new}", f"g{new - 5}", 100, 20) for new in (13, 12, 11)]
    answer = shown([*results, milestone("g13", "random", 20, 0)], run_of(14))
    assert answer_text(answer) == "Yes, +280 Elo (+232 to +328) from generation 9 to 14"
    assert answer["detail"] == "Generations 12 to 14 won 300, drew 0 and lost 60 against generations 7 to 9."
    assert round(answer["gain"]["value"]) == 687


def test_a_gate_and_a_match_count_draws_as_a_comparison_does():
    tally = Tally(31, 367, 2)
    assert 0 < elo(tally).low == pytest.approx(Score(tally).elo.low, abs=0.01)


def test_a_run_without_a_gain_is_not_called_stronger():
    text = verdict_text(shown([*chain(9, 20, 20), *ninth((32, 28), (62, 58))], run_of(9)))
    assert text.startswith("Not clear, +23 Elo") and "stronger" not in text


@pytest.mark.parametrize(
    ("count", "is_training", "start", "is_advised"),
    [(4, False, "No gain was shown", True), (4, True, "Too early", True), (2, True, "Too early", False)],
)
def test_a_run_whose_models_fail_the_gate_is_told_of_judge_games(count, is_training, start, is_advised):
    text = verdict_text(shown(chain(count, 21, 19), run_of(count, "g0", is_training=is_training)))
    assert text.startswith(start) and ("judge_games" in text) == is_advised


@pytest.mark.parametrize(("wins", "is_advised"), [((5,), False), ((5, 5, 19), False), ((5, 19, 19), True)])
def test_a_longer_gate_is_not_advised_for_models_that_were_clearly_worse(wins, is_advised):
    gates = [match(f"g{at}", "g0", won, 40 - won, gate=True) for at, won in enumerate(wins, 1)]
    text = verdict_text(shown(gates, run_of(len(wins) + 1, "g0")))
    assert text.startswith("No gain was shown") and ("judge_games" in text) == is_advised


@pytest.mark.parametrize(("first", "recent"), [((7, 1), (4, 4)), ((7, 1), (3, 1)), ((1, 7), (4, 4))])
def test_an_unclear_verdict_whose_interval_excludes_zero_says_why(first, recent):
    answer = shown([*chain(9, 30, 10), *ninth(first, recent)], run_of(9))
    assert answer["state"] == "unclear" and answer["gain"]["low"] * answer["gain"]["high"] > 0
    assert "single models scatter" in answer["detail"]
