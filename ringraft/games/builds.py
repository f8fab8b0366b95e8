"""Builds: agents that a match defines in its own config, by an engine's source or by another agent, and with options.

A plan names each build after its content, so that the ratings and the books of openings never take two for one.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Mapping
from typing import Any, Final

from ringraft.games.arguments import MODEL_FIELDS

FIELD: Final = "builds"
SIGNATURES: Final = "signatures"
"""The key of a match's result with the signature that each build had on its worker."""
BUILD_FAILED: Final = "the build {} failed"
HASH_DIGITS: Final = 8

Builds = Mapping[str, Mapping[str, Any]]


def builds_of(config: Mapping[str, Any]) -> Builds:
    """Return the builds of a config, which may hold anything."""
    builds = config.get(FIELD)
    if not isinstance(builds, Mapping):
        return {}
    return {name: build for name, build in builds.items() if isinstance(build, Mapping)}


def sources_of(config: Mapping[str, Any]) -> dict[str, str]:
    """Return the SHA-256 of the source of each build that has one."""
    return {name: str(build["source"]) for name, build in builds_of(config).items() if "source" in build}


def for_item(builds: Builds, agents: Iterable[Any]) -> dict[str, Builds]:
    """Return the field of an item's config that defines those of its agents that are builds."""
    own = {name: builds[name] for name in agents if name in builds}
    return {FIELD: own} if own else {}


def with_lasting_names(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return a plan's config in which each build's name ends with a hash of its source or agent and its options."""
    names = {name: f"{name}-{_hash(build)}" for name, build in builds_of(config).items()}
    if not names:
        return dict(config)
    renamed = {**config, FIELD: {names[name]: build for name, build in config[FIELD].items()}}
    for field in config.keys() & MODEL_FIELDS:
        value = config[field]
        renamed[field] = [names.get(one, one) for one in value] if isinstance(value, list) else names.get(value, value)
    return renamed


def _hash(build: Mapping[str, Any]) -> str:
    content = [build.get("source"), build.get("agent"), build.get("options") or {}]
    return hashlib.sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()[:HASH_DIGITS]
