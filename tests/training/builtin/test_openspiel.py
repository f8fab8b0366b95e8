"""OpenSpiel's games as built-in games, selected by their OpenSpiel names."""

import numpy as np
import pytest

from ringraft.training import catalog
from ringraft.training.builtin import evaluation, openspiel, selfplay, trainer
from ringraft.training.builtin.agents import load_game
from ringraft.training.builtin.boards import BOARDS, board
from ringraft.worker.task import ArgumentError, Task


def test_catalog_matches_the_installed_openspiel():
    found = openspiel.build_catalog()
    for name in found.keys() & openspiel.catalog().keys():
        known = openspiel.catalog()[name]
        assert found[name] == (known if isinstance(known, str) else {**found[name], "players": list(known.players)})
        assert isinstance(known, str) or known.params.items() <= found[name]["params"].items()
    assert openspiel.playable().keys() <= found.keys()


@pytest.mark.parametrize(
    ("config", "key", "game"),
    [
        ({"board_type": "othello"}, "othello_2p", "othello"),
        ({"board_type": "go", "params": {"board_size": 9}}, "go.board_size-9_2p", "go(board_size=9)"),
        ({"board_type": "go", "params": {"komi": 6, "board_size": 19}}, "go.komi-6.0_2p", "go(komi=6.0)"),
        ({"board_type": "pig", "num_players": 3}, "pig_3p", "pig(players=3)"),
        ({"board_type": "maedn", "num_players": 4}, "maedn4_4p", "maedn(players=4)"),
        ({"board_type": "y", "params": {"ansi_color_output": True}}, "y.ansi_color_output-True_2p", None),
        ({"board_type": "nim", "params": {"pile_sizes": "1;2"}}, None, "nim(pile_sizes=1;2)"),
    ],
)
def test_parameters_are_part_of_the_config_key(config, key, game):
    found = board(config["board_type"], config.get("num_players"), config.get("params"))
    assert catalog.of_plan(config).variant(config) == found.variant == (key or found.variant) and found.game == (
        game or found.game
    )
    assert load_game(found).num_players() == found.players


def test_parameters_of_a_registered_game_are_not_part_of_its_config_key():
    assert catalog.named("go", catalog.BUNDLE).variant({"params": {"board_size": 9}}) == "go_2p"


@pytest.mark.parametrize(
    ("name", "players", "params", "why"),
    [
        ("kuhn_poker", None, None, "it has hidden information"),
        ("2048", None, None, "it is for one player"),
        ("goofspiel", None, None, "do not move in turns"),
        ("otello", None, None, "did you mean 'othello'"),
        ("othello", 3, None, "is for 2 players, not 3"),
        ("go", None, {"boardsize": 9}, "did you mean 'board_size'"),
        ("go", None, {"board_size": "nine"}, "the type of its default, 19"),
        ("chess", None, {"chess960": 1}, "the type of its default, False"),
        ("nim", None, {"pile_sizes": "1),x=(2"}, "does not allow"),
        ("hex8", None, {"board_size": 9}, "use board_type hex"),
    ],
)
def test_unplayable_game_is_refused_with_the_reason(name, players, params, why):
    assert why in board(name, players, params)


def test_a_value_that_openspiel_refuses_is_a_bad_argument():
    with pytest.raises(ArgumentError, match="OpenSpiel cannot load go"):
        load_game(board("go", None, {"board_size": 99}))


def learn(tmp_path, **game):
    """Play one self-play game, train on it, and evaluate the model. Return the self-play arrays."""

    def task(name, **config):
        return Task(name, name, 1, game | config, tmp_path, tmp_path, tmp_path / "files")

    def keep(outcome):
        return task("keep").keep(tmp_path / outcome.artifacts[0]["path"])

    played = selfplay.run(task("play", num_games=1, simulations=2))
    model = keep(trainer.run(task("train", files=[keep(played)], epochs=1, engine="numpy", hidden=[8, 8])))
    judged = evaluation.run(task("judge", candidate=model, opponent="random", num_games=1, simulations=2))
    assert (judged.result["games"], judged.result["errors"]) == (1, 0)
    with np.load(played.artifacts[0]["path"]) as arrays:
        return dict(arrays)


QUICK = {"othello": {}, "go": {"board_size": 5}, "oware": {}, "pig": {"winscore": 10}}


@pytest.mark.parametrize(
    "name", [name if name in QUICK else pytest.param(name, marks=pytest.mark.long) for name in openspiel.playable()]
)
def test_every_playable_game_runs_selfplay_training_and_evaluation(name, tmp_path):
    small = QUICK.get(name) or ({"board_size": 5} if name == "cursor_go" else {})
    arrays = learn(tmp_path, board_type=name, params=small)
    assert np.abs(arrays["outcome"]).max() <= 1
    if name == "oware":
        assert ((arrays["observation"] > 0) & (arrays["observation"] < 1)).any(), "fractions are kept"


def test_returns_are_scaled_to_the_range_of_the_value_head(tmp_path):
    arrays = learn(tmp_path, board_type="maedn4")
    assert (arrays["returns"].max(), arrays["outcome"].max(), arrays["return_scale"]) == (1, 1, 3)
    [path] = tmp_path.glob("*/play.npz")
    scale = arrays.pop("return_scale")
    selfplay.write(tmp_path / "unscaled.npz", arrays | {"returns": arrays["returns"] * scale})
    assert [trainer.read(BOARDS["maedn4"], each).returns.max() for each in (path, tmp_path / "unscaled.npz")] == [1, 1]
