"""``ringraft elo`` against a real node."""

from __future__ import annotations

import json
from pathlib import Path

from ringraft.cli.support.exits import ExitCode
from ringraft.responses.ratings import Progress
from tests.cli.fake_node import FakeNode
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
    assert lines[:3] == [["run", "hex8_2p"], ["stronger", "Yes"], ["gain", "+512 Elo (+282 to +886) at generation 2"]]
    unknown = run(tmp_path, "elo", "progress", "hex9_2p", *addr)
    assert (unknown.returncode, "ringraft model list" in unknown.stderr) == (ExitCode.NOT_FOUND, True)


def test_the_milestones_in_csv_have_headings_like_those_of_the_generations(run_at):
    intervals = {"score": {"value": 0.75, "low": 0.6, "high": 0.86}, "elo": {"value": 191, "low": 70, "high": 315}}
    row = {"generation": 6, "opponent_generation": 1, "agent": None, "wins": 30, "draws": 0, "losses": 10, "void": 0}
    with FakeNode() as node:
        node.shapes = {"/training/progress": Progress}
        node.answers["GET", "/training/configs"] = (200, {"items": [{"config": "nim_2p"}]})
        node.answers["GET", "/training/progress"] = (200, {"config": "nim_2p", "milestones": [row | intervals]})
        _, stdout, _ = run_at(node.address, "elo", "milestones", "-o", "csv")
    assert stdout.splitlines() == [
        "generation,opponent,wins,draws,losses,void,score,score_low,score_high,elo,elo_low,elo_high",
        "6,nim_2p@1,30,0,10,0,0.75,0.6,0.86,191,70,315",
    ]
