"""The catalog of OpenSpiel's games: which ones the built-in search can play, and with which players and parameters.

Voters validate requests without having OpenSpiel installed, so the catalog is stored in ``openspiel.json``. ``python -m
ringraft.training.builtin.openspiel`` regenerates that file from the installed OpenSpiel.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any, Final

from ringraft.games.arguments import PLAYERS_MAX

CATALOG: Final = Path(__file__).with_suffix(".json")
PLAYERS_PARAMETER: Final = "players"


@dataclass(frozen=True, slots=True)
class Playable:
    """A game that the built-in search can play."""

    players: tuple[int, ...]
    """The supported numbers of players. The first is the default."""
    params: Mapping[str, bool | int | float | str]
    """OpenSpiel's parameters with their defaults, without the number of players."""
    takes_players: bool


@cache
def catalog() -> Mapping[str, Playable | str]:
    """Return every game by name. For a game that the built-in search cannot play, the value is the reason."""
    return {
        name: entry
        if isinstance(entry, str)
        else Playable(tuple(entry["players"]), entry["params"], entry["takes_players"])
        for name, entry in json.loads(CATALOG.read_text("utf-8")).items()
    }


def playable() -> dict[str, Playable]:
    """The games that the built-in search can play."""
    return {name: game for name, game in catalog().items() if isinstance(game, Playable)}


def build_catalog() -> dict[str, Any]:
    """Build the catalog from the installed OpenSpiel."""
    import pyspiel

    games = sorted(pyspiel.registered_games(), key=lambda game: game.short_name)
    return {game.short_name: _why_unplayable(pyspiel.GameType, game) or _catalog_entry(pyspiel, game) for game in games}


def _why_unplayable(kinds: Any, game: Any) -> str | None:
    reasons = (
        (not game.default_loadable, "it needs another game or a file to load"),
        (game.max_num_players < 2, "it is for one player"),
        (game.dynamics != kinds.Dynamics.SEQUENTIAL, "its players do not move in turns"),
        (game.information != kinds.Information.PERFECT_INFORMATION, "it has hidden information"),
        (game.reward_model != kinds.RewardModel.TERMINAL, "it has rewards before its end"),
        (game.chance_mode == kinds.ChanceMode.SAMPLED_STOCHASTIC, "it does not list its chance outcomes"),
        (not game.provides_observation_tensor, "it has no observation tensor for a network"),
    )
    return next((why for applies, why in reasons if applies), None)


def _catalog_entry(pyspiel: Any, game: Any) -> dict[str, Any]:
    params = dict(sorted(game.parameter_specification.items()))
    takes_players = params.pop(PLAYERS_PARAMETER, None) is not None
    default = pyspiel.load_game(game.short_name).num_players()
    counts = range(max(2, game.min_num_players), min(game.max_num_players, PLAYERS_MAX) + 1) if takes_players else ()
    others = [count for count in counts if count != default and _loads(pyspiel, game.short_name, count)]
    return {"players": [default, *others], "params": params, "takes_players": takes_players}


def _loads(pyspiel: Any, name: str, players: int) -> bool:
    try:
        pyspiel.load_game(name, {PLAYERS_PARAMETER: players}).new_initial_state()
    except pyspiel.SpielError:
        return False
    return True


if __name__ == "__main__":
    rows = (f"  {json.dumps(name)}: {json.dumps(entry)}" for name, entry in build_catalog().items())
    CATALOG.write_text("{\n" + ",\n".join(rows) + "\n}\n", "utf-8")
