"""A request with the id of an item, a schedule or a campaign is compared by what its user sent."""

import pytest

from tests.api.fake_node import ApiClient, one_node
from tests.api.finishing import finish, ok
from tests.api.training.test_games import upload

GAME = """
name: toy
params: {visits: 1, depth: 1}
selfplay: {command: [play]}
train: {command: [train, "{files_list}"]}
match: {command: [match, "{candidate}", "{opponent}", "{params.visits}", "{params.depth}"]}
"""
TOY = {"board_type": "toy"}
MATCH = TOY | {"candidate": "random", "opponent": "random"}
REQUESTS = {
    "item": lambda item: ("/work/add", {"work_id": "same", **item}),
    "batch": lambda item: ("/work/add_batch", {"items": [{"work_id": "same", **item}]}),
    "schedule": lambda item: ("/schedules", {"schedule_id": "same", "every_s": 86_400, "item": item}),
    "campaign": lambda item: ("/campaigns", {"campaign_id": "same", **item}),
}


@pytest.fixture
async def api(tmp_path):
    async with one_node() as node, ApiClient(node) as api:
        await ok(api.post("/games", await upload(node, tmp_path, text=GAME)))
        yield api


async def send(api, kind, work_type, config, **fields):
    status, body, _ = await api.post(*REQUESTS[kind]({"work_type": work_type, "config": config, **fields}))
    return body.get("items", [body])[0]["status"] if status == 200 else status


@pytest.mark.parametrize("kind", REQUESTS)
@pytest.mark.parametrize(("work_type", "config"), [("evaluation", MATCH), ("training", TOY | {"judge": {}})])
@pytest.mark.parametrize("first_params", [{}, {"visits": 2}], ids=["stored as sent", "stored with the run's"])
async def test_a_repeat_exists_whatever_parameters_the_run_has_had(api, kind, work_type, config, first_params):
    loop = (await ok(api.post("/loop/start", TOY | {"endless": True, "params": first_params})))["id"]
    await ok(api.post("/loop/set", {"id": loop, "params": {name: 3 for name in first_params}}))
    assert await send(api, kind, work_type, config) in ("added", "created")
    for change in ({"params": {"visits": 4}}, {"params": {"visits": 5, "depth": 6}}, {"remove_params": ["visits"]}):
        await ok(api.post("/loop/set", {"id": loop, **change}))
        assert await send(api, kind, work_type, config) == "exists"
    assert await send(api, kind, work_type, config | {"params": {"visits": 9}}) == 409
    assert await send(api, kind, work_type, config, priority=7) == 409
    assert not api.node.replica.machine.tables.result_exclusions


@pytest.mark.parametrize("kind", REQUESTS)
async def test_a_request_without_the_users_own_parameter_is_another_one(api, kind):
    await ok(api.post("/loop/start", TOY | {"endless": True, "params": {"visits": 2}}))
    own = MATCH | {"params": {"depth": 7}}
    assert await send(api, kind, "evaluation", own) in ("added", "created")
    assert await send(api, kind, "evaluation", own) == "exists"
    assert await send(api, kind, "evaluation", MATCH) == 409


async def test_a_repeat_exists_after_a_promotion_and_with_a_window(api):
    await finish(api, {"work_type": "selfplay", "config": TOY}, result={"games": 2, "sha256": "f" * 64})
    answers = []
    for visits, model in ((2, "a" * 64), (3, "b" * 64)):
        await ok(api.post("/loop/start", TOY | {"params": {"visits": visits}}))
        await ok(api.post("/models", {"config": "toy_2p", "model": model}))
        config = TOY | {"model": "best", "judge": {}}
        answers.append(await send(api, "item", "training", config, game_dataset={"window": 5}))
        api.node.clock.advance_ms(10)
    assert answers == ["added", "exists"]
    assert await send(api, "item", "training", config | {"model": model}, game_dataset={"window": 5}) == 409
