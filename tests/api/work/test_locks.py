"""Named locks over REST: holders, fencing tokens and expiry."""

from __future__ import annotations

import pytest

from ringraft.auth.principals import Credentials, Principal, Role
from ringraft.state.commands import Tick
from ringraft.state.model import Command
from tests.api.fake_node import ApiClient, FakeCluster, one_node

LOCK = {"name": "train", "holder": "a", "ttl_s": 10}


async def test_a_lock_has_one_holder_and_its_tokens_rise(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as leader, ApiClient(cluster.nodes["n2"]) as follower:
        status, first, _ = await follower.post("/lease/request", LOCK)
        assert (status, first["granted"], first["holder"], first["expires_in_s"]) == (200, True, "a", 10)
        status, refused, _ = await leader.post("/lease/request", {**LOCK, "holder": "b"})
        assert (status, refused["code"], refused["holder"]) == (409, "lease_held", "a")
        assert refused["outcome"] == "not_applied"
        cluster.clock.advance_ms(4_000)
        _, body, _ = await leader.get("/lease/status?name=train")
        assert body == {"name": "train", "holder": "a", "token": first["token"], "expires_in_s": 6.0}
        status, body, _ = await leader.post("/lease/renew", {"name": "train", "token": first["token"]})
        assert (status, body["expires_in_s"], body["token"]) == (200, 10, first["token"])
        status, body, _ = await follower.post("/lease/release", {"name": "train", "token": first["token"]})
        assert (status, body["status"]) == (200, "released")
        _, body, _ = await leader.get("/lease/status?name=train")
        assert body == {"name": "train", "holder": None, "token": None, "expires_in_s": 0.0}
        _, second, _ = await leader.post("/lease/request", {**LOCK, "holder": "b"})
        assert second["token"] > first["token"]
        status, body, _ = await leader.post("/lease/renew", {"name": "train", "token": first["token"]})
        assert (status, body["code"]) == (409, "stale_token")


async def test_a_lock_expires_by_log_time(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as leader:
        await leader.post("/lease/request", LOCK)
        cluster.clock.advance_ms(10_000)
        _, body, _ = await leader.get("/lease/status?name=train")
        assert (body["holder"], body["expires_in_s"]) == ("a", 0.0), "no log entry has expired the lock yet"
        cluster.append(Command(Tick()))
        _, body, _ = await leader.get("/lease/status?name=train")
        assert body["holder"] is None
        events = [event.type for event in cluster.nodes["n2"].replica.events.since(0, 100).events]
        assert events[-2:] == ["LOCK_GRANTED", "LOCK_EXPIRED"]


async def test_a_request_is_repeated_by_lease_id_or_by_key(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as leader, ApiClient(cluster.nodes["n2"]) as follower:
        _, first, _ = await leader.post("/lease/request", {**LOCK, "lease_id": "mine"})
        cluster.clock.advance_ms(2_000)
        _, again, _ = await follower.post("/lease/request", {**LOCK, "lease_id": "mine"})
        assert again == {**first, "expires_in_s": 8.0}
        key = {"Idempotency-Key": "k"}
        other = {**LOCK, "name": "sync"}
        _, first, _ = await leader.post("/lease/request", other, headers=key)
        assert (await follower.post("/lease/request", other, headers=key))[1] == first
        status, body, _ = await leader.post("/lease/request", {**other, "ttl_s": 11}, headers=key)
        assert (status, body["code"]) == (422, "idempotency_mismatch")


async def test_locks_are_listed_by_name(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as leader:
        for name in ("c", "a/b", "b c"):
            assert (await leader.post("/lease/request", {**LOCK, "name": name}))[0] == 200
        _, page, _ = await leader.get("/lease/locks?limit=2")
        assert [one["name"] for one in page["items"]] == ["a/b", "b c"]
        _, page, _ = await leader.get("/lease/locks", params={"cursor": page["next_cursor"]})
        assert ([one["name"] for one in page["items"]], page["next_cursor"]) == (["c"], None)


@pytest.mark.parametrize("verb", ["request", "renew", "release"])
async def test_the_name_leader_is_not_available_as_a_lock(cluster: FakeCluster, verb: str) -> None:
    bodies = {"request": {"holder": "n2", "ttl_s": 10}, "renew": {"token": 1}, "release": {"token": 1}}
    async with ApiClient(cluster.nodes["n1"]) as leader:
        for name in ({}, {"name": "leader"}, {"name": "Leader"}):
            status, body, _ = await leader.post(f"/lease/{verb}", {**bodies[verb], **name})
            assert (status, body["code"]) == (409, "not_in_this_mode")
        _, body, _ = await leader.get("/lease/status")
        assert (body["name"], body["holder"], body["epoch"]) == ("leader", "n1", 1)


@pytest.mark.parametrize(
    ("change", "code", "pointer"),
    [
        ({"ttl_s": 0.05}, "invalid_field", "/ttl_s"),
        ({"ttl_s": 90_000}, "invalid_field", "/ttl_s"),
        ({"holder": ""}, "invalid_field", "/holder"),
        ({"name": "é"}, "invalid_field", "/name"),
        ({"ttl": 3}, "unknown_field", "/ttl"),
    ],
)
async def test_a_bad_request_names_its_field(change: dict[str, object], code: str, pointer: str) -> None:
    async with one_node() as node, ApiClient(node) as api:
        status, body, _ = await api.post("/lease/request", {**LOCK, **change})
        assert (status, body["code"], body["errors"][0]["pointer"]) == (422, code, pointer)


async def test_a_token_is_required() -> None:
    async with one_node() as node, ApiClient(node) as api:
        for verb in ("renew", "release"):
            status, body, _ = await api.post(f"/lease/{verb}", {"name": "train"})
            assert (status, body["code"]) == (422, "token_required")


async def test_a_worker_holds_locks_as_itself_only() -> None:
    known = {
        "for-w1": Principal("w1", Role.WORKER, "w1"),
        "for-w2": Principal("w2", Role.WORKER, "w2"),
        "reads": Principal("r", Role.READER),
    }
    async with one_node(credentials=Credentials(None, known)) as node:
        w1, w2, reader = (ApiClient(node, token) for token in known)
        async with w1, w2, reader:
            assert (await w1.post("/lease/request", {**LOCK, "holder": "w2"}))[1]["code"] == "forbidden"
            _, grant, _ = await w1.post("/lease/request", {**LOCK, "holder": "w1"})
            own = {"name": "train", "token": grant["token"]}
            assert (await w2.post("/lease/release", own))[1]["code"] == "lease_held"
            assert (await w2.post("/lease/release", {**own, "holder": "w1"}))[1]["code"] == "forbidden"
            assert (await reader.post("/lease/release", own))[1]["code"] == "forbidden"
            assert (await reader.get("/lease/status?name=train"))[1]["holder"] == "w1"
            assert (await w1.post("/lease/request", {**LOCK, "name": "leader", "holder": "w1"}))[1][
                "code"
            ] == "forbidden"
            assert (await w1.post("/lease/release", own))[0] == 200
