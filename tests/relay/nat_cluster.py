"""Three voters with TLS on a ``NatNetwork``, and commands on its hosts, each a process as a user would start it."""

from __future__ import annotations

import subprocess
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from chaos.live import namespaces
from ringraft.tls.authority import write
from tests.forking import clean_environment
from tests.node.processes import ROOT, with_timers
from tests.relay.test_nat import PORT, VOTERS, NatNetwork
from tests.tls.kit import CertificateDirectory

_REASON = namespaces.missing()
NEEDS_NAT = pytest.mark.skipif(bool(_REASON), reason=f"a real NAT: {_REASON}")
SECRET = "a secret of the cluster"
OPERATOR = {
    "RINGRAFT_TOKEN": SECRET, "RINGRAFT_CA_FILE": "tls/ca.pem",
    "RINGRAFT_ADDR": ",".join(f"{host}:{PORT}" for host in VOTERS.values()),
}  # fmt: skip
COMMAND_S = 400


class NatCluster:
    """Runs the package in ``site``. ``stack`` ends the processes and removes the network."""

    def __init__(self, folder: Path, stack: AsyncExitStack, site: Path = ROOT) -> None:
        self._folder, self._stack = folder, stack
        self._environment = clean_environment() | {"PYTHONPATH": str(site)}
        self.network = NatNetwork(folder, stack)
        self.network.make()
        vault, self.voters = CertificateDirectory(folder / "tls"), []
        peers = ",".join(f"{name}={host}:{PORT}" for name, host in VOTERS.items())
        for name, host in VOTERS.items():
            made = vault.authority.issue(name, [host], is_voter=True)
            for path, content in zip(vault.paths(name), (made.certificate, made.key), strict=True):
                write(path, content, is_secret=True)
            words = f"--node-id {name} --bind {host}:{PORT} --tls tls --peers {peers} --data-dir {name}".split()
            voter = self.start(name, "ringraft.cli.voter", *words, *with_timers(()), RINGRAFT_AUTH__SECRET=SECRET)
            self.voters.append(voter)
        assert all(voter.stdout.readline() for voter in self.voters)

    def start(self, host: str, module: str, *words: str, **variables: str) -> subprocess.Popen[str]:
        command = [*self.network.hosts[host].wrapper, sys.executable, "-m", module, *words]
        errors = self._stack.enter_context((self._folder / f"{host}.err").open("a"))
        environment = self._environment | variables
        process = subprocess.Popen(
            command, cwd=self._folder, env=environment, stdout=subprocess.PIPE, stderr=errors, text=True
        )
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def cli(self, *words: str, check: bool = True) -> str:
        """Run a command as the operator, and return its stdout."""
        process = self.start("client", "ringraft", *words, **OPERATOR)
        out = process.communicate(timeout=COMMAND_S)[0]
        assert process.returncode == 0 or not check, (out, (self._folder / "client.err").read_text())
        return out
