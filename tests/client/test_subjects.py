"""The classes for loops, ratings, campaigns and the other subjects, against an in-process node."""

import asyncio

import pytest

from ringraft.client import (
    ApiError,
    Campaigns,
    Client,
    Datasets,
    Games,
    Gauntlets,
    Loops,
    Models,
    Nodes,
    Ratings,
    Schedules,
    SyncQueue,
    subject,
)  # fmt: skip
from tests.api.fake_node import ApiClient, one_node
from tests.api.finishing import archive
from tests.api.training.experiments import A, B, generation


@pytest.fixture
async def node():
    async with one_node(secret=None) as found:
        yield found


@pytest.fixture
async def client(node):
    async with Client([node.url]) as found:
        yield found


async def test_a_loop_is_started_steered_followed_and_cancelled_by_its_name(client):
    loops = Loops(client)
    started = await loops.start({"board_type": "hex5"}, name="deep", key="once")
    assert (await loops.start(board_type="hex5", name="deep", key="once"))["id"] == started["id"]
    await loops.change("hex5:deep", epochs=3)
    await loops.pause("hex5:deep")
    with pytest.raises(TimeoutError):
        await loops.wait("hex5:deep", wait_s=0)
    states = []
    async for status in loops.follow("hex5:deep"):
        states.append(status["state"])
        if len(states) == 1:
            assert await loops.cancel("hex5:deep") == {"id": started["id"], "status": "cancelled", "count": 1}
    assert (states, status["settings"]["epochs"]) == (["paused", "cancelled"], 3)


async def test_a_setting_named_key_reaches_the_cluster(client):
    with pytest.raises(ApiError, match="unknown_field"):
        await Loops(client).start({"board_type": "hex5", "key": 3})


async def test_blocking_code_waits_for_a_gauntlet(node):
    def blocking():
        with SyncQueue([node.url]) as queue:
            gauntlets = Gauntlets(queue.client)
            started = queue.wait_for(gauntlets.start(board_type="hex5", candidate="mcts-4"))
            queue.wait_for(gauntlets.cancel(started["id"]))
            return queue.wait_for(gauntlets.wait(started["id"]))

    assert (await asyncio.to_thread(blocking))["state"] == "cancelled"


async def test_an_experiment_has_a_dataset_a_model_and_ratings(node, client):
    async with ApiClient(node, None) as api:
        await generation(api, "deep", A)
    ratings, datasets, models = Ratings(client), Datasets(client), Models(client)
    await ratings.record("hex5", candidate=A, opponent="random", wins=9, losses=1, draws=None)
    await archive(node)
    assert [row["agent"].partition("@")[0] for row in await ratings.all("hex5")] == [A, "random"]
    assert "hex5_2p:deep" in await ratings.configs()
    assert (await ratings.progress("hex5:deep"))["best"] == A
    await models.promote("hex5_2p:deep", B)
    assert (await models.get("hex5:deep"))["model"] == B
    assert (await datasets.get("hex5:deep"))["games"] == 10
    await datasets.delete("hex5:deep")
    assert await datasets.all() == []


async def test_all_reads_every_page(client, monkeypatch):
    monkeypatch.setattr(subject, "PAGE_MAX", 2)
    for number in range(5):
        await Schedules(client).create({"work_type": "t"}, schedule_id=f"s{number}", cron="@daily")
    assert sorted(one["schedule_id"] for one in await Schedules(client).all()) == ["s0", "s1", "s2", "s3", "s4"]
    assert "hex5" in [one["name"] for one in await Games(client).all()]


async def test_a_name_cannot_change_the_path(client):
    await Schedules(client).create({"work_type": "t"}, schedule_id="s", cron="@daily")
    with pytest.raises(ApiError, match="invalid_field"):
        await Schedules(client).delete("s?")
    assert (await Schedules(client).get("s"))["cron"] == "@daily"


async def test_none_removes_the_target_of_a_campaign(client):
    campaigns = Campaigns(client)
    name = (await campaigns.create("selfplay", {"board_type": "hex5"}, target=100))["campaign_id"]
    await campaigns.set_target(name, None)
    await campaigns.pause(name)
    assert [(one["target"], one["state"]) for one in await campaigns.all()] == [(None, "PAUSED")]


async def test_an_address_pins_the_calls_to_one_node(node):
    async with Client(["127.0.0.1:1"]) as client:
        assert (await Nodes(client, address=node.url).status())["node_id"] == "n1"
