"""The scheduling commands of ``ringraft work`` against a fake node: pause, priority, weights, limits and quarantine."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from ringraft.cli.main import _run, ringraft
from tests.cli.fake_node import FakeNode, item


@pytest.fixture
def node() -> Iterator[FakeNode]:
    with FakeNode() as fake:
        yield fake


@pytest.fixture
def run(node: FakeNode, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Any:
    """Run ``ringraft work …`` against the fake node. Returns the exit code, stdout and stderr."""

    def call(*words: str) -> tuple[int, str, str]:
        monkeypatch.setattr("sys.argv", ["ringraft", "work", *words])
        monkeypatch.setenv("RINGRAFT_ADDR", node.address)
        code = _run(ringraft, "ringraft")
        out, err = capsys.readouterr()
        return int(code), out, err

    return call


@pytest.mark.parametrize(("verb", "status"), [("pause", "paused"), ("resume", "resumed")])
def test_a_work_type_is_paused_and_resumed(node: FakeNode, run: Any, verb: str, status: str) -> None:
    body = {"status": status, "work_type": "sync"}
    node.answers["POST", f"/work/types/sync/{verb}"] = (200, body)
    assert run(verb, "sync") == (0, "", f"sync is {status}\n")
    assert run(verb, "sync", "--json")[:2] == (0, f'{{"status": "{status}", "work_type": "sync"}}\n')
    node.answers["POST", f"/work/types/sync/{verb}"] = (403, "forbidden")
    assert run(verb, "sync")[0] == 7


def test_priority_takes_either_ids_or_a_group(node: FakeNode, run: Any) -> None:
    node.answers["GET", "/work/item/a1"] = (200, item("a1"))
    node.answers["POST", "/work/priority"] = (200, {"status": "set", "count": 1})
    assert run("priority", "90", "a1") == (0, "", "changed the priority of 1 item\n")
    assert node.requests[-1][2] == {"work_id": "a1", "priority": 90}
    assert run("priority", "0", "--group", "g")[0] == 0
    assert node.requests[-1][2] == {"group": "g", "priority": 0}
    assert run("priority", "101", "a1")[0] == run("priority", "90")[0] == run("priority", "90", "a", "--group", "g")[0]
    assert run("priority", "90")[0] == 2


def test_weights_are_shown_and_changed(node: FakeNode, run: Any) -> None:
    node.answers["GET", "/work/weights"] = (200, {"types": {"training": 40}, "configs": {}, "default": 10})
    node.answers["POST", "/work/weights"] = (200, {"status": "set", "count": 1})
    code, out, _ = run("weights")
    assert (code, out.splitlines()[1].split()) == (0, ["types", "training", "40"])
    assert run("weights", "--type", "training=40", "--variant", "hex8_2p=5")[0] == 0
    assert ("POST", "/work/weights", {"types": {"training": 40}, "configs": {"hex8_2p": 5}}) in node.requests
    assert run("weights", "--type", "training")[0] == 2


def test_the_time_that_each_got_is_shown_after_the_released_columns(node: FakeNode, run: Any) -> None:
    usual = {"weight": 10, "items_max": 9, "leases_max": 40}
    got = {"submitter": "admin", "weight": 20, "gpu_share": 0.75}
    in_force = [{**got, "work_type": "training", "variant": "nim_2p"}]
    weights = {"types": {"training": 20}, "configs": {}, "default": 10, "in_force": in_force}
    node.answers["GET", "/work/weights"] = (200, weights)
    node.answers["GET", "/work/shares"] = (200, {"items": [usual | got | {"items": 7, "leases": 2}], "default": usual})
    assert run("weights")[1].splitlines()[-1].split()[:5] == ["admin", "training", "nim_2p", "20", "75%"]
    assert run("weights", "-o", "csv")[1].splitlines()[1:] == ["types,training,20"]
    assert "75%" in run("shares")[1]
    assert run("shares", "-o", "csv")[1].splitlines()[1].startswith("admin,20,7,9,2,40,")


def test_limits_of_nodes_are_shown_and_changed(node: FakeNode, run: Any) -> None:
    held = {"node_id": None, "work_type": "selfplay", "limit": 4, "held": {"w1": 2, "w2": 0}}
    node.answers["GET", "/work/limits"] = (200, {"items": [held]})
    node.answers["POST", "/work/limits"] = (200, {"status": "set", "count": 1})
    code, out, _ = run("limits")
    assert (code, out.splitlines()[1].split()) == (0, ["every", "node", "selfplay", "4", "w1", "2"])
    assert run("limits", "--set", "sync=1", "--set", "training=none", "--node", "w1")[0] == 0
    sent = [{"node_id": "w1", "work_type": name, "limit": limit} for name, limit in (("sync", 1), ("training", None))]
    assert ("POST", "/work/limits", {"limits": sent}) in node.requests
    assert run("limits", "--set", "sync=few")[0] == 2


def test_shares_of_submitters_are_shown_and_changed(node: FakeNode, run: Any) -> None:
    usual = {"weight": 10, "items_max": None, "leases_max": None}
    alice = {"submitter": "submitter:alice", "items": 7, "leases": 2, **usual, "leases_max": 40}
    node.answers["GET", "/work/shares"] = (200, {"items": [alice], "default": usual})
    node.answers["POST", "/work/shares"] = (200, {"status": "set", "count": 1})
    code, out, _ = run("shares")
    assert (code, out.splitlines()[1].split()) == (0, ["submitter:alice", "10", "7", "none", "2", "40"])
    assert run("shares", "--set", "submitter:alice", "--leases", "40", "--weight", "none")[0] == 0
    sent = {"submitter": "submitter:alice", "weight": None, "leases": 40}
    assert ("POST", "/work/shares", {"shares": [sent]}) in node.requests
    assert run("shares", "--set", "submitter:alice", "--items", "few")[0] == 2
    assert run("shares", "--set", "submitter:alice")[0] == 2


def test_a_quarantine_is_listed_and_lifted(node: FakeNode, run: Any) -> None:
    found = {"work_type": "selfplay", "config": "hex8_2p", "is_held": True, "since": "2026-11-23T18:47:52.123Z"}
    node.answers["GET", "/work/quarantine"] = (
        200, {"items": [found | {"failures": 5, "nodes": ["w1", "w2"], "error": "no model"}]}
    )  # fmt: skip
    code, out, _ = run("quarantine")
    assert code == 0
    assert out.splitlines()[1].split()[:3] == ["selfplay", "hex8_2p", "held"]
    body = {"work_type": "selfplay", "config": "hex8_2p"}
    node.answers["POST", "/work/quarantine/lift"] = (200, {"status": "lifted", **body})
    assert run("unquarantine", "selfplay", "hex8_2p") == (0, "", "selfplay/hex8_2p is no longer in quarantine\n")
    assert ("POST", "/work/quarantine/lift", body) in node.requests
