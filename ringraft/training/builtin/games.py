"""Describes the built-in games for the catalog. Voters import this module, so it needs no extra."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple

from ringraft.base.schema import Checker, Object
from ringraft.games.arguments import SIMULATIONS
from ringraft.games.description import Description, Params, Tuning
from ringraft.games.loop_settings import EPOCHS, FIRST_SIMULATIONS, PLAY_SIMULATIONS
from ringraft.state.training.games import OPEN_SPIEL
from ringraft.training.builtin import arguments, openspiel
from ringraft.training.builtin.boards import BOARDS, Board, board

SOURCE: Final = "built_in"
TOURNAMENT_GAME, TUNED_GAME = "hex8", arguments.TUNED_GAME
AGENT: Final = arguments.AGENT
RESERVED: Final = (*BOARDS, "maedn")
"""Names that no other game can use, because existing clusters have models and ratings under them."""
UNPLAYABLE: Final = {name: why for name, why in openspiel.catalog().items() if isinstance(why, str)}
"""The games of OpenSpiel that the built-in search cannot play, with the reason."""
BASELINES: Final = ("random", "mcts-16", "mcts-64")
DEFAULTS: Final = {
    "selfplay": {"simulations": PLAY_SIMULATIONS, "first_simulations": FIRST_SIMULATIONS},
    "train": {"epochs": EPOCHS},
    "match": {"simulations": SIMULATIONS},
}
WEIGHT_MAX: Final = 100.0
_OFFERED: Final = (*RESERVED, *(OPEN_SPIEL + name for name in openspiel.playable()))


class Function(NamedTuple):
    """The function that runs one work type for the built-in games."""

    entry_point: str
    schema: Object
    games: tuple[str, ...] = _OFFERED
    """The games that a worker with the function offers."""


FUNCTIONS: Final = {
    "selfplay": Function(f"{__package__}.selfplay:run", arguments.ARGUMENTS),
    "training": Function(f"{__package__}.trainer:run", arguments.TRAINING),
    "evaluation": Function(f"{__package__}.evaluation:run", arguments.EVALUATION),
    "tournament": Function(f"{__package__}.evaluation:run_match", arguments.MATCH),
    "cmaes": Function(f"{__package__}.linear:run", arguments.FITNESS, (TUNED_GAME,)),
}
_ARGUMENTS: Final = {work_type: Checker(function.schema) for work_type, function in FUNCTIONS.items()}
_is_agent = Checker(AGENT).accepts


def why_invalid(name: str, players: int | None, params: Params) -> str | None:
    """Return why a game with fixed rules, such as hex8, cannot have these players and parameters. None for others."""
    found = board(name, players, params) if name in BOARDS else None
    return found if isinstance(found, str) else None


def _described(name: str, counts: tuple[int, ...], defaults: Params) -> Description:
    def variant_name(players: int | None, params: Params) -> str | None:
        found = board(name, players, params)
        return found.variant if isinstance(found, Board) else None

    def params_faults(players: int | None, params: Params) -> list[str]:
        found = board(name, players, params) if players in (None, *counts) else None
        return [found.removeprefix("params").lstrip(":. ")] if isinstance(found, str) else []

    return Description(
        name=name,
        source=SOURCE,
        players=counts,
        stages=("selfplay", "train", "match", *(("tune",) if name == TUNED_GAME else ())),
        arguments=_ARGUMENTS,
        agents=BASELINES,
        is_agent=_is_agent,
        params=defaults,
        match_params=(),
        params_faults=params_faults,
        defaults=DEFAULTS,
        loops_take_best=False,
        pairs_openings=True,
        tuning=Tuning(
            features=arguments.FEATURES,
            weight_max=WEIGHT_MAX,
            worst=0.0,
            seed_bits=53,
            fault=partial(_tuning_fault, name),
        ),
        extra="selfplay",
        variant_name=variant_name,
    )


def _tuning_fault(name: str, params: Params, weights: Sequence[float]) -> str | None:
    if name != TUNED_GAME or params:
        only = f"the only built-in game that can be tuned is {TUNED_GAME} without params"
        return f"board_type {name} has no tune stage: {only}"
    if len(weights) != len(arguments.FEATURES) or max(map(abs, weights)) > WEIGHT_MAX:
        return f"mean: the built-in player has {len(arguments.FEATURES)} weights, each within ±{WEIGHT_MAX:g}"
    return None


GAMES: Final = {
    **{name: _described(name, (each.players,), {}) for name, each in BOARDS.items()},
    **{name: _described(name, each.players, each.params) for name, each in openspiel.playable().items()},
}
