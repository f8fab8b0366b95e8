"""Derives the settings that the user left out: node id, addresses, roles and timeouts."""

from __future__ import annotations

import re
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

from ringraft.access.credentials import CredentialError, read_credentials
from ringraft.access.join_token import JoinToken
from ringraft.base.address import ANY_HOSTS, PORT_MAX, is_loopback, split_address
from ringraft.base.schema import NODE_ID_CHARS_MAX
from ringraft.settings import exposure
from ringraft.settings.choices import NodeRole, RelayMode
from ringraft.settings.secret import FileSecret, Secret, cluster_secret, one_token

DEFAULT_RANK, PROFILE_RANK, FILE_RANK, ALIAS_RANK, ENV_RANK, FLAG_RANK = range(6)
"""The precedence of a value's source. The higher rank wins."""

SWIM_PORT_OFFSET = 1000
HEARTBEAT_MULTIPLES = {
    "raft.heartbeat_ms": {"raft.election_min_ms": 4.0, "raft.election_max_ms": 20 / 3},
    "membership.heartbeat_s": {"membership.peer_timeout_s": 5.0, "membership.startup_grace_s": 10.0},
}
"""For each heartbeat interval, the timeouts that default to a multiple of it, with their factors."""
SECRET_CHARS_ADVISED = 16


ADDRESS_SETTINGS = ("node.bind", "node.advertise", "cluster.", "membership.swim_")
DERIVED_SETTINGS = {
    "auth.join_token": ("cluster.", "auth."),
    "membership.profile": ("raft.", "membership.", "consensus.election_timeout_s"),
    "raft.heartbeat_ms": ("raft.election_", "consensus.election_timeout_s"),
    "raft.election_max_ms": ("consensus.election_timeout_s",),
    **dict.fromkeys(("node.node_id", "node.roles", "node.port", "node.bind"), ADDRESS_SETTINGS),
    **dict.fromkeys(("cluster.voters", "cluster.join"), ADDRESS_SETTINGS),
}
"""For each setting, the name prefixes of the settings that are derived from it."""


class Values:
    """Converted values by ``section.key``, with each value's source and that source's precedence (its rank).

    An invalid value leaves the previous value in place, so that the other settings can still be checked.
    """

    def __init__(self) -> None:
        self.by_key: dict[str, Any] = {}
        self.origins: dict[str, str] = {}
        self.ranks: dict[str, int] = {}
        self.warnings: list[str] = []
        self.faults: list[str] = []
        self._uncertain: set[str] = set()

    def put(self, key: str, value: Any, origin: str, rank: int) -> None:
        """Set one value. ``rank`` is its source's precedence; the caller applies the lowest precedence first."""
        self.by_key[key], self.origins[key], self.ranks[key] = value, origin, rank

    def derive(self, key: str, value: Any, origin: str) -> None:
        """Set a value computed from other settings. The precedence recorded for ``key`` is left unchanged."""
        self.by_key[key], self.origins[key] = value, origin

    def mark_uncertain(self, name: str) -> None:
        """Mark the settings whose names start with ``name``, and those derived from them, as having had invalid input.

        Errors about these settings are suppressed, because they may only be a consequence of that input.
        """
        self._uncertain |= {
            name,
            *(one for key, found in DERIVED_SETTINGS.items() if key.startswith(name) for one in found),
        }

    def is_certain(self, fault: str) -> bool:
        """Return True if an error message mentions no setting that had invalid input (see ``mark_uncertain``)."""
        return not any(name in fault for name in self._uncertain)

    def is_default(self, key: str) -> bool:
        """Return True if no source has set ``key``."""
        return self.ranks[key] == 0


def derive(values: Values) -> None:
    """Fill in the settings that the user left out, in place, and add errors and warnings to ``values``."""
    _derive_node_id(values)
    _derive_from_join_token(values)
    _derive_secrets(values)
    _derive_bind(values)
    _derive_roles(values)
    _derive_addresses(values)
    _derive_from_entry(values)
    _derive_times(values)
    _derive_swim(values)
    _derive_tracing(values)
    _warn_of_risks(values)


def _derive_node_id(values: Values) -> None:
    if values.by_key["node.node_id"] is None:
        values.derive("node.node_id", host_node_id(), "host name")


def host_node_id() -> str:
    """Return the id of a node on this machine whose settings name none."""
    return re.sub(r"[^A-Za-z0-9._-]", "-", socket.gethostname()).lstrip("._-")[:NODE_ID_CHARS_MAX] or "node"


def _derive_from_join_token(values: Values) -> None:
    """Make the node a worker that needs nothing else, also on a machine that has the settings of another node."""
    token = values.by_key["auth.join_token"]
    if token is None:
        return
    if NodeRole.VOTER in values.by_key["node.roles"]:
        origin = values.origins["auth.join_token"]
        values.faults.append(
            f"auth.join_token ({origin}) makes a worker, not a voter; leave it out, or use ringraft-worker"
        )
    for key in ("auth.secret", "auth.secret_file", "auth.token_file", "tls.cert_file", "tls.key_file", "tls.ca_file"):
        if values.by_key[key] is not None:
            values.warnings.append(f"{key} ({values.origins[key]}) is not used by a worker with a join token")
            values.derive(key, None, "auth.join_token")
    addresses = (*values.by_key["cluster.join"], *JoinToken.parse(token.reveal()).target.addresses)
    implied = {"node.roles": (NodeRole.WORKER,), "cluster.voters": {}, "cluster.join": tuple(dict.fromkeys(addresses))}
    defaults = {"node.bind": "127.0.0.1:0", "relay.mode": RelayMode.ALWAYS}
    for key, value in (implied | {key: one for key, one in defaults.items() if values.is_default(key)}).items():
        values.derive(key, value, "auth.join_token")


def _derive_secrets(values: Values) -> None:
    given, file = values.by_key["auth.secret"], values.by_key["auth.secret_file"]
    if given is not None and file is not None:
        if values.ranks["auth.secret"] == values.ranks["auth.secret_file"]:
            values.faults.append("auth.secret and auth.secret_file are both set; keep one")
        if values.ranks["auth.secret"] > values.ranks["auth.secret_file"]:
            file = None
    if file is not None:
        values.derive("auth.secret", _secret_in("auth.secret_file", file, values, cluster_secret), f"file {file}")
    token_file = values.by_key["auth.token_file"]
    values.by_key["auth.token"] = None
    if token_file is not None:
        values.by_key["auth.token"] = _secret_in(
            "auth.token_file", token_file, values, lambda lines: FileSecret(one_token(lines), token_file)
        )
    if values.by_key["auth.secret"] is not None:
        values.warnings += _secret_warnings(values.by_key["auth.secret"].keys())


def _secret_in(key: str, path: Path, values: Values, make: Callable[[list[str]], Secret]) -> Secret | None:
    try:
        secret = make(read_credentials(path))
    except CredentialError as error:
        values.faults.append(f"{key} {path} {error}")
        values.mark_uncertain("auth.")
        return None
    if (mode := path.stat().st_mode & 0o777) & 0o077:
        values.warnings.append(f"{key} {path} can be read by others (mode {mode:o}); chmod 600 {path}")
    return secret


def _secret_warnings(keys: tuple[str, ...]) -> list[str]:
    warnings = []
    if any(len(key) < SECRET_CHARS_ADVISED for key in keys):
        warnings.append(f"the cluster secret is shorter than {SECRET_CHARS_ADVISED} characters; use a longer one")
    if any(re.search(r"\s#", key) for key in keys):
        warnings.append("the text from # on counts as part of the cluster secret; put a comment on its own line")
    if len(keys) > 1 and any(" " in key for key in keys):
        warnings.append("the cluster secret has two lines, and both give admin access; start a comment line with #")
    return warnings


def _derive_bind(values: Values) -> None:
    """Set the port of ``node.bind``.

    ``node.port`` applies unless ``node.bind`` has higher precedence. A voter without either setting uses the port of
    its entry in ``cluster.voters``.
    """
    node_id, port = values.by_key["node.node_id"], values.by_key["node.port"]
    host, _ = split_address(values.by_key["node.bind"])
    if port is not None and values.ranks["node.port"] >= values.ranks["node.bind"]:
        values.derive("node.bind", f"{host}:{port}", values.origins["node.port"])
        return
    own = values.by_key["cluster.voters"].get(node_id)
    if own is not None and values.is_default("node.bind"):
        own_host, own_port = split_address(own)
        entry = values.by_key["cluster.nodes"].get(node_id)
        if entry is not None and own_port == entry.public_port:
            own_port = entry.api_port
        values.derive(
            "node.bind", f"{own_host if is_loopback(own) else host}:{own_port}", "its entry in cluster.voters"
        )


def _derive_roles(values: Values) -> None:
    node_id, voters = values.by_key["node.node_id"], values.by_key["cluster.voters"]
    roles, join = values.by_key["node.roles"], values.by_key["cluster.join"]
    wants_to_vote = NodeRole.VOTER in roles
    if voters:
        votes = node_id in voters
        if wants_to_vote and not votes:
            values.warnings.append(f"node {node_id} is not in cluster.voters ({', '.join(voters)}), so it is a worker")
        if roles and not wants_to_vote and votes:
            values.warnings.append(f"node {node_id} is in cluster.voters, so it votes")
    else:
        votes = wants_to_vote or (not join and not roles)
    works = NodeRole.WORKER in roles or not votes
    found = tuple(role for role, has in ((NodeRole.VOTER, votes), (NodeRole.WORKER, works)) if has)
    if found != roles:
        values.derive("node.roles", found, "cluster.voters" if voters else "cluster.join" if join else "alone")


def _derive_addresses(values: Values) -> None:
    node_id, bind = values.by_key["node.node_id"], values.by_key["node.bind"]
    voters = values.by_key["cluster.voters"]
    if not voters and NodeRole.VOTER in values.by_key["node.roles"] and not values.by_key["cluster.join"]:
        voters = {node_id: values.by_key["node.advertise"] or bind}
        values.derive("cluster.voters", voters, "alone")
    own = voters.get(node_id)
    is_connectable = own is not None and split_address(own)[1] != 0 and split_address(own)[0] not in ANY_HOSTS
    if values.by_key["node.advertise"] is None and is_connectable:
        values.derive("node.advertise", own, "its entry in cluster.voters")
    if NodeRole.WORKER in values.by_key["node.roles"] and not values.by_key["cluster.join"] and voters:
        values.derive("cluster.join", tuple(voters.values()), "cluster.voters")


def _derive_from_entry(values: Values) -> None:
    entry = values.by_key["cluster.nodes"].get(values.by_key["node.node_id"])
    if entry is None:
        return
    if values.is_default("worker.capabilities") and entry.capabilities():
        values.derive("worker.capabilities", entry.capabilities(), "its entry in cluster.nodes")
        if values.is_default("worker.all_gpus") and entry.gpu and entry.gpu_count is None:
            values.derive("worker.all_gpus", True, "its entry in cluster.nodes")
    if values.is_default("node.priority") and entry.priority:
        values.derive("node.priority", entry.priority, "its entry in cluster.nodes")
    if values.is_default("node.cost_per_hour") and entry.cost_per_hour is not None:
        values.derive("node.cost_per_hour", entry.cost_per_hour, "its entry in cluster.nodes")
    # The provider forwards public_port to api_port, so it does not reach a node that listens on another port.
    if split_address(values.by_key["node.bind"])[1] != entry.api_port:
        return
    if values.by_key["node.advertise"] is None and entry.public_port is not None:
        values.derive("node.advertise", entry.public_address, "its entry in cluster.nodes")
    if values.by_key["membership.swim_advertise"] is None and entry.public_swim_address is not None:
        values.derive("membership.swim_advertise", entry.public_swim_address, "its entry in cluster.nodes")


def _derive_times(values: Values) -> None:
    """Scale the timeouts with their heartbeat interval, unless the user has set them."""
    for base, following in HEARTBEAT_MULTIPLES.items():
        heartbeat = values.by_key[base]
        for key, beats in following.items():
            if values.ranks[key] < min(values.ranks[base], FILE_RANK):
                values.derive(key, type(heartbeat)(round(beats * heartbeat, 3)), base)


def _derive_swim(values: Values) -> None:
    """Default the SWIM port to the REST port + 1000."""
    host, port = split_address(values.by_key["node.bind"])
    swim_port = port + SWIM_PORT_OFFSET if port else 0
    if values.by_key["membership.swim_bind"] is None and swim_port <= PORT_MAX:
        values.derive("membership.swim_bind", f"{host}:{swim_port}", "node.bind")


def _derive_tracing(values: Values) -> None:
    if values.by_key["tracing.export"] is None:
        values.derive("tracing.export", values.by_key["tracing.endpoint"] is not None, "tracing.endpoint")


def _warn_of_risks(values: Values) -> None:
    voters, node_id, bind = (values.by_key[key] for key in ("cluster.voters", "node.node_id", "node.bind"))
    if exposure.code_reads_secret(values.by_key, has_secret=values.by_key["auth.secret"] is not None):
        values.warnings.append(exposure.warning([node_id]))
    if len(voters) > 1 and len(voters) % 2 == 0:
        values.warnings.append(
            f"{len(voters)} voters tolerate no more failures than {len(voters) - 1} voters do; use an odd number"
        )
    elsewhere = [name for name, address in voters.items() if name != node_id and not is_loopback(address)]
    if node_id in voters and elsewhere and is_loopback(bind):
        values.warnings.append(
            f"node.bind {bind} cannot be reached by {', '.join(elsewhere)}; bind to 0.0.0.0 and set auth.secret_file. "
            "Behind a proxy the address may stay, but the secret is needed all the same"
        )
