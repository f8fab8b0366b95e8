"""Tests the summary figures of a run with real processes, and the wait for the queue to drain."""

from __future__ import annotations

import math
from typing import Any, cast

import aiohttp
import pytest

from chaos.checkers.history import Ending, Op
from chaos.checkers.logs import FaultLog
from chaos.live.cores import LoadAwareTimeout
from chaos.nemesis.base import ExpectedFailure, Family
from chaos.run.finals import NotSettled, drained
from chaos.run.outcome import Outcome
from chaos.run.page import html
from chaos.run.plan import RunPlan
from chaos.run.watch import Look, Watch
from ringraft.client import Client


def write(number: int, at_s: float) -> Op:
    return Op("s0", number, "add", {}, "n1", at_s - 0.1, at_s, Ending.DONE, {"work_id": str(number)})


def looks(at_s: float, *roles: str) -> list[Look]:
    return [Look(at_s, f"n{number}", role) for number, role in enumerate(roles, 1)]


def test_a_gap_while_no_majority_answers_is_not_one_that_the_cluster_could_have_filled() -> None:
    ops = [write(0, 1.0), write(1, 2.0), write(2, 20.0), write(3, 21.0)]
    outcome = Outcome(RunPlan(nodes=3), 0.0, ops=ops)
    for second in range(1, 22):
        is_dark = 4 <= second <= 16
        outcome.looks += looks(
            second, "leader", *["silent" if is_dark else "follower", "down" if is_dark else "follower"]
        )
    assert outcome.gap_s() == 18.0
    assert 3.0 <= outcome.served_gap_s() <= 4.0, "from the last sample without a majority to the next write"
    outcome.looks.clear()
    assert outcome.served_gap_s() == 18.0


def test_waits_for_a_core_excuse_as_many_elections_and_nothing_before_the_healing() -> None:
    outcome = Outcome(RunPlan(nodes=3), 0.0)
    outcome.looks = [Look(second, "n1", "leader", term=second, starved_s=0.2) for second in range(1, 6)]
    assert outcome.terms_after(3.0) == outcome.starved_after(3.0) == 2
    assert outcome.starved_s() == pytest.approx(1.0)
    outcome.watcher_starved_s = 3.0
    assert outcome.starved_s() == 3.0


def test_a_disk_fault_is_felt_on_its_own_node_and_until_a_while_after_it() -> None:
    watch = Watch({}, cast(aiohttp.ClientSession, None), began_s=100.0)
    watch.looks = [Look(second, node, "leader", log_bytes=10 * second) for second in range(60) for node in ("n1", "n2")]
    excuses = [ExpectedFailure("n1", Family.DISK, 110.5, 130.5), ExpectedFailure("n1", Family.MEMORY, 150.0)]
    assert watch.felt("n1", excuses) == [FaultLog("disk", 100, 310), FaultLog("memory", 500, math.inf)]
    assert watch.felt("n2", excuses) == []


def test_what_was_skipped_is_in_the_verdict_and_in_the_figures() -> None:
    outcome = Outcome(RunPlan(), 0.0, skipped={"isolate": "cut (needs root)", "freeze": "freeze (needs root)"})
    assert "skipped freeze, isolate," in outcome.verdict()
    assert outcome.figures()["skipped"] == {"freeze": "freeze (needs root)", "isolate": "cut (needs root)"}
    assert "isolate: cut (needs root)" in html(outcome, "{}", "again")
    assert "skipped" not in Outcome(RunPlan(), 0.0).verdict()


def test_the_figures_say_how_long_each_phase_took() -> None:
    outcome = Outcome(RunPlan(), 0.0, took_s=70.0)
    outcome.entered += [("faults", 2.5), ("drain", 62.5)]
    assert outcome.figures()["phases_s"] == {"start": 2.5, "faults": 60.0, "drain": 7.5}


class OneBehind:
    """A client of a lagging node whose local queue is empty, while the cluster has a pending item."""

    async def get(self, _path: str, *, params: dict[str, str] | None = None, deadline_s: float) -> dict[str, Any]:
        is_fresh = (params or {}).get("consistency") == "linearizable"
        return {"by_status": {"PENDING": 1 if is_fresh else 0, "COMPLETED": 3}}


async def test_a_node_that_is_behind_does_not_end_the_drain() -> None:
    told: list[int] = []
    with pytest.raises(NotSettled, match="PENDING"):
        await drained(cast(Client, OneBehind()), LoadAwareTimeout(0.0), told.append)
    assert told[0] == 1
