"""Campaigns as a claim meets them: which could mint something, how much, and for whom.

A campaign's class takes its turns like any other. When a turn falls to it and its next item would be the
campaign's, that item is made on the spot, sized to the node that claims and leased in the same log entry:
so there is never an item that nobody holds waiting to be made twice, and none is made that nobody asked for.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Any

import msgpack

from ringraft.state.commands import Claim
from ringraft.state.model import NewItem, WorkState
from ringraft.state.records import (
    ACTIVE,
    BIRTHS_PER_ENTRY,
    CampaignOrder,
    CampaignRecord,
    ClassKey,
    Item,
    ItemSpec,
    ShapeKey,
    TallyRecord,
    with_code,
)
from ringraft.state.scheduling.fair_share import Queue
from ringraft.state.scheduling.games import game_of, requirements_of, with_game
from ringraft.state.scheduling.policy import (
    Spare,
    has_room,
    is_quarantined,
    leases_left,
    unsatisfiable_because,
)
from ringraft.state.tables import EntryContext, RecordId, Tables

MENDED_SINCE = 5
"""The version of the rules from which on held campaigns feed idle nodes, items may have no count, and a training's
games are used up by its completion. Before, its mere start took them."""

SHARE_TURN = 1 << 16
"""Virtual time that one item costs a campaign of share 1 among those of its class."""


def shape_of(tables: Tables, order: CampaignOrder) -> ShapeKey:
    """That of the campaign's items."""
    shape: ShapeKey = (order.work_type, order.class_key, order.requirements, None, (), 0, "")
    if game_of(tables, order.work_type, order.class_key) is None:
        return shape
    return (*shape[:2], with_code(requirements_of(tables, shape)), *shape[3:])


def class_of(order: CampaignOrder) -> ClassKey:
    return (order.work_type, order.class_key, "")


def units_wanted(campaign: CampaignRecord, tally: TallyRecord, log_ms: int) -> int | None:
    """How many units it could mint now; None: as many as one likes. What is live counts as if it were done."""
    order, left = campaign.order, None
    if campaign.state != ACTIVE:
        return 0
    if campaign.target is not None:
        left = max(0, campaign.target - tally.done - tally.open)
    if order.games is None:
        return left
    if tally.open or tally.fresh < order.games:
        return 0
    if tally.minted_log_ms is not None and log_ms < tally.minted_log_ms + order.cooldown_ms:
        return 0
    return 1 if left is None else min(1, left)


def open_campaigns(tables: Tables, work_types: tuple[str, ...] | None, spare: Spare) -> Iterator[CampaignRecord]:
    """The campaigns that may mint for this node, as far as types, limits and requirements go."""
    for campaign in tables.campaigns.values():
        order = campaign.order
        if campaign.state != ACTIVE or (work_types is not None and order.work_type not in work_types):
            continue
        if order.work_type in tables.paused or is_quarantined(tables, class_of(order)):
            continue
        if not has_room(tables, spare.node_id, order.work_type) or leases_left(tables, "") <= 0:
            continue
        shape = shape_of(tables, order)
        if spare.refuses(shape) is None and spare.fits(shape):
            yield campaign


def could_mint(tables: Tables, op: Claim, spare: Spare) -> bool:
    """Whether a claim would be given something by a campaign."""
    if not tables.campaigns or len(tables.items) >= tables.limits.items_max:
        return False
    if tables.held and tables.version < MENDED_SINCE:
        return False
    return any(
        units_wanted(campaign, tables.tallies[name], tables.log_ms) != 0
        for campaign in open_campaigns(tables, op.work_types, spare)
        if has_shape(tables, campaign.order) and (name := campaign.campaign_id.lower())
    )


def able(tables: Tables) -> Iterator[CampaignRecord]:
    """The campaigns that would mint something now for a node that fits, if need be after what waits."""
    if len(tables.items) >= tables.limits.items_max:
        return
    for name, campaign in tables.campaigns.items():
        order = campaign.order
        if order.work_type in tables.paused or is_quarantined(tables, class_of(order)) or not has_shape(tables, order):
            continue
        if units_wanted(campaign, tables.tallies[name], tables.log_ms) != 0:
            yield campaign


def competing(tables: Tables) -> Iterable[CampaignRecord]:
    """The campaigns that take their turns beside what waits."""
    return () if tables.held else able(tables)


def unmet_campaigns(tables: Tables) -> list[CampaignRecord]:
    """Those that would mint something now, and no registered worker could ever run it."""
    return [one for one in able(tables) if unsatisfiable_because(tables, shape_of(tables, one.order)) is not None]


def idle_because(tables: Tables, campaign: CampaignRecord) -> str:
    """Why an active campaign mints nothing now whoever claims, in words; empty when it would."""
    order, tally = campaign.order, tables.tallies[campaign.campaign_id.lower()]
    if order.work_type in tables.paused:
        return f"the work type {order.work_type} is paused"
    if is_quarantined(tables, class_of(order)):
        told = f"{order.work_type}/{order.class_key} is in quarantine"
        return f"{told} ({tables.faults[class_of(order)[:2]].error}): mend it and lift the quarantine"
    why = unsatisfiable_because(tables, shape_of(tables, order))
    if why is not None:
        return why
    if order.games is not None and not tally.open and tally.fresh < order.games:
        return f"it waits for {order.games - tally.fresh} more games of {order.class_key}"
    return ""


def has_shape(tables: Tables, order: CampaignOrder) -> bool:
    """Whether there may be one more shape if its items need one. Their class is there while it is open."""
    shapes = tables.indexes.shapes
    return len(shapes) < tables.limits.shapes_max or shape_of(tables, order) in shapes


class Mint:
    """What campaigns make while one claim is decided. Nothing changes in the state: the decision has it all."""

    def __init__(self, tables: Tables, op: Claim, at: EntryContext, spare: Spare) -> None:
        self._tables = tables
        self._at = at
        self._op = op
        self._spare = spare
        self._is_mended = tables.version >= MENDED_SINCE
        self._room = tables.limits.items_max - len(tables.items)
        self._new_shapes: set[ShapeKey] = set()
        self._paces = {(work_type, class_key): unit_us for work_type, class_key, unit_us in op.paces}
        self.items: dict[str, Item] = {}
        """What was made, PENDING, by id in order of age."""
        self.tallies: dict[str, TallyRecord] = {}
        """The tallies that this changes."""

    def join(self, queues: dict[ClassKey, Queue]) -> Iterable[tuple[ClassKey, Queue | Source]]:
        """The queues of ready items, with the campaigns of their class behind them.

        While campaigns are held, what waits goes first: they mint for a node only what keeps it from being idle.
        """
        if not self._tables.campaigns or (self._tables.held and (queues or not self._is_mended)):
            return queues.items()
        campaigns: dict[ClassKey, list[CampaignRecord]] = {}
        for campaign in open_campaigns(self._tables, self._op.work_types, self._spare):
            if self.units(campaign):
                campaigns.setdefault(class_of(campaign.order), []).append(campaign)
        joined: dict[ClassKey, Queue | Source] = dict(queues)
        for key, found in campaigns.items():
            joined[key] = Source(self, queues.get(key), found)
        return joined.items()

    def records(self) -> dict[RecordId, TallyRecord]:
        """What the decision installs."""
        return {("tally", name): tally for name, tally in self.tallies.items()}

    def best(self, campaigns: list[CampaignRecord]) -> CampaignRecord | None:
        """Whose item is next among campaigns of one class: the highest priority, then the least spent of its share."""
        able = [campaign for campaign in campaigns if self.units(campaign)]
        return min(able, key=self._place) if able else None

    def _place(self, campaign: CampaignRecord) -> tuple[int, int, str]:
        name = campaign.campaign_id.lower()
        return (-campaign.order.priority, self._tally(name).spent, name)

    def _tally(self, name: str) -> TallyRecord:
        return self.tallies.get(name) or self._tables.tallies[name]

    def units(self, campaign: CampaignRecord) -> int:
        """How many units its next item for this node has; 0: it makes none."""
        if len(self.items) >= self._room or not self._has_room(campaign.order):
            return 0
        order = campaign.order
        if self._spare.has_shrunk and not self._spare.fits(shape_of(self._tables, order)):
            return 0
        wanted = units_wanted(campaign, self._tally(campaign.campaign_id.lower()), self._at.log_ms)
        if wanted == 0 or order.games is not None:
            return wanted or 0
        if not order.unit and self._is_mended:
            return 1
        size = order.item_units or self._expected(order)
        return size if wanted is None else min(size, wanted)

    def _has_room(self, order: CampaignOrder) -> bool:
        shapes, shape = self._tables.indexes.shapes, shape_of(self._tables, order)
        if shape in shapes or shape in self._new_shapes:
            return True
        return len(shapes) + len(self._new_shapes) < self._tables.limits.shapes_max

    def _expected(self, order: CampaignOrder) -> int:
        """How many units the node does in ``campaign_item_ms``: by its own word, else as measured, else a first few."""
        limits, key = self._tables.limits, class_of(order)
        units_max = min(limits.campaign_units_max, order.units_max or limits.campaign_units_max)
        unit_us = self._paces.get(key[:2]) or measured(self._tables, self._spare.node_id, key)
        if unit_us is None:
            # Before, the most there may be did not bound the first ones.
            return min(units_max, limits.campaign_first_units) if self._is_mended else limits.campaign_first_units
        return max(1, min(units_max, limits.campaign_item_ms * 1000 // unit_us))

    def make(self, campaign: CampaignRecord) -> str:
        """Make its next item; the id."""
        at, order, units = self._at, campaign.order, self.units(campaign)
        name = campaign.campaign_id.lower()
        tally = self._tally(name)
        position = at.births + len(self.items)
        assert position < BIRTHS_PER_ENTRY
        new = NewItem(
            order.work_type,
            config_of(order, tally, units, self._tables),
            priority=order.priority,
            max_attempts=order.max_attempts,
            timeout_ms=order.timeout_ms,
            requirements=order.requirements,
            class_key=order.class_key,
        )
        new = with_game(self._tables, new)
        seq = at.index * BIRTHS_PER_ENTRY + position
        work_id = self._name(campaign, tally.minted)
        spec = ItemSpec(work_id, seq, new, None, at.wall_ms, (name, campaign.born, units))
        self.items[spec.id] = Item(spec, WorkState.PENDING)
        self._spare.take(spec.shape)
        self._new_shapes.add(spec.shape)
        self.tallies[name] = replace(
            tally,
            open=tally.open + units,
            minted=tally.minted + 1,
            spent=tally.spent + SHARE_TURN // order.share,
            fresh=tally.fresh if self._is_mended or order.games is None else 0,
            taken=tally.fresh if self._is_mended else 0,
            minted_log_ms=at.log_ms,
        )
        return spec.id

    def _name(self, campaign: CampaignRecord, number: int) -> str:
        base = name = f"c{campaign.born:x}-{number:x}"
        suffix = 0
        while name in self._tables.items or name in self.items:
            suffix += 1
            name = f"{base}.{suffix}"
        return name


class Source:
    """The ready items of a class with its campaigns behind them; taken from like a ``turns.Queue``."""

    __slots__ = ("_campaigns", "_mint", "_queue")

    def __init__(self, mint: Mint, queue: Queue | None, campaigns: list[CampaignRecord]) -> None:
        self._mint = mint
        self._queue = queue
        self._campaigns = campaigns

    def take(self) -> str:
        """The id of the best: what a campaign makes is younger than all that is there."""
        best = self._mint.best(self._campaigns)
        if best is None or (self._queue and self._queue.priority() >= best.order.priority):
            assert self._queue is not None
            return self._queue.take()
        return self._mint.make(best)

    def __bool__(self) -> bool:
        return bool(self._queue) or self._mint.best(self._campaigns) is not None


def measured(tables: Tables, node_id: str, key: ClassKey) -> int | None:
    """Microseconds a unit of this class takes on a node, or None before it has done any."""
    record = tables.paces.get(node_id)
    if record is None:
        return None
    return next((unit_us for work_type, class_key, unit_us in record.paces if (work_type, class_key) == key[:2]), None)


def config_of(order: CampaignOrder, tally: TallyRecord, units: int, tables: Tables) -> bytes:
    """What an item is told: the order's config, with its units or the frozen set of files, and the best model there
    is now; names in order."""
    config: dict[str, Any] = msgpack.unpackb(order.config, strict_map_key=False)
    if order.games is None:
        config |= {order.unit: units} if order.unit or tables.version < MENDED_SINCE else {}
    else:
        config["files"] = [file.hex() for file in tally.files]
    known = tables.configs.get(order.class_key)
    if order.takes_best and known is not None and known.model:
        config["model"] = known.model.hex()
    packed: bytes = msgpack.packb(dict(sorted(config.items())))
    return packed
