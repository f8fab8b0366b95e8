"""The executor of ``plan`` items, and the table of planners."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ringraft.training import cmaes, gauntlet, loop, tournament
from ringraft.training.planning import Planner, Reporter

PLANNERS: Final[Mapping[str, Planner]] = {
    "cmaes": cmaes.plan,
    "gauntlet": gauntlet.plan,
    "loop": loop.plan,
    "tournament": tournament.plan,
}

REPORTERS: Final[Mapping[str, Reporter]] = {
    "cmaes": cmaes.report,
    "gauntlet": gauntlet.report,
    "loop": loop.report,
    "tournament": tournament.report,
}
"""For each planner, the function that reports a waiting plan's progress."""
