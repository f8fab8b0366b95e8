"""A pool beside Kueue and Karpenter. kubectl's answers are scripted from their documentation and source."""

import json

import pytest

from ringraft.pools.providers.base import Cause, Made, Phase, Start
from ringraft.pools.providers.kubernetes.kubectl import Kubectl
from ringraft.pools.providers.kubernetes.provider import Kubernetes
from ringraft.pools.providers.programs import NotDone
from ringraft.pools.providers.spec import spec_of
from tests.wording import Naming

PROVIDER = Kubernetes(spec_of({"provider": "kubernetes", "image": "torch"}))
NOT_COVERED = "couldn't assign flavors to pod set main: resource ephemeral-storage unavailable in ClusterQueue"


def workload(pod_uid, message):
    condition = {"type": "QuotaReserved", "status": "False", "reason": "Pending", "message": message}
    return {"metadata": {"ownerReferences": [{"uid": pod_uid}]}, "status": {"conditions": [condition]}}


@pytest.mark.parametrize(("may_list", "said"), [(True, NOT_COVERED), (False, "kubectl describe workloads")])
async def test_a_pod_that_kueue_holds_back_has_its_workloads_reason(monkeypatch, may_list, said):
    pod = {
        "metadata": {"name": "rr-1-lab-1", "uid": "ours", "labels": {"ringraft/machine": "rr-1-lab-1"}},
        "spec": {"schedulingGates": [{"name": "kueue.x-k8s.io/admission"}]},
    }

    async def run(self, verb, kind, *words, **options):
        if kind == "pods":
            return json.dumps({"items": [pod]})
        if not may_list:
            raise NotDone(Cause.KEY, "forbidden")
        return json.dumps({"items": [workload("theirs", "no quota"), workload("ours", NOT_COVERED)]})

    monkeypatch.setattr(Kubectl, "run", run)
    [machine] = await PROVIDER.machines("rr-1-")
    assert (machine.phase, machine.detail) == (Phase.QUEUED, Naming("Kueue", said))


@pytest.mark.parametrize(("groups", "is_ruled_out"), [("apps/v1\nv1\n", True), ("karpenter.sh/v1\nv1\n", False)])
async def test_a_broken_node_is_ruled_out_unless_karpenter_would_then_ignore_the_pod(monkeypatch, groups, is_ruled_out):
    created = {}

    async def run(self, verb, *words, given="", **options):
        if verb == "api-versions":
            return groups
        new = json.loads(given)
        new["metadata"]["uid"] = "uid"
        created[new["kind"]] = new
        return json.dumps(new)

    monkeypatch.setattr(Kubectl, "run", run)
    start = Start("true", avoided_hosts=("bad",), excluded_hosts=("bad",))
    assert isinstance(await PROVIDER.create(None, "rr-1-lab-1", start), Made)
    affinity = created["Pod"]["spec"]["affinity"]["nodeAffinity"]
    assert "preferredDuringSchedulingIgnoredDuringExecution" in affinity
    assert ("requiredDuringSchedulingIgnoredDuringExecution" in affinity) == is_ruled_out
