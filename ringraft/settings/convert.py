"""Converts YAML values, flags and environment variables to the types of the settings.

The functions raise ``Fault`` with a message that follows the setting's name: "must be …".
"""

from __future__ import annotations

import ipaddress
import math
import re
import types
from collections.abc import Callable, Iterable, Mapping
from dataclasses import MISSING, fields
from difflib import get_close_matches
from enum import StrEnum
from functools import cache
from pathlib import Path
from typing import Annotated, Any, Union, get_args, get_origin, get_type_hints
from urllib.parse import urlsplit

import msgpack

from ringraft.base.address import PORT_MAX, split_address
from ringraft.base.credentials import CredentialError, parse_value
from ringraft.settings.secret import Secret, cluster_secret
from ringraft.settings.strict_yaml import parse_yaml
from ringraft.settings.tree import NodeEntry, Range, Settings, Shape, section_names
from ringraft.state.matching import capabilities_fault

ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
ID_CHARS_MAX = 64
NODE_ID_CHARS_MAX = 48
RATE_MAX = 1e12
TYPO_SIMILARITY = 0.75
"""The similarity from which an unknown field counts as a typo. It catches two swapped letters of four: ``prot``."""
NOTE_NAMES = frozenset({"note", "notes", "comment", "comments", "description"})
TRUE_TEXTS = frozenset({"true", "yes", "on", "1"})
FALSE_TEXTS = frozenset({"false", "no", "off", "0"})
NONE_TEXTS = frozenset({"", "null", "none", "~"})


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
    if near := get_close_matches(name, known, n=1, cutoff=0.6):
        return near[0]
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
        case "scaling.target_rates":
            return _rates(_yaml(raw) if text else raw)
    return typed(setting_types()[key], raw, text=text, unit=key.rpartition("_")[2])


def typed(hint: Any, raw: Any, *, text: bool = False, unit: str = "") -> Any:
    """Convert ``raw`` to the type ``hint``. A number may end in ``unit``, the unit that the setting's name ends in."""
    origin = get_origin(hint)
    if origin is Annotated:
        base, *conditions = get_args(hint)
        value = typed(base, raw, text=text, unit=unit)
        for condition in conditions:
            _check(condition, value)
        return value
    if origin in (Union, types.UnionType):
        if raw is None or (text and raw.strip().lower() in NONE_TEXTS):
            return None
        inner = next(a for a in get_args(hint) if a is not types.NoneType)
        return typed(inner, raw, text=text, unit=unit)
    if origin is tuple:
        return _tuple(get_args(hint)[0], raw, text=text)
    if hint is bool:
        return _bool(raw)
    if hint is int or hint is float:
        return _number(hint, raw, unit=unit)
    if isinstance(hint, type) and issubclass(hint, StrEnum):
        return _choice(hint, raw)
    if origin is Mapping or origin is dict:
        return {_as_typed(k): _text(v) for k, v in _mapping(raw).items()}
    value = _text(raw)
    if hint is Path:
        return Path(value).expanduser()
    return _secret(value) if hint is Secret else value


def _secret(value: str) -> Secret:
    try:
        return cluster_secret(parse_value(value))
    except CredentialError as error:
        raise Fault(str(error)) from None


def _as_typed(raw: Any) -> Any:
    """Convert a number or boolean to its YAML text, for a string setting. Other values are unchanged."""
    return str(raw).lower() if isinstance(raw, int | float) else raw


def _text(raw: Any) -> str:
    raw = _as_typed(raw)
    if not isinstance(raw, str):
        raise Fault(f"must be a string, not {_kind(raw)} {raw!r}; put it in quotes")
    if not raw.strip():
        raise Fault("must not be empty")
    return raw.strip()


def _bool(raw: Any) -> bool:
    word = str(raw).strip().lower()
    if word not in TRUE_TEXTS | FALSE_TEXTS:
        raise Fault(f"must be true or false, not {raw!r}")
    return word in TRUE_TEXTS


def _parse_number(text: str) -> int | float:
    """Parse a number. It is decimal, even with leading zeros, unless it starts with 0x, 0o or 0b. Raises ValueError."""
    digits = text.strip().replace("_", "")
    if digits.lstrip("+-")[:2] in ("0x", "0o", "0b"):
        return int(digits, 0)
    return int(digits) if digits.lstrip("+-").isdecimal() else float(digits)


def _number(hint: type[int] | type[float], raw: Any, *, unit: str = "") -> int | float:
    value = _number_if_any(raw.strip().removesuffix(unit) if isinstance(raw, str) and unit in ("s", "ms") else raw)
    if (
        isinstance(value, bool) or not isinstance(value, int | float) or value - value != 0
    ):  # bool is an int; inf and nan are refused
        raise Fault(f"must be a number, not {raw!r}")
    if hint is int and value != int(value):
        raise Fault(f"must be a whole number, not {raw!r}")
    return hint(value)


def _number_if_any(raw: Any) -> Any:
    """Parse a string as a number. Return other values unchanged, for the caller to refuse."""
    try:
        number = _parse_number(raw) if isinstance(raw, str) else raw
    except ValueError:
        return raw
    return raw if isinstance(number, float) and not math.isfinite(number) else number


def _convert_fields(given: Any, **converters: Callable[[Any], Any]) -> Any:
    """Apply ``converters`` to the fields of the same names in a map. Return any other value unchanged."""
    if not isinstance(given, Mapping):
        return given
    return {name: converters[name](value) if name in converters else value for name, value in given.items()}


def _converter_of_each(converter: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Return a converter that applies ``converter`` to each element of a list or each value of a map."""

    def convert_each(given: Any) -> Any:
        if isinstance(given, Mapping):
            return {_as_typed(name): converter(value) for name, value in given.items()}
        return [converter(value) for value in given] if isinstance(given, list) else given

    return convert_each


def _choice(hint: type[StrEnum], raw: Any) -> StrEnum:
    for member in hint:
        if isinstance(raw, str) and raw.strip().lower() == member.value.lower():
            return member
    raise Fault(f"must be one of {', '.join(hint)}, not {raw!r}")


def _tuple(hint: Any, raw: Any, *, text: bool) -> tuple[Any, ...]:
    if text:
        # Accept ``a,b`` and ``[a, b]``. An IPv6 address in brackets ends with its port, so it does not match.
        is_yaml = re.fullmatch(r"\s*\[.*\]\s*", raw, re.DOTALL)
        raw = _yaml(raw) if is_yaml else [part.strip() for part in raw.split(",") if part.strip()]
    if not isinstance(raw, list | tuple):
        raise Fault(f"must be a list, not {_kind(raw)} {raw!r}")
    return tuple(typed(hint, part) for part in raw)


def _check(condition: Any, value: Any) -> None:
    match condition:
        case Range(least, most):
            if not least <= value <= most:
                raise Fault(f"must be between {_digits(least)} and {_digits(most)}, not {_digits(value)}")
        case Shape.ADDRESS:
            _address(value)
        case Shape.NETWORK:
            _network(value)
        case Shape.URL:
            _url(value)
        case Shape.ID:
            _id(value, ID_CHARS_MAX)
        case Shape.NODE_ID:
            _id(value, NODE_ID_CHARS_MAX)


def _network(value: str) -> None:
    try:
        ipaddress.ip_network(value)
    except ValueError as error:
        raise Fault(f"must be a network such as 10.0.0.0/8: {error}") from None


def _url(value: str) -> None:
    parts = urlsplit(value)
    if parts.scheme not in ("http", "https") or not parts.hostname or parts.username or parts.query:
        raise Fault("must be a URL such as http://localhost:4318, without credentials or a query")


def _digits(value: float) -> str:
    return f"{int(value):,}" if value == int(value) else f"{value:g}"


def _id(value: str, chars_max: int) -> str:
    if not ID.fullmatch(value) or len(value) > chars_max:
        raise Fault(
            f"must be letters, digits, '.', '_' and '-', starting with a letter or digit, "
            f"at most {chars_max} characters, not {value!r}"
        )
    return value


def _address(value: str) -> str:
    try:
        split_address(value)
    except ValueError as error:
        raise Fault(f"must be host:port: {error}") from None
    return value


def _kind(raw: Any) -> str:
    names = {bool: "a boolean", int: "a number", float: "a number", list: "a list", dict: "a map"}
    return names.get(type(raw), "nothing" if raw is None else type(raw).__name__)


def _mapping(raw: Any) -> Mapping[Any, Any]:
    if not isinstance(raw, Mapping):
        raise Fault(f"must be a map, not {_kind(raw)} {raw!r}")
    return raw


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
        voters[_id(_text(name), NODE_ID_CHARS_MAX)] = _address(_text(address))
    folded = {name.lower() for name in voters}
    if len(folded) < len(voters):
        raise Fault(f"has names that differ only by case: {', '.join(sorted(voters))}")
    return voters


def _nodes(raw: Any) -> dict[str, NodeEntry]:
    return {
        _id(_text(name), NODE_ID_CHARS_MAX): entry if isinstance(entry, NodeEntry) else node_entry(str(name), entry)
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
            if meant := get_close_matches(str(field).lower(), absent, n=1, cutoff=TYPO_SIMILARITY):
                advice = f"(did you mean {meant[0]}?); if it is a custom field, prefix it with x-"
                if not is_note(field):
                    raise Fault(f"entry {name} has an unknown field {field} {advice}")
            continue
        try:
            values[field] = typed(hints[field], value)
        except Fault as fault:
            raise Fault(f"entry {name}: {field} {fault}") from None
    missing = [f.name for f in fields(NodeEntry) if f.default is MISSING and f.name not in values]
    if missing:
        raise Fault(f"entry {name} lacks {', '.join(missing)}")
    for field in ("port", "api_port", "public_port", "public_swim_port"):
        if values.get(field) is not None and not 1 <= values[field] <= PORT_MAX:
            raise Fault(f"entry {name}: {field} must be between 1 and {PORT_MAX}, not {values[field]}")
    return NodeEntry(**values, is_port_given="port" in values)


def _capabilities(raw: Any) -> dict[str, Any]:
    known = ["gpus", "cpus", "memory_gb", "labels"]
    found: dict[str, Any] = _convert_fields(
        _mapping(raw),
        gpus=_converter_of_each(lambda gpu: _convert_fields(gpu, name=_as_typed, vram_gb=_number_if_any)),
        cpus=_number_if_any,
        memory_gb=_number_if_any,
    )
    for field in found:
        if field not in known:
            raise Fault(f"has an unknown field {field}{nearest(str(field), known)}")
    try:
        fault = capabilities_fault(msgpack.packb(found))
    except TypeError as error:
        fault = str(error)
    if fault is not None:
        raise Fault(f"is invalid: {fault}; for example {{gpus: [{{name: RTX 4090}}], cpus: 8}}")
    return found


def _executors(raw: Any) -> dict[str, dict[str, Any]]:
    executors: dict[str, dict[str, Any]] = {}
    for work_type, given in _mapping(raw).items():
        name = _id(_text(work_type), ID_CHARS_MAX)
        words = _converter_of_each(_as_typed)
        executor = _convert_fields(
            _mapping(given), command=words, environment=words, games=words, arguments=_converter_of_each(_argument)
        )
        if len({"command", "entry_point"} & set(executor)) != 1:
            raise Fault(f"entry {name} must have either command or entry_point")
        command = executor.get("command")
        if command is not None and not (
            isinstance(command, list) and command and all(isinstance(word, str) for word in command)
        ):
            raise Fault(f"entry {name}: command must be a list of strings, [program, argument…]; no shell is used")
        executors[name] = executor
    return executors


def _argument(given: Any) -> Any:
    """Convert the declaration of one argument under an executor's ``arguments``."""
    numbers = dict.fromkeys(("minimum", "maximum", "max_chars", "max_items"), _number_if_any)
    return _convert_fields(given, required=_bool, choices=_converter_of_each(_as_typed), **numbers)


def _rates(raw: Any) -> dict[str, float]:
    rates: dict[str, float] = {}
    for name, value in _mapping(raw).items():
        if not isinstance(name, str) or name.count("/") != 1:
            raise Fault(f"must be a map of TYPE/CONFIG to units per hour, and {name!r} is not TYPE/CONFIG")
        try:
            rates[name] = typed(Annotated[float, Range(0, RATE_MAX)], value)
        except Fault as fault:
            raise Fault(f"entry {name} {fault}") from None
    return rates
