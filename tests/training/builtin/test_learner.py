"""The NumPy and PyTorch training backends, which must agree up to rounding."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

import pytest

np = pytest.importorskip("numpy")
pytest.importorskip("pyspiel")

from ringraft.training.builtin import learner  # noqa: E402 - need the extra
from ringraft.training.builtin.learner import NumpyLearner, learner_for  # noqa: E402
from ringraft.training.builtin.network import Adam, Network, Shape, softmax  # noqa: E402
from tests.training.kit import LocalNode, games  # noqa: E402

needs_torch = pytest.mark.skipif(not learner.has_torch(), reason="needs PyTorch (the extra torch)")
SHAPE = Shape("any", 2, 40, 9, (32, 16))
ROUNDING = 2e-5


def batches(count: int, rows: int = 24) -> list[Any]:
    rng = np.random.default_rng(7)
    found = []
    for _ in range(count):
        legal = rng.random((rows, SHAPE.actions)) < 0.6
        legal[:, 0] = True
        policies = softmax(rng.standard_normal((rows, SHAPE.actions)).astype(np.float32), legal)
        observations = (rng.random((rows, SHAPE.inputs)) < 0.3).astype(np.float32)
        found.append((observations, policies, legal, np.sign(rng.standard_normal((rows, 2))).astype(np.float32)))
    return found


def fresh() -> tuple[Network, Adam]:
    network = Network.fresh(SHAPE, 3)
    rng = np.random.default_rng(1)
    for name, array in network.weights.items():
        network.weights[name] = array + (rng.standard_normal(array.shape) / 5).astype(np.float32)
    return network, Adam(network)


def test_numpy_is_used_without_pytorch(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(learner, "has_torch", lambda: False)
    assert learner_for(*fresh(), force_numpy=False).name == "numpy"


def test_numpy_is_used_when_the_item_requests_it(tmp_path: Path) -> None:
    assert learner_for(*fresh(), force_numpy=True).name == "numpy"
    node = LocalNode(tmp_path)
    result = node.run("training", board_type="hex5", files=[games(node, count=2)], epochs=1, engine="numpy").result
    assert result["engine"] == "numpy"


@needs_torch
def test_backends_predict_the_same() -> None:
    from ringraft.training.builtin.torchnet import TorchLearner

    network, adam = fresh()
    torch_learner = TorchLearner(network, adam)
    for observations, *_ in batches(3):
        for one, other in zip(network.predict(observations), torch_learner.predict(observations), strict=True):
            assert np.abs(one - other).max() < ROUNDING


@needs_torch
def test_backends_take_the_same_optimiser_steps() -> None:
    from ringraft.training.builtin.torchnet import TorchLearner

    plain, other = fresh(), fresh()
    TorchLearner(*other).epoch(batches(10))
    NumpyLearner(*plain).epoch(batches(10))
    assert plain[1].steps == other[1].steps == 10
    for name, array in plain[0].weights.items():
        assert other[0].weights[name].dtype == np.float32
        assert np.abs(array - other[0].weights[name]).max() < ROUNDING, name
        assert np.abs(plain[1].mean[name] - other[1].mean[name]).max() < ROUNDING, name
        assert np.abs(plain[1].square[name] - other[1].square[name]).max() < ROUNDING, name


@needs_torch
def test_an_epoch_changes_no_array_before_its_end() -> None:
    """A checkpoint that is written during an epoch must hold the previous epoch's weights."""
    from ringraft.training.builtin.torchnet import TorchLearner

    network, adam = fresh()
    before = {name: array.copy() for name, array in network.weights.items()}
    torch_learner = TorchLearner(network, adam, "cpu")

    def watched() -> Any:
        for batch in batches(3):
            yield batch
            assert all((network.weights[name] == array).all() for name, array in before.items())

    torch_learner.epoch(watched())
    assert any((network.weights[name] != array).any() for name, array in before.items())


@needs_torch
@pytest.mark.parametrize(("first", "then"), [("numpy", "auto"), ("auto", "numpy")])
def test_each_backend_resumes_from_the_others_checkpoint(tmp_path: Path, first: str, then: str) -> None:
    node = LocalNode(tmp_path / "one")
    file = games(node)
    config: dict[str, Any] = {"board_type": "hex5", "files": [file], "seed": 5}
    whole = node.run("training", epochs=4, engine=first, **config).result
    node.run("training", epochs=2, engine=first, **config)
    other = LocalNode(tmp_path / "two")
    shutil.copytree(node.store.root, other.store.root, dirs_exist_ok=True)
    rest = other.run("training", reported=node.reports[-1], epochs=4, engine=then, **config).result
    assert [report["epoch"] for report in other.reports] == [3, 4]
    assert {whole["engine"].partition("-")[0], rest["engine"].partition("-")[0]} == {"numpy", "torch"}
    assert np.abs(np.array(whole["losses"]) - np.array(rest["losses"])).max() < 1e-3
    played = other.run("selfplay", board_type="hex5", model=rest["model"], num_games=1, simulations=8)
    assert played.result["model"] == rest["model"]
