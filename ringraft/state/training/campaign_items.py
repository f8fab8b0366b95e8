"""What a campaign's next item contains: its config, its model, its window and its id."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import msgpack

from ringraft.bounds import COUNT_MAX
from ringraft.payloads.games import MatchConfig, ModelConfig
from ringraft.state.model import NewItem, Purpose
from ringraft.state.payloads import unpacked_map
from ringraft.state.training import generations, lag, league, loops
from ringraft.state.training.datasets import key_of, size_of, with_window
from ringraft.state.training.games import game_of, with_game
from ringraft.state.training.records import CampaignOrder, CampaignRecord, TallyRecord, TrainingTables


def next_item(tables: TrainingTables, order: CampaignOrder, tally: TallyRecord, units: int) -> NewItem:
    """Return the campaign's next item, which has ``units`` of work. ``tally`` does not count it yet."""
    new = with_game(tables, item_with_config(tables, order, _config_of(tables, order, tally, units)))
    campaign = tables.campaigns.get(tally.campaign_id.lower())
    if campaign is not None and campaign.game_version:
        # The requirements stay the current ones, by which the worker was chosen.
        new = replace(new, game=with_game(tables, new, campaign.game_version).game)
    if order.is_training and not order.trainer_plays:
        size = size_of(order)
        if order.loop:
            loop = tables.loops[order.loop]
            size = loops.with_new_games(tables, loop, size)
            new = replace(new, max_lag=None if loop.order is None else loop.order.max_lag)
        new = with_window(tables, replace(new, window=size))
    return new


def item_with_config(tables: TrainingTables, order: CampaignOrder, config: dict[str, Any]) -> NewItem:
    """Return an item with the campaign's settings and this config."""
    purpose = Purpose.TRAIN if order.is_training else Purpose.PLAY
    return NewItem(
        order.work_type,
        msgpack.packb(dict(sorted(config.items()))),
        priority=order.priority,
        max_attempts=order.max_attempts,
        timeout_ms=order.timeout_ms,
        requirements=order.requirements,
        class_key=order.class_key,
        experiment=order.experiment,
        group=order.loop or None,
        origin=loops.next_origin(tables, order.loop, purpose),
    )


def work_id_of(tables: TrainingTables, campaign: CampaignRecord, number: int) -> str:
    """Return the id of the campaign's item with this number. A user's item may have taken it."""
    order = campaign.order
    if order.loop:
        return loops.item_id(tables, tables.loops[order.loop], order, number)
    return f"c{campaign.born:x}-{number:x}"


def _config_of(tables: TrainingTables, order: CampaignOrder, tally: TallyRecord, units: int) -> dict[str, Any]:
    """Return the campaign's config, with the fields that differ from item to item."""
    config: dict[str, Any] = msgpack.unpackb(order.config, strict_map_key=False)
    if order.unit and not order.is_training:
        config[order.unit] = units
    game = game_of(tables, order.work_type, order.class_key)
    if order.work_type == "evaluation" and game is not None and game.has_first_game and "first_game" not in config:
        config |= MatchConfig.fields(first_game=_games_handed_out(order, tally, config))
    if order.takes_best:
        has_gate = config.get("judge", {}) is not None
        model = (tables.best_model(key_of(order)) or None) if has_gate else _model_without_gate(tables, order)
        if model is not None:
            config |= ModelConfig.fields(model=model.hex())
    loop = tables.loops.get(order.loop)
    if loop is not None and loop.order is not None and loop.has_opening:
        config |= unpacked_map(loop.order.opening).get(order.work_type, {})
    if loop is not None and order.is_loop_play:
        config = lag.with_player(tables, loop, config)
    recorded = tables.leagues.get(order.loop)
    if recorded is not None and order.work_type in recorded.league.work_types:
        return league.with_opponent(tables, key_of(order), recorded.league, config, tally.minted)
    return config


def _games_handed_out(order: CampaignOrder, tally: TallyRecord, config: dict[str, Any]) -> int:
    """Return the games of a campaign's completed and unfinished matches, after which its next item goes on."""
    if order.unit == "num_games":
        return tally.done + tally.open
    item_games = MatchConfig.of(config).num_games
    if type(item_games) is int and 0 < item_games <= COUNT_MAX:
        return tally.minted * item_games
    return tally.minted


def _model_without_gate(tables: TrainingTables, order: CampaignOrder) -> bytes | None:
    """Return the model for a campaign whose ``judge`` is null, and which therefore promotes none.

    Each training goes on from the newest model, unless something else has promoted one. A rollback does not count: its
    model is where trainings go on from, and not where each one starts.
    """
    key, best = key_of(order), tables.best_model(key_of(order)) or None
    if best is not None and not _is_model_of_last_rollback(tables, key, best):
        return best
    lineage = tables.lineages.get(key)
    if lineage is None or not lineage.models:
        return None
    return lineage.models[-1]


def _is_model_of_last_rollback(tables: TrainingTables, key: str, model: bytes) -> bool:
    rollbacks = generations.ancestry_of(tables, key).rollbacks
    return bool(rollbacks) and rollbacks[-1].to in tables.indexes.model_generations.get((key, model), ())
