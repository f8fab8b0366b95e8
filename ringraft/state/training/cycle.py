"""The rule by which every loop plays, trains and ends. Its numbers are the user's settings.

A claim asks it for an endless loop (``campaigns``), and a step for a loop with an end (``training/planners/rounds``).
"""

from __future__ import annotations

from typing import NamedTuple


class Cycle(NamedTuple):
    """Where a loop stands, and what it should start."""

    games_per_training: int
    new_games: int
    """The finished games that no training has taken."""
    playing_games: int = 0
    lead_games: int = 0
    """No self-play starts while this many games are new or being played. 0 is no limit."""
    is_training: bool = False
    gates: int = 0
    """The models that are being judged."""
    gates_max: int = 1
    trainings_left: int | None = None
    """The stopping rule: the generations whose training has not begun. None for an endless loop."""
    is_in_lockstep: bool = False
    """Whether self-play waits during each training and gate, as with ``play_ahead=false`` or ``max_lag=0``."""
    has_aging_games: bool = False
    """Whether games are being played that would exceed ``max_lag`` in any training but the next, which awaits them."""
    awaits_first_model: bool = False
    """Whether games would be played without a model. More than one training's would crowd out the better ones."""

    @property
    def games_wanted(self) -> int | None:
        """The games that may start now; None if there is no limit."""
        if self.trainings_left == 0:
            return 0
        if self.is_in_lockstep or self.awaits_first_model:
            # A training or a gate is about to replace the model that would play.
            if self.is_training or self.gates:
                return 0
            return max(0, self.games_per_training - self.new_games - self.playing_games)
        if not self.lead_games:
            return None
        # With a smaller lead, the training would wait for self-play and self-play for the training.
        lead_games = max(self.lead_games, self.games_per_training)
        return max(0, lead_games - self.new_games - self.playing_games)

    @property
    def lacks_games(self) -> bool:
        return self.new_games < self.games_per_training

    @property
    def waits_for_gate(self) -> bool:
        return self.gates >= self.gates_max

    @property
    def is_training_due(self) -> bool:
        if self.trainings_left == 0 or self.is_training:
            return False
        return not (self.lacks_games or self.waits_for_gate or self.has_aging_games)

    @property
    def is_over(self) -> bool:
        return self.trainings_left == 0 and not self.is_training and not self.gates

    def with_training(self) -> Cycle:
        """Return the cycle after the start of the training that is due."""
        trainings_left = None if self.trainings_left is None else self.trainings_left - 1
        return self._replace(new_games=0, is_training=True, trainings_left=trainings_left)
