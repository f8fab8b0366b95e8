"""The configs and results of a game's items. ``games/arguments.py`` has the configs' bounds and help texts."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from ringraft.payloads.base import Payload


class GameConfig(Payload, frozen=True):
    """What the items of all stages have in common. Plans and requests name their game with the same fields."""

    board_type: str = ""
    num_players: int | None = None
    params: Mapping[str, Any] = {}
    """Overrides of the game's own parameters."""
    seed: int | None = None
    num_games: int | None = None
    """A training has none."""


class ModelConfig(GameConfig, frozen=True):
    """The config of an item that is given a model, and perhaps an opponent from a league."""

    model: str | None = None
    opponent: str | None = None


class SelfplayConfig(ModelConfig, frozen=True):
    simulations: int | None = None


class TrainingConfig(ModelConfig, frozen=True):
    """The worker adds the fields after ``judge``."""

    files: Sequence[str] | None = None
    judge: Mapping[str, Any] | None = None
    """The settings of the gauntlet that tests the new model."""
    state: str | None = None
    """The directory of the trainer's state."""
    files_missing: Sequence[str] = ()
    is_default_window: bool = False


class MatchConfig(GameConfig, frozen=True):
    """An ``evaluation`` has a candidate and an opponent. A ``tournament`` item is one game, with ``seats``."""

    candidate: str | None = None
    opponent: str | None = None
    first_game: int | None = None
    seats: Sequence[str] = ()
    match: int | None = None
    """The number of a tournament's game."""
    simulations: int | None = None
    is_tuning: bool = False
    uct_c: float | None = None
    opening_moves: int | None = None
    """Only the built-in games have this and ``uct_c``."""


class FitnessConfig(GameConfig, frozen=True):
    """The config of a ``cmaes`` item."""

    candidate: int = 0
    weights: Sequence[float] = ()
    options: Mapping[str, Any] = {}


class SelfplayResult(Payload, frozen=True):
    games: object = None
    rows: object = None
    seed: object = None
    sha256: object = None
    """The only file to train on. Without it, all artifacts are."""


class TrainingResult(Payload, frozen=True):
    model: object = None
    """Null, and not absent, after too little new data."""
    model_name: object = None
    from_model: object = None
    files_missing: object = None
    window_share: object = None


class MatchResult(Payload, frozen=True):
    """The counts are the candidate's. One game reports each seat's ``points`` instead."""

    candidate: object = None
    opponent: object = None
    games: object = None
    wins: object = None
    draws: object = None
    losses: object = None
    shared: object = None
    void: object = None
    distinct: object = None
    pairs: object = None
    points: object = None
    point_sums: object = None
    faults: object = None
    signatures: object = None


class FitnessResult(Payload, frozen=True):
    candidate: object = None
    fitness: object = None
