"""Version 8: whether a free worker would finish a loop's item sooner than its holder (``takeover``).

Two workers that have times of one kind (``speeds``) are compared by those. Any other holder is on *trial*: it keeps
games that it may be about to finish. If it does not finish them, it is *late*, and counts as slow for a while. An
untried worker takes games that have just begun, so that it is measured even if the others have room for all.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Any

from ringraft.state.legacy.speeds import (
    PACES_MAX,
    SLOWEST,
    TRAININGS,
    UNMEASURED,
    kind_of,
    lateness,
    newest_games,
    plays,
    times_of,
    with_time,
)
from ringraft.state.queue.decision import EntryContext, RecordId
from ringraft.state.queue.records import Item
from ringraft.state.training.records import PaceRecord, TrainingTables

SOONER_PERCENT, TRAINER_PERCENT = 110, 150
"""An item moves if its holder still needs more than this part of the other worker's whole time.

A training's move costs a download of the whole window, so chance must not cause one.
"""
GUESSED_TRAINER_PERCENT = 300
"""The same for a holder that has trained, against a worker that has not.

Those are compared by their games, which the holder may have played beside its own training.
"""
FAR_PERCENT = 200
"""A holder this much slower loses an item of unknown length however long it has run."""
OVERDUE_ITEMS = 3
"""A measured holder is late once the other worker could have done this many items in the time that it is overdue."""
TRIAL_FROM_PERCENT, TRIAL_PERCENT = 75, 133
"""A trial lasts this part of the other worker's time. The first is granted only if most of that has passed anyway."""
LATE_ITEMS, LATE_GROWTH, LATE_COUNT_MAX = 20, 4, 5
"""A worker stays late for the time of this many items, and longer each time, so that trials cost less and less."""
SHARED_MS, SHARED_MOVES_MAX = 2000, 3
"""An untried worker takes games that have run for less than this. They must be left some takeovers by faster ones."""
URGENCY = {"selfplay": 0, "evaluation": 1, "training": 2}


class Race:
    """The holder of a variant's items, and another worker that could start them now."""

    def __init__(self, tables: TrainingTables, variant: str, holder: str, other: str) -> None:
        self.held, self.own = held, own = times_of(tables, holder, variant), times_of(tables, other, variant)
        self.is_late, self.late_count = lateness(tables, holder, variant)
        is_other_late = lateness(tables, other, variant)[0]
        self._game_us = 0 if is_other_late else own.get(newest_games(own), 0)
        self._is_other_untried = not is_other_late and not newest_games(own)
        self._is_new = not newest_games(held) and plays(tables, holder)
        self._common = newest_games({kind: unit_us for kind, unit_us in own.items() if kind in held})

    def percent(self, kind: int) -> int | None:
        """The holder's time for such an item as a part of the other's; None if they cannot be compared."""
        kind = kind if kind in self.held and kind in self.own else self._common
        return max(1, 100 * self.held[kind] // self.own[kind]) if kind else None

    def is_far(self, kind: int = UNMEASURED) -> bool:
        """Whether the holder loses an item of unknown length however long it has run."""
        if (percent := self.percent(kind)) is not None:
            return percent >= FAR_PERCENT
        if kind == TRAININGS and kind in self.held:
            return bool(self._game_us) and self.is_late and self.late_count > 1
        return bool(self._game_us) and (self.is_late or self._is_new)

    def is_overdue(self, item: Item, log_ms: int) -> bool:
        """Whether these games make their holder late."""
        kind, units = kind_of(item)
        if kind <= TRAININGS or kind not in self.own:
            return False
        own_us, ran_us = self.own[kind] * units, _ran_us(item, log_ms)
        if (percent := self.percent(kind)) is not None:
            # The item itself may be long, so it is started again only once.
            return not _moves(item) and 100 * ran_us >= (percent + 100 * OVERDUE_ITEMS) * own_us
        if self.is_late or not self._game_us:
            return False
        is_early = not self.late_count and 100 * ran_us < TRIAL_FROM_PERCENT * own_us
        return is_early or 100 * ran_us >= TRIAL_PERCENT * own_us

    def is_lost(self, item: Item, log_ms: int) -> bool:
        """Whether the other worker should take the item over."""
        if self.is_overdue(item, log_ms):
            return True
        kind, units = kind_of(item)
        if (percent := self.percent(kind)) is None:
            is_on_trial = kind > TRAININGS and kind in self.own and not self.is_late
            return not is_on_trial and self.is_far(kind)
        unit_us = self.own.get(kind) or 100 * self.held.get(kind, 0) // percent
        if not unit_us and self.is_far(kind):
            return True
        if kind == TRAININGS:
            least = GUESSED_TRAINER_PERCENT if kind in self.held and kind not in self.own else TRAINER_PERCENT
            return (percent - least) * unit_us > 100 * _ran_us(item, log_ms)
        return (percent - SOONER_PERCENT) * (unit_us or self._game_us) * units > 100 * _ran_us(item, log_ms)

    def is_shared(self, item: Item, log_ms: int, held: int, own: int) -> bool:
        """Whether the other, with ``own`` such items, takes this to be measured: one, or half of a new holder's."""
        if not self._is_other_untried or kind_of(item)[0] <= TRAININGS or _moves(item) >= SHARED_MOVES_MAX:
            return False
        return _ran_us(item, log_ms) < 1000 * SHARED_MS and (held > own + 1 if self._is_new else not own)


def _moves(item: Item) -> int:
    return 0 if item.spec.retries is None else item.spec.retries.takeovers


def _ran_us(item: Item, log_ms: int) -> int:
    started_ms = None if item.grant is None else item.grant.started_log_ms
    return 0 if started_ms is None else 1000 * (log_ms - started_ms)


def outrun(tables: TrainingTables, items: Iterable[Item], node_id: str, log_ms: int) -> Iterator[tuple[int, Item]]:
    """(urgency, item). Trainings go before matches and those before games; then the slowest holder's first."""
    races: dict[str, Race] = {}
    moved, held = Counter[str](), tables.indexes.held_types
    # The index's order differs after a restore.
    for item in sorted(items, key=lambda one: one.spec.seq):
        if (holder := item.holders()[0]) == node_id:
            continue
        work_type, variant = item.spec.shape.type_and_variant
        kind = kind_of(item)[0]
        race = races.get(holder) or races.setdefault(holder, Race(tables, variant, holder, node_id))
        if race.is_lost(item, log_ms):
            yield URGENCY[work_type] * SLOWEST + min(SLOWEST, race.percent(kind) or SLOWEST), item
        elif race.is_shared(item, log_ms, *(held.get((one, work_type), 0) + moved[one] for one in (holder, node_id))):
            moved.update({holder: -1, node_id: 1})
            yield 0, item


def after_takeover(tables: TrainingTables, item: Item, node_id: str, at: EntryContext) -> Mapping[RecordId, Any]:
    """Note what a takeover shows of the holder, which will never complete the item and so be measured."""
    assert item.grant is not None
    holder, variant, (kind, units) = item.holders()[0], item.spec.shape.variant, kind_of(item)
    race, known = Race(tables, variant, holder, node_id), tables.paces.get(holder)
    if known is None and len(tables.paces) >= tables.limits.nodes_max:
        return {}
    record = known or PaceRecord(item.grant.node_id, ())
    if race.is_overdue(item, at.log_ms):
        until_ms = at.log_ms + LATE_ITEMS * LATE_GROWTH**race.late_count * race.own[kind] * units // 1000
        entry = (variant, min(SLOWEST, until_ms), min(LATE_COUNT_MAX, race.late_count + 1))
        late = (*(one for one in record.late if one[0] != variant), entry)[-PACES_MAX:]
        times = tuple(one for one in record.times if one[0] != variant or one[1] == TRAININGS)
        return {("pace", holder): replace(record, times=times, late=late)}
    if kind > TRAININGS and kind in race.own and kind not in race.held and (percent := race.percent(kind)):
        # Otherwise its games per dollar would stay those of an earlier kind.
        return {("pace", holder): with_time(record, variant, kind, max(1, race.own[kind] * percent // 100))}
    return {}
