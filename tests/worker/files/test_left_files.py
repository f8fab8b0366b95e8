"""What is kept of a job's working directory and checkpoint directory, with real programs and a fake cluster."""

import asyncio
import os

import pytest

from ringraft.base import not_kept
from ringraft.data.store import Store
from ringraft.worker.attempt import driver
from ringraft.worker.files import left_files
from ringraft.worker.files.artifacts import Sources
from ringraft.worker.files.left_files import CACHE, CREDENTIAL, ENVIRONMENT, HAS_SECRET, LeftFiles, survey
from tests.waiting import until
from tests.worker.kit import Config, FakeTransfer

pytestmark = pytest.mark.process

WAIT = "; echo ready; while :; do sleep 0.05; done"


@pytest.fixture
def store(tmp_path):
    return Store(tmp_path / "data" / "files", free_bytes_min=0)


@pytest.fixture
def start(make, cluster):
    cluster.add("a", "job")

    async def start_worker(script, transfer=None, drain_s=0.05):
        command = ["sh", "-c", "out=$RINGRAFT_OUTPUT_DIR saves=$RINGRAFT_CHECKPOINT_DIR; " + script]
        worker = make(Config({"job": {"command": command, "collect": True}}, drain_s=drain_s), transfer=transfer)
        await worker.start()
        return worker

    return start_worker


async def interrupt(worker, cluster):
    await until(lambda: cluster.state("a") == "RUNNING")
    await until(lambda: "ready" in worker.log_path("a").read_text())
    await worker.stop()


def contents(entries, store):
    return {entry["name"]: store.path(entry["sha256"]).read_text() for entry in entries}


async def completion(cluster):
    [report] = await until(lambda: cluster.reports["complete"])
    return report


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        (
            "mkdir checkpoints; echo 1 >checkpoints/model.pt; echo checkpoints >.gitignore",
            {"checkpoints/model.pt": "1\n", ".gitignore": "checkpoints\n"},
        ),
        ("echo 1 >$saves/model.pt", {"checkpoint/model.pt": "1\n"}),
        ("echo 1 >model.pt; cp model.pt $out", {"model.pt": "1\n"}),
        ("echo 1 >model.pt; echo 2 >$out/model.pt", {"model.pt": "2\n", "workdir/model.pt": "1\n"}),
        ("mkdir logs; echo 1 >logs/a; echo 2 >$out/logs", {"logs": "2\n", "workdir/logs/a": "1\n"}),
        ("echo 1 >3.pt; ln -s 3.pt best.pt; ln -s /etc/passwd other; mkfifo pipe", {"3.pt": "1\n", "best.pt": "1\n"}),
        (
            """echo 1 >m.pt; echo '{"artifacts": [{"path": "m.pt", "name": "x"}]}' >$RINGRAFT_RESULT_FILE""",
            {"x": "1\n"},
        ),
        ("mkdir __pycache__ empty; echo 1 >__pycache__/a.pyc; echo 1 >$TMPDIR/scratch", {}),
    ],
)
async def test_a_job_that_succeeds_keeps_what_it_wrote(start, cluster, store, script, expected):
    await start(script)
    artifacts = (await completion(cluster))["artifacts"]
    assert contents(artifacts, store) == expected and len(artifacts) == len(expected)


async def test_caches_environments_and_credentials_are_named_with_their_sizes(start, cluster, store):
    script = "mkdir -p env .cache/hub; echo 12 >env/pyvenv.cfg; echo 123 >.cache/hub/x; echo A=1234 >.env; ln -s .env x"
    await start(script)
    report = await completion(cluster)
    assert not_kept.rows_of(report) == [(".env", 7, CREDENTIAL), (".cache/", 4, CACHE), ("env/", 3, ENVIRONMENT)]
    [(name, text)] = contents(report["artifacts"], store).items()
    assert name == not_kept.FILE_NAME and ".env (7 B)" in text


@pytest.mark.parametrize("limit", ["WORKDIR_BYTES_MAX", "WORKDIR_FILES_MAX"])
async def test_beyond_a_limit_the_oldest_files_are_left_out(start, cluster, store, monkeypatch, limit):
    monkeypatch.setattr(left_files, limit, 1)
    await start("for n in $(seq 12); do printf x >$n.jpg; done; touch -d yesterday *.jpg; printf m >model.pt")
    report = await completion(cluster)
    assert contents(report["artifacts"], store).keys() == {"model.pt", not_kept.FILE_NAME}
    assert [row.size_bytes for row in not_kept.rows_of(report)] == [1] * 10 + [2]


async def test_a_failed_job_keeps_its_working_directory(start, cluster, store):
    await start("echo 1 >model.pt; echo A=1 >.env; exit 1")
    await until(lambda: cluster.reports["fail"])
    assert contents(cluster.items["a"]["partial_artifacts"], store)["model.pt"] == "1\n"
    assert not_kept.rows_of(cluster.items["a"]) == [(".env", 4, CREDENTIAL)]


async def test_a_job_without_checkpoints_keeps_its_files_each_time_its_worker_stops(start, cluster, store):
    await interrupt(await start("echo good >$out/best.pt; echo 1 >log" + WAIT), cluster)
    await interrupt(await start("echo poor >$out/best.pt" + WAIT), cluster)
    expected = {"best.pt": "poor\n", "earlier/best.pt": "good\n", "log": "1\n"}
    assert contents(cluster.items["a"]["partial_artifacts"], store) == expected
    assert len(cluster.reports["release"]) == 2


async def test_a_resumed_job_has_the_working_directory_of_its_earlier_attempt(start, cluster, store):
    await interrupt(await start("echo 1 >best.pt; echo 1 >$saves/step" + WAIT), cluster)
    await start("echo 2 >$saves/step")
    assert contents((await completion(cluster))["artifacts"], store) == {"best.pt": "1\n", "checkpoint/step": "2\n"}


async def test_by_default_a_job_gets_five_seconds_to_save(start, cluster, store):
    script = "echo 1 >$saves/step; trap 'sleep 5; echo 2 >$saves/step; exit 143' TERM" + WAIT
    await interrupt(await start(script, drain_s=3600), cluster)
    await start("true")
    assert contents((await completion(cluster))["artifacts"], store) == {"checkpoint/step": "2\n"}


async def test_a_stopping_worker_waits_for_a_finished_jobs_upload(start, cluster, store, monkeypatch):
    monkeypatch.setattr("ringraft.worker.leases.slots.GRACE_DEFAULT_S", 0)
    transfer, may_end = FakeTransfer(), asyncio.Event()
    transfer.deliver = lambda sha256: may_end.wait()
    worker = await start("echo 1 >model.pt", transfer)
    await until(lambda: [one for one in worker.status()["running"] if one["phase"] == "uploading"])
    stopping = asyncio.create_task(worker.stop())
    await until(lambda: worker.attempt_of("a").state.is_draining)
    renewals, renew = [], cluster._renew
    monkeypatch.setattr(cluster, "_renew", lambda lease: renewals.append(lease) or renew(lease))
    await until(lambda: len(renewals) > 2)
    may_end.set()
    await stopping
    assert contents((await completion(cluster))["artifacts"], store) == {"model.pt": "1\n"}


async def test_a_finished_job_that_no_voter_takes_is_delivered_after_a_restart(start, cluster, store, monkeypatch):
    monkeypatch.setattr("ringraft.worker.leases.slots.GRACE_DEFAULT_S", 0)
    monkeypatch.setattr(driver, "REPLICATE_RETRY_S", 0.01)
    transfer = FakeTransfer()
    transfer.is_failing = True
    worker = await start("echo 1 >model.pt; echo 2 >$saves/final.pt", transfer)
    await until(lambda: transfer.asked)
    await worker.stop()
    await start("false")
    expected = {"model.pt": "1\n", "checkpoint/final.pt": "2\n"}
    assert contents((await completion(cluster))["artifacts"], store) == expected


@pytest.mark.parametrize("free_bytes", [450 << 20, 50_000])
@pytest.mark.parametrize("directory", ["$out", "."])
async def test_a_nearly_full_worker_keeps_a_model(start, cluster, store, monkeypatch, free_bytes, directory):
    def room_bytes(self):
        self.free_bytes_min = 512 << 20
        return free_bytes - self.free_bytes_min

    monkeypatch.setattr(Store, "room_bytes", room_bytes)
    await start(f"cd {directory}; head -c 100000 /dev/zero >model.pt; ln -s model.pt best.pt")
    expected = dict.fromkeys(["model.pt", "best.pt"], "\0" * 100_000)
    assert contents((await completion(cluster))["artifacts"], store) == expected


async def test_a_nearly_full_worker_stores_a_checkpoint(start, cluster, monkeypatch):
    def room_bytes(self):
        self.free_bytes_min = 512 << 20
        return (450 << 20) - self.free_bytes_min

    monkeypatch.setattr(Store, "room_bytes", room_bytes)
    await interrupt(await start("echo 1 >$saves/step" + WAIT), cluster)
    assert cluster.items["a"]["checkpoint"]["bytes"] == 2


async def test_a_file_that_is_too_large_for_the_store_is_named(start, cluster, store, monkeypatch):
    monkeypatch.setitem(Store.__init__.__kwdefaults__, "file_bytes_max", 1000)
    await start("head -c 2000 /dev/zero | tee large >$out/model.pt")
    await until(lambda: cluster.reports["fail"])
    assert sorted(row[:2] for row in not_kept.rows_of(cluster.items["a"])) == [("large", 2000), ("model.pt", 2000)]


async def test_only_new_and_changed_files_without_a_secrets_value_count(tmp_path):
    workdir, out = tmp_path / "work", tmp_path / "out"
    (workdir / ".venv").mkdir(parents=True)
    out.mkdir()
    for name in ("train.py", "model.pt", ".venv/pyvenv.cfg"):
        (workdir / name).write_text("old")
        os.utime(workdir / name, (1, 1))
    left = LeftFiles(Sources(tmp_path, workdir, out, True), None, survey(workdir), ["key-5e1f0c9b77d24a38", "new"], 99)
    os.link(workdir / "train.py", tmp_path / "another attempt's")
    (workdir / ".venv" / "package.py").write_text("new")
    assert not await left.exist()
    (workdir / "model.pt").write_text("new")
    (workdir / "debug.log").write_text("key=key-5e1f0c9b77d24a38")
    await left.add_to_output(None, with_checkpoint=True)
    assert (os.listdir(out), left.not_kept) == (["model.pt"], [("debug.log", 24, HAS_SECRET)])
    assert "write the file to {out}" in left.not_kept[0].text
