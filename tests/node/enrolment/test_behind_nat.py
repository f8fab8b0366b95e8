"""A machine behind a real NAT joins three voters with TLS, and works without any inbound connection."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from contextlib import AsyncExitStack

import pytest

from chaos.live import namespaces
from ringraft.tls.authority import write
from tests.forking import clean_environment
from tests.node.processes import ROOT, with_timers
from tests.relay.test_nat import INSIDE, PORT, VOTERS, NatNetwork
from tests.tls.kit import CertificateDirectory

reason = namespaces.missing()
pytestmark = [pytest.mark.long, pytest.mark.skipif(bool(reason), reason=f"a real NAT: {reason}")]

JOB = """\
import os, pathlib, sys
saved = pathlib.Path(os.environ["RINGRAFT_CHECKPOINT_DIR"], "state")
if not saved.exists():
    saved.write_text(open("given").read())
    sys.exit(1)
print("resumed behind the NAT")
pathlib.Path(sys.argv[1], "made").write_text(saved.read_text())
"""


async def test_a_machine_behind_nat_joins_and_moves_code_files_checkpoints_and_output(tmp_path):
    environment = clean_environment() | {"PYTHONPATH": str(ROOT)}
    secret = {"RINGRAFT_AUTH__SECRET": "a secret of the cluster"}
    operator = {"RINGRAFT_TOKEN": secret["RINGRAFT_AUTH__SECRET"], "RINGRAFT_CA_FILE": "tls/ca.pem"}
    operator["RINGRAFT_ADDR"] = ",".join(f"{host}:{PORT}" for host in VOTERS.values())
    async with AsyncExitStack() as stack:
        network = NatNetwork(tmp_path, stack)
        network.make()

        def start(host, module, *words, **variables):
            command = [*network.hosts[host].wrapper, sys.executable, "-m", module, *words]
            errors = stack.enter_context((tmp_path / f"{host}.err").open("a"))
            process = subprocess.Popen(
                command, cwd=tmp_path, env=environment | variables, stdout=subprocess.PIPE, stderr=errors, text=True
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        def cli(*words):
            process = start("client", "ringraft", *words, **operator)
            out = process.communicate(timeout=200)[0]
            assert process.returncode == 0, (out, (tmp_path / "client.err").read_text())
            return out

        vault, voters = CertificateDirectory(tmp_path / "tls"), []
        peers = ",".join(f"{name}={host}:{PORT}" for name, host in VOTERS.items())
        for name, host in VOTERS.items():
            made = vault.authority.issue(name, [host], is_voter=True)
            for path, content in zip(vault.paths(name), (made.certificate, made.key), strict=True):
                write(path, content, is_secret=True)
            words = (
                "--node-id",
                name,
                "--bind",
                f"{host}:{PORT}",
                "--tls",
                "tls",
                "--peers",
                peers,
                "--data-dir",
                name,
            )
            voters.append(start(name, "ringraft.cli.voter", *words, *with_timers(()), **secret))
        assert all(voter.stdout.readline() for voter in voters)
        token = cli("token", "create", "join", "--timeout", "60")
        worker = start("w1", "ringraft.cli.worker", "--set", "worker.allow_code=true", RINGRAFT_JOIN_TOKEN=token)
        node_id = json.loads(worker.stdout.readline())["node_id"]
        voters[0].kill()

        (tmp_path / "code").mkdir()
        (tmp_path / "code" / "job.py").write_text(JOB)
        (tmp_path / "given").write_text(given := os.urandom(300_000).hex())
        cli("run", "--id", "job", "--workdir", "code", "--input", "given", "--max-attempts", "2", "--download", "got",
            "--", sys.executable, "job.py", "{out}")  # fmt: skip
        assert [path.read_text() for path in (tmp_path / "got").rglob("made")] == [given]
        assert "resumed behind the NAT" in cli("work", "logs", "job")
        assert json.loads(cli("api", f"/relay/to/{node_id}/health"))["node_id"] == node_id
        assert f"{INSIDE}.2:" in cli("node", "list", "--json")
        assert await network.refused() == 0
        assert not list(tmp_path.glob("data/joined/*/*.key"))
        doctor = start("client", "ringraft", "doctor", "--no-node", **operator).communicate(timeout=200)[0]
        assert f"{node_id} answers through the relay" in doctor and f"{INSIDE}.2" not in doctor
