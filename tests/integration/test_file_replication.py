"""File replication on real nodes: missing copies are made, lost ones replaced, and unreferenced files deleted."""

from __future__ import annotations

import hashlib
import itertools
import os
import shutil
from collections.abc import Iterator
from contextlib import suppress

import pytest

from ringraft.data.inventory import SINCE
from tests.integration.cluster import Cluster
from tests.waiting import eventually

FLAGS = ("--set", "data.sync_s=0.3", "--set", "data.spare_bytes=0", "--set", "data.free_bytes_min=0")
FLAGS += ("--set", "data.retention_s=2592000")


@pytest.fixture(scope="module")
def with_workers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("copies"), *FLAGS)
    try:
        cluster.start()
        cluster.worker("w1", *FLAGS)
        yield cluster
    finally:
        cluster.close()


def holders(cluster: Cluster, name: str) -> set[str]:
    return {node_id for node_id, node in cluster.nodes.items() if (node.data_dir / "files" / name[:2] / name).exists()}


def upload(cluster: Cluster, node_id: str, data: bytes) -> str:
    name = hashlib.sha256(data).hexdigest()
    kind = {"Content-Type": "application/octet-stream"}
    assert cluster.send(node_id, "PUT", f"/data/file/{name}", raw=data, headers=kind).status == 200
    return name


def test_a_workers_file_is_replicated_and_a_lost_copy_is_replaced(with_workers: Cluster) -> None:
    name = upload(with_workers, "w1", b"games" * 1000)
    eventually(lambda: len(holders(with_workers, name)) >= 3)
    lost = next(node_id for node_id in sorted(holders(with_workers, name)) if node_id != "w1")
    shutil.rmtree(with_workers.nodes[lost].data_dir / "files" / name[:2])
    eventually(lambda: len(holders(with_workers, name)) >= 3)
    status = eventually(lambda: (report := with_workers.get("w1", "/sync/status").ok())["lacking"] == 0 and report)
    assert {one["node_id"] for one in status["nodes"]} == {"n1", "n2", "n3", "w1"}
    # A copy is on disk before its node announces it.
    eventually(lambda: set(with_workers.get("w1", f"/data/where/{name}").ok()["nodes"]) >= holders(with_workers, name))


def test_every_node_advertises_the_promoted_models_that_it_holds(with_workers: Cluster) -> None:
    """This includes workers, which have no Raft log from which to read the promotions."""
    names = [upload(with_workers, "w1", data) for data in (b"a model", b"a better one")]
    for version, name in enumerate(names, 1):
        with_workers.post("n1", "/models", {"config": "hex8_2p", "model": name}).ok()
        held = {"config": "hex8_2p", "version": version, "sha256": name}

        def at(held: dict[str, object] = held) -> set[str]:
            return {
                row["node_id"] for row in with_workers.get("n2", "/gossip/peers").ok()["items"] if held in row["models"]
            }

        eventually(lambda at=at: len(at()) >= 3 and "w1" in at())
        announced = at()  # Read first, because a further node may announce its copy at any time.
        with_workers.catch_up("n2")
        (row,) = with_workers.get("n2", "/models").ok()["items"]
        assert set(row["nodes"]) >= announced


def test_a_sync_item_runs_on_any_worker(with_workers: Cluster) -> None:
    work_id = with_workers.add(work_type="data_sync")
    item = eventually(lambda: (one := with_workers.item(work_id))["state"] == "COMPLETED" and one)
    assert item["result"]["lacking"] == 0
    name = upload(with_workers, "n1", b"for w1")
    work_id = with_workers.add(work_type="sync", files=[name], target_node="w1")
    eventually(lambda: with_workers.item(work_id)["state"] == "COMPLETED")
    assert "w1" in holders(with_workers, name)


def age(cluster: Cluster, *names: str) -> None:
    """Backdate the files on all nodes, then transfer leadership so that the nodes report their files again."""
    for node in cluster.nodes.values():
        store = node.data_dir / "files"
        os.utime(store / SINCE, (1_500_000_000, 1_500_000_000))
        for path in (store / name[:2] / name for name in names):
            with suppress(FileNotFoundError):
                os.utime(path, (1_500_000_000, 1_500_000_000))
                os.utime(path.parent)  # This makes the node scan the directory again.
    leader = cluster.leader()
    cluster.post("n1", "/election/transfer", {"to": next(n for n in ("n1", "n2") if n != leader)}).ok()


def test_an_old_file_is_deleted_everywhere_and_a_pinned_one_stays(with_workers: Cluster) -> None:
    old, pinned = upload(with_workers, "n1", b"old"), upload(with_workers, "n1", b"pinned")
    with_workers.post("n2", "/data/pin", {"sha256": pinned}).ok()
    eventually(lambda: len(holders(with_workers, old)) >= 3 and len(holders(with_workers, pinned)) >= 3)
    polls, plans = itertools.count(), []

    def is_deleted() -> bool:
        number = next(polls)
        if number % 150 == 0:
            # Repeat this, because a node that was in the middle of a scan reports the earlier times.
            age(with_workers, old, pinned)
        if number % 30 == 0:
            # Each plan replaces the previous plan's orders, so give the nodes time to carry them out.
            plans.append(with_workers.post("n1", "/sync/plan", {}).ok())
        return not holders(with_workers, old)

    eventually(is_deleted, poll_s=0.1, describe=lambda: plans)
    assert len(holders(with_workers, pinned)) >= 3
