"""A voter starts without the libraries that it does not use, and refuses one that it cannot use."""

import os
import subprocess
import sys

import pytest

from tests.integration.cluster import clean_environment
from tests.node.processes import ROOT, free_ports
from tests.waiting import HANG_S


def start_voter(tmp_path, *flags):
    """Start a voter that finds the packages in ``tmp_path`` first, and stop it. Return its first line and stderr."""
    rest, swim = free_ports(2)
    command = [sys.executable, "-m", "ringraft.cli.voter", "--node-id", "n1", "--bind", f"127.0.0.1:{rest}", *flags]
    command += ["--data-dir", "data", "--set", f"membership.swim_bind=127.0.0.1:{swim}"]
    environment = clean_environment() | {"PYTHONPATH": f"{tmp_path}{os.pathsep}{ROOT}"}
    with (
        (tmp_path / "log").open("w") as log,
        subprocess.Popen(
            command, cwd=tmp_path, env=environment, text=True, stdout=subprocess.PIPE, stderr=log
        ) as voter,
    ):
        try:
            if not (line := voter.stdout.readline()):
                assert voter.wait(HANG_S) == 2
        finally:
            voter.kill()
    return line, (tmp_path / "log").read_text()


@pytest.mark.parametrize("mode", ["http", "swim"])
def test_only_swim_needs_kinship(tmp_path, mode):
    (tmp_path / "kinship.py").write_text("raise ImportError('built for another machine')")
    line, log = start_voter(tmp_path, "--set", f"membership.mode={mode}")
    assert ('"ready"' in line) == (mode == "http"), log
    assert ("kinship" in log and "built for another machine" in log) == (mode == "swim")
    assert "Traceback" not in log
