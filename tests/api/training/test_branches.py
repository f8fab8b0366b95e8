"""Names of models, forks and ``games_from`` through the routes, on a follower."""

import pytest

from ringraft.api.server.openapi import document
from ringraft.api.training import loops
from ringraft.client import Client
from ringraft.client.plans import CmaesRuns, Gauntlets, Loops, Tournaments
from tests.api.fake_node import SECRET, ApiClient
from tests.api.finishing import finish, ok
from tests.wording import Naming

HEX = {"board_type": "hex5"}
MODELS = {(name, number): f"{mark}{number}" * 32 for name, mark in (("a", "a"), (None, "c")) for number in (1, 2)}


@pytest.fixture
async def api(cluster):
    """The experiment a and the training without a name have two generations each, of which the second is the best."""
    async with ApiClient(cluster.nodes["n1"]) as api:
        for (name, number), model in MODELS.items():
            dataset = {"name": name} if name else {}
            played = {"work_type": "selfplay", "config": {**HEX, "num_games": 4}, "game_dataset": dataset or None}
            await finish(api, played, result={"games": 4, "sha256": model[::-1]})
            training = {"work_type": "training", "config": HEX, "game_dataset": {**dataset, "window_games": 4}}
            await finish(api, training, result={"model": model})
            key = f"hex5:{name}" if name else "hex5"
            await ok(api.post("/models", {"config": key, "model": f"{name or 'hex5'}@{number}"}))
    async with ApiClient(cluster.nodes["n2"]) as api:
        yield api


async def config_of(api, path, body):
    answer = await ok(api.post(path, body))
    assert not [one for one in answer.get("warnings", ()) if "agent" in one or "@" in one]
    return (await ok(api.get(f"/work/item/{answer.get('id') or answer['work_id']}")))["config"]


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("a@1", ("a", 1)),
        ("hex5:a@2", ("a", 2)),
        ("hex5_2p:a@1", ("a", 1)),
        ("hex5@1", (None, 1)),
        ("hex5_2p@2", (None, 2)),
    ],
)
async def test_a_generation_is_looked_up_by_its_name(api, name, expected):
    assert (await ok(api.get(f"/training/generation?name={name}")))["model"] == MODELS[expected]


async def test_names_stand_for_hashes_in_plans_items_campaigns_and_results(api):
    first, best, own = MODELS["a", 1], MODELS[None, 2], MODELS[None, 1]
    config = await config_of(
        api, "/gauntlet/start", {**HEX, "candidate": "best", "opponents": ["a@1@64", "-@1", "random"]}
    )
    assert (config["candidate"], config["opponents"]) == (best, [f"{first}@64", own, "random"])
    assert (await config_of(api, "/tournament/start", {**HEX, "agents": ["a@1", "hex5@2"]}))["agents"] == [first, best]
    assert (await config_of(api, "/loop/start", {**HEX, "name": "b", "model": "a@1"}))["model"] == first
    match = {"work_type": "evaluation", **HEX, "candidate": "best", "opponent": "a@1", "game_dataset": {"name": "a"}}
    config = await config_of(api, "/work/add", match)
    assert (config["candidate"], config["opponent"]) == (MODELS["a", 2], first)
    result = {**HEX, "candidate": "a@1", "opponent": "engine@3", "wins": 1}
    assert [one.partition("@")[0] for one in (await config_of(api, "/elo/result", result))["agents"]] == [
        first,
        "engine",
    ]
    campaign = {"work_type": "selfplay", "campaign_id": "k", "config": {**HEX, "model": "a@1"}}
    await ok(api.post("/campaigns", campaign))
    assert (await ok(api.get("/campaigns/k")))["config"]["model"] == first


async def test_a_program_keeps_its_own_names(api):
    for config in ({**HEX, "model": "resnet@50"}, {"board_type": "own", "model": "best"}, {"model": "a@1"}):
        added = await ok(api.post("/work/add", {"work_type": "selfplay", "config": config}))
        assert (await ok(api.get(f"/work/item/{added['work_id']}")))["config"] == config


@pytest.mark.parametrize(
    ("path", "body", "expected"),
    [
        ("/work/add", {"work_type": "selfplay", **HEX, "model": "a@3"}, ("/config/model", "a@3", "1 to 2")),
        ("/gauntlet/start", {**HEX, "candidate": "z@1"}, ("/candidate", "z@1", "model list")),
        ("/gauntlet/start", {"board_type": "hex8", "candidate": "best"}, ("hex8_2p", "no best model")),
        ("/models", {"config": "hex5", "model": "a@9"}, ("/model", "a@9")),
        ("/campaigns", {"work_type": "selfplay", "config": {**HEX, "model": "best"}}, ("would not follow",)),
        ("/loop/start", {**HEX, "name": "b", "from": "a@9"}, ("/from", "a@9", "1 to 2")),
        ("/loop/start", {**HEX, "name": "b", "from": "a"}, ("/from", "baseline@40")),
        ("/loop/start", {**HEX, "from": "a@1"}, ("hex5_2p", "already has models")),
        ("/loop/start", {**HEX, "name": "b", "from": "a@1", "model": None}, ("/model", "from")),
        ("/loop/start", {**HEX, "name": "b", "games_from": "z"}, ("/games_from", "z")),
        ("/loop/start", {**HEX, "name": "a", "games_from": "-"}, ("hex5_2p:a", "other games")),
    ],
)
async def test_a_wrong_name_is_refused_with_its_reason(api, path, body, expected):
    status, problem, _ = await api.post(path, body)
    assert status in (404, 409, 422) and problem["detail"] == Naming(*expected)


@pytest.mark.parametrize("endless", [True, False])
async def test_a_fork_starts_once_and_counts_on_from_its_generation(api, endless):
    body, key = {**HEX, "name": "b", "from": "a@1", "endless": endless}, {"Idempotency-Key": "k"}
    first, again = [await ok(api.post("/loop/start", body, headers=key)) for _ in range(2)]
    assert first["id"] == again["id"]
    status = await ok(api.get(f"/loop/status?id={first['id'][5:9]}"))
    assert (status["first_generation"], status["forked_from"]) == (2, "a@1")
    dataset = await ok(api.get("/datasets/hex5:b"))
    assert (dataset["games"], dataset["model"]) == (4, MODELS["a", 1])
    assert (await api.post("/loop/start", body))[0] == 409


@pytest.mark.parametrize(
    ("kind", "body"),
    [
        ("loop", {**HEX, "name": "b"}),
        ("gauntlet", {**HEX, "candidate": "best", "opponents": ["random"]}),
        ("tournament", {**HEX, "agents": ["best", "random"]}),
        ("cmaes", {}),
    ],
)
async def test_the_start_of_an_id_stands_for_a_plan_of_any_kind(api, kind, body):
    name = (await ok(api.post(f"/{kind}/start", body)))["id"]
    digits = name.partition("-")[2]
    for given in (digits[:3], name[:-1]):
        assert (await ok(api.get(f"/{kind}/status?id={given}")))["id"] == name
    assert (await api.get(f"/{kind}/status?id={digits[:2]}"))[0] == 404
    async with Client([api.node.url], token=SECRET) as client:
        [subject] = [one(client) for one in (Loops, Gauntlets, Tournaments, CmaesRuns) if one.kind == kind]
        done = await subject.cancel(digits[:5])
    assert (done["id"], done["status"]) == (name, "cancelled")


async def test_a_loop_trains_on_other_games_until_it_takes_over(api):
    async def claim():
        return (await ok(api.post("/work/claim", {"node_id": "w1"})))["work"]

    body = {
        **HEX,
        "name": "big",
        "games_from": "-",
        "endless": True,
        "num_games": 4,
        "window_games": 8,
        "lead_games": 0,
    }
    await ok(api.post("/loop/start", body))
    training = (await claim())["game_dataset"]
    assert await claim() is None
    dataset = await ok(api.get("/datasets/hex5:big"))
    assert [dataset[key] for key in ("dataset", "games", "games_from", "model")] == ["hex5_2p:big", 8, "hex5_2p", None]
    query = "&".join(f"{name}={training['window'][name]}" for name in ("first", "end", "born"))
    items = await ok(api.get(f"/datasets/{training['dataset']}/items?{query}"))
    assert [one["files"][0]["sha256"] for one in items["items"]] == [MODELS[None, n][::-1] for n in (1, 2)]
    assert (await api.post("/loop/start", {**HEX, "name": "big"}))[0] == 409
    await ok(api.post("/loop/set", {"id": "hex5:big", "games_from": None}))
    assert (await claim())["work_type"] == "selfplay"
    assert (await ok(api.get("/loop/status?id=hex5:big")))["games_from"] is None
    assert await ok(api.get(f"/datasets/{training['dataset']}/items?{query}")) == items


async def test_distrust_names_the_models_that_learned_from_a_worker_s_games_elsewhere(api):
    await ok(api.post("/loop/start", {**HEX, "name": "big", "games_from": "a", "endless": True, "num_games": 4}))
    item = (await ok(api.post("/work/claim", {"node_id": "w2"})))["work"]
    await ok(
        api.post(
            "/work/complete",
            {"work_id": item["work_id"], "token": item["lease"]["token"], "result": {"model": "bb" * 32}},
        )
    )
    await ok(api.post("/loop/start", {**HEX, "name": "b", "from": "a@2"}))
    found = (await ok(api.post("/admin/distrust", {"node_id": "w1", "dry_run": True})))["models"]
    assert {row["dataset"]: row["generations"] for row in found}.items() >= {
        "hex5_2p:big": [1],
        "hex5_2p:b": [2],
    }.items()


def test_the_fields_of_a_loop_are_properties_of_its_request():
    start = document(loops.routes(), timeout_s_max=60)["paths"]["/loop/start"]["post"]
    properties = start["requestBody"]["content"]["application/json"]["schema"]["properties"]
    assert {"endless", "name", "model", "params", "window_games", "from", "games_from"} <= properties.keys()
