"""Tests failpoints in real processes: ``RINGRAFT_FAILPOINT`` kills a voter at the named point, and it restarts."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from tests import forking
from tests.integration.cluster import voter_process
from tests.node.processes import free_ports


def run_voter(directory: Path, failpoint: str) -> tuple[int, str]:
    """Run a single voter with a failpoint until it exits, and return its exit code and stderr."""
    ended = forking.run(
        "ringraft.cli.voter", "--node-id", "n1", "--bind", "127.0.0.1:0", "--data-dir", str(directory / "n1"),
        environment=forking.clean_environment() | {"RINGRAFT_FAILPOINT": failpoint},
    )  # fmt: skip
    return ended.returncode, ended.stderr


@pytest.mark.parametrize(
    "point", ["segment.rename.before", "vote.rename.after", "vote.sync.before", "mark.create.after"]
)
def test_a_voter_killed_at_its_first_start_starts_again(tmp_path: Path, point: str) -> None:
    code, _ = run_voter(tmp_path, f"{point}:1:kill")
    assert code == -signal.SIGKILL
    voter = voter_process(tmp_path, "n1", f"127.0.0.1:{free_ports(1)[0]}")
    voter.start()
    try:
        voter.wait_ready()
    finally:
        voter.kill()


def test_full_disk_stops_the_voter_with_a_message(tmp_path: Path) -> None:
    code, stderr = run_voter(tmp_path, "vote.write.before:1:enospc")
    assert code not in (0, -signal.SIGKILL)
    assert "No space left on device" in stderr


def test_unknown_failpoint_is_rejected(tmp_path: Path) -> None:
    code, stderr = run_voter(tmp_path, "vote.sing.before:1:kill")
    assert code == 2
    assert "RINGRAFT_FAILPOINT: there is no failpoint 'vote.sing.before'" in stderr
