"""Read-your-writes in real processes: at the leader, at a follower, and through a worker."""

from __future__ import annotations

import contextlib

import pytest

from ringraft.client import Client, Stream
from tests.integration.cluster import Cluster, fresh

ROUNDS = 5


@pytest.fixture(scope="module")
def places(shared):
    leader, follower = shared.leader(), shared.followers()[0]
    shared.worker("w1", "--set", "worker.work_types=selfplay", join=follower)
    return {"leader": leader, "follower": follower, "worker": "w1"}


@pytest.fixture(params=["leader", "follower", "worker"])
def node(request, places):
    return places[request.param]


def ids(shared, node, path):
    return [item["work_id"] for item in shared.get(node, path).ok()["items"]]


def test_each_read_includes_the_writes_that_the_node_acknowledged(shared, node):
    for _ in range(ROUNDS):
        kind = fresh()
        work_id = shared.add(node, work_type=kind)
        assert ids(shared, node, f"/work/items?work_type={kind}") == [work_id]
        shared.get(node, f"/work/why/{shared.add(node, work_type=kind)}").ok()
        shared.add(node, work_type=kind)
        assert shared.get(node, "/work/status").ok()["by_type"][kind] == 3
        shared.post(node, "/work/cancel", {"work_id": work_id}).ok()
        assert ids(shared, node, f"/work/history?work_type={kind}") == [work_id]
        shared.post(node, "/campaigns", {"campaign_id": kind, "work_type": kind, "target": 10}).ok()
        assert kind in [one["campaign_id"] for one in shared.get(node, "/campaigns").ok()["items"]]


def test_a_result_is_in_the_next_leaderboard(shared, node):
    for _ in range(2):
        name = fresh("agent")
        shared.post(
            node, "/elo/result", {"board_type": "hex8", "candidate": name, "opponent": "random", "wins": 1}
        ).ok()
        assert name in shared.get(node, "/elo/leaderboard").raw.decode()


async def test_a_list_includes_the_writes_that_the_stream_acknowledged(shared, node):
    async with Client([shared.nodes[node].url]) as client, Stream(client) as stream:
        for _ in range(ROUNDS):
            kind = fresh()
            added = await stream.call("add", {"work_type": kind})
            page = await client.get("/work/items", params={"work_type": kind})
            assert [item["work_id"] for item in page["items"]] == [added["work_id"]]


def test_the_first_read_after_a_crash_has_the_last_write(tmp_path):
    with contextlib.closing(Cluster(tmp_path, voters=1)) as cluster:
        voter = cluster.start().nodes["n1"]
        for _ in range(ROUNDS):
            work_id = cluster.add(work_type="kept")
            voter.kill()
            voter.start().wait_ready()
            assert work_id in ids(cluster, "n1", "/work/items")
