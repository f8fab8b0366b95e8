"""Tests ``ringraft-chaos`` on real processes: a run passes, its report can be replayed, and a planted bug fails it."""

from __future__ import annotations

import json
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner

import chaos
import chaos.run.__main__ as command
from chaos.live import namespaces
from chaos.nemesis.schedule import Schedule, ScheduledFault
from chaos.run import runner
from chaos.run.__main__ import read_plan
from chaos.run.plan import RunPlan
from tests.waiting import HANG_S

PLANTED = Path(chaos.__file__).parent / "scenarios" / "planted"
SHORT = ("--env", "loopback", "--duration", "6s", "--faults", "kill,pause")
DETECTED_WITHIN_ITEMS = 2000
"""Some planted bugs show once in a few hundred items, which is more than a busy machine adds in one run."""


def run_chaos(*arguments: str) -> tuple[int, str, str]:
    """Run ``ringraft-chaos``, and return its exit code, stdout and stderr."""
    done = subprocess.run(
        [sys.executable, "-m", "chaos.run", *arguments], capture_output=True, text=True, timeout=HANG_S, check=False
    )
    return done.returncode, done.stdout, done.stderr


def test_run_passes_and_its_report_embeds_the_plan(tmp_path: Path) -> None:
    report, results = tmp_path / "report.html", tmp_path / "live.jsonl"
    code, output, log = run_chaos(
        "run", *SHORT, "--seed", "4", "--json", "--report", str(report), "--record", str(results)
    )
    assert code == 0, output + log
    figures = json.loads(output)
    assert figures["lost"] == figures["doubled"] == 0
    assert figures["histories"] >= figures["acknowledged"] > 0, "the history of every item was checked"
    assert figures["strikes"] >= 3
    assert json.loads(results.read_text())["command"] == figures["command"]
    page = report.read_text("utf-8")
    assert "<svg" in page
    assert "http://www.w3.org/2000/svg" in page
    assert page.count("://") == page.count("http://www.w3.org/2000/svg"), "a report needs no network"
    plan = read_plan(report)
    assert (plan.seed, plan.faults) == (4, ("kill", "pause"))
    assert plan.schedule is not None
    assert len(plan.schedule["strikes"]) * (1 + figures["seen"].get("schedule repeats", 0)) == figures["strikes"]


async def test_run_that_proves_nothing_repeats_its_faults_and_then_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runner, "ACKNOWLEDGED_MIN", 10**9)
    schedule = Schedule(1, 0.2, (ScheduledFault(0.0, 0.1, "pause", {"targets": ["n1"]}),))
    plan = RunPlan(nodes=1, workloads=("queue",), schedule=json.loads(schedule.as_json()))
    figures = (await runner.Runner(plan, tmp_path).run()).figures()
    assert (figures["strikes"], figures["seen"]["schedule repeats"]) == (5, 4)
    assert figures["rules"] == {"nothing_shown": 1}


def test_unsupported_run_exits_with_2_and_a_reason() -> None:
    code, _, log = run_chaos("run", "--env", "loopback", "--faults", "partition", "--duration", "5s", "--seed", "1")
    assert code == 2
    assert "isolate" in log
    assert "netns" in log


def planned(monkeypatch: pytest.MonkeyPatch, *arguments: str) -> RunPlan:
    """Return the plan that ``ringraft-chaos run`` builds from these arguments, without executing it."""
    plans: list[RunPlan] = []
    monkeypatch.setattr(command, "_run_and_report", lambda plan, _report, **_: plans.append(plan))
    done = CliRunner().invoke(command.main, ["run", *arguments])
    assert plans, done.output
    return plans[0]


def test_command_line_options_override_those_in_the_schedule(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    noted = RunPlan("bully", 5, 2, ("clock",), 7.0, 11, "loopback", ("locks",))
    schedule = Schedule(11, 7.0, (ScheduledFault(1.0, 1.0, "clock_jump", {"targets": ["n1"], "seconds": 9}),))
    file, bare = tmp_path / "noted.json", tmp_path / "bare.json"
    file.write_text(replace(schedule, notes=json.loads(noted.as_json())).as_json(), "utf-8")
    bare.write_text(schedule.as_json(), "utf-8")
    plan = planned(monkeypatch, "--schedule", str(file))
    assert plan == noted
    assert plan.schedule is not None
    assert [fault["fault"] for fault in plan.schedule["strikes"]] == ["clock_jump"]
    assert planned(monkeypatch, "--schedule", str(file), "--mode", "raft") == replace(noted, mode="raft")
    plan = planned(monkeypatch, "--schedule", str(bare), "--env", "loopback")
    assert plan == RunPlan(faults=("clock",), duration_s=7.0, seed=11), "the families come from the schedule"


def test_schedule_and_faults_options_are_mutually_exclusive(tmp_path: Path) -> None:
    file = tmp_path / "bare.json"
    file.write_text(Schedule(1, 2.0).as_json(), "utf-8")
    done = CliRunner().invoke(command.main, ["run", "--schedule", str(file), "--faults", "kill"])
    assert done.exit_code == 2
    assert "omit --faults and --duration" in " ".join(done.output.replace("│", " ").split())


def test_membership_workload_is_rejected_for_a_single_voter() -> None:
    code, _, log = run_chaos("run", "--nodes", "1", "--workload", "membership")
    assert code == 2
    assert "use --nodes 3 or 5" in log


@pytest.mark.long
@pytest.mark.timeout(600)
def test_voters_are_replaced_during_other_faults(tmp_path: Path) -> None:
    report = str(tmp_path / "report.html")
    code, output, log = run_chaos(
        "run",
        *SHORT,
        "--duration",
        "20s",
        "--seed",
        "5",
        "--workload",
        "queue,membership",
        "--json",
        "--report",
        report,
    )
    assert code == 0, output + log
    assert json.loads(output)["seen"]["voters replaced"] >= 1


def test_list_shows_which_faults_loopback_supports() -> None:
    code, output, _ = run_chaos("list", "--json")
    assert code == 0
    rows = {row["fault"]: row for row in json.loads(output)}
    assert rows["kill"]["loopback"] == "yes"
    assert rows["isolate"]["loopback"] != "yes"


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "mutant",
    [
        "key_not_remembered",
        "token_not_compared",
        "completed_again",
        "reads_without_a_barrier",
        "lease_by_local_clock",
        "renewal_without_effect",
        "late_result_after_grant",
    ],
)
def test_planted_bug_is_detected(mutant: str, tmp_path: Path) -> None:
    report = str(tmp_path / "report.html")
    plan = (*SHORT, "--duration", "20s", "--mutant", mutant, "--json", "--report", report)
    # A busy machine can break these rules without a bug. But one bug shows as a lease that never expires.
    inconclusive = {"nothing_shown", "fault_without_effect"}
    if mutant != "lease_by_local_clock":
        inconclusive.add("not_settled")
    items, seed = 0, 4
    while items < DETECTED_WITHIN_ITEMS:
        code, output, log = run_chaos("run", *plan, "--seed", str(seed))
        figures = json.loads(output)
        if figures["rules"].keys() - inconclusive:
            assert code == 1, output + log
            return
        items, seed = items + figures["acknowledged"], seed + 1
    pytest.fail(f"no violation in {items} items")


@pytest.mark.long
@pytest.mark.timeout(240)
@pytest.mark.skipif(namespaces.missing() != "", reason=namespaces.missing())
def test_stale_reads_of_an_isolated_leader_are_detected(tmp_path: Path) -> None:
    bug, report = "leader_reads_without_a_round", str(tmp_path / "report.html")
    plan = ("--env", "netns", "--seed", "4", "--schedule", str(PLANTED / f"{bug}.json"), "--json", "--report", report)
    code, output, log = run_chaos("run", *plan, "--mutant", bug)
    assert code == 1, output + log
    assert set(json.loads(output)["rules"]) == {"not_linearizable"}
    code, output, log = run_chaos("run", *plan)
    assert code == 0, output + log


@pytest.mark.long
@pytest.mark.timeout(400)
def test_failing_schedule_is_shrunk_and_replayed(tmp_path: Path) -> None:
    report, short = str(tmp_path / "report.html"), tmp_path / "short.json"
    run_chaos("run", *SHORT, "--seed", "4", "--mutant", "key_not_remembered", "--report", report)
    code, output, log = run_chaos("shrink", report, "--runs", "2", "--tries", "1", "--save", str(short))
    assert code == 1, output + log
    assert "after 2 runs" in output
    code, output, log = run_chaos("replay", str(short), "--report", report)
    assert code == 1, output + log
