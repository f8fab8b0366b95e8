"""The order of items in a claim without the leader's picks: any up to version 12, and since then one without a choice.

That is the fast path. Turns then matter only for items that were added while the claim was on its way through the log.

Submitters take turns first, so one with a hundred variants does not get a hundred turns. Each submitter's classes then
take turns, and within a class items go by priority and age. A class earns no credit for turns in which no worker could
run it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from heapq import heapify, heappop, heappush, heapreplace
from itertools import islice
from typing import Protocol

from ringraft.state.queue.decision import RecordId
from ringraft.state.queue.records import ClassKey, ClassRecord, ShapeKey, SubmitterRecord
from ringraft.state.queue.scheduling.policy import (
    SHARES_SINCE,
    FreeCapacity,
    account_of,
    after_grant,
    cost_of,
    cost_of_submitter,
    has_room,
    leases_left,
    limit_of,
    offered_classes,
)
from ringraft.state.queue.storage.indexes import Shape, priority_at
from ringraft.state.queue.tables import QueueTables


class ClassQueue:
    """The ready items of one work type, variant and submitter that one node can run, by priority and then age."""

    __slots__ = ("_heads", "_is_taken", "_left", "_shapes", "_spare")

    def __init__(self, shapes: list[Shape], spare: FreeCapacity) -> None:
        """``shapes`` are sets of items with equal requirements. Each has ready items that fit on the node now."""
        self._spare = spare
        self._shapes: list[Shape] | None = shapes
        """Set until the heap is built. Building is deferred because a claim reads few of its queues."""
        # (entry, shape number, shape, iterator). Entries are unique, so they alone determine the order.
        self._heads: list[tuple[tuple[int, str], int, Shape, Iterator[tuple[int, str]] | None]] = []
        self._left = 0
        self._is_taken = False
        """Whether the item at the top of the heap has been taken. Its successor is looked up only when needed."""

    def _open(self, shapes: list[Shape]) -> None:
        for number, shape in enumerate(shapes):
            top = shape.ready.top()
            assert top is not None
            self._heads.append((top, number, shape, None))
            self._left += len(shape.ready)
        heapify(self._heads)
        self._shapes = None

    def take(self) -> str:
        """The id of the next item by priority and age. The queue must not be empty."""
        if self._shapes is not None:
            self._open(self._shapes)
        if self._is_taken:
            self._advance()
        self._is_taken = True
        self._left -= 1
        (_, name), _, shape, _ = self._heads[0]
        # A gang's resources are counted when it forms, and it is always the last item of a claim.
        if not shape.key.gang_size:
            self._spare.take(shape.key)
        return name

    def take_more(self, count: int) -> list[str]:
        """Fast path after ``take``: up to ``count`` more ids, if the items left are alike and need no resources."""
        if len(self._heads) != 1 or not self._is_taken or self._spare.has_shrunk:
            return []
        _, number, shape, walk = self._heads[0]
        # ``take`` has just counted an item of this shape, so it uses no resources if the capacity has not shrunk.
        if shape.key.gang_size:
            return []
        if walk is None:
            walk = islice(shape.ready, 1, None)
        entries = list(islice(walk, count))
        if entries:
            self._heads[0] = entries[-1], number, shape, walk
            self._left -= len(entries)
        return [name for _, name in entries]

    def priority(self) -> int:
        """The priority of the item that ``take`` would return. The queue must not be empty."""
        return priority_at(self._head()[0])

    def next_id(self) -> str:
        """The id that ``take`` would return. The queue must not be empty."""
        return self._head()[1]

    def _head(self) -> tuple[int, str]:
        if self._shapes is not None:
            self._open(self._shapes)
        if self._is_taken:
            self._advance()
            self._is_taken = False
        return self._heads[0][0]

    def _advance(self) -> None:
        _, number, shape, walk = self._heads[0]
        if walk is None:
            walk = iter(shape.ready)
            next(walk)
        following = next(walk, None)
        if following is not None:
            heapreplace(self._heads, (following, number, shape, walk))
        else:
            heappop(self._heads)

    def __bool__(self) -> bool:
        if self._shapes is not None:
            if not self._spare.has_shrunk:
                return True
            self._open(self._shapes)
        if self._left <= 0 or not self._spare.has_shrunk:
            return self._left > 0
        if self._is_taken:
            self._advance()
            self._is_taken = False
        # Capacity only shrinks during a claim, so a shape that does not fit now can be dropped.
        while self._heads and not self._spare.fits(self._heads[0][2].key):
            heappop(self._heads)
        return bool(self._heads)


class ItemSource(Protocol):
    """The items of one work type, variant and submitter: those queued, and those that campaigns would create."""

    def take(self) -> str: ...

    def __bool__(self) -> bool: ...


class Account:
    """One submitter's fair-share state during a claim: its virtual clock and its queues of items for the node."""

    __slots__ = ("clock", "cost", "left", "name", "turn", "turns", "waiting")

    def __init__(self, tables: QueueTables, name: str) -> None:
        record = account_of(tables, name)
        self.name = name
        self.turn = record.turn
        self.clock = record.clock
        self.cost = cost_of_submitter(tables, name)
        self.left = leases_left(tables, name)
        """The number of leases left in the submitter's quota."""
        self.waiting: list[tuple[int, ClassKey, ItemSource, int]] = []
        self.turns: dict[ClassKey, int] = {}
        """The virtual time of the last turn of each class that had one in this claim."""


class OnlyTurn:
    """What a ``FairQueue`` gives a claim of one item if all ready items are alike, without building its heaps."""

    __slots__ = ("_class", "_clock", "_key", "_name", "_submitter")

    def __init__(self, tables: QueueTables, key: ClassKey, name: str) -> None:
        self._key, self._name = key, name
        self._class, self._clock, self._submitter = after_grant(tables, key)

    def take_up_to(self, count: int) -> tuple[str]:
        return (self._name,)

    def give_back(self) -> None:
        raise AssertionError("only the item of a gang is given back")

    def clock(self) -> int:
        return self._clock

    def classes(self) -> dict[ClassKey, ClassRecord]:
        return {self._key: self._class}

    def submitters(self) -> dict[RecordId, SubmitterRecord]:
        return {} if self._submitter is None else {("submitter", self._key.submitter): self._submitter}


def only_turn(tables: QueueTables, work_types: tuple[str, ...] | None, spare: FreeCapacity) -> OnlyTurn | None:
    """None if there is a choice to make, or no item for the node."""
    offered = list(islice(offered_classes(tables, work_types), 2))
    if len(offered) != 1 or tables.version < SHARES_SINCE:
        return None
    [(key, of_class)] = offered
    if len(of_class.shapes) != 1:
        return None
    [shape] = of_class.shapes.values()
    if shape.key.gang_size or not has_room(tables, spare.node_id, key.work_type):
        return None
    if spare.refuses(shape.key) is not None or not spare.fits(shape.key):
        return None
    top = shape.ready.top()
    assert top is not None
    return OnlyTurn(tables, key, top[1])


class FairQueue:
    """Takes items by virtual time, first among submitters and then among a submitter's classes. Ties go by name.

    A class is due one cost (the inverse of its weight) after its last grant or its creation. A grant advances the clock
    to that due time, unless the clock is already later, and the class continues from the clock. So no class becomes due
    again in less than its cost, even if it empties and returns. While a class with cost c has claimable work, a class
    with cost d gets at most floor(c / d) + 1 grants before it. The same bound holds between submitters on the global
    clock.
    """

    def __init__(
        self,
        tables: QueueTables,
        work_types: tuple[str, ...] | None,
        spare: FreeCapacity,
        join: Callable[[dict[ClassKey, ClassQueue]], Iterable[tuple[ClassKey, ItemSource]]],
        gang_may_take_turn: Callable[[ShapeKey], bool] = lambda _: False,
        *,
        only_gangs: bool = False,
    ) -> None:
        """Build the queues for one claim.

        ``join`` adds campaigns to each class's ready items. ``gang_may_take_turn`` selects the allowed gang shapes.
        ``only_gangs`` excludes all single-worker items.
        """
        self._version = tables.version
        self._clock = tables.clock
        self._had_turns: list[Account] = []
        self._before: tuple[Account, int, int, int, ClassKey, int | None] | None = None
        """The submitter, class and clocks before the last turn, for ``give_back``."""
        self._left: dict[str, int] = {}
        """work type -> how many more items the node may hold, for the types that have a limit."""
        self._spare = spare
        queues: dict[ClassKey, ClassQueue] = {}
        for key, of_class in offered_classes(tables, work_types):
            if not self._may_take(tables, spare.node_id, key.work_type):
                continue
            shapes = [
                shape
                for shape in of_class.shapes.values()
                if spare.refuses(shape.key) is None
                and (gang_may_take_turn(shape.key) if shape.key.gang_size else not only_gangs)
                and spare.fits(shape.key)
            ]
            if shapes:
                queues[key] = ClassQueue(shapes, spare)
        accounts: dict[str, Account] = {}
        for key, queue in join(queues):
            # A class with only campaigns has not been checked yet.
            if key not in queues and not self._may_take(tables, spare.node_id, key.work_type):
                continue
            account = accounts.get(key.submitter)
            if account is None:
                account = accounts[key.submitter] = Account(tables, key.submitter)
            cost = cost_of(tables, key)
            account.waiting.append((tables.classes[key].turn + cost, key, queue, cost))
        self._accounts = [(account.turn + account.cost, name, account) for name, account in accounts.items()]
        heapify(self._accounts)
        for account in accounts.values():
            heapify(account.waiting)

    def _may_take(self, tables: QueueTables, node_id: str, work_type: str) -> bool:
        """Whether the node's limit allows another item of this type. Caches how many more it allows."""
        if not tables.node_limits and not tables.worker_faults:
            return True
        if work_type not in self._left:
            limit = limit_of(tables, node_id, work_type)
            if limit is None:
                return True
            self._left[work_type] = limit - tables.indexes.held_types.get((node_id, work_type), 0)
        return self._left[work_type] > 0

    def take_up_to(self, count: int) -> Iterator[str]:
        """Yield the ids of the next ``count`` items, or of all that are left."""
        while count > 0 and (name := self.take()) is not None:
            yield name
            count -= 1
            if count and len(self._accounts) == 1:
                more = self._take_uncontested(count)
                yield from more
                count -= len(more)

    def _take_uncontested(self, count: int) -> list[str]:
        """Fast path when only one queue has items left: take ``count`` items at once, as repeated ``take`` would."""
        _, name, account = self._accounts[0]
        if len(account.waiting) != 1 or self._before is None:
            return []
        _, key, queue, cost = account.waiting[0]
        if key != self._before[4] or key.work_type in self._left or not isinstance(queue, ClassQueue):
            return []
        names = queue.take_more(min(count, account.left))
        account.left -= len(names)
        account.turn = self._clock = self._clock + len(names) * account.cost
        account.turns[key] = account.clock = account.clock + len(names) * cost
        self._accounts[0] = self._clock + account.cost, name, account
        account.waiting = [(account.clock + cost, key, queue, cost)] if queue else []
        return names

    def take(self) -> str | None:
        """The id of the next item, or None when nothing is left."""
        accounts = self._accounts
        while accounts:
            due, name, account = accounts[0]
            work_id = self._take_of(account) if account.left > 0 else None
            if work_id is None:
                heappop(accounts)
                continue
            account.left -= 1
            if due > self._clock:
                self._clock = due
            account.turn = self._clock
            # With a single submitter, which is the common case, this moves nothing.
            heapreplace(accounts, (self._clock + account.cost, name, account))
            return work_id
        return None

    def _take_of(self, account: Account) -> str | None:
        """The id of a submitter's next item, or None."""
        while account.waiting:
            due, key, queue, cost = heappop(account.waiting)
            # Earlier grants in this claim may have exhausted the queue.
            if self._version >= SHARES_SINCE and not queue:
                continue
            left = self._left.get(key.work_type)
            if left is not None:
                if left <= 0:
                    continue
                self._left[key.work_type] = left - 1
            work_id = queue.take()
            turns, clock = account.turns, account.clock
            self._before = account, self._clock, account.turn, clock, key, turns.get(key)
            if not turns:
                self._had_turns.append(account)
            account.clock = turns[key] = clock = due if due > clock else clock
            if queue:
                heappush(account.waiting, (clock + cost, key, queue, cost))
            return work_id
        return None

    def give_back(self) -> None:
        """Undo the last ``take``, whose item is not granted after all. Do not call ``take`` afterwards."""
        assert self._before is not None
        account = self._before[0]
        _, self._clock, account.turn, account.clock, key, turn = self._before
        if turn is None:
            del account.turns[key]
        else:
            account.turns[key] = turn

    def clock(self) -> int:
        """The global fair-share virtual time after the items taken so far."""
        if self._version >= SHARES_SINCE or not self._had_turns:
            return self._clock
        return self._had_turns[0].clock

    def classes(self) -> dict[ClassKey, ClassRecord]:
        """The updated fair-share records of each (work type, variant, submitter) whose items were taken."""
        turns = ((key, turn) for account in self._had_turns for key, turn in account.turns.items())
        return {key: ClassRecord(key.work_type, key.variant, turn, key.submitter) for key, turn in turns}

    def submitters(self) -> dict[RecordId, SubmitterRecord]:
        """The updated fair-share records of the submitters whose items were taken."""
        if self._version < SHARES_SINCE:
            return {}
        return {
            ("submitter", one.name): SubmitterRecord(one.name, one.turn, one.clock)
            for one in self._had_turns
            if one.turns
        }
