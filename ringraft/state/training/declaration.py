"""What the log keeps of a game.yaml, and the only code that knows its stored form. ``games.description`` extends it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

import msgpack

from ringraft.state.payloads import unpacked_map

STAGES_WITH_GAMES: Final = {"selfplay": "selfplay", "evaluation": "match"}
"""By work type, the stages that may declare ``parallel_games``."""
_STORED_NAMES: Final = {"loop_defaults": "loop"}
_ALWAYS_STORED: Final = ("players", "stages", "params", "weights")
"""Voters of earlier releases expect these. Any other field is left out if it has its default."""


@dataclass(frozen=True, kw_only=True)
class Declaration:
    players: tuple[int, ...] = ()
    """The allowed numbers of players, the default first. Empty allows any."""
    stages: tuple[str, ...] = ()
    params: Mapping[str, Any] = field(default_factory=dict)
    """The game's parameters with their defaults."""
    match_params: tuple[str, ...] | None = None
    """The parameters that change how a variant's matches are played. None if the match gets all and may use any."""
    match_placeholders: tuple[str, ...] = ()
    """Which of ``agents`` and ``first_game`` the match's command gets."""
    state_with_model: bool = False
    """Whether the train command gets a model beside its trainer's state."""
    play_params: tuple[str, ...] | None = None
    """The parameters that self-play uses. None if it gets all and may use any."""
    train_params: tuple[str, ...] | None = None
    """The same for training. Releases before 0.10 did not store it."""
    takes_simulations: bool = False
    """Whether game.yaml lets the players of a match be ``MODEL@SIMULATIONS``."""
    trainer_plays: bool = False
    """Whether the game has no self-play, because its trainer plays its own games."""
    opponent_types: tuple[str, ...] = ()
    """The work types whose stages take an opponent from a loop's league."""
    loop_defaults: Mapping[str, Any] = field(default_factory=dict)
    """The fields that a new loop gets if its request omits them."""
    boards: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    """The values of parameters on each of the game's boards. The first board is the default."""
    gate: bool = True
    """Whether a new model must beat the best one. Without a gate, every model that can play becomes the best."""
    weights: tuple[float, ...] | None = None
    """The vector that a search starts from, if the game has one."""
    parallel_games: Mapping[str, int] = field(default_factory=dict)
    """The games that ``selfplay`` and ``match`` play at once. A stage that does not say is left out."""
    item_games: Mapping[str, int] = field(default_factory=dict)
    """The games of a full item of those stages. It is stored, so that ``apply`` does not depend on the rule."""
    seats: int = 0
    """In a game for points or of one player, the players of one game. ``players`` then has the two sides of a round."""
    round_games: int = 1
    """The games that are really played for each round. Release 0.7 did not store it."""
    is_continuous: bool = False
    """Whether self-play runs until it is stopped."""
    stage_hashes: Mapping[str, str] = field(default_factory=dict)
    """By work type, a hash of all that its stage depends on. A stage that does not name its files is left out."""
    has_build: bool = False
    """Whether an agent can be compiled from an engine's source."""
    checks_bench_line: bool = False
    """Whether the bench in a commit's message is the signature of its build."""
    option_stages: tuple[str, ...] = ()
    """The stages whose commands get options."""

    def params_of(self, work_type: str) -> tuple[str, ...] | None:
        """Return the parameters that the stage of a work type uses. None if it may use any."""
        used = {"selfplay": self.play_params, "training": self.train_params, "evaluation": self.match_params}
        return used.get(work_type)

    @property
    def has_warm_match(self) -> bool:
        """Whether the match is a warm stage, which alone gets all parameters."""
        return "match" in self.stages and self.match_params is None

    def plays_in_batches(self, stage: str) -> bool:
        """Return whether the stage plays several games at once, so that a small item wastes its machine."""
        return self.parallel_games.get(stage, 1) > 1


def as_played(declaration: Declaration) -> Declaration:
    """Return a declaration with its matches as they are played. Release 0.7 stored them otherwise."""
    if declaration.seats and declaration.round_games == 1:
        declaration = replace(declaration, round_games=2 * declaration.seats)
    if "agents" not in declaration.match_placeholders:
        return declaration
    # Such a match runs its program once for each game.
    return replace(
        declaration,
        parallel_games={stage: games for stage, games in declaration.parallel_games.items() if stage != "match"},
        item_games={stage: games for stage, games in declaration.item_games.items() if stage != "match"},
    )


def encode(declaration: Declaration) -> bytes:
    """Return the stored form, which ``GameRecord.description`` holds."""
    stored = {}
    for name, default in vars(Declaration()).items():
        if name in _ALWAYS_STORED or getattr(declaration, name) != default:
            stored[_STORED_NAMES.get(name, name)] = getattr(declaration, name)
    packed: bytes = msgpack.packb(stored)
    return packed


def decode(packed: bytes) -> Declaration:
    """Return a stored declaration, without the fields of later releases. ``apply`` calls this, so it never raises."""
    stored = unpacked_map(packed)
    values: dict[str, Any] = {}
    for name, default in vars(Declaration()).items():
        value = stored.get(_STORED_NAMES.get(name, name), default)
        values[name] = tuple(value) if isinstance(value, list) else value
    return Declaration(**values)
