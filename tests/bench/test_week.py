"""Tests ``bench.week`` on half a day: its accounting, and that its check of the starvation bound can fail."""

from __future__ import annotations

import json

import pytest

from bench.week.__main__ import main, simulate, weight
from bench.week.bound import StarvationBound
from bench.week.page import html
from bench.week.plan import DAY_S, generate_week
from bench.week.ringraft_scheduler import RingraftScheduler
from ringraft.state.records import ClassKey, ShapeKey

SHORT = generate_week(3, length_s=DAY_S / 2, share=0.1)


def test_simulation_is_deterministic_and_nothing_starves() -> None:
    report = simulate(SHORT, {})
    assert simulate(SHORT, {}).as_json() == report.as_json()
    ours, other = report.results
    assert report.bound.grants == ours.leases > 100
    assert report.bound.violations == 0, report.bound.first_violation
    for result in (ours, other):
        up_s = sum(
            machine.gpus * (uptime.end_s - uptime.begin_s) for machine in SHORT.machines for uptime in machine.uptimes
        )
        assert result.up_s == pytest.approx(up_s), "both schedulers get the same GPU time"
        assert 0 < result.busy_s <= result.up_s + 1e-3
        assert sum(sum(hours.values()) for hours in result.busy_by_hour_s.values()) == pytest.approx(result.busy_s)
        # Every submitted job has a recorded wait, even if it never started.
        asked = sum(len(batch.jobs) for batch in SHORT.batches)
        assert sum(len(waits) for kind, waits in result.waits_s.items() if kind != "selfplay") == asked
    # Fair-share scheduling keeps the flood from delaying other users.
    assert ours.wait("people")["max"] < other.wait("people")["max"]
    text = html(report, "python -m bench.week <&>")
    assert text.count("<svg") == 6 and "python -m bench.week &lt;&amp;&gt;" in text


def test_starvation_bound_detects_a_violation() -> None:
    bound = StarvationBound(RingraftScheduler(SHORT).machine.tables)
    often: ClassKey = ("selfplay", "hex8_2p", "")
    seldom: ClassKey = ("training", "hex8_2p", "")
    shape: ShapeKey = ("selfplay", "hex8_2p", b"", None, (), 0, "")
    for _ in range(2):
        bound.granted(shape, [often, seldom])
    assert (bound.grants, bound.violations) == (2, 0), "the bound allows two grants at equal cost"
    bound.granted(shape, [often, seldom])
    assert bound.violations == 1 and "got 3 grants" in bound.first_violation


def test_command_prints_json(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.argv", ["week", "--hours", "1", "--share", "0.1", "--json", "--weight", "gauntlet=50"])
    assert main() == 0
    output = json.loads(capsys.readouterr().out)
    assert output["grants_out_of_bound"] == 0
    assert set(output["courses"]) == {"ringraft", "formula"}
    assert weight("gauntlet=50") == ("gauntlet", 50)
