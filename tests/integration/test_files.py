"""A user's files on real nodes: uploaded, given to a program, collected and downloaded."""

import json
import random
import subprocess
import sys

from ringraft.client import SyncQueue
from tests.integration.cluster import Cluster, clean_environment, refused_start
from tests.waiting import HANG_S

SCRIPT = """
cd "$RINGRAFT_OUTPUT_DIR"; mkdir run
basename "$RINGRAFT_INPUT_NET" > run/saw.txt
{ cat "$RINGRAFT_INPUT_NET"; echo trained; } > model.pt
"""
EXECUTORS = json.dumps({"t-train": {"command": ["sh", "-ec", SCRIPT], "inputs": ["net"], "collect": True}})


def test_files_keep_their_names_and_outlive_the_nodes_that_took_them(tmp_path):
    def ringraft(node, *arguments):
        command = [sys.executable, "-m", "ringraft", *map(str, arguments), "--addr", cluster.nodes[node].url]
        done = subprocess.run(command, capture_output=True, text=True, env=clean_environment(), timeout=HANG_S)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def train(net, worker):
        cluster.worker(worker, "--set", f"worker.executors={EXECUTORS}", join="n2")
        item = queue.wait(queue.add("t-train", {"net": net}, group="g").work_id, wait_s=HANG_S)
        assert item.is_completed, item.error
        cluster.nodes[worker].kill()
        return item

    data = random.Random(1).randbytes(3_000_000)
    (tmp_path / "net.bin.gz").write_bytes(data)
    cluster = Cluster(tmp_path)
    try:
        cluster.start()
        net = ringraft("n1", "data", "put", tmp_path / "net.bin.gz", "-o", "id").strip()
        cluster.nodes["n1"].kill()
        with SyncQueue([node.url for node in cluster.nodes.values()], timeout_s=60) as queue:
            first = train(net, "w1")
            model = next(one["sha256"] for one in first.raw["artifacts"] if one["name"] == "model.pt")
            second = train(model, "w2")
            assert len(queue.download(first.work_id, tmp_path / "one")) == 2
        assert (tmp_path / "one/run/saw.txt").read_text() == "net.bin.gz\n"
        downloaded = json.loads(ringraft("n2", "work", "download", "--group", "g", "--to", tmp_path / "all", "--json"))
        assert len(downloaded["items"]) == 4
        assert (tmp_path / "all" / second.work_id / "run/saw.txt").read_text() == "model.pt\n"
        ringraft("n3", "data", "get", model, "--to", tmp_path)
        assert (tmp_path / "model.pt").read_bytes() == data + b"trained\n"
    finally:
        cluster.close()


def test_a_worker_that_allows_code_needs_a_secret(tmp_path):
    flags = ("--data-dir", str(tmp_path), "--bind", "127.0.0.1:0", "--join", "127.0.0.1:1")
    assert "worker.allow_code" in refused_start("ringraft.cli.worker", *flags, "--set", "worker.allow_code=true")


def test_a_member_with_a_malformed_address_does_not_break_the_search_for_a_file(tmp_path):
    cluster = Cluster(tmp_path, "--set", f"auth.secret_file={tmp_path / 'secret'}", voters=1)
    (tmp_path / "secret").touch(0o600)
    (tmp_path / "secret").write_text("s" * 32)
    cluster.headers = {"Authorization": f"Bearer {'s' * 32}"}
    try:
        assert cluster.start().post("n1", "/raft/members/n2", {"address": "[0]:1"}).status == 202
        cluster.get("n1", f"/data/file/{'ab' * 32}?anywhere=true").refused(404, "not_found")
    finally:
        cluster.close()
