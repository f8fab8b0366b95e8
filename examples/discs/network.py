"""A network with one hidden layer. It predicts by how much the player who has just moved will end above the mean."""

from __future__ import annotations

import numpy as np
from board import Board

Weights = dict[str, np.ndarray]


def create(board: Board, hidden: int, rng: np.random.Generator) -> Weights:
    weights = {
        "first": rng.normal(0, board.cells**-0.5, (board.players * board.cells, hidden)),
        "bias": np.zeros(hidden),
        "second": rng.normal(0, 0.1 * hidden**-0.5, hidden),
    }
    return {name: array.astype(np.float32) for name, array in weights.items()}


def load(path: str, board: Board) -> Weights:
    with np.load(path) as file:
        weights = dict(file)
    if len(weights["first"]) != board.players * board.cells:
        raise SystemExit(f"{path} does not fit {board.players} players on {board.cells} cells; check the board")
    return weights


def encode(board: Board, positions: np.ndarray, seat: int | np.ndarray) -> np.ndarray:
    """Return a plane of discs for each player, starting with ``seat`` and going on in the order of play."""
    owners = (np.reshape(seat, (-1, 1, 1)) + np.arange(board.players)[:, None]) % board.players
    return (positions[:, None] == owners).reshape(len(positions), -1).astype(np.float32)


def predict(weights: Weights, inputs: np.ndarray) -> np.ndarray:
    return _activate(weights, inputs) @ weights["second"]


def gradients(weights: Weights, inputs: np.ndarray, targets: np.ndarray) -> tuple[float, Weights]:
    """Return the mean squared error and its gradients."""
    hidden = _activate(weights, inputs)
    errors = hidden @ weights["second"] - targets
    of_output = 2 * errors / len(errors)
    of_hidden = np.outer(of_output, weights["second"]) * (hidden > 0)
    of_weights = {"first": inputs.T @ of_hidden, "bias": of_hidden.sum(axis=0), "second": hidden.T @ of_output}
    return float(np.mean(errors**2)), of_weights


def _activate(weights: Weights, inputs: np.ndarray) -> np.ndarray:
    return np.maximum(0, inputs @ weights["first"] + weights["bias"])
