"""Loads a process's settings from all sources, and reports all errors at once.

Precedence: command line, ``RINGRAFT_SECTION__KEY``, the legacy ``P2P_*`` and ``RINGRIFT_*`` variables, files (later
ones win), ``config/defaults.yaml``. This is the only module that reads the environment.
"""

from __future__ import annotations

import copy
import functools
import os
import re
import site
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from importlib.resources import files as package_files
from pathlib import Path
from typing import Any, get_type_hints

from ringraft.base.strict_yaml import parse_yaml
from ringraft.settings.aliases import ALIASES, NEEDED_BY, SWITCHES, WITHOUT_EFFECT
from ringraft.settings.choices import NodeRole
from ringraft.settings.convert import Fault, closest, convert, nearest, setting_types
from ringraft.settings.derive import (
    ALIAS_RANK,
    DEFAULT_RANK,
    ENV_RANK,
    FILE_RANK,
    FLAG_RANK,
    PROFILE_RANK,
    Values,
    derive,
    host_node_id,
)
from ringraft.settings.document import Document, read_document, settings_document
from ringraft.settings.rules import broken_rules
from ringraft.settings.secret import Secret
from ringraft.settings.tree import (
    AuthSettings,
    ClusterSettings,
    HttpSettings,
    MembershipSettings,
    NodeEntry,
    NodeSettings,
    QueueSettings,
    RaftSettings,
    Settings,
    WorkerSettings,
    section_names,
)

__all__ = [
    "AuthSettings",
    "ClusterSettings",
    "ConfigError",
    "HttpSettings",
    "MembershipSettings",
    "NodeEntry",
    "NodeRole",
    "NodeSettings",
    "QueueSettings",
    "RaftSettings",
    "Secret",
    "Settings",
    "WorkerSettings",
    "aws_variables",
    "default_files",
    "defaults_text",
    "environment_with",
    "failpoint",
    "inherited_environment",
    "lists_other_machines",
    "load_settings",
]

SYSTEM_DIRECTORY = Path("/etc/ringraft")
ENV_PREFIX = "RINGRAFT_"
ENV_FAILPOINT = "RINGRAFT_FAILPOINT"
ENV_JOIN_TOKEN = "RINGRAFT_JOIN_TOKEN"
"""The short name of the variable for ``auth.join_token``. It counts as unset if it is empty."""
ENV_RESERVED = frozenset(
    {"RINGRAFT_ADDR", "RINGRAFT_TOKEN", "RINGRAFT_TOKEN_FILE", "RINGRAFT_PYTHON", "RINGRAFT_VENV", ENV_FAILPOINT}
    | {"RINGRAFT_CA_FILE", "RINGRAFT_LOCK_TOKEN"}
)
"""Environment variables of the command line and the scripts in ``bin/``. They are not settings."""
ENV_EXECUTOR = frozenset(
    f"RINGRAFT_{name}" for name in ("ITEM_FILE", "RESULT_FILE", "ERROR_FILE", "PROGRESS_FILE", "OUTPUT_DIR")
)
"""Variables that a worker sets for its programs. A ringraft command started by such a program ignores them."""

SERVICE_NAME = re.compile(r"(?!.*__)\w+_(SERVICE_(HOST|PORT(_\w+)?)|PORT_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)")
SERVICE_URL = re.compile(r"(tcp|udp|sctp)://\S+:\d+")
"""Kubernetes sets variables with these names, and ``NAME_PORT`` with this value, for each Service of a namespace."""

ON, OFF = ("true", "1", "yes", "on"), ("false", "0", "no", "off")
"""The accepted spellings of a boolean variable."""


class ConfigError(Exception):
    """The settings are invalid. ``faults`` has one message per error."""

    def __init__(self, faults: Sequence[str]) -> None:
        super().__init__("; ".join(faults))
        self.faults = tuple(faults)


@dataclass(frozen=True, slots=True)
class _Given:
    """One setting's value before conversion to its type, with its source."""

    key: str
    raw: Any
    origin: str
    rank: int
    is_text: bool = False
    only_on: str | None = None
    """The node that it applies to, if it comes from an entry of a host list."""


def load_settings(
    overrides: Mapping[str, Any] | None = None,
    *,
    env: Mapping[str, str] | None = None,
    files: Sequence[Path] = (),
) -> Settings:
    """Load and validate the settings.

    ``overrides`` are command-line values by ``section.key``; strings are parsed like flags. ``env`` defaults to the
    process's environment. Later files override earlier ones. Raises ConfigError with every error.
    """
    environ, values = _without_services(os.environ if env is None else env), Values()
    given = [
        *_from_files(files, values),
        *_from_aliases(environ, values.warnings),
        *_from_environment(environ, values),
        *(_Given(key, raw, "command line", FLAG_RANK, is_text=True) for key, raw in (overrides or {}).items()),
    ]
    node_id = _node_id(given)
    given = [one for one in given if one.only_on in (None, node_id)]
    for one in sorted([*_from_defaults(given), *given], key=lambda g: g.rank):
        _take(one, values)
    derive(values)
    settings = _build(values)
    broken = [*broken_rules(settings), *_contradictions(values, environ)]
    faults = [*values.faults, *filter(values.is_certain, broken)]
    if faults:
        raise ConfigError(faults)
    return settings


def _node_id(given: Sequence[_Given]) -> str:
    stated = [one.raw for one in sorted(given, key=lambda g: g.rank) if one.key == "node.node_id"]
    return str(stated[-1]).strip() if stated and stated[-1] is not None else host_node_id()


def lists_other_machines(path: Path, overrides: Mapping[str, Any], files: Sequence[Path]) -> bool:
    """Return True if ``path``, one of ``files``, is a host list that has no entry for the node of these settings."""
    values = Values()
    given = [*_from_files(files, values), *_from_aliases(os.environ, []), *_from_environment(os.environ, values)]
    given += [_Given(key, raw, "command line", FLAG_RANK) for key, raw in overrides.items()]
    listed = read_document(path).values.get("cluster.nodes")
    return isinstance(listed, Mapping) and _node_id(given) not in listed


def default_files() -> list[Path]:
    """Return the existing default configuration files, lowest precedence first."""
    candidates = [
        SYSTEM_DIRECTORY / "ringraft.yaml",
        *sorted((SYSTEM_DIRECTORY / "conf.d").glob("*.yaml")),
        Path("config/distributed_hosts.yaml"),
        Path("ringraft.yaml"),
    ]
    return [path for path in candidates if path.is_file()]


def defaults_text() -> str:
    """Return the text of ``config/defaults.yaml``, from the installed package or from the checkout."""
    packaged = package_files("ringraft") / "defaults.yaml"
    if packaged.is_file():
        return packaged.read_text("utf-8")
    return (Path(__file__).resolve().parent.parent / "config" / "defaults.yaml").read_text("utf-8")


def failpoint() -> str | None:
    """Return the fault that a test injects by an environment variable, as ``name:count:action``, or None."""
    return os.environ.get(ENV_FAILPOINT)


def aws_variables() -> dict[str, str]:
    """Return this process's ``AWS_`` variables, which give access to an object store."""
    return {name: value for name, value in os.environ.items() if name.startswith("AWS_")}


def environment_with(**more: str) -> dict[str, str]:
    """Return this process's environment plus ``more``, for a user's child command."""
    return {**os.environ, **more}


def use_one_blas_thread() -> None:
    """Keep NumPy to one thread in this process, unless it is imported already. ``os.environ`` stays as it is."""
    os.putenv("OPENBLAS_NUM_THREADS", "1")


def inherited_environment(*only: str) -> dict[str, str]:
    """Return this process's environment without ringraft's settings, for a child that is configured by flags.

    Reading ``only`` a few variables is much quicker than decoding all of them.
    """
    aliases = {name for name, *_ in (*ALIASES, *SWITCHES)} | {ENV_JOIN_TOKEN}
    return {
        name: value
        for name in only or os.environ
        if (value := os.environ.get(name)) is not None
        if name not in aliases and not (name.startswith(ENV_PREFIX) and "__" in name)
    }


def isolated_environment(home: Path) -> dict[str, str]:
    """Return the environment for a process that must find none of the user's settings, contexts or credentials.

    Creates ``home``, its home directory. Packages that were installed with ``pip install --user`` stay visible there.
    """
    home.mkdir(mode=0o700, parents=True, exist_ok=True)
    packages = home / ".local" / "lib"
    if site.getusersitepackages() in sys.path and not packages.is_symlink():
        packages.parent.mkdir(exist_ok=True)
        packages.symlink_to(Path(site.getuserbase(), "lib"))
    private = (ENV_PREFIX, "RINGRIFT_", "AWS_", "XDG_")
    kept = {name: value for name, value in inherited_environment().items() if not name.startswith(private)}
    return kept | {"HOME": str(home.absolute())}


def _without_services(environ: Mapping[str, str]) -> dict[str, str]:
    """Drop the variables that Kubernetes sets for a Service.

    A Service named ringraft or p2p would yield ``RINGRAFT_PORT`` or ``P2P_PORT``.
    """
    return {
        name: value
        for name, value in environ.items()
        if not SERVICE_NAME.fullmatch(name)
        and not (name.endswith("_PORT") and "__" not in name and SERVICE_URL.fullmatch(value))
    }


@functools.lru_cache(maxsize=1)
def _parsed_defaults(text: str) -> Any:
    """Parse ``defaults.yaml`` once, because parsing is three quarters of the time to load settings.

    The result is shared, so copy it before changing it.
    """
    return parse_yaml(text)


def _from_defaults(given: Sequence[_Given]) -> Iterator[_Given]:
    content = copy.deepcopy(_parsed_defaults(defaults_text()))
    profiles = content.pop("profiles")
    for key, raw in settings_document(content).values.items():
        yield _Given(key, raw, "default", DEFAULT_RANK)
    stated = [g for g in sorted(given, key=lambda g: g.rank) if g.key == "membership.profile"]
    profile = str(stated[-1].raw).strip().lower() if stated else "lan"
    for key, raw in settings_document(profiles.get(profile)).values.items():
        yield _Given(key, raw, f"profile {profile}", PROFILE_RANK)


def _from_files(paths: Sequence[Path], values: Values) -> Iterator[_Given]:
    for path in paths:
        document: Document = read_document(path)
        values.faults.extend(document.faults)
        values.warnings.extend(document.warnings)
        for name in document.unread:
            values.mark_uncertain(name)
        for key, raw in document.values.items():
            yield _Given(key, raw, f"file {path}", FILE_RANK)
        for name, own in document.by_host.items():
            for key, raw in own.items():
                yield _Given(key, raw, f"its entry in {path}", FILE_RANK, only_on=name)


def _from_aliases(environ: Mapping[str, str], warnings: list[str]) -> Iterator[_Given]:
    for name, key, meaning in SWITCHES:
        if environ.get(name, "").strip().lower() in ON:
            warnings.append(_alias_warning(name, key))
            yield _Given(key, meaning, name, ALIAS_RANK)
    for name, key in ALIASES:
        if name in environ:
            warnings.append(_alias_warning(name, key))
            yield _Given(key, environ[name], name, ALIAS_RANK, is_text=True)
    for name in WITHOUT_EFFECT:
        if name in environ:
            warnings.append(f"{name} has no effect in this version")


def _contradictions(values: Values, environ: Mapping[str, str]) -> Iterator[str]:
    """Yield an error for each legacy ``RINGRIFT_*_ENABLED`` variable that turns off what a mode setting requires."""
    for name, key, _ in SWITCHES:
        value = str(values.by_key[key])
        if environ.get(name, "").strip().lower() in OFF and value in NEEDED_BY.get(name, ()):
            others = [str(one) for one in type(values.by_key[key]) if str(one) not in NEEDED_BY[name]]
            yield (
                f"{name}={environ[name].strip()} conflicts with {key} {value} ({values.origins[key]}); "
                f"unset {name}, or set {key} to {' or '.join(others)}"
            )


def _alias_warning(name: str, key: str) -> str:
    return f"{name} is read as {key}; its current name is {ENV_PREFIX}{key.upper().replace('.', '__')}"


def _from_environment(environ: Mapping[str, str], values: Values) -> Iterator[_Given]:
    for name, text in environ.items():
        if not name.startswith(ENV_PREFIX) or name in ENV_RESERVED | ENV_EXECUTOR:
            continue
        key = name.removeprefix(ENV_PREFIX).lower().replace("__", ".")
        if name == ENV_JOIN_TOKEN:
            if text.strip():
                yield _Given("auth.join_token", text, name, ENV_RANK, is_text=True)
        elif key in setting_types():
            yield _Given(key, text, name, ENV_RANK, is_text=True)
        else:
            # Compare without the prefix, which would make all names look similar.
            near = closest(name.removeprefix(ENV_PREFIX), [k.upper().replace(".", "__") for k in setting_types()])
            hint = "; unset it, or rename the variable without the prefix RINGRAFT_"
            if near is not None:
                hint = f" (did you mean {ENV_PREFIX}{near}?)"
            values.faults.append(f"unknown setting {name} in the environment{hint}")
            _mark_intended_uncertain(key, values)


def _take(given: _Given, values: Values) -> None:
    if given.key not in setting_types():
        values.faults.append(f"unknown setting {given.key} ({given.origin}){nearest(given.key, setting_types())}")
        _mark_intended_uncertain(given.key, values)
        return
    try:
        value = convert(given.key, given.raw, text=given.is_text)
    except Fault as fault:
        values.faults.append(f"{given.key} {fault} ({given.origin})")
        values.mark_uncertain(given.key)
        return
    values.put(given.key, value, given.origin, given.rank)


def _mark_intended_uncertain(name: str, values: Values) -> None:
    """Suppress follow-up errors about the setting that the misspelled ``name`` was probably meant to be."""
    if meant := closest(name, setting_types()):
        values.mark_uncertain(meant)


def _build(values: Values) -> Settings:
    hints = get_type_hints(Settings)
    sections: dict[str, Any] = {}
    for section in section_names():
        prefix = f"{section}."
        own = {key.removeprefix(prefix): value for key, value in values.by_key.items() if key.startswith(prefix)}
        sections[section] = hints[section](**own)
    return Settings(**sections, origins=values.origins, warnings=tuple(values.warnings))
