"""Tests the structure of ``bench.claims``'s results, not its timings."""

from __future__ import annotations

from bench.claims import GPUS, measure


def test_measure_reports_positive_times_for_both_queues_and_their_ratio() -> None:
    found = measure(300, 60)
    assert set(found) == {"few", "many", "ratio"}
    assert set(found["ratio"]) == {"p50", "p99", *GPUS}
    assert all(value > 0 for figures in found.values() for value in figures.values())
