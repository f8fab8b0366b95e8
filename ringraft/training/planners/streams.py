"""Plans whose games *stream*: their next step adds items while others still run, so that no slot waits for a round.

Such a step waits for all items that have not been counted, in the order in which they were added. It counts them in
that order too. Short games end first, and a side that crashes or is outplayed loses short games. So the games that
have arrived at some moment are no random sample, but the first so many that were asked for are.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from ringraft.training.planners.standing import Stream
from ringraft.training.planners.steps import ConfigPart

ITEMS_PER_SLOT: Final = 2
"""One runs, and one waits for the moment at which the slot is free."""
REFILL_SHARE: Final = 0.75
"""The next step is due when this share of the items is left."""
ADDED_MAX: Final = 250
"""The most items of one step, so that its log entry is quick to apply. The next step follows at once."""
BACKLOG_MAX: Final = 2000
"""So many ended items wait for an earlier one. Further ones push the oldest of them into the count."""
REST_MS_MIN, REST_MS_PER_ITEM = 2000, 100
"""A step that has anything to count is due after this time. Each step lists its items, so larger ones are rarer."""

Trace = Sequence[Sequence[float]]
"""Points for a plot, each with a number of games and the values at that time."""


class Streaming(ConfigPart):
    """The part of a plan's progress by which the controller knows when to take a step."""

    refill_at: int | None = None
    """The step is due with this many unfinished items. None means that it waits for a whole round."""
    slots: int = 0
    """Those for which the items were added."""

    def count_new_items(self, stream: Stream, wanted: int, available: int) -> int:
        """Return how many of the ``available`` items to add, so that ``wanted`` are unfinished. Plan the next step."""
        added = max(0, min(wanted - stream.unfinished, available, ADDED_MAX))
        unfinished = wanted if added == ADDED_MAX < available else stream.unfinished + added
        self.refill_at, self.slots = int(REFILL_SHARE * unfinished), stream.slots
        return added


def to_count(config: Mapping[str, Any], has_ended: Mapping[str, bool]) -> list[str]:
    """Return those of the items that a step waits for whose results it may count now."""
    ended = [work_id for work_id in has_ended if has_ended[work_id]]
    if Streaming.of(config).refill_at is None:
        return ended
    in_order = next((place for place, work_id in enumerate(has_ended) if not has_ended[work_id]), len(ended))
    return ended[: max(in_order, len(ended) - BACKLOG_MAX)]


def is_due(config: Mapping[str, Any], has_ended: Mapping[str, bool], slots: int, age_ms: int) -> bool:
    """Return whether to take a step although some of its items are unfinished."""
    streaming = Streaming.of(config)
    if streaming.refill_at is None:
        return False
    if len(has_ended) - sum(has_ended.values()) <= streaming.refill_at:
        return True
    has_rested = age_ms >= max(REST_MS_MIN, REST_MS_PER_ITEM * len(has_ended))
    return (has_rested and bool(to_count(config, has_ended))) or (age_ms >= REST_MS_MIN and slots > streaming.slots)


def traced(trace: Trace, point: Sequence[float], points_max: int) -> list[list[float]]:
    """Add a point to a trace. If that is too long, it loses the point whose neighbours are closest."""
    points = [*(list(earlier) for earlier in trace if earlier[0] < point[0]), list(point)]
    if len(points) > points_max:
        del points[min(range(1, len(points) - 1), key=lambda place: points[place + 1][0] - points[place - 1][0])]
    return points
