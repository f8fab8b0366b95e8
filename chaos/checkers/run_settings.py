"""The settings of a run that the checkers rely on."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class RunSettings:
    """The cluster settings that determine which histories are legal.

    Times are on the test harness's clock: divide a log time by the highest relative rate of a node's clock.
    """

    retention_s: float = 0.0
    """The minimum retention of final items and of the idempotency keys of adds."""
    key_grace_s: float = 0.0
    """The minimum lifetime of a claim's idempotency key, from its grant."""
    workers_reregister: bool = False
    """Whether workers register again, which frees the leases of their previous incarnation."""
    gives_attempts_back: bool = False
    """Whether workers may be taken out of service, or be lost after a checkpoint."""


MOST_PERMISSIVE = RunSettings()
"""The most permissive settings, for a run whose settings are unknown."""
