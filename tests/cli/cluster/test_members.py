"""``ringraft node members add`` against a fake node."""

from __future__ import annotations

import pytest

from ringraft.cli.main import _run, ringraft
from tests.cli.fake_node import FakeNode


def test_adding_an_existing_voter_at_another_address_fails(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with FakeNode() as node:
        monkeypatch.setenv("RINGRAFT_ADDR", node.address)
        node.answers["POST", "/raft/members/n3"] = (200, {"role": "voter", "address": "10.0.0.3:8770"})
        for address, code, expected in (
            ("10.0.0.3:8770", 0, "n3 is a voter\n"),
            ("10.0.0.9:8770", 1, "ringraft: n3 is already a voter at 10.0.0.3:8770; if it moved, start it at "
                                 "10.0.0.9:8770 with --join\n"),
        ):  # fmt: skip
            monkeypatch.setattr("sys.argv", ["ringraft", "node", "members", "add", "n3", address])
            assert int(_run(ringraft, "ringraft")) == code
            assert capsys.readouterr().err == expected
