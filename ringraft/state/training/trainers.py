"""Who trains a variant or an experiment. Two trainers of one key share its state, its games and its best model."""

from __future__ import annotations

from ringraft.run_key import RunKey
from ringraft.state.queue.records import Item
from ringraft.state.training import loops
from ringraft.state.training.datasets import key_of
from ringraft.state.training.records import TrainingTables

MIXING_SHOWN_MS = 86_400_000
"""A ``Mixing`` is a problem for this long, so that the run's owner sees it the next morning."""


def trainers_of(tables: TrainingTables, key: str) -> list[str]:
    """The ids of the key's unfinished loops and training campaigns, oldest first."""
    campaigns = (tables.campaigns[name] for name in tables.indexes.rules.get(RunKey.of(key).variant, ()))
    trainers = [
        *((one.created_wall_ms, name) for name, one in tables.loops.items() if one.key == key and not one.has_ended),
        *(
            (one.created_wall_ms, one.campaign_id)
            for one in campaigns
            if key_of(one.order) == key and not one.order.loop
        ),
    ]
    return [name for _, name in sorted(trainers)]


def trainer_of(tables: TrainingTables, item: Item) -> str:
    """The id of the loop or the campaign that added an item; empty for a single item."""
    if (loop := loops.loop_of(tables, item)) is not None:
        return loop.loop_id
    campaign = tables.campaigns.get(item.spec.campaign.name) if item.spec.campaign is not None else None
    return "" if campaign is None else campaign.campaign_id


def in_flight(tables: TrainingTables, key: str) -> list[Item]:
    """The key's unfinished trainings and steps of plans, oldest first."""
    variant, experiment = RunKey.split(key)
    live = (tables.items[name] for name in tables.indexes.deciding_items.get((variant, experiment), ()))
    return sorted(live, key=lambda item: item.spec.seq)
