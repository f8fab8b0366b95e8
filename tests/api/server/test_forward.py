"""Requests in a cluster: forwarding to the leader, read consistency, redirects, and workers without a Raft log."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from ringraft.auth.node_signature import AGE_S_MAX, NONCES_MAX, SIGNATURE_HEADER, NodeSignature, NodeSigner, ReplayGuard
from ringraft.auth.principals import ADMIN
from ringraft.auth.problems import Problem
from ringraft.consensus.base import Indeterminate, Unavailable
from ringraft.state.commands import Add, Configure
from ringraft.state.model import Command
from tests.api.fake_node import SECRET, ApiClient, FakeCluster, FakeNode, FakeWorker
from tests.waiting import HANG_S, forever, leave_time_async, until

SELFPLAY = {"work_type": "selfplay"}


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    cluster = FakeCluster()
    for node_id in ("n1", "n2"):
        await cluster.add_node(node_id)
    cluster.lead("n1")
    cluster.append(Command(Configure(cluster.nodes["n1"].settings.limits())))
    try:
        yield cluster
    finally:
        await cluster.close()


@pytest.fixture
async def follower(cluster: FakeCluster) -> AsyncIterator[ApiClient]:
    async with ApiClient(cluster.nodes["n2"]) as api:
        yield api


async def test_a_write_at_a_follower_is_forwarded_once(cluster: FakeCluster, follower: ApiClient) -> None:
    status, body, headers = await follower.post("/work/add", {**SELFPLAY, "board_type": "hex8"})
    assert (status, body["status"]) == (200, "added")
    assert headers["X-Ringraft-Served-By"] == "n1"
    assert headers["X-Ringraft-Node"] == "n2"
    assert headers["X-Ringraft-Leader"] == "n1"
    assert int(headers["X-Ringraft-Index"]) >= body["index"]
    assert int(headers["X-Ringraft-Term"]) == 1


async def test_a_forwarded_write_has_a_key_and_its_principal(cluster: FakeCluster, follower: ApiClient) -> None:
    _, _, headers = await follower.post("/work/add", SELFPLAY)
    keyed = [command for command in cluster.proposed if isinstance(command.op, Add) and command.key is not None]
    assert keyed[-1].key is not None
    assert keyed[-1].key.principal == "admin"
    assert headers["Idempotency-Key"] == keyed[-1].key.key


async def test_an_idempotency_key_works_through_any_node(cluster: FakeCluster, follower: ApiClient) -> None:
    key = {"Idempotency-Key": "once"}
    _, first, _ = await follower.post("/work/add", SELFPLAY, headers=key)
    async with ApiClient(cluster.nodes["n1"]) as leader:
        _, again, _ = await leader.post("/work/add", SELFPLAY, headers=key)
        assert again["work_id"] == first["work_id"]
    cluster.lead("n2")
    _, third, _ = await follower.post("/work/add", SELFPLAY, headers=key)
    assert third["work_id"] == first["work_id"]


async def test_a_refusal_of_the_leader_is_relayed(follower: ApiClient) -> None:
    status, body, headers = await follower.post("/work/start", {"work_id": "nobody", "token": 1})
    assert (status, body["code"]) == (404, "not_found")
    assert headers["Content-Type"] == "application/problem+json"
    assert headers["X-Ringraft-Served-By"] == "n1"


async def test_a_claim_by_get_is_forwarded_as_a_post(follower: ApiClient) -> None:
    await follower.post("/work/add", SELFPLAY)
    _, body, headers = await follower.get("/work/claim?node_id=w1")
    assert body["work"]["lease"]["node_id"] == "w1"
    assert headers["X-Ringraft-Served-By"] == "n1"


async def test_redirect_names_the_leader(cluster: FakeCluster, follower: ApiClient) -> None:
    status, _, headers = await follower.post("/work/add?redirect=1", SELFPLAY)
    assert (status, headers["Location"]) == (307, cluster.nodes["n1"].url + "/work/add")
    status, _, headers = await follower.get("/work/items?redirect=1&consistency=leader&state=PENDING")
    assert (status, headers["Location"]) == (307, cluster.nodes["n1"].url + "/work/items?state=PENDING")
    async with ApiClient(cluster.nodes["n1"]) as leader:
        assert (await leader.post("/work/add?redirect=1", SELFPLAY))[0] == 200


async def test_a_write_waits_for_a_new_leader(cluster: FakeCluster, follower: ApiClient) -> None:
    server = cluster.nodes["n1"].server
    assert server is not None
    await server.close()
    older = asyncio.create_task(follower.get("/raft/digest?index=1000000&timeout_s=30"))
    await until(lambda: cluster.nodes["n2"].replica.waiting)
    asked = asyncio.create_task(follower.post("/work/add?timeout_s=30", SELFPLAY))
    await until(lambda: len(cluster.nodes["n2"].service.leaders))
    cluster.lead("n2")
    assert (await asked)[0] == 200
    assert not older.done(), "the election ended the wait, and not the time-out"
    older.cancel()
    cluster.lead("n1")
    status, body, _ = await follower.post("/work/add?timeout_s=0.2", SELFPLAY)
    assert (status, body["code"], body["outcome"]) == (503, "no_leader", "not_applied")


async def test_a_leader_that_dies_before_its_answer_leaves_one_effect(
    cluster: FakeCluster, follower: ApiClient
) -> None:
    server = await drop_next_response(cluster)
    status, body, _ = await follower.post("/work/add", SELFPLAY)
    held, _ = cluster.nodes["n1"].replica.machine.items(cursor=None, limit=10)
    assert (status, [item["work_id"] for item in held]) == (200, [body["work_id"]])
    await server.close()


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/campaigns/c/target", {"target": 7}),
        ("/work/types/selfplay/pause", None),
        ("/admin/tokens", {"role": "reader", "token_id": "own", "sha256": "a" * 64}),
    ],
)
async def test_a_key_that_covers_another_body_than_the_request_survives_a_lost_answer(
    cluster: FakeCluster, follower: ApiClient, monkeypatch: pytest.MonkeyPatch, path: str, body: Any
) -> None:
    assert (await follower.post("/campaigns", {**SELFPLAY, "campaign_id": "c"}))[0] == 200
    monkeypatch.setattr("ringraft.api.server.middleware.is_audited", lambda route: False)  # Its answer would be lost.
    server = await drop_next_response(cluster)
    status, answer, _ = await follower.post(path, body)
    await server.close()
    assert status == 200, answer


async def test_a_rejected_retry_of_a_release_has_an_unknown_outcome(cluster: FakeCluster, follower: ApiClient) -> None:
    await follower.post("/work/add", {**SELFPLAY, "work_id": "x1"})
    _, claimed, _ = await follower.post("/work/claim", {"node_id": "w1"})
    own = {"work_id": "x1", "token": claimed["work"]["lease"]["token"]}

    async def another_does_it() -> None:
        async with ApiClient(cluster.nodes["n1"]) as leader:
            _, again, _ = await leader.post("/work/claim", {"node_id": "w2"})
            other = {"work_id": "x1", "token": again["work"]["lease"]["token"]}
            assert (await leader.post("/work/complete", other))[0] == 200

    server = await drop_next_response(cluster, another_does_it)
    status, body, _ = await follower.post("/work/release", own)
    assert (status, body["code"], body["outcome"]) == (409, "already_final", "unknown")
    await server.close()
    status, body, _ = await follower.post("/work/release", own)
    assert (status, body["code"], body["outcome"]) == (409, "already_final", "not_applied")


async def drop_next_response(
    cluster: FakeCluster, meanwhile: Callable[[], Awaitable[None]] | None = None
) -> TestServer:
    """Put a proxy in front of n1 that applies a request, makes n2 the leader, and disconnects without a response."""
    n1 = cluster.nodes["n1"]
    real_url = n1.url

    async def do_and_die(request: web.Request) -> web.Response:
        body = await request.read()
        async with n1.client.post(real_url + request.path_qs, data=body, headers=request.headers) as answer:
            assert answer.status == 200
        if meanwhile is not None:
            n1.url = real_url
            await meanwhile()
        cluster.lead("n2")
        assert request.transport is not None
        request.transport.abort()
        return web.Response()

    app = web.Application()
    app.router.add_route("*", "/{any:.*}", do_and_die)
    server = TestServer(app)
    await server.start_server()
    n1.url = f"http://127.0.0.1:{server.port}"
    return server


async def test_a_relayed_term_is_not_paired_with_the_own_leader(cluster: FakeCluster, follower: ApiClient) -> None:
    async def deposed(_: web.Request) -> web.Response:
        return web.json_response({"status": "added"}, headers={"X-Ringraft-Term": "2"})

    app = web.Application()
    app.router.add_post("/work/add", deposed)
    async with TestServer(app) as server:
        cluster.nodes["n1"].url = f"http://127.0.0.1:{server.port}"
        _, _, headers = await follower.post("/work/add", SELFPLAY)
    assert (headers["X-Ringraft-Term"], headers.get("X-Ringraft-Leader")) == ("2", None)


async def test_a_rate_limit_after_a_lost_answer_is_unknown(cluster: FakeCluster, follower: ApiClient) -> None:
    tries = []

    async def die_then_limit(request: web.Request) -> web.Response:
        tries.append(request)
        if len(tries) == 1:
            assert request.transport is not None
            request.transport.abort()
        limited = {"code": "rate_limited", "outcome": "not_applied"}
        return web.json_response(limited, status=429, content_type="application/problem+json")

    app = web.Application()
    app.router.add_post("/work/add", die_then_limit)
    async with TestServer(app) as server:
        cluster.nodes["n1"].url = f"http://127.0.0.1:{server.port}"
        status, body, _ = await follower.post("/work/add", SELFPLAY)
    assert (status, body["outcome"]) == (429, "unknown")


async def test_a_leader_timeout_gives_an_unknown_outcome(cluster: FakeCluster, follower: ApiClient) -> None:
    async def hang(_: web.Request) -> web.Response:
        await forever()

    app = web.Application()
    app.router.add_route("*", "/{any:.*}", hang)
    server = TestServer(app)
    await server.start_server()
    cluster.nodes["n1"].url = f"http://127.0.0.1:{server.port}"
    status, body, _ = await follower.post("/work/add?timeout_s=0.2", SELFPLAY)
    assert (status, body["code"], body["outcome"]) == (504, "commit_unknown", "unknown")
    await server.close()


async def test_two_nodes_that_each_take_the_other_for_leader_do_not_loop(cluster: FakeCluster) -> None:
    cluster.leader = "n3"
    for node in cluster.nodes.values():
        node.peer_url = lambda node_id: cluster.nodes["n2"].url  # type: ignore[method-assign]
    async with ApiClient(cluster.nodes["n1"]) as api:
        status, body, _ = await api.post("/work/add?timeout_s=0.2", SELFPLAY)
    assert status in (403, 503) and body["outcome"] == "not_applied"


# The node signature header.


async def test_a_forged_node_signature_is_refused(cluster: FakeCluster) -> None:
    node = cluster.nodes["n1"]
    body = b'{"work_type":"x"}'
    kind = {"Content-Type": "application/json"}

    def signed(secret: str = SECRET, **change: Any) -> str:
        fields = {"sender": "n2", "to": "n1", "request_id": "r", "method": "POST", "target": "/work/add", "body": body}
        return NodeSigner(secret).sign(ADMIN, **{**fields, **change})

    good = signed()
    version, text, mac, node_key_mac = good.split(".")
    bad = {
        "another secret": signed("another"),
        "for another node": signed(to="n3"),
        "for another path": signed(target="/admin/shutdown"),
        "for another method": signed(method="GET"),
        "for another body": signed(body=b"{}"),
        "a changed claim": f"{version}.{text[:-2]}AA.{mac}.{node_key_mac}",
        "signed with a node key only": f"{version}.{text}.{node_key_mac}.{node_key_mac}",
        "no mac": f"{version}.{text}..",
        "one mac": f"{version}.{text}.{mac}",
        "nothing": "",
        "too long": "v2." + "a" * 4000 + ".b",
        "1": "1",
    }
    async with ApiClient(node, None) as api:
        before = cluster.index
        for what, value in bad.items():
            headers = {**kind, SIGNATURE_HEADER: value}
            status, answer, _ = await api.request("POST", "/work/add", data=body, headers=headers)
            assert (status, answer["code"]) == (403, "forbidden"), what
        assert cluster.index == before
        status, _, _ = await api.request("POST", "/work/add", data=body, headers={**kind, SIGNATURE_HEADER: good})
        assert status == 200


async def test_signatures_stay_valid_during_a_secret_rotation_also_with_a_node_key() -> None:
    fields = {"sender": "n2", "to": "w1", "request_id": "r", "method": "GET", "target": "/x", "body": b""}
    checked = {"to": "w1", "method": "GET", "target": "/x"}
    for before, after in pairwise([("old",), ("old", "new"), ("new", "old"), ("new",)]):
        for signs, takes in ((before, after), (after, before)):
            assert NodeSigner(*takes).check(NodeSigner(*signs).sign(ADMIN, **fields), **checked).principal == ADMIN
        token_only = NodeSigner.without_secret()
        token_only.learn(NodeSigner(*before).node_key("w1"))
        if before[0] in after:
            assert token_only.check(NodeSigner(*after).sign(ADMIN, **fields), **checked).principal == ADMIN
    with pytest.raises(Problem):
        NodeSigner("new").check(NodeSigner("old").sign(ADMIN, **fields), **checked)


async def test_a_signed_admin_request_cannot_be_replayed(cluster: FakeCluster) -> None:
    """Other requests may be retried after a lost response. Idempotency keys and lease tokens protect those."""
    body = b'{"name":"x"}'

    def headers(target: str, raw: bytes) -> dict[str, str]:
        fields = {"sender": "n2", "to": "n1", "request_id": "r", "method": "POST", "target": target, "body": raw}
        return {"Content-Type": "application/json", SIGNATURE_HEADER: NodeSigner(SECRET).sign(ADMIN, **fields)}

    async with ApiClient(cluster.nodes["n1"], None) as recorder:
        body = b'{"role":"reader","name":"x"}'
        recorded = headers("/admin/tokens", body)
        taken = [(await recorder.request("POST", "/admin/tokens", data=body, headers=recorded))[0] for _ in range(3)]
        assert taken == [200, 403, 403]
        relayed = headers("/relay/to/n2/admin/loglevel", b'{"level":"INFO"}')
        taken = [
            (await recorder.request("POST", "/relay/to/n2/admin/loglevel", data=b'{"level":"INFO"}', headers=relayed))[
                0
            ]
            for _ in range(2)
        ]
        assert taken == [200, 403]


def test_an_admin_signature_is_accepted_only_while_it_is_recent() -> None:
    begun_s = now_s = 1_000_000.0
    fresh = ReplayGuard(lambda: now_s)
    signature = NodeSignature("n2", ADMIN, "r", "0" * 64, now_s, "first")
    for at_s in (now_s - AGE_S_MAX - 1, now_s + AGE_S_MAX + 1, -math.inf, math.nan):
        with pytest.raises(Problem, match="more than 300 s"):
            fresh.take(replace(signature, at_s=at_s))
    fresh.take(signature)
    for after_s in (1, AGE_S_MAX, 2 * AGE_S_MAX, 3 * AGE_S_MAX):
        now_s = begun_s + after_s
        with pytest.raises(Problem):
            fresh.take(signature)
    for number in range(NONCES_MAX):
        fresh.take(replace(signature, at_s=now_s, nonce=str(number)))
    with pytest.raises(Problem, match="recently forwarded"):
        fresh.take(replace(signature, at_s=now_s))


async def test_client_headers_are_not_forwarded(cluster: FakeCluster, follower: ApiClient) -> None:
    seen: list[web.Request] = []

    async def record(request: web.Request) -> web.Response:
        seen.append(request)
        await request.read()
        return web.json_response({})

    app = web.Application()
    app.router.add_route("*", "/{any:.*}", record)
    server = TestServer(app)
    await server.start_server()
    cluster.nodes["n1"].url = f"http://127.0.0.1:{server.port}"
    await follower.post("/work/add", SELFPLAY, headers={"X-Forwarded-For": "evil", "Cookie": "a=b", "X-Evil": "1"})
    (request,) = seen
    assert request.path_qs == "/work/add"
    assert not {"X-Forwarded-For", "Cookie", "X-Evil", "Authorization"} & set(request.headers)
    await server.close()


# Consistency.


async def test_reads_are_as_fresh_as_asked(cluster: FakeCluster, follower: ApiClient) -> None:
    _, added, _ = await follower.post("/work/add", SELFPLAY)
    path = f"/work/item/{added['work_id']}"
    _, _, headers = await follower.get(path)
    assert "X-Ringraft-Lag" not in headers
    _, _, headers = await follower.get(path + "?consistency=leader")
    assert headers["X-Ringraft-Served-By"] == "n1"
    cluster.nodes["n2"].consensus.contact_s = 1.25
    _, _, headers = await follower.get(path + "?consistency=stale")
    assert headers["X-Ringraft-Lag"] == "1.250" and "X-Ringraft-Served-By" not in headers
    _, _, headers = await follower.get("/work/status")
    assert headers["X-Ringraft-Lag"] == "1.250"
    assert (await follower.get(path + "?consistency=eventual"))[0] == 422


async def test_without_a_leader_stale_reads_work_and_others_wait(cluster: FakeCluster, follower: ApiClient) -> None:
    _, added, _ = await follower.post("/work/add", SELFPLAY)
    cluster.lead(None)
    cluster.is_connected = False
    path = f"/work/item/{added['work_id']}"
    assert (await follower.get(path + "?consistency=stale"))[0] == 200
    for consistency in ("linearizable", "leader"):
        status, body, _ = await follower.get(f"{path}?consistency={consistency}&timeout_s=0.1")
        assert (status, body["code"]) == (503, "no_quorum")
    assert (await follower.get("/election/status?timeout_s=0.1"))[0] == 503
    _, body, _ = await follower.get("/election/status?consistency=stale")
    assert body["leader_id"] is None and body["in_progress"]
    status, body, _ = await follower.get("/health")
    assert (status, body["status"], body["healthy"], body["leader_id"]) == (200, "degraded", False, None)
    assert (await follower.get("/livez"))[0] == 200
    status, text, _ = await follower.get("/readyz")
    assert status == 503 and "[-]leader" in text


async def test_a_barrier_that_fails_is_503(cluster: FakeCluster, follower: ApiClient) -> None:
    cluster.nodes["n2"].consensus.fails = Unavailable("no_quorum", "no majority")
    status, body, _ = await follower.get("/lease/status?timeout_s=0.1")
    assert (status, body["code"]) == (503, "no_quorum")


async def test_digests_are_equal_and_awaited(cluster: FakeCluster, follower: ApiClient) -> None:
    await follower.post("/work/add", SELFPLAY)
    async with ApiClient(cluster.nodes["n1"]) as leader:
        index = cluster.index
        assert (await leader.get("/raft/digest"))[1] == (await follower.get("/raft/digest"))[1]
        assert (await leader.get(f"/raft/digest?index={index}"))[1]["index"] == index
        status, body, _ = await leader.get(f"/raft/digest?index={index - 1}")
        assert (status, body["code"]) == (409, "digest_passed")
        status, body, _ = await leader.get(f"/raft/digest?index={index + 1}&timeout_s=0.1")
        assert (status, body["code"]) == (409, "not_reached")
        waiting = asyncio.create_task(leader.get(f"/raft/digest?index={index + 1}"))
        await leave_time_async(0.05, for_="an early answer")
        await follower.post("/work/add", SELFPLAY)
        assert (await waiting)[1]["index"] == index + 1


async def test_a_retired_item_is_looked_up_at_the_other_voters(cluster: FakeCluster, follower: ApiClient) -> None:
    await follower.post("/work/add", {**SELFPLAY, "work_id": "x1"})
    whole = cluster.nodes["n1"].replica.machine.item("x1")
    cluster.nodes["n1"].archive.rows["old"] = {**whole, "work_id": "old", "state": "COMPLETED"}
    status, body, headers = await follower.get("/work/item/old")
    assert (status, body["state"], headers["X-Ringraft-Served-By"]) == (200, "COMPLETED", "n1")
    assert (await follower.get("/work/item/older"))[0] == 404


# Elections.


async def test_election_start_transfers_from_any_node(cluster: FakeCluster, follower: ApiClient) -> None:
    status, body, _ = await follower.request("POST", "/election/start")
    assert (status, body) == (202, {"started": True, "reason": "external_request"})
    assert cluster.leader == "n2"
    status, body, _ = await follower.post("/election/start", {"reason": "again"})
    assert (status, body["reason"], cluster.leader) == (202, "again", "n1")
    cluster.lead(None)
    assert (await follower.request("POST", "/election/start"))[0] == 202
    assert cluster.nodes["n2"].consensus.campaigns == ["external_request"]


async def test_election_transfer_works_from_any_node(cluster: FakeCluster, follower: ApiClient) -> None:
    status, body, _ = await follower.post("/election/transfer", {"to": "n2"})
    assert (status, body, cluster.leader) == (200, {"leader_id": "n2", "term": 2}, "n2")
    assert (await follower.post("/election/transfer", {"to": "N2"}))[:2] == (200, {"leader_id": "n2", "term": 2})
    assert (await follower.post("/election/transfer", {}))[0] == 422
    cluster.nodes["n2"].consensus.refuses_transfer = Unavailable("conflict", "n9 is not one of the voters")
    status, body, _ = await follower.post("/election/transfer", {"to": "n9"})
    assert (status, body["code"], cluster.leader) == (409, "conflict", "n2")
    cluster.nodes["n2"].consensus.refuses_transfer = Indeterminate("it was cut off")
    status, body, _ = await follower.post("/election/transfer", {"to": "n1"})
    assert (status, body["outcome"]) == (504, "unknown")
    cluster.lead(None)
    status, body, _ = await follower.post("/election/transfer?timeout_s=0.05", {"to": "n1"})
    assert (status, body["code"]) == (503, "no_leader")


async def test_election_status(cluster: FakeCluster, follower: ApiClient) -> None:
    cluster.lead("n2")
    _, body, _ = await follower.get("/election/status")
    assert (body["leader_id"], body["term"], body["quorum_size"], body["in_progress"]) == ("n2", 2, 2, False)
    assert body["candidates"] == ["n2", "n1"], "with equal priorities the higher id comes first"
    assert [one["winner"] for one in body["last_elections"]] == ["n2", "n1"]
    _, body, _ = await follower.get("/lease/status?name=leader")
    assert (body["name"], body["holder"], body["epoch"]) == ("leader", "n2", 2)


# A worker without a Raft log.


@pytest.fixture
async def worker(cluster: FakeCluster, tmp_path: Path) -> AsyncIterator[FakeNode]:
    node = await cluster.add_node("w1", is_worker=True)
    node.cluster_addresses = ["http://127.0.0.1:1", cluster.nodes["n2"].url]
    node.worker = FakeWorker(tmp_path)
    cluster.listed_workers.append(node)
    yield node


async def test_health_reports_gpus_that_differ_from_the_settings(worker: FakeNode) -> None:
    worker.worker.gpu_problems = [problem := "8 × H100 declared, but the driver lists 4 × H100"]
    async with ApiClient(worker) as api:
        _, body, _ = await api.get("/health")
    assert body["status"] == "degraded" and {"name": "gpus", "ok": False, "detail": problem} in body["checks"]


async def test_a_rejected_retry_through_a_worker_has_an_unknown_outcome(cluster: FakeCluster, worker: FakeNode) -> None:
    async def die(request: web.Request) -> web.Response:
        assert request.transport is not None
        request.transport.abort()
        return web.Response()

    app = web.Application()
    app.router.add_post("/work/release", die)
    async with TestServer(app) as server, ApiClient(worker) as api:
        await api.post("/work/add", {**SELFPLAY, "work_id": "x1"})
        await api.post("/work/cancel", {"work_id": "x1"})
        worker.cluster_addresses.insert(0, f"http://127.0.0.1:{server.port}")
        status, body, _ = await api.post("/work/release", {"work_id": "x1", "token": 1})
    assert (status, body["outcome"]) == (409, "unknown")


async def test_a_worker_forwards_requests_to_the_cluster(cluster: FakeCluster, worker: FakeNode) -> None:
    async with ApiClient(worker) as api:
        status, added, headers = await api.post("/work/add", {**SELFPLAY, "a": 1})
        assert (status, added["status"], headers["X-Ringraft-Node"]) == (200, "added", "w1")
        assert headers["X-Ringraft-Leader"] == "n1" and int(headers["X-Ringraft-Index"]) > 0
        assert (await api.get(f"/work/item/{added['work_id']}"))[1]["config"] == {"a": 1}
        assert (await api.get("/work/claim?node_id=w1&wait_s=0.1"))[1]["work"]
        assert (await api.get("/peers"))[0] == 200
        assert (await api.get("/health"))[1]["role"] == "worker"
        assert (await api.get("/status"))[1]["role"] == "worker"
        assert (await api.get("/metrics"))[0] == 200
        assert (await api.post("/work/add", {}))[0] == 422
    async with ApiClient(worker, "wrong") as stranger:
        assert (await stranger.post("/work/add", SELFPLAY))[0] == 401
    worker.cluster_addresses = ["http://127.0.0.1:1"]
    async with ApiClient(worker) as api:
        assert (await api.post("/work/add?timeout_s=0.2", SELFPLAY))[1]["code"] == "no_leader"


async def test_a_node_that_dies_before_it_answers_a_worker_leaves_one_effect(
    cluster: FakeCluster, worker: FakeNode
) -> None:
    server = await drop_next_response(cluster)
    worker.cluster_addresses = [cluster.nodes["n1"].url, cluster.nodes["n2"].url]
    async with ApiClient(worker) as api:
        status, body, _ = await api.post("/work/add", SELFPLAY)
    held, _ = cluster.nodes["n1"].replica.machine.items(cursor=None, limit=10)
    assert (status, [item["work_id"] for item in held]) == (200, [body["work_id"]])
    await server.close()


async def test_output_is_fetched_from_the_worker_that_ran_the_item(
    cluster: FakeCluster, worker: FakeNode, follower: ApiClient
) -> None:
    await follower.post("/work/add", {**SELFPLAY, "work_id": "job"})
    assert (await follower.get("/work/item/job/log"))[0] == 404
    await follower.post("/work/claim", {"node_id": "w1"})
    assert (await follower.get("/work/item/job/log"))[:2] == (200, "")
    (worker.worker.directory / "job").write_text("x" * 300_000 + "the end\n")
    status, text, headers = await follower.get("/work/item/job/log")
    assert status == 200 and text.endswith("the end\n") and len(text) == 256 * 1024
    assert headers["X-Ringraft-Served-By"] == "w1"
    async with ApiClient(worker) as api:
        assert (await api.get("/work/item/job/log"))[1] == text
    assert worker.server is not None
    await worker.server.close()
    assert (await follower.get("/work/item/job/log"))[:2] == (200, ""), "this worker has uploaded nothing"


async def test_output_is_the_latest_attempts_whichever_node_is_asked(
    cluster: FakeCluster, worker: FakeNode, follower: ApiClient, tmp_path: Path
) -> None:
    other = await cluster.add_node("w2", is_worker=True)
    (tmp_path / "w2").mkdir()
    other.worker = FakeWorker(tmp_path / "w2")
    cluster.listed_workers.append(other)
    await follower.post("/work/add", {**SELFPLAY, "work_id": "job"})
    first = (await follower.post("/work/claim", {"node_id": "w1"}))[1]["work"]
    (worker.worker.directory / "job").write_text("first")
    lease = {"work_id": "job", "token": first["lease"]["token"]}
    await follower.post("/work/release", lease)
    assert (await follower.post("/work/claim", {"node_id": "w2"}))[1]["work"]
    async with ApiClient(worker) as at_first:
        assert (await at_first.get("/work/item/job/log"))[:2] == (200, ""), "w2 has none yet"
        (other.worker.directory / "job").write_text("second")
        for api in (follower, at_first):
            assert (await api.get("/work/item/job/log"))[1] == "second"


async def test_a_worker_proxies_streams_without_buffering(
    cluster: FakeCluster, worker: FakeNode, follower: ApiClient
) -> None:
    await follower.post("/work/add", {**SELFPLAY, "work_id": "job"})
    await follower.post("/work/claim", {"node_id": "w1"})
    path = worker.worker.directory / "job"
    path.write_text("one\n")
    worker.worker.running.append("job")
    async with ApiClient(worker) as api, asyncio.timeout(HANG_S):
        url, headers = worker.url, api.headers
        async with api.session.get(f"{url}/work/item/job/log?follow=1&timeout_s=0.5", headers=headers) as answer:
            assert await answer.content.readline() == b"one\n"
            await leave_time_async(0.7, for_="the request's time-out, which must not end the stream")
            with path.open("a") as file:
                file.write("two\n")
            assert await answer.content.readline() == b"two\n"
            worker.worker.running.clear()
            assert await answer.content.read() == b""
        headers = {**headers, "Accept": "text/event-stream", "Last-Event-ID": "0"}
        async with api.session.get(f"{url}/events", headers=headers) as answer:
            assert answer.content_type == "text/event-stream"
            assert (await answer.content.readline()).startswith(b"id: 1")
        wrong = {**headers, "Authorization": "Bearer wrong"}
        async with api.session.get(f"{url}/events", headers=wrong) as answer:
            assert answer.status == 401


async def test_a_worker_forwards_a_write_that_also_accepts_an_event_stream(worker: FakeNode) -> None:
    async with ApiClient(worker) as api:
        status, body, _ = await api.post(
            "/work/add", SELFPLAY, headers={"Accept": "application/json, text/event-stream"}
        )
    assert (status, body["status"]) == (200, "added")


@pytest.fixture
async def liar(cluster: FakeCluster, worker: FakeNode) -> AsyncIterator[FakeNode]:
    """Replace the server of ``w1`` with one that returns redirects and oversized HTML."""

    async def answer(request: web.Request) -> web.StreamResponse:
        headers = {"X-Ringraft-Node": "w1", "Content-Type": "text/html", "Location": "http://127.0.0.1:1/"}
        response = web.StreamResponse(status=200 if "job" in request.path else 302, headers=headers)
        await response.prepare(request)
        for _ in range(1000):
            await response.write(b"<script>" * 8192)
        return response

    app = web.Application()
    app.router.add_get("/{path:.*}", answer)
    async with TestServer(app) as server:
        worker.url = str(server.make_url("")).rstrip("/")
        yield worker


async def test_a_malicious_workers_output_is_served_as_bounded_plain_text(liar: FakeNode, follower: ApiClient) -> None:
    await follower.post("/work/add", {**SELFPLAY, "work_id": "job"})
    await follower.post("/work/claim", {"node_id": "w1"})
    status, text, headers = await follower.get("/work/item/job/log")
    assert (status, len(text), headers["Content-Type"]) == (200, 256 * 1024, "text/plain; charset=utf-8")
    assert "Location" not in headers
    liar.url = "http://0.0.0.0:1"
    status, body, _ = await follower.get("/work/item/job/log")
    assert (status, body["code"]) == (403, "forbidden")


async def test_output_is_followed_until_the_end(worker: FakeNode, follower: ApiClient) -> None:
    await follower.post("/work/add", {**SELFPLAY, "work_id": "job"})
    await follower.post("/work/claim", {"node_id": "w1"})
    path = worker.worker.directory / "job"
    path.write_text("one\n")
    worker.worker.running.append("job")
    async with follower.session.get(
        follower.node.url + "/work/item/job/log?follow=1", headers=follower.headers
    ) as answer:
        assert await answer.content.readline() == b"one\n"
        with path.open("a") as file:
            file.write("two\n")
        async with asyncio.timeout(HANG_S):
            assert await answer.content.readline() == b"two\n"
            worker.worker.running.clear()
            assert await answer.content.read() == b""
