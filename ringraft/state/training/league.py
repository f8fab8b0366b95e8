"""Draws the opponents of a loop's items from its league, and sums the loop's games against each opponent.

``training/controller/league.py`` explains the league as a whole.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Mapping, Sequence
from itertools import accumulate
from math import lcm
from typing import Any, Final

from ringraft.payloads.games import MatchResult, ModelConfig
from ringraft.state.model import Purpose, WorkState
from ringraft.state.payloads import unpacked_map
from ringraft.state.queue.records import Item
from ringraft.state.training import generations, loops
from ringraft.state.training.match_counts import COUNTS, SHARERS, read_shared
from ringraft.state.training.records import League, LeagueMember, MemberKind, Rivalry, Score, TrainingTables

LEAGUES_SINCE: Final = 10
FAULTS_SINCE: Final = 11
TRAINING_GAMES_SINCE: Final = 16
"""From this version on, the results that self-play and trainings report count too."""
LEAGUE_OPPONENT: Final = "league_opponent"
"""The name of self-play's opponent among the inputs that a program did not open. ``opponent`` is that of a match."""
POINT: Final = lcm(*SHARERS)
"""A win. Any number of seats can share it without a remainder."""
RECENT_GAMES: Final = 32
"""A member's score is that of the newest generations which together have played it this often."""
RIVALRIES_MAX: Final = 96
"""The opponents whose scores a loop keeps: twice the largest league."""
GAMES_MAX: Final = 1_000_000
"""A result with more games is ignored."""
_SPREAD: Final = 1 << 32
_GOLDEN_STEP: Final = 0x9E3779B9
"""``_SPREAD`` divided by the golden ratio."""


def spread(number: int) -> int:
    """Map a number into ``range(_SPREAD)``, so that any consecutive numbers cover that range about evenly."""
    return number * _GOLDEN_STEP % _SPREAD


def with_opponent(
    tables: TrainingTables, key: str, league: League, config: Mapping[str, Any], turn: int
) -> dict[str, Any]:
    """Return an item's config with its ``opponent``. Consecutive turns give each member its share of the items.

    The best model is the item's own ``model``, so an item without one may get no opponent either.
    """
    members = [member for member in league.members if not _is_abandoned(tables, key, member)]
    bounds = list(accumulate(member.weight for member in members))
    opponent = ModelConfig.of(config).model
    if bounds and bounds[-1]:
        drawn = members[bisect_right(bounds, spread(turn) * bounds[-1] // _SPREAD)]
        if drawn.kind is not MemberKind.BEST:
            opponent = drawn.agent
    return dict(config) if opponent is None else {**config, **ModelConfig.fields(opponent=opponent)}


def _is_abandoned(tables: TrainingTables, key: str, member: LeagueMember) -> bool:
    """A claim may come between a rollback and the controller's next league."""
    is_own = member.kind is MemberKind.EARLIER and member.run == key
    return is_own and generations.is_abandoned(tables, key, member.generation)


def has_failed_against_member(tables: TrainingTables, item: Item) -> bool:
    """Return whether a loop's self-play or training has started and failed against another model or a fixed agent."""
    if tables.version < FAULTS_SINCE or item.state is not WorkState.FAILED or loops.could_not_start(item):
        return False
    if loops.purpose_of(item) not in (Purpose.PLAY, Purpose.TRAIN):
        return False
    config = ModelConfig.of(unpacked_map(item.spec.new.config))
    is_member = isinstance(config.opponent, str) and config.opponent != config.model
    return is_member and loops.loop_id_of(tables, item) in tables.leagues


def rival_name(member: LeagueMember) -> str:
    """Return the name of a member's scores. A run's outlast its models, which may change faster than matches end."""
    return member.run if member.kind is MemberKind.RUN else member.agent


def score_of(result: Mapping[str, Any], generation: int, players: int) -> Score | None:
    """Return the model's score in an item's result, which is untrusted. None if it has no valid games."""
    counts: list[Any] = [result.get(name) for name in COUNTS]
    if not all(type(count) is int and count >= 0 for count in counts) or not 0 < sum(counts) <= GAMES_MAX:
        return None
    wins, draws, _ = counts
    shared = read_shared(MatchResult.of(result).shared, draws, players) or ()
    points = wins * POINT + (draws - sum(shared)) * POINT // players
    points += sum(count * POINT // seats for seats, count in zip(SHARERS, shared, strict=False))
    return Score(generation, points, sum(counts))


def with_score(rivalries: Sequence[Rivalry], opponent: str, added: Score) -> tuple[Rivalry, ...]:
    """Add an item's games to the sums. The order in which the items end makes no difference."""
    by_opponent = {rivalry.opponent: rivalry for rivalry in rivalries}
    scores = {score.generation: score for score in by_opponent[opponent].scores} if opponent in by_opponent else {}
    if (before := scores.get(added.generation)) is not None:
        added = Score(added.generation, before.points + added.points, before.games + added.games)
    scores[added.generation] = added
    recent: list[Score] = []
    for generation in sorted(scores, reverse=True):
        if sum(score.games for score in recent) < RECENT_GAMES:
            recent.append(scores[generation])
    by_opponent[opponent] = Rivalry(opponent, tuple(recent))
    oldest_first = sorted(by_opponent.values(), key=lambda rivalry: (rivalry.scores[0].generation, rivalry.opponent))
    return tuple(oldest_first[-RIVALRIES_MAX:])
