"""``ringraft node`` and ``ringraft-voter``: starting a node, and the errors that prevent a start."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path

import pytest

from ringraft.cli.cluster.node import voter
from ringraft.cli.main import _run, ringraft
from tests.cli.kit import run, stop_process


def test_the_legacy_command_line_starts_a_single_node_cluster(
    single_node: tuple[subprocess.Popen[str], str], tmp_path: Path
) -> None:
    process, address = single_node
    added = run(tmp_path, "work", "add", "selfplay", "board_type=hex8", "num_games=10", "--addr", address)
    assert added.returncode == 0, added.stderr
    listed = run(tmp_path, "work", "list", "-q", "--addr", address)
    assert listed.stdout == added.stdout
    seen = run(tmp_path, "status", "--json", "--addr", address)
    assert (seen.returncode, json.loads(seen.stdout)["status"]["leader_id"]) == (0, "my-node")
    assert stop_process(process) == 0


def test_second_node_on_the_same_port_or_directory_is_refused(
    single_node: tuple[subprocess.Popen[str], str], tmp_path: Path
) -> None:
    _, address = single_node
    port = address.rpartition(":")[2]
    taken = run(tmp_path, "node", "--node-id", "other", "--port", port, "--data-dir", str(tmp_path / "other"))
    assert (taken.returncode, taken.stdout) == (2, "")
    assert port in taken.stderr
    same = run(tmp_path, "node", "--node-id", "my-node", "--port", "0")
    assert (same.returncode, same.stdout) == (2, "")
    assert "data/p2p" in same.stderr


def test_invalid_settings_are_listed_and_exit_2(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    words = ["ringraft", "node", "--config", os.devnull, "--set", "raft.hartbeat_ms=1", "--set", "stream.window=0"]
    monkeypatch.setattr("sys.argv", words)
    assert _run(ringraft, "ringraft") == 2
    stderr = capsys.readouterr().err
    assert "2 settings are wrong" in stderr
    assert "did you mean raft.heartbeat_ms?" in stderr


def test_voter_outside_its_peers_is_refused(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    words = ["ringraft-voter", "--config", os.devnull, "--node-id", "n9", "--peers", "n1=127.0.0.1:1,n2=127.0.0.1:2"]
    monkeypatch.setattr("sys.argv", words)
    assert _run(voter, "ringraft-voter") == 2
    assert "n9 is not among the voters (n1, n2)" in capsys.readouterr().err


def test_setting_given_twice_is_refused(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    words = ["ringraft", "node", "--config", os.devnull, "--node-id", "a", "--set", "node.node_id=b"]
    monkeypatch.setattr("sys.argv", words)
    assert _run(ringraft, "ringraft") == 2
    assert "node.node_id is set twice" in capsys.readouterr().err
