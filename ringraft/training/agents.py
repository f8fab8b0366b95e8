"""Who plays: at random, by tree search with random games, by tree search with a network, by a linear evaluation."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any, Final

import numpy as np
import pyspiel
from open_spiel.python.algorithms import mcts

from ringraft.training.boards import Board
from ringraft.training.network import Glance, Network
from ringraft.worker.task import ArgumentError

SEARCH_MEMORY_MB: Final = 256
CACHED_POSITIONS: Final = 4096
NOISE_SHARE: Final = 0.25
NOISE_ALPHA: Final = 0.5
"""How strongly and how unevenly self-play disturbs the root's prior, so that it finds what the network does not."""


def load_game(board: Board) -> Any:
    """OpenSpiel's game. Raises ArgumentError for parameters that it refuses."""
    try:
        game = pyspiel.load_game(board.game)
        game.new_initial_state()
    except pyspiel.SpielError as error:
        raise ArgumentError(f"OpenSpiel refuses {board.game}: {str(error)[:500]}") from None
    return game


def return_scale(game: Any) -> float:
    """What a game's returns are divided by, to lie in the value head's range of -1 to 1."""
    return max(abs(float(game.min_utility())), abs(float(game.max_utility()))) or 1.0


def search_by_rollouts(game: Any, simulations: int, uct_c: float, seed: int) -> Any:
    """Tree search with one random game a leaf, in C++. Every random choice follows from ``seed``."""
    evaluator = pyspiel.RandomRolloutEvaluator(1, seed)
    return pyspiel.MCTSBot(game, evaluator, uct_c, simulations, SEARCH_MEMORY_MB, False, seed, False)


def search_by_network(
    game: Any, network: Network, simulations: int, uct_c: float, seed: int, *, explores: bool = False
) -> Any:
    """Tree search that asks ``network`` at the leaves. ``explores`` disturbs the root, for self-play."""
    # The search mixes the network's values with the returns of finished games, so both are on the game's scale.
    scale = return_scale(game)
    return mcts.MCTSBot(
        game,
        uct_c * scale,
        simulations,
        NetworkEvaluator(network, scale),
        solve=False,
        random_state=np.random.RandomState(seed),
        child_selection_fn=mcts.SearchNode.puct_value,
        dirichlet_noise=(NOISE_SHARE, NOISE_ALPHA) if explores else None,
        dont_return_chance_node=True,
    )


class NetworkEvaluator:
    """What a network says of a position, as the search asks it: values first, the prior when it comes back."""

    def __init__(self, network: Network, scale: float = 1.0) -> None:
        self._scale = scale
        self._look_at = Glance(network)
        self._known: dict[tuple[int, ...], tuple[list[tuple[int, float]], Any]] = {}

    def evaluate(self, state: Any) -> Any:
        """Each player's expected return; the search never asks at a chance node."""
        return self._look(state)[1]

    def prior(self, state: Any) -> list[tuple[int, float]]:
        """The legal actions with their shares."""
        if state.is_chance_node():
            outcomes: list[tuple[int, float]] = state.chance_outcomes()
            return outcomes
        return self._look(state)[0]

    def _look(self, state: Any) -> tuple[list[tuple[int, float]], Any]:
        key = tuple(state.history())
        known = self._known.get(key)
        if known is not None:
            return known
        mover, actions = state.current_player(), state.legal_actions()
        odds, returns = self._look_at(state.observation_tensor(mover), mover, actions)
        returns *= self._scale
        shares = list(zip(actions, odds.tolist(), strict=True))
        if len(self._known) >= CACHED_POSITIONS:
            self._known.clear()
        self._known[key] = (shares, returns)
        return shares, returns


class RandomPlayer:
    """Any legal action, all alike."""

    def __init__(self, seed: int) -> None:
        self._draws = random.Random(seed)

    def step(self, state: Any) -> int:
        actions: Sequence[int] = state.legal_actions()
        return actions[int(self._draws.random() * len(actions))]
