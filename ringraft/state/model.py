"""What the state holds and what a log entry is: plain immutable values.

Every record is frozen, so that a snapshot is a list of references and a decider cannot change
what it reads. JSON-like values that the state machine never looks into (config, result, progress,
artifacts) are kept as packed msgpack: immutable, small, and cheap to hash.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum
from functools import cache
from typing import Annotated, Any, NamedTuple, TypeVar, dataclass_transform, get_type_hints

T = TypeVar("T")

COMMAND_VERSION = 6
"""The newest version of commands, records and rules that this program knows; a voter announces it through the log.
What is added until the next release is of this version; the release closes it (``tests/golden/language``)."""

BASELINE = 4
"""The oldest version of commands, records and rules that is still spoken. A field without ``Since`` is of it."""


@dataclass_transform(frozen_default=True)
def record(kind: type[T]) -> type[T]:
    """A dataclass with slots and a hash that nobody assigns to after it was made.

    The type checker refuses assignments, as for ``frozen=True``. At run time that would make each
    record through ``object.__setattr__``, field by field: 1.6 µs instead of 0.2 for a work item, and
    an entry of the log makes hundreds.
    """
    return dataclass(slots=True, unsafe_hash=True)(kind)


class Since(NamedTuple):
    """Marks a field that came later, the last of its record and with a default: ``by: Annotated[str, Since(5)] = ""``.

    A command in which it has another value waits until every voter knows that version. A hint does not hold its
    command up: it is left out until then, so it must be something that is worth less than the command.
    """

    version: int
    is_hint: bool = False


@cache
def later_fields(kind: type[Any]) -> dict[str, Since]:
    """The fields of a dataclass or named tuple that came after ``BASELINE``."""
    hints = get_type_hints(kind, include_extras=True)
    marks = {name: getattr(hint, "__metadata__", ()) for name, hint in hints.items()}
    return {name: mark for name, found in marks.items() for mark in found if isinstance(mark, Since)}


TOKENS_PER_ENTRY = 4096
"""A fencing token is ``index * TOKENS_PER_ENTRY + position``; also the most grants in one entry."""

ATTEMPTS_DEFAULT = 3

RUN_TYPE = "ringraft.run"
"""The work type of ``ringraft run``. It repeats ``base.run_config``, because this package imports no other."""

GANG_SIZE_MAX = 256
"""Workers that one item may need at once; each has a token in the entry that grants it."""

EVENTS_PER_ENTRY = 1 << 20
"""An event's sequence number is ``index * EVENTS_PER_ENTRY + position``; below 2**53 up to index 2**33."""


class WorkState(StrEnum):
    """Where a work item stands; the last three are for ever (until ``retry``)."""

    PENDING = "PENDING"
    BLOCKED = "BLOCKED"
    ASSIGNED = "ASSIGNED"
    RUNNING = "RUNNING"
    COMPLETED = "COMPLETED"
    FAILED = "FAILED"
    CANCELLED = "CANCELLED"


FINAL = frozenset({WorkState.COMPLETED, WorkState.FAILED, WorkState.CANCELLED})
LEASED = frozenset({WorkState.ASSIGNED, WorkState.RUNNING})


class Epoch(NamedTuple):
    """Who may be heard: entries of an epoch older than the newest begun one change nothing."""

    generation: int
    number: int


class HistoryEntry(NamedTuple):
    """How one grant ended. ``attempt`` counts from 1."""

    attempt: int
    node_id: str
    token: int
    outcome: str
    reason: str | None
    at_wall_ms: int


@record
class NewItem:
    """A work item as submitted, checked and in canonical form; without an id the machine names it."""

    work_type: str
    config: bytes
    work_id: str | None = None
    priority: int = 50
    max_attempts: int = ATTEMPTS_DEFAULT
    timeout_ms: int | None = None
    depends_on: tuple[str, ...] = ()
    on_dependency_failure: str = "cancel"
    not_before_wall_ms: int | None = None
    requirements: bytes = b""
    """Packed canonical requirements; empty when there are none."""
    target_node: str | None = None
    excluded_nodes: tuple[str, ...] = ()
    """Sorted, without repeats."""
    unique_key: str | None = None
    group: str | None = None
    class_key: str = ""
    """The ``config`` half of the (type, config) class: ``hex8_2p`` for board_type hex8, num_players 2."""
    gang_size: int = 0
    """How many workers it needs at once; 0 for one of its own."""
    gang_timeout_ms: int = 0
    """How long workers are gathered for it at a time, in log time."""
    strict: bool = False
    """Refuse instead of warn when no registered node could ever run it."""
    game: Annotated[tuple[str, int, bytes] | None, Since(6)] = None
    """(name, version, bundle) of the registered game that it was made with. Only the state machine sets it."""
    grace_ms: Annotated[int | None, Since(6)] = None
    """The time between SIGTERM and SIGKILL when its program is stopped. None leaves it to the executor."""


@dataclass(frozen=True, slots=True)
class Limits:
    """Everything that bounds the state. Changed only by a command, so that every replica agrees."""

    items_max: int = 2_000_000
    retention_ms: int = 3_600_000
    lease_default_ms: int = 30_000
    lease_min_ms: int = 5_000
    lease_max_ms: int = 3_600_000
    claim_items_max: int = 100
    batch_items_max: int = 1000
    payload_bytes_max: int = 65_536
    depends_on_max: int = 64
    dependents_max: int = 10_000
    excluded_nodes_max: int = 16
    group_items_max: int = 10_000
    shapes_max: int = 4096
    classes_max: int = 4096
    nodes_max: int = 4096
    node_leases_max: int = 4096
    locks_max: int = 10_000
    lock_ttl_min_ms: int = 100
    lock_ttl_max_ms: int = 86_400_000
    keys_max: int = 2_500_000
    """Above ``items_max``: every item may have come with a key of its own, and claims have some too."""
    history_max: int = 16
    error_chars_max: int = 4096
    key_grace_ms: int = 120_000
    """A claim's key lives at least this long from its grant."""
    backoff_base_ms: int = 1_000
    backoff_cap_ms: int = 300_000
    quarantine_failures: int = 5
    """So many fast failures in a row, on so many nodes, put a config into quarantine."""
    quarantine_nodes: int = 3
    quarantine_fast_ms: int = 60_000
    """A failure within this long of its start is a fast one."""
    campaigns_max: int = 1000
    campaign_item_ms: int = 600_000
    """How long a node should take for one item of a campaign."""
    campaign_first_units: int = 10
    """Units of an item for a node whose pace is not known."""
    campaign_units_max: int = 100_000
    campaign_failures_max: int = 20
    """After so many failed items without a completed one between them a campaign pauses."""
    training_games_min: int = 2000
    """New games before a training by rule that says nothing else."""
    training_cooldown_ms: int = 600_000
    training_window: int = 64
    """Files in such a training's frozen set."""
    schedules_max: int = 1000
    timers_per_entry: int = 1024
    """How many due timers, retirements and settled dependents one entry handles; the rest wait for the next."""
    preempt_margin: Annotated[int, Since(5)] = 0
    """Work with a checkpoint makes room for what has a priority higher by this; 0: never."""


@record
class Key:
    """An idempotency key: unique per principal; ``body`` is the digest of verb and parsed body."""

    principal: str
    key: str
    body: bytes


@record
class Command:
    """One thing asked of the state machine."""

    op: Any
    """One of the classes of ``commands.py``."""
    key: Key | None = None


@record
class Entry:
    """One log entry: everything that arrived together, stamped by the leader."""

    log_ms: int
    wall_ms: int
    epoch: Epoch
    commands: tuple[Command, ...]


@record
class Done:
    """The command was applied; ``value`` answers it."""

    value: dict[str, Any]


@record
class Rejected:
    """The command changed nothing. ``code`` is one of the codes of the REST contract."""

    code: str
    detail: str
    errors: tuple[tuple[str, str], ...] = ()
    """(JSON pointer into the request body, message) of each field at fault."""
    members: dict[str, Any] = field(default_factory=dict)
    """Further members of the problem document, such as the ``state`` of an item that is final."""


Outcome = Done | Rejected


class Event(NamedTuple):
    """Something that happened, derived from an applied entry: the same on every node."""

    seq: int
    index: int  # type: ignore[assignment]
    type: str
    at_wall_ms: int
    data: dict[str, Any]


@record
class Applied:
    """What one entry did: one outcome per command, in order, and the events."""

    outcomes: tuple[Outcome, ...]
    events: tuple[Event, ...]
