"""``ringraft demo --loop``: a small training loop that survives killing the leader and a worker, and its report."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path
from xml.etree import ElementTree

import pytest

from ringraft.cli.demo.loop import LoopPlan, play_loop
from ringraft.cli.demo.selfplay import first_leader
from ringraft.cli.demo.verify import FileAudit, audit_files
from ringraft.cli.support.plot import Point, chart, page

pytest.importorskip("pyspiel")


@pytest.mark.timeout(300)
def test_a_loop_loses_nothing_when_the_leader_and_a_worker_die(tmp_path: Path) -> None:
    plan = LoopPlan(3, 3, 3, 60, kill=True, more={"judge_games": 20, "final_games": 20, "epochs": 3, "simulations": 16})
    report = asyncio.run(play_loop(plan, tmp_path, first_leader))
    assert report.status["state"] == "done"
    assert len(report.killed) == 2, report.killed
    assert (report.games.asked, report.games.played, report.games.lost, report.games.twice) == (180, 180, 0, 0)
    assert (report.files, report.models) == (FileAudit(9, 0, 0), FileAudit(3, 0, 0)) and len(
        report.status["history"]
    ) == 3
    assert report.is_intact and report.rated == report.judged >= 40
    text = Path(report.page).read_text("utf-8")
    assert text.count("<svg") == 2 and "models lost" in text
    assert not re.search(r"(src|href)=", text), "the page loads no external resource"
    model = report.status["history"][0]["model"]
    copies = list(tmp_path.glob(f"*/files/*/{model}"))
    assert len(copies) >= 3
    for path in copies:
        path.unlink()
    trained = {"state": "COMPLETED", "result": {"model": model}, "history": [{"outcome": "completed"}]}
    assert audit_files(tmp_path, [trained, trained], "model") == FileAudit(1, 1, 1), "the audit reads the files on disk"


def test_charts_are_well_formed_and_escape_their_text() -> None:
    points = [Point(1, 0, 0, 0), Point(2, 120.5, 100, 140), Point(3, 90, 90, 90)]
    svg = chart("<b> & co", "generation", "Elo", points)
    root = ElementTree.fromstring(svg)
    assert len(root.findall(".//circle")) == 3 and len(root.findall(".//line[@class='bar']")) == 1
    assert "&lt;b&gt; &amp; co" in svg
    assert "nothing to show" in chart("none", "x", "y", [])
    assert ElementTree.fromstring(chart("one", "x", "y", points[:1])) is not None
    marks = [mark.text for mark in root.findall(".//text[@class='tick']")]
    assert marks == ["0", "50", "100", "1", "2", "3", "generation", "Elo"], "round values, and whole generations"
    assert "<script>" not in page("t", [("<script>", "<script>")], [svg])
