"""``bin/p2p_orchestrator.py``: ``ringraft node``, except that a node without peers also runs work."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest
from click.testing import CliRunner

from ringraft.cli.cluster.node import node
from tests.node.processes import free_ports
from tests.waiting import HANG_S

SCRIPT = Path(__file__).parents[2] / "bin" / "p2p_orchestrator.py"
PEERS = "my-node=127.0.0.1:1,b=127.0.0.1:2,c=127.0.0.1:3"


@pytest.mark.parametrize(
    ("flags", "roles"),
    [
        ([], ("voter", "worker")),
        (["--voter"], ("voter", "worker")),
        (["--set", "node.roles=voter"], ("voter",)),
        (["--voter", "--peers", PEERS], ("voter",)),
        (["--join", "127.0.0.1:1"], ("worker",)),
    ],
)
def test_only_a_node_without_peers_is_given_work_too(flags, roles, monkeypatch, tmp_path):
    started = []
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("signal.signal", lambda *_: None)
    monkeypatch.setattr("ringraft.node.run.run", started.append)
    CliRunner().invoke(node, ["--work-when-alone", "--node-id", "my-node", *flags], catch_exceptions=False)
    assert [settings.node.roles for settings in started] == [roles]


def test_started_alone_it_completes_a_selfplay_request(tmp_path):
    pytest.importorskip("pyspiel")
    (port,) = free_ports(1)
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("RINGRAFT_", "P2P_"))}
    command = [sys.executable, SCRIPT, "--node-id", "my-node", "--port", str(port), "--voter"]
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def call(path, body=None):
        request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", body, {"Content-Type": "application/json"})
        with opener.open(request, timeout=HANG_S) as answer:
            return json.load(answer)

    with subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline()
            added = call("/work/add", b'{"work_type":"selfplay","board_type":"hex8","num_players":2,"num_games":2}')
            assert call(f"/work/item/{added['work_id']}?wait_s=60")["state"] == "COMPLETED"
        finally:
            process.terminate()
