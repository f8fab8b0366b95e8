"""The routes that control scheduling: paused types, priorities, weights, node limits and quarantine."""

from __future__ import annotations

import asyncio
from unittest.mock import ANY

import pytest

from ringraft.auth.principals import Credentials, Principal, Role
from tests.api.fake_node import ApiClient, FakeCluster, one_node
from tests.waiting import LONG_POLL_S, until, woken
from tests.wording import Naming

ITEM = {"work_type": "selfplay", "work_id": "a"}


async def test_a_paused_type_is_not_leased_and_is_reported(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as leader, ApiClient(cluster.nodes["n2"]) as follower:
        await leader.post("/work/add", ITEM)
        for api in (follower, leader):
            status, body, _ = await api.post("/work/types/selfplay/pause")
            assert (status, body) == (200, {"status": "paused", "work_type": "selfplay"}), "a repeat changes nothing"
        _, body, _ = await follower.post("/work/claim", {"node_id": "w1"})
        assert (body["items"], body["reasons"]) == ([], {"QueuePaused": 1})
        _, body, _ = await leader.get("/work/why/a")
        assert body["reasons"][0]["code"] == "QueuePaused"
        assert (await follower.get("/work/status"))[1]["paused_types"] == ["selfplay"]
        status, body, _ = await follower.post("/work/types/selfplay/resume")
        assert (status, body) == (200, {"status": "resumed", "work_type": "selfplay"})
        assert (await follower.get("/work/status"))[1]["paused_types"] == []
        _, body, _ = await follower.post("/work/claim", {"node_id": "w1"})
        assert body["work"]["work_id"] == "a"
        events = [event.type for event in cluster.nodes["n2"].replica.events.since(0, 100).events]
        assert events.count("WORK_TYPE_PAUSED") == events.count("WORK_TYPE_RESUMED") == 1


async def test_pausing_an_alias_pauses_its_work_type() -> None:
    async with one_node() as node, ApiClient(node) as api:
        assert (await api.post("/work/types/gauntlet/pause"))[1]["work_type"] == "evaluation"
        assert (await api.get("/work/status"))[1]["paused_types"] == ["evaluation"]
        status, body, _ = await api.post("/work/types/a%20b/pause")
        assert (status, body["code"]) == (422, "invalid_field")


async def test_a_late_retry_of_a_pause_does_not_undo_a_resume(cluster: FakeCluster) -> None:
    key = {"Idempotency-Key": "k"}
    async with ApiClient(cluster.nodes["n1"]) as leader, ApiClient(cluster.nodes["n2"]) as follower:
        first = (await follower.post("/work/types/sync/pause", headers=key))[1]
        await leader.post("/work/types/sync/resume")
        assert (await leader.post("/work/types/sync/pause", headers=key))[1] == first
        assert (await leader.get("/work/status"))[1]["paused_types"] == []
        for path in ("/work/types/sync/resume", "/work/types/other/pause"):
            status, body, _ = await leader.post(path, headers=key)
            assert (status, body["code"]) == (422, "idempotency_mismatch")


async def test_a_waiting_claim_gets_an_item_when_its_type_is_resumed() -> None:
    async with one_node() as node, ApiClient(node) as api:
        await api.post("/work/types/selfplay/pause")
        await api.post("/work/add", ITEM)
        waiting = [
            asyncio.create_task(api.post("/work/claim", {"node_id": name, "work_types": types, "wait_s": LONG_POLL_S}))
            for name, types in (("w1", ["training"]), ("w2", ["selfplay"]))
        ]
        await until(lambda: len(node.replica._waiting_claims) == 2)
        await api.post("/work/types/selfplay/resume")
        _, body, _ = await woken(waiting[1])
        assert body["work"]["work_id"] == "a"
        waiting[0].cancel()


async def test_workers_and_readers_cannot_pause_a_type() -> None:
    known = {
        "w": Principal("w1", Role.WORKER, "w1"),
        "r": Principal("r", Role.READER),
        "s": Principal("s", Role.SUBMITTER),
    }
    async with one_node(credentials=Credentials(None, known)) as node:
        worker, reader, submitter = (ApiClient(node, token) for token in known)
        async with worker, reader, submitter:
            for api in (worker, reader):
                assert (await api.post("/work/types/sync/pause"))[0] == 403
            assert (await submitter.post("/work/types/sync/pause"))[0] == 200


async def test_a_new_priority_reorders_pending_items(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as leader, ApiClient(cluster.nodes["n2"]) as follower:
        for work_id, group in (("a", "g"), ("b", "h"), ("c", "g")):
            await leader.post("/work/add", {**ITEM, "work_id": work_id, "group": group})
        status, body, _ = await follower.post("/work/priority", {"work_id": "c", "priority": 90})
        assert (status, body) == (200, {"status": "set", "count": 1})
        assert (await leader.get("/work/item/c"))[1]["priority"] == 90
        _, body, _ = await leader.post("/work/claim", {"node_id": "w1"})
        assert (body["work"]["work_id"], body["work"]["priority"]) == ("c", 90)
        status, body, _ = await leader.post("/work/priority", {"group": "g", "priority": 10})
        assert (status, body["count"]) == (200, 1), "c is leased, so it keeps its priority"
        _, body, _ = await leader.post("/work/claim", {"node_id": "w1", "max_items": 5})
        assert [item["work_id"] for item in body["items"]] == ["b", "a"]
        assert (await leader.get("/work/item/c"))[1]["priority"] == 90


@pytest.mark.parametrize(
    ("body", "status", "code"),
    [
        ({"work_id": "leased", "priority": 1}, 409, "wrong_state"),
        ({"work_id": "over", "priority": 1}, 409, "already_final"),
        ({"work_id": "nobody", "priority": 1}, 404, "not_found"),
        ({"work_id": "leased", "priority": 101}, 422, "invalid_field"),
        ({"work_id": "leased"}, 422, "invalid_field"),
        ({"priority": 1}, 422, "invalid_field"),
        ({"work_id": "leased", "group": "g", "priority": 1}, 422, "invalid_field"),
        ({"work_id": "leased", "priority": 1, "prio": 1}, 422, "unknown_field"),
    ],
)
async def test_an_invalid_priority_change_is_refused(body: dict[str, object], status: int, code: str) -> None:
    async with one_node() as node, ApiClient(node) as api:
        await api.post("/work/add", {**ITEM, "work_id": "leased"})
        await api.post("/work/claim", {"node_id": "w1"})
        await api.post("/work/add", {**ITEM, "work_id": "over"})
        await api.post("/work/cancel", {"work_id": "over"})
        found, answer, _ = await api.post("/work/priority", body)
        assert (found, answer["code"]) == (status, code)


async def test_weights_are_cluster_wide_and_divide_the_leases(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as leader, ApiClient(cluster.nodes["n2"]) as follower:
        change = {"types": {"gauntlet": 20, "sync": None}, "configs": {"hex8_2p": 5}}
        status, body, _ = await follower.post("/work/weights", change)
        assert (status, body) == (200, {"status": "set", "count": 2})
        assert (await follower.post("/work/weights", change))[1]["count"] == 0
        _, body, _ = await leader.get("/work/weights")
        assert body == {"types": {"evaluation": 20}, "configs": {"hex8_2p": 5}, "default": 10}
        for work_type in ("evaluation", "selfplay"):
            items = {"items": [{"work_type": work_type} for _ in range(6)]}
            assert (await leader.post("/work/add_batch", items))[0] == 200
        _, body, _ = await follower.post("/work/claim", {"node_id": "w1", "max_items": 6})
        assert sorted(item["work_type"] for item in body["items"]) == ["evaluation"] * 4 + ["selfplay"] * 2
        await leader.post("/work/weights", {"types": {"evaluation": None}, "configs": {"hex8_2p": 10}})
        assert (await follower.get("/work/weights"))[1] == {"types": {}, "configs": {}, "default": 10, "in_force": ANY}
        for bad in ({"types": {"sync": 0}}, {"configs": {"sq8_2p": 101}}, {"types": {"a b": 1}}, {"types": 5}):
            status, body, _ = await leader.post("/work/weights", bad)
            assert (status, body["code"]) == (422, "invalid_field"), bad


async def test_node_limits_count_the_leases_in_the_log(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as leader, ApiClient(cluster.nodes["n2"]) as follower:
        change = {"limits": [{"work_type": "gauntlet", "limit": 1}, {"node_id": "W2", "work_type": "sync", "limit": 0}]}
        status, body, _ = await follower.post("/work/limits", change)
        assert (status, body) == (200, {"status": "set", "count": 2, "warnings": [Naming("w2", "no effect")]})
        await leader.post("/work/add_batch", {"items": [{"work_type": "evaluation"}] * 2 + [{"work_type": "sync"}]})
        assert len((await leader.post("/work/claim", {"node_id": "w2", "max_items": 9}))[1]["items"]) == 1
        _, body, _ = await leader.post("/work/claim", {"node_id": "w2"})
        assert body["reasons"] == {"QuotaExceeded": 2}
        assert len((await leader.post("/work/claim", {"node_id": "w3", "max_items": 9}))[1]["items"]) == 2
        assert (await follower.get("/work/limits"))[1]["items"] == [
            {"node_id": None, "work_type": "evaluation", "limit": 1, "held": {"w2": 1, "w3": 1}},
            {"node_id": "w2", "work_type": "sync", "limit": 0, "held": {"w2": 0}, "warnings": [Naming("w2")]},
        ]
        for bad in ({"limits": []}, {"limits": [{"work_type": "sync", "limit": -1}]}):
            status, body, _ = await leader.post("/work/limits", bad)
            assert (status, body["code"]) == (422, "invalid_field")
        _, body, _ = await leader.post("/work/limits", {"limits": [{"work_type": "plan", "limit": 0}]})
        assert body["warnings"] == [Naming("ringraft work pause plan")]


async def test_a_config_in_quarantine_is_listed_and_lifted(cluster: FakeCluster) -> None:
    hex8 = {"work_type": "selfplay", "board_type": "hex8", "max_attempts": 1}
    async with ApiClient(cluster.nodes["n1"]) as leader, ApiClient(cluster.nodes["n2"]) as follower:
        await leader.post("/work/add_batch", {"items": [{"work_type": "selfplay", "config": hex8}] * 6})
        for number in range(5):
            work = (await leader.post("/work/claim", {"node_id": f"w{number % 3}"}))[1]["work"]
            broken = {"work_id": work["work_id"], "token": work["lease"]["token"], "error": "no model"}
            await follower.post("/work/fail", broken | {"retryable": False})
        _, body, _ = await leader.post("/work/claim", {"node_id": "w4"})
        assert (body["items"], body["reasons"]) == ([], {"Held": 1})
        [found] = (await follower.get("/work/quarantine"))[1]["items"]
        assert found["is_held"] and found["since"] is not None
        assert (found["config"], found["failures"], found["nodes"]) == ("hex8_2p", 5, ["w0", "w1", "w2"])
        named = {"work_type": "selfplay", "config": "hex8_2p"}
        assert (await follower.post("/work/quarantine/lift", named))[1] == {"status": "lifted", **named}
        assert (await leader.post("/work/quarantine/lift", named))[0] == 404
        assert (await leader.get("/work/quarantine?consistency=linearizable"))[1] == {"items": []}
        assert (await leader.post("/work/claim", {"node_id": "w4"}))[1]["work"]["config"]["board_type"] == "hex8"


async def test_weights_and_shares_show_the_time_that_each_got() -> None:
    async with one_node() as node, ApiClient(node) as api:
        await api.post("/work/weights", {"types": {"training": 30}})
        for work_type in ("selfplay", "training") * 4:
            await api.post("/work/add", {"work_type": work_type, "requirements": {"gpu": {"count": 1}}})
        cards = {"gpus": [{"name": "H100", "vram_gb": 80}] * 4}
        await api.post("/work/claim", {"node_id": "w1", "max_items": 4, "capabilities": cards})
        for _ in range(2):
            node.replica.scheduler.run(node.replica.tables, node.replica.log_now_ms())
            node.clock.advance_ms(10_000)
        own = {"submitter": "admin", "variant": ""}
        assert (await api.get("/work/weights"))[1]["in_force"] == [
            own | {"work_type": "selfplay", "weight": 10, "gpu_share": 0.25},
            own | {"work_type": "training", "weight": 30, "gpu_share": 0.75},
        ]
        [row] = (await api.get("/work/shares"))[1]["items"]
        assert row["gpu_share"] == 1 and "cpu_share" not in row
        for item in (await api.get("/work/items?work_type=selfplay"))[1]["items"]:
            await api.post("/work/cancel", {"work_id": item["work_id"]})
        assert [row["gpu_share"] for row in (await api.get("/work/weights"))[1]["in_force"]] == [0.25, 0.75]
