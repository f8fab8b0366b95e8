"""Who may do what, asked of real nodes: T2, T3, T14, T16, T22, T23, T26."""

from __future__ import annotations

import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from ringraft.api.app import route_table
from ringraft.api.server.route import Route
from ringraft.api.server.verbs import Submission
from ringraft.auth.principals import INCLUDES, Role
from ringraft.state.model import Limits
from tests.defences.fort import HEALTH_S, SECRET, Fort, bearer
from tests.integration.cluster import Answer, eventually, fresh

HEX = "0" * 64


@pytest.fixture(scope="module")
def routes() -> list[Route]:
    """All that a node registers, and no asset."""
    return [route for route in route_table(Submission(Limits()), timeout_s_max=30) if not route.is_asset]


def path_of(route: Route) -> str:
    return re.sub(r"\{[^}]*\}", "x", route.path.replace("{sha256}", HEX))


@pytest.mark.parametrize("role", ["reader", "submitter", "peer", "worker"])
def test_every_route_is_closed_to_a_role_that_it_does_not_name(fort: Fort, routes: list[Route], role: str) -> None:
    closed = [route for route in routes if INCLUDES[Role(role)].isdisjoint(route.roles)]
    assert len(closed) > 20
    for route in closed:
        for node in ("n1", "w1"):
            fort.ask(role, route.method, path_of(route), node=node).refused(403, "forbidden")


def test_a_token_that_expired_opens_no_route_on_any_node(fort: Fort, routes: list[Route]) -> None:
    made = fort.cluster.post("n1", "/admin/tokens", {"role": "submitter", "expires_in_s": 0.5}).ok()
    brief = made["token"]

    def is_over(node: str) -> bool:
        """It is known there, and known to have ended."""
        rows = fort.cluster.get(node, "/admin/tokens?limit=1000").ok()["items"]
        return made["token_id"] in {row["token_id"] for row in rows if row["is_expired"]}

    for node in fort.cluster.nodes:
        eventually(lambda node=node: is_over(node))
        fort.ask(brief, "GET", "/whoami", node=node).refused(401, "unauthenticated")
    for route in routes:
        if not route.is_open:
            fort.ask(brief, route.method, path_of(route)).refused(401, "unauthenticated")


def test_a_worker_finishes_no_work_of_another_and_gives_no_orders(fort: Fort) -> None:
    work_type = fresh()
    work_id = fort.cluster.add(work_type=work_type)
    (item,) = fort.cluster.claim(work_type, "w-other")
    lease = {"work_id": work_id, "token": item["lease"]["token"]}
    for node in fort.cluster.nodes:
        for verb, more in {"start": {}, "complete": {"result": "mine"}, "fail": {"error": "x"}, "release": {}}.items():
            fort.ask("worker", "POST", f"/work/{verb}", lease | more, node=node).refused(403, "forbidden")
        for path, body in {
            "/work/claim": {"node_id": "w-other"},
            "/work/renew": {"node_id": "w-other", "leases": []},
            "/work/add": {"work_type": work_type},
            "/admin/shutdown": {},
            "/nodes/register": {"node_id": fort.cluster.leader(), "incarnation": 99, "roles": ["worker"]},
        }.items():
            fort.ask("worker", "POST", path, body, node=node).refused(403, "forbidden")
    assert fort.cluster.item(work_id)["lease"]["node_id"] == "w-other"


@pytest.mark.parametrize(
    "name", ["w\u0456", "n1\u200b", "x" * 10_240, "../n1", "n1\r\nX: y", "", "-n1"],
    ids=["homoglyph", "invisible", "10 kB", "path", "line", "empty", "option"],
)  # fmt: skip
def test_what_is_no_name_of_a_node_is_refused_by_all_who_take_one(fort: Fort, name: str) -> None:
    before = fort.standing()
    for path, body in {
        "/work/claim": {"node_id": name},
        "/nodes/register": {"node_id": name, "incarnation": 1, "roles": ["worker"]},
        "/admin/tokens": {"role": "worker", "node_id": name},
        "/admin/drain": {"node_id": name},
        "/gossip": {"sender": name, "incarnation": 1},
    }.items():
        fort.cluster.post("n2", path, body).refused(422, "invalid_field")
    assert fort.standing() == before


def test_no_page_of_another_site_gives_orders(fort: Fort) -> None:
    """A form, a name made to point here, a script elsewhere; each with an administrator's own credential."""
    cluster = fort.cluster
    for node in cluster.nodes:
        form = {"Content-Type": "text/plain"}
        cluster.post(node, "/admin/shutdown", raw=b"{}", headers=form).refused(415, "unsupported_media_type")
        for trick in ({"Host": "evil.example"}, {"Origin": "http://evil.example"}, {"Origin": "null"}):
            answer = cluster.post(node, "/admin/shutdown", {}, headers=trick)
            answer.refused(403, "forbidden")
            assert not [name for name in answer.headers if name.startswith("access-control") or name == "set-cookie"]
        assert cluster.send(node, "OPTIONS", "/admin/shutdown").status == 405
        assert cluster.nodes[node].alive


def test_a_reset_wants_the_clusters_name_and_is_in_the_audit_log(fort: Fort) -> None:
    cluster, work_type = fort.cluster, fresh()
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


def test_nobody_speaks_for_another_node_by_a_header(fort: Fort) -> None:
    """Forged, made for another, or hidden in what is passed on to the leader."""
    cluster = fort.cluster
    follower, leader = cluster.followers()[0], cluster.leader()
    for forged in ("v2.e30.aa.bb", "v1.x", "", "v2." + "a" * 5000):
        headers = {"X-Ringraft-Hop": forged}
        fort.ask("reader", "POST", "/admin/shutdown", {}, node=follower, headers=headers).refused(403, "forbidden")
    injected = "/work/item/x%0d%0aX-Ringraft-Hop:%20v2?wait_s=0%0d%0aHost:%20evil"
    assert cluster.get(follower, injected).status in (404, 422)
    told = {"X-Forwarded-Host": "evil.example", "X-Forwarded-For": "127.0.0.1", "Forwarded": "host=evil.example"}
    moved = cluster.post(follower, "/work/add?redirect=1", {"work_type": fresh()}, headers=told)
    assert moved.status == 307
    assert moved.headers["location"].startswith(cluster.nodes[leader].url)


def test_one_callers_flood_is_cut_and_the_others_are_served(fort: Fort) -> None:
    """More requests at once than one token may have in a second, while somebody else works."""
    cluster, work_type = fort.cluster, fresh()
    cluster.post("n1", "/work/shares", {"shares": [{"submitter": "submitter:flood", "items": 5}]}).ok()
    flood = fort.token(role="submitter", name="flood")
    until_s = time.monotonic() + 2

    def add() -> list[Answer]:
        return [fort.ask(flood, "POST", "/work/add", {"work_type": work_type}) for _ in range(40)]

    with ThreadPoolExecutor(8) as pool:
        floods = [pool.submit(add) for _ in range(8)]
        others = []
        while time.monotonic() < until_s:
            others.append(fort.ask("submitter", "POST", "/work/add", {"work_type": fresh()}))
        answers = [answer for one in floods for answer in one.result()]
    taken = [answer for answer in answers if answer.status == 200]
    assert len(taken) == 5, "its quota of live items"
    assert {answer.body["code"] for answer in answers if answer.status != 200} <= {"queue_full", "rate_limited"}
    assert all("retry-after" in answer.headers for answer in answers if answer.status != 200)
    assert {answer.status for answer in others} == {200}
    assert max(answer.took_s for answer in others) < HEALTH_S
    assert cluster.get("n1", "/health").ok()["status"] == "ok"


def test_the_secret_itself_is_taken(fort: Fort) -> None:
    """Everything above would hold of a node that refuses everybody."""
    assert fort.cluster.get("n1", "/whoami", headers=bearer(SECRET)).ok()["role"] == "admin"
    assert fort.ask("worker", "GET", "/whoami", node="w1").ok()["role"] == "worker"
