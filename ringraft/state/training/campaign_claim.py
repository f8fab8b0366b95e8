"""Creates the campaigns' items during one claim: whose turn it is, and how large each item is.

``CampaignItemFactory`` creates the items that the leader has picked, sized for the claiming worker. In a claim without
picks, ``CampaignQueue`` chooses between a class's queued items and its campaigns. ``legacy.campaigns`` has the
factories of earlier command versions.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from ringraft.state.model import NewItem, WorkState
from ringraft.state.payloads import unpacked_map
from ringraft.state.queue.commands import Claim
from ringraft.state.queue.decision import EntryContext, RecordId
from ringraft.state.queue.records import (
    SEQS_PER_ENTRY,
    USUAL_LENGTH,
    CampaignRef,
    ClassKey,
    Item,
    ItemSpec,
    QueueKey,
    ShapeKey,
)
from ringraft.state.queue.scheduling.fair_share import ClassQueue
from ringraft.state.queue.scheduling.policy import FreeCapacity
from ringraft.state.training.books import Books
from ringraft.state.training.campaign_items import next_item, work_id_of
from ringraft.state.training.campaign_workers import campaigns_awaiting_trainer, campaigns_for_worker
from ringraft.state.training.campaigns import (
    awaits_first_model,
    class_of,
    has_room_for_shape,
    shape_of,
    tally_of,
    units_wanted,
)
from ringraft.state.training.continuous import SELFPLAY
from ringraft.state.training.declaration import STAGES_WITH_GAMES
from ringraft.state.training.games import game_of
from ringraft.state.training.loops import loop_id_of
from ringraft.state.training.match_counts import players_in
from ringraft.state.training.plans import TESTS_SINCE
from ringraft.state.training.records import CampaignOrder, CampaignRecord, TallyRecord, TrainingTables

SHARE_TURN = 1 << 16
"""The virtual time that one item costs a campaign with share 1, among the campaigns of its class."""
LOOP_TURNS_SINCE = 11
FULL_ITEMS_SINCE = 11
SMALL_FIRST_ITEMS_SINCE = 14


def could_create_item(tables: TrainingTables, op: Claim, spare: FreeCapacity) -> bool:
    """Return whether any campaign would create an item during this claim."""
    if len(tables.items) >= tables.limits.items_max:
        return False
    if any(campaigns_awaiting_trainer(tables, spare)):
        return True
    return any(
        has_room_for_shape(tables, campaign.order) and units_wanted(tables, campaign, tally_of(tables, campaign)) != 0
        for campaign in campaigns_for_worker(tables, op.work_types, spare)
    )


class CampaignItemFactory:
    """The ``ItemMaker`` of one claim. It changes no state; the claim's decision installs its items and records."""

    def __init__(self, tables: TrainingTables, op: Claim, at: EntryContext, spare: FreeCapacity) -> None:
        self._tables = tables
        self._op = op
        self._at = at
        self._spare = spare
        self._claimed_paces = {(work_type, variant): unit_us for work_type, variant, unit_us in op.paces}
        self._new_shapes: set[ShapeKey] = set()
        self._changed_tallies: dict[str, TallyRecord] = {}
        self._books = Books(self._tables)
        self.items: dict[str, Item] = {}
        """The created items, still PENDING, by id and oldest first."""

    def join(self, queues: dict[ClassKey, ClassQueue]) -> Iterable[tuple[ClassKey, ClassQueue | CampaignQueue]]:
        """Add the campaigns that have an item for this worker to ``queues``, the ready items that it could get.

        A training that is kept for another worker is created at once, and waits in the queue.
        """
        tables = self._tables
        if skipped := self._op.skipped_variants:
            queues = {
                key: one for key, one in queues.items() if key.work_type != SELFPLAY or key.variant not in skipped
            }
        # While campaigns are held, only loops' trainings compete with queued items. An idle worker still gets any.
        is_throttled = bool(tables.held and queues)
        if is_throttled and not tables.loops:
            return queues.items()

        def has_item(campaign: CampaignRecord) -> bool:
            if is_throttled and not campaign.order.is_loop_training:
                return False
            return campaign.name not in self._op.skipped_campaigns and self._next_units(campaign) > 0

        # Sort by age, because the table's order differs after a restore.
        for campaign in sorted(campaigns_awaiting_trainer(tables, self._spare), key=lambda campaign: campaign.born):
            if has_item(campaign):
                self._create(campaign)
        campaigns_by_class: dict[ClassKey, list[CampaignRecord]] = {}
        for campaign in campaigns_for_worker(tables, self._op.work_types, self._spare):
            if has_item(campaign):
                campaigns_by_class.setdefault(class_of(campaign.order), []).append(campaign)
        joined: dict[ClassKey, ClassQueue | CampaignQueue] = dict(queues)
        for key, campaigns in campaigns_by_class.items():
            joined[key] = CampaignQueue(self, queues.get(key), campaigns)
        return joined.items()

    def records(self) -> dict[RecordId, Any]:
        """Return the changed tallies and counts of games, in the form of ``Decision.records``."""
        return self._books.with_counts({("tally", name): tally for name, tally in self._changed_tallies.items()})

    def choose(self, campaigns: list[CampaignRecord]) -> CampaignRecord | None:
        """Return the campaign whose turn it is: the highest priority, and among equals the lowest virtual time."""

        def rank(campaign: CampaignRecord) -> tuple[int, int, str]:
            return -campaign.order.priority, self._tally(campaign).spent, campaign.name

        return min((campaign for campaign in campaigns if self._next_units(campaign)), key=rank, default=None)

    def has_waited_longer(self, campaign: CampaignRecord, work_id: str) -> bool:
        """Return whether an endless loop has had no self-play item since another loop added this one.

        Loops with an end have the higher priority, and could otherwise keep every slot until they end.
        """
        tables = self._tables
        if tables.version < LOOP_TURNS_SINCE or not campaign.order.is_loop_play:
            return False
        queued, created_log_ms = tables.items[work_id], self._tally(campaign).minted_log_ms
        if not loop_id_of(tables, queued) or queued.set_priority is not None:
            return False
        if created_log_ms is None:
            return True
        return self._at.log_ms - created_log_ms > self._at.wall_ms - queued.spec.created_wall_ms

    def create_for_worker(self, campaign: CampaignRecord) -> str:
        """Create the campaign's next item, count it against the claiming worker's capacity, and return its id."""
        spec = self._create(campaign)
        self._spare.take(spec.shape)
        return spec.id

    def create_picked(self, queue: QueueKey) -> str | None:
        campaign = self._tables.campaigns.get(queue.campaign)
        if campaign is None or shape_of(self._tables, campaign.order) != queue.shape or not self._next_units(campaign):
            return None
        return self.create_for_worker(campaign)

    def create_successor(self, campaign: CampaignRecord, units: int) -> Item:
        """Create the campaign's next item for an engine that runs. It takes over that engine's capacity."""
        return self.items[self._create(campaign, units).id]

    def _tally(self, campaign: CampaignRecord) -> TallyRecord:
        """Return the campaign's tally, with the items that this claim has created so far."""
        return self._changed_tallies.get(campaign.name) or tally_of(self._tables, campaign)

    # -- the size of an item ---------------------------------------------------------------------------------------

    def _next_units(self, campaign: CampaignRecord) -> int:
        """Return the units of the campaign's next item for this worker; 0 if it creates none."""
        order = campaign.order
        if not self._has_room(order):
            return 0
        wanted = units_wanted(self._tables, campaign, self._tally(campaign))
        if wanted == 0:
            return 0
        if order.is_training or self._is_one_unit_per_item(order):
            return 1
        if order.is_loop_play and order.item_units and (wanted is None or self._is_before_first_model(order)):
            # A lead is counted in whole items, so those cannot be smaller.
            return self._loop_item_games(order, order.item_units)
        units = order.item_units or self._units_by_speed(order)
        if order.sprt is not None and not order.item_units and self._tables.version >= TESTS_SINCE:
            units = units - units % players_in(order.class_key) or units  # Only whole rotations are pairs.
        return units if wanted is None else min(units, wanted)

    def _is_before_first_model(self, order: CampaignOrder) -> bool:
        tables = self._tables
        return tables.version >= SMALL_FIRST_ITEMS_SINCE and awaits_first_model(tables, tables.loops[order.loop])

    def _has_room(self, order: CampaignOrder) -> bool:
        """Return whether the cluster's limits and the worker's capacity allow an item beside those created so far."""
        tables = self._tables
        if len(tables.items) + len(self.items) >= tables.limits.items_max:
            return False
        shapes, shape = tables.indexes.shapes, shape_of(tables, order)
        is_new_shape = shape not in shapes and shape not in self._new_shapes
        if is_new_shape and len(shapes) + len(self._new_shapes) >= tables.limits.shapes_max:
            return False
        return not self._spare.has_shrunk or self._spare.fits(shape)

    def _is_one_unit_per_item(self, order: CampaignOrder) -> bool:
        """Return whether the items have no size, because the campaign names no key of the config for it."""
        return not order.unit

    def _loop_item_games(self, order: CampaignOrder, usual_games: int) -> int:
        """Return the games of a loop's self-play item. The leader may ask for fewer in the claim."""
        asked_games = dict(self._op.item_games).get(order.loop, usual_games)
        return min(usual_games, max(1, asked_games))

    def _units_by_speed(self, order: CampaignOrder) -> int:
        """Return the units that the worker should finish in ``campaign_item_ms``, but at least a full item of its game.

        Its speed is the one in the claim, or else the one that was measured in the log.
        """
        limits = self._tables.limits
        units_max = min(limits.campaign_units_max, order.units_max or limits.campaign_units_max)
        unit_us = self._claimed_paces.get((order.work_type, order.class_key)) or self._measured_unit_us(order)
        if unit_us is None:
            units = self._units_at_unknown_speed(units_max)
        else:
            units = max(1, min(units_max, limits.campaign_item_ms * 1000 // unit_us))
        return max(units, min(units_max, self._full_item_games(order)))

    def _full_item_games(self, order: CampaignOrder) -> int:
        """Return the games that fill an engine which plays in batches; 0 for any other campaign."""
        if self._tables.version < FULL_ITEMS_SINCE or order.unit != "num_games":
            return 0
        game, stage = game_of(self._tables, order.work_type, order.class_key), STAGES_WITH_GAMES.get(order.work_type)
        if game is None or stage is None:
            return 0
        declared = game.declaration
        return declared.item_games.get(stage, 0) if declared.plays_in_batches(stage) else 0

    def _units_at_unknown_speed(self, units_max: int) -> int:
        return min(units_max, self._tables.limits.campaign_first_units)

    def _measured_unit_us(self, order: CampaignOrder) -> int | None:
        """Return the worker's microseconds per unit for this work type and variant; None if it is not measured."""
        record = self._tables.paces.get(self._spare.node_id)
        if record is None:
            return None
        for work_type, variant, unit_us in record.paces:
            if work_type == order.work_type and variant == order.class_key:
                return unit_us
        return None

    # -- creating an item ------------------------------------------------------------------------------------------

    def _create(self, campaign: CampaignRecord, units: int | None = None) -> ItemSpec:
        """Create the campaign's next item, and count it in the campaign's tally."""
        tally, units = self._tally(campaign), units or self._next_units(campaign)
        position = self._at.added + len(self.items)
        assert position < SEQS_PER_ENTRY
        spec = ItemSpec(
            work_id=self._unused_id(work_id_of(self._tables, campaign, tally.minted)),
            seq=self._at.index * SEQS_PER_ENTRY + position,
            new=self._next_item(campaign.order, tally, units),
            parent=None,
            created_wall_ms=self._at.wall_ms,
            minted=CampaignRef(campaign.name, campaign.born, units),
            author=campaign.by,
        )
        self.items[spec.id] = Item(spec, WorkState.PENDING)
        self._new_shapes.add(spec.shape)
        self._changed_tallies[campaign.name] = self._count_item(campaign, tally, units)
        return spec

    def _next_item(self, order: CampaignOrder, tally: TallyRecord, units: int) -> NewItem:
        new = next_item(self._tables, order, tally, units)
        if order.work_type == "evaluation" and "first_game" not in unpacked_map(order.config):
            return self._books.number(new)
        return new

    def _unused_id(self, wanted_id: str) -> str:
        work_id, suffix = wanted_id, 0
        while work_id in self._tables.items or work_id in self.items:
            suffix += 1
            work_id = f"{wanted_id}.{suffix}"
        return work_id

    def _count_item(self, campaign: CampaignRecord, tally: TallyRecord, units: int) -> TallyRecord:
        """Return the tally with one more item. A training takes all new games, which its completion subtracts."""
        return replace(
            tally,
            open=tally.open + units,
            minted=tally.minted + 1,
            spent=tally.spent + _virtual_time_per_item(self._tables, campaign),
            taken=tally.fresh,
            minted_log_ms=self._at.log_ms,
        )


def _virtual_time_per_item(tables: TrainingTables, campaign: CampaignRecord) -> int:
    """Return what an item adds to a campaign's virtual time: less with a larger share, and more with longer items."""
    turn = SHARE_TURN // campaign.order.share
    measured = tables.lengths.get(("", campaign.name))
    if measured is None:
        return turn
    return max(1, turn * measured.length // USUAL_LENGTH)


class CampaignQueue:
    """The ready items and the campaigns of one class. The fair queue uses it like a ``ClassQueue``."""

    __slots__ = ("_campaigns", "_factory", "_queue")

    def __init__(self, factory: CampaignItemFactory, queue: ClassQueue | None, campaigns: list[CampaignRecord]) -> None:
        self._factory = factory
        self._queue = queue
        self._campaigns = campaigns

    def take(self) -> str:
        """Return the id of the next item by priority. At equal priority, a queued item goes before a new one."""
        campaign = self._factory.choose(self._campaigns)
        if campaign is None or self._is_behind_queue(campaign):
            assert self._queue is not None
            return self._queue.take()
        return self._factory.create_for_worker(campaign)

    def _is_behind_queue(self, campaign: CampaignRecord) -> bool:
        if not self._queue or self._queue.priority() < campaign.order.priority:
            return False
        return not self._factory.has_waited_longer(campaign, self._queue.next_id())

    def __bool__(self) -> bool:
        return bool(self._queue) or self._factory.choose(self._campaigns) is not None
