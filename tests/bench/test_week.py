"""Tests ``bench.week`` on half a day: its accounting, and that its check of the starvation bound can fail."""

from __future__ import annotations

import json

import pytest

from bench.week.__main__ import main, play, weight
from bench.week.bound import Bound
from bench.week.ours import Ours
from bench.week.page import html
from bench.week.plan import DAY_S, draw
from ringraft.state.records import ClassKey, ShapeKey

SHORT = draw(3, length_s=DAY_S / 2, share=0.1)


def test_half_a_day_of_a_few_machines_is_the_same_each_time_and_nothing_starves() -> None:
    report = play(SHORT, {})
    assert play(SHORT, {}).as_json() == report.as_json()
    ours, other = report.courses
    assert report.bound.grants == ours.leases > 100
    assert report.bound.broken == 0, report.bound.worst
    for course in (ours, other):
        up_s = sum(machine.gpus * (stay.end_s - stay.begin_s) for machine in SHORT.machines for stay in machine.stays)
        assert course.up_s == pytest.approx(up_s), "both schedulers get the same GPU time"
        assert 0 < course.busy_s <= course.up_s + 1e-3
        assert sum(sum(hours.values()) for hours in course.busy_by_hour_s.values()) == pytest.approx(course.busy_s)
        # Every submitted job has a recorded wait, even if it never started.
        asked = sum(len(batch.jobs) for batch in SHORT.batches)
        assert sum(len(waits) for kind, waits in course.waits_s.items() if kind != "selfplay") == asked
    # Fair-share scheduling keeps the flood from delaying other users.
    assert ours.wait("people")["max"] < other.wait("people")["max"]
    text = html(report, "python -m bench.week <&>")
    assert text.count("<svg") == 6 and "python -m bench.week &lt;&amp;&gt;" in text


def test_who_is_passed_over_too_often_is_seen() -> None:
    bound = Bound(Ours(SHORT).machine.tables)
    often: ClassKey = ("selfplay", "hex8_2p", "")
    seldom: ClassKey = ("training", "hex8_2p", "")
    shape: ShapeKey = ("selfplay", "hex8_2p", b"", None, (), 0, "")
    for _ in range(2):
        bound.granted(shape, [often, seldom])
    assert (bound.grants, bound.broken) == (2, 0), "the bound allows two grants at equal cost"
    bound.granted(shape, [often, seldom])
    assert bound.broken == 1 and "got 3 grants" in bound.worst


def test_the_command_says_figures(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.argv", ["week", "--hours", "1", "--share", "0.1", "--json", "--weight", "gauntlet=50"])
    assert main() == 0
    said = json.loads(capsys.readouterr().out)
    assert said["grants_out_of_bound"] == 0
    assert set(said["courses"]) == {"ringraft", "formula"}
    assert weight("gauntlet=50") == ("gauntlet", 50)
