"""The real Lightning, PyTorch and uv. They need ``uv``, and a ``python3`` with Lightning, on PATH."""

import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from ringraft.client import SyncQueue
from tests import forking
from tests.integration.cluster import Cluster
from tests.node.processes import free_ports
from tests.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.timeout(1500)]
END_S = 400
PROJECT = """
[project]
name = "training"
version = "1"
[build-system]
requires = ["uv_build"]
build-backend = "uv_build"
"""
SETUP = 'uv venv -q && echo "$PACKAGES" > $(echo .venv/lib/*/site-packages)/outer.pth && uv sync'
"""PyTorch and Lightning are taken from ``python3``, so that nothing is downloaded."""


@pytest.fixture
def options(tmp_path):
    """The options of a run in a uv project, whose code is in ``src/training``."""
    if shutil.which("uv") is None:
        pytest.skip("needs uv on PATH")
    code = "import sys, importlib.util as u; assert u.find_spec('lightning'); print(sys.executable, *sys.path[1:])"
    found = subprocess.run(["python3", "-I", "-c", code], capture_output=True, text=True, check=False)
    if found.returncode:
        pytest.skip("the python3 on PATH has no lightning")
    python, *paths = found.stdout.split()
    (package := tmp_path / "project/src/training").mkdir(parents=True)
    (package / "__init__.py").touch()
    (tmp_path / "project/pyproject.toml").write_text(PROJECT)
    variables = {"UV_PYTHON": python, "UV_OFFLINE": 1, "UV_CACHE_DIR": tmp_path / "uv", "PACKAGES": "\n".join(paths)}
    return {"workdir": tmp_path / "project", "setup": SETUP, "setup_files": ["pyproject.toml"], "env": variables}


@pytest.fixture
def cluster(tmp_path):
    (secret := tmp_path / "secret").write_text("s" * 32)
    secret.chmod(0o600)
    found = Cluster(tmp_path, "--set", f"auth.secret_file={secret}", "--set", "data.free_bytes_min=0", voters=1)
    found.headers = {"Authorization": f"Bearer {'s' * 32}"}
    try:
        yield found.start()
    finally:
        found.close()


@pytest.fixture
def queue(cluster):
    with SyncQueue([cluster.nodes["n1"].url], token="s" * 32, timeout_s=60) as found:
        yield found


def start_worker(cluster, name, data_dir, environment=None, **settings):
    worker = {"allow_code": True, "slots": 1, "lease_s": 8, "checkpoint_s": 1, "memory_percent_max": None, **settings}
    auth = {"secret_file": str(cluster.directory / "secret")}
    (config := cluster.directory / f"{name}.yaml").write_text(yaml.safe_dump({"worker": worker, "auth": auth}))
    started = cluster.worker(name, "--config", str(config), "--data-dir", str(data_dir), environment=environment)
    eventually(lambda: "action=registered" in started.errors(), END_S)
    return started


def test_uv_runs_each_items_own_code_after_one_setup(cluster, queue, options, tmp_path):
    start_worker(cluster, "w1", tmp_path / "w1", slots=3)
    for version in (1, 2):
        (tmp_path / "project/src/training/__main__.py").write_text(
            f"import os; assert __file__.startswith(os.getcwd()), __file__; print('{{\"version\": {version}}}')"
        )
        for flags in ([], ["--no-sync"]):
            job = queue.run(["uv", "run", *flags, "python", "-m", "training"], array="1-4", max_attempts=1, **options)
            items = queue.wait_all(job, wait_s=END_S)
            assert [item.error or item.result for item in items] == [{"version": version}] * 4
    assert len(list(tmp_path.glob("w1/bundles/*/code/.venv"))) == 2
    assert (tmp_path / "w1.err").read_text().count("action=setup_ran") == 1


def test_a_lightning_training_that_is_moved_twice_ends_like_an_undisturbed_one(cluster, queue, options, tmp_path):
    shutil.copy(Path(__file__).with_name("lightning_training.py"), tmp_path / "project/src/training/__main__.py")
    pauses, data_dir = tmp_path / "pauses", tmp_path / "machine"
    pauses.mkdir()
    command = ["uv", "run", "python", "-m", "training", "{out}", str(pauses)]
    first = start_worker(cluster, "w1", data_dir)
    [undisturbed] = queue.wait_all(queue.run(command, max_attempts=1, **options), wait_s=END_S)
    assert undisturbed.error is None and undisturbed.result["best"] == "epoch=1-step=32.ckpt"

    def printed(text):
        eventually(lambda: text in cluster.get("n1", f"/work/item/{work_id}/output").ok()["text"], END_S)

    for epoch in "35":
        (pauses / epoch).touch()
    [work_id] = (job := queue.run(command, grace_s=300, **options)).work_ids
    printed("pausing in epoch 3")
    # Its setup succeeds, and every program fails as soon as the next machine is up.
    (broken := tmp_path / "broken/uv").parent.mkdir()
    broken.write_text(
        f'#!/bin/sh\n[ $1 = run ] || exec {shutil.which("uv")} "$@"\n'
        f"echo no driver; until [ -e {(replaced := tmp_path / 'replaced')} ]; do sleep 0.1; done; exit 1\n"
    )
    broken.chmod(0o755)
    environment = forking.clean_environment()
    start_worker(cluster, "bad", tmp_path / "bad", environment | {"PATH": f"{broken.parent}:{environment['PATH']}"})
    first.signal(15)
    assert first.wait(END_S) == 0
    shutil.rmtree(data_dir)

    printed("no driver")
    second = start_worker(cluster, "w2", data_dir)
    replaced.touch()
    printed("pausing in epoch 5")
    assert "pausing in epoch 3" not in queue.logs(work_id)
    eventually(lambda: (item := cluster.item(work_id))["checkpoint"]["token"] == item["lease"]["token"], END_S)
    replaced.unlink()
    second.kill()
    (pauses / "5").unlink()
    shutil.rmtree(data_dir)

    start_worker(cluster, "w3", data_dir)
    replaced.touch()
    [moved] = queue.wait_all(job, wait_s=END_S)
    assert (moved.error, moved.result) == (None, undisturbed.result)
    outcomes = [(one["node_id"], one["outcome"]) for one in moved.raw["history"]]
    assert ("bad", "failed") in outcomes
    assert [one for one in outcomes if one[0] != "bad"] == [("w1", "released"), ("w2", "expired"), ("w3", "completed")]


RANK = """
import os, signal, sys, time, torch
if __name__ == "__main__":  # From Python 3.14 on, a loader's process imports this file.
    stops = []
    signal.signal(signal.SIGTERM, lambda *_: stops.append(1))
    torch.distributed.init_process_group("gloo")
    loader = torch.utils.data.DataLoader(range(64), num_workers=1, persistent_workers=True)
    sum(loader), torch.distributed.barrier(), print("ready")
    while not stops:
        time.sleep(0.05)
    time.sleep(1)
    torch.save(sum(loader), f"{os.environ['RINGRAFT_CHECKPOINT_DIR']}/{os.environ['RANK']}")
    print("saved"), torch.distributed.barrier(), sys.exit(143)
"""


def test_the_ranks_of_torchrun_keep_their_loaders_while_they_save(cluster, queue, options, tmp_path):
    (tmp_path / "project/rank.py").write_text(RANK)
    worker = start_worker(cluster, "w1", tmp_path / "w1")
    torchrun = [
        ".venv/bin/python",
        "-m",
        "torch.distributed.run",
        "--nproc-per-node",
        "2",
        "--master-addr",
        "127.0.0.1",
    ]
    command = [*torchrun, "--master-port", str(free_ports(1)[0]), "rank.py"]
    [work_id] = queue.run(command, grace_s=300, **options).work_ids
    eventually(lambda: cluster.get("n1", f"/work/item/{work_id}/output").ok()["text"].count("ready") == 2, END_S)
    worker.signal(15)
    assert worker.wait(END_S) == 0
    assert queue.logs(work_id).count("saved") == 2 and cluster.item(work_id)["checkpoint"]["bytes"]
