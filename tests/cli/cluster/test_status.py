"""``ringraft status``: the screen has a bounded size for any cluster, and reports problems."""

from __future__ import annotations

import io
import re
from typing import Any

import pytest
from rich.console import Console

from ringraft.cli.cluster.status_view import exit_code_of, health, view
from ringraft.cli.files.check import UNCHECKED
from ringraft.cli.support.exits import ExitCode
from tests.cli.fake_node import queue, status_data, voter

ANSI = re.compile(r"\x1b\[[0-9;]*m")
LONG = "a-name-of-forty-eight-characters-is-the-longest-1"[:48]


def screen(data: dict[str, Any], *, terminal: bool) -> str:
    console = Console(file=io.StringIO(), width=80, soft_wrap=True, force_terminal=terminal, highlight=False)
    console.print(view(data))
    return console.file.getvalue()  # type: ignore[attr-defined, no-any-return]


HUGE_CLUSTER = status_data(
    status={
        "node_id": LONG, "cluster_id": LONG, "leader_id": LONG, "term": 123_456,
        "voters": [voter(LONG), voter(LONG + "2", alive=False)],
    },
    voters={LONG: {"term": 123_456, "sync_p99_ms": 1234.56, "version": "10.20.30"}},
    work={
        "queues": {f"{LONG}{i}": queue(ready=1_234_567, leased=12_345, delayed=12_345, blocked=123_456, failed=1_234,
                                       oldest_age_s=1e6) for i in range(30)},
        "paused_types": [f"{LONG}1"],
        "leases_by_node": {LONG: 4096},
        "demands": [{"work_type": LONG, "config": LONG, "count": 99, "requirements": {"gpu": LONG}, "target_node": LONG,
                     "detail": "none of the 200 registered workers can run it"}] * 20,
    },
    peers=[{"node_id": f"{LONG[:40]}{i}", "roles": ["worker"], "state": state,
            "gpus": [{"name": f"NVIDIA GeForce RTX {i}", "percent": 99, "celsius": 99, "errors": i}]}
           for i in range(200) for state in ("alive", "dead")],
    events=[{"at": "2026-01-01T00:00:00Z", "type": "WORK_DEPENDENCY_FAILED", "data": {"work_id": LONG}}] * 99,
)  # fmt: skip


def test_a_huge_cluster_has_a_bounded_screen_with_untruncated_ids() -> None:
    lines = ANSI.sub("", screen(HUGE_CLUSTER, terminal=True)).splitlines()
    assert sum(len(line) // 81 + 1 for line in lines) <= 55
    voters = [line for line in lines if line.startswith(LONG) and ("leader" in line or "down" in line)]
    assert [(line.split()[0], len(line) <= 80) for line in voters] == [(LONG, True), (LONG + "2", True)]
    assert any(line.startswith(f"{LONG}1 (paused)") for line in lines)


def test_gpu_load_temperature_and_errors_are_shown() -> None:
    def peer(node_id: str, state: str = "alive", **gpu: Any) -> dict[str, Any]:
        return {"node_id": node_id, "roles": ["worker"], "state": state, "gpus": [{"name": "H100", **gpu}]}

    output = screen(
        status_data(peers=[peer("w1", percent=90, celsius=71, errors=0), peer("w2", percent=50, celsius=84, errors=2),
                    peer("w3", percent=None, celsius=None, errors=None), peer("w4", "dead", celsius=99, errors=9)]),
        terminal=False,
    )  # fmt: skip
    assert "GPUs: 70 % busy, hottest 84 °C on w2, memory errors on w2 (reset the GPU)" in output
    assert "GPUs:" not in screen(status_data(peers=[peer("w1")]), terminal=False)


def test_colour_is_for_terminals_only() -> None:
    assert not ANSI.search(screen(status_data(), terminal=False))
    assert ANSI.search(screen(status_data(), terminal=True))


@pytest.mark.parametrize(
    ("more", "state", "reason", "code"),
    [
        ({}, "ok", "3 voters", ExitCode.OK),
        ({"status": {"voters": [voter("n1"), voter("n2"), voter("n3", alive=False)]}}, "degraded",
         "no answer from n3; writes work, the next failure stops writes", ExitCode.OK),
        ({"status": {"voters": [voter(f"n{i}", alive=i < 4) for i in range(5)], "quorum_size": 3}}, "degraded",
         "1 more failure can be tolerated", ExitCode.OK),
        ({"status": {"has_quorum": False, "voters_alive": 1}}, "no quorum", "1 of 3 voters answer, 2 are needed",
         ExitCode.UNHEALTHY),
        ({"status": {"leader_id": None}}, "no leader", "an election", ExitCode.UNHEALTHY),
        ({"work": {"backpressure": {"active": True, "items_max": 10}, "total_items": 10}}, "degraded",
         "the queue is full: 10 of 10", ExitCode.OK),
        ({"status": {"background_loops": {"load": {"fault": "broke"}}}}, "degraded",
         "load is failing on n1", ExitCode.OK),
    ],
)  # fmt: skip
def test_health_has_a_state_a_reason_and_an_exit_code(
    more: dict[str, Any], state: str, reason: str, code: ExitCode
) -> None:
    data = status_data(**more)
    found, why = health(data)
    assert (found, reason in why, exit_code_of(data)) == (state, True, code), why


def test_a_followers_archive_that_does_not_drain_degrades_the_cluster() -> None:
    failed = {"node_id": "n2", "name": "archive", "ok": False, "detail": "state.db cannot be written"}
    assert health({**status_data(), "failed_checks": [failed]}) == ("degraded", "n2: state.db cannot be written")


def test_ok_says_that_the_files_are_not_checked_yet() -> None:
    word, why = health(status_data() | {"file_problems": [UNCHECKED]})
    assert word == "ok" and why.endswith("alive; the files are not checked yet")


def test_every_work_type_is_named_for_which_a_worker_is_out_of_service() -> None:
    rows = [{"node_id": "w1", "work_type": name, "reason": "why", "is_on_trial": False} for name in "abc"]
    data = status_data(status={"out_of_service": rows}, peers=[{"node_id": "w1", "roles": [], "state": "alive"}])
    assert health(data) == ("degraded", "w1 out of service for a, b, c: why")


def test_a_shortened_failure_of_a_loop_says_where_the_rest_is() -> None:
    loop = {"id": "loop-1", "created_at": "", "failed_item": "i", "why": "long " * 99}
    assert "… (see ringraft loop status loop-1)" in screen(status_data() | {"loops": [loop]}, terminal=False)


@pytest.mark.parametrize(("next_started", "is_named"), [("2", True), ("4", False)])
def test_the_first_line_names_a_failed_loop_until_another_is_started_after_it(next_started, is_named) -> None:
    failed = {"id": "loop-1", "created_at": "1", "ended_at": "3", "failed_item": "i", "why": "no engine"}
    loops = [failed, {"id": "loop-2", "created_at": next_started}]
    assert ("loop-1 failed" in health(status_data() | {"loops": loops})[1]) == is_named
