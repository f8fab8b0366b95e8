"""A real control plane with a stand-in for its kubelets, and the voters of the manual's page in it."""

from __future__ import annotations

import contextlib
import os
import select
import socket
import socketserver
import ssl
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from chaos.providers import containers, control_plane, driver, kubelet
from tests.docs.pages import code
from tests.integration.cluster import PATIENT, ROOT, call
from tests.integration.rented import Pools
from tests.waiting import HANG_S, eventually

PAGE = "docs/how-to/kubernetes.md"
MANIFEST = ROOT / "config/kubernetes/voters.yaml"
VOTERS = ("ringraft-0", "ringraft-1", "ringraft-2")
PORT = 8770


class Site:
    def __init__(self, plane: control_plane.ControlPlane, nodes: kubelet.Kubelet, directory: Path) -> None:
        self.plane, self.kubelet, self.directory = plane, nodes, directory
        tools = directory / "bin"
        tools.mkdir()
        (tools / "kubectl").symlink_to(control_plane.program("kubectl"))
        (tools / "ringraft").write_text(f'#!/bin/sh\nexec "{sys.executable}" -m ringraft "$@"\n')
        (tools / "ringraft").chmod(0o755)
        self.path = f"{tools}:{os.environ['PATH']}"

    def namespace(self, name: str) -> Namespace:
        """Create a namespace that admits only ``restricted`` Pods, with a user who is the admin of nothing else."""
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.plane.call("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})
        self.plane.wait_for(f"/api/v1/namespaces/{name}/serviceaccounts/default")
        self.plane.call("POST", f"/api/v1/namespaces/{name}/serviceaccounts", {"metadata": {"name": "owner"}})
        binding = {
            "metadata": {"name": "owner"},
            "roleRef": {"kind": "ClusterRole", "name": "admin"},
            "subjects": [{"kind": "ServiceAccount", "name": "owner"}],
        }
        self.plane.call("POST", f"/apis/rbac.authorization.k8s.io/v1/namespaces/{name}/rolebindings", binding)
        return Namespace(self, name)

    def add_volumes(self, count: int) -> None:
        for number in range(count):
            spec = {"capacity": {"storage": "1Ti"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/unused"}}
            self.plane.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": f"v{number}"}, "spec": spec})

    def logs(self) -> str:
        paths = sorted(self.directory.glob("nodes/*/output.log"))
        return "\n".join(f"{path}:\n{path.read_text()[-2500:]}" for path in paths)


class Namespace:
    def __init__(self, site: Site, name: str) -> None:
        self.site, self.name, self.call = site, name, site.plane.call
        self.path = f"/api/v1/namespaces/{name}"
        self.jobs_path = f"/apis/batch/v1/namespaces/{name}/jobs"

    def kubeconfig(self, account: str) -> str:
        token = self.site.plane.token_of(self.name, account)
        return str(self.site.plane.kubeconfig(f"{self.name}-{account}", token, self.name))

    def names(self, kind: str) -> list[str]:
        """Of the objects that pools have created."""
        path = self.jobs_path if kind == "jobs" else f"{self.path}/{kind}"
        return [
            item["metadata"]["name"] for item in self.call("GET", f"{path}?labelSelector=ringraft/cluster")["items"]
        ]

    def pod(self, name: str) -> dict:
        return self.call("GET", f"{self.path}/pods/{name}")

    def evict(self, pod: str) -> None:
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        self.call("POST", f"{self.path}/pods/{pod}/eviction", eviction)

    def set_quota(self, hard: dict[str, str]) -> None:
        path = f"{self.path}/resourcequotas"
        if self.call("GET", path)["items"]:
            self.call("PATCH", f"{path}/quota", {"spec": {"hard": hard}})
        else:
            self.call("POST", path, {"metadata": {"name": "quota"}, "spec": {"hard": hard}})
        eventually(
            lambda: (status := self.call("GET", f"{path}/quota")["status"]).get("hard") == hard and status["used"]
        )


class Voters(Pools):
    """The manifest's voters. Commands run as the namespace's owner, and reach only the first voter."""

    def __init__(self, namespace: Namespace, directory: Path) -> None:
        self.directory, self.kubelet = directory, namespace.site.kubelet
        variables = {"PATH": namespace.site.path, "KUBECONFIG": namespace.kubeconfig("owner"), "HOME": str(directory)}
        self.environment = os.environ | variables
        (directory / "config").mkdir()
        (directory / "config/kubernetes").symlink_to(MANIFEST.parent)

    def deploy(self) -> None:
        """Follow the manual's page up to the pool."""
        self.run("bash", "-ec", "".join(code(PAGE, "bash")[:2]))
        self.tls = ssl.create_default_context(cafile=self.directory / "tls/ca.pem")
        self.tls.check_hostname = False
        self.headers = PATIENT | {"Authorization": f"Bearer {(self.directory / 'secret').read_text().strip()}"}

    def run(self, *words: str, code: int = 0) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(
            words, cwd=self.directory, env=self.environment, capture_output=True, text=True, timeout=HANG_S, check=False
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done

    def cli(self, *words, code=0):
        return self.run("ringraft", *words, code=code)

    def read(self, path: str) -> dict:
        """Ask until there is a leader."""
        url = f"https://127.0.0.1:{PORT}"

        def ask():
            answer = call(url, "GET", path, headers=self.headers, tls=self.tls)
            return answer.status < 500 and answer.ok()

        return eventually(ask)

    def pool(self):
        return self.read("/pools/lab")

    def generation(self, loop):
        return self.read(f"/loop/status?id={loop}&consistency=linearizable")["generation"]


@contextlib.contextmanager
def port_forward(address: str) -> Iterator[None]:
    """Takes the place of ``kubectl port-forward``, which needs a real kubelet."""

    class Relay(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(OSError), socket.create_connection((address, PORT)) as pod:
                other = {pod: self.request, self.request: pod}
                while data := (source := select.select(list(other), [], [])[0][0]).recv(65536):
                    other[source].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", PORT), Relay) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever).start()
        try:
            yield
        finally:
            server.shutdown()


@contextlib.contextmanager
def kubernetes_site(directory: Path) -> Iterator[Site]:
    """Start the cluster with one node of four GPUs, or skip the test."""
    if reason := control_plane.missing() or containers.missing() or ("" if driver.COMPILER else "cc is missing"):
        pytest.skip(f"the tests of Kubernetes cannot run: {reason}")
    for name in ("plane", "nodes"):
        (directory / name).mkdir()
    with (
        control_plane.control_plane(directory / "plane") as plane,
        kubelet.kubelet(plane, directory / "nodes") as nodes,
    ):
        nodes.add_node("node1", gpus=4)
        yield Site(plane, nodes, directory)
