"""Builds the two campaigns of an endless loop from its settings."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import msgpack

from ringraft.base.item_fields import packed_requirements
from ringraft.state.records import CampaignOrder, EndlessOrder
from ringraft.state.tables import Tables
from ringraft.state.training.games import game_of
from ringraft.training.planners.endless import Endless
from ringraft.training.planners.loop import Loop


def order_of(tables: Tables, loop_id: str, config: Mapping[str, Any]) -> EndlessOrder:
    """Raises ArgumentError."""
    loop = Loop.of(config)
    settings = loop.settings
    parts = Endless.of(loop)
    variant = loop.game.description.variant(config)

    def campaign(item: Mapping[str, Any]) -> CampaignOrder:
        return CampaignOrder(
            item["work_type"],
            msgpack.packb(item["config"]),
            variant,
            requirements=packed_requirements(item.get("requirements", {})),
            experiment=settings.name or "",
            loop=loop_id,
            takes_best=True,
        )

    play = replace(campaign(parts.play), item_units=loop.games_per_item)
    train = replace(
        campaign(parts.train),
        priority=parts.train["priority"],
        games=0 if loop.game.trainer_plays else settings.num_games,
        window=1,
        window_games=loop.window.get("window_games", 0),
        window_files=loop.window.get("window", 0),
    )
    # A trainer with a state goes on from it whatever the gate decides, so it need not wait for the decision.
    game = game_of(tables, train.work_type, variant)
    gates_max = 2 if game is not None and game.has_state else 1
    gate, opening = msgpack.packb(parts.gate), msgpack.packb(parts.opening)
    if loop.game.trainer_plays:
        return EndlessOrder(play, train, gate, opening, gates_max)
    if settings.max_lag is not None and settings.max_lag < gates_max:
        gates_max = 1  # Otherwise every judged model would be too old to play.
    return EndlessOrder(play, train, gate, opening, gates_max, settings.lead_games, settings.max_lag)
