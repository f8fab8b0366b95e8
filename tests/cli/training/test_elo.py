"""``ringraft elo`` against a real node."""

from __future__ import annotations

import json
from pathlib import Path

from ringraft.cli.support.exits import ExitCode
from tests.cli.kit import run


def test_games_are_entered_rated_and_listed(single_node: tuple[object, str], tmp_path: Path) -> None:
    addr, model = ("--addr", single_node[1]), "ab" * 32
    words = ("elo", "result", "hex8", model, "random", "--wins", "9", "--losses", "1", "--id", "m1", *addr)
    entered = run(tmp_path, *words)
    assert entered.returncode == 0, entered.stderr
    again = run(tmp_path, *words)
    assert (again.returncode, again.stdout) == (0, entered.stdout)
    assert "already" in again.stderr
    seats = run(tmp_path, "elo", "result", "maedn3", "a", "b", "c", "--points", "3,2,1", *addr)
    assert seats.returncode == 0, seats.stderr
    assert run(tmp_path, "elo", "result", "maedn3", "a", "b", "c", *addr).returncode == ExitCode.USAGE
    board = run(tmp_path, "elo", "leaderboard", "hex8_2p", *addr).stdout.splitlines()
    assert board[1].split()[:3] == ["hex8_2p", "1", "abababababab@32"]
    assert board[2].split()[2:5] == ["random", "400", "pinned"]
    listed = json.loads(run(tmp_path, "elo", "history", "--json", *addr).stdout)["items"]
    assert [row["config"] for row in listed] == ["maedn3_3p", "hex8_2p"]
    assert "+9 =0 -1" in run(tmp_path, "elo", "history", *addr).stdout
    synced = run(tmp_path, "elo", "sync", *addr)
    assert (synced.returncode, "2 results" in synced.stderr) == (0, True)
    run(tmp_path, "elo", "result", "hex8", "cd" * 32, model, "--wins", "38", "--losses", "2", *addr)
    lines = [line.split(None, 1) for line in run(tmp_path, "elo", "progress", *addr).stdout.splitlines()]
    assert lines[:3] == [["run", "hex8_2p"], ["stronger", "Yes"], ["gain", "+512 Elo (+282 to +741) at generation 2"]]
    unknown = run(tmp_path, "elo", "progress", "hex9_2p", *addr)
    assert (unknown.returncode, "ringraft model list" in unknown.stderr) == (ExitCode.NOT_FOUND, True)
