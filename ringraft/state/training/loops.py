"""Reads training loops: which loop an item belongs to, and the names of a loop's items and campaigns.

The id of each of a loop's items and campaigns starts with the loop's id and a dot.
"""

from __future__ import annotations

import re

from ringraft.state.queue.records import Item
from ringraft.state.training import generations
from ringraft.state.training.records import CampaignOrder, LoopRecord, TrainingTables

LOOPS_SINCE = 7
"""The command version that introduced ``LoopRecord``."""
HELD_WALL_MS = 253_370_764_800_000
"""The start of the year 9999. The pending items of a paused loop wait until then, or until the loop is resumed."""
_STEP_ID = re.compile(r"[^.]+(\.\d+)?\Z")
_GENERATION = re.compile(r"loop-[^.]+\.g(\d{1,9})\.")


def loop_id_of(work_id: str) -> str:
    return work_id.partition(".")[0]


def loop_of(tables: TrainingTables, item: Item) -> LoopRecord | None:
    return tables.loops.get(loop_id_of(item.spec.id))


def is_step(item: Item) -> bool:
    """Whether the item is named like one of the planner's steps, which drive a loop with an end."""
    return item.spec.new.work_type == "plan" and _STEP_ID.match(item.spec.id) is not None


def generation_of(work_id: str) -> int | None:
    """The generation in the id of a loop's item, such as 4 for ``loop-3f9c.g4.train.0``."""
    found = _GENERATION.match(work_id)
    return int(found[1]) if found else None


def campaign_id(order: CampaignOrder) -> str:
    """The id of an endless loop's campaign."""
    return f"{order.loop}.{_part(order)}"


def next_generation(tables: TrainingTables, loop: LoopRecord) -> int:
    """The generation of an endless loop's next model. Others may have added models since its last."""
    return max(loop.trained, generations.newest(tables, loop.key)) + 1


def item_id(tables: TrainingTables, loop: LoopRecord, order: CampaignOrder, number: int) -> str:
    """The id of an item of an endless loop's campaign. It names the generation that is trained next."""
    return f"{loop.loop_id}.g{next_generation(tables, loop)}.{_part(order)}.{number}"


def gate_id(loop: LoopRecord, generation: int) -> str:
    """The id of the gauntlet that judges a model of an endless loop."""
    return f"{loop.loop_id}.g{generation}.gate"


def _part(order: CampaignOrder) -> str:
    return "play" if order.games is None else "train"
