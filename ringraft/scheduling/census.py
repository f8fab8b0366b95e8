"""What waits, and what each party holds, at one index of the log. It reads only the first items of each queue."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import chain, islice
from typing import Final

from ringraft.scheduling.weights import weights_of
from ringraft.scheduling.work import CPU, GPU, Party, Work, describe_work, is_loop, levels_of
from ringraft.state.matching import need_of
from ringraft.state.queue.scheduling.policy import able_workers, is_allowed, is_quarantined
from ringraft.state.queue.storage.indexes import SEQ_BITS, ClassIndex, sort_key
from ringraft.state.records import CAMPAIGN_SOURCE, CampaignRecord, Item, QueueKey, ShapeKey, source_of
from ringraft.state.tables import Tables
from ringraft.state.training import campaigns
from ringraft.state.training.continuous import plays_continuously
from ringraft.state.training.datasets import key_of
from ringraft.state.training.games import TRAINING

QUEUES_MAX: Final = 32
"""A pass deals this many queues. Each submitter, and each of its kinds of work, has its first ones among them."""
WORKERS_MAX: Final = 128
"""A pass looks at this many suitable workers for an item, besides a gang's size and the worker that asks."""
CHECKS_MAX: Final = 5000
"""One census compares about this many new pairs of a shape and a worker. The next one goes on with the rest."""
SHAPES_MAX: Final = 8192
SORTED_SHAPES_MAX: Final = 256
"""A class with more shapes is sorted only once a second, so a new one can wait that long for its place."""


@dataclass(slots=True, eq=False)
class Queue:
    key: QueueKey
    work: Work
    count: float
    """Its ready items. Infinite for a campaign without an end."""
    entries: list[tuple[int, str]]
    """The sort key and the id of its first items. The id is empty if a campaign has yet to create the item."""
    following: Iterator[tuple[int, str]] = field(default_factory=lambda: iter(()))
    takes_only_free_room: bool = False
    """Whether it is a held campaign, or the copy of an item that is merely slow."""

    @property
    def members(self) -> int:
        return self.key.shape.gang_size or 1

    def entry_at(self, position: int) -> tuple[int, str]:
        if position >= len(self.entries):
            self.entries += islice(self.following, position + 1 - len(self.entries))
        return self.entries[min(position, len(self.entries) - 1)]

    def name_at(self, tables: Tables, position: int) -> str:
        if self.key.campaign:
            campaign = tables.campaigns[self.key.campaign]
            return f"the next {campaign.order.work_type} item of {key_of(campaign.order) or campaign.campaign_id}"
        work_id = tables.items[self.entry_at(position)[1]].spec.work_id
        return f"a copy of {work_id}" if self.key.copy_of else work_id


class AbleWorkers:
    """The registered workers that could run each shape. That rarely changes, so the answers are kept."""

    def __init__(self) -> None:
        self._by_shape: dict[ShapeKey, tuple[str, ...]] = {}
        self._matches: object = None
        self._limits: object = None
        self._checks_left = 0

    def refresh(self, tables: Tables) -> None:
        """The state replaces ``satisfiable`` whenever a worker or a game changes."""
        self._checks_left = CHECKS_MAX
        limits = dict(tables.node_limits), [key for key, fault in tables.worker_faults.items() if fault.suspensions]
        if tables.satisfiable is not self._matches or limits != self._limits or len(self._by_shape) > SHAPES_MAX:
            self._matches, self._limits = tables.satisfiable, limits
            self._by_shape.clear()

    def of(self, tables: Tables, shape: ShapeKey) -> tuple[str, ...]:
        """Return their lower-case ids; none if there was no time to look."""
        if shape not in self._by_shape and self._checks_left > 0:
            most = WORKERS_MAX + shape.gang_size
            self._by_shape[shape] = names = tuple(islice(able_workers(tables, shape), most))
            self._checks_left -= most if len(names) == most else len(tables.nodes)
        return self._by_shape.get(shape, ())


class Census:
    def __init__(
        self, tables: Tables, able: AbleWorkers, hung: Iterable[Item], earlier: Census | None, *, has_unlisted: bool
    ) -> None:
        """``earlier`` is a census of the same second.

        ``has_unlisted`` says whether workers claim of which ``able`` knows nothing.
        """
        self.tables, self.able = tables, able
        able.refresh(tables)
        self._campaigns = list(campaigns.productive_campaigns(tables)) if tables.campaigns else []
        self._gpu_loops = set(self._find_gpu_loops())
        self._works: dict[tuple[ShapeKey, str], Work] = {}
        known = () if earlier is None else earlier._sorted_shapes.items()
        self._sorted_shapes: dict[ClassIndex, list[ShapeKey]] = {
            of_class: keys for of_class, keys in known if len(keys) > SORTED_SHAPES_MAX
        }
        self.limited_types = {work_type for _, work_type in (*tables.node_limits, *tables.worker_faults)}

        self.held: defaultdict[Party, float] = defaultdict(float)
        sources: defaultdict[Party, float] = defaultdict(float)
        for (shape, source), count in tables.indexes.running.items():
            work = self.work_of(shape, source)
            sources[work.party] += count * work.size
        for party, size in sources.items():
            for level in levels_of(party):
                self.held[level] += size

        self.is_complete = len(tables.indexes.shapes) + len(self._campaigns) <= QUEUES_MAX
        """Whether ``queues`` has all that wait."""
        waiting = self.queues_where(lambda shape: self.is_complete or has_unlisted or self._could_run(shape))
        self.queues = [*self.copies_of(hung, takes_only_free_room=False), *islice(waiting, QUEUES_MAX)]
        self.weights = weights_of(tables, chain(sources, (queue.work.party for queue in self.queues)))

    def work_of(self, shape: ShapeKey, source: str) -> Work:
        work = self._works.get((shape, source))
        if work is None:
            work = describe_work(self.tables, QueueKey(shape, source), is_of_gpu_loop=source in self._gpu_loops)
            self._works[shape, source] = work
        return work

    def is_running(self, queue: Queue) -> bool:
        """Return whether an item like the queue's runs."""
        return not queue.key.copy_of and queue.key[:2] in self.tables.indexes.running

    def copies_of(self, items: Iterable[Item], *, takes_only_free_room: bool) -> Iterator[Queue]:
        """Yield a queue for the second run of each item."""
        for item in items:
            shape, source = item.spec.shape, source_of(item.spec)
            if item.is_leased and item.spec.id not in self.tables.copies and not self._is_halted(shape):
                key, entries = QueueKey(shape, source, copy_of=item.spec.id), [(sort_key(item), item.spec.id)]
                yield Queue(key, self.work_of(shape, source), 1, entries, takes_only_free_room=takes_only_free_room)

    def queues_where(self, is_wanted: Callable[[ShapeKey], bool]) -> Iterator[Queue]:
        """Yield the queues of such shapes. The submitters take turns, from the one that holds least."""
        lines: defaultdict[str, list[Iterator[Queue]]] = defaultdict(list)
        for campaign in sorted(self._campaigns, key=lambda campaign: not campaign.order.loop):
            lines[""].append(self._queues_of_campaign(campaign, is_wanted))
        for key, of_class in self.tables.indexes.classes.items():
            if of_class.ready:
                lines[key.submitter].append(self._queues_of_class(of_class, is_wanted))
        submitters = sorted(lines, key=lambda name: (self.held.get((GPU, name), 0), self.held.get((CPU, name), 0)))
        return _in_turns([_in_turns(lines[name]) for name in submitters])

    def _queues_of_class(self, of_class: ClassIndex, is_wanted: Callable[[ShapeKey], bool]) -> Iterator[Queue]:
        if of_class not in self._sorted_shapes:
            by_first_item = {shape.ready.top(): key for key, shape in of_class.shapes.items()}
            self._sorted_shapes[of_class] = [by_first_item[first] for first in sorted(filter(None, by_first_item))]
        for key in filter(is_wanted, filter(of_class.shapes.__contains__, self._sorted_shapes[of_class])):
            shape = of_class.shapes[key]
            for source in ("", *shape.by_source):
                if count := self._startable(key, shape.count_of(source)):
                    ready = self.tables.indexes.ready_of(key, source)
                    yield Queue(QueueKey(key, source), self.work_of(key, source), count, [next(ready)], ready)

    def _queues_of_campaign(self, campaign: CampaignRecord, is_wanted: Callable[[ShapeKey], bool]) -> Iterator[Queue]:
        tables, order = self.tables, campaign.order
        shape, source = campaigns.shape_of(tables, order), order.loop or CAMPAIGN_SOURCE + campaign.name
        if is_wanted(shape) and (count := self._startable(shape, _count_items_wanted(tables, campaign))):
            place = (1 << SEQ_BITS) - 1 - (order.priority << SEQ_BITS)  # Younger than all queued items.
            is_held = bool(tables.held) and not order.loop
            key = QueueKey(shape, source, campaign.name)
            yield Queue(key, self.work_of(shape, source), count, [(place, "")], takes_only_free_room=is_held)

    def _startable(self, shape: ShapeKey, count: float) -> float:
        """Return how many of so many items lack only a worker or a lease."""
        if not count or self._is_halted(shape):
            return 0
        if shape.work_type == TRAINING and self.tables.states_needed(shape) is not None:
            return int(self.tables.state_holder(shape) is None)
        return count

    def _is_halted(self, shape: ShapeKey) -> bool:
        tables = self.tables
        return shape.work_type in tables.paused or is_quarantined(tables, shape) or not is_allowed(tables, shape)

    def _could_run(self, shape: ShapeKey) -> bool:
        return len(self.able.of(self.tables, shape)) >= (shape.gang_size or 1)

    def _find_gpu_loops(self) -> Iterator[str]:
        tables = self.tables
        running = (key for key in tables.indexes.running if is_loop(key[1])) if tables.loops else ()
        orders = (campaign.order for campaign in self._campaigns if campaign.order.loop)
        for shape, loop_id in chain(running, ((campaigns.shape_of(tables, order), order.loop) for order in orders)):
            if need_of(tables.requirements_of(shape)).gpus:
                yield loop_id


def count_running(tables: Tables, submitter: str) -> int:
    """Return the submitter's leases whose programs have not exited."""
    return sum(count for (shape, _), count in tables.indexes.running.items() if shape.submitter == submitter)


def _in_turns(lines: list[Iterator[Queue]]) -> Iterator[Queue]:
    """Yield the first of each line, then the second of each, and so on."""
    while lines:
        going_on = []
        for line in lines:
            if (queue := next(line, None)) is not None:
                going_on.append(line)
                yield queue
        lines = going_on


def _count_items_wanted(tables: Tables, campaign: CampaignRecord) -> float:
    """A loop's engines count no items. If workers size the items, the next ones should be like the running ones."""
    order = campaign.order
    units = campaigns.units_wanted(tables, campaign, tables.tallies[campaign.name])
    if units is None or (order.loop and plays_continuously(tables, order.work_type, order.class_key)):
        return math.inf
    if order.item_units or not order.unit:
        return math.ceil(units / (order.item_units or 1))
    live_ids = islice(tables.indexes.campaign_items.get(campaign.name, ()), WORKERS_MAX)
    live = (tables.items[work_id].spec.campaign for work_id in live_ids)
    return math.ceil(units / max((ref.units for ref in live if ref is not None), default=units))
