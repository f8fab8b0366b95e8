"""The provider and the voters' manifest against a real API server, scheduler and controller manager."""

from __future__ import annotations

import asyncio
import base64
import itertools
import json
import re
import signal

import pytest
import yaml

from chaos.providers.control_plane import ApiError
from chaos.providers.kubelet import GPU, WORKER_IMAGE
from ringraft.base.clock import ManualClock, SystemClock
from ringraft.pools.providers.base import Cause, Made, NotMade, Phase, ProviderError, Search, Start, Unknown
from ringraft.pools.providers.kubernetes import kubectl, objects
from ringraft.pools.providers.kubernetes.provider import Kubernetes
from ringraft.pools.providers.spec import spec_of
from tests.docs.pages import code, files
from tests.integration.rented import RESUMABLE, WORKER
from tests.pools.kubernetes.cluster import MANIFEST, PAGE, VOTERS, Voters, kubernetes_site, port_forward
from tests.pools.providers.kit import TOKEN
from tests.waiting import eventually
from tests.wording import Naming

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

OURS, THEIRS = "rr-0123456789-", "rr-abcdefabcd-"
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with kubernetes_site(tmp_path_factory.mktemp("kubernetes")) as site:
        yield site


@pytest.fixture
def namespace(site, monkeypatch):
    """A new namespace, in which this process has only the manifest's role."""
    namespace = site.namespace(f"test-{next(NUMBERS)}")
    account, role, binding, *_ = yaml.safe_load_all(MANIFEST.read_text())
    roles = f"/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace.name}"
    namespace.call("POST", f"{namespace.path}/serviceaccounts", account)
    namespace.call("POST", f"{roles}/roles", role)
    namespace.call("POST", f"{roles}/rolebindings", binding)
    monkeypatch.setenv("PATH", site.path)
    monkeypatch.setenv("KUBECONFIG", namespace.kubeconfig("ringraft"))
    yield namespace
    namespace.call("DELETE", f"{namespace.path}/pods?gracePeriodSeconds=0")


def provider_of(image=WORKER_IMAGE, gpu_count=1, **section):
    return Kubernetes(
        spec_of({"provider": "kubernetes", "image": image, "gpu_count": gpu_count, "kubernetes": section})
    )


def create(provider, label, script="exec sleep 1000", **fields):
    start = Start(f"exec env RINGRAFT_JOIN_TOKEN={TOKEN} sh -c '{script}'", (TOKEN,), **{"lost_after_s": 600} | fields)
    return asyncio.run(provider.create(None, label, start))


def listed(provider, prefix=OURS):
    return {machine.label.removeprefix(prefix): machine for machine in asyncio.run(provider.machines(prefix))}


def wait_for(condition):
    return eventually(condition, poll_s=0.5)


def wait_for_machine(provider, name, phase, text=""):
    return wait_for(lambda: (found := listed(provider)[name]).phase is phase and text in found.detail and found)


def refusal(provider):
    with pytest.raises(ProviderError) as raised:
        asyncio.run(provider.offers(Search()))
    return raised.value.cause, str(raised.value)


def test_a_dry_run_gives_the_servers_refusals_and_creates_nothing(namespace, monkeypatch):
    [offer] = asyncio.run(provider_of(gpu_count=2).offers(Search()))
    assert (offer.gpu_count, offer.cpus, offer.memory_gb, offer.location) == (2, 8, 32, namespace.name)
    assert refusal(provider_of(namespace="default")) == (Cause.KEY, Naming('cannot create resource "pods"', "Role"))
    assert refusal(provider_of(context="nowhere")) == (Cause.KEY, Naming("nowhere", "kubernetes.context"))
    assert refusal(provider_of(pod={"spec": {"nodeSelecter": {}}})) == (Cause.REQUEST, Naming("spec.nodeSelecter"))
    assert refusal(provider_of(pod={"spec": {"hostPID": True}})) == (Cause.REQUEST, Naming("restricted", "hostPID"))
    assert refusal(provider_of(pod={"spec": {"nodeSelector": {"a": "b c"}}})) == (Cause.REQUEST, Naming("b c"))
    role = f"/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace.name}/roles/ringraft"
    rules = namespace.call("GET", role)["rules"]
    namespace.call("PATCH", role, {"rules": [rules[0] | {"verbs": ["create", "list"]}, *rules[1:]]})
    assert refusal(provider_of()) == (Cause.KEY, Naming("cannot delete pods"))
    namespace.set_quota({f"requests.{GPU}": "1", "secrets": "0"})
    assert refusal(provider_of(gpu_count=2)) == (Cause.RATE_LIMIT, Naming("exceeded quota", GPU, "machines_max"))
    outcome = create(provider_of(), f"{OURS}no-room-for-its-secret")
    assert isinstance(outcome, NotMade) and str(outcome.error) == Naming("exceeded quota", "secrets")
    assert [namespace.names(kind) for kind in ("pods", "secrets", "jobs")] == [[], [], []]
    monkeypatch.setenv("KUBECONFIG", "/dev/null")
    assert refusal(provider_of()) == (Cause.KEY, Naming("knows no cluster", "KUBECONFIG"))


def test_a_pod_gets_its_token_unseen_and_takes_its_secret_along_and_others_are_left_alone(site, namespace):
    provider, script = provider_of(), "echo token $RINGRAFT_JOIN_TOKEN $RR_START as $(id -u); exec sleep 1000"
    script = f'trap "" TERM; {script}'
    made, theirs = create(provider, f"{OURS}my_pool-1", script), create(provider, f"{THEIRS}my_pool-1")
    machine = wait_for_machine(provider, "my_pool-1", Phase.RUNNING)
    assert (list(listed(provider)), machine.id, machine.host) == (["my_pool-1"], made.id, "node1")
    container = site.kubelet.runs[made.id].container
    wait_for(lambda: f"token {TOKEN} as 1000" in container.log.read_text())
    assert TOKEN not in json.dumps(namespace.pod(made.id))
    secret = namespace.call("GET", f"{namespace.path}/secrets/{made.id}")
    assert re.findall(rf".*{TOKEN}.*", base64.b64decode(secret["data"]["start"]).decode()) == [
        f"export RINGRAFT_JOIN_TOKEN={TOKEN} "
    ]
    asyncio.run(provider.delete(made.id))
    assert listed(provider)["my_pool-1"].phase is Phase.ENDING
    site.kubelet.kill(made.id)
    wait_for(lambda: namespace.names("pods") == namespace.names("secrets") == [theirs.id])
    asyncio.run(provider.delete(made.id))


def test_each_wait_and_each_end_has_its_reason(site, namespace):
    provider = provider_of(gpu_count=0)
    create(provider_of(gpu_count=5), f"{OURS}large")
    create(provider_of(image="registry.example/misspelt", gpu_count=0), f"{OURS}misspelt")
    create(provider, f"{OURS}excluded", avoided_hosts=("node1",), excluded_hosts=("node1",))
    create(provider, f"{OURS}exits", "echo ringraft: needs Python; exit 2", avoided_hosts=("node1",))
    for name, end in (("hungry", lambda pod: site.kubelet.kill(pod, "OOMKilled")), ("evicted", site.kubelet.evict)):
        create(provider, OURS + name)
        end(wait_for_machine(provider, name, Phase.RUNNING).id)
    expected = {
        "large": (Phase.QUEUED, f"Insufficient {GPU}", False),
        "excluded": (Phase.QUEUED, "Unschedulable", False),
        "misspelt": (Phase.STARTING, "ImagePullBackOff", True),
        "exits": (Phase.STOPPED, "Error, exit code 2: ringraft: needs Python", False),
        "hungry": (Phase.STOPPED, "OOMKilled, exit code 137; raise kubernetes.memory_gb", True),
        "evicted": (Phase.STOPPED, "Evicted: The node was low on resource: memory", False),
    }
    for name, (phase, text, is_stuck) in expected.items():
        assert wait_for_machine(provider, name, phase, text).is_stuck == is_stuck


def test_a_server_that_does_not_answer_gives_no_list_and_a_pod_without_its_secret_is_stuck(
    site, namespace, monkeypatch
):
    provider, server, real_create = provider_of(), site.plane.processes["kube-apiserver"], kubectl.Kubectl.create

    async def create_and_pause(self, new, **options):
        stored = await real_create(self, new, **options)
        if new["kind"] == "Pod":
            server.send_signal(signal.SIGSTOP)
            patch.setattr(kubectl, "COMMAND_TIMEOUT_S", 0.001)
        return stored

    with monkeypatch.context() as patch:
        patch.setattr(kubectl.Kubectl, "create", create_and_pause)
        try:
            assert isinstance(create(provider, f"{OURS}half"), Unknown)
            with pytest.raises(ProviderError, match="did not end"):
                listed(provider)
        finally:
            server.send_signal(signal.SIGCONT)
    machine = wait_for_machine(provider, "half", Phase.STARTING, "CreateContainerConfigError")
    assert machine.is_stuck
    asyncio.run(provider.delete(machine.id))
    wait_for(lambda: namespace.names("pods") == namespace.names("secrets") == [])


def test_lists_move_the_timer_and_without_them_nothing_is_left(namespace, monkeypatch):
    provider = provider_of(gpu_count=5)
    assert isinstance(create(provider, f"{OURS}waits"), Made)
    [timer] = (f"{namespace.jobs_path}/{name}" for name in namespace.names("jobs"))
    wait_for(lambda: namespace.call("GET", timer)["status"].get("startTime"))
    listed(provider)
    assert namespace.call("GET", timer)["spec"]["activeDeadlineSeconds"] == 1200
    listed(Kubernetes(provider.spec, clock=ManualClock(wall_ms=SystemClock().wall_ms() + 3_600_000)))
    assert namespace.call("GET", timer)["spec"]["activeDeadlineSeconds"] >= 3600 + 1200

    monkeypatch.setattr(objects, "TIMER_MARGIN_S", 4)
    assert isinstance(create(provider, f"{THEIRS}forgotten", lost_after_s=1), Made)
    wait_for(lambda: not any(THEIRS in name for kind in ("jobs", "pods", "secrets") for name in namespace.names(kind)))
    assert list(listed(provider)) == ["waits"]


def test_the_pod_of_a_lost_node_is_silent_and_goes_when_its_grace_period_is_over(site, namespace):
    site.kubelet.add_node("node2", gpus=1)
    provider = provider_of(pod={"spec": {"nodeSelector": {"kubernetes.io/hostname": "node2"}}})
    create(provider, f"{OURS}lost")
    machine = wait_for_machine(provider, "lost", Phase.RUNNING)
    site.kubelet.nodes.remove("node2")
    wait_for_machine(provider, "lost", Phase.SILENT, "node2")
    asyncio.run(provider.delete(machine.id))
    assert listed(provider)["lost"].phase is Phase.ENDING
    later = Kubernetes(provider.spec, clock=ManualClock(wall_ms=SystemClock().wall_ms() + 200_000))
    assert listed(later)["lost"].phase is Phase.STOPPED
    asyncio.run(later.delete(machine.id))
    wait_for(lambda: namespace.names("pods") == namespace.names("secrets") == [])


@pytest.fixture
def lab(site, tmp_path):
    """The namespace and the voters of the manual's page."""
    namespace = site.namespace("lab")
    site.add_volumes(len(VOTERS))
    voters = Voters(namespace, tmp_path)
    with port_forward(site.kubelet.address_of(VOTERS[0])):
        try:
            voters.deploy()
            yield namespace, voters
        finally:
            print(site.logs())


def test_a_loop_trains_through_a_full_quota_an_eviction_and_a_killed_leader(site, lab):
    namespace, voters = lab
    namespace.set_quota({f"requests.{GPU}": "1"})
    pool = yaml.safe_load(files(PAGE)["lab.yaml"])
    pool |= {"image": WORKER_IMAGE, "gpu": "RTX 4090", "machines_max": 2, "start_within_s": 1, "worker": WORKER}
    site.plane.call(
        "PATCH", "/api/v1/nodes/node1", {"metadata": {"labels": pool["kubernetes"]["pod"]["spec"]["nodeSelector"]}}
    )
    (voters.directory / "lab.yaml").write_text(yaml.safe_dump(pool))
    voters.run("bash", "-ec", code(PAGE, "bash")[2])
    (voters.directory / "job").mkdir()
    (voters.directory / "job/job.sh").write_text(RESUMABLE)
    voters.cli("run", "--workdir", "job", "--id", "long", "--max-attempts", "1", "--gpu", "4090", "--", "sh", "job.sh")
    [first] = wait_for(voters.running)
    wait_for(lambda: "started" in voters.cli("work", "logs", "long").stdout)

    voters.add_game("ever")
    loop = voters.start_loop("ever", "endless=true", "num_games=16")
    wait_for(lambda: "exceeded quota" in (voters.pool()["not_growing"] or {}).get("detail", ""))
    assert len(namespace.names("pods")) == 1
    namespace.set_quota({f"requests.{GPU}": "2"})
    wait_for(lambda: voters.generation(loop) >= 1)

    namespace.evict(voters.pool()["label_prefix"] + first)
    item = wait_for(lambda: (item := voters.read("/work/item/long"))["finished_at"] and item)
    assert (item["state"], item["max_attempts"]) == ("COMPLETED", 1)
    assert "resumed with the state at the warning" in voters.cli("work", "logs", "long").stdout
    [ended] = wait_for(lambda: voters.pool()["ended"])
    assert (ended["node_id"], ended["detail"]) == (first, Naming("EvictionByEvictionAPI"))

    wait_for(lambda: len(namespace.names("pods")) == len(namespace.names("secrets")) == 2)
    pods, before = namespace.names("pods"), voters.read("/status")
    site.kubelet.kill(before["leader_id"])
    wait_for(lambda: voters.read("/status")["term"] > before["term"])
    generation = voters.generation(loop)
    wait_for(lambda: voters.generation(loop) > generation and len(voters.running()) == 2)
    assert (namespace.names("pods"), voters.pool()["avoided"]) == (pods, [])

    voters.cli("loop", "cancel", loop)
    voters.cli("pool", "remove", "lab", "--wait")
    wait_for(lambda: namespace.names("pods") == namespace.names("secrets") == [])

    budget = "/apis/policy/v1/namespaces/lab/poddisruptionbudgets/ringraft"
    wait_for(lambda: namespace.call("GET", budget)["status"]["disruptionsAllowed"] == 1)
    site.kubelet.nodes.remove("node1")
    try:
        namespace.evict(VOTERS[0])
        with pytest.raises(ApiError, match="disruption budget"):
            namespace.evict(VOTERS[1])
    finally:
        site.kubelet.nodes.add("node1")
