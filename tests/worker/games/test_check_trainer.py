"""``game check`` of a game whose trainer plays its own games."""

import json

import pytest

from tests.worker.games import test_check

cli = test_check.cli


@pytest.mark.parametrize(
    ("script", "words"),
    [
        ("""echo "$1" > "$2/model"; echo '{"stats": {"approx_kl": NaN}}'""", None),
        ("""echo "$1" > "$2/model"; echo '{"stats": {"note": "high"}}'""", "in the stats of train is not plotted"),
        ('echo 1 > "$2/model"', "the same model twice"),
        ("""echo '{"model": null}'""", "no self-play will bring it more games"),
    ],
)
def test_check_runs_a_trainer_that_plays_its_own_games(cli, tmp_path, script, words):
    (tmp_path / "learn.sh").write_text(script)
    (tmp_path / "game.yaml").write_text("name: g\ntrain: {command: 'sh learn.sh {model} {out}'}")
    report = json.loads(cli("check", tmp_path, "--json")[1])
    faults = report["warnings"] + [step["detail"] for step in report["steps"] if step["state"] != "ok"]
    assert [words in fault for fault in faults] == ([True] if words else [])
    assert not report["ok"] or [step["name"] for step in report["steps"][2:]] == ["train", "train from a model"]
