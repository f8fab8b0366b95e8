"""``ringraft import``: unfinished items of a legacy SQLite queue are added once, in dependency order."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.work.import_queue import BATCH_ITEMS, batches, classify_rows, import_queue, read_queue
from tests.integration.cluster import Cluster

COLUMNS = (
    "work_id TEXT PRIMARY KEY",
    "work_type TEXT",
    "priority INTEGER",
    "config TEXT",
    "created_at REAL",
    "claimed_at REAL",
    "started_at REAL",
    "completed_at REAL",
    "status TEXT",
    "claimed_by TEXT",
    "attempts INTEGER",
    "max_attempts INTEGER",
    "timeout_seconds REAL",
    "result TEXT",
    "error TEXT",
    "depends_on TEXT",
)


def row(work_id: str, status: str = "pending", **more: Any) -> dict[str, Any]:
    made = {
        "work_id": work_id,
        "work_type": "selfplay",
        "priority": 50,
        "config": {"board_type": "hex8"},
        "created_at": 1.0,
        "status": status,
        "claimed_by": "",
        "attempts": 0,
        "max_attempts": 3,
        "timeout_seconds": 3600.0,
        "depends_on": [],
        **more,
    }
    return {name: json.dumps(value) if isinstance(value, dict | list) else value for name, value in made.items()}


def write(path: Path, *rows: dict[str, Any]) -> Path:
    with closing(sqlite3.connect(path)) as database:
        database.execute("PRAGMA journal_mode=WAL")
        database.execute(f"CREATE TABLE work_items ({', '.join(COLUMNS)})")
        for one in rows:
            marks = ", ".join("?" for _ in one)
            database.execute(f"INSERT INTO work_items ({', '.join(one)}) VALUES ({marks})", list(one.values()))
        database.commit()
    return path


def test_only_unfinished_rows_are_imported_oldest_first(tmp_path: Path) -> None:
    found = read_queue(
        write(
            tmp_path / "q.db",
            row("b", created_at=2.0),
            row("a", "claimed", created_at=3.0, attempts=2),
            row("c", "running"),
            row("d", "completed"),
            row("e", "failed"),
            row("f", "timeout"),
            row("g", "cancelled"),
        )
    )
    assert [item["work_id"] for item in found.items] == ["c", "b", "a"]
    assert found.by_status == {
        s: 1 for s in ("pending", "claimed", "running", "completed", "failed", "timeout", "cancelled")
    }
    assert found.skipped == {}
    by_id = {item["work_id"]: item for item in found.items}
    # The row was claimed twice and the second attempt is still running, so only one attempt counts.
    assert by_id["a"]["max_attempts"] == 2
    assert by_id["b"] == {
        "work_id": "b",
        "work_type": "selfplay",
        "priority": 50,
        "config": {"board_type": "hex8"},
        "timeout_s": 3600.0,
        "max_attempts": 3,
    }


def test_dependencies_come_first_and_unrunnable_items_are_skipped() -> None:
    rows = [
        row("late", depends_on=["early", "done"], created_at=1.0),
        row("early", created_at=2.0),
        row("done", "completed"),
        row("lost", depends_on=["broken"]),
        row("after-lost", depends_on=["lost"]),
        row("broken", "failed"),
        row("x", depends_on=["y"]),
        row("y", depends_on=["x"]),
        row("orphan", depends_on=["never-was"]),
    ]
    found = classify_rows(rows)
    assert [item["work_id"] for item in found.items] == ["early", "late"]
    assert found.items[1]["depends_on"] == ["early"]
    assert found.skipped == {
        "lost": "it depends on broken (failed)",
        "after-lost": "it depends on lost (pending)",
        "x": "it depends on y (pending)",
        "y": "it depends on x (pending)",
        "orphan": "it depends on never-was (missing)",
    }


def test_status_names_are_accepted_in_any_spelling(tmp_path: Path) -> None:
    live = ["PENDING", "assigned", " Running ", "BLOCKED", "Claimed", "WorkStatus.PENDING", "in progress", b"pending"]
    live += ["InProgress"]
    rows = [row(f"w{number}", status, depends_on=["done"], attempts=2) for number, status in enumerate(live)]
    found = read_queue(write(tmp_path / "q.db", *rows, row("done", "COMPLETED"), row("gone", "Canceled")))
    assert [item["max_attempts"] for item in found.items] == [1, 2, 2, 1, 2, 1, 2, 1, 2]
    assert (found.skipped, found.ended) == ({}, {"done": "completed", "gone": "canceled"})


def test_each_skipped_row_is_reported(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    rows = [row("a"), row("A"), row("odd", "paused"), row("none", None), row("text", priority="high"),
            row("untyped", work_type=None), row("nan", config='{"x": NaN}'), row(None),
            row("over", "FAILED")]  # fmt: skip
    path = write(tmp_path / "q.db", *rows)
    assert import_queue.main([str(path), "--dry-run"], standalone_mode=False) == ExitCode.ERROR
    stderr = " ".join(capsys.readouterr().err.split())
    for words in (
        "row 1 is not imported: it has no work_id",
        "a (row 3) is not imported: A has the same id",
        "odd is not imported: its status 'paused' is unknown",
        "none is not imported: its status None is unknown",
        "text is not imported: its priority 'high' is not a number",
        "untyped is not imported: it has no work_type",
        "nan is not imported: its config is not valid JSON",
        "already failed: over",
        "1 item would be added; 7 skipped, 1 already finished",
    ):
        assert words in stderr


def test_hints_in_the_config_become_fields() -> None:
    config = {"board_type": "hex8", "_excluded_nodes": ["n9"], "requires_gpu": True}
    (item,) = classify_rows([row("a", config=config, priority=250)]).items
    assert item["config"] == {"board_type": "hex8"}
    assert item["excluded_nodes"] == ["n9"]
    assert item["requirements"] == {"gpu": {"count": 1}}
    assert item["priority"] == 100
    assert classify_rows([row("a", priority=250)]).changed == ["a: priority 250 becomes 100"]


@pytest.mark.parametrize("config", ["{", "[]"])
def test_a_row_with_an_invalid_config_is_skipped(config: str) -> None:
    found = classify_rows([{**row("a"), "config": config}, row("b")])
    assert [item["work_id"] for item in found.items] == ["b"]
    assert found.skipped["a"].startswith("its config is not ")


def test_a_file_that_is_not_a_queue_is_refused(tmp_path: Path) -> None:
    (tmp_path / "text").write_text("no database at all, but long enough to be looked at as one")
    with closing(sqlite3.connect(tmp_path / "other.db")) as database:
        database.execute("CREATE TABLE something (x)")
    with pytest.raises(CommandFailed, match="missing is missing: no such file"):
        read_queue(tmp_path / "missing")
    for name in ("text", "other.db"):
        with pytest.raises(CommandFailed, match="is not a legacy work queue"):
            read_queue(tmp_path / name)
    assert not (tmp_path / "missing").exists()


def test_batches_keep_the_order_and_the_limits() -> None:
    items = [{"work_id": str(i), "config": {"x": "y" * (20_000 if i < 300 else 1)}} for i in range(2_000)]
    made = list(batches(items))
    assert [item for batch in made for item in batch] == items
    assert max(map(len, made)) == BATCH_ITEMS
    assert max(len(json.dumps(batch)) for batch in made) < 8 * 1024 * 1024


@pytest.fixture
def one_voter(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path, voters=1)
    try:
        yield cluster.start()
    finally:
        cluster.close()


def test_repeating_an_import_adds_nothing_twice(
    one_voter: Cluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = write(
        tmp_path / "q.db",
        row("first", priority=90),
        row("second", depends_on=["first"]),
        row("gone", "completed"),
        row("bad id!"),
        row("needs-bad", depends_on=["bad id!"]),
    )
    before = path.read_bytes()

    def run_import(*more: str) -> tuple[int, dict[str, Any]]:
        words = [str(path), "--addr", one_voter.nodes["n1"].url, "--json", *more]
        code = import_queue.main(words, prog_name="import", standalone_mode=False)
        return code, json.loads(capsys.readouterr().out)

    code, summary = run_import("--dry-run")
    assert (summary["to_add"], summary["added"]) == (4, 0)
    code, summary = run_import()
    assert (code, summary["added"], summary["existing"]) == (ExitCode.ERROR, 2, 0)
    assert set(summary["skipped"]) == {"bad id!", "needs-bad"}
    assert one_voter.item("first")["state"] == "PENDING"
    assert one_voter.item("first")["priority"] == 90
    assert one_voter.item("second")["state"] == "BLOCKED"
    code, summary = run_import()
    assert (summary["added"], summary["existing"]) == (0, 2)
    assert path.read_bytes() == before
