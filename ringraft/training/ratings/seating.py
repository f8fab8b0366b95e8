"""The part of ``ringraft game check`` that tells whether a match scores evenly when an agent plays itself."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any, Final

from ringraft.payloads.games import MatchResult
from ringraft.state.training.match_counts import COUNTS, distinct_of, read_shared, void_games
from ringraft.training.ratings.statistics import Tally, between_two, is_uneven, wilson
from ringraft.worker.games.check import Play, Seating

GAMES: Final = 400
"""Enough to show most programs that give the candidate 100 Elo."""
ITEM_GAMES_MAX: Final = 100
SECONDS: Final = 30.0
"""No item starts that would end later than this, at the pace of the last one."""


def check_seats(play: Play, players: int, first_games: int) -> Seating | None:
    """Play an agent against itself, and judge its score. Return None if an item fails."""
    tally = _play_itself(play, players, first_games)
    if tally is None:
        return None
    # The interval shows how much the few games of a slow program can tell.
    score = wilson(tally, players=players)
    value, low, high = (between_two(each, players) for each in (score.value, score.low, score.high))
    summary = f"score {value:.2f} ({low:.2f} to {high:.2f}) in {tally.games} games, where 0.5 is even"
    return Seating(summary, is_uneven(tally, players))


def _play_itself(play: Play, players: int, first_games: int) -> Tally | None:
    """Play items of whole rotations, each twice as long as the last."""
    total, asked, games = Tally(), 0, -(-first_games // players) * players
    deadline = time.monotonic() + SECONDS
    while True:
        started = time.monotonic()
        if (result := play(asked, games)) is None:
            return None
        total += _tally_of(result, games)
        asked += games
        ended, following = time.monotonic(), min(2 * games, ITEM_GAMES_MAX - ITEM_GAMES_MAX % players)
        is_late = ended + (ended - started) * following / games > deadline
        if asked >= GAMES or is_late or is_uneven(total, players):
            return total
        games = following


def _tally_of(result: Mapping[str, Any], asked: int) -> Tally:
    wins, draws, losses = (result[name] for name in COUNTS)
    match = MatchResult.of(result)
    shared, void = read_shared(match.shared, draws) or (), void_games(result, match.games, asked)
    return Tally.of(wins, draws, losses, distinct_of(result, match.games), shared, void)
