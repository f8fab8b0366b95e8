"""A stand-in for the kubelets of a control plane's nodes. It runs each Pod's first container, and reports its status.

Its phases, conditions and reasons are those of the kubelet. It has readiness probes but no others, and never backs off.
"""

from __future__ import annotations

import base64
import contextlib
import http.client
import itertools
import os
import re
import signal
import ssl
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from chaos.providers import driver
from chaos.providers.containers import ROOT, Container
from chaos.providers.control_plane import HOST, NETWORK, PORT, ApiError, ControlPlane

VOTER_IMAGE, WORKER_IMAGE = "registry.example/ringraft", "registry.example/worker"
"""No other image can be pulled."""
ENTRYPOINT: Final = (sys.executable, "-m", "ringraft")
GPU, GPU_NAME, GPU_GB = "nvidia.com/gpu", "NVIDIA GeForce RTX 4090", 24
SYNC_S, HEARTBEAT_S = 0.5, 2.0
MEMORY_PRESSURE: Final = "The node was low on resource: memory. "

Object = dict[str, Any]


class CannotStart(Exception):
    """Its arguments are the reason and the message of a waiting container."""


@dataclass
class Run:
    """What a node knows of one Pod."""

    directory: Path
    container: Container | None = None
    kill_at_s: float | None = None
    exit_reason: str = ""
    is_evicted: bool = False
    reported: Object = field(default_factory=dict)


class Kubelet:
    """``runs`` has each Pod that has ever been on a node, by its name. A later one of that name replaces it."""

    def __init__(self, plane: ControlPlane, directory: Path) -> None:
        self.runs: dict[str, Run] = {}
        self.nodes: set[str] = set()
        """The nodes that can be reached. Remove one to lose it."""
        self._plane, self._directory = plane, directory
        self._by_uid: dict[str, Run] = {}
        self._numbers = itertools.count(2)
        self._addresses: dict[str, str] = {}
        self._hosts = directory / "hosts"
        self._hosts.write_text("127.0.0.1 localhost\n")
        self._hosts.chmod(0o644)

    def add_node(self, name: str, gpus: int) -> None:
        capacity = {"cpu": "64", "memory": "256Gi", "pods": "100", GPU: str(gpus)}
        metadata = {"name": name, "labels": {"kubernetes.io/hostname": name}}
        # The controller marks a lost node's Pods only if that node was ready before, and it may be lost at once.
        status = {"capacity": capacity, "conditions": [_ready_condition()]}
        self._plane.call("POST", "/api/v1/nodes", {"metadata": metadata, "status": status})
        self.nodes.add(name)

    def kill(self, pod: str, reason: str = "Error") -> None:
        """Kill a Pod's container. The runtime's reason for a lack of memory is ``OOMKilled``."""
        run = self.runs[pod]
        run.exit_reason, run.kill_at_s = reason, 0

    def evict(self, pod: str) -> None:
        """End a Pod as a node does that lacks memory."""
        self.runs[pod].is_evicted = True
        self.kill(pod)

    def address_of(self, pod: str) -> str:
        if pod not in self._addresses:
            self._addresses[pod] = f"{NETWORK}.{next(self._numbers)}"
        return self._addresses[pod]

    def send_heartbeats(self) -> None:
        ready = _ready_condition()
        for name in list(self.nodes):
            self._plane.call("PATCH", f"/api/v1/nodes/{name}/status", {"status": {"conditions": [ready]}})

    def sync(self) -> None:
        pods = self._plane.call("GET", "/api/v1/pods")["items"]
        for uid in self._by_uid.keys() - {pod["metadata"]["uid"] for pod in pods}:
            _close(self._by_uid.pop(uid))
        for pod in pods:
            if pod["spec"].get("nodeName") in self.nodes:
                # The Pod may have changed or gone since the list.
                with contextlib.suppress(ApiError):
                    self._sync_pod(pod)

    def close(self) -> None:
        for run in self._by_uid.values():
            _close(run)

    def _sync_pod(self, pod: Object) -> None:
        metadata = pod["metadata"]
        path = f"/api/v1/namespaces/{metadata['namespace']}/pods/{metadata['name']}"
        if metadata["uid"] not in self._by_uid:
            run = Run(self._directory / f"{metadata['name']}-{metadata['uid'][:8]}")
            run.directory.mkdir()
            self.runs[metadata["name"]] = self._by_uid[metadata["uid"]] = run
        run, is_deleted = self._by_uid[metadata["uid"]], "deletionTimestamp" in metadata
        if pod["status"]["phase"] not in ("Succeeded", "Failed"):
            status = self._status(pod, run, self._advance(pod, run, is_deleted))
            if status != run.reported:
                self._plane.call("PATCH", f"{path}/status", {"metadata": {"uid": metadata["uid"]}, "status": status})
                run.reported = status
        elif is_deleted:
            self._plane.call("DELETE", path, {"gracePeriodSeconds": 0, "preconditions": {"uid": metadata["uid"]}})

    def _advance(self, pod: Object, run: Run, is_deleted: bool) -> Object:
        """Start or stop the container, and return its state."""
        if run.container is None:
            if is_deleted:
                return {"terminated": {"reason": "ContainerStatusUnknown", "exitCode": 137}}
            try:
                run.container = self._start(pod, run)
            except CannotStart as fault:
                return {"waiting": dict(zip(("reason", "message"), fault.args, strict=True))}
        if is_deleted and run.kill_at_s is None:
            run.container.signal(signal.SIGTERM)
            run.kill_at_s = time.monotonic() + pod["metadata"]["deletionGracePeriodSeconds"]
        if run.kill_at_s is not None and time.monotonic() >= run.kill_at_s:
            run.container.signal(signal.SIGKILL)
        if (code := run.container.exit_code) is None:
            return {"running": {}}
        if pod["spec"]["restartPolicy"] == "Always" and not is_deleted:
            _close(run)
            run.kill_at_s, run.exit_reason = None, ""
            return self._advance(pod, run, is_deleted)
        ended = {"exitCode": code, "reason": run.exit_reason or ("Error" if code else "Completed")}
        if code and pod["spec"]["containers"][0]["terminationMessagePolicy"] == "FallbackToLogsOnError":
            ended["message"] = run.container.log.read_text(errors="replace")[-2048:]
        return {"terminated": ended}

    def _status(self, pod: Object, run: Run, state: Object) -> Object:
        container, phase = pod["spec"]["containers"][0], "Running" if "running" in state else "Pending"
        ready: Object = {"status": "False", "reason": "ContainersNotReady"}
        if "terminated" in state:
            phase = "Failed" if state["terminated"]["exitCode"] else "Succeeded"
            ready["reason"] = "PodFailed" if phase == "Failed" else "PodCompleted"
        elif run.container is not None and _passes_probe(container, run.container.address):
            ready = {"status": "True", "reason": None}
        conditions = [{"type": name, **ready} for name in ("Ready", "ContainersReady")]
        facts = {"name": container["name"], "image": container["image"], "ready": ready["status"] == "True"}
        status: Object = {"phase": phase, "conditions": conditions, "containerStatuses": [facts | {"state": state}]}
        if run.is_evicted and "terminated" in state:
            disruption = {"status": "True", "reason": "TerminationByKubelet", "message": MEMORY_PRESSURE}
            conditions.append({"type": "DisruptionTarget", **disruption})
            status |= {"reason": "Evicted", "message": MEMORY_PRESSURE}
        return status

    def _start(self, pod: Object, run: Run) -> Container:
        """Raises CannotStart."""
        spec, name, container = pod["spec"], pod["metadata"]["name"], pod["spec"]["containers"][0]
        if container["image"] not in (VOTER_IMAGE, WORKER_IMAGE):
            raise CannotStart("ImagePullBackOff", f'Back-off pulling image "{container["image"]}"')
        own = {variable["name"]: self._value(pod, variable) for variable in container.get("env", ())}
        user = spec["securityContext"]["runAsUser"]
        volumes = {volume["name"]: self._volume(pod, run, volume) for volume in spec["volumes"]}
        mounts = {mount["mountPath"]: volumes[mount["name"]] for mount in container["volumeMounts"]}
        variables = {"KUBERNETES_SERVICE_HOST": HOST, "KUBERNETES_SERVICE_PORT": str(PORT)}
        if container["image"] == VOTER_IMAGE:
            variables["PYTHONPATH"] = str(ROOT)
        if gpus := int(container["resources"].get("limits", {}).get(GPU, 0)):
            libraries, cards = driver.build(self._directory / "driver"), run.directory / "cards"
            driver.Driver(libraries, cards, GPU_NAME, GPU_GB, gpus)
            _give(cards, user)
            mounts |= {"/opt/driver": libraries, "/opt/cards": cards}
            variables |= {"LD_LIBRARY_PATH": "/opt/driver", "CUDA_STAND_IN": "/opt/cards"}
        if "subdomain" in spec:
            with self._hosts.open("a") as hosts:
                hosts.write(f"{self.address_of(name)} {spec['hostname']}.{spec['subdomain']}\n")
        words = [_expanded(word, own) for word in (*container.get("command", ENTRYPOINT), *container.get("args", ()))]
        started = Container(self._plane, self.address_of(name), run.directory / "output.log")
        is_read_only = container["securityContext"].get("readOnlyRootFilesystem", False)
        started.start(words, variables | own, mounts | {"/etc/hosts": self._hosts}, user, is_read_only=is_read_only)
        return started

    def _value(self, pod: Object, variable: Object) -> str:
        source = variable.get("valueFrom", {})
        if "fieldRef" in source:
            return str(pod["metadata"][source["fieldRef"]["fieldPath"].removeprefix("metadata.")])
        if "secretKeyRef" in source:
            return self._secret(pod, source["secretKeyRef"]["name"])[source["secretKeyRef"]["key"]].decode()
        return str(variable.get("value", ""))

    def _secret(self, pod: Object, name: str) -> dict[str, bytes]:
        try:
            secret = self._plane.call("GET", f"/api/v1/namespaces/{pod['metadata']['namespace']}/secrets/{name}")
        except ApiError:
            raise CannotStart("CreateContainerConfigError", f'secret "{name}" not found') from None
        return {key: base64.b64decode(value) for key, value in secret["data"].items()}

    def _volume(self, pod: Object, run: Run, volume: Object) -> Path:
        """A volume's directory. A projected one is taken for the service account's."""
        namespace, path = pod["metadata"]["namespace"], run.directory / str(volume["name"])
        files: dict[str, bytes] = {}
        if "persistentVolumeClaim" in volume:
            path = self._directory / f"{namespace}-{volume['persistentVolumeClaim']['claimName']}"
        elif "secret" in volume:
            files = self._secret(pod, volume["secret"]["secretName"])
        elif "projected" in volume:
            token = self._plane.token_of(namespace, pod["spec"]["serviceAccountName"])
            authority = self._plane.authority.read_bytes()
            files = {"token": token.encode(), "namespace": namespace.encode(), "ca.crt": authority}
        path.mkdir(exist_ok=True)
        path.chmod(0o777)
        for name, content in files.items():
            (path / name).write_bytes(content)
            (path / name).chmod(volume.get("secret", {}).get("defaultMode", 0o644))
            os.chown(path / name, 0, pod["spec"]["securityContext"].get("fsGroup", 0))
        return path


def _expanded(word: str, variables: Mapping[str, str]) -> str:
    """``$(NAME)`` is a variable of the container if there is one, and ``$$`` is ``$``."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda match: variables.get(match[1], match[0]) if match[1] else "$", word)


def _passes_probe(container: Object, address: str) -> bool:
    if (probe := container.get("readinessProbe")) is None:
        return True
    port = next(port["containerPort"] for port in container["ports"] if port["name"] == probe["httpGet"]["port"])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    connection = http.client.HTTPSConnection(address, port, timeout=probe["timeoutSeconds"], context=context)
    with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
        connection.request("GET", probe["httpGet"]["path"])
        with connection.getresponse() as answer:
            return answer.status < 400
    return False


def _give(directory: Path, user: int) -> None:
    for path in (directory, *directory.iterdir()):
        os.chown(path, user, user)


def _close(run: Run) -> None:
    if run.container is not None:
        run.container.close()
        run.container = None


def _ready_condition() -> Object:
    return {"type": "Ready", "status": "True", "reason": "KubeletReady", "lastHeartbeatTime": _now()}


def _now() -> str:
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


@contextlib.contextmanager
def kubelet(plane: ControlPlane, directory: Path) -> Iterator[Kubelet]:
    """Run the stand-in, without nodes. The calling thread must be in the control plane's network."""
    stand_in, stopping = Kubelet(plane, directory), threading.Event()

    def repeat(act: Callable[[], None], every_s: float) -> None:
        while not stopping.wait(every_s):
            try:
                act()
            except (OSError, http.client.HTTPException):
                traceback.print_exc()

    duties = ((stand_in.sync, SYNC_S), (stand_in.send_heartbeats, HEARTBEAT_S))
    threads = [threading.Thread(target=repeat, args=duty) for duty in duties]
    for thread in threads:
        thread.start()
    try:
        yield stand_in
    finally:
        stopping.set()
        for thread in threads:
            thread.join()
        stand_in.close()
