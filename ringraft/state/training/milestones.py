"""A *milestone* is a set of fresh games in which a run's best model plays earlier ones and the fixed agents.

Ratings add up small steps, which overstates the gain wherever Elo does not hold. A milestone measures it directly.

- ``training/planners/milestones.py`` decides when one is due, and who plays how many games.
- This module records the run's last one, from the items that a step adds.
- ``training/ratings/sums.py`` sums their results, and ``training/ratings/gain.py`` answers from them.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from ringraft.payloads.games import MatchConfig
from ringraft.state.legacy import ids
from ringraft.state.model import NewItem, Purpose
from ringraft.state.payloads import sha256_of, unpacked_map
from ringraft.state.training import generations
from ringraft.state.training.records import AncestryRecord, LastMilestone, TrainingTables

MILESTONES_SINCE: Final = 11
MILESTONE_PURPOSES: Final = (Purpose.MILESTONE, Purpose.FINAL)
"""Those of a milestone's items."""


def last_of(tables: TrainingTables, key: str) -> LastMilestone | None:
    """Return the run's last milestone, unless a rollback has gone back behind it."""
    last = generations.ancestry_of(tables, key).milestone
    return None if last is None or generations.is_abandoned(tables, key, last.generation) else last


def playing_model(tables: TrainingTables, key: str) -> bytes | None:
    """Return the model whose milestone has unfinished games."""
    last = generations.ancestry_of(tables, key).milestone
    if last is None:
        return None
    items = map(tables.item, last.work_ids)
    return last.model if any(item is not None and item.end is None for item in items) else None


def last_played_wall_ms(tables: TrainingTables, key: str) -> int:
    """Return when an item of the run's last milestone last ended; 0 if none has, or long ago."""
    last = generations.ancestry_of(tables, key).milestone
    items = map(tables.item, () if last is None else last.work_ids)
    return max((item.end.wall_ms for item in items if item is not None and item.end is not None), default=0)


def with_milestone(tables: TrainingTables, ancestry: AncestryRecord, added: Sequence[NewItem]) -> AncestryRecord | None:
    """Return the run's record with the milestone that a step has added. None if it has added none."""
    matches = [new for new in added if _purpose_of(new) is Purpose.MILESTONE]
    if not matches or tables.version < MILESTONES_SINCE or ancestry.key not in tables.ancestries:
        return None
    model = sha256_of(MatchConfig.of(unpacked_map(matches[0].config)).candidate)
    if model is None:
        return None
    work_ids = tuple(new.work_id for new in added if new.work_id and _purpose_of(new) in MILESTONE_PURPOSES)
    return replace(ancestry, milestone=LastMilestone(generations.head(tables, ancestry.key), model, work_ids))


def _purpose_of(new: NewItem) -> Purpose | None:
    return None if new.origin is None else ids.present_purpose(new.origin.purpose, new.work_id or "")
