"""How campaigns created their items in versions 4 to 8. Each class has what differs from the version after it."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

import msgpack

from ringraft.state.legacy import speeds
from ringraft.state.model import NewItem
from ringraft.state.queue.records import ClassKey
from ringraft.state.queue.scheduling.fair_share import ClassQueue
from ringraft.state.training.campaign_claim import CampaignItemFactory, CampaignQueue
from ringraft.state.training.campaign_items import item_with_config
from ringraft.state.training.datasets import key_of
from ringraft.state.training.games import with_game
from ringraft.state.training.records import CampaignOrder, CampaignRecord, TallyRecord, TrainingTables

CAMPAIGN_FIXES_SINCE = 5
"""The version that ended the rules of ``FactoryOfVersion4``, and since which a tally keeps the newest error."""


def holds_every_campaign(tables: TrainingTables) -> bool:
    """Return whether campaigns are held in version 4, where they then created nothing even for an idle worker."""
    return bool(tables.held) and tables.version < CAMPAIGN_FIXES_SINCE


class FactoryOfVersion8(CampaignItemFactory):
    """The state machine itself made a slow worker's items smaller. Version 7 did not."""

    def _loop_item_games(self, order: CampaignOrder, usual_games: int) -> int:
        games = super()._loop_item_games(order, usual_games)
        return speeds.sized(self._tables, self._spare.node_id, order.class_key, games)


class FactoryOfVersion6(CampaignItemFactory):
    """A training had no window, and its config listed the tally's files. An item got no model but the best."""

    def _next_item(self, order: CampaignOrder, tally: TallyRecord, units: int) -> NewItem:
        config: dict[str, Any] = msgpack.unpackb(order.config, strict_map_key=False)
        if order.is_training:
            config["files"] = [file.hex() for file in tally.files]
        elif not self._is_one_unit_per_item(order):
            config[order.unit] = units
        if order.takes_best and (model := self._tables.best_model(key_of(order))):
            config["model"] = model.hex()
        return with_game(self._tables, item_with_config(self._tables, order, config))


class FactoryOfVersion4(FactoryOfVersion6):
    def join(self, queues: dict[ClassKey, ClassQueue]) -> Iterable[tuple[ClassKey, ClassQueue | CampaignQueue]]:
        if holds_every_campaign(self._tables):
            return queues.items()
        return super().join(queues)

    def _is_one_unit_per_item(self, order: CampaignOrder) -> bool:
        """An empty ``unit`` was a key like any other."""
        return False

    def _units_at_unknown_speed(self, units_max: int) -> int:
        return self._tables.limits.campaign_first_units

    def _count_item(self, campaign: CampaignRecord, tally: TallyRecord, units: int) -> TallyRecord:
        """A training used up its games when it was created, even if it failed later."""
        tally = replace(super()._count_item(campaign, tally, units), taken=0)
        return replace(tally, fresh=0) if campaign.order.is_training else tally


FACTORIES: dict[int, type[CampaignItemFactory]] = {
    4: FactoryOfVersion4,
    5: FactoryOfVersion6,
    6: FactoryOfVersion6,
    8: FactoryOfVersion8,
}
"""By command version. The others have today's rule."""
