"""``ringraft work`` against a fake node: its requests, output and exit codes."""

from __future__ import annotations

import json
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest.mock import AsyncMock

import pytest

from ringraft.cli.main import _run, ringraft
from ringraft.cli.support import items
from ringraft.responses.work import Attempt
from tests.cli.fake_node import FakeNode, item, queue, status_data, voter
from tests.cli.responses import whole


@pytest.fixture
def node() -> Iterator[FakeNode]:
    with FakeNode() as fake:
        yield fake


@pytest.fixture
def run(node: FakeNode, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Any:
    """Run ``ringraft work …`` against the fake node. Returns the exit code, stdout and stderr."""

    def call(*words: str, group: str = "work") -> tuple[int, str, str]:
        argv = ["ringraft", group, *words]
        monkeypatch.setattr("sys.argv", argv)
        monkeypatch.setenv("RINGRAFT_ADDR", node.address)
        code = _run(ringraft, "ringraft")
        out, err = capsys.readouterr()
        return int(code), out, err

    return call


def test_add_sends_config_and_prints_only_the_id(node: FakeNode, run: Any) -> None:
    node.answers["POST", "/work/add"] = (200, {"status": "added", "work_id": "a1", "warnings": ["w"]})
    code, out, err = run("add", "selfplay", "board_type=hex8", "num_games=10", "--priority", "80", "--gpu", "H100")
    assert (code, out) == (0, "a1\n")
    assert "warning: w" in err
    assert node.requests[-1][2] == {
        "work_type": "selfplay",
        "config": {"board_type": "hex8", "num_games": 10},
        "priority": 80,
        "requirements": {"gpu": "H100"},
    }


def test_gpus_is_a_whole_number_or_a_fraction(node: FakeNode, run: Any) -> None:
    node.answers["POST", "/work/add"] = (200, {"status": "added", "work_id": "a1"})
    assert run("add", "training", "--gpus", "0.25")[0] == 0
    assert node.requests[-1][2]["requirements"] == {"gpu": {"count": 0.25}}
    assert [run("add", "training", "--gpus", count)[0] for count in ("0", "1.5", "nan", "inf")] == [2] * 4


def test_add_has_an_option_for_every_scheduling_field(node: FakeNode, run: Any) -> None:
    node.answers["POST", "/work/add"] = (200, {"status": "added", "work_id": "a1"})
    assert run(
        "add", "training", "--priority", "0", "--not-before", "2030-01-31T13:00:00+01:00", "--exclude-node", "w1",
        "--exclude-node", "w2", "--depends-on", "b", "--on-dependency-failure", "run", "--gang", "4",
        "--gang-timeout-s", "60", "--strict", "--gpu", "H100", "--gpus", "8", "--min-vram-gb", "79", "--cpus", "16",
        "--memory-gb", "64", "--label", "zone=a", "--label", "disk=fast",
    )[0] == 0  # fmt: skip
    assert node.requests[-1][2] == {
        "work_type": "training",
        "config": {},
        "priority": 0,
        "not_before": "2030-01-31T12:00:00.000Z",
        "excluded_nodes": ["w1", "w2"],
        "depends_on": ["b"],
        "on_dependency_failure": "run",
        "gang": {"size": 4, "timeout_s": 60},
        "strict": True,
        "requirements": {
            "gpu": {"names": ["H100"], "count": 8, "min_vram_gb": 79},
            "cpus": 16,
            "memory_gb": 64,
            "labels": {"zone": "a", "disk": "fast"},
        },
    }


def test_not_before_accepts_an_offset_from_now(node: FakeNode, run: Any) -> None:
    node.answers["POST", "/work/add"] = (200, {"status": "added", "work_id": "a1"})
    assert run("add", "sync", "--not-before", "+2h")[0] == 0
    at = datetime.fromisoformat(node.requests[-1][2]["not_before"])
    assert timedelta(hours=1, minutes=59) < at - datetime.now(UTC) <= timedelta(hours=2)
    for wrong in ("soon", "2030-01-31T12:00:00"):
        assert run("add", "sync", "--not-before", wrong)[0] == 2


def test_a_buffered_add_prints_its_key(node: FakeNode, run: Any) -> None:
    buffered = {
        "status": "queued_locally", "outcome": "unknown", "key": "k1", "node_id": "n3", "state": "queued", "count": 1,
        "taken_at": "2026-01-31T12:00:00Z", "hand_in_by": "2026-01-31T12:30:00Z", "detail": None,
    }  # fmt: skip
    node.answers["POST", "/work/add"] = lambda query, body: (202, buffered) if query == {"local": "1"} else (500, None)
    code, out, err = run("add", "selfplay", "--local")
    assert (code, out) == (0, "k1\n")
    assert "n3 has buffered the item" in err
    assert run("add", "selfplay", "--local", "--wait")[0] == 2
    node.answers["GET", "/work/local"] = (200, {"items": [buffered], "next_cursor": None})
    code, out, _ = run("local")
    assert (code, out.splitlines()[1].split()[:3]) == (0, ["k1", "queued", "1"])
    node.answers["POST", "/work/add"] = (200, {"status": "added", "work_id": "a1", "warnings": []})
    assert run("add", "selfplay", "--local")[:2] == (0, "a1\n")


def test_add_many_goes_in_batches_of_a_thousand(node: FakeNode, run: Any) -> None:
    def answer(query: dict[str, str], body: Any) -> tuple[int, Any]:
        return 200, {"items": [{"status": "added", "work_id": f"x{i}"} for i in range(len(body["items"]))]}

    node.answers["POST", "/work/add_batch"] = answer
    code, out, _ = run("add", "sync", "--count", "1500")
    assert (code, len(out.split())) == (0, 1500)
    assert [len(body["items"]) for _, _, body in node.requests] == [1000, 500]


@pytest.mark.parametrize(("state", "expected"), [("COMPLETED", 0), ("FAILED", 3), ("CANCELLED", 3)])
def test_exit_code_of_a_wait_follows_the_final_state(node: FakeNode, run: Any, state: str, expected: int) -> None:
    node.answers["POST", "/work/add"] = (200, {"status": "added", "work_id": "a1"})
    node.answers["GET", "/work/item/a1"] = (200, item("a1", state))
    assert run("add", "selfplay", "--wait")[0] == expected
    assert run("wait", "a1")[0] == expected
    assert run("watch", "a1")[0] == expected


@pytest.mark.parametrize("line", ["work watch a1", "work add selfplay", "work logs a1", "run --id a1 -- true"])
def test_a_wait_that_times_out_exits_6(node: FakeNode, run: Any, line: str) -> None:
    added = {"status": "added", "work_id": "a1"}
    node.answers["POST", "/work/add"] = (200, added)
    node.answers["POST", "/work/add_batch"] = (200, {"items": [added]})
    node.answers["GET", "/work/item/a1"] = (200, item("a1", "PENDING"))
    node.answers["GET", "/work/item/a1/output"] = (
        200,
        {"attempt": 0, "next_offset": 0, "text": "", "is_complete": False},
    )
    node.answers["GET", "/whoami"] = (200, {"role": "developer"})
    options, dashes, command = line.partition(" -- ")
    group, *words = f"{options} --wait-s 0.2{dashes}{command}".split()
    code, _, err = run(*words, group=group)
    assert code == 6, err
    assert "timed out after 0.2 s" in err


@pytest.mark.parametrize(
    ("status", "problem", "expected"),
    [
        (404, "not_found", 4),
        (401, "unauthenticated", 7),
        (403, "forbidden", 7),
        (503, "no_leader", 5),
        (504, "commit_unknown", 6),
        (422, "invalid_field", 1),
        (409, "wrong_state", 1),
    ],
)
def test_api_errors_map_to_exit_codes(node: FakeNode, run: Any, status: int, problem: str, expected: int) -> None:
    node.answers["POST", "/work/add"] = (status, problem)
    code, out, err = run("add", "selfplay")
    assert (code, out) == (expected, "")
    assert f"refused with {problem}" in err
    assert ("The request may have been applied" in err) == (expected == 6)


def test_an_unreachable_cluster_exits_5(run: Any) -> None:
    assert run("list", "--addr", "127.0.0.1:1", "--timeout", "0.3")[0] == 5


@pytest.mark.parametrize(
    "words", [["add"], ["wait"], ["wait", "a", "--group", "g"], ["add", "selfplay", "x"], ["nope"]]
)
def test_wrong_usage_exits_2(run: Any, words: list[str]) -> None:
    assert run(*words)[0] == 2


def test_list_follows_pages_and_prints_plain_rows(node: FakeNode, run: Any) -> None:
    pages = {"": ([item("a1"), item("a2", "RUNNING", lease={"node_id": "w1"})], "c"), "c": ([item("a3")], None)}

    def answer(query: dict[str, str], body: Any) -> tuple[int, Any]:
        found, cursor = pages[query.get("cursor", "")]
        return 200, {"items": found, "next_cursor": cursor}

    node.answers["GET", "/work/items"] = answer
    code, out, _ = run("list", "--state", "pending")
    assert code == 0
    assert [line.split()[0] for line in out.splitlines()] == ["WORK", "a1", "a2", "a3"]
    assert "\x1b" not in out
    assert node.requests[0][2]["state"] == "PENDING"
    assert run("list", "-q")[1].split() == ["a1", "a2", "a3"]
    assert [one["work_id"] for one in json.loads(run("list", "--json")[1])["items"]] == ["a1", "a2", "a3"]


def test_show_shortens_only_long_values(node: FakeNode, run: Any) -> None:
    done = {
        "attempt": 1,
        "node_id": "w1",
        "token": 9,
        "outcome": "completed",
        "reason": None,
        "at": "2026-01-01T00:00:00Z",
    }
    node.answers["GET", "/work/item/a1"] = (200, item("a1", "COMPLETED", result={"x": "y" * 500}, history=[done]))
    code, out, _ = run("show", "a1")
    assert code == 0
    assert "state       COMPLETED\nnode        w1\nattempts    1/3\n" in out
    assert "… (509 characters; -o wide shows all)" in out
    assert out.splitlines()[-1].split()[:4] == ["1", "w1", "9", "completed"]


def test_shortened_id_finds_its_item(node: FakeNode, run: Any) -> None:
    for names, expected, message in (
        (["abd2"], 0, ""),
        (["abc1", "abd2"], 2, "ab matches abc1, abd2; give more of the id"),
        ([f"ab{n}" for n in range(6)], 2, "ab matches ab0, ab1, ab2, ab3, ab4 and more; give more of the id"),
        ([], 4, ""),
    ):
        node.answers["GET", "/work/items"] = (200, {"items": list(map(item, names)), "next_cursor": None})
        code, out, err = run("show", "ab", "--json")
        assert (code, message in err) == (expected, True), err
        assert code or json.loads(out)["work_id"] == "abd2"


@pytest.mark.parametrize(
    ("state", "reasons", "expected"),
    [("PENDING", ["Ready"], 0), ("PENDING", ["NoMatchingWorker"], 1), ("RUNNING", [], 0), ("PENDING", [], 255)],
)
def test_exit_code_of_why_says_whether_the_item_is_blocked(
    node: FakeNode, run: Any, state: str, reasons: list[str], expected: int
) -> None:
    node.answers["GET", "/work/item/a1"] = (200, item("a1", state))
    listed = [{"code": code, "detail": "because"} for code in reasons]
    answer = {
        "work_id": "a1",
        "state": state,
        "reasons": listed,
        "rejections": {},
        "position": None,
        "estimate_s": None,
    }
    node.answers["GET", "/work/why/a1"] = (200, answer)
    assert run("why", "a1")[0] == expected


@pytest.mark.parametrize(
    ("reason", "code", "lines"),
    [
        ("Unsatisfiable", "gpu", ["w1 cannot run it: a worker with too few suitable GPUs (gpu)"]),
        ("Unsatisfiable", "allow_code",
         ["w1 cannot run it: a worker without worker.allow_code or with other worker.work_types (allow_code)"]),
        ("WorkersBusy", "busy",
         ["w1 cannot run it: the worker's resources are in use (busy)", "1 similar item ahead of it in the queue"]),
        ("Unsatisfiable", "new_code", ["w1 cannot run it: new_code"]),
    ],
)  # fmt: skip
def test_why_explains_each_worker_and_gives_a_position_only_if_the_item_can_run(node, run, reason, code, lines):
    node.answers["GET", "/work/item/a1"] = (200, item("a1", "PENDING"))
    answer = {"reasons": [{"code": reason, "detail": "because"}], "rejections": {"w1": code}, "position": 1}
    node.answers["GET", "/work/why/a1"] = (200, {"work_id": "a1", "state": "PENDING", **answer})
    assert [line.strip() for line in run("why", "a1")[1].splitlines()[2:]] == lines


def test_cancelling_a_group_needs_confirmation(node: FakeNode, run: Any) -> None:
    node.answers["POST", "/work/cancel"] = (200, {"status": "cancelled", "count": 7})
    node.answers["GET", "/status"] = (200, {"cluster_id": "c-1"})
    node.answers["GET", "/work/items"] = (200, {"items": [item("a")]})
    code, _, err = run("cancel", "--group", "g")
    assert code == 2
    assert "--yes" in err
    code, _, err = run("cancel", "--group", "g", "--yes")
    assert (code, err.splitlines()[-1]) == (0, "cancelled 7 items")
    assert node.requests[-1][2] == {"group": "g"}


def test_retry_expands_an_id_prefix(node: FakeNode, run: Any) -> None:
    node.answers["GET", "/work/items"] = (200, {"items": [item("abc1", "FAILED")], "next_cursor": None})
    node.answers["POST", "/work/retry"] = (200, {"status": "retried", "count": 1})
    assert run("retry", "abc")[0] == 0
    assert node.requests[-1][2] == {"work_id": "abc1"}


def test_logs_are_printed_as_they_are(node: FakeNode, run: Any) -> None:
    node.answers["GET", "/work/item/a1"] = (200, item("a1", "COMPLETED"))
    node.answers["GET", "/work/item/a1/log"] = (200, "one\ntwo\n")
    page = {"attempt": 1, "attempts": 1, "node_id": "w1", "state": "COMPLETED", "is_complete": True}
    node.answers["GET", "/work/item/a1/output"] = (200, page | {"text": "one\ntwo\n", "next_offset": 8})
    assert run("logs", "a1")[:2] == run("logs", "a1", "-f")[:2] == (0, "one\ntwo\n")


def serve_status(node: FakeNode, **more: Any) -> dict[str, Any]:
    """Script ``node`` to answer the status requests as the only voter, n1."""
    data = status_data(**more)
    data["status"] |= {"url": f"http://{node.address}", "voters": [voter("n1", url=f"http://{node.address}")]}
    node.answers["GET", "/status"] = (200, data["status"])
    node.answers["GET", "/work/status"] = (200, data["work"])
    node.answers["GET", "/peers"] = (200, {"items": data["peers"]})
    node.answers["GET", "/events"] = (200, {"items": data["events"], "next": 2})
    return data


WORKER = {"node_id": "w1", "roles": ["worker"], "state": "alive", "last_seen_s": 0.5, "gpus": [{"name": "H100"}]}


@pytest.mark.parametrize(("leader_id", "expected"), [("n1", 0), (None, 5)])
def test_status_shows_workers_queues_and_events(node: FakeNode, run: Any, leader_id: str | None, expected: int) -> None:
    event = {"seq": 1, "index": 1, "type": "WORK_ADDED", "at": "2026-01-01T00:00:00.000Z", "data": {"work_id": "a"}}
    work = {"queues": {"selfplay": queue(ready=2, oldest_age_s=12)}}
    serve_status(node, status={"leader_id": leader_id}, work=work, peers=[WORKER], events=[event])
    code, out, _ = run(group="status")
    assert code == expected
    for expectation in ("w1", "H100", "selfplay", "12 s", "WORK_ADDED"):
        assert expectation in out
    code, out, _ = run("--json", group="status")
    assert json.loads(out)["status"]["node_id"] == "n1"


def test_status_takes_the_workers_from_the_leader(node: FakeNode, run: Any) -> None:
    """The node that is asked first may have just started, and may not know every worker yet."""
    with FakeNode() as leader:
        data = serve_status(leader, peers=[WORKER])
        serve_status(node)
        node.answers["GET", "/status"] = (200, {**data["status"], "node_id": "n2", "url": f"http://{node.address}"})
        code, out, _ = run(group="status")
    assert code == 0
    assert "w1" in out


def test_markup_and_control_characters_in_errors_are_shown_as_text(node: FakeNode, run: Any) -> None:
    error = "no [/data/x] but [red]this[/red] \x1b[2J\x1b]0;title\x07 :smile: \x9b2J\x08all is well"
    shown = r"no [/data/x] but [red]this[/red] \x1b[2J\x1b]0;title\x07 :smile: \x9b2J\x08all is well"
    failed = item("a1", "FAILED", error=error, history=[
        {"attempt": 1, "node_id": "w1", "token": 1, "outcome": "failed", "at": "2026-01-01T00:00:00Z", "reason": error}
    ])  # fmt: skip
    node.answers["GET", "/work/item/a1"] = (200, failed)
    node.answers["GET", "/work/items"] = (200, {"items": [failed], "next_cursor": None})
    for words in (("show", "a1"), ("list",)):
        code, out, _ = run(*words)
        assert code == 0 and shown in out, out
        assert not {"\x1b", "\x9b", "\x08", "\x07"} & set(out)
    assert json.loads(run("show", "a1", "--json")[1])["error"] == error


def test_add_and_wait_shows_the_whole_result(node: FakeNode, run: Any) -> None:
    result = {"wins": 3, "note": "x" * 2000}
    node.answers["POST", "/work/add"] = (200, {"status": "added", "work_id": "a1"})
    node.answers["GET", "/work/item/a1"] = (200, item("a1", "COMPLETED", result=result, artifacts=[{"name": "m.pt"}]))
    code, out, _ = run("add", "evaluation", "--wait")
    assert (code, out.splitlines()[-2:]) == (0, [f"result     {json.dumps(result)}", "artifacts  m.pt"])
    assert run("add", "evaluation", "--wait", "-o", "id")[1] == "a1\n"


def test_waiting_shows_the_whole_error_of_one_item_and_a_result_for_each_of_many(node: FakeNode, run: Any) -> None:
    node.answers["GET", "/work/item/a1"] = (200, item("a1", "FAILED", error="exit code 1\nKeyError: 'lr'"))
    node.answers["GET", "/work/item/a2"] = (200, item("a2", "COMPLETED", result={"wins": 3}))
    code, out, err = run("wait", "a1")
    assert (code, "KeyError: 'lr'" in out, "ringraft work logs a1" in err) == (3, True, True)
    assert run("wait", "a1", "a2")[1].splitlines()[2].endswith('{"wins": 3}')


def history_entry(attempt: int, outcome: str, node_id: str = "w1") -> dict[str, Any]:
    return whole(Attempt, attempt=attempt, node_id=node_id, token=9, outcome=outcome, at="2026-01-01T00:00:00Z")


@pytest.mark.parametrize(
    ("state", "fields", "attempts", "node_id"),
    [
        ("PENDING", {}, "0/3", "-"),
        ("PENDING", {"attempt": 1, "history": [history_entry(1, "failed")]}, "1/3", "-"),
        ("RUNNING", {"attempt": 1, "lease": {"node_id": "w2"}, "history": [history_entry(1, "failed")]}, "2/3", "w2"),
        ("COMPLETED", {"history": [history_entry(1, "completed")]}, "1/3", "w1"),
        (
            "COMPLETED",
            {"attempt": 1, "history": [history_entry(1, "failed"), history_entry(2, "completed", "w2")]},
            "2/3",
            "w2",
        ),
        (
            "COMPLETED",
            {"attempt": 1, "history": [history_entry(1, "expired"), history_entry(1, "completed")]},
            "1/3",
            "w1",
        ),
        ("FAILED", {"attempt": 3, "history": [history_entry(3, "failed")]}, "3/3", "w1"),
        ("CANCELLED", {}, "0/3", "-"),
        ("CANCELLED", {"history": [history_entry(1, "cancelled")]}, "1/3", "w1"),
    ],
)
def test_list_and_show_agree_on_attempts_and_node(
    node: FakeNode, run: Any, state: str, fields: dict[str, Any], attempts: str, node_id: str
) -> None:
    node.answers["GET", "/work/item/a1"] = (200, item("a1", state, **fields))
    node.answers["GET", "/work/items"] = (200, {"items": [item("a1", state, **fields)], "next_cursor": None})
    assert run("list", "--no-header")[1].split()[4:6] == [attempts, node_id]
    shown = dict(line.split(maxsplit=1) for line in run("show", "a1")[1].split("\n\n")[0].splitlines())
    assert (shown["attempts"], shown.get("node", "-"), "attempt" in shown) == (attempts, node_id, False)


def test_a_terminal_gets_a_result_field_by_field(node: FakeNode, run: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringraft.cli.support.items.is_terminal", lambda: True)
    node.answers["GET", "/work/item/a1"] = (200, item("a1", "COMPLETED", result={"text": "x" * 900, "wins": 3}))
    *_, text, wins = run("wait", "a1")[1].splitlines()
    assert (text[-1], len(text) < 250, wins.split()) == ("…", True, ["result.wins", "3"])


def test_the_moves_of_selfplay_are_printed_only_as_json(node: FakeNode, run: Any) -> None:
    result = {"moves": [[77, 78], [79]], "winners": [0, 1], "seeds": [12345] * 20}
    node.answers["GET", "/work/item/a1"] = (200, item("a1", "COMPLETED", work_type="selfplay", result=result))
    shown = run("wait", "a1")[1]
    assert '"moves": "a list of 2; --json shows it", "winners": [0, 1], "seeds": "a list of 20' in shown
    assert json.loads(run("wait", "a1", "--json")[1])["result"] == result


@pytest.mark.parametrize("selection", [("--group", "g"), ("a", "b")])
def test_a_wait_explains_an_item_that_is_not_the_first(node, run, monkeypatch, selection):
    monkeypatch.setattr(items, "EXPLAIN_AFTER_S", 0.01)
    both, polls = [item("a", "COMPLETED"), item("b")], []

    def second(query, _):
        if any(path == "/work/why/b" for _, path, _ in node.requests):
            polls.append(query)
        return 200, item("b", "COMPLETED" if len(polls) > 3 else "PENDING")

    def listed(query, _):
        return 200, {"items": [one for one in both if query.get("state") in (None, one["state"])]}

    node.answers["GET", "/work/items"], node.answers["GET", "/work/history"] = listed, (200, {"items": []})
    node.answers["GET", "/work/item/a"], node.answers["GET", "/work/item/b"] = (200, both[0]), second
    node.answers["GET", "/work/why/b"] = (200, {"state": "PENDING", "reasons": [{"detail": "7 items are ahead"}]})
    code, _, err = run("wait", *selection, "--wait-s", "30")
    assert (code, err.count("b is PENDING: 7 items are ahead")) == (0, 1)


def test_an_arrays_row_counts_a_rerun_in_place_of_its_failed_item(node: FakeNode, run: Any) -> None:
    rerun = item("s-1.2", "COMPLETED", rerun_of={"work_id": "s-1"})
    row = {"group": "s", "work_type": "run", "total": 4, "by_state": {"COMPLETED": 2, "FAILED": 2}}
    node.answers["GET", "/work/groups"] = (200, {"items": [row | {"created_at": rerun["created_at"]}]})
    node.answers["GET", "/work/items"] = (200, {"items": []})
    members = [rerun, item("s-1", "FAILED"), item("s-2", "FAILED"), item("s-3", "COMPLETED")]
    node.answers["GET", "/work/history"] = (200, {"items": members})
    assert run("list")[1].splitlines()[-1].split()[:8] == ["s", "run", "3", "0", "0", "2", "1", "0"]


@pytest.mark.parametrize(("archived", "ids", "note"), [(2, "s-1 s-2", "the oldest 2"), (9, "s-8 s-9", "2 recent")])
def test_a_groups_list_is_called_the_oldest_only_if_it_is(
    node: FakeNode, run: Any, archived: int, ids: str, note: str
) -> None:
    members = [item(f"s-{at}", "COMPLETED", created_at=f"2026-01-0{at}T00:00:00Z") for at in range(archived, 0, -1)]
    node.answers["GET", "/work/items"] = (200, {"items": []})
    node.answers["GET", "/work/history"] = lambda query, _: (200, {"items": members[: int(query["limit"])]})
    _, stdout, stderr = run("list", "--group", "s", "--limit", "2", "-q")
    assert stdout.split() == ids.split() and note in stderr


def test_show_names_the_artifacts_that_are_gone(node: FakeNode, run: Any) -> None:
    artifacts = [{"name": "kept.pt", "sha256": "a" * 64}, {"name": "old.pt", "sha256": "b" * 64}]
    node.answers["GET", "/work/item/a"] = (200, item("a", "COMPLETED", artifacts=artifacts))
    node.answers["GET", f"/data/file/{'a' * 64}"] = (200, "x")
    [gone] = [line for line in run("show", "a")[1].splitlines() if "gone" in line]
    assert "old.pt" in gone and "kept.pt" not in gone


def test_the_answer_no_is_not_called_an_interruption(node: FakeNode, run: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr("click.termui.visible_prompt_func", lambda _: "n")
    node.answers["GET", "/work/items"] = (200, {"items": [item("a")]})
    node.answers["GET", "/status"] = (200, {"cluster_id": "c-1"})
    code, _, stderr = run("cancel", "--group", "s")
    assert code == 130 and "the answer was no" in stderr and "interrupted" not in stderr


def test_a_rerun_with_no_gpus_drops_that_requirement(node: FakeNode, run: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    needs = {"gpu": {"count": 2, "names": ["H100"]}, "cpus": 4}
    earlier = item("a", "FAILED", requirements=needs, gang=None, group=None, depends_on=[])
    node.answers["GET", "/work/item/a"] = (200, earlier)
    added = AsyncMock(return_value=[{"status": "added", "work_id": "a.2"}])
    monkeypatch.setattr("ringraft.client.reruns.add_items", added)
    assert run("rerun", "a", "--gpus", "0")[0] == 0
    assert added.call_args.args[1][0]["requirements"] == {"cpus": 4}
