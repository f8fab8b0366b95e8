"""Three voters with TLS on a ``NatNetwork``, and commands on its hosts, each a process as a user would start it."""

from __future__ import annotations

import subprocess
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from chaos.live import namespaces
from chaos.live.object_store import BUCKET, CREDENTIALS, seaweedfs
from ringraft.tls.authority import write
from tests.forking import clean_environment
from tests.node.processes import ROOT, with_timers
from tests.relay.test_nat import PORT, SWITCH, VOTERS, NatNetwork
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

    def __init__(self, folder: Path, stack: AsyncExitStack, site: Path = ROOT, *, has_store: bool = False) -> None:
        self._folder, self._stack = folder, stack
        self._environment = clean_environment() | {"PYTHONPATH": str(site)}
        self.network = NatNetwork(folder, stack)
        self.network.make()
        settings = self._start_store() if has_store else {}
        vault, self.voters = CertificateDirectory(folder / "tls"), []
        peers = ",".join(f"{name}={host}:{PORT}" for name, host in VOTERS.items())
        for name, host in VOTERS.items():
            made = vault.authority.issue(name, [host], is_voter=True)
            for path, content in zip(vault.paths(name), (made.certificate, made.key), strict=True):
                write(path, content, is_secret=True)
            words = f"--node-id {name} --bind {host}:{PORT} --tls tls --peers {peers} --data-dir {name}".split()
            voter = self.start(
                name, "ringraft.cli.voter", *words, *with_timers(()), RINGRAFT_AUTH__SECRET=SECRET, **settings
            )
            self.voters.append(voter)
        assert all(voter.stdout.readline() for voter in self.voters)

    def _start_store(self) -> dict[str, str]:
        """Run an S3 server on the operator's host, and return the voters' settings for it."""
        host, endpoints = self.network.hosts["client"], []
        host.do(lambda: endpoints.append(self._stack.enter_context(seaweedfs(self._folder / "weed"))))
        address = endpoints[0].removeprefix("http://")
        host.run("sysctl", "-qw", "net.ipv4.conf.eth0.route_localnet=1")
        rule = f"ip daddr {SWITCH}.250 tcp dport {address.partition(':')[2]} dnat to {address}"
        chains = (
            f"chain {hook} {{ type nat hook {hook} priority -100; {rule}; }}" for hook in ("prerouting", "output")
        )
        host.run("nft", "-f", "-", given="table ip store {\n" + "\n".join(chains) + "\n}\n")
        endpoint = endpoints[0].replace("127.0.0.1", f"{SWITCH}.250")
        return CREDENTIALS | {"RINGRAFT_DATA__STORE": f"s3://{BUCKET}/p", "RINGRAFT_DATA__STORE_ENDPOINT": endpoint}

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
