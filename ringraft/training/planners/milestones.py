"""When a milestone (``state.training.milestones``) is due, and who plays how many games in it.

Each is due when the run has grown by half. So the best model of a third of the run ago has played the last one.
Single models scatter around the run's level, so the step since then is played by a few models on each side.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Container, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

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
PAIRS_MAX: Final = 6
"""The most pairs of models in a step. Each costs an item, which has to fetch and load two models."""
PAIR_GAMES_MIN: Final = 10


class Sides(NamedTuple):
    """The models of a milestone's step, newest first. The first opponent is that of the best model."""

    others: Sequence[str]
    """The best models before it that are newer than every opponent, and than the last milestone."""
    opponents: Sequence[str]
    """The best model of a third of the run ago, and those before it apart from the first."""

    @classmethod
    def of(cls, models: Sequence[str], bests: Container[str], first: str, model: str, last_model: str | None) -> Sides:
        earlier = earlier_best(models, bests, first, model)
        start, middle, end = map(models.index, (first, earlier, model))
        after = max(middle, models.index(last_model) if last_model in models else 0)
        others, older = (
            [each for each in reversed(part) if each in bests][: PAIRS_MAX - 1]
            for part in (models[after + 1 : end], models[start + 1 : middle])
        )
        return cls(others, [earlier, *older])


@dataclass(frozen=True, slots=True)
class Schedule:
    """What the leader tells a plan about its run's milestones."""

    first: str
    """The run's first best model."""
    of_best: Sides
    of_newest: Sides
    """Those of the present best model's milestone, and of a new one's."""
    generations: int
    """Those since the last milestone."""
    is_due: bool
    last_model: str | None
    is_first_outclassed: bool = False
    """The first model no longer scores, so it plays no more."""

    @classmethod
    def of(
        cls, models: Sequence[str], bests: Container[str], first: str, best: str, last: tuple[int, str] | None
    ) -> Schedule:
        """``models`` are the run's, oldest first. ``last`` has their number and the best one at the last milestone."""
        last_length, last_model = last or (0, None)
        return cls(
            first=first,
            of_best=Sides.of(models, bests, first, best, last_model),
            of_newest=Sides.of(models, bests, first, models[-1], last_model),
            generations=len(models) - last_length,
            is_due=len(models) >= max(FIRST_GENERATIONS, math.ceil(GROWTH * last_length)),
            last_model=last_model,
        )

    def is_wanted(self, best: str, *, is_last: bool) -> bool:
        """Return whether this model plays a milestone now. A loop's last best model need not wait until one is due."""
        return (self.is_due or is_last) and best not in (self.first, self.last_model)

    def share_games(
        self, best: str, games: int, agents: Sequence[str], seats: int, *, is_new_best: bool
    ) -> dict[tuple[str, str], int]:
        """Return the games by candidate and opponent, in whole rotations. The pairs of ``best`` come first.

        The step gets half, and the first model and the agents get a quarter each.
        """
        quarter = math.ceil(games / 4)
        others, opponents = self.of_newest if is_new_best else self.of_best
        pairs = list(zip(dict.fromkeys((best, *others)), opponents, strict=False))
        pairs = pairs[: max(1, 2 * quarter // max(PAIR_GAMES_MIN, seats))]
        pair_games = math.ceil(2 * quarter / seats) // len(pairs) * seats
        shares = Counter({pairs[0]: pair_games})
        if not self.is_first_outclassed:
            shares[best, self.first] += quarter
        for agent in agents:
            shares[best, agent] = max(quarter // len(agents), min(quarter, AGENT_GAMES_MIN))
        shares.update(dict.fromkeys(pairs[1:], pair_games))
        return {pair: seats * math.ceil(share / seats) for pair, share in shares.items()}


def count_games(generation_size: float, generations: int, at_least: int) -> int:
    """Return the size of a milestone, so many generations after the last one. ``budget`` has the other arguments."""
    return min(GAMES_MAX, max(at_least, round(max(1, GAMES_SHARE * generations) * generation_size)))
