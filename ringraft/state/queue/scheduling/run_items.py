"""Scheduling of ``ringraft run`` items: which workers may execute them.

The API marks an authorised item with ``code`` and ``secrets`` in its packed requirements. No request can set these
two keys, in this release or an earlier one. So an item of the same work type that a voter of an older release accepted
from a submitter has no mark, and is never executed.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache

import msgpack

from ringraft.state.matching import unpack_map
from ringraft.state.model import RUN_TYPE
from ringraft.state.queue.records import ShapeKey, needs_code
from ringraft.state.queue.scheduling.offers import NO_CODE, UNNAMED_GAMES_RELEASES, offer_of
from ringraft.state.queue.tables import QueueTables

NO_SECRET = "secret"
"""The reason given for a worker that lacks one of the item's secrets."""
SECRETS_SINCE = 13
"""The version from which the cluster stores secrets."""
NEW_WORKER = "new_worker"
"""Marks an item that older workers cannot run. True excludes release 0.2, and a number those before it."""
NUMBERED_MARKS_SINCE = 14
"""Earlier command versions read a number there as True."""


def run_requirements(requirements: bytes, secrets: Iterable[str], *, needs_new_worker: bool | int = False) -> bytes:
    """Add ``code`` and ``secrets`` to packed requirements, which marks a ``run`` item as authorised."""
    names = sorted(set(secrets))
    marked = unpack_map(requirements) | {"code": True} | ({"secrets": names} if names else {})
    marked |= {NEW_WORKER: needs_new_worker} if needs_new_worker else {}
    packed: bytes = msgpack.packb(dict(sorted(marked.items())))
    return packed


def is_run_shape(shape: ShapeKey) -> bool:
    return shape.work_type == RUN_TYPE and needs_code(shape.requirements)


def needs_newer_release(tables: QueueTables, shape: ShapeKey, node_id: str) -> bool:
    """Whether a node (lower-case id) runs a release that would refuse or misread a ``run`` item's config."""
    node = tables.nodes.get(node_id)
    return node is not None and node.version.startswith(_older_releases(shape.requirements, tables.version))


@lru_cache(maxsize=4096)
def _older_releases(requirements: bytes, version: int) -> tuple[str, ...]:
    if (mark := unpack_map(requirements).get(NEW_WORKER)) is None:
        return ()
    if mark is True or version < NUMBERED_MARKS_SINCE:
        return UNNAMED_GAMES_RELEASES
    return tuple(f"0.{release}." for release in range(1, mark))


def secrets_of(shape: ShapeKey) -> list[str]:
    names: list[str] = unpack_map(shape.requirements).get("secrets", [])
    return names


@lru_cache(maxsize=4096)
def run_refusal(requirements: bytes, packed_offer: bytes) -> str | None:
    """The reason why a worker cannot execute a ``run`` item, or None. The worker must list the work type explicitly."""
    offer = offer_of(packed_offer)
    if not offer.allows_code or RUN_TYPE not in offer.by_type:
        return NO_CODE
    return None if offer.secrets.issuperset(unpack_map(requirements).get("secrets", ())) else NO_SECRET


def why_no_secret(wanted: str, version: int) -> str:
    """Explain that no worker has these secrets. The text is stored with answers, so older versions keep theirs."""
    lack = f"no registered worker that allows code has {wanted} in worker.secrets"
    if version < SECRETS_SINCE:
        return lack
    return f"{lack} or from the cluster, which needs both ringraft secret set and worker.allow_secrets"


def why_no_worker(shape: ShapeKey, workers: int, refusals: Iterable[str], version: int) -> str | None:
    """Explain that no worker allows code or has a ``run`` item's secrets; None if there is any other obstacle."""
    codes = set(refusals)
    if not is_run_shape(shape) or not codes <= {NO_CODE, NO_SECRET}:
        return None
    if NO_SECRET in codes:
        names = secrets_of(shape)
        wanted = f"the secret {names[0]}" if len(names) == 1 else f"all of the secrets {', '.join(names)}"
        return why_no_secret(wanted, version)
    return (
        f"none of the {workers} registered workers runs commands; that needs worker.allow_code: true, "
        f"and {RUN_TYPE} in worker.work_types if that is set"
    )
