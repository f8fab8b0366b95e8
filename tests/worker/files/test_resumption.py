"""A job that gets a checkpoint and starts over is told so, and no other job is."""

import mmap
import os

import pytest

from ringraft.worker.files import checkpoints
from ringraft.worker.files.checkpoint_files import scan
from ringraft.worker.files.resumption import Resumption
from tests.waiting import until
from tests.worker.kit import Config


@pytest.fixture
def resumption(tmp_path):
    (tmp_path / "weights").write_bytes(bytes(1000))
    (tmp_path / "train.log").write_text("step 1")
    os.utime(tmp_path / "weights", (1, 1))
    watching = Resumption(tmp_path, scan(tmp_path))
    watching.watch()
    yield watching
    watching.close()


@pytest.mark.parametrize(
    ("read", "written", "size", "verdict"),
    [
        ("weights", "weights", 1000, False),
        (None, "weights", 1000, True),
        (None, "weights-v1", 1000, True),
        ("train.log", "weights", 1000, True),
        (None, "arguments.json", 50, None),
        (None, "train.log", 1000, None),
    ],
)
def test_a_new_state_without_a_read_of_the_old_one_is_a_start_over(resumption, tmp_path, read, written, size, verdict):
    if read is not None:
        (tmp_path / read).read_bytes()
    (tmp_path / written).write_bytes(bytes(size))
    assert resumption.has_started_over(scan(tmp_path), None) is verdict


def test_a_file_that_is_mapped_into_memory_counts_as_read(resumption, tmp_path):
    with (tmp_path / "weights").open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ):
        (tmp_path / "weights-v1").write_bytes(bytes(1000))
        assert resumption.has_started_over(scan(tmp_path), os.getpid()) is False


@pytest.mark.process
@pytest.mark.parametrize(("load", "is_told"), [("cat $d/state", False), ("true", True)])
async def test_the_output_of_a_job_that_starts_over_says_so(make, cluster, monkeypatch, load, is_told):
    async def start(script):
        command = ["sh", "-c", f"d=$RINGRAFT_CHECKPOINT_DIR; {script}; while :; do sleep 0.05; done"]
        worker = make(Config({"job": {"command": command, "collect": True}}, checkpoint_s=0.05))
        await worker.start()
        return worker

    monkeypatch.setattr(checkpoints, "QUIET_S", 0.1)
    cluster.add("a", "job", grace_s=60)
    first = await start("echo 5 >$d/state")
    await until(lambda: "checkpoint" in cluster.items["a"])
    await first.stop()
    saved = cluster.items["a"]["checkpoint"]["files"]
    second = await start(f"{load}; echo 6 >$d/state")
    await until(lambda: cluster.items["a"]["checkpoint"]["files"] != saved)
    assert ("starting over" in second.log_path("a").read_text()) is is_told
