"""The games in examples/. They use the ``python3`` on PATH, and nothing is downloaded."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from ringraft.games import check, manifest
from ringraft.worker.inherited import search_path

EXAMPLES = Path(__file__).parents[2] / "examples"


def need_module(name):
    """Skip unless the setup script will find the module, since it would install it otherwise."""
    code = f"import importlib.util, sys; sys.exit(importlib.util.find_spec({name!r}) is None)"
    if subprocess.run(["python3", "-c", code], env={"PATH": search_path()}, cwd="/", check=False).returncode:
        pytest.skip(f"the python3 on PATH has no {name}")


def results(name, num_games, **params):
    report = check.check(EXAMPLES / name, check.Options(print, print, num_games, params))
    assert ([step for step in report.steps if step.state != "ok"], report.warnings) == ([], [])
    return {step.name: step.result for step in report.steps}


@pytest.mark.parametrize("name", ["alphazero", "uci"])
def test_only_game_yaml_mentions_ringraft(name):
    assert "match" in manifest.load(EXAMPLES / name).stages
    files = [path for path in (EXAMPLES / name).iterdir() if path.is_file() and path.name != "game.yaml"]
    assert files and [path.name for path in files if b"ringraft" in path.read_bytes().lower()] == []


@pytest.mark.long
@pytest.mark.timeout(600)
def test_alphazero_passes_the_game_check():
    need_module("torch")
    found = results("alphazero", 3, simulations=8, match_simulations=4, epochs=1)
    assert found["train from a model"]["positions"] > found["train"]["positions"] > 0
    assert found["match against rollouts"]["games"] == 3


@pytest.mark.timeout(600)
def test_the_stronger_chess_engine_wins():
    if not shutil.which("stockfish", path=f"{search_path()}:/usr/games"):
        pytest.skip("stockfish is not installed")
    need_module("chess")
    result = results("uci", 4, nodes=1000)["match against stockfish-skill0"]
    assert result["candidate"] == "stockfish-skill20" and result["wins"] > result["losses"]


FAKE_PYTHON = """#!/bin/sh
echo "$0 $*" >> calls
case "$*" in
    "-c import torch") exit {no_torch} ;;
    "-m venv .venv") mkdir -p .venv/bin; cp "$0" .venv/bin/python ;;
    *--index-url*) exit {no_index} ;;
esac
"""


@pytest.mark.parametrize(
    ("no_torch", "no_gpu", "no_index", "installs"),
    [(0, 1, 0, []), (1, 1, 0, ["cpu", "default"]), (1, 1, 1, ["cpu", "default"]), (1, 0, 0, ["default"])],
)
def test_the_setup_of_alphazero_installs_only_what_the_machine_needs(tmp_path, no_torch, no_gpu, no_index, installs):
    fakes = {"python3": FAKE_PYTHON.format(no_torch=no_torch, no_index=no_index), "nvidia-smi": f"exit {no_gpu}"}
    for name, text in fakes.items():
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    for script in ("setup.sh", "python.sh"):
        environment = {"PATH": f"{tmp_path}:{os.defpath}"}
        subprocess.run(["sh", EXAMPLES / "alphazero" / script], cwd=tmp_path, env=environment, check=True)
    calls = (tmp_path / "calls").read_text().splitlines()
    assert ["cpu" if "/whl/cpu" in call else "default" for call in calls if "pip install" in call] == installs
    assert calls[-1].startswith(".venv/") == bool(installs)
