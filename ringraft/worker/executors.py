"""Executors: the program that runs each type of work, and the schema of its arguments.

An item selects only the type, and the worker's settings select the program. The item's config reaches the program as
data and never becomes part of a command line. Bundles are the exception, on a worker that allows code.
"""

from __future__ import annotations

import importlib.util
import logging
import os
import re
from collections.abc import Callable, Collection, Coroutine, Hashable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Annotated, Any, Final

from ringraft.base import schema
from ringraft.base.schema import Field
from ringraft.data import sync
from ringraft.games.builds import builds_of
from ringraft.games.work_types import NO_SEARCH_STEPS
from ringraft.items.item_fields import WORK_TYPE_ALIASES
from ringraft.payloads.games import BuildConfig
from ringraft.requests.base import Request
from ringraft.worker.inherited import find_program
from ringraft.worker.item import ProgramRun, StoredItem
from ringraft.worker.plan import Plan
from ringraft.worker.report_body import ReportBody
from ringraft.worker.reporting.reports import Cluster

logger = logging.getLogger(__name__)

ENTRY_POINT: Final = re.compile(r"[A-Za-z_]\w*(\.[A-Za-z_]\w*)*:[A-Za-z_]\w*\Z")
NAMES_FILE: Final = re.compile(r"[0-9a-f]{64}(@\d+)?\Z")
TEXT_CHARS_MAX: Final = 4096
ARRAY_ITEMS_MAX: Final = 4096
FAULTS_SHOWN: Final = 5


class Argument(Request):
    """One field of a declared executor's config."""

    type: Annotated[str, Field(schema.Choice(("string", "integer", "number", "boolean", "array", "any")))]
    required: Annotated[bool, Field(schema.Boolean())] = False
    choices: Annotated[Sequence[str], Field(schema.Array(schema.String(TEXT_CHARS_MAX), ARRAY_ITEMS_MAX, 1))] = ()
    minimum: Annotated[float | None, Field(schema.Number(-float(schema.INTEGER_MAX)))] = None
    maximum: Annotated[float | None, Field(schema.Number(-float(schema.INTEGER_MAX)))] = None
    max_chars: Annotated[int, Field(schema.Integer(1, TEXT_CHARS_MAX))] = TEXT_CHARS_MAX
    max_items: Annotated[int, Field(schema.Integer(1, ARRAY_ITEMS_MAX))] = ARRAY_ITEMS_MAX


class Declaration(Request):
    """One entry of ``worker.executors``."""

    ONE_OF = ("command", "entry_point")

    command: Annotated[Sequence[str], Field(schema.Array(schema.String(TEXT_CHARS_MAX, 1), 256, 1))] = ()
    entry_point: Annotated[str | None, Field(schema.String(256, 3))] = None
    arguments: Annotated[dict[str, Argument] | None, Field(schema.Map(Argument.schema(), 256))] = None
    environment: Annotated[Mapping[str, str], Field(schema.Map(schema.String(TEXT_CHARS_MAX), 256))] = {}
    inputs: Annotated[Sequence[str], Field(schema.Array(schema.String(256, 1), 256))] = ()
    collect: Annotated[bool, Field(schema.Boolean())] = False
    warm: Annotated[bool, Field(schema.Boolean())] = False
    grace_s: Annotated[float | None, Field(schema.Number(0, 3600))] = None
    games: Annotated[Sequence[str], Field(schema.Array(schema.ID, 256, 1))] = ()


DECLARATION: Final = schema.Checker(Declaration.schema())


class ExecutorError(Exception):
    """A declaration in ``worker.executors`` is invalid. The message names it."""


class ProgramMissing(ExecutorError):
    """The declared program is not on this machine. The worker starts without that executor."""


class SecretMissing(Exception):
    """A secret cannot be read on this worker. The message never contains its value."""


@dataclass(frozen=True, slots=True)
class Resolved:
    """The data that an executor reads from the cluster before its program starts."""

    config: Mapping[str, Any]
    """The item's config with defaults filled in. Its files are fetched, and the program receives it."""
    surroundings: Mapping[str, Any] | None = None
    """The values that ``Task.dependencies`` and ``Task.best`` return."""
    completion: ReportBody | None = None
    """The body of the item's completion, when no program has to run."""


@dataclass(frozen=True, slots=True)
class Setup:
    """The command that prepares a bundle once on each worker."""

    command: tuple[str, ...]
    environment: Mapping[str, str] = field(default_factory=dict)
    files: tuple[str, ...] = ()
    """The files and directories of the bundle that it depends on. Empty means all."""
    secrets: tuple[str, ...] = ()
    """The names of the secrets that it gets."""
    secret_values: Mapping[str, str] = field(default_factory=dict, repr=False)


@dataclass(frozen=True, slots=True)
class Executor:
    """The definition of a work type's program: a command with fixed arguments, a Python function, or a plan."""

    work_type: str
    command: tuple[str, ...] | None = None
    entry_point: str | None = None
    plan: Plan | None = None
    is_plan_light: bool = False
    """If True, the plan touches only the item's inputs and result. While those are small, it needs no thread."""
    arguments: schema.Checker | None = None
    """The schema of ``config``. None accepts any object."""
    environment: Mapping[str, str] = field(default_factory=dict)
    inputs: tuple[str, ...] = ()
    """Config fields that hold file hashes, or agents that may be models. The files are fetched before the start."""
    collect: bool = False
    """If True, each attempt gets a new output directory, and every file in it becomes an artifact."""
    grace_s: float | None = None
    """The time between SIGTERM and SIGKILL, for items that set no ``grace_s`` of their own."""
    has_nested_inputs: bool = True
    """If True, the values of an object in an input field are inputs too."""
    takes_state: bool = True
    """If True, a training gets its dataset's state as ``config.state``, and leaves it to the next."""
    window_variable: str | None = None
    """The environment variable for the list of a training's window. Without one, the plan reads the list itself."""
    partial_input: str | None = None
    """The name of a list-valued input field. The program can run if at least one of its files is available."""
    resolve: Callable[[Cluster, StoredItem], Coroutine[Any, Any, Resolved]] | None = None
    """Fills in the config fields that the item omits, by reading from the cluster.

    Raises ArgumentError, ClientError.
    """
    games: tuple[str, ...] | None = None
    """The games that this executor plays. None accepts any item of its type."""
    isolates_gpus: bool = False
    """If True, an item sees GPUs only if it requests them."""
    borrows_gpu: bool = False
    """If True, an item that requests no GPU borrows an unused one, if there is one."""
    refusal: Callable[[ProgramRun], str | None] | None = None
    """Returns the reason why an item must not run here, or None. Called before any of the item's files are fetched."""
    setup: Callable[[Path], Setup | None] | None = None
    """For executors of bundles: reads the setup command from an unpacked bundle. Raises ArgumentError."""
    build: Callable[[Path], Setup] | None = None
    """For a game's stage: reads the command that compiles a source from the game's bundle. Raises ArgumentError."""
    inline: Callable[[sync.Cluster, Mapping[str, Any]], Coroutine[Any, Any, dict[str, Any]]] | None = None
    """A coroutine that runs inside the worker instead of a process, for work that only calls the API. Raises
    ClientError.
    """
    bundle: str | None = None
    """The cache key of the item's bundle: its SHA-256, and a suffix if the item names the setup. Set by ``bind``."""
    runs_game_bundle: bool = False
    """If True, the program is in the bundle of the item's game."""
    bind: Callable[[Executor, Mapping[str, Any]], Executor] | None = None
    """Returns a copy of the executor that is specialised for one item's config."""
    secrets: Callable[[Sequence[str]], dict[str, str]] | None = None
    """Reads those of the named secrets that the worker has as files. Blocks on the disk. Raises SecretMissing."""
    stage_secrets: Callable[[Path], Sequence[str]] | None = None
    """For a game's stage: reads from the bundle's directory which of the item's secrets its command gets."""
    roles: Callable[[Mapping[str, Any]], Mapping[str, Sequence[str]]] | None = None
    """For a game's stage: returns the inputs that the item with this config must open, by their role."""
    warm: bool | Callable[[Path], Hashable] = False
    """Whether the process is kept between items.

    A function reads the directory of the item's bundle. It returns None for no, and else a value that is equal for
    all executors that share the process.
    """
    continuous: Callable[[Path], bool] | None = None
    """Reads from the directory of the item's bundle whether the program is an engine (``process/continuous.py``)."""

    def bundle_of(self, item: ProgramRun) -> str | None:
        """The cache key of the bundle that the item runs in, if any."""
        return item.game["bundle"] if self.runs_game_bundle and item.game else self.bundle

    def files(self, config: Mapping[str, Any]) -> list[str]:
        """The hashes of the input files that ``config`` names, without duplicates."""
        named: list[str] = []
        agents = [BuildConfig.of(build).agent for build in builds_of(config).values()] if self.build else []
        for value in (*map(config.get, self.inputs), agents):
            value = list(value.values()) if isinstance(value, dict) and self.has_nested_inputs else value
            for each in value if isinstance(value, list) else [value]:
                if isinstance(each, str) and NAMES_FILE.match(each):
                    named.append(each[:64])
        return list(dict.fromkeys(named))

    def can_do_without(self, config: Mapping[str, Any], missing: Collection[str]) -> bool:
        """Whether the program can run without the ``missing`` files."""
        spared = config.get(self.partial_input) if self.partial_input is not None else None
        return isinstance(spared, list) and set(missing) < set(spared)

    def fault(self, config: Any) -> str | None:
        """The reason why ``config`` is invalid, or None."""
        if self.arguments is None:
            return None if isinstance(config, dict) else "config must be an object"
        faults = self.arguments.faults(config, "/config")
        if not faults:
            return None
        more = f" (and {len(faults) - FAULTS_SHOWN} more)" if len(faults) > FAULTS_SHOWN else ""
        return "bad arguments: " + "; ".join(f"{f.pointer}: {f.message}" for f in faults[:FAULTS_SHOWN]) + more


@dataclass(frozen=True, slots=True)
class Executors:
    """The executors that a worker offers, and for each ``missing`` work type the reason why it is unavailable."""

    offered: Mapping[str, Executor] = field(default_factory=dict)
    missing: Mapping[str, str] = field(default_factory=dict)
    bundled: Mapping[str, Executor] = field(default_factory=dict)
    """By work type, for items that come with a bundle. Empty unless the worker allows code."""
    secrets: tuple[str, ...] = ()
    """The names of the secrets that the worker offers."""
    for_games: Mapping[str, Executor] = field(default_factory=dict)
    """By work type, for the items of an uploaded game: its bundle's stage, or else a declared executor."""
    declared: frozenset[str] = frozenset()
    """The work types in ``worker.executors``, whether or not their programs were found."""

    @classmethod
    def load(
        cls,
        declared: Mapping[str, Mapping[str, Any]],
        work_types: tuple[str, ...] | None,
        built_in: Executors | None = None,
        *,
        allow_code: bool = False,
    ) -> Executors:
        """The built-in and the declared executors, limited to ``work_types``. Raises ExecutorError."""
        built_in = built_in or cls()
        offered, missing = dict(built_in.offered), dict(built_in.missing)
        bundled = dict(built_in.bundled) if allow_code else {}
        offered[sync.WORK_TYPE] = Executor(
            sync.WORK_TYPE, inline=sync.run, arguments=schema.Checker(sync.ARGUMENTS), inputs=("files",)
        )
        for name, declaration in declared.items():
            work_type = WORK_TYPE_ALIASES.get(name, name)
            try:
                offered[work_type] = declare(work_type, declaration)
                missing.pop(work_type, None)
            except ProgramMissing as error:
                offered.pop(work_type, None)
                missing[work_type] = str(error)
        if work_types is not None:
            work_types = tuple(WORK_TYPE_ALIASES.get(name, name) for name in work_types)
            missing |= {
                name: "worker.allow_code is off" for name in built_in.bundled.keys() - {*offered, *missing, *bundled}
            }
            for work_type in work_types:
                if work_type not in {*offered, *missing, *bundled}:
                    missing[work_type] = f"worker.executors has no {work_type!r}: declare a command or an entry_point"
            offered = {name: executor for name, executor in offered.items() if name in work_types}
            missing = {name: why for name, why in missing.items() if name in work_types}
            bundled = {name: executor for name, executor in bundled.items() if name in work_types}
        declared_types = frozenset(WORK_TYPE_ALIASES.get(name, name) for name in declared)
        own = declared_types & offered.keys()
        stages = {name: replace(executor, runs_game_bundle=True) for name, executor in bundled.items()}
        for_games = {
            name: replace(executor, isolates_gpus=True, borrows_gpu=False)
            for name, executor in ({name: offered[name] for name in own} | stages).items()
        }
        return cls(offered, missing, bundled, built_in.secrets if bundled else (), for_games, declared_types)

    @property
    def work_types(self) -> list[str]:
        """The types that the worker claims."""
        return sorted({*self.offered, *self.bundled})

    def log_missing(self) -> None:
        """Log what the worker cannot run. The built-in games are optional for a worker that runs uploaded ones."""
        optional = set()
        for work_type, why in self.missing.items():
            if work_type not in self.bundled:
                logger.warning("%s is not offered: %s action=not_offered work_type=%s", work_type, why, work_type)
            elif work_type in self.declared:
                logger.warning(
                    "%s runs only uploaded code: %s action=not_offered work_type=%s", work_type, why, work_type
                )
            else:
                optional.add(why)
        for why in sorted(optional):
            logger.info("this worker runs your own games; %s action=no_built_in_games", why)

    def games(self) -> dict[str, list[str]]:
        """Return the games that the worker can run without a bundle, by work type.

        A work type that is not listed accepts any game.
        """
        named = {name: list(each.games) for name, each in self.offered.items() if each.games is not None}
        if importlib.util.find_spec("cmaes") is None:
            named[NO_SEARCH_STEPS] = []
        return {name: [] for name in self.bundled if name not in self.offered} | named

    def for_item(self, item: StoredItem) -> Executor | None:
        """The executor of an item. A bundle runs only on a worker that allows code."""
        work_type = item.work_type
        if item.runs_code:
            executor = self.bundled.get(work_type)
            return executor.bind(executor, item.config) if executor is not None and executor.bind else None
        return (self.for_games if item.has_code else self.offered).get(work_type)


def declare(work_type: str, entry: Mapping[str, Any]) -> Executor:
    """Build the executor for one entry of ``worker.executors``. Raises ExecutorError."""
    where = f"worker.executors.{work_type}"
    entry = _plain(entry)
    faults = DECLARATION.faults(entry)
    if faults:
        raise ExecutorError("; ".join(f"{where}{f.pointer.replace('/', '.')} {f.message}" for f in faults))
    declaration = Declaration.of(entry)
    arguments = declaration.arguments
    checker = None if arguments is None else schema.Checker(_object(arguments))
    environment = declaration.environment
    for name, value in environment.items():
        if not name or "=" in name or "\0" in name + value:
            raise ExecutorError(f"{where}.environment: {name!r} is empty or has = or NUL in it; write NAME: value")
    games = tuple(declaration.games) or None
    inputs = tuple(declaration.inputs)
    for name in inputs:
        if arguments is not None and name not in arguments:
            raise ExecutorError(f"{where}.inputs names {name!r}, which is not in {where}.arguments; add it there")
    common = Executor(
        work_type,
        arguments=checker,
        environment=environment,
        games=games,
        inputs=inputs,
        collect=declaration.collect,
        grace_s=declaration.grace_s,
        warm=declaration.warm,
        has_nested_inputs=False,
        takes_state=False,
        window_variable="RINGRAFT_FILES_LIST",
    )
    entry_point = declaration.entry_point
    if entry_point is not None:
        if not ENTRY_POINT.match(entry_point):
            raise ExecutorError(f"{where}.entry_point {entry_point!r} is not of the form module:function")
        return replace(common, entry_point=entry_point)
    program, *rest = declaration.command
    path = find_program(program, environment)
    if path is None and os.sep in program and os.path.isfile(program):
        raise ProgramMissing(
            f"{where}.command: {program!r} is not executable; chmod +x it or put its interpreter first, and restart"
        )
    if path is None:
        raise ProgramMissing(
            f"{where}.command: there is no program {program!r}; install it or give its full path, and restart"
        )
    return replace(common, command=(path, *rest))


def _object(arguments: Mapping[str, Argument]) -> schema.Object:
    return schema.Object(
        {name: Field(_type(argument), required=argument.required) for name, argument in arguments.items()}
    )


def _type(argument: Argument) -> schema.Schema:
    low, high = argument.minimum, argument.maximum
    limit = schema.INTEGER_MAX
    match argument.type:
        case "string" if argument.choices:
            return schema.Choice(tuple(argument.choices))
        case "string":
            return schema.String(argument.max_chars)
        case "integer":
            return schema.Integer(-limit if low is None else int(low), limit if high is None else int(high))
        case "number":
            return schema.Number(-float(limit) if low is None else low, float(limit) if high is None else high)
        case "boolean":
            return schema.Boolean()
        case "array":
            return schema.Array(schema.Anything(), argument.max_items)
    return schema.Anything()


def _plain(value: Any) -> Any:
    """Convert the settings' read-only mappings and tuples to the JSON types that the schema checker expects."""
    if isinstance(value, Mapping):
        return {k: _plain(v) for k, v in value.items()}
    if isinstance(value, list | tuple):
        return [_plain(v) for v in value]
    return value
