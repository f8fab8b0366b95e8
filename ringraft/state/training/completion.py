"""What a completion means for training: new games, a new model and its gauntlet, or a promotion.

All of it is part of the entry that completes the item, so no crash can separate the two.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import msgpack

from ringraft.state.legacy import ids
from ringraft.state.model import NewItem, Origin, Purpose, Rejected
from ringraft.state.payloads import unpacked, unpacked_map
from ringraft.state.queue.commands import Complete
from ringraft.state.queue.decide.item import lease_event_data
from ringraft.state.queue.decision import EntryContext, RecordId
from ringraft.state.queue.questions import SequelChanges
from ringraft.state.queue.records import End, Item
from ringraft.state.training import loops
from ringraft.state.training.boards import game_of_variant
from ringraft.state.training.datasets import DATASETS_SINCE, key_of
from ringraft.state.training.decide import generation, health, play
from ringraft.state.training.decide.dataset import with_played, with_trainer_state
from ringraft.state.training.decide.file import TRAINING, model_of, with_directory_model, with_model
from ringraft.state.training.decide.promotion import GAMES, PLAN_TYPE, promoted, with_games
from ringraft.state.training.games import GAMES_SINCE, has_own_executor
from ringraft.state.training.records import TrainingTables
from ringraft.state.training.results import PLAN_ATTEMPTS, PLAN_PRIORITY, RATING_GAMES_SINCE, evaluation_config

COMPLETION_EVENTS = {"selfplay": "SELFPLAY_COMPLETE", "training": "TRAINING_COMPLETE"}

TRAINING_TYPES = frozenset({GAMES, TRAINING, PLAN_TYPE})
"""The work types whose results can add games, add a model or promote one."""

VOTERS_PLANNERS = ("gauntlet", "loop", "tournament")


class Completion:
    """The ``Sequel`` of one completion."""

    def __init__(self, tables: TrainingTables, item: Item, op: Complete) -> None:
        self._tables, self._item, self._op = tables, item, op
        self._model = model = model_of(tables, item, op.result, op.artifacts)
        self.then: NewItem | None = None
        self.is_planned = is_voters_step(item.spec.new)
        if model is not None and (op.then is None or _has_own_judge(tables, item, op.then)):
            self.then = _evaluation_plan(tables, item, model)

    def with_origins(self, op: Complete) -> Complete:
        if self._tables.version < loops.CONTROLLER_SINCE:
            return op
        if loops.loop_id_of(self._tables, self._item):
            return ids.with_origins(op)
        if unpacked_map(self._item.spec.new.config).get("planner") != "gauntlet":
            return op
        purpose = purpose_in_gauntlet(self._item.spec.new, is_awaited=op.then is not None)
        return replace(op, spawn=tuple(replace(new, origin=Origin("", 0, purpose)) for new in op.spawn))

    def decide(self, end: End, at: EntryContext) -> SequelChanges | Rejected:
        tables, item, op = self._tables, self._item, self._op
        promotion = promoted(tables, item, op.result, at)
        if isinstance(promotion, Rejected):
            return promotion
        state = with_trainer_state(tables, item, op, at)
        if isinstance(state, Rejected):
            return state
        records: dict[RecordId, Any] = {**with_games(tables, item, end), **play.with_match(tables, item, end)}
        if tables.version >= DATASETS_SINCE:
            records |= with_played(tables, item, end, at) | state
            records |= health.after_completion(tables, records, item, end)
        if self._model is not None:
            records |= with_model(tables, item, self._model, at) | with_directory_model(tables, item, op.result)
        records |= generation.with_trained(tables, item, end, self._model, records)
        if promotion is not None:
            records |= promotion.records
            records |= generation.with_promoted(tables, key_of(item.spec.new), promotion, at)
        assert item.grant is not None
        kind = COMPLETION_EVENTS.get(item.spec.new.work_type)
        events = () if kind is None else ((kind, lease_event_data(item.spec, item.grant)),)
        return SequelChanges(records, events, () if promotion is None else promotion.events)


def purpose_in_gauntlet(step: NewItem, *, is_awaited: bool) -> Purpose:
    """Return the purpose of the games that a gauntlet's step adds. No step awaits those that follow the decision."""
    if not unpacked_map(step.config).get("promote"):
        return Purpose.TEST
    return Purpose.GATE if is_awaited else Purpose.RATING


def is_voters_step(new: NewItem) -> bool:
    """Whether the item is a step of a planner that the leader runs for a worker that has only a token."""
    return new.work_type == PLAN_TYPE and unpacked_map(new.config).get("planner") in VOTERS_PLANNERS


def _has_own_judge(tables: TrainingTables, training: Item, then: NewItem) -> bool:
    """Whether the cluster's gauntlet replaces the trainer's ``then``, which knows neither loop nor experiment."""
    if training.spec.minted is not None and loops.loop_of(tables, training) is not None:
        return True
    return then.work_type == PLAN_TYPE and bool(training.spec.new.experiment) and not then.experiment


def _evaluation_plan(tables: TrainingTables, item: Item, model: bytes) -> NewItem | None:
    """The follow-up item that evaluates a trained model and promotes it if it wins; None if none is requested."""
    class_key = item.spec.new.class_key
    if not class_key or tables.version < GAMES_SINCE:
        return None
    config = evaluation_config(unpacked(item.spec.new.config), model, is_of_campaign=item.spec.minted is not None)
    loop = loops.loop_of(tables, item)
    work_id = origin = None
    if loop is not None and loop.order is not None and not loop.has_ended and item.spec.minted is not None:
        config = unpacked_map(loop.order.gate) | {"candidate": model.hex()}
        work_id = loops.gate_id(loop, loops.next_generation(tables, loop))
        origin = loops.next_origin(tables, loop.loop_id, Purpose.STEP)
    if config is None:
        return None
    tally = tables.tallies.get(item.spec.minted[0]) if item.spec.minted is not None else None
    if tally is not None and tables.version >= RATING_GAMES_SINCE:
        config["played"] = tally.taken  # The number of rating games is a share of all games, and so of these.
    if item.spec.new.experiment:
        config["name"] = item.spec.new.experiment
    game = game_of_variant(tables, class_key)
    if game is not None:
        config |= {"source": "bundle", "baselines": list(game.agents)}
    elif item.spec.new.game is not None:
        config["source"] = "bundle"  # The plan fails, and says that the game was removed.
    elif isinstance(name := config.get("board_type"), str) and has_own_executor(tables, "evaluation", name):
        config["source"] = "executor"
    return NewItem(
        PLAN_TYPE,
        msgpack.packb(dict(sorted(config.items()))),
        work_id=work_id,
        priority=PLAN_PRIORITY,
        max_attempts=PLAN_ATTEMPTS,
        on_dependency_failure="run",
        group=item.spec.work_id,
        class_key=class_key,
        experiment=item.spec.new.experiment,
        origin=origin,
    )
