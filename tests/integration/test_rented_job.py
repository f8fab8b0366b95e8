"""A job on a mock of a rented machine: it logs to a mock tracker with a stored key, is slow, and shows its stack."""

import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from tests.docs.pages import assert_output_is_true
from tests.integration.cluster import files_containing
from tests.integration.rented import WORKER, cluster_of, provider_of, wait_for

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]
PAGE = "docs/how-to/look-inside.md"
KEY = "key-40b7e2d19c6a"
TRAIN = """\
import os, sys, time, urllib.request
urllib.request.urlopen(urllib.request.Request(sys.argv[1], headers={"Authorization": os.environ["WANDB_API_KEY"]}))
def next_batch():
    while True:
        sum(range(10**6))
        time.sleep(0.02)
next_batch()
"""


@pytest.fixture
def tracker():
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            server.keys.append(self.headers["Authorization"])
            self.send_response(204)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.keys = []
        threading.Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


def test_a_job_on_a_rented_machine_gets_its_key_and_can_be_looked_into(tmp_path, tmp_path_factory, tracker):
    (script := tmp_path / "train.py").write_text(TRAIN)
    with (
        provider_of("vast", tmp_path, tmp_path_factory.mktemp("releases")) as provider,
        cluster_of(tmp_path, *provider.flags, voters=1) as cluster,
    ):
        worker = WORKER | {"allow_secrets": ["WANDB_API_KEY"], "capabilities": {"cpus": 8}}
        cluster.add_pool(**provider.fields, machines_max=1, worker=worker)
        options = ("--id", "train-1", "--cpus", "8", "--gpus", "1", "--secret", "WANDB_API_KEY", "--input", str(script))
        options += ("--label", "pool=cheap")
        cluster.cli("run", *options, "python3", "train.py", f"http://127.0.0.1:{tracker.server_port}")
        wait_for(lambda: "secret set" in str(cluster.pool()))
        assert provider.ever() == []
        cluster.post("n1", "/secrets/set", {"name": "WANDB_API_KEY", "secret": KEY}).ok()
        assert wait_for(lambda: tracker.keys) == [KEY]
        wait_for(lambda: cluster.get("n1", "/work/item/train-1/resources").ok()["findings"])
        assert_output_is_true(PAGE, cluster.cli("work", "show", "train-1").stdout, "work show")
        cluster.cli("work", "exec", "train-1", "--", "sh", "-c", "kill -URG $RINGRAFT_PID")
        wait_for(lambda: b"in <module>" in cluster.get("n1", "/work/item/train-1/log").raw)
        assert_output_is_true(PAGE, cluster.cli("work", "logs", "train-1").stdout, "work logs")
        assert files_containing(tmp_path, KEY) == [] and KEY not in repr(provider.market.history)
