"""Tables never cut an id, a state or a heading: the fitting rules, and every command's table on a real terminal."""

import hashlib
import io
import json
import re

import click
import pytest
from hypothesis import given
from hypothesis import strategies as st
from rich.cells import cell_len
from rich.console import Console

from ringraft.cli.main import ringraft
from ringraft.cli.support.tables import Table
from tests.cli.fake_node import FakeNode
from tests.cli.kit import ROOT, all_commands, environment, on_terminal

COLUMNS = ("ID", "TYPE", "STATE", "?PRIO#", "NODE", "ERROR~")
ROW = ("0123456789abcdef", "selfplay", "FAILED", 50, "gpu-worker-1", "CUDA out of memory. " * 10)


def render(columns, rows, width):
    console = Console(file=io.StringIO(), width=width, soft_wrap=True)
    console.print(Table(columns, rows))
    return console.file.getvalue().splitlines()


@pytest.mark.parametrize(
    ("width", "headings", "hidden"),
    [
        (120, "ID TYPE STATE PRIO NODE ERROR", None),
        (76, "ID TYPE STATE PRIO NODE ERROR", None),
        (75, "ID TYPE STATE NODE ERROR", "PRIO"),
        (58, "ID TYPE STATE ERROR", "PRIO, NODE"),
        (46, "ID STATE ERROR", "TYPE, PRIO, NODE"),
    ],
)
def test_free_text_is_shortened_before_columns_are_hidden(width, headings, hidden):
    head, row, *note = render(COLUMNS, [ROW], width)
    assert (" ".join(head.split()), len(row), row[-1]) == (headings, width, "…")
    assert note == ([f"(-o wide also shows {hidden})"] if hidden else [])


def test_a_shortened_error_keeps_its_cause():
    error = "the command failed with exit code 1: KeyError: 'lr'"
    assert render(COLUMNS, [(*ROW[:-1], error)], 80)[1].endswith("gpu-worker-1  KeyError: 'lr'")
    assert render(COLUMNS, [(*ROW[:-1], error)], 130)[1].endswith(error)


def test_id_and_state_overflow_rather_than_being_cut():
    assert render(COLUMNS, [ROW], 10)[1].split() == [ROW[0], "FAILED"]


def test_an_empty_column_is_hidden_first_and_without_a_note():
    head, _ = render(COLUMNS, [(*ROW[:-1], None)], 55)
    assert head.split() == ["ID", "TYPE", "STATE", "PRIO", "NODE"]


@given(st.text(), st.integers(30, 130))
def test_any_text_fits(text, width):
    _, row, *_ = render(COLUMNS, [(*ROW[:-1], text + "棋盤" * 70)], width)
    assert cell_len(row) <= width and ROW[0] in row and "FAILED" in row


def test_no_command_builds_a_table_of_its_own():
    sources = (ROOT / "ringraft" / "cli").rglob("*.py")
    assert [path.name for path in sources if re.search(r"(from|import) rich\.table", path.read_text("utf-8"))] == []


DRIVER = """
import json, sys
from rich.segment import Segment
from ringraft.cli.demo import screen
from ringraft.cli.fleet import report
from ringraft.cli.main import _run, ringraft
from ringraft.cli.support.output import stdout_console
from ringraft.cli.support.tables import Table

render = Table.__rich_console__

def announced(table, console, options):
    columns = [(one.heading, one.is_text, one.is_required, one.cells) for one in table._columns]
    yield Segment(f"TABLE {json.dumps([' '.join(sys.argv[1:]), columns])}\\n")
    yield from render(table, console, options)

Table.__rich_console__ = announced
for words in json.loads(sys.argv[1]):
    sys.argv = ["ringraft", *words]
    _run(ringraft, "ringraft")

from ringraft.fleet.fanout import Result
name, long = "lambda-gh200-us-east-3-node-12", "the disk is almost full, " * 8
facts = {"health": {"body": {"status": "ok", "role": "follower", "uptime_s": 9e5}}, "pid": 1, "disk_percent": 97,
         "current": "0.2.0.dev0-0123456789ab", "is_container": True, "advice": long}
sys.argv = ["ringraft", "fleet"]
report.print_survey([Result(name, "", facts=facts)])
report.print_results([Result(name, long)], more={})
sys.argv = ["ringraft", "demo"]
voter = {"node_id": name, "applied_index": 10**9, "behind": 0, "url": f"http://{name}.example.com:8770"}
stdout_console().print(screen.cluster_table({"voters": [voter], "leader_id": name}, None))
"""
LONG = "sweep-learning-rate-0.0003-seed-17"
ERROR = "RuntimeError: CUDA out of memory. Tried to allocate 20.00 GiB on GPU 0 with 79.15 GiB of capacity. " * 3
ID = re.compile(r"\w[\w.:@/-]*|/\S+")
MODEL = hashlib.sha256(b"weights").hexdigest()
TOKEN = {
    "token_id": "5d1c0a9e3b7f", "role": "worker", "node_id": "lambda-gh200-node-12", "name": LONG, "by": "admin",
    "created_at": "2026-01-01T00:00:00.000Z", "expires_at": "2036-01-01T00:00:00.000Z", "is_expired": False,
}  # fmt: skip


def fill(live, tmp_path):
    """Fill the cluster with long ids and long texts. Return the table commands that need an argument."""

    def run(*words):
        code, out, err = live(*words)
        assert code == 0, err
        return out.strip()

    run("work", "add", "t-manual", "--id", LONG, "--max-attempts", "1", "--group", "night")
    claim = json.loads(run("api", "/work/claim", "node_id=lambda-gh200-node-12", 'work_types=["t-manual"]'))
    run("api", "/work/fail", f"work_id={LONG}", f"token={claim['work']['lease']['token']}", f"error={ERROR}")
    run("work", "add", "t-echo", "--group", "night")
    run("campaign", "create", "t-unserved", "board_type=hex8", "num_players=2", "--id", LONG, "--target", "10000000")
    run("schedule", "create", "t-unserved", "--id", LONG, "--cron", "0 3 * * *", "--time-zone", "America/Los_Angeles")
    run("lock", "acquire", LONG, "--holder", "lambda-gh200-us-east-3-node-12-48211", "--ttl", "600")
    run("audit", "note", "maintenance", "--detail", ERROR[:200])
    run("elo", "result", "hex8", f"{MODEL}@64", "mcts-64", "--wins", "1200", "--losses", "800")
    run("work", "limits", "--set", "t-manual=4", "--node", "w1")
    run("work", "weights", "--type", f"{LONG}=20")
    (tmp_path / "model.pt").write_bytes(b"weights")
    run("data", "pin", run("data", "put", str(tmp_path / "model.pt")), "--note", ERROR[:150])
    run("model", "promote", "hex8_2p", MODEL)
    run("context", "add", LONG, "--addr", "lambda-gh200-us-east-3-node-12.example.com:8770")
    run("tls", "ca", "--dir", str(tmp_path))
    run("tls", "cert", "node-12", "--dir", str(tmp_path), "--host", f"{LONG}.example.com", "--host", "10.0.0.12")
    run("backup", "create", str(tmp_path / "backup"))
    starts = {"gauntlet": [f"candidate={MODEL}"], "tournament": [f'agents=["{MODEL}", "random"]'], "loop": []}
    plans = [[kind, "status", run(kind, "start", "board_type=hex5", *words)] for kind, words in starts.items()]
    return [
        *plans, ["cmaes", "status", run("cmaes", "start")], ["work", "show", LONG],
        ["campaign", "show", LONG], ["schedule", "show", LONG], ["lock", "show", LONG], ["work", "limits"],
        ["work", "weights"], ["work", "shares"], ["priorities"], ["data", "plan"], ["data", "status"], ["elo", "sync"],
        ["config", "show"], ["context", "list"], ["tls", "show", "node-12.pem"],
        ["backup", "inspect", str(tmp_path / "backup")], ["work", "list", "--history"],
        ["work", "wait", "--group", "night"],
    ]  # fmt: skip


def without_arguments():
    """The commands that have ``--watch`` and need no argument."""
    return [
        list(words)
        for words, command in all_commands(ringraft)
        if any("--watch" in one.opts for one in command.params)
        and not any(isinstance(one, click.Argument) for one in command.params)
    ]


def assert_only_ids(live, commands):
    prose = [["model", "show", "hex8_2p"], ["dataset", "show", "hex8_2p"], ["work", "why", LONG], ["doctor"]]
    printed = {" ".join(words): live(*words, "-o", "id")[1].splitlines() for words in (*commands, *prose)}
    assert {name: lines for name, lines in printed.items() if not all(map(ID.fullmatch, lines))} == {}
    assert printed["model show hex8_2p"] == [MODEL]
    assert printed["dataset show hex8_2p"] == ["hex8_2p"]
    assert printed[f"work show {LONG}"] == printed[f"campaign show {LONG}"] == [LONG]
    assert LONG in printed["work list"] and all(map(str.isdigit, printed["audit list"]))
    assert all(lines == [name.split()[-1]] for name, lines in printed.items() if name.startswith("loop status"))


def test_every_table_fits_80_columns_on_a_terminal_and_gives_only_ids_for_o_id(live_cluster, live, tmp_path):
    commands = fill(live, tmp_path) + without_arguments()
    assert_only_ids(live, commands)
    variables = {"RINGRAFT_ADDR": live_cluster.nodes["n1"].url, "XDG_CONFIG_HOME": str(tmp_path / "home")}
    with FakeNode() as secured:  # The shared cluster has no secret, and therefore no tokens.
        secured.answers["GET", "/admin/tokens"] = (200, {"items": [TOKEN], "next_cursor": None})
        arguments = ["-c", DRIVER, json.dumps([*commands, ["token", "list", "--addr", secured.address]])]
        lines, _ = on_terminal(arguments, env=environment(tmp_path) | variables, cwd=tmp_path)
    checked = set()
    for at in (number for number, line in enumerate(lines) if line.startswith("TABLE ")):
        command, columns = json.loads(lines[at].removeprefix("TABLE "))
        head, *rows = lines[at + 1 : at + 2 + len(columns[0][3])]
        headings = re.split(r"  +", head.strip())
        assert max(map(cell_len, [head, *rows])) <= 80, (command, head, rows)
        assert set(headings) <= {column[0] for column in columns}, command
        for heading, is_text, is_required, cells in columns:
            assert heading in headings or not is_required, (command, heading)
            if heading in headings and not is_text:
                assert all(cell in row for cell, row in zip(cells, rows, strict=True)), (command, heading)
        if command == "work list":
            assert any(re.match(rf"{LONG} .*FAILED .*RuntimeError", row) for row in rows), rows
        checked |= {command.partition(" --addr")[0]} if rows else set()
    expected = {"work list", "campaign list", "schedule list", "loop list", "token list", "status", "fleet", "demo"}
    assert expected <= checked and len(checked) >= 35, checked
