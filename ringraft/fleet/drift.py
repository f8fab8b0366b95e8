"""The settings files that a host should have, and how they differ from what its running node has loaded."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from functools import lru_cache
from typing import Any

from ringraft.base.strict_yaml import parse_yaml
from ringraft.fleet.certificates import CA_FILE, NODE_FILE
from ringraft.fleet.facts import Facts
from ringraft.fleet.fanout import HostPool
from ringraft.fleet.hosts import KEY_FILES, Cluster, Host, cluster_file, has_worker, node_file
from ringraft.fleet.onhost.prefix import PROVIDER_KEYS, STATE_DIRECTORY
from ringraft.fleet.onhost.settings import SETTINGS_FILES
from ringraft.fleet.unit import CREDENTIALS_DIRECTORY, STORE_KEYS
from ringraft.settings.document import settings_document
from ringraft.settings.limits import LIMIT_OF
from ringraft.settings.tree import NodeEntry

READ_S = 20.0
SECRET = "etc/secret"
NOT_BY_RESTART = frozenset({*LIMIT_OF, "cluster.voters", "cluster.join", "cluster.nodes"})
"""A running cluster has these in its log. Of ``cluster.nodes``, a node uses only its own entry."""
SSH_FIELDS = ("port", "is_port_given")


@dataclass(frozen=True, slots=True)
class Equipment:
    """What a host has that decides its settings files."""

    has_unit: bool
    has_tls: bool
    has_credential: bool
    is_token: bool

    @classmethod
    def of(cls, probed: Facts) -> Equipment:
        return cls(probed["has_systemd"], probed["authority"] is not None, probed["has_secret"], probed["has_token"])


def data_dir(prefix: str, *, has_unit: bool) -> str:
    """Return the data directory of a host's node."""
    return STATE_DIRECTORY if has_unit else f"{prefix}/data"


def settings_files(
    cluster: Cluster, host: Host, prefix: str, has: Equipment, join: Sequence[str] = ()
) -> dict[str, str]:
    """Return a host's ``cluster.yaml`` and ``node.yaml`` by name."""
    # Under systemd the log goes to the journal, and the unit passes the secret and the keys as credentials.
    etc, is_plain = f"{prefix}/etc", not has.has_unit
    file = f"{prefix}/{SECRET}" if has.has_credential and is_plain else None
    tls = {"cert_file": f"{etc}/{NODE_FILE}", "key_file": f"{etc}/{NODE_FILE}", "ca_file": f"{etc}/{CA_FILE}"}
    keys = etc if is_plain else CREDENTIALS_DIRECTORY
    copies = {provider: f"{keys}/{PROVIDER_KEYS[provider]}" for provider in cluster.sent_keys(host)}
    node = node_file(
        host,
        data_dir=data_dir(prefix, has_unit=has.has_unit),
        log_dir=f"{prefix}/logs" if is_plain else None,
        secret_file=None if has.is_token else file,
        token_file=file if has.is_token else None,
        store_keys_file=f"{etc}/{STORE_KEYS}" if cluster.sends_store_keys(host) and is_plain else None,
        key_files={**cluster.setting(host, KEY_FILES), **copies} if copies else None,
        tls=None if not has.has_tls else tls if is_plain else {},
        given=cluster.settings,
        join=join,
    )
    return {"cluster.yaml": cluster_file(cluster), "node.yaml": node}


async def read_settings(pool: HostPool, host: Host) -> dict[str, Any]:
    """Return a host's settings files as ``written`` and as ``loaded``, and the other files ``replaced`` since."""
    return await (await pool.remote(host)).call("settings", timeout_s=READ_S)


async def unapplied(pool: HostPool, host: Host, cluster: Cluster | None, probed: Facts) -> list[str]:
    """Name the settings and files that a host's running node has not loaded. Raises HostFailed.

    The node is compared with the host list, or without ``cluster`` with the files on the host.
    """
    if probed["pid"] is None:
        return []
    found = await read_settings(pool, host)
    wanted = found["written"] if cluster is None else settings_files(cluster, host, pool.prefix, Equipment.of(probed))
    return [*changed_settings(host.name, found["loaded"], wanted), *found["replaced"]]


def changed_settings(name: str, before: Mapping[str, str], after: Mapping[str, str]) -> list[str]:
    """Name the settings in which two pairs of settings files differ for the node ``name``."""
    old, new = _values_for(name, before), _values_for(name, after)
    return sorted(key for key in old.keys() | new.keys() if old.get(key) != new.get(key))


def restart_notice(changes: Sequence[str]) -> str:
    return f"needs a restart to apply {', '.join(changes)}; ringraft fleet update --settings-only does it"


def _values_for(name: str, files: Mapping[str, str]) -> dict[str, Any]:
    values = {key: value for file in SETTINGS_FILES for key, value in _parsed(files[file]).items()}
    # A voter that was added later names its role, and one of the first voters is listed.
    voters = values.get("cluster.voters")
    votes = name in voters if voters else "voter" in (values.get("node.roles") or ())
    values["node.roles"] = (votes, not votes or has_worker(values))
    entry = (values.get("cluster.nodes") or {}).get(name)
    own = asdict(entry) if isinstance(entry, NodeEntry) else {}
    values |= {f"nodes.{name}.{field}": value for field, value in own.items() if field not in SSH_FIELDS}
    return {key: value for key, value in values.items() if key not in NOT_BY_RESTART}


@lru_cache(maxsize=8)
def _parsed(text: str) -> Mapping[str, Any]:
    """All hosts have the same ``cluster.yaml``, which is long in a large fleet."""
    try:
        return settings_document(parse_yaml(text)).values
    except ValueError:
        return {}
