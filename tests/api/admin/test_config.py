"""Changing cluster-wide settings of a running cluster over REST."""

from __future__ import annotations

import pytest

from tests.api.fake_node import ApiClient, FakeCluster

ITEM = {"work_type": "selfplay", "work_id": "a"}


async def test_a_changed_limit_applies_on_every_node(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as leader, ApiClient(cluster.nodes["n2"]) as follower:
        status, body, _ = await follower.post("/admin/config", {"queue.items_max": 1, "queue.retention_s": 7200.5})
        assert (status, body) == (200, {"status": "set", "queue.items_max": 1, "queue.retention_s": 7200.5})
        for api in (leader, follower):
            found = (await api.get("/admin/config"))[1]["settings"]
            assert found["queue.retention_s"] == {"value": 7200.5, "origin": "log", "changes": "cluster"}
            assert found["queue.items_max"]["value"] == 1
            assert found["node.bind"]["changes"] == "restart"
        assert (await leader.post("/work/add", ITEM))[0] == 200
        assert (await leader.post("/work/add", {**ITEM, "work_id": "b"}))[1]["code"] == "queue_full"


async def test_a_late_retry_does_not_undo_a_newer_change(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as api:
        key = {"Idempotency-Key": "k"}
        for change, headers in (
            ({"queue.nodes_max": 5}, key),
            ({"queue.nodes_max": 7}, {}),
            ({"queue.nodes_max": 5}, key),
        ):
            assert (await api.post("/admin/config", change, headers=headers))[0] == 200
        assert cluster.nodes["n2"].replica.machine.limits.nodes_max == 7


async def test_the_config_version_increases_only_when_a_setting_changes(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as leader, ApiClient(cluster.nodes["n2"]) as follower:
        seen = []
        for change in ({}, {"queue.nodes_max": 5}, {"queue.nodes_max": 5}, {"membership.mode": "hybrid"}):
            assert not change or (await leader.post("/admin/config", change))[0] == 200
            assert (await leader.post("/work/add", {"work_type": "selfplay"}))[0] == 200
            versions = [(await api.get("/status"))[1]["config_version"] for api in (leader, follower)]
            assert versions[0] == versions[1]
            seen.append(versions[0])
        assert 0 < seen[0] < seen[1] == seen[2] < seen[3]


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({}, "queue.items_max"),
        ({"consensus.mode": "raft", "queue.items_max": 5}, "consensus.mode alone"),
        ({"queue.itmes_max": 5}, "queue.items_max"),
        ({"queue.items_max": 0}, "1"),
        ({"lease.min_s": 50, "lease.max_s": 40}, "lease.default_s"),
        ({"raft.heartbeat_ms": 50}, "raft.heartbeat_ms"),
    ],
)
async def test_an_invalid_change_is_explained_and_changes_nothing(
    cluster: FakeCluster, change: dict[str, object], expected: str
) -> None:
    before = cluster.nodes["n1"].replica.machine.limits
    async with ApiClient(cluster.nodes["n1"]) as api:
        status, body, _ = await api.post("/admin/config", change)
    assert status == 422
    assert expected in f"{body['detail']} {body.get('errors')}"
    assert cluster.nodes["n1"].replica.machine.limits == before
