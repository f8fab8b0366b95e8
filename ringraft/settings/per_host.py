"""The ``settings`` of one entry of a host list, which override the list's own settings on that machine."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from ringraft.settings.convert import Fault, convert, is_note, nearest, setting_types
from ringraft.settings.limits import LIMIT_OF
from ringraft.settings.tree import section_names

FIELD: Final = "settings"
EXAMPLE: Final = "settings: {worker: {allow_code: true}}"
SAME_EVERYWHERE: Final = frozenset(
    {*LIMIT_OF, "consensus.mode", "membership.mode", "membership.profile", "data.store"}
    | {f"cluster.{name}" for name in ("cluster_id", "voters", "join", "nodes")}
)
NEVER: Final = {
    "node.node_id": "the entry's name is the node's id",
    "auth.secret": "a secret does not belong in a host list",
}


def host_settings(raw: Any) -> tuple[dict[str, Any], list[str]]:
    """Return an entry's settings by ``section.key``, and a message for each that is invalid."""
    if raw is None:
        return {}, []
    if not isinstance(raw, Mapping):
        return {}, [f"{FIELD} must be a map, such as {EXAMPLE}"]
    values: dict[str, Any] = {}
    faults = []
    for key, value in _flattened(raw):
        if fault := "is set twice" if key in values else _fault(key, value):
            faults.append(f"{FIELD}: {key} {fault}")
        else:
            values[key] = value
    return values, faults


def _flattened(raw: Mapping[Any, Any]) -> Iterator[tuple[str, Any]]:
    """A setting is written under its section, or as ``section.key``."""
    for name, value in raw.items():
        if name in section_names() and isinstance(value, Mapping | None):
            yield from ((f"{name}.{key}", one) for key, one in (value or {}).items())
        elif not is_note(name):
            yield str(name), value


def _fault(key: str, value: Any) -> str | None:
    if key in section_names():
        return f"must be a map of settings, such as {EXAMPLE}"
    if key not in setting_types():
        return f"is unknown{nearest(key, section_names() if isinstance(value, Mapping) else setting_types())}"
    if key in NEVER:
        return f"cannot be set here: {NEVER[key]}"
    if key in SAME_EVERYWHERE:
        return "must be the same on all nodes; set it at the top level of the file"
    try:
        convert(key, value, text=False)
    except Fault as fault:
        return str(fault)
    return None
