"""``ringraft status``: the screen has a bounded size for any cluster, and reports problems."""

from __future__ import annotations

import io
import re
from typing import Any

import pytest
from rich.console import Console

from ringraft.cli.cluster.status_view import exit_code_of, health, view
from ringraft.cli.support.exits import ExitCode
from tests.cli.fake_node import queue, status_data, voter

ANSI = re.compile(r"\x1b\[[0-9;]*m")
LONG = "a-name-of-forty-eight-characters-is-the-longest-1"[:48]


def screen(data: dict[str, Any], *, terminal: bool) -> str:
    console = Console(file=io.StringIO(), width=80, soft_wrap=True, force_terminal=terminal, highlight=False)
    console.print(view(data))
    return console.file.getvalue()  # type: ignore[attr-defined, no-any-return]


def problem(kind: str, severity: str, cause: str = "why") -> dict[str, Any]:
    return {"kind": kind, "severity": severity, "cause": cause, "fix": "mend it", "since": None}


HUGE_CLUSTER = status_data(
    problems=[problem("no_worker", "warning", f"{LONG} {LONG}")] * 200,
    status={
        "node_id": LONG, "cluster_id": LONG, "leader_id": LONG, "term": 123_456,
        "voters": [voter(LONG), voter(LONG + "2", alive=False)],
    },
    voters={LONG: {"term": 123_456, "sync_p99_ms": 1234.56, "version": "10.20.30",
                   "election_timeout": {"min_ms": 300, "max_ms": 500, "reason": "calm"}}},
    work={
        "queues": {f"{LONG}{i}": queue(ready=1_234_567, leased=12_345, delayed=12_345, blocked=123_456, failed=1_234,
                                       oldest_age_s=1e6) for i in range(30)},
        "paused_types": [f"{LONG}1"],
        "leases_by_node": {LONG: 4096},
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


def test_the_longest_election_timeout_is_shown_with_its_reason() -> None:
    def own(min_ms: int, max_ms: int, reason: str) -> dict[str, Any]:
        timeout = {"min_ms": min_ms, "max_ms": max_ms, "reason": reason}
        return {"election_timeout": timeout, "term": 7, "version": "1.0.0", "sync_p99_ms": None}

    calm, slow = own(300, 500, "calm"), own(900, 1500, "n3 stalled for 200 ms")
    mixed = screen(status_data(voters={"n1": calm, "n3": slow}), terminal=False)
    assert "election timeout 900 to 1500 ms on n3: n3 stalled for 200 ms" in mixed
    same = screen(status_data(voters={"n1": calm, "n2": calm}), terminal=False)
    assert "election timeout 300 to 500 ms: calm" in same
    assert "election timeout" not in screen(status_data(voters={}), terminal=False)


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


def test_pools_show_their_cost_and_the_cheapest_share_a_row() -> None:
    pools = [
        {"name": f"p{n}", "state": "active", "machine_count": n, "price_per_hour": n / 4, "spend": n, "budget": 10}
        for n in range(1, 6)
    ]
    rows = [" ".join(line.split()) for line in screen(status_data(pools=pools), terminal=False).splitlines()]
    assert "p5 active 5 $1.25 $5.00 $10.00" in rows and "2 more pools - 3 $0.75 $3.00 -" in rows
    assert "POOL" not in screen(status_data(), terminal=False)


def test_colour_is_for_terminals_only() -> None:
    assert not ANSI.search(screen(status_data(), terminal=False))
    assert ANSI.search(screen(status_data(), terminal=True))


@pytest.mark.parametrize(
    ("more", "lines", "code"),
    [
        ({}, ["ok: 3 voters, 4 nodes up"], ExitCode.OK),
        ({"problems": [problem("a", "info")]}, ["ok: 3 voters, 4 nodes up", "info: why; mend it"], ExitCode.OK),
        ({"problems": [problem("a", "warning")]},
         ["ok, with 1 warning: 3 voters, 4 nodes up", "warning: why; mend it"], ExitCode.OK),
        ({"problems": [problem("a", "error", "two\nlines"), problem("b", "warning")]},
         ["degraded: two lines; mend it", "warning: why; mend it"], ExitCode.OK),
        ({"problems": [problem("a", "error"), problem("overloaded", "error", "n1 is")]},
         ["overloaded: n1 is; mend it", "error: why; mend it"], ExitCode.OK),
        ({"status": {"has_quorum": False, "voters_alive": 1},
          "failed_checks": [{"node_id": "n1", "name": "links", "detail": "no link"}]},
         ["no quorum: 1 of 3 voters answer, 2 are needed; writes fail; n1: no link"], ExitCode.UNHEALTHY),
        ({"status": {"has_quorum": False, "voters_alive": 2}},
         ["no quorum: 2 of 3 voters answer, but have not formed a quorum; writes fail"], ExitCode.UNHEALTHY),
        ({"status": {"leader_id": None}}, ["no leader: an election is in progress; writes are waiting"],
         ExitCode.UNHEALTHY),
    ],
)  # fmt: skip
def test_the_first_lines_have_the_state_and_the_problems(more, lines, code) -> None:
    data = status_data(**more)
    assert ([line.plain for line in health(data)], exit_code_of(data)) == (lines, code)


def test_fifty_errors_of_one_kind_hide_no_warning_of_another() -> None:
    problems = [*[problem("worker_unhealthy", "error")] * 50, problem("other", "warning", "games repeat")]
    lines = [line.plain for line in health(status_data(problems=problems))]
    assert lines[-2:] == ["warning: games repeat; mend it", "and 43 more problems; see ringraft doctor"]


def test_a_long_cause_keeps_its_end_and_its_fix_and_cannot_control_the_terminal() -> None:
    [line] = health(status_data(problems=[problem("a", "error", "long " * 999 + "\x1b[2Jthe end")]))
    assert line.plain.endswith("the end; mend it") and len(line.plain) < 400 and "\x1b" not in line.plain
