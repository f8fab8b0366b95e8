"""``pool try`` and an endless loop on the stand-in's machines, whose driver has faults."""

import json
import signal

import pytest
import yaml

from chaos.providers.driver import COMPILER, GpuFault
from tests import forking
from tests.integration.loops import SECRET
from tests.integration.rented import WAIT_S, WORKER, cluster_of, provider_of, wait_for
from tests.run.gpu_game import game

pytestmark = [pytest.mark.long, pytest.mark.timeout(1500), pytest.mark.skipif(COMPILER is None, reason="needs cc")]

REASONS = {
    GpuFault.CUDA: "cuInit returns CUDA_ERROR_UNKNOWN",
    GpuFault.FILLED: "another process holds",
    GpuFault.HANG: "the NVIDIA driver does not answer (it hangs)",
    GpuFault.LOST: "GPU is lost",
    GpuFault.OTHER: "it was rented with RTX 4090, and has Tesla T4",
}


@pytest.fixture(scope="module")
def provider(tmp_path_factory):
    with provider_of("vast", tmp_path_factory.mktemp("vast"), tmp_path_factory.mktemp("releases")) as made:
        yield made


@pytest.fixture(scope="module")
def cluster(provider, tmp_path_factory):
    with cluster_of(tmp_path_factory.mktemp("cluster"), *provider.flags, voters=1) as made:
        yield made


@pytest.fixture
def trial(cluster, provider, tmp_path):
    """Runs ``pool try``, and checks that it has rented one machine and left nothing."""

    def run(*words, meanwhile=lambda process: None, **fields):
        path, before = tmp_path / "pool.yaml", len(provider.ever())
        pool = {"name": "cheap", "machines_max": 9, "worker": WORKER | {"slots": 8}} | provider.fields | fields
        path.write_text(yaml.safe_dump(pool))
        variables = forking.clean_environment() | {"RINGRAFT_ADDR": cluster.nodes["n1"].url, "RINGRAFT_TOKEN": SECRET}
        with (tmp_path / "stderr").open("w") as stderr:
            process = forking.start(
                ["ringraft", "pool", "try", str(path), "--json", *words], stderr, environment=variables
            )
        with process.stdout:
            meanwhile(process)
            code, report = process.wait(WAIT_S), json.loads(process.stdout.read() or "{}")
        print((tmp_path / "stderr").read_text())
        if not report:
            wait_for(lambda: not cluster.get("n1", "/pools").ok()["items"])
        assert (provider.labels(), len(provider.ever())) == ([], before + 1)
        assert all(one["finished_at"] for one in cluster.get("n1", "/work/items?work_type=pool_trial").ok()["items"])
        return code, report

    return run


def steps(report, state):
    return {step["name"]: step["detail"] for step in report["steps"] if step["state"] == state}


def test_a_sound_machine_passes_is_measured_and_takes_no_other_work(trial, cluster, tmp_path):
    cluster.cli("run", "--id", "other", "--", "true")
    code, report = trial("--game", game(tmp_path / "game", share=0.5), gpu_count=2, price_max_per_hour=1)
    passed = steps(report, "ok")
    assert code == 0 and {"boot", "join", "cuda", "file", "setup", "train on the GPU", "give back"} <= passed.keys()
    assert passed["selfplay at full load"].endswith("with a model; items at once: 4") and report["games_per_item"] == 20
    assert report["games_per_dollar"] == pytest.approx(report["games_per_hour"] / report["price_per_hour"], abs=0.1)
    assert report["spend"] > 0 and cluster.item("other")["state"] == "PENDING"
    cluster.cli("work", "cancel", "other")


@pytest.mark.parametrize("fault", REASONS)
def test_a_trial_names_the_fault_of_one_of_two_cards(trial, provider, fault):
    provider.market.gpu_faults.append(fault)
    code, report = trial(gpu_count=2, price_max_per_hour=1)
    assert code == 1 and REASONS[fault] in steps(report, "failed")["cuda"]
    assert f"avoid_hosts: [{report['host']}]" in report["warnings"][-1]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_the_machine_is_given_back_when_the_command_is_ended(trial, tmp_path, number):
    def end(process):
        wait_for(lambda: "== train" in (tmp_path / "stderr").read_text())
        process.send_signal(number)

    code, _ = trial("--game", game(tmp_path / "game", before_training="sleep 3000; "), meanwhile=end)
    assert code == (-number if number == signal.SIGKILL else 130)


def test_an_endless_loop_goes_on_while_a_third_of_the_machines_have_faulty_cards(cluster, provider, tmp_path):
    market, before = provider.market, len(provider.ever())
    market.gpu_faults.extend([GpuFault.CUDA, None, None, GpuFault.FILLED])
    cluster.cli("game", "add", game(tmp_path / "game"))
    cluster.add_pool(**provider.fields, machines_max=3, idle_s=300, worker=WORKER)
    loop = cluster.start_loop("cards", "endless=true", "num_games=16")
    wait_for(lambda: len(cluster.running()) == 3 and cluster.generation(loop) >= 2)

    victim = min(cluster.running())
    next(one for one in market.history if one.label.endswith(victim)).driver.set(GpuFault.HANG)
    wait_for(lambda: REASONS[GpuFault.HANG] in str(cluster.get("n1", "/problems").ok()))
    generation = cluster.generation(loop)
    wait_for(lambda: len(running := cluster.running()) == 3 and victim not in running)
    wait_for(lambda: cluster.generation(loop) > generation)

    print(cluster.cli("pool", "show", "cheap").stdout, generation, cluster.generation(loop))
    notes = [one["detail"] for one in reversed(cluster.pool()["ended"])]
    assert all(REASONS[fault] in note for fault, note in zip(list(REASONS)[:3], notes, strict=True)), notes
    assert len(provider.ever()) == before + 6
    assert cluster.get("n1", "/work/items?state=FAILED").ok()["items"] == []
    cluster.cli("loop", "cancel", loop)
    cluster.cli("pool", "remove", "cheap")
    wait_for(lambda: not provider.labels())
