"""Parses and validates game.yaml: a game's name, players and stages. See docs/reference/game-yaml.md."""

from __future__ import annotations

import contextlib
import json
import math
import re
import sys
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from pathspec import GitIgnoreSpec

from ringraft.base import values as typed_values
from ringraft.base.as_typed import coerce, number
from ringraft.base.schema import (
    ID_CHARS_MAX,
    Anything,
    Array,
    Boolean,
    Checker,
    Fault,
    Field,
    Integer,
    Map,
    Number,
    Object,
    String,
    nearest,
    shown,
)
from ringraft.games import command as commands
from ringraft.games import document, functions, releases
from ringraft.games.arguments import ITEM_GAMES_MAX, OPPONENT_TYPES
from ringraft.games.document import VALUES_MAX, Plain, Value, is_null
from ringraft.games.functions import Function
from ringraft.games.item_sizes import BATCHES_PER_ITEM, item_games
from ringraft.games.loop_settings import SETTINGS, LoopSettings, fields_where
from ringraft.games.loop_traits import GameDefault
from ringraft.games.points import DEALS_MAX, HOW_TO, SIDES, Rounds
from ringraft.games.run_name import PLAYERS_DEFAULT
from ringraft.games.work_types import STAGE_NAMES
from ringraft.items.item_fields import (
    ATTEMPTS,
    ENGINE_GRACE_DEFAULT_S,
    GPU_NEED,
    GPUS_MAX,
    GRACE_DEFAULT_S,
    GRACE_S,
    REQUIREMENTS,
    TIMEOUT_S,
)
from ringraft.items.run_config import SECRETS_MAX, SETUP_FILES, VARIABLE
from ringraft.run_key import RunKey
from ringraft.state.model import ATTEMPTS_DEFAULT
from ringraft.state.training.declaration import Declaration
from ringraft.state.training.releases import FIRST_WITH_GAMES

FILE_NAME: Final = "game.yaml"
BYTES_MAX: Final = 65_536
"""Maximum size of game.yaml, which is sent in a request and parsed by the receiving node."""
NAME_CHARS_MAX: Final = 48
PLAYERS_MIN, PLAYERS_MAX = 2, 8
AGENT_DEFAULT: Final = "random"
AGENTS_MAX: Final = 64
AGENT_CHARS_MAX: Final = 80
BOARDS_MAX: Final = 32
BOARD_CHARS_MAX: Final = ID_CHARS_MAX - len("_2p")
"""Maximum length of ``GAME.BOARD``, so that the name of each of its variants is an id."""
FAULTS_MAX: Final = 50
"""Maximum number of validation errors that are reported together."""

NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]*")
NUMBER: Final = re.compile(r"[+-]?([0-9]{1,30}\.?[0-9]{0,30}|\.[0-9]{1,30})([eE][+-]?[0-9]{1,3})?")

WINDOW: Final = ("files", "files_dir", "files_list")
TOTALS: Final = ("total_games", "total_rows")
PATTERNS_MAX: Final = 64
REPORT_S_DEFAULT, REPORT_S_MAX = 60, 3600
SIMULATIONS: Final = {role: f"{role}_simulations" for role in ("candidate", "opponent", "agents")}
"""For each placeholder of a match's players, the one that has their search budgets."""
OPTIONS: Final = {role: f"{role}_options" for role in SIMULATIONS}
"""The same for the options of their builds."""
CLOCK_SCALE: Final = "clock_scale"
AGENT_NAMES: Final = {role: f"{role}_name" for role in ("candidate", "opponent")}
OF_BUILDS: Final = (*OPTIONS.values(), CLOCK_SCALE, *AGENT_NAMES.values())
_OF_OTHER_SEATS: Final = frozenset(
    name for role in ("opponent", "agents") for name in (role, SIMULATIONS[role], OPTIONS[role])
) | {AGENT_NAMES["opponent"]}
_EVERYWHERE: Final = ("num_players", "seed", "out", "metrics")
PLACEHOLDERS: Final[Mapping[str, tuple[str, ...]]] = {
    "selfplay": ("model", "opponent", "num_games", *_EVERYWHERE, "models_dir"),
    "train": ("model", "best_model", "opponent", "state", *WINDOW, *TOTALS, *_EVERYWHERE),
    "match": (*SIMULATIONS, *SIMULATIONS.values(), *OF_BUILDS, "num_games", "first_game", *_EVERYWHERE),
    "tune": ("weights", "options", "num_games", *_EVERYWHERE),
}
"""The stages, and the placeholders that each has besides ``params.NAME``."""
LEAGUE_STAGES: Final = ("selfplay", "train")
"""The stages whose ``{opponent}`` comes from a loop's league."""
NO_OPPONENT: Final = (
    f"add {{opponent}} to the command of selfplay or train in {FILE_NAME}, or 'opponent: true' if warm, "
    "or the parameter opponent to its function"
)
LISTS: Final = ("files", "agents", SIMULATIONS["agents"], OPTIONS["agents"])
"""Placeholders that become several arguments."""
PER_ITEM: Final = ("seed", "first_game", "out", *WINDOW, *TOTALS, "weights")
"""Placeholders that differ for each item. A warm command cannot use them, because it would restart for every item."""
_NOT_WARM: Final = ("models_dir", "options", *OF_BUILDS)
"""Placeholders that no warm stage gets."""
FUNCTION_PARAMETERS: Final = {
    stage: (*(name for name in names if name not in _NOT_WARM), "params") for stage, names in PLACEHOLDERS.items()
}
PYTHON_DEFAULT: Final = ("python3",)
Sources = Mapping[str, bytes]
"""The content of a game's files, by their relative paths."""

_NOT_CONTINUOUS: Final = {
    "num_games": "it plays until it is stopped; leave it out",
    "opponent": "a league's opponent differs for each item; leave it out, or remove 'continuous: true'",
    "metrics": 'that file belongs to one item; report numbers as "stats" in the line of a file',
}
"""The placeholders that continuous self-play cannot have, with the reason."""

_NOT_BESIDE_FUNCTION: Final = {
    "command": "which takes its place",
    "warm": "which is always warm",
    "continuous": "which returns after each item",
    "state": "which gets one if it has the parameter state",
    "opponent": "which gets one if it has the parameter opponent",
}
"""The fields that a stage with a function cannot have, with the reason."""

_AGENT: Final = String(AGENT_CHARS_MAX, 1, r"^(?![0-9a-fA-F]{64}\Z)[A-Za-z0-9][A-Za-z0-9._-]*$", "an agent's name")
_VARIABLE: Final = String(BYTES_MAX, 1, r"^[A-Za-z_][A-Za-z0-9_]*$", "a variable's name")
_PARAMETER: Final = String(BYTES_MAX, 1, r"^[A-Za-z0-9_][A-Za-z0-9_.-]*$", "a parameter's name")
_BOARD: Final = String(
    BOARD_CHARS_MAX,
    1,
    rf"^(?!.*_[0-9]+p$){NAME.pattern}$",
    "a board's name, of letters, digits, _ and -, without an ending such as _2p",
)
_ENV: Final = Field(
    Map(String(BYTES_MAX), VALUES_MAX, _VARIABLE),
    "Environment variables, without placeholders. The game's reach the setup and all stages; a stage's override them.",
    fix="write a map of NAME: value, with the value in quotes",
)
_COMMAND_FIX: Final = "write a list such as [python3, play.py]"

STAGE_FIELDS: Final = {
    "command": Field(Anything(), "The program and its arguments, as a list or a string.", fix=_COMMAND_FIX),
    "function": Field(
        String(256, 1),
        "In place of a command, a Python function such as `stages:train`. Functions of one module share a process.",
        fix=functions.EXAMPLE,
    ),
    "files": Field(
        SETUP_FILES,
        "The paths that the stage depends on, besides `setup_files` and those in its command. "
        "A version that changes only other files does not restart its engines. Default: all.",
        fix="write a list of paths such as [selfplay.sh, engine]",
    ),
    "env": _ENV,
    "secrets": Field(
        Array(VARIABLE, SECRETS_MAX),
        "The secrets that the command gets as variables. `game check` takes them from your environment.",
        fix="write a list of names such as [WANDB_API_KEY]",
    ),
    "requirements": Field(
        REQUIREMENTS,
        "`gpu`, `cpus`, `memory_gb` and `labels`, as for any item. A stage that asks for no GPU sees none.",
        fix="write a map such as {cpus: 2, gpu: {count: 1}}",
    ),
    "optional_gpu": Field(
        GPU_NEED,
        "The stage's `requirements.gpu`, if a worker has such a GPU or a pool rents GPUs when the game is added.",
        fix="write a map such as {count: 1}",
    ),
    "timeout_s": Field(TIMEOUT_S, "The time limit of one attempt.", fix="write seconds, without a unit"),
    "grace_s": Field(
        GRACE_S,
        f"Seconds between SIGTERM and SIGKILL, unless the item has its own. "
        f"Default: {GRACE_DEFAULT_S:g}, or {ENGINE_GRACE_DEFAULT_S:g} for continuous self-play.",
        fix="write seconds, without a unit",
    ),
    "max_attempts": Field(ATTEMPTS, f"How often an item is tried. Default: {ATTEMPTS_DEFAULT}."),
    "warm": Field(Boolean(), "With true, the command keeps running between items. Equal commands share a process."),
}
"""The fields of every stage."""
_OPPONENT: Final = Field(Boolean(), "With true, a warm command's line has an `opponent` from the loop's league.")
_PARALLEL_GAMES: Final = Field(
    Integer(1, ITEM_GAMES_MAX),
    f"How many games the command plays at once. Items then have {BATCHES_PER_ITEM} times as many. "
    "A match without it takes self-play's, unless only self-play asks for a GPU.",
    fix="write a number of games, as in 'parallel_games: 256'",
)
OWN_FIELDS: Final[Mapping[str, Mapping[str, Field]]] = {
    "selfplay": {
        "continuous": Field(Boolean(), "With true, the command plays until it is stopped, and announces its files."),
        "report_s": Field(
            Number(1, REPORT_S_MAX),
            f"How often a continuous stage's files go to the dataset. Default: {REPORT_S_DEFAULT}.",
            fix="write seconds, without a unit",
        ),
        "parallel_games": _PARALLEL_GAMES,
        "opponent": _OPPONENT,
        "data": Field(
            Array(String(256, 1), PATTERNS_MAX, 1),
            "The files that go to trainings, as one or more patterns in the syntax of `.gitignore`. "
            "An item fails if none matches. Default: all files.",
            fix='write a pattern in quotes such as "**/*.npz", or a list of them',
        ),
    },
    "train": {
        "opponent": _OPPONENT,
        "state": Field(Boolean(), "With true, a warm command's line has the directory of the trainer's `state`."),
        "stable_names": Field(Boolean(), "With true, a file has the same name in `{files_dir}` in every window."),
    },
    "match": {
        "parallel_games": _PARALLEL_GAMES,
        "simulations": Field(
            _PARAMETER, "The parameter with a player's search budget, which `MODEL@800` overrides for one player."
        ),
        "deals_per_round": Field(
            Integer(1, DEALS_MAX), "In a game for points or of one player, the deals of one round. Default: 1."
        ),
    },
    "tune": {
        "weights": Field(
            Array(Number(-sys.float_info.max, sys.float_info.max), VALUES_MAX, 1),
            "The vector that CMA-ES starts from.",
            fix="write a list of numbers such as [0.5, 0, -1]",
        )
    },
}
"""The fields that only some stages have."""
_STAGES_FIELDS: Final = {stage: {**STAGE_FIELDS, **OWN_FIELDS.get(stage, {})} for stage in PLACEHOLDERS}
PLACES_OF_STAGE_FIELDS: Final = {
    name: " or ".join(stage for stage, fields in _STAGES_FIELDS.items() if name in fields)
    for fields in _STAGES_FIELDS.values()
    for name in fields
}
_OF_STAGES: Final = {
    name: f"belongs to a stage; indent it under {stages}" for name, stages in PLACES_OF_STAGE_FIELDS.items()
}
_OF_LOOPS: Final = {
    name: setting.traits.game_default.value or "is a setting of loops; indent it under loop"
    for name, setting in SETTINGS.items()
}
"""The errors for a field in the wrong section. A section's own fields take precedence."""
_LOOP: Final = Object(
    fields_where(lambda setting: setting.traits.game_default is GameDefault.UNDER_LOOP), refused=_OF_STAGES | _OF_LOOPS
)
_BUILD_FIX: Final = "put the command on an indented line below it, after 'command:'"
BUILD_PLACEHOLDERS: Final = {"command": "game", "bench": "build"}
"""The commands under ``build``, and the one placeholder of each."""
_BUILD: Final = Object(
    {
        "command": Field(
            Anything(),
            "It runs once on each worker, in the source's directory. `{game}` is the game's directory.",
            required=True,
            fix="write a list such as [make, -j2]",
        ),
        "bench": Field(
            Anything(),
            "It runs before items, with the build's directory as `{build}`, "
            'and prints `{"signature": …, "speed": …}`.',
        ),
        "bench_line": Field(Boolean(), "With true, `Bench: N` in a commit's message is its build's signature."),
        "reference_speed": Field(
            Number(0, 1e15, above=True), "The `speed` of a machine on which `{clock_scale}` is 1."
        ),
    }
)
GAME: Final = Object(
    {
        "name": Field(
            String(NAME_CHARS_MAX, 1, f"^{NAME.pattern}$", "a game's name"),
            "The game's name, of letters, digits, `_` and `-`.",
            required=True,
            fix="write a line such as 'name: my_game'",
        ),
        "players": Field(
            Array(Integer(1, PLAYERS_MAX), VALUES_MAX, 1),
            f"A number of players or teams from 1 to {PLAYERS_MAX}, or a list whose first entry is the usual one. "
            f"Default: {PLAYERS_DEFAULT}.",
            fix=f"write 2, or a list such as [2, 3, 4]; for teams and other kinds of games, see {HOW_TO}",
        ),
        "points": Field(Boolean(), "With true, the game is played for points, and not for first place."),
        "setup": Field(
            Anything(), "A command without placeholders that runs once on each worker, in the game's directory."
        ),
        "setup_files": Field(
            SETUP_FILES,
            "The paths that the setup depends on. A version in which they are the same reuses it. Default: all.",
            fix="write a list of paths such as [pyproject.toml, uv.lock]",
        ),
        "setup_secrets": Field(
            Array(VARIABLE, SECRETS_MAX),
            "The secrets that only the setup gets, as variables. Only workers that have them get the game's items. "
            "`game check` takes them from your environment.",
            fix="write a list of names such as [PIP_INDEX_URL]",
        ),
        "python": Field(
            Anything(),
            "The command that runs the stages' functions, such as `.venv/bin/python` or `[uv, run, python]`. "
            f"Default: `{PYTHON_DEFAULT[0]}`.",
        ),
        "env": _ENV,
        "params": Field(
            Map(Anything(), VALUES_MAX, _PARAMETER),
            "The defaults of `{params.NAME}`.",
            fix="write a map of name: default",
        ),
        "boards": Field(
            Map(Map(Anything(), VALUES_MAX, _PARAMETER), BOARDS_MAX, _BOARD),
            "The game's boards by name, each with its values of parameters. The first is the default.",
            fix="write one board a line, as in 'hex7: {shape: hex, size: 7}'",
        ),
        "agents": Field(
            Array(_AGENT, AGENTS_MAX, 1, unique=True),
            f"The fixed agents that `match` knows. The first anchors the ratings. Default: `{AGENT_DEFAULT}`.",
            fix="list different names of letters, digits, _, . and -; 64 hex digits would mean a model's SHA-256",
        ),
        "gate": Field(Boolean(), "With false, every new model that can play a game becomes the best."),
        "build": Field(_BUILD, "How a worker makes an agent from an engine's source.", fix=_BUILD_FIX),
        "loop": Field(
            _LOOP,
            "Defaults for the settings of the game's loops.",
            fix="write fields of 'ringraft loop start' on indented lines, as in 'num_games: 400'",
        ),
        **{
            stage: Field(
                Object(fields, refused=_OF_LOOPS | _OF_STAGES),
                fix="put the command on an indented line below it, after 'command:'",
            )
            for stage, fields in _STAGES_FIELDS.items()
        },
    },
    refused=_OF_LOOPS | _OF_STAGES,
)


class ManifestError(Exception):
    """game.yaml is missing or invalid. ``faults`` has one message for each problem."""

    def __init__(self, faults: Sequence[str]) -> None:
        super().__init__("\n".join(faults))
        self.faults = tuple(faults)


@dataclass(frozen=True, slots=True)
class Stage:
    """One command of a game, with the requirements and limits of its work items."""

    command: tuple[str, ...]
    """For a function: the game's Python, and the function's file."""
    env: Mapping[str, str]
    """The stage's environment variables, which override the game's."""
    requirements: dict[str, Any] | None
    timeout_s: float | None
    grace_s: float | None
    max_attempts: int | None
    placeholders: frozenset[str]
    """The names of the values that it gets, without braces."""
    named: frozenset[str]
    """Those that its command or its function names. A warm command gets others too."""
    function: Function | None = None
    weights: tuple[float, ...] | None = None
    """For ``tune``: the vector that the search starts from."""
    warm: bool = False
    """If True, the process stays running and reads one JSON line per item. A function's always does."""
    data: tuple[str, ...] = ()
    """For ``selfplay``: patterns of the files that go to trainings. Empty means all."""
    simulations: str | None = None
    """For ``match``: the parameter that ``MODEL@800`` overrides for one player. None if it takes no such agents."""
    parallel_games: int | None = None
    """For ``selfplay`` and ``match``: how many games the command plays at once, if game.yaml says so."""
    stable_names: bool = False
    """For ``train``: whether the names in ``{files_dir}`` come from the files' hashes, and not from their order."""
    continuous: bool = False
    """For ``selfplay``: whether the command plays until it is stopped."""
    report_s: float = REPORT_S_DEFAULT
    secrets: tuple[str, ...] = ()
    files: tuple[str, ...] = ()
    """The files and directories that it depends on. Empty means the whole bundle."""
    optional_gpu: Mapping[str, Any] | None = None
    """A GPU that it can do without. ``Manifest.with_optional_gpus`` moves it into ``requirements``."""

    @property
    def warm_program(self) -> Hashable:
        """A value that is equal for the stages that can share a warm process. None unless the stage is warm."""
        return (self.command, self.function is None, frozenset(self.env.items())) if self.warm else None

    @property
    def asks_for_gpu(self) -> bool:
        return "gpu" in (self.requirements or {})


@dataclass(frozen=True, slots=True)
class Build:
    """The commands that compile an engine's source, and that measure the result."""

    command: tuple[str, ...]
    bench: tuple[str, ...] | None
    reference_speed: float | None
    bench_line: bool


@dataclass(frozen=True, slots=True)
class Board:
    """The values of parameters that make one board, in the two forms that ``Manifest`` has."""

    params: Mapping[str, Any]
    spelled_params: Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class Manifest:
    """A validated game.yaml."""

    name: str
    players: tuple[int, ...]
    """The supported numbers of players. The first is the default. A game with ``rounds`` has two sides here."""
    setup: tuple[str, ...] | None
    env: Mapping[str, str]
    params: Mapping[str, Any]
    """Default parameters as JSON values, which a warm stage reads."""
    spelled_params: Mapping[str, Any]
    """The same for command lines. ``False`` and ``1e-3`` are strings here."""
    agents: tuple[str, ...]
    """Named opponents that are not models. Never empty. The first has the fixed rating that anchors the scale."""
    stages: Mapping[str, Stage]
    gate: bool = True
    """Whether a new model must beat the best one to replace it."""
    setup_files: tuple[str, ...] = ()
    """The files and directories that the setup depends on. Empty means the whole bundle."""
    setup_secrets: tuple[str, ...] = ()
    oldest_release: int = FIRST_WITH_GAMES
    """The oldest release whose workers can read it."""
    loop: Mapping[str, Any] | None = None
    """Defaults for the fields of its loops. None without that section."""
    boards: Mapping[str, Board] = field(default_factory=dict)
    """By name. The first is the default."""
    board: str = ""
    """The board whose values ``params`` has, after ``on_board``."""
    rounds: Rounds | None = None
    """Set for a game that is played for points, or by one player."""
    build: Build | None = None

    @property
    def board_type(self) -> str:
        """The name that items give, such as ``discs.hex7``."""
        return RunKey.join_board(self.name, self.board)

    @property
    def secrets(self) -> list[str]:
        """The secrets of the setup and of all stages."""
        return sorted({*self.setup_secrets, *(name for stage in self.stages.values() for name in stage.secrets)})

    @property
    def board_params(self) -> frozenset[str]:
        """The parameters that any board sets. No item on a board may change them."""
        return frozenset(name for board in self.boards.values() for name in board.params)

    def on_board(self, name: str) -> Manifest:
        """Return the game as it is played on one of its boards."""
        board = self.boards[name]
        spelled_params = {**self.spelled_params, **board.spelled_params}
        return replace(self, board=name, params={**self.params, **board.params}, spelled_params=spelled_params)

    def with_optional_gpus(self, is_available: Callable[[Mapping[str, Any]], bool]) -> Manifest:
        """Return the game in which each stage requires its ``optional_gpu``, if those requirements can be met."""
        stages = dict(self.stages)
        for name, stage in self.stages.items():
            if stage.optional_gpu is not None:
                requirements = {**(stage.requirements or {}), "gpu": dict(stage.optional_gpu)}
                if is_available(requirements):
                    stages[name] = replace(stage, requirements=requirements, optional_gpu=None)
        return replace(self, stages=stages)

    @property
    def has_first_game(self) -> bool:
        """Whether its match names ``{first_game}``."""
        return "match" in self.stages and "first_game" in self.stages["match"].named

    @property
    def opponent_stages(self) -> tuple[str, ...]:
        """The stages that take an opponent from a loop's league."""
        stages = (name for name in LEAGUE_STAGES if name in self.stages)
        return tuple(name for name in stages if "opponent" in self.stages[name].placeholders)

    @property
    def parallel_games(self) -> dict[str, int]:
        """The games that each stage plays at once, for the stages of which that is known.

        A match usually runs the engine of self-play. On a CPU, that engine gains nothing from the batch of a GPU.
        """
        by_stage = {name: stage.parallel_games for name, stage in self.stages.items() if stage.parallel_games}
        if "selfplay" in by_stage and "match" in self.stages:
            if self.stages["match"].asks_for_gpu or not self.stages["selfplay"].asks_for_gpu:
                by_stage.setdefault("match", by_stage["selfplay"])
        if "match" in by_stage and "agents" in self.stages["match"].placeholders:
            del by_stage["match"]  # Its program runs once for each game.
        if self.rounds and "match" in by_stage:
            by_stage["match"] = math.ceil(by_stage["match"] / self.rounds.games)  # A match is counted in rounds.
        return by_stage

    @property
    def round_games(self) -> int:
        """The games that a match really plays for each one that it counts."""
        if self.rounds is None or "match" not in self.stages:
            return 1
        if self.rounds.seats == 2 and "agents" in self.stages["match"].placeholders:
            return self.rounds.games  # Each game has both sides' points.
        return 2 * self.rounds.games

    @property
    def is_continuous(self) -> bool:
        return "selfplay" in self.stages and self.stages["selfplay"].continuous

    @property
    def has_state(self) -> bool:
        """Whether each training leaves a directory to the next."""
        return "train" in self.stages and "state" in self.stages["train"].placeholders

    @property
    def trainer_plays(self) -> bool:
        """Whether its trainer plays its own games: there is no self-play, and the train command asks for no games."""
        if "train" not in self.stages or "selfplay" in self.stages:
            return False
        return self.stages["train"].named.isdisjoint((*WINDOW, *TOTALS))


def declaration_of(game: Manifest) -> Declaration:
    """Return the part of a game.yaml that the cluster stores."""
    match, tune = game.stages.get("match"), game.stages.get("tune")
    return Declaration(
        players=game.players,
        stages=tuple(game.stages),
        params=game.params,
        match_params=_used_params(game, match),
        match_placeholders=tuple(sorted(match.placeholders & {"agents", "first_game"})) if match else (),
        state_with_model=game.has_state and not game.stages["train"].placeholders.isdisjoint(("model", "best_model")),
        play_params=_used_params(game, game.stages.get("selfplay")),
        train_params=_used_params(game, game.stages.get("train")),
        takes_simulations=bool(match and match.simulations),
        trainer_plays=game.trainer_plays,
        opponent_types=tuple(name for name in OPPONENT_TYPES if STAGE_NAMES[name] in game.opponent_stages),
        loop_defaults=game.loop or {},
        boards={name: board.params for name, board in game.boards.items()},
        gate=game.gate,
        weights=tune.weights if tune else None,
        parallel_games=game.parallel_games,
        item_games={
            stage: item_games(games, is_continuous=game.stages[stage].continuous)
            for stage, games in game.parallel_games.items()
        },
        is_continuous=game.is_continuous,
        seats=game.rounds.seats if game.rounds else 0,
        round_games=game.round_games,
        has_build=game.build is not None,
        checks_bench_line=game.build is not None and game.build.bench_line,
        option_stages=tuple(name for name, stage in game.stages.items() if _takes_options(game, stage)),
    )


def _takes_options(game: Manifest, stage: Stage) -> bool:
    """Return whether every player of the stage's command gets its options."""
    roles = ["agents"] if "agents" in stage.placeholders else ["candidate", "opponent"]
    roles = ["candidate"] if game.rounds and game.rounds.seats == 1 else roles
    return "options" in stage.placeholders or all(OPTIONS[role] in stage.placeholders for role in roles)


def _used_params(game: Manifest, stage: Stage | None) -> tuple[str, ...] | None:
    if stage is None or stage.warm:
        return None
    return tuple(name for name in game.params if f"params.{name}" in stage.placeholders)


def load(directory: Path) -> Manifest:
    """Read the game.yaml at the top of ``directory``. Raises ManifestError."""
    path = directory / FILE_NAME
    if not path.is_file():
        raise ManifestError([_why_absent(directory)])
    try:
        with path.open("rb") as file:
            data = file.read(BYTES_MAX + 1)
        sources = {}
        for name in source_names(data):
            if (path := directory / name).is_file():
                with path.open("rb") as file:
                    sources[name] = file.read(functions.SOURCE_BYTES_MAX + 1)
    except OSError as error:
        raise ManifestError([f"{path} cannot be read: {error.strerror}"]) from None
    return parse(data, sources)


def source_names(data: bytes) -> list[str]:
    """Return the files that hold the functions of a game.yaml, which ``parse`` needs. Raises ManifestError."""
    root, names = _read_document(data), set()
    for stage in PLACEHOLDERS:
        with contextlib.suppress(ValueError):
            names.add(functions.locate(str(_map_at(root, stage).get("function")))[0])
    return sorted(names)


def _read_document(data: bytes) -> dict[str, Value]:
    if len(data) > BYTES_MAX:
        raise ManifestError([f"{FILE_NAME}: is larger than {BYTES_MAX} bytes; keep large data in a file of its own"])
    try:
        root = document.read(data)
    except ValueError as error:
        raise ManifestError([f"{FILE_NAME}: {error}"]) from None
    if not isinstance(root, dict):
        raise ManifestError([f"{FILE_NAME}: is {shown(root)}; it must be a map with lines such as 'name: nim'"])
    return root


def parse(data: bytes, sources: Sources | None = None) -> Manifest:
    """Parse the content of a game.yaml. Raises ManifestError, which lists every problem.

    ``sources`` has those of its ``source_names`` that exist.
    """
    root = _read_document(data)
    fields = coerce(GAME, root, is_null)
    faults = [(fault.path, _advised(fault)) for fault in Checker(GAME).faults(fields)]
    faults += _resolve_functions(fields, sources or {})
    faults += _broken_rules(fields)
    if faults:
        raise ManifestError([f"{FILE_NAME}: {field}: {message}" for field, message in faults[:FAULTS_MAX]])
    players = tuple(dict.fromkeys(fields.get("players", [PLAYERS_DEFAULT])))
    rounds = Rounds(players[0], fields.get("match", {}).get("deals_per_round", 1)) if _has_rounds(fields) else None
    python = _command(fields["python"]) if "python" in fields else PYTHON_DEFAULT
    return Manifest(
        name=fields["name"],
        players=(SIDES,) if rounds else players,
        rounds=rounds,
        setup=_command(fields["setup"]) if "setup" in fields else None,
        env=fields.get("env", {}),
        params={name: parameter_value(value, name) for name, value in fields.get("params", {}).items()},
        spelled_params={name: _spelled(value) for name, value in fields.get("params", {}).items()},
        agents=tuple(fields.get("agents", [AGENT_DEFAULT])),
        stages={name: _stage(name, fields[name], players, python) for name in PLACEHOLDERS if name in fields},
        gate=fields.get("gate", True),
        setup_files=tuple(fields.get("setup_files", ())),
        setup_secrets=tuple(fields.get("setup_secrets", ())),
        oldest_release=releases.oldest_release(_features(root, fields)),
        loop=fields.get("loop", {}) if "loop" in root else None,
        boards={name: _board(values) for name, values in fields.get("boards", {}).items()},
        build=_build(fields["build"]) if "build" in fields else None,
    )


def _resolve_functions(game: Mapping[str, Any], sources: Sources) -> list[tuple[str, str]]:
    """Replace the name of each stage's function by a ``Function``. Returns the field and the message of each fault."""
    faults = []
    for name in PLACEHOLDERS:
        stage = game.get(name)
        if isinstance(stage, dict) and isinstance(stage.get("function"), str) and stage["function"]:
            try:
                file, function_name = functions.locate(stage["function"])
                stage["function"] = functions.read(file, function_name, sources.get(file))
            except ValueError as error:
                faults.append((f"{name}.function", str(error)))
    return faults


def _build(fields: Mapping[str, Any]) -> Build:
    bench = _command(fields["bench"]) if "bench" in fields else None
    return Build(_command(fields["command"]), bench, fields.get("reference_speed"), fields.get("bench_line", False))


def _has_rounds(game: Mapping[str, Any]) -> bool:
    return game.get("points") is True or game.get("players") == [1]


def _board(values: Mapping[str, Value]) -> Board:
    return Board(
        params={name: parameter_value(value, name) for name, value in values.items()},
        spelled_params={name: _spelled(value) for name, value in values.items()},
    )


def _features(root: Mapping[str, Value], game: Mapping[str, Any]) -> Iterator[str]:
    """Yield the fields and placeholders that a valid game.yaml uses. ``root`` also has the fields that are empty."""
    yield from root
    for section in ("loop", "build", *PLACEHOLDERS):
        yield from (f"{section}.{name}" for name in _map_at(root, section))
    for stage in PLACEHOLDERS.keys() & game.keys():
        yield from (f"{stage}.{{{name}}}" for name in _named_placeholders(game[stage]) or ())


def _stage(name: str, fields: Mapping[str, Any], players: Sequence[int], python: tuple[str, ...]) -> Stage:
    function: Function | None = fields.get("function")
    command = _command(fields["command"]) if function is None else (*python, function.file)
    named = frozenset(_named_placeholders(fields) or ())
    placeholders = set(named)
    if function is None and fields.get("warm"):
        # A state makes trainings wait for each other, so a warm command too must ask for it.
        offered = {each for each in PLACEHOLDERS[name] if each != "agents" or max(players) > 2}
        offered -= set(_NOT_WARM)
        if not fields.get("state"):
            offered.discard("state")
        if name in LEAGUE_STAGES and not fields.get("opponent"):
            offered.remove("opponent")
        if name == "match" and max(players) == 1:
            offered.remove("opponent")
        unasked = (field for role, field in SIMULATIONS.items() if role not in offered or "simulations" not in fields)
        placeholders |= offered - set(unasked)
    if "simulations" in fields:
        placeholders.add(f"params.{fields['simulations']}")
    needs = {key: need for key, need in fields.get("requirements", {}).items() if key != "labels" or need}
    return Stage(
        command=command,
        placeholders=frozenset(placeholders),
        named=named,
        function=function,
        warm=_is_warm(fields),
        env=fields.get("env", {}),
        secrets=tuple(fields.get("secrets", ())),
        requirements=needs or None,
        optional_gpu=fields.get("optional_gpu"),
        timeout_s=fields.get("timeout_s"),
        grace_s=fields.get("grace_s"),
        max_attempts=fields.get("max_attempts"),
        weights=tuple(map(float, fields["weights"])) if "weights" in fields else None,
        data=tuple(fields.get("data", ())),
        simulations=fields.get("simulations"),
        parallel_games=fields.get("parallel_games"),
        stable_names=fields.get("stable_names", False),
        continuous=fields.get("continuous", False),
        report_s=fields.get("report_s", REPORT_S_DEFAULT),
        files=tuple(fields.get("files", ())),
    )


def _why_absent(directory: Path) -> str:
    if directory.is_file():
        return f"{directory} is a file; give the directory that holds {FILE_NAME}"
    for other in ("game.yml", "Game.yaml", "game.yaml.txt"):
        if (directory / other).is_file():
            return f"{directory} has {other} but no {FILE_NAME}; rename it"
    what = f"has no {FILE_NAME}" if directory.is_dir() else f"does not exist, so there is no {FILE_NAME}"
    return f"{directory} {what}; 'ringraft game init DIR' writes a game to start from"


def parameter_value(value: Value, name: str = "", *, is_nested: bool = False) -> Any:
    """Like ``_spelled``, with booleans as in YAML 1.2, and numbers as in ``loop set``. ``version: 1.10`` stays text."""
    if isinstance(value, list):
        return [parameter_value(each, is_nested=True) for each in value]
    if isinstance(value, dict):
        return {key: parameter_value(each, is_nested=True) for key, each in value.items()}
    if isinstance(value, Plain) and value.lower() in ("true", "false"):
        return value.lower() == "true"
    if isinstance(value, Plain) and not is_nested and not typed_values.are_labels(name, [value]):
        if (spelled_number := typed_values.number(value)) is not None:
            return spelled_number
    return _spelled(value, is_nested=is_nested)


def _spelled(value: Value, *, is_nested: bool = False) -> Any:
    """Convert a parameter to a JSON value that reproduces the user's spelling when it fills a placeholder."""
    if isinstance(value, list):
        return [_spelled(each, is_nested=True) for each in value]
    if isinstance(value, dict):
        return {key: _spelled(each, is_nested=True) for key, each in value.items()}
    if not isinstance(value, Plain):
        return value
    if is_null(value):
        return None
    if value in ("true", "false"):
        return value == "true"
    found = number(float(value)) if NUMBER.fullmatch(value) else None
    if not isinstance(found, int | float):
        return str(value)
    spelled_alike = (same for same in (found, float(found)) if json.dumps(same) == value)
    return next(spelled_alike, found if is_nested else str(value))


def _advised(fault: Fault) -> str:
    """Return a fault's message. A field that resembles no known one may be meant to say what kind of game this is."""
    may_be_kind = fault.code == "unknown_field" and fault.pointer.rpartition("/")[0] in ("", "/match")
    if may_be_kind and "; known fields: " in fault.message:
        return f"{fault.message}; for teams, scores and other kinds of games, see {HOW_TO}"
    return fault.message


def _broken_rules(game: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the field and the message of each fault that a schema cannot find. ``game`` may have other faults."""
    for name in ("setup", "python"):
        try:
            _command(game.get(name, "true"))
        except ValueError as error:
            yield name, str(error)
    yield from _function_faults(game)
    for name in ("setup_files", "setup_secrets"):
        if name in game and "setup" not in game:
            yield name, "has no effect without a setup; add a line such as 'setup: [uv, sync]'"
    if not PLACEHOLDERS.keys() & game.keys():
        yield "stages", f"no stage is defined; add one of {', '.join(PLACEHOLDERS)} with a command under it"
    lead_games, games = _map_at(game, "loop").get("lead_games"), _map_at(game, "loop").get("num_games")
    if isinstance(lead_games, int) and isinstance(games, int) and 0 < lead_games < games:
        yield "loop.lead_games", f"is {lead_games}, but a training waits for {games} games; write at least that, or 0"
    yield from _board_faults(game)
    yield from _league_faults(game)
    if "state" in (train := _map_at(game, "train")) and not _is_warm(train):
        yield "train.state", "is only for a warm stage; any other gets one if its command has {state}"
    yield from _build_faults(_map_at(game, "build"), _map_at(game, "match"))
    yield from _continuous_faults(_map_at(game, "selfplay"))
    yield from ((name, f"{fault}; see {HOW_TO}") for name, fault in _rounds_faults(game))
    params = dict.fromkeys([*_map_at(game, "params"), *_board_params(game)])
    yield from _simulations_faults(_map_at(game, "match"), params, is_solo=game.get("players") == [1])
    patterns = _map_at(game, "selfplay").get("data")
    for pattern in patterns if isinstance(patterns, list) else ():
        if isinstance(pattern, str) and (fault := _pattern_fault(pattern)):
            yield "selfplay.data", f'{shown(pattern)} {fault}; write a pattern relative to {{out}}, such as "**/*.npz"'
    for name in PLACEHOLDERS:
        stage = _map_at(game, name)
        for variable in (*_map_at(game, "env"), *_map_at(stage, "env")):
            if isinstance(stage.get("secrets"), list) and variable in stage["secrets"]:
                yield f"{name}.secrets", f"{variable} is also under env, which would replace it; remove it there"
        if "files" in stage and "setup" in game and "setup_files" not in game:
            yield f"{name}.files", "has no effect while the setup depends on all files; list its own in setup_files"
        gpu = _map_at(stage, "requirements").get("gpu")
        if gpu is not None and "optional_gpu" in stage:
            yield f"{name}.optional_gpu", "has no effect beside requirements.gpu; remove one of them"
        if isinstance(gpu, str):
            # Read as a name, "gpu: 1" would wait forever for a GPU model called "1".
            count = number(gpu) if NUMBER.fullmatch(gpu.strip()) else None
            if (isinstance(count, int | float) and count <= GPUS_MAX) or gpu.lower() in ("true", "false", "yes", "no"):
                fix = f"write gpu: {{count: {count or 1}}}, or leave gpu out"
                yield f"{name}.requirements.gpu", f"{shown(gpu)} is not a GPU model; {fix}"
        if "command" in stage:
            for message in dict.fromkeys(_command_faults(name, stage, params)):
                yield f"{name}.command", message


def _is_warm(stage: Mapping[str, Any]) -> bool:
    return stage.get("warm") is True or "function" in stage


def _program_field(name: str, stage: Mapping[str, Any]) -> str:
    return f"{name}.function" if "function" in stage else f"{name}.command"


def _function_faults(game: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    stages = {name: game[name] for name in PLACEHOLDERS if isinstance(game.get(name), dict)}
    if "python" in game and not any("function" in stage for stage in stages.values()):
        yield "python", "has no effect unless a stage has a function; remove it"
    for name, stage in stages.items():
        if "function" not in stage:
            if "command" not in stage:
                yield f"{name}.command", f"is required unless the stage has a function; {_COMMAND_FIX}"
            continue
        for other, why in _NOT_BESIDE_FUNCTION.items():
            if other in stage:
                yield f"{name}.{other}", f"is not for a stage with a function, {why}; remove one of them"
        function, parameters = stage["function"], FUNCTION_PARAMETERS[name]
        for unknown in sorted((_named_placeholders(stage) or set()).difference(parameters))[:FAULTS_MAX]:
            fault = f"{function.name} in {function.file} has the unknown parameter {shown(unknown)}"
            fix = f"; did you mean {near}?" if (near := nearest(unknown, parameters)) else ""
            if unknown in _map_at(game, "params"):
                fix = f'; read it as params["{unknown}"]'
            yield f"{name}.function", f"{fault}; {name} has {', '.join(parameters)}{fix}"


def _board_params(game: Mapping[str, Any]) -> dict[str, str]:
    """Each parameter that a board sets, with the name of the first such board."""
    boards, setters = _map_at(game, "boards"), dict[str, str]()
    for board in boards:
        for name in _map_at(boards, board):
            setters.setdefault(name, board)
    return setters


def _board_faults(game: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    boards, defaults = _map_at(game, "boards"), _map_at(game, "params")
    needed = {name: setter for name, setter in _board_params(game).items() if name not in defaults}
    for board, values in list(boards.items())[:BOARDS_MAX]:
        where, board_type = f"boards.{board[:ID_CHARS_MAX]}", RunKey.join_board(str(game.get("name")), board)
        if len(board) <= BOARD_CHARS_MAX < len(board_type):
            yield where, f"{shown(board_type)} has more than {BOARD_CHARS_MAX} characters; shorten one of the names"
        for name, setter in needed.items():
            if isinstance(values, dict) and name not in values:
                yield (
                    where,
                    f"has no {shown(name)}, unlike {setter}; set it here too, or give it a default under params",
                )


def _league_faults(game: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    stages = {name: _map_at(game, name) for name in LEAGUE_STAGES}
    for name, stage in stages.items():
        if "opponent" in stage and not _is_warm(stage):
            yield f"{name}.opponent", "is only for a warm stage; any other gets one if its command has {opponent}"
    if not any(stage.get("opponent") or _names_opponent(stage) for stage in stages.values()):
        for name in LoopSettings.of(_map_at(game, "loop")).league_names:
            yield f"loop.{name}", f"has no effect; {NO_OPPONENT}"


def _build_faults(build: Mapping[str, Any], match: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    for name in sorted(BUILD_PLACEHOLDERS.keys() & build.keys()):
        try:
            used = {each for argument in _command(build[name]) for each in commands.placeholders(argument)}
        except ValueError as error:
            yield f"build.{name}", str(error)
            continue
        for unknown in sorted(used - {BUILD_PLACEHOLDERS[name]}):
            yield f"build.{name}", f"unknown placeholder {{{unknown[:64]}}}; it has only {{{BUILD_PLACEHOLDERS[name]}}}"
    if build and (not match or _is_warm(match)):
        yield "build", "needs a match that is not warm, which gets a build's directory as {candidate} or {opponent}"
    if build.get("bench_line") is True and "bench" not in build:
        yield "build.bench_line", "needs a bench to compare with; add build.bench, or leave it out"
    if "function" in match:
        return
    used = _named_placeholders(match) or set()
    if CLOCK_SCALE in used and not {"bench", "reference_speed"} <= build.keys():
        yield "match.command", f"has {{{CLOCK_SCALE}}}; add bench and reference_speed under build, or leave it out"
    if OPTIONS["agents"] in used and "agents" not in used:
        yield "match.command", f"{{{OPTIONS['agents']}}} belongs to {{agents}}; add that, or leave it out"


def _continuous_faults(selfplay: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    used = set() if "function" in selfplay else _named_placeholders(selfplay) or set()
    if selfplay.get("continuous", False) is False:
        fix = "add 'continuous: true' under selfplay"
        if "report_s" in selfplay:
            yield "selfplay.report_s", f"has no effect unless the stage is continuous; {fix}, or remove it"
        if "models_dir" in used:
            yield (
                "selfplay.command",
                f"has {{models_dir}}, which is only for a continuous stage; {fix}, or use {{model}}",
            )
        return
    if selfplay.get("warm") is True:
        yield "selfplay.warm", "is true, but a continuous stage keeps running anyway, and reads no lines; remove it"
    for name, why in _NOT_CONTINUOUS.items():
        if name in used:
            yield "selfplay.command", f"has {{{name}}}, which a continuous stage cannot have, because {why}"


def _rounds_faults(game: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    players, match = game.get("players"), _map_at(game, "match")
    if isinstance(players, list) and len(players) > 1 and (1 in players or game.get("points") is True):
        yield (
            "players",
            f"is {shown(players)}, but a game for points or of one player has one number; add a game for each",
        )
    elif "deals_per_round" in match and not _has_rounds(game):
        yield "match.deals_per_round", "has no effect without 'points: true' or 'players: 1'"
    if players == [1]:
        if game.get("points") is False:
            yield "points", "is false, but a game of one player is always played for its score; leave it out"
        for name in sorted((_named_placeholders(match) or set()) & _OF_OTHER_SEATS):
            fault = f"has {{{name}}}, but a match of one player plays only {{candidate}}; leave it out"
            yield _program_field("match", match), fault


def _named_placeholders(stage: Mapping[str, Any]) -> set[str] | None:
    """Return None if the command or the function has a fault of its own."""
    if "function" in stage:
        return set(stage["function"].parameters) if isinstance(stage["function"], Function) else None
    try:
        return {name for argument in _command(stage.get("command", "true")) for name in commands.placeholders(argument)}
    except ValueError:
        return None


def _simulations_faults(
    match: Mapping[str, Any], params: Collection[str], *, is_solo: bool
) -> Iterator[tuple[str, str]]:
    if (used := _named_placeholders(match)) is None:
        return
    parameter, program = match.get("simulations"), _program_field("match", match)
    if parameter is None:
        for name in sorted(used.intersection(SIMULATIONS.values())):
            yield program, f"{{{name}}} has no default; name its parameter under match: 'simulations: NAME'"
    elif isinstance(parameter, str) and parameter not in params:
        yield "match.simulations", f"is {shown(parameter)}; write the name of a parameter that is declared under params"
    elif "function" in match or match.get("warm") is not True:
        roles = ["agents"] if "agents" in used else ["candidate"] if is_solo else ["candidate", "opponent"]
        if missing := [f"{{{SIMULATIONS[role]}}}" for role in roles if SIMULATIONS[role] not in used]:
            yield "match.simulations", f"has no effect; add {' and '.join(missing)} to {program}"
        if "agents" not in used and SIMULATIONS["agents"] in used:
            yield program, f"{{{SIMULATIONS['agents']}}} belongs to {{agents}}; add that, or leave it out"


def _names_opponent(stage: Mapping[str, Any]) -> bool:
    used = _named_placeholders(stage)
    return used is None or "opponent" in used


def data_matcher(patterns: Iterable[str]) -> Callable[[str], bool]:
    """Return the test whether a relative path matches ``patterns``, which are as in .gitignore. Raises ValueError."""
    return GitIgnoreSpec.from_lines((line.removeprefix("./") for line in patterns), backend="simple").match_file


def _pattern_fault(pattern: str) -> str | None:
    if "{" in pattern:
        return "has a brace, but patterns have neither placeholders nor alternatives"
    if ".." in pattern.split("/") or not pattern.isprintable():
        return "can match no file in {out}"
    try:
        data_matcher([pattern])
    except (ValueError, re.error):
        return "is not a valid pattern"
    return None


def _map_at(fields: Mapping[str, Any], name: str) -> Mapping[str, Any]:
    return found if isinstance(found := fields.get(name), dict) else {}


def _command_faults(stage: str, fields: Mapping[str, Any], params: Collection[str]) -> Iterator[str]:
    try:
        command = _command(fields["command"])
    except ValueError as error:
        yield str(error)
        return
    allowed = (*PLACEHOLDERS[stage], *(f"params.{name}" for name in params))
    unknown: dict[str, None] = {}
    for argument in command:
        try:
            names = commands.placeholders(argument)
        except ValueError as error:
            yield str(error)
            continue
        for name in names:
            if name not in allowed:
                unknown[name] = None
            elif name in ("options", *OF_BUILDS) and fields.get("warm") is True:
                yield f"{{{name}}} is not for a warm command; remove 'warm: true'"
            elif name in PER_ITEM and fields.get("warm") is True:
                fix = f'a warm command reads "{name}" from the JSON line on its standard input'
                yield f"{{{name}}} differs for each item, so it cannot be an argument; {fix}"
            elif name == "opponent" and stage in LEAGUE_STAGES and fields.get("warm") is True:
                fix = """write 'opponent: true' beside 'warm: true', and read "opponent" from the JSON line"""
                yield f"{{opponent}} differs for each item, so it cannot be an argument; {fix}"
            elif name in LISTS and argument != f"{{{name}}}":
                fix = "write it as a separate argument"
                yield f"{{{name}}} expands to several arguments, so it cannot be part of {shown(argument)}; {fix}"
    for name in list(unknown)[:FAULTS_MAX]:
        yield f"unknown placeholder {{{name[:64]}}}; {_placeholder_fix(stage, name, allowed)}"
    if commands.PLACEHOLDER.search(command[0].replace("{{", "")):
        # A submitter sets the values, and must not be able to choose the program.
        yield f"the program {shown(command[0])} has a placeholder; only arguments may have placeholders"


def _command(value: Value) -> tuple[str, ...]:
    """Convert a command that is given as a list or as one string. Raises ValueError."""
    if isinstance(value, dict):
        raise ValueError(f"is {shown(value)}; {_COMMAND_FIX}")
    arguments = commands.split(str(value)) if isinstance(value, str) else [_argument(each) for each in value]
    if not arguments or not arguments[0]:
        raise ValueError(f"names no program; {_COMMAND_FIX}")
    return tuple(arguments)


def _argument(value: Value) -> str:
    """Convert one element of a command list to a string. Raises ValueError."""
    if isinstance(value, str):
        return str(value)
    # Formatters rewrite an unquoted {model} as { model } or {model: null}.
    if isinstance(value, dict) and len(value) == 1 and all(map(is_null, value.values())):
        return f"{{{next(iter(value))}}}"
    raise ValueError(f"YAML reads one argument as {shown(value)}; put it in quotes")


def _placeholder_fix(stage: str, name: str, allowed: Sequence[str]) -> str:
    listed = f"{stage} has {', '.join(f'{{{each}}}' for each in PLACEHOLDERS[stage])} and {{params.NAME}}"
    if others := [other for other, names in PLACEHOLDERS.items() if name in names]:
        return f"it belongs to {' and '.join(others)}; {listed}"
    if f"params.{name}" in allowed:
        return f"did you mean {{params.{name}}}?"
    if name.startswith("params."):
        names = [each.removeprefix("params.") for each in allowed if each.startswith("params.")]
        near = nearest(name.removeprefix("params."), names)
        return f"did you mean {{params.{near}}}?" if near else "declare the parameter with a default under params"
    near = nearest(name.lower(), allowed)
    return f"did you mean {{{near}}}?" if near else f"{listed}; write {{{{ and }}}} for literal braces"
