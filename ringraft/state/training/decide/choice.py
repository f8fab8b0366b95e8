"""A user's choice of the best model, by ``model promote``, an import or a rollback, and how it is made to hold.

The entry that sets the model also cancels the work that would replace it with a descendant of the former best one.
Campaigns and endless loops take the best model for each new item anyway. A loop with an end carries its best model
from step to step, so its next step is told of the choice through ``AncestryRecord.choices``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

from ringraft.payloads.games import MatchConfig, ModelConfig, TrainingConfig
from ringraft.payloads.plans import PlanConfig
from ringraft.state.model import Done, Purpose, Rejected
from ringraft.state.payloads import sha256_of, unpacked_map
from ringraft.state.queue.decide.control import key_lifetime
from ringraft.state.queue.decide.item import cancelled, lease_event_data, requeued
from ringraft.state.queue.decision import Decision, EntryContext, PendingEvent, RecordId, decides
from ringraft.state.queue.records import Item
from ringraft.state.training import commands as ops
from ringraft.state.training import generations, loops
from ringraft.state.training.datasets import key_of
from ringraft.state.training.decide.generation import Ledger
from ringraft.state.training.decide.promotion import GAMES, MODEL_BYTES, PLAN_TYPE, promote_in
from ringraft.state.training.games import TRAINING
from ringraft.state.training.generations import GENERATIONS_SINCE
from ringraft.state.training.records import TrainingTables
from ringraft.state.training.trainers import in_flight, trainer_of

EVERY_MILESTONE_SINCE = 16


@decides(ops.PromoteModel)
def promote(tables: TrainingTables, op: ops.PromoteModel, at: EntryContext) -> Decision | Rejected:
    if len(op.model) not in (0, MODEL_BYTES):
        return Rejected("invalid_field", f"a model's SHA-256 must have {MODEL_BYTES} bytes, not {len(op.model)}")
    found = promoted_by_user(tables, op.class_key, op.model, Ledger.of(tables, op.class_key), at)
    if not isinstance(found, Rejected):
        found.key_lifetime = key_lifetime(tables, at)
    return found


def promoted_by_user(
    tables: TrainingTables, key: str, model: bytes, ledger: Ledger | None, at: EntryContext
) -> Decision | Rejected:
    """Make a model the best one. The decision includes the ``ledger``'s changes."""
    promotion = promote_in(tables, key, model, "", at)
    if isinstance(promotion, Rejected) or tables.version < GENERATIONS_SINCE:
        return promotion
    choice = Choice(tables, key, model, at)
    if promotion.records:
        choice.stop_judging(is_rollback=False)
        choice.stop_playing(lambda item, played: played != model and not item.is_leased)
    if ledger is not None:
        ledger.add_foreign((model,), at)
        ledger.ancestry = replace(ledger.ancestry, choices=ledger.ancestry.choices + bool(promotion.records))
        choice.records |= ledger.records()
    answer = Done({"status": "promoted", "config": key, "cancelled": choice.cancelled})
    return Decision(
        answer, choice.items, [*promotion.events, *choice.events], records={**promotion.records, **choice.records}
    )


class Choice:
    """Collects the changes to the loops and items of a key whose best model a user or a rollback sets."""

    def __init__(self, tables: TrainingTables, key: str, model: bytes, at: EntryContext, reason: str = "") -> None:
        self._tables = tables
        self._key = key
        self._model = model
        self._at = at
        self._reason = reason or f"a user has set the best model of {key}"
        self.items: dict[str, Item | None] = {}
        self.events: list[PendingEvent] = []
        self.records: dict[RecordId, Any] = {}
        self.cancelled: dict[str, int] = {}
        """The number of cancelled items, by work type."""

    def stop_judging(self, *, is_rollback: bool) -> None:
        """Cancel the trainings and gates in flight, and let the loops go on from the model.

        A promotion spares the trainings that lead to no gate, and the gates of models that were trained elsewhere.
        """
        tables = self._tables
        for item in in_flight(tables, self._key):
            config, loop = unpacked_map(item.spec.new.config), loops.loop_of(tables, item)
            plan = PlanConfig.of(config)
            if item.spec.new.work_type == TRAINING:
                is_judged = bool(trainer_of(tables, item)) or TrainingConfig.of(config).judge is not None
                if is_rollback or is_judged:
                    self._cancel(item)
            elif loop is not None and loop.step == item.spec.id:
                self._repeat(item)
                self._cancel_matches(item)
            elif plan.promote and (is_rollback or self._is_overruled(_model_of(plan.candidate))):
                self._cancel(item)
                self._cancel_matches(item)
        for name, loop in tables.loops.items():
            if loop.key == self._key and self._model:
                self.records["loop", name] = replace(loop, has_opening=False, failures=0, failed_tries=None)

    def _is_overruled(self, candidate: bytes) -> bool:
        found = generations.generation(
            self._tables, self._key, generations.number_of(self._tables, self._key, candidate)
        )
        return candidate != self._model and found is not None and bool(found.work_id)

    def stop_playing(self, is_unwanted: Callable[[Item, bytes], bool]) -> None:
        """Cancel the self-play of the key's loops and campaigns for which ``is_unwanted(item, its model)`` holds."""
        for item in sorted(self._playing(), key=lambda one: one.spec.seq):
            if is_unwanted(item, _model_of(ModelConfig.of(unpacked_map(item.spec.new.config)).model)):
                self._cancel(item)

    def stop_milestones(self, is_unwanted: Callable[[bytes], bool]) -> None:
        """Cancel the unfinished games of each milestone of the run for which ``is_unwanted(its model)`` holds.

        The run records only its last milestone, but an endless loop does not wait for the one before.
        """
        last = generations.ancestry_of(self._tables, self._key).milestone
        if last is not None and is_unwanted(last.model):
            for item in map(self._tables.item, last.work_ids):
                if item is not None and item.end is None:
                    self._cancel(item)
        if self._tables.version < EVERY_MILESTONE_SINCE:
            return
        matches = (item for item in self._loop_items() if loops.purpose_of(item) is Purpose.MILESTONE)
        for match in sorted(matches, key=lambda item: item.spec.seq):
            if is_unwanted(_model_of(MatchConfig.of(unpacked_map(match.spec.new.config)).candidate)):
                self._cancel(match)

    def _loop_items(self) -> list[Item]:
        names = (name for name, loop in self._tables.loops.items() if loop.key == self._key)
        return [item for name in names for item in loops.live_items(self._tables, name)]

    def _playing(self) -> Iterator[Item]:
        tables, indexes = self._tables, self._tables.indexes
        items = self._loop_items()
        for name, one in tables.campaigns.items():
            if one.order.takes_best and not one.order.loop and key_of(one.order) == self._key:
                items += (tables.items[work_id] for work_id in indexes.campaign_items.get(name, ()))
        return (item for item in items if item.spec.new.work_type == GAMES)

    def _cancel_matches(self, step: Item) -> None:
        """Cancel the games that a plan's step waits for. A loop's step may have inherited some from the last one."""
        inherits = self._tables.version >= loops.OVERLAP_SINCE
        loop_id = loops.loop_id_of(self._tables, step) if inherits else ""
        for name in step.spec.dependencies:
            item = self._tables.items.get(name)
            if item is not None and item.end is None and item.spec.new.work_type not in (GAMES, TRAINING, PLAN_TYPE):
                is_sibling = item.spec.parent is not None and item.spec.parent == step.spec.parent
                if is_sibling or (loop_id and loops.loop_id_of(self._tables, item) == loop_id):
                    self._cancel(item)

    def _cancel(self, item: Item) -> None:
        if item.spec.id not in self.items:
            self.items[item.spec.id], event = cancelled(item, self._at, self._tables.limits, self._reason)
            self.events.append(event)
            work_type = item.spec.new.work_type
            self.cancelled[work_type] = self.cancelled.get(work_type, 0) + 1

    def _repeat(self, step: Item) -> None:
        """End the lease of a step that may have read the former best model, so that its result is refused."""
        grant = step.grant
        if grant is not None and step.is_leased:
            self.items[step.spec.id] = requeued(step, self._at, self._tables.limits, "superseded", self._reason)
            self.events.append(("WORK_RELEASED", lease_event_data(step.spec, grant)))
        elif grant is not None and grant.verdict:
            self.items[step.spec.id] = step._replace(grant=grant._replace(verdict="superseded"))


def _model_of(agent: object) -> bytes:
    return sha256_of(str(agent).partition("@")[0]) or b""
