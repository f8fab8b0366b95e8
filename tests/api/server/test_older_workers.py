"""A worker before 0.6 fails a match that reports void games. The item's error must not blame the program."""

import pytest

from tests.api.fake_node import ApiClient

COUNTS = 'match reported {"wins": 3, "draws": 0, "losses": 0}, which is 3 games; expected them to add up to '
NO_GAMES = (
    'match reported {"wins": 0, "draws": 0, "losses": 0}, which is 0 games; expected them to add up to at least 1'
)
POINTS = ', which lacks points; expected one number for each of the 3 seats, such as {"points": [1, 0, 0]}'


@pytest.mark.parametrize(
    ("error", "names_the_release"),
    [
        (COUNTS + "{num_games}, which is 4", True),
        (NO_GAMES, True),
        ("match gave the result {'void': 1}" + POINTS, True),
        (COUNTS + "{num_games}, which is 2", False),
        (COUNTS + '{num_games}, which is 4; count games without a result as "void"', False),
        ("match gave the result {'score': 1}" + POINTS, False),
    ],
)
async def test_the_error_names_the_workers_release_if_void_games_explain_it(cluster, error, names_the_release):
    async with ApiClient(cluster.nodes["n2"]) as api:
        await api.post("/work/add", {"work_type": "t-match"})
        (claimed,) = (await api.post("/work/claim", {"node_id": "w1", "work_types": ["t-match"]}))[1]["items"]
        report = {"work_id": claimed["work_id"], "token": claimed["lease"]["token"], "error": error, "retryable": False}
        for _ in range(2):
            assert (await api.post("/work/fail", report))[0] == 200
        stored = (await api.get(f"/work/item/{claimed['work_id']}"))[1]["error"]
    added = stored.removesuffix(error)
    assert "upgrade this worker" in added if names_the_release else added == ""
