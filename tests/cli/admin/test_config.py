"""``ringraft config``: showing this machine's settings, and setting cluster-wide limits."""

from __future__ import annotations

import json
from typing import Any

import pytest

from ringraft.cli import main
from tests.cli.fake_node import FakeNode
from tests.node.processes import ROOT


@pytest.mark.parametrize(
    ("assignments", "code", "expected"),
    [
        (["queue.retention_s=7200", "queue.items_max=5"], 0, "queue.retention_s is 7200"),
        (["queue.retention_s"], 2, "KEY=VALUE"),
        (["queue.retention_s=soon"], 2, "must be a number"),
        (["raft.heartbeat_ms=50"], 2, "not a cluster-wide limit"),
    ],
)
def test_config_set_sends_limits_only_if_all_are_valid(
    assignments: list[str],
    code: int,
    expected: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    with FakeNode() as node:
        node.answers["POST", "/admin/config"] = lambda _query, body: (200, {"status": "set", **body})
        monkeypatch.setattr("sys.argv", ["ringraft", "config", "set", *assignments, "--addr", node.address])
        with pytest.raises(SystemExit) as ended:
            main.main()
        assert ended.value.code == code
        assert expected in "".join(capsys.readouterr())
        bodies: list[Any] = [body for _, _, body in node.requests]
        assert bodies == ([{"queue.retention_s": 7200.0, "queue.items_max": 5}] if code == 0 else [])


@pytest.mark.parametrize("more", [[], ["--json"]])
def test_config_show_shortens_a_long_host_list_except_in_json(
    more: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    hosts = ROOT / "config" / "distributed_hosts.template.yaml"
    monkeypatch.setattr("sys.argv", ["ringraft", "config", "show", "--config", str(hosts), *more])
    with pytest.raises(SystemExit) as ended:
        main.main()
    assert ended.value.code == 0
    output = capsys.readouterr().out
    if more:
        assert json.loads(output)["cluster.nodes"]["value"]["vast-5090-1"]["gpu"] == "RTX_5090"
    else:
        assert max(map(len, output.splitlines())) < 200
