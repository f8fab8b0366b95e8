"""Tests the summary figures of a run with real processes, and the wait for the queue to drain."""

from __future__ import annotations

import math
from typing import Any, cast

import aiohttp
import pytest

from chaos.checkers.history import Ending, Op
from chaos.checkers.logs import FaultLog
from chaos.live.starvation import LoadAwareTimeout
from chaos.nemesis.base import ExpectedFailure, Family
from chaos.run.final_reads import NotSettled, wait_drained
from chaos.run.monitor import Monitor, StatusSample
from chaos.run.outcome import Outcome
from chaos.run.page import html
from chaos.run.plan import RunPlan
from ringraft.client import Client


def write(number: int, at_s: float) -> Op:
    return Op("s0", number, "add", {}, "n1", at_s - 0.1, at_s, Ending.DONE, {"work_id": str(number)})


def samples(at_s: float, *roles: str) -> list[StatusSample]:
    return [StatusSample(at_s, f"n{number}", role) for number, role in enumerate(roles, 1)]


def test_gap_with_majority_excludes_time_without_a_majority() -> None:
    ops = [write(0, 1.0), write(1, 2.0), write(2, 20.0), write(3, 21.0)]
    outcome = Outcome(RunPlan(nodes=3), 0.0, ops=ops)
    for second in range(1, 22):
        lacks_majority = 4 <= second <= 16
        outcome.samples += samples(
            second, "leader", *["silent" if lacks_majority else "follower", "down" if lacks_majority else "follower"]
        )
    assert outcome.gap_s() == 18.0
    assert 3.0 <= outcome.gap_with_majority_s() <= 4.0, "from the last sample without a majority to the next write"
    outcome.samples.clear()
    assert outcome.gap_with_majority_s() == 18.0


def test_terms_and_starved_samples_are_counted_only_after_healing() -> None:
    outcome = Outcome(RunPlan(nodes=3), 0.0)
    outcome.samples = [StatusSample(second, "n1", "leader", term=second, starved_s=0.2) for second in range(1, 6)]
    assert outcome.terms_after(3.0) == outcome.starved_after(3.0) == 2
    assert outcome.starved_s() == pytest.approx(1.0)
    outcome.harness_starved_s = 3.0
    assert outcome.starved_s() == 3.0


def test_fault_explains_log_errors_only_on_its_node_and_in_its_interval() -> None:
    monitor = Monitor({}, cast(aiohttp.ClientSession, None), began_s=100.0)
    monitor.samples = [
        StatusSample(second, node, "leader", log_bytes=10 * second) for second in range(60) for node in ("n1", "n2")
    ]
    expected_failures = [ExpectedFailure("n1", Family.DISK, 110.5, 130.5), ExpectedFailure("n1", Family.MEMORY, 150.0)]
    assert monitor.fault_log_ranges("n1", expected_failures) == [
        FaultLog("disk", 100, 310),
        FaultLog("memory", 500, math.inf),
    ]
    assert monitor.fault_log_ranges("n2", expected_failures) == []


def test_skipped_faults_are_in_the_summary_json_and_report() -> None:
    outcome = Outcome(RunPlan(), 0.0, skipped={"isolate": "cut (needs root)", "freeze": "freeze (needs root)"})
    assert "skipped freeze, isolate," in outcome.verdict()
    assert outcome.figures()["skipped"] == {"freeze": "freeze (needs root)", "isolate": "cut (needs root)"}
    assert "isolate: cut (needs root)" in html(outcome, "{}", "again")
    assert "skipped" not in Outcome(RunPlan(), 0.0).verdict()


def test_figures_include_phase_durations() -> None:
    outcome = Outcome(RunPlan(), 0.0, took_s=70.0)
    outcome.phase_starts += [("faults", 2.5), ("drain", 62.5)]
    assert outcome.figures()["phases_s"] == {"start": 2.5, "faults": 60.0, "drain": 7.5}


class OneBehind:
    """A client of a lagging node whose local queue is empty, while the cluster has a pending item."""

    async def get(self, _path: str, *, params: dict[str, str] | None = None, deadline_s: float) -> dict[str, Any]:
        is_fresh = (params or {}).get("consistency") == "linearizable"
        return {"by_status": {"PENDING": 1 if is_fresh else 0, "COMPLETED": 3}}


async def test_lagging_node_does_not_end_the_drain() -> None:
    counts: list[int] = []
    with pytest.raises(NotSettled, match="PENDING"):
        await wait_drained(cast(Client, OneBehind()), LoadAwareTimeout(0.0), counts.append)
    assert counts[0] == 1
