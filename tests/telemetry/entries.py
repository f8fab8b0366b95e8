"""Builds applied log entries for the telemetry tests."""

from ringraft.state.model import Applied, Event


def applied(*types, outcomes=()):
    return Applied(tuple(outcomes), tuple(Event(i, 1, kind, 0, {}) for i, kind in enumerate(types)))
