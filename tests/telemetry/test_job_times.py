"""The lock-free histogram of job times exposes the same text as the library's histogram."""

from __future__ import annotations

from prometheus_client import CollectorRegistry, Histogram, generate_latest

from ringraft.telemetry.metrics import JOB_BUCKETS_S, _Times


def test_it_is_exposed_like_the_librarys_histogram() -> None:
    ours, theirs = CollectorRegistry(), CollectorRegistry()
    times = _Times("job_seconds", "Help.", JOB_BUCKETS_S, ours)
    reference = Histogram("job_seconds", "Help.", buckets=JOB_BUCKETS_S, registry=theirs)
    assert generate_latest(ours) == generate_latest(theirs)
    for seconds in (0.0, 0.01, 0.011, 1.0, 59.9, 86_400.0, 1e6):
        times.observe(seconds)
        reference.observe(seconds)
    assert generate_latest(ours) == generate_latest(theirs)
