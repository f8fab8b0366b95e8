"""``ringraft campaign``, ``schedule`` and ``priorities`` against a fake node."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from ringraft.cli.main import _run, ringraft
from tests.cli.fake_node import FakeNode

AT = "2026-01-31T12:00:00.000Z"
CAMPAIGN = {
    "campaign_id": "hex8-games", "work_type": "selfplay", "config": {"board_type": "hex8", "num_players": 2},
    "class": "hex8_2p", "takes_best": True, "state": "ACTIVE", "why": "", "error": "", "held": False,
    "target": 100000, "done": 12400, "open": 800, "left": 87600, "unit": "num_games", "item_units": None,
    "items": {"minted": 33, "live": 2, "completed": 31, "failed": 0}, "games": {"wins": 0, "draws": 0, "losses": 0},
    "priority": 50, "share": 10, "max_attempts": 3, "timeout_s": None, "requirements": {},
    "stop": {"elo": None, "sprt": None}, "training": None, "created_at": AT, "changed_at": AT,
    "completed_at": AT, "experiment": None, "loop": None, "author": "",
}  # fmt: skip
SCHEDULE = {
    "schedule_id": "nightly", "cron": "0 3 * * *", "every_s": None, "time_zone": "Europe/Berlin", "overlap": "skip",
    "catch_up_s": 3600, "is_paused": False, "next_at": AT, "last_at": None, "last_work_id": None,
    "counts": {"fired": 0, "skipped": 0, "missed": 0, "refused": 0}, "why": "",
    "item": {"work_type": "sync", "config": {}, "priority": 50}, "created_at": AT, "author": "",
}  # fmt: skip


@pytest.fixture
def node() -> Iterator[FakeNode]:
    with FakeNode() as fake:
        yield fake


@pytest.fixture
def run(node: FakeNode, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Any:
    """Run ``ringraft …`` against the fake node. Returns the exit code, stdout and stderr."""

    def call(*words: str) -> tuple[int, str, str]:
        monkeypatch.setattr("sys.argv", ["ringraft", *words])
        monkeypatch.setenv("RINGRAFT_ADDR", node.address)
        code = _run(ringraft, "ringraft")
        out, err = capsys.readouterr()
        return int(code), out, err

    return call


def test_campaign_create_builds_its_body_from_the_options(node: FakeNode, run: Any) -> None:
    node.answers["POST", "/campaigns"] = (200, {"status": "created", "campaign_id": "k", "warnings": []})
    assert run("campaign", "create", "selfplay", "board_type=hex8", "--target", "100", "--until-elo", "1800",
               "--sprt", "0,50", "--gpu", "RTX_5090") == (0, "k\n", "")  # fmt: skip
    assert node.requests[-1][2] == {
        "work_type": "selfplay", "config": {"board_type": "hex8"}, "target": 100,
        "requirements": {"gpu": "RTX_5090"}, "stop": {"elo": 1800, "sprt": {"elo0": 0.0, "elo1": 50.0}},
    }  # fmt: skip
    warned = {"status": "created", "campaign_id": "t", "warnings": ["no worker is registered yet"]}
    node.answers["POST", "/campaigns"] = (200, warned)
    made = run("campaign", "create", "training", "board_type=hex8", "--min-games", "50", "--id", "t")
    assert made == (0, "t\n", "warning: no worker is registered yet\n")
    assert node.requests[-1][2]["training"] == {"min_games": 50}
    assert run("campaign", "create", "selfplay", "--sprt", "5")[0] == 2


def test_campaigns_are_listed_shown_and_changed(node: FakeNode, run: Any) -> None:
    node.answers["GET", "/campaigns"] = (200, {"items": [CAMPAIGN], "next_cursor": None})
    code, out, _ = run("campaign", "list")
    assert (code, out.splitlines()[1].split()[:7]) == (
        0, ["hex8-games", "selfplay", "hex8_2p", "ACTIVE", "12400", "800", "100000"]
    )  # fmt: skip
    node.answers["GET", "/campaigns/k"] = (200, {**CAMPAIGN, "held": True, "why": "20 of its items failed in a row"})
    code, out, err = run("campaign", "show", "k")
    assert "HELD" in out and "failed in a row" in err and "enough other work is queued" in err
    for verb, status in (("pause", "paused"), ("resume", "resumed"), ("cancel", "cancelled")):
        node.answers["POST", f"/campaigns/k/{verb}"] = (200, {"status": status, "campaign_id": "k"})
        assert run("campaign", verb, "k") == (0, "", f"k is {status}\n")
    node.answers["POST", "/campaigns/k/target"] = (200, {"status": "set", "campaign_id": "k"})
    assert run("campaign", "target", "k", "none")[0] == 0
    assert node.requests[-1][2] == {"target": None}
    assert run("campaign", "target", "k", "many")[0] == 2


def test_schedules_are_created_listed_run_and_deleted(node: FakeNode, run: Any) -> None:
    node.answers["POST", "/schedules"] = (200, {"status": "created", "schedule_id": "s"})
    assert run("schedule", "create", "sync", "all=true", "--cron", "0 3 * * *", "--overlap", "queue")[:2] == (0, "s\n")
    assert node.requests[-1][2] == {
        "cron": "0 3 * * *", "overlap": "queue", "item": {"work_type": "sync", "config": {"all": True}}
    }  # fmt: skip
    assert run("schedule", "create", "sync")[0] == 2
    node.answers["GET", "/schedules"] = (200, {"items": [SCHEDULE], "next_cursor": None})
    assert "nightly" in run("schedule", "list")[1]
    node.answers["POST", "/schedules/s/run"] = (200, {"status": "fired", "schedule_id": "s", "work_id": "w1"})
    assert run("schedule", "run", "s") == (0, "", "s: fired w1\n")
    node.answers["DELETE", "/schedules/s"] = (200, {"status": "deleted", "schedule_id": "s"})
    assert run("schedule", "delete", "s") == (0, "", "s is deleted\n")


def test_priorities_show_each_factors_points(node: FakeNode, run: Any) -> None:
    row = {"config": "hex8_2p", "weight": 29, "is_overridden": False, "total": 690,
           "points": {"curriculum": 150, "velocity": 90, "freshness": 250, "gpu": 200}}  # fmt: skip
    most = {"curriculum": 300, "velocity": 200, "freshness": 300, "gpu": 200}
    response = {"items": [row], "types": {}, "curriculum": {}, "most": most, "default": 10}
    node.answers["GET", "/priorities"] = (200, response)
    code, out, _ = run("priorities")
    assert code == 0 and out.splitlines()[1].split() == [
        "hex8_2p", "29", *"150 of 300 90 of 200 250 of 300 200 of 200 690".split()
    ]  # fmt: skip
    node.answers["POST", "/priorities"] = (200, {"status": "set", "count": 1})
    assert run("priorities", "hex8_2p=0.9", "hex8_3p=none")[0] == 0
    assert node.requests[-2][2] == {"curriculum": {"hex8_2p": 0.9, "hex8_3p": None}}
    assert run("priorities", "hex8_2p")[0] == 2
    assert "work weights" not in run("priorities")[2]
    response["items"].append(row | {"config": "hex8_4p", "is_overridden": True})
    assert "work weights" in run("priorities")[2]


def test_unmet_requirements_are_spelled_out_except_in_json(node: FakeNode, run: Any) -> None:
    why = "none of the 2 registered workers can run it (refused 2 by gpu)"
    node.answers["GET", "/campaigns/k"] = (200, {**CAMPAIGN, "why": why})
    assert "can run it (2 with too few suitable GPUs)" in run("campaign", "show", "k")[2]
    assert why in run("campaign", "show", "k", "--json")[1]
