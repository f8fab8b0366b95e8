"""Divides the slots between engines of continuous self-play and other work.

An engine never frees its slot by itself, and a stop loses its games in flight. So the fair queue's turns, which assume
that items end, cannot divide these slots. Two rules do:

- A loop's training or match takes one engine's slot. Further matches wait for that slot for as long as a stop would
  cost, and only then take another. Rating games take no other: once they fall behind, the next gate does. Matches
  never take the slot of an engine beside which they fit. The copy of one that seems to hang also takes a slot.
- All other work *competes* by its weights, which give each competitor a fair number of slots. Its *need* is the slots
  that it lacks, plus its debt: what it has lacked over time, in *turns*. A free slot goes to the greatest need. An
  engine gives its slot up when another need exceeds its own by ``MOVE_AT``. So a whole slot too many moves at once,
  and the odd slot moves once a turn.

An item that needs the GPUs of several engines takes the first slot by these rules. That reserves the worker for it, and
the other engines there follow. A job of unknown length can block that worker. After one warm-up, another then does so.

The debts and the moves in progress are only the leader's memory. A new leader may move one slot too many or too few.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from itertools import islice
from statistics import fmean
from typing import Final, NamedTuple

from ringraft.scheduling import copies
from ringraft.state.commands import Claim
from ringraft.state.matching import need_of
from ringraft.state.model import OPTIONAL_MATCHES
from ringraft.state.queue.decide.claim import spare_of
from ringraft.state.queue.scheduling.policy import (
    WEIGHT_DEFAULT,
    FreeCapacity,
    has_room,
    offered_classes,
    share_of,
    weight_of,
)
from ringraft.state.queue.scheduling.reservations import may_reserve, reserved_workers
from ringraft.state.records import ClassKey, Item, ShapeKey, class_of_shape
from ringraft.state.tables import Tables
from ringraft.state.training import campaign_workers, campaigns
from ringraft.state.training.continuous import is_continuous, is_report, plays_continuously
from ringraft.state.training.datasets import key_of

TURN_WARM_UPS: Final = 30
"""A turn lasts this many warm-ups of an engine, so that taking turns costs about 3% of the odd slot."""
MOVE_AT: Final = 1.5
"""A move changes the difference of two needs by 2. After a move at less than 1, the slot would move straight back."""
QUEUE_LOOKED_AT_MAX: Final = 256
FORGOTTEN_MS: Final = 3_600_000
"""A competitor without work keeps its debt this long."""
CLAIM_MS_MAX: Final = 30_000
"""A worker that has not claimed this long after its engine's exit is not going to."""
APPLY_MS_MAX: Final = 3000
"""A claim is advised before it is applied. For this long, the work that it will start still looks unserved."""
MATCH: Final = "evaluation"

WorkTypes = tuple[str, ...] | None


class Taker(NamedTuple):
    """A campaign, or without a name the queued items of a class."""

    key: ClassKey
    campaign: str = ""
    label: str = ""


@dataclass(slots=True)
class _Competitor:
    taker: Taker
    share: int
    priority: int | None
    """That of a campaign. Only a class's campaigns with the highest one have a weight."""
    wanted: float
    """The further slots that it could use."""
    shapes: list[ShapeKey] = field(default_factory=list)
    held: int = 0
    fair: float = 0.0


@dataclass(slots=True)
class _Move:
    """A slot whose engine has been told to stop. It lasts until the engine has exited and its worker has claimed."""

    token: int
    node_id: str
    taker: Taker
    exited_log_ms: int | None = None
    has_claimed: bool = False


class _Room(NamedTuple):
    """What an engine's worker has free: once the engines that stop are gone, this one too, or all of them."""

    node_id: str
    work_types: WorkTypes
    after_moves: FreeCapacity
    without_this: FreeCapacity
    without_all: FreeCapacity
    served: set[ClassKey]
    """The classes for which its engines are stopping."""
    reserved: ShapeKey | None
    """The large item that it makes room for (``state.queue.scheduling.reservations``)."""
    elsewhere: set[ClassKey]
    """The classes for which other workers do."""


_Name = tuple[ClassKey, str]


class Slots:
    """The leader's memory of debts and moves."""

    def __init__(self) -> None:
        self._moves: dict[str, _Move] = {}
        """By the id of the engine's item."""
        self._claimed: dict[ClassKey, int] = {}
        """When a worker last claimed for a moved slot of each class, while that claim may not be applied yet."""
        self._debts: dict[_Name, tuple[float, int]] = {}
        """Each competitor's debt, from -1 to 1, and the log time at which it last competed."""
        self._newcomers: set[_Name] = set()
        """The competitors that have not had a slot yet. They get one at once, as if a whole turn were owed to them."""
        self._warm_ups_ms: dict[_Name, int] = {}
        self._updated_log_ms = 0

    def note_move(self, item: Item, taker: Taker) -> None:
        assert item.grant is not None
        self._moves[item.spec.id] = _Move(item.grant.token, item.grant.node_id.lower(), taker)

    def taker_of(self, tables: Tables, item: Item, warm_up_ms: int, worker_slots: int, log_ms: int) -> Taker | None:
        """Return the work that should get the slot of a running engine, or None."""
        assert item.grant is not None
        self._update_moves(tables, log_ms)
        if item.spec.id in self._moves:
            return self._moves[item.spec.id].taker
        room = self._room(tables, item, log_ms - warm_up_ms)
        if (shape := room.reserved) is not None and not room.after_moves.fits(shape) and room.without_all.fits(shape):
            # Another engine that would only take this one's place must compete for it.
            if not (plays_continuously(tables, shape.work_type, shape.variant) and room.without_this.fits(shape)):
                return _queue_of(class_of_shape(shape))
        for shape in _urgent_for(tables, room):
            if _fits_beside(tables, shape, item, room.node_id, worker_slots):
                continue
            if not self._can_wait(tables, shape, room.node_id, warm_up_ms, log_ms):
                return _queue_of(class_of_shape(shape))
        for hung in copies.hung_without_copy(tables, log_ms):
            shape, key = hung.spec.shape, class_of_shape(hung.spec.shape)
            is_served = key in self._claimed or (key in room.served and room.after_moves.fits(shape))
            if not is_served and room.without_all.fits(shape) and copies.worker_to_clear(tables, hung) == room.node_id:
                return Taker(key, label=f"a copy of {hung.spec.work_id}, which seems to hang")

        own = _name_of(tables, item)
        self._warm_ups_ms[own] = warm_up_ms
        competitors = self._compete(tables, log_ms)
        needs = self._needs(competitors)
        able = {*_able(tables, competitors, room.work_types, room.without_this)}
        able.update(
            name
            for name in _able(tables, competitors, room.work_types, room.without_all)
            if name[0] not in room.elsewhere
        )
        # A round of queued items ends by itself, so its own variant's matches can wait for that.
        others = {name for name in able - {own} if own[1] or name[0].variant != own[0].variant or name[1]}
        neediest = max(others, key=lambda name: (needs[name], name), default=None)
        if neediest is None or own not in needs or needs[neediest] - needs[own] <= MOVE_AT:
            return None
        return competitors[neediest].taker

    def advise(self, tables: Tables, claim: Claim, log_ms: int) -> Claim:
        """Return the claim that starts an engine only for the competitor with the greatest need."""
        if not any(game.is_continuous for game in tables.games.values()):
            return claim
        self._update_moves(tables, log_ms)
        competitors = self._compete(tables, log_ms, claim.node_id.lower())
        unclaimed = [move for move in self._moves_on(claim.node_id.lower()).values() if not move.has_claimed]
        for move in sorted(unclaimed, key=lambda move: move.exited_log_ms is None)[:1]:
            move.has_claimed = True
            self._claimed[move.taker.key] = log_ms
            claim = replace(claim, stopped_for=tuple(move.taker.key))
        able = list(_able(tables, competitors, claim.work_types, spare_of(tables, claim)))
        engines = [(key, name) for key, name in able if plays_continuously(tables, key.work_type, key.variant)]
        if len(able) < 2 or not engines:
            return claim
        needs = self._needs(competitors)
        neediest = max(able, key=lambda name: (needs[name], name))
        passed_over = [name for name in engines if name != neediest]
        # The queue also has the reports of machines that have vanished.
        queues = {key.variant for key, name in passed_over if not name or key.variant != neediest[0].variant}
        return replace(
            claim,
            max_items=1,
            skipped_campaigns=tuple(sorted(name for _, name in passed_over if name)),
            skipped_variants=tuple(sorted(queues - ({neediest[0].variant} if not neediest[1] else set()))),
        )

    def _room(self, tables: Tables, item: Item, overdue_log_ms: int) -> _Room:
        """A reservation from before ``overdue_log_ms`` counts only while no job blocks its worker."""
        assert item.grant is not None
        node_id = item.grant.node_id.lower()
        node, moves = tables.nodes.get(node_id), self._moves_on(node_id)
        stopping = [tables.items[work_id] for work_id, move in moves.items() if move.exited_log_ms is None]
        engines = [one for one in _running_on(tables, node_id) if is_continuous(tables, one)]
        reserved = reserved_workers(tables)

        def should_move(other_id: str, shape: ShapeKey) -> bool:
            record = tables.reservations.get(other_id)
            is_overdue = record is not None and record.since_log_ms < overdue_log_ms
            return is_overdue and is_blocked_by_jobs(tables, other_id, shape) and may_reserve(tables, shape, node_id)

        return _Room(
            node_id,
            None if node is None else node.work_types,
            _spare_without(tables, node_id, stopping),
            _spare_without(tables, node_id, [*stopping, item]),
            _spare_without(tables, node_id, engines),
            served={move.taker.key for move in moves.values()},
            reserved=reserved.pop(node_id, None),
            elsewhere={class_of_shape(shape) for other, shape in reserved.items() if not should_move(other, shape)},
        )

    def _update_moves(self, tables: Tables, log_ms: int) -> None:
        self._claimed = {key: since_ms for key, since_ms in self._claimed.items() if log_ms - since_ms < APPLY_MS_MAX}
        for work_id, move in list(self._moves.items()):
            item = tables.items.get(work_id)
            grant = item.grant if item is not None and item.is_leased and not item.has_exited else None
            if move.exited_log_ms is None and (grant is None or grant.token != move.token):
                move.exited_log_ms = log_ms
            if move.exited_log_ms is not None and (move.has_claimed or log_ms - move.exited_log_ms > CLAIM_MS_MAX):
                del self._moves[work_id]

    def _moves_on(self, node_id: str | None) -> dict[str, _Move]:
        return {work_id: move for work_id, move in self._moves.items() if move.node_id == node_id}

    def _can_wait(self, tables: Tables, shape: ShapeKey, node_id: str, warm_up_ms: int, log_ms: int) -> bool:
        """Return whether urgent work is about to get a slot on another worker, or that of a running match."""
        key = class_of_shape(shape)
        if any(move.taker.key == key and move.node_id != node_id for move in self._moves.values()):
            return True
        if key in self._claimed:
            return True
        if shape.work_type != MATCH or not any(class_of_shape(one.spec.shape) == key for one in _running(tables)):
            return False
        wall_ms = tables.wall_ms + log_ms - tables.log_ms
        awaited = (item for item in _ready(tables, shape) if not _is_optional(item))
        return all(wall_ms - item.spec.created_wall_ms < warm_up_ms for item in awaited)

    def _compete(self, tables: Tables, log_ms: int, claimer: str | None = None) -> dict[_Name, _Competitor]:
        """Return the competitors with their slots as they will be after the moves, and bring the debts up to date.

        A ``claimer`` has a free slot. That may be one of its moves, whose end the cluster has not heard of yet.
        """
        free_slots = 0 if claimer is None else max(1, len(self._moves_on(claimer)))
        competitors = {(one.taker.key, one.taker.campaign): one for one in _waiting(tables)}
        for item in _in_slots_of_engines(tables):
            if item.spec.id not in self._moves and (holding := competitors.get(_name_of(tables, item))) is not None:
                holding.held += 1
        for move in self._moves.values():
            if move.node_id != claimer and (taking := competitors.get(move.taker[:2])) is not None:
                taking.held, taking.wanted = taking.held + 1, max(0, taking.wanted - 1)
        _divide(tables, list(competitors.values()), free_slots + sum(one.held for one in competitors.values()))

        self._warm_ups_ms = {name: ms for name, ms in self._warm_ups_ms.items() if name in competitors}
        turn_ms = TURN_WARM_UPS * max(self._warm_ups_ms.values(), default=0)
        turns = min(1, (log_ms - self._updated_log_ms) / turn_ms) if turn_ms else 0
        self._debts = {name: debt for name, debt in self._debts.items() if log_ms - debt[1] < FORGOTTEN_MS}
        self._newcomers.intersection_update(self._debts)
        total_held = sum(one.held for one in competitors.values())
        debts = {}
        for name, one in competitors.items():
            debt, seen_log_ms = self._debts.get(name, (0.0, -1))
            if one.held:
                self._newcomers.discard(name)
            elif name not in self._debts:
                self._newcomers.add(name)
            if seen_log_ms == self._updated_log_ms:
                debt += turns * (one.fair * total_held / max(1, total_held + free_slots) - one.held)
            debts[name] = debt
        mean = fmean(debts.values()) if debts else 0  # Only differences count, and the bounds should cut them last.
        self._debts |= {name: (max(-1.0, min(1.0, debt - mean)), log_ms) for name, debt in debts.items()}
        self._updated_log_ms = log_ms
        return competitors

    def _needs(self, competitors: dict[_Name, _Competitor]) -> dict[_Name, float]:
        debts = {name: self._debts[name][0] + (name in self._newcomers) for name in competitors}
        return {name: one.fair - one.held + debts[name] for name, one in competitors.items()}


def _urgent_for(tables: Tables, room: _Room) -> Iterator[ShapeKey]:
    """Yield the urgent work that could start on the engine's worker after a stop."""
    for shape in campaign_workers.urgent_shapes(tables, room.work_types, room.node_id):
        key = class_of_shape(shape)
        if key in room.served and room.after_moves.fits(shape):
            continue
        spare = room.without_this if key in room.elsewhere else room.without_all
        if campaign_workers.is_for_worker(tables, shape, spare):
            yield shape
        elif key not in room.served and _awaits_any_claim(tables, shape):
            yield shape


def _awaits_any_claim(tables: Tables, shape: ShapeKey) -> bool:
    """Return whether a due training has a trainer that will not claim. Only as an item can it be freed for others."""
    if shape.target_node is None or shape in tables.indexes.shapes:
        return False
    return is_blocked_by_jobs(tables, shape.target_node.lower(), shape)


def is_blocked_by_jobs(tables: Tables, node_id: str, shape: ShapeKey) -> bool:
    """Return whether a worker would lack room even without its games, matches and trainings."""
    of_variants = [item for item in _running_on(tables, node_id) if item.spec.new.class_key]
    return not _spare_without(tables, node_id, of_variants).has_resources(shape)


def _fits_beside(tables: Tables, shape: ShapeKey, engine: Item, node_id: str, slots: int) -> bool:
    """Return whether a match fits into room that the worker has only for matches, because no engine could use it."""
    if shape.work_type != MATCH:
        return False
    running = _running_on(tables, node_id)
    matches = [one for one in running if one.spec.new.work_type == MATCH]
    spare = _spare_without(tables, node_id, matches)
    return slots > len(running) - len(matches) and spare.fits(shape) and not spare.fits(engine.spec.shape)


def _spare_without(tables: Tables, node_id: str, items: list[Item]) -> FreeCapacity:
    node = tables.nodes.get(node_id)
    spare = FreeCapacity(tables, node_id, b"" if node is None else node.capabilities)
    for item in items:
        spare.give_back(item)
    return spare


def _is_optional(match: Item) -> bool:
    origin = match.spec.new.origin
    return origin is not None and origin.purpose in OPTIONAL_MATCHES


def _ready(tables: Tables, shape: ShapeKey) -> Iterator[Item]:
    queued = tables.indexes.shapes.get(shape)
    return (tables.items[work_id] for _, work_id in islice(queued.ready if queued else (), QUEUE_LOOKED_AT_MAX))


def _queue_of(key: ClassKey) -> Taker:
    return Taker(key, label=f"{key.work_type} of {key.variant}" if key.variant else f"{key.work_type} items")


def _name_of(tables: Tables, item: Item) -> _Name:
    source = item.spec.campaign
    return class_of_shape(item.spec.shape), "" if source is None else source.name


def _running(tables: Tables) -> Iterator[Item]:
    for node_id in tables.indexes.leases:
        yield from _running_on(tables, node_id)


def _in_slots_of_engines(tables: Tables) -> Iterator[Item]:
    """Yield the running items, but not those without a GPU that leave no GPU of their worker idle."""
    running = list(_running(tables))
    engines = {item.spec.shape for item in running if is_continuous(tables, item)}
    need_gpus = bool(engines) and all(_has_gpu(tables.requirements_of(shape)) for shape in engines)
    for item in running:
        assert item.grant is not None
        if need_gpus and not _has_gpu(item.spec.new.requirements):
            spare = _spare_without(tables, item.grant.node_id.lower(), [item])
            if not any(spare.refuses(shape) is None and spare.has_resources(shape) for shape in engines):
                continue
        yield item


def _has_gpu(requirements: bytes) -> bool:
    need = need_of(requirements)
    return bool(need.gpus or need.fraction)


def _running_on(tables: Tables, node_id: str) -> list[Item]:
    leased = (tables.items[work_id] for work_id in tables.indexes.leases.get(node_id, ()))
    return [item for item in leased if not item.has_exited]


def _waiting(tables: Tables) -> Iterator[_Competitor]:
    """Yield the campaigns and the classes that have work, or an engine. Urgent work does not compete."""
    urgent = {class_of_shape(shape) for shape in campaign_workers.urgent_shapes(tables, None, None)}
    productive = {campaign.name for campaign in campaigns.productive_campaigns(tables)}
    for name, campaign in tables.campaigns.items():
        order, key = campaign.order, campaigns.class_of(campaign.order)
        has_engine = plays_continuously(tables, order.work_type, order.class_key) and tables.tallies[name].open
        if key not in urgent and (name in productive or has_engine):
            wanted = 0 if name not in productive else 1 if order.is_training else float("inf")
            label = f"{order.work_type} of {key_of(order) or campaign.campaign_id}"
            shapes = [campaigns.shape_of(tables, order)]
            yield _Competitor(Taker(key, name, label), order.share, order.priority, wanted, shapes)
    for key, of_class in offered_classes(tables, None):
        counts = {shape.key: len(shape.ready) * max(1, shape.key.gang_size) for shape in of_class.shapes.values()}
        if plays_continuously(tables, key.work_type, key.variant):
            counts = {shape: sum(not is_report(tables, item) for item in _ready(tables, shape)) for shape in counts}
        if key not in urgent and (shapes := [shape for shape, count in counts.items() if count]):
            yield _Competitor(_queue_of(key), WEIGHT_DEFAULT, None, sum(counts.values()), shapes)


def _able(
    tables: Tables, competitors: dict[_Name, _Competitor], work_types: WorkTypes, spare: FreeCapacity
) -> Iterator[_Name]:
    """Yield the competitors that would use this worker's free capacity."""
    usable = {campaign.name for campaign in campaign_workers.campaigns_for_worker(tables, work_types, spare)}
    for (key, campaign), one in competitors.items():
        if not one.wanted or (work_types is not None and key.work_type not in work_types):
            continue
        if campaign:
            is_able = campaign in usable
        else:
            is_able = has_room(tables, spare.node_id, key.work_type) and any(
                spare.refuses(shape) is None and spare.fits(shape) for shape in one.shapes
            )
        if is_able:
            yield key, campaign


def _divide(tables: Tables, competitors: list[_Competitor], slots: float) -> None:
    """Set each competitor's fair number of slots. What one cannot use goes to the others."""
    while competitors:
        weights = list(_weights(tables, competitors))
        for one, weight in zip(competitors, weights, strict=True):
            one.fair = min(slots * weight, one.held + one.wanted)
        full = [one for one in competitors if one.fair >= one.held + one.wanted]
        if not full:
            return
        slots -= sum(one.fair for one in full)
        competitors = [one for one in competitors if one.fair < one.held + one.wanted]


def _weights(tables: Tables, competitors: list[_Competitor]) -> Iterable[float]:
    """Yield each one's part of the whole: submitters divide it, then each one's classes, then each class's sources."""
    classes = {one.taker.key for one in competitors}
    of_class = {
        key: weight_of(tables, "type", key.work_type) * weight_of(tables, "config", key.variant) for key in classes
    }
    of_submitter = {key.submitter: share_of(tables, key.submitter, "weight") or WEIGHT_DEFAULT for key in classes}
    class_sums, share_sums, top_priorities = Counter[str](), Counter[ClassKey](), Counter[ClassKey]()
    for key in classes:
        class_sums[key.submitter] += of_class[key]
    for one in competitors:
        top_priorities[one.taker.key] = max(top_priorities[one.taker.key], one.priority or 0)
    shares = [one.share if one.priority in (None, top_priorities[one.taker.key]) else 0 for one in competitors]
    for one, share in zip(competitors, shares, strict=True):
        share_sums[one.taker.key] += share
    for one, share in zip(competitors, shares, strict=True):
        key = one.taker.key
        submitter_part = of_submitter[key.submitter] / sum(of_submitter.values())
        yield submitter_part * of_class[key] / class_sums[key.submitter] * share / share_sums[key]
