"""Simulated games in which the score between any two models is known, and in most of which Elo does not add up."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple

from ringraft.training.ratings.statistics import ELO_SCALE, elo_of, expected_score

BONUS_KEPT: Final = 0.6
"""The share of a bonus against a model that is left against that model's parent."""
BLUNDER_ELO: Final = 400.0
"""Where games are drawn unless one side blunders, a player of this skill blunders in half of its games."""


class Player(NamedTuple):
    skill: float
    """In Elo."""
    depth: int | None = None
    """The number of a model's ancestors. None for a fixed agent."""


@dataclass(frozen=True, slots=True)
class World:
    gain: float = 0.0
    """The skill that a training adds to the model that it starts from."""
    gains_until: int | None = None
    """The last generation that gains."""
    bonus: float = 0.0
    """The Elo that a model has against its parent, beyond its skill."""
    luck: float = 0.0
    """The share of games that chance decides."""
    has_blunders: bool = False
    """A game is drawn unless exactly one side blunders, as in tic-tac-toe."""
    players: int = 2
    has_gate: bool = True

    def train(self, parent: Player, generation: int) -> Player:
        is_gaining = self.gains_until is None or generation <= self.gains_until
        return Player(parent.skill + self.gain * is_gaining, (parent.depth or 0) + 1)

    def has_no_gain(self, generation: int) -> bool:
        """Return whether a "Yes" at this generation is false: no skill was gained in the newer half of the run."""
        return self.gain <= 0 or (self.gains_until is not None and generation >= 2 * self.gains_until)

    def chances(self, player: Player, opponent: Player) -> tuple[float, float, float]:
        """Return the chances of a win, a draw and a loss, with one seat against all others."""
        if self.has_blunders:
            blunders, gets_blunder = (
                1 / (1 + 10 ** ((side.skill - BLUNDER_ELO) / ELO_SCALE)) for side in (player, opponent)
            )
            win, loss = gets_blunder * (1 - blunders), blunders * (1 - gets_blunder)
            return win, 1 - win - loss, loss
        win = (1 - self.luck) * expected_score(self._lead(player, opponent), self.players) + self.luck / self.players
        return win, 0.0, 1 - win

    def true_elo(self, player: Player, opponent: Player) -> float:
        """Return the Elo that an endless match would show."""
        if not (self.luck or self.has_blunders):
            return self._lead(player, opponent)  # ``elo_of`` would clamp it.
        win, draw, _ = self.chances(player, opponent)
        return elo_of(win + draw / self.players, self.players)

    def _lead(self, player: Player, opponent: Player) -> float:
        return player.skill - opponent.skill + self._bonus(player, opponent) - self._bonus(opponent, player)

    def _bonus(self, player: Player, opponent: Player) -> float:
        if player.depth is None or opponent.depth is None or player.depth <= opponent.depth:
            return 0.0
        return self.bonus * BONUS_KEPT ** (player.depth - opponent.depth - 1)


WORLDS: Final = {
    "Elo holds, fast": World(gain=30),
    "Elo holds, slow": World(gain=12, has_gate=False),
    "four players": World(gain=30, players=4),
    "luck": World(gain=30, luck=0.2),
    "bonus": World(gain=12, bonus=80),
    "draws": World(gain=30, has_blunders=True, has_gate=False),
    "no gain": World(),
    "bonus alone": World(bonus=80),
    "bonus after the gain": World(gain=30, gains_until=20, bonus=80),
    "forgetting": World(gain=-2, bonus=80, has_gate=False),
}
