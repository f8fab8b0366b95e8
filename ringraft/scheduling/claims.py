"""What the leader does with a worker's claim: what it adds to it, and when it wakes one that waits."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import islice
from typing import Final

from ringraft.scheduling import copies, speeds
from ringraft.state.commands import Claim
from ringraft.state.queue.scheduling.policy import places_by_worker
from ringraft.state.records import ACTIVE, EndlessOrder, LoopRecord, is_of_loop
from ringraft.state.tables import Tables
from ringraft.state.training.campaigns import awaits_first_model, shape_of
from ringraft.state.training.datasets import key_of
from ringraft.state.training.games import game_of
from ringraft.state.training.timings import SELFPLAY

SMALLEST_PART: Final = 0.25
"""A slower worker's items have at least this part of the usual games, because small batches waste a GPU."""
RECHECK_MS_MIN: Final = 50
RECHECK_MS_MAX: Final = 10_000
IDLE_RECHECK_MS: Final = 2000
"""The bounds of the time between a waiting claim's looks for a copy, and that time while no loop has items."""


def advise(tables: Tables, claim: Claim, log_ms: int) -> Claim:
    """The claim with the copies that would be worth running on its worker, and the sizes of its items."""
    items = copies.choose(tables, claim, log_ms)
    leases = tuple((item.spec.id, item.grant.token) for item in items if item.grant is not None)
    return replace(claim, copies=claim.copies + leases, item_games=tuple(_smaller_items(tables, claim.node_id.lower())))


def _smaller_items(tables: Tables, worker: str) -> Iterator[tuple[str, int]]:
    """For each endless loop in which the worker is slower: the games that it plays in the time of a usual item.

    An engine that plays in batches gets full items, because smaller ones would make it slower still. Only the games
    before the first model are divided between all places, because nothing else could run meanwhile.
    """
    for loop_id, loop in tables.loops.items():
        if loop.state != ACTIVE or loop.order is None or not loop.order.play.item_units:
            continue
        if awaits_first_model(tables, loop) and (games := _first_item_games(tables, loop, loop.order)):
            yield loop_id, games
        usual = speeds.newest_timings(tables, loop.key, SELFPLAY)
        own = speeds.timings_of(tables, worker, usual[-1].kind) if usual else []
        if own and min(timing.game_ms for timing in own) >= speeds.SLOWER * speeds.game_ms(usual):
            game = game_of(tables, SELFPLAY, loop.class_key)
            if game is not None and (game.is_continuous or game.declaration.plays_in_batches("selfplay")):
                continue
            part = max(SMALLEST_PART, speeds.game_ms(usual) / speeds.game_ms(own))
            yield loop_id, max(1, int(part * loop.order.play.item_units))


def _first_item_games(tables: Tables, loop: LoopRecord, order: EndlessOrder) -> int | None:
    """Return an equal part of the first training's games, and at least one batch. None leaves the size as it is."""
    game, games = game_of(tables, SELFPLAY, loop.class_key), order.train.games or 0
    if game is None or game.is_continuous or not game.declaration.plays_in_batches("selfplay"):
        return None
    batch, full_games = game.declaration.parallel_games["selfplay"], game.declaration.item_games["selfplay"]
    if order.play.item_units != full_games:
        return None  # The user has chosen it.
    places = sum(islice(places_by_worker(tables, shape_of(tables, order.play)), math.ceil(games / batch)))
    part = max(batch, math.ceil(games / max(1, places)))
    return part if part < full_games else None


def fastest_first(tables: Tables, work_id: str) -> Callable[[Claim], float] | None:
    """A sort key for the claims that wait for a loop's item; None for any other item."""
    item = tables.item(work_id) if tables.stages else None
    if item is None or not is_of_loop(item.spec):
        return None
    usual = speeds.newest_timings(tables, key_of(item.spec.new), SELFPLAY)

    def game_ms(claim: Claim) -> float:
        worker = claim.node_id.lower()
        if not speeds.plays(tables, worker):
            return 0  # It is there for trainings or matches.
        own = speeds.timings_of(tables, worker, usual[-1].kind)
        return speeds.game_ms(own) if own else math.inf

    return game_ms if usual else None


def recheck_ms(tables: Tables, waiting_claims: int) -> int | None:
    """How often a waiting claim looks for a copy; None if it need not.

    A look reads every lease of a loop. All claims together read about one a millisecond.
    """
    if not tables.indexes.loop_items:
        return IDLE_RECHECK_MS if tables.games or tables.stages else None
    leases = sum(map(len, tables.indexes.loop_leases.values()))
    return min(RECHECK_MS_MAX, RECHECK_MS_MIN + waiting_claims * (1 + leases))
