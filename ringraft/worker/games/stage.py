"""The plan of a registered game's work item: the commands of its stage in game.yaml, and their result."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import json
import os
import shutil
import tempfile
import time
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import accumulate, product
from pathlib import Path
from typing import Any, Final, Generic, NamedTuple, TypeVar

from ringraft.base import as_typed, schema
from ringraft.base.filenames import OVERFLOW_NAME
from ringraft.bundles import packed_directory
from ringraft.data.store import NoSuchFile
from ringraft.games import builds, command, faults, manifest, points
from ringraft.games.description import why_fixed
from ringraft.games.functions import SOURCE_BYTES_MAX
from ringraft.games.manifest import (
    AGENT_NAMES,
    CLOCK_SCALE,
    FILE_NAME,
    OF_BUILDS,
    OPTIONS,
    SIMULATIONS,
    TOTALS,
    Manifest,
    ManifestError,
    Stage,
)
from ringraft.games.work_types import DEFAULT_GAMES, STAGE_NAMES
from ringraft.payloads.games import (
    BuildConfig,
    FitnessConfig,
    GameConfig,
    MatchConfig,
    MatchResult,
    ModelConfig,
    SelfplayConfig,
    SelfplayResult,
    StageResult,
    TrainingConfig,
    TrainingResult,
)
from ringraft.run_key import RunKey
from ringraft.state.training.match_counts import count_places, pairs_field
from ringraft.state.training.results import VIEWER_FILE
from ringraft.worker.executors import Executor, Setup
from ringraft.worker.files.artifacts import DATA_FILE, MODEL_FILE
from ringraft.worker.files.shared_inputs import link_input
from ringraft.worker.files.window import LINKS_DIRECTORY, link_names, unpack_overflow
from ringraft.worker.games import bench, models_dir, unread
from ringraft.worker.games.results import Run, stored, winners_share
from ringraft.worker.machine.user import open_own
from ringraft.worker.plan import ENGINE_MODELS, ENGINE_OUT, UNREAD_INPUTS, Command, Note, Steps, Stream
from ringraft.worker.process import runner
from ringraft.worker.process.fork_server import RESULT_FILE
from ringraft.worker.task import METRICS_FILE, WINDOW_FILE, ArgumentError, FileMissing, Task, WrongResult

SEED_LIMIT: Final = 2**31
"""Seeds are below this, so that they fit a C ``int``."""
NUMERIC: Final = ("num_games", "first_game", "seed", "weights", *TOTALS)
"""Placeholders that a warm command receives as numbers."""
MISSING_SHOWN: Final = 100
COMMAND_BYTES: Final = 128 << 10
"""The part of the system's limit on a command line that is left for the environment and the other arguments."""
ARGUMENTS_BYTES_MAX: Final = 4 << 20
"""Linux accepts at most 6 MiB, whatever limit it reports."""
MODELS_MAX: Final = 16
"""Maximum number of models that keep their path for a warm command. A game of eight players needs eight at once."""
RUNNER_FILE: Final = "ringraft_runner.py"
RUNNER_SOURCE: Final = Path(runner.__file__).read_bytes()
"""A function's process gets a copy, because its user may be unable to read this package."""
VOID_MATCH: Final = "match reported its game as void; a tournament needs a result for each game"

Result = Steps[dict[str, Any]]
Config = TypeVar("Config", bound=GameConfig, covariant=True)
_source_names: Final = functools.lru_cache(maxsize=64)(manifest.source_names)


@functools.lru_cache(maxsize=64)
def _parse(data: bytes, *sources: tuple[str, bytes]) -> Manifest:
    return manifest.parse(data, dict(sources))


def _load(directory: Path) -> Manifest:
    """Read the game.yaml of a bundle, which its setup or its programs may have replaced. Raises ManifestError."""

    def read(name: str, bytes_max: int) -> bytes:
        try:
            with open_own(directory / name) as file:
                return file.read(bytes_max + 1)
        except NoSuchFile as error:
            raise ManifestError([f"the bundle has no {name}: {error}"]) from None

    data = read(FILE_NAME, manifest.BYTES_MAX)
    return _parse(data, *((name, read(name, SOURCE_BYTES_MAX)) for name in _source_names(data)))


@functools.lru_cache(maxsize=256)
def stage_in(work_type: str, directory: Path) -> Stage | None:
    """Return the stage for ``work_type`` of the game that is unpacked in ``directory``, if it has a valid one."""
    try:
        return _load(directory).stages.get(STAGE_NAMES[work_type])
    except ManifestError:
        return None


def _warm_program(work_type: str, directory: Path) -> Hashable:
    stage = stage_in(work_type, directory)
    return None if stage is None else stage.warm_program


def _secrets_of(work_type: str, directory: Path) -> tuple[str, ...]:
    stage = stage_in(work_type, directory)
    return () if stage is None else stage.secrets


def _is_continuous(directory: Path) -> bool:
    return (stage := stage_in("selfplay", directory)) is not None and stage.continuous


def setup_of(directory: Path) -> Setup | None:
    """The setup command of the game that is unpacked in ``directory``. Raises ManifestError."""
    game = manifest.load(directory)
    return None if game.setup is None else Setup(game.setup, game.env, game.setup_files, game.setup_secrets)


def build_of(directory: Path) -> Setup:
    """The command that compiles a source for the game in ``directory``. Raises ArgumentError."""
    try:
        game = _load(directory)
    except ManifestError as error:
        raise ArgumentError("; ".join(error.faults)) from None
    if game.build is None:
        raise ArgumentError(f"/config/builds: this version of {game.name} has no 'build'; add it to {FILE_NAME}")
    return Setup(tuple(command.fill(game.build.command, {"game": str(directory.absolute())})), game.env)


def with_stage(executor: Executor) -> Executor:
    """Return an executor that runs its work type as a stage of the item's bundle."""
    warm = functools.partial(_warm_program, executor.work_type)
    roles = functools.partial(unread.roles, executor.work_type)
    executor = replace(executor, continuous=_is_continuous if executor.work_type == "selfplay" else None)
    executor = replace(executor, build=build_of, stage_secrets=functools.partial(_secrets_of, executor.work_type))
    return replace(executor, entry_point=None, plan=plan, collect=True, setup=setup_of, warm=warm, roles=roles)


def plan(task: Task, note: Note) -> Result:
    """Run the item's stage. Its config has been validated and completed. Raises ArgumentError, FileMissing."""
    if task.bundle is None:
        raise ArgumentError("the item has no bundle; register its game with 'ringraft game add DIR'")
    try:
        game = _load(task.bundle)
    except ManifestError as error:
        raise ArgumentError("; ".join(error.faults)) from None
    name = STAGE_NAMES.get(task.work_type)
    if name is None:
        raise ArgumentError(f"a game runs the work types {', '.join(STAGE_NAMES)}, not {task.work_type}")
    if name not in game.stages:
        raise ArgumentError(f"{task.work_type} needs the stage {name}; add it to the {FILE_NAME} of {game.name}")
    config_type, run_stage = _RUNNERS[task.work_type]
    config = config_type.of(task.config)
    game = _on_board(game, config)
    players = game.players[0] if config.num_players is None else config.num_players
    if players not in game.players:
        raise ArgumentError(f"/config/num_players: is {players}, but {game.name} has players: {list(game.players)}")
    item = _Item(task, config, game, name, players, note)
    for unknown in sorted(config.params.keys() - game.params.keys()):
        note(f"warning: {FILE_NAME} has no parameter {unknown!r}; it is ignored")
    measured = yield from bench.measure(game, task)
    result = yield from run_stage(replace(item, clock_scale=measured.clock_scale))
    result |= measured.fields
    result.pop(UNREAD_INPUTS, None)
    if (roles := item.unread_roles(result)) is not None:
        result[UNREAD_INPUTS] = roles
        for role in roles:
            note(f"warning: {unread.warning(name, item.stage, role)}")
    # An engine has the seed of its first item.
    seed = SelfplayResult.of(result).seed if item.stage.continuous else item.seed
    result |= GameConfig.fields(board_type=game.board_type, num_players=players)
    return stored(result | StageResult.fields(seed=seed), note)


def _on_board(game: Manifest, config: GameConfig) -> Manifest:
    """Return the game on the board that an item names, if it names one. Raises ArgumentError."""
    board, given = RunKey.split_board(config.board_type)[1], config.params
    if not board:
        if missing := sorted(game.board_params - game.params.keys() - given.keys()):
            fix = f"give it a default under params in {FILE_NAME}, or play on one of {', '.join(game.boards)}"
            raise ArgumentError(f"/config/board_type: names no board, so {missing[0]} has no value; {fix}")
        return game
    if board not in game.boards:
        raise ArgumentError(
            f"/config/board_type: this version of {game.name} has no board {board}; add it to {FILE_NAME}"
        )
    game = game.on_board(board)
    if fixed := sorted(game.board_params.intersection(given)):
        raise ArgumentError(f"/config/params: {why_fixed(game.board_type, fixed[0])}")
    return game


@dataclass(frozen=True, slots=True)
class _Item(Generic[Config]):
    """One attempt at a work item, with its validated config."""

    task: Task
    config: Config
    game: Manifest
    name: str
    players: int
    note: Note
    inputs: dict[str, Sequence[Path]] = field(default_factory=dict)
    """What the command should open: the paths of each model by its SHA-256, or those of a training's games."""
    opened: dict[str, bool | None] = field(default_factory=dict)
    clock_scale: float = 1.0
    side_faults: list[tuple[str, Mapping[str, int]]] = field(default_factory=list)
    """What the runs of a match that takes several have reported, each with its side."""

    @property
    def run_dir(self) -> Path:
        return self.task.run_dir or self.task.directory

    @property
    def stage(self) -> Stage:
        return self.game.stages[self.name]

    @property
    def seats(self) -> int:
        """The players of one game. In a game for points, ``players`` counts the sides."""
        return self.game.rounds.seats if self.game.rounds else self.players

    @property
    def num_games(self) -> int:
        return int(self.config.num_games or DEFAULT_GAMES.get(self.task.work_type, 1))

    @property
    def first_game(self: _Item[MatchConfig]) -> int:
        """The number of the item's first game in its match. In a tournament, each game begins a rotation."""
        if self.task.work_type == "tournament":
            return int(self.config.match or 0) * self.players
        return int(self.config.first_game or 0)

    @property
    def seed(self) -> int:
        """The command's seed. The items of a match or tournament share one config seed, so each derives its own."""
        config, seed = self.config, self.config.seed
        if seed is None:
            return _derived(self.task.work_id)
        if not isinstance(config, MatchConfig):
            return seed if seed < SEED_LIMIT else _derived(seed)
        if seed < SEED_LIMIT and config.first_game is None and config.match is None:
            return seed
        seats = sorted(config.seats) or None  # The games of a rotation have the same opening.
        return _derived(seed, config.first_game, config.match, config.candidate or None, config.opponent or None, seats)

    def file(self, sha256: str) -> str:
        """The path of a model's file or directory. Raises FileMissing, ArgumentError."""
        if known := self.inputs.get(sha256.lower()):
            return str(known[0])  # Opening it again between two games would count as the command's reading.
        if (path := self.task.inputs.get(sha256.lower())) is None:
            raise FileMissing(f"file {sha256} is not on this node")
        paths = [path]  # The command may also open this one, which ``RINGRAFT_INPUT_MODEL`` names.
        if self.stage.warm or packed_directory.is_packed(path):
            models = (self.task.directory.parent if self.stage.warm else self.run_dir) / "models"
            try:
                paths.insert(0, _kept(path, models / sha256.lower()))
            except packed_directory.BadDirectory as error:
                raise ArgumentError(f"the model {sha256} cannot be unpacked: {error}") from None
        if self.stage.warm:
            paths[0] = _path_for_stage(paths[0], models, self.name)
        if self.name != "train":
            self.inputs[sha256.lower()] = paths
        return str(paths[0])

    def unread_roles(self, result: Mapping[str, Any]) -> list[str] | None:
        """The roles of the inputs that the command has not opened. None if that was not checked, or is unknown."""
        is_training = self.name == "train"
        roles = {unread.GAMES: [*self.inputs]} if is_training else unread.roles(self.task.work_type, self.task.config)
        verdicts = {role: {self.opened.get(name) for name in names} for role, names in roles.items()}
        if found := [role for role in verdicts if False in verdicts[role]]:
            return None if is_training and TrainingResult.of(result).model is None else found
        return [] if verdicts and all(each == {True} for each in verdicts.values()) else None

    def players_of_league(self: _Item[ModelConfig]) -> dict[str, str]:
        """``{model}``, and ``{opponent}`` if the stage has it. An item that names no opponent plays its own model."""
        model = self.file(self.config.model) if self.config.model else ""
        if "opponent" not in self.stage.placeholders:
            if self.config.opponent:
                self.note(f"warning: {self.name} has no {{opponent}} in {FILE_NAME}; the item's opponent is ignored")
            return {"model": model}
        opponent = self.player(self.config.opponent) if self.config.opponent else model
        return {"model": model, "opponent": opponent}

    def build(self, name: str) -> BuildConfig:
        """The definition of a player. Any other agent is a build of itself without options."""
        return BuildConfig.of(builds.builds_of(self.task.config).get(name, BuildConfig.fields(agent=name)))

    def player(self, name: str) -> str:
        """The path of a model or of a build's directory, or the name of an agent."""
        if (build := self.build(name)).source:
            return str(self.task.inputs[build.source])
        name = build.agent
        if model := unread.MODEL.fullmatch(name):
            return self.file(model[1])
        if name not in self.game.agents:
            near = schema.nearest(name, self.game.agents)
            fix = f"did you mean {near!r}?" if near else f"its agents are {', '.join(self.game.agents)}"
            raise ArgumentError(f"{name!r} is neither a model's SHA-256 nor an agent of {self.game.name}; {fix}")
        return name

    def simulations(self, name: str, parameter: str) -> str:
        """A player's search budget in a match: that of ``MODEL@800``, or else the parameter's value."""
        if (model := unread.MODEL.fullmatch(self.build(name).agent)) and model[2]:
            return model[2].removeprefix("@")
        return _text({**self.game.spelled_params, **self.config.params}[parameter])

    def match_players(self, candidate: str, opponent: str, seats: Sequence[str] = ()) -> dict[str, str | Sequence[str]]:
        """The values of the placeholders for a match's agents."""
        values: dict[str, str | Sequence[str]] = {}
        options = {name: _text(self.build(name).options) for name in (candidate, opponent, *seats)}
        roles = {"candidate": candidate} if self.seats == 1 else {"candidate": candidate, "opponent": opponent}
        for role, name in roles.items():
            values[role], values[OPTIONS[role]], values[AGENT_NAMES[role]] = self.player(name), options[name], name
            if self.stage.simulations:
                values[SIMULATIONS[role]] = self.simulations(name, self.stage.simulations)
        if seats:
            values["agents"] = [self.player(name) for name in seats]
            values[OPTIONS["agents"]] = [options[name] for name in seats]
            if self.stage.simulations:
                values[SIMULATIONS["agents"]] = [self.simulations(name, self.stage.simulations) for name in seats]
        values[CLOCK_SCALE] = _text(self.clock_scale)
        return {
            name: value for name, value in values.items() if name in self.stage.placeholders or name not in OF_BUILDS
        }

    def call(
        self, values: Mapping[str, str | Sequence[str]], out: Path | None = None, stream: Stream | None = None
    ) -> Steps[Run]:
        """Run the stage's command once. ``values`` fill its placeholders and override those common to all stages."""
        out = (out or self.task.output_dir).absolute()
        overrides = self.config.params
        common = {"num_games": self.num_games, "num_players": self.seats, "seed": self.seed, "out": str(out)}
        common["metrics"] = str((self.run_dir / METRICS_FILE).absolute())
        common |= {f"params.{name}": value for name, value in {**self.game.spelled_params, **overrides}.items()}
        arguments = self._arguments({**{key: _text(each) for key, each in common.items()}, **values})
        if any("\0" in argument for argument in arguments):
            raise ArgumentError(
                "/config/params: a value has a NUL character, which a command-line argument cannot contain"
            )
        result_file = self.run_dir / RESULT_FILE
        result_file.unlink(missing_ok=True)
        variables, request = {**self.game.env, **self.stage.env}, None
        if self.stage.warm:
            request = {key: value for key, value in common.items() if "." not in key}
            request |= {key: json.loads(str(each)) if key in NUMERIC else each for key, each in values.items()}
            request |= {key: _as_numbers(values[key]) for key in SIMULATIONS.values() if key in values}
            request |= {"stage": self.name, "params": {**self.game.params, **overrides}, "output_dir": str(out)}
            if (function := self.stage.function) is not None:
                request |= {"function": function.name, "parameters": list(function.parameters)}
        else:
            variables["RINGRAFT_OUTPUT_DIR"] = str(out)
        seed = None
        if self.stage.warm or self.stage.continuous or "seed" in self.stage.placeholders:
            seed = int(str(values.get("seed", self.seed)))
        output = yield Command(self.name, arguments, variables, request, self.inputs, seed, stream)
        self.opened.update(output.opened)
        return Run(self.name, self.task.directory, out, result_file, output)

    def _arguments(self, values: Mapping[str, str | Sequence[str]]) -> list[str]:
        """The command line. That of a function runs a copy of ``runner.py``, beside the working directory."""
        if self.stage.function is None:
            return command.fill(self.stage.command, values)
        *python, file = self.stage.command
        script = self.task.directory.parent.absolute() / RUNNER_FILE
        if not script.exists():
            script.write_bytes(RUNNER_SOURCE)
        return [*python, str(script), file]

    def match(self: _Item[MatchConfig], candidate: str, opponent: str, games: int) -> Result:
        """Run a match command that takes a candidate and an opponent, and assigns their seats itself."""
        numbers = {"num_games": str(games), "first_game": str(self.first_game)}
        run = yield from self.call({**self.match_players(candidate, opponent), **numbers})
        return run.counts(games if "num_games" in self.stage.placeholders else None, self.players)

    @contextlib.contextmanager
    def own_out(self, name: str) -> Iterator[Path]:
        """Provide a directory for one of several runs, so that they do not overwrite each other's files."""
        out = self.task.output_dir / name
        out.mkdir()
        yield out
        with contextlib.suppress(OSError):
            out.rmdir()

    def game_of(self: _Item[MatchConfig], seats: Sequence[str], number: int, out: Path | None = None) -> Steps[Run]:
        """Play the game with this number, with a match command that takes the agents of all seats as ``{agents}``."""
        own_seat, seed = number % self.players, (self.seed + number - self.first_game) % SEED_LIMIT
        players = self.match_players(seats[own_seat], seats[own_seat - 1], seats)
        numbers = {"num_games": "1", "first_game": str(number), "seed": str(seed)}
        return (yield from self.call({**players, **numbers}, out))


def _continuous_selfplay(item: _Item[SelfplayConfig]) -> Result:
    """Make the item's model the current one. The supervisor takes the files from the engine, and makes the result."""
    directory, sha256 = item.task.directory.parent.absolute(), item.config.model
    values = {"models_dir": str(directory / ENGINE_MODELS), "model": ""}
    if sha256 is not None:
        if (staged := item.task.inputs.get(sha256)) is None:
            raise FileMissing(f"file {sha256} is not on this node")
        try:
            item.inputs[sha256] = [model := models_dir.install(staged, sha256, directory / ENGINE_MODELS)]
        except packed_directory.BadDirectory as error:
            raise ArgumentError(f"the model {sha256} cannot be unpacked: {error}") from None
        values["model"] = str(model)
    if item.config.opponent:
        item.note("warning: a continuous stage has no {opponent}; the item's opponent is ignored")
    used, is_data = item.stage.placeholders, manifest.data_matcher(item.stage.data or ["*"])
    stream = Stream(sha256, "models_dir" in used or "model" not in used, item.num_games, item.stage.report_s, is_data)
    run = yield from item.call(values, directory / ENGINE_OUT, stream)
    return dict(run.output.json_object or {})


def _selfplay(item: _Item[SelfplayConfig]) -> Result:
    if item.stage.continuous:
        return (yield from _continuous_selfplay(item))
    run = yield from item.call(item.players_of_league())
    train = item.game.stages.get("train")
    needs_rows = train is not None and "total_rows" in train.named
    result = run.selfplay(item.num_games, item.stage.data, needs_rows=needs_rows)
    patterns = list(item.stage.data)
    if (run.out / VIEWER_FILE).exists():
        patterns = [*(patterns or ["*"]), f"!/{VIEWER_FILE}"]
    if patterns:
        (item.run_dir / DATA_FILE).write_text("\n".join(patterns), "utf-8")
    return result


def _training(item: _Item[TrainingConfig]) -> Result:
    has_state = "state" in item.stage.placeholders
    if has_state and not item.config.state:
        raise ArgumentError(f"{{state}} was not in {FILE_NAME} when the game was added; run 'ringraft game add' again")
    has_games = item.config.files is not None or item.task.window() is not None
    games = _provide_games(item) if has_games else _Games({}, {})
    state = {"state": item.config.state} if has_state else {}
    models = item.players_of_league()
    if "best_model" in item.stage.placeholders:
        best = item.config.best_model if has_state else item.config.model
        models["best_model"] = item.file(best) if best else ""
    run = yield from item.call({**models, **state, **games.values})
    result = run.model(has_games=has_games) | TrainingResult.fields(from_model=item.config.model) | games.facts
    if (model_name := TrainingResult.of(result).model_name) is not None:
        (item.run_dir / MODEL_FILE).write_bytes(os.fsencode(model_name))
    return result


class _Games(NamedTuple):
    """The games that a training is given."""

    values: dict[str, str | Sequence[str]]
    """The values of their placeholders."""
    facts: dict[str, Any]
    """What the item's result says of them."""


def _provide_games(item: _Item[TrainingConfig]) -> _Games:
    files, missing = item.task.window(), list(item.config.files_missing)
    files_list, files_dir, used = item.run_dir / WINDOW_FILE, item.run_dir / LINKS_DIRECTORY, item.stage.placeholders
    if files is None:
        files, missing = _named_files(item)
        files_list.write_bytes(b"".join(os.fsencode(path.absolute()) + b"\n" for path in files))
    listed = len(files) + len(missing)
    if "files" in used and not item.stage.warm:
        files = _fitting(files, item.note, may_cut=item.config.is_default_window)
    if "files_dir" in used:
        _link_all(files, files_dir, are_stable=item.stage.stable_names)
    totals = {name: item.task.config.get(name) for name in TOTALS}
    if unknown := sorted(name for name in item.stage.named.intersection(TOTALS) if totals[name] is None):
        raise ArgumentError(f"{{{unknown[0]}}} is unknown, because this training has no dataset")
    window = {"files": list(map(str, files)), "files_dir": str(files_dir), "files_list": str(files_list.absolute())}
    # Named after the newest file, because a warm command may keep the games that it has read.
    item.inputs[f"{unread.GAMES} to {files[-1].parent.name}"] = files[::-1]
    facts: dict[str, Any] = {"files_missing": missing[:MISSING_SHOWN]}
    if len(files) < listed:
        facts["window_share"] = len(files) / listed
    return _Games({**window, **{name: json.dumps(total) for name, total in totals.items()}}, facts)


def _named_files(item: _Item[TrainingConfig]) -> tuple[list[Path], list[str]]:
    """The paths of the files that a training's config lists, and the hashes of those that this node lacks."""
    wanted, inputs = dict.fromkeys(sha256.lower() for sha256 in item.config.files or ()), item.task.inputs
    if not wanted.keys() & inputs.keys():
        raise FileMissing(f"none of the {len(wanted)} files to train on is on this node")
    files = []
    for sha256 in filter(inputs.__contains__, wanted):
        path = inputs[sha256]
        if path.name == OVERFLOW_NAME:
            directory = Path(tempfile.mkdtemp(dir=item.run_dir), sha256)
            directory.mkdir()
            files += unpack_overflow(path, directory, path.stat().st_mtime_ns // 10**6)
        else:
            files.append(path)
    return files, [sha256 for sha256 in wanted if sha256 not in inputs]


def _fitting(files: Sequence[Path], note: Note, *, may_cut: bool) -> list[Path]:
    """The newest paths that fit a command line. Raises ArgumentError if that leaves any out, unless ``may_cut``."""
    sizes = [len(os.fsencode(path)) + 9 for path in files]  # Each also takes a NUL and a pointer.
    limit = min(os.sysconf("SC_ARG_MAX") - COMMAND_BYTES, ARGUMENTS_BYTES_MAX)
    count = sum(total <= limit for total in accumulate(reversed(sizes)))
    if count < len(files):
        fault = (
            f"{{files}} has {len(files)} paths of {sum(sizes)} bytes, and a command line holds {limit}; "
            f"use {{files_list}} or {{files_dir}} in train.command of {FILE_NAME}, or a smaller window"
        )
        if not may_cut or not count:
            raise ArgumentError(fault)
        note(f"warning: the training gets only the newest {count} files: {fault}")
    return list(files[len(files) - count :])


def _evaluation(item: _Item[MatchConfig]) -> Result:
    candidate, opponent = item.config.candidate, item.config.opponent
    if item.game.rounds:
        result = yield from _play_rounds(item, item.game.rounds, (candidate, opponent), item.num_games)
    elif "agents" in item.stage.placeholders:
        result = yield from _rotate_seats(item, candidate, opponent)
    else:
        result = yield from item.match(candidate, opponent, item.num_games)
    result |= MatchResult.fields(candidate=candidate, opponent=opponent)
    if side_faults := faults.added({}, item.side_faults):
        result |= MatchResult.fields(faults=side_faults)
    return result


def _rotate_seats(item: _Item[MatchConfig], candidate: str, opponent: str) -> Result:
    """Play one game at a time, with the opponent in all other seats."""
    shares: list[float | None] = []
    result: dict[str, Any] = {}
    for number in range(item.first_game, item.first_game + item.num_games):
        own_seat = number % item.players
        seats = [candidate if seat == own_seat else opponent for seat in range(item.players)]
        with item.own_out(f"game-{number}") as out:
            run = yield from item.game_of(seats, number, out)
            for seat, counts in enumerate(run.seat_faults(item.players, item.note)):
                item.side_faults.append((faults.SIDES[seat != own_seat], counts))
            if run.is_void():
                shares.append(None)
            else:
                result = run.points(item.players)
                shares.append(result.pop("points")[own_seat])
        item.task.progress({"games": len(shares), "of": item.num_games})
    others = {key: value for key, value in result.items() if key not in ("shared", "void", "pairs", faults.FIELD)}
    if "first_game" in item.stage.placeholders:
        others |= pairs_field(shares, item.first_game, item.players)
    return others | count_places(shares, item.players) | MatchResult.fields(errors=shares.count(None))


def _play_rounds(item: _Item[MatchConfig], rounds: points.Rounds, sides: Sequence[str], count: int) -> Result:
    """Play ``count`` rounds of a game for points, and reduce them to a result between the two sides."""
    own: list[float | None] = []
    others: list[float | None] = []
    total, has_agents = count * rounds.games, "agents" in item.stage.placeholders
    size = rounds.seats if has_agents else points.CALL_GAMES_MAX - points.CALL_GAMES_MAX % rounds.games
    for at in range(0, total, size):
        first = item.first_game * rounds.games + at
        games, seed = range(first, first + min(size, total - at)), _derived(item.seed, at)
        candidate, opponent = yield from (_play_deal if has_agents else _play_sides)(item, sides, games, seed)
        own += candidate
        others += opponent
        item.task.progress({"games": len(own) // rounds.games, "of": count})
    starts = range(0, total, rounds.games)
    return points.result_of((own[at : at + rounds.games], others[at : at + rounds.games]) for at in starts)


def _play_sides(item: _Item[MatchConfig], sides: Sequence[str], games: range, seed: int) -> Steps[list[points.Scores]]:
    """Return each side's scores in the same ``games``, from one run of the command with that side as the candidate."""
    numbers = {"num_games": str(len(games)), "first_game": str(games.start), "seed": str(seed)}
    scores: list[points.Scores] = []
    for side, role in enumerate(("candidate", "opponent")):
        with item.own_out(f"{role}-{games.start}") as out:
            run = yield from item.call(item.match_players(sides[side], sides[1 - side]) | numbers, out)
            scores.append(run.scores("scores", len(games), "games"))
            for reported_as, counts in run.side_faults().items():
                item.side_faults.append((role if reported_as == "candidate" else faults.SIDES[1 - side], counts))
    return scores


def _play_deal(item: _Item[MatchConfig], sides: Sequence[str], games: range, seed: int) -> Steps[list[points.Scores]]:
    """Return each side's points from each seat of one deal. With two seats, both sides have them in the same games."""
    by_seating: dict[tuple[int, ...], points.Scores] = {}
    scores: list[list[float | None]] = [[], []]
    for side, (own_seat, number) in product(range(points.SIDES), enumerate(games)):
        seating = tuple(side if seat == own_seat else 1 - side for seat in range(item.seats))
        if seating not in by_seating:
            players = item.match_players(sides[side], sides[1 - side], [sides[each] for each in seating])
            numbers = {"num_games": "1", "first_game": str(number), "seed": str(seed)}
            with item.own_out(f"{('candidate', 'opponent')[side]}-{number}") as out:
                run = yield from item.call(players | numbers, out)
                for each, counts in zip(seating, run.seat_faults(item.seats, item.note), strict=True):
                    item.side_faults.append((faults.SIDES[each], counts))
                void: points.Scores = [None] * item.seats
                by_seating[seating] = void if run.is_void() else run.scores("points", item.seats, "seats")
        scores[side].append(by_seating[seating][own_seat])
    return [*scores]


def _tournament(item: _Item[MatchConfig]) -> Result:
    names = list(item.config.seats)
    if len(names) != item.players:
        raise ArgumentError(f"/config/seats: has {len(names)} names for {item.players} players")
    rounds = item.game.rounds
    if "agents" in item.stage.placeholders and not rounds:
        run = yield from item.game_of(names, item.first_game)
        if run.is_void():
            raise WrongResult(VOID_MATCH)
        result = run.points(item.players)
    elif len(names) == 2:
        result = yield from (_play_rounds(item, rounds, names, 1) if rounds else item.match(names[0], names[1], 1))
        counts = MatchResult.of(result)
        if not counts.games:
            raise WrongResult(VOID_MATCH)
        result |= MatchResult.fields(points=winners_share([counts.wins or 0, counts.losses or 0]))
    else:
        raise ArgumentError(f"a tournament of {len(names)} players needs {{agents}} in match.command of {FILE_NAME}")
    return result | MatchConfig.fields(seats=names, match=item.config.match or 0)


def _cmaes(item: _Item[FitnessConfig]) -> Result:
    options = {"options": _text(item.config.options)} if "options" in item.stage.placeholders else {}
    run = yield from item.call({"weights": _text(item.config.weights), **options})
    return run.fitness() | FitnessConfig.fields(candidate=item.config.candidate or 0)


_RUNNERS: Final[Mapping[str, tuple[type[GameConfig], Callable[[_Item[Any]], Result]]]] = {
    "selfplay": (SelfplayConfig, _selfplay),
    "training": (TrainingConfig, _training),
    "evaluation": (MatchConfig, _evaluation),
    "tournament": (MatchConfig, _tournament),
    "cmaes": (FitnessConfig, _cmaes),
}


def _text(value: Any) -> str:
    """Format a value as an argument: a string unchanged, None as an empty string, anything else as JSON."""
    if isinstance(value, str):
        return value
    return "" if value is None else json.dumps(value, separators=(",", ":"), ensure_ascii=False)


def _as_numbers(value: str | Sequence[str]) -> Any:
    return as_typed.number(value) if isinstance(value, str) else [as_typed.number(each) for each in value]


def _derived(*parts: object) -> int:
    return int(hashlib.sha256(json.dumps(parts).encode()).hexdigest(), 16) % SEED_LIMIT


def _kept(staged: Path, directory: Path) -> Path:
    """Return a model's path in ``directory``, unpacked if it is a directory.

    For a warm command it outlasts the item, so that the command can cache it by path.
    """
    if packed_directory.is_packed(staged):
        if not directory.is_dir() or not any(directory.iterdir()):
            shutil.rmtree(partial := directory.with_suffix(".part"), ignore_errors=True)
            partial.mkdir(parents=True)
            packed_directory.unpack(staged, partial, is_read_only=True)
            partial.rename(directory)
        path = min(directory.iterdir(), key=lambda each: not each.is_dir())
    else:
        directory.mkdir(parents=True, exist_ok=True)
        link_input(staged, path := directory / staged.name)
    os.utime(directory, ns=(time.time_ns(), time.time_ns()))
    for unused in sorted(directory.parent.iterdir(), key=lambda each: each.stat().st_mtime_ns)[:-MODELS_MAX]:
        shutil.rmtree(unused, ignore_errors=True)
    return path


def _path_for_stage(model: Path, models: Path, stage: str) -> Path:
    """Return a path of ``model`` that only this stage gets.

    A program that caches models by path then opens each once for each stage, which shows that the stage reads it.
    """
    link = models.with_name(f"{models.name}-{stage}")
    if not link.is_symlink():
        link.symlink_to(models.name)
    return link / model.relative_to(models)


def _link_all(files: Sequence[Path], directory: Path, *, are_stable: bool) -> None:
    """Put ``files`` into one new directory."""
    directory.mkdir()
    for path, name in zip(files, link_names(files, are_stable=are_stable), strict=True):
        try:
            os.link(path, f"{directory}/{name}")
        except OSError:  # Another file system, or another user's file.
            (directory / name).symlink_to(path.absolute())
