"""The routes of loops: what they refuse, and what a status says before any worker has run."""

from __future__ import annotations

import pytest

from tests.api.fake_node import ApiClient
from tests.api.finishing import control
from tests.wording import Naming

ENDLESS = {"board_type": "hex5", "endless": True, "name": "wide"}


@pytest.fixture
async def api(cluster):
    """A client of the follower."""
    async with ApiClient(cluster.nodes["n2"]) as api:
        yield api


async def start(api, **body):
    status, started, _ = await api.post("/loop/start", body)
    assert status == 200, started
    return started["id"]


@pytest.mark.parametrize("body", [ENDLESS, {"board_type": "hex5"}])
async def test_a_loop_that_no_worker_can_run_says_why(api, body):
    loop = await start(api, **body)
    status = (await api.get(f"/loop/status?id={loop}"))[1]
    assert status["why"] == Naming("selfplay", "no worker")
    assert [status[key] for key in ("name", "params", "generation", "best")] == [body.get("name"), {}, 0, None]


async def test_the_first_games_of_an_endless_loop_use_the_first_simulations_and_the_newest_settings(api):
    loop = await start(api, **ENDLESS, window_games=50)
    assert (await api.post("/loop/set", {"id": loop, "games_per_item": 3, "window": 9}))[0] == 200
    item = (await api.post("/work/claim", {"node_id": "w1"}))[1]["work"]
    assert item["config"] == {"board_type": "hex5", "num_players": 2, "num_games": 3, "simulations": 8}
    assert item["game_dataset"]["dataset"] == "hex5_2p:wide"
    assert (await api.get(f"/loop/status?id={loop}"))[1]["settings"] == {"games_per_item": 3, "window": 9}


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({}, "changes nothing"),
        ({"window_games": 0}, "/window_games"),
        ({"window_game": 5}, "window_games"),
        ({"name": "other"}, "cannot be changed"),
        ({"params": {"board_size": 7}}, "would change the rules"),
        ({"judge_games": 5000, "games_per_item": 1}, "raise games_per_item"),
        ({"id": "loop-0", "num_games": 5}, "there is no loop loop-0"),
    ],
)
async def test_a_bad_change_is_refused_with_its_reason(api, change, expected):
    loop = await start(api, board_type="go", endless=True)
    status, problem, _ = await api.post("/loop/set", {"id": loop, **change})
    assert status in (404, 422) and expected in str(problem)
    assert (await api.get(f"/loop/status?id={loop}"))[1]["changes"] == {}


async def test_fields_that_an_endless_loop_ignores_get_a_warning(api):
    assert "generations has no effect on an endless loop" in str(
        await api.post("/loop/start", ENDLESS | {"generations": 3})
    )


async def test_a_change_warns_only_of_its_own_fields(api):
    loop = await start(api, **ENDLESS)
    assert "has no effect" in str(await api.post("/loop/set", {"id": loop, "generations": 5}))
    assert "has no effect" not in str(await api.post("/loop/set", {"id": loop, "num_games": 5}))


async def test_a_run_stands_for_its_newest_loop_and_a_bare_name_for_none(api):
    async def status():
        return (await api.get("/loop/status?id=hex5:wide&consistency=linearizable"))[1]

    first = await start(api, **ENDLESS)
    assert (await api.post("/loop/set", {"id": "hex5:wide", "num_games": 5}))[1]["id"] == first
    assert (await api.post("/loop/cancel", {"id": "hex5:wide"}))[1]["id"] == first
    assert [(await status()).get(key) for key in ("id", "config", "state")] == [first, "hex5_2p:wide", "cancelled"]
    second = await start(api, **ENDLESS)
    assert (await status())["id"] == second
    assert (await api.post("/loop/cancel", {"id": "wide"}))[0] == 404


async def test_a_game_stands_for_its_unnamed_run_or_else_its_only_unfinished_loop(api):
    async def act(action, name):
        return (await api.post(f"/loop/{action}", {"id": name}))[1]

    plain = await start(api, board_type="hex5", endless=True)
    await start(api, board_type="hex8", endless=True)
    assert (await act("pause", "hex5"))["id"] == (await act("resume", "hex5_2p"))["id"] == plain
    assert (await api.post("/loop/set", {"id": "hex5", "num_games": 5}))[1]["id"] == plain
    wide = await start(api, **ENDLESS)
    deep = await start(api, **ENDLESS | {"name": "deep"})
    assert (await act("cancel", "hex5"))["id"] == plain
    assert (await api.get("/loop/status?id=hex5&consistency=linearizable"))[1]["id"] == plain
    assert (await act("cancel", "hex5:deep"))["id"] == deep
    refusals = [await act("cancel", "hex5"), await act("pause", "hex5")]
    refusals.append((await api.post("/loop/set", {"id": "hex5", "num_games": 6}))[1])
    for refusal in refusals:
        assert refusal["code"] == "already_final" and refusal["detail"].endswith("unfinished loop in hex5_2p:wide")
    assert (await api.get("/loop/status?id=hex5"))[1]["unfinished_runs"] == ["hex5_2p:wide"]
    assert (await act("cancel", "hex5:wide"))["id"] == wide
    first, second = [await start(api, board_type="hex11", name=name, endless=True) for name in "ab"]
    refusal = (await act("cancel", "hex11"))["detail"]
    assert f"{first} (hex11_2p:a)" in refusal and f"{second} (hex11_2p:b)" in refusal


async def test_a_failed_loop_is_listed_however_many_newer_loops_there_are(api, cluster):
    failed = await start(api, **ENDLESS)
    for _ in range(20):
        item = (await api.post("/work/claim", {"node_id": "w1"}))[1]["work"]
        lease = {"work_id": item["work_id"], "token": item["lease"]["token"]}
        await api.post("/work/fail", lease | {"error": "no engine", "retryable": False})
    await control(cluster.nodes["n1"])
    for name in "ab":
        await api.post("/loop/cancel", {"id": await start(api, **ENDLESS | {"name": name})})
    rows = (await api.get("/loop/list?limit=1&consistency=linearizable"))[1]["items"]
    assert [row["state"] for row in rows if row["id"] == failed] == ["failed"]
