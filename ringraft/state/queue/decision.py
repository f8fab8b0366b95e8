"""What deciders receive and return.

A decider is a function (tables, op, at) -> Decision | Rejected that only reads. ``machine`` installs the decision, so
no command can be left half done.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, TypeVar

from msgspec import Struct

from ringraft.state.model import Epoch, Limits, Op, Outcome, Rejected
from ringraft.state.queue.records import (
    AgendaRecord,
    ClassKey,
    ClassRecord,
    Item,
    KeyId,
    KeyRecord,
    LockRecord,
    NodeRecord,
)

RecordId = tuple[str, Any]
"""(tag, key) of a record, as ``@stored`` declares them."""


class EntryContext:
    """The entry that a command is applied in, and the counters that the entry has used so far."""

    __slots__ = ("added", "epoch", "events", "grants", "index", "log_ms", "wall_ms")

    def __init__(self, index: int, log_ms: int, wall_ms: int, epoch: Epoch) -> None:
        self.index = index
        self.log_ms = log_ms
        self.wall_ms = wall_ms
        self.epoch = epoch
        self.added = 0
        """Items added by the entry so far."""
        self.grants = 0
        """Leases and locks granted by the entry so far, which is the position of the next token."""
        self.events = 0


PendingEvent = tuple[str, dict[str, Any]]
"""(type, data) of an event that has no sequence number yet."""

NOTHING: Mapping[Any, Any] = MappingProxyType({})


class Decision(Struct, gc=False):
    """The effect of one command: its outcome, the records to install and the events to emit."""

    outcome: Outcome
    items: Mapping[str, Item | None] = NOTHING
    """By lower-case id, with new items oldest first. None removes an item."""
    events: Sequence[PendingEvent] = ()
    classes: Mapping[ClassKey, ClassRecord] = NOTHING
    keys: Mapping[KeyId, KeyRecord | None] = NOTHING
    nodes: Mapping[str, NodeRecord | None] = NOTHING
    voters: Mapping[str, Any] = NOTHING
    changes_voters: bool = False
    formation_id: str | None = None
    agenda: Mapping[int, AgendaRecord | None] = NOTHING
    locks: Mapping[str, LockRecord | None] = NOTHING
    records: Mapping[RecordId, Any] = NOTHING
    """Records of any other kind. None removes a record."""
    added: int = 0
    """Number of items added."""
    grants: int = 0
    """Number of leases and locks granted."""
    clock: int | None = None
    epoch: Epoch | None = None
    begun_by: str = ""
    mode: str | None = None
    membership: str | None = None
    limits: Limits | None = None
    key_lifetime: KeyRecord | None = None
    """The lifetime of the command's idempotency record. ``machine`` fills in the key and the answer."""
    then: Sequence[Op] = ()
    """Commands that ``machine`` applies next, each to the result of the last. The decider has tried them."""


Decider = TypeVar("Decider", bound=Callable[[Any, Any, EntryContext], Decision | Rejected])


def decides(kind: type[Op]) -> Callable[[Decider], Decider]:
    """Declare the decider of a command. Its module must be listed in ``state.dispatch``."""

    def declare(decider: Any) -> Any:
        decider.decides = kind
        return decider

    return declare


Change = tuple[Item | None, Item]
"""(before, after) of an item that a decision added or changed."""
