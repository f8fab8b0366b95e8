"""A terminal gets messages that break between words and outside commands. A pipe gets whole lines."""

import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st
from rich.cells import cell_len

from ringraft.cli.cluster.status_view import health
from ringraft.cli.support import output
from ringraft.cli.support.wrapping import wrap_line

MESSAGE = "no worker offers self-play with --gpu-memory of this size, " * 4 + "so it waits"


def print_status(message):
    cluster = {"voters": ["n1"], "alive_peers": 1, "has_quorum": True, "leader_id": "n1"}
    problem = {"kind": "stuck", "severity": "error", "cause": "stuck", "fix": message, "since": None}
    output.stdout_console().print(*health({"status": cluster, "problems": [problem], "problems_total": 1}))


def print_under_a_bar(message):
    with output.transfer_bar("file"):
        output.echo_err(message)


PRINTERS = [output.echo, output.echo_err, lambda text: output.print_fields([("why", text)]), print_status]


@pytest.fixture
def become_terminal(monkeypatch):
    def become():
        monkeypatch.setenv("COLUMNS", "100")
        monkeypatch.setenv("TERM", "xterm")
        for stream in (sys.stdout, sys.stderr):
            monkeypatch.setattr(stream, "isatty", lambda: True)

    return become


@given(st.lists(st.text("ab-/碁", min_size=1, max_size=9), max_size=60), st.integers(30, 120))
def test_lines_fit_and_have_every_word_whole(words, columns):
    lines = wrap_line(" ".join(words), columns, 2)
    assert " ".join(lines).split() == words and max(map(cell_len, lines)) < columns
    assert all(line.startswith("  ") for line in lines[1:])


@pytest.mark.parametrize(
    "command",
    [
        "ringraft work cancel --group night --state PENDING",
        "ringraft run --workdir . -- true",
        """ringraft tournament start nim 'agents=["a", "b"]' --wait""",
        '"ringraft manual game-yaml"',
        "`/usr/bin/python3 -m pip install numpy`",
    ],
)
def test_a_suggested_command_stays_on_one_line_at_every_width(command):
    for columns in range(30, 120):
        lines = wrap_line(f"{MESSAGE}; run {command}, or {MESSAGE}", columns, 2)
        assert any(command in line for line in lines)
        assert all(len(line) < columns or line == f"  {command}," for line in lines)


@pytest.mark.parametrize("show", PRINTERS)
def test_a_message_is_wrapped_only_on_a_terminal(show, become_terminal, capsys):
    show(MESSAGE)
    [whole] = "".join(capsys.readouterr()).splitlines()
    become_terminal()
    show(MESSAGE)
    shown = output.COLOUR.sub("", "".join(capsys.readouterr()))
    assert shown.split() == whole.split() and 80 < max(map(len, shown.splitlines())) < 100


def test_a_message_under_a_progress_bar_is_wrapped(become_terminal, capsys):
    become_terminal()
    print_under_a_bar(MESSAGE)
    assert "\n".join(wrap_line(MESSAGE, 100, 2)) in capsys.readouterr().err


def test_a_usage_error_is_wrapped(become_terminal, run_at):
    become_terminal()
    code, _, error = run_at(None, "manual", "-o", MESSAGE)
    assert code == 2 and MESSAGE in " ".join(error.split()) and max(map(len, error.splitlines())) < 100


def test_paths_commands_and_json_stay_whole(become_terminal, capsys):
    become_terminal()
    output.print_ids([MESSAGE])
    output.print_fields([("command", MESSAGE), ("config", {"note": MESSAGE})])
    assert capsys.readouterr().out.count(MESSAGE) == 3
