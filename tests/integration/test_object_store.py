"""Real nodes with a real S3 server, which the tests of this file share."""

from __future__ import annotations

import asyncio
import gc
import hashlib
import json
import os
import random
import shutil
import sys
import time
from contextlib import closing
from dataclasses import replace
from functools import partial
from urllib.parse import urlsplit

import pytest
import yaml

from bench.archive import fold
from bench.archive import store as store_items
from chaos.live import object_store
from chaos.live.builds import NO_HISTORY, has_history, last_release
from chaos.live.object_store import BUCKET, CREDENTIALS, FaultyProxy, find_weed, seaweedfs
from ringraft.archive import blocks
from ringraft.base.clock import SystemClock
from ringraft.cli import main
from ringraft.client import Client, Queue, SyncQueue, presigned
from ringraft.client.transfer import put_file
from ringraft.data.checkpoints import Origin
from ringraft.data.download import Peer
from ringraft.data.objects import backups, trial, writer
from ringraft.data.objects.bucket import Bucket, NoSuchKey, StoreFault
from ringraft.data.objects.layout import current_folder, file_key, folder_of, parts_of
from ringraft.data.objects.service import ObjectStore
from ringraft.data.objects.transfers import StoreTransfers
from ringraft.data.transfer import StoreUnavailable
from ringraft.data.volumes import VolumeFiles
from ringraft.duties import store_owner, store_upkeep
from ringraft.duties.deletions import Deletions
from ringraft.duties.duty import DutyContext
from ringraft.duties.sealer import Sealer
from ringraft.duties.store_owner import STAMPS_KEPT, FolderLeft, StoreOwner
from ringraft.identity.datadir import DirectoryLocation
from ringraft.problems.files import replication
from ringraft.requests.files import FileAnnouncement
from ringraft.rescue.backup import Writer, check
from ringraft.rescue.live import Backups
from ringraft.state.commands import Begin, Configure, Tick
from ringraft.state.model import Command, Epoch
from ringraft.state.training import pages
from tests import forking
from tests.api import fake_node
from tests.api.finishing import archive, finish
from tests.breadth import sampled
from tests.docs.pages import assert_output_is_true, missing_lines, outputs
from tests.integration.cluster import Cluster, Process, call, clean_environment, fresh, refused_start
from tests.waiting import eventually, until
from tests.wording import Naming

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
    with seaweedfs(tmp_path_factory.mktemp("weed")) as url:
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
        made = self.post("n1", "/admin/tokens", {"role": "worker", "node_id": name}).ok()
        self.catch_up()
        return made["token"]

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
        item = self.final(work_id)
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


def put_to(url, data, headers=BYTES):
    parts = urlsplit(url)
    return call(f"http://{parts.netloc}", "PUT", f"{parts.path}?{parts.query}", raw=data, headers=headers).status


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
    def requests(route):
        lines = (line for name in stored.voters for line in stored.get(name, "/metrics").raw.decode().splitlines())
        return [line for line in lines if f'route="{route}' in line]

    data, on_voters = noise(5_000_000), set(stored.on_voters())
    through_voters, presigned_uploads = requests("/data/file/"), requests("/data/store/upload")
    artifacts = stored.finished(stored.add(work_type="t-train", net=stored.put("a net.bin", data)))
    model = stored.fetch(artifacts["model.pt"])
    assert (model.name, model.read_bytes()) == ("model.pt", data + b"trained\n")
    assert stored.stored(artifacts["model.pt"]) == data + b"trained\n"
    saw = stored.fetch(artifacts["saw.txt"]).read_text()
    assert saw.endswith("a net.bin\n") and object_store.SECRET_KEY not in saw
    eventually(lambda: stored.store()["files"])
    assert stored.get("n2", f"/data/where/{hashed(data)}").ok()["is_in_store"]
    stored.post("n1", "/sync/plan", {}).ok()
    assert stored.get("n1", "/sync/status").ok()["lacking"] == 0
    assert set(stored.on_voters()) <= on_voters
    assert requests("/data/file/") == through_voters and requests("/data/store/upload") != presigned_uploads


def test_an_empty_file_and_a_new_name_are_kept(stored):
    assert stored.fetch(stored.put("nothing.txt", b"")).name == "nothing.txt"
    data = noise()
    assert stored.put("first.bin", data) == stored.put("zweite ü.bin", data)
    assert stored.fetch(hashed(data)).name == "zweite ü.bin"


def test_callers_without_presigned_urls_read_and_write_through_a_voter(stored):
    data = noise(5_000_000)
    path = f"/data/file/{stored.put('old.bin', data)}"
    whole, some = stored.get("n2", path), stored.get("n3", f"{path}?anywhere=true", headers={"Range": "bytes=7-20"})
    assert (whole.raw, some.raw) == (data, data[7:21])
    assert whole.headers["content-disposition"].endswith("old.bin")
    stored.get("w1", f"{path}?anywhere=true").refused(404, "not_found")  # No lease of this worker needs the file.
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
    stored.get("n1", f"/data/store/file/{hashed(data)}", headers=as_worker).refused(403, "forbidden")
    (read_url,) = stored.get("n1", f"/data/store/file/{hashed(data)}").ok()["urls"]
    assert put_to(read_url, other) == 403
    assert stored.stored(hashed(data)) == data

    # Wrong bytes under the hash of a file that is not stored yet do not keep the right ones out.
    upload(hashed(other), data)
    assert stored.fetch(stored.put("right.bin", other)).read_bytes() == other


def test_a_url_signs_the_md5_and_the_store_refuses_a_damaged_upload(stored):
    data, damaged = noise(1000), noise(1000)
    md5 = hashlib.md5(data).hexdigest()
    headers = presigned.signed_headers(md5)

    def url_for(**fields):
        body = {"sha256": hashed(data), "size_bytes": len(data), "md5s": [md5], **fields}
        return eventually(lambda: stored.post("n1", "/data/store/upload", body).ok()["url"])

    assert put_to(url_for(), data, headers) == 403, "AWS refuses an MD5 that is not signed"
    url = url_for(sends_md5=True)
    assert put_to(url, damaged, headers) == 400
    assert put_to(url, damaged, presigned.signed_headers(hashlib.md5(damaged).hexdigest())) == 403
    assert put_to(url, data, headers | {"x-amz-meta-name": "a"}) == 403
    assert put_to(url, data, headers) == 200


@pytest.mark.long
@pytest.mark.skipif(not has_history(), reason=NO_HISTORY)
def test_the_last_releases_worker_and_command_store_files_under_aws_rules(tmp_path, endpoint, proxy):
    old = last_release(tmp_path / "release")
    of_old = {"PYTHONPATH": str(old)}
    with closing(Stored(tmp_path, endpoint, through=proxy.endpoint, voters=1)) as cluster:
        address = urlsplit(cluster.start().nodes["n1"].url).netloc
        credential = ("--token-file", str(private(tmp_path / "w1.token", cluster.token("w1"))))
        words = ("--node-id", "w1", "--data-dir", str(tmp_path / "w1"), "--join", address, *credential, *QUICK)
        words += ("--set", f"worker.executors={EXECUTORS}")
        worker = cluster.nodes["w1"] = Process(tmp_path, "ringraft.cli.worker", "w1", *words, environment=of_old)
        worker.build = old
        worker.start().wait_ready()
        (tmp_path / "net").write_bytes(data := noise())
        put = ("data", "put", str(tmp_path / "net"), "--addr", address, "--token-file", str(cluster.secret))
        done = forking.run("ringraft", *put, cwd=old, environment=clean_environment() | of_old)
        assert done.returncode == 0, done.stderr
        artifacts = cluster.finished(cluster.add(work_type="t-train", net=hashed(data)))
        assert cluster.stored(artifacts["model.pt"]) == data + b"trained\n"
        assert not cluster.on_voters()


def test_a_worker_gets_no_url_beyond_its_quota(tmp_path, endpoint):
    with closing(Stored(tmp_path, endpoint, "--set", "quota.upload_bytes_per_hour=1000", voters=1)) as cluster:
        as_worker = {"Authorization": f"Bearer {cluster.start().token('w1')}"}

        def step(data, **options):
            body = {"sha256": hashed(data), "size_bytes": len(data), "md5s": [hashlib.md5(data).hexdigest()]}
            return cluster.post("n1", "/data/store/upload", body, **options)

        eventually(lambda: step(b"a" * 900, headers=as_worker).body.get("state") == "send")
        refused = step(b"b" * 900, headers=as_worker).refused(429, "rate_limited")
        assert "quota.upload_bytes_per_hour" in refused["detail"]
        assert step(b"b" * 900).ok()["state"] == "send"


def test_a_damaged_object_is_refused_shown_and_replaced_by_the_next_upload(stored):
    data = noise()
    sha256 = stored.put("net.bin", data)
    asyncio.run(stored.bucket.write(stored.key(sha256), data[::-1]))
    assert "object store is damaged" in stored.cli("data", "get", sha256, "--to", stored.directory / "bad", code=1)
    assert not (stored.directory / "bad").exists()
    eventually(lambda: sha256 in (stored.store()["fault"] or ""))
    stored.get("n1", f"/data/where/{sha256}").refused(404, "not_found")
    stored.put("net.bin", data)
    assert stored.fetch(sha256).read_bytes() == data
    assert stored.store()["fault"] is None


def test_data_check_finds_an_object_that_someone_has_deleted(stored):
    sha256 = stored.put("pinned.bin", noise())
    stored.post("n1", "/data/pin", {"sha256": sha256}).ok()
    asyncio.run(stored.bucket.delete([stored.key(sha256)]))
    found = eventually(lambda: (one := stored.get("n1", "/data/check").ok())["state"] == "done" and one)
    assert {row["kind"]: row["files"] for row in found["items"]} == {"input": [sha256], "pin": [sha256]}
    stored.post("n1", "/data/unpin", {"sha256": sha256}).ok()
    eventually(lambda: stored.get("n1", "/data/check").ok()["state"] == "done")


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
        eventually(lambda: "degraded: the object store" in stored.cli("status"))
        assert REASONS[fault] in stored.cli("doctor", "--no-node", code=1)
        assert stored.item(work_id)["finished_at"] is None
    finally:
        proxy.fault = None
    assert stored.stored(stored.finished(work_id)["model.pt"]) == data + b"trained\n"
    eventually(lambda: all(stored.store(name)["fault"] is None for name in stored.voters))
    assert stored.get("n1", "/status").ok()["term"] == term


@pytest.mark.long
def test_setting_the_store_on_a_running_cluster_moves_its_files(tmp_path, endpoint):
    with closing(Stored(tmp_path, endpoint, has_store=False)) as cluster:
        cluster.start()
        files = {cluster.put(f"game-{number}.npz", data := noise(1000)): data for number in range(5)}
        damaged = next(tmp_path.glob("n1/files/??/*"))
        damaged.unlink()
        damaged.write_bytes(b"bit rot")
        for node in map(cluster.nodes.get, cluster.voters):
            node.kill()
            node.command += cluster.store_flags
            node.start().wait_ready()
            assert cluster.fetch(last := max(files)).read_bytes() == files[last]
        eventually(lambda: cluster.store()["files"] == len(files))

        def are_gone():
            for path in tmp_path.glob("n?/files/??/*"):  # A voter keeps a file for a minute after its last use.
                os.utime(path, (time.time() - 600,) * 2)
            return set(cluster.on_voters()) <= {damaged.name}

        eventually(are_gone)
        for number, (sha256, data) in enumerate(files.items()):
            assert (cluster.stored(sha256), cluster.fetch(sha256).name) == (data, f"game-{number}.npz")


def test_a_wrong_key_in_the_shell_is_not_blamed_on_the_voters(endpoint):
    aws = CREDENTIALS | {"AWS_ENDPOINT_URL": endpoint, "AWS_SECRET_ACCESS_KEY": "wrong"}
    done = forking.run("ringraft", "backup", "inspect", f"s3://{BUCKET}/none", environment=clean_environment() | aws)
    assert done.returncode == 1 and "check this shell's AWS_ variables" in done.stderr


@pytest.mark.long
def test_doctor_and_data_status_print_what_the_manual_shows(tmp_path, endpoint):
    with closing(Stored(tmp_path, endpoint, voters=1)) as cluster:
        cluster.start()
        (tmp_path / "net.onnx").write_bytes(bytes(3 << 20))
        cluster.cli("data", "put", tmp_path / "net.onnx")
        # The exit code of doctor also depends on this machine's disk and limits.
        words = ("doctor", *cluster.store_flags, "--addr", cluster.nodes["n1"].url, "--token-file", str(cluster.secret))
        doctor = forking.run("ringraft", *words, environment=clean_environment() | cluster.aws)
        assert_output_is_true("docs/how-to/bucket.md", doctor.stdout, "doctor")
        [status] = outputs("docs/how-to/bucket.md")
        eventually(lambda: not missing_lines(status, cluster.cli("data", "status")))


@pytest.mark.long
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


GAME = """
import json, pathlib, random, sys
stage, seed, *values = sys.argv[1:]
if stage == "match":
    wins = sum(random.Random(f"{seed} {game}").random() < 0.7 for game in range(int(values[0])))
    print(json.dumps({"wins": wins, "draws": 0, "losses": int(values[0]) - wins}))
elif stage == "selfplay":
    pathlib.Path(values[0], "games").write_text(seed)
else:
    steps, games = pathlib.Path(values[1], "steps"), pathlib.Path(values[2]).read_text().split()
    steps.write_text(str(int(steps.read_text() if steps.exists() else 0) + 1))
    seen = [pathlib.Path(path).read_text() for path in games]
    pathlib.Path(values[0], "model").write_text(json.dumps({"steps": int(steps.read_text()), "games": seen}))
"""


@pytest.mark.long
def test_one_restore_from_the_store_brings_back_a_training_whose_disks_are_all_lost(tmp_path, endpoint):
    def trained(steps):
        """The best model, once it has had at least this many trainings."""
        best = cluster.get("n1", "/models/toy_2p").body.get("model")
        return best and (model := json.loads(cluster.fetch(best).read_text()))["steps"] >= steps and model

    def rated():
        return {row["agent"] for row in cluster.get("n1", "/elo/leaderboard?config=toy_2p").ok()["items"]}

    program = [sys.executable, "-I", "-S", "toy.py"]
    stages = {
        "selfplay": ["{out}"], "train": ["{out}", "{state}", "{files_list}"],
        "match": ["{num_games}", "{candidate}", "{opponent}"],
    }  # fmt: skip
    game = {stage: {"command": [*program, stage, "{seed}", *words]} for stage, words in stages.items()}
    (tmp_path / "toy").mkdir()
    (tmp_path / "toy/toy.py").write_text(GAME)
    (tmp_path / "toy/game.yaml").write_text(yaml.safe_dump({"name": "toy", "gate": False, **game}))
    with closing(Stored(tmp_path, endpoint, "--set", "backup.every_s=1", voters=1)) as cluster:
        runs_code = ("--set", "worker.allow_code=true", "--set", "worker.slots=2", "--set", "worker.lease_s=5")
        cluster.start().trainer("w1", *runs_code)
        cluster.cli("game", "add", tmp_path / "toy")
        start = {"board_type": "toy", "endless": True, "num_games": 4, "window_games": 100_000}
        cluster.post("n1", "/loop/start", start).ok()
        before, agents = eventually(lambda: trained(2)), eventually(rated)
        for _ in range(2):  # The first backup may have begun earlier.
            last = cluster.store()["last_backup"]
            eventually(lambda last=last: cluster.store()["last_backup"] != last)
        original = cluster.store()["folder"]
        cluster.close()
        for node in cluster.nodes.values():
            shutil.rmtree(node.data_dir)

        where = ("--node-id", "n1", "--data-dir", tmp_path / "n1", "--peers", cluster.peers)
        urls = cluster.cli("backup", "list", cluster.url, "-o", "id").split()
        assert len(urls) > 1 and urls == sorted(urls, reverse=True)
        assert f"the backup is {urls[-1]}" in cluster.cli("backup", "inspect", urls[-1])
        said = cluster.cli("backup", "restore", cluster.url, *where)
        assert f"the backup is {urls[0]}" in said
        assert f"--set data.store={cluster.url} --set data.store_endpoint={endpoint}\n" in said
        assert "this shell's AWS_ variables" in said and CREDENTIALS["AWS_SECRET_ACCESS_KEY"] not in said
        assert "approved the code of toy" in said
        cluster.nodes["n1"].start().wait_ready()
        assert cluster.leader() and cluster.store()["folder"] != original
        eventually(lambda: rated() >= agents)
        cluster.cli("data", "check")
        restored = trained(before["steps"])
        cluster.trainer("w2", *runs_code)
        after = eventually(lambda: trained(restored["steps"] + 2))
        assert after["games"][: len(before["games"])] == before["games"]


@pytest.mark.long
def test_the_list_of_older_games_survives_the_loss_of_every_disk(tmp_path, endpoint):
    flags = ("--set", "backup.every_s=1", "--set", "campaign.listed_files_max=100", "--set", "data.games_bytes_max=1")
    with closing(Stored(tmp_path, endpoint, *flags, voters=1)) as cluster:
        cluster.start()
        file, path = {"sha256": cluster.put("game", noise(10)), "bytes": 10}, "/datasets/hex8_2p"
        items = [{"games": 1, "files": [file], "work_id": f"g{n}", "node": f"w{n % 2}"} for n in range(500)]
        cluster.post("n1", f"{path}/import", {"source": file["sha256"], "items": items}).ok()
        eventually(lambda: "ringraft_dataset_volumes 1.0" in cluster.get("n1", "/metrics").raw.decode())
        for _ in range(2):  # The first backup may have begun earlier.
            last = cluster.store()["last_backup"]
            eventually(lambda last=last: cluster.store()["last_backup"] != last)
        cluster.close()
        shutil.rmtree(tmp_path / "n1")
        where = ("--node-id", "n1", "--data-dir", tmp_path / "n1", "--peers", cluster.peers)
        cluster.cli("backup", "restore", cluster.url, *where)
        cluster.nodes["n1"].start().wait_ready()
        assert cluster.leader() and cluster.get("n1", f"{path}/items").ok()["items"][0]["work_id"] == "g0"
        assert cluster.post("n1", f"{path}/exclude", {"node": "w1"}).ok()["changed"]["games"] == 250
        assert "250 files" in cluster.cli("dataset", "export", "hex8_2p", "--to", tmp_path / "export")
        eventually(lambda: len(list(tmp_path.glob("n1/volume-digests/*"))) == 1)
        cluster.cli("data", "check")


class Leader:
    """One voter in this process, whose files expire at once. Its upkeep runs only when a test says so."""

    def __init__(self, endpoint, prefix, formation_id, directory):
        self.cluster, self.directory = fake_node.FakeCluster(), directory / fresh(formation_id)
        self._first_folder = folder_of("c", formation_id)
        access = partial(object_store.access, endpoint, prefix)
        self.store = ObjectStore(
            access, node_id="n1", folder=lambda: self.folder, clock=SystemClock(), directory=self.directory / "index"
        )

    @property
    def folder(self):
        return current_folder(self._first_folder, self.cluster.nodes["n1"].replica.machine.tables)

    async def start(self, **data):
        self.directory.mkdir()
        node = await self.cluster.add_node("n1")
        self.cluster.lead("n1")
        self.cluster.form()
        self.cluster.append(Command(Configure(node.settings.limits())))
        data = replace(node.settings.data, **{"retention_s": -5, **data})
        node.objects, node.replicator._settings = self.store, data
        self.context = DutyContext(node.replica, node.consensus, self.store.clock, node.replicator.leads)
        self.where = DirectoryLocation(self.directory.name, "here", "boot1")
        self.upkeep = node.store_upkeep = store_upkeep.StoreUpkeep(
            self.context, self.store, where=self.where,
            files=node.replicator,
            backup=Backups(lambda: node.replica.machine, node.real_archive, "c", "n1").parts,
            cache=self.directory / "lists",
            settings=replace(node.settings, data=data, backup=replace(node.settings.backup, every_s=1e-6, keep=2)),
        )  # fmt: skip
        self.node, self.client = node, Client([node.url], token=fake_node.SECRET, timeout_s=60)
        await self.store.probe()
        await self.upkeep.run()
        return self

    def owner(self, **where):
        """The check of another process with the same log."""
        return StoreOwner(self.context, self.store, replace(self.where, **where))

    async def put(self, data, *, pin=False):
        """Store a file as a worker does, so that it is no user's upload."""
        (self.directory / "file.bin").write_bytes(data)
        sha256 = await put_file(self.client, self.directory / "file.bin")
        if pin:
            await self.client.post("/data/pin", {"sha256": sha256})
        return sha256

    async def round(self):
        """Write a backup, and delete what has expired."""
        self.upkeep.collect_soon()
        await self.upkeep.run()
        assert self.store.fault is None

    async def has(self, sha256):
        return await parts_of(self.store.bucket, self.folder, sha256) is not None

    async def keys(self, folder):
        return sorted([one.key async for one in self.store.bucket.objects(f"{self.folder}/{folder}")])


@pytest.fixture
async def leader(endpoint, tmp_path, monkeypatch):
    monkeypatch.setattr(store_upkeep, "IDLE_S", -5)
    prefix, started = fresh("runs/p"), []

    async def start(formation_id="f", through=endpoint, **data):
        started.append(await Leader(through, prefix, formation_id, tmp_path).start(**data))
        return started[-1]

    yield start
    for one in started:
        await one.client.close()
        await one.cluster.close()


async def test_an_expired_file_stays_while_the_state_or_a_kept_backup_refers_to_it(leader):
    one = await leader()
    await one.store.bucket.write(stranger := f"{one.folder}/files/aa/notes.txt", b"not a file of the cluster")
    pinned, loose = await one.put(noise(), pin=True), await one.put(noise())
    await one.round()
    assert (await one.has(pinned), await one.has(loose)) == (True, False)
    await one.client.post("/data/unpin", {"sha256": pinned})
    await one.round()
    assert await one.has(pinned)
    await one.round()
    assert (await one.keys("files"), await one.keys("incoming")) == ([stranger], [])
    assert len(await one.keys("backups")) == 4


async def test_no_file_expires_and_an_unused_one_stays_while_a_kept_backup_has_it(leader, monkeypatch):
    for name in ("duties.retention.IDLE_S", "api.files.inventory.IDLE_S"):
        monkeypatch.setattr(f"ringraft.{name}", -5)
    one = await leader(retention_s=None)
    node = one.node
    node.replicator.objects = one.store
    await node.replicator.handle_announcement(
        FileAnnouncement.of({"node_id": "n1", "is_all": True, "room_bytes": 1 << 40, "files": []})
    )
    context = DutyContext(node.replica, node.consensus, one.cluster.clock, node.replicator.leads)

    async def delete_unused():
        await one.client.post("/training/delete", {"unused": True})
        await Deletions(context, node.archive, node.transfers, node.replicator).release()
        await one.round()

    upload, loose = await one.put(noise(100)), await one.put(noise(100))
    await one.client.post("/data/uploads", {"sha256": upload})
    await one.round()
    assert (await one.has(upload), await one.has(loose)) == (True, True)
    await delete_unused()
    assert (await one.has(upload), await one.has(loose)) == (True, False)
    await one.client.post("/data/unpin", {"sha256": upload})
    await one.round()
    await delete_unused()
    assert not await one.has(upload)


async def test_a_new_leader_locates_a_stored_file_before_it_has_listed_the_store(leader):
    one = await leader()
    sha256 = await one.put(noise(1000))
    await one.store.drop_indexes()
    found = await one.client.get(f"/data/where/{sha256}")
    assert (found["is_in_store"], found["size_bytes"], found["nodes"]) == (True, 1000, [])


async def restorable(one, directory):
    """The number of archived items in each of the store's backups."""
    found = []
    for backup in (each for each in await backups.backups_in(one.store.bucket, one.folder) if each.size_bytes):
        access = replace(one.store.bucket.access, prefix=f"{one.store.bucket.access.prefix}/{backup.key}")
        await backups.download_newest(access, directory / "whole.backup", Writer(), lambda *_: None)
        found.append(check(directory / "whole.backup").archived)
    return found


async def test_backups_share_their_parts_and_those_of_deleted_backups_go(leader, monkeypatch, tmp_path):
    monkeypatch.setattr(blocks, "RANGE_BITS", 6)
    one, uploaded = await leader(), []
    for numbers in (range(1000), range(1000, 1010), range(1010, 1020)):
        await store_items(one.node.real_archive, numbers)
        await one.round()
        uploaded.append(one.store.backup_uploaded_bytes)
    assert uploaded[2] - uploaded[1] < uploaded[0] / 4
    assert await restorable(one, tmp_path) == [1010, 1020]
    bucket = one.store.bucket
    lists = [await backups.read_parts(bucket, backup) for backup in await backups.backups_in(bucket, one.folder)]
    assert await one.keys("parts") == sorted({part.key(one.folder) for parts in lists for part in parts})

    shared = next(part for part in lists[0][::-1] if part in lists[1])
    await bucket.write(shared.key(one.folder), b"damaged")
    with pytest.raises(StoreFault, match=f"{shared.sha256.hex()} is damaged"):
        await restorable(one, tmp_path)
    for _ in range(2):
        await one.round()
    assert await restorable(one, tmp_path) == [1020, 1020]


@pytest.mark.parametrize("fault", ["store", "election"])
async def test_an_interrupted_backup_leaves_the_earlier_ones_whole(leader, monkeypatch, tmp_path, fault):
    one = await leader()
    await store_items(one.node.real_archive, range(20))
    await one.round()
    await fold(one.node.real_archive, 10)
    write = one.store.bucket.write

    async def interrupted(key, content, **more):
        if fault == "store" and key.endswith(".backup"):
            raise StoreFault("the connection broke")
        if fault == "election" and "/parts/" in key:
            one.cluster.lead("n1")
        return await write(key, content, **more)

    with monkeypatch.context() as patch:
        patch.setattr(one.store.bucket, "write", interrupted)
        await one.upkeep.run()
    assert await restorable(one, tmp_path) == [0, 20]
    left_behind = await one.keys("parts")
    one.upkeep._due_s.clear()
    await one.round()
    assert await restorable(one, tmp_path) == [20, 13]
    monkeypatch.setattr(store_upkeep, "ABANDONED_S", 0.0)
    for _ in range(2):
        await one.round()
    bucket = one.store.bucket
    lists = [await backups.read_parts(bucket, backup) for backup in await backups.backups_in(bucket, one.folder)]
    assert await one.keys("parts") == sorted({part.key(one.folder) for parts in lists for part in parts}) != left_behind


async def test_expired_files_are_deleted_from_a_full_store(leader, endpoint):
    with FaultyProxy(endpoint) as proxy:
        one = await leader(through=proxy.endpoint)
        loose, proxy.fault = await one.put(noise()), "full"
        await one.store.probe()
        one.upkeep.collect_soon()
        await one.upkeep.run()
        assert "507" in one.store.fault and not await one.has(loose)


async def test_files_are_stored_and_deleted_in_a_store_that_behaves_like_googles(leader, endpoint):
    with FaultyProxy(endpoint) as proxy:
        proxy.habits = {"needs_length", "no_bulk_deletion"}
        one = await leader(through=proxy.endpoint)
        await one.store.try_when_due()
        pinned, loose = await one.put(noise(), pin=True), await one.put(noise())
        await one.round()
        assert (await one.has(pinned), await one.has(loose), await one.keys("incoming")) == (True, False, [])


@pytest.mark.parametrize(
    ("habit", "step"), [("no_copy", "a copy"), ("no_deletion", "a deletion"), ("no_parts", "an upload in parts")]
)
async def test_the_probe_finds_each_kind_of_request_that_a_store_refuses(leader, endpoint, habit, step):
    with FaultyProxy(endpoint) as proxy:
        one = await leader(through=proxy.endpoint)
        proxy.habits = {habit}
        await one.store.try_when_due()
        assert one.store.fault.startswith(f"{step} failed") and "AccessDenied" in one.store.fault
        proxy.habits = set()
        await one.store.try_when_due()
        assert one.store.fault is None


async def test_a_refused_deletion_is_shown_until_it_succeeds_and_blocks_no_upload_for_good(
    leader, endpoint, monkeypatch
):
    monkeypatch.setattr(writer, "LATE_DELETION_S", 0.0)
    with FaultyProxy(endpoint) as proxy:
        one, data = await leader(through=proxy.endpoint), noise()
        loose, again = await one.put(noise()), await one.put(data)
        proxy.habits = {"no_deletion"}
        for _ in range(2):
            one.upkeep.collect_soon()
            await one.upkeep.run()
            assert "AccessDenied" in one.store.upkeep_faults[store_upkeep.DELETING]
        await one.put(data, pin=True)
        proxy.habits = set()
        one.upkeep._due_s.clear()  # The backup has failed too, and waits for its next try.
        await one.round()
        assert (await one.has(loose), await one.has(again)) == (False, True)


async def test_a_bucket_that_keeps_deleted_objects_is_named_until_a_rule_frees_them(leader, endpoint):
    one = await leader()
    assert not one.store.keeps_versions
    object_store.versioned_bucket(endpoint, "versioned")
    bucket, now_s = Bucket(replace(object_store.access(endpoint, "p"), bucket="versioned")), time.time()
    for _ in range(2):
        assert await trial.keeps_versions(bucket, now_s)
    object_store.free_version(endpoint, "versioned/p/probe-deleted", (await bucket.read("probe-versions"))[2:].decode())
    for _ in range(2):
        assert not await trial.keeps_versions(bucket, now_s)
    assert await trial.keeps_versions(bucket, now_s + 2 * trial.FREED_WITHIN_S), "the rule was removed"
    status = {"store": one.store.status() | {"keeps_versions": True}, "waiting": 0, "awaits_check": False}
    assert [problem.kind for problem in replication(status)] == ["store_keeps_versions"]


async def test_asking_for_a_missing_object_leaves_no_reference_cycle(endpoint):
    bucket = Bucket(object_store.access(endpoint, fresh("runs/p")))

    def faults():
        return sum(type(one) is NoSuchKey for one in gc.get_objects())

    gc.collect()
    gc.disable()
    try:
        before = faults()
        assert await bucket.head("missing") is None
        assert faults() == before
    finally:
        gc.enable()


async def test_no_variable_adds_to_the_credentials_of_a_file_or_replaces_the_endpoint(endpoint, monkeypatch):
    monkeypatch.setenv("AWS_SESSION_TOKEN", "of-another-account")
    monkeypatch.setenv("AWS_SKIP_SIGNATURE", "true")
    with FaultyProxy(endpoint) as other:
        monkeypatch.setenv("AWS_ENDPOINT_URL_S3", other.endpoint)
        bucket = Bucket(object_store.access(endpoint, fresh("runs/p")))
        url = await bucket.sign("GET", "key")
        assert url.startswith(f"{endpoint}/") and "Token" not in url
        await trial.try_everything(bucket, "trial")
    assert "Token=own" in await Bucket(replace(bucket.access, session_token="own")).sign("GET", "key")


@pytest.mark.parametrize(
    ("settings", "left"),
    [
        ({"games_retention_s": 1e6}, range(8)),
        ({"retention_s": 1e6, "games_retention_s": -5}, [7, 8]),
        ({"retention_s": 1e6, "games_bytes_max": 400}, range(3, 9)),
    ],
)
async def test_games_that_are_listed_in_volumes_expire_from_the_store_as_set(leader, monkeypatch, settings, left):
    """The newest of eight games is the window, and file 8 is no game."""
    monkeypatch.setattr(pages, "PAGE_BYTES", 60)
    monkeypatch.setattr("ringraft.state.training.volumes.VOLUME_PAGES_MAX", 3)
    one = await leader(**settings)
    node, files = one.node, [await one.put(noise(100)) for _ in range(9)]
    one.cluster.append(Command(Configure(replace(node.settings.limits(), listed_files_max=2, training_window=1))))
    items = [{"games": 1, "files": [{"sha256": sha256, "bytes": 100}]} for sha256 in files[:8]]
    await one.client.post("/datasets/hex8_2p/import", {"source": files[0], "items": items})
    transfers = StoreTransfers(
        node.files, node.client, nodes=list, credential=lambda *_: {}, copies=3, is_durable=True, cluster=one.client,
        node_id="n1", ask_every_s=1,
    )  # fmt: skip
    context = DutyContext(node.replica, node.consensus, one.store.clock, node.replicator.leads)
    volumes = VolumeFiles(transfers, one.store)
    await Sealer(context, volumes, node.replicator, node.replicator._settings, one.directory / "digests").run()
    (volume,) = node.replica.machine.tables.volumes.values()
    await one.store.relist()

    async def is_later():
        await one.store.probe()
        return await one.store.now_wall_s() > stored_s

    # A game expires only once it has an age, and the store counts whole seconds.
    stored_s = one.store.clock.wall_ms() / 1000
    await until(is_later)
    await one.round()
    assert [number for number, sha256 in enumerate(files) if await one.has(sha256)] == list(left)
    node.files.store.remove(volume.sha256.hex())
    assert len(await volumes.read(volume)) == 3


async def played(one, run, *files):
    """Complete a self-play item of a run, and let it leave the queue."""
    async with fake_node.ApiClient(one.node) as api:
        item = {"work_type": "selfplay", "config": {"board_type": "hex8"}, "game_dataset": {"name": run}}
        await finish(api, item, result={"games": 1}, artifacts=[{"sha256": sha256, "bytes": 100} for sha256 in files])
    one.cluster.clock.advance_ms(7_200_000)
    one.cluster.append(Command(Tick()))


@pytest.fixture
def remove(endpoint, monkeypatch, capsys):
    """Run ``backup remove`` in this process, and return its exit code and stderr. It waits for no probe."""
    for name, value in (CREDENTIALS | {"AWS_ENDPOINT_URL": endpoint}).items():
        monkeypatch.setenv(name, value)

    async def run(*words, late_s=-1e6):
        monkeypatch.setattr("ringraft.data.objects.service.PROBE_LATE_S", late_s, raising=False)
        monkeypatch.setattr("sys.argv", ["ringraft", "backup", "remove", *words])
        return await asyncio.to_thread(main._run, main.ringraft, "ringraft"), capsys.readouterr().err

    return run


async def restored_with_the_same_id(leader):
    restored = await leader("r-1.f")
    restored.cluster.epoch = Epoch(1, restored.cluster.term)
    restored.cluster.append(Command(Begin("n1")))
    await restored.round()
    return restored


async def test_the_url_of_one_backup_removes_only_that_one(leader, remove, tmp_path):
    await leader()
    live = await restored_with_the_same_id(leader)
    older, newer = await backups.backups_in(live.store.bucket, live.folder)
    url = f"{live.store.url}/{older.key}"
    assert await remove(url, "--cluster-id", "other", "--yes") == (1, Naming(url, "other", "backup list"))
    code, stderr = await remove(url, "--cluster-id", "c", "--yes", late_s=600)
    assert await live.keys("backups") == [newer.key, newer.files_key]
    assert (code, stderr) == (0, Naming("cluster c", live.folder, "1 of 2"))
    access = live.store.bucket.access
    access = replace(access, prefix=f"{access.prefix}/{live.folder}")
    await backups.download_newest(access, tmp_path / "left", Writer(), lambda *_: None)
    check(tmp_path / "left")


async def test_the_backups_of_a_running_cluster_are_not_removed(leader, remove):
    await leader()
    live = await restored_with_the_same_id(leader)
    before = await live.keys("backups")
    async with asyncio.TaskGroup() as tasks:
        probes = tasks.create_task(live.store.watch(0.2))
        refusal = await remove(f"{live.store.url}/{live.folder}", "--cluster-id", "c", "--yes", late_s=600)
        probes.cancel()
    assert refusal == (1, Naming("n1 still writes")) and await live.keys("backups") == before


async def test_a_dead_clusters_backups_are_removed_after_a_restore(leader, remove):
    dead = await leader()
    live = await restored_with_the_same_id(leader)
    assert (await remove(f"{dead.store.url}/{dead.folder}", "--cluster-id", "c", "--yes"))[0] == 0
    assert not await dead.keys("backups") and not await dead.keys("parts")
    assert await remove(live.store.url, "--yes") == (1, Naming(live.folder)) and await live.keys("backups")


async def test_a_rehearsals_hold_is_named_with_the_step_that_ends_it(leader, remove):
    async def planned():
        return await one.client.post("/training/delete", {"runs": ["hex8:a"], "dry_run": True})

    one = await leader(retention_s=1e6)
    one.node.replicator.objects = one.store
    await played(one, "a", games := await one.put(noise(100)))
    rehearsal = await restored_with_the_same_id(leader)
    rehearsal.node.replicator.objects = rehearsal.store
    await rehearsal.client.post("/data/pin", {"sha256": games})
    await rehearsal.round()
    await one.client.post("/data/pin", {"sha256": await one.put(noise(7))})
    await one.round()
    answer = await planned()
    [held] = answer["kept"]
    assert (answer["freed_at"], held["bytes"]) == (None, 100) and rehearsal.folder in held["owner"]
    assert any(held["why"] in warning for warning in (await one.client.get("/data/usage"))["warnings"])
    assert await remove(one.store.url, "--cluster-id", "c", "--yes") == (1, Naming("2 folders"))
    step = held["why"].split("'ringraft backup remove ")[1].rstrip("'")
    assert (await remove(step))[0] == 2 and await rehearsal.keys("backups")
    assert (await remove(step, "--yes"))[0] == 0
    assert not await rehearsal.keys("backups") and not await rehearsal.keys("parts") and await one.keys("backups")
    answer = await planned()
    assert answer["freed_at"] and (answer["freed"]["bytes"], answer["kept"]) == (100, [])


async def test_a_deleted_runs_files_leave_the_store_once_no_kept_backup_has_them(leader, monkeypatch):
    monkeypatch.setattr("ringraft.duties.retention.IDLE_S", -5)
    one = await leader(retention_s=1e6)
    own, shared, upload = [await one.put(noise(100)) for _ in range(3)]
    for run, files in (("a", [own, shared]), ("b", [shared])):
        await played(one, run, *files)
    await one.round()
    assert (await one.client.post("/training/delete", {"runs": ["hex8:a"]}))["status"] == "deleted"
    node = one.node
    context = DutyContext(node.replica, node.consensus, one.cluster.clock, node.replicator.leads)
    node.replicator.objects = one.store
    await node.replicator.handle_announcement(
        FileAnnouncement.of({"node_id": "n1", "is_all": True, "room_bytes": 1 << 40, "files": []})
    )
    await Deletions(context, node.archive, node.transfers, node.replicator).release()
    await one.round()
    assert await one.has(own)
    await one.round()
    assert [await one.has(sha256) for sha256 in (own, shared, upload)] == [False, True, True]


async def test_a_leader_that_cannot_confirm_its_office_deletes_nothing(leader):
    one = await leader()
    loose = await one.put(noise())
    one.cluster.lagging.add("n1")
    await one.round()
    assert await one.has(loose)


async def test_a_copy_reads_the_originals_files_and_deletes_them_only_after_adopting_them(leader, tmp_path):
    original, unrelated = await leader(), await leader("other")
    shared, loose = await original.put(data := noise()), await original.put(noise())
    copy = await leader("r-1.f")
    await copy.client.post("/data/pin", {"sha256": shared})
    for _ in range(3):
        await copy.round()
        await unrelated.round()
    assert await original.has(loose) and len(await original.keys("backups")) == 2
    assert (await Queue(copy.client).get_file(shared, tmp_path)).read_bytes() == data
    assert await unrelated.store.locate(shared) is None
    await original.round()
    assert (await original.has(shared), await original.has(loose)) == (True, False)

    loose = await original.put(noise())
    heir = await leader("r-2.f", store_adopts=(original.folder,))
    for _ in range(2):
        await heir.round()
    assert (await original.has(shared), await original.has(loose), await original.keys("backups")) == (True, False, [])


async def test_a_second_restore_with_the_same_arguments_leaves_the_folder_to_the_first(leader):
    first = await leader("r-1.f")
    folder, loose, stored = first.folder, await first.put(noise()), await first.keys("backups")
    second = await leader("r-1.f")
    for _ in range(3):
        await second.round()
    assert await first.has(loose) and await first.keys("backups") == stored
    await first.round()
    assert first.folder == folder != second.folder and len(await second.keys("backups")) == 4


async def test_stamps_that_the_store_refuses_do_not_look_like_a_copy(leader, monkeypatch):
    async def refuse(key, content):
        raise StoreFault("the connection broke")

    one = await leader()
    folder = one.folder
    with monkeypatch.context() as patch:
        patch.setattr(one.store.bucket, "write", refuse)
        for _ in range(STAMPS_KEPT + 2):
            one.cluster.lead("n1")
            await one.upkeep.run()
    one.cluster.lead("n1")
    await one.round()
    assert one.folder == folder


async def test_a_follower_may_move_alone_but_not_lead_a_copy(leader):
    one = await leader()
    folder = one.folder
    await one.owner(data_id="n2").follow()
    moved = one.owner(data_id="n2", location="there")
    await moved.follow()
    await one.owner().renew()
    await moved.follow()
    await moved.renew()
    assert one.folder == folder

    copied = one.owner(data_id="n2", location="elsewhere")
    for _ in range(2):
        await copied.follow()
    with pytest.raises(FolderLeft):
        await copied.renew()
    assert one.folder != folder


async def test_a_clone_of_the_machine_deletes_nothing_until_the_original_could_object(leader, monkeypatch):
    one = await leader()
    loose, stored = await one.put(noise()), set(await one.keys("backups"))
    one.upkeep._owner = one.owner(boot="boot2")
    for _ in range(3):
        await one.round()
    assert await one.has(loose) and stored < set(await one.keys("backups"))
    monkeypatch.setattr(store_owner, "OBJECTION_S", 0)
    await one.round()
    assert not await one.has(loose) and stored.isdisjoint(await one.keys("backups"))


@pytest.mark.long
@pytest.mark.timeout(900)
def test_a_drill_and_a_copied_directory_are_never_taken_for_the_original(tmp_path, endpoint):
    def back_up(cluster, times=1):
        for _ in range(times):
            last = cluster.store()["last_backup"]
            eventually(lambda last=last: cluster.store()["last_backup"] not in (last, None))

    flags = ("--set", "backup.every_s=1", "--set", "backup.keep=1")
    with closing(Stored(tmp_path, endpoint, *flags, voters=1)) as real:
        back_up(real.start())
        folder, cluster_id = real.store()["folder"], real.get("n1", "/status").ok()["cluster_id"]
        real.close()
        drill, clone = (
            Stored(tmp_path / name, endpoint, *flags, *real.store_flags, voters=1, has_store=False)
            for name in ("drill", "clone")
        )
        with closing(drill), closing(clone):
            where = ("--node-id", "n1", "--peers", drill.peers, "--data-dir")
            real.cli("backup", "restore", real.url, *where, tmp_path / "drill/n1", "--cluster-id", "drill")
            back_up(drill.start())
            drill.close()
            said = real.cli("backup", "restore", real.url, *where, tmp_path / "new", code=1)
            assert f"{real.url}/{folder} (cluster {cluster_id}," in said and "(cluster drill," in said
            assert cluster_id in real.cli("backup", "restore", f"{real.url}/{folder}", *where, tmp_path / "new")

            sha256 = real.start().put("model", data := noise())
            back_up(real, 2)
            real.close()
            shutil.copytree(tmp_path / "n1", tmp_path / "clone/n1")
            stored = asyncio.run(backups.backups_in(real.bucket, folder))
            back_up(clone.start(), 2)
            assert asyncio.run(backups.backups_in(real.bucket, folder)) == stored
            back_up(real.start(), 2)
            assert real.store()["folder"] == folder != clone.store()["folder"]
            assert real.fetch(sha256).read_bytes() == clone.fetch(sha256).read_bytes() == data
            eventually(lambda: "store_shared" in {one["kind"] for one in clone.get("n1", "/problems").ok()["items"]})


@pytest.mark.parametrize("size", [200_000, 250_001])
async def test_a_file_above_the_limit_of_one_put_is_stored_in_parts(leader, monkeypatch, tmp_path, size):
    monkeypatch.setattr(presigned, "PART_BYTES", 100_000)
    one, data = await leader(), noise(size)
    sha256 = await one.put(data)
    assert await one.keys("files") == [file_key(one.folder, sha256, part) for part in range(3)]
    (tmp_path / f".ringraft-{sha256}.part").write_bytes(data[:150_000])
    path = await Queue(one.client).get_file(sha256, tmp_path)
    assert (path.name, path.read_bytes()) == ("file.bin", data)
    through = await one.client.send(
        "GET", one.node.url, f"/data/file/{sha256}", None, {"Range": "bytes=99990-100010"}, 60
    )
    assert through.content == data[99_990:100_011]
    await one.store.relist()
    assert one.store.size(sha256) == size
    await one.round()
    assert await one.keys("files") == []


async def test_a_file_that_went_through_a_voter_is_not_sent_to_the_store_again(leader, monkeypatch):
    one, data, puts, put = await leader(), noise(), [], presigned._put

    async def breaking(client, url, file, sending, progress):
        if sending.sender != "w1":
            return await put(client, url, file, sending, progress)
        puts.append(url)
        sending.lost_bytes = sending.size_bytes
        raise presigned.TransferError("the connection broke")

    monkeypatch.setattr(presigned, "_put", breaking)
    transfers = StoreTransfers(
        one.node.files, one.node.client, nodes=lambda: [Peer(one.node.url, "n1")], copies=3, is_durable=False,
        credential=lambda *_: {"Authorization": f"Bearer {fake_node.SECRET}"}, cluster=one.client, node_id="w1",
        ask_every_s=1,
    )  # fmt: skip
    sha256 = one.node.files.store.put([data], len(data), "result").sha256
    with pytest.raises(StoreUnavailable):
        await transfers.deliver(sha256)
    await one.put(data)  # As a voter would: this one has no transfers to the store.
    assert (await transfers.deliver(sha256), len(puts)) == (1, 1)


async def test_small_files_come_from_the_store_with_their_names(leader, monkeypatch):
    monkeypatch.setattr("ringraft.data.objects.transfers.STORED_TOGETHER", 4)
    one = await leader()
    names, files = [await one.put(noise(100)) for _ in range(6)], one.node.files
    transfers = StoreTransfers(
        files,
        one.node.client,
        nodes=list,
        credential=lambda *_: {},
        copies=3,
        is_durable=False,
        cluster=one.client,
        node_id="w1",
        ask_every_s=1,
    )
    await transfers.fetch_small(dict.fromkeys(["0" * 64, *names], 100))
    assert transfers.synced_bytes["input"] == 600
    assert all(files.store.verify(name) and files.store.name(name).text == "file.bin" for name in names)


async def test_a_replaced_checkpoint_is_deleted_before_it_expires(leader, monkeypatch):
    monkeypatch.setattr(store_upkeep, "REPLACED_KEPT_S", 0.0)
    one = await leader(retention_s=1e6)
    await one.client.post("/work/add", {"work_type": "t", "work_id": "a"})
    (item,) = (await one.client.post("/work/claim", {"node_id": "w1", "work_types": ["t"]}))["items"]
    lease, files = {"work_id": "a", "token": item["lease"]["token"]}, one.node.files
    transfers = StoreTransfers(
        files, one.node.client, nodes=list, credential=lambda *_: {}, copies=3, is_durable=False, cluster=one.client,
        node_id="w1", ask_every_s=1,
    )  # fmt: skip
    saves = [files.store.put([Origin("a", lease["token"], serial).header()], 99, "save").sha256 for serial in (1, 2, 3)]
    for sha256 in saves:
        await transfers.deliver(sha256)
    other = await one.put(noise())
    await one.client.post("/work/checkpoint", {**lease, "checkpoint": {"serial": 2, "files": [saves[1]], "bytes": 1}})
    await one.round()
    assert [await one.has(sha256) for sha256 in (*saves, other)] == [False, True, True, True]

    await one.client.post("/work/fail", {**lease, "error": "at night", "retryable": False})
    await archive(one.node)
    one.node.clock.advance_ms(2 * 3_600_000)
    one.cluster.append(Command(Tick()))
    assert one.node.replica.machine.item("a") is None
    for _ in range(3):
        await one.round()
    assert [await one.has(sha256) for sha256 in saves] == [False, True, False], "a retry needs the last one"


async def test_the_store_is_probed_again_if_a_request_used_it_before_the_second_probe(endpoint, tmp_path):
    class Forming(ObjectStore):
        async def probe(self):
            nonlocal folder
            await super().probe()
            folder = folder_of("c", "formed")
            await self.folders()

    folder, access = None, partial(object_store.access, endpoint, fresh("forming"))
    store = Forming(access, node_id="n1", folder=lambda: folder, clock=SystemClock(), directory=tmp_path)
    watching = asyncio.create_task(store.watch(3600))
    try:
        await until(lambda: store.is_readable)
    finally:
        watching.cancel()
        await asyncio.gather(watching, return_exceptions=True)
