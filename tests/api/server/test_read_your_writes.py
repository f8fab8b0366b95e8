"""A node's reads include the writes that it has acknowledged, even while its replica lags."""

from __future__ import annotations

import asyncio

import aiohttp
import msgpack
import pytest

from ringraft.api.app import SERVICE
from ringraft.api.server import read_your_writes
from tests.api.fake_node import SECRET, ApiClient
from tests.waiting import until

ITEM = {"work_id": "mine", "work_type": "selfplay"}


async def add_by_http(api):
    assert (await api.post("/work/add", ITEM))[0] == 200


async def add_by_stream(api):
    url = f"{api.node.url}/work/stream"
    async with api.session.ws_connect(url, protocols=("ringraft.v1",), headers=api.headers) as socket:
        await socket.send_bytes(msgpack.packb([[1, "add", ITEM]]))
        message = await socket.receive()
        assert message.type is aiohttp.WSMsgType.BINARY
        assert [answer[:2] for answer in msgpack.unpackb(message.data)] == [[1, 200]]


ADDS = pytest.mark.parametrize("add", [add_by_http, add_by_stream])


@pytest.fixture
async def follower(cluster):
    cluster.lagging.add("n2")
    async with ApiClient(cluster.nodes["n2"]) as api:
        yield api


async def listed(api, query="", **options):
    status, body, _ = await api.get(f"/work/items{query}", **options)
    assert status == 200, body
    return [item["work_id"] for item in body["items"]]


@ADDS
async def test_a_lagging_follower_forwards_reads_to_the_leader(follower, add):
    await add(follower)
    assert await listed(follower) == await listed(follower, "?consistency=stale") == ["mine"]
    assert (await follower.get("/work/why/mine"))[0] == 200
    _, status, headers = await follower.get("/work/status")
    assert (status["by_type"], headers["X-Ringraft-Served-By"]) == ({"selfplay": 1}, "n1")


async def test_a_read_waits_for_the_followers_own_copy(cluster, follower, monkeypatch):
    monkeypatch.setattr(read_your_writes, "CATCH_UP_S", 60.0)
    await add_by_stream(follower)
    reading = asyncio.create_task(follower.get("/work/items"))
    await until(lambda: cluster.nodes["n2"].replica.waiting)
    cluster.catch_up("n2")
    _, body, headers = await reading
    assert len(body["items"]) == 1
    assert "X-Ringraft-Served-By" not in headers


@ADDS
async def test_a_follower_that_lags_and_is_cut_off_refuses_unless_old_data_is_asked_for(cluster, follower, add):
    await add(follower)
    cluster.lead(None)
    cluster.is_connected = False
    status, problem, _ = await follower.get("/work/items?timeout_s=30")
    assert (status, problem["code"]) == (503, "no_quorum")
    assert "consistency=stale" in problem["detail"]
    assert await listed(follower, "?consistency=stale") == []
    assert [(await follower.get(path))[0] for path in ("/status", "/peers", "/raft/status")] == [200] * 3
    cluster.catch_up("n2")
    assert await listed(follower) == ["mine"]


async def test_a_read_during_an_election_ends_at_its_timeout(cluster, follower):
    await add_by_http(follower)
    cluster.lead(None)
    status, problem, _ = await follower.get("/work/items?timeout_s=0.3")
    assert (status, problem["code"]) == (503, "no_leader")


@ADDS
async def test_a_worker_that_wrote_at_one_voter_reads_it_at_another(cluster, follower, add):
    worker = await cluster.add_node("w2", is_worker=True, secret=SECRET)
    worker.cluster_addresses = [cluster.nodes["n1"].url]
    async with ApiClient(worker) as api:
        await add(api)
        assert await listed(follower) == []
        worker.cluster_addresses = [cluster.nodes["n2"].url]
        assert await listed(api) == ["mine"]


@pytest.mark.parametrize("index", ["9" * 18, "9" * 5000, "-1", "x"], ids=["far", "huge", "negative", "text"])
async def test_a_callers_index_changes_no_other_request(cluster, index):
    async with ApiClient(cluster.nodes["n2"]) as api:
        assert await listed(api, headers={"X-Ringraft-Min-Index": index}) == []
        assert "X-Ringraft-Served-By" not in (await api.get("/work/items"))[2]


async def test_a_restarted_voter_asks_the_leader_for_the_end_of_its_log_but_answers_without_one(cluster, follower):
    async with ApiClient(cluster.nodes["n1"]) as leader:
        await add_by_http(leader)
    follower.node.app[SERVICE].acknowledged.before_start = cluster.nodes["n1"].replica.machine.index
    assert await listed(follower) == ["mine"]
    cluster.lead(None)
    cluster.is_connected = False
    assert await listed(follower) == []


@pytest.mark.parametrize("path", ["/work/why/mine", "/work/shares", "/work/weights", "/loop/list"])
@pytest.mark.parametrize(("query", "served_by"), [("", "n1"), ("?consistency=stale", None)])
async def test_the_schedulers_answers_come_from_the_leader(cluster, path, query, served_by):
    async with ApiClient(cluster.nodes["n2"]) as api:
        await add_by_http(api)
        status, _, headers = await api.get(path + query)
        assert (status, headers.get("X-Ringraft-Served-By")) == (200, served_by)
