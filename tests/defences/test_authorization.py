"""Authorisation at real nodes. Covers the threats T2, T3, T14, T16, T22, T23 and T26 of ./README.md."""

from __future__ import annotations

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from ringraft.api.app import route_table
from ringraft.api.server.route import Route
from ringraft.api.server.verbs import Submission
from ringraft.auth.principals import INCLUDES, Role
from ringraft.state.model import Limits
from tests.defences.secured_cluster import SECRET, SecuredCluster, bearer
from tests.integration.cluster import Answer, fresh
from tests.waiting import eventually

HEX = "0" * 64


@pytest.fixture(scope="module")
def routes() -> list[Route]:
    """All routes except the dashboard's static files."""
    return [route for route in route_table(Submission(Limits()), timeout_s_max=30) if not route.is_asset]


def path_of(route: Route) -> str:
    return re.sub(r"\{[^}]*\}", "x", route.path.replace("{sha256}", HEX))


@pytest.mark.parametrize("role", ["reader", "submitter", "peer", "worker"])
def test_every_route_is_closed_to_a_role_that_it_does_not_name(
    secured: SecuredCluster, routes: list[Route], role: str
) -> None:
    closed = [route for route in routes if INCLUDES[Role(role)].isdisjoint(route.roles)]
    assert len(closed) > 20
    for route in closed:
        for node in ("n1", "w1"):
            secured.request(role, route.method, path_of(route), node=node).refused(403, "forbidden")


def test_an_expired_token_is_rejected_on_every_route_and_node(secured: SecuredCluster, routes: list[Route]) -> None:
    made = secured.cluster.post("n1", "/admin/tokens", {"role": "submitter", "expires_in_s": 0.5}).ok()
    brief = made["token"]

    def is_over(node: str) -> bool:
        """Whether the node lists the token as expired."""
        rows = secured.cluster.get(node, "/admin/tokens?limit=1000").ok()["items"]
        return made["token_id"] in {row["token_id"] for row in rows if row["is_expired"]}

    for node in secured.cluster.nodes:
        eventually(lambda node=node: is_over(node))
        secured.request(brief, "GET", "/whoami", node=node).refused(401, "unauthenticated")
    for route in routes:
        if not route.is_open:
            secured.request(brief, route.method, path_of(route)).refused(401, "unauthenticated")


def test_a_worker_cannot_act_on_the_leases_of_another_or_use_other_roles(secured: SecuredCluster) -> None:
    work_type = fresh()
    work_id = secured.cluster.add(work_type=work_type)
    (item,) = secured.cluster.claim(work_type, "w-other")
    lease = {"work_id": work_id, "token": item["lease"]["token"]}
    for node in secured.cluster.nodes:
        for verb, more in {"start": {}, "complete": {"result": "mine"}, "fail": {"error": "x"}, "release": {}}.items():
            secured.request("worker", "POST", f"/work/{verb}", lease | more, node=node).refused(403, "forbidden")
        for path, body in {
            "/work/claim": {"node_id": "w-other"},
            "/work/renew": {"node_id": "w-other", "leases": []},
            "/work/add": {"work_type": work_type},
            "/admin/shutdown": {},
            "/nodes/register": {"node_id": secured.cluster.leader(), "incarnation": 99, "roles": ["worker"]},
        }.items():
            secured.request("worker", "POST", path, body, node=node).refused(403, "forbidden")
    assert secured.cluster.item(work_id)["lease"]["node_id"] == "w-other"


@pytest.mark.parametrize(
    "name", ["w\u0456", "n1\u200b", "x" * 10_240, "../n1", "n1\r\nX: y", "", "-n1"],
    ids=["homoglyph", "invisible", "10 kB", "path", "line", "empty", "option"],
)  # fmt: skip
def test_an_invalid_node_id_is_refused_by_every_route(secured: SecuredCluster, name: str) -> None:
    before = secured.protected_state()
    for path, body in {
        "/work/claim": {"node_id": name},
        "/nodes/register": {"node_id": name, "incarnation": 1, "roles": ["worker"]},
        "/admin/tokens": {"role": "worker", "node_id": name},
        "/admin/drain": {"node_id": name},
        "/gossip": {"sender": name, "incarnation": 1},
    }.items():
        secured.cluster.post("n2", path, body).refused(422, "invalid_field")
    assert secured.protected_state() == before


def test_cross_site_requests_to_admin_routes_are_refused(secured: SecuredCluster) -> None:
    """A form post, DNS rebinding and a cross-origin script are rejected, even with an administrator's credential."""
    cluster = secured.cluster
    for node in cluster.nodes:
        form = {"Content-Type": "text/plain"}
        cluster.post(node, "/admin/shutdown", raw=b"{}", headers=form).refused(415, "unsupported_media_type")
        for trick in ({"Host": "evil.example"}, {"Origin": "http://evil.example"}, {"Origin": "null"}):
            answer = cluster.post(node, "/admin/shutdown", {}, headers=trick)
            answer.refused(403, "forbidden")
            assert not [name for name in answer.headers if name.startswith("access-control") or name == "set-cookie"]
        assert cluster.send(node, "OPTIONS", "/admin/shutdown").status == 405
        assert cluster.nodes[node].alive


def test_a_reset_needs_the_cluster_id_and_is_audited(secured: SecuredCluster) -> None:
    cluster, work_type = secured.cluster, fresh()
    work_id = cluster.add(work_type=work_type)
    cluster.post("n2", "/admin/reset", {"scope": "queue"}).refused(422, "invalid_field")
    cluster.post("n2", "/admin/reset", {"scope": "queue", "confirm": "c-other"}).refused(409, "conflict")
    leaving = cluster.send("n2", "DELETE", "/raft/members/n3?confirm=c-other")
    leaving.refused(409, "conflict")
    assert cluster.item(work_id)["state"] == "PENDING"
    cluster.post("n2", "/admin/drain", {"node_id": "w1"}).ok()
    cluster.post("n2", "/admin/undrain", {"node_id": "w1"}).ok()
    for node in ("n1", "n2", "n3"):
        rows = cluster.get(node, "/admin/audit?limit=1000&consistency=leader").ok()["items"]
        assert {"/admin/reset", "/admin/drain"} <= {row["action"].split()[-1] for row in rows}, rows


def test_forged_headers_cannot_impersonate_a_node(secured: SecuredCluster) -> None:
    """Forged signatures, headers injected through the path, and forwarding headers have no effect."""
    cluster = secured.cluster
    follower, leader = cluster.followers()[0], cluster.leader()
    for forged in ("v2.e30.aa.bb", "v1.x", "", "v2." + "a" * 5000):
        headers = {"X-Ringraft-Hop": forged}
        secured.request("reader", "POST", "/admin/shutdown", {}, node=follower, headers=headers).refused(
            403, "forbidden"
        )
    injected = "/work/item/x%0d%0aX-Ringraft-Hop:%20v2?wait_s=0%0d%0aHost:%20evil"
    assert cluster.get(follower, injected).status in (404, 422)
    spoofed = {"X-Forwarded-Host": "evil.example", "X-Forwarded-For": "127.0.0.1", "Forwarded": "host=evil.example"}
    moved = cluster.post(follower, "/work/add?redirect=1", {"work_type": fresh()}, headers=spoofed)
    assert moved.status == 307
    assert moved.headers["location"].startswith(cluster.nodes[leader].url)


def test_one_callers_flood_is_limited_and_others_are_served(secured: SecuredCluster) -> None:
    """One token floods the cluster with adds while another submitter works."""
    cluster, work_type = secured.cluster, fresh()
    cluster.post("n1", "/work/shares", {"shares": [{"submitter": "submitter:flood", "items": 5}]}).ok()
    flood = secured.token(role="submitter", name="flood")

    def add() -> list[Answer]:
        return [secured.request(flood, "POST", "/work/add", {"work_type": work_type}) for _ in range(40)]

    with ThreadPoolExecutor(8) as pool:
        floods = [pool.submit(add) for _ in range(8)]
        others = []
        while not others or not all(one.done() for one in floods):
            others.append(secured.request("submitter", "POST", "/work/add", {"work_type": fresh()}))
        answers = [answer for one in floods for answer in one.result()]
    taken = [answer for answer in answers if answer.status == 200]
    assert len(taken) == 5, "its quota of live items"
    assert {answer.body["code"] for answer in answers if answer.status != 200} <= {"queue_full", "rate_limited"}
    assert all("retry-after" in answer.headers for answer in answers if answer.status != 200)
    assert {answer.status for answer in others} == {200}, "none was refused, or waited for its time-out"
    eventually(lambda: cluster.get("n1", "/health").ok()["status"] == "ok")


def test_valid_credentials_are_accepted(secured: SecuredCluster) -> None:
    """Without this check, a node that rejects every request would pass the other tests."""
    assert secured.cluster.get("n1", "/whoami", headers=bearer(SECRET)).ok()["role"] == "admin"
    assert secured.request("worker", "GET", "/whoami", node="w1").ok()["role"] == "worker"
