"""Resolves a game's name to its description. It is the only module that imports the built-in games.

A game is built in, registered from a game.yaml, or declared in ``worker.executors``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import lru_cache
from typing import Any, Final

from ringraft.base.schema import Checker, Choice, nearest, shown
from ringraft.games.arguments import GAME_FIELDS, REGISTERED_STAGES
from ringraft.games.description import PLAYERS_DEFAULT, Description, Params, Tuning, why_fixed
from ringraft.training.builtin import games

BUNDLE, EXECUTOR, BUILT_IN = "bundle", "executor", games.SOURCE
"""The values of ``source``. The config of a built-in game's plan has no ``source``."""
GAMES: Final = games.GAMES
FUNCTIONS: Final = games.FUNCTIONS
RESERVED: Final = games.RESERVED
UNPLAYABLE: Final = games.UNPLAYABLE
why_invalid: Final = games.why_invalid
TOURNAMENT_GAME, TUNED_GAME = games.TOURNAMENT_GAME, games.TUNED_GAME
"""The games of a tournament and of a CMA-ES search that name none."""
AGENT: Final = games.AGENT
BOARD: Final = replace(GAME_FIELDS["board_type"], always_valid=Choice(tuple(GAMES)))
"""The ``board_type`` of a request."""
ARGUMENTS: Final = {work_type: Checker(schema) for work_type, schema in REGISTERED_STAGES.items()}
"""The config schemas of a registered game's items."""
GAME_REMOVED: Final = "game {} was removed: run 'ringraft game add DIR' and start again"
_MODEL: Final = re.compile(r"[0-9a-f]{64}")


def of_item(item: Mapping[str, Any]) -> Description:
    """The game of a stage's item, in the API's format."""
    return named(item["config"].get("board_type"), BUNDLE if item.get("game") else None)


def of_plan(config: Mapping[str, Any], default: str | None = None) -> Description:
    """The game in the config of a plan's item."""
    return named(config.get("board_type", default), config.get("source"))


def named(name: object, source: object = None) -> Description:
    """The game ``name`` from ``source``; without one, the built-in game if there is one. Both are untrusted."""
    name = name if type(name) is str else ""
    if source == BUNDLE:
        return registered(name)
    return GAMES[name] if source is None and name in GAMES else _declared(name)


def registered(
    name: str, agents: tuple[str, ...] = (), players: tuple[int, ...] = (), stages: tuple[str, ...] = (),
    params: Params | None = None, weights: tuple[float, ...] = (), *, gate: bool = True,
    match_params: tuple[str, ...] | None = None, fixed_params: frozenset[str] = frozenset(),
) -> Description:  # fmt: skip
    """A game from a game.yaml. An item or a plan gives only the name; the cluster knows the rest."""
    known = params or {}

    def params_faults(_players: int | None, given: Params) -> list[str]:
        unknown = [each for each in given if each not in known]
        otherwise = "declare it under params in game.yaml"
        faults = [f"{name} has no parameter {shown(each)}; {hint(each, known, otherwise)}" for each in unknown]
        return faults + [why_fixed(name, each) for each in given if each in fixed_params]

    return Description(
        name,
        BUNDLE,
        players,
        stages,
        ARGUMENTS,
        agents,
        is_agent=lambda agent: agent in agents or _MODEL.fullmatch(agent) is not None,
        params=known,
        fixed_params=fixed_params,
        match_params=match_params,
        params_faults=params_faults,
        options=(),
        items_take_best=True,
        gate=gate,
        item_fields={"num_players": players[0]} if players and players[0] != PLAYERS_DEFAULT else {},
        plan_fields={"source": BUNDLE, **({"num_players": players[0], "baselines": list(agents)} if players else {})},
        tuning=Tuning(weights),
    )


@lru_cache(maxsize=256)
def _declared(name: str) -> Description:
    game = Description(name, EXECUTOR, plan_fields={"source": EXECUTOR})
    # An item does not say whether a worker's own executor will run it, so both games of a name have the same variants.
    return replace(game, variant_name=GAMES[name].variant_name) if name in GAMES else game


def hint(name: str, known: Iterable[str], otherwise: str) -> str:
    """Suggest the known name that is nearest to a wrong one."""
    near = nearest(name, known)
    return f"did you mean {near!r}?" if near else otherwise
