"""A gang's artifacts are those of all its members, so that the shards of a model arrive together."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgpack

from ringraft.state.model import RUN_TYPE, WorkState
from ringraft.state.payloads import unpacked
from ringraft.state.queue.records import Item, Member

GANG_FILES_SINCE = 14
"""Since this version, a member's exit and its artifacts are recorded."""
ALL_RANKS_SINCE = 15
"""Since this version, a job completes only after all its ranks, and one that fails keeps the finished ranks' files."""


def with_exit(item: Item, token: int, artifacts: bytes | None = None) -> Item:
    """Note that one member's program has exited."""
    members = tuple(
        member._replace(has_exited=True, artifacts=artifacts or member.artifacts) if member.token == token else member
        for member in item.members
    )
    return item._replace(members=members)


def awaited_ranks(item: Item, version: int) -> list[int]:
    """The ranks without whose files a job may not complete."""
    if version < ALL_RANKS_SINCE or item.spec.new.work_type != RUN_TYPE:
        return []
    return [rank for rank, member in enumerate(item.members) if rank and not member.is_done]


def with_finished_ranks(item: Item, version: int) -> Item:
    """Add the files of the members that had finished to those that a gang has left, if it has failed for good."""
    if version < ALL_RANKS_SINCE or item.state is not WorkState.FAILED or not item.members:
        return item
    return item._replace(partial_artifacts=merged(item.partial_artifacts, item.members, version))


def merged(artifacts: bytes | None, members: Sequence[Member], version: int) -> bytes | None:
    """Add the members' files to rank 0's. One that differs from a lower rank's goes below ``rank-N/``.

    The names in a pack are not known here. If there is one, the entries get their rank, and a download does that.
    """
    entries = unpacked(artifacts) if artifacts else []
    if not isinstance(entries, list) or not any(member.artifacts for member in members):
        return artifacts
    hashes = {entry["name"]: entry.get("sha256") for entry in _named(entries)}
    by_rank = [_named(unpacked(member.artifacts)) for member in members]
    has_packs = any("packed" in entry for listed in (_named(entries), *by_rank) for entry in listed)
    for rank, listed in enumerate(by_rank):
        for entry in listed:
            name = entry["name"]
            if name not in hashes:
                hashes[name] = entry.get("sha256")
                entries.append(entry | {"of_rank": rank} if has_packs and version >= ALL_RANKS_SINCE else entry)
            elif hashes[name] != entry.get("sha256"):
                entries.append(entry | {"name": f"rank-{rank}/{name}"})
    packed: bytes = msgpack.packb(entries)
    return packed


def _named(listed: Any) -> list[dict[str, Any]]:
    """A worker may report any JSON value."""
    entries = listed if isinstance(listed, list) else []
    return [entry for entry in entries if isinstance(entry, dict) and isinstance(entry.get("name"), str)]
