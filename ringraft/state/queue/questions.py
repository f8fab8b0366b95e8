"""What the queue asks of the subjects that are built on it. ``training.answers`` has the only implementation.

The questions are methods of the tables, so every decider can ask them. Answers only read the state, and are part of the
replicated rules. What merely reacts to the queue is a hook instead (``state.hooks``).
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from ringraft.state.model import FailureCause, NewItem, Rejected
from ringraft.state.queue import commands as ops
from ringraft.state.queue.decision import Decision, EntryContext, PendingEvent, RecordId
from ringraft.state.queue.records import ClassKey, CopyRecord, End, Item, NodeRecord, QueueKey, ShapeKey, StateKey


class ItemMaker(Protocol):
    """Creates items on demand during one claim. The claim's decision installs them."""

    @property
    def items(self) -> Mapping[str, Item]:
        """The created items, still PENDING, by id and oldest first."""

    def join(self, queues: dict[ClassKey, Any]) -> Iterable[tuple[ClassKey, Any]]:
        """Add what it could create to each class's ready items, as ``FairQueue`` asks.

        It may create items for other nodes at once.
        """

    def create_picked(self, queue: QueueKey) -> str | None:
        """Create the next item of a queue that the leader has picked, and return its id. None if it is not due."""

    def records(self) -> Mapping[RecordId, Any]:
        """The records that the created items change."""


class CompletionChanges(NamedTuple):
    records: Mapping[RecordId, Any]
    first_events: Sequence[PendingEvent]
    """They directly follow ``WORK_COMPLETED``."""
    last_events: Sequence[PendingEvent]
    """They follow the events about workers."""


class CompletionHook(Protocol):
    """What one completion does outside the queue."""

    @property
    def then(self) -> NewItem | None:
        """The item to add in place of the command's ``then``."""

    @property
    def is_planned(self) -> bool:
        """Whether the follow-ups are the next step of a plan that voters compute, and not the worker's choice."""

    def with_origins(self, op: ops.Complete) -> ops.Complete:
        """The completion of such a plan's step, with the origins of its follow-ups."""

    def decide(self, end: End, at: EntryContext) -> CompletionChanges | Rejected:
        """The changes to install with the completion, or the reason to reject it."""


class Questions(ABC):
    """A ``spare`` is a ``FreeCapacity``, and an ``offer`` is what ``scheduling.offers`` reads."""

    # -- adding ------------------------------------------------------------------------------------------------

    @abstractmethod
    def bound(self, new: NewItem, parent: Item | None) -> NewItem:
        """The item to store for a request or a follow-up, with the fields that only the state machine sets."""

    @abstractmethod
    def is_same_request(self, stored: NewItem, asked: NewItem) -> bool:
        """Whether ``bound`` made ``stored`` of a request like ``asked``."""

    @abstractmethod
    def may_outgrow(self, group: str, parent: str | None) -> bool:
        """Whether the follow-ups of ``parent`` may take this group beyond ``group_items_max``."""

    @abstractmethod
    def is_of_deleted_run(self, item: Item) -> bool:
        """Whether the item's run was deleted, so that a retry would bring a part of it back."""

    # -- matching ----------------------------------------------------------------------------------------------

    @abstractmethod
    def registered_offer(self, node: NodeRecord) -> bytes:
        """The offer of a worker whose claim names none."""

    @abstractmethod
    def refusal(self, shape: ShapeKey, node_id: str, offer: bytes) -> str | None:
        """The reason why a node (lower-case id) lacks the code for such items, or None."""

    @abstractmethod
    def why_refused(self, shape: ShapeKey, workers: int, reasons: Mapping[str, int]) -> str | None:
        """Explain that all ``workers`` lack that code. None if ``reasons`` has another obstacle."""

    @abstractmethod
    def requirements_of(self, shape: ShapeKey) -> bytes:
        """The packed requirements that such items will have at their grant."""

    @abstractmethod
    def states_needed(self, shape: ShapeKey) -> StateKey | None:
        """The state that such an item needs for itself while it is leased, or None."""

    @abstractmethod
    def state_holder(self, shape: ShapeKey) -> str | None:
        """The id of the leased item that has that state, or None."""

    @abstractmethod
    def has_lost_state(self, item: Item) -> bool:
        """Whether that state was replaced or given to another item since this item's newest grant."""

    # -- granting ----------------------------------------------------------------------------------------------

    @abstractmethod
    def item_maker(self, op: ops.Claim, at: EntryContext, spare: Any) -> ItemMaker | None:
        """None if nothing creates items on demand."""

    @abstractmethod
    def could_make_item(self, op: ops.Claim, spare: Any) -> bool:
        """Whether ``item_maker`` would create an item for this claim."""

    @abstractmethod
    def shapes_on_demand(self, work_types: tuple[str, ...] | None, spare: Any) -> Iterable[tuple[ShapeKey, int]]:
        """The shape and priority of each item that ``item_maker`` would create if the worker had room for it."""

    @abstractmethod
    def yields_to(self, item: Item, shape: ShapeKey) -> bool:
        """Whether items of this shape go before the item, whichever class has its turn."""

    @abstractmethod
    def bound_late(self, item: Item) -> Item:
        """The item to grant, with what ``bound`` could not know yet. Only an item of a variant can change."""

    @abstractmethod
    def charge_copies(
        self, ended: Sequence[CopyRecord], begun: Sequence[CopyRecord], at: EntryContext
    ) -> Mapping[RecordId, Any]:
        """The records to install when these copies stop and start using their machines."""

    # -- finishing ---------------------------------------------------------------------------------------------

    @abstractmethod
    def completion_hook(self, item: Item, op: ops.Complete) -> CompletionHook | None:
        """None if the completion concerns only the queue."""

    @abstractmethod
    def after_failure(
        self, item: Item, error: str, cause: FailureCause | None, at: EntryContext
    ) -> Mapping[RecordId, Any]:
        """The records to install with a failed attempt."""

    @abstractmethod
    def is_excused(self, item: Item) -> bool:
        """Whether the failure of this attempt does not count toward its variant's quarantine."""

    @abstractmethod
    def time_beaten(self, copy: CopyRecord, at: EntryContext, *, has_finished: bool) -> Mapping[RecordId, Any]:
        """The records that note how long a beaten run took."""

    @abstractmethod
    def is_rented(self, node_id: str) -> bool:
        """Whether a node (lower-case id) is a pool's machine."""

    # -- only in version 8 (``legacy``) ------------------------------------------------------------------------

    @abstractmethod
    def take_over(self, op: ops.Claim, spare: Any, count: int, lease_ms: int, at: EntryContext) -> Decision | None:
        """Grant the claim up to ``count`` items that slower nodes hold; None if there are none."""

    @abstractmethod
    def check_kept(self, item: Item, log_ms: int) -> Item:
        """Fire the timer of an item that is kept for a worker."""
