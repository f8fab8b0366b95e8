"""Meters the self-play, trainings and matches on each node, and charges them to their experiment and their loop.

An item holds a share of its machine from its grant until its program exits or its lease ends, however that ends. Each
time the items on a node change, the time since the last change is charged. The sums are part of the state, so they
outlive the items and the machines.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from ringraft.state.matching import WHOLE_GPU, share_of
from ringraft.state.model import COMPLETED, Done
from ringraft.state.queue.decision import Change, Decision, EntryContext, PendingEvent, RecordId
from ringraft.state.queue.records import CopyRecord, Item
from ringraft.state.training.datasets import TOTAL_MAX, key_of, span_of
from ringraft.state.training.decide.file import LINEAGES_MAX, TRAINING, model_of
from ringraft.state.training.games import requirements_of
from ringraft.state.training.loops import loop_of
from ringraft.state.training.records import (
    NO_COST,
    Cost,
    CostRecord,
    Holding,
    LoopRecord,
    MeterRecord,
    RunTotals,
    TrainingTables,
)
from ringraft.state.training.results import MATCH_PREFIX

COSTS_SINCE = 7
METERED_TYPES = frozenset({"selfplay", "training", "evaluation"})
COSTS_MAX = LINEAGES_MAX
"""The most variants and experiments with a cost. The one that has been idle longest makes room."""
HOLDINGS_MAX = 256
"""The most items that are metered on one node. They share its price, so further ones would add nothing to the sum."""
MILESTONES_MAX = 1000
"""The most milestones of a variant or an experiment. Each takes about 30 bytes."""
MODEL_PREFIX_BYTES = 8


def metered(tables: TrainingTables, changes: list[Change], _: Sequence[PendingEvent]) -> Sequence[list[Change]]:
    """The changes of the items that are charged, if any. A match between experiments is the cost of neither."""
    counted = []
    for change in changes if tables.version >= COSTS_SINCE else ():
        spec, grant = change[1].spec, change[1].grant
        if grant is not None and spec.new.class_key and spec.new.work_type in METERED_TYPES:
            if not spec.id.startswith(MATCH_PREFIX):
                counted.append(change)
    return (counted,) if counted else ()


def follow(tables: TrainingTables, changes: Sequence[Change], at: EntryContext) -> Decision:
    """Update the meters after such items changed."""
    books = _CostAccounts(tables, at)
    for old, new in changes:
        before = () if old is None or old.grant is None or old.has_exited else old.holders()
        after = () if new.end is not None or new.has_exited else new.holders()
        for node_id in before:
            if node_id not in after:
                books.release(node_id, new.spec.seq)
        for node_id in after:
            if node_id not in before:
                books.hold(node_id, new)
        if new.state is COMPLETED and old is not None and old.end is None and new.spec.new.work_type == TRAINING:
            books.mark(new)
    return Decision(Done({}), records=books.changed())


def charge_copies(
    tables: TrainingTables, ended: Sequence[CopyRecord], begun: Sequence[CopyRecord], at: EntryContext
) -> dict[RecordId, Any]:
    """Meter a copy like its item, whether its result counts or not."""
    books = _CostAccounts(tables, at)
    for copy in ended:
        books.release(copy.holder, copy.seq)
    for copy in begun:
        books.hold(copy.holder, tables.items[copy.id])
    return books.changed()


def running_ms(cost: CostRecord, log_ms: int) -> int:
    """The time until now during which at least one item held a machine."""
    return cost.running_ms + (log_ms - cost.changed_log_ms if cost.holdings else 0)


def cost_of_run(tables: TrainingTables, key: str) -> Cost:
    """What a variant or an experiment has cost so far, with its running items."""
    total = tables.costs[key].cost if key in tables.costs else NO_COST
    for _, due in _uncharged(tables, key):
        total = plus(total, due)
    return total


def cost_of_loop(tables: TrainingTables, loop: LoopRecord) -> Cost:
    """What a loop has cost so far, with its running items."""
    total = tables.loop_usage[loop.loop_id].cost
    for loop_id, due in _uncharged(tables, loop.key):
        if loop_id == loop.loop_id:
            total = plus(total, due)
    return total


def _uncharged(tables: TrainingTables, key: str) -> Iterator[tuple[str, Cost]]:
    """What a run's items owe since their nodes were last charged, with the id of the loop that pays."""
    if key not in tables.costs or not tables.costs[key].holdings:
        return
    for meter in tables.meters.values():
        for (payer, loop_id), due in _charges(meter.holdings, meter.price, tables.log_ms - meter.charged_log_ms):
            if payer == key:
                yield loop_id, due


def plus(cost: Cost, more: Cost) -> Cost:
    return Cost(
        min(TOTAL_MAX, cost.billionths + more.billionths),
        min(TOTAL_MAX, cost.priced_ms + more.priced_ms),
        min(TOTAL_MAX, cost.unpriced_ms + more.unpriced_ms),
    )


class _CostAccounts:
    """Collects the changed records."""

    def __init__(self, tables: TrainingTables, at: EntryContext) -> None:
        self._tables = tables
        self._now_ms = at.log_ms
        self._records: dict[RecordId, Any] = {}

    def changed(self) -> dict[RecordId, Any]:
        stored = self._tables.by_kind
        return {name: one for name, one in self._records.items() if one is not None or name[1] in stored[name[0]]}

    def _get(self, kind: str, name: str) -> Any:
        return self._records.get((kind, name), self._tables.by_kind[kind].get(name))

    def hold(self, node_id: str, item: Item) -> None:
        tables, meter, key = self._tables, self._settled(node_id), key_of(item.spec.new)
        if len(meter.holdings) >= HOLDINGS_MAX or not self._open(key):
            return
        node, loop = tables.nodes.get(node_id), loop_of(tables, item)
        is_priced = node is not None and node.price is not None
        needs = requirements_of(tables, item.spec.shape)
        share = share_of(needs, node.capabilities, node.slots) if node is not None and is_priced else 0
        holdings = (*meter.holdings, (item.spec.seq, key, loop.loop_id if loop else "", share))
        self._records["meter", node_id] = MeterRecord(node_id, self._now_ms, node.price if node else None, holdings)
        self._count(key, 1)

    def release(self, node_id: str, seq: int) -> None:
        meter = self._settled(node_id)
        others = tuple(one for one in meter.holdings if one[0] != seq)
        if len(others) < len(meter.holdings):
            left = MeterRecord(node_id, meter.charged_log_ms, meter.price, others) if others else None
            self._records["meter", node_id] = left
            self._count(next(key for held, key, _, _ in meter.holdings if held == seq), -1)

    def mark(self, item: Item) -> None:
        """Note what it took to get the model of a completed training."""
        assert item.end is not None
        new, model = item.spec.new, model_of(self._tables, item, item.end.result, item.end.artifacts)
        key = key_of(new)
        lineage, cost, dataset = self._get("lineage", key), self._get("cost", key), self._tables.datasets.get(key)
        if model is None or lineage is None or cost is None:
            return
        games = 0
        if (span := span_of(new)) is not None:
            games = span.end.games
        elif dataset is not None:
            games = dataset.totals.games
        newest: RunTotals = (model[:MODEL_PREFIX_BYTES], games, running_ms(cost, self._now_ms), cost.cost.billionths)
        marks = (*lineage.milestones, newest)
        if len(marks) > MILESTONES_MAX:
            marks = _downsample(marks)
        self._records["lineage", key] = replace(lineage, milestones=marks)

    def _open(self, key: str) -> bool:
        """Make sure that the key has a record. False if there is no room."""
        if self._get("cost", key) is not None:
            return True
        names = {*self._tables.costs, *(name for kind, name in self._records if kind == "cost")}
        known = [one for name in names if (one := self._get("cost", str(name))) is not None]
        if len(known) >= COSTS_MAX:
            idle = [(one.changed_log_ms, one.key) for one in known if not one.holdings]
            if not idle:
                return False
            self._records["cost", min(idle)[1]] = None
        self._records["cost", key] = CostRecord(key, self._now_ms)
        return True

    def _count(self, key: str, more: int) -> None:
        cost = self._get("cost", key)
        self._records["cost", key] = CostRecord(
            key, self._now_ms, cost.holdings + more, running_ms(cost, self._now_ms), cost.cost
        )

    def _settled(self, node_id: str) -> MeterRecord:
        """Charge the node's items for the time since its last change, and return its meter."""
        meter: MeterRecord = self._get("meter", node_id) or MeterRecord(node_id, self._now_ms, None, ())
        if meter.charged_log_ms < self._now_ms:
            for (key, loop_id), due in _charges(meter.holdings, meter.price, self._now_ms - meter.charged_log_ms):
                for kind, name in (("cost", key), ("usage", loop_id)):
                    if (known := self._get(kind, name)) is not None:
                        self._records[kind, name] = replace(known, cost=plus(known.cost, due))
            meter = self._records["meter", node_id] = MeterRecord(node_id, self._now_ms, meter.price, meter.holdings)
        return meter


def _charges(holdings: Sequence[Holding], price: int | None, took_ms: int) -> list[tuple[tuple[str, str], Cost]]:
    """What each (key, loop) owes. Shares that add up to more than the machine are scaled down to it."""
    sums: dict[tuple[str, str], tuple[int, int]] = {}
    for _, key, loop_id, share in holdings:
        items, shares = sums.get((key, loop_id), (0, 0))
        sums[key, loop_id] = items + 1, shares + share
    if price is None:
        return [(payer, Cost(unpriced_ms=items * took_ms)) for payer, (items, _) in sums.items()]
    whole = max(WHOLE_GPU, sum(shares for _, shares in sums.values()))
    # Millionths of a dollar per hour, times milliseconds, over 3,600 are billionths of a dollar.
    return [
        (payer, Cost(billionths=price * took_ms * shares // (3600 * whole), priced_ms=items * took_ms))
        for payer, (items, shares) in sums.items()
    ]


def _downsample(marks: tuple[RunTotals, ...]) -> tuple[RunTotals, ...]:
    """Drop the milestone whose neighbours are closest in time, so that the rest cover the whole run evenly."""
    at = min(range(1, len(marks) - 1), key=lambda index: marks[index + 1][2] - marks[index - 1][2])
    return marks[:at] + marks[at + 1 :]
