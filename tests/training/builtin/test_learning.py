"""Training and evaluation with real games: learning, reproducibility, and resuming from checkpoints."""

from __future__ import annotations

import re
import shutil
from pathlib import Path
from typing import Any

import pytest

from ringraft.training.builtin.boards import BOARDS
from ringraft.worker.task import FileMissing

np = pytest.importorskip("numpy")
pytest.importorskip("pyspiel")

from ringraft.training.builtin import network as network_module  # noqa: E402
from ringraft.training.builtin import trainer  # noqa: E402 - need the extra
from ringraft.training.builtin.network import Adam, FastPredictor, FileDamaged, Network, Shape, softmax  # noqa: E402
from tests.training.kit import LocalNode, RecordingTask, games  # noqa: E402


@pytest.fixture
def node(tmp_path: Path) -> LocalNode:
    return LocalNode(tmp_path)


def test_training_reduces_the_loss(node: LocalNode) -> None:
    file = games(node, count=20)
    result = node.run("training", board_type="hex5", files=[file], epochs=12).result
    assert (result["epochs"], result["files"], len(result["losses"])) == (12, 1, 12)
    assert result["positions"] > 100
    first, last = result["losses"][0], result["losses"][-1]
    assert last[0] < first[0] and last[1] < first[1]
    assert [report["epoch"] for report in node.reports if "epoch" in report] == list(range(1, 13))
    model = result["model"]
    games_of_it = node.run("selfplay", board_type="hex5", model=model, num_games=2, simulations=8)
    assert games_of_it.result["model"] == model


def test_output_has_a_line_for_each_game_and_epoch(node: LocalNode, capsys: pytest.CaptureFixture[str]) -> None:
    file = games(node, count=2)
    played = capsys.readouterr().out.splitlines()
    assert [re.sub(r"player \d|\d+ moves", "…", line) for line in played] == [
        "game 1 of 2: … won after …",
        "game 2 of 2: … won after …",
    ]
    node.run("training", board_type="hex5", files=[file], epochs=2)
    learned = capsys.readouterr().out.splitlines()
    assert [re.match(r"epoch (\d) of 2: policy loss [\d.]+, value loss [\d.]+$", line)[1] for line in learned] == [
        "1",
        "2",
    ]
    config = {"board_type": "hex5", "candidate": "mcts-8", "opponent": "random", "num_games": 3, "seed": 1}
    result = node.run("evaluation", **config).result
    judged = capsys.readouterr().out.splitlines()
    assert len(judged) == 3
    assert sum(" won after " in line for line in judged) == result["wins"]


def test_training_reports_its_missing_files(node: LocalNode) -> None:
    file = games(node, count=2)
    result = node.run("training", board_type="hex5", files=["ab" * 32, file], epochs=1).result
    assert (result["files"], result["files_missing"]) == (1, ["ab" * 32])
    with pytest.raises(FileMissing):
        node.run("training", board_type="hex5", files=["ab" * 32], epochs=1)


def test_a_trained_model_beats_random_play(node: LocalNode) -> None:
    file = games(node, count=30)
    model = node.run("training", board_type="hex5", files=[file]).result["model"]
    against = {"board_type": "hex5", "opponent": "random", "num_games": 20, "simulations": 24}
    result = node.run("evaluation", candidate=model, **against).result
    assert (result["games"], result["errors"]) == (20, 0)
    assert result["wins"] >= 16
    mirrored = node.run("evaluation", candidate="random", board_type="hex5", opponent=f"{model}@24", num_games=20)
    assert mirrored.result["losses"] >= 16


@pytest.mark.parametrize("board", ["connect_four", "maedn3"])
def test_every_number_of_players_learns_and_plays(node: LocalNode, board: str) -> None:
    file = games(node, board, count=1)
    model = node.run("training", board_type=board, files=[file], epochs=1).result["model"]
    config = {"board_type": board, "num_games": BOARDS[board].players, "simulations": 4}
    result = node.run("evaluation", candidate=model, opponent="mcts-4", **config).result
    assert result["wins"] + result["draws"] + result["losses"] == result["games"] == BOARDS[board].players


def test_the_same_item_gives_the_same_model_and_the_same_games(node: LocalNode, tmp_path: Path) -> None:
    file = games(node)
    config: dict[str, Any] = {"board_type": "hex5", "files": [file], "epochs": 2, "seed": 5}
    other = LocalNode(tmp_path / "other")
    shutil.copytree(node.store.root, other.store.root, dirs_exist_ok=True)
    one, two = node.run("training", **config).result, other.run("training", "other-item", **config).result
    assert one["model"] == two["model"]
    match: dict[str, Any] = {"board_type": "hex5", "candidate": one["model"], "opponent": "mcts-8", "seed": 3}
    whole = node.run("evaluation", num_games=8, **match).result
    halves = [node.run("evaluation", num_games=4, first_game=first, **match).result for first in (0, 4)]
    assert [whole[name] for name in ("wins", "draws", "losses")] == [
        sum(half[name] for half in halves) for name in ("wins", "draws", "losses")
    ]


def test_training_resumed_on_another_node_gives_the_same_model(node: LocalNode, tmp_path: Path) -> None:
    file = games(node)
    config: dict[str, Any] = {"board_type": "hex5", "files": [file], "seed": 5}
    whole = node.run("training", epochs=4, **config).result
    node.run("training", epochs=2, **config)
    other = LocalNode(tmp_path / "other")
    shutil.copytree(node.store.root, other.store.root, dirs_exist_ok=True)
    rest = other.run("training", reported=node.reports[-1], epochs=4, **config).result
    assert [report["epoch"] for report in other.reports] == [3, 4]
    assert rest["model"] == whole["model"] and rest["losses"] == whole["losses"]


def test_recent_checkpoints_are_kept_while_newer_ones_are_written(
    node: LocalNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    stored_counts: list[int] = []

    def progress(task: RecordingTask, value: Any) -> None:
        node.reports.append(value)
        stored_counts.append(
            sum(node.store.has(report["checkpoint"]) for report in node.reports if "checkpoint" in report)
        )

    file = games(node, count=2)
    node.reports.clear()
    monkeypatch.setattr(RecordingTask, "progress", progress)
    node.run("training", board_type="hex5", files=[file], epochs=6)
    assert stored_counts == [1, 2, 3, 4, 5, 6]
    assert [node.store.has(report["checkpoint"]) for report in node.reports] == [False] * 3 + [True] * 3
    stored_counts.clear()
    node.reports.clear()
    monkeypatch.setattr(trainer, "CHECKPOINT_S", 0.0)
    node.run("training", board_type="hex5", files=[file], epochs=5, seed=1)
    assert stored_counts == [1, 2, 3, 3, 3]


@pytest.mark.parametrize("reported", [None, 7, {"checkpoint": "../../x"}, {"checkpoint": "ab" * 32}])
def test_training_starts_over_without_a_usable_checkpoint(node: LocalNode, reported: Any) -> None:
    file = games(node)
    node.reports.clear()
    result = node.run("training", board_type="hex5", files=[file], epochs=2, reported=reported).result
    assert result["epochs"] == len(node.reports) == 2


def test_checkpoint_of_another_training_is_ignored(node: LocalNode) -> None:
    file = games(node)
    node.reports.clear()
    node.run("training", board_type="hex5", files=[file], epochs=2, seed=1)
    result = node.run("training", board_type="hex5", files=[file], epochs=2, seed=2, reported=node.reports[-1]).result
    assert len(node.reports) == 4 and result["epochs"] == 2


def test_missing_damaged_and_foreign_files_are_reported(node: LocalNode, tmp_path: Path) -> None:
    with pytest.raises(FileMissing, match="abababab"):
        node.run("training", board_type="hex5", files=["ab" * 32])
    four = games(node, "connect_four", 1)
    with pytest.raises(FileDamaged, match="is not from hex5"):
        node.run("training", board_type="hex5", files=[four])
    (tmp_path / "noise").write_bytes(b"PK\x03\x04 not really")
    noise = node.store.keep(tmp_path / "noise").sha256
    with pytest.raises(FileDamaged, match="not an NPZ archive"):
        node.run("training", board_type="hex5", files=[noise])
    with pytest.raises(FileDamaged):
        node.run("selfplay", board_type="hex5", model=noise)
    hex5 = games(node)
    model = node.run("training", board_type="hex5", files=[hex5], epochs=1).result["model"]
    with pytest.raises(FileDamaged, match="is a model for hex5, not connect_four"):
        node.run("selfplay", board_type="connect_four", model=model)


def test_no_pickle_is_ever_loaded(node: LocalNode, tmp_path: Path) -> None:
    with (tmp_path / "evil.npz").open("wb") as file:
        np.savez(file, player=np.array([print], dtype=object), about=np.zeros(2, np.uint8))
    evil = node.store.keep(tmp_path / "evil.npz").sha256
    with pytest.raises(FileDamaged, match="pickle"):
        node.run("training", board_type="hex5", files=[evil])
    with pytest.raises(FileDamaged):
        node.run("training", board_type="hex5", files=[games(node)], model=evil)


def test_a_small_file_that_unpacks_to_a_large_one_is_refused(
    node: LocalNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(network_module, "ARRAYS_BYTES_MAX", 1 << 20)
    np.savez_compressed(tmp_path / "bomb.npz", player=np.zeros(1 << 21, np.int8))
    bomb = node.store.keep(tmp_path / "bomb.npz").sha256
    with pytest.raises(FileDamaged, match="unpacks to"):
        node.run("training", board_type="hex5", files=[bomb])


def test_gradients_match_finite_differences() -> None:
    shape, rng = Shape("any", 2, 10, 5, (8, 6)), np.random.default_rng(0)
    network = Network.fresh(shape, 1)
    for name, array in network.weights.items():
        network.weights[name] = rng.standard_normal(array.shape) / 2
    legal = rng.random((7, 5)) < 0.8
    legal[:, 0] = True
    batch = (
        rng.standard_normal((7, 10)),
        softmax(rng.standard_normal((7, 5)), legal),
        legal,
        np.sign(rng.standard_normal((7, 2))),
    )
    _, gradients = network.gradients(*batch)
    for name, array in network.weights.items():
        for place in [tuple(rng.integers(0, size) for size in array.shape) for _ in range(5)]:
            losses = []
            for step in (1e-6, -2e-6):
                array[place] += step
                loss = network.loss(*batch)
                losses.append(loss.policy + loss.value)
            array[place] += 1e-6
            assert gradients[name][place] == pytest.approx((losses[0] - losses[1]) / 2e-6, abs=1e-4)


def test_fast_predictor_matches_the_network() -> None:
    rng = np.random.default_rng(0)
    network = Network.fresh(Shape("any", 3, 30, 5, (8, 6)), 1)
    for name, array in network.weights.items():
        network.weights[name] = rng.standard_normal(array.shape).astype(np.float32)
    predictor, legal = FastPredictor(network), [0, 2, 3]
    for mover in range(3):
        observation = rng.standard_normal(10)
        shown = np.zeros((1, 30), np.float32)
        shown[0, 10 * mover : 10 * (mover + 1)] = observation
        logits, values = network.predict(shown)
        odds, returns = predictor(observation, mover, legal)
        assert odds == pytest.approx(softmax(logits[0][legal], np.ones(3, np.bool_)), abs=1e-5)
        assert returns == pytest.approx(values[0], abs=1e-5)


def test_model_file_round_trips(tmp_path: Path) -> None:
    network = Network.fresh(Shape("hex5", 2, 450, 25), 3)
    Adam(network).step({name: np.ones_like(array) for name, array in network.weights.items()})
    (tmp_path / "model").write_bytes(network.to_bytes())
    again = Network.load(tmp_path / "model")
    assert again.shape == network.shape and again.to_bytes() == network.to_bytes()
    network.weights["w1"][0, 0] = np.nan
    (tmp_path / "model").write_bytes(network.to_bytes())
    with pytest.raises(FileDamaged, match="not finite"):
        Network.load(tmp_path / "model")
