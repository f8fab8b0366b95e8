"""A secured cluster that all tests of one file share. No test may damage it."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.defences.secured_cluster import SECRET, SecuredCluster
from tests.integration.cluster import Cluster


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecuredCluster]:
    """Three voters with a secret and SWIM, a worker with a token of its own, and a token of each role."""
    directory = tmp_path_factory.mktemp("secured")
    secret = directory / "secret"
    secret.write_text(SECRET)
    secret.chmod(0o600)
    logs = ("--set", "node.log_level=DEBUG")
    cluster = Cluster(directory, "--set", f"auth.secret_file={secret}", "--set", "membership.mode=hybrid", *logs)
    cluster.headers = {"Authorization": f"Bearer {SECRET}"}
    try:
        made = SecuredCluster(cluster.start())
        token = directory / "w1.token"
        token.touch(0o600)
        token.write_text(made.tokens["worker"])
        executors = {"t-echo": {"command": [sys.executable, "-c", "import sys; print(sys.stdin.read())"]}}
        cluster.worker("w1", "--token-file", str(token), "--set", f"worker.executors={json.dumps(executors)}", *logs)
        yield made
    finally:
        with ThreadPoolExecutor(len(cluster.nodes)) as pool:
            list(pool.map(lambda node: node.kill(), cluster.nodes.values()))
