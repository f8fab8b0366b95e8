"""The metric history survives a restart, and a bad history file never prevents a start."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from ringraft.base.clock import ManualClock
from ringraft.state.machine import StateMachine
from ringraft.telemetry.history import FIELDS, ROWS_MAX, WRITE_EVERY, History, view
from ringraft.telemetry.metrics import Snapshot


def snapshot() -> Snapshot:
    return Snapshot(None, StateMachine().work_status(), {}, {"alive": 2}, gauges={"loop_lag_seconds": 0.25})


async def test_the_history_continues_after_a_restart(tmp_path: Path) -> None:
    clock, path = ManualClock(), tmp_path / "metrics.json"
    first = History(path, snapshot, lambda: {"completed_per_minute": 5.0}, clock)
    for _ in range(WRITE_EVERY):
        await first.sample()
        clock.advance_ms(10_000)
    second = History(path, snapshot, dict, clock)
    await second.sample()
    rows = [dict(zip(FIELDS, row, strict=True)) for row in second.since(0)["rows"]]
    assert len(rows) == WRITE_EVERY + 1
    assert [row["completed_per_minute"] for row in rows[-2:]] == [5.0, None]
    assert (rows[1]["waiting"], rows[1]["workers_alive"], rows[1]["loop_lag_s"], rows[1]["term"]) == (0, 2, 0.25, None)
    assert rows == sorted(rows, key=lambda row: row["at_s"])
    assert len(second.since(rows[-2]["at_s"])["rows"]) == 2


async def test_the_queue_is_unknown_at_a_start_and_after_a_time_without_samples(tmp_path: Path) -> None:
    clock = ManualClock()
    history = History(tmp_path / "metrics.json", snapshot, dict, clock)
    for pause_s in (10, 12, 120, 10, 10):
        await history.sample()
        clock.advance_ms(1000 * pause_s)
    for name in ("waiting", "leased", "completed_per_minute", "failed_per_minute"):
        assert [row[FIELDS.index(name)] for row in history.since(0)["rows"]] == [None, 0, 0, None, 0]


@pytest.mark.parametrize("kept", [b"{", b"[]", b'{"fields":[],"rows":[[1]]}', b'{"rows":{"a":1},"fields":1}'])
async def test_a_file_in_another_format_is_ignored(tmp_path: Path, kept: bytes) -> None:
    (tmp_path / "metrics.json").write_bytes(kept)
    history = History(tmp_path / "metrics.json", snapshot, dict, ManualClock())
    await history.sample()
    assert len(history.since(0)["rows"]) == 1


async def test_the_number_of_rows_is_bounded(tmp_path: Path) -> None:
    rows = [[float(at), *[None] * (len(FIELDS) - 1)] for at in range(ROWS_MAX + 5)]
    (tmp_path / "metrics.json").write_text(json.dumps(view(rows)))
    history = History(tmp_path / "metrics.json", snapshot, dict, ManualClock())
    await history.sample()
    assert len(history.since(0)["rows"]) == ROWS_MAX
