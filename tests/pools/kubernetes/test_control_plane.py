"""The provider and the voters' manifest against a real API server, scheduler, controller manager and kubelet."""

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
from chaos.providers.images import IMAGE_WITHOUT_SHELL, WORKER_IMAGE
from chaos.providers.kubelet import GPU
from ringraft.base.clock import ManualClock, SystemClock
from ringraft.pools.providers.base import Blame, Cause, Made, NotMade, Phase, ProviderError, Search, Start, Unknown
from ringraft.pools.providers.kubernetes import kubectl, objects
from ringraft.pools.providers.kubernetes.provider import Kubernetes
from ringraft.pools.providers.spec import spec_of
from tests.docs.pages import code, files
from tests.integration.rented import RESUMABLE, wait_for
from tests.pools.kubernetes.cluster import MANIFEST, PAGE, VOTERS, Voters, kubernetes_site
from tests.pools.providers.kit import TOKEN
from tests.waiting import eventually
from tests.wording import Naming

pytestmark = [pytest.mark.long, pytest.mark.host, pytest.mark.timeout(1500)]

OURS, THEIRS = "rr-0123456789-", "rr-abcdefabcd-"
NUMBERS = itertools.count()
HUNGRY = """\
import time
kept = []
for _ in range(200):
    kept.append(b"x" * (10 << 20))
    time.sleep(0.1)
"""
"""It grows by at most 100 MiB a second, to 2 GiB."""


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
    section = {"cpus": 0.1, "memory_gb": 0.25} | section
    return Kubernetes(
        spec_of({"provider": "kubernetes", "image": image, "gpu_count": gpu_count, "disk_gb": 1, "kubernetes": section})
    )


def create(provider, label, script="exec sleep 1000", **fields):
    start = Start(f"exec env RINGRAFT_JOIN_TOKEN={TOKEN} sh -c '{script}'", (TOKEN,), **fields)
    return asyncio.run(provider.create(None, label, start))


def listed(provider, prefix=OURS):
    return {machine.label.removeprefix(prefix): machine for machine in asyncio.run(provider.machines(prefix))}


def wait_for_machine(provider, name, phase, text=""):
    def look():
        machine = listed(provider)[name]
        return machine.phase is phase and text in machine.detail and machine

    return eventually(look, poll_s=1, describe=lambda: listed(provider))


def refusal(provider):
    with pytest.raises(ProviderError) as raised:
        asyncio.run(provider.offers(Search()))
    return raised.value.cause, str(raised.value)


def test_a_dry_run_gives_the_servers_refusals_and_creates_nothing(namespace, monkeypatch):
    [offer] = asyncio.run(provider_of(gpu_count=2).offers(Search()))
    assert (offer.gpu_count, offer.cpus, offer.memory_gb, offer.location) == (2, 0.1, 0.25, namespace.name)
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
    assert namespace.names("pods") == namespace.names("secrets") == []
    monkeypatch.setenv("KUBECONFIG", "/dev/null")
    assert refusal(provider_of()) == (Cause.KEY, Naming("knows no cluster", "KUBECONFIG"))


def test_a_pod_gets_its_token_unseen_and_takes_its_secret_along_and_others_are_left_alone(site, namespace):
    provider, script = provider_of(), "echo token $RINGRAFT_JOIN_TOKEN $RR_START as $(id -u); exec sleep 1000"
    script = f'trap "" TERM; {script}'
    made, theirs = create(provider, f"{OURS}my_pool-1", script), create(provider, f"{THEIRS}my_pool-1")
    machine = wait_for_machine(provider, "my_pool-1", Phase.RUNNING)
    assert (list(listed(provider)), machine.id, machine.host) == (["my_pool-1"], made.id, "node1")
    wait_for(lambda: f"token {TOKEN} as 1000" in namespace.log(made.id))
    assert TOKEN not in json.dumps(namespace.pod(made.id))
    secret = namespace.call("GET", f"{namespace.path}/secrets/{made.id}")
    assert re.findall(rf".*{TOKEN}.*", base64.b64decode(secret["data"]["start"]).decode()) == [
        f"export RINGRAFT_JOIN_TOKEN={TOKEN} "
    ]
    asyncio.run(provider.delete(made.id))
    assert listed(provider)["my_pool-1"].phase is Phase.ENDING
    site.kubelet.kill(namespace.pod(made.id))
    wait_for(lambda: namespace.names("pods") == namespace.names("secrets") == [theirs.id])
    asyncio.run(provider.delete(made.id))


def test_each_wait_and_each_end_has_its_reason(namespace):
    provider = provider_of(gpu_count=0)
    create(provider_of(gpu_count=5), f"{OURS}large")
    create(provider_of(image="127.0.0.1:1/misspelt", gpu_count=0), f"{OURS}misspelt")
    create(provider, f"{OURS}excluded", avoided_hosts=("node1",), excluded_hosts=("node1",))
    create(provider, f"{OURS}exits", "echo ringraft: needs Python; exit 2", avoided_hosts=("node1",))
    create(provider, f"{OURS}hungry", 'exec python3 -c "bytearray(1 << 29)"')
    create(provider, f"{OURS}full", "fallocate -l 1100M $HOME/file; exec sleep 1000")
    create(provider_of(image=IMAGE_WITHOUT_SHELL, gpu_count=0), f"{OURS}no-shell")
    # Like a broken driver's hook, this mount fails in the runtime.
    over_a_file = {"name": "worker", "volumeMounts": [{"name": "shm", "mountPath": "/bin/cat"}]}
    create(provider_of(gpu_count=0, pod={"spec": {"containers": [over_a_file]}}), f"{OURS}broken")
    expected = {
        "large": (Phase.QUEUED, f"Insufficient {GPU}", False, Blame.UNKNOWN),
        "excluded": (Phase.QUEUED, "Unschedulable", False, Blame.UNKNOWN),
        "misspelt": (Phase.STARTING, "imagePullSecrets", True, Blame.UNKNOWN),
        "exits": (Phase.STOPPED, "Error, exit code 2: ringraft: needs Python", False, Blame.UNKNOWN),
        "hungry": (Phase.STOPPED, "OOMKilled, exit code 137; raise kubernetes.memory_gb", True, Blame.LIMIT),
        "full": (Phase.STOPPED, "1Gi; raise disk_gb", True, Blame.LIMIT),
        "no-shell": (Phase.STOPPED, "check that the image has sh", True, Blame.UNKNOWN),
        "broken": (Phase.STOPPED, "not a directory", False, Blame.HOST),
    }
    for name, (phase, text, is_stuck, blame) in expected.items():
        machine = wait_for_machine(provider, name, phase, text)
        assert (machine.is_stuck, machine.blame) == (is_stuck, blame)


def test_a_machine_is_judged_by_its_worker_whatever_a_webhook_has_added(namespace):
    provider = provider_of(gpu_count=0)
    for name, script, image in (("exits", "exit 3", WORKER_IMAGE), ("works", "sleep 1000", "127.0.0.1:1/proxy")):
        pod = objects.pod_of(provider.spec, OURS + name, Start(script))
        containers = pod["spec"]["containers"]
        containers.insert(0, containers[0] | {"name": "proxy", "image": image, "command": ["sleep", "1000"]})
        pod = namespace.call("POST", f"{namespace.path}/pods", pod)
        namespace.call("POST", f"{namespace.path}/secrets", objects.secret_of(OURS + name, Start(script), pod))
    exits = wait_for_machine(provider, "exits", Phase.STOPPED, "exit code 3")
    works = wait_for_machine(provider, "works", Phase.RUNNING)
    assert [namespace.pod(machine.id)["status"]["phase"] for machine in (exits, works)] == ["Running", "Pending"]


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


def test_a_pool_works_where_every_job_and_pod_needs_kueues_label(namespace):
    label, policies = "kueue.x-k8s.io/queue-name", "/apis/admissionregistration.k8s.io/v1"
    rule = {"apiGroups": ["", "batch"], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods", "jobs"]}
    only_here = {"matchLabels": {"kubernetes.io/metadata.name": namespace.name}}
    policy = {
        "matchConstraints": {"resourceRules": [rule], "namespaceSelector": only_here},
        "validations": [{"expression": f"'{label}' in object.metadata.labels"}],
    }
    binding = {"policyName": "kueue", "validationActions": ["Deny"]}
    namespace.call("POST", f"{policies}/validatingadmissionpolicies", {"metadata": {"name": "kueue"}, "spec": policy})
    namespace.call(
        "POST", f"{policies}/validatingadmissionpolicybindings", {"metadata": {"name": "kueue"}, "spec": binding}
    )
    wait_for(lambda: not isinstance(create(provider_of(gpu_count=5), f"{THEIRS}{next(NUMBERS)}"), Made))
    assert refusal(provider_of()) == (Cause.REQUEST, Naming(label))
    gates = [{"name": "kueue.x-k8s.io/admission"}]
    provider = provider_of(pod={"metadata": {"labels": {label: "lab"}}, "spec": {"schedulingGates": gates}})
    assert asyncio.run(provider.offers(Search()))
    create(provider, f"{OURS}queued")
    machine = wait_for_machine(provider, "queued", Phase.QUEUED, "Kueue")
    namespace.call("PATCH", f"{namespace.path}/pods/{machine.id}", {"spec": {"schedulingGates": None}})
    wait_for_machine(provider, "queued", Phase.RUNNING)


def test_the_pod_of_a_lost_node_is_silent_and_goes_when_its_grace_period_is_over(namespace):
    """The test writes the last reports of a second node, which has no kubelet."""
    ready = {"conditions": [{"type": "Ready", "status": "True"}]}
    provider = provider_of(pod={"spec": {"nodeName": "node2"}})
    machine = create(provider, f"{OURS}lost")
    namespace.call("PATCH", f"{namespace.path}/pods/{machine.id}/status", {"status": ready | {"phase": "Running"}})
    namespace.call("POST", "/api/v1/nodes", {"metadata": {"name": "node2"}, "status": ready})
    wait_for_machine(provider, "lost", Phase.SILENT, "node2")
    asyncio.run(provider.delete(machine.id))
    assert listed(provider)["lost"].phase is Phase.ENDING
    later = Kubernetes(provider.spec, clock=ManualClock(wall_ms=SystemClock().wall_ms() + 260_000))
    assert listed(later)["lost"].phase is Phase.STOPPED
    asyncio.run(later.delete(machine.id))
    wait_for(lambda: namespace.names("pods") == namespace.names("secrets") == [])


@pytest.fixture
def lab(site, tmp_path):
    """The namespace and the voters of the manual's page."""
    namespace = site.namespace("lab")
    site.add_volumes(len(VOTERS))
    voters = Voters(namespace, tmp_path)
    try:
        voters.deploy()
        yield namespace, voters
    finally:
        voters.close()
        print(site.kubelet.logs(), voters.run("kubectl", "get", "events").stdout)


def add_pool(namespace, voters):
    """Add the page's pool, in a size that the node has room for."""
    pool = yaml.safe_load(files(PAGE)["lab.yaml"])
    pool |= {"image": WORKER_IMAGE, "disk_gb": 8, "start_within_s": 1}
    pool["worker"]["slots"] = 4
    pool["kubernetes"] |= {"cpus": 0.7, "memory_gb": 1}
    labels = pool["kubernetes"]["pod"]["spec"]["nodeSelector"]
    namespace.call("PATCH", "/api/v1/nodes/node1", {"metadata": {"labels": labels}})
    (voters.directory / "lab.yaml").write_text(yaml.safe_dump(pool))
    voters.run("bash", "-ec", code(PAGE, "bash")[2])
    (voters.directory / "job").mkdir()


def start_job(voters, work_id, attempts, *command):
    voters.cli("run", "--workdir", "job", "--id", work_id, "--max-attempts", str(attempts), "--", *command)
    wait_for(lambda: voters.read(f"/work/item/{work_id}")["state"] not in ("PENDING", "ASSIGNED"))


def finished(voters, work_id):
    return wait_for(lambda: (item := voters.read(f"/work/item/{work_id}"))["finished_at"] and item)


def wait_for_generation(voters, loop):
    generation = voters.generation(loop)
    wait_for(lambda: voters.generation(loop) > generation)


def evict_the_pod(namespace, voters):
    shows_cache = '[ "$HF_HOME" = /home/ringraft/hf ] && echo "cache in $HF_HOME"'
    start_job(voters, "long", 2, "sh", "-c", f"{shows_cache}\n{RESUMABLE}")
    wait_for(lambda: "cache in ***\nstarted" in voters.cli("work", "logs", "long").stdout)
    [pod] = namespace.names("pods")
    assert "package index" not in namespace.log(pod)
    namespace.evict(pod)
    assert [finished(voters, "long")[name] for name in ("state", "attempt")] == ["COMPLETED", 0]
    assert "resumed with the state at the warning\n" in voters.cli("work", "logs", "long").stdout
    [ended] = wait_for(lambda: voters.pool()["ended"])
    assert ended["detail"] == Naming("EvictionByEvictionAPI")


def fill_the_memory_and_the_disk(namespace, voters):
    [pod] = namespace.names("pods")
    only_here = f"grep -q {pod} /etc/hostname || exit 0"
    for work_id in ("first", "second"):
        start_job(voters, work_id, 2, "sh", "-c", f"{only_here}; sleep 3000")
    start_job(voters, "hungry", 1, "python3", "-c", HUNGRY)
    assert finished(voters, "hungry")["error"] == Naming("the worker killed", "machine's 1 GiB")
    start_job(voters, "filler", 2, "sh", "-c", f"{only_here}; fallocate -l 8200M file; sleep 3000")
    for work_id in ("first", "second", "filler"):
        item = finished(voters, work_id)
        assert (item["state"], item["attempt"], item["attempts_given_back"]) == ("COMPLETED", 0, 1)
        assert item["history"][0]["reason"] == Naming("Evicted", "8Gi", "disk_gb")


def test_a_loop_trains_through_an_eviction_a_lack_of_memory_a_full_disk_and_a_killed_leader(site, lab):
    namespace, voters = lab
    namespace.set_quota({f"requests.{GPU}": "1"})
    add_pool(namespace, voters)
    voters.add_game("ever")
    loop = voters.start_loop("ever", "endless=true", "num_games=16")
    wait_for(lambda: "exceeded quota" in (voters.pool()["not_growing"] or {}).get("detail", ""))
    wait_for_generation(voters, loop)
    # With one Pod, all jobs share it.
    voters.run("bash", "-ec", "sed -i 's/machines_max: 8/machines_max: 1/' lab.yaml; ringraft pool add lab.yaml")

    evict_the_pod(namespace, voters)
    wait_for_generation(voters, loop)
    fill_the_memory_and_the_disk(namespace, voters)
    wait_for_generation(voters, loop)

    pods, before = namespace.names("pods"), voters.read("/status")
    site.kubelet.kill(namespace.pod(before["leader_id"]))
    wait_for(lambda: voters.read("/status")["term"] > before["term"])
    wait_for_generation(voters, loop)
    assert (namespace.names("pods"), voters.pool()["avoided"]) == (pods, [])

    voters.cli("loop", "cancel", loop)
    voters.cli("pool", "remove", "lab", "--wait")
    wait_for(lambda: namespace.names("pods") == namespace.names("secrets") == [])

    budget = "/apis/policy/v1/namespaces/lab/poddisruptionbudgets/ringraft"
    wait_for(lambda: namespace.call("GET", budget)["status"]["disruptionsAllowed"] == 1)
    namespace.set_quota({f"requests.{GPU}": "1", "pods": "0"})  # No evicted voter comes back.
    namespace.evict(VOTERS[0])
    with pytest.raises(ApiError, match="disruption budget"):
        namespace.evict(VOTERS[1])
    namespace.call("DELETE", f"{namespace.path}/pods?gracePeriodSeconds=0")
