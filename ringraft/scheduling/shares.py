"""Measures the *length* of items, so that weights divide machine time and not the number of items.

Variants take turns within a work type, and campaigns within a variant. ``apply`` charges each grant length / weight,
and serves whichever is due first. So at equal weights, items of twice the length get half as many grants.

A length is an item's time relative to the mean grant among its competitors, which has ``USUAL_LENGTH`` (1000). Items of
1 and 3 minutes at equal weights are granted 3 to 1. The mean grant takes 1.5 minutes, so the lengths are 667 and 2000.
Together these two get as many grants as two of the usual length, so other work types and unmeasured work lose no turns.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Mapping
from statistics import fmean, harmonic_mean
from typing import Final, NamedTuple

from ringraft.scheduling.speeds import newest_timings
from ringraft.state.commands import SetLengths
from ringraft.state.queue.scheduling.policy import weight_of
from ringraft.state.records import ACTIVE, LENGTH_MAX, USUAL_LENGTH
from ringraft.state.tables import Tables
from ringraft.state.training.datasets import key_of
from ringraft.state.training.timings import STAGES

NOISE: Final = 0.15
"""A length must change by more than this part to justify a log entry."""


class Competitor(NamedTuple):
    """A variant, a campaign or a loop that takes turns with others."""

    item_time: float
    """The machine time of its mean item: the milliseconds that it ran, times the part of the machine that it held."""
    weight: int


def set_lengths(tables: Tables) -> Iterator[SetLengths]:
    """Yield the command that replaces all stored lengths, if one is new, is gone or has changed by over ``NOISE``."""
    lengths = _measure_lengths(tables)
    if lengths.keys() != tables.lengths.keys() or any(
        not math.isclose(length, tables.lengths[key].length, rel_tol=NOISE) for key, length in lengths.items()
    ):
        yield SetLengths(tuple((*key, length) for key, length in sorted(lengths.items())))


def _measure_lengths(tables: Tables) -> dict[tuple[str, str], int]:
    """Return each campaign's length under ``("", its id)``, and each variant's under ``(work type, variant)``."""
    lengths: dict[tuple[str, str], int] = {}
    variants_by_type: dict[str, dict[str, Competitor]] = defaultdict(dict)
    for (work_type, variant), sources in _measure_sources(tables).items():
        # A loop with an end counts for its variant's time, but gets no length: its items wait in the ordinary queue.
        campaigns = {name: source for name, source in sources.items() if name in tables.campaigns}
        lengths |= {("", name): length for name, length in _scale_to_lengths(campaigns)}
        variant_weight = weight_of(tables, "config", variant)
        variants_by_type[work_type][variant] = Competitor(_mean_grant_time(sources), variant_weight)
    for work_type, variants in variants_by_type.items():
        lengths |= {(work_type, variant): length for variant, length in _scale_to_lengths(variants)}
    return lengths


def _measure_sources(tables: Tables) -> dict[tuple[str, str], dict[str, Competitor]]:
    """Return the active campaigns and loops whose items have been timed, by (work type, variant) and then by id."""
    sources: dict[tuple[str, str], dict[str, Competitor]] = defaultdict(dict)

    def add_if_timed(name: str, run_key: str, work_type: str, *, weight: int) -> None:
        if timings := newest_timings(tables, run_key, work_type):
            item_time = fmean(timing.took_ms * timing.share for timing in timings)
            sources[work_type, timings[-1].variant][name] = Competitor(item_time, weight)

    for name, campaign in tables.campaigns.items():
        if campaign.state == ACTIVE:
            add_if_timed(name, key_of(campaign.order), campaign.order.work_type, weight=campaign.order.share)
    for name, loop in tables.loops.items():
        if loop.state == ACTIVE and not loop.is_endless:  # An endless loop is counted above, as its two campaigns.
            for work_type in STAGES:
                add_if_timed(name, loop.key, work_type, weight=1)
    return sources


def _mean_grant_time(competitors: Mapping[str, Competitor]) -> float:
    """Return the time of the mean grant: a harmonic mean, as each gets grants in proportion to weight / item time."""
    item_times = [competitor.item_time for competitor in competitors.values()]
    return harmonic_mean(item_times, weights=[competitor.weight for competitor in competitors.values()])


def _scale_to_lengths(competitors: Mapping[str, Competitor]) -> Iterator[tuple[str, int]]:
    """Yield each competitor's name and length. A single one has the usual length, which needs no record."""
    if len(competitors) < 2:
        return
    mean_time = _mean_grant_time(competitors)
    for name, competitor in competitors.items():
        yield name, min(LENGTH_MAX, max(1, round(USUAL_LENGTH * competitor.item_time / mean_time)))
