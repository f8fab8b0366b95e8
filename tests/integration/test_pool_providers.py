"""Pools from end to end: real voters, real Slurm or a stand-in, and workers that the start command installs."""

import shutil

import pytest
import yaml

from chaos.providers.market import Fault
from chaos.providers.server import stand_in
from tests.docs.pages import assert_output_is_true, files, listed
from tests.integration.cluster import files_containing
from tests.integration.rented import RESUMABLE, WORKER, Rented, cluster_of, provider_of, wait_for
from tests.pools.providers.slurm_site import LOGIN, slurm_site

pytestmark = [pytest.mark.long, pytest.mark.timeout(1500)]


@pytest.fixture(scope="module")
def releases(tmp_path_factory):
    """The stand-ins of all tests share one installation, which takes longer than the rest of a test."""
    return tmp_path_factory.mktemp("releases")


@pytest.mark.parametrize("name", ["vast", "runpod"])
def test_a_pool_is_empty_when_its_budget_is_spent(name, tmp_path, releases):
    with provider_of(name, tmp_path, releases) as provider, cluster_of(tmp_path, *provider.flags, voters=1) as cluster:
        cluster.add_game("ever")
        fields = provider.fields | {"machines_max": 1, "worker": WORKER}
        cluster.add_pool(**fields)
        loop = cluster.start_loop("ever", "endless=true")
        wait_for(cluster.running)
        assert wait_for(cluster.gpus) == ["NVIDIA GeForce RTX 4090"]
        cluster.add_pool(**fields, budget=cluster.pool()["spend"] + 0.001)
        wait_for(lambda: not cluster.pool()["machines"])
        pool = cluster.pool()
        assert pool["budget"] <= pool["spend"]
        assert "budget" in pool["not_growing"]["detail"]
        assert (provider.labels(), len(provider.ever())) == ([], 1)
        assert cluster.until(loop, lambda report: True)["state"] != "failed"


@pytest.mark.parametrize("name", ["vast", "runpod", "slurm"])
def test_a_pool_serves_an_endless_loop_through_a_lost_machine_and_a_killed_leader(name, tmp_path, releases):
    with (
        provider_of(name, tmp_path, releases) as provider,
        cluster_of(tmp_path, *provider.flags, environment=provider.environment) as cluster,
    ):
        if name != "slurm":
            provider.market.page_size, provider.market.list_delay_s = 2, 3
            provider.market.fail("create", Fault.BAD_GATEWAY_AFTER, Fault.RATE_LIMIT)
            provider.market.fail("list", None, None, Fault.BAD_GATEWAY, None, Fault.EMPTY_AFTER)
            provider.market.fail("delete", Fault.IGNORE, Fault.BAD_GATEWAY)
        cluster.add_game("ever")
        cluster.add_pool(**provider.fields, worker=WORKER)
        assert provider.labels() == []
        # While self-play waits for a training, the pool would rightly give back a machine that is still starting.
        loop = cluster.start_loop("ever", "endless=true", "num_games=16", "lead_games=0")
        first = wait_for(lambda: len(found := cluster.running()) == 2 and found)
        cluster.until(loop, lambda report: report["generation"] >= 2)

        provider.take_away(min(first))
        wait_for(lambda: min(first) not in cluster.running() and len(provider.ever()) == 3)
        cluster.nodes[cluster.leader()].kill()
        second = wait_for(lambda: len(found := cluster.running()) == 2 and found)
        assert first & second == {max(first)}
        generation = cluster.generation(loop)
        cluster.until(loop, lambda report: report["generation"] > generation)

        cluster.cli("loop", "cancel", loop)
        wait_for(lambda: not cluster.pool()["machines"])
        assert provider.labels() == []
        assert len(provider.ever()) == len(set(provider.ever())) == 3
        if name != "slurm":
            assert provider.market.peak == 1 + 2
            assert files_containing(tmp_path, provider.market.key) == [tmp_path / "provider" / f"{name}.key"]


def test_a_recovered_cluster_keeps_its_machine_and_a_restored_one_lets_it_end_itself(tmp_path, releases):
    with (
        provider_of("vast", tmp_path, releases) as provider,
        cluster_of(tmp_path, *provider.flags, voters=1) as cluster,
    ):
        voter, backup = cluster.nodes["n1"], str(tmp_path / "queue.backup")
        place = ("--data-dir", str(voter.data_dir), "--bind", f"127.0.0.1:{cluster.ports[0]}")
        cluster.add_pool(**provider.fields, machines_min=1, machines_max=1, worker=WORKER)
        first, prefix = wait_for(cluster.running), cluster.pool()["label_prefix"]
        cluster.cli("backup", "create", backup)
        cluster_id = cluster.get("n1", "/status").ok()["cluster_id"]

        voter.kill()
        cluster.cli("recover", *place, "--confirm", cluster_id)
        cluster.start()
        wait_for(cluster.gpus)
        assert (cluster.running(), cluster.pool()["label_prefix"]) == (first, prefix)

        voter.kill()
        shutil.rmtree(voter.data_dir)
        cluster.cli("backup", "restore", backup, *place, "--node-id", "n1")
        cluster.start()
        pool = cluster.pool()
        assert (pool["state"], pool["machines"]) == ("paused", []) and prefix in pool["not_growing"]["detail"]
        wait_for(lambda: not provider.labels())
        assert len(provider.ever()) == 1
        assert "ending this machine" in "".join(path.read_text() for path in tmp_path.rglob("output.log"))


def test_a_machine_that_is_given_back_under_another_accounts_key_ends_itself_and_stays_listed(tmp_path, releases):
    with (
        provider_of("vast", tmp_path, releases) as provider,
        cluster_of(tmp_path, *provider.flags, voters=1) as cluster,
    ):
        cluster.add_pool(**provider.fields, machines_min=1, machines_max=1, worker=WORKER)
        wait_for(cluster.running)
        market = provider.market
        market.key, market.user_id, market.list_delay_s = f"{market.key}2", market.user_id + 1, 10**6
        (tmp_path / "provider" / "vast.key").write_text(market.key)
        cluster.cli("pool", "remove", "cheap")
        wait_for(lambda: not provider.labels())
        assert [one["code"] for one in cluster.pool()["problems"]][-1] == "pool_other_account"


def test_a_job_gets_the_time_to_save_when_its_pool_is_removed(tmp_path, releases):
    with (
        provider_of("vast", tmp_path, releases) as provider,
        cluster_of(tmp_path, *provider.flags, voters=1) as cluster,
    ):
        cluster.add_pool(**provider.fields, machines_max=1, worker=WORKER)
        script = "trap 'sleep 25; printf saved >{checkpoint}/state; exit 143' TERM; printf best >best.pt"
        cluster.cli("run", "--id", "job", "--gpus", "1", "--", "sh", "-c", f"{script}; while :; do sleep 0.2; done")
        wait_for(lambda: cluster.item("job")["state"] == "RUNNING")
        cluster.cli("pool", "remove", "cheap")
        wait_for(lambda: not provider.labels())
        item = cluster.item("job")
        assert (item["state"], item["checkpoint"]["bytes"], item["checkpoint"]["output"]["bytes"]) == ("PENDING", 5, 4)


def test_a_machine_whose_worker_refuses_its_settings_is_given_back_with_the_reason(tmp_path, releases):
    with (
        provider_of("vast", tmp_path, releases) as provider,
        cluster_of(tmp_path, *provider.flags, voters=1) as cluster,
    ):
        cluster.add_pool(**provider.fields, machines_min=1, machines_max=1, worker={"user": "no-such-user"})
        detail = wait_for(lambda: cluster.pool()["ended"])[0]["detail"]
        assert detail.startswith("it reports: the worker refuses to run: ") and "no-such-user" in detail
        assert "no-such-user" in cluster.cli("pool", "show", "cheap").stdout


def test_a_pod_that_is_billed_above_the_limit_is_deleted_and_the_pool_pauses(tmp_path):
    with stand_in("runpod", tmp_path, boots=False) as server, cluster_of(tmp_path, *server.flags, voters=1) as cluster:
        provider, server.market.surcharge = Rented(server), 1
        cluster.add_pool(**provider.fields, machines_min=1)
        wait_for(lambda: cluster.pool()["state"] == "paused" and not provider.labels())
        assert "price_max_per_hour" in cluster.pool()["not_growing"]["detail"]


def test_an_item_outlives_the_time_limit_of_its_slurm_job(tmp_path):
    with slurm_site() as site, cluster_of(tmp_path, voters=1, environment=site.environment) as cluster:
        gpus = [{"name": "NVIDIA GeForce RTX 4090"}] * 2
        worker = {"allow_code": True, "memory_percent_max": None, "capabilities": {"gpus": gpus}}
        slurm = {"time": "2:00"}
        fields = {"provider": "slurm", "gpu": "RTX 4090", "machines_max": 1, "worker": worker}
        # On a busy machine the installation alone could outlast the time limit.
        cluster.add_pool(**fields, machines_min=1)
        wait_for(cluster.running)
        cluster.add_pool(**fields, slurm=slurm)
        wait_for(lambda: not cluster.pool()["machines"])
        (tmp_path / "job").mkdir()
        (tmp_path / "job" / "job.sh").write_text(RESUMABLE)
        flags = ["--workdir", str(tmp_path / "job"), "--id", "long"]
        cluster.cli("run", *flags, "--gpu", "RTX 4090", "--", "sh", "job.sh")

        wait_for(lambda: cluster.item("long")["state"] == "RUNNING")
        # Until its first measurement, a node shows the GPUs that are declared.
        wait_for(lambda: len(cluster.gpus()) == 1)

        item = wait_for(lambda: (item := cluster.item("long"))["finished_at"] and item)
        assert [one["outcome"] for one in item["history"]] == ["released", "completed"]
        assert "resumed with the state at the warning" in cluster.cli("work", "logs", "long").stdout
        wait_for(lambda: not cluster.pool()["machines"])
        pool = cluster.pool()
        assert (len(pool["ended"]), pool["avoided"], site.jobs(), list(site.scratch.iterdir())) == (3, [], [], [])


def test_a_wait_in_slurms_queue_is_no_boot_timeout_and_an_impossible_one_is_explained(tmp_path):
    with slurm_site() as site, cluster_of(tmp_path, voters=1, environment=site.environment) as cluster:
        site.run("scontrol", "update", "PartitionName=gpu", "State=DOWN")
        cluster.add_pool(provider="slurm", machines_min=1, boot_timeout_s=1, slurm={"time": "30:00"})
        [queued] = wait_for(lambda: [one for one in cluster.pool()["machines"] if one["state"] == "queued"])
        site.run("scontrol", "update", "PartitionName=gpu", "State=UP", "MaxTime=10")
        wait_for(lambda: "slurm.time" in cluster.pool()["machines"][0]["detail"])
        pool = cluster.pool()
        assert ([one["node_id"] for one in pool["machines"]], pool["ended"]) == ([queued["node_id"]], [])
        cluster.cli("pool", "remove", "cheap")
        wait_for(lambda: not site.jobs())


def test_the_slurm_pool_of_the_manual_is_checked_and_added(tmp_path):
    page, path = "docs/how-to/slurm.md", tmp_path / "lab.yaml"
    pool = yaml.safe_load(files(page)["lab.yaml"])
    pool["slurm"] |= {"ssh": LOGIN, "time": "30:00", "options": ["--cpus-per-task=8", "--gres=gpu:1"]}
    path.write_text(yaml.safe_dump(pool))
    with slurm_site() as site, cluster_of(tmp_path, voters=1, environment=site.environment) as cluster:
        results = [cluster.cli(*line.replace("lab.yaml", str(path)).split()[1:]) for line in listed(page)]
        assert_output_is_true(page, "".join(result.stdout + result.stderr for result in results))
        assert site.jobs() == []
