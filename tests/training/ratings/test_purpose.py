"""Gate games and rating games, told apart by the ids that planners of this and earlier releases give them."""

import sqlite3

import pytest

from ringraft.state.legacy.ids import is_gate
from ringraft.state.training.result_exclusions import ResultFilter
from ringraft.training.history import result_table
from ringraft.training.ratings.results import GameResult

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


def test_voters_exchange_a_purpose_that_the_id_does_not_tell():
    from_older_voter = GameResult("k", "hex5_2p", "gcc.o3.1", "evaluation", 1, ("a", "b"), (1, 0, 1))
    result = from_older_voter.with_gate(False)
    assert not GameResult.of_body(result.body()).is_gate
    assert result.precedence < from_older_voter.precedence
    assert from_older_voter.with_gate(True).body() == from_older_voter.body()


def result_named(work_id):
    return GameResult(f"{work_id}@1", "hex5_2p", work_id, "evaluation", 1, (work_id, "b"), (1, 0, 1))


def test_the_milestones_that_release_7_has_stored_count_also_after_a_voter_went_back_to_it(request):
    connection = sqlite3.connect(":memory:", isolation_level=None)
    request.addfinalizer(connection.close)
    connection.executescript("CREATE TABLE meta (name, value); INSERT INTO meta VALUES ('game_results_filled', 1)")
    table = result_table.ResultTable(dict)
    table.opened(connection)
    chosen = result_named("loops.final.0").with_milestone(False)
    result_table.add(connection, [chosen, result_named("w1.a.0").with_milestone(True)])
    result_table.add(connection, map(result_named, ["loop-1.g6.milestone.rating.0.0", "loop-1.final.0", "w1.b.0"]))
    connection.executescript("DELETE FROM game_milestone WHERE marked > 2; UPDATE game_marked SET last_row = 2")
    table.opened(connection)
    sums = result_table.summed(connection, "hex5_2p", range(9), {}, ResultFilter(()))
    marked = {summed.agents[0] for summed in sums if summed.is_of_milestone}
    assert marked == {"w1.a.0", "loop-1.g6.milestone.rating.0.0", "loop-1.final.0"}
    assert GameResult.of_body(result_table.find(connection, chosen.key).body()) == chosen
