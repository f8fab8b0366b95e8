"""The spool keeps reports, in order, across any crash."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from ringraft.worker.reporting.spool import Report, Spool
from tests.worker.kit import ENVIRONMENT

WRITER = """
import os, signal, sys
from pathlib import Path
from ringraft.worker.reporting.spool import Report, Spool
spool = Spool(Path(sys.argv[1]))
for i in range(3):
    spool.put(Report("complete", f"w{i}", 4096 + i, {"result": {"i": i}}, 0))
os.kill(os.getpid(), signal.SIGKILL)
"""


def report(i: int, verb: str = "complete") -> Report:
    return Report(verb, f"w{i}", 4096 + i, {"result": {"i": i}}, 1_700_000_000_000)


def test_spooled_reports_survive_sigkill_in_order(tmp_path: Path) -> None:
    ended = subprocess.run([sys.executable, "-c", WRITER, str(tmp_path)], env=ENVIRONMENT, check=False)
    assert ended.returncode == -signal.SIGKILL
    spool = Spool(tmp_path)
    assert [spooled.report.work_id for spooled in spool.oldest_first()] == ["w0", "w1", "w2"]
    assert ("w1", 4097) in spool
    assert ("w1", 4096) not in spool


def test_order_holds_over_removals_and_restarts(tmp_path: Path) -> None:
    spool = Spool(tmp_path)
    for i in range(3):
        spool.put(report(i))
        spool.end_segment()
    spool.remove(spool.oldest_first()[0])
    again = Spool(tmp_path)
    again.put(report(3))
    assert [spooled.report.work_id for spooled in again.oldest_first()] == ["w1", "w2", "w3"]
    assert again.oldest_first()[0].report == report(1)


def test_a_replaced_report_keeps_its_place(tmp_path: Path) -> None:
    spool = Spool(tmp_path)
    spool.put(report(0))
    spool.put(report(1))
    spool.replace(spool.oldest_first()[0], report(0, "fail"))
    assert [spooled.report.verb for spooled in spool.oldest_first()] == ["fail", "complete"]


def test_leftover_temporary_file_is_removed(tmp_path: Path) -> None:
    (tmp_path / "0000000000000001.json.tmp").write_text('{"version"')
    assert len(Spool(tmp_path)) == 0
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("text", ["", "{", "[]", json.dumps({"version": 2}), json.dumps({"verb": "exec"})])
def test_damaged_file_is_set_aside_and_logged(tmp_path: Path, text: str, caplog: pytest.LogCaptureFixture) -> None:
    Spool(tmp_path).put(report(0))
    (tmp_path / "0000000000000002.json").write_text(text)
    spool = Spool(tmp_path)
    assert [spooled.report.work_id for spooled in spool.oldest_first()] == ["w0"]
    assert (tmp_path / "0000000000000002.damaged").exists()
    assert "action=spool_damaged file=0000000000000002.json" in caplog.text


@pytest.mark.parametrize("before", [0, 2])
def test_failed_write_leaves_no_partial_report(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, before: int) -> None:
    spool, write = Spool(tmp_path), os.write
    for i in range(before):
        spool.put(report(i))

    def fill_up(descriptor: int, data: bytes) -> int:
        if not data.startswith(b"{"):
            raise OSError(28, "No space left on device")
        return write(descriptor, data[:5])

    monkeypatch.setattr(os, "write", fill_up)
    with pytest.raises(OSError, match="No space"):
        spool.put(report(8))
    monkeypatch.undo()
    assert len(spool) == before
    spool.put(report(9))
    assert [spooled.report for spooled in Spool(tmp_path).oldest_first()] == [*map(report, range(before)), report(9)]
    assert not list(tmp_path.glob("*.damaged"))


def test_reports_share_a_segment_until_the_last_is_acknowledged(tmp_path: Path) -> None:
    spool = Spool(tmp_path)
    first, second = spool.put(report(0)), spool.put(report(1))
    assert spool.take_unsynced() == set(tmp_path.iterdir()) == {first.segment}
    spool.remove(second)
    assert first.segment.exists()
    spool.remove(first)
    assert list(tmp_path.iterdir()) == []
    spool.put(report(2))
    assert [spooled.report for spooled in Spool(tmp_path).oldest_first()] == [report(2)]


def test_a_torn_segment_loses_only_its_last_report(tmp_path: Path) -> None:
    spool = Spool(tmp_path)
    (segment,) = {spool.put(report(i)).segment for i in range(3)}
    os.truncate(segment, segment.stat().st_size - 10)
    again = Spool(tmp_path)
    again.put(report(3))
    assert [spooled.report.work_id for spooled in Spool(tmp_path).oldest_first()] == ["w0", "w1", "w3"]


def test_a_file_of_an_earlier_release_is_a_segment_of_one_report(tmp_path: Path) -> None:
    text = '{"version": 1, "verb": "complete", "work_id": "w0", "token": 4096, "body": {"result": {"i": 0}}, '
    (tmp_path / "0000000000000007.json").write_text(text + '"at_wall_ms": 1700000000000}')
    Spool(tmp_path).put(report(1))
    assert [spooled.report for spooled in Spool(tmp_path).oldest_first()] == [report(0), report(1)]
