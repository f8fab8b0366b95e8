"""Tests power cuts on real file systems. Synced data survives, and a WAL that skips fsync is detected."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from chaos.disk.load import Ledger
from chaos.disk.votes import Votes
from chaos.live.volume import missing
from ringraft.consensus.storage.hard_state import Vote
from tests.waiting import HANG_S
from tests.wording import Naming

needs_volumes = pytest.mark.skipif(missing() is not None, reason=f"{missing()}")


def power(*arguments: str) -> tuple[int, str]:
    """Run ``python -m chaos.disk.power``, and return its exit code and output."""
    done = subprocess.run(
        [sys.executable, "-m", "chaos.disk.power", *arguments],
        capture_output=True,
        text=True,
        timeout=HANG_S,
        check=False,
    )
    return done.returncode, done.stdout + done.stderr


@needs_volumes
def test_wal_keeps_synced_data_across_power_cuts(tmp_path: Path) -> None:
    results = tmp_path / "power.jsonl"
    code, output = power("--nodes", "0", "--cuts", "60", "--seed", "5", "--record", str(results))
    assert code == 0, output
    assert "passed: 60 faults (cuts 60)" in output
    line = json.loads(results.read_text())
    assert (line["strikes"], line["lost"], line["violations"]) == (60, 0, 0)
    assert line["acknowledged"] > 60, "more than one write per cut"
    assert line["command"].startswith("python -m chaos.disk.power --nodes 0 --cuts 60")


@pytest.mark.long
@needs_volumes
def test_wal_without_fsync_is_detected() -> None:
    code, output = power("--nodes", "0", "--cuts", "60", "--seed", "5", "--mutant", "sync_that_syncs_nothing")
    assert code == 1
    assert "FAILED" in output
    assert output.count("DataLoss: ") > 2


@needs_volumes
def test_a_power_cut_leaves_nothing_mounted() -> None:
    before = Path("/proc/self/mounts").read_text()
    power("--nodes", "0", "--cuts", "2")
    assert Path("/proc/self/mounts").read_text() == before


def item(number: int, work_id: str, state: str = "PENDING", result: str | None = None, completions: int = 0) -> dict:
    return {
        "work_id": work_id,
        "config": {"number": number},
        "state": state,
        "result": None if result is None else {"by": result},
        "history": [{"outcome": "completed"}] * completions,
    }


def ledger() -> Ledger:
    return Ledger(added={0: "w0", 1: "w1"}, submitted=3, completed={"w1": "7"}, results={"w1": {"7", "8"}})


INTACT = [item(0, "w0"), item(1, "w1", "COMPLETED", "7", 1)]


def test_ledger_accepts_correct_items() -> None:
    assert ledger().violations(INTACT) == []
    assert ledger().violations([*INTACT, item(2, "w2")]) == [], "an unacknowledged add may have been applied"


@pytest.mark.parametrize(
    ("stored", "fault"),
    [
        (INTACT[1:], "acknowledged add w0 (0) is lost"),
        ([*INTACT, item(0, "w9")], "add 0 created 2 items"),
        ([*INTACT, item(3, "w9")], "item 3 exists but was never submitted"),
        ([item(2, "w0"), INTACT[1]], "add 0 got w0, which is another add"),
        ([INTACT[0], item(1, "w1")], "acknowledged completion of w1 is lost"),
        ([INTACT[0], item(1, "w1", "COMPLETED", "7", 2)], "w1 was completed 2 times"),
        ([INTACT[0], item(1, "w1", "COMPLETED", "8", 1)], "w1 has result 8, but 7 was acknowledged"),
        ([INTACT[0], item(1, "w1", "COMPLETED", "9", 1)], "w1 has result 9, which no worker submitted"),
    ],
)
def test_ledger_reports_each_violation(stored: list[dict], fault: str) -> None:
    assert fault in ledger().violations(stored)


def test_changed_vote_or_decreasing_term_is_detected() -> None:
    votes = Votes()
    assert votes.check_stored_vote("n1", Vote(3, None)) == []
    assert votes.check_stored_vote("n1", Vote(3, "n2")) == []
    assert votes.check_stored_vote("n1", Vote(3, "n3")) == ["n1 voted for n2 and for n3 in term 3"]
    assert votes.check_reported_term("n1", 4) == []
    assert votes.check_stored_vote("n1", Vote(3, "n3")) == ["n1 reached term 4, but its disk has 3"]
    assert votes.check_reported_term("n1", 3) == ["n1 went back from term 4 to term 3"]


def test_leader_without_a_majority_and_two_leaders_are_detected(tmp_path: Path) -> None:
    log = tmp_path / "n1.log"
    log.write_text("x action=leadership node=n1 leader=n1 term=5 role=leader\n")
    votes = Votes()
    assert votes.read_log("n1", log) == []
    for name, vote in (("n1", Vote(5, "n1")), ("n2", Vote(5, None)), ("n3", Vote(4, "n1"))):
        votes.check_stored_vote(name, vote)
    assert votes.leaders_without_majority(["n1", "n2", "n3"]) == [
        Naming("n1", "term 5", "['n1']", "['n1', 'n2', 'n3']")
    ]
    votes.check_stored_vote("n3", Vote(6, None))
    assert votes.leaders_without_majority(["n1", "n2", "n3"]) == []
    other = tmp_path / "n2.log"
    other.write_text("x action=leadership node=n2 leader=n2 term=5 role=leader\n")
    assert votes.read_log("n2", other) == ["n2 and n1 both led term 5"]


@pytest.mark.long
@needs_volumes
def test_voters_keep_acknowledged_writes_across_power_cuts() -> None:
    code, output = power("--nodes", "3", "--cuts", "6", "--seed", "5")
    assert code == 0, output
    assert "lost 0, violations 0" in output


@pytest.mark.long
@needs_volumes
def test_voters_without_fsync_are_detected() -> None:
    code, output = power("--nodes", "1", "--cuts", "20", "--seed", "5", "--mutant", "sync_that_syncs_nothing")
    assert code == 1
    assert "FAILED" in output, output
    assert "is lost" in output or "did not become ready" in output or "was refused" in output, output
