"""Converts YAML values, flags and environment variables to the types of the settings.

``base/schema.py`` validates the values and words the errors. The functions raise ``Fault`` with a message that follows
the setting's name.
"""

from __future__ import annotations

import ipaddress
import re
import types
from collections.abc import Iterable, Mapping
from dataclasses import MISSING, fields
from enum import StrEnum
from functools import cache
from pathlib import Path
from typing import Annotated, Any, Union, get_args, get_origin, get_type_hints
from urllib.parse import urlsplit

import msgpack

from ringraft.access.credentials import CredentialError, parse_value
from ringraft.access.join_token import JoinToken, JoinTokenError
from ringraft.base import schema
from ringraft.base.address import PORT_MAX, split_address
from ringraft.base.as_typed import coerce
from ringraft.base.strict_yaml import parse_yaml
from ringraft.items.item_fields import GPUS_MAX
from ringraft.machines.providers import PAID
from ringraft.settings.secret import Secret, cluster_secret
from ringraft.settings.store_url import parse_store_url
from ringraft.settings.tree import NodeEntry, Range, Settings, Shape, section_names
from ringraft.state.matching import capabilities_fault

RATE_MAX = 1e12
TYPO_SIMILARITY = 0.75
"""The similarity from which an unknown field counts as a typo. It catches two swapped letters of four: ``prot``."""
NOTE_NAMES = frozenset({"note", "notes", "comment", "comments", "description"})
NONE_TEXTS = frozenset({"", "null", "none", "~"})

_TEXT = schema.String(schema.INTEGER_MAX, 1)
_NUMBER = schema.Number(-schema.INTEGER_MAX)
_LIST = schema.Array(schema.Anything(), schema.INTEGER_MAX)


def _fields(**types: schema.Schema) -> schema.Object:
    return schema.Object({name: schema.Field(of) for name, of in types.items()})


def _list_of(of: schema.Schema) -> schema.Array:
    return schema.Array(of, schema.INTEGER_MAX)


# These two only convert. The state machine validates capabilities, and the worker validates executors.
_CAPABILITIES = _fields(
    gpus=_list_of(_fields(name=_TEXT, vram_gb=_NUMBER, count=_NUMBER)),
    cpus=_NUMBER,
    memory_gb=_NUMBER,
    labels=schema.Anything(),
)
_ARGUMENT = _fields(
    required=schema.Boolean(),
    choices=_list_of(_TEXT),
    **dict.fromkeys(("minimum", "maximum", "max_chars", "max_items"), _NUMBER),
)
_EXECUTOR = _fields(
    environment=schema.Map(_TEXT, schema.INTEGER_MAX),
    games=_list_of(_TEXT),
    arguments=schema.Map(_ARGUMENT, schema.INTEGER_MAX),
)


class Fault(ValueError):
    """A setting's value is invalid. The message is meant to follow the setting's name: "must be a number"."""


@cache
def setting_types() -> Mapping[str, Any]:
    """Return the type of every setting by ``section.name``, in definition order."""
    sections = get_type_hints(Settings)
    return {
        f"{section}.{name}": hint
        for section in section_names()
        for name, hint in get_type_hints(sections[section], include_extras=True).items()
        if (section, name) != ("auth", "token")
    }


def closest(name: str, known: Iterable[str]) -> str | None:
    """Return the known name that is closest to an unknown one, or None."""
    if near := schema.nearest(name, known):
        return near
    last = name.rpartition(".")[2]
    return next((one for one in known if last and one.rpartition(".")[2].startswith(last)), None)


def nearest(name: str, known: Iterable[str]) -> str:
    """Return a hint such as `` (did you mean raft.heartbeat_ms?)``, or an empty string."""
    near = closest(name, known)
    return "" if near is None else f" (did you mean {near}?)"


def convert(key: str, raw: Any, *, text: bool) -> Any:
    """Convert ``raw`` to the type of ``key``. ``text`` is True for values from flags and variables."""
    text = text and isinstance(raw, str)
    match key:
        case "node.node_id" if raw is None:
            return None  # The host name is filled in later.
        case "auth.join_token" if raw is not None:
            return _join_token(raw)
        case "cluster.voters":
            return _voters(_pairs(raw) if text else raw)
        case "cluster.nodes":
            return _nodes(_yaml(raw) if text else raw)
        case "worker.capabilities":
            return _capabilities(_yaml(raw) if text else raw)
        case "worker.executors":
            return _executors(_yaml(raw) if text else raw)
        case "worker.secrets" if text:
            return typed(setting_types()[key], _pairs(raw, "NAME=FILE"))
        case "scaling.credentials":
            return _by_provider(_pairs(raw, "PROVIDER=FILE") if text else raw, Path)
        case "scaling.endpoints":
            return _by_provider(_pairs(raw, "PROVIDER=URL") if text else raw, Annotated[str, Shape.URL])
        case "scaling.target_rates":
            return _rates(_yaml(raw) if text else raw)
    return typed(setting_types()[key], raw, text=text, unit=key.rpartition("_")[2])


def typed(hint: Any, raw: Any, *, text: bool = False, unit: str = "") -> Any:
    """Convert ``raw`` to the type ``hint``. A number may end in ``unit``, the unit that the setting's name ends in."""
    hint, condition = get_args(hint) if get_origin(hint) is Annotated else (hint, None)
    origin = get_origin(hint)
    if origin in (Union, types.UnionType):
        if raw is None or (text and raw.strip().lower() in NONE_TEXTS):
            return None
        inner = next(a for a in get_args(hint) if a is not types.NoneType)
        return typed(inner, raw, text=text, unit=unit)
    if origin is tuple:
        parts = _parts(raw) if text else list(raw) if isinstance(raw, tuple) else raw
        _check(_LIST, parts)
        return tuple(typed(get_args(hint)[0], part) for part in parts)
    if origin is Mapping or origin is dict:
        return {coerce(_TEXT, name): _valid(_TEXT, value) for name, value in _mapping(raw).items()}
    if hint is bool:
        return _valid(schema.Boolean(), raw)
    if hint is int or hint is float:
        without_unit = raw.strip().removesuffix(unit) if isinstance(raw, str) and unit in ("s", "ms") else raw
        return hint(_valid(number_schema(hint, condition), without_unit))
    if isinstance(hint, type) and issubclass(hint, StrEnum):
        members = {member.value.lower(): member for member in hint}
        word = members.get(str(raw).strip().lower(), raw) if isinstance(raw, str) else raw
        return hint(_valid(schema.Choice(tuple(member.value for member in hint)), word))
    value = _valid({Shape.ID: schema.ID, Shape.NODE_ID: schema.NODE_ID}.get(condition, _TEXT), raw)
    if check := {Shape.ADDRESS: _address, Shape.NETWORK: _network, Shape.URL: _url, Shape.STORE: _store}.get(condition):
        check(value)
    if hint is Path:
        return Path(value).expanduser()
    return _secret(value) if hint is Secret else value


def number_schema(kind: type, bounds: Range | None) -> schema.Schema:
    """Return the schema of a numeric setting."""
    least, most = (bounds.least, bounds.most) if bounds else (-schema.INTEGER_MAX, schema.INTEGER_MAX)
    return schema.Integer(int(least), int(most)) if kind is int else schema.Number(least, most)


def _valid(expected: schema.Schema, raw: Any) -> Any:
    value = coerce(expected, raw.strip() if isinstance(raw, str) else raw)
    _check(expected, value)
    return value


def _check(expected: schema.Schema, value: Any) -> None:
    if faults := schema.Checker(expected).faults(value):
        raise Fault(faults[0].message)


def _join_token(raw: Any) -> Secret:
    try:
        return Secret(JoinToken.parse(str(raw)).encode())
    except JoinTokenError as error:
        raise Fault(str(error)) from None


def _secret(value: str) -> Secret:
    try:
        return cluster_secret(parse_value(value))
    except CredentialError as error:
        raise Fault(str(error)) from None


def _parts(raw: str) -> Any:
    """Split ``a,b`` or ``[a, b]``. An IPv6 address in brackets ends with its port, so it is not taken for a list."""
    is_yaml = re.fullmatch(r"\s*\[.*\]\s*", raw, re.DOTALL)
    return _yaml(raw) if is_yaml else [part.strip() for part in raw.split(",") if part.strip()]


def _network(value: str) -> None:
    try:
        ipaddress.ip_network(value)
    except ValueError as error:
        raise Fault(f"must be a network such as 10.0.0.0/8: {error}") from None


def _url(value: str) -> None:
    parts = urlsplit(value)
    if parts.scheme not in ("http", "https") or not parts.hostname or parts.username or parts.query:
        raise Fault("must be a URL such as http://localhost:4318, without credentials or a query")


def _store(value: str) -> None:
    try:
        parse_store_url(value)
    except ValueError as error:
        raise Fault(str(error)) from None


def _address(value: str) -> str:
    try:
        split_address(value)
    except ValueError as error:
        raise Fault(f"must be host:port: {error}") from None
    return value


def _mapping(raw: Any) -> dict[Any, Any]:
    found: dict[Any, Any] = dict(raw) if isinstance(raw, Mapping) else raw
    _check(schema.Object({}, open=True), found)
    return found


def _yaml(raw: str) -> Any:
    try:
        return parse_yaml(raw)
    except ValueError as error:
        raise Fault(f"is not YAML: {error}") from None


def _pairs(raw: str, form: str = "id=host:port") -> Mapping[str, Any]:
    """Parse ``n1=host:port,n2=host:port`` as ``--peers`` takes it, or the YAML form ``{n1: "host:port"}``."""
    if raw.lstrip().startswith("{"):
        return _mapping(_yaml(raw))
    pairs: dict[str, str] = {}
    for part in filter(None, (p.strip() for p in raw.split(","))):
        name, equals, address = (p.strip() for p in part.partition("="))
        if not equals:
            raise Fault(f"must be {form},…, and {part!r} has no '='")
        if name in pairs:
            raise Fault(f"names {name} twice")
        pairs[name] = address
    return pairs


def _voters(raw: Any) -> dict[str, str]:
    voters: dict[str, str] = {}
    for name, address in _mapping(raw).items():
        voters[_valid(schema.NODE_ID, name)] = _address(_valid(_TEXT, address))
    folded = {name.lower() for name in voters}
    if len(folded) < len(voters):
        raise Fault(f"has names that differ only by case: {', '.join(sorted(voters))}")
    return voters


def _nodes(raw: Any) -> dict[str, NodeEntry]:
    return {
        _valid(schema.NODE_ID, name): entry if isinstance(entry, NodeEntry) else node_entry(str(name), entry)
        for name, entry in _mapping(raw).items()
    }


def is_note(name: Any) -> bool:
    """Return True if a field or section name marks custom data that ringraft ignores."""
    return str(name).lower() in NOTE_NAMES or str(name).startswith(("x-", "_"))


def node_entry(name: str, raw: Any) -> NodeEntry:
    """Convert one machine of the ``nodes`` map. Raises Fault, which names the node and the field.

    An unknown field is ignored as the user's own note, unless it looks like a typo for a field that the entry lacks.
    """
    hints = {
        name: hint for name, hint in get_type_hints(NodeEntry, include_extras=True).items() if name != "is_port_given"
    }
    values: dict[str, Any] = {}
    try:
        given = _mapping(raw)
    except Fault as fault:
        raise Fault(f"entry {name} {fault}") from None
    for field, value in given.items():
        if field not in hints:
            # Users write notes such as cost_per_day, which must not count as typos of cost_per_hour.
            absent = [one for one in hints if one not in given and one != "cost_per_hour"]
            if meant := schema.nearest(str(field).lower(), absent, likeness=TYPO_SIMILARITY):
                advice = f"(did you mean {meant}?); if it is a custom field, prefix it with x-"
                if not is_note(field):
                    raise Fault(f"entry {name} has an unknown field {field} {advice}")
            continue
        try:
            values[field] = typed(hints[field], value)
            if field.endswith("port") and values[field] is not None:
                _check(schema.Integer(1, PORT_MAX), values[field])
        except Fault as fault:
            raise Fault(f"entry {name}: {field} {fault}") from None
    missing = [f.name for f in fields(NodeEntry) if f.default is MISSING and f.name not in values]
    if missing:
        raise Fault(f"entry {name} lacks {', '.join(missing)}")
    return NodeEntry(**values, is_port_given="port" in values)


def _capabilities(raw: Any) -> dict[str, Any]:
    declared: dict[str, Any] = coerce(_CAPABILITIES, _mapping(raw))
    for field in declared:
        if field not in _CAPABILITIES.fields:
            raise Fault(f"has an unknown field {field}{nearest(str(field), _CAPABILITIES.fields)}")
    try:
        fault = capabilities_fault(msgpack.packb(declared))
    except TypeError as error:
        fault = str(error)
    if fault is not None:
        raise Fault(f"is invalid: {fault}; for example {{gpus: [{{name: RTX 4090}}], cpus: 8}}")
    if declared.get("gpus"):
        declared["gpus"] = [each for gpu in declared["gpus"] for each in _counted(gpu)]
    return declared


def _counted(gpu: dict[str, Any]) -> list[dict[str, Any]]:
    """Return one entry for each of a declared GPU's ``count``."""
    count = gpu.get("count", 1)
    if count not in range(1, GPUS_MAX + 1):
        raise Fault(f"has a GPU whose count is {schema.shown(count)}; write a whole number from 1 to {GPUS_MAX}")
    return [{name: value for name, value in gpu.items() if name != "count"} for _ in range(int(count))]


def _executors(raw: Any) -> dict[str, dict[str, Any]]:
    executors: dict[str, dict[str, Any]] = {}
    for work_type, given in _mapping(raw).items():
        name = _valid(schema.ID, work_type)
        executor = coerce(_EXECUTOR, _mapping(given))
        if len({"command", "entry_point"} & set(executor)) != 1:
            raise Fault(f"entry {name} must have either command or entry_point")
        command = executor.get("command")
        if isinstance(command, list):
            command = executor["command"] = coerce(_list_of(_TEXT), command)
        if command is not None and not (
            isinstance(command, list) and command and all(isinstance(word, str) for word in command)
        ):
            raise Fault(f"entry {name}: command must be a list of strings, [program, argument…]; no shell is used")
        executors[name] = executor
    return executors


def _by_provider(raw: Any, hint: Any) -> dict[str, str]:
    values: dict[str, str] = {}
    for name, value in _mapping(raw).items():
        if name not in PAID:
            raise Fault(f"names the provider {schema.shown(name)}; it must be {' or '.join(PAID)}")
        try:
            values[name] = str(typed(hint, value))
        except Fault as fault:
            raise Fault(f"entry {name} {fault}") from None
    return values


def _rates(raw: Any) -> dict[str, float]:
    rates: dict[str, float] = {}
    for name, value in _mapping(raw).items():
        if not isinstance(name, str) or name.count("/") != 1:
            raise Fault(f"must be a map of TYPE/VARIANT to units per hour, and {name!r} is not TYPE/VARIANT")
        try:
            rates[name] = typed(Annotated[float, Range(0, RATE_MAX)], value)
        except Fault as fault:
            raise Fault(f"entry {name} {fault}") from None
    return rates
