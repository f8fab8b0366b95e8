"""Warm stages, with real child processes."""

import json
import os
import sys

import pytest

from ringraft.base.endings import ProgramFailed, WrongResult
from ringraft.games import check, manifest, stage
from ringraft.games.warm import WarmCommand
from ringraft.worker.task import Task

PROGRAM = """
import json, os, sys
for line in sys.stdin:
    item = json.loads(line)
    how = item["params"]["how"]
    print("playing", item["work_id"], flush=True)
    if how == "crash":
        sys.exit("no memory")
    open(item["out"] + "/games", "w").write(item["model"] and open(item["model"]).read() or "none")
    answer = {"error": "no", "retryable": False} if how == "refuse" else {"pid": os.getpid(), "line": item}
    print(json.dumps(answer), flush=True)
    if how == "leave":
        break
"""
A, B = "a" * 64, "b" * 64


def write_game(directory, *arguments):
    directory.mkdir(exist_ok=True)
    selfplay = {"command": [sys.executable, "-S", "play.py", *arguments], "warm": True}
    (directory / "game.yaml").write_text(json.dumps({"name": "g", "params": {"how": "play"}, "selfplay": selfplay}))
    (directory / "play.py").write_text(PROGRAM)
    return directory


@pytest.fixture
def play(tmp_path, tmp_path_factory, monkeypatch):
    warm_command = WarmCommand()
    monkeypatch.setattr(stage, "_warm_command", warm_command)

    def run(model=A, how="play", arguments=()):
        root = tmp_path_factory.mktemp("item")
        (root / "out").mkdir()
        (root / "model.pt").write_text(model[0])
        config = {"board_type": "g", "model": model, "seed": 7, "num_games": 3, "params": {"how": how}}
        bundle, inputs = write_game(tmp_path / "game", *arguments), {model: root / "model.pt"}
        result = stage.run(
            Task(root.name, "selfplay", 1, config, root, root / "out", bundle=bundle, inputs=inputs)
        ).result
        assert (root / "out" / "games").read_text() == model[0]
        return result

    yield run
    warm_command.close()


def test_items_share_the_command_and_a_model_keeps_its_path(play, capfd):
    results = [play(A), play(B), play(A)]
    lines = [result["line"] for result in results]
    assert len({result["pid"] for result in results}) == 1 and results[0]["games"] == 3
    assert lines[0]["model"] == lines[2]["model"] != lines[1]["model"]
    assert os.path.basename(lines[0]["model"]) == "model.pt"
    assert (lines[0]["seed"], lines[0]["num_games"], lines[0]["num_players"]) == (7, 3, 2)
    assert capfd.readouterr().out.splitlines() == [f"playing {line['work_id']}" for line in lines]


def test_a_command_is_restarted_when_a_placeholder_changes(play):
    first, second, third = (play(model, arguments=["{model}"])["pid"] for model in (A, A, B))
    assert first == second != third


def test_a_failure_or_an_exit_affects_only_its_item(play):
    with pytest.raises(ProgramFailed, match="selfplay failed with exit code 1: no memory"):
        play(how="crash")
    with pytest.raises(WrongResult, match="selfplay: no"):
        play(how="refuse")
    assert play(how="leave")["pid"] != play()["pid"]


def test_a_placeholder_that_differs_for_each_item_is_refused(tmp_path):
    with pytest.raises(manifest.ManifestError, match=r"\{seed\} differs for each item"):
        manifest.load(write_game(tmp_path, "{seed}"))


def test_a_check_runs_a_warm_stage(tmp_path):
    report = check.check(write_game(tmp_path / "game"), check.Options(print, print, 2, {}))
    assert ({step.state for step in report.steps}, report.warnings) == ({"ok"}, [])
    assert stage.is_warm("selfplay", tmp_path / "game") and not stage.is_warm("training", tmp_path / "game")
