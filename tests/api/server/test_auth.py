"""Access is denied by default: every route is tried with no credential, a wrong one and an insufficient role."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from ringraft.api.server.rate_limit import PRINCIPALS_MAX, RateLimiter
from ringraft.auth.node_signature import SIGNATURE_HEADER, NodeSigner
from ringraft.auth.principals import INCLUDES, Credentials, Principal, Role
from ringraft.auth.problems import Problem
from tests.api.fake_node import SECRET, ApiClient, FakeNode, one_node
from tests.api.route_table import CHECKED_BY_HANDLER, path, routes
from tests.breadth import sampled

WEB = Path(__file__).resolve().parents[3] / "ringraft" / "web"
TOKENS = {
    "submitter-token": Principal("submitter", Role.SUBMITTER),
    "developer-token": Principal("developer", Role.DEVELOPER),
    "worker-token": Principal("worker-a", Role.WORKER, "a"),
    "reader-token": Principal("reader", Role.READER),
    "peer-token": Principal("peer", Role.PEER),
}


@pytest.fixture
async def node() -> AsyncIterator[FakeNode]:
    async with one_node(credentials=Credentials(SECRET, TOKENS)) as node:
        yield node


async def test_every_registered_path_is_in_the_table(node: FakeNode) -> None:
    assert node.server is not None and node.server.app is not None
    known = {(route.method, route.path) for route in routes(node)}
    for one in node.server.app.router.routes():
        method = "GET" if one.method == "HEAD" else one.method
        assert one.resource is not None
        assert (method, one.resource.canonical) in known
    assert all(route.roles for route in routes(node))


async def test_only_health_the_dashboard_the_raft_handshake_and_joining_are_open(node: FakeNode) -> None:
    is_open = {route.path for route in routes(node) if route.is_open and not route.is_asset}
    joining = {"/join/authority", "/join/enrol", "/join/failure"}
    joining |= {"/release", "/release/installer", "/release/archives/{name}"}
    assert is_open == {"/", "/health", "/livez", "/readyz", "/raft/connect", *joining}
    assets = {route.path for route in routes(node) if route.is_asset}
    assert assets == {f"/web/{file.relative_to(WEB)}" for file in WEB.rglob("*.*") if file.name != "index.html"}


@pytest.mark.parametrize(
    "credential", [None, "Bearer wrong", "Bearer ", f"Basic {SECRET}", SECRET, "Bearer " + "x" * 5000]
)
async def test_protected_routes_reject_an_invalid_credential(node: FakeNode, credential: str | None) -> None:
    headers = {} if credential is None else {"Authorization": credential}
    before = node.cluster.index
    async with ApiClient(node, None) as api:
        for route in routes(node):
            status, body, _ = await api.request(route.method, path(route), headers=headers, data=b"{}")
            if route.is_open and route.path not in CHECKED_BY_HANDLER:
                assert status != 401, route.path
            else:
                assert status == 401, (route.method, route.path)
                assert body["code"] == "unauthenticated"
        for unknown in ("/nope", "/admin/nope", "/work/add/x"):
            assert (await api.get(unknown, headers=headers))[0] == 401
    assert node.cluster.index == before


@pytest.mark.parametrize("token", TOKENS)
async def test_a_role_grants_exactly_the_routes_that_it_includes(node: FakeNode, token: str) -> None:
    async with ApiClient(node, token) as api:
        for route in routes(node):
            status, body, _ = await api.request(route.method, path(route))
            if INCLUDES[TOKENS[token].role].isdisjoint(route.roles):
                assert (status, body["code"]) == (403, "forbidden"), route.path
            else:
                # The hash in the path is that of no public file.
                is_of_private_files = route.path == "/data/catalog" or "{sha256}" in route.path
                is_withheld = is_of_private_files and "developers" in str(body)
                assert is_withheld or status not in (401, 403), (route.path, body)


async def test_a_worker_acts_only_for_its_own_node(node: FakeNode) -> None:
    async with ApiClient(node) as admin, ApiClient(node, "worker-token") as worker:
        for name in ("one", "two"):
            await admin.post("/work/add", {"work_type": "selfplay", "work_id": name})
        assert (await worker.post("/work/claim", {"node_id": "b"}))[0] == 403
        assert (await worker.get("/work/claim?node_id=b"))[0] == 403
        assert (await worker.post("/work/renew", {"node_id": "b", "leases": []}))[0] == 403
        assert (await worker.post("/work/add", {"work_type": "selfplay"}))[0] == 403
        assert (await worker.post("/admin/shutdown", {}))[0] == 403
        _, claimed, _ = await admin.post("/work/claim", {"node_id": "b"})
        lease = {"work_id": claimed["work"]["work_id"], "token": claimed["work"]["lease"]["token"]}
        for verb, more in {"start": {}, "complete": {}, "fail": {"error": "x"}, "release": {}}.items():
            status, body, _ = await worker.post(f"/work/{verb}", {**lease, **more})
            assert (status, body["code"]) == (403, "forbidden"), verb
        _, own, _ = await worker.post("/work/claim", {"node_id": "A"})
        lease = {"work_id": own["work"]["work_id"], "token": own["work"]["lease"]["token"]}
        assert (await worker.post("/work/complete", lease))[0] == 200


async def test_a_worker_registers_only_its_own_node(node: FakeNode) -> None:
    body = {"node_id": "b", "incarnation": 1, "roles": ["worker"]}
    async with ApiClient(node, "worker-token") as worker:
        assert (await worker.post("/nodes/register", body))[0] == 403
        assert (await worker.post("/nodes/register", {**body, "node_id": "a"}))[0] == 200


async def test_a_worker_credential_cannot_pose_as_a_voter(node: FakeNode) -> None:
    """Nodes send their own credentials to voters, so a worker must not be able to pose as one."""
    beat = {
        "node_id": "a", "data_id": "d", "incarnation": 1, "roles": ["voter"], "addresses": ["203.0.113.1:8770"],
        "version": "1", "resources": {}, "gpus": [], "heard": [], "view": None, "cluster_id": None,
    }  # fmt: skip
    async with ApiClient(node, "worker-token") as worker:
        for roles in (["voter"], ["worker", "voter"]):
            status, body, _ = await worker.post("/nodes/heartbeat", {**beat, "roles": roles})
            assert (status, body["code"]) == (403, "forbidden")
        assert (await worker.post("/nodes/heartbeat", {**beat, "roles": ["worker"]}))[0] == 200


async def test_a_shutdown_needs_no_body_unless_a_browser_may_have_sent_it(node: FakeNode) -> None:
    async with ApiClient(node) as api:
        for headers, status in (
            ({"Origin": "null"}, 403),
            ({"Sec-Fetch-Site": "same-origin"}, 415),
            ({"Referer": "http://localhost/"}, 415),
            ({"Content-Type": "application/x-www-form-urlencoded"}, 415),
            ({}, 200),
        ):
            assert (await api.request("POST", "/admin/shutdown", headers=headers))[0] == status, headers


async def test_admin_routes_reject_cross_site_requests(node: FakeNode) -> None:
    async with ApiClient(node) as api:
        for headers in ({"Origin": "http://evil.example"}, {"Host": "evil.example"}, {"Origin": "null"}):
            status, body, _ = await api.post("/admin/shutdown", {}, headers=headers)
            assert (status, body["code"]) == (403, "forbidden"), headers
        status, body, _ = await api.request(
            "POST", "/admin/shutdown", data=b"{}", headers={"Content-Type": "text/plain"}
        )
        assert status == 415
        assert not node.shutdowns
        for host in ("localhost:8770", "127.0.0.1:8770", "[::1]:8770"):
            assert (await api.post("/admin/shutdown", {}, headers={"Host": host}))[0] == 200


async def test_without_a_secret_every_request_is_allowed() -> None:
    async with one_node(secret=None) as node, ApiClient(node, None) as api:
        assert (await api.post("/work/add", {"work_type": "selfplay"}))[0] == 200
        assert (await api.get("/status"))[0] == 200


@pytest.mark.parametrize(
    "headers",
    [
        {"Host": "evil.example"},
        {"Host": "evil.example:8770"},
        {"Host": "127.0.0.1.evil.example"},
        {"Host": "localhost.evil.example"},
        {"Host": ""},
        {"Host": "[::1"},
        {"Origin": "http://evil.example"},
        {"Origin": "null"},
    ],
)
async def test_without_a_secret_cross_site_requests_are_rejected(headers: dict[str, str]) -> None:
    """DNS rebinding reaches a loopback port under the page's host name.

    Simple cross-site requests need no rebinding.
    """
    async with one_node(secret=None) as node, ApiClient(node, None) as api:
        before = node.cluster.index
        for route in routes(node):
            status, body, _ = await api.request(route.method, path(route), headers=headers)
            assert (status, body["code"] if isinstance(body, dict) else "") in ((403, "forbidden"), (400, "")), path(
                route
            )
        # A page that could reach the port could forge any header.
        status, body, _ = await api.post(
            "/work/add", {"work_type": "x"}, headers={**headers, SIGNATURE_HEADER: "v1.x.y"}
        )
        assert status in (400, 403)
        assert node.cluster.index == before


async def test_without_a_secret_a_cross_site_get_cannot_claim_work() -> None:
    async with one_node(secret=None) as node, ApiClient(node, None) as api:
        await api.post("/work/add", {"work_type": "selfplay"})
        for site, status in (("cross-site", 403), ("same-site", 403), ("same-origin", 200)):
            headers = {"Sec-Fetch-Site": site}
            assert (await api.get("/work/claim?node_id=w1", headers=headers))[0] == status
            assert (await api.get("/status", headers=headers))[0] == 200, "links from other sites may read"


@pytest.mark.parametrize("host", ["localhost", "LOCALHOST:8770", "127.0.0.1:1", "[::1]:8770", socket.gethostname()])
async def test_without_a_secret_the_nodes_own_host_names_are_accepted(host: str) -> None:
    async with one_node(secret=None) as node, ApiClient(node, None) as api:
        headers = {"Host": host, "Origin": f"http://{host}"}
        assert (await api.post("/work/add", {"work_type": "selfplay"}, headers=headers))[0] == 200


async def test_two_authorization_headers_are_refused(node: FakeNode) -> None:
    async with ApiClient(node, None) as api:
        headers = [("Authorization", f"Bearer {SECRET}"), ("Authorization", "Bearer x")]
        async with api.session.get(node.url + "/status", headers=headers) as answer:
            assert answer.status == 401


async def test_a_failing_credential_lookup_denies_access(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*_: object) -> Principal:
        raise RuntimeError("the key store is gone")

    monkeypatch.setattr(Credentials, "principal", broken)
    async with ApiClient(node) as api:
        status, body, _ = await api.post("/work/add", {"work_type": "selfplay"})
    assert (status, body["code"]) == (500, "internal")
    assert "key store" not in str(body)


async def test_the_rate_limit_applies_only_to_the_flooding_caller() -> None:
    async with one_node(credentials=Credentials(SECRET, TOKENS), **{"http.requests_per_s": "2"}) as node:
        async with (
            ApiClient(node, "reader-token") as busy,
            ApiClient(node, "submitter-token") as other,
            ApiClient(node) as admin,
        ):
            answers = [await busy.get("/whoami") for _ in range(8)]
            assert [status for status, _, _ in answers[:4]] == [200] * 4
            refused = [(body, headers) for status, body, headers in answers if status == 429]
            assert refused
            assert all(body["code"] == "rate_limited" and int(headers["Retry-After"]) >= 1 for body, headers in refused)
            assert "http.requests_per_s" in refused[0][0]["detail"]
            assert (await busy.get("/health"))[0] == 200
            assert (await other.get("/whoami"))[0] == 200
            assert {(await admin.get("/whoami"))[0] for _ in range(20)} == {200}


def test_the_rate_limit_refills_and_tracks_a_bounded_number_of_callers() -> None:
    now_s = 0.0
    rate_limiter = RateLimiter(8, lambda: now_s)

    def taken(name: str) -> int:
        for count in range(100):
            try:
                rate_limiter.take(Principal(name, Role.READER))
            except Problem:
                return count
        return 100

    assert [taken("a"), taken("a"), taken("b")] == [16, 0, 16]
    now_s = 0.5
    assert taken("a") == 4
    now_s = 100.0
    for number in range(PRINCIPALS_MAX):
        rate_limiter.take(Principal(str(number), Role.READER))
    with pytest.raises(Problem, match="callers are active"):
        rate_limiter.take(Principal("one more", Role.READER))
    now_s = 101.0
    assert taken("one more") == 16


class Broken(Credentials):
    """Credentials whose lookup always raises an error."""

    def __init__(self, fault: Exception) -> None:
        super().__init__(SECRET, TOKENS)
        self._fault = fault

    def principal(self, authorization: str | None) -> Principal | None:
        # Each raise would lengthen the traceback, which the node logs for every route.
        raise self._fault.with_traceback(None)


FAULTS = [RuntimeError("no key"), OSError("no clock"), KeyError("x"), ZeroDivisionError()]


@pytest.mark.parametrize("fault", sampled(FAULTS, usual=FAULTS[:1]))
async def test_no_protected_route_runs_if_the_credential_lookup_fails(fault: Exception) -> None:
    async with one_node(credentials=Broken(fault)) as node, ApiClient(node) as admin:
        before = node.cluster.index
        for route in routes(node):
            status, _, _ = await admin.request(route.method, path(route), json=route.body_example)
            is_checked = not route.is_open or route.path in CHECKED_BY_HANDLER
            assert (status == 500) is is_checked, route.path
        assert (node.cluster.index, node.shutdowns) == (before, [])


async def test_an_expiring_token_is_not_accepted_while_the_clock_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    async with one_node() as node, ApiClient(node) as admin:
        made = (await admin.post("/admin/tokens", {"role": "reader", "expires_in_s": 3600}))[1]["token"]
        async with ApiClient(node, made) as reader:
            assert (await reader.get("/whoami"))[0] == 200

            def fail() -> int:
                raise OSError("the clock cannot be read")

            monkeypatch.setattr(node.clock, "wall_ms", fail)
            assert (await reader.get("/whoami"))[0] == 500


async def test_a_node_without_its_node_key_accepts_no_signature() -> None:
    fields = {"sender": "n2", "to": "w1", "request_id": "r", "method": "GET", "target": "/x", "body": b""}
    token_only = NodeSigner.without_secret()
    for signer in (NodeSigner(SECRET), NodeSigner(None), NodeSigner("")):
        with pytest.raises(Problem, match="has not registered yet") as refusal:
            token_only.check(signer.sign(TOKENS["peer-token"], **fields), to="w1", method="GET", target="/x")
        assert refusal.value.kind.retryable, "the caller is not at fault"
