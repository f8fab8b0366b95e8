"""A gang's artifacts are those of all its members, so that the shards of a model arrive together."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgpack

from ringraft.state.payloads import unpacked
from ringraft.state.queue.records import Item, Member

GANG_FILES_SINCE = 14
"""Since this version, a member's exit and its artifacts are recorded."""


def with_exit(item: Item, token: int, artifacts: bytes | None = None) -> Item:
    """Note that one member's program has exited."""
    members = tuple(
        member._replace(has_exited=True, artifacts=artifacts or member.artifacts) if member.token == token else member
        for member in item.members
    )
    return item._replace(members=members)


def merged(artifacts: bytes | None, members: Sequence[Member]) -> bytes | None:
    """Add the members' files to rank 0's. One that differs from a lower rank's goes below ``rank-N/``."""
    entries = unpacked(artifacts) if artifacts else []
    if not isinstance(entries, list) or not any(member.artifacts for member in members):
        return artifacts
    hashes = {entry["name"]: entry.get("sha256") for entry in _named(entries)}
    for rank, member in enumerate(members):
        for entry in _named(unpacked(member.artifacts)):
            name = entry["name"]
            if name not in hashes:
                hashes[name] = entry.get("sha256")
                entries.append(entry)
            elif hashes[name] != entry.get("sha256"):
                entries.append(entry | {"name": f"rank-{rank}/{name}"})
    packed: bytes = msgpack.packb(entries)
    return packed


def _named(listed: Any) -> list[dict[str, Any]]:
    """A worker may report any JSON value."""
    entries = listed if isinstance(listed, list) else []
    return [entry for entry in entries if isinstance(entry, dict) and isinstance(entry.get("name"), str)]
