"""Translates command-line flags and ``--set`` into settings overrides."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click

FLAG_KEYS = {
    "node_id": "node.node_id",
    "bind": "node.bind",
    "port": "node.port",
    "advertise": "node.advertise",
    "data_dir": "node.data_dir",
    "priority": "node.priority",
    "peers": "cluster.voters",
    "join": "cluster.join",
    "token_file": "auth.token_file",
    "join_token": "auth.join_token",
    "insecure_transport": "auth.insecure_transport",
    "cert_file": "tls.cert_file",
    "key_file": "tls.key_file",
    "ca_file": "tls.ca_file",
}


def overrides(given: Mapping[str, Any], assignments: tuple[str, ...], roles: Mapping[str, str]) -> dict[str, str]:
    """Map the flags to setting names. Raises UsageError for a malformed ``--set`` or one that repeats a flag."""
    values = {key: given[flag] for flag, key in FLAG_KEYS.items() if given.get(flag) is not None}
    for assignment in assignments:
        key, equals, value = assignment.partition("=")
        if not equals:
            raise click.UsageError(f"--set {assignment}: expected KEY=VALUE")
        if key in values:
            raise click.UsageError(f"{key} is set twice on the command line")
        values[key.strip()] = value
    return {**roles, **values}
