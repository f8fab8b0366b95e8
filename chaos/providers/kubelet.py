"""A real kubelet with containerd, as the one node of a control plane. It changes no setting of the machine.

It runs in the control plane's network, and in mount, pid, uts, ipc and cgroup namespaces of its own. The root of its
control groups is a new group below this process's, which is removed at the end.
"""

from __future__ import annotations

import contextlib
import json
import os
import secrets
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from chaos.providers import driver, images
from chaos.providers.cluster_dns import DOMAIN, cluster_dns
from chaos.providers.control_plane import BRIDGE, HOST, INSTALLED, NETWORK, SERVICES, WAIT_S, ControlPlane, program
from ringraft.worker.machine.container import own_folders

NODE, GPU = "node1", "nvidia.com/gpu"
RUNTIME: Final = INSTALLED.parents[1] / "containerd/usr"
"""Debian's packages, unpacked, so that no service is installed."""
CONTROLLERS: Final = ("blkio", "cpu", "cpuacct", "cpuset", "devices", "freezer", "memory", "pids")
FREE_BYTES_MIN: Final = 16 << 30
"""For the images and one full Pod, above the tenth of the disk that workers leave free."""
KERNEL_SETTINGS: Final = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}
"""A kubelet would write these. This one only checks them, and is shown plain files with the values that it expects."""
UNSHARE: Final = "unshare --mount --propagation=private --pid --uts --ipc --cgroup --fork --kill-child --mount-proc"
ISOLATE: Final = """\
mkdir lib log
mount --no-mtab -t tmpfs tmpfs /run
mount --bind lib /var/lib
mount --bind log /var/log
mount --bind /dev/null /dev/kmsg
for name in {settings}; do mount --bind settings/$name /proc/sys/$name; done
umount --recursive /sys/fs/cgroup
mount -t tmpfs tmpfs /sys/fs/cgroup
for names in {hierarchies}; do
    mkdir /sys/fs/cgroup/${{names#name=}}
    mount -t cgroup -o $names cgroup /sys/fs/cgroup/${{names#name=}}
    mkdir /sys/fs/cgroup/${{names#name=}}/pods
done
touch isolated
"""
START: Final = f"""\
containerd --config containerd.toml &
until ctr version >/dev/null 2>&1; do kill -0 $!; sleep 0.2; done
ctr --namespace k8s.io images import images.tar
rm images.tar
"$KUBELET" --config=kubelet.json --kubeconfig="$KUBECONFIG" --hostname-override={NODE} --node-ip={HOST} &
wait $!
"""
CONTAINERD: Final = """\
version = 2
disabled_plugins = [
  "io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.btrfs",
  "io.containerd.snapshotter.v1.devmapper", "io.containerd.snapshotter.v1.zfs",
]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause}"
restrict_oom_score_adj = true
disable_hugetlb_controller = true
disable_apparmor = true
cni = {{bin_dir = "{runtime}/lib/cni", conf_dir = "{directory}/cni"}}
"""


class Refused(Exception):
    """The machine does not allow the kubelet's isolation."""


def missing(directory: Path) -> str:
    """Return the reason that no kubelet can run here, or ""."""
    if program("kubelet") is None:
        return "kubelet is missing (conda-forge: kubernetes-server)"
    if not (RUNTIME / "bin/containerd").exists():
        return f"containerd is missing in {RUNTIME}; .ci/run kubernetes unpacks it there"
    if driver.COMPILER is None:
        return "cc is missing"
    if lacking := sorted(set(CONTROLLERS) - set(own_folders())):
        return f"cgroup v1 has no {', '.join(lacking)} here, and v2 would need a change to the machine's own groups"
    disk = shutil.disk_usage(directory)
    if disk.free < disk.total / 10 + FREE_BYTES_MIN:
        return f"{directory} needs {FREE_BYTES_MIN >> 30} GiB and a tenth of its disk free"
    return ""


class Kubelet:
    """What a test does on the node itself."""

    def __init__(self, directory: Path, groups: Mapping[str, Path]) -> None:
        self.directory, self._groups = directory, groups

    def kill(self, pod: Mapping[str, Any]) -> None:
        """Kill all processes of a Pod's first container."""
        container_id = pod["status"]["containerStatuses"][0]["containerID"].rpartition("/")[2]
        [group] = self._groups["pids"].rglob(container_id)
        for pid in (group / "cgroup.procs").read_text().split():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)

    def make_volume(self, name: str) -> str:
        """Create a directory that only root may write to, and return its path on the node."""
        (self.directory / "lib" / name).mkdir()
        return f"/var/lib/{name}"

    def logs(self) -> str:
        paths = sorted(self.directory.glob("log/pods/*/*/*.log"))
        return "\n".join(f"{path}:\n{path.read_text()[-2500:]}" for path in paths)


def _configure(directory: Path) -> None:
    kubelet = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "address": HOST,
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"},
        "protectKernelDefaults": True,
        "oomScoreAdj": max(0, int(Path("/proc/self/oom_score_adj").read_text())),
        "cgroupDriver": "cgroupfs",
        "cgroupRoot": "/pods",
        "failSwapOn": False,
        "makeIPTablesUtilChains": False,
        "hairpinMode": "none",
        "imageGCHighThresholdPercent": 100,
        "imageGCLowThresholdPercent": 99,
        "evictionHard": {"nodefs.available": "10%"},
        "volumeStatsAggPeriod": "5s",
        "volumePluginDir": "/var/lib/volume-plugins",
        "clusterDNS": [HOST],
        "clusterDomain": DOMAIN,
        "resolvConf": "",
    }
    addresses = {"type": "host-local", "subnet": f"{NETWORK}.0/24", "routes": [{"dst": f"{SERVICES}.0/24", "gw": HOST}]}
    network = {"cniVersion": "0.4.0", "name": BRIDGE, "type": "bridge", "bridge": BRIDGE, "ipam": addresses}
    files = {
        "kubelet.json": json.dumps(kubelet),
        "cni/pods.conf": json.dumps(network),
        "containerd.toml": CONTAINERD.format(pause=images.PAUSE_IMAGE, runtime=RUNTIME, directory=directory),
        **{f"settings/{name}": f"{value}\n" for name, value in KERNEL_SETTINGS.items()},
    }
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


def _make_groups(stack: contextlib.ExitStack) -> dict[str, Path]:
    """Create a group in each hierarchy of cgroup v1, and return them by controller. Raises Refused."""
    name = f"ringraft-kubelet-{secrets.token_hex(4)}"
    groups = {controller: folder / name for controller, folder in own_folders().items() if controller}
    try:
        for group in set(groups.values()):
            group.mkdir()
            stack.callback(_remove_group, group)
        for file in ("cpuset.cpus", "cpuset.mems"):
            (groups["cpuset"] / file).write_text((groups["cpuset"].parent / file).read_text())
        (groups["cpuset"] / "cgroup.clone_children").write_text("1")
    except OSError as error:
        raise Refused(f"no control group can be created: {error}") from None
    return groups


def _remove_group(group: Path) -> None:
    """The processes of a pid namespace end a little after its first one. Raises OSError."""
    end_s = time.monotonic() + WAIT_S
    while group.exists():
        try:
            for folder, _, _ in os.walk(group, topdown=False):
                os.rmdir(folder)
        except OSError:
            if time.monotonic() > end_s:
                raise
            time.sleep(0.1)


def _start(plane: ControlPlane, directory: Path, groups: Mapping[str, Path]) -> subprocess.Popen[bytes]:
    hierarchies = [line.split(":")[1] for line in Path("/proc/self/cgroup").read_text().splitlines()]
    isolate = ISOLATE.format(settings=" ".join(KERNEL_SETTINGS), hierarchies=" ".join(hierarchies))
    (directory / "node.sh").write_text(isolate + START)
    enter = f'for group; do echo $$ > "$group/cgroup.procs"; done; exec {UNSHARE} sh -e node.sh'
    variables = {
        "PATH": f"{RUNTIME}/bin:{RUNTIME}/sbin:/usr/bin:/usr/sbin:/bin:/sbin",
        "KUBELET": str(program("kubelet")),
        "KUBECONFIG": str(plane.kubeconfig("kubelet", plane.token)),
    }
    with (plane.directory / "kubelet.log").open("wb") as log:
        return subprocess.Popen(
            [*plane.network.wrapper, "setpriv", "--pdeathsig=KILL", "sh", "-ec", enter, "sh", *set(groups.values())],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            cwd=directory,
            env=variables,
            umask=0o022,
        )


@contextlib.contextmanager
def kubelet(plane: ControlPlane, directory: Path) -> Iterator[Kubelet]:
    """Run the node, with the images of ``images.py``. Raises Refused, TimeoutError."""
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, directory / "lib", ignore_errors=True)
        groups = _make_groups(stack)
        _configure(directory)
        images.build(directory)
        stack.enter_context(cluster_dns(plane))
        process = plane.processes["kubelet"] = _start(plane, directory, groups)
        stack.callback(process.wait)
        stack.callback(process.kill)
        try:
            plane.wait_for(f"/api/v1/nodes/{NODE}")
        except TimeoutError:
            if not (directory / "isolated").exists():
                raise Refused((plane.directory / "kubelet.log").read_text().strip()) from None
            raise
        yield Kubelet(directory, groups)
