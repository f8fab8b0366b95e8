"""``ringraft node drain | undrain`` against a fake node."""

from __future__ import annotations

import pytest

from ringraft.cli.main import _run, ringraft
from tests.cli.fake_node import FakeNode


@pytest.mark.parametrize(("verb", "status"), [("drain", "drained"), ("undrain", "undrained")])
def test_a_node_is_drained_and_undrained(
    verb: str, status: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with FakeNode() as node:
        monkeypatch.setenv("RINGRAFT_ADDR", node.address)
        for words, code, out in (
            (("w1",), 0, ""),
            (("w1", "--json"), 0, f'{{"status": "{status}", "node_id": "w1"}}\n'),
        ):
            node.answers["POST", f"/admin/{verb}"] = (200, {"status": status, "node_id": "w1"})
            monkeypatch.setattr("sys.argv", ["ringraft", "node", verb, *words])
            assert int(_run(ringraft, "ringraft")) == code
            assert capsys.readouterr() == (out, "" if out else f"w1 is {status}\n")
            assert node.requests[-1][2] == {"node_id": "w1"}
        node.answers["POST", f"/admin/{verb}"] = (404, "not_found")
        monkeypatch.setattr("sys.argv", ["ringraft", "node", verb, "w9"])
        assert int(_run(ringraft, "ringraft")) == 4
