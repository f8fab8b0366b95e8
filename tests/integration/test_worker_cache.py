"""A worker with a token and a disk of 32 MiB, in a cluster of real processes."""

from __future__ import annotations

import hashlib
import json
import os
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest

from tests import forking
from tests.integration.cluster import Cluster, clean_environment
from tests.waiting import eventually

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="small disks are mounted by root only")

MIB = 1 << 20
SECRET = "correct-horse-battery-staple/0123456789+="
VOTERS = ("n1", "n2", "n3")
SCRIPTS = {
    "selfplay": 'head -c 3M /dev/urandom > "$RINGRAFT_OUTPUT_DIR/games"',
    "read": 'sha256sum < "$RINGRAFT_INPUT_MODEL" > "$RINGRAFT_OUTPUT_DIR/sum"',
    "damage": 'echo damaged > "$RINGRAFT_INPUT_MODEL"',
    "checkpoint": 'head -c 6M /dev/urandom > "$RINGRAFT_CHECKPOINT_DIR/weights"; exit 1',
    "fill": 'cat /dev/zero > "$DISK/filler"',
}


@pytest.fixture(scope="module")
def small(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("cache")
    (disk := directory / "w1").mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=32m,mode=700", "tmpfs", str(disk)], check=True)
    cluster = Cluster(directory, "--set", f"auth.secret={SECRET}")
    cluster.headers = {"Authorization": f"Bearer {SECRET}"}
    declared = {"collect": True, "inputs": ["model"], "environment": {"DISK": str(disk)}}
    executors = {name: {"command": ["sh", "-c", script], **declared} for name, script in SCRIPTS.items()}
    settings = (f"worker.executors={json.dumps(executors)}", "worker.slots=1", "worker.disk_free_min_gb=null",
                "data.free_bytes_min=0", "data.spare_bytes=0")  # fmt: skip
    try:
        cluster.start()
        operator = clean_environment() | {"RINGRAFT_ADDR": cluster.nodes["n1"].url, "RINGRAFT_TOKEN": SECRET}
        words = ("token", "create", "worker", "--node-id", "w1", "--out", str(directory / "token"))
        assert forking.run("ringraft", *words, environment=operator).returncode == 0
        flags = (word for one in settings for word in ("--set", one))
        cluster.worker("w1", "--token-file", str(directory / "token"), *flags)
        yield cluster
    finally:
        cluster.close()
        subprocess.run(["umount", "--lazy", str(disk)], check=True)


def run(cluster: Cluster, work_type: str, count: int = 1, **config: Any) -> list[dict[str, Any]]:
    ids = [cluster.add(work_type=work_type, config=config, max_attempts=1) for _ in range(count)]
    return [eventually(lambda one=one: (item := cluster.item(one))["finished_at"] and item) for one in ids]


def put(cluster: Cluster, data: bytes) -> str:
    name = hashlib.sha256(data).hexdigest()
    for voter in VOTERS:
        path = cluster.nodes[voter].data_dir / "files" / name[:2] / name
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(data)
    return name


def assert_reads(cluster: Cluster, model: str) -> None:
    [item] = run(cluster, "read", model=model)
    assert item["state"] == "COMPLETED", item["error"]
    assert item["artifacts"][0]["sha256"] == hashlib.sha256(f"{model}  -\n".encode()).hexdigest()


def uploaded_bytes(cluster: Cluster) -> float:
    lines = cluster.get("w1", "/metrics").raw.decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if "bytes" in line and '="result"' in line)


@pytest.mark.long
def test_more_games_than_the_disk_holds_are_uploaded_once_and_reach_every_voter(small: Cluster) -> None:
    before = uploaded_bytes(small)
    for item in run(small, "selfplay", 11):
        assert item["state"] == "COMPLETED", item["error"]
        name = item["artifacts"][0]["sha256"]
        assert all((small.nodes[voter].data_dir / "files" / name[:2] / name).exists() for voter in VOTERS)
    assert uploaded_bytes(small) - before == 11 * 3 * MIB


def test_an_input_of_more_than_half_the_disk_fits_and_is_fetched_again_after_damage(small: Cluster) -> None:
    run(small, "selfplay", 5)
    model = put(small, os.urandom(20 * MIB))
    assert_reads(small, model)
    assert run(small, "damage", model=model)[0]["state"] == "COMPLETED"
    assert_reads(small, model)


def test_a_checkpoint_evicts_what_it_needs(small: Cluster) -> None:
    assert_reads(small, put(small, os.urandom(24 * MIB)))
    [item] = run(small, "checkpoint")
    assert item["checkpoint"]["bytes"] == 6 * MIB


def test_a_failure_is_reported_from_a_disk_that_stays_full(small: Cluster) -> None:
    [item] = run(small, "fill")
    assert item["state"] == "FAILED" and "No space left" in item["error"]
    disk = small.nodes["w1"].data_dir
    subprocess.run(f"cat /dev/zero >> {disk}/filler", shell=True, check=False, stderr=subprocess.DEVNULL)
    [item] = run(small, "selfplay")
    assert item["state"] == "FAILED" and "No space left" in item["error"]
    (disk / "filler").unlink()
    assert run(small, "selfplay")[0]["state"] == "COMPLETED"
