"""A machine with only Python, behind a real NAT, installs from voters that were themselves installed from the wheel."""

from __future__ import annotations

import shutil
import subprocess
import sys
from contextlib import AsyncExitStack

import pytest

from chaos.live import namespaces
from ringraft.release import archives
from ringraft.tls.authority import write
from tests.forking import clean_environment
from tests.node.processes import ROOT, with_timers
from tests.relay.test_nat import PORT, VOTERS, NatNetwork
from tests.release.kit import BareMachine
from tests.tls.kit import CertificateDirectory

reason = namespaces.missing()
pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(bool(reason), reason=f"a real NAT: {reason}"),
]
SECRET = "a secret of the cluster"


@pytest.fixture
def site(tmp_path):
    """A directory with the unpacked wheel."""
    subprocess.run([sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", tmp_path], cwd=ROOT, check=True)
    shutil.unpack_archive(next(tmp_path.glob("*.whl")), tmp_path / "site", "zip")
    return tmp_path / "site"


async def test_the_line_works_behind_nat_while_a_voter_is_down(site, tmp_path):
    environment = clean_environment() | {
        "PYTHONPATH": str(site), "RINGRAFT_AUTH__SECRET": SECRET, "RINGRAFT_TOKEN": SECRET,
        "RINGRAFT_CA_FILE": "tls/ca.pem", "RINGRAFT_ADDR": ",".join(f"{host}:{PORT}" for host in VOTERS.values()),
    }  # fmt: skip
    async with AsyncExitStack() as stack:
        network = NatNetwork(tmp_path, stack)
        network.make()

        def start(host, module, *words):
            command = [*network.hosts[host].wrapper, sys.executable, "-m", module, *words]
            errors = stack.enter_context((tmp_path / f"{host}.err").open("a"))
            process = subprocess.Popen(
                command, cwd=tmp_path, env=environment, stdout=subprocess.PIPE, stderr=errors, text=True
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        def cli(*words):
            process = start("client", "ringraft", *words)
            out = process.communicate(timeout=400)[0]
            assert process.returncode == 0, (out, (tmp_path / "client.err").read_text())
            return out

        vault, voters = CertificateDirectory(tmp_path / "tls"), []
        peers = ",".join(f"{name}={host}:{PORT}" for name, host in VOTERS.items())
        for name, host in VOTERS.items():
            made = vault.authority.issue(name, [host], is_voter=True)
            for path, content in zip(vault.paths(name), (made.certificate, made.key), strict=True):
                write(path, content, is_secret=True)
            words = f"--node-id {name} --bind {host}:{PORT} --tls tls --peers {peers} --data-dir {name}".split()
            voters.append(start(name, "ringraft.cli.voter", *words, *with_timers(())))
        assert all(voter.stdout.readline() for voter in voters)
        line = cli("token", "create", "join", "--command", "--set", "worker.allow_code=true", "--timeout", "60")
        voters[0].kill()

        machine = BareMachine(tmp_path / "home", within=network.hosts["w1"].wrapper)
        stack.callback(machine.kill)
        machine.start(line).ready()
        (release,) = machine.releases()
        assert release.name.startswith(archives.describe().release_id), "a wheel and its checkout are one release"
        (tmp_path / "code").mkdir()
        (tmp_path / "code" / "job.py").write_text("import sys, ringraft.worker.task\nprint(sys.executable)\n")
        cli("run", "--id", "job", "--workdir", "code", "--wait", "--", "python3", "job.py")
        assert f"{machine.home}/bin/python3" in cli("work", "logs", "job")
        cli("work", "add", "selfplay", "board_type=hex5", "num_games=2", "--wait")
        assert await network.refused() == 0
        assert "action=worker_stopped" in machine.stop()
