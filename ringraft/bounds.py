"""The fixed bounds that both the state machine and the requests of the API have. This module imports nothing."""

EVERY_MIN_MS = 1_000
"""A schedule's shortest interval."""
SPAN_MAX_MS = 366 * 86_400_000
"""A schedule's longest interval, and its longest catch-up window."""
