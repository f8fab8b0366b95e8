"""Creating campaign items on demand, during a claim.

A campaign's class takes fair-share turns like any other. When the campaign is next, the claim creates an item sized for
the claiming node and leases it in the same log entry. So the log holds no items that nobody asked for, and two leaders
cannot create the same item. Live items count toward the target, so the target is never exceeded.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Any

import msgpack

from ringraft.state.legacy import speeds as legacy_speeds
from ringraft.state.model import NewItem, Purpose, WorkState
from ringraft.state.payloads import unpacked_map
from ringraft.state.queue.commands import Claim
from ringraft.state.queue.decision import EntryContext, RecordId
from ringraft.state.queue.records import (
    ACTIVE,
    SEQS_PER_ENTRY,
    USUAL_LENGTH,
    ClassKey,
    Item,
    ItemSpec,
    ShapeKey,
    with_code,
    with_state,
)
from ringraft.state.queue.scheduling.fair_share import ClassQueue
from ringraft.state.queue.scheduling.policy import (
    FreeCapacity,
    able_workers,
    eligible_workers,
    has_room,
    is_quarantined,
    leases_left,
    offered_classes,
    unsatisfiable_because,
    worker_refused_because,
)
from ringraft.state.queue.scheduling.suspension import keeps_failing
from ringraft.state.queue.storage.indexes import Indexes
from ringraft.state.training import generations, loops
from ringraft.state.training.cycle import Cycle
from ringraft.state.training.datasets import COUNT_MAX, DATASETS_SINCE, key_of, size_of, source_of, with_window
from ringraft.state.training.games import game_of, requirements_of, state_holder, states_needed, with_game
from ringraft.state.training.placement import trainer_for
from ringraft.state.training.records import CampaignOrder, CampaignRecord, ConfigRecord, TallyRecord, TrainingTables

CAMPAIGN_FIXES_SINCE = 5
"""The version that introduced three rules for campaigns.

Throttled campaigns still create items for idle nodes. Items may lack a unit count. A training consumes its games when
it completes instead of when it starts.
"""

SHARE_TURN = 1 << 16
"""The virtual time that one item costs a campaign with share 1, among the campaigns of its class."""

FAILING_PAUSE_MS_MIN, FAILING_PAUSE_MS_MAX = 15_000, 600_000
"""The bounds of the time for which a campaign creates nothing for a worker that keeps failing its items."""
FAILING_PAUSE_AFTER = 8
"""The failures in a row from which it pauses. Fewer may be one hiccup on a machine with several slots."""

URGENT_TYPES = ("plan", "training", "evaluation")
"""The work types that never wait behind the self-play of an endless loop, if they are of a variant that has one."""


def shape_of(tables: TrainingTables, order: CampaignOrder) -> ShapeKey:
    """The scheduling key (work type, variant, requirements and so on) that all of a campaign's items share."""
    shape = ShapeKey(
        order.work_type,
        order.class_key,
        order.requirements,
        target_node=None,
        excluded_nodes=(),
        gang_size=0,
        submitter="",
    )
    if game_of(tables, order.work_type, order.class_key) is None:
        return shape
    needs = with_code(requirements_of(tables, shape))
    if states_needed(tables, shape) is not None:
        needs = with_state(needs, order.experiment)
    return shape._replace(requirements=needs)


def class_of(order: CampaignOrder) -> ClassKey:
    return ClassKey(order.work_type, order.class_key, "")


def units_wanted(tables: TrainingTables, campaign: CampaignRecord, tally: TallyRecord) -> int | None:
    """The units of work (such as games) that the campaign could hand out now; None if unlimited.

    Unfinished items count as done.
    """
    order, left = campaign.order, None
    if campaign.state != ACTIVE or (order.loop and tables.loops[order.loop].is_backing_off):
        return 0
    if campaign.target is not None:
        left = max(0, campaign.target - tally.done - tally.open)
    if order.games is None and _plays_none(tables, order):
        return 0
    if order.games is None:
        return _lead_left(tables, order, tally) if order.loop else left
    if not _cycle_of(tables, order, tally).is_training_due:
        return 0
    if tally.minted_log_ms is not None and tables.log_ms < tally.minted_log_ms + order.cooldown_ms:
        return 0
    return 1 if left is None else min(1, left)


def _plays_none(tables: TrainingTables, order: CampaignOrder) -> bool:
    """Whether this is the self-play of a training that takes its games from another."""
    return order.work_type == "selfplay" and source_of(tables, key := key_of(order)) != key


def _lead_left(tables: TrainingTables, order: CampaignOrder, tally: TallyRecord) -> int | None:
    """The games, in whole items, that an endless loop may still start before its next training; None if unlimited."""
    endless = tables.loops[order.loop].order
    if endless is None or not endless.lead_games:
        return None
    cycle = _cycle_of(tables, endless.train, tables.tallies[loops.campaign_id(endless.train)])
    games = cycle._replace(playing_games=tally.open).games_wanted
    size = order.item_units or 1
    return games and -(-games // size) * size


def is_held_back(tables: TrainingTables, order: CampaignOrder) -> bool:
    """Whether an endless loop's self-play waits for the next training to begin."""
    plays = _fills_slots(order) and not _plays_none(tables, order)
    return plays and _lead_left(tables, order, tables.tallies[loops.campaign_id(order)]) == 0


def is_awaited(tables: TrainingTables, item: Item, work_types: tuple[str, ...] | None, spare: FreeCapacity) -> bool:
    """Whether a loop waits for its item. An endless loop's games matter only at ``lead_games``, after urgent work."""
    loop = loops.loop_of(tables, item)
    if loop is None or loop.state != ACTIVE:
        return False
    if loop.order is None or item.spec.minted is None or item.spec.shape.work_type != "selfplay":
        return True
    train = tables.tallies[loops.campaign_id(loop.order.train)]
    lacks_games = _cycle_of(tables, loop.order.train, train).lacks_games
    return lacks_games and is_held_back(tables, loop.order.play) and not _has_urgent_work(tables, work_types, spare)


def _cycle_of(tables: TrainingTables, train: CampaignOrder, tally: TallyRecord) -> Cycle:
    """Where a training campaign stands. A loop's second training needs a best model to start from."""
    new_games = tally.fresh - (tally.taken if tally.open else 0)
    cycle = Cycle(train.games or 0, new_games, is_training=bool(tally.open))
    loop = tables.loops.get(train.loop)
    if loop is None or loop.order is None:
        return cycle
    gates_max = 1 if loop.has_opening else loop.order.gates_max
    return cycle._replace(lead_games=loop.order.lead_games, gates=loop.gates, gates_max=gates_max)


def _fills_slots(order: CampaignOrder) -> bool:
    return bool(order.loop) and order.games is None


def open_campaigns(
    tables: TrainingTables, work_types: tuple[str, ...] | None, spare: FreeCapacity
) -> list[CampaignRecord]:
    """The campaigns that may create an item for this node. An endless loop's self-play yields to urgent work."""
    found = list(_able_campaigns(tables, work_types, spare))
    if any(_fills_slots(one.order) for one in found) and _has_urgent_work(tables, work_types, spare):
        return [one for one in found if not _fills_slots(one.order)]
    return found


def _has_urgent_work(tables: TrainingTables, work_types: tuple[str, ...] | None, spare: FreeCapacity) -> bool:
    """Whether the node can start a training, a match or a planner's step now, or is to make room for one."""
    if (work_types is None or "evaluation" in work_types) and _awaits_leader(tables):
        return True
    variants = {one.class_key for one in tables.loops.values() if one.order is not None and one.state == ACTIVE}
    shapes = [
        shape
        for key, of_class in offered_classes(tables, work_types)
        if key.work_type in URGENT_TYPES and key.variant in variants
        for shape in of_class.shapes
    ]
    for campaign in productive_campaigns(tables):
        order = campaign.order
        if order.loop and order.games is not None and (work_types is None or order.work_type in work_types):
            shape = shape_of(tables, order)
            shape = shape._replace(target_node=trainer_for(tables, key_of(order), shape))
            shapes += [] if _avoids(tables, order, spare.node_id) else [shape]
    return any(
        spare.fits(shape) or _makes_room(tables, shape) == spare.node_id
        for shape in shapes
        if not shape.gang_size and has_room(tables, spare.node_id, shape.work_type) and spare.refuses(shape) is None
        if state_holder(tables, shape) is None
    )


def _awaits_leader(tables: TrainingTables) -> bool:
    """Whether the leader is about to take a gate's step. A slot that self-play took now would keep the gate waiting."""
    for loop in tables.loops.values():
        if loop.gates and loop.state == ACTIVE:
            due = loops.due_steps(tables, loop.key, tables.wall_ms)
            if any(not step.error and loops.loop_id_of(tables, step) for step in due):
                return True
    return False


def _makes_room(tables: TrainingTables, shape: ShapeKey) -> str | None:
    """The one node that starts no more self-play until such an item fits: that with the least other work.

    Otherwise an item that needs all of a node's GPUs would never start, because each is refilled when it is free.
    """

    def other_work(node_id: str) -> int:
        return len(tables.indexes.leases.get(node_id, ())) - tables.indexes.held_types.get((node_id, "selfplay"), 0)

    able = (
        (other_work(name), name)
        for name, node in tables.nodes.items()
        if node.is_worker and node.is_up and name not in tables.drained and has_room(tables, name, shape.work_type)
        if worker_refused_because(tables, shape, node) is None
    )
    return min(able, default=(0, None))[1]


def _avoids(tables: TrainingTables, order: CampaignOrder, node_id: str) -> bool:
    """Whether a loop's training is kept from the node. A broken node is always free, so it would get every try."""
    if not order.loop or order.games is None or tables.loops[order.loop].avoided != node_id:
        return False
    return eligible_workers(tables, shape_of(tables, order)) > 1


def fails_alone(tables: TrainingTables, campaign: CampaignRecord, node_id: str) -> bool:
    """Whether the campaign's items keep failing on this worker (lower-case id), and not on some other suitable one."""
    order, name = campaign.order, campaign.campaign_id.lower()
    return keeps_failing(tables, node_id, order.work_type, name) and any(
        not keeps_failing(tables, other, order.work_type, name)
        for other in able_workers(tables, shape_of(tables, order))
    )


def _backs_off(tables: TrainingTables, campaign: CampaignRecord, node_id: str) -> bool:
    """Whether the campaign creates nothing for a failing worker now. The pause is as long as it has been failing.

    The proof that the worker is broken may take hours, in which it would fill the queue with items for the others.
    """
    record = tables.worker_faults.get((node_id, campaign.order.work_type))
    if record is None or record.suspensions or record.failures < FAILING_PAUSE_AFTER:
        return False
    pause_ms = min(max(record.last_log_ms - record.first_log_ms, FAILING_PAUSE_MS_MIN), FAILING_PAUSE_MS_MAX)
    return tables.log_ms < record.last_log_ms + pause_ms and fails_alone(tables, campaign, node_id)


def _able_campaigns(
    tables: TrainingTables, work_types: tuple[str, ...] | None, spare: FreeCapacity
) -> Iterator[CampaignRecord]:
    """The campaigns whose type, limits and requirements allow them to create an item for this node."""
    for campaign in tables.campaigns.values():
        order = campaign.order
        if campaign.state != ACTIVE or (work_types is not None and order.work_type not in work_types):
            continue
        if order.work_type in tables.paused or is_quarantined(tables, class_of(order)):
            continue
        if not has_room(tables, spare.node_id, order.work_type) or leases_left(tables, "") <= 0:
            continue
        shape = shape_of(tables, order)
        if spare.refuses(shape) is None and spare.fits(shape) and not _avoids(tables, order, spare.node_id):
            if not tables.worker_faults or not _backs_off(tables, campaign, spare.node_id):
                yield campaign


def _awaiting_trainer(tables: TrainingTables, spare: FreeCapacity) -> Iterator[CampaignRecord]:
    """The campaigns whose training is due, and is for a worker that cannot get it in this claim."""
    for campaign in productive_campaigns(tables) if tables.indexes.rules else ():
        order = campaign.order
        if order.games is not None and state_holder(tables, shape := shape_of(tables, order)) is None:
            trainer = trainer_for(tables, key_of(order), shape)
            if trainer is not None and (trainer != spare.node_id or not spare.fits(shape)):
                yield campaign


def could_create_campaign_item(tables: TrainingTables, op: Claim, spare: FreeCapacity) -> bool:
    """Whether any campaign would create an item for this claim."""
    if not tables.campaigns or len(tables.items) >= tables.limits.items_max:
        return False
    if tables.held and tables.version < CAMPAIGN_FIXES_SINCE:
        return False
    return any(_awaiting_trainer(tables, spare)) or any(
        units_wanted(tables, campaign, tables.tallies[name]) != 0
        for campaign in open_campaigns(tables, op.work_types, spare)
        if has_shape(tables, campaign.order) and (name := campaign.campaign_id.lower())
    )


def productive_campaigns(tables: TrainingTables) -> Iterator[CampaignRecord]:
    """The campaigns that could create an item now for a suitable node, ignoring throttling."""
    if len(tables.items) >= tables.limits.items_max:
        return
    for name, campaign in tables.campaigns.items():
        order = campaign.order
        if order.work_type in tables.paused or is_quarantined(tables, class_of(order)) or not has_shape(tables, order):
            continue
        if units_wanted(tables, campaign, tables.tallies[name]) != 0:
            yield campaign


def competing(tables: TrainingTables) -> Iterable[CampaignRecord]:
    """The campaigns that compete with queued items for grants; none while campaigns are throttled."""
    return () if tables.held else productive_campaigns(tables)


def unmet_campaigns(tables: TrainingTables) -> list[CampaignRecord]:
    """The campaigns that could create an item now, but whose items no registered worker can run."""
    return [
        one
        for one in productive_campaigns(tables)
        if unsatisfiable_because(tables, shape_of(tables, one.order)) is not None
    ]


def idle_because(tables: TrainingTables, campaign: CampaignRecord) -> str:
    """Explain why an active campaign creates no items for any node; empty if it would create one."""
    order, tally = campaign.order, tables.tallies[campaign.campaign_id.lower()]
    if (paused := tables.paused.get(order.work_type)) is not None:
        return f"the work type {order.work_type} is paused" + (f": {paused.why}" if paused.why else "")
    if is_quarantined(tables, class_of(order)):
        message = f"{order.work_type}/{order.class_key} is in quarantine"
        fault = tables.faults[order.work_type, order.class_key]
        return f"{message} ({fault.error}): fix the cause and release the quarantine"
    if order.loop in tables.loops and (delay := loops.why_delayed(tables, tables.loops[order.loop])):
        return delay
    if _plays_none(tables, order):
        return f"{key_of(order)} plays no games, because it trains on those of {source_of(tables, key_of(order))}"
    why = unsatisfiable_because(tables, shape_of(tables, order))
    if why is not None:
        return why
    if is_held_back(tables, order):
        return "its loop's lead_games are played or being played, and it waits for the next training"
    if order.games is not None and not tally.open and tally.fresh < order.games:
        return f"it waits for {order.games - tally.fresh} more games of {source_of(tables, key_of(order))}"
    if order.games is not None and not tally.open and _cycle_of(tables, order, tally).waits_for_gate:
        return "it waits for the newest model's gate"
    if not tally.open and (holder := state_holder(tables, shape_of(tables, order))) is not None:
        return f"it waits for the trainer's state, which {holder} has"
    return ""


def has_shape(tables: TrainingTables, order: CampaignOrder) -> bool:
    """Whether the campaign's items fit within ``shapes_max``, the limit on distinct requirements of live items.

    The limit on classes needs no check, because a campaign's class exists as long as the campaign.
    """
    shapes = tables.indexes.shapes
    return len(shapes) < tables.limits.shapes_max or shape_of(tables, order) in shapes


class CampaignItemFactory:
    """Creates campaign items for one claim. It changes no state; the claim's decision installs the results."""

    def __init__(self, tables: TrainingTables, op: Claim, at: EntryContext, spare: FreeCapacity) -> None:
        self._tables = tables
        self._at = at
        self._op = op
        self._spare = spare
        self._has_fixes = tables.version >= CAMPAIGN_FIXES_SINCE
        self._room = tables.limits.items_max - len(tables.items)
        self._new_shapes: set[ShapeKey] = set()
        self._paces = {(work_type, class_key): unit_us for work_type, class_key, unit_us in op.paces}
        self.items: dict[str, Item] = {}
        """The created items, still PENDING, by id and oldest first."""
        self.tallies: dict[str, TallyRecord] = {}
        """The changed progress counters, by campaign."""

    def join(self, queues: dict[ClassKey, ClassQueue]) -> Iterable[tuple[ClassKey, ClassQueue | CampaignQueue]]:
        """Combine each queue of ready items with the campaigns of the same work type and variant.

        Throttled campaigns create items only if the node would otherwise get nothing. A loop's training is exempt.
        A training for another worker is created now, and waits in the queue.
        """
        is_held = bool(self._tables.held and (queues or not self._has_fixes))
        if is_held and not self._tables.loops:
            return queues.items()
        # The campaigns' order differs after a restore.
        for campaign in sorted(_awaiting_trainer(self._tables, self._spare), key=lambda one: one.born):
            if (not is_held or campaign.order.loop) and self.units(campaign):
                self._create(campaign)
        campaigns: dict[ClassKey, list[CampaignRecord]] = {}
        for campaign in open_campaigns(self._tables, self._op.work_types, self._spare):
            order = campaign.order
            if (not is_held or (order.loop and order.games is not None)) and self.units(campaign):
                campaigns.setdefault(class_of(campaign.order), []).append(campaign)
        joined: dict[ClassKey, ClassQueue | CampaignQueue] = dict(queues)
        for key, found in campaigns.items():
            joined[key] = CampaignQueue(self, queues.get(key), found)
        return joined.items()

    def records(self) -> dict[RecordId, TallyRecord]:
        """The campaigns' changed progress counters, in the form of ``Decision.records``."""
        return {("tally", name): tally for name, tally in self.tallies.items()}

    def best(self, campaigns: list[CampaignRecord]) -> CampaignRecord | None:
        """The campaign that creates the next item: the highest priority, then the lowest fair-share virtual time."""
        able = [campaign for campaign in campaigns if self.units(campaign)]
        return min(able, key=self._place) if able else None

    def _place(self, campaign: CampaignRecord) -> tuple[int, int, str]:
        name = campaign.campaign_id.lower()
        return (-campaign.order.priority, self._tally(name).spent, name)

    def _tally(self, name: str) -> TallyRecord:
        return self.tallies.get(name) or self._tables.tallies[name]

    def units(self, campaign: CampaignRecord) -> int:
        """The units of work (such as games) in the campaign's next item for this node; 0 if it creates none."""
        if len(self.items) >= self._room or not self._has_room(campaign.order):
            return 0
        order = campaign.order
        if self._spare.has_shrunk and not self._spare.fits(shape_of(self._tables, order)):
            return 0
        wanted = units_wanted(self._tables, campaign, self._tally(campaign.campaign_id.lower()))
        if wanted == 0 or order.games is not None:
            return wanted or 0
        if not order.unit and self._has_fixes:
            return 1
        size = order.item_units or self._expected(order)
        if order.loop and order.item_units and wanted is None:
            # Under ``lead_games`` items stay whole, because the lead is rounded up to whole items.
            size = min(size, max(1, dict(self._op.item_games).get(order.loop, size)))
            if self._tables.version == legacy_speeds.SPEEDS_SINCE:
                size = legacy_speeds.sized(self._tables, self._spare.node_id, order.class_key, size)
        return size if wanted is None else min(size, wanted)

    def _has_room(self, order: CampaignOrder) -> bool:
        shapes, shape = self._tables.indexes.shapes, shape_of(self._tables, order)
        if shape in shapes or shape in self._new_shapes:
            return True
        return len(shapes) + len(self._new_shapes) < self._tables.limits.shapes_max

    def _expected(self, order: CampaignOrder) -> int:
        """The units of work that the node should finish in ``campaign_item_ms``.

        Uses the speed in the claim, else the speed measured in the log, else ``campaign_first_units``.
        """
        limits, key = self._tables.limits, class_of(order)
        units_max = min(limits.campaign_units_max, order.units_max or limits.campaign_units_max)
        unit_us = self._paces.get(key.type_and_variant) or measured(self._tables, self._spare.node_id, key)
        if unit_us is None:
            # In earlier versions, ``units_max`` did not limit the first item.
            return min(units_max, limits.campaign_first_units) if self._has_fixes else limits.campaign_first_units
        return max(1, min(units_max, limits.campaign_item_ms * 1000 // unit_us))

    def make(self, campaign: CampaignRecord) -> str:
        """Create the campaign's next item for the claiming node, and return its id."""
        spec = self._create(campaign)
        self._spare.take(spec.shape)
        return spec.id

    def _create(self, campaign: CampaignRecord) -> ItemSpec:
        at, order, units = self._at, campaign.order, self.units(campaign)
        name = campaign.campaign_id.lower()
        tally = self._tally(name)
        position = at.added + len(self.items)
        assert position < SEQS_PER_ENTRY
        new = NewItem(
            order.work_type,
            config_of(order, tally, units, self._tables),
            priority=order.priority,
            max_attempts=order.max_attempts,
            timeout_ms=order.timeout_ms,
            requirements=order.requirements,
            class_key=order.class_key,
            experiment=order.experiment,
            group=order.loop or None,
            origin=loops.next_origin(self._tables, order.loop, Purpose.PLAY if order.games is None else Purpose.TRAIN),
        )
        if order.games is not None and self._tables.version >= DATASETS_SINCE:
            size = size_of(order)
            if order.loop:
                size = loops.with_new_games(self._tables, self._tables.loops[order.loop], size)
            new = with_window(self._tables, replace(new, window=size))
        new = with_game(self._tables, new)
        seq = at.index * SEQS_PER_ENTRY + position
        work_id = self._name(campaign, tally.minted)
        spec = ItemSpec(work_id, seq, new, None, at.wall_ms, (name, campaign.born, units), author=campaign.by)
        self.items[spec.id] = Item(spec, WorkState.PENDING)
        self._new_shapes.add(spec.shape)
        self.tallies[name] = replace(
            tally,
            open=tally.open + units,
            minted=tally.minted + 1,
            spent=tally.spent + _turn_of(self._tables, campaign),
            fresh=tally.fresh if self._has_fixes or order.games is None else 0,
            taken=tally.fresh if self._has_fixes else 0,
            minted_log_ms=at.log_ms,
        )
        return spec

    def _name(self, campaign: CampaignRecord, number: int) -> str:
        base = name = f"c{campaign.born:x}-{number:x}"
        if campaign.order.loop:
            base = name = loops.item_id(self._tables, self._tables.loops[campaign.order.loop], campaign.order, number)
        suffix = 0
        while name in self._tables.items or name in self.items:
            suffix += 1
            name = f"{base}.{suffix}"
        return name


def _turn_of(tables: TrainingTables, campaign: CampaignRecord) -> int:
    """The virtual time that one item costs a campaign, among the campaigns of its class."""
    turn = SHARE_TURN // campaign.order.share
    known = tables.lengths.get(("", campaign.campaign_id.lower()))
    return turn if known is None else max(1, turn * known.length // USUAL_LENGTH)


class CampaignQueue:
    """Ready items combined with the campaigns of their work type and variant. Used like ``fair_share.ClassQueue``."""

    __slots__ = ("_campaigns", "_factory", "_queue")

    def __init__(self, factory: CampaignItemFactory, queue: ClassQueue | None, campaigns: list[CampaignRecord]) -> None:
        self._factory = factory
        self._queue = queue
        self._campaigns = campaigns

    def take(self) -> str:
        """The id of the next item by priority. At equal priority, queued items go before new campaign items."""
        best = self._factory.best(self._campaigns)
        if best is None or (self._queue and self._queue.priority() >= best.order.priority):
            assert self._queue is not None
            return self._queue.take()
        return self._factory.make(best)

    def __bool__(self) -> bool:
        return bool(self._queue) or self._factory.best(self._campaigns) is not None


def measured(tables: TrainingTables, node_id: str, key: ClassKey) -> int | None:
    """A node's microseconds per unit of work (such as a game) for this work type and variant; None if unmeasured."""
    record = tables.paces.get(node_id)
    if record is None:
        return None
    for work_type, variant, unit_us in record.paces:
        if work_type == key.work_type and variant == key.variant:
            return unit_us
    return None


def _games_handed_out(order: CampaignOrder, tally: TallyRecord, config: dict[str, Any]) -> int:
    """The games of a campaign's completed and unfinished matches, after which its next item goes on."""
    if order.unit == "num_games":
        return tally.done + tally.open
    games = config.get("num_games")
    return tally.minted * (games if type(games) is int and 0 < games <= COUNT_MAX else 1)


def config_of(order: CampaignOrder, tally: TallyRecord, units: int, tables: TrainingTables) -> bytes:
    """The config of a campaign's new item, with sorted keys.

    It is the campaign's config plus the amount of work or the input files, and the best model.
    """
    config: dict[str, Any] = msgpack.unpackb(order.config, strict_map_key=False)
    if order.games is None:
        config |= {order.unit: units} if order.unit or tables.version < CAMPAIGN_FIXES_SINCE else {}
    elif tables.version < DATASETS_SINCE:
        config["files"] = [file.hex() for file in tally.files]
    game = game_of(tables, order.work_type, order.class_key)
    if order.work_type == "evaluation" and game is not None and game.has_first_game:
        config.setdefault("first_game", _games_handed_out(order, tally, config))
    known = tables.configs.get(key_of(order))
    is_unjudged = order.takes_best and config.get("judge", {}) is None and tables.version >= loops.LOOPS_SINCE
    if order.takes_best and known is not None and known.model and not (is_unjudged and _is_restored(tables, known)):
        config["model"] = known.model.hex()
    elif is_unjudged:
        # Without a judge there is never a best model, so each training continues from the one before.
        lineage = tables.lineages.get(key_of(order))
        config |= {"model": lineage.models[-1].hex()} if lineage is not None and lineage.models else {}
    loop = tables.loops.get(order.loop)
    if loop is not None and loop.order is not None and loop.has_opening:
        config |= unpacked_map(loop.order.opening).get(order.work_type, {})
    packed: bytes = msgpack.packb(dict(sorted(config.items())))
    return packed


def _is_restored(tables: TrainingTables, best: ConfigRecord) -> bool:
    """Whether the best model is that of a rollback. It is where trainings go on from, and not where each one starts."""
    last = generations.ancestry_of(tables, best.class_key).rollbacks[-1:]
    return any(one.to in tables.indexes.model_generations.get((best.class_key, best.model), ()) for one in last)


def index_campaign(indexes: Indexes, name: str, old: CampaignRecord | None, new: CampaignRecord | None) -> None:
    """Index a campaign that starts or ends, and mark its fair-share record for an update."""
    either = old if new is None else new
    assert either is not None
    was, now = old is not None and not old.has_ended, new is not None and not new.has_ended
    if was == now:
        return
    order, key = either.order, class_of(either.order)
    indexes.kept_classes[key] = indexes.kept_classes.get(key, 0) + (1 if now else -1)
    if not indexes.kept_classes[key]:
        del indexes.kept_classes[key]
    indexes.changed_classes[key] = None
    if order.games is None:
        return
    names = indexes.rules.setdefault(order.class_key, {})
    if now:
        names[name] = None
    else:
        del names[name]
        if not names:
            del indexes.rules[order.class_key]
