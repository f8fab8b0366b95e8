"""When a milestone (``state.training.milestones``) is due, and who plays how many games in it.

Each is due when the run has grown by half. So the best model of a third of the run ago has played the last one.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Container, Sequence
from dataclasses import dataclass
from typing import Final

from ringraft.training.ratings.verdict import earlier_best

FIRST_GENERATIONS: Final = 6
"""Before that, even the first model is a recent ancestor, which a model may beat without any gain."""
GROWTH: Final = 1.5
GAMES_SHARE: Final = 0.04
"""A milestone has this share of the games since the last one, and at least as many as one generation."""
GAMES_MAX: Final = 1600
"""Half of them measure the recent gain to about 25 Elo."""
ITEMS_MAX: Final = 200
"""With small items a milestone has fewer games, so that it fits into a step beside its other items."""
AGENT_GAMES_MIN: Final = 20
"""Each fixed agent gets so many games, unless the first model gets fewer."""


@dataclass(frozen=True, slots=True)
class Schedule:
    """What the leader tells a plan about its run's milestones."""

    first: str
    """The run's first best model."""
    before_best: str
    before_newest: str
    """The best model of a third of the run ago, as an opponent of the present best model and of a new one."""
    generations: int
    """Those since the last milestone."""
    is_due: bool
    last_model: str | None

    @classmethod
    def of(
        cls, models: Sequence[str], bests: Container[str], first: str, best: str, last: tuple[int, str] | None
    ) -> Schedule:
        """``models`` are the run's, oldest first. ``last`` has their number and the best one at the last milestone."""
        last_length, last_model = last or (0, None)
        return cls(
            first=first,
            before_best=earlier_best(models, bests, first, best),
            before_newest=earlier_best(models, bests, first, models[-1]),
            generations=len(models) - last_length,
            is_due=len(models) >= max(FIRST_GENERATIONS, math.ceil(GROWTH * last_length)),
            last_model=last_model,
        )

    def is_wanted(self, best: str, *, is_last: bool) -> bool:
        """Return whether this model plays a milestone now. A loop's last best model need not wait until one is due."""
        return (self.is_due or is_last) and best not in (self.first, self.last_model)

    def share_games(self, games: int, agents: Sequence[str], *, is_new_best: bool) -> Counter[str]:
        """Return the games by opponent: half for the earlier best model, and a quarter for the first and the agents."""
        quarter = math.ceil(games / 4)
        shares = Counter({self.before_newest if is_new_best else self.before_best: 2 * quarter})
        shares[self.first] += quarter
        for agent in agents:
            shares[agent] = max(quarter // len(agents), min(quarter, AGENT_GAMES_MIN))
        return shares


def count_games(generation_size: float, generations: int, at_least: int) -> int:
    """Return the size of a milestone, so many generations after the last one. ``budget`` has the other arguments."""
    return min(GAMES_MAX, max(at_least, round(max(1, GAMES_SHARE * generations) * generation_size)))
