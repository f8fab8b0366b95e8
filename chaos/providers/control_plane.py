"""A real Kubernetes control plane in a network namespace of its own, which has no way out."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import secrets
import shutil
import ssl
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from chaos.live import namespaces

INSTALLED: Final = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "ringraft/kubernetes/bin"
PROGRAMS: Final = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl")
NETWORK: Final = "10.205.0"
SERVICES: Final = "10.206.0"
"""There is no kube-proxy, so the API server itself listens at the first of these addresses."""
HOST, PORT = f"{NETWORK}.1", 443
BRIDGE: Final = "pods"
WAIT_S: Final = 240.0
NODE_GRACE_S: Final = 30
"""A node is lost after this long without a heartbeat."""
CONTROLLERS: Final = (
    "clusterrole-aggregation", "disruption", "endpointslice", "garbagecollector", "nodelifecycle",
    "resourcequota", "root-ca-cert-publisher", "serviceaccount", "statefulset", "taint-eviction-controller",
    "persistentvolume-binder",
)  # fmt: skip


class ApiError(OSError):
    """The API server has refused a request."""


def program(name: str) -> str | None:
    return shutil.which(name, path=INSTALLED) or shutil.which(name)


def missing() -> str:
    """Return the reason that no control plane can run here, or ""."""
    for name in PROGRAMS:
        if program(name) is None:
            return f"{name} is missing (conda-forge: kubernetes-server, kubernetes-client and etcd)"
    return namespaces.missing()


class ControlPlane:
    """Access as the cluster's administrator. Only threads in ``network`` reach it."""

    def __init__(self, directory: Path, network: namespaces.Namespace) -> None:
        self.directory, self.network = directory, network
        self.authority = directory / "certificates/apiserver.crt"
        self.token = secrets.token_hex(16)
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._context: ssl.SSLContext | None = None

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Send one request. A PATCH is a strategic merge. Raises ApiError, OSError."""
        self._context = self._context or ssl.create_default_context(cafile=self.authority)
        kind = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        connection = http.client.HTTPSConnection(HOST, PORT, timeout=WAIT_S, context=self._context)
        with contextlib.closing(connection):
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            answer = connection.getresponse()
            text = answer.read().decode()
        if answer.status >= 300:
            raise ApiError(f"{method} {path}: {answer.status} {text}")
        return json.loads(text) if text.startswith("{") else text

    def token_of(self, namespace: str, account: str) -> str:
        path = f"/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token"
        return str(self.call("POST", path, {"spec": {}})["status"]["token"])

    def kubeconfig(self, name: str, token: str, namespace: str = "default") -> Path:
        """Write a kubeconfig whose one context is ``name``."""
        cluster = {"server": f"https://{HOST}:{PORT}", "certificate-authority": str(self.authority)}
        content = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": name,
            "clusters": [{"name": name, "cluster": cluster}],
            "users": [{"name": name, "user": {"token": token}}],
            "contexts": [{"name": name, "context": {"cluster": name, "user": name, "namespace": namespace}}],
        }
        path = self.directory / f"{name}.kubeconfig"
        path.write_text(json.dumps(content))
        return path

    def start(self) -> None:
        directory, key = self.directory, self.directory / "accounts.key"
        subprocess.run(["openssl", "ecparam", "-genkey", "-name", "prime256v1", "-noout", "-out", key], check=True)
        (directory / "tokens.csv").write_text(f"{self.token},admin,admin,system:masters\n")
        self._start("etcd", f"--data-dir={directory}/etcd", "--unsafe-no-fsync")
        self._start(
            "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--kubelet-preferred-address-types=InternalIP",
            f"--advertise-address={HOST}", f"--secure-port={PORT}", f"--cert-dir={self.authority.parent}",
            f"--token-auth-file={directory}/tokens.csv", "--authorization-mode=RBAC",
            f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}",
            f"--service-account-issuer=https://{HOST}", f"--service-cluster-ip-range={SERVICES}.0/24",
            # Some clusters have this plugin, which asks for more permissions to name an owner.
            "--enable-admission-plugins=OwnerReferencesPermissionEnforcement",
        )  # fmt: skip
        self.wait_for("/readyz")
        shared = (f"--kubeconfig={self.kubeconfig('admin', self.token)}", "--leader-elect=false", "--secure-port=0")
        # A Pod that misses the binding of its volume is otherwise retried after 5 minutes, which outlasts our waits.
        self._start("kube-scheduler", *shared, "--pod-max-in-unschedulable-pods-duration=30s")
        self._start(
            "kube-controller-manager", *shared, f"--controllers={','.join(CONTROLLERS)}",
            f"--root-ca-file={self.authority}", f"--node-monitor-grace-period={NODE_GRACE_S}s",
            "--node-monitor-period=1s", f"--flex-volume-plugin-dir={directory}/plugins",
        )  # fmt: skip
        self.wait_for("/api/v1/namespaces/default/serviceaccounts/default")

    def wait_for(self, path: str) -> None:
        """Wait until the path can be read. Raises TimeoutError."""
        end_s = time.monotonic() + WAIT_S
        while time.monotonic() < end_s and all(process.poll() is None for process in self.processes.values()):
            with contextlib.suppress(OSError, http.client.HTTPException):
                self.call("GET", path)
                return
            time.sleep(0.25)
        logs = (f"{name}: {(self.directory / f'{name}.log').read_text()[-1500:]}" for name in self.processes)
        raise TimeoutError("\n".join([f"{path} cannot be read", *logs]))

    def stop(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()

    def _start(self, name: str, *flags: str) -> None:
        with (self.directory / f"{name}.log").open("wb") as log:
            self.processes[name] = subprocess.Popen(
                ["setpriv", "--pdeathsig=KILL", str(program(name)), *flags],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.directory, env={"PATH": os.defpath},
            )  # fmt: skip


@contextlib.contextmanager
def control_plane(directory: Path) -> Iterator[ControlPlane]:
    """Run a control plane, and move this thread into its network meanwhile."""
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(contextlib.closing(namespaces.Namespace()))
        network.ip([
            "link set lo up", f"link add {BRIDGE} address 02:00:00:00:00:01 type bridge",
            f"address add {HOST}/24 dev {BRIDGE}", f"link set {BRIDGE} up", f"address add {SERVICES}.1/32 dev lo",
        ])  # fmt: skip
        outside = namespaces.own_namespace()
        stack.callback(os.close, outside)
        network.enter()
        stack.callback(namespaces.set_namespace, outside)
        plane = ControlPlane(directory, network)
        stack.callback(plane.stop)
        plane.start()
        yield plane
