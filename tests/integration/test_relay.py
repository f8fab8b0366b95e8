"""Nodes that others reach through a voter: real processes, told to keep a relay connection."""

from __future__ import annotations

import hashlib
import json
import random
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.integration.cluster import Cluster, call, clean_environment, eventually

SECRET = "a-secret-of-more-than-sixteen-characters"
VOTERS = ("n1", "n2", "n3")
FILE = random.Random(1).randbytes(700_000)
SHA256 = hashlib.sha256(FILE).hexdigest()
ALWAYS = ("--set", "relay.mode=always")


@pytest.fixture(scope="module")
def crew(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("relay")
    secret = directory / "secret"
    secret.write_text(SECRET)
    secret.chmod(0o600)
    cluster = Cluster(directory, "--set", f"auth.secret_file={secret}")
    cluster.headers = {"Authorization": f"Bearer {SECRET}"}
    try:
        cluster.start()
        token = directory / "token"
        token.touch(0o600)
        token.write_text(cluster.post("n1", "/admin/tokens", {"role": "worker", "node_id": "w2"}).ok()["token"])
        knows = ("--set", f"auth.secret_file={secret}")
        flags = {
            "w1": (*ALWAYS, *knows),
            # This one cannot check the cluster's signatures: it has a credential of its own and no secret.
            "w2": (*ALWAYS, "--token-file", str(token)),
            "w3": knows,
        }
        with ThreadPoolExecutor(len(flags)) as pool:
            list(pool.map(lambda name: cluster.worker(name, *flags[name]), flags))
        for node in VOTERS:
            eventually(lambda node=node: seen_via(cluster, node) == {"w1": "relay", "w2": "relay", "w3": "direct"})
        yield cluster
    finally:
        cluster.close()


def seen_via(cluster: Cluster, node: str) -> dict[str, str]:
    """How this node says that the workers are reached."""
    peers = cluster.get(node, "/peers").ok()
    return {peer["node_id"]: peer["reachable_via"] for peer in peers if "worker" in peer["roles"]}


def holder(cluster: Cluster, worker: str) -> str:
    return str(cluster.get(worker, "/relay/status").ok()["own"]["holder"])


def test_every_member_says_how_each_is_reached(crew: Cluster) -> None:
    assert {peer["node_id"]: peer["reachable_via"] for peer in crew.get("n1", "/peers").ok()} == {
        "n1": "direct", "n2": "direct", "n3": "direct", "w1": "relay", "w2": "relay", "w3": "direct",
    }  # fmt: skip
    eventually(lambda: seen_via(crew, "w3") == {"w1": "relay", "w2": "relay", "w3": "direct"})
    assert eventually(lambda: crew.get("w3", "/relay/status").ok()["own"]["reachable_via"] == "direct")
    held = {row["node_id"]: node for node in VOTERS for row in crew.get(node, "/relay/status").ok()["holds"]}
    assert held == {"w1": holder(crew, "w1"), "w2": holder(crew, "w2")}


@pytest.mark.parametrize("node", VOTERS)
@pytest.mark.parametrize("target", [*VOTERS, "w1", "w2", "w3"])
def test_each_node_is_asked_through_each_voter(crew: Cluster, node: str, target: str) -> None:
    answer = crew.get(node, f"/relay/to/{target}/status")
    assert answer.ok()["node_id"] == target
    assert answer.headers["x-ringraft-served-by"] == target
    assert answer.node == node
    assert type(crew.get(node, f"/relay/to/{target}/data/catalog?limit=1").ok()["items"]) is list


@pytest.mark.parametrize("node", VOTERS)
def test_a_file_goes_through_in_pieces_and_comes_back_in_ranges(crew: Cluster, node: str) -> None:
    path = f"/relay/to/w1/data/file/{SHA256}"
    half = len(FILE) // 2
    for first, last in ((0, half), (half, len(FILE))):
        said = {"Content-Range": f"bytes {first}-{last - 1}/{len(FILE)}", "Content-Type": "application/octet-stream"}
        put = crew.send(node, "PUT", path, raw=FILE[first:last], headers=said)
        assert put.ok()["is_whole"] is (last == len(FILE) or node != "n1")
    whole = crew.get(node, path)
    assert (whole.status, whole.raw == FILE) == (200, True)
    part = crew.get(node, path, headers={"Range": "bytes=5-99999"})
    assert (part.status, part.raw == FILE[5:100_000]) == (206, True)
    assert part.headers["content-range"] == f"bytes 5-99999/{len(FILE)}"
    beyond = crew.get(node, path, headers={"Range": f"bytes={len(FILE)}-"})
    assert (beyond.status, beyond.headers["content-range"]) == (416, f"bytes */{len(FILE)}")


def test_a_node_fetches_what_only_a_relayed_one_has(crew: Cluster) -> None:
    content = b"only at w1" * 1000
    sha256 = hashlib.sha256(content).hexdigest()
    raw = {"Content-Type": "application/octet-stream"}
    crew.send("n1", "PUT", f"/relay/to/w1/data/file/{sha256}", raw=content, headers=raw).ok()

    def has_it() -> bool:
        # The run fails, since that is no model; but first its worker brings the file. Who has it is gossip.
        config = {"board_type": "hex5", "num_games": 1, "model": sha256, "simulations": 1}
        work_id = crew.add(work_type="selfplay", target_node="w3", max_attempts=1, config=config)
        crew.get("n1", f"/work/item/{work_id}?wait_s=10").ok()
        return crew.get("w3", f"/data/file/{sha256}").raw == content

    assert eventually(has_it)
    assert [crew.get(node, f"/data/file/{sha256}").status for node in VOTERS] == [404, 404, 404]


@pytest.mark.parametrize("target", ["w1", "w2", "n2"])
def test_nothing_is_allowed_that_is_not_allowed_there(crew: Cluster, target: str) -> None:
    stranger = call(crew.nodes["n1"].url, "GET", f"/relay/to/{target}/status")
    stranger.refused(401, "unauthenticated")
    wrong = call(crew.nodes["n1"].url, "GET", f"/relay/to/{target}/status", headers={"Authorization": "Bearer no"})
    wrong.refused(401, "unauthenticated")
    forged = {"X-Ringraft-Hop": "v1.e30.00", "Authorization": f"Bearer {SECRET}"}
    call(crew.nodes["n1"].url, "GET", f"/relay/to/{target}/status", headers=forged).refused(403, "forbidden")
    tricked = {**crew.headers, "Host": "evil.example"}
    named = call(crew.nodes["n1"].url, "POST", f"/relay/to/{target}/admin/shutdown", {}, headers=tricked)
    named.refused(403, "forbidden")


@pytest.mark.parametrize(
    ("method", "path", "status", "code"),
    [
        ("GET", "/relay/to/nobody/status", 404, "not_found"),
        ("GET", "/relay/to/127.0.0.1/latest", 404, "not_found"),
        ("GET", "/relay/to/w1/latest/meta-data", 404, "not_found"),
        ("GET", "/relay/to/w1/relay/to/w2/status", 404, "not_found"),
        ("GET", "/relay/to/w1/http://127.0.0.1:8770/status", 404, "not_found"),
        ("GET", "/relay/to/w1//status", 404, "not_found"),
        ("GET", "/relay/to/w1/..%2fstatus", 404, "not_found"),
        ("GET", "/relay/to/w1/data/file/..%2f..%2fcluster.json", 404, "not_found"),
        ("GET", "/relay/to/w1/work/stream", 409, "conflict"),
        ("GET", "/relay/to/w1/relay/connect?node_id=w9&incarnation=1", 409, "conflict"),
        ("POST", "/relay/to/w1/status", 405, "method_not_allowed"),
        ("GET", "/relay/to/w1/work/items", 409, "conflict"),
        ("GET", "/relay/to/w1/data/catalog?limit=x", 422, "invalid_field"),
        ("GET", f"/relay/to/w1/data/catalog?cursor={'a' * 5000}", 413, "too_large"),
    ],
)  # fmt: skip
def test_what_is_not_relayed_says_why(crew: Cluster, method: str, path: str, status: int, code: str) -> None:
    for node in VOTERS:
        crew.send(node, method, path).refused(status, code)


def test_a_node_without_a_log_relays_nothing_and_holds_nothing(crew: Cluster) -> None:
    crew.get("w3", "/relay/to/w1/status").refused(409, "conflict")
    crew.get("w3", "/relay/connect?node_id=w1&incarnation=1").refused(409, "conflict")


def test_nobody_connects_in_the_name_of_an_older_life_or_of_a_stranger(crew: Cluster) -> None:
    at = holder(crew, "w1")
    crew.get(at, "/relay/connect?node_id=w1&incarnation=0").refused(409, "conflict")
    crew.get(at, "/relay/connect?node_id=stranger&incarnation=1").refused(404, "not_found")
    crew.get(at, "/relay/connect?node_id=n2&incarnation=1").refused(404, "not_found")
    assert crew.get(at, "/relay/connect?node_id=w3&incarnation=9").ok()["reachable_via"] == "direct"


def test_the_command_shows_what_goes_through_a_node(crew: Cluster) -> None:
    at = holder(crew, "w1")
    address = crew.nodes[at].url.removeprefix("http://")
    environment = {**clean_environment(), "RINGRAFT_TOKEN": SECRET}
    command = [sys.executable, "-m", "ringraft", "relay", "status", "--addr", address]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=30, check=True)
    assert "w1" in done.stdout and f"{at} is reached: direct" in done.stderr
    as_json = subprocess.run(
        [*command, "--json"], env=environment, capture_output=True, text=True, timeout=30, check=True
    )
    assert json.loads(as_json.stdout)["node_id"] == at


def test_a_holder_that_dies_is_replaced_by_another(crew: Cluster) -> None:
    at = holder(crew, "w1")
    crew.nodes[at].kill()
    others = [node for node in VOTERS if node != at]
    try:
        for node in others:
            eventually(lambda node=node: crew.get(node, "/relay/to/w1/status").status == 200)
        assert holder(crew, "w1") in others
        assert seen_via(crew, others[0])["w1"] == "relay"
    finally:
        crew.nodes[at].start().wait_ready()
    eventually(lambda: crew.get(at, "/relay/to/w1/status").status == 200)


def test_what_a_node_without_the_secret_is_asked_has_the_callers_role_and_no_more(crew: Cluster) -> None:
    token = crew.post("n1", "/admin/tokens", {"role": "reader"}).ok()["token"]
    reader = {"Authorization": f"Bearer {token}"}
    url = crew.nodes["n1"].url
    eventually(lambda: call(url, "GET", "/relay/to/w2/whoami", headers=reader).status == 200)
    assert call(url, "GET", "/relay/to/w2/whoami", headers=reader).ok()["role"] == "reader"
    call(url, "POST", "/relay/to/w2/admin/shutdown", {}, headers=reader).refused(403, "forbidden")
    assert crew.get("n1", "/relay/to/w2/whoami").ok()["role"] == "admin"
    crew.post("n1", "/relay/to/w2/admin/shutdown", {"graceful": True}).ok()
    assert crew.nodes["w2"].wait() == 0
    eventually(lambda: crew.get("n1", "/relay/to/w2/status").status in (404, 503))
