"""The stages of a game as work types: their arguments, and the functions that run them for built-in games."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from ringraft.base.schema import Array, Field, Number, Object
from ringraft.training import boards, openspiel
from ringraft.training.boards import ANY_AGENT, BOARD, PARAMS, PLAYERS
from ringraft.training.planners import cmaes


@dataclass(frozen=True, slots=True)
class Stage:
    """The entry point and config schemas of one work type of a game."""

    entry_point: str
    """The function that runs the work type for a built-in game."""
    arguments: Object
    """The config schema for a built-in game."""
    bundle_arguments: Object
    """The config schema for a registered game."""
    inputs: tuple[str, ...]
    """The config fields that name input files."""


def _stage(entry_point: str, arguments: Object, inputs: tuple[str, ...], *shared: str, **own: Field) -> Stage:
    common = {"board_type": BOARD, "num_players": PLAYERS, "params": PARAMS}
    fields = common | {name: arguments.fields[name] for name in ("seed", *shared)} | own
    return Stage(f"ringraft.training.{entry_point}", arguments, Object(fields), inputs)


STAGES: Final = {
    "selfplay": _stage("builtin.selfplay:run", boards.ARGUMENTS, ("model",), "model", "num_games"),
    "training": _stage("builtin.trainer:run", boards.TRAINING, ("model", "files"), "model", "files", "judge"),
    "evaluation": _stage(
        "builtin.evaluation:run", boards.EVALUATION, ("candidate", "opponent"), "num_games", "first_game",
        candidate=Field(ANY_AGENT), opponent=Field(ANY_AGENT),
    ),
    "tournament": _stage(
        "builtin.evaluation:run_match", boards.MATCH, ("seats",), "match",
        seats=Field(Array(ANY_AGENT, openspiel.PLAYERS_MAX, 2)),
    ),
    "cmaes": _stage(
        "planners.cmaes:run", cmaes.ARGUMENTS, (), "num_games", "candidate",
        weights=Field(Array(Number(-1e300, 1e300), 4096, 1), required=True),
    ),
}  # fmt: skip
"""The stages by work type."""
