"""Every command that reads a file or directory reports a nonexistent one as "missing"."""

import re
import shlex

import click
import pytest

from ringraft.cli.main import ringraft
from tests.cli.fake_node import FakeNode
from tests.cli.kit import all_commands

HOSTS = "--hosts hosts.yaml"
DEPLOY = ("restore", "secret-file", "release", "wheel", "locks", "wheels", "source")
LINES = [
    "import nope", "data put nope", "game check nope", "game add nope", "tls show nope", "tls cert n1 --dir nope",
    "config validate nope", "config show --config nope", "debug bundle --config nope", "debug bundle --out nope/b.tgz",
    "backup inspect nope", "backup restore nope --node-id n1 --data-dir new", "backup create nope/b",
    "recover --data-dir nope --bind 127.0.0.1:1", "node empty-log --data-dir nope", "token create reader --out nope/t",
    "status --token-file nope", "status --ca-file nope", "doctor --config nope", "node --config nope",
    "node --token-file nope --worker", "node --node-id n1 --tls nope",
    "context add lab --addr 127.0.0.1:1 --token-file nope", "context add lab --addr 127.0.0.1:1 --ca-file nope",
    "fleet status --hosts nope", "fleet build --key nope", "dataset import hex8 nope --games 1",
    "pool add nope", "pool offers nope",
    "pool try nope", "elo import hex8 nope",
    "dataset import hex8 --model nope", "dataset import hex8 --state nope",
    *(f"fleet deploy {HOSTS} --{name} nope" for name in DEPLOY),
    f"fleet deploy {HOSTS} --release hosts.yaml --release-key nope",
]  # fmt: skip


@pytest.mark.parametrize("line", LINES)
def test_a_missing_file_is_reported_as_missing(run_at, tmp_path, monkeypatch, line):
    if line.startswith("fleet"):
        pytest.importorskip("asyncssh")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("signal.signal", lambda *_: None)
    (tmp_path / "hosts.yaml").write_text("hosts:\n  n1: {ssh_host: 127.0.0.1, ssh_port: 1}\np2p_voters: [n1]\n")
    with FakeNode() as node:
        code, out, err = run_at(node.address, *shlex.split(line))
    assert re.search(r"nope\S* is missing", out + err), out + err
    assert code != 0 or line.startswith("context add")
    assert node.requests == [] or line.startswith("doctor")


def test_every_command_with_a_file_argument_is_covered():
    writes_its_file = {"game init", "fleet key"}
    takes_a_file = {
        " ".join(words)
        for words, command in all_commands(ringraft)
        if any(isinstance(one, click.Argument) and isinstance(one.type, click.Path) for one in command.params)
    }
    assert {name for name in takes_a_file if not any(line.startswith(f"{name} ") for line in LINES)} == writes_its_file
