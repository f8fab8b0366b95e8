"""A short item's directories go to the next item only while they cannot be told from new ones."""

import json
import os
import signal
from pathlib import Path

import pytest

from ringraft.worker.files import directories
from ringraft.worker.files.directories import Directories, DirectoryPool
from ringraft.worker.leases import speeds
from tests.waiting import until
from tests.worker.kit import Config

LAYOUT = (("work", 0o777), ("tmp", 0o700))
TRACES = {
    "nothing": lambda run: None,
    "files": lambda run: [(run / name).write_text("secret") for name in ("item.json", "work/a", "tmp/b")],
    "directories": lambda run: [(run / name).mkdir(parents=True) for name in ("more/a", "work/a/b")],
    "large file": lambda run: (run / "large").write_bytes(bytes(2 << 20)),
    "many files": lambda run: [(run / str(number)).touch() for number in range(100)],
    "mode": lambda run: (run / "tmp").chmod(0o777),
    "own mode": lambda run: run.chmod(0o777),
    "link": lambda run: ((run / "work").rmdir(), (run / "work").symlink_to(run.parent)),
    "removal": lambda run: (run / "tmp").rmdir(),
}


def listing(run):
    return {str(path.relative_to(run)): path.lstat().st_mode for path in (run, *run.rglob("*"))}


@pytest.mark.parametrize("trace", TRACES)
async def test_the_next_item_finds_no_trace_of_the_last(tmp_path, trace):
    spares = DirectoryPool()
    first = Directories(spares)
    first.make(tmp_path / "a.1", LAYOUT)
    new = listing(tmp_path / "a.1")
    TRACES[trace](tmp_path / "a.1")
    assert first.remove_quickly(tmp_path / "a.1", is_unused=True) is (trace not in ("large file", "many files"))
    Directories(spares).make(tmp_path / "b.2", LAYOUT)
    assert listing(tmp_path / "b.2") == new


async def test_an_item_whose_directory_exists_keeps_its_files_and_unused_spares_are_removed(tmp_path):
    spares = DirectoryPool()
    first = Directories(spares)
    first.make(tmp_path / "a.1", LAYOUT)
    (tmp_path / "link").symlink_to(tmp_path / "a.1")
    first.remove_link(tmp_path / "link")
    first.remove_quickly(tmp_path / "a.1", is_unused=True)
    (tmp_path / "b.2" / "inputs").mkdir(parents=True)
    Directories(spares).make(tmp_path / "b.2", LAYOUT)
    assert sorted(os.listdir(tmp_path / "b.2")) == ["inputs", "tmp", "work"]
    await spares.clear()
    assert os.listdir(tmp_path) == ["b.2"]


@pytest.fixture
async def run(make, cluster, monkeypatch):
    """Return a function that runs a shell script as a short item, and returns the words of its output."""
    monkeypatch.setattr(speeds, "SHORT_S", 1000)
    monkeypatch.setattr(directories, "KEPT_S", 1000)
    monkeypatch.setattr("ringraft.worker.attempt.driver.BATCHED_S_MAX", 1000)
    executor = {"command": ["sh", "-c", 'eval "$(cut -d \'"\' -f 4)"'], "collect": True}
    worker = make(Config({"job": executor}, lease_s=300), batches=True)
    await worker.start()

    async def run_one(script):
        assert '"' not in json.dumps(script)[1:-1]
        cluster.add(work_id := f"i{len(cluster.items)}", "job", {"script": script})
        await until(lambda: cluster.state(work_id) == "COMPLETED" and not worker.status()["running"])
        return worker.log_path(work_id).read_text().split()

    await run_one("true")  # The type is short from now on.
    run_one.worker = worker
    return run_one


@pytest.mark.process
async def test_short_items_make_no_directory_and_a_stopped_worker_leaves_none(run, tmp_path, monkeypatch):
    await run("true")
    made, mkdir = [], Path.mkdir
    monkeypatch.setattr(Path, "mkdir", lambda path, **more: made.append(path.name) or mkdir(path, **more))
    link, *found = await run("dirname $TMPDIR; find . $TMPDIR/ $RINGRAFT_CHECKPOINT_DIR $RINGRAFT_OUTPUT_DIR")
    assert len(found) == 4 and set(made) <= {"home"}
    await run.worker.stop()
    assert os.listdir(tmp_path / "data" / "runs") == [] and not os.path.lexists(link)  # noqa: ASYNC240


@pytest.mark.process
async def test_a_directory_that_a_daemon_is_in_goes_to_no_other_item(run, tmp_path):
    os.mkfifo(moved := tmp_path / "moved")
    (daemon,) = await run(f"setsid sh -c 'echo > {moved}; exec sleep 600' > /dev/null 2>&1 & read _ < {moved}; echo $!")
    try:
        assert os.listdir(tmp_path / "data" / "runs") == []
    finally:
        os.kill(int(daemon), signal.SIGKILL)
