"""``ringraft loop start`` against a fake node: its warnings about arguments, and its messages during ``--wait``."""

import pytest

from ringraft.cli.training import plans
from ringraft.cli.work import warnings
from tests.cli.fake_node import FakeNode, item

START = ("loop", "start", "board_type=mine")


@pytest.fixture
def node(monkeypatch):
    """A node whose loop runs for four polls."""
    monkeypatch.setattr(plans, "POLL_S", 0)
    monkeypatch.setattr(warnings, "CHECK_EVERY_S", 0)
    reports = iter([{"state": "running"}] * 4)
    with FakeNode() as fake:
        fake.answers["POST", "/loop/start"] = (200, {"id": "l"})
        fake.answers["GET", "/loop/status"] = lambda *_: (200, next(reports, {"state": "done", "history": []}))
        yield fake


def serve_items(node, *items):
    def listed(query, _):
        return 200, {"items": [one for one in items if one["state"] == query["state"] and query["group"] == "l"]}

    node.answers["GET", "/work/items"] = listed


def test_a_wait_reports_each_error_once(node, run_at):
    serve_items(
        node, item("a", error="no torch\nmore"), item("b", error="no torch"), item("c", "FAILED", error="no file")
    )
    node.answers["GET", "/work/capable/a"] = (200, {"items": [{"node_id": "w1"}]})
    code, _, stderr = run_at(node.address, *START, "--wait")
    assert code == 0
    assert stderr.splitlines()[1:] == [
        "warning: c failed: no file (ringraft work logs c)",
        "warning: a will be tried again: no torch (ringraft work logs a)",
    ]


@pytest.mark.parametrize(("checks_without_worker", "warnings"), [(1, 0), (4, 1)])
def test_a_wait_reports_that_no_worker_is_left(node, run_at, checks_without_worker, warnings):
    serve_items(node, item("a"))
    checks = iter([[]] * checks_without_worker)
    node.answers["GET", "/work/capable/a"] = lambda *_: (200, {"items": next(checks, [{"node_id": "w1"}])})
    stderr = run_at(node.address, *START, "--wait")[2]
    assert stderr.count("no running worker can take selfplay items (ringraft work why a)") == warnings


def test_a_wait_continues_when_the_items_cannot_be_listed(node, run_at):
    code, _, stderr = run_at(node.address, *START, "--wait")
    assert (code, stderr) == (0, "started l, waiting\n")


def test_json_whose_quotes_the_shell_removed_gets_a_warning(node, run_at):
    stderr = run_at(node.address, *START, "params={depth:2}", "agents=[a,b]", 'requirements={"cpus": 1}')[2]
    assert [line.split()[1] for line in stderr.splitlines()] == ["params", "agents"]
    assert node.requests[0][2]["params"] == "{depth:2}"


def test_a_cancelled_plan_is_reported_without_a_reason(node, run_at):
    node.answers["GET", "/loop/status"] = (200, {"state": "cancelled", "error": None, "history": []})
    code, _, stderr = run_at(node.address, *START, "--wait")
    assert (code, stderr.splitlines()[-1]) == (3, "l cancelled")
