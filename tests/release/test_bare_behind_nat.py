"""A machine with only Python, behind a real NAT, installs from voters that were themselves installed from the wheel."""

from __future__ import annotations

import shutil
import subprocess
import sys
from contextlib import AsyncExitStack

import pytest

from ringraft.release import archives
from tests.node.processes import ROOT
from tests.relay.nat_cluster import NEEDS_NAT, NatCluster
from tests.release.kit import BareMachine

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800), NEEDS_NAT]


@pytest.fixture
def site(tmp_path):
    """A directory with the unpacked wheel."""
    subprocess.run([sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", tmp_path], cwd=ROOT, check=True)
    shutil.unpack_archive(next(tmp_path.glob("*.whl")), tmp_path / "site", "zip")
    return tmp_path / "site"


async def test_the_line_works_behind_nat_while_a_voter_is_down(site, tmp_path):
    async with AsyncExitStack() as stack:
        cluster = NatCluster(tmp_path, stack, site)
        cli, network = cluster.cli, cluster.network
        line = cli("token", "create", "join", "--command", "--set", "worker.allow_code=true", "--timeout", "60")
        cluster.voters[0].kill()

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
