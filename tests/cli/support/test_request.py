"""Commands that send a single request, against a real voter and a real worker."""

from __future__ import annotations

import json
import re

import pytest

from tests.cli.kit import Command
from tests.waiting import eventually


@pytest.mark.parametrize(
    ("words", "shows"),
    [
        (("election", "status"), ["\nleader_id  ", "VOTER", "n1"]),
        (("raft", "status"), ["commit_index", "VOTER", "leader"]),
        (("raft", "log", "--limit", "3"), ["INDEX", "COMMANDS"]),
        (("raft", "digest"), ["sha256"]),
        (("gossip", "peers"), ["NODE", "SEQUENCE"]),
        (("swim", "status"), ["enabled  ", " false\n"]),
        (("swim", "members"), ["NODE"]),
        (("node", "list"), ["w1", "up", "worker"]),
        (("node", "config"), ["queue.items_max", "default"]),
        (("events", "tail", "-n", "100"), ["LEADER_ELECTED", "n1"]),
        (("api", "/whoami"), ['"role"']),
        (("work", "list", "--history"), ["WORK ID"]),
    ],
)
def test_read_commands_print_the_expected_fields(live: Command, words: tuple[str, ...], shows: list[str]) -> None:
    code, out, err = live(*words)
    assert (code, err) == (0, "")
    for expected in shows:
        assert expected in out


def test_write_commands_report_their_result_and_shutdown_needs_yes(live: Command) -> None:
    assert re.fullmatch(r"n1 has a snapshot of index \d+: \d+ bytes in [\d.]+ ms\n", live("raft", "snapshot")[2])
    assert live("election", "transfer", "n1")[2] == "n1 is the leader\n"
    assert live("election", "transfer", "n9")[0] == 1
    code, _, err = live("node", "shutdown")
    assert (code, "--yes" in err) == (2, True)


def test_a_model_is_promoted_and_unset(live: Command, tmp_path) -> None:
    code, _, err = live("model", "promote", "cli_2p", "0f" * 32)
    assert (code, "no node has the file" in err) == (4, True)
    (tmp_path / "net").write_text("a model that the leader has not heard of yet")
    name = live("data", "put", str(tmp_path / "net"))[1].strip()
    assert live("model", "promote", "cli_2p", name) == (0, "", f"cli_2p: the best model is now {name}\n")
    code, out, _ = live("model", "list", "-o", "wide")
    assert code == 0 and name in out
    assert name in live("model", "show", "cli_2p", "-o", "wide")[1]
    assert live("model", "promote", "cli_2p", "none") == (0, "", "cli_2p: the best model is now none\n")
    assert json.loads(live("model", "show", "cli_2p", "-o", "json")[1])["model"] is None
    assert live("model", "promote", "cli_2p", "newest")[0] == 1, "a model is named only by its SHA-256"


def test_a_plan_is_started_and_followed(live: Command) -> None:
    code, out, _ = live("tournament", "start", 'agents=["random", "mcts-16"]', "board_type=hex5")
    assert code == 0
    code, shown, _ = live("tournament", "status", out.strip())
    assert (code, shown.split()[:2] == ["id", out.strip()]) == (0, True)
    assert live("tournament", "status", "nope")[0] == 4
    live("work", "cancel", out.strip())


def test_api_command_sends_its_fields_as_the_body(live: Command) -> None:
    code, out, _ = live("api", "/work/add", "work_type=t-api", "n=1")
    work_id = json.loads(out)["work_id"]
    assert (code, json.loads(live("api", f"/work/item/{work_id}")[1])["config"]) == (0, {"n": 1})
    assert live("work", "cancel", work_id)[0] == 0


@pytest.mark.parametrize(
    "start",
    [
        ("gauntlet", "candidate=mcts-4096", "board_type=hex11"),
        ("tournament", 'agents=["mcts-4096", "mcts-2048"]', "board_type=hex11"),
        ("loop", "board_type=hex11"),
        ("cmaes", "generations=100"),
    ],
    ids=lambda start: start[0],
)
def test_a_plan_is_listed_and_cancelled_with_its_items(live: Command, start: tuple[str, ...]) -> None:
    kind, *config = start
    # Its items need a label that no worker has, so only the plan's own steps run.
    plan_id = live(kind, "start", *config, 'requirements={"labels": {"rack": "none"}}')[1].strip()
    eventually(lambda: [plan_id, "running"] in (line.split()[:2] for line in live(kind, "list")[1].splitlines()))
    eventually(lambda: "BLOCKED" in live("work", "list", "--group", plan_id)[1])
    code, out, _ = live(kind, "cancel", plan_id, "--json")
    assert (code, json.loads(out)["count"] > 1) == (0, True)
    states = {one["state"] for one in json.loads(live("work", "list", "--group", plan_id, "--json")[1])["items"]}
    assert states == {"COMPLETED", "CANCELLED"}
    assert [plan_id, "cancelled"] in [line.split()[:2] for line in live(kind, "list")[1].splitlines()]
    assert live(kind, "cancel", plan_id)[0] == 0
    assert live(kind, "cancel", "nope")[0] == 4
