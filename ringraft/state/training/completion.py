"""What the completion of an item means for training.

- Self-play adds its games to its run's dataset. A user's item that was stopped early is followed by the rest.
- A training adds its model and its trainer's state, and is followed by the model's gate (``gate_step``).
- A plan's step may promote a model.

All of it is part of the entry that completes the item, so no crash can separate the two. ``legacy.completion`` has the
rules of earlier command versions.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import msgpack

from ringraft.payloads.games import GameConfig
from ringraft.payloads.plans import PlanConfig
from ringraft.state.legacy import ids
from ringraft.state.model import NewItem, Origin, Purpose, Rejected
from ringraft.state.payloads import unpacked_map
from ringraft.state.queue.commands import Complete
from ringraft.state.queue.decide.item import lease_event_data
from ringraft.state.queue.decision import EntryContext, PendingEvent, RecordId
from ringraft.state.queue.questions import CompletionChanges
from ringraft.state.queue.records import End, Item
from ringraft.state.training import loops
from ringraft.state.training.continuous import CONTINUOUS_SINCE
from ringraft.state.training.datasets import key_of
from ringraft.state.training.decide import generation, health, play
from ringraft.state.training.decide.dataset import with_trainer_state
from ringraft.state.training.decide.file import TRAINING, model_of, with_directory_model, with_model
from ringraft.state.training.decide.held_games import list_or_hold
from ringraft.state.training.decide.promotion import GAMES, PLAN_TYPE, promoted, with_games
from ringraft.state.training.gate_step import first_gate_step, replaces_follow_up
from ringraft.state.training.records import TrainingTables
from ringraft.state.training.results import UNPLAYED_GAMES, games_played

COMPLETION_EVENTS = {"selfplay": "SELFPLAY_COMPLETE", "training": "TRAINING_COMPLETE"}

TRAINING_TYPES = frozenset({GAMES, TRAINING, PLAN_TYPE})
"""The work types whose results can add games, add a model or promote one."""

UNPLAYED_MAX = 1000
"""It bounds the games that are played again for an item without ``num_games``, whose default is far lower."""

VOTERS_PLANNERS = ("gauntlet", "loop", "tournament")


class Completion:
    """The hook of one completion. The queue reads ``then``, calls ``with_origins``, and then calls ``decide``."""

    def __init__(self, tables: TrainingTables, item: Item, op: Complete) -> None:
        self._tables = tables
        self._item = item
        self._op = op
        self._model = model_of(tables, item, op.result, op.artifacts)
        """The model that the item has trained, if any."""
        self.then = self._gate_step() or self._unplayed_games()
        """The item to add in place of the worker's own follow-up, ``op.then``. None leaves that as it is."""
        self.is_planned = is_voters_step(item.spec.new)
        """Whether the follow-ups are the next step of a plan that the voters compute, and not the worker's choice."""

    def _gate_step(self) -> NewItem | None:
        """Return the first step of the new model's gate, unless the trainer has sent a follow-up that stays."""
        if self._model is None:
            return None
        follow_up = self._op.then
        if follow_up is not None and not replaces_follow_up(self._tables, self._item, follow_up):
            return None
        return first_gate_step(self._tables, self._item, self._model, self._new_games())

    def _unplayed_games(self) -> NewItem | None:
        """Return an item for the games that a user's self-play has left, because it was stopped.

        A campaign and a loop ask for theirs again by themselves.
        """
        tables, spec = self._tables, self._item.spec
        if tables.version < CONTINUOUS_SINCE or spec.new.work_type != GAMES or spec.new.game is None:
            return None
        if self._op.then is not None or spec.campaign is not None or loops.loop_id_of(tables, self._item):
            return None
        result, config = unpacked_map(self._op.result), unpacked_map(spec.new.config)
        games = games_played(result, None)
        left, asked = result.get(UNPLAYED_GAMES), games_played(None, config) or UNPLAYED_MAX
        if type(left) is not int or games < 1 or not 0 < left < asked:
            return None
        config.pop("seed", None)  # It would repeat the same games.
        config |= GameConfig.fields(num_games=left)
        packed = msgpack.packb(dict(sorted(config.items(), key=lambda field: str(field[0]))))
        return replace(spec.new, config=packed, work_id=None, depends_on=(), unique_key=None, game=None)

    def _new_games(self) -> int | None:
        """Return the new games that a campaign's training has taken; None unless a campaign counts them."""
        campaign = self._item.spec.campaign
        if campaign is None or campaign.name not in self._tables.tallies:
            return None
        if self._tables.campaigns[campaign.name].order.trainer_plays:
            return None
        return self._tables.tallies[campaign.name].taken

    def with_origins(self, op: Complete) -> Complete:
        """Give origins to the items that a worker's step of a loop or a gauntlet adds. Workers cannot set them."""
        step = self._item.spec.new
        if loops.loop_id_of(self._tables, self._item):
            return replace(op, spawn=tuple(map(ids.with_origin, op.spawn)), then=op.then and ids.with_origin(op.then))
        if PlanConfig.of(unpacked_map(step.config)).planner != "gauntlet":
            return op
        purpose = purpose_in_gauntlet(step, is_awaited=op.then is not None)
        origin = Origin(loop="", generation=0, purpose=purpose)
        return replace(op, spawn=tuple(replace(new, origin=origin) for new in op.spawn))

    def decide(self, end: End, at: EntryContext) -> CompletionChanges | Rejected:
        """Return the changed records and the events. Each call below adds nothing for an item that it does not concern.

        The order matters, because a call that is given ``records`` builds on the changes before it.
        """
        tables, item, op = self._tables, self._item, self._op
        promotion = promoted(tables, item, op.result, at)
        if isinstance(promotion, Rejected):
            return promotion
        trainer_state = with_trainer_state(tables, item, op, at)
        if isinstance(trainer_state, Rejected):
            return trainer_state

        records: dict[RecordId, Any] = {}
        records |= with_games(tables, item, end)
        records |= play.with_match(tables, item, end)
        self._add_to_dataset(records, trainer_state, end, at)
        if self._model is not None:
            records |= with_model(tables, item, self._model, at)
            records |= with_directory_model(tables, item, op.result)
        records |= generation.with_trained(tables, item, end, self._model, records)
        if promotion is None:
            return CompletionChanges(records, first_events=self._events(), last_events=())
        records |= promotion.records
        records |= generation.with_promoted(tables, key_of(item.spec.new), promotion, at)
        return CompletionChanges(records, first_events=self._events(), last_events=promotion.events)

    def _add_to_dataset(
        self, records: dict[RecordId, Any], trainer_state: dict[RecordId, Any], end: End, at: EntryContext
    ) -> None:
        """Add to ``records`` the item's games or its trainer's state, and what it shows of the run's health."""
        records |= list_or_hold(self._tables, self._item, end, at)
        records |= trainer_state
        records |= health.after_completion(self._tables, records, self._item, end)

    def _events(self) -> tuple[PendingEvent, ...]:
        item = self._item
        assert item.grant is not None
        event_type = COMPLETION_EVENTS.get(item.spec.new.work_type)
        if event_type is None:
            return ()
        return ((event_type, lease_event_data(item.spec, item.grant)),)


def purpose_in_gauntlet(step: NewItem, *, is_awaited: bool) -> Purpose:
    """Return the purpose of the games that a gauntlet's step adds. No step awaits those that follow the decision."""
    if not PlanConfig.of(unpacked_map(step.config)).promote:
        return Purpose.TEST
    return Purpose.GATE if is_awaited else Purpose.RATING


def is_voters_step(new: NewItem) -> bool:
    """Whether the item is a step of a planner that the leader runs for a worker that has only a token."""
    return new.work_type == PLAN_TYPE and PlanConfig.of(unpacked_map(new.config)).planner in VOTERS_PLANNERS
