"""A game with boards through the routes: names, variants, forks to another board, and ``keep_settings`` of a fork."""

from dataclasses import replace

import pytest

from ringraft.games.run_name import players_of
from ringraft.problems.nodes import unsupported_workers
from tests.api.fake_node import ApiClient, one_node
from tests.api.finishing import finish, ok
from tests.api.training.test_games import upload

STAGES = """
selfplay: {command: [play, "{params.shape}"]}
train: {command: [train, "{files}"]}
match: {command: [match, "{agents}"]}
"""
PLAIN = "name: discs\nplayers: [2, 3]\nparams: {shape: square, noise: 1}" + STAGES
HEX_ONLY = PLAIN + "boards:\n  hex7: {shape: hex, size: 7}\n"
BOTH = HEX_ONLY + "  square8: {size: 8}\n"
VARIANTS = ["discs.hex7_2p", "discs.hex7_3p", "discs.square8_2p", "discs.square8_3p"]
MODEL = "a1" * 32


@pytest.fixture
async def api():
    async with one_node() as node, ApiClient(node) as api:
        yield api


@pytest.fixture
def add(api, tmp_path):
    async def add(text):
        return (await api.post("/games", await upload(api.node, tmp_path, text=text)))[:2]

    return add


async def refusal(request):
    status, problem, _ = await request
    assert status >= 400, problem
    return f"{problem['detail']} {problem.get('errors')}"


async def start(api, board_type, **fields):
    started = await ok(api.post("/loop/start", {"board_type": board_type, **fields}))
    return await ok(api.get(f"/loop/status?id={started['id']}")) | {"warnings": started["warnings"]}


async def train(api, board_type, name, **settings):
    """Give a run a loop with these settings, and its first generation."""
    loop = await start(api, board_type, name=name, **settings)
    await ok(api.post("/loop/cancel", {"id": loop["id"]}))
    config, dataset = {"board_type": board_type}, {"name": name}
    played = {"work_type": "selfplay", "config": config | {"num_games": 4}, "game_dataset": dataset}
    await finish(api, played, result={"games": 4, "sha256": "b2" * 32})
    training = {"work_type": "training", "config": config, "game_dataset": dataset | {"window_games": 4}}
    await finish(api, training, result={"model": MODEL})


async def test_a_game_lists_its_boards_under_each_of_its_names(api, add):
    await add(BOTH)
    for name in ("discs", "discs_3p", "discs.square8", "discs.square8_3p"):
        game = await ok(api.get(f"/games/{name}"))
        assert (game["name"], game["variants"]) == ("discs", VARIANTS)
        assert game["boards"] == {"hex7": {"shape": "hex", "size": 7}, "square8": {"size": 8}}
        assert len((await ok(api.get(f"/games/{name}/versions")))["items"]) == 1
    assert "hex7, square8" in await refusal(api.get("/games/discs.hex9"))
    assert "give discs" in await refusal(api.post("/games/discs.hex7/remove", {}))


@pytest.mark.parametrize(
    ("name", "board_type", "variant"),
    [
        ("discs", "discs.hex7", "discs.hex7_2p"),
        ("discs_3p", "discs.hex7", "discs.hex7_3p"),
        ("discs.square8", "discs.square8", "discs.square8_2p"),
        ("discs.square8_3p", "discs.square8", "discs.square8_3p"),
    ],
)
async def test_every_route_takes_a_name_for_the_same_variant(api, add, name, board_type, variant):
    await add(BOTH)
    added = await ok(api.post("/work/add", {"work_type": "selfplay", "board_type": name}))
    item = await ok(api.get(f"/work/item/{added['work_id']}"))
    assert (item["config"]["board_type"], item["game"]["name"]) == (board_type, "discs")
    await ok(api.post("/campaigns", {"work_type": "selfplay", "campaign_id": "k", "config": {"board_type": name}}))
    assert api.node.replica.machine.tables.campaigns["k"].order.class_key == variant
    await ok(api.post("/models", {"config": name, "model": MODEL}))
    assert list(api.node.replica.machine.tables.configs) == [variant]
    assert (await ok(api.get(f"/models/{name}")))["model"] == MODEL
    assert (await ok(api.get(f"/training/generation?name={name}@1")))["model"] == MODEL
    assert (await ok(api.get(f"/datasets/{name}")))["config"] == variant
    others = players_of(variant) - 1
    game = {"seats": [MODEL, *["random", "engine"][:others]], "points": [1, *[0] * others]}
    result = await ok(api.post("/elo/result", {"board_type": name, **game}))
    assert (await ok(api.get(f"/work/item/{result['work_id']}")))["config"]["config"] == variant
    loops = {each: await start(api, each) for each in VARIANTS}
    assert (await ok(api.get(f"/loop/status?id={name}")))["id"] == loops[variant]["id"]


async def test_a_parameter_of_the_boards_cannot_be_set(api, add):
    await add(BOTH)
    hexagonal = {"board_type": "discs.square8", "params": {"shape": "hex"}}
    assert "shape is fixed" in await refusal(api.post("/loop/start", hexagonal))
    assert "shape is fixed" in await refusal(api.post("/gauntlet/start", hexagonal | {"candidate": "random"}))
    loop = await start(api, "discs.square8", params={"noise": 2})
    assert "size is fixed" in await refusal(api.post("/loop/set", {"id": loop["id"], "params": {"size": 9}}))


async def test_a_board_in_the_place_of_a_name_is_refused(api, add):
    await add(BOTH)
    assert "write discs.square8" in await refusal(api.post("/loop/start", {"board_type": "discs", "name": "square8"}))
    assert (await start(api, "discs.hex7", name="square8"))["config"] == "discs.hex7_2p:square8"


async def test_a_board_stays_while_a_loop_plays_on_it_and_a_change_of_it_is_announced(api, add):
    await add(HEX_ONLY)
    await add(BOTH)
    loop = await start(api, "discs.square8")
    status, problem = await add(HEX_ONLY + "# again")
    assert status == 409 and loop["id"] in problem["detail"]
    assert "no board square8" in await refusal(api.post("/games/discs/restore", {"version": 1}))
    await train(api, "discs.hex7", "a")
    _, added = await add(BOTH.replace("size: 7", "size: 9"))
    assert added["loops"] == [loop["id"]]
    assert [one for one in added["warnings"] if "size from 7 to 9 on discs.hex7" in one]


async def test_the_name_of_a_game_that_was_trained_without_boards_keeps_its_runs(api, add):
    await add(PLAIN)
    await train(api, "discs", "old", params={"shape": "hex", "noise": 3})
    _, added = await add(BOTH)
    assert [one for one in added["warnings"] if "earlier runs" in one]
    assert (await start(api, "discs", name="old", params={"shape": "hex"}))["config"] == "discs_2p:old"
    fork = await start(api, "discs.hex7", keep_settings=True, **{"from": "discs:old@1"})
    assert (fork["config"], fork["params"]) == ("discs.hex7_2p", {"noise": 3})


async def test_a_fork_to_another_board_has_the_model_and_none_of_the_games(api, add):
    await add(BOTH)
    await train(api, "discs.hex7_3p", "a")
    fork = await start(api, "discs.square8_3p", **{"from": "discs.hex7:a@1"})
    assert not [one for one in fork["warnings"] if "expired" in one]
    assert (await ok(api.get("/models/discs.square8_3p")))["model"] == MODEL
    assert api.node.replica.machine.tables.datasets["discs.square8_3p"].totals[0] == 0
    mixed = {"board_type": "discs.square8_3p", "name": "b", "games_from": "discs.hex7_3p:a"}
    assert "cannot take its games" in await refusal(api.post("/loop/start", mixed))


async def test_games_without_a_time_of_play_have_no_date(api, add):
    await add(BOTH)
    await train(api, "discs.hex7", "a")
    tables = api.node.replica.machine.tables
    generation = tables.generations["discs.hex7_2p:a", 1]
    tables.generations["discs.hex7_2p:a", 1] = replace(generation, state=(bytes(32),), has_state=True)
    await start(api, "discs.square8", name="warm", **{"from": "discs.hex7:a@1"})
    assert tables.datasets["discs.square8_2p:warm"].totals.games == 4
    assert (await ok(api.get("/models/discs.square8:warm")))["games_at"] is None
    assert (await ok(api.get("/models/discs.hex7:a")))["games_at"] is not None


async def test_a_fork_keeps_the_settings_of_the_generation_that_it_goes_on_from(api, add):
    await add(PLAIN)
    await train(api, "discs", "big", params={"shape": "hex"}, num_games=12)
    await start(api, "discs", name="big", num_games=50)
    for name, parent in (("fork", "discs:big@1"), ("second", "discs:fork@1")):
        fork = await start(api, "discs", name=name, keep_settings=True, judge_games=6, **{"from": parent})
        assert (fork["params"], fork["settings"]["num_games"]) == ({"shape": "hex"}, 12)
        assert fork["settings"]["judge_games"] == 6
        assert not [one for one in fork["warnings"] if "defaults" in one]


@pytest.mark.parametrize(
    ("own", "count"), [({"allow_code": False}, 0), ({"work_types": ["render", "plan"]}, 0), ({}, 1)]
)
async def test_ringrafts_worker_before_release_11_gets_no_item_but_another_programs_does(api, own, count):
    worker = {"node_id": "w1", "incarnation": 1, "roles": ["worker"], "work_types": ["render"], "version": "0.10.0"}
    await ok(api.post("/nodes/register", worker | own))
    await ok(api.post("/work/add", {"work_type": "render"}))
    claim = {"node_id": "w1", "work_types": ["render"], "max_items": 1}
    assert len((await ok(api.post("/work/claim", claim)))["items"]) == count
    causes = [one.cause for one in unsupported_workers(api.node.replica.machine.tables)]
    assert causes == ([] if count else ["workers from before release 0.11 get no items: w1"])


@pytest.mark.parametrize(("version", "gets_it"), [("0.11.0", False), ("0.12.0.dev0", True), ("0.13.1", True)])
async def test_a_worker_gets_no_item_of_a_game_that_needs_a_later_release(api, add, monkeypatch, version, gets_it):
    monkeypatch.setattr("ringraft.games.releases.oldest_release", lambda features: 12)
    await add(BOTH)
    worker = {"node_id": "w1", "incarnation": 1, "roles": ["worker"], "work_types": ["selfplay"], "version": version}
    await ok(api.post("/nodes/register", worker | {"games": {"selfplay": ["hex8"]}, "allow_code": True}))
    added = await ok(api.post("/work/add", {"work_type": "selfplay", "board_type": "discs.hex7"}))
    claimed = await ok(api.post("/work/claim", {"node_id": "w1", "work_types": ["selfplay"]}))
    assert (claimed.get("work") is not None) == gets_it
    if not gets_it:
        assert "needs release 0.12" in str(await ok(api.get(f"/work/why/{added['work_id']}")))
