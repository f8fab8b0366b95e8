"""Reads a Pod's status as a machine's phase, with Kubernetes' own reason. It is pure.

Only the worker's container counts, and the init containers that it waits for. A webhook may have added others.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any, Final, NamedTuple

from ringraft.pools.providers.base import QUOTED_CHARS_MAX, Blame, Machine, Phase, quoted
from ringraft.pools.providers.kubernetes.objects import MACHINE_LABEL
from ringraft.pools.providers.pod_overlay import CONTAINER

OVERDUE_S: Final = 60
"""A Pod that is still there this long after its grace period has no kubelet left that could confirm its end."""
LOST: Final = "NodeNotReady"
IMAGE_FIX: Final = "check image, and imagePullSecrets in kubernetes.pod"
CANNOT_START: Final = {
    "ErrImagePull": IMAGE_FIX,
    "ImagePullBackOff": IMAGE_FIX,
    "ErrImageNeverPull": IMAGE_FIX,
    "InvalidImageName": IMAGE_FIX,
    "CreateContainerConfigError": "check kubernetes.pod, unless it is the Pod's own Secret that is missing",
    "CreateContainerError": "check image and kubernetes.pod",
}
"""The kubelet's reasons for a container that it tries to start in vain, and their fixes."""
NO_SHELL: Final = re.compile(r"""["`]sh["`].*not found""")
"""What runc and crun say of an image without a shell."""
OVER_DISK_LIMIT: Final = re.compile(
    r"ephemeral local storage usage exceeds|local ephemeral storage limit|EmptyDir volume"
)
"""The kubelet's words for a Pod, a container and a volume."""

KUEUE_GATE: Final = "kueue.x-k8s.io/admission"

Pod = Mapping[str, Any]


class _State(NamedTuple):
    phase: Phase
    detail: str = ""
    is_stuck: bool = False
    blame: Blame = Blame.UNKNOWN


def seconds_of(timestamp: str) -> float:
    return datetime.fromisoformat(timestamp).timestamp()


def is_overdue(pod: Pod, now_s: float) -> bool:
    """``deletionTimestamp`` is the end of the grace period."""
    due = pod["metadata"].get("deletionTimestamp")
    return due is not None and now_s > seconds_of(due) + OVERDUE_S


def waits_for_kueue(pod: Pod) -> bool:
    return any(gate["name"] == KUEUE_GATE for gate in pod["spec"].get("schedulingGates", ()))


def machine_of(pod: Pod, now_s: float, workloads: Iterable[Mapping[str, Any]] = ()) -> Machine:
    """``workloads`` are Kueue's, which alone say why it holds a Pod back."""
    phase, detail, is_stuck, blame = _state(pod, now_s)
    if phase is Phase.QUEUED and waits_for_kueue(pod):
        detail = f"its Pod waits for Kueue ({_kueues_reason(pod, workloads) or 'see kubectl describe workloads'})"
    metadata, node = pod["metadata"], pod["spec"].get("nodeName", "")
    return Machine(
        metadata["name"], metadata["labels"].get(MACHINE_LABEL, ""), phase, 0.0, node, detail, is_stuck, blame
    )


def _state(pod: Pod, now_s: float) -> _State:
    status, node = pod.get("status", {}), pod["spec"].get("nodeName")
    conditions = {condition["type"]: condition for condition in status.get("conditions", ())}
    disruption = conditions.get("DisruptionTarget", {})
    disrupted = _reason(disruption) if disruption.get("status") == "True" else ""
    if is_overdue(pod, now_s):
        detail = f"node {node} does not confirm its end ({disrupted or 'Terminating'})"
        return _State(Phase.STOPPED, detail, blame=Blame.PROVIDER)
    if "deletionTimestamp" in pod["metadata"]:
        detail = f"Kubernetes is ending its Pod ({disrupted or 'it was deleted'})"
        return _State(Phase.ENDING, detail, blame=Blame.PROVIDER)
    worker: Pod = next((entry for entry in status.get("containerStatuses", ()) if entry["name"] == CONTAINER), {})
    if status.get("phase") in ("Failed", "Succeeded") or _exit_of(worker):
        return _ending(status, worker, disrupted)
    if not node:
        waits = _reason(conditions.get("PodScheduled", {})) or "the scheduler has not looked at it"
        return _State(Phase.QUEUED, f"its Pod waits for a node ({waits})")
    # The kubelet gives a reason when it takes a Pod's readiness away. The controller of a silent node gives none.
    ready = conditions.get("Ready", {})
    if status.get("phase") == "Unknown" or (ready.get("status") == "False" and ready.get("reason", LOST) == LOST):
        return _State(Phase.SILENT, f"Kubernetes has lost touch with node {node} ({LOST})")
    if "running" in worker.get("state", {}):
        return _State(Phase.RUNNING)
    states = (container.get("state", {}) for container in (*status.get("initContainerStatuses", ()), worker))
    waiting: Pod = next((state["waiting"] for state in states if "waiting" in state), {})
    if fix := CANNOT_START.get(waiting.get("reason", "")):
        return _State(Phase.STARTING, f"its Pod cannot start ({_reason(waiting)}); {fix}", is_stuck=True)
    return _State(Phase.STARTING, f"its Pod is starting ({_reason(waiting) or 'Pending'})")


def _kueues_reason(pod: Pod, workloads: Iterable[Mapping[str, Any]]) -> str:
    for workload in workloads:
        if any(owner["uid"] == pod["metadata"]["uid"] for owner in workload["metadata"].get("ownerReferences", ())):
            for condition in workload.get("status", {}).get("conditions", ()):
                if condition["type"] in ("QuotaReserved", "Admitted") and condition["status"] == "False":
                    return _reason(condition)
    return ""


def _exit_of(container: Mapping[str, Any]) -> Any:
    """How a container has ended, also if a policy has it wait for a restart. None if it has not."""
    state = container.get("state", {})
    return (container.get("lastState", {}) if "waiting" in state else state).get("terminated")


def _ending(status: Mapping[str, Any], worker: Mapping[str, Any], disrupted: str) -> _State:
    """The Pod's reason comes first, because it explains the container's."""
    if why := _reason(status) or disrupted:
        if OVER_DISK_LIMIT.search(why):
            return _State(Phase.STOPPED, f"{why.rstrip('.')}; raise disk_gb", is_stuck=True, blame=Blame.LIMIT)
        # The first is a fault of the node's device plugin, and the second is the node's shutdown.
        blames = {"UnexpectedAdmissionError": Blame.HOST, "Terminated": Blame.PROVIDER}
        return _State(Phase.STOPPED, why, blame=blames.get(status.get("reason", ""), Blame.UNKNOWN))
    if ended := _exit_of(worker):
        return _worker_ending(ended)
    # Sidecars that were started before the one that failed are killed after it.
    for container in reversed(status.get("initContainerStatuses", ())):
        if (ended := _exit_of(container)) and ended["exitCode"]:
            why = f"its init container {container['name']} ended with {_exit_text(ended)}; see kubectl logs"
            return _State(Phase.STOPPED, why)
    return _State(Phase.STOPPED, status["phase"])


def _worker_ending(ended: Mapping[str, Any]) -> _State:
    why, message = _exit_text(ended), ended.get("message", "").strip()
    if ended.get("reason") == "OOMKilled":
        return _State(Phase.STOPPED, f"{why}; raise kubernetes.memory_gb", is_stuck=True, blame=Blame.LIMIT)
    if ended.get("reason") in ("StartError", "ContainerCannotRun"):
        # Each layer of the runtime puts its words in front, so the cause is at the end.
        why += f": {quoted(message if len(message) < QUOTED_CHARS_MAX else '…' + message[1 - QUOTED_CHARS_MAX :])}"
        if NO_SHELL.search(message):
            return _State(Phase.STOPPED, f"{why}; check that the image has sh", is_stuck=True)
        return _State(Phase.STOPPED, f"{why}; its node is avoided, so check that node", blame=Blame.HOST)
    # The message is the end of the log. Only ringraft's own lines are meant for every reader of the cluster.
    last_line = message.rpartition("\n")[2]
    return _State(Phase.STOPPED, f"{why}: {quoted(last_line)}" if last_line.startswith("ringraft: ") else why)


def _exit_text(ended: Mapping[str, Any]) -> str:
    return f"{quoted(ended.get('reason', 'Error'))}, exit code {ended['exitCode']}"


def _reason(state: Mapping[str, Any]) -> str:
    return quoted(": ".join(state[field] for field in ("reason", "message") if state.get(field)))
