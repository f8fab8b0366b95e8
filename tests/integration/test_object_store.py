"""Real nodes with a real S3 server, which the tests of this file share."""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import random
import time
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from chaos.live import object_store
from chaos.live.object_store import BUCKET, CREDENTIALS, PORT_FLAGS, FaultyProxy, find_weed, seaweedfs
from ringraft.client import SyncQueue
from ringraft.data.objects.bucket import Bucket
from tests import forking
from tests.breadth import sampled
from tests.integration.cluster import Cluster, call, clean_environment, eventually, fresh, refused_start
from tests.node.processes import free_ports

SECRET = "s" * 32
QUICK = ("--set", "data.sync_s=0.5", "--set", "data.spare_bytes=0", "--set", "data.free_bytes_min=0")
SCRIPT = """
cd "$RINGRAFT_OUTPUT_DIR"; env > saw.txt; basename "$RINGRAFT_INPUT_NET" >> saw.txt
{ cat "$RINGRAFT_INPUT_NET"; echo trained; } > model.pt
"""
EXECUTORS = json.dumps({"t-train": {"command": ["sh", "-ec", SCRIPT], "inputs": ["net"], "collect": True}})
BYTES = {"Content-Type": "application/octet-stream"}

pytestmark = [pytest.mark.process, pytest.mark.skipif(find_weed() is None, reason=object_store.MISSING)]


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with seaweedfs(tmp_path_factory.mktemp("weed"), free_ports(len(PORT_FLAGS))) as url:
        yield url


class Stored(Cluster):
    """Voters with a secret and a store, and the test's own view of that store."""

    def __init__(self, directory, endpoint, *flags, through=None, voters=3, has_store=True):
        prefix = fresh("runs/p")
        self.url, self.bucket = f"s3://{BUCKET}/{prefix}", Bucket(object_store.access(endpoint, prefix))
        self.store_flags = ("--set", f"data.store={self.url}", "--set", f"data.store_endpoint={through or endpoint}")
        self.aws = CREDENTIALS | {"AWS_ENDPOINT_URL": through or endpoint}
        directory.mkdir(exist_ok=True)
        self.secret = private(directory / "secret", SECRET)
        flags = (*QUICK, "--set", f"auth.secret_file={self.secret}", *flags, *self.store_flags * has_store)
        super().__init__(directory, *flags, voters=voters, environment=self.aws)
        self.headers["Authorization"] = f"Bearer {SECRET}"
        self.voters = list(self.nodes)

    def token(self, name):
        return self.post("n1", "/admin/tokens", {"role": "worker", "node_id": name}).body["token"]

    def trainer(self, name, *flags):
        token = private(self.directory / f"{name}.token", self.token(name))
        return self.worker(name, *QUICK, "--token-file", str(token), "--set", f"worker.executors={EXECUTORS}", *flags)

    def queue(self, timeout_s=60):
        return SyncQueue([self.nodes[name].url for name in self.voters], token=SECRET, timeout_s=timeout_s)

    def cli(self, *words, code=0, node="n1"):
        given = {"RINGRAFT_ADDR": self.nodes[node].url or "127.0.0.1:1", "RINGRAFT_TOKEN_FILE": str(self.secret)}
        done = forking.run("ringraft", *map(str, words), environment=clean_environment() | self.aws | given)
        assert done.returncode == code and "Traceback" not in done.stderr, (done.stdout, done.stderr)
        return done.stdout + done.stderr

    def store(self, node=None):
        return self.get(node or self.leader(self.voters), "/data/store").ok()["store"]

    def key(self, sha256):
        return f"{self.store()['folder']}/files/{sha256[:2]}/{sha256}"

    def stored(self, sha256):
        return asyncio.run(self.bucket.read(self.key(sha256)))

    def on_voters(self):
        return [path.name for name in self.voters for path in (self.directory / name / "files").glob("??/*")]

    def put(self, name, data):
        (self.directory / name).write_bytes(data)
        with self.queue() as queue:
            return queue.put_file(self.directory / name)

    def fetch(self, sha256):
        (to := self.directory / fresh()).mkdir()
        with self.queue() as queue:
            return queue.get_file(sha256, to)

    def finished(self, work_id):
        item = eventually(lambda: (one := self.item(work_id))["finished_at"] and one, 120)
        assert item["state"] == "COMPLETED", item
        return {one["name"]: one["sha256"] for one in item["artifacts"]}


def private(path, text):
    path.write_text(text)
    path.chmod(0o600)
    return path


def noise(size=300_000):
    return random.Random(fresh()).randbytes(size)


def hashed(data):
    return hashlib.sha256(data).hexdigest()


def put_to(url, data):
    parts = urlsplit(url)
    return call(f"http://{parts.netloc}", "PUT", f"{parts.path}?{parts.query}", raw=data, headers=BYTES).status


@pytest.fixture(scope="module")
def proxy(endpoint):
    with FaultyProxy(endpoint) as running:
        yield running


@pytest.fixture(scope="module")
def stored(tmp_path_factory, endpoint, proxy):
    with closing(Stored(tmp_path_factory.mktemp("stored"), endpoint, through=proxy.endpoint)) as cluster:
        cluster.start().trainer("w1", "--set", "data.wait_s=0")
        yield cluster


def test_files_go_between_users_workers_and_the_store_without_touching_a_voter(stored):
    data = noise(5_000_000)
    artifacts = stored.finished(stored.add(work_type="t-train", net=stored.put("a net.bin", data)))
    model = stored.fetch(artifacts["model.pt"])
    assert (model.name, model.read_bytes()) == ("model.pt", data + b"trained\n")
    assert stored.stored(artifacts["model.pt"]) == data + b"trained\n"
    saw = stored.fetch(artifacts["saw.txt"]).read_text()
    assert saw.endswith("a net.bin\n") and object_store.SECRET_KEY not in saw
    assert stored.get("n2", f"/data/where/{hashed(data)}").ok()["is_in_store"]
    stored.post("n1", "/sync/plan", {}).ok()
    assert stored.get("n1", "/sync/status").ok()["lacking"] == 0
    assert stored.on_voters() == []
    assert not any('route="/data/file/' in stored.get(name, "/metrics").raw.decode() for name in stored.voters)
    assert 'route="/data/store' in stored.get("n1", "/metrics").raw.decode()


def test_an_empty_file_and_a_new_name_are_kept(stored):
    assert stored.fetch(stored.put("nothing.txt", b"")).name == "nothing.txt"
    data = noise()
    assert stored.put("first.bin", data) == stored.put("zweite ü.bin", data)
    assert stored.fetch(hashed(data)).name == "zweite ü.bin"


def test_callers_without_presigned_urls_read_and_write_through_a_voter(stored):
    data = noise(5_000_000)
    path = f"/data/file/{stored.put('old.bin', data)}"
    whole, some = stored.get("n2", path), stored.get("w1", f"{path}?anywhere=true", headers={"Range": "bytes=7-20"})
    assert (whole.raw, some.raw) == (data, data[7:21])
    assert whole.headers["content-disposition"].endswith("old.bin")
    stored.get("n2", f"/data/file/{'0' * 64}").refused(404, "not_found")
    data = noise()
    stored.send("n3", "PUT", f"/data/file/{hashed(data)}", raw=data, headers=BYTES).ok()
    eventually(lambda: stored.stored(hashed(data)) == data)


def test_a_workers_token_cannot_replace_a_stored_file(stored):
    as_worker = {"Authorization": f"Bearer {stored.token('w2')}"}

    def upload(sha256, data, **step):
        """Upload ``data`` under any hash. Returns the signed URLs and the last request."""
        body, urls = {"sha256": sha256, "size_bytes": len(data), "md5s": [hashlib.md5(data).hexdigest()], **step}, []
        while True:
            step = stored.post("n1", "/data/store/upload", body, headers=as_worker).ok()
            if step["state"] == "stored":
                return urls, body
            if step["state"] == "send":
                assert put_to(step["url"], data) == 200
                urls.append(step["url"])
                body.update(upload=step["upload"], sent=1)

    data, other = noise(), noise()
    (url,), commit = upload(hashed(data), data)
    assert put_to(url, other) == 200
    assert upload(hashed(data), other, upload=commit["upload"], sent=1)[0] == []
    assert upload(hashed(data), other)[0] == []
    (read_url,) = stored.get("n1", f"/data/store/file/{hashed(data)}", headers=as_worker).ok()["urls"]
    assert put_to(read_url, other) == 403
    assert stored.stored(hashed(data)) == data

    # Wrong bytes under the hash of a file that is not stored yet do not keep the right ones out.
    upload(hashed(other), data)
    assert stored.fetch(stored.put("right.bin", other)).read_bytes() == other


def test_a_damaged_object_is_refused_shown_and_replaced_by_the_next_upload(stored):
    data = noise()
    sha256 = stored.put("net.bin", data)
    asyncio.run(stored.bucket.write(stored.key(sha256), data[::-1]))
    assert "object store is damaged" in stored.cli("data", "get", sha256, "--to", stored.directory / "bad", code=1)
    assert not (stored.directory / "bad").exists()
    eventually(lambda: sha256 in (stored.store()["fault"] or ""))
    stored.put("net.bin", data)
    assert stored.fetch(sha256).read_bytes() == data
    assert stored.store()["fault"] is None


REASONS = {"refusing": "InvalidAccessKeyId", "full": "507", "down": "cannot be reached", "hung": "no answer within"}


@pytest.mark.parametrize("fault", sampled(REASONS, usual=["refusing"]))
def test_a_failing_store_shows_its_reason_and_everything_catches_up(stored, proxy, fault):
    data, term = noise(), stored.get("n1", "/status").ok()["term"]
    net = stored.put("net.bin", data)
    proxy.fault = fault
    try:
        work_id = stored.add(work_type="t-train", net=net, max_attempts=1)
        eventually(lambda: all(REASONS[fault] in (stored.store(name)["fault"] or "") for name in stored.voters))
        assert REASONS[fault] in stored.get("w1", "/sync/status").ok()["store"]["fault"]
        assert "degraded: the object store" in stored.cli("status")
        assert REASONS[fault] in stored.cli("doctor", "--no-node", code=1)
        assert stored.item(work_id)["finished_at"] is None
    finally:
        proxy.fault = None
    assert stored.stored(stored.finished(work_id)["model.pt"]) == data + b"trained\n"
    eventually(lambda: all(stored.store(name)["fault"] is None for name in stored.voters))
    assert stored.get("n1", "/status").ok()["term"] == term


def test_setting_the_store_on_a_running_cluster_moves_its_files(tmp_path, endpoint):
    with closing(Stored(tmp_path, endpoint, has_store=False)) as cluster:
        cluster.start()
        files = {cluster.put(f"game-{number}.npz", data := noise(1000)): data for number in range(5)}
        for path in tmp_path.glob("n?/files/??/*"):
            os.utime(path, (time.time() - 600,) * 2)
        damaged = next(tmp_path.glob("n1/files/??/*"))
        damaged.unlink()
        damaged.write_bytes(b"bit rot")
        for node in map(cluster.nodes.get, cluster.voters):
            node.kill()
            node.command += cluster.store_flags
            node.start().wait_ready()
            assert cluster.fetch(last := max(files)).read_bytes() == files[last]
        eventually(lambda: set(cluster.on_voters()) <= {damaged.name} and cluster.store()["files"] == len(files))
        for number, (sha256, data) in enumerate(files.items()):
            assert (cluster.stored(sha256), cluster.fetch(sha256).name) == (data, f"game-{number}.npz")


def test_a_wrong_bucket_is_reported_at_start_and_by_doctor(tmp_path, endpoint):
    wrong = ("--set", "data.store=s3://no-such-bucket/runs", "--set", f"data.store_endpoint={endpoint}")
    with closing(Stored(tmp_path, endpoint, *wrong, voters=1, has_store=False)) as cluster:
        cluster.start()
        eventually(lambda: "create the bucket, or correct data.store" in cluster.nodes["n1"].errors())
        assert cluster.cli("doctor", *wrong, code=1).count("NoSuchBucket") == 2
    absent = ("--set", f"data.store_credentials_file={tmp_path}/keys", "--bind", "127.0.0.1:0")
    assert "keys cannot be read" in refused_start(
        "ringraft.cli.voter", "--data-dir", str(tmp_path / "v"), *wrong, *absent
    )
