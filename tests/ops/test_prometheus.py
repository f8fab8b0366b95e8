"""The shipped alerts and Grafana dashboard, checked with a real Prometheus that scrapes a running node."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
import yaml

from tests.integration.cluster import FAST, ROOT, Process, call
from tests.node.processes import free_ports
from tests.waiting import HANG_S, eventually

PROMTOOL, PROMETHEUS = shutil.which("promtool"), shutil.which("prometheus")
ALERTS = ROOT / "config" / "prometheus" / "alerts.yaml"
DASHBOARD = json.loads((ROOT / "config" / "grafana" / "ringraft.json").read_text("utf-8"))
QUERIES = [target["expr"] for panel in DASHBOARD["panels"] for target in panel["targets"]]
RULES = [rule["expr"] for group in yaml.safe_load(ALERTS.read_text("utf-8"))["groups"] for rule in group["rules"]]
EMPTY = ("ringraft_gpus",)
"""Metrics that have no series on a machine without GPUs."""

pytestmark = pytest.mark.skipif(PROMTOOL is None or PROMETHEUS is None, reason="needs Prometheus (apt: prometheus)")


@pytest.fixture(scope="module")
def prometheus(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The URL of a Prometheus that scrapes a node which has completed one item, and has one that no worker can run."""
    directory = tmp_path_factory.mktemp("ops")
    port, own = free_ports(2)
    node = Process(
        directory, "ringraft.cli.voter", "n1", "--node-id", "n1", "--bind", f"127.0.0.1:{port}",
        "--data-dir", str(directory / "n1"), *FAST,
    )  # fmt: skip
    config = yaml.safe_load((ROOT / "config" / "prometheus" / "prometheus.yaml").read_text("utf-8"))
    config["global"]["scrape_interval"] = "1s"
    config["rule_files"] = [str(ALERTS)]
    config["scrape_configs"][0]["static_configs"][0]["targets"] = [f"127.0.0.1:{port}"]
    (directory / "prometheus.yaml").write_text(yaml.safe_dump(config))
    command = [
        str(PROMETHEUS), f"--config.file={directory}/prometheus.yaml", f"--storage.tsdb.path={directory}/tsdb",
        f"--web.listen-address=127.0.0.1:{own}",
    ]  # fmt: skip
    node.start().wait_ready()
    with (directory / "prometheus.log").open("w") as log:
        server = subprocess.Popen(command, stdout=log, stderr=log)
    try:
        call(node.url, "POST", "/work/add", {"work_type": "t", "work_id": "a"}).ok()
        claimed = call(node.url, "POST", "/work/claim", {"node_id": "w1"}).ok()["work"]
        call(node.url, "POST", "/work/complete", {"work_id": "a", "token": claimed["lease"]["token"]}).ok()
        call(node.url, "POST", "/work/add", {"work_type": "t", "requirements": {"gpu": "H100"}}).ok()
        eventually(lambda: bool(asked(f"http://127.0.0.1:{own}", 'ringraft_problems{kind="no_worker"}')))
        eventually(lambda: bool(asked(f"http://127.0.0.1:{own}", "rate(ringraft_raft_fsync_seconds_count[1m])")))
        yield f"http://127.0.0.1:{own}"
    finally:
        server.terminate()
        server.wait(HANG_S)
        node.kill()


def asked(url: str, query: str) -> list[Any]:
    """The series that a query returns; none while Prometheus is still starting."""
    try:
        answer = call(url, "GET", f"/api/v1/query?query={quote(query)}")
    except ConnectionError:
        return []
    if answer.status == 503:
        return []
    assert answer.ok()["status"] == "success"
    found: list[Any] = answer.body["data"]["result"]
    return found


def test_every_alert_fires_in_a_failing_cluster_and_none_in_a_healthy_one() -> None:
    for command in (
        ["check", "rules", str(ALERTS)],
        ["test", "rules", str(Path(__file__).parent / "alerts_test.yaml")],
    ):
        done = subprocess.run([str(PROMTOOL), *command], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr


def test_every_panel_shows_something(prometheus: str) -> None:
    silent = [query for query in QUERIES if not asked(prometheus, query.replace("$job", "ringraft"))]
    assert [query for query in silent if not any(name in query for name in EMPTY)] == []


def test_every_alert_uses_metrics_that_nodes_export(prometheus: str) -> None:
    names = {name for rule in RULES for name in re.findall(r"\bringraft_[a-z0-9_]+", rule)}
    assert [name for name in sorted(names) if not asked(prometheus, name)] == []
    assert [alert for alert in asked(prometheus, 'ALERTS{alertstate="firing"}')] == []


def test_every_alert_has_a_runbook_section() -> None:
    text = (ROOT / "docs" / "reference" / "failures.md").read_text("utf-8")
    anchors = {
        re.sub(r"[^a-z0-9 -]", "", line[3:].lower()).replace(" ", "-")
        for line in text.splitlines()
        if line[:3] == "## "
    }
    runbooks = re.findall(r"runbook: docs/reference/failures.md#(\S+)", ALERTS.read_text("utf-8"))
    assert len(runbooks) == len(RULES)
    assert set(runbooks) <= anchors
