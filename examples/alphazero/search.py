"""PUCT tree search over many games at once, so that the network evaluates one leaf of each game in a batch."""

from __future__ import annotations

import functools
import math
import random
from collections.abc import Callable, Sequence

from board import COLUMNS, Board

Evaluator = Callable[[Sequence[Board]], Sequence[tuple[Sequence[float], float]]]
"""Maps each position to a prior for each column and the value for the player to move."""

C_PUCT = 1.5
NOISE_ALPHA, NOISE_SHARE = 1.0, 0.25


class Node:
    """A position in the tree. ``total`` is the sum of the values backed up, for the player who moved here."""

    __slots__ = ("children", "prior", "total", "visits")

    def __init__(self, prior: float) -> None:
        self.prior, self.visits, self.total = prior, 0, 0.0
        self.children: dict[int, Node] = {}

    def value(self) -> float:
        return self.total / self.visits if self.visits else 0.0

    def select(self) -> int:
        """Return the move with the highest PUCT score. An untried move gets the value of this position."""
        scale, untried = C_PUCT * math.sqrt(self.visits), -self.value()
        best_move, best_bound = -1, -math.inf
        for move, child in self.children.items():
            bound = (child.total / child.visits if child.visits else untried) + scale * child.prior / (1 + child.visits)
            if bound > best_bound:
                best_move, best_bound = move, bound
        return best_move

    def visit_counts(self) -> list[int]:
        return [self.children[move].visits if move in self.children else 0 for move in range(COLUMNS)]

    def best_move(self) -> int:
        return max(self.children, key=lambda move: (self.children[move].visits, self.children[move].total))


def search(
    boards: Sequence[Board], evaluate: Evaluator, simulations: int, noise: random.Random | None = None
) -> list[Node]:
    """Search each position and return the roots of the trees. ``noise`` adds Dirichlet noise to the roots' priors."""
    roots = [Node(1.0) for _ in boards]
    for simulation in range(simulations + 1):
        leaves: list[tuple[list[Node], Board]] = []
        for index, board in enumerate(boards):
            path = [roots[index]]
            while path[-1].children:
                move = path[-1].select()
                path.append(path[-1].children[move])
                board = board.play(move)
            outcome = board.outcome()
            if outcome is None:
                leaves.append((path, board))
            else:
                back_up(path, outcome)
        for index, (priors, value) in enumerate(evaluate([board for _, board in leaves]) if leaves else ()):
            path, board = leaves[index]
            moves = board.moves()
            total = sum(priors[move] for move in moves) or 1.0
            path[-1].children = {move: Node(priors[move] / total) for move in moves}
            back_up(path, value)
        if simulation == 0 and noise is not None:
            for root in roots:
                add_noise(root, noise)
    return roots


def back_up(path: list[Node], value: float) -> None:
    for node in reversed(path):
        value = -value
        node.visits += 1
        node.total += value


def add_noise(root: Node, rng: random.Random) -> None:
    draws = {move: rng.gammavariate(NOISE_ALPHA, 1) for move in root.children}
    for move, child in root.children.items():
        child.prior += NOISE_SHARE * (draws[move] / sum(draws.values()) - child.prior)


def rollouts(rng: random.Random) -> Evaluator:
    """An evaluator that needs no network: equal priors, and the outcome of one random game."""

    def roll(board: Board) -> float:
        sign = 1
        while (outcome := board.outcome()) is None:
            board, sign = board.play(rng.choice(board.moves())), -sign
        return sign * outcome

    return lambda boards: [([1.0] * COLUMNS, roll(board)) for board in boards]


def load_evaluator(model: str, rng: random.Random) -> Evaluator:
    """Return an evaluator for the network in the file ``model``, or random rollouts if ``model`` is empty."""
    if not model:
        return rollouts(rng)
    return load_network(model)


@functools.lru_cache(maxsize=4)
def load_network(path: str) -> Evaluator:
    from network import Network  # Importing PyTorch takes seconds.

    return Network.load(path).evaluate
