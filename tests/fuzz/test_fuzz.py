"""Every parser quickly accepts or cleanly rejects mutated inputs. ``python -m chaos.fuzz`` runs them for longer."""

from __future__ import annotations

import http.client
import random
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from chaos.fuzz import files, network
from chaos.fuzz.mutator import JsonMutator
from chaos.fuzz.target import FuzzFailure, Target, run_target
from ringraft.api.server.route import JSON_TYPE
from tests.breadth import by_tier
from tests.integration.cluster import Cluster
from tests.loopback_only import loopback_only
from tests.waiting import HANG_S

SEED = 20_261
COUNTS = {
    "bodies": 100_000, "frames": 50_000, "relay": 10_000, "gossip": 5_000,
    "journal": 4_000, "snapshot": 6_000, "backup": 5_000, "image": 2_500, "entry": 2_000, "settings": 500,
}  # fmt: skip
"""The number of inputs per target with ``--long``; otherwise a tenth is used. The last six targets read files."""
LIVE = by_tier(500, long=3_000)
STOPS_THE_NODE = ("/admin/shutdown", "/admin/reset")


@pytest.fixture(scope="module")
def known(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Target]]:
    with files.targets(tmp_path_factory.mktemp("fuzz")) as on_disk:
        yield {target.name: target for target in (*network.targets(), *on_disk)}


# Stalls are detected per input, in CPU time. This time-out only bounds the whole test on a busy machine.
@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", COUNTS)
def test_every_input_is_accepted_or_rejected_without_a_stall(known: dict[str, Target], name: str) -> None:
    stats = run_target(known[name], SEED, inputs=by_tier(COUNTS[name] // 10, long=COUNTS[name]))
    assert 0 < stats.accepted < stats.inputs, "the parser must accept some inputs and reject others"


def test_every_target_is_fuzzed(known: dict[str, Target]) -> None:
    assert known.keys() == COUNTS.keys()


def test_crash_is_reported_with_its_input() -> None:
    def feed(data: bytes) -> bool:
        return bool(1 // (len(data) % 7))

    made = iter(bytes(length) for length in range(1, 100))
    with pytest.raises(FuzzFailure, match=r"sevens: input 6 of seed 3: ZeroDivisionError.*b'\\x00") as found:
        run_target(Target("sevens", lambda seed: lambda: next(made), feed), 3, inputs=50)
    assert found.value.data == bytes(7)


@pytest.fixture
def unsafe() -> Iterator[tuple[str, ...]]:
    with loopback_only() as paths:
        yield paths


def test_real_node_handles_mutated_bodies_without_an_internal_error(tmp_path: Path, unsafe: tuple[str, ...]) -> None:
    cluster, rng = Cluster(tmp_path, voters=1), random.Random(SEED)
    bodies = network.RequestBodyTarget()
    mutators = {
        route.path.replace("{id}", "x1").replace("{type}", "sync"): (route.method, JsonMutator([sample], rng))
        for route, sample in zip(bodies.routes, bodies.samples(), strict=True)
        if route.path not in STOPS_THE_NODE + unsafe
    }
    try:
        cluster.start()
        node = cluster.nodes["n1"]
        connection = http.client.HTTPConnection(urlsplit(node.url).netloc, timeout=HANG_S)
        for _ in range(LIVE):
            path = rng.choice(list(mutators))
            method, mutator = mutators[path]
            body = mutator.next()
            connection.request(method, f"{path}?timeout_s=1", body=body, headers={"Content-Type": JSON_TYPE})
            answer = connection.getresponse()
            response_body = answer.read()
            # 503 and 504 mean that the cluster could not serve the request in time, which a mutated request can cause.
            assert answer.status < 500 or answer.status in (503, 504), (method, path, body[:2000], response_body)
        assert node.alive
        assert "Traceback" not in node.errors()
        assert cluster.get("n1", "/health").body["status"] in ("ok", "degraded")
        connection.close()
    finally:
        cluster.close()
