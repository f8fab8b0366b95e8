"""Trains the network on files of self-play, by temporal differences: TD(lambda) with Adam."""

from __future__ import annotations

import json
from pathlib import Path

import network
import numpy as np
from board import Board
from network import Weights
from players import make_parser

BATCH_SIZE = 256
LEARNING_RATE = 2e-3
LAMBDA = 0.7
"""How much of a target comes from the moves after the player's next. The rest is the network's value of that one."""


class Adam:
    def __init__(self, weights: Weights) -> None:
        self._weights = weights
        self._means = {name: np.zeros_like(array) for name, array in weights.items()}
        self._squares = {name: np.zeros_like(array) for name, array in weights.items()}
        self.steps = 0

    def step(self, gradients: Weights) -> None:
        self.steps += 1
        rate = LEARNING_RATE * (1 - 0.999**self.steps) ** 0.5 / (1 - 0.9**self.steps)
        for name, gradient in gradients.items():
            self._means[name] += 0.1 * (gradient - self._means[name])
            self._squares[name] += 0.001 * (gradient**2 - self._squares[name])
            self._weights[name] -= rate * self._means[name] / (np.sqrt(self._squares[name]) + 1e-8)


def read_games(paths: list[str]) -> np.ndarray:
    """Return the position after each move of each game."""
    games = []
    for path in paths:
        with np.load(path) as file:
            games.append(file["positions"][:, 1:])
    return np.concatenate(games)


def compute_targets(board: Board, weights: Weights, games: np.ndarray) -> np.ndarray:
    """Return the value to learn for each game and move, going back from the final count of discs."""
    returns = board.count_discs(games[:, -1]) * board.players / board.length - 1
    targets = np.empty(games.shape[:2], np.float32)
    for move in reversed(range(board.length)):
        seat = move % board.players
        targets[:, move] = returns[:, seat]
        values = network.predict(weights, network.encode(board, games[:, move], seat))
        returns[:, seat] = LAMBDA * returns[:, seat] + (1 - LAMBDA) * values
    return targets


def train_epoch(board: Board, weights: Weights, optimizer: Adam, games: np.ndarray, rng: np.random.Generator) -> float:
    """Return the mean loss."""
    targets = compute_targets(board, weights, games)
    losses = []
    for batch in np.array_split(rng.permutation(targets.size), -(-targets.size // BATCH_SIZE)):
        game, move = np.divmod(batch, board.length)
        inputs = network.encode(board, games[game, move], move % board.players)
        loss, gradients = network.gradients(weights, inputs, targets[game, move])
        optimizer.step(gradients)
        losses.append(loss)
    return float(np.mean(losses))


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("files", nargs="+")
    parser.add_argument("--model", default="", help="the model to go on from")
    parser.add_argument("--epochs", type=int, default=2)
    parser.add_argument("--hidden", type=int, default=32, help="the size of a new network")
    parser.add_argument("--out", type=Path, required=True)
    args = parser.parse_args()
    board, rng = Board(args.shape, args.size, args.players), np.random.default_rng(args.seed)
    games = read_games(args.files)
    weights = network.load(args.model, board) if args.model else network.create(board, args.hidden, rng)
    optimizer = Adam(weights)
    for epoch in range(1, args.epochs + 1):
        loss = train_epoch(board, weights, optimizer, games, rng)
        print(json.dumps({"passes": epoch, "games": len(games), "loss": round(loss, 5)}))
    np.savez(args.out, **weights)


if __name__ == "__main__":
    main()
