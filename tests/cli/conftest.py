"""Fixtures that run the command line in-process, and a cluster of one voter and one worker per test file."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ringraft.cli.main import _run, ringraft
from tests.cli.kit import Command, CommandResult, start_process, stop_process
from tests.integration.cluster import Cluster
from tests.node.processes import free_ports

VERBOSE_PROGRAM = """
import json, os, time
seen = json.load(open(os.environ["RINGRAFT_ITEM_FILE"]))["config"]["seen"]
for i in range(30_000):
    print(i, 'x' * 40)
    while i % 10_000 == 9_999 and not os.path.exists(f"{seen}/{i}"):
        time.sleep(0.01)
"""
"""A program that prints 1.4 MiB, which is more than the cluster stores of an attempt's output.

After each third it waits for the reader, who would otherwise miss lines on a slow machine.
"""

EXECUTORS = {
    "t-verbose": {"command": [sys.executable, "-uc", VERBOSE_PROGRAM]},
    "t-echo": {"command": [sys.executable, "-c", "print('done')"]},
}


@pytest.fixture(scope="module")
def live_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("cluster"), voters=1)
    try:
        cluster.start()
        cluster.worker("w1", "--set", f"worker.executors={json.dumps(EXECUTORS)}")
        yield cluster
    finally:
        cluster.close()


@pytest.fixture
def run_at(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path) -> Command:
    """Run ``ringraft`` in this process: ``run_at(address, "work", "list")`` returns exit code, stdout and stderr."""

    def call(address: str | None, *words: str) -> CommandResult:
        if address is not None:
            monkeypatch.setenv("RINGRAFT_ADDR", address.removeprefix("http://"))
        monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "home"))
        monkeypatch.setattr("sys.argv", ["ringraft", *words])
        code = _run(ringraft, "ringraft")
        out, err = capsys.readouterr()
        return int(code), out, err

    return call


@pytest.fixture
def live(live_cluster: Cluster, run_at: Command) -> Command:
    """Run ``ringraft`` in this process against the test file's cluster. Returns the exit code, stdout and stderr."""
    return lambda *words: run_at(live_cluster.nodes["n1"].url, *words)


@pytest.fixture
def single_node(tmp_path: Path) -> Iterator[tuple[subprocess.Popen[str], str]]:
    process = start_process(tmp_path, "node", "--node-id", "my-node", "--port", str(free_ports(1)[0]), "--voter")
    assert process.stdout is not None
    ready = json.loads(process.stdout.readline())
    assert ready["event"] == "ready"
    assert ready["pid"] == process.pid
    yield process, ready["url"].removeprefix("http://")
    stop_process(process)
