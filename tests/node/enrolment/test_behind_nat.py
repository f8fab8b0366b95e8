"""A machine behind a real NAT joins three voters with TLS, and works without any inbound connection."""

from __future__ import annotations

import json
import os
import sys
from contextlib import AsyncExitStack

import pytest

from tests.relay.nat_cluster import NEEDS_NAT, NatCluster
from tests.relay.test_nat import INSIDE

pytestmark = [pytest.mark.long, NEEDS_NAT]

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
    async with AsyncExitStack() as stack:
        cluster = NatCluster(tmp_path, stack)
        cli, start = cluster.cli, cluster.start
        token = cli("token", "create", "join", "--timeout", "60")
        worker = start("w1", "ringraft.cli.worker", "--set", "worker.allow_code=true", RINGRAFT_JOIN_TOKEN=token)
        node_id = json.loads(worker.stdout.readline())["node_id"]
        cluster.voters[0].kill()

        (tmp_path / "code").mkdir()
        (tmp_path / "code" / "job.py").write_text(JOB)
        (tmp_path / "given").write_text(given := os.urandom(300_000).hex())
        cli("run", "--id", "job", "--workdir", "code", "--input", "given", "--max-attempts", "2", "--download", "got",
            "--", sys.executable, "job.py", "{out}")  # fmt: skip
        assert [path.read_text() for path in (tmp_path / "got").rglob("made")] == [given]
        assert "resumed behind the NAT" in cli("work", "logs", "job")
        assert json.loads(cli("api", f"/relay/to/{node_id}/health"))["node_id"] == node_id
        assert f"{INSIDE}.2:" in cli("node", "list", "--json")
        assert await cluster.network.refused() == 0
        assert not list(tmp_path.glob("data/joined/*/*.key"))
        doctor = cli("doctor", "--no-node", check=False)
        assert f"{node_id} answers through the relay" in doctor and f"{INSIDE}.2" not in doctor
