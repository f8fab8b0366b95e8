"""Short items are claimed ahead and reported in batches, and long ones are never held back."""

import asyncio
import json

import pytest

from ringraft.worker.leases import backlog, speeds
from ringraft.worker.leases.backlog import Backlog
from ringraft.worker.leases.speeds import Speeds
from tests.waiting import until
from tests.worker.cluster import leased, refusal
from tests.worker.kit import Config, alive, entry

pytestmark = pytest.mark.process

EXECUTORS = {"quick": entry("on_demand", warm=True), "slow": entry("wait")}


@pytest.fixture(autouse=True)
def on_any_machine(monkeypatch):
    """Make every completed item count as short and recent, regardless of the machine's speed."""
    monkeypatch.setattr(speeds, "SHORT_S", 1000)
    monkeypatch.setattr(backlog, "AHEAD_S", 1000)
    monkeypatch.setattr(backlog, "WAIT_S_MAX", 1000)
    monkeypatch.setattr("ringraft.worker.attempt.driver.BATCHED_S_MAX", 1000)


@pytest.fixture
def start(make, cluster):
    async def start_worker(count=0, **config):
        for number in range(count):
            cluster.add(f"q{number}", "quick")
        worker = make(Config(EXECUTORS, lease_s=300, **config), batches=True)
        await worker.start()
        return worker

    return start_worker


def sent(cluster, path):
    return [body for called, body in cluster.calls if called == path]


async def test_many_items_share_claims_and_batches_and_each_is_started_and_completed_once(start, cluster, tmp_path):
    worker = await start(300)
    await until(lambda: worker.status()["acknowledged"] == 300)
    names = sorted(cluster.items)
    assert sorted(body["work_id"] for body in cluster.reports["complete"]) == names
    assert all(body["result"]["work_id"] == body["work_id"] for body in cluster.reports["complete"])
    assert sorted(body["work_id"] for body in sent(cluster, "/work/start")) == names
    assert len(sent(cluster, "/work/complete")) <= 2, "only the first items, whose type is not known to be short"
    claims = sent(cluster, "/work/claim")
    assert max(body["max_items"] for body in claims) > 20
    assert all(body["max_items"] <= 2 for body in claims if body["wait_s"]), "a long poll asks only for free slots"
    assert cluster.reports["release"] == []
    assert list((tmp_path / "data" / "spool" / "results").iterdir()) == []


async def test_items_of_a_type_that_is_not_short_are_released_unless_a_slot_is_free(start, cluster, tmp_path):
    worker = await start(20)
    for number in range(10):
        cluster.add(f"s{number}", "slow", {"until": str(tmp_path / "never")})
    await until(lambda: len(cluster.reports["complete"]) == 20)
    expected = ["PENDING"] * 8 + ["RUNNING"] * 2
    await until(lambda: sorted(cluster.state(f"s{number}") for number in range(10)) == expected)
    assert cluster.reports["release"] and worker.status()["claimed_ahead"] == 0


async def claim_ahead_of_long_items(start, cluster, tmp_path):
    worker = await start(20)
    for number in range(10):
        cluster.add(f"s{number}", "quick", {"until": str(tmp_path / "never")})
    await until(lambda: len(cluster.reports["complete"]) == 20)
    return worker


async def test_items_that_wait_behind_unexpectedly_long_ones_are_released(start, cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(backlog, "WAIT_S_MAX", 0.3)
    worker = await claim_ahead_of_long_items(start, cluster, tmp_path)
    expected = ["PENDING"] * 8 + ["RUNNING"] * 2
    await until(lambda: sorted(cluster.state(f"s{number}") for number in range(10)) == expected)
    assert worker.status()["claimed_ahead"] == 0


async def test_a_stopping_worker_releases_its_backlog_unstarted(start, cluster, tmp_path):
    worker = await claim_ahead_of_long_items(start, cluster, tmp_path)
    await until(lambda: worker.status()["claimed_ahead"] and cluster.state("s0") == cluster.state("s1") == "RUNNING")
    await worker.stop(drain_s=0.1, owns_id=False)
    assert {cluster.state(f"s{number}") for number in range(10)} == {"PENDING"}
    assert len([body for body in sent(cluster, "/work/start") if body["work_id"].startswith("s")]) == 2


async def test_without_a_stream_everything_arrives_over_http(start, cluster):
    cluster.has_stream = False
    worker = await start(30)
    await until(lambda: worker.status()["acknowledged"] == 30)
    assert len(sent(cluster, "/work/complete")) == 30


async def test_a_refused_batch_is_sent_again_report_by_report(start, cluster):
    cluster.faults["/work/complete_batch"] = [refusal(422, "invalid_field")]
    worker = await start(30)
    await until(lambda: worker.status()["acknowledged"] == 30)
    assert len(cluster.reports["complete"]) == 30 and not cluster.faults["/work/complete_batch"]


async def test_an_item_whose_start_is_refused_is_stopped(start, cluster, tmp_path):
    worker = await start(1, slots=1)
    pid = (await until(lambda: cluster.reports["complete"]))[0]["result"]["pid"]
    cluster.faults["/work/start"] = [refusal(409, "already_final")] * 2
    cluster.add("gone", "quick", {"until": str(tmp_path / "never")})
    await until(lambda: not alive(pid) and not worker.status()["running"])
    assert [body["work_id"] for reports in cluster.reports.values() for body in reports] == ["q0"]


@pytest.mark.parametrize(
    "fields", [{"history": [{"outcome": "expired", "node_id": "w2", "reason": None}]}, {"max_attempts": 1}]
)
async def test_an_item_that_was_lost_before_or_has_one_attempt_waits_for_its_start(start, cluster, fields):
    worker = await start(1)
    # The type counts as short only once the first run has ended, which is after its report.
    await until(lambda: cluster.reports["complete"] and not worker.status()["running"])
    cluster.add("again", "quick", **fields)
    await until(lambda: cluster.state("again") == "COMPLETED")
    assert [verb for verb, _ in cluster.streamed] == ["complete_batch"]


async def test_results_are_on_disk_while_the_cluster_is_away(start, cluster, tmp_path):
    worker = await start(20)
    for number in range(10):
        cluster.add(f"s{number}", "quick", {"until": str(tmp_path / "go")})
    await until(lambda: len(cluster.reports["complete"]) == 20 and worker.status()["claimed_ahead"])
    await until(lambda: cluster.state("s0") == cluster.state("s1") == "RUNNING")
    cluster.is_unreachable = True
    (tmp_path / "go").touch()
    # Items that were claimed ahead run too, but only until a batch fails. Later ones wait for the cluster.
    await until(lambda: {"s0", "s1"}.isdisjoint(run["work_id"] for run in worker.status()["running"]))
    spooled = worker.status()["spooled"]
    lines = [
        line for path in (tmp_path / "data" / "spool" / "results").iterdir() for line in path.read_text().splitlines()
    ]
    on_disk = {json.loads(line)["work_id"] for line in lines}
    assert {"s0", "s1"} <= on_disk and len(on_disk) >= spooled
    cluster.is_unreachable = False
    await until(lambda: len(cluster.reports["complete"]) == 30)


async def test_claiming_ahead_follows_recent_completions_and_stops_when_the_queue_is_empty():
    measured = Speeds()
    measured.note("quick", 0.001)
    waiting, now_s = Backlog(measured, lambda items: None), asyncio.get_running_loop().time()
    wanted = []
    for _ in range(10):
        waiting.note_completed("quick")
        waiting.note_completed("unknown")
        wanted.append(waiting.wanted())
    assert wanted == [0, 0, 0, 4, 5, 6, 7, 8, 9, 10]
    waiting.add([leased(work_type="quick")] * 6, asked=6, asked_s=now_s, free=0)
    assert waiting.wanted() == 0
    waiting.take(2)
    assert waiting.wanted() == 6
    waiting.add([], asked=6, asked_s=now_s, free=0)
    assert waiting.wanted() == 0
    waiting.release_all()
