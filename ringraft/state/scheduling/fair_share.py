"""In which order a claim takes items: by turns of submitters and classes, in a class by priority and age."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from heapq import heapify, heappop, heappush, heapreplace
from typing import Protocol

from ringraft.state.indexes import Shape, priority_at
from ringraft.state.records import ClassKey, ClassRecord, ShapeKey, SubmitterRecord
from ringraft.state.scheduling.policy import (
    SHARES_SINCE,
    Spare,
    account_of,
    cost_of,
    cost_of_submitter,
    leases_left,
    limit_of,
    offered_classes,
)
from ringraft.state.tables import RecordId, Tables


class Queue:
    """The items of one class that one node may have: strictly by priority, then age."""

    __slots__ = ("_heads", "_is_taken", "_left", "_shapes", "_spare")

    def __init__(self, shapes: list[Shape], spare: Spare) -> None:
        """``shapes``: each has ready items that the node can run beside its leases."""
        self._spare = spare
        self._shapes: list[Shape] | None = shapes
        """Until somebody asks for an item: a claim asks few of its queues."""
        # (entry, shape number, shape, walk): the entry decides, because no two items share one.
        self._heads: list[tuple[tuple[int, str], int, Shape, Iterator[tuple[int, str]] | None]] = []
        self._left = 0
        self._is_taken = False
        """The first head is; what follows it is looked for when somebody asks for more."""

    def _open(self, shapes: list[Shape]) -> None:
        for number, shape in enumerate(shapes):
            top = shape.ready.top()
            assert top is not None
            self._heads.append((top, number, shape, None))
            self._left += len(shape.ready)
        heapify(self._heads)
        self._shapes = None

    def take(self) -> str:
        """The id of the best; there must be one."""
        if self._shapes is not None:
            self._open(self._shapes)
        if self._is_taken:
            self._go_on()
        self._is_taken = True
        self._left -= 1
        (_, name), _, shape, _ = self._heads[0]
        # A gang takes what its workers have left when it comes together, and nothing follows it in a claim.
        if not shape.key[5]:
            self._spare.take(shape.key)
        return name

    def priority(self) -> int:
        """Of the one that ``take`` would give; there must be one."""
        if self._shapes is not None:
            self._open(self._shapes)
        if self._is_taken:
            self._go_on()
            self._is_taken = False
        return priority_at(self._heads[0][0][0])

    def _go_on(self) -> None:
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
            self._go_on()
            self._is_taken = False
        # A claim only takes: a shape that does not fit now is out of it.
        while self._heads and not self._spare.fits(self._heads[0][2].key):
            heappop(self._heads)
        return bool(self._heads)


class Taken(Protocol):
    """What a turn is taken from: a ``Queue``, or one with more behind it."""

    def take(self) -> str: ...

    def __bool__(self) -> bool: ...


class Account:
    """A submitter's part of a claim: its classes that have something for who claims, by its own clock."""

    __slots__ = ("clock", "cost", "left", "name", "turn", "turns", "waiting")

    def __init__(self, tables: Tables, name: str) -> None:
        record = account_of(tables, name)
        self.name = name
        self.turn = record.turn
        self.clock = record.clock
        self.cost = cost_of_submitter(tables, name)
        self.left = leases_left(tables, name)
        """How many more leases it may have."""
        self.waiting: list[tuple[int, ClassKey, Taken, int]] = []
        self.turns: dict[ClassKey, int] = {}
        """The newest turn of each class that had one."""


class FairQueue:
    """Takes items by turns of submitters, and of each one's classes: who is due first, ties by name.

    A class is due one cost after its newest grant, or its coming; a grant sets the clock to when it was due
    unless the clock is past that, and the class goes on from the clock. So nothing that happens to another class,
    not even its end and new beginning, lets that one be due again within less than its cost of the clock. While a
    class with cost c has work for those who claim, another one with cost d is granted at most floor(c / d) + 1 items.
    The same holds for submitters by the clock of all, and for classes beside those of their own submitter.
    """

    def __init__(
        self,
        tables: Tables,
        work_types: tuple[str, ...] | None,
        spare: Spare,
        join: Callable[[dict[ClassKey, Queue]], Iterable[tuple[ClassKey, Taken]]],
        may_muster: Callable[[ShapeKey], bool] = lambda _: False,
        *,
        only_gangs: bool = False,
    ) -> None:
        """``join`` puts behind the ready items of each class what else a turn of it may give; ``may_muster`` says of
        which gangs, if any, one may be the next; ``only_gangs``: nothing else may."""
        self._version = tables.version
        self._clock = tables.clock
        self._had_turns: list[Account] = []
        self._before: tuple[Account, int, int, int, ClassKey, int | None] | None = None
        """Of the newest turn: whose it was, and what the clocks and turns were before it."""
        self._left: dict[str, int] = {}
        """How many more items of a work type the node may hold, where there is a limit."""
        self._spare = spare
        queues: dict[ClassKey, Queue] = {}
        for key, of_class in offered_classes(tables, work_types):
            if not self._may_take(tables, spare.node_id, key[0]):
                continue
            shapes = [
                shape
                for shape in of_class.shapes.values()
                if spare.refuses(shape.key) is None
                and (may_muster(shape.key) if shape.key[5] else not only_gangs and spare.fits(shape.key))
            ]
            if shapes:
                queues[key] = Queue(shapes, spare)
        accounts: dict[str, Account] = {}
        for key, queue in join(queues):
            # Of a class without ready items nothing was asked yet.
            if key not in queues and not self._may_take(tables, spare.node_id, key[0]):
                continue
            account = accounts.get(key[2])
            if account is None:
                account = accounts[key[2]] = Account(tables, key[2])
            cost = cost_of(tables, key)
            account.waiting.append((tables.classes[key].turn + cost, key, queue, cost))
        self._accounts = [(account.turn + account.cost, name, account) for name, account in accounts.items()]
        heapify(self._accounts)
        for account in accounts.values():
            heapify(account.waiting)

    def _may_take(self, tables: Tables, node_id: str, work_type: str) -> bool:
        """Whether the node has room for another item of this type; notes how much."""
        if not tables.node_limits:
            return True
        if work_type not in self._left:
            limit = limit_of(tables, node_id, work_type)
            if limit is None:
                return True
            self._left[work_type] = limit - tables.indexes.held_types.get((node_id, work_type), 0)
        return self._left[work_type] > 0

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
            # Mostly there is one, and its place is the first again.
            heapreplace(accounts, (self._clock + account.cost, name, account))
            return work_id
        return None

    def _take_of(self, account: Account) -> str | None:
        """The id of a submitter's next item, or None."""
        while account.waiting:
            due, key, queue, cost = heappop(account.waiting)
            # What the claim has taken may have been the last that this one could give.
            if self._version >= SHARES_SINCE and not queue:
                continue
            left = self._left.get(key[0])
            if left is not None:
                if left <= 0:
                    continue
                self._left[key[0]] = left - 1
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
        """The newest item is not granted after all: nobody had a turn, and nobody takes another one."""
        assert self._before is not None
        account = self._before[0]
        _, self._clock, account.turn, account.clock, key, turn = self._before
        if turn is None:
            del account.turns[key]
        else:
            account.turns[key] = turn

    def clock(self) -> int:
        """The clock after the turns that were taken."""
        if self._version >= SHARES_SINCE or not self._had_turns:
            return self._clock
        return self._had_turns[0].clock

    def classes(self) -> dict[ClassKey, ClassRecord]:
        """The classes that had turns."""
        turns = ((key, turn) for account in self._had_turns for key, turn in account.turns.items())
        return {key: ClassRecord(key[0], key[1], turn, key[2]) for key, turn in turns}

    def submitters(self) -> dict[RecordId, SubmitterRecord]:
        """The submitters that had turns."""
        if self._version < SHARES_SINCE:
            return {}
        return {
            ("submitter", one.name): SubmitterRecord(one.name, one.turn, one.clock)
            for one in self._had_turns
            if one.turns
        }
