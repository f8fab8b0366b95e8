"""The objects that a pool creates. Each is deleted with its owner: a Secret with its Pod, and a Pod with the timer.

Kubernetes keeps a Pod that has exited or cannot start, and a worker may not call the API. So a cluster's Pods belong to
the *timer*: a Job that runs nothing, and whose deadline the leader keeps moving. When all voters are lost, the deadline
passes, and Kubernetes deletes the Job with all that it owns.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from ringraft.gpu_models import is_other_vendor
from ringraft.pools.providers.base import Start
from ringraft.pools.providers.pod_overlay import CONTAINER, OWN_PREFIX, START_VARIABLE, merged
from ringraft.pools.providers.spec import CPUS_PER_GPU, MEMORY_GB_PER_GPU, WARNING_S, Spec

CLUSTER_LABEL: Final = f"{OWN_PREFIX}cluster"
MACHINE_LABEL: Final = f"{OWN_PREFIX}machine"
LOST_AFTER_ANNOTATION: Final = f"{OWN_PREFIX}lost-after-s"
TIMER_MARGIN_S = 600
"""A timer is set to this much more than the time that its workers wait for their cluster. It is set again at half."""
USER_ID: Final = 1000
HOME: Final = "/home/ringraft"
SECRET_KEY: Final = "start"
LINGER_S: Final = 10
"""A Pod that is told to stop outlives its worker by this long. Otherwise no list might show why it went."""
SCRIPT: Final = f"""\
(eval "${START_VARIABLE}") &
worker=$! linger=0
trap 'linger={LINGER_S}; kill -TERM $worker' TERM
while wait $worker; code=$?; kill -0 $worker 2>/dev/null; do :; done
sleep $linger
exit $code
"""
TOKEN_ASSIGNMENT: Final = re.compile(r"RINGRAFT_JOIN_TOKEN=\S+ ")

Object = dict[str, Any]


def name_of(label: str) -> str:
    """The name of a machine's Pod and Secret."""
    return label.replace("_", "-")


def cluster_of(label: str) -> str:
    """The value of ``CLUSTER_LABEL`` for a machine's label, or for the prefix of all of them."""
    return "-".join(label.split("-")[:2])


def size_of(spec: Spec) -> tuple[float, float]:
    """A Pod's CPUs, and its memory in GiB."""
    gpus = max(1, spec.gpu_count)
    return spec.options.get("cpus", CPUS_PER_GPU * gpus), spec.options.get("memory_gb", MEMORY_GB_PER_GPU * gpus)


def pod_of(spec: Spec, label: str, start: Start, timer: Mapping[str, Any] | None = None) -> Object:
    """A machine's Pod. Without an overlay it meets the Pod Security level ``restricted``."""
    cpus, memory_gb = size_of(spec)
    # Kubernetes takes the limits as the requests too.
    limits: Object = {"cpu": f"{round(1000 * cpus)}m", "memory": f"{round(1024 * memory_gb)}Mi"}
    if spec.gpu_count:
        limits["amd.com/gpu" if is_other_vendor(spec.gpu) else "nvidia.com/gpu"] = spec.gpu_count
    variables = [
        {"name": START_VARIABLE, "valueFrom": {"secretKeyRef": {"name": name_of(label), "key": SECRET_KEY}}},
        {"name": "HOME", "value": HOME},
        # The image need not know the user, and PyTorch asks for a name.
        {"name": "USER", "value": "ringraft"},
    ]
    if not spec.gpu_count:
        # CUDA's images ask NVIDIA's runtime for all of the node's GPUs.
        variables.append({"name": "NVIDIA_VISIBLE_DEVICES", "value": "void"})
    container = _container(spec) | {
        "command": ["sh", "-c", SCRIPT],
        "env": variables,
        "resources": {"limits": limits},
        "volumeMounts": [{"name": "home", "mountPath": HOME}, {"name": "shm", "mountPath": "/dev/shm"}],
        "terminationMessagePolicy": "FallbackToLogsOnError",
    }
    own = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": _metadata(label, timer),
        "spec": _pod_spec(container) | {
            "terminationGracePeriodSeconds": WARNING_S,
            "automountServiceAccountToken": False,
            "enableServiceLinks": False,
            "volumes": [{"name": "home", "emptyDir": {}}, {"name": "shm", "emptyDir": {"medium": "Memory"}}],
        },
    }  # fmt: skip
    pod: Object = merged(own, spec.options.get("pod", {}))
    if start.avoided_hosts:
        _avoid_hosts(pod["spec"].setdefault("affinity", {}).setdefault("nodeAffinity", {}), start)
    return pod


def secret_of(label: str, start: Start, pod: Mapping[str, Any] | None = None) -> Object:
    """The Secret with a machine's start command. The shell exports the token, so that it is no program's argument."""
    assignments = "".join(TOKEN_ASSIGNMENT.findall(start.command))
    export = f"export {assignments}\n" if assignments else ""
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": _metadata(label, pod),
        "immutable": True,
        "stringData": {SECRET_KEY: f"unset {START_VARIABLE}\n{export}{TOKEN_ASSIGNMENT.sub('', start.command)}"},
    }


def timer_of(spec: Spec, label: str, lost_after_s: int) -> Object:
    """The timer of a cluster's Pods whose workers give up after ``lost_after_s``."""
    return {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {
            "name": f"{cluster_of(label)}-timer-{lost_after_s}",
            "labels": {CLUSTER_LABEL: cluster_of(label)},
            "annotations": {LOST_AFTER_ANNOTATION: str(lost_after_s)},
        },
        "spec": {
            "parallelism": 0,
            "activeDeadlineSeconds": lost_after_s + TIMER_MARGIN_S,
            "ttlSecondsAfterFinished": 0,
            "template": {"spec": _pod_spec(_container(spec))},
        },
    }


def _metadata(label: str, owner: Mapping[str, Any] | None) -> Object:
    metadata: Object = {"name": name_of(label), "labels": {CLUSTER_LABEL: cluster_of(label), MACHINE_LABEL: label}}
    if owner is not None:
        identity = {"name": owner["metadata"]["name"], "uid": owner["metadata"]["uid"]}
        metadata["ownerReferences"] = [{"apiVersion": owner["apiVersion"], "kind": owner["kind"], **identity}]
    return metadata


def _container(spec: Spec) -> Object:
    security = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
    return {"name": CONTAINER, "image": spec.image, "securityContext": security}


def _pod_spec(container: Object) -> Object:
    security = {"runAsNonRoot": True, "runAsUser": USER_ID, "seccompProfile": {"type": "RuntimeDefault"}}
    return {"restartPolicy": "Never", "securityContext": security, "containers": [container]}


def _avoid_hosts(affinity: Object, start: Start) -> None:
    """A node that has failed is taken only if no other has room. A small cluster would otherwise stand still."""

    def other_than(hosts: tuple[str, ...]) -> list[Object]:
        return [{"key": "metadata.name", "operator": "NotIn", "values": [host]} for host in hosts]

    preferred = "preferredDuringSchedulingIgnoredDuringExecution"
    preference = {"weight": 100, "preference": {"matchFields": other_than(start.avoided_hosts)}}
    affinity[preferred] = [*affinity.get(preferred, ()), preference]
    if start.excluded_hosts:
        required = affinity.setdefault("requiredDuringSchedulingIgnoredDuringExecution", {})
        required["nodeSelectorTerms"] = [
            term | {"matchFields": [*term.get("matchFields", ()), *other_than(start.excluded_hosts)]}
            for term in required.get("nodeSelectorTerms") or [{}]
        ]
