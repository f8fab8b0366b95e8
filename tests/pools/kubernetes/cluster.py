"""A real control plane with a real kubelet, and the voters of the manual's page in it."""

from __future__ import annotations

import contextlib
import os
import ssl
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from chaos.providers import control_plane, images, kubelet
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
        on_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [kubelet.NODE]}]}
        for number in range(count):
            spec = {
                "capacity": {"storage": "1Ti"},
                "accessModes": ["ReadWriteOnce"],
                "local": {"path": self.kubelet.make_volume(f"v{number}")},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [on_node]}},
            }
            self.plane.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": f"v{number}"}, "spec": spec})


class Namespace:
    def __init__(self, site: Site, name: str) -> None:
        self.site, self.name, self.call = site, name, site.plane.call
        self.path = f"/api/v1/namespaces/{name}"

    def kubeconfig(self, account: str) -> str:
        token = self.site.plane.token_of(self.name, account)
        return str(self.site.plane.kubeconfig(f"{self.name}-{account}", token, self.name))

    def names(self, kind: str) -> list[str]:
        """Of the objects that pools have created."""
        listed = self.call("GET", f"{self.path}/{kind}?labelSelector=ringraft/cluster")["items"]
        return [item["metadata"]["name"] for item in listed]

    def pod(self, name: str) -> dict:
        return self.call("GET", f"{self.path}/pods/{name}")

    def log(self, pod: str) -> str:
        return self.call("GET", f"{self.path}/pods/{pod}/log?container=worker")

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
        self.directory = directory
        variables = {"PATH": namespace.site.path, "KUBECONFIG": namespace.kubeconfig("owner"), "HOME": str(directory)}
        self.environment = os.environ | variables
        self._forwarding: subprocess.Popen | None = None
        # The node may have fewer CPUs than three voters ask for.
        manifest = MANIFEST.read_text().replace("registry.example/ringraft", images.VOTER_IMAGE)
        manifest = manifest.replace("limits: {cpu", "requests: {cpu: 100m, memory: 256Mi}\n            limits: {cpu")
        (directory / "config/kubernetes").mkdir(parents=True)
        (directory / "config/kubernetes/voters.yaml").write_text(manifest)

    def forward_port(self) -> None:
        """Keep ``kubectl port-forward`` running. It exits when a connection to its Pod fails."""

        def listens():
            if self._forwarding is None or self._forwarding.poll() is not None:
                words = ["kubectl", "port-forward", VOTERS[0], str(PORT)]
                self._forwarding = subprocess.Popen(words, env=self.environment, stdout=subprocess.DEVNULL)
            return any(
                link.status == psutil.CONN_LISTEN for link in psutil.Process(self._forwarding.pid).net_connections()
            )

        eventually(listens)

    def close(self) -> None:
        if self._forwarding is not None:
            self._forwarding.kill()
            self._forwarding.wait()

    def deploy(self) -> None:
        """Follow the manual's page up to the pool."""
        self.run("bash", "-ec", code(PAGE, "bash")[0])
        self.forward_port()
        self.run("bash", "-ec", code(PAGE, "bash")[1])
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
        self.forward_port()
        return self.run("ringraft", *words, code=code)

    def read(self, path: str) -> dict:
        """Ask until there is a leader."""
        url = f"https://127.0.0.1:{PORT}"

        def ask():
            self.forward_port()
            answer = call(url, "GET", path, headers=self.headers, tls=self.tls)
            return answer.status < 500 and answer.ok()

        return eventually(ask, poll_s=2)

    def pool(self):
        return self.read("/pools/lab")

    def generation(self, loop):
        return self.read(f"/loop/status?id={loop}&consistency=linearizable")["generation"]


def kernel_settings() -> dict[str, str]:
    return {name: Path("/proc/sys", name).read_text() for name in kubelet.KERNEL_SETTINGS}


@contextlib.contextmanager
def kubernetes_site(directory: Path) -> Iterator[Site]:
    """Start the cluster with one node of four GPUs, or skip the test."""
    if reason := control_plane.missing() or kubelet.missing(directory):
        pytest.skip(f"the tests of Kubernetes cannot run: {reason}")
    for name in ("plane", "node"):
        (directory / name).mkdir()
    settings = kernel_settings()
    with contextlib.ExitStack() as stack:
        plane = stack.enter_context(control_plane.control_plane(directory / "plane"))
        try:
            node = stack.enter_context(kubelet.kubelet(plane, directory / "node"))
        except kubelet.Refused as refusal:
            pytest.skip(f"this machine refuses a kubelet in namespaces: {refusal}")
        path = f"/api/v1/nodes/{kubelet.NODE}"
        plane.call("PATCH", f"{path}/status", {"status": {"capacity": {kubelet.GPU: "4"}}})
        eventually(lambda: kubelet.GPU in plane.call("GET", path)["status"]["allocatable"], poll_s=0.5)
        yield Site(plane, node, directory)
    assert kernel_settings() == settings
