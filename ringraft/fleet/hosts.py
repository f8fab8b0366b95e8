"""Reads a host list, and writes the settings files that the nodes get. A host's ``port`` is its SSH port."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import yaml

from ringraft.config import ConfigError
from ringraft.settings import exposure
from ringraft.settings.convert import Fault, convert, nearest, node_entry, setting_types
from ringraft.settings.document import read_document
from ringraft.settings.tree import NodeEntry

HOSTS_MAX = 1000
"""Maximum number of hosts in one list."""
NOT_FOR_NODES = ("user", "key_file", "is_port_given", "public_port", "public_swim_port")
"""The fields of an entry that are not sent to nodes.

Public ports reach the nodes as addresses, which an earlier release can still read after a rollback.
"""
SET_BY_DEPLOYMENT = {
    "node.log_name": "a deployment names the log after the node",
    **dict.fromkeys(("node.node_id", "node.data_dir", "node.log_dir"), "a deployment chooses it; see --prefix"),
    **dict.fromkeys(("tls.cert_file", "tls.key_file", "tls.ca_file"), "a deployment chooses it; see --tls"),
}
KEY_FILES = "scaling.credentials"
NOT_FOR_ONE_HOST = {
    **SET_BY_DEPLOYMENT,
    **dict.fromkeys(("node.bind", "node.port"), "use the entry's api_port"),
    **dict.fromkeys(("auth.secret_file", "auth.token_file"), "a deployment chooses it; see --secret-file"),
    "auth.insecure_transport": "it applies to the whole cluster; see --insecure-transport",
}


@dataclass(frozen=True, slots=True)
class Host:
    """One machine that runs one node."""

    name: str
    entry: NodeEntry
    is_voter: bool
    settings: Mapping[str, Any] = field(default_factory=dict, hash=False)
    """Its own settings by ``section.key``, which override those of the host list."""

    @property
    def api_address(self) -> str:
        """The address at which other machines reach this node."""
        return self.entry.public_address

    @property
    def bind(self) -> str:
        """The address that the node binds to: all interfaces, unless the host is a loopback address."""
        try:
            is_loopback = ip_address(self.entry.host).is_loopback
        except ValueError:
            is_loopback = False
        return f"{self.entry.host if is_loopback else '0.0.0.0'}:{self.entry.api_port}"

    @property
    def own_url(self) -> str:
        """The node's URL as seen from its own machine."""
        host, _, port = self.bind.rpartition(":")
        return f"http://{'127.0.0.1' if host == '0.0.0.0' else host}:{port}"


@dataclass(frozen=True, slots=True)
class Cluster:
    """A host list: the hosts in order, and the settings that it gives their nodes."""

    hosts: tuple[Host, ...]
    settings: Mapping[str, Any]
    warnings: tuple[str, ...]

    @property
    def voters(self) -> tuple[Host, ...]:
        return tuple(host for host in self.hosts if host.is_voter)

    @property
    def shares_secret(self) -> bool:
        """True if workers need the cluster secret too, because the membership mode is ``swim``."""
        return self.settings.get("membership.mode") == "swim"

    @property
    def needs_secret(self) -> bool:
        """True if nodes cannot start without a credential from the deployment."""
        is_exposed = any(host.bind.startswith("0.0.0.0:") for host in self.hosts)
        return is_exposed and "auth.secret_file" not in self.settings

    def sends_store_keys(self, host: Host) -> bool:
        """True if the host needs the store's credentials, and the host list names no file that it has already."""
        return (
            host.is_voter
            and bool(self.settings.get("data.store"))
            and not self.setting(host, "data.store_credentials_file")
        )

    def sent_keys(self, host: Host) -> dict[str, str]:
        """The files on the operator's machine with the API keys that a host gets, by provider. Only voters get any."""
        is_valid = host.is_voter and self.setting(host, KEY_FILES)
        return _local_keys(host.settings.get(KEY_FILES, self.settings.get(KEY_FILES))) if is_valid else {}

    def setting(self, host: Host, key: str) -> Any:
        """The value that the host list gives a host, converted to its type. None if it gives no valid one."""
        raw = host.settings.get(key, self.settings.get(key))
        try:
            return None if raw is None else convert(key, raw, text=False)
        except Fault:
            return None

    def works(self, host: Host) -> bool:
        """True if the host's node runs work."""
        return not host.is_voter or "worker" in (self.setting(host, "node.roles") or ())

    def job_user(self, host: Host) -> str | None:
        """The ``worker.user`` of a host that runs work."""
        user: str | None = self.setting(host, "worker.user")
        return user if self.works(host) else None

    def code_reads_secret(self, host: Host) -> bool:
        """True if shipped code could read the cluster secret on this host."""
        values = {key: self.setting(host, key) for key in ("worker.allow_code", "worker.user")}
        values["node.roles"] = ("worker",) if self.works(host) else ()
        has_secret = host.is_voter or self.shares_secret or "auth.secret_file" in self.settings
        return exposure.code_reads_secret(values, has_secret=has_secret)

    def choose(self, names: Iterable[str]) -> tuple[Host, ...]:
        """Return the named hosts in list order, or all if none is named. Raises ConfigError for an unknown name."""
        wanted = list(names)
        known = {host.name: host for host in self.hosts}
        faults = [
            f"the host list has no host {name}{nearest(name, list(known))}" for name in wanted if name not in known
        ]
        if faults:
            raise ConfigError(faults)
        return tuple(host for host in self.hosts if not wanted or host.name in wanted)


def _local_keys(files: object) -> dict[str, str]:
    """The entries of ``scaling.credentials`` that are on the operator's machine. An absolute path is on the voter."""
    listed = files.items() if isinstance(files, Mapping) else ()
    return {provider: file for provider, file in listed if isinstance(file, str) and not file.startswith("/")}


def read_cluster(path: Path) -> Cluster:
    """Read a host list. Raises ConfigError with all its errors."""
    document = read_document(path)
    values = dict(document.values)
    entries: dict[str, NodeEntry] = {}
    faults = list(document.faults)
    for name, raw in (values.pop("cluster.nodes", None) or {}).items():
        try:
            entries[name] = raw if isinstance(raw, NodeEntry) else node_entry(name, raw)
        except Fault as fault:
            faults.append(f"{path}: {fault}")
    voters = values.pop("cluster.voters", None) or {}
    if not isinstance(voters, Mapping):
        faults.append(f"{path}: cluster.voters must be a map of name: host:port")
        voters = {}
    if not faults:
        faults = [f"{path}: {fault}" for fault in _contradictions(entries, voters)]
        if values.get("membership.mode") == "swim":
            faults += [f"{path}: {fault}" for fault in _unmapped_swim(entries)]
        elif values.get("membership.mode") == "hybrid":
            # In hybrid mode only the voters have the secret and use SWIM. Heartbeats still work, so this is a warning.
            unmapped = _unmapped_swim({name: entry for name, entry in entries.items() if name in voters})
            document.warnings += [f"{path}: {warning}" for warning in unmapped]
        if values.get("auth.secret") is not None:
            faults.append(f"{path}: auth.secret must not be in a host list; pass it with --secret-file")
        faults += [
            f"{path}: nodes entry {name}: settings: {key} cannot be set here: {NOT_FOR_ONE_HOST[key]}"
            for name, own in document.by_host.items()
            for key in own
            if key in NOT_FOR_ONE_HOST
        ]
    if faults:
        raise ConfigError(faults)
    hosts = tuple(Host(name, entry, name in voters, document.by_host.get(name, {})) for name, entry in entries.items())
    return Cluster(hosts, values, (*document.warnings, *(f"{path}: {doubt}" for doubt in _doubts(values))))


def _doubts(values: Mapping[str, Any]) -> Iterator[str]:
    """What is wrong with the shared settings. These are warnings, because the list may be for another release."""
    for key, raw in values.items():
        if key in SET_BY_DEPLOYMENT:
            yield f"{key} has no effect: {SET_BY_DEPLOYMENT[key]}"
        elif key not in setting_types():
            yield f"unknown setting {key}{nearest(key, setting_types())}; a node of this release does not start with it"
        else:
            try:
                convert(key, raw, text=False)
            except Fault as fault:
                yield f"{key} {fault}; a node of this release does not start with it"


def _contradictions(entries: Mapping[str, NodeEntry], voters: Mapping[str, str]) -> list[str]:
    faults = [
        f"voter {name} has no entry under nodes, so it cannot be reached" for name in voters if name not in entries
    ]
    if not entries:
        faults.append("the host list has no machines; list them under nodes")
    if not voters:
        faults.append("the host list has no voters; list one, three or five of the nodes under voters")
    if len(entries) > HOSTS_MAX:
        faults.append(f"the host list has {len(entries)} machines; the limit is {HOSTS_MAX}")
    seen: dict[str, str] = {}
    for name, entry in entries.items():
        for address in filter(None, (entry.public_address, entry.public_swim_address)):
            if address in seen:
                faults.append(
                    f"{name} and {seen[address]} are both at {address}; each needs its own api_port or, where the "
                    "provider maps ports, its own public_port and public_swim_port"
                )
            seen[address] = name
    return faults


def _unmapped_swim(entries: Mapping[str, NodeEntry]) -> list[str]:
    return [
        f"{name} has a public_port and no public_swim_port, so other nodes cannot reach its SWIM port; have the "
        "provider map that port for UDP and TCP and set public_swim_port, or set membership.mode to http"
        for name, entry in entries.items()
        if entry.public_port not in (None, entry.api_port) and entry.public_swim_port is None
    ]


def has_worker(settings: Mapping[str, Any]) -> bool:
    """Return True if these settings name the worker role."""
    return "worker" in (settings.get("node.roles") or ())


def cluster_file(cluster: Cluster) -> str:
    """Return the ``cluster.yaml`` that all nodes get. It leaves out the operator's SSH details and key files."""
    sections: dict[str, dict[str, Any]] = {}
    for key, value in cluster.settings.items():
        if key == KEY_FILES and _local_keys(value):
            continue  # Each voter's ``node.yaml`` names its copies.
        section, _, name = key.partition(".")
        sections.setdefault(section, {})[name] = _typed(key, value)
    listed = {
        host.name: {
            name: dict(value) if isinstance(value, Mapping) else value
            for name in NodeEntry.__dataclass_fields__
            if name not in NOT_FOR_NODES and (value := getattr(host.entry, name)) is not None
        }
        for host in cluster.hosts
    }
    is_mapped = any(host.entry.public_port is not None for host in cluster.voters)
    voters = {host.name: host.api_address for host in cluster.voters}
    content = {"voters": voters if is_mapped else list(voters), "nodes": listed, **sections}
    return str(yaml.safe_dump(content, sort_keys=False))


def _typed(key: str, value: Any) -> Any:
    """Give numbers and booleans their YAML types, so that the file that a host gets has only one reading."""
    try:
        converted = convert(key, value, text=False) if key in setting_types() else value
    except Fault:
        return value  # The node will report the error.
    return converted if isinstance(converted, int | float | dict) else value


def node_file(
    host: Host,
    *,
    data_dir: str,
    log_dir: str | None,
    secret_file: str | None,
    token_file: str | None = None,
    store_keys_file: str | None = None,
    key_files: Mapping[str, str] | None = None,
    tls: Mapping[str, str] | None = None,
    given: Mapping[str, Any],
    join: Sequence[str] = (),
) -> str:
    """Return one node's ``node.yaml``. Only the host's own settings override ``given``, those of the host list.

    ``tls`` has the certificate settings. It is empty if the systemd unit sets them, and None for plain HTTP. ``join``
    lists the voters of a running cluster that this node will be added to. ``key_files`` replaces
    ``scaling.credentials``.
    """
    node: dict[str, Any] = {"node_id": host.name, "data_dir": data_dir}
    if log_dir is not None:
        node["log_dir"] = log_dir
    if "node.bind" not in given:
        node["bind"] = host.bind
    if host.bind != host.api_address:
        node["advertise"] = host.api_address
    content: dict[str, Any] = {"node": node}
    if host.entry.public_swim_address is not None:
        content["membership"] = {"swim_advertise": host.entry.public_swim_address}
    for key, value in host.settings.items():
        section, _, name = key.partition(".")
        content.setdefault(section, {})[name] = _typed(key, value)
    if tls is None:
        content.setdefault("auth", {})["insecure_transport"] = True
    elif tls:
        content["tls"] = dict(tls)
    if join:
        # A node that is listed in cluster.voters would try to bootstrap a new cluster.
        node["roles"] = ["voter", *(["worker"] if has_worker({**given, **host.settings}) else [])]
        content["cluster"] = {"voters": {}, "join": list(join)}
    if store_keys_file is not None:
        content.setdefault("data", {})["store_credentials_file"] = store_keys_file
    if key_files:
        content.setdefault("scaling", {})["credentials"] = dict(key_files)
    held = {"secret_file": secret_file, "token_file": token_file}
    held = {name: file for name, file in held.items() if file is not None}
    if held:
        content.setdefault("auth", {}).update(held)
    return str(yaml.safe_dump(content, sort_keys=False))


def names(hosts: Sequence[Host]) -> str:
    """Join the hosts' names for a message."""
    return ", ".join(host.name for host in hosts) or "no host"
