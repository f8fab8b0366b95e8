"""What ``state.training.timings`` says: how long an item should take, and which worker is slower.

Workers are compared by self-play, whose items are alike. Node ids are in lower case.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import islice
from statistics import geometric_mean, median
from typing import Final, NamedTuple

from ringraft.state.legacy import speeds as legacy_speeds
from ringraft.state.matching import WHOLE_GPU
from ringraft.state.records import Grant, Item, Timing, TimingEnd
from ringraft.state.tables import Tables
from ringraft.state.training.datasets import key_of
from ringraft.state.training.games import TRAINING
from ringraft.state.training.timings import SELFPLAY, size_of

SLOWER: Final = 1.5
"""A worker is slower than another if its recent items took this many times as long on average."""
SLOWER_AT_FIRST: Final = 2
TIMINGS_MIN: Final = 4
"""The same while either has fewer timings than this, because equal workers' single timings differ too."""
WARM_UP_MS: Final = 60_000
"""So much of a worker's first item may have gone into compiling, as with JAX."""
WORKERS_SAMPLED: Final = 8
"""So many workers stand for the rest of the fleet."""
HOUR_MS: Final = 3_600_000


def ran_ms(grant: Grant, log_ms: int) -> int:
    return 0 if grant.started_log_ms is None else log_ms - grant.started_log_ms


def timings_of(tables: Tables, node_id: str, kind: int) -> list[Timing]:
    """A worker's newest timings of one kind."""
    record = tables.paces.get(node_id)
    return [] if record is None else [timing for timing in record.runs if timing.kind == kind]


def has_trained(tables: Tables, node_id: str) -> bool:
    record = tables.paces.get(node_id)
    return record is not None and any(timing.work_type == TRAINING for timing in record.runs)


def self_play_of(tables: Tables, node_id: str, variant: str | None = None) -> list[Timing]:
    """A worker's newest timings of self-play, of one variant or of all. The last is the newest."""
    record = tables.paces.get(node_id)
    timings = () if record is None else record.runs
    return [timing for timing in timings if timing.work_type == SELFPLAY and variant in (None, timing.variant)]


def newest_timings(tables: Tables, key: str, work_type: str) -> list[Timing]:
    """Return the timings of the kind that a run's stage completed last."""
    stage = tables.stages.get((key, work_type))
    return [] if stage is None else [timing for timing in stage.runs if timing.kind == stage.runs[-1].kind]


def timings_of_stage(tables: Tables, item: Item) -> Sequence[Timing]:
    """Return the timings of the newest items of this one's stage, of any kind and on any worker."""
    stage = tables.stages.get((key_of(item.spec.new), item.spec.new.work_type))
    return () if stage is None else stage.runs


def predecessors(tables: Tables, item: Item) -> list[Timing]:
    """Return the timings of the newest items like this one, on any worker."""
    kind = size_of(tables, item).kind
    return [timing for timing in timings_of_stage(tables, item) if timing.kind == kind]


def times_ms(tables: Tables, timings: Sequence[Timing], item: Item) -> list[float]:
    """Return this item's time by each finished timing. Fewer games may save nothing, as starts take time."""
    games = size_of(tables, item).games
    return [timing.game_ms * max(games, timing.games) for timing in timings if timing.end is not TimingEnd.STOPPED]


def usual_ms(tables: Tables, item: Item) -> float | None:
    """The median time of the item's predecessors; None if it has none."""
    times = times_ms(tables, predecessors(tables, item), item)
    return median(times) if times else None


def game_ms(timings: Sequence[Timing]) -> float:
    return median(timing.game_ms for timing in timings)


def plays(tables: Tables, node_id: str) -> bool:
    """Whether the node takes self-play, and so can be compared."""
    node = tables.nodes.get(node_id)
    return node is None or node.work_types is None or SELFPLAY in node.work_types


def compare(timings: Sequence[Timing], others: Sequence[Timing]) -> float:
    """How many times as long ``timings`` took as ``others``; 1 unless they are clearly slower.

    With the geometric mean, one item that stalled or was lucky does not hide a difference.
    """
    least = SLOWER if min(len(timings), len(others)) >= TIMINGS_MIN else SLOWER_AT_FIRST
    ratio = _ratio(timings, others)
    return ratio if min(ratio, _ratio(_without_warm_up(timings), others)) >= least else 1


def _ratio(timings: Sequence[Timing], others: Sequence[Timing]) -> float:
    own_ms, others_ms = (geometric_mean(timing.game_ms for timing in side) for side in (timings, others))
    return round(own_ms / others_ms, 6)  # Logarithms leave a ratio such as 2 inexact.


def _without_warm_up(timings: Sequence[Timing]) -> Sequence[Timing]:
    """Leave out the oldest timing, which may be a worker's first. If it is the only one, allow for a warm-up."""
    return timings[1:] or [replace(timings[0], took_ms=max(1, timings[0].took_ms - WARM_UP_MS))]


def slowness(tables: Tables, variant: str, node_id: str, other: str) -> float:
    """How many times as long a worker takes as another; 1 unless it is slower.

    A worker that has finished no games yet counts as just slower than one that has.
    """
    own = self_play_of(tables, node_id, variant)
    others = self_play_of(tables, other, variant)
    if others and not own and plays(tables, node_id):
        return SLOWER
    own_kinds = {timing.kind for timing in own}
    for timing in reversed(others):
        if timing.kind in own_kinds:
            ratio = compare(timings_of(tables, node_id, timing.kind), timings_of(tables, other, timing.kind))
            is_doubtful = 1 < ratio < SLOWER_AT_FIRST
            return 1 if is_doubtful and _are_both_usual(tables, timing.kind, node_id, other) else ratio
    return 1


def _are_both_usual(tables: Tables, kind: int, slower: str, faster: str) -> bool:
    """Whether neither of two workers differs from the rest of the fleet.

    Fifty equal workers make over a thousand pairs, and some of those differ by chance.
    """
    rest = (timings_of(tables, name, kind) for name in tables.paces if name not in (slower, faster))
    usual = [timing for timings in islice(filter(None, rest), WORKERS_SAMPLED) for timing in timings]
    if not usual:
        return False
    is_slower_usual = compare(timings_of(tables, slower, kind), usual) == 1
    return is_slower_usual and compare(usual, timings_of(tables, faster, kind)) == 1


def is_slower(tables: Tables, variant: str, node_id: str, other: str) -> bool:
    return slowness(tables, variant, node_id, other) > 1


def keeps_being_late(tables: Tables, node_id: str) -> bool:
    """Whether the node's last two self-play items were beaten. Once can be chance."""
    timings = sorted(self_play_of(tables, node_id.lower()), key=lambda timing: timing.ended_log_ms)
    if not timings:
        return legacy_speeds.keeps_being_late(tables, node_id)
    return len(timings) > 1 and all(timing.end is not TimingEnd.FINISHED for timing in timings[-2:])


class Rate(NamedTuple):
    kind: int
    games: float


def games_per_dollar(tables: Tables, node_id: str, price_micros: int | None) -> Rate | None:
    """The games that a dollar buys if the node plays only what it played last; None if unknown."""
    timings = self_play_of(tables, node_id)
    if not timings or not price_micros:
        return None
    newest = timings[-1]
    at_once = WHOLE_GPU // newest.share
    per_hour = at_once * HOUR_MS / game_ms(timings_of(tables, node_id, newest.kind))
    return Rate(newest.kind, per_hour / (price_micros / 1e6))


def shown_per_dollar(tables: Tables, node_id: str, price_micros: int | None = None) -> float | None:
    """``games_per_dollar`` for the API, by default at the price that the node has registered."""
    name = node_id.lower()
    if name not in tables.nodes:
        return None
    price_micros = price_micros or tables.nodes[name].price
    rate = games_per_dollar(tables, name, price_micros) or legacy_speeds.games_per_dollar(tables, name, price_micros)
    return None if rate is None else round(rate[-1], 1)
