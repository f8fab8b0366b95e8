"""Reads a Pod's status as a machine's phase, with Kubernetes' own reason. It is pure."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final

from ringraft.pools.providers.base import Machine, Phase, quoted
from ringraft.pools.providers.kubernetes.objects import MACHINE_LABEL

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
ENDINGS: Final = {"OOMKilled": "raise kubernetes.memory_gb", "StartError": "check that the image has sh"}
"""The runtime's reasons for an end that is not the node's fault, and their fixes."""

Pod = Mapping[str, Any]


def seconds_of(timestamp: str) -> float:
    return datetime.fromisoformat(timestamp).timestamp()


def is_overdue(pod: Pod, now_s: float) -> bool:
    """``deletionTimestamp`` is the end of the grace period."""
    due = pod["metadata"].get("deletionTimestamp")
    return due is not None and now_s > seconds_of(due) + OVERDUE_S


def machine_of(pod: Pod, now_s: float) -> Machine:
    phase, detail, is_stuck = _state(pod, now_s)
    metadata, node = pod["metadata"], pod["spec"].get("nodeName", "")
    return Machine(metadata["name"], metadata["labels"].get(MACHINE_LABEL, ""), phase, 0.0, node, detail, is_stuck)


def _state(pod: Pod, now_s: float) -> tuple[Phase, str, bool]:
    status, node = pod.get("status", {}), pod["spec"].get("nodeName")
    conditions = {condition["type"]: condition for condition in status.get("conditions", ())}
    disruption = conditions.get("DisruptionTarget", {})
    disrupted = _reason(disruption) if disruption.get("status") == "True" else ""
    if is_overdue(pod, now_s):
        return Phase.STOPPED, f"node {node} does not confirm its end ({disrupted or 'Terminating'})", False
    if "deletionTimestamp" in pod["metadata"]:
        return Phase.ENDING, f"Kubernetes is ending its Pod ({disrupted or 'it was deleted'})", False
    if status.get("phase") in ("Failed", "Succeeded"):
        return Phase.STOPPED, *_ending(status, disrupted)
    if not node:
        waits = _reason(conditions.get("PodScheduled", {})) or "the scheduler has not looked at it"
        return Phase.QUEUED, f"its Pod waits for a node ({waits})", False
    # The kubelet gives a reason when it takes a Pod's readiness away. The controller of a silent node gives none.
    ready = conditions.get("Ready", {})
    if status.get("phase") == "Unknown" or (ready.get("status") == "False" and ready.get("reason", LOST) == LOST):
        return Phase.SILENT, f"Kubernetes has lost touch with node {node} ({LOST})", False
    if status.get("phase") == "Running":
        return Phase.RUNNING, "", False
    waiting = next(iter(_container_states(status, "waiting")), {})
    if fix := CANNOT_START.get(waiting.get("reason", "")):
        return Phase.STARTING, f"its Pod cannot start ({_reason(waiting)}); {fix}", True
    return Phase.STARTING, f"its Pod is starting ({_reason(waiting) or 'Pending'})", False


def _ending(status: Mapping[str, Any], disrupted: str) -> tuple[str, bool]:
    """Why a Pod has ended, and whether a person must act. The Pod's reason comes first: it explains the container's."""
    if why := _reason(status) or disrupted:
        return why, False
    ended = max(_container_states(status, "terminated"), key=lambda state: state["exitCode"] != 0, default=None)
    if ended is None:
        return status["phase"], False
    reason = ended.get("reason", status["phase"])
    why = f"{quoted(reason)}, exit code {ended['exitCode']}"
    if reason in ENDINGS:
        return f"{why}; {ENDINGS[reason]}", True
    # The message is the end of the log. Only ringraft's own lines are meant for every reader of the cluster.
    last_line = ended.get("message", "").strip().rpartition("\n")[2]
    return (f"{why}: {quoted(last_line)}" if last_line.startswith("ringraft: ") else why), False


def _container_states(status: Mapping[str, Any], name: str) -> list[Mapping[str, Any]]:
    """The states of this name, in the order in which the containers start."""
    containers = (*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ()))
    return [container["state"][name] for container in containers if name in container.get("state", {})]


def _reason(state: Mapping[str, Any]) -> str:
    return quoted(": ".join(state[field] for field in ("reason", "message") if state.get(field)))
