"""``game init`` and ``game check``, and training of the template game."""

import json
import runpy
from argparse import Namespace

import pytest

from ringraft.cli.main import main
from ringraft.games import manifest


@pytest.fixture
def cli(monkeypatch, capsys):
    def run(*arguments):
        monkeypatch.setattr("sys.argv", ["ringraft", "game", *map(str, arguments)])
        with pytest.raises(SystemExit) as caught:
            main()
        return (caught.value.code, *capsys.readouterr())

    return run


def test_template_game_passes_the_check_and_is_left_unchanged(cli, tmp_path):
    directory = tmp_path / "my game"
    assert cli("init", directory, "--name", "stones")[0] == 0
    code, out, _ = cli("check", directory, "--json", "--games", "6", "--param", "sweeps=1")
    report = json.loads(out)
    assert (code, report["ok"], report["game"], report["warnings"]) == (0, True, "stones", [])
    steps = {step["name"]: step for step in report["steps"]}
    assert list(steps) == [
        "game.yaml", "bundle", "selfplay", "train", "selfplay with a model", "train from a model",
        "match against random", "match against greedy", "match against perfect", "match of one game", "tune",
    ]  # fmt: skip
    assert {step["state"] for step in steps.values()} == {"ok"}
    assert steps["selfplay"]["result"]["games"] == 6 and steps["train"]["result"]["solved_piles"] <= 4
    assert sorted(path.name for path in directory.iterdir()) == ["game.yaml", "nim.py"]


def test_init_overwrites_nothing_and_checks_the_name(cli, tmp_path):
    (tmp_path / "game.yaml").write_text("mine")
    code, _, err = cli("init", tmp_path)
    assert (code, (tmp_path / "game.yaml").read_text()) == (2, "mine") and "already has game.yaml" in err
    code, _, err = cli("init", tmp_path / "new", "--name", "my.game")
    assert code == 2 and "'my.game'" in err and not (tmp_path / "new").exists()


@pytest.mark.parametrize("seed", range(5))
def test_each_generation_of_the_template_game_beats_the_previous_one(cli, tmp_path, seed):
    cli("init", tmp_path)
    nim, params = Namespace(**runpy.run_path(str(tmp_path / "nim.py"))), manifest.load(tmp_path).params
    models, files = [""], []
    for generation in range(3):
        files.append(tmp_path / f"games{generation}")
        player = models[max(0, generation - 1)]  # The loop plays a generation while the previous one is trained.
        nim.selfplay(Namespace(model=player, games=200, seed=3 * seed + generation, out=files[-1], **params))
        models.append(str(tmp_path / f"model{generation}"))
        nim.train(Namespace(model=models[-2], files=files, out=tmp_path / models[-1], **params))
        assert nim.count_wins(nim.load_player(models[-1]), nim.load_player(models[-2]), 40, seed) >= 30


@pytest.mark.parametrize(
    ("files", "words"),
    [
        ({}, "has no game.yaml"),
        ({"game.yaml": "name: g\nselfpaly: {command: x}"}, "did you mean 'selfplay'"),
        ({"game.yaml": "name: g\nmatch: {command: x}", ".gitignore": "*.yaml"}, "no ignore file lists it"),
        ({"game.yaml": "name: g\nsetup: sh -c 'echo no cc; exit 2'\nmatch: {command: x}"}, "exit code 2: no cc"),
        ({"game.yaml": "name: g\nselfplay: {command: 'true'}"}, "left no file in {out}"),
        ({"game.yaml": "name: g\nselfplay: {command: sleep 300, timeout_s: 0.2}"}, "timeout_s of 0.2"),
        ({"game.yaml": "name: g\nselfplay: {command: 'ln -s /bin/sh {out}'}"}, "outside the item's directories"),
        ({"game.yaml": "name: g\ntune: {command: echo 1}"}, '{"fitness": 0.5}'),
        (
            {
                "game.yaml": "name: g\nselfplay: {command: sh a.sh}",
                "a.sh": "cat b.bin",
                "b.bin": "",
                ".gitignore": "*.bin",
            },
            "The bundle leaves out b.bin",
        ),
    ],
)
def test_check_reports_contract_violations(cli, tmp_path, files, words):
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    code, _, err = cli("check", tmp_path)
    assert code == 1 and words in err
    code, out, _ = cli("check", tmp_path, "--json")
    assert (code, json.loads(out)["ok"]) == (1, False)


def test_check_gives_stages_the_same_environment_as_a_worker(cli, tmp_path, monkeypatch):
    monkeypatch.setenv("ONLY_IN_MY_SHELL", "1")
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "3")
    (tmp_path / "play.sh").write_text('echo "$(cat built) [$ONLY_IN_MY_SHELL] [$CUDA_VISIBLE_DEVICES]" | tee "$1/a"')
    (tmp_path / "game.yaml").write_text(
        "name: g\nsetup: sh -c 'echo engine > built'\nselfplay: {command: 'sh play.sh {out}'}\n"
        "train: {command: 'sh play.sh {out}', requirements: {gpu: {count: 1}}}"
    )
    code, _, err = cli("check", tmp_path)
    assert code == 0 and "== selfplay\nengine [] []\n== train\nengine [] [3]\n" in err
    assert "selfplay.command has no {seed}" in err and "wrote identical files" in err
    assert not (tmp_path / "built").exists()


def test_training_gets_selfplay_files_that_were_packed_into_an_archive(cli, tmp_path):
    (tmp_path / "play.sh").write_text('for n in $(seq 700); do echo "$2 $n" > "$1/$n.sgf"; done')
    (tmp_path / "train.sh").write_text('cat "$2"/*.sgf > "$1/m"; echo "{\\"games\\": $(sort -u "$1/m" | wc -l)}"')
    (tmp_path / "game.yaml").write_text(
        "name: g\nselfplay: {command: 'sh play.sh {out} {seed}'}\ntrain: {command: 'sh train.sh {out} {files_dir}'}"
    )
    report = json.loads(cli("check", tmp_path, "--json")[1])
    assert any("ringraft-artifacts.tar" in warning for warning in report["warnings"])
    assert [step["result"]["games"] for step in report["steps"] if step["name"] == "train"] == [700]
