"""A job that has finished, and whose files no voter takes until after its worker has restarted."""

import pytest

from ringraft.worker.attempt import driver
from ringraft.worker.files.staging import Staging
from tests.waiting import until
from tests.worker.kit import Config, FakeTransfer

pytestmark = pytest.mark.process


@pytest.fixture
def transfer():
    transfer = FakeTransfer()
    transfer.is_failing = True
    return transfer


@pytest.fixture
async def restart(make, cluster, transfer, monkeypatch):
    """Stop a worker with the finished jobs ``a`` and ``b``. Return a function that starts it again."""
    monkeypatch.setattr("ringraft.worker.leases.slots.GRACE_DEFAULT_S", 0)
    monkeypatch.setattr(driver, "REPLICATE_RETRY_S", 0.01)
    command = ["sh", "-c", "echo $RINGRAFT_WORK_ID >$RINGRAFT_OUTPUT_DIR/model.pt"]
    config = Config({"job": {"command": command, "collect": True}}, drain_s=0.05)
    cluster.add("a", "job")
    cluster.add("b", "job")
    await (worker := make(config, transfer=transfer)).start()
    await until(lambda: [attempt["phase"] for attempt in worker.status()["running"]] == ["uploading"] * 2)
    await worker.stop()
    cluster.calls.clear()
    return make(config, transfer=transfer, incarnation=2).start


def renewals(cluster, work_id):
    leases = (lease for path, body in cluster.calls if path == "/work/renew" for lease in body["leases"])
    return [lease for lease in leases if lease["work_id"] == work_id]


async def test_the_restarted_worker_renews_their_leases_until_there_is_room(restart, cluster, transfer):
    await restart()
    await until(lambda: len(renewals(cluster, "a")) > 3 and len(renewals(cluster, "b")) > 3)
    assert renewals(cluster, "a")[-1]["waiting"].startswith("waiting to upload its results")
    assert "/nodes/register" not in cluster.paths()
    transfer.is_failing = False
    await until(lambda: "/work/claim" in cluster.paths())
    assert (cluster.state("a"), cluster.state("b")) == ("COMPLETED", "COMPLETED")
    assert "/work/start" not in cluster.paths()


async def test_a_lease_that_has_expired_meanwhile_is_reclaimed(restart, cluster, transfer):
    cluster.expire("a")
    await restart()
    await until(lambda: cluster.paths().count("/work/reclaim") > 1)
    transfer.is_failing = False
    await until(lambda: "/work/claim" in cluster.paths())
    assert cluster.state("a") == "COMPLETED" and not cluster.reports["fail"]


async def test_cancelling_them_lets_the_worker_go_on(restart, cluster):
    await restart()
    await until(lambda: renewals(cluster, "a"))
    cluster.cancel("a")
    cluster.cancel("b")
    await until(lambda: "/work/claim" in cluster.paths())


async def test_a_job_that_has_failed_while_its_worker_was_down_gets_its_files(restart, cluster, transfer):
    cluster.items["a"].update(state="FAILED", lease=None)
    transfer.is_failing = False
    await restart()
    await until(lambda: "/work/claim" in cluster.paths())
    assert [entry["name"] for entry in cluster.items["a"]["partial_artifacts"]] == ["model.pt"]


async def test_a_secret_in_the_name_of_a_file_is_masked_after_the_restart(cluster, monkeypatch, make, transfer):
    key = "k3y-0123456789abcdef"

    async def read_secrets(*arguments):
        return {"KEY": key}

    monkeypatch.setattr(driver, "read_secrets", read_secrets)
    monkeypatch.setattr("ringraft.worker.leases.slots.GRACE_DEFAULT_S", 0)
    command = ["sh", "-c", "echo x >$RINGRAFT_OUTPUT_DIR/$KEY.log"]
    config = Config({"stage": {"command": command, "collect": True}}, drain_s=0.05)
    cluster.add("a", "stage")
    await (worker := make(config, transfer=transfer)).start()
    await until(lambda: [attempt["phase"] for attempt in worker.status()["running"]] == ["uploading"])
    await worker.stop()
    transfer.is_failing = False
    await make(config, transfer=transfer, incarnation=2).start()
    await until(lambda: cluster.state("a") == "COMPLETED")
    assert [entry["name"] for entry in cluster.reports["complete"][0]["artifacts"]] == ["***"]


async def test_a_bug_in_storing_them_fails_the_jobs_and_not_the_worker(restart, cluster, monkeypatch):
    monkeypatch.setattr(Staging, "keep", lambda *arguments: 1 / 0)
    await restart()
    await until(lambda: "/work/claim" in cluster.paths())
    assert ["ZeroDivisionError" in report["error"] for report in cluster.reports["fail"]] == [True, True]
