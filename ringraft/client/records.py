"""Typed records of the cluster's responses. ``raw`` holds the whole response, including fields unknown here."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final, TypedDict

if TYPE_CHECKING:
    from ringraft.responses import cluster, work

FINAL: Final = frozenset({"COMPLETED", "FAILED", "CANCELLED"})


@dataclass(frozen=True, slots=True)
class Lease:
    """A node's lease on an item. Of two fencing tokens for the same item, only the higher one is valid."""

    node_id: str
    token: int
    expires_at: datetime | None


@dataclass(frozen=True, slots=True)
class WorkItem:
    """A work item at the time it was read."""

    work_id: str
    work_type: str
    config: Mapping[str, Any]
    state: str
    attempt: int
    max_attempts: int
    lease: Lease | None
    progress: Any
    result: Any
    error: str | None
    created_at: datetime
    finished_at: datetime | None
    raw: work.WorkItem = field(repr=False, compare=False)

    @classmethod
    def of(cls, body: work.WorkItem) -> WorkItem:
        held = body["lease"]
        return cls(
            work_id=body["work_id"],
            work_type=body["work_type"],
            config=body["config"],
            state=body["state"],
            attempt=body["attempt"],
            max_attempts=body["max_attempts"],
            lease=None if held is None else Lease(held["node_id"], held["token"], time_of(held["expires_at"])),
            progress=body["progress"],
            result=body["result"],
            error=body["error"],
            created_at=datetime.fromisoformat(body["created_at"]),
            finished_at=time_of(body["finished_at"]),
            raw=body,
        )

    @property
    def is_final(self) -> bool:
        """Whether the item is completed, failed or cancelled. Only ``retry`` changes such an item."""
        return self.state in FINAL

    @property
    def is_completed(self) -> bool:
        return self.state == "COMPLETED"


@dataclass(frozen=True, slots=True)
class Added:
    """The result of adding an item. ``status`` is ``added``, or ``exists`` when the same item was already there."""

    work_id: str
    status: str
    warnings: tuple[str, ...] = ()

    @classmethod
    def of(cls, body: work.Added) -> Added:
        return cls(body["work_id"], body["status"], tuple(body.get("warnings") or ()))


@dataclass(frozen=True, slots=True)
class Job:
    """The items that one ``Queue.run`` has added, in the order of their indexes or rows."""

    group: str
    work_ids: tuple[str, ...]
    is_array: bool = False
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Event:
    """A cluster event. Events are derived from the Raft log, and are therefore the same on every node.

    An event with the type ``lost`` and empty ``data`` marks a gap: the node had already discarded some events.
    """

    seq: int
    type: str
    at: datetime | None
    data: Mapping[str, Any]

    @classmethod
    def of(cls, body: cluster.Event) -> Event:
        return cls(body["seq"], body["type"], time_of(body["at"]), body["data"])


class ItemFields(TypedDict, total=False):
    """The optional fields of a new item. See ``POST /work/add``."""

    work_id: str
    priority: int
    max_attempts: int
    timeout_s: float
    grace_s: float
    depends_on: list[str]
    on_dependency_failure: str
    not_before: datetime | str
    requirements: Mapping[str, Any]
    target_node: str
    excluded_nodes: list[str]
    unique_key: str
    group: str
    gang: Mapping[str, Any]
    strict: bool


def time_of(text: str | None) -> datetime | None:
    """Parse an RFC 3339 time, or return None for None."""
    return None if text is None else datetime.fromisoformat(text)
