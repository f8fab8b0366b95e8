"""Training and evaluation with real games: what is learned, that it repeats, and that it goes on anywhere."""

from __future__ import annotations

import re
import shutil
from pathlib import Path
from typing import Any

import pytest

from ringraft.training.boards import BOARDS
from ringraft.worker.task import FileMissing, Task

np = pytest.importorskip("numpy")
pytest.importorskip("pyspiel")

from ringraft.training import network as network_module  # noqa: E402
from ringraft.training import trainer  # noqa: E402 - need the extra
from ringraft.training.network import Adam, FastPredictor, FileDamaged, Network, Shape, softmax  # noqa: E402
from tests.training.kit import Bench, Said, games  # noqa: E402


@pytest.fixture
def bench(tmp_path: Path) -> Bench:
    return Bench(tmp_path)


def test_a_model_learns_what_was_played(bench: Bench) -> None:
    file = games(bench, count=20)
    result = bench.run("training", board_type="hex5", files=[file], epochs=12).result
    assert (result["epochs"], result["files"], len(result["losses"])) == (12, 1, 12)
    assert result["positions"] > 100
    first, last = result["losses"][0], result["losses"][-1]
    assert last[0] < first[0] and last[1] < first[1]
    assert [said["epoch"] for said in bench.said if "epoch" in said] == list(range(1, 13))
    model = result["model"]
    games_of_it = bench.run("selfplay", board_type="hex5", model=model, num_games=2, simulations=8)
    assert games_of_it.result["model"] == model


def test_the_output_says_how_each_game_and_epoch_went(bench: Bench, capsys: pytest.CaptureFixture[str]) -> None:
    file = games(bench, count=2)
    played = capsys.readouterr().out.splitlines()
    assert [re.sub(r"player \d|\d+ moves", "…", line) for line in played] == [
        "game 1 of 2: … won after …",
        "game 2 of 2: … won after …",
    ]
    bench.run("training", board_type="hex5", files=[file], epochs=2)
    learned = capsys.readouterr().out.splitlines()
    assert [re.match(r"epoch (\d) of 2: policy loss [\d.]+, value loss [\d.]+$", line)[1] for line in learned] == [
        "1",
        "2",
    ]
    config = {"board_type": "hex5", "candidate": "mcts-8", "opponent": "random", "num_games": 3, "seed": 1}
    result = bench.run("evaluation", **config).result
    judged = capsys.readouterr().out.splitlines()
    assert len(judged) == 3
    assert sum(" won after " in line for line in judged) == result["wins"]


def test_a_training_says_which_games_it_did_without(bench: Bench) -> None:
    file = games(bench, count=2)
    result = bench.run("training", board_type="hex5", files=["ab" * 32, file], epochs=1).result
    assert (result["files"], result["files_missing"]) == (1, ["ab" * 32])
    with pytest.raises(FileMissing):
        bench.run("training", board_type="hex5", files=["ab" * 32], epochs=1)


def test_a_trained_model_beats_random_play(bench: Bench) -> None:
    file = games(bench, count=30)
    model = bench.run("training", board_type="hex5", files=[file]).result["model"]
    against = {"board_type": "hex5", "opponent": "random", "num_games": 20, "simulations": 24}
    result = bench.run("evaluation", candidate=model, **against).result
    assert (result["games"], result["errors"]) == (20, 0)
    assert result["wins"] >= 16
    mirrored = bench.run("evaluation", candidate="random", board_type="hex5", opponent=f"{model}@24", num_games=20)
    assert mirrored.result["losses"] >= 16


@pytest.mark.parametrize("board", ["connect_four", "maedn3"])
def test_every_number_of_players_learns_and_plays(bench: Bench, board: str) -> None:
    file = games(bench, board, count=1)
    model = bench.run("training", board_type=board, files=[file], epochs=1).result["model"]
    config = {"board_type": board, "num_games": BOARDS[board].players, "simulations": 4}
    result = bench.run("evaluation", candidate=model, opponent="mcts-4", **config).result
    assert result["wins"] + result["draws"] + result["losses"] == result["games"] == BOARDS[board].players


def test_the_same_item_gives_the_same_model_and_the_same_games(bench: Bench, tmp_path: Path) -> None:
    file = games(bench)
    config: dict[str, Any] = {"board_type": "hex5", "files": [file], "epochs": 2, "seed": 5}
    other = Bench(tmp_path / "other")
    shutil.copytree(bench.store.root, other.store.root, dirs_exist_ok=True)
    one, two = bench.run("training", **config).result, other.run("training", "other-item", **config).result
    assert one["model"] == two["model"]
    match: dict[str, Any] = {"board_type": "hex5", "candidate": one["model"], "opponent": "mcts-8", "seed": 3}
    whole = bench.run("evaluation", num_games=8, **match).result
    halves = [bench.run("evaluation", num_games=4, first_game=first, **match).result for first in (0, 4)]
    assert [whole[name] for name in ("wins", "draws", "losses")] == [
        sum(half[name] for half in halves) for name in ("wins", "draws", "losses")
    ]


def test_a_broken_training_goes_on_elsewhere_as_if_nothing_had_been(bench: Bench, tmp_path: Path) -> None:
    file = games(bench)
    config: dict[str, Any] = {"board_type": "hex5", "files": [file], "seed": 5}
    whole = bench.run("training", epochs=4, **config).result
    bench.run("training", epochs=2, **config)
    other = Bench(tmp_path / "other")
    shutil.copytree(bench.store.root, other.store.root, dirs_exist_ok=True)
    rest = other.run("training", reported=bench.said[-1], epochs=4, **config).result
    assert [said["epoch"] for said in other.said] == [3, 4]
    assert rest["model"] == whole["model"] and rest["losses"] == whole["losses"]


def test_the_checkpoint_that_the_cluster_knows_stays_while_newer_ones_come(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    lying: list[int] = []

    def progress(task: Said, value: Any) -> None:
        bench.said.append(value)
        lying.append(sum(bench.store.has(said["checkpoint"]) for said in bench.said if "checkpoint" in said))

    file = games(bench, count=2)
    bench.said.clear()
    monkeypatch.setattr(Said, "progress", progress)
    bench.run("training", board_type="hex5", files=[file], epochs=6)
    assert lying == [1, 2, 3, 4, 5, 6]
    assert [bench.store.has(said["checkpoint"]) for said in bench.said] == [False] * 3 + [True] * 3
    lying.clear()
    bench.said.clear()
    monkeypatch.setattr(trainer, "CHECKPOINT_S", 0.0)
    bench.run("training", board_type="hex5", files=[file], epochs=5, seed=1)
    assert lying == [1, 2, 3, 3, 3]


@pytest.mark.parametrize("reported", [None, 7, {"checkpoint": "../../x"}, {"checkpoint": "ab" * 32}])
def test_a_checkpoint_that_is_not_here_begins_anew(bench: Bench, reported: Any) -> None:
    file = games(bench)
    result = bench.run("training", board_type="hex5", files=[file], epochs=2, reported=reported).result
    assert result["epochs"] == len(bench.said) == 2


def test_a_checkpoint_of_another_training_is_not_taken(bench: Bench) -> None:
    file = games(bench)
    bench.run("training", board_type="hex5", files=[file], epochs=2, seed=1)
    result = bench.run("training", board_type="hex5", files=[file], epochs=2, seed=2, reported=bench.said[-1]).result
    assert len(bench.said) == 4 and result["epochs"] == 2


def test_what_is_missing_or_of_another_game_is_said(bench: Bench, tmp_path: Path) -> None:
    with pytest.raises(FileMissing, match="abababab"):
        bench.run("training", board_type="hex5", files=["ab" * 32])
    four = games(bench, "connect_four", 1)
    with pytest.raises(FileDamaged, match="is not from hex5"):
        bench.run("training", board_type="hex5", files=[four])
    (tmp_path / "noise").write_bytes(b"PK\x03\x04 not really")
    noise = bench.store.keep(tmp_path / "noise").sha256
    with pytest.raises(FileDamaged, match="not an NPZ archive"):
        bench.run("training", board_type="hex5", files=[noise])
    with pytest.raises(FileDamaged):
        bench.run("selfplay", board_type="hex5", model=noise)
    hex5 = games(bench)
    model = bench.run("training", board_type="hex5", files=[hex5], epochs=1).result["model"]
    with pytest.raises(FileDamaged, match="is a model for hex5, not connect_four"):
        bench.run("selfplay", board_type="connect_four", model=model)


def test_no_pickle_is_ever_loaded(bench: Bench, tmp_path: Path) -> None:
    with (tmp_path / "evil.npz").open("wb") as file:
        np.savez(file, player=np.array([print], dtype=object), about=np.zeros(2, np.uint8))
    evil = bench.store.keep(tmp_path / "evil.npz").sha256
    with pytest.raises(FileDamaged, match="pickle"):
        bench.run("training", board_type="hex5", files=[evil])
    with pytest.raises(FileDamaged):
        bench.run("training", board_type="hex5", files=[games(bench)], model=evil)


def test_a_small_file_that_unpacks_to_a_large_one_is_refused(
    bench: Bench, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(network_module, "ARRAYS_BYTES_MAX", 1 << 20)
    np.savez_compressed(tmp_path / "bomb.npz", player=np.zeros(1 << 21, np.int8))
    bomb = bench.store.keep(tmp_path / "bomb.npz").sha256
    with pytest.raises(FileDamaged, match="unpacks to"):
        bench.run("training", board_type="hex5", files=[bomb])


def test_slopes_are_those_of_the_loss() -> None:
    shape, chance = Shape("any", 2, 10, 5, (8, 6)), np.random.default_rng(0)
    network = Network.fresh(shape, 1)
    for name, array in network.weights.items():
        network.weights[name] = chance.standard_normal(array.shape) / 2
    legal = chance.random((7, 5)) < 0.8
    legal[:, 0] = True
    batch = (
        chance.standard_normal((7, 10)),
        softmax(chance.standard_normal((7, 5)), legal),
        legal,
        np.sign(chance.standard_normal((7, 2))),
    )
    _, slopes = network.gradients(*batch)
    for name, array in network.weights.items():
        for place in [tuple(chance.integers(0, size) for size in array.shape) for _ in range(5)]:
            losses = []
            for step in (1e-6, -2e-6):
                array[place] += step
                loss = network.loss(*batch)
                losses.append(loss.policy + loss.value)
            array[place] += 1e-6
            assert slopes[name][place] == pytest.approx((losses[0] - losses[1]) / 2e-6, abs=1e-4)


def test_a_glance_sees_what_the_network_says() -> None:
    chance = np.random.default_rng(0)
    network = Network.fresh(Shape("any", 3, 30, 5, (8, 6)), 1)
    for name, array in network.weights.items():
        network.weights[name] = chance.standard_normal(array.shape).astype(np.float32)
    glance, legal = FastPredictor(network), [0, 2, 3]
    for mover in range(3):
        observation = chance.standard_normal(10)
        shown = np.zeros((1, 30), np.float32)
        shown[0, 10 * mover : 10 * (mover + 1)] = observation
        logits, values = network.predict(shown)
        odds, returns = glance(observation, mover, legal)
        assert odds == pytest.approx(softmax(logits[0][legal], np.ones(3, np.bool_)), abs=1e-5)
        assert returns == pytest.approx(values[0], abs=1e-5)


def test_a_model_file_comes_back_as_it_was(tmp_path: Path) -> None:
    network = Network.fresh(Shape("hex5", 2, 450, 25), 3)
    Adam(network).step({name: np.ones_like(array) for name, array in network.weights.items()})
    (tmp_path / "model").write_bytes(network.to_bytes())
    again = Network.load(tmp_path / "model")
    assert again.shape == network.shape and again.to_bytes() == network.to_bytes()
    network.weights["w1"][0, 0] = np.nan
    (tmp_path / "model").write_bytes(network.to_bytes())
    with pytest.raises(FileDamaged, match="not finite"):
        Network.load(tmp_path / "model")


def test_a_campaigns_model_is_judged_unless_it_says_no(tmp_path: Path) -> None:
    def follows(campaign: str | None, **config: Any) -> Any:
        return trainer.gauntlet_plan(
            Task("one", "training", 1, config, tmp_path, tmp_path, campaign=campaign), "0" * 64
        )

    assert follows(None) is None
    assert follows(None, judge={})["config"] == follows("c1")["config"]
    assert follows("c1", judge={"num_games": 8})["config"]["num_games"] == 8
    assert follows("c1", judge=None) is None
