"""Machines that joined with a token run a gang. They share a private network, and reach the voters through a NAT."""

from __future__ import annotations

import sys
from contextlib import AsyncExitStack

import pytest

from tests.node.processes import ROOT
from tests.relay.nat_cluster import NEEDS_NAT, NatCluster
from tests.relay.test_nat import INSIDE

pytestmark = [pytest.mark.long, pytest.mark.timeout(900), NEEDS_NAT]

JOB = """\
import os, pathlib, socket, sys
rank, master = os.environ["RANK"], (os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"]))
saved = pathlib.Path(os.environ["RINGRAFT_CHECKPOINT_DIR"])
restored = sorted(path.name for path in saved.glob("rank*"))
(saved / f"rank{rank}").write_text("state")
if rank == "0":
    link, (other, _) = socket.create_server(master).accept()
    link.recv(1)
    pathlib.Path(sys.argv[1], "made").write_text(" ".join([*sorted([master[0], other]), *restored]))
    sys.exit(0 if restored else 1)
print("rank 1 has", *restored, flush=True)
while (link := socket.socket()).connect_ex(master):
    link.close()
link.send(b"x")
link.recv(1)
sys.exit(0 if restored else 1)
"""


@pytest.fixture
async def cluster(tmp_path):
    async with AsyncExitStack() as stack:
        cluster = NatCluster(tmp_path, stack)
        cluster.network.add_inside("w2", 3)
        token = cluster.cli("token", "create", "join", "--timeout", "60")
        words = ("ringraft.cli.worker", "--set", "worker.allow_code=true", "--data-dir")
        workers = [cluster.start(name, *words, name, RINGRAFT_JOIN_TOKEN=token) for name in ("w1", "w2")]
        assert all(worker.stdout.readline() for worker in workers)
        yield cluster


async def test_the_members_meet_and_resume_from_each_others_checkpoints(cluster, tmp_path):
    (tmp_path / "code").mkdir()
    (tmp_path / "code" / "job.py").write_text(JOB)
    cluster.cli("run", "--id", "job", "--nodes", "2", "--workdir", "code", "--max-attempts", "2", "--grace-s", "5",
                "--download", "got", "--", sys.executable, "job.py", "{out}")  # fmt: skip
    made = {str(path.relative_to(tmp_path / "got")): path.read_text() for path in (tmp_path / "got").rglob("made")}
    assert made == {"made": f"{INSIDE}.2 {INSIDE}.3 rank0 rank1", "earlier/made": f"{INSIDE}.2 {INSIDE}.3"}
    assert "rank 1 has rank0 rank1" in cluster.cli("work", "logs", "job", "--rank", "1")
    assert await cluster.network.refused() == 0


@pytest.mark.parametrize(
    ("launcher", "expected"), [((), 3), (("-m", "torch.distributed.run", "--nproc-per-node", "2"), 10)]
)
def test_the_example_sums_over_both_machines(torch_python, cluster, launcher, expected):
    words = ("--nodes", "2", "--workdir", str(ROOT / "examples" / "sweep"), "--max-attempts", "1", "--follow")
    out = cluster.cli("run", *words, "--", torch_python, *launcher, "allreduce.py")
    assert f'"sum": {expected}}}' in out
