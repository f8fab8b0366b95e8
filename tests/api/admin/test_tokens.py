"""Creating, listing and revoking API tokens, and their validity on every node."""

from __future__ import annotations

import asyncio
from datetime import datetime

import pytest

from ringraft.client.tokens import digest_of, make_token
from tests.api.fake_node import ApiClient, FakeCluster, one_node
from tests.api.route_table import CHECKED_BY_HANDLER, path, routes
from tests.breadth import sampled
from tests.waiting import HANG_S

ITEM = {"work_type": "selfplay"}


async def create_token(api: ApiClient, role: str, **more: object) -> tuple[str, str]:
    """Create a token and return (id, token)."""
    status, body, _ = await api.post("/admin/tokens", {"role": role, **more})
    assert status == 200, body
    return body["token_id"], body["token"]


async def test_a_token_grants_its_role_on_every_node_until_it_is_revoked(cluster: FakeCluster) -> None:
    n1, n2 = cluster.nodes["n1"], cluster.nodes["n2"]
    async with ApiClient(n1) as admin, ApiClient(n2) as admin_2:
        for api in (admin, admin_2):  # Created at the leader, and through a follower.
            token_id, token = await create_token(api, "submitter", name="ci")
            assert token.startswith(f"rrt_{token_id}_")
            async with ApiClient(n1, token) as first, ApiClient(n2, token) as second:
                for one in (first, second):
                    assert (await one.get("/whoami"))[1]["name"] == "submitter:ci"
                    assert (await one.post("/work/add", ITEM))[0] == 200
                    assert (await one.post("/work/claim", {"node_id": "w1"}))[0] == 403
                    assert (await one.get("/admin/tokens"))[0] == 403
                assert (await admin_2.post("/admin/tokens/revoke", {"token_id": token_id}))[0] == 200
                for one in (first, second):
                    assert (await one.get("/whoami"))[0] == 401
            assert (await admin.post("/admin/tokens/revoke", {"token_id": token_id}))[0] == 404


async def test_a_voter_that_lags_does_not_refuse_a_new_token_for_good(cluster: FakeCluster) -> None:
    cluster.lagging.add("n2")
    async with ApiClient(cluster.nodes["n1"]) as admin:
        _, token = await create_token(admin, "reader")
    async with ApiClient(cluster.nodes["n2"], token) as api, ApiClient(cluster.nodes["n2"], make_token("ab")) as wrong:
        for route in ("/whoami", "/release"):
            status, body, _ = await api.get(route)
            assert (status, body["code"], body["retryable"]) == (503, "no_leader", True)
        cluster.catch_up("n2")
        assert [(await one.get("/whoami"))[0] for one in (api, wrong)] == [200, 401]


@pytest.mark.parametrize("role", sampled(["admin", "submitter", "worker", "reader", "peer"], usual=["admin"]))
async def test_every_route_refuses_every_kind_of_bad_token(role: str) -> None:
    async with one_node() as node, ApiClient(node) as admin:
        bound = {"node_id": "a"} if role == "worker" else {}
        _, token = await create_token(admin, role, **bound)
        revoked_id, revoked = await create_token(admin, role, **bound)
        await admin.post("/admin/tokens/revoke", {"token_id": revoked_id})
        _, expired = await create_token(admin, role, expires_in_s=1, **bound)
        node.clock.advance_ms(2000)
        bad = {"revoked": revoked, "expired": expired, "changed": token[:-1] + ("A" if token[-1] != "A" else "B"),
               "of another": token.replace("rrt_", "rrt_x"), "bare id": "_".join(token.split("_")[:2])}  # fmt: skip
        for what, text in bad.items():
            async with ApiClient(node, text) as api:
                for route in routes(node):
                    status, _, _ = await api.request(route.method, path(route))
                    is_checked = not route.is_open or route.path in CHECKED_BY_HANDLER
                    assert (status == 401) is is_checked, (what, path(route))


async def test_a_workers_token_works_for_its_own_node_only(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as admin:
        for work_id in ("theirs", "own"):
            await admin.post("/work/add", {**ITEM, "work_id": work_id})
        theirs = (await admin.post("/work/claim", {"node_id": "b"}))[1]["work"]["lease"]["token"]
        _, token = await create_token(admin, "worker", node_id="a")
        async with ApiClient(cluster.nodes["n2"], token) as worker:
            # Everything that a compromised worker can try with its own token.
            lease = {"work_id": "theirs", "token": theirs}
            tries = [
                ("/work/claim", {"node_id": "b"}),
                ("/work/renew", {"node_id": "b", "leases": [{"work_id": "theirs", "token": theirs}]}),
                *((f"/work/{verb}", lease) for verb in ("start", "complete", "release")),
                ("/work/fail", {"work_id": "theirs", "token": theirs, "error": "x"}),
                ("/work/complete_batch", {"items": [{"work_id": "theirs", "token": theirs}]}),
                ("/work/add", ITEM), ("/work/add_batch", {"items": [ITEM]}), ("/work/cancel", {"work_id": "theirs"}),
                ("/work/retry", {"work_id": "theirs"}), ("/work/priority", {"work_id": "theirs", "priority": 0}),
                ("/work/types/selfplay/pause", None), ("/admin/drain", {"node_id": "b"}),
                ("/admin/tokens", {"role": "admin"}), ("/admin/shutdown", {}),
                ("/nodes/register", {"node_id": "b", "incarnation": 9, "roles": ["worker"]}),
                ("/lease/request", {"name": "l", "holder": "b", "ttl_s": 10}), ("/election/start", {}),
            ]  # fmt: skip
            for where, body in tries:
                status, answer, _ = await worker.post(where, body)
                refused = answer.get("items") or [answer]
                assert status == 403 or refused[0].get("code") == "forbidden", (where, status, answer)
            item = (await admin.get("/work/item/theirs"))[1]
            assert (item["state"], item["lease"]["node_id"], item["attempt"]) == ("ASSIGNED", "b", 0)
            own = (await worker.post("/work/claim", {"node_id": "A"}))[1]["work"]["lease"]["token"]
            assert (await worker.post("/work/fail", {"work_id": "own", "token": own, "error": "a lie"}))[0] == 200


async def test_neither_the_log_nor_a_snapshot_contains_the_token(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n2"]) as admin:
        token_id, token = await create_token(admin, "worker", node_id="w1", expires_in_s=3600)
        (row,) = (await admin.get("/admin/tokens?consistency=leader"))[1]["items"]
        assert (row["token_id"], row["role"], row["node_id"]) == (token_id, "worker", "w1")
        assert (row["is_expired"], row["by"]) == (False, "admin")
        lifetime = datetime.fromisoformat(row["expires_at"]) - datetime.fromisoformat(row["created_at"])
        assert lifetime.total_seconds() == 3600
        secret = token.split("_", 2)[2]
        snapshot_bytes = b"".join(cluster.nodes["n1"].replica.machine.snapshot())
        assert secret.encode() not in snapshot_bytes + repr(cluster.entries).encode()
        assert token_id.encode() in snapshot_bytes


async def test_a_client_generated_token_is_registered_by_its_hash(cluster: FakeCluster) -> None:
    token = make_token("mine-1")
    body = {"role": "reader", "token_id": "mine-1", "sha256": digest_of(token).hex()}
    async with ApiClient(cluster.nodes["n2"]) as admin, ApiClient(cluster.nodes["n1"], token) as reader:
        status, response, _ = await admin.post("/admin/tokens", body)
        assert (status, response["token"]) == (200, None)
        assert (await admin.post("/admin/tokens", body))[0] == 200, "a retry has no second effect"
        assert (await reader.get("/status"))[0] == 200
        status, problem, _ = await admin.post("/admin/tokens", {**body, "sha256": "0" * 64})
        assert (status, problem["code"]) == (409, "conflict")
        for bad in ({"role": "reader", "token_id": "a"}, {"role": "worker"}, {"role": "reader", "node_id": "w1"},
                    {"role": "king"}, {**body, "token_id": "a_b"}, {**body, "sha256": "x"}):  # fmt: skip
            assert (await admin.post("/admin/tokens", bad))[0] == 422, bad


async def test_a_retry_does_not_return_the_token_again(cluster: FakeCluster) -> None:
    key = {"Idempotency-Key": "k"}
    async with ApiClient(cluster.nodes["n1"]) as leader, ApiClient(cluster.nodes["n2"]) as follower:
        _, first, _ = await follower.post("/admin/tokens", {"role": "reader"}, headers=key)
        for api in (follower, leader):
            status, again, _ = await api.post("/admin/tokens", {"role": "reader"}, headers=key)
            assert (status, again["token_id"], again["token"]) == (200, first["token_id"], None)
        status, body, _ = await leader.post("/admin/tokens", {"role": "admin"}, headers=key)
        assert (status, body["code"]) == (422, "idempotency_mismatch")
        assert len((await leader.get("/admin/tokens"))[1]["items"]) == 1


async def test_an_event_stream_ends_when_its_token_is_revoked(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as admin:
        token_id, token = await create_token(admin, "reader")
        async with ApiClient(cluster.nodes["n1"], token) as reader:
            headers = {"Accept": "text/event-stream", "Authorization": f"Bearer {token}"}
            async with reader.session.get(cluster.nodes["n1"].url + "/events", headers=headers) as stream:
                await admin.post("/admin/tokens/revoke", {"token_id": token_id})
                async with asyncio.timeout(HANG_S):
                    await stream.content.read()


async def test_tokens_cannot_be_created_without_a_cluster_secret() -> None:
    async with one_node(secret=None) as node, ApiClient(node, None) as api:
        status, body, _ = await api.post("/admin/tokens", {"role": "reader"})
        assert (status, body["code"]) == (409, "conflict")
        assert "auth.secret_file" in body["detail"]


async def test_shares_and_quotas_apply_by_token_name(cluster: FakeCluster) -> None:
    n1, n2 = cluster.nodes["n1"], cluster.nodes["n2"]
    async with ApiClient(n1) as admin:
        _, alice = await create_token(admin, "submitter", name="alice")
        share = {"submitter": "submitter:alice", "weight": 20, "items": 3, "leases": 1}
        assert (await admin.post("/work/shares", {"shares": [share]}))[1] == {"status": "set", "count": 1}
        async with ApiClient(n2, alice) as api:
            assert (await api.post("/work/add_batch", {"items": [ITEM] * 3}))[0] == 200
            status, body, _ = await api.post("/work/add", ITEM)
            assert (status, body["code"]) == (429, "queue_full")
            assert (await api.post("/work/shares", {"shares": [share]}))[0] == 403
        await admin.post("/work/add", ITEM)
        _, body, _ = await admin.post("/work/claim", {"node_id": "w1", "max_items": 9})
        assert len(body["items"]) == 2
        _, body, _ = await admin.get("/work/shares?consistency=linearizable")
        own = {"submitter": "admin", "weight": 10, "items_max": None, "leases_max": None, "items": 1, "leases": 1}
        assert [row.pop("cpu_share") for row in body["items"]] == [0.5, 0.5]
        assert body["items"] == [
            own,
            {"submitter": "submitter:alice", "weight": 20, "items_max": 3, "leases_max": 1, "items": 3, "leases": 1},
        ]
        bad = {"shares": [{"submitter": "submitter:alice", "weight": 101}]}
        assert (await admin.post("/work/shares", bad))[0] == 422
