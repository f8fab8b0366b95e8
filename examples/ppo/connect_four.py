"""PettingZoo's Connect Four as a Gymnasium environment for one player, whose opponent is part of the environment."""

from collections.abc import Callable

import gymnasium
import numpy as np
from pettingzoo.classic.connect_four.connect_four import raw_env

Player = Callable[[np.ndarray, np.ndarray], int]
"""Chooses a column, given the board and the mask of legal columns."""
OPENING_MOVES = 5
"""Random moves at the start of a game. With one more, the opponent could win before the player has moved.

Without them, a model learns the few lines that beat its parent, and its rating rises far more than its strength.
"""


class ConnectFour(gymnasium.Env):
    """The player has the seat ``options["seat"]``, or else a random one. A game's reward is 1, 0 or -1."""

    def __init__(self, opponent: Player) -> None:
        self.game = raw_env()
        self.opponent = opponent
        self.observation_space = self.game.observation_space("player_0")["observation"]
        self.action_space = self.game.action_space("player_0")

    def reset(self, *, seed=None, options=None):
        super().reset(seed=seed)
        self.game.reset()
        self.moves = []
        for column in self.np_random.integers(self.action_space.n, size=OPENING_MOVES):
            self._move(column)
        self.agent = self.game.agents[options["seat"] if options else self.np_random.integers(2)]
        return self._let_opponent_move(), {}

    def step(self, action):
        self._move(action)
        board = self._let_opponent_move()
        return board, self.game.rewards[self.agent], self.game.terminations[self.agent], False, {}

    def action_masks(self) -> np.ndarray:
        return self.seen["action_mask"]

    def _move(self, column: int) -> None:
        self.moves.append(int(column))
        self.game.step(int(column))

    def _let_opponent_move(self) -> np.ndarray:
        """Return the board as the player then sees it."""
        if self.game.agent_selection != self.agent and not self.game.terminations[self.agent]:
            seen = self.game.observe(self.game.agent_selection)
            self._move(self.opponent(seen["observation"], seen["action_mask"]))
        self.seen = self.game.observe(self.agent)
        return self.seen["observation"]


def play(player: Player, opponent: Player, seat: int, seed: int) -> tuple[int, tuple[int, ...]]:
    """Play one game from the opening of this seed, and return the player's reward and all moves."""
    game = ConnectFour(opponent)
    board, _ = game.reset(seed=seed, options={"seat": seat})
    while True:
        board, reward, is_over, _, _ = game.step(player(board, game.action_masks()))
        if is_over:
            return reward, tuple(game.moves)
