"""Makes shares of grants into shares of machine time: an item that takes twice as much costs two turns.

Variants take turns within a work type, and campaigns within a variant. Each group's lengths are scaled so that it gets
as many grants in all as without them. So the mix of work types, and the turns of users' other items, stay the same.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Mapping
from statistics import fmean, harmonic_mean
from typing import Final, NamedTuple

from ringraft.scheduling.speeds import newest_runs
from ringraft.state.commands import SetLengths
from ringraft.state.queue.scheduling.policy import WEIGHT_DEFAULT
from ringraft.state.records import ACTIVE, LENGTH_MAX, USUAL_LENGTH
from ringraft.state.tables import Tables
from ringraft.state.training.datasets import key_of
from ringraft.state.training.runs import STAGES

NOISE: Final = 0.15
"""A length must change by more than this part to justify a log entry."""


class Rival(NamedTuple):
    """A variant or a campaign that takes turns with others."""

    item_time: float
    """The mean of its items' times, each multiplied by the part of the machine that it held."""
    weight: int


def set_lengths(tables: Tables) -> Iterator[SetLengths]:
    """Record the lengths of items, if they have changed."""
    wanted = _lengths(tables)
    known = {key: record.length for key, record in tables.lengths.items()}
    if wanted.keys() != known.keys() or not all(math.isclose(wanted[key], known[key], rel_tol=NOISE) for key in known):
        yield SetLengths(tuple((*key, length) for key, length in sorted(wanted.items())))


def _lengths(tables: Tables) -> dict[tuple[str, str], int]:
    lengths: dict[tuple[str, str], int] = {}
    variants_by_type: dict[str, dict[str, Rival]] = defaultdict(dict)
    for (work_type, variant), sources in _sources(tables).items():
        campaigns = {name: rival for name, rival in sources.items() if name in tables.campaigns}
        lengths |= {("", name): length for name, length in _relative(campaigns)}
        record = tables.weights.get(("config", variant)) or tables.factors.get(("config", variant))
        weight = WEIGHT_DEFAULT if record is None else record.weight
        variants_by_type[work_type][variant] = Rival(_time_per_grant(sources), weight)
    for work_type, variants in variants_by_type.items():
        lengths |= {(work_type, variant): length for variant, length in _relative(variants)}
    return lengths


def _sources(tables: Tables) -> dict[tuple[str, str], dict[str, Rival]]:
    """By work type and variant: the active campaigns and loops whose items are measured, by their ids."""
    sources: dict[tuple[str, str], dict[str, Rival]] = defaultdict(dict)

    def add(name: str, key: str, work_type: str, weight: int) -> None:
        if runs := newest_runs(tables, key, work_type):
            item_time = fmean(run.took_ms * run.share for run in runs)
            sources[work_type, runs[-1].variant][name] = Rival(item_time, weight)

    for name, campaign in tables.campaigns.items():
        if campaign.state == ACTIVE:
            add(name, key_of(campaign.order), campaign.order.work_type, campaign.order.share)
    for name, loop in tables.loops.items():
        if loop.state == ACTIVE and not loop.is_endless:
            for work_type in STAGES:
                add(name, loop.key, work_type, 1)
    return sources


def _time_per_grant(rivals: Mapping[str, Rival]) -> float:
    """The mean time of all items, when each rival gets time in proportion to its weight."""
    return harmonic_mean([rival.item_time for rival in rivals.values()], [rival.weight for rival in rivals.values()])


def _relative(rivals: Mapping[str, Rival]) -> Iterator[tuple[str, int]]:
    if len(rivals) < 2:
        return
    usual_time = _time_per_grant(rivals)
    for name, rival in rivals.items():
        yield name, min(LENGTH_MAX, max(1, round(USUAL_LENGTH * rival.item_time / usual_time)))
