"""Parses and validates game.yaml: a game's name, its players, and the commands of its stages. See docs/games.md."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from ringraft.base import schema
from ringraft.base.schema import nearest, shown
from ringraft.games import command as commands
from ringraft.games import document
from ringraft.games.document import Plain, Value, is_null

FILE_NAME: Final = "game.yaml"
BYTES_MAX: Final = 65_536
"""Maximum size of game.yaml, which is sent in a request and parsed by the receiving node."""
NAME_CHARS_MAX: Final = 48
PLAYERS_MIN, PLAYERS_MAX = 2, 8
AGENTS_MAX: Final = 64
AGENT_CHARS_MAX: Final = 80
GRACE_S_MAX: Final = 3600
FAULTS_MAX: Final = 50
"""Maximum number of validation errors that are reported together."""

# A stage's settings are copied into its work items, so the limits of a work item apply.
TIMEOUT_S_MAX: Final = 366 * 86_400
ATTEMPTS_MAX: Final = 1000
GPUS_MAX: Final = 64
LABELS_MAX: Final = 64
AMOUNT_MAX: Final = 1e9

NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]*")
AGENT: Final = re.compile(r"(?![0-9a-fA-F]{64}\Z)[A-Za-z0-9][A-Za-z0-9._-]*")
VARIABLE: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
PARAMETER: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]*")
NUMBER: Final = re.compile(r"[+-]?([0-9]{1,30}\.?[0-9]{0,30}|\.[0-9]{1,30})([eE][+-]?[0-9]{1,3})?")

_EVERYWHERE: Final = ("num_players", "seed", "out", "metrics")
PLACEHOLDERS: Final[Mapping[str, tuple[str, ...]]] = {
    "selfplay": ("model", "num_games", *_EVERYWHERE),
    "train": ("model", "files", "files_dir", *_EVERYWHERE),
    "match": ("candidate", "opponent", "agents", "num_games", *_EVERYWHERE),
    "tune": ("weights", "num_games", *_EVERYWHERE),
}
"""The stages, and the placeholders that each has besides ``params.NAME``."""
LISTS: Final = ("files", "agents")
"""Placeholders that become several arguments."""
PER_ITEM: Final = ("seed", "out", "files", "files_dir", "weights")
"""Placeholders that differ for each item. A warm command cannot use them, because it would restart for every item."""

_KEYS: Final = ("name", "players", "setup", "env", "params", "agents", *PLACEHOLDERS)
_STAGE_KEYS: Final = ("command", "env", "requirements", "timeout_s", "grace_s", "max_attempts", "warm")


class ManifestError(Exception):
    """game.yaml is missing or invalid. ``faults`` has one message for each problem."""

    def __init__(self, faults: Sequence[str]) -> None:
        super().__init__("\n".join(faults))
        self.faults = tuple(faults)


@dataclass(frozen=True, slots=True)
class Stage:
    """One command of a game, with the requirements and limits of its work items."""

    command: tuple[str, ...]
    env: Mapping[str, str]
    """The stage's environment variables, which override the game's."""
    requirements: dict[str, Any] | None
    timeout_s: float | None
    grace_s: float | None
    max_attempts: int | None
    placeholders: frozenset[str]
    """The names that ``command`` uses, without braces."""
    weights: tuple[float, ...] | None = None
    """For ``tune``: the vector that the search starts from."""
    warm: bool = False
    """If True, the command stays running and reads one JSON line per item.

    ``placeholders`` then includes the fields of that line.
    """


@dataclass(frozen=True, slots=True)
class Manifest:
    """A validated game.yaml."""

    name: str
    players: tuple[int, ...]
    """The supported numbers of players. The first is the default."""
    setup: tuple[str, ...] | None
    env: Mapping[str, str]
    params: Mapping[str, Any]
    """Default parameters as JSON values.

    A number that JSON would spell differently (``1e-3``, ``0.10``) is a string.
    """
    agents: tuple[str, ...]
    """Named opponents that are not models. Never empty. The first has the fixed rating that anchors the scale."""
    stages: Mapping[str, Stage]


def load(directory: Path) -> Manifest:
    """Read the game.yaml at the top of ``directory``. Raises ManifestError."""
    path = directory / FILE_NAME
    if not path.is_file():
        raise ManifestError([_why_absent(directory)])
    try:
        with path.open("rb") as file:
            return parse(file.read(BYTES_MAX + 1))
    except OSError as error:
        raise ManifestError([f"{path} cannot be read: {error.strerror}"]) from None


def parse(data: bytes) -> Manifest:
    """Parse the content of a game.yaml. Raises ManifestError, which lists every problem."""
    if len(data) > BYTES_MAX:
        raise ManifestError([f"{FILE_NAME}: is larger than {BYTES_MAX} bytes; keep large data in a file of its own"])
    try:
        root = document.read(data)
    except ValueError as error:
        raise ManifestError([f"{FILE_NAME}: {error}"]) from None
    if not isinstance(root, dict):
        raise ManifestError([f"{FILE_NAME}: is {shown(root)}; it must be a map with lines such as 'name: nim'"])
    reader = _Reader()
    manifest = reader.manifest(root)
    if reader.faults:
        raise ManifestError(reader.faults)
    return manifest


def _why_absent(directory: Path) -> str:
    if directory.is_file():
        return f"{directory} is a file; give the directory that holds {FILE_NAME}"
    for other in ("game.yml", "Game.yaml", "game.yaml.txt"):
        if (directory / other).is_file():
            return f"{directory} has {other} but no {FILE_NAME}; rename it"
    what = f"has no {FILE_NAME}" if directory.is_dir() else f"does not exist, so there is no {FILE_NAME}"
    return f"{directory} {what}; 'ringraft game init DIR' writes a game to start from"


def _number(text: str) -> int | float | None:
    """Parse a finite number, or return None. A whole number becomes an int."""
    if not NUMBER.fullmatch(text.strip()) or not math.isfinite(value := float(text)):
        return None
    return int(value) if value.is_integer() and abs(value) <= schema.INTEGER_MAX else value


def _parameter(value: Value, *, is_nested: bool = False) -> Any:
    """Convert a parameter to a JSON value that reproduces the user's spelling when it fills a placeholder."""
    if isinstance(value, list):
        return [_parameter(each, is_nested=True) for each in value]
    if isinstance(value, dict):
        return {key: _parameter(each, is_nested=True) for key, each in value.items()}
    if not isinstance(value, Plain):
        return value
    if is_null(value):
        return None
    if value in ("true", "false"):
        return value == "true"
    number = _number(value)
    if number is not None:
        for same in (number, float(number)):
            if json.dumps(same) == value:
                return same
    return number if is_nested and number is not None else str(value)


class _Reader:
    """Validates the fields. After an error it continues with a default value, so that one pass finds all errors."""

    def __init__(self) -> None:
        self.faults: list[str] = []

    def fault(self, field: str, message: str) -> None:
        if len(self.faults) < FAULTS_MAX:
            self.faults.append(f"{FILE_NAME}: {field}: {message}")

    def manifest(self, root: dict[str, Value]) -> Manifest:
        fields = self.fields("", root, _KEYS)
        name = fields.get("name")
        if name is None:
            self.fault("name", "is missing; add a line such as 'name: nim'")
        elif not isinstance(name, str) or not NAME.fullmatch(name) or len(name) > NAME_CHARS_MAX:
            self.fault("name", f"is {shown(name)}; use up to {NAME_CHARS_MAX} letters, digits, _ and -, as in my_game")
        players = self.players(fields.get("players", "2"))
        setup = self.command("setup", fields["setup"]) if "setup" in fields else None
        env = self.env("env", fields.get("env"))
        params = {key: _parameter(value) for key, value in self.map("params", fields.get("params")).items()}
        for key in params:
            if not PARAMETER.fullmatch(key):
                self.fault("params", f"{shown(key)} is not a valid parameter name; use letters, digits, _, . and -")
        agents = self.agents(fields.get("agents", "random"))
        stages = {stage: self.stage(stage, fields[stage], params, players) for stage in PLACEHOLDERS if stage in fields}
        if not stages:
            self.fault("stages", f"no stage is defined; add one of {', '.join(PLACEHOLDERS)} with a command under it")
        return Manifest(str(name), players, setup, env, params, agents, stages)

    def map(self, field: str, value: Value | None) -> dict[str, Value]:
        if isinstance(value, dict):
            return value
        if not is_null(value):
            self.fault(field, f"is {shown(value)}; write a map, with 'key: value' on indented lines or in braces")
        return {}

    def fields(self, field: str, value: Value | None, known: Collection[str]) -> dict[str, Value]:
        """Return a map's known, non-null fields, and report its unknown keys."""
        found = self.map(field, value)
        for key in found:
            if key not in known and len(self.faults) < FAULTS_MAX:
                near = nearest(key.lower(), known)
                if not field and key in _STAGE_KEYS:
                    fix = "this key belongs to a stage; indent it under that stage"
                else:
                    fix = f"did you mean {near!r}?" if near else f"the valid keys here are {', '.join(known)}"
                self.fault(f"{field}.{key[:64]}".lstrip("."), f"unknown key {shown(key)}; {fix}")
        return {key: each for key, each in found.items() if key in known and not is_null(each)}

    def number(self, field: str, value: Value | None, low: float, high: float, *, above: bool = False) -> float | None:
        if value is None:
            return None
        number = _number(value) if isinstance(value, str) else None
        if number is None or not low <= number <= high or (above and number == low):
            start = f"above {low:.0f}, up" if above else f"from {low:.0f}"
            self.fault(field, f"is {shown(value)}; write a number {start} to {high:.0f}, without a unit")
            return None
        return number

    def integer(self, field: str, value: Value | None, low: int, high: int) -> int | None:
        number = _number(value) if isinstance(value, str) else None
        if isinstance(number, int) and low <= number <= high:
            return number
        if value is not None:
            self.fault(field, f"is {shown(value)}; write a whole number from {low} to {high}")
        return None

    def players(self, value: Value) -> tuple[int, ...]:
        counts = [self.integer("players", each, PLAYERS_MIN, PLAYERS_MAX) for each in _listed(value)]
        if not counts:
            self.fault("players", "is an empty list; write 2, or a list such as [2, 3, 4]")
        return tuple(dict.fromkeys(count for count in counts if count is not None))

    def agents(self, value: Value) -> tuple[str, ...]:
        names = _listed(value)
        if not 1 <= len(names) <= AGENTS_MAX:
            self.fault("agents", f"has {len(names)} names; give 1 to {AGENTS_MAX}, or leave it out for [random]")
        for index, name in enumerate(names[:AGENTS_MAX]):
            if not isinstance(name, str) or not AGENT.fullmatch(name) or len(name) > AGENT_CHARS_MAX:
                rule = (
                    f"up to {AGENT_CHARS_MAX} letters, digits, _, . and -; 64 hex digits would mean a model's SHA-256"
                )
                self.fault("agents", f"{shown(name)} is not a valid agent name; use {rule}")
            elif name in names[:index]:
                self.fault("agents", f"{shown(name)} is listed twice; keep one")
        return tuple(map(str, names))

    def texts(self, field: str, value: Value | None) -> dict[str, str]:
        found = self.map(field, value)
        for key, text in found.items():
            if not isinstance(text, str):
                self.fault(f"{field}.{key[:64]}", f"is {shown(text)}; write a single string, in quotes")
        return {key: str(text) for key, text in found.items() if isinstance(text, str)}

    def env(self, field: str, value: Value | None) -> dict[str, str]:
        variables = self.texts(field, value)
        for name in variables:
            if not VARIABLE.fullmatch(name):
                self.fault(field, f"{shown(name)} is not a variable's name; write NAME: value")
        return variables

    def command(self, field: str, value: Value) -> tuple[str, ...]:
        if isinstance(value, dict):
            self.fault(field, f"is {shown(value)}; write a list such as [python3, play.py]")
            return ()
        try:
            arguments = commands.split(value) if isinstance(value, str) else [_argument(each) for each in value]
        except ValueError as error:
            self.fault(field, str(error))
            return ()
        if not arguments or not arguments[0]:
            self.fault(field, "names no program; write a list such as [python3, play.py]")
        return tuple(arguments)

    def stage(self, name: str, value: Value, params: Collection[str], players: Sequence[int]) -> Stage:
        if not isinstance(value, dict):
            self.fault(name, f"is {shown(value)}; put the command on an indented line below it, after 'command:'")
            return Stage((), {}, None, None, None, None, frozenset())
        fields = self.fields(name, value, (*_STAGE_KEYS, "weights") if name == "tune" else _STAGE_KEYS)
        if "command" not in fields:
            self.fault(f"{name}.command", f"is missing; add one such as 'command: [python3, {name}.py]'")
        command = self.command(f"{name}.command", fields["command"]) if "command" in fields else ()
        placeholders, warm = self.placeholders(name, command, params), fields.get("warm", "false")
        if str(warm).lower() not in ("true", "false", "yes", "no"):
            self.fault(f"{name}.warm", f"is {shown(warm)}; write true or false")
        if is_warm := str(warm).lower() in ("true", "yes"):
            for each in sorted(placeholders.intersection(PER_ITEM)):
                fix = f'a warm command reads "{each}" from the JSON line on its standard input'
                self.fault(f"{name}.command", f"{{{each}}} differs for each item, so it cannot be an argument; {fix}")
            placeholders |= {each for each in PLACEHOLDERS[name] if each != "agents" or max(players, default=0) > 2}
        return Stage(
            command=command,
            placeholders=placeholders,
            warm=is_warm,
            env=self.env(f"{name}.env", fields.get("env")),
            requirements=self.requirements(f"{name}.requirements", fields.get("requirements")) or None,
            timeout_s=self.number(f"{name}.timeout_s", fields.get("timeout_s"), 0, TIMEOUT_S_MAX, above=True),
            grace_s=self.number(f"{name}.grace_s", fields.get("grace_s"), 0, GRACE_S_MAX),
            max_attempts=self.integer(f"{name}.max_attempts", fields.get("max_attempts"), 1, ATTEMPTS_MAX),
            weights=self.weights(fields["weights"]) if "weights" in fields else None,
        )

    def placeholders(self, stage: str, command: Sequence[str], params: Collection[str]) -> frozenset[str]:
        field = f"{stage}.command"
        known = (*PLACEHOLDERS[stage], *(f"params.{name}" for name in params))
        used: set[str] = set()
        for argument in command:
            try:
                names = commands.placeholders(argument)
            except ValueError as error:
                self.fault(field, str(error))
                continue
            for name in names:
                if name not in known and name not in used and len(self.faults) < FAULTS_MAX:
                    self.fault(field, f"unknown placeholder {{{name[:64]}}}; {_placeholder_fix(stage, name, known)}")
                elif name in LISTS and argument != f"{{{name}}}":
                    self.fault(
                        field,
                        f"{{{name}}} expands to several arguments, so it cannot be part of {shown(argument)}; "
                        "write it as a separate argument",
                    )
                used.add(name)
        if command and commands.PLACEHOLDER.search(command[0].replace("{{", "")):
            # A submitter sets the values, and must not be able to choose the program.
            self.fault(
                field, f"the program {shown(command[0])} has a placeholder; only arguments may have placeholders"
            )
        return frozenset(used)

    def weights(self, value: Value) -> tuple[float, ...]:
        numbers = [_number(each) if isinstance(each, str) else None for each in _listed(value)]
        if not numbers or None in numbers:
            self.fault("tune.weights", f"is {shown(value)}; write a list of numbers such as [0.5, 0, -1]")
        return tuple(float(number) for number in numbers if number is not None)

    def requirements(self, field: str, value: Value | None) -> dict[str, Any]:
        fields = self.fields(field, value, ("gpu", "cpus", "memory_gb", "labels"))
        needs: dict[str, Any] = {}
        if "gpu" in fields:
            needs["gpu"] = self.gpu(f"{field}.gpu", fields["gpu"])
        for key in ("cpus", "memory_gb"):
            if key in fields:
                needs[key] = self.number(f"{field}.{key}", fields[key], 0, AMOUNT_MAX)
        if labels := self.texts(f"{field}.labels", fields.get("labels")):
            needs["labels"] = labels
            self.check(f"{field}.labels", labels, schema.Map(schema.String(128), LABELS_MAX, schema.NAME))
        return needs

    def gpu(self, field: str, value: Value) -> str | dict[str, Any]:
        if isinstance(value, str):
            # Read as a name, "gpu: 1" would wait forever for a GPU model called "1".
            count = _number(value)
            if (count is not None and count <= GPUS_MAX) or value.lower() in ("true", "false", "yes", "no"):
                self.fault(
                    field, f"{shown(value)} is not a GPU model; write gpu: {{count: {count or 1}}}, or leave gpu out"
                )
            self.check(field, str(value), schema.NAME)
            return str(value)
        fields = self.fields(field, value, ("names", "count", "min_vram_gb"))
        need: dict[str, Any] = {}
        if "names" in fields:
            need["names"] = [str(name) if isinstance(name, str) else name for name in _listed(fields["names"])]
            self.check(f"{field}.names", need["names"], schema.Array(schema.NAME, GPUS_MAX, 1))
        if "count" in fields:
            count = need["count"] = self.number(f"{field}.count", fields["count"], 0, GPUS_MAX, above=True)
            if isinstance(count, float) and count > 1:
                self.fault(f"{field}.count", f"is {count}; write a fraction below 1 or a whole number")
        if "min_vram_gb" in fields:
            need["min_vram_gb"] = self.number(f"{field}.min_vram_gb", fields["min_vram_gb"], 0, AMOUNT_MAX)
        return need

    def check(self, field: str, value: object, expected: schema.Schema) -> None:
        for fault in schema.Checker(expected).faults(value):
            self.fault(field + fault.pointer.replace("/", "."), fault.message)


def _listed(value: Value) -> list[Value]:
    """Return ``value`` as a list. A single value or comma-separated values without brackets are accepted too."""
    if isinstance(value, str):
        return [each.strip() for each in value.split(",")]
    return value if isinstance(value, list) else [value]


def _argument(value: Value) -> str:
    """Convert one element of a command list to a string. Raises ValueError."""
    if isinstance(value, str):
        return str(value)
    # Formatters rewrite an unquoted {model} as { model } or {model: null}.
    if isinstance(value, dict) and len(value) == 1 and all(map(is_null, value.values())):
        return f"{{{next(iter(value))}}}"
    raise ValueError(f"YAML reads one argument as {shown(value)}; put it in quotes")


def _placeholder_fix(stage: str, name: str, known: Sequence[str]) -> str:
    listed = f"{stage} has {', '.join(f'{{{each}}}' for each in PLACEHOLDERS[stage])} and {{params.NAME}}"
    if others := [other for other, names in PLACEHOLDERS.items() if name in names]:
        return f"it belongs to {' and '.join(others)}; {listed}"
    if f"params.{name}" in known:
        return f"did you mean {{params.{name}}}?"
    if name.startswith("params."):
        names = [each.removeprefix("params.") for each in known if each.startswith("params.")]
        near = nearest(name.removeprefix("params."), names)
        return f"did you mean {{params.{near}}}?" if near else "declare the parameter with a default under params"
    near = nearest(name.lower(), known)
    return f"did you mean {{{near}}}?" if near else f"{listed}; write {{{{ and }}}} for literal braces"
