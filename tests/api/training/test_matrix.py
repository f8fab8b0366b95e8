"""The matrix of head-to-head results, on an in-process node."""

import pytest

from tests.api.finishing import archive, finish, ok
from tests.api.training import test_rollback
from tests.api.training.experiments import HEX, A, B, C, D, games, generation
from tests.wording import Naming

run = test_rollback.run


async def train(api, *models):
    for model in models:
        await finish(api, {"work_type": "training", "config": HEX}, result={"model": model})
        await ok(api.post("/models", {"config": "hex5", "model": model}))


async def scores(api, query=""):
    """Return each cell's score and games, by the first generations of its sides or the name of the agent."""
    matrix = await ok(api.get(f"/training/matrix?config=hex5{query}"))
    names = [side["agent"] or side["first"] for side in matrix["sides"]]
    return {(names[cell["row"]], names[cell["column"]]): (cell["score"], cell["games"]) for cell in matrix["cells"]}


async def test_a_circle_shows_although_all_ratings_are_equal_and_unplayed_pairs_stay_empty(run):
    await train(run.api, A, B, C, D)
    for winner, loser in ((B, A), (C, B), (A, C)):
        await games(run.api, winner, loser, 9, 1)
    await games(run.api, "random", D, 1, 3)
    assert len({row["elo"] for row in (await run.get("/training/progress?config=hex5"))["models"][:3]}) == 1
    won, lost = (0.9, 10), (0.1, 10)
    circle = {(2, 1): won, (3, 2): won, (1, 3): won, (1, 2): lost, (2, 3): lost, (3, 1): lost}
    assert await scores(run.api) == circle | {(4, "random"): (0.75, 4)}
    assert await scores(run.api, "&first=2&last=3") == {(3, 2): won, (2, 3): lost}
    assert await scores(run.api, "&first=9") == {}
    assert await scores(run.api, "&size=2") == {
        (1, 1): won,
        (1, 3): (0.5, 20),
        (3, 1): (0.5, 20),
        (3, "random"): (0.75, 4),
    }


async def test_another_run_has_one_column_for_all_its_models(run):
    await train(run.api, A, B)
    await generation(run.api, "exploiter", C)
    await generation(run.api, "exploiter", D)
    for winner, loser, wins in ((C, A, 6), (C, B, 8), (D, B, 10), (B, A, 5)):
        await games(run.api, winner, loser, wins, 10 - wins)
    assert await scores(run.api, "&first=2") == {(2, "hex5_2p:exploiter"): (0.1, 20)}
    assert await scores(run.api, ":exploiter") == {(1, "hex5_2p"): (0.7, 20), (2, "hex5_2p"): (1, 10)}


async def test_excluded_results_and_abandoned_models_are_left_out(run):
    await train(run.api, A, B, C)
    await games(run.api, B, A, 6, 4)
    await games(run.api, C, A, 7, 3)
    wrong = await run.post("/elo/result", **HEX, candidate=A, opponent=B, draws=10)
    await archive(run.api.node)
    assert (await scores(run.api))[2, 1] == (0.55, 20)
    await run.post("/elo/exclude", config="hex5", item=wrong["work_id"])
    await run.post("/models/hex5/rollback", to=2)
    assert await scores(run.api) == {(2, 1): (0.6, 10), (1, 2): (0.4, 10)}
    assert (await run.get("/training/matrix?config=hex5"))["abandoned"] == 1


@pytest.mark.parametrize(
    ("query", "status", "named"),
    [
        ("hex5&first=5&last=4", 422, ("last", "4", "5")),
        ("hex5&size=51", 422, ("size", "50")),
        ("hex5:no", 404, ("no",)),
    ],
)
async def test_a_wrong_query_is_refused(run, query, status, named):
    await train(run.api, A)
    answer = await run.api.get(f"/training/matrix?config={query}")
    assert (answer[0], answer[1]["detail"]) == (status, Naming(*named))
