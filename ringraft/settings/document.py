"""Reads configuration files: sections of settings, and host lists.

A host list has ``voters:`` (a list of names) and ``nodes:`` (a map, in which ``port`` is the SSH port). The legacy form
has ``p2p_voters:`` and ``hosts:``, with ``ssh_host`` and similar fields. Both become ``cluster.voters`` and
``cluster.nodes``. An entry's ``settings`` apply to its machine alone.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any

from ringraft.base.strict_yaml import parse_yaml
from ringraft.settings import per_host
from ringraft.settings.convert import Fault, closest, is_note, nearest, node_entry
from ringraft.settings.tree import NodeEntry, section_names

API_PORT = 8770
FILE_BYTES_MAX = 4 * 1024 * 1024

RENAMED = {"ssh_host": "host", "ssh_port": "port", "ssh_user": "user", "ssh_key": "key_file"}
"""Legacy field names and their current names."""

IGNORED_TOP = frozenset({"sync_routing", "auto_sync", "elo_sync", "raft_members", "preferred_leader"})
HOST_LISTS = frozenset({"voters", "p2p_voters", "nodes", "hosts"})


@dataclass(slots=True)
class Document:
    """One file's values by ``section.key``, with its errors and warnings."""

    values: dict[str, Any] = field(default_factory=dict)
    by_host: dict[str, dict[str, Any]] = field(default_factory=dict)
    """The values that entries of the host list give their own machine, by its name."""
    faults: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    unread: set[str] = field(default_factory=set)
    """Name prefixes of the settings that the unreadable parts might have set. ``""`` means all."""


def read_document(path: Path) -> Document:
    """Read one file. Invalid content gives errors in the result, never an exception."""
    try:
        raw = path.read_bytes()
        if len(raw) > FILE_BYTES_MAX:
            return _unreadable(path, f"the file has {len(raw)} bytes; the limit is {FILE_BYTES_MAX}")
        content = parse_yaml(raw)
    except FileNotFoundError:
        return Document(faults=[f"{path} is missing: no such file"], unread={""})
    except OSError as error:
        return _unreadable(path, f"cannot be read: {error.strerror or error}")
    except ValueError as error:
        return _unreadable(path, str(error))
    document = settings_document(content)
    document.faults = [f"{path}: {fault}" for fault in document.faults]
    document.warnings = [f"{path}: {warning}" for warning in document.warnings]
    return document


def _unreadable(path: Path, why: str) -> Document:
    return Document(faults=[f"{path}: {why}"], unread={""})


def settings_document(content: Any) -> Document:
    """Extract the settings and host lists from parsed YAML. Invalid content gives errors in the result."""
    document = Document()
    if content is None:
        return document
    if not isinstance(content, Mapping):
        document.faults.append("must be a map of sections")
        document.unread.add("")
        return document
    sections = section_names()
    for section, values in content.items():
        if section in HOST_LISTS or is_note(section):
            continue
        if section in IGNORED_TOP:
            document.warnings.append(f"{section} is not supported and is ignored")
        elif section not in sections:
            known = [*sections, "voters", "nodes"]
            document.faults.append(f"unknown section {section}{nearest(str(section), known)}")
            meant = closest(str(section), known)
            if meant is not None:
                document.unread.add("cluster." if meant in HOST_LISTS else f"{meant}.")
        elif values is not None and not isinstance(values, Mapping):
            document.faults.append(f"{section} must be a map of settings")
            document.unread.add(f"{section}.")
        else:
            document.values.update({f"{section}.{key}": value for key, value in (values or {}).items()})
    before = len(document.faults)
    _read_host_lists(content, document)
    if len(document.faults) > before:
        document.unread.add("cluster.")
    return document


def _read_host_lists(content: Mapping[Any, Any], document: Document) -> None:
    nodes: dict[str, NodeEntry] = {}
    for form in ("hosts", "nodes"):
        listed = content.get(form)
        if listed is None:
            continue
        if not isinstance(listed, Mapping):
            document.faults.append(f"{form} must be a map of name: {{host, port, …}}")
            continue
        for name, entry in listed.items():
            _read_node(form, str(name), entry, nodes, document)
    if nodes:
        document.values["cluster.nodes"] = nodes
    for form in ("p2p_voters", "voters"):
        voters = content.get(form)
        if isinstance(voters, Mapping):
            document.values["cluster.voters"] = voters
        elif isinstance(voters, list):
            document.values["cluster.voters"] = _voter_addresses(voters, nodes, document)
        elif voters is not None:
            document.faults.append(f"{form} must be a list of node names, or a map of name: host:port")


def _read_node(form: str, name: str, entry: Any, nodes: dict[str, NodeEntry], document: Document) -> None:
    ignored: list[str] = []
    if isinstance(entry, Mapping):
        allowed = {f.name for f in fields(NodeEntry)}
        entry = {RENAMED.get(str(key), key): value for key, value in entry.items()}
        document.by_host[name], faults = per_host.host_settings(entry.pop(per_host.FIELD, None))
        document.faults += [f"{form} entry {name}: {fault}" for fault in faults]
        ignored = sorted(str(key) for key in entry if key not in allowed and not is_note(key))
        if form == "hosts":
            # Legacy files have dozens of unused fields, so typos cannot be detected there.
            entry = {key: value for key, value in entry.items() if key in allowed and value is not None}
    try:
        nodes[name] = node_entry(name, entry)
    except Fault as fault:
        document.faults.append(f"{form} {fault}")
        return
    if ignored:
        advice = "; prefix custom fields with x- to silence this warning" if form == "nodes" else ""
        if any(_looks_like_settings(key) for key in ignored):
            advice = f"; a machine's own settings are written as {per_host.EXAMPLE}"
        document.warnings.append(f"{form} entry {name}: {', '.join(ignored)} not used{advice}")


def _looks_like_settings(name: str) -> bool:
    return name.partition(".")[0] in section_names() or name.lower() in ("setting", "settings", "allow_code")


def _voter_addresses(voters: list[Any], nodes: Mapping[str, NodeEntry], document: Document) -> dict[str, str]:
    addresses: dict[str, str] = {}
    for voter in (str(one) if isinstance(one, int | float) else one for one in voters):
        if not isinstance(voter, str):
            document.faults.append(f"voters must be a list of node names, and {voter!r} is not a string")
        elif voter in addresses:
            document.faults.append(f"voters names {voter} twice")
        elif voter in nodes:
            addresses[voter] = nodes[voter].public_address
        else:
            addresses[voter] = f"{voter}:{API_PORT}"
            document.warnings.append(f"voter {voter} has no entry under nodes; assuming the address {addresses[voter]}")
    return addresses
