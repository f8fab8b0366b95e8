"""Disaster recovery: after two of three voters are lost, the third restarts alone and grows back to three."""

from __future__ import annotations

import json
import shutil
import sys
from pathlib import Path

from tests.docs.pages import assert_output_is_true
from tests.integration.backup_kit import Load, address, ringraft
from tests.integration.cluster import Cluster, Process, fresh
from tests.node.processes import STEADY, free_ports
from tests.waiting import eventually

PAGE = "docs/operations/recover.md"


def start_again(cluster: Cluster, name: str) -> Process:
    """Restart a voter with its old data directory and address, but without peers."""
    old = cluster.nodes[name]
    node = Process(
        cluster.directory, "ringraft", name, "node", "--voter", "--node-id", name, "--bind", address(cluster, name),
        "--data-dir", str(old.data_dir), *STEADY,
    )  # fmt: skip
    cluster.nodes[name] = node
    return node.start().wait_ready()


def test_the_last_voter_recovers_all_its_data_and_grows_to_three(cluster: Cluster, tmp_path: Path) -> None:
    work_type = fresh()
    with Load(cluster, work_type) as load:
        eventually(lambda: len(load.completed) >= 10)
    left, *lost = [*cluster.followers(), cluster.leader()]
    index = cluster.get(cluster.leader(), "/raft/status").ok()["commit_index"]
    cluster.catch_up(left, index=index)
    cluster_id = cluster.get(left, "/status").ok()["cluster_id"]
    where = {name: address(cluster, name) for name in cluster.nodes}
    cluster.close()
    for name in lost:
        shutil.rmtree(cluster.nodes[name].data_dir)
    data_dir = cluster.nodes[left].data_dir
    command = ("recover", "--data-dir", str(data_dir), "--bind", where[left])
    command += ("--learners", ",".join(f"{name}={where[name]}" for name in lost))

    before = {path: path.read_bytes() for path in data_dir.rglob("*") if path.is_file()}
    shown = ringraft(*command, code=1)
    assert f"--confirm {cluster_id}" in shown.stderr
    assert "gone permanently" in shown.stderr
    assert_output_is_true(PAGE, shown.stdout + shown.stderr, "ringraft recover")
    refused = ringraft(*command, "--confirm", "c-another", code=2)
    assert cluster_id in refused.stderr
    assert {path: path.read_bytes() for path in data_dir.rglob("*") if path.is_file()} == before

    done = json.loads(ringraft(*command, "--confirm", cluster_id, "--json").stdout)
    kept = Path(done["kept"])
    assert {path.name for path in kept.iterdir()} == {"cluster.json", "log", "snapshot"}
    assert (kept / "cluster.json").read_bytes() == before[data_dir / "cluster.json"]
    assert done["last_index"] >= index

    start_again(cluster, left)
    assert eventually(lambda: cluster.get(left, "/health").body["leader_id"]) == left
    status = cluster.get(left, "/raft/status").ok()
    assert status["generation"] == done["generation"] == 1
    for work_id in load.added:
        assert cluster.get(left, f"/work/item/{work_id}").ok()["work_type"] == work_type
    for work_id in load.completed:
        assert cluster.item(work_id, left)["state"] == "COMPLETED"
    added = cluster.add(left, work_type=work_type)
    granted = cluster.claim(work_type, node=left)[0]["lease"]["token"]
    assert granted > 4096 * done["index"]

    for name in lost:
        # The lost voters start with their original flags and empty data directories.
        cluster.nodes[name].start().wait_ready()

    def voters() -> bool:
        seen = cluster.get(left, "/raft/status").ok()["voters"]
        return len(seen) == 3 and all(one["behind"] == 0 for one in seen)

    eventually(voters)
    eventually(lambda: cluster.get(lost[0], f"/work/item/{added}?consistency=stale").status == 200)
    # The leader applies the promotions first. A voter that has not seen its own cannot vote yet.
    for name in lost:
        eventually(lambda name=name: cluster.get(name, "/status").body["standing"] == "member")
    # The cluster tolerates the loss of one voter again.
    cluster.nodes[left].kill()
    assert eventually(lambda: cluster.get(lost[0], "/health").body["leader_id"] in lost)
    cluster.add(lost[0], work_type=work_type)
    for work_id in load.completed:
        assert cluster.item(work_id, lost[1])["state"] == "COMPLETED"


def test_a_worker_runs_on_through_a_recovery_and_its_result_counts(cluster: Cluster, tmp_path: Path) -> None:
    left = "n1"
    go, runs = tmp_path / "go", tmp_path / "runs"
    code = (
        f"import os, pathlib, time; open({str(runs)!r}, 'a').write('x')\n"
        f"while not pathlib.Path({str(go)!r}).exists(): time.sleep(0.05)\n"
    )
    work_type = fresh()
    executors = {work_type: {"command": [sys.executable, "-c", code]}}
    worker = cluster.worker("w1", "--set", f"worker.executors={json.dumps(executors)}", "--set", "worker.lease_s=5")
    work_id = cluster.add(left, work_type=work_type)
    eventually(lambda: cluster.item(work_id, left)["state"] == "RUNNING" and runs.exists())
    token = cluster.item(work_id, left)["lease"]["token"]
    for name in ("n1", "n2", "n3"):
        cluster.nodes[name].kill()
    cluster_id = json.loads((cluster.nodes[left].data_dir / "cluster.json").read_text())["cluster_id"]
    ringraft(
        "recover", "--data-dir", str(cluster.nodes[left].data_dir), "--bind", address(cluster, left),
        "--confirm", cluster_id,
    )  # fmt: skip
    start_again(cluster, left)
    go.touch()
    eventually(lambda: cluster.item(work_id, left)["state"] == "COMPLETED")
    item = cluster.item(work_id, left)
    assert [entry["token"] for entry in item["history"]] == [token], "only the lease from before the recovery"
    assert runs.read_text() == "x"
    assert eventually(lambda: cluster.get("w1", "/status").body["worker"]["spooled"] == 0)
    assert worker.alive
    # Without --learners, the cluster grows through an ordinary membership change.
    added = f"127.0.0.1:{free_ports(1)[0]}"
    joining = Process(
        tmp_path, "ringraft", "n9", "node", "--voter", "--node-id", "n9", "--bind", added,
        "--data-dir", str(tmp_path / "n9"), "--join", address(cluster, left), *STEADY,
    )  # fmt: skip
    cluster.nodes["n9"] = joining.start().wait_ready()
    answer = cluster.post(left, "/raft/members/n9?wait_s=60", {"address": added}).ok()
    assert (answer["node_id"], answer["role"]) == ("n9", "voter")
    assert eventually(lambda: cluster.item(work_id, "n9"))["state"] == "COMPLETED"


def test_recover_refuses_a_directory_that_is_in_use_or_not_a_voters(cluster: Cluster, tmp_path: Path) -> None:
    node = cluster.nodes["n1"]
    flags = ("--bind", address(cluster, "n1"), "--confirm", "x")
    in_use = ringraft("recover", "--data-dir", str(node.data_dir), *flags, code=1)
    assert "in use by another process" in in_use.stderr
    (tmp_path / "empty").mkdir()
    empty = ringraft("recover", "--data-dir", str(tmp_path / "empty"), *flags, code=1)
    assert "not a voter's data directory" in empty.stderr
    assert list((tmp_path / "empty").iterdir()) == []


def test_a_voter_with_a_corrupt_log_catches_up_after_empty_log(cluster: Cluster) -> None:
    work_id = cluster.add("n1", work_type=fresh())
    damaged, other = cluster.followers()
    cluster.nodes[damaged].kill()
    data_dir = cluster.nodes[damaged].data_dir
    for path in (data_dir / "log").glob("journal-*"):
        with path.open("r+b") as file:
            file.write(b"\xff")
    assert cluster.nodes[damaged].start().wait() == 2
    assert "ringraft node empty-log" in cluster.nodes[damaged].errors()
    command = ("node", "empty-log", "--data-dir", str(data_dir))
    shown = ringraft(*command, code=1)
    assert_output_is_true(PAGE, shown.stdout + shown.stderr, "empty-log")
    cluster_id = json.loads((data_dir / "cluster.json").read_text())["cluster_id"]
    assert f"--confirm {cluster_id}" in shown.stderr
    assert "c-another" in ringraft(*command, "--confirm", "c-another", code=2).stderr
    done = json.loads(ringraft(*command, "--confirm", cluster_id, "--json").stdout)
    assert Path(done["kept"]).parent == data_dir
    cluster.nodes[damaged].start().wait_ready()
    eventually(lambda: cluster.get(damaged, "/status").body["standing"] == "member")
    cluster.nodes[other].kill()
    cluster.add(damaged, work_type=fresh())
    assert cluster.item(work_id, damaged)["state"] == "PENDING"
