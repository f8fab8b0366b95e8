"""The built-in games, the config schemas of their items, and the key that identifies a game (``hex8_2p``)."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from ringraft.base.schema import (
    ID,
    INTEGER_MAX,
    Anything,
    Array,
    Choice,
    Field,
    Integer,
    Map,
    Nullable,
    Number,
    Object,
    String,
    nearest,
    shown,
)
from ringraft.training import openspiel
from ringraft.worker.task import ArgumentError

GAMES_MAX: Final = 5000
"""Maximum games in one item, so that its seeds and winners fit in a result."""
SIMULATIONS_MAX: Final = 100_000
SIMULATIONS: Final = 32
"""Default MCTS simulations per move in evaluation games."""


@dataclass(frozen=True, slots=True)
class Board:
    """A game and its number of players."""

    name: str
    players: int
    game: str
    """The name of the game with its parameters, as OpenSpiel loads it."""
    suffix: str = ""
    """The parameters that differ from their defaults, such as ``.board_size-9``."""

    @property
    def variant(self) -> str:
        """The game variant that a model is trained for."""
        return self.name + self.suffix

    @property
    def config(self) -> str:
        """The name of the game with its parameters and player count, such as ``hex8_2p``.

        Scheduling, ratings, files and models are all grouped by this key.
        """
        return f"{self.variant}_{self.players}p"


BOARDS: Final = {
    "hex5": Board("hex5", 2, "hex(board_size=5)"),
    "hex8": Board("hex8", 2, "hex(board_size=8)"),
    "hex11": Board("hex11", 2, "hex(board_size=11)"),
    "connect_four": Board("connect_four", 2, "connect_four"),
    "maedn3": Board("maedn3", 3, "maedn(players=3)"),
    "maedn4": Board("maedn4", 4, "maedn(players=4)"),
}

FEATURES: Final = (
    "own_threes", "own_twos", "own_ones", "their_threes", "their_twos", "their_ones", "own_centre", "their_centre",
)  # fmt: skip
"""Inputs of the built-in Connect Four evaluation: open lines by number of pieces, and pieces in the centre column."""

PLAYERS_DEFAULT: Final = 2
FILES_MAX: Final = 512
"""Maximum files in one training set, so that their hashes fit in a config."""
PARAMS_MAX: Final = 256
VARIANT_CHARS_MAX: Final = 60
"""A game's name with its parameters may be this long. In a longer name, a hash replaces the parameters."""
BOARD: Final = Field(
    ID, "A built-in or a registered game; `GET /games` lists them.", required=True, refers=True,
    always_valid=Choice(tuple(dict.fromkeys((*BOARDS, *openspiel.playable())))),
)  # fmt: skip
PLAYERS: Final = Field(
    Integer(2, openspiel.PLAYERS_MAX), "The number of players; the game's default when left out.", refers=True
)
PARAMS: Final = Field(Map(Anything(), PARAMS_MAX), "Overrides of the game's default parameters.", refers=True)
CONTENT: Final = String(64, 64, "^[0-9a-f]{64}$", "a file's whole SHA-256, as `ringraft data put FILE` prints it")
"""A file, by the SHA-256 of its content."""
AGENT: Final = String(80, 1, "^(random|mcts-[1-9][0-9]{0,5}|[0-9a-f]{64}(@[1-9][0-9]{0,5})?)$")
"""An agent of a built-in game: ``random``, ``mcts-64`` (MCTS with rollouts), or a model with its simulations."""
ANY_AGENT: Final = String(80, 1, "^[A-Za-z0-9][A-Za-z0-9._-]*(@[1-9][0-9]{0,5})?$")
"""An agent of any game: a model, or one of the game's named agents."""

ARGUMENTS: Final = Object(
    {
        "board_type": BOARD,
        "num_players": PLAYERS,
        "params": PARAMS,
        "model": Field(Nullable(CONTENT), "the network that guides the search; without one, random rollouts"),
        "num_games": Field(Integer(1, GAMES_MAX), "games to play"),
        "seed": Field(Integer(0, INTEGER_MAX), "random seed of the games; derived from the work_id when left out"),
        "simulations": Field(Integer(1, SIMULATIONS_MAX), "tree search simulations per move"),
        "uct_c": Field(Number(0, 100, above=True), "the search's exploration constant"),
        "temperature_moves": Field(
            Integer(0, 10_000),
            "number of opening moves sampled by visit count; later moves take the most visited action",
        ),
    }
)
"""The config of a ``selfplay`` item."""

SPRT_FIELDS: Final[Mapping[str, Field]] = {
    "num_games": Field(
        Integer(1, GAMES_MAX),
        "Maximum games against one opponent. When left out, as many as alpha and beta need, from 400 to 10,000: "
        "1,300 for the default test with two players.",
    ),
    "games_per_round": Field(Integer(1, GAMES_MAX), "Games per opponent in each round; 40 when left out."),
    "games_per_item": Field(Integer(1, GAMES_MAX), "Games per work item; 20 when left out.", refers=True),
    "simulations": Field(
        Integer(1, SIMULATIONS_MAX),
        "Simulations per move for a model not written as MODEL@SIMULATIONS; 32 when left out.",
    ),
    "elo0": Field(Number(-1000, 1000), "Elo difference of the null hypothesis; 0 when left out.", refers=True),
    "elo1": Field(Number(-1000, 1000), "Elo difference of the alternative hypothesis; 50 when left out.", refers=True),
    "alpha": Field(Number(0.001, 0.4), "The test's false positive rate; 0.05 when left out."),
    "beta": Field(Number(0.001, 0.4), "The test's false negative rate; 0.05 when left out."),
}
"""The parameters of a candidate's sequential probability ratio test."""

TRAINING: Final = Object(
    {
        "board_type": BOARD,
        "num_players": PLAYERS,
        "params": PARAMS,
        "files": Field(Array(CONTENT, FILES_MAX, 1), "the self-play files to train on; the newest when left out"),
        "model": Field(Nullable(CONTENT), "the model to continue from; without one, a new network"),
        "epochs": Field(Integer(1, 1000), "passes over the training set"),
        "batch": Field(Integer(1, 65_536), "batch size"),
        "learning_rate": Field(Number(0, 1, above=True), "Adam's learning rate"),
        "engine": Field(Choice(("auto", "numpy")), "auto: PyTorch on a worker that has it; numpy: always NumPy"),
        "hidden": Field(Array(Integer(1, 4096), 2, 2), "sizes of a new network's two hidden layers"),
        "positions_max": Field(
            Integer(1, 10_000_000), "train on at most this many positions, taken from the last of `files`"
        ),
        "seed": Field(Integer(0, INTEGER_MAX), "random seed of the training; derived from the work_id when left out"),
        "judge": Field(
            Nullable(Object(SPRT_FIELDS)),
            "test the new model against the best one, and promote it if it passes; "
            "null disables the test; when left out, only a campaign's models are tested",
        ),
    }
)
"""The config of a ``training`` item."""

EVALUATION: Final = Object(
    {
        "board_type": BOARD,
        "num_players": PLAYERS,
        "params": PARAMS,
        "candidate": Field(AGENT, "the agent to evaluate; the newest model when left out"),
        "opponent": Field(AGENT, "the candidate's opponent; the best model when left out"),
        "num_games": Field(Integer(1, GAMES_MAX), "games to play; seats alternate"),
        "first_game": Field(
            Integer(0, INTEGER_MAX), "index of this item's first game, if a match is split over several items"
        ),
        "simulations": Field(
            Integer(1, SIMULATIONS_MAX), "simulations per move for a model not written as MODEL@SIMULATIONS"
        ),
        "uct_c": Field(Number(0, 100, above=True), "the search's exploration constant"),
        "opening_moves": Field(Integer(0, 100), "random moves at the start of each game, so that games differ"),
        "seed": Field(Integer(0, INTEGER_MAX), "random seed of the games; derived from the work_id when left out"),
    }
)
"""The config of an ``evaluation`` item: one candidate against one opponent."""

MATCH: Final = Object(
    {
        "board_type": BOARD,
        "num_players": PLAYERS,
        "params": PARAMS,
        "seats": Field(
            Array(AGENT, openspiel.PLAYERS_MAX, 2), "one agent per seat; left out: a round robin of the newest models"
        ),
        "match": Field(Integer(0, INTEGER_MAX), "number of the match, which seeds its randomness"),
        "simulations": Field(
            Integer(1, SIMULATIONS_MAX), "simulations per move for a model not written as MODEL@SIMULATIONS"
        ),
        "uct_c": Field(Number(0, 100, above=True), "the search's exploration constant"),
        "opening_moves": Field(Integer(0, 100), "random moves at the start of each game, so that games differ"),
        "seed": Field(
            Integer(0, INTEGER_MAX), "random seed, combined with `match`; derived from the work_id when left out"
        ),
    }
)
"""The config of a ``tournament`` item: one match."""


def is_built_in(name: str) -> bool:
    """Return True if ``name`` is a built-in game, which any worker with the ``selfplay`` extra can play."""
    return name in BOARDS or isinstance(openspiel.catalog().get(name), openspiel.Playable)


def class_key(config: Mapping[str, Any], *, is_registered: bool = False) -> str:
    """Return the key of the game and player count in an item's config, such as ``hex8_2p``. Empty without a game.

    The parameters of an OpenSpiel game change its rules and are part of the key. Those of a registered game are not.
    """
    name, players, params = config.get("board_type"), config.get("num_players"), config.get("params")
    if type(name) is not str or type(players) not in (int, type(None)):
        return ""
    if not is_registered and is_built_in(name):
        found = board(name, players, params if isinstance(params, Mapping) else None)
        if isinstance(found, Board):
            return found.config
    players = config.get("num_players", PLAYERS_DEFAULT)
    return f"{name}_{players}p" if type(players) is int and _is_id(name) and 0 <= players <= 999 else ""


_is_id = ID.predicate()


def players_of(key: str) -> int:
    """Return the number of players in a game's key, such as 3 for ``hex8_3p``. The default is two."""
    found = re.search(r"_([2-9]|[1-9][0-9]{1,2})p\Z", key)
    return int(found[1]) if found else PLAYERS_DEFAULT


def board(board_type: str, num_players: int | None, params: Mapping[str, Any] | None = None) -> Board | str:
    """Return the built-in game, or an error message."""
    known = BOARDS.get(board_type)
    if known is not None and num_players not in (None, known.players):
        return f"board_type {board_type} is for {known.players} players, not {num_players}"
    if known is not None and not params:
        return known
    game = openspiel.catalog().get(board_type)
    if game is None and known is not None:
        return f"params: board_type {board_type} has no parameters; use board_type {known.game.partition('(')[0]}"
    if game is None:
        near = nearest(board_type.lower(), [*BOARDS, *openspiel.playable()])
        return f"board_type {shown(board_type)} is not a built-in game" + (f"; did you mean {near!r}?" if near else "")
    if isinstance(game, str):
        return f"board_type {board_type}: the built-in search cannot play this OpenSpiel game, because {game}"
    players = game.players[0] if num_players is None else num_players
    if players not in game.players:
        return f"board_type {board_type} is for {' or '.join(map(str, game.players))} players, not {players}"
    fault = next(filter(None, (_param_fault(board_type, game, *each) for each in (params or {}).items())), None)
    return fault or _variant(board_type, game, players, params or {})


def _param_fault(board_type: str, game: openspiel.Playable, name: str, value: Any) -> str | None:
    if name not in game.params:
        near = nearest(name, game.params)
        hint = f"did you mean {near!r}?" if near else f"it has {', '.join(game.params) or 'none'}"
        return f"params: {board_type} has no parameter {shown(name)}; {hint}"
    default = game.params[name]
    if type(value) is not type(default) and (type(default), type(value)) != (float, int):
        return f"params.{name} is {shown(value)}; give a value of the type of its default, {default!r}"
    if isinstance(value, str) and not set(value).isdisjoint("(),="):
        return f"params.{name} is {shown(value)}; OpenSpiel does not allow ( ) , or = in a parameter"
    return None


def _variant(board_type: str, game: openspiel.Playable, players: int, params: Mapping[str, Any]) -> Board:
    typed = {name: type(game.params[name])(value) for name, value in sorted(params.items())}
    changed = {name: value for name, value in typed.items() if value != game.params[name]}
    if not changed and board_type == "maedn" and f"maedn{players}" in BOARDS:
        return BOARDS[f"maedn{players}"]
    suffix = "".join(f".{name}-{value}" for name, value in changed.items())
    if len(board_type + suffix) > VARIANT_CHARS_MAX or not _is_id(board_type + suffix):
        suffix = "." + hashlib.sha256(suffix.encode("utf-8", "replace")).hexdigest()[:12]
    fields = changed | ({openspiel.PLAYERS_PARAMETER: players} if game.takes_players else {})
    listed = ",".join(f"{name}={value}" for name, value in fields.items())
    return Board(board_type, players, f"{board_type}({listed})" if listed else board_type, suffix)


def board_of(config: Mapping[str, Any]) -> Board:
    """Return the built-in game that an item's validated config names. Raises ArgumentError."""
    found = board(config["board_type"], config.get("num_players"), config.get("params"))
    if isinstance(found, str):
        raise ArgumentError(found)
    return found
