"""The config schemas of the built-in games' items: the fields that all games share, and the search's and trainer's."""

from __future__ import annotations

from typing import Final

from ringraft.base.schema import INTEGER_MAX, Array, Choice, Field, Integer, Number, Object, String
from ringraft.games.arguments import PLAYERS_MAX, SIMULATIONS_MAX, STAGES

TUNED_GAME: Final = "connect_four"
FEATURES: Final = (
    "own_threes", "own_twos", "own_ones", "their_threes", "their_twos", "their_ones", "own_centre", "their_centre",
)  # fmt: skip
"""Inputs of the built-in Connect Four evaluation: open lines by number of pieces, and pieces in the centre column."""
AGENT: Final = String(80, 1, "^(random|mcts-[1-9][0-9]{0,5}|[0-9a-f]{64}(@[1-9][0-9]{0,5})?)$")
"""An agent of a built-in game: ``random``, ``mcts-64`` (MCTS with rollouts), or a model with its simulations."""
_EXPLORATION: Final = Field(Number(0, 100, above=True), "the search's exploration constant")
_MATCH_FIELDS: Final = {
    "simulations": Field(Integer(1, SIMULATIONS_MAX), "simulations per move for a model without @SIMULATIONS"),
    "uct_c": _EXPLORATION,
    "opening_moves": Field(
        Integer(0, 100), "random moves at the start of each game; when left out, enough for 10,000 openings"
    ),
}

ARGUMENTS: Final = Object(
    {
        **STAGES["selfplay"].fields,
        "simulations": Field(Integer(1, SIMULATIONS_MAX), "tree search simulations per move"),
        "uct_c": _EXPLORATION,
        "temperature_moves": Field(
            Integer(0, 10_000),
            "number of opening moves sampled by visit count; later moves take the most visited action",
        ),
    }
)
"""The config of a ``selfplay`` item."""

TRAINING: Final = Object(
    {
        **STAGES["training"].fields,
        "epochs": Field(Integer(1, 1000), "passes over the training set"),
        "batch": Field(Integer(1, 65_536), "batch size"),
        "learning_rate": Field(Number(0, 1, above=True), "Adam's learning rate"),
        "engine": Field(Choice(("auto", "numpy")), "auto: PyTorch on a worker that has it; numpy: always NumPy"),
        "hidden": Field(Array(Integer(1, 4096), 2, 2), "sizes of a new network's two hidden layers"),
        "positions_max": Field(
            Integer(1, 10_000_000), "train on at most this many positions, taken from the last of `files`"
        ),
    }
)
"""The config of a ``training`` item."""

EVALUATION: Final = Object(
    {**STAGES["evaluation"].fields, "candidate": Field(AGENT), "opponent": Field(AGENT), **_MATCH_FIELDS}
)
"""The config of an ``evaluation`` item: one candidate against one opponent."""

MATCH: Final = Object({**STAGES["tournament"].fields, "seats": Field(Array(AGENT, PLAYERS_MAX, 2)), **_MATCH_FIELDS})
"""The config of a ``tournament`` item: one match."""

FITNESS: Final = Object(
    {
        "board_type": Field(Choice((TUNED_GAME,)), "the game"),
        "num_players": Field(Integer(2, 2), "the number of players"),
        "weights": Field(Array(Number(-float(INTEGER_MAX)), len(FEATURES), len(FEATURES)), required=True),
        **{name: STAGES["cmaes"].fields[name] for name in ("num_games", "candidate", "seed")},
    }
)
"""The config of a ``cmaes`` item: one candidate of one generation."""
