"""The ``python -m chaos.sim`` command: shrinking a failing seed, resuming a long run, and summarizing results."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from chaos.mutants.catalogue import MUTANTS
from chaos.sim import __main__ as commands
from chaos.sim import batch
from chaos.sim.__main__ import main
from chaos.sim.batch import SeedSpec, SeedSummary, run_many, run_one
from chaos.sim.results import clean_seeds, recorded, seeds_left
from chaos.sim.table import render, render_kinds


def test_failing_seed_is_printed_with_its_shortest_schedule_and_timeline() -> None:
    given = ["run", "--seeds", "1", "--seconds", "10", "--nodes", "3", "--jobs", "1", "--shrink", "6"]
    with MUTANTS["no_sync_before_an_answer"].planted():
        result = CliRunner().invoke(main, given)
    assert result.exit_code == 1, result.output
    assert "python -m chaos.sim replay" in result.output
    assert " after " in result.output and " runs: " in result.output
    timeline = result.output.rsplit("faults for", 1)[1]
    assert "● n1" in timeline, "the timeline must show a process start"
    assert "✗ not_held" in timeline, "the timeline must show the violation"


def row(commit: str, **other: Any) -> dict[str, Any]:
    faults = {"histories": 1000, "undecided": 2}
    return {"commit": commit, "seeds": 10, "simulated_hours": 0.5, "cpu_s": 60.0, "faults": faults, "violations": [],
            "from": 0, "seconds": 120.0, **other}  # fmt: skip


def test_recorded_batches_are_summed_by_commit() -> None:
    lines = render([row("aaa"), row("bbb", violations=[{"seed": 7, "told": "lost"}]), row("aaa", cpu_s=180.0)])
    assert lines.splitlines()[2:] == [
        "| aaa | 20 | 10 | 1.0 | 0.25 | 2,000 | 4 | 0 |",
        "| bbb | 10 | 9 | 0.5 | 0.50 | 1,000 | 2 | 1: 7 |",
        "| all | 30 | 10 | 1.5 | 0.30 | 3,000 | 6 | 1 |",
    ]


def test_passing_seed_counts_once_under_the_options_of_its_latest_run() -> None:
    usual = row("aaa", command="more --minutes 5", ops={"ok": 19_000, "fail": 1000}, elections=100)
    dense = row("aaa", command="run --ops 4 --dense", ops={"ok": 4000}, elections=300, **{"from": 6})
    assert render_kinds([usual, {**dense, "violations": [{"seed": 7}]}]).splitlines()[2:] == [
        "| no option | 6 | 2,000 | 10 |",
        "| `--dense --ops 4` | 9 | 400 | 30 |",
    ]


def test_more_accepts_simulation_options_but_rejects_short_seeds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path, ran = tmp_path / "sim.jsonl", []
    arguments = ["more", "--goal", "1", "--jobs", "1", "--record", str(path), "--dense", "--nodes", "1"]
    monkeypatch.setattr("sys.argv", ["sim", *arguments])
    monkeypatch.setattr(batch, "run_one", lambda given: ran.append(given) or run_one(replace(given, seconds=1.0)))
    assert "only seeds of at least 120 s count" in CliRunner().invoke(main, [*arguments, "--seconds", "5"]).output
    CliRunner().invoke(main, arguments, catch_exceptions=False)
    assert ran == [SeedSpec(0, 120.0, 1, is_dense=True)]
    assert recorded(path)[0]["command"].endswith("--record sim.jsonl --dense --nodes 1")


def test_short_seeds_and_seeds_whose_latest_run_failed_do_not_count() -> None:
    rows = [row("aaa"), row("bbb", violations=[{"seed": 7}]), row("bbb", seconds=60.0, **{"from": 50})]
    assert clean_seeds(rows) == set(range(10)) - {7}
    assert seeds_left(rows, goal=12) == range(60, 63)
    assert not seeds_left(rows, goal=5)


def test_more_resumes_after_its_time_limit_or_ctrl_c(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path, interrupted = tmp_path / "sim.jsonl", {4}

    def briefly(given: SeedSpec) -> SeedSummary:
        if given.seed in interrupted:
            interrupted.clear()
            raise KeyboardInterrupt
        return run_one(replace(given, seconds=1.0, nodes=1))

    def parts_after(*arguments: str) -> list[tuple[int, int]]:
        CliRunner().invoke(
            main, ["more", "--goal", "6", "--jobs", "1", "--record", str(path), *arguments], catch_exceptions=False
        )
        return [(part["from"], part["seeds"]) for part in recorded(path)]

    monkeypatch.setattr(batch, "run_one", briefly)
    monkeypatch.setattr(commands, "PART_SEEDS", 2)
    assert parts_after("--minutes", "0") == [(0, 1)]
    assert parts_after() == [(0, 1), (1, 2), (3, 1)]
    assert parts_after() == parts_after() == [(0, 1), (1, 2), (3, 1), (4, 2)]


def test_parallel_seeds_return_in_order_with_the_same_traces() -> None:
    given = [SeedSpec(0, 8.0, 5), SeedSpec(1, 1.0, 1), SeedSpec(2, 1.0, 1)]
    assert [one.trace for one in run_many(given, jobs=2)] == [one.trace for one in run_many(given, jobs=1)]
