"""A real Slurm cluster of one node with a login node, in namespaces of its own.

The test's thread joins its network, which has only loopback. Its processes have their own mounts, so that root's home
is a temporary directory, and their own process ids, so that all of them end together.
"""

from __future__ import annotations

import contextlib
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from chaos.live import namespaces
from tests.waiting import HANG_S, eventually

PATH = f"{os.environ['PATH']}:/usr/sbin"
PROGRAMS = {
    "slurmctld": "slurmctld", "slurmd": "slurmd", "sbatch": "slurm-client", "munged": "munge", "sshd": "openssh-server",
    "ssh": "openssh-client", "unshare": "util-linux",
}  # fmt: skip
LOGIN = "root@127.0.0.1:2222"

CONFIGURATION = """\
ClusterName=test
SlurmctldHost=localhost(127.0.0.1)
MinJobAge=86400
SlurmUser=root
AuthType=auth/munge
AuthInfo=socket={folder}/munge.socket
StateSaveLocation={folder}/state
SlurmdSpoolDir={folder}/spool
SlurmctldPidFile={folder}/slurmctld.pid
SlurmdPidFile={folder}/slurmd.pid
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
MpiDefault=none
MailProg=/bin/true
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU_Memory
SlurmdParameters=config_overrides
SchedulerParameters=batch_sched_delay=0,sched_interval=1,sched_min_interval=0
CommunicationParameters=NoInAddrAny
ReturnToService=2
DefMemPerCPU=1024
GresTypes=gpu
NodeName=node1 NodeHostname=localhost NodeAddr=127.0.0.1 CPUs=8 RealMemory=16384 Gres=gpu:rtx_4090:2
PartitionName=gpu Nodes=node1 Default=YES MaxTime=60 State=UP
"""

DAEMONS = """\
set -e
mount --bind passwd /etc/passwd
hostname localhost
mkdir -p /run/sshd
munged -F -f --socket="$PWD/munge.socket" --key-file="$PWD/munge.key" --pid-file="$PWD/pid" --seed-file=seed &
until [ -S munge.socket ]; do sleep 0.05; done
slurmctld -D &
slurmd -D -N node1 &
"$(command -v sshd)" -D -e -f "$PWD/sshd_config" &
wait
"""


class Site:
    """``folder/home`` is the home directory of jobs and logins, and ``folder/scratch`` their ``TMPDIR``."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.home, self.scratch = folder, folder / "home", folder / "scratch"
        self.environment = {"SLURM_CONF": str(folder / "slurm.conf"), "PATH": f"{folder}/bin:{PATH}"}
        """What a leader needs in order to use it."""

    def run(self, *words: str) -> str:
        done = subprocess.run(words, capture_output=True, text=True, env=self.environment, timeout=HANG_S, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def jobs(self) -> list[str]:
        return self.run("squeue", "--noheader", "--format=%i").split()

    def logs(self) -> str:
        return "\n".join(f"{path}:\n{path.read_text()[-3000:]}" for path in sorted(self.folder.rglob("*.log")))

    def export(self, **variables: str) -> None:
        """Add variables to the profile that jobs read."""
        with (self.home / ".profile").open("a") as profile:
            profile.writelines(f"export {name}={shlex.quote(value)}\n" for name, value in variables.items())

    def write_files(self) -> None:
        folder = self.folder
        for name in ("home", "scratch", "state", "spool", "bin"):
            (folder / name).mkdir()
        for name in ("id", "host_key"):
            self.run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(folder / name))
        others = [line for line in Path("/etc/passwd").read_text().splitlines() if not line.startswith("root:")]
        files = {
            "slurm.conf": CONFIGURATION.format(folder=folder),
            "gres.conf": "Name=gpu Type=rtx_4090 File=/dev/null\nName=gpu Type=rtx_4090 File=/dev/zero\n",
            "munge.key": os.urandom(64).hex(),
            "passwd": "\n".join([f"root:x:0:0:root:{self.home}:/bin/bash", *others, ""]),
            "sshd_config": (
                f"ListenAddress 127.0.0.1:2222\nHostKey {folder}/host_key\nAuthorizedKeysFile {folder}/id.pub\n"
                f"PidFile none\nStrictModes no\nUsePAM no\nPasswordAuthentication no\n"
                f"SetEnv SLURM_CONF={folder}/slurm.conf\n"
            ),
            "known_hosts": f"[127.0.0.1]:2222 {(folder / 'host_key.pub').read_text()}",
            "ssh_config": f"IdentityFile {folder}/id\nIdentitiesOnly yes\nUserKnownHostsFile {folder}/known_hosts\n",
            # ssh finds its configuration by the user's real home directory.
            "bin/ssh": f'#!/bin/sh\nexec {shutil.which("ssh")} -F {folder}/ssh_config "$@"\n',
        }
        for name, text in files.items():
            (folder / name).write_text(text)
        (folder / "munge.key").chmod(0o600)
        (folder / "bin/ssh").chmod(0o755)
        path = f"{Path(sys.executable).parent}:{PATH}"
        self.export(PATH=path, TMPDIR=str(self.scratch))


@contextlib.contextmanager
def slurm_site() -> Iterator[Site]:
    """Start the cluster, or skip the test."""
    for program, package in PROGRAMS.items():
        if shutil.which(program, path=PATH) is None:
            pytest.skip(f"Slurm's tests need {program} (Debian: {package})")
    if reason := namespaces.missing():
        pytest.skip(f"Slurm's tests run in a namespace, and {reason}")
    with contextlib.ExitStack() as stack:
        # A socket's path must be short.
        site = Site(Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="slurm-"))))
        site.folder.chmod(0o755)
        network = stack.enter_context(contextlib.closing(namespaces.Namespace()))
        # Slurm resolves addresses only of a kind that the machine has beside 127.0.0.1.
        network.ip(["link set lo up", "address add 10.204.0.1/32 dev lo"])
        outside = namespaces.own_namespace()
        stack.callback(os.close, outside)
        network.enter()
        stack.callback(namespaces.set_namespace, outside)
        site.write_files()
        with (site.folder / "daemons.log").open("w") as log:
            daemons = subprocess.Popen(
                ["unshare", "--mount-proc", "--uts", "--pid", "--kill-child", "sh", "-c", DAEMONS],
                cwd=site.folder, env=site.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            )  # fmt: skip
        stack.callback(_end, daemons)
        try:
            eventually(lambda: "slurmd started" in (site.folder / "daemons.log").read_text())
            eventually(lambda: site.run("sinfo", "--noheader", "--format=%t").strip() == "idle")
            yield site
        finally:
            print(site.logs())


def _end(daemons: subprocess.Popen[bytes]) -> None:
    """``unshare`` outlives its child, and that child outlives all other processes of its namespace."""
    for child in psutil.Process(daemons.pid).children():
        child.kill()
    daemons.wait(HANG_S)
