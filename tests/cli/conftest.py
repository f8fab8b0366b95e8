"""A voter and a worker that stay up for one file of live tests of the command line."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ringraft.cli.main import _run, ringraft
from tests.integration.cluster import Cluster

TALKS = """
import time
for i in range(30):
    for j in range(1000):
        print(i * 1000 + j, 'x' * 40)
    time.sleep(0.05)
"""
"""Prints 1.4 MiB, more than is kept of an output."""

EXECUTORS = {
    "t-talks": {"command": [sys.executable, "-uc", TALKS]},
    "t-echo": {"command": [sys.executable, "-c", "print('done')"]},
}

Said = tuple[int, str, str]
Command = Callable[..., Said]


@pytest.fixture(scope="module")
def crew(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("crew"), voters=1)
    try:
        cluster.start()
        cluster.worker("w1", "--set", f"worker.executors={json.dumps(EXECUTORS)}")
        yield cluster
    finally:
        cluster.close()


@pytest.fixture
def on(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path) -> Command:
    """Run ``ringraft`` here: ``on(address, "work", "list")`` gives exit code, stdout and stderr."""

    def call(address: str | None, *words: str) -> Said:
        if address is not None:
            monkeypatch.setenv("RINGRAFT_ADDR", address.removeprefix("http://"))
        monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "home"))
        monkeypatch.setattr("sys.argv", ["ringraft", *words])
        code = _run(ringraft, "ringraft")
        out, err = capsys.readouterr()
        return int(code), out, err

    return call


@pytest.fixture
def live(crew: Cluster, on: Command) -> Command:
    """The same against the cluster of this file."""
    return lambda *words: on(crew.nodes["n1"].url, *words)
