"""The routes of a generation's details, records and games, and of the difference between two."""

import pytest

from ringraft.api.training import game_records
from tests.api.fake_node import ApiClient, one_node
from tests.api.finishing import ok
from tests.api.training import experiments
from tests.api.training.played_run import play_run


@pytest.fixture
async def api():
    async with one_node() as node, ApiClient(node) as api:
        yield api


async def test_each_generation_has_its_own_settings_losses_and_statistics(api, tmp_path):
    await play_run(api, tmp_path)
    second, third = (await ok(api.get("/models/hex5/details?first=2")))["items"]
    assert (second["settings"]["num_games"], third["settings"]["num_games"]) == (77, 88)
    assert (second["changes"], third["changes"][0]["settings"]) == ([], [{"name": "num_games", "old": 77, "new": 88}])
    assert (second["losses"], second["stats"]["means"], third["is_best"]) == ({"loss": 1}, {"moves": 42}, True)
    await ok(api.post("/models/hex5/rollback", {"to": 2}))
    stats = (await ok(api.get("/training/progress?config=hex5")))["stats"]
    assert [row["means"]["moves"] for row in stats] == [41, 42]


async def test_records_are_paged_and_lead_to_the_games_of_their_generation(api, tmp_path, monkeypatch):
    monkeypatch.setattr(game_records, "PAGE_GENERATIONS", 2)
    await play_run(api, tmp_path)
    assert (await ok(api.get("/models/hex5/records")))["next"] == 2
    page = await ok(api.get("/models/hex5/records?first=2&last=2"))
    [item] = page["items"]
    [game] = (await ok(api.get(f"/training/viewer/{item['artifacts'][0]['sha256']}")))["games"]
    assert (page["next"], game["players"][0]) == (None, "net 2")
    assert (await api.get(f"/training/viewer/{experiments.D}"))[0] == 404


async def test_two_generations_have_a_difference_only_if_games_link_them(api, tmp_path):
    await play_run(api, tmp_path)
    found = await ok(api.get("/training/difference?first=hex5@2&second=hex5@3"))
    second, third = found["generations"]
    assert found["difference"]["value"] == pytest.approx(third["elo"] - second["elo"], abs=0.02)
    assert found["difference"]["high"] < 0 and found["answer"] == "Not confirmed", "they have not met"
    for game in ("hex5", "hex8"):
        await ok(api.post("/models", {"config": game, "model": experiments.D}))
    assert (await ok(api.get("/training/difference?first=hex5@2&second=hex5@4")))["difference"] is None
    for name, status in {"hex5@5": 404, "hex8@1": 409}.items():
        assert (await api.get(f"/training/difference?first=hex5@2&second={name}"))[0] == status


async def test_a_run_is_known_as_soon_as_its_loop_has_started(api):
    await ok(api.post("/loop/start", experiments.HEX | {"name": "a"}))
    assert [row["config"] for row in (await ok(api.get("/training/configs")))["items"]] == ["hex5_2p:a"]
